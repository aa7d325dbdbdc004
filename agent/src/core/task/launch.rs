//! The transitions of a task from its acceptance until it runs.

use std::sync::Arc;

use spec::app::App;
use spec::wire::TaskState;

use super::{LocalTask, Phase, TaskContext};
use crate::core::effect::{Effect, LaunchRequest};
use crate::core::launch_gate::{LaunchStep, fetches_always};
use crate::task::{ObservedTask, RuntimeError};

/// Time for which a launch is repeated here while the runtime is unavailable: long enough for a restart of
/// Docker. After that the task fails, so that the leader can start it on another machine.
const UNAVAILABLE_MILLIS_MAX: u64 = 15_000;
/// Shortest interval between two progress reports of a launch.
const PROGRESS_MILLIS_MIN: u64 = 1_000;

impl LocalTask {
    /// Marks the task, of which nothing exists yet, to be launched as soon as the launch gate permits.
    pub(in crate::core) fn set_pending(&mut self) {
        self.phase = Phase::Pending;
        self.timer = None;
    }

    /// The current or next step of the launch.
    pub(in crate::core) fn launch_step(&self) -> LaunchStep {
        let fetches = self.misses_image || self.app.as_ref().is_some_and(|app| fetches_always(app));
        if fetches && !self.is_fetched && !self.is_hollow() { LaunchStep::Fetch } else { LaunchStep::Start }
    }

    /// Begins the next step of the launch. Nothing of the task may exist yet. For `instance` see [`LaunchRequest::instance`].
    pub(in crate::core) fn launch(&mut self, instance: Option<Arc<App>>, cx: &mut TaskContext<'_>) {
        if self.has_parts {
            self.phase = Phase::Launching;
            return;
        }
        let (Some(app), Some(runtime)) = (self.app.clone(), self.runtime) else {
            return self.end(TaskState::Gone, "Its definition was lost", cx.now, cx);
        };
        if self.has_rights && self.rights.is_none() {
            let message = "The agent restarted before it was started";
            return self.end(TaskState::Dropped, message, cx.now, cx);
        }
        self.phase = Phase::Launching;
        let request = LaunchRequest {
            task: self.id().clone(),
            runtime,
            app,
            host_ports: self.host_ports.to_vec(),
            identity: self.identity.clone(),
            peers: self.peers(),
            rights: self.rights.clone(),
            devices: self.devices.to_vec(),
            volumes: self.volumes.as_deref().cloned(),
            has_data: self.has_data,
            shared_volumes: self.shared_volumes().to_vec(),
            image: self.image(),
            instance,
        };
        cx.effects.push(match self.launch_step() {
            LaunchStep::Fetch => Effect::Fetch(request),
            LaunchStep::Start => {
                self.launched_at.get_or_insert(cx.now);
                Effect::Start(request)
            }
        });
    }

    /// Artifacts and image are on this machine: the task can be started as soon as the launch gate permits.
    pub(in crate::core) fn fetched(&mut self, cx: &mut TaskContext<'_>) {
        match self.phase {
            Phase::Launching => {
                self.is_fetched = true;
                self.launched_at = None;
                self.set_pending();
            }
            Phase::Cancelling => self.clean_up(cx),
            _ => {}
        }
    }

    /// Reports a progress message of the launch, at most one per [`PROGRESS_MILLIS_MIN`].
    pub(in crate::core) fn progress(&mut self, message: &str, cx: &mut TaskContext<'_>) {
        let recent =
            self.has_reported_progress && cx.now.millis_since(self.reported_at) < PROGRESS_MILLIS_MIN;
        if self.phase == Phase::Launching && !recent {
            self.has_reported_progress = true;
            self.report_state(TaskState::Staging, message, cx);
        }
    }

    /// The runtime has started the task.
    pub(in crate::core) fn started(&mut self, found: ObservedTask, cx: &mut TaskContext<'_>) {
        if matches!(self.phase, Phase::Launching | Phase::Cancelling | Phase::Restarting) {
            // The clock of the runtime may differ from that of the agent, by which checks are judged.
            self.on_running(ObservedTask { started_at: Some(cx.now), ..found }, cx);
        }
    }

