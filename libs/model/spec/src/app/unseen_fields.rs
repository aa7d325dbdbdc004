//! Keeps the fields that the writer of a definition was never shown.
//!
//! Marathon's clients change an app by reading it, editing it and writing all of it back. They are not shown Gantry's own fields, so a
//! field that their document lacks says nothing about their wishes, and keeps its value. One that the document names is set as usual.
//! This is the reverse of [`App::without_extensions`].

use super::model::{App, Pod, PodContainer, UnreachableStrategy};
use super::raw::RawApp;
use super::update;

/// Gives a whole document the extensions of `current` that it doesn't name.
pub(super) fn keep(raw: &mut RawApp, current: &App) {
    raw.add_extensions_of(current);
    // A document with a version is one that was read. Any other asks for the images that its tags mean now.
    raw.pushed_images = raw.version.map(|_| current.pushed_images.clone());

    raw.release = raw.release.or(current.upgrade_strategy.release);
    if raw.unreachable_strategy != Some(UnreachableStrategy::Disabled) {
        raw.stop_after_seconds = raw.stop_after_seconds.or(current.unreachable_strategy.stop_after_seconds());
    }
    raw.fetch = raw.fetch.take().map(|artifacts| update::with_known_checksums(artifacts, &current.fetch));
    keep_check_arguments(raw, current);
    if let Some(known) = &current.pod {
        keep_containers(raw, known);
    }
}

/// Runs a health check without a shell again if its command is the one that was shown in place of its `argv`.
pub(super) fn keep_check_arguments(raw: &mut RawApp, current: &App) {
    let sent = raw.health_checks.iter_mut().flatten().filter_map(|check| check.command.as_mut());
    for command in sent.filter(|command| command.argv.is_empty()) {
        let mut known = current.health_checks.iter().filter_map(|check| check.command.as_ref());
        if let Some(known) = known.find(|known| known.value == command.value) {
            command.argv.clone_from(&known.argv);
        }
    }
}

fn keep_containers(raw: &mut RawApp, known: &Pod) {
    let Some(pod) = &mut raw.pod else { return };
    let limits = |container: &PodContainer| container.resource_limits.clone().map(update::limits);
    if !raw.names_init_containers {
        pod.init_containers.clone_from(&known.init_containers);
        raw.container_limits.splice(..0, known.init_containers.iter().map(limits));
    }
    if !raw.names_sidecars {
        pod.sidecars.clone_from(&known.sidecars);
        raw.container_limits.extend(known.sidecars.iter().map(limits));
    }
    for PodContainer { name, artifacts, files, .. } in &mut pod.containers {
        if let Some(known) = known.containers.iter().find(|known| known.name == *name) {
            *artifacts = update::with_known_checksums(std::mem::take(artifacts), &known.artifacts);
            if files.is_empty() {
                files.clone_from(&known.files);
            }
        }
    }
}
