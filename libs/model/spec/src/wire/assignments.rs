//! What the leader assigns to an agent: tasks to run and tasks to kill.

use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use base::ids::TaskId;
use base::tagged_fields;
use base::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::{Fence, TaskRights};
use crate::app::JsonApp;
use crate::app::devices::DeviceId;
use crate::job::{Framework, InstanceIdentity, Notice};
use crate::task::image::ImagePin;
use crate::task::volumes::{SharedCopy, VolumeKey};

/// The tasks that the agent has to run and to kill. `D` is the form of definitions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Assignments<D = JsonApp> {
    /// The fence of the leader; the agent ignores assignments with a lower fence than it has obeyed.
    pub fence: Fence,
    /// True: `to_run` and `to_kill` together contain every task of the agent; any other task of this cluster is an
    /// orphan and is removed. False: they contain only changes.
    pub complete: bool,
    /// Definitions that `to_run` refers to by index. The complete set lacks those of tasks that an agent since
    /// version 3 has listed in its hello.
    pub apps: Vec<D>,
    /// Tasks to run; those that already run continue.
    pub to_run: Vec<RunTask>,
    /// Tasks to kill.
    pub to_kill: Vec<KillTask>,
}

/// One task to run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunTask {
    /// The task.
    pub task: TaskId,
    /// Index into [`Assignments::apps`], or [`Self::DEFINITION_KNOWN`].
    pub app_index: u32,
    /// Allocated host ports, in the order of the app's declared ports that get one.
    pub host_ports: Vec<u16>,
    /// What the task may do, if anything is forbidden or secret. Only sent of tasks that are about to be launched. Since
    /// version 8.
    #[serde(skip)]
    pub rights: Option<Box<TaskRights>>,
    /// Which instance of a job with roles, or of an indexed app, the task is.
    #[serde(skip)]
    pub identity: Option<Arc<InstanceIdentity>>,
    /// The devices of the agent that the task has for itself.
    #[serde(skip)]
    pub devices: Vec<DeviceId>,
    /// The persistent volumes of a job's instance, or those that were moved or restored. Others follow from the id of the task.
    #[serde(skip)]
    pub volumes: Option<VolumeKey>,
    /// When the masters have placed the task. Those that were restored from a backup do not know the tasks that were placed
    /// after it, and may give one of their ids again: this time tells the two apart. Earlier agents ignore it.
    #[serde(skip)]
    pub staged_at: Option<Timestamp>,
    /// Whether an earlier task has run with its persistent volumes. If they are missing then, the launch fails instead of
    /// creating empty ones. Earlier agents ignore it.
    #[serde(skip)]
    pub has_data: bool,
    /// The image to run, whatever its tag means now.
    #[serde(skip)]
    pub image: Option<Box<ImagePin>>,
    /// Where the instances of its gang are. Only sent of tasks that are about to be launched.
    #[serde(skip)]
    pub peers: Option<Arc<GangPeers>>,
    /// The shared volumes that the task mounts.
    #[serde(skip)]
    pub shared_volumes: Vec<SharedCopy>,
}

tagged_fields!(RunTask {
    1 task;
    2 app_index = 0;
    3 host_ports = Vec::new();
    4 identity = None;
    5 rights = None;
    21 devices = Vec::new();
    22 volumes = None;
    23 staged_at = None;
    24 has_data = false;
    25 image = None;
    26 peers = None;
    27 shared_volumes = Vec::new();
});

impl RunTask {
    /// Creates the assignment of a task without devices that is no instance of a job with roles.
    pub fn new(task: TaskId, app_index: u32, host_ports: Vec<u16>) -> Self {
        Self {
            task,
            app_index,
            host_ports,
            identity: None,
            rights: None,
            devices: Vec::new(),
            volumes: None,
            staged_at: None,
            has_data: false,
            image: None,
            peers: None,
            shared_volumes: Vec::new(),
        }
    }

    /// Value of [`Self::app_index`] if the agent knows the definition: it was sent before (if one message could not
    /// contain all of them), or the agent has listed the task in its hello.
    pub const DEFINITION_KNOWN: u32 = u32::MAX;
}

/// Where the instances of a run with roles are. It is a fixed structure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GangPeers {
    /// The machine of the first instance, and a port for it to listen at; `None` if that instance has no task.
    pub main: Option<SocketAddr>,
    /// The machine of each instance that has a task, by rank. Empty beyond [`GANG_HOSTS_MAX`](crate::limits::GANG_HOSTS_MAX).
    pub hosts: Vec<Option<IpAddr>>,
    /// The number of instances of each role.
    pub role_sizes: Vec<u32>,
    /// The framework of the job.
    pub framework: Option<Framework>,
}

/// One task to kill: SIGTERM, then SIGKILL after the grace period.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KillTask {
    /// The task.
    pub task: TaskId,
    /// Time between SIGTERM and SIGKILL.
    pub grace_millis: u64,
    /// What the task gets before SIGTERM, because its end is planned.
    #[serde(skip)]
    pub notice: Option<Notice>,
    /// Why the task is killed, as it follows the word "killed" in the message about its end; empty if the leader does not know it.
    /// Earlier agents ignore it.
    #[serde(skip)]
    pub reason: Cow<'static, str>,
    /// One word for the task itself, such as `evicted`, which the agent writes to [`Self::CAUSE_FILE`]. Empty if the task has nothing
    /// to learn.
    #[serde(skip)]
    pub cause: Cow<'static, str>,
}

tagged_fields!(KillTask {
    1 task;
    2 grace_millis;
    3 notice = None;
    4 reason = Cow::Borrowed("");
    5 cause = Cow::Borrowed("");
});

impl KillTask {
    /// The file in its sandbox in which the task of a run finds the cause, before it gets the first signal.
    pub const CAUSE_FILE: &str = ".stop-cause";
    /// The cause of a task that has to make room for other work.
    pub const EVICTED: &str = "evicted";
    /// The cause of a task whose machine is drained.
    pub const DRAINED: &str = "drained";

    /// Creates the order to kill a task without notice.
    pub fn new(task: TaskId, grace_millis: u64) -> Self {
        Self { task, grace_millis, notice: None, reason: Cow::Borrowed(""), cause: Cow::Borrowed("") }
    }
}
