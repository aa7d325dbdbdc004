//! Decides when a pending task may be launched. Pure.
//!
//! The leader places tasks so that they fit. But a task that the leader has declared lost may still run here
//! when the agent reconnects: the first complete set of assignments kills it, and during its grace period it
//! keeps its ports, devices, volumes and resources, of which the leader knows nothing. A launch that needs them waits
//! until they are released (Mesos agents likewise offer only released resources again), never longer than killing
//! that task takes. A task that has ended because its start was not confirmed may run, too, until it is removed.
//!
//! Concurrent launches are limited as well, in total and per app, so that one app does not delay the others. A
//! run of a job counts as an app here. Fetching has limits of its own, because a slow server can take an hour for
//! each task and must not delay tasks that are ready to start. A waiting task is only an entry here: a kill
//! removes it and has nothing to cancel.
//!
//! A task with several containers holds the ports and resources, and its containers take the launch slots.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;

use base::ids::{AppId, InstanceId, Owner, TaskId};
use base::time::Timestamp;
use spec::app::App;
use spec::app::devices::DeviceId;
use spec::primitives::resources::Resources;
use spec::task::runtime::RuntimeKind;
use spec::task::volumes::VolumeKey;
use spec::wire::TaskState;
use uuid::Uuid;

use super::Core;
use super::task::{LocalTask, Phase};
use crate::limits::{FETCHES_MAX, FETCHES_PER_APP_MAX, LAUNCHES_MAX, LAUNCHES_PER_APP_MAX};

/// The resources, ports and launch slot that one task occupies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct HeldResources {
    resources: Resources,
    is_best_effort: bool,
    /// The ports, devices and volumes that the task has for itself, once it is being killed or removed: only then can another
    /// launch need them.
    being_released: Option<Vec<Exclusive>>,
    /// The step and the app of its launch. Simulated launches are not limited and have no slot.
    launch_slot: Option<(LaunchStep, Owner)>,
}

/// Whether each launch of the app fetches something. A missing image is only noticed when a task is started.
pub(super) fn fetches_always(app: &App) -> bool {
    let docker = app.container.as_ref().and_then(|container| container.docker.as_ref());
    let has_files = !app.files.is_empty() || app.shared_volumes.iter().any(|volume| volume.tree.is_some());
    !app.fetch.is_empty()
        || has_files
        || app.checkpoint.is_some()
        // Results in a container's working directory are prepared in that step.
        || docker.is_some() && app.results.as_ref().is_some_and(|results| !results.paths.is_empty())
        || docker.is_some_and(|docker| docker.force_pull_image)
}

impl LocalTask {
    /// What the task occupies now. Tasks whose definition is unknown are counted as using no resources.
    pub(super) fn held_resources(&self) -> HeldResources {
        let is_over = self.has_ended() && !self.may_run;
        if is_over || matches!(self.phase, Phase::Accepted | Phase::BackingOff | Phase::Pending) {
            return HeldResources::default();
        }
        let has_slot = matches!(self.phase, Phase::Launching | Phase::Cancelling) && self.needs_slot();
        let launch_slot = has_slot.then(|| (self.launch_step(), self.id().instance.owner.clone()));
        if self.is_part() {
            return HeldResources { launch_slot, ..HeldResources::default() };
        }
        let is_released = self.is_kill_requested() || self.has_ended();
        let being_released = is_released.then(|| self.exclusive().collect());
        let (resources, is_best_effort) = (self.required_resources(), self.is_best_effort());
        HeldResources { resources, is_best_effort, being_released, launch_slot }
    }

    fn needs_slot(&self) -> bool {
        !self.is_hollow() && !self.has_parts
    }

    pub(super) fn is_hollow(&self) -> bool {
        self.runtime == Some(RuntimeKind::Hollow)
    }

    /// A best-effort task reserves nothing: it uses what others have reserved.
    fn required_resources(&self) -> Resources {
        self.app
            .as_ref()
            .filter(|app| !app.best_effort)
            .map(|app| app.template().resources())
            .unwrap_or_default()
    }

    /// The host ports, the devices and the persistent volumes that the task has for itself.
    fn exclusive(&self) -> impl Iterator<Item = Exclusive> {
        let ports = self.host_ports.iter().map(|port| Exclusive::Port(*port));
        let devices = self.devices.iter().cloned().map(Exclusive::Device);
        // A task whose definition is unknown may have volumes.
        let has_volumes = self.app.as_ref().is_none_or(|app| app.has_persistent_volumes());
        let volumes = has_volumes.then(|| Exclusive::Volumes(self.volume_key()));
        let stops_first =
            |app: &App| !app.shared_volumes.is_empty() && app.upgrade_strategy.maximum_over_capacity == 0.0;
        let shared =
            self.app.as_deref().filter(|app| stops_first(app)).map(|app| Exclusive::Shared(app.id.clone()));
        ports.chain(devices).chain(volumes).chain(shared)
    }
}

