//! Finds everything for which the masters would reject a project, before anything changes.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::anyhow;
use api::NetworkStatus;
use client::{ClientError, ErrorResponse, MasterClient, Method, StatusCode};
use compose::Project;
use compose::translate::Translation;
use compose::translate::definition::AppDefinition;
use serde_json::{Value, json};
use spec::app::NetworkMode;

use super::deployed::{self, id_of};
use super::local;
use super::up::{QUERY, place};

/// Fails with everything for which the masters would reject the project once the orphans are removed.
pub async fn check(
    master: &MasterClient,
    project: &Project,
    translation: &Translation,
    orphans: &[&Value],
) -> anyhow::Result<()> {
    // A dry run cannot remove an app, but it can take its ports and names away.
    let emptied = orphans.iter().map(|app| {
        json!({"id": id_of(app), "instances": 0, "portDefinitions": [],
            "container": {"type": "DOCKER", "docker": {"image": app["container"]["docker"]["image"]}}})
    });
    let document = |apps: Vec<AppDefinition>| {
        apps.iter().map(|app| json!(app)).chain(emptied.clone()).collect::<Value>()
    };
    let stored: BTreeSet<String> =
        deployed::secrets(master).await?.secrets.into_iter().map(|it| it.name).collect();
    let mut apps = translation.apps.clone();
    let mut errors = Vec::new();
    // Without the right to ask, the deployment itself says what it waits for.
    let is_off = master.get("/v1/network").await.is_ok_and(|it: NetworkStatus| !it.enabled && !it.on_demand);
    if is_off
        && apps.values().flat_map(|app| &app.networks).any(|network| network.mode == NetworkMode::Container)
    {
        errors
            .push("its services need the cluster network: `clusterctl network enable` sets it up".to_owned());
    }
    for (service, app) in &mut apps {
        for name in
            app.secret_names().filter(|it| !stored.contains(*it) && !translation.secrets.contains_key(*it))
        {
            errors.push(format!(
                "{}: its external secret is missing: clusterctl secret put {name}",
                place(project, service)
            ));
        }
        app.remove_secrets(|name| !stored.contains(name));
    }
    if let Some(refusal) = refusal_of(master, &document(apps.values().cloned().collect())).await? {
        // The masters do not say which app breaks a policy, and judge none while another one is not valid.
        let known = errors.len();
        for (service, mut app) in apps {
            app.dependencies.clear();
            let refusal = refusal_of(master, &document(vec![app])).await?.unwrap_or_default();
            errors.extend(refusal.lines().map(|line| format!("{}: {line}", place(project, &service))));
        }
        if errors.len() == known {
            errors.extend(refusal.lines().map(str::to_owned));
        }
    }
    if errors.is_empty() {
        return Ok(());
    }
    Err(local::refusal(&errors, &policy_commands(&errors)))
}

async fn refusal_of(master: &MasterClient, document: &Value) -> anyhow::Result<Option<String>> {
    match master.execute(Method::POST, &format!("/v1/plan?{QUERY}"), Some(document)).await {
        Ok(()) => Ok(None),
        Err(ClientError::Refused(ErrorResponse {
            status: StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY,
            message,
            ..
        })) => Ok(Some(message)),
        Err(error) => Err(anyhow!(error)),
    }
}

/// Joins the `policy set` commands that errors quote into one for each group, unless there is only one anyway.
fn policy_commands(errors: &[String]) -> Vec<String> {
    const COMMAND: &str = "clusterctl policy set";
    let quoted =
        errors.iter().flat_map(|error| error.split('`')).filter_map(|part| part.strip_prefix(COMMAND));
    let mut options: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (group, option) in quoted.filter_map(|rest| rest.trim_start().split_once(' ')) {
        options.entry(group).or_default().insert(option);
    }
    options.retain(|_, options| options.len() > 1);
    let command = |(group, options)| {
        format!("{COMMAND} {group} {}", Vec::from_iter::<BTreeSet<&str>>(options).join(" "))
    };
    options.into_iter().map(command).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commands_of_several_policy_errors_become_one() {
        let error =
            |option: &str| format!("no. An administrator allows it with `clusterctl policy set /a {option}`");
        let errors = ["--privileged yes", "--host-path '/srv/x y'", "--privileged yes"].map(error);
        assert_eq!(
            policy_commands(&errors),
            ["clusterctl policy set /a --host-path '/srv/x y' --privileged yes"]
        );
        assert!(policy_commands(&errors[..1]).is_empty());
    }
}
