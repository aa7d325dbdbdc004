//! Checkpoints: what the agent keeps on disk about itself and about each task, and how a restarted agent
//! recovers its tasks by comparing the checkpoints with what the runtimes report. Pure: `data_dir` reads and
//! writes the files.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use base::ids::TaskId;
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use spec::app::App;
use spec::app::devices::DeviceId;
use spec::job::InstanceIdentity;
use spec::task::fault::TaskFault;
use spec::task::image::ImagePin;
use spec::task::runtime::RuntimeKind;
use spec::task::volumes::{SharedCopy, VolumeKey};
use spec::wire::{Fence, GangPeers, HealthReport, ReadinessReport, TaskExit, TaskState};

use super::Core;
use super::effect::Effect;
use super::task::{LocalTask, Phase, TaskContext};
use crate::task::{Exit, ObservedTask, RunStatus};

/// The checkpoint of the agent itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentCheckpoint {
    /// The highest fence obeyed.
    pub fence: Fence,
    /// No report has a higher number than this.
    pub seq_ceiling: u64,
}

/// The checkpoint of one task. Written when the task changes, deleted when the task is removed. It has to
/// survive a crash of the agent but not of the machine, because after that the runtimes find nothing running
/// anyway.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TaskCheckpoint {
    /// The task.
    pub task: TaskId,
    /// Its definition; `None` if the task was found running and no definition has arrived since.
    #[serde(default, deserialize_with = "read_app")]
    pub app: Option<Arc<App>>,
    /// Allocated host ports.
    pub host_ports: Vec<u16>,
    /// The runtime that it runs in; `None` if nothing was ever started.
    pub runtime: Option<RuntimeKind>,
    /// Grace period of the requested kill, if there was one.
    pub kill_grace_millis: Option<u64>,
    /// The last recorded stage.
    pub stage: TaskStage,
    /// How the task exited, if it has. Checkpoints of version 0.2 have none.
    #[serde(default)]
    pub exit: Option<TaskExit>,
    /// Why it has failed, if that is known, or that it is being evicted. Checkpoints before version 0.4 have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<TaskFault>,
    /// Whether the task is killed when its sandbox takes more than the `disk` of its app. False for tasks that version 0.2 has
    /// started, so that an upgrade of the agent ends no task.
    #[serde(default)]
    pub has_disk_limit: bool,
    /// Whether the leader has sent rights with the task. They are not kept here, since they contain secrets.
    #[serde(default)]
    pub has_rights: bool,
    /// Which instance of a job with roles, or of an indexed app, the task is.
    #[serde(default)]
    pub identity: Option<Arc<InstanceIdentity>>,
    /// Where the instances of its gang are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peers: Option<Arc<GangPeers>>,
    /// Time at which SIGTERM follows, if the task is killed and has only got notice.
    #[serde(default)]
    pub term_at: Option<Timestamp>,
    /// The devices that the task has for itself.
    #[serde(default)]
    pub devices: Vec<DeviceId>,
    /// Its persistent volumes, if they do not follow from its id.
    #[serde(default)]
    pub volumes: Option<VolumeKey>,
    /// Its shared volumes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shared_volumes: Vec<SharedCopy>,
    /// When the masters have placed it, if they have said so.
    #[serde(default)]
    pub staged_at: Option<Timestamp>,
    /// See [`KillTask::reason`](spec::wire::KillTask::reason); empty if there was no kill.
    #[serde(default)]
    pub kill_reason: Cow<'static, str>,
    /// The last reported results of its health checks. They hold after a restart of the agent until a check says
    /// otherwise.
    #[serde(default)]
    pub health: Vec<HealthReport>,
    /// The last reported results of its readiness checks.
    #[serde(default)]
    pub readiness: Vec<ReadinessReport>,
    /// Its restarts in place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restarts: Option<Box<spec::wire::TaskRestarts>>,
    /// The image to run, while it has not started.
    #[serde(default)]
    pub image: Option<Box<ImagePin>>,
}

/// The stage of a task, as far as a restart needs it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum TaskStage {
    /// Accepted for launch; what the runtime reports shows whether the launch had begun.
    Accepted,
    /// The task was running.
    Started(Timestamp),
    /// The task ended, and the leader had not acknowledged the end yet.
    Ended(TaskState, String, Timestamp),
}

impl Core {
    /// Restores tasks from their checkpoints. Their current state is known once [`Self::reconcile_tasks`] has
    /// been called for their runtime.
    pub fn restore(&mut self, checkpoints: Vec<TaskCheckpoint>, now: Timestamp) -> Vec<Effect> {
        for checkpoint in checkpoints {
            let mut task = LocalTask::new(checkpoint.task, checkpoint.runtime, now);
            task.set_app(checkpoint.app);
            task.awaits_rights = task.has_parts && checkpoint.has_rights;
            task.host_ports = checkpoint.host_ports.into();
            task.kill_grace_millis = checkpoint.kill_grace_millis;
            (task.report.exit, task.report.fault) = (checkpoint.exit, checkpoint.fault);
            task.has_disk_limit = checkpoint.has_disk_limit;
            task.has_rights = checkpoint.has_rights;
            task.report.restarts = checkpoint.restarts;
            task.set_extras(checkpoint.image, checkpoint.peers, checkpoint.shared_volumes);
            (task.identity, task.term_at) = (checkpoint.identity, checkpoint.term_at);
            (task.devices, task.volumes) = (checkpoint.devices.into(), checkpoint.volumes.map(Box::new));
            task.staged_at = checkpoint.staged_at;
            if !checkpoint.kill_reason.is_empty() {
                task.causes_mut().kill_reason = checkpoint.kill_reason.into_owned();
            }
            (task.report.health, task.report.readiness) = (checkpoint.health, checkpoint.readiness);
            self.insert_task(task, now, |task, cx| restore_task(task, checkpoint.stage, cx));
        }
        self.take_effects(now)
    }

