//! Words for what tasks take from outside their definitions: the `HEALTHCHECK` of an image, secrets, and what a
//! rollback leaves as it is.

use state::{AppEntry, State, Unrestored};

use crate::reasons::ProblemReason;

/// Returns warnings about an app that may run differently than it seems to.
pub fn input_warnings(state: &State, entry: &AppEntry) -> Vec<String> {
    let unrestored = state.unrestored(entry).into_iter().map(|input| match input {
        Unrestored::Secret(name, at) => {
            format!("not restored: the secret {name} was changed at {at}, and new tasks get its current value")
        }
        // The address may contain a password.
        Unrestored::Artifact(at) => format!(
            "not restored: new tasks download fetch[{at}] again, and it may have changed. Give each release its own \
             URL and a `sha256`"
        ),
        Unrestored::ContainerArtifact(name, at) => format!(
            "not restored: container {name} of new tasks downloads artifacts[{at}] again, and it may have changed. Give each \
             release its own URL and a `sha256`"
        ),
    });
    let has_checks = entry.app.image().is_some() && entry.app.heeds_image_check();
    let tasks = has_checks.then(|| state.tasks_of(&entry.app.id)).into_iter().flatten();
    let failure = tasks.filter(|task| task.is_serving()).find_map(|task| task.image_check_failure());
    let failing = failure.map(|failure| {
        format!(
            "the HEALTHCHECK of its image fails ({failure}). Tasks are not replaced for that: add `healthChecks`, or set \
             `upgradeStrategy.imageHealthCheck` to false to ignore it"
        )
    });
    let nowhere = (entry.app.per_agent && entry.app.instances == 0).then(|| {
        "it runs nowhere: no available agent meets its constraints and has the role and runtime that it needs. \
         `clusterctl agents` lists the agents"
            .to_owned()
    });
    // The other members then wait for ever, and none of them fails.
    let is_replaced = || state.tasks_of(&entry.app.id).any(|task| task.id.incarnation > 1);
    let apart = (restarts_apart_from_ps_lite(&entry.app) && is_replaced()).then(|| {
        format!("a task was replaced, so the training may hang: {}", crate::reasons::Advice::RestartTogether)
    });
    let claims = || state.volume_claims(&entry.app.id).chain(state.shared_claims(&entry.app));
    let failed_transfer = claims().find_map(|claim| claim.recent_failure(state.now));
    let failed_transfer = failed_transfer.map(|failure| format!("its volumes are unchanged. {failure}"));
    let kept = claims().find(|claim| !claim.copies.previous.is_empty()).map(|claim| {
        format!(
            "no task has been healthy since its volumes were moved or restored. `clusterctl volumes revert {}` reverts to \
             the earlier copy",
            state::short_task(&claim.task)
        )
    });
    unrestored
        .chain(failed_transfer)
        .chain(kept)
        .chain(nowhere)
        .chain(apart)
        .chain(failing)
        .chain(super::network::network_warning(state, &entry.app))
        .chain(missing_secret(state, entry).map(|reason| reason.to_string()))
        .collect()
}

/// Names a secret of an app that does not exist. Tasks that run have its value, so only the next one fails.
pub(crate) fn missing_secret(state: &State, entry: &AppEntry) -> Option<ProblemReason> {
    let mut names = entry.app.secrets.values().map(|secret| &secret.source);
    let name = names.find(|name| state.secret_for(entry.app.id.as_str(), name).is_none())?;
    Some(ProblemReason::MissingSecret(name.to_string()))
}

/// Whether an app is a member of a ps-lite training whose tasks are replaced one by one.
pub(super) fn restarts_apart_from_ps_lite(app: &spec::App) -> bool {
    app.env.contains_key("DMLC_ROLE") && !app.restart_together
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;
    use state::SecretRecord;
    use state::testing::fixture::{add_agent, add_app, add_task, app, app_id, info};

    use super::*;

    #[test]
    fn a_member_of_ps_lite_that_was_replaced_alone_is_told_to_restart_together() {
        let warnings = |restarts_together: bool, incarnation: u32| {
            let mut state = State::default();
            let agent = add_agent(&mut state, info("a", ""));
            let member = app("/scheduler", json!({"env": {"DMLC_ROLE": "scheduler"}}));
            let member = add_app(&mut state, spec::App { restart_together: restarts_together, ..member });
            let first = add_task(&mut state, &member, &agent, &[]);
            let mut task = state::Task::clone(&state.tasks[&first]);
            task.id.incarnation = incarnation;
            if task.id != first {
                state::testing::fixture::put_task(&mut state, task);
            }
            input_warnings(&state, &state.apps[&member.id]).concat()
        };
        assert!(warnings(false, 2).contains("restartTogether"));
        assert!(
            !warnings(false, 1).contains("restartTogether") && !warnings(true, 2).contains("restartTogether")
        );
    }

    #[test]
    fn a_secret_is_named_once_it_is_removed() {
        let mut state = State::default();
        add_app(&mut state, app("/web", json!({"secrets": {"a": {"source": "old"}}})));
        let secret = SecretRecord { sealed: vec![1], changed_at: state.now, ..Default::default() };
        state.access.secrets.insert("old".into(), Arc::new(secret));
        let warning = |state: &State| missing_secret(state, &state.apps[&app_id("/web")]);
        assert_eq!(warning(&state), None);
        state.access.secrets.remove("old");
        assert!(warning(&state).is_some_and(|reason| reason.to_string().contains("secrets put old")));
    }
}
