//! What an agent reports of its tasks: their states, checks and usage.

use std::net::IpAddr;

use base::ids::TaskId;
use base::tagged_fields;
use base::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::task::fault::TaskFault;
use crate::task::image::TaskImage;

/// The state of one task as its agent sees it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TaskReport {
    /// The task.
    pub task: TaskId,
    /// Sequence number of the report: it grows with every report of the agent and never repeats.
    pub seq: u64,
    /// The current state of the task.
    pub state: TaskState,
    /// The time of the change, by the agent's clock.
    pub at: Timestamp,
    /// A sentence for people: why the task failed, or what it waits for.
    pub message: String,
    /// Addresses of the task; empty means the agent's.
    pub addresses: Vec<IpAddr>,
    /// The results of the app's health checks, for each check that has had one.
    pub health: Vec<HealthReport>,
    /// The results of readiness checks, by name.
    pub readiness: Vec<ReadinessReport>,
    /// Not set by agents of this release: the leader decides to kill unhealthy tasks and knows the reason.
    /// Kept for the format.
    pub unhealthy_kill: bool,
    /// How the task exited, if it was started and its runtime knows.
    #[serde(skip)]
    pub exit: Option<TaskExit>,
    /// How often the kernel has killed a process of the task until now because the task used up its memory. Since
    /// version 8.
    #[serde(skip)]
    pub memory_kills: u32,
    /// The image of the container, once it has started.
    #[serde(skip)]
    pub image: Option<Box<TaskImage>>,
    /// Why the task has failed, if the agent knows.
    #[serde(skip)]
    pub fault: Option<TaskFault>,
    /// Of a task with several containers: those that were begun, in their order.
    #[serde(skip)]
    pub containers: Box<[ContainerReport]>,
    /// Of a task that restarts in place, once its container has exited or was asked to.
    #[serde(skip)]
    pub restarts: Option<Box<super::TaskRestarts>>,
    /// Of a batch that has ended: how many indexes succeeded before the one with which it ended, if that is known.
    #[serde(skip)]
    pub passed: Option<u16>,
    /// Of a run's task that has ended: what it has used, if that was measured.
    #[serde(skip)]
    pub used: Option<Box<TotalUse>>,
    /// Whether the task could write to a volume, and got SIGKILL because its grace period was over. Since version 13.
    #[serde(skip)]
    pub is_cut_short: bool,
}

/// What a task has used from its start to its end, or several tasks together. It is a fixed structure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TotalUse {
    /// The most memory that one task had at a time, without cached files.
    pub peak_bytes: u64,
    /// The processor time of all processes.
    pub cpu_millis: u64,
}

impl TotalUse {
    /// Adds what another task has used.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            peak_bytes: self.peak_bytes.max(other.peak_bytes),
            cpu_millis: self.cpu_millis.saturating_add(other.cpu_millis),
        }
    }

    /// Combines two measurements of the same task, each of which may have missed something.
    #[must_use]
    pub fn at_least(self, other: Self) -> Self {
        Self {
            peak_bytes: self.peak_bytes.max(other.peak_bytes),
            cpu_millis: self.cpu_millis.max(other.cpu_millis),
        }
    }
}

/// The state of one container of a task that has several.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerReport {
    /// Its [number](crate::template::TemplateContainer::number).
    pub number: u8,
    /// Its current state.
    pub state: TaskState,
    /// The time of the change, by the agent's clock.
    pub at: Timestamp,
    /// Its exit status, once it has one.
    pub exit_code: Option<i32>,
}

impl TaskReport {
    /// Creates a report that says nothing but the state of a task.
    pub fn new(task: TaskId, seq: u64, state: TaskState, at: Timestamp) -> Self {
        Self {
            task,
            seq,
            state,
            at,
            message: String::new(),
            addresses: Vec::new(),
            health: Vec::new(),
            readiness: Vec::new(),
            unhealthy_kill: false,
            exit: None,
            memory_kills: 0,
            image: None,
            fault: None,
            containers: Box::default(),
            restarts: None,
            passed: None,
            used: None,
            is_cut_short: false,
        }
    }
}