    /// Compares the restored tasks with everything that one runtime reports.
    pub fn reconcile_tasks(
        &mut self,
        kind: RuntimeKind,
        observed: Vec<ObservedTask>,
        now: Timestamp,
    ) -> Vec<Effect> {
        self.listed.insert(kind);
        // Those that have waited for this runtime go on, also if it has none of their containers.
        let waiting = self.tasks.values().filter(|task| task.has_parts && task.phase == Phase::Unknown);
        self.changed_wholes.extend(waiting.map(|task| task.id().clone()));
        let mut observed: BTreeMap<TaskId, ObservedTask> =
            observed.into_iter().map(|observed| (observed.task.clone(), observed)).collect();
        let (has_machine_restarted, silence_millis) = (self.has_machine_restarted, self.silence_millis(now));
        let unknown = self
            .tasks
            .values()
            .filter(|task| task.phase == Phase::Unknown && task.own_runtime() == Some(kind));
        let ids: Vec<TaskId> = unknown.map(|task| task.id().clone()).collect();
        for id in ids {
            let observed = observed.remove(&id);
            self.update_task(&id, now, |task, cx| {
                reconcile_task(task, observed, has_machine_restarted, silence_millis, cx)
            });
        }
        for (id, observed) in observed {
            if !self.tasks.contains_key(&id) {
                self.insert_task(LocalTask::new(id, Some(kind), now), now, |task, cx| {
                    reconcile_task(task, Some(observed), has_machine_restarted, silence_millis, cx)
                });
            }
        }
        self.take_effects(now)
    }
}

fn restore_task(task: &mut LocalTask, stage: TaskStage, cx: &mut TaskContext<'_>) {
    let state = match stage {
        TaskStage::Ended(state, message, at) => {
            task.end(state, &message, at, cx);
            return task.saved(cx);
        }
        _ if task.is_kill_requested() => TaskState::Killing,
        TaskStage::Started(_) => TaskState::Running,
        TaskStage::Accepted => TaskState::Staging,
    };
    task.is_evicted = task.report.fault.take() == Some(TaskFault::MemoryPressure);
    if let TaskStage::Started(at) = stage {
        task.started_at = Some(at);
        task.report.at = at;
        task.report.state = state;
    }
    task.report_state(state, "", cx);
    if task.runtime.is_none() && !task.has_parts {
        task.end(TaskState::Gone, "The agent restarted before it was started", cx.now, cx);
    }
}

/// The exit codes after SIGKILL and SIGTERM, and the one that Docker gives a container whose end it has not seen.
const SHUTDOWN_CODES: [i32; 3] = [137, 143, 255];

/// Continues a task according to what its runtime reports. An interrupted launch starts again after its
/// remains are removed. If the machine was started anew, the task of an app counts as lost and not as failed, whatever its
/// exit status is, so that a release goes on. The task of a job may have succeeded or failed before, so it counts as lost
/// only with an exit status that a shutdown or a loss of power leaves. `silence_millis`: for how
/// long the agent has had no leader.
fn reconcile_task(
    task: &mut LocalTask,
    observed: Option<ObservedTask>,
    has_machine_restarted: bool,
    silence_millis: u64,
    cx: &mut TaskContext<'_>,
) {
    let is_unstarted =
        observed.as_ref().map_or(task.started_at.is_none(), |it| matches!(it.status, RunStatus::Created));
    let has_data = task.id().app().is_some() && task.app.as_ref().is_some_and(|app| app.has_local_data());
    if has_machine_restarted && is_unstarted && has_data {
        // Its volumes may have failed over while the machine was off, which only a leader knows.
        return task.lost("The machine was restarted before it had started", false, cx);
    }
    match observed {
        Some(observed) => match &observed.status {
            RunStatus::Running => task.on_running(observed, cx),
            RunStatus::Exited(exit) => {
                let exit = exit.clone();
                task.note_unseen_start(observed.started_at);
                task.report.addresses.clone_from(&observed.addresses);
                if has_machine_restarted && task.id().app().is_some() {
                    if !task.keep_exited(&Exit { engine_stopped: true, ..exit }, cx) {
                        task.lost("It ended when the machine was restarted", true, cx);
                    }
                } else {
                    task.causes_mut().is_machine_restart = has_machine_restarted
                        && exit.code.is_none_or(|code| SHUTDOWN_CODES.contains(&code))
                        && !crate::mutants::is_enabled(crate::mutants::Mutant::RebootFailsRun);
                    // An earlier run of the agent, or its standby process, has killed it because there was no leader.
                    task.is_isolated |=
                        task.is_kill_requested() && task.isolated_grace_millis(silence_millis).is_some();
                    if task.app.as_ref().is_some_and(|app| app.results.is_some() || app.checkpoint.is_some())
                    {
                        // The wait for its exit saves its files.
                        return task.on_running(observed, cx);
                    }
                    task.exited(&exit, cx);
                }
            }
            RunStatus::Created => task.clean_up(cx),
        },
        None if task.started_at.is_some() => task.vanished(cx),
        None => task.clean_up(cx),
    }
}

fn read_app<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<Arc<App>>, D::Error> {
    Option::deserialize(deserializer)?
        .as_ref()
        .map(App::from_value)
        .transpose()
        .map_err(serde::de::Error::custom)
}
