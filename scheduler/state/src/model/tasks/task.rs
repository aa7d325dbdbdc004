//! A task in the replicated state. It is created here before its agent is sent the assignment, and removed
//! when it has ended.

#![allow(missing_docs, reason = "conditions are named as Marathon names them")]

use std::net::IpAddr;
use std::sync::Arc;

use base::ids::{AgentId, TaskId};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use spec::app::App;
use spec::app::devices::DeviceId;
use spec::job::InstanceIdentity;
use spec::job::Notice;
use spec::task::template::{ContainerRole, Template};
use spec::task::volumes::VolumeKey;
use spec::wire::{ContainerReport, HealthReport, ReadinessReport, RestartStage, TaskRestarts, TaskState};

use crate::model::apps::primary::PrimaryTerm;
use crate::model::{EvictionCause, MostlyEmpty};

/// Maximum size of a text in the report of a task. Longer ones are truncated, since they are kept in the state and sent to
/// clients. `apply` uses this limit and the next one, so another value needs a new feature level.
pub const REPORT_TEXT_BYTES_MAX: usize = 4096;
/// Maximum number of addresses in the report of a task. Further ones are ignored.
pub const REPORT_ADDRESSES_MAX: usize = 16;

/// One task that may exist on an agent.
///
/// The words for a task that does well. Each includes those above it:
///
/// | a task is | when | who asks |
/// |---|---|---|
/// | running | its process or container runs ([`Condition::Running`]) | limits of an upgrade, DNS if no task is ready |
/// | healthy | its health checks pass, if it has any ([`Task::is_healthy`]) | upgrades and drains, which leave enough of them |
/// | serving | it is wanted, and passes its readiness checks ([`Task::is_serving`]) | DNS, the steps of a deployment |
/// | available | it is not watched, or not any more ([`Task::is_available`]) | releases, which end old tasks for these |
/// | settled | its agent is not drained ([`Task::is_settled`]) | the control loop, which leaves it alone |
///
/// A new task of a release is watched until it has served for `minHealthySeconds`. A task *has served* if it serves and has
/// done so for that time, watched or not ([`Task::has_served`]). Other words do not say how well a task does:
///
/// - It is *active* if it counts towards the maximum number of tasks of its app ([`Task::is_active`]).
/// - It *fills an instance* if that is wanted and not replaced yet ([`Task::fills_instance`]).
/// - It is *current* if it fills an instance, and no other task has to take its place ([`Task::is_current`]).
#[derive(Clone, Debug, PartialEq)]
pub struct Task {
    /// Id of the task.
    pub id: TaskId,
    /// The definition that the task was started from.
    pub app: Arc<App>,
    /// The agent that runs the task. A task never moves; its replacement is another task.
    pub agent: AgentId,
    /// Host ports of the task, in the order of the declared ports that get one.
    pub host_ports: Box<[u16]>,
    /// The devices of its agent that the task has for itself.
    pub devices: MostlyEmpty<[DeviceId]>,
    /// What the task is doing.
    pub condition: Condition,
    /// What the masters want of the task.
    pub goal: Goal,
    /// Derived: whether the agent of the task is drained.
    pub is_migrating: bool,
    /// Whether the task is being ended and its agent was not told yet: it has left the names that the tasks of
    /// its app share, and clients that know it still reach it (`taskKillDelaySeconds`).
    pub kill_delayed: bool,
    /// Time at which the task was placed.
    pub staged_at: Timestamp,
    /// Time at which the task was first reported running.
    pub started_at: Option<Timestamp>,
    /// For a task with health or readiness checks: the time at which it last began to serve ([`Task::has_served`]). `None`
    /// while a master is of 0.2.
    pub checks_passed_at: Option<Timestamp>,
    /// Time at which `condition` last changed or, until the task runs, one of its containers.
    pub condition_since: Timestamp,
    /// The task's own IP addresses; if there are none, it has those of its agent.
    pub addresses: MostlyEmpty<[IpAddr]>,
    /// Results of health checks, by index of the check.
    pub health: MostlyEmpty<[HealthReport]>,
    /// Results of readiness checks.
    pub readiness: MostlyEmpty<[ReadinessReport]>,
    /// Sequence number of the last report that was applied; older reports are ignored.
    pub seq: u64,
    /// For a watched task: the time at which its watch began, that is, when it last began to serve, or was placed
    /// ([`Task::watched_until`]).
    pub watched_since: Option<Timestamp>,
    /// What the agent has last said about the launch, such as the progress of an image. Once the task runs: how its image's
    /// `HEALTHCHECK` fails, if it does.
    pub progress: MostlyEmpty<str>,
    /// Whether a release waits for the `HEALTHCHECK` of the task's image.
    pub image_check: ImageCheck,
    /// How often the kernel has killed a process of the task because the task used up its memory.
    pub memory_kills: u32,
    /// Which instance of a run with roles, or of an indexed app, the task is.
    pub identity: Option<Arc<InstanceIdentity>>,
    /// Whether the task has its place and is not started yet, because other instances of its run start first. Its agent
    /// does not know it.
    pub waits_to_start: bool,
    /// How the end of the task is announced to it, since it is planned.
    pub notice: Option<Notice>,
    /// Why the task is being evicted, if it is.
    pub evicted: Option<EvictionCause>,
    /// See [`Task::volumes`] and [`Task::containers`].
    pub rare: RareFields,
}

