//! Keeps outsiders, and the tasks of other groups, away from this machine's tasks.
//!
//! The agent has an nftables table of its own for two rules:
//!
//! 1. An [outsider](spec::wire::firewall) reaches a task only on a published port. A dynamic port is closed by its number, before
//!    Docker translates it. A port that a task on the host network picks itself is known by the control group of its socket.
//! 2. On the cluster network, a task that is not on it has the rights of its group's containers. Its machine judges the
//!    connection, because the destination sees only the address of that machine.
//!
//! The table only drops packets, and none of other programs, so it works beside any firewall. It outlives the agent. A task
//! passes its [`TaskGate`] before it starts, so no port is open for a moment, and none after a boot.
//!
//! [`FirewallInputs`] has all that the table follows from. Anybody changes them at once, and then has [`Firewall::install`] bring
//! the kernel in line, on a thread that may block. `chains` and `elements` derive the table, and `installed` writes it.

mod chains;
mod elements;
mod installed;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::ids::TaskId;
use feed::NetworkRows;
use parking_lot::Mutex;
use rustix::process::geteuid;
use spec::wire::firewall::{FirewallTable, HostPortAccess};
use system::files;
use tracing::{info, warn};
use uuid::Uuid;

use super::saved_table;
use crate::host::outside;
use crate::host::programs::{find_program, run};
use crate::options::AgentOptions;
use crate::task::{RuntimeError, TaskGate};
use installed::InstalledTable;

/// The last table of the masters, in the agent's data directory.
const TABLE_FILE: &str = "firewall.json";

/// What the firewall knows of a task, or of one of its containers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GuardedTask {
    /// Its top-level group.
    pub(crate) group: String,
    pub(crate) ports: HostPortAccess,
    /// Its own addresses.
    pub(crate) addresses: Vec<IpAddr>,
    /// The id of its control group, if it is on the host network.
    pub(crate) cgroup: Option<u64>,
}

/// All that the table in the kernel follows from.
#[derive(Clone, Default)]
struct FirewallInputs {
    /// `None` until the masters have put one in force.
    table: Option<Arc<FirewallTable>>,
    network: NetworkRows,
    tasks: BTreeMap<TaskId, Arc<GuardedTask>>,
    /// Until a new agent has found its tasks, the kernel keeps the table of the last one.
    has_all_tasks: bool,
}

/// The firewall of one agent.
pub(crate) struct Firewall {
    inputs: Mutex<FirewallInputs>,
    /// Locked while the kernel is changed.
    installed: Mutex<InstalledTable>,
    problem: Mutex<Option<String>>,
    file: PathBuf,
    /// The masters' table that the file has.
    saved: Mutex<Option<Arc<FirewallTable>>>,
    has_public_address: bool,
}

fn table_name(data_dir_id: Uuid) -> String {
    format!("gantry-access-{}", data_dir_id.simple())
}

impl Firewall {
    /// Begins with the tables of the agent's last run. It changes nothing yet.
    pub(crate) fn open(options: &AgentOptions, data_dir_id: Uuid) -> Arc<Self> {
        let file = options.data_dir.join(TABLE_FILE);
        let table: Option<FirewallTable> =
            std::fs::read(&file).ok().and_then(|json| serde_json::from_slice(&json).ok());
        let (table, network) = (table.map(Arc::new), NetworkRows::of(saved_table(&options.data_dir)));
        // A cluster on loopback addresses is somebody's laptop, and no server.
        let is_server = !options.ip.is_loopback();
        Arc::new(Self {
            saved: Mutex::new(table.clone()),
            inputs: Mutex::new(FirewallInputs { table, network, ..FirewallInputs::default() }),
            installed: Mutex::new(InstalledTable::new(table_name(data_dir_id), is_server)),
            problem: Mutex::default(),
            file,
            has_public_address: is_server && !outside::access(options).public_ips.is_empty(),
        })
    }

    /// Sets the masters' table.
    pub(crate) fn set_table(&self, table: Option<FirewallTable>) {
        self.inputs.lock().table = table.map(Arc::new);
    }

    /// Sets the containers of the cluster network. Returns whether that changes anything.
    pub(super) fn set_network(&self, rows: NetworkRows) -> bool {
        let earlier = std::mem::replace(&mut self.inputs.lock().network, rows.clone());
        earlier.changes(&rows).next().is_some()
    }

    /// Returns the control group that is known for a task.
    pub(crate) fn cgroup_of(&self, task: &TaskId) -> Option<u64> {
        self.inputs.lock().tasks.get(task)?.cgroup
    }

    /// Adds or replaces a task. Returns whether that changes anything.
    pub(crate) fn put_task(&self, id: &TaskId, task: GuardedTask) -> bool {
        let task = Arc::new(task);
        self.inputs.lock().tasks.insert(id.clone(), task.clone()) != Some(task)
    }

    /// Forgets a task that has no process any more. Returns whether it was known.
    pub(crate) fn remove_task(&self, id: &TaskId) -> bool {
        self.inputs.lock().tasks.remove(id).is_some()
    }

