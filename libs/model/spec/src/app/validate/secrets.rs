//! Rules about the environment and secrets (marathon.md section 2.9).

use std::collections::BTreeMap;

use super::{Findings, ValidationInput};
use crate::app::model::EnvValue;
use crate::validation::violation::VARIABLE_MESSAGE;

/// Checks the secrets, and the variables, which are at the path `env_at`.
pub(super) fn secrets(subject: ValidationInput<'_>, env_at: &str, found: &mut Findings) {
    let (env, secrets) = (&subject.app.env, &subject.app.secrets);
    if secrets.as_ref().is_some_and(|secrets| !secrets.is_empty()) {
        subject.require_feature("secrets", "/secrets", found);
    }
    for name in secrets.iter().flatten().map(|(name, _)| name) {
        found.require(!name.is_empty(), "/secrets", "must not be empty");
    }
    env.iter().for_each(|env| variables(subject, env_at, env, found));
}

pub(super) fn variables(
    subject: ValidationInput<'_>,
    at: &str,
    env: &BTreeMap<String, EnvValue>,
    found: &mut Findings,
) {
    let (secrets, mut referenced) = (&subject.app.secrets, false);
    for (name, value) in env {
        found.require(!name.is_empty(), at, "must not be empty");
        // Earlier releases accepted such names. Apps that have them can still be changed.
        if name.contains('=') && !subject.current.is_some_and(|app| app.env.contains_key(name)) {
            found.require(false, format!("{at}/{name}"), VARIABLE_MESSAGE);
        }
        let EnvValue::Secret { secret } = value else {
            continue;
        };
        referenced = true;
        let known = secrets.as_ref().is_some_and(|secrets| secrets.contains_key(secret));
        found.require(known, format!("{at}/{name}/secret"), "references an undefined secret");
    }
    let message = "use of secret-references in the environment requires the secrets feature to be enabled";
    found.require(!referenced || subject.features.has("secrets"), at, message);
}