/// What only one task can have.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Exclusive {
    Port(u16),
    Device(DeviceId),
    /// The persistent volumes of an instance.
    Volumes(VolumeKey),
    /// The shared volumes of an app whose old tasks end before new ones start.
    Shared(AppId),
}

impl fmt::Display for Exclusive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Port(port) => write!(f, "port {port}"),
            Self::Device(device) => write!(f, "device {device}"),
            Self::Volumes(_) => f.write_str("the volumes of its instance"),
            Self::Shared(_) => f.write_str("the shared volumes of its app"),
        }
    }
}

/// The sum of all held resources, and the launches that wait.
#[derive(Debug)]
pub(super) struct LaunchGate {
    capacity: Resources,
    held: Resources,
    /// Number of best-effort tasks that may run.
    pub(super) best_effort_count: usize,
    /// Number of tasks that are being killed.
    tasks_being_killed: usize,
    /// What tasks that are being killed have for themselves, with the number of tasks that hold each.
    being_released: BTreeMap<Exclusive, u32>,
    /// Tasks in [`Phase::Pending`] that wait for something that a task that is being killed still holds.
    blocked: BTreeSet<TaskId>,
    /// Tasks that wait for a launch slot, and the slots in use.
    launches: LaunchQueues,
}

/// Why a launch is delayed.
#[derive(Clone, Debug, PartialEq, Eq)]
enum LaunchBlocker {
    Exclusive(Exclusive),
    Resources,
}

impl fmt::Display for LaunchBlocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exclusive(held) => {
                write!(f, "waits for {held}, which a task that is being killed still holds")
            }
            Self::Resources => write!(f, "waits for resources, which tasks that are being killed still hold"),
        }
    }
}

impl LaunchGate {
    pub(super) fn new(capacity: Resources) -> Self {
        Self {
            capacity,
            held: Resources::default(),
            best_effort_count: 0,
            tasks_being_killed: 0,
            being_released: BTreeMap::new(),
            blocked: BTreeSet::new(),
            launches: LaunchQueues::default(),
        }
    }

    /// Returns the memory that the agent offers, and how much of it is reserved.
    pub(super) fn memory_mib(&self) -> (u64, u64) {
        (self.capacity.mem_mib, self.held.mem_mib)
    }

    pub(super) fn reserve(&mut self, held: &HeldResources) {
        self.best_effort_count += usize::from(held.is_best_effort);
        self.held = self.held.plus(&held.resources);
        if let Some((step, app)) = &held.launch_slot {
            self.launches.of(*step).launch_started(app);
        }
        let Some(released) = &held.being_released else { return };
        self.tasks_being_killed += 1;
        for exclusive in released {
            *self.being_released.entry(exclusive.clone()).or_default() += 1;
        }
    }

    /// Reverses [`Self::reserve`].
    pub(super) fn release(&mut self, held: &HeldResources) {
        self.best_effort_count -= usize::from(held.is_best_effort);
        self.held = self.held.minus(&held.resources);
        if let Some((step, app)) = &held.launch_slot {
            self.launches.of(*step).launch_ended(app);
        }
        let Some(released) = &held.being_released else { return };
        self.tasks_being_killed -= 1;
        for exclusive in released {
            if let Some(holders) = self.being_released.get_mut(exclusive) {
                *holders -= 1;
                if *holders == 0 {
                    self.being_released.remove(exclusive);
                }
            }
        }
    }

    fn blocker(&self, task: &LocalTask) -> Option<LaunchBlocker> {
        if self.tasks_being_killed == 0 || task.is_part() {
            return None;
        }
        let taken = task.exclusive().find(|exclusive| self.being_released.contains_key(exclusive));
        let fits = task.is_best_effort() || self.held.plus(&task.required_resources()).fits(&self.capacity);
        taken.map(LaunchBlocker::Exclusive).or((!fits).then_some(LaunchBlocker::Resources))
    }
}

impl Core {
    /// Launches the tasks that the launch gate permits after a change of one task, which is now in `phase`: that task if it
    /// is pending, and those that waited for what it has released.
    pub(super) fn launch_permitted_tasks(
        &mut self,
        id: &TaskId,
        phase: Phase,
        before: &HeldResources,
        after: &HeldResources,
        now: Timestamp,
    ) {
        if before != after {
            self.launch_gate.release(before);
            self.launch_gate.reserve(after);
        }
        match phase {
            Phase::Pending => self.launch_or_wait(id, now),
            _ => {
                self.launch_gate.blocked.remove(id);
                self.launch_gate.launches.remove(id);
            }
        }
        if before.being_released.is_some() && after.being_released.is_none() {
            for id in self.launch_gate.blocked.clone() {
                self.launch_or_wait(&id, now);
            }
        }
        if let Some((step, _)) = &before.launch_slot
            && before.launch_slot != after.launch_slot
        {
            while let Some(next) = self.launch_gate.launches.of(*step).next() {
                self.launch_or_wait(&next, now);
            }
        }
    }

