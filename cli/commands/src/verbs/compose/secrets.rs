//! Reads the secrets of a project for its release.

use std::path::Path;

use anyhow::Context;
use api::ReleasedSecret;
use base64::prelude::{BASE64_STANDARD, Engine};
use compose::Project;
use compose::translate::{SecretOrigin, Translation, group_id};
use serde_json::json;

use super::local;
use crate::args::DataArgs;
use crate::output::terminal;

/// Lets the secrets that this checkout lacks be those that the cluster has `stored`.
pub(crate) fn take_missing_from_cluster(project: &mut Project, stored: &[String]) {
    let group = group_id(&project.name);
    let declared = project.config.get_mut("secrets").and_then(|secrets| secrets.as_object_mut());
    for (key, secret) in declared.into_iter().flatten() {
        let is_missing = secret["file"].as_str().is_some_and(|file| !Path::new(file).exists())
            || secret["environment"].as_str().is_some_and(|name| !project.environment.contains_key(name));
        let name = format!("{}/{key}", &group[1..]);
        if is_missing && stored.contains(&name) {
            super::notes::note(&format!("the secret {name} is not in this checkout, and keeps its value"));
            *secret = json!({"external": true, "name": key});
        }
    }
}

/// Returns the values, except those for which the user keeps the cluster's.
pub fn read_all(translation: &Translation, args: &DataArgs) -> anyhow::Result<Vec<ReleasedSecret>> {
    let mut secrets = Vec::new();
    for (name, origin) in &translation.secrets {
        let is_named =
            |path: &std::path::PathBuf| path.ends_with(name) || *origin == SecretOrigin::File(path.clone());
        if args.keep_cluster.iter().any(is_named) {
            continue;
        }
        let (value, age) = match origin {
            SecretOrigin::File(path) => {
                let value = std::fs::File::open(path).and_then(terminal::read_bounded);
                // An age, unlike a time, does not depend on how this machine's clock differs from the cluster's.
                let age = path.metadata().and_then(|it| it.modified()).ok().and_then(|at| at.elapsed().ok());
                (value.with_context(|| format!("cannot read {}", path.display()))?, age)
            }
            SecretOrigin::Text(text) => (text.clone().into_bytes(), None),
        };
        secrets.push(ReleasedSecret {
            name: name.clone(),
            value: BASE64_STANDARD.encode(value),
            age_millis: age.and_then(|age| age.as_millis().try_into().ok()),
            force: args.keep_local.iter().any(is_named),
        });
    }
    Ok(secrets)
}

/// Fails if the plan shows that the secrets to be `sent` would replace a value without the user having asked for it.
pub(crate) fn refuse_unasked(
    translation: &Translation,
    sent: &[ReleasedSecret],
    plan: &api::ReleasePlan,
    guards_files: bool,
) -> anyhow::Result<()> {
    refuse_outdated(&plan.effects.outdated_secrets)?;
    if guards_files {
        refuse_changed_files(translation, sent, &plan.effects.changed_secrets)?;
    }
    Ok(())
}

/// Fails if the cluster has newer values.
fn refuse_outdated(names: &[String]) -> anyhow::Result<()> {
    let error = |name: &String| {
        format!(
            "the secret {name} has a newer value than yours. To deploy with that one, add `--keep-cluster {name}`; to replace \
             it, add `--keep-local {name}`"
        )
    };
    if names.is_empty() { Ok(()) } else { Err(local::refusal(&Vec::from_iter(names.iter().map(error)), &[])) }
}

/// Fails if a local file would replace a value unasked. In a project that a team shares, that may be a key for development.
fn refuse_changed_files(
    translation: &Translation,
    sent: &[ReleasedSecret],
    changed: &[String],
) -> anyhow::Result<()> {
    let sent = sent.iter().filter(|secret| !secret.force && changed.contains(&secret.name));
    let errors = Vec::from_iter(sent.filter_map(|ReleasedSecret { name, .. }| {
        let SecretOrigin::File(path) = translation.secrets.get(name)? else { return None };
        Some(format!(
            "{} differs from the secret {name}. To deploy with the cluster's value, add `--keep-cluster {name}`; to replace it, \
             add `--keep-local {name}`",
            path.display()
        ))
    }));
    if errors.is_empty() { Ok(()) } else { Err(local::refusal(&errors, &[])) }
}