/// What few tasks have. The others need only a pointer for all of it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RareFields(Option<Arc<RareValues>>);

#[derive(Clone, Debug, Default, PartialEq)]
struct RareValues {
    volumes: Option<Arc<VolumeKey>>,
    containers: Box<[ContainerReport]>,
    restarts: Option<TaskRestarts>,
    /// What `staged_at` was before the cluster's time was set back.
    original_staged_at: Option<Timestamp>,
    primary_term: Option<PrimaryTerm>,
    /// Why its `primaryCheck` fails.
    primary_failure: Option<String>,
}

impl RareFields {
    /// Keeps these values.
    pub fn new(volumes: Option<Arc<VolumeKey>>, containers: Box<[ContainerReport]>) -> Self {
        let has_any = volumes.is_some() || !containers.is_empty();
        Self(has_any.then(|| Arc::new(RareValues { volumes, containers, ..RareValues::default() })))
    }

    /// Returns what [`Task::staged_at`] was before the cluster's time was set back; `None` if that has not changed it.
    pub(crate) fn original_staged_at(&self) -> Option<Timestamp> {
        self.0.as_ref()?.original_staged_at
    }

    pub(crate) fn primary_term(&self) -> Option<PrimaryTerm> {
        self.0.as_ref()?.primary_term
    }

    pub(crate) fn with_primary_term(mut self, term: Option<PrimaryTerm>) -> Self {
        if term.is_some() {
            Arc::make_mut(self.0.get_or_insert_default()).primary_term = term;
        }
        self
    }

    pub(crate) fn primary_failure(&self) -> Option<&str> {
        self.0.as_ref()?.primary_failure.as_deref()
    }

    /// Sets why the primary check fails, or that it does not.
    pub(crate) fn with_primary_failure(mut self, failure: Option<String>) -> Self {
        if failure.as_deref() != self.primary_failure() {
            Arc::make_mut(self.0.get_or_insert_default()).primary_failure = failure;
        }
        if self.0.as_deref() == Some(&RareValues::default()) { Self::default() } else { self }
    }

    /// Adds the restarts in place, if there were any.
    pub(crate) fn with_restarts(mut self, restarts: Option<TaskRestarts>) -> Self {
        if restarts.is_some() {
            Arc::make_mut(self.0.get_or_insert_default()).restarts = restarts;
        }
        self
    }

    /// Adds the original time of the placement, if there is one.
    pub(crate) fn with_original_staged_at(mut self, time: Option<Timestamp>) -> Self {
        if time.is_some() {
            Arc::make_mut(self.0.get_or_insert_default()).original_staged_at = time;
        }
        self
    }
}

/// What a task is doing (Marathon's conditions, section 5.7; a scheduled instance has no task here).
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, strum::IntoStaticStr,
)]
pub enum Condition {
    /// The task is placed, and the agent has not confirmed it yet.
    Provisioned,
    Staging,
    Starting,
    Running,
    /// The task is being ended.
    Killing,
    /// The agent of the task is lost.
    Unreachable,
    /// The task has been unreachable for `inactiveAfterSeconds` and is being replaced.
    UnreachableInactive,
}

impl Condition {
    /// Returns the word that the API, the pages and the metrics show.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// All conditions, in order.
    pub const ALL: [Self; 7] = [
        Self::Provisioned,
        Self::Staging,
        Self::Starting,
        Self::Running,
        Self::Killing,
        Self::Unreachable,
        Self::UnreachableInactive,
    ];
}