    /// Launches a pending task if nothing blocks it; otherwise queues it and reports the reason.
    pub(super) fn launch_or_wait(&mut self, id: &TaskId, now: Timestamp) {
        let Some(task) = self.tasks.get(id) else { return };
        let (step, needs_slot) = (task.launch_step(), task.needs_slot());
        let whole = task.is_part().then(|| self.tasks.get(&id.of_container(0))).flatten();
        if whole.is_some_and(|whole| !whole.launches_parts()) {
            return;
        }
        let of_whole = whole.map(|whole| (whole.app.clone(), whole.rights.clone()));
        match self.launch_gate.blocker(task) {
            None => {
                if self.launch_gate.blocked.remove(id) {
                    self.update_task_only(id, now, |task, cx| {
                        task.report_state(TaskState::Staging, "", cx);
                    });
                }
                let queue = self.launch_gate.launches.of(step);
                if needs_slot && !queue.may_launch(&id.instance.owner) {
                    return queue.enqueue(id);
                }
                self.update_task(id, now, |task, cx| {
                    let Some((instance, rights)) = of_whole else { return task.launch(None, cx) };
                    task.rights = rights;
                    task.launch(instance, cx);
                });
            }
            Some(blocker) => {
                self.launch_gate.blocked.insert(id.clone());
                self.update_task_only(id, now, |task, cx| {
                    task.report_state(TaskState::Staging, &blocker.to_string(), cx);
                });
            }
        }
    }
}

/// The steps of a launch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LaunchStep {
    /// Artifacts are fetched into the sandbox, and the image is pulled.
    Fetch,
    /// The runtime starts the task.
    Start,
}

/// One launch queue for each step.
#[derive(Debug)]
pub(super) struct LaunchQueues {
    fetch: LaunchQueue,
    start: LaunchQueue,
}

impl Default for LaunchQueues {
    fn default() -> Self {
        Self {
            fetch: LaunchQueue::new(FETCHES_MAX, FETCHES_PER_APP_MAX),
            start: LaunchQueue::new(LAUNCHES_MAX, LAUNCHES_PER_APP_MAX),
        }
    }
}

impl LaunchQueues {
    pub(super) fn of(&mut self, step: LaunchStep) -> &mut LaunchQueue {
        match step {
            LaunchStep::Fetch => &mut self.fetch,
            LaunchStep::Start => &mut self.start,
        }
    }

    /// Removes a task from the queues of both steps.
    pub(super) fn remove(&mut self, task: &TaskId) {
        self.fetch.waiting.remove(task);
        self.start.waiting.remove(task);
    }
}

/// The launches at one step and the tasks that wait for a slot.
#[derive(Debug)]
pub(super) struct LaunchQueue {
    total_max: usize,
    per_app_max: usize,
    /// Number of launches at this step by app; entries of zero are removed.
    by_app: BTreeMap<Owner, usize>,
    total: usize,
    /// Sorted by app, so that all tasks of an app can be skipped at once.
    waiting: BTreeSet<TaskId>,
}

impl LaunchQueue {
    fn new(total_max: usize, per_app_max: usize) -> Self {
        Self { total_max, per_app_max, by_app: BTreeMap::new(), total: 0, waiting: BTreeSet::new() }
    }

    pub(super) fn launch_started(&mut self, app: &Owner) {
        self.total += 1;
        *self.by_app.entry(app.clone()).or_default() += 1;
    }

    pub(super) fn launch_ended(&mut self, app: &Owner) {
        self.total -= 1;
        if let Some(count) = self.by_app.get_mut(app) {
            *count -= 1;
            if *count == 0 {
                self.by_app.remove(app);
            }
        }
    }

    /// Whether another task of this app may begin this step now.
    pub(super) fn may_launch(&self, app: &Owner) -> bool {
        let of_app = self.by_app.get(app).copied().unwrap_or_default();
        self.total < self.total_max && of_app < self.per_app_max
    }

    pub(super) fn enqueue(&mut self, task: &TaskId) {
        self.waiting.insert(task.clone());
    }

    /// Removes and returns the next waiting task that may begin this step now.
    pub(super) fn next(&mut self) -> Option<TaskId> {
        if self.total >= self.total_max {
            return None;
        }
        let mut next = self.waiting.first();
        // Only a few apps can have all their slots in use, so this loop is short.
        while let Some(task) = next.filter(|task| !self.may_launch(&task.instance.owner)) {
            next =
                self.waiting.range((Bound::Excluded(last_of(&task.instance.owner)), Bound::Unbounded)).next();
        }
        let next = next.cloned()?;
        self.waiting.remove(&next);
        Some(next)
    }
}

/// The greatest id that a task of this app can have; the search for the next app starts after it.
fn last_of(app: &Owner) -> TaskId {
    TaskId { instance: InstanceId { owner: app.clone(), uuid: Uuid::max() }, incarnation: u32::MAX }
}
