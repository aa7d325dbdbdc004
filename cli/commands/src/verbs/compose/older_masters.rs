//! Sends the parts of a release one by one, to masters of 0.5 and during an upgrade that is still held.

use anyhow::ensure;
use api::{ReleaseDocument, ReleaseEffects, ReleasedSecret, SecretOutcome};
use base::time::Timestamp;
use base64::prelude::{BASE64_STANDARD, Engine};
use client::{MasterClient, Method};
use compose::translate::Translation;
use serde_json::Value;

use super::deployed::{self, DeployedProject};
use crate::shared::ids::url_segment;

/// See `SECRETS_LABEL` of the state, which newer masters set themselves.
const CHANGED_LABEL: &str = "gantry.secrets.changedAt";

/// Takes out what these masters do not know.
pub fn adapt(translation: &mut Translation) -> anyhow::Result<()> {
    for (service, app) in &mut translation.apps {
        ensure!(
            app.schedule.is_none() && !app.members && app.primary_check.is_none(),
            "services.{service}: x-schedule, x-members and x-primary-check need masters of 0.6 or later. Nothing was changed"
        );
        app.keep_exited = false;
        if std::mem::take(&mut app.shares_machine) {
            super::local::warn(
                "services that need each other's machine may run apart until the masters are upgraded to 0.6",
            );
        }
    }
    Ok(())
}

/// Stores the secrets, unless this is a dry run, and labels the apps that use them.
pub async fn send_secrets(
    master: &MasterClient,
    deployed: &DeployedProject,
    release: &ReleaseDocument,
    translation: &mut Translation,
    is_dry: bool,
) -> anyhow::Result<ReleaseEffects> {
    let mut effects = ReleaseEffects::default();
    for ReleasedSecret { name, value, age_millis, force } in release.secrets.iter().flatten() {
        let age = age_millis.map(|age| format!("&ageMillis={age}")).unwrap_or_default();
        let seen = last_seen(&deployed.services, name).unwrap_or_default();
        let path = format!("/v1/secrets/{}?dryRun={is_dry}&seen={seen}{age}", url_segment(name));
        let method = if *force && !is_dry { Method::PUT } else { Method::POST };
        let outcome: Option<SecretOutcome> =
            master.call_with_bytes(method, &path, BASE64_STANDARD.decode(value)?).await?;
        match outcome.unwrap_or_default() {
            SecretOutcome { created: true, .. } => effects.created_secrets.push(name.clone()),
            SecretOutcome { outdated: true, .. } if !force => effects.outdated_secrets.push(name.clone()),
            SecretOutcome { changed: false, outdated: false, .. } => {}
            _ => effects.changed_secrets.push(name.clone()),
        }
    }
    let stored = deployed::secrets(master).await?.secrets;
    for app in translation.apps.values_mut() {
        app.remove_secrets(|name| is_dry && stored.iter().all(|secret| secret.name != name));
        let used =
            stored.iter().filter(|secret| app.secrets.values().any(|mounted| mounted.source == secret.name));
        app.labels.extend(
            used.map(|secret| secret.changed_at).max().map(|at| (CHANGED_LABEL.to_owned(), at.to_string())),
        );
    }
    Ok(effects)
}

/// Returns up to which time the deployed `apps` know the changes of a secret.
fn last_seen(apps: &[Value], name: &str) -> Option<Timestamp> {
    let uses = |app: &&Value| {
        app["secrets"].as_object().into_iter().flatten().any(|(_, secret)| secret["source"] == name)
    };
    apps.iter().filter(uses).filter_map(|app| app["labels"][CHANGED_LABEL].as_str()?.parse().ok()).max()
}
