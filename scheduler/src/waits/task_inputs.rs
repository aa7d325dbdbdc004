//! Words for what tasks take from outside their definitions: the `HEALTHCHECK` of an image, and what a rollback leaves as it is.

use crate::state::{AppEntry, ImageCheck, State, Task, Unrestored};

/// Says why a release waits for a task, if it waits for the check of its image.
pub(super) fn image_check_reason(task: &Task) -> Option<String> {
    let last = task.image_check_failure().map_or_else(String::new, |failure| format!(": {failure}"));
    (task.image_check != ImageCheck::NotAwaited)
        .then(|| format!("the task has not passed the HEALTHCHECK of its image yet{last}"))
}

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
    unrestored.chain(failing).collect()
}
