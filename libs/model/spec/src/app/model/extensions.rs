//! The fields of an app that Marathon does not have. Documents may contain them like any other field, but
//! Marathon's clients fail on keys that they do not know: REST and event streams show these fields only to
//! requests with `extensions=true`.
//!
//! They say how tasks are replaced, ended and reached. A change of them alone replaces no task. The checksums of artifacts,
//! `argv` of checks, `initContainers`, `sidecars` and the rows of the kind `Run` are exceptions: they say what the tasks run, and with what. So is `stopAfterSeconds`: agent and
//! leader have to know the same value for a task, that of the definition from which it was started.

use std::borrow::Cow;

use super::{App, is_default};
use crate::app::table::USUAL;

/// What the change of an extension does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::app) enum ExtensionKind {
    /// The field says how tasks are replaced, ended or reached. A change replaces no task.
    Rollout,
    /// The field says what the tasks run, or with what. A change replaces them.
    Run,
}

impl App {
    /// Whether any of these fields is set.
    pub fn has_extensions(&self) -> bool {
        self.has_run_extensions()
            || self.has_any(ExtensionKind::Rollout)
            || !is_default(&self.upgrade_strategy.release)
    }

    /// Whether one of the exceptions is set.
    pub fn has_run_extensions(&self) -> bool {
        let of_pod = self.pod.iter().flat_map(|pod| &pod.containers).flat_map(|it| &it.artifacts);
        let has_checksum = self.fetch.iter().chain(of_pod).any(|artifact| artifact.sha256.is_some());
        let has_init = self.pod.as_ref().is_some_and(|pod| !pod.init_containers.is_empty());
        let is_stopped = self.unreachable_strategy.stop_after_seconds().is_some();
        self.has_any(ExtensionKind::Run)
            || is_stopped
            || has_checksum
            || has_init
            || self.has_pod_sidecars()
            || self.has_check_without_shell()
            || self.trees().next().is_some()
    }

    /// Whether the fields that replace no task are the same in `other`.
    pub fn has_extensions_of(&self, other: &Self) -> bool {
        self.has_same(ExtensionKind::Rollout, other)
            && self.upgrade_strategy.release == other.upgrade_strategy.release
    }

    /// Sets the fields that replace no task to those of `other`.
    pub fn copy_extensions(&mut self, other: &Self) {
        self.copy_all(ExtensionKind::Rollout, other);
        self.upgrade_strategy.release = other.upgrade_strategy.release;
    }

    /// Returns the definition as Marathon's clients know it, without these fields.
    pub fn without_extensions(&self) -> Cow<'_, Self> {
        if !self.has_extensions() {
            return Cow::Borrowed(self);
        }
        let mut app = self.clone();
        app.copy_extensions(&USUAL);
        app.copy_all(ExtensionKind::Run, &USUAL);
        app.pod.iter_mut().for_each(|pod| (pod.init_containers, pod.sidecars) = Default::default());
        app.pod.iter_mut().flat_map(|pod| &mut pod.containers).for_each(|it| it.files.clear());
        let of_pod = app.pod.iter_mut().flat_map(|pod| &mut pod.containers).flat_map(|it| &mut it.artifacts);
        app.fetch.iter_mut().chain(of_pod).for_each(|artifact| artifact.sha256 = None);
        app.health_checks.iter_mut().flat_map(|check| &mut check.command).for_each(|it| it.argv.clear());
        app.unreachable_strategy = app.unreachable_strategy.with_stop_after(None);
        Cow::Owned(app)
    }
}