tagged_fields!(TaskReport {
    1 task;
    2 seq;
    3 state;
    4 at;
    5 message = String::new();
    6 addresses = Vec::new();
    7 health = Vec::new();
    8 readiness = Vec::new();
    9 unhealthy_kill = false;
    10 exit = None;
    11 memory_kills = 0;
    12 image = None;
    13 fault = None;
    14 containers = Box::default();
    20 restarts = None;
    21 passed = None;
    22 used = None;
    23 is_cut_short = false;
});

/// How the main process of a task exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskExit {
    /// The exit status; 128 plus the number of the signal that ended the process.
    pub code: Option<i32>,
    /// Whether the kernel has killed a process of the task because the task used up its memory.
    pub out_of_memory: bool,
}

/// Mesos' task states that an agent can report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TaskState {
    /// Accepted; image or artifacts are being fetched.
    Staging,
    /// Being started.
    Starting,
    /// Running.
    Running,
    /// Being killed.
    Killing,
    /// Ended by itself with exit code 0.
    Finished,
    /// Ended by itself with another exit code, exceeded its disk limit, or its launch failed.
    Failed,
    /// Ended because of a kill.
    Killed,
    /// The definition cannot be run at all.
    Error,
    /// Disappeared without an exit status (the machine restarted, or the container was removed by hand), ended with the Docker
    /// Engine, or the task of a run that may have been started and is not known to run.
    Gone,
    /// Never started, and not through its own fault: the agent did not get the assignment, or its runtime was
    /// unavailable. Stops no release. Only of an app's task Docker may have taken the start without an answer.
    Dropped,
}

impl TaskState {
    /// Whether the state is final.
    pub fn is_terminal(self) -> bool {
        !matches!(self, Self::Staging | Self::Starting | Self::Running | Self::Killing)
    }
}

/// The results of one health check of one task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthReport {
    /// Index in the app's `healthChecks`.
    pub check: u32,
    /// Whether the last probe succeeded.
    pub alive: bool,
    /// Failures since the last success.
    pub consecutive_failures: u32,
    /// Time of the first success.
    pub first_success: Option<Timestamp>,
    /// Time of the last success.
    pub last_success: Option<Timestamp>,
    /// Time of the last failure.
    pub last_failure: Option<Timestamp>,
    /// The reason of the last failure.
    pub last_failure_cause: Option<String>,
}

/// The results of one readiness check of one task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadinessReport {
    /// Name of the check.
    pub name: String,
    /// Whether the check has passed; this never changes back.
    pub ready: bool,
    /// Status, content type and body of the last response, if the check preserves it.
    pub last_response: Option<(u16, String, String)>,
}

impl ReadinessReport {
    /// The most ports of one task that are reported as closed.
    pub const CLOSED_PORTS_MAX: usize = 8;
    const CLOSED_PORT: &str = "gantry:port";

    /// Returns the result that an agent reports until the task's port with this index has accepted a connection.
    pub fn of_closed_port(index: usize) -> Self {
        Self { name: format!("{}{index}", Self::CLOSED_PORT), ready: false, last_response: None }
    }

    /// Returns the index of the port, if this is the result of no check but of a closed port.
    pub fn closed_port(&self) -> Option<usize> {
        self.name.strip_prefix(Self::CLOSED_PORT)?.parse().ok()
    }
}

/// Measured usage of the machine and of each task. Kept in the leader's memory only.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Usage {
    /// Time of the measurement.
    pub at: Timestamp,
    /// Usage of the whole machine.
    pub machine: ResourceUsage,
    /// Usage of each running task.
    pub tasks: Vec<(TaskId, ResourceUsage)>,
}

/// CPU and memory in use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceUsage {
    /// CPU over the last interval, in thousandths of a core.
    pub cpus_milli: u64,
    /// Resident memory in bytes.
    pub mem_bytes: u64,
}
