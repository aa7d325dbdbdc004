//! Applies what agents report about images: pins them ([`TaskInputs`]), and follows their `HEALTHCHECK`.

use std::sync::Arc;

use base::ids::TaskId;
use spec::task::agent_text;
use spec::task::image::{ImageHealth, ImagePin, TaskImage};

use crate::apply::ApplyContext;
use crate::apply::tasks::reports::truncated;
use crate::model::{FeatureLevel, Goal, ImageCheck, State, Task, TaskInputs};
use crate::past::OldRule;

impl State {
    /// Whether the tasks that a release of this task's app replaces pass their image's check.
    pub(in crate::apply) fn stable_passes_image_check(&self, task: &TaskId) -> bool {
        let inputs =
            self.app_of(task).and_then(|entry| entry.inputs_of(entry.stable_definition()?.config_version()));
        inputs.is_some_and(|inputs| inputs.passes_image_check)
    }
}

/// Copies the result of the image's check into a task. It only holds up a task that a release watches, and only if the tasks
/// before it passed: many images have a check that never does, for example because it asks a fixed port. With
/// `imageHealthCheck: true` every task has to pass it once.
///
/// A check that a task has passed suits it. If it fails later, the task no longer serves.
pub(in crate::apply) fn update_image_check(
    task: &mut Task,
    health: Option<&ImageHealth>,
    stable_passes: bool,
    level: FeatureLevel,
) {
    let Some(health) = health else {
        // Only a pause makes a container without a check lapse, and that is over.
        if task.image_check == ImageCheck::Lapsed {
            task.image_check = ImageCheck::NotAwaited;
        }
        return;
    };
    let is_awaited = matches!(task.image_check, ImageCheck::Awaited | ImageCheck::Failed);
    let has_passed = matches!(task.image_check, ImageCheck::Passed | ImageCheck::Lapsed);
    let is_paused = !level.follows(OldRule::PassedImageChecksAreForgotten)
        && health.failure() == Some(agent_text::PAUSED);
    // Docker's check is `starting` only until its first verdict.
    let is_first = is_awaited || matches!(health, ImageHealth::Starting(_));
    let is_required = task.watched_since.is_some() && (stable_passes || is_awaited)
        || task.app.upgrade_strategy.release.image_health_check == Some(true) && is_first;
    let is_required = is_required && task.app.heeds_image_check();
    task.image_check = match health {
        ImageHealth::Starting(_) if is_required => ImageCheck::Awaited,
        ImageHealth::Unhealthy(_) if is_required && task.stays_unhealthy() => ImageCheck::Awaited,
        ImageHealth::Unhealthy(_) if is_required => ImageCheck::Failed,
        ImageHealth::Unhealthy(_) if has_passed || is_paused => ImageCheck::Lapsed,
        ImageHealth::Starting(_) if has_passed => task.image_check,
        ImageHealth::Healthy if !level.follows(OldRule::PassedImageChecksAreForgotten) => ImageCheck::Passed,
        _ => ImageCheck::NotAwaited,
    };
    task.progress = truncated(health.failure().unwrap_or_default()).as_str().into();
}

impl ApplyContext<'_> {
    /// Pins the image of a wanted task unless one is pinned, and notes whether it passes its check.
    pub(in crate::apply) fn record_image(&mut self, task: &Task, image: &TaskImage) {
        let Some(name) = task.app.image().filter(|_| task.goal == Goal::Running) else { return };
        let now = self.state.now;
        if let Some(run) = task.id.run() {
            if self.state.pinned_image(task).is_none() {
                let pin = ImagePin { hashes: image.hashes.clone(), resolved_at: now };
                self.change_run(run, |run| drop(run.images.insert(name.to_owned(), pin)));
            }
            return;
        }
        let config = task.app.config_version();
        let before = self.state.app_of(&task.id).and_then(|entry| entry.inputs_of(config));
        let mut inputs = before.cloned().unwrap_or_else(|| TaskInputs::new(config, now));
        inputs.image.get_or_insert_with(|| image.hashes.clone());
        inputs.anonymous_volume = image.anonymous_volume.as_deref().map(truncated);
        match image.health {
            Some(ImageHealth::Healthy) => inputs.passes_image_check = true,
            Some(ImageHealth::Unhealthy(_)) => inputs.passes_image_check = false,
            Some(ImageHealth::Starting(_)) | None => {}
        }
        if before != Some(&inputs)
            && let Some(entry) = self.entry_of(&task.id)
        {
            entry.put_inputs(inputs);
        }
    }

    /// Unpins the image of a configuration that has never worked, when its last running task fails. The next task may then get a
    /// corrected build under the same tag.
    pub(in crate::apply) fn unpin_failed_image(&mut self, failed: &Task) {
        let Some(entry) = self.state.app_of(&failed.id) else { return };
        let config = failed.app.config_version();
        let is_running = |task: &Arc<Task>| {
            task.goal == Goal::Running && task.started_at.is_some() && !task.is_outdated(&failed.app)
        };
        let is_unproven = entry.inputs_of(config).is_some_and(|inputs| !inputs.is_restored)
            && !failed.is_outdated(&entry.app)
            && !entry.has_stable_config()
            && !self.state.tasks_of(&entry.app.id).any(is_running);
        if is_unproven && let Some(entry) = self.entry_of(&failed.id) {
            let finished = entry.finished();
            entry.inputs.retain(|inputs| inputs.config != config);
            if finished != Default::default() {
                entry.put_inputs(TaskInputs { finished, ..TaskInputs::new(config, config) });
            }
        }
    }
}
