//! The view of an agent that feasibility checks use.

use std::collections::BTreeSet;

use base::ids::{AgentId, AppId, InstanceId, TaskId};
use imbl::{OrdMap, OrdSet};
use spec::app::devices::DeviceId;
use spec::task::runtime::RuntimeKind;
use spec::wire::AgentInfo;
use uuid::Uuid;

use super::Amounts;
use super::condition::{AgentCondition, ClosedReason};

/// An agent as it is in the state or, during planning, with the tasks that the plan has placed on it.
#[derive(Clone, Copy, Debug)]
pub struct AgentView<'a> {
    /// Id of the agent.
    pub id: &'a AgentId,
    /// What the agent reported about itself.
    pub info: &'a AgentInfo,
    /// Whether the agent has been declared lost.
    pub is_lost: bool,
    /// Whether the agent is cordoned or drained.
    pub is_cordoned: bool,
    /// What the leader has observed of the agent; `None` when a placement is applied, since the other masters
    /// do not know it.
    pub condition: Option<&'a AgentCondition>,
    /// What is free for more tasks.
    pub available: Amounts,
    /// Its tasks.
    pub tasks: &'a OrdSet<TaskId>,
    /// The apps that run once on each agent, and of which the plan has placed a task here.
    pub planned_per_agent: &'a [AppId],
    /// Host ports of its tasks.
    pub ports: &'a OrdMap<u16, TaskId>,
    /// Host ports that the plan has given to tasks.
    pub planned_ports: Option<&'a BTreeSet<u16>>,
    /// See [`crate::Agent::former_backends`].
    pub former_backends: &'a OrdMap<std::net::SocketAddr, crate::FormerBackend>,
    /// Devices of its tasks.
    pub devices: &'a OrdMap<DeviceId, TaskId>,
    /// Devices that the plan has given to tasks, by their positions among those of the agent.
    pub planned_devices: Option<&'a BTreeSet<u16>>,
}

impl AgentView<'_> {
    /// Whether the agent has a task of an app that runs once on each agent.
    pub(super) fn has_task_of(&self, app: &AppId) -> bool {
        let instance = InstanceId { owner: app.clone().into(), uuid: Uuid::nil() };
        let next = self.tasks.range(TaskId { instance, incarnation: 0 }..).next();
        next.is_some_and(|task| task.app() == Some(app)) || self.planned_per_agent.contains(app)
    }

    /// Returns the reason why the agent takes no new tasks that need this runtime, whatever is free.
    pub fn reason_against(&self, runtime: RuntimeKind) -> Option<ClosedReason> {
        if self.is_lost {
            return Some(ClosedReason::Lost);
        }
        if self.is_cordoned {
            return Some(ClosedReason::Cordoned);
        }
        self.condition.and_then(|condition| condition.reason_against(runtime))
    }
}