/// Returns the beginning of a task's id, as `clusterctl` prints it.
pub fn short_task(id: &TaskId) -> String {
    id.instance.uuid.to_string().chars().take(8).collect()
}

/// What the `HEALTHCHECK` of its image means for a task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageCheck {
    /// The check has no effect. Before level 19, also one that has passed.
    #[default]
    NotAwaited,
    /// The task is not healthy until the check passes.
    Awaited,
    /// The check was awaited and has failed: the task is replaced, which stops its release.
    Failed,
    /// The check passes, which shows that it suits the task. Since level 19.
    Passed,
    /// The check has passed and now fails, or the container is paused: the task is not healthy, and stays. Since level 19.
    Lapsed,
}

impl ImageCheck {
    /// Whether a task without checks of its own is healthy.
    pub fn is_healthy(self) -> bool {
        matches!(self, Self::NotAwaited | Self::Passed)
    }
}

/// What the masters want of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Goal {
    /// Keep the task running. When it ends, its instance is started again.
    Running,
    /// End the task, and start its instance again.
    Restarting,
    /// End the task and its instance for good.
    Decommissioned,
}

impl Task {
    /// Creates a task that its agent has not confirmed yet.
    pub fn new(id: TaskId, app: Arc<App>, agent: AgentId, host_ports: &[u16], now: Timestamp) -> Self {
        Self {
            id,
            app,
            agent,
            host_ports: host_ports.into(),
            devices: MostlyEmpty::default(),
            condition: Condition::Provisioned,
            goal: Goal::Running,
            is_migrating: false,
            kill_delayed: false,
            staged_at: now,
            started_at: None,
            checks_passed_at: None,
            condition_since: now,
            addresses: MostlyEmpty::default(),
            health: MostlyEmpty::default(),
            readiness: MostlyEmpty::default(),
            seq: 0,
            watched_since: None,
            progress: MostlyEmpty::default(),
            image_check: ImageCheck::NotAwaited,
            memory_kills: 0,
            identity: None,
            waits_to_start: false,
            notice: None,
            evicted: None,
            rare: RareFields::default(),
        }
    }

    /// Returns the key of the persistent volumes, if the task is an instance of a job. The key of an app's volumes follows from
    /// the id of the task.
    pub fn volumes(&self) -> Option<&Arc<VolumeKey>> {
        self.rare.0.as_ref()?.volumes.as_ref()
    }

    /// Returns the last reported states of the containers that were begun, in their order. Empty unless the task has several.
    pub fn containers(&self) -> &[ContainerReport] {
        self.rare.0.as_ref().map_or(&[], |rare| &rare.containers)
    }

    /// Returns its restarts in place, once its container has exited or was asked to.
    pub fn restarts(&self) -> Option<&TaskRestarts> {
        self.rare.0.as_ref()?.restarts.as_ref()
    }

    /// Returns how far a restart in place is; `Running` if there is none.
    pub fn restart_stage(&self) -> RestartStage {
        self.restarts().map_or(RestartStage::Running, |restarts| restarts.stage)
    }

    /// Returns the time of its placement as its agent knows it. With another one the agent would take it for another task, and end it.
    pub fn assigned_staged_at(&self) -> Timestamp {
        self.rare.original_staged_at().unwrap_or(self.staged_at)
    }

    /// Keeps the first of these reports for each container that the task has, unless there are none.
    pub(crate) fn set_containers(&mut self, reports: &[ContainerReport]) {
        let template = self.app.template();
        if template.is_composite() && !reports.is_empty() {
            let report_of = |number| reports.iter().find(|report| report.number == number).cloned();
            let known = template.containers().filter_map(|container| report_of(container.number));
            self.rare = RareFields::new(self.volumes().cloned(), known.collect())
                .with_original_staged_at(self.rare.original_staged_at());
        }
    }

    /// Returns the name of the container that has failed first.
    pub fn failed_container(&self) -> Option<&str> {
        let has_failed = |it: &&ContainerReport| matches!(it.state, TaskState::Failed | TaskState::Error);
        let number = self.containers().iter().filter(has_failed).min_by_key(|it| it.at)?.number;
        Some(self.app.template().containers().find(|container| container.number == number)?.name)
    }

