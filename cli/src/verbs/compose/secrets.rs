//! Stores the secrets of a project in the cluster, unless that has newer values.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use api::SecretOutcome;
use base::time::Timestamp;
use client::{MasterClient, Method};
use compose::translate::{SecretOrigin, Translation};
use serde_json::Value;

use super::{deployed, local};
use crate::host::shell::quote;
use crate::output::terminal;
use crate::verbs::apps::below;
use crate::verbs::ids::url_segment;

/// When the secrets of an app last changed, so that a new value replaces its tasks. A hash would let all who see the app guess the
/// value.
const CHANGED_LABEL: &str = "gantry.secrets.changedAt";

/// Offers the secrets to the cluster, and labels the apps that use them.
pub async fn send(
    master: &MasterClient,
    translation: &mut Translation,
    only_plans: bool,
) -> anyhow::Result<()> {
    // All are read first, so that an unreadable file changes none.
    let values = translation.secrets.values().map(read).collect::<anyhow::Result<Vec<_>>>()?;
    let apps: Value = match translation.secrets.keys().find_map(|name| name.split_once('/')) {
        Some((group, _)) => master.get_optional(&below(group)).await?.unwrap_or_default(),
        None => Value::Null,
    };
    let path = |name: &str, origin: &SecretOrigin, is_dry: bool| {
        let age = age_millis(origin).map(|age| format!("&ageMillis={age}")).unwrap_or_default();
        let seen = last_seen(&apps["*"], name).unwrap_or_default();
        format!("/v1/secrets/{}?dryRun={is_dry}&seen={seen}{age}", url_segment(name))
    };
    let routes = translation.apps.values().flat_map(|app| &app.routes);
    let passwords: BTreeSet<String> = routes.filter_map(|route| route.secret().cloned()).collect();
    // Removing the newest user makes the file an earlier value, and to keep the cluster's would leave them in.
    for ((name, origin), value) in translation.secrets.iter().zip(&values) {
        if passwords.contains(name) {
            let outcome: SecretOutcome =
                master.call_with_bytes(Method::POST, &path(name, origin, true), value.clone()).await?;
            ensure!(
                !outcome.outdated,
                "your passwords in {name} may be outdated, so nothing was deployed. If they are right, as after removing a user, first \
                 run: {}",
                put_command(name, origin)
            );
        }
    }
    for ((name, origin), value) in translation.secrets.iter().zip(values) {
        let path = path(name, origin, only_plans);
        report(name, origin, &master.call_with_bytes(Method::POST, &path, value).await?, only_plans);
    }
    let stored = deployed::secrets(master).await?.secrets;
    for app in translation.apps.values_mut() {
        app.remove_secrets(|name| {
            (only_plans || !passwords.contains(name)) && stored.iter().all(|secret| secret.name != name)
        });
        let used =
            stored.iter().filter(|secret| app.secrets.values().any(|mounted| mounted.source == secret.name));
        if let Some(time) = used.map(|secret| secret.changed_at).max() {
            app.labels.insert(CHANGED_LABEL.to_owned(), time.to_string());
        }
    }
    Ok(())
}

fn read(origin: &SecretOrigin) -> anyhow::Result<Vec<u8>> {
    match origin {
        SecretOrigin::File(path) => std::fs::File::open(path)
            .and_then(crate::output::terminal::read_bounded)
            .with_context(|| format!("cannot read {}", path.display())),
        SecretOrigin::Text(text) => Ok(text.clone().into_bytes()),
    }
}

/// An age, unlike a time, does not depend on how this machine's clock differs from the cluster's.
fn age_millis(origin: &SecretOrigin) -> Option<u128> {
    let SecretOrigin::File(path) = origin else { return None };
    Some(path.metadata().ok()?.modified().ok()?.elapsed().ok()?.as_millis())
}

/// Returns up to which time the deployed `apps` know the changes of a secret.
fn last_seen(apps: &Value, name: &str) -> Option<Timestamp> {
    let uses = |app: &&Value| {
        app["secrets"].as_object().into_iter().flatten().any(|(_, secret)| secret["source"] == name)
    };
    apps.as_array()?
        .iter()
        .filter(uses)
        .filter_map(|app| app["labels"][CHANGED_LABEL].as_str()?.parse().ok())
        .max()
}

fn put_command(name: &str, origin: &SecretOrigin) -> String {
    let input = match origin {
        SecretOrigin::File(path) => format!(" < {}", quote(&path.to_string_lossy())),
        SecretOrigin::Text(_) => String::new(),
    };
    format!("clusterctl secret put {name}{input}")
}

fn report(name: &str, origin: &SecretOrigin, outcome: &SecretOutcome, only_plans: bool) {
    if outcome.outdated {
        local::warn(&format!(
            "the secret {name} keeps its value, which is newer than yours. To replace it anyway: {}",
            put_command(name, origin)
        ));
    } else if outcome.created || outcome.changed {
        let verb = if only_plans { "would be" } else { "is" };
        terminal::print_error(&format!(
            "the secret {name} {verb} {}",
            if outcome.created { "created" } else { "changed" }
        ));
    }
}
