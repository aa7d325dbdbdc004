//! Effects: what the agent core and the leader session want done. The agent loop carries them out in order
//! and passes the results back.

// The fields of each variant are the task, its runtime, and what the variant names.
#![allow(missing_docs)]

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use base::ids::TaskId;
use base::time::Timestamp;
use spec::app::App;
use spec::app::Protocol;
use spec::app::devices::DeviceId;
use spec::app::routing::AppRouting;
use spec::job::InstanceIdentity;
use spec::task::image::ImagePin;
use spec::task::runtime::RuntimeKind;
use spec::task::template::TemplateContainer;
use spec::task::volumes::{SharedCopy, VolumeKey};
use spec::wire::ReadinessReport;
use spec::wire::{GangPeers, TaskRights};

use super::checkpoint::TaskCheckpoint;
use crate::core::leader::discovery::ConnectAttempt;
use crate::core::leader::session::DisconnectReason;
use crate::task::Signal;

/// One action to carry out.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Write the checkpoint of a task; answered by `saved`, unless the task gets another one before.
    SaveCheckpoint(Box<TaskCheckpoint>),
    /// Delete the checkpoint of a task.
    DeleteCheckpoint(TaskId),
    /// Fetch the artifacts and the image of a task before its launch; answered by `fetched`, `launch_failed`
    /// or, after `CancelLaunch`, `launch_cancelled`.
    Fetch(LaunchRequest),
    /// Start the task; answered by `started`, `launch_failed` or, after `CancelLaunch`, `launch_cancelled`.
    Start(LaunchRequest),
    /// Start the container of the task again; answered by `started` or `launch_failed`.
    Restart { task: TaskId, host_ports: Vec<u16> },
    /// Cancel fetching or starting by dropping its future.
    CancelLaunch(TaskId),
    /// Wait until the task ends; answered by `exited` or `vanished`.
    AwaitExit { task: TaskId, runtime: RuntimeKind },
    /// Send a signal to the task. Has no answer: `AwaitExit` notices the end.
    Signal { task: TaskId, runtime: RuntimeKind, signal: Signal },
    /// Remove everything of the task except its sandbox; answered by `removed` or `remove_failed`.
    Remove { task: TaskId, runtime: RuntimeKind },
    /// Start the health and readiness checks of the task; results arrive as `probed`.
    StartChecks(CheckTarget),
    /// Stop the checks of the task.
    StopChecks(TaskId),
    /// Keep the sandbox of an ended task until it is too old or its space is needed. `app_has_left`: the
    /// leader has ended the app's last task on this agent, as it does when the app is removed.
    KeepSandbox { task: TaskId, ended_at: Timestamp, app_has_left: bool, has_failed: bool },
    /// Delete persistent volumes; those that are gone go to `on_volumes_removed`.
    RemoveVolumes(Vec<VolumeKey>),
    /// Connect to a master; answered by `on_connected` or `on_disconnected`.
    Connect(ConnectAttempt),
    /// Close the connection to a master. [`Effect::Connect`] or [`Effect::Stop`] follows.
    Disconnect { master: SocketAddr, reason: DisconnectReason },
    /// Ask these masters for the address of the leader; each answer goes to `on_leader`.
    FindLeader(Vec<SocketAddr>),
    /// Stop the agent for this reason: the masters refuse it.
    Stop(String),
}

/// A task to launch.
#[derive(Clone, Debug, PartialEq)]
pub struct LaunchRequest {
    /// The task.
    pub task: TaskId,
    /// The runtime that starts it.
    pub runtime: RuntimeKind,
    /// Its definition.
    pub app: Arc<App>,
    /// Allocated host ports.
    pub host_ports: Vec<u16>,
    /// What the task may do, and its secrets, if anything is forbidden or secret.
    pub rights: Option<Box<TaskRights>>,
    /// Which instance of a job with roles, or of an indexed app, the task is.
    pub identity: Option<Arc<InstanceIdentity>>,
    /// Where the instances of its gang are.
    pub peers: Option<Arc<GangPeers>>,
    /// The devices of this agent that the task has for itself.
    pub devices: Vec<DeviceId>,
    /// The key of its persistent volumes, if that does not follow from the task.
    pub volumes: Option<VolumeKey>,
    /// Whether its persistent volumes have to exist already, since an earlier task has run with them.
    pub has_data: bool,
    /// Its shared volumes.
    pub shared_volumes: Vec<SharedCopy>,
    /// The image to run, whatever its tag means now.
    pub image: Option<Box<ImagePin>>,
    /// The definition of the whole task, if this is one of its containers. Ports and devices are those of the whole task.
    pub instance: Option<Arc<App>>,
}

impl LaunchRequest {
    /// Returns which container of its instance this is, if that has several.
    pub fn container(&self) -> Option<TemplateContainer<'_>> {
        self.instance.as_ref()?.template().container(self.task.container())
    }

    /// Returns the key of its persistent volumes, if it has any.
    pub fn volume_key(&self) -> VolumeKey {
        VolumeKey::of_task(&self.task, self.volumes.as_ref())
    }
}

/// A task to probe.
#[derive(Clone, Debug, PartialEq)]
pub struct CheckTarget {
    /// The task.
    pub task: TaskId,
    /// How it runs.
    pub runtime: RuntimeKind,
    /// Its definition.
    pub app: Arc<App>,
    /// Allocated host ports.
    pub host_ports: Vec<u16>,
    /// The task's own addresses; if empty, the agent's address is used.
    pub addresses: Vec<IpAddr>,
    /// Time since the start of the task. The agent may have been restarted since.
    pub age_millis: u64,
}

impl CheckTarget {
    /// Returns the indexes of the ports to connect to until they are open. Any port of an app with routes may get one, so these
    /// are all that take TCP, those with routes first.
    pub fn probed_ports(&self) -> Vec<usize> {
        if self.task.app().is_none() || self.task.container() > 0 || self.runtime == RuntimeKind::Hollow {
            return Vec::new();
        }
        let routes = AppRouting::of(&self.app).routes;
        if routes.is_empty() {
            return Vec::new();
        }

        let ports = self.app.ports();
        let mut indexes =
            Vec::from_iter((0..ports.len()).filter(|index| ports[*index].protocol == Protocol::Tcp));
        indexes.sort_by_key(|index| routes.iter().all(|route| route.port.find(&ports) != Some(*index)));
        indexes.truncate(ReadinessReport::CLOSED_PORTS_MAX);
        indexes
    }
}
