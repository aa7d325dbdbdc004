//! Stores the secrets of a project in the cluster.

use anyhow::Context;
use client::MasterClient;
use compose::translate::{SecretOrigin, Translation};

use super::deployed;
use crate::output::terminal;
use crate::verbs::ids::url_segment;

/// Stores the secrets, and labels each app with the time at which its own last changed, so that a new value replaces its tasks. A
/// hash would let all who see the app guess the value.
pub async fn send(
    master: &MasterClient,
    translation: &mut Translation,
    only_plans: bool,
) -> anyhow::Result<()> {
    if only_plans && !translation.secrets.is_empty() {
        terminal::print_error("note: the plan does not show changed values of secrets");
    }
    for (name, origin) in translation.secrets.iter().filter(|_| !only_plans) {
        let value = match origin {
            SecretOrigin::File(path) => {
                std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?
            }
            SecretOrigin::Text(text) => text.clone().into_bytes(),
        };
        master.put_bytes(&format!("/v1/secrets/{}", url_segment(name)), value).await?;
    }
    let stored = deployed::secrets(master).await?.secrets;
    for app in translation.apps.values_mut() {
        app.remove_secrets(|name| stored.iter().all(|secret| secret.name != name));
        let used: Vec<String> = app.secret_names().cloned().collect();
        if let Some(time) = stored.iter().filter(|it| used.contains(&it.name)).map(|it| it.changed_at).max() {
            app.labels.insert("gantry.secrets.changedAt".to_owned(), time.to_string());
        }
    }
    Ok(())
}