    /// Forgets all tasks but these, after all that may run were added.
    pub(crate) fn retain_tasks(&self, is_kept: impl Fn(&TaskId) -> bool) {
        let mut inputs = self.inputs.lock();
        inputs.tasks.retain(|id, _| is_kept(id));
        inputs.has_all_tasks = true;
    }

    /// Returns the gate of a task in this top-level group.
    pub(crate) fn gate(self: &Arc<Self>, task: &TaskId, group: String) -> Arc<dyn TaskGate> {
        Arc::new(FirewallGate { firewall: self.clone(), task: task.clone(), group })
    }

    /// Returns why tasks are not protected on this machine.
    pub(crate) fn problem(&self) -> Option<String> {
        self.problem.lock().clone()
    }

    /// Brings the kernel in line with the inputs, and returns why that has failed. It blocks.
    pub(crate) fn install(&self) -> Option<String> {
        self.install_in(&mut self.installed.lock())
    }

    /// Saves the masters' table, and installs what has changed or what another program has deleted. It blocks.
    pub(crate) fn maintain(&self) {
        // If a disk or `nft` hangs, only one thread waits for it.
        let Some(mut saved) = self.saved.try_lock() else { return };
        let mut installed = self.installed.lock();
        installed.forget_if_changed();
        self.install_in(&mut installed);
        drop(installed);

        let table = self.inputs.lock().table.clone();
        if table != *saved {
            let json = serde_json::to_vec(&table.as_deref()).expect("it has no maps");
            match files::write_atomic(&self.file, &json, false) {
                Ok(()) => *saved = table,
                Err(error) => warn!(%error, "the table of the firewall was not saved"),
            }
        }
    }

    fn install_in(&self, installed: &mut InstalledTable) -> Option<String> {
        let inputs = self.inputs.lock().clone();
        if !inputs.has_all_tasks {
            return None;
        }
        let result = if geteuid().is_root() {
            installed.update(&inputs).map_err(|error| match error.kind() {
                io::ErrorKind::NotFound if find_program("nft").is_none() => {
                    "install the package nftables".to_owned()
                }
                _ => error.to_string(),
            })
        } else {
            Err("run the agent as root".to_owned())
        };
        let problem = result.err().and_then(|cause| self.describe(&inputs, &cause));
        let before = std::mem::replace(&mut *self.problem.lock(), problem.clone());
        match &problem {
            Some(problem) if before.as_ref() != Some(problem) => warn!("{problem}"),
            None if before.is_some() => info!("the firewall has no problem any more"),
            _ => {}
        }
        problem
    }

    /// Says what a missing table exposes; `None` if there is nothing to expose.
    fn describe(&self, inputs: &FirewallInputs, cause: &str) -> Option<String> {
        if self.has_outsiders(inputs) {
            return Some(format!(
                "the ports of tasks can't be closed on this machine's public address: {cause}. If another firewall does that, \
                 run `clusterctl firewall allow 0.0.0.0/0 ::/0`"
            ));
        }
        let has_network = inputs.table.is_some() && geteuid().is_root() && !inputs.network.0.is_empty();
        has_network
            .then(|| format!("tasks on the host network reach the containers of other groups: {cause}"))
    }

    fn has_outsiders(&self, inputs: &FirewallInputs) -> bool {
        let admits_all = |table: &FirewallTable| table.networks().any(|network| network.prefix_len() == 0);
        self.has_public_address && inputs.table.as_deref().is_some_and(|table| !admits_all(table))
    }
}

/// Removes the table of the agent with this data directory, whose tasks have ended.
pub(crate) fn remove(data_dir: &Path, data_dir_id: Uuid) {
    let name = table_name(data_dir_id);
    if installed::count_rules(&name).is_ok_and(|count| count > 0)
        && let Err(error) = run("nft", &["delete", "table", "inet", &name], "")
    {
        warn!(%error, "the firewall's table was not removed from this machine");
    }
    let _may_be_absent = std::fs::remove_file(data_dir.join(TABLE_FILE));
}

struct FirewallGate {
    firewall: Arc<Firewall>,
    task: TaskId,
    group: String,
}

impl std::fmt::Debug for FirewallGate {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("FirewallGate").field("task", &self.task).finish_non_exhaustive()
    }
}

impl TaskGate for FirewallGate {
    fn admit(&self, cgroup: Option<u64>) -> Result<(), RuntimeError> {
        let mut inputs = self.firewall.inputs.lock();
        if let Some(task) = inputs.tasks.get_mut(&self.task) {
            Arc::make_mut(task).cgroup = cgroup;
        }
        // An agent without root's rights never could, and `status` says so.
        let must_close = geteuid().is_root() && self.firewall.has_outsiders(&inputs);
        drop(inputs);
        match self.firewall.install() {
            Some(problem) if must_close => Err(RuntimeError::Unavailable(problem)),
            _ => Ok(()),
        }
    }

    fn may_call(&self, address: Ipv4Addr) -> bool {
        let inputs = self.firewall.inputs.lock();
        inputs.table.is_none() || elements::may_call(&inputs.network, &self.group, address)
    }
}