    /// Returns the names and the reports of the init containers that were begun.
    pub fn init_containers(&self) -> impl Iterator<Item = (&str, &ContainerReport)> {
        let init = self.app.template().containers().filter(|it| it.role == ContainerRole::Init);
        init.filter_map(|it| Some((it.name, self.containers().iter().find(|one| one.number == it.number)?)))
    }

    /// Whether the task was started from another configuration than that of `current`. A change of
    /// `instances` alone does not make a task outdated.
    pub fn is_outdated(&self, current: &App) -> bool {
        self.app.config_version() != current.config_version()
    }

    /// Whether the task is outdated, and no deployment has begun to end it.
    pub fn is_wanted_but_outdated(&self, current: &App) -> bool {
        self.goal == Goal::Running && self.is_outdated(current)
    }

    /// Whether the task is wanted and its agent has not confirmed it yet.
    pub fn is_unconfirmed(&self) -> bool {
        self.goal == Goal::Running && self.condition == Condition::Provisioned
    }

    /// Whether another task can take over on another agent. Persistent and shared volumes stay on their agent.
    pub fn can_move(&self) -> bool {
        self.app.residency.is_none() && self.app.shared_volumes.is_empty()
    }

    /// Whether another task has to take over on another agent.
    pub fn must_migrate(&self) -> bool {
        self.is_migrating && self.can_move() && !self.app.per_agent
    }