    /// Awaits the exit of a running task and checks its health, or kills it if a kill was requested meanwhile.
    pub(in crate::core) fn on_running(&mut self, found: ObservedTask, cx: &mut TaskContext<'_>) {
        self.phase = Phase::Running;
        self.timer = None;
        (self.retries, self.may_run) = (0, false);
        // It is not launched again, but its volumes must not be deleted or copied under it.
        self.rights = None;
        self.set_extras(None, None, self.shared_volumes().to_vec());
        let changed = self.report.addresses != found.addresses || self.report.image != found.image;
        (self.report.addresses, self.report.image) = (found.addresses, found.image);
        // A recovered task has started in the future if the clock was set back since.
        self.started_at = Some(found.started_at.or(self.started_at).unwrap_or(cx.now).min(cx.now));
        if let Some(runtime) = self.runtime {
            cx.effects.push(Effect::AwaitExit { task: self.id().clone(), runtime });
        }
        self.save_checkpoint(cx);
        let term_at = self.term_at.filter(|at| *at > cx.now);
        match self.kill_grace_millis {
            // It got notice before the agent was restarted.
            Some(_) if term_at.is_some() => {
                (self.phase, self.timer) = (Phase::Killing, term_at);
                self.report_state(TaskState::Killing, "", cx);
            }
            Some(grace_millis) => self.begin_kill(grace_millis, None, cx),
            None => {
                self.start_checks(cx);
                if !self.report_state(TaskState::Running, "", cx) && changed {
                    self.queue_report(cx);
                }
                self.follow_start(cx);
            }
        }
    }

    /// The launch failed: it is repeated for a while if the runtime was unavailable, otherwise the task ends.
    pub(in crate::core) fn launch_failed(&mut self, error: &RuntimeError, cx: &mut TaskContext<'_>) {
        let unavailable_millis = cx.now.millis_since(*self.launched_at.get_or_insert(cx.now));
        self.may_run |= matches!(error, RuntimeError::Unconfirmed(_));
        match (self.phase, error) {
            (Phase::Cancelling, _) => self.clean_up(cx),
            (Phase::Restarting, error) => self.restart_failed(error, cx),
            // Its job decides whether it may run a second time.
            (Phase::Launching, RuntimeError::Unconfirmed(reason)) if self.id().run().is_some() => {
                self.end(TaskState::Gone, &format!("It may have run: {reason}"), cx.now, cx);
            }
            (Phase::Launching, RuntimeError::Unavailable(reason) | RuntimeError::Unconfirmed(reason))
                if unavailable_millis < UNAVAILABLE_MILLIS_MAX =>
            {
                self.phase = Phase::BackingOff;
                self.timer = Some(cx.now.plus_millis(self.next_backoff_millis()));
                self.report_state(TaskState::Staging, &format!("{reason}; trying again"), cx);
            }
            // Not a fault of the task: it may start on another machine, and a release goes on.
            (Phase::Launching, RuntimeError::Unavailable(reason) | RuntimeError::Unconfirmed(reason)) => {
                self.end(TaskState::Dropped, reason, cx.now, cx);
            }
            // Not a fault of the task either: every task has these files.
            (Phase::Launching, error) if error.is_fault_of_disk(self.launch_step() == LaunchStep::Start) => {
                self.end(TaskState::Dropped, &error.to_string(), cx.now, cx);
            }
            (Phase::Launching, RuntimeError::NotFetched) if !self.is_fetched => {
                self.misses_image = true;
                // The pull may take long, and is no time without a runtime.
                self.launched_at = None;
                self.set_pending();
            }
            (Phase::Launching, RuntimeError::Unsupported(reason)) => {
                self.end(TaskState::Error, reason, cx.now, cx);
            }
            (Phase::Launching, error) => {
                self.report.fault = error.fault();
                // Without an exit, the masters would give up the volumes to which the container and its hook have written.
                if matches!(error, RuntimeError::HookFailed(_)) {
                    self.report.exit = Some(spec::wire::TaskExit { code: None, out_of_memory: false });
                }
                self.end(TaskState::Failed, &error.to_string(), cx.now, cx);
            }
            _ => {}
        }
    }

    /// The launch was cancelled before the task was running.
    pub(in crate::core) fn launch_cancelled(&mut self, cx: &mut TaskContext<'_>) {
        if self.phase == Phase::Cancelling {
            self.clean_up(cx);
        }
    }

    /// Removes what a launch may have left behind; the task is launched or ended afterwards.
    pub(in crate::core) fn clean_up(&mut self, cx: &mut TaskContext<'_>) {
        self.phase = Phase::CleaningUp;
        self.timer = None;
        self.remove(cx);
    }
}
