//! The events that `apply` yields. They are numbered by log index and carry what their readers need, since
//! the state may have moved on when an event is read. The API gives them their JSON form.

#![allow(missing_docs, reason = "the fields of events say what they are")]

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{AgentId, AppId, DeploymentId, GroupId, JobId, Owner, TaskId};
use base::time::Timestamp;
use spec::app::App;
use spec::wire::TaskState;

use super::{
    Agent, AppEntry, Deployment, EndedRun, Eviction, KeptVersion, KillReason, Run, ScaleDecision, State, Task,
};
use crate::feasibility::Reason;

/// All events that one log entry caused, in order.
#[derive(Clone, Debug, PartialEq)]
pub struct AppliedEntry {
    /// Index of the entry.
    pub index: u64,
    /// Index of the entry applied before this one, so that readers notice a gap.
    pub previous_index: u64,
    /// Time of the state after the entry.
    pub at: Timestamp,
    /// The events, in order.
    pub events: Vec<Event>,
}

/// One change of the state. Fields named `id` or `agent_id` are ids; `app`, `task`, `agent`, `run` and `deployment` are the
/// objects.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// The definition of a new or changed app was stored. It takes about `bytes` of memory once it is read. That is measured when
    /// the definition is stored, because it is still in the processor's cache then.
    AppPut { id: AppId, definition: KeptVersion, created: bool, bytes: usize },
    /// An app was removed; its tasks may still be ending.
    AppRemoved { app: Arc<App> },
    /// A client has changed or removed a single app. `request` has the method and the path.
    AppRequested {
        id: AppId,
        definition: KeptVersion,
        created: bool,
        request: String,
        client: Option<std::net::IpAddr>,
    },
    /// The last task of a removed app has ended, and the app's entry was dropped.
    AppGone { id: AppId },
    /// The root version has changed, because of a change in this group.
    GroupChanged { id: GroupId, version: Timestamp },
    /// The launch delay of an app began, changed or ended.
    DelayChanged { id: AppId },

    /// A task was placed; the leader sends it to its agent, unless it waits for other instances of its run.
    TaskPlaced { task: Arc<Task> },
    /// A task that has waited for other instances of its run starts; the leader sends it to its agent.
    TaskStartable { task: Arc<Task> },
    /// A placement was dropped when it was applied: for this reason, or (`None`) because the app or the run does
    /// not want the task any more.
    PlacementDropped { owner: Owner, reason: Option<Reason> },
    /// A task is to end; the leader tells its agent.
    TaskKill { task: Arc<Task>, reason: KillReason },
    /// The condition, the addresses or the containers of a task have changed.
    TaskChanged { task: Arc<Task>, message: String },
    /// A health or readiness result of a task has changed, or the task is not watched any more.
    TaskHealth { task: Arc<Task>, before: Arc<Task> },
    /// A task has ended and was removed from the state; `task` is its last form.
    TaskEnded { task: Arc<Task>, state: TaskState, message: String, at: Timestamp },
    /// A task was unreachable for too long and was removed from the state.
    TaskExpunged { task: Arc<Task> },
    /// An agent reports a task that the state does not have; the leader has it killed.
    TaskUnknown { id: TaskId, agent_id: AgentId },
    /// An agent reports the end of a task that the state does not have.
    TaskUnknownEnded { id: TaskId, state: TaskState },

    /// An agent registered.
    AgentJoined { agent: Arc<Agent> },
    /// An agent was declared lost.
    AgentLost { agent: Arc<Agent> },
    /// The tasks of an agent have left the DNS names that they share, or are back in them.
    NamesChanged { agent: Arc<Agent> },
    /// An agent was cordoned, drained or resumed.
    SchedulingChanged { agent: Arc<Agent> },
    /// An agent was forgotten.
    AgentForgotten { id: AgentId },

    /// A master was added or removed, or has other addresses or another version.
    MastersChanged,
    /// The firewall has opened or closed a network or a port.
    OpeningsChanged,
    /// The ports of former backends are free for other apps.
    PortsReleased,

    /// A deployment was accepted.
    DeploymentStarted { deployment: Arc<Deployment> },
    /// The current step of a deployment begins, or goes on after a person or the control loop has decided.
    StepStarted { deployment: Arc<Deployment> },
    /// A failure has stopped a deployment.
    DeploymentStopped { deployment: Arc<Deployment> },
    /// The current step of a deployment is complete.
    StepDone { deployment: Arc<Deployment> },
    /// All steps of a deployment are complete, and it was removed from the state.
    DeploymentDone { deployment: Arc<Deployment> },
    /// A deployment was cancelled, `by` the one that replaces it, if any.
    DeploymentCancelled { deployment: Arc<Deployment>, by: Option<DeploymentId> },

    /// A job was created, changed or removed.
    JobChanged { id: JobId },
    /// A run was created, waits for its next attempt, or is being stopped.
    RunChanged { run: Arc<Run> },
    /// A run has ended and was removed from the active ones.
    RunEnded { run: Arc<EndedRun> },

    /// A task is evicted, with all instances of its run. Events for their kills follow.
    Evicted { eviction: Arc<Eviction> },
    /// The quota of a group was set or removed.
    QuotaChanged { group: GroupId },
    /// The autoscaler has changed the number of instances of an app. The events of its deployment come before.
    Autoscaled { id: AppId, decision: ScaleDecision },
    /// The time was set back, and with it the times and versions in the state.
    TimeSetBack,
}

impl Event {
    /// Returns the task if the event is the end of an app's task that has run.
    pub fn ended_task(&self) -> Option<&Arc<Task>> {
        match self {
            Self::TaskEnded { task, state, .. } if task.id.app().is_some() => {
                // A short task may finish before it is reported running.
                (task.started_at.is_some() || *state == TaskState::Finished).then_some(task)
            }
            _ => None,
        }
    }
}

/// A task of an app that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndedTask<'s> {
    pub id: &'s TaskId,
    /// Its agent, which keeps the log for a while.
    pub agent: &'s AgentId,
    pub at: Timestamp,
}

impl State {
    /// Returns the tasks of an app that have ended, the last one first. The state keeps only failures. The others are known while
    /// `latest`, the latest entries of the log, have their ends.
    pub fn ended_tasks<'s>(
        &'s self,
        entry: &'s AppEntry,
        latest: &'s [Arc<AppliedEntry>],
    ) -> Vec<EndedTask<'s>> {
        let end_of = |event: &'s Event| match event {
            Event::TaskEnded { task, at, .. }
                if event.ended_task().is_some() && task.id.app() == Some(&entry.app.id) =>
            {
                Some(EndedTask { id: &task.id, agent: &task.agent, at: *at })
            }
            _ => None,
        };
        let ends = latest.iter().flat_map(|applied| &applied.events).filter_map(end_of);
        let failures = entry.failures_of_tasks();
        let failed =
            failures.map(|failure| EndedTask { id: &failure.task, agent: &failure.agent, at: failure.at });
        let mut ended: Vec<EndedTask<'s>> =
            ends.chain(failed).filter(|end| !self.tasks.contains_key(end.id)).collect();
        ended.sort_by_key(|end| Reverse(end.at));
        let mut known = BTreeSet::new();
        ended.retain(|end| known.insert(end.id));
        ended
    }
}