    /// Whether another task has to take the place of this one, because this one is outdated or its agent is drained.
    pub fn needs_replacement<'a>(&self, current: impl Into<Template<'a>>) -> bool {
        self.app.config_version() != current.into().config_version() || self.must_migrate()
    }

    /// Whether the task counts towards the maximum number of tasks of its app. An unreachable one that was killed does not,
    /// unless its agent ends it by itself (`stopAfterSeconds`): then it counts until it has surely ended.
    pub fn is_active(&self) -> bool {
        match self.condition {
            Condition::UnreachableInactive => false,
            Condition::Unreachable => self.goal == Goal::Running || self.app.stop_after_millis().is_some(),
            _ => true,
        }
    }

    /// Whether the task fills one of the wanted instances: the instance is wanted and not replaced yet. A task
    /// that is killed to be restarted counts until it has ended.
    pub fn fills_instance(&self) -> bool {
        self.goal != Goal::Decommissioned && self.condition != Condition::UnreachableInactive
    }

    /// Whether the task fills an instance of `app`, and no other one has to take its place.
    pub fn is_current(&self, app: &App) -> bool {
        self.fills_instance() && !self.needs_replacement(app)
    }

    /// Whether the agent of the task is lost.
    pub fn is_unreachable(&self) -> bool {
        matches!(self.condition, Condition::Unreachable | Condition::UnreachableInactive)
    }

    /// Whether the agent of the task has to keep it running.
    pub fn keeps_running(&self) -> bool {
        let is_wanted = self.goal == Goal::Running && self.condition != Condition::Killing;
        self.kill_delayed || is_wanted && !self.waits_to_start
    }

    /// Whether killing the task with `scale=true` lowers `instances`. As in Marathon, it does not if the task
    /// is being killed already.
    pub fn lowers_instances(&self) -> bool {
        self.goal == Goal::Running && self.condition != Condition::UnreachableInactive
    }

    /// Whether the task is running and healthy, as deployments need it: without health checks every running
    /// task is healthy, with them the last result of every check must be a success.
    pub fn is_healthy(&self) -> bool {
        let passes = match self.app.health_checks.is_empty() {
            true => self.image_check.is_healthy(),
            false => self.health_verdict() == Some(true) && self.image_check != ImageCheck::Lapsed,
        };
        self.condition == Condition::Running && passes && self.restart_stage() == RestartStage::Running
    }

    /// Returns how the `HEALTHCHECK` of the task's image has last failed, unless it passes.
    pub fn image_check_failure(&self) -> Option<&str> {
        Some(&*self.progress).filter(|failure| !failure.is_empty() && self.started_at.is_some())
    }

    /// Returns the combined result of the health checks: `Some(true)` if all succeed, `Some(false)` if one
    /// fails, `None` if a check has not succeeded yet or the app has no checks.
    pub fn health_verdict(&self) -> Option<bool> {
        if self.is_unhealthy() {
            return Some(false);
        }
        let passed = self.health.iter().filter(|result| result.alive).count();
        (passed > 0 && passed >= self.app.health_checks.len()).then_some(true)
    }

    /// Whether a health check fails. Failures within the grace period are not counted, and do not make a task
    /// unhealthy.
    pub fn is_unhealthy(&self) -> bool {
        self.health.iter().any(|result| !result.alive && result.consecutive_failures > 0)
    }

    /// Returns the result of a health check that has failed too often for the task to go on.
    pub fn failed_check(&self) -> Option<&HealthReport> {
        self.health.iter().filter(|result| !result.alive && !self.stays_unhealthy()).find(|result| {
            let check = self.app.health_checks.get(result.check as usize);
            check.is_some_and(|check| check.ends_task_after(result.consecutive_failures))
        })
    }

    /// Whether the task goes on however often its checks fail. A new one of a release does not: its end stops the release.
    pub fn stays_unhealthy(&self) -> bool {
        self.app.keep_unhealthy && self.watched_since.is_none()
    }

    /// Whether this is an instance of a role with health checks that runs and does not pass them.
    pub fn holds_back_next_role(&self) -> bool {
        self.identity.is_some()
            && self.condition == Condition::Running
            && self.id.run().is_some()
            && !self.app.health_checks.is_empty()
            && !self.is_healthy()
    }

    /// Whether all readiness checks have passed, and no route waits for one of its ports.
    pub fn passes_readiness_checks(&self) -> bool {
        self.app
            .readiness_checks
            .iter()
            .all(|check| self.readiness.iter().any(|result| result.name == check.name && result.ready))
            && self.awaited_port().is_none()
    }

    /// Whether the task runs as wanted, healthy and ready.
    pub fn is_serving(&self) -> bool {
        self.goal == Goal::Running && self.is_healthy() && self.passes_readiness_checks()
    }

    /// Whether the task serves and is not watched any more.
    pub fn is_available(&self) -> bool {
        self.is_serving() && self.watched_since.is_none()
    }

    /// Whether the task is available and stays where it is. The control loop need not examine a settled task
    /// until the task or its app changes.
    pub fn is_settled(&self) -> bool {
        !self.is_migrating && self.is_available()
    }

    /// Returns the time at which a watched task is available if it goes on serving; `None` if it does not serve. From that time
    /// on the release may replace further old tasks. So the watch begins anew when a lost agent is back: no master has seen
    /// meanwhile that the task serves.
    pub fn watched_until(&self) -> Option<Timestamp> {
        let since = self.watched_since.filter(|_| self.is_serving())?;
        Some(since.plus_millis(self.app.upgrade_strategy.release.min_healthy_millis()))
    }

    /// Whether the task, watched or not, serves at `now` and has done so for as long as new tasks are watched: then its
    /// definition works.
    pub fn has_served(&self, now: Timestamp) -> bool {
        self.is_serving() && self.had_served(now)
    }

    /// Whether the task, which may not serve any more, had done so for as long as new tasks are watched when it ended at `end`.
    pub fn had_served(&self, end: Timestamp) -> bool {
        self.served_millis(end) >= Some(self.app.upgrade_strategy.release.min_healthy_millis())
    }

    /// Returns the time until which the task has served: `end`, or that of its kill or of the loss of its agent. `None` unless it
    /// had served for as long as new tasks are watched, and reached that after `begin`.
    pub(crate) fn served_until(&self, begin: Timestamp, end: Timestamp) -> Option<Timestamp> {
        let end = if self.condition == Condition::Running { end } else { self.condition_since };
        let watch_millis = self.app.upgrade_strategy.release.min_healthy_millis();
        let proven_millis = self.served_millis(end)?.checked_sub(watch_millis)?;
        (proven_millis <= end.millis_since(begin)).then_some(end)
    }

    /// Returns the time from when the task last began to serve until `now`, in milliseconds; `None` if it never has. Without
    /// checks the time counts from the first start on, also while the agent is lost.
    pub fn served_millis(&self, now: Timestamp) -> Option<u64> {
        let has_checks = !(self.app.health_checks.is_empty() && self.app.readiness_checks.is_empty());
        // A task may serve since a feature level at which the time of its checks was not kept.
        let started_at = self.started_at.filter(|_| !has_checks || self.is_serving());
        Some(now.millis_since(self.checks_passed_at.or(started_at)?))
    }
}
