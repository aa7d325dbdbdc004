//! What the loss of a machine would do: the machine is taken out of a copy of the state, its volumes go to their mirrors, and its
//! other tasks are placed as the leader would. Pure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::{AgentId, AppId, GroupId};
use mutants::Mutant;
use planner::placement::{AgentIndex, PlanOptions, TaskDemand, place};
use serde::{Deserialize, Serialize};
use spec::app::{App, UnreachableStrategy};
use spec::wire::RestartStage;
use state::{Agent, Goal, Majority, Presence, ProtectionGap, ReplicaRole, State, Task, Volume};

use crate::limits::FORECAST_TASKS_MAX;

/// Number of machines, the fullest, for which the leader keeps a forecast.
const WATCHED_MAX: usize = 10;

/// What becomes of an app, a job or a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say what they are")]
pub enum Fate {
    #[error("keeps serving: {left} of {all} tasks stay{}", .shortage.as_ref().map(|it| format!(", but another {it}")).unwrap_or_default())]
    Serves { left: usize, all: usize, shortage: Option<Shortage> },
    #[error("is down until it has restarted on {on}")]
    Restarts { on: String, tasks: usize },
    #[error("is down until you say that the machine is off, and then restarts on {on}")]
    AwaitsDecision { on: String },
    #[error("{} to {to}, and loses up to {lost_seconds} s of writes", if *.is_automatic { "fails over" } else { "is down until you fail over" })]
    FailsOver { to: String, lost_seconds: u64, is_automatic: bool },
    #[error("does not fit: it {0}")]
    NoRoom(Shortage),
    #[error("does not fit at its mirror: it {shortage}")]
    NoRoomAtMirror { shortage: Shortage, is_automatic: bool },
    #[error("is down until the machine returns: no other one can run it")]
    NoMachine,
    #[error("is down until the machine returns: {}", if *.has_backup { "it has only a backup" } else { "it has no mirror and no backup" })]
    NoMirror { has_backup: bool },
    #[error("is interrupted")]
    Interrupted,
    #[error("keeps its majority: {left} stay{}", if *.loses_primary { ", and choose another primary" } else { "" })]
    KeepsMajority { left: Majority, loses_primary: bool },
    #[error("loses its majority: only {0} stay")]
    LosesMajority(Majority),
    #[error("{fate}; no mirror or backup has its data in {places}")]
    LeavesData { fate: Box<Fate>, places: String },
}

/// The memory that a task lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("needs {needed_mib} MiB, and {host} has {free_mib} MiB left")]
pub struct Shortage {
    needed_mib: u64,
    /// The machine that has most.
    host: String,
    free_mib: u64,
}

impl Fate {
    /// Returns its name in the API.
    pub fn keyword(&self) -> &'static str {
        match self {
            Self::Serves { .. } | Self::KeepsMajority { loses_primary: false, .. } => "serves",
            Self::Restarts { .. } | Self::AwaitsDecision { .. } => "restarts",
            Self::FailsOver { .. } | Self::KeepsMajority { .. } => "failsOver",
            Self::NoRoom(_) | Self::NoRoomAtMirror { .. } => "doesNotFit",
            Self::NoMachine | Self::NoMirror { .. } | Self::LosesMajority(_) => "down",
            Self::Interrupted => "interrupted",
            Self::LeavesData { fate, .. } => fate.keyword(),
        }
    }

    /// Whether the other machines lack the memory.
    pub fn lacks_room(&self) -> bool {
        matches!(
            self.of_tasks(),
            Self::NoRoom(_) | Self::NoRoomAtMirror { .. } | Self::Serves { shortage: Some(_), .. }
        )
    }

    /// Whether the app does not come back on the other machines.
    pub fn stays_down(&self) -> bool {
        matches!(self.of_tasks(), Self::NoMachine | Self::NoMirror { .. } | Self::LosesMajority(_))
    }

    fn of_tasks(&self) -> &Self {
        if let Self::LeavesData { fate, .. } = self { fate } else { self }
    }
}

/// The fates by the paths of their apps, jobs and volumes.
pub type Fates = BTreeMap<String, Fate>;
/// The fates that `status` needs, for each machine that the leader watches.
pub type Outlook = BTreeMap<AgentId, Fates>;

/// Returns the outlook; an empty one for a single machine.
pub fn outlook(state: &State, options: PlanOptions<'_>) -> Outlook {
    let mut agents =
        Vec::from_iter(state.agents.values().filter(|agent| agent.presence == Presence::NotLost));
    if agents.len() < 2 {
        return Outlook::new();
    }
    agents.retain(|agent| agent.tasks.len() <= FORECAST_TASKS_MAX);
    agents.sort_by_key(|agent| Reverse(agent.expected_mib()));
    let mut index = AgentIndex::default();
    let watched = agents.into_iter().take(WATCHED_MAX).map(|agent| {
        let mut fates = fates_of_tasks(&mut index, state, agent, options);
        fates.retain(|_, fate| {
            fate.lacks_room() || fate.stays_down() || matches!(fate, Fate::Restarts { tasks: 2.., .. })
        });
        (agent.id.clone(), fates)
    });
    watched.collect()
}

/// Returns what becomes of everything that has a task or data on an agent.
pub fn fates_after_loss(
    index: &mut AgentIndex,
    state: &State,
    lost: &Agent,
    options: PlanOptions<'_>,
) -> Fates {
    let mut fates = fates_of_tasks(index, state, lost, options);
    for (name, fate) in &mut fates {
        let Some(entry) = state.app_by_path(name) else { continue };
        let mut left = state.data_places(&entry.app);
        left.retain(|place| place.gap.is_some_and(|gap| gap != ProtectionGap::NoData));
        if !left.is_empty() && *fate != (Fate::NoMirror { has_backup: false }) {
            let places = Vec::from_iter(left.into_iter().map(|place| place.name)).join(", ");
            *fate = Fate::LeavesData { fate: Box::new(fate.clone()), places };
        }
    }
    fates
}

/// Like [`fates_after_loss`], without regard to data outside of volumes.
fn fates_of_tasks(index: &mut AgentIndex, state: &State, lost: &Agent, options: PlanOptions<'_>) -> Fates {
    let (mut after, mut fates) = (state.clone(), Fates::new());
    let mut moving: BTreeMap<&AppId, Vec<&Arc<Task>>> = BTreeMap::new();
    for task in state.tasks_on(&lost.id) {
        after.remove_task(&task.id);
        let is_wanted = task.goal != Goal::Decommissioned && task.restart_stage() != RestartStage::Stopped;
        match task.id.app() {
            None => drop(fates.insert(task.id.instance.owner.path(), Fate::Interrupted)),
            Some(app) if is_wanted && task.can_move() && !task.app.per_agent => {
                moving.entry(app).or_default().push(task)
            }
            Some(_) => {}
        }
    }
    after
        .agents
        .get_mut(&lost.id)
        .map(Arc::make_mut)
        .into_iter()
        .for_each(|agent| agent.presence = Presence::Lost);
    let mut of_projects = BTreeMap::new();
    for volume in state.volumes_on(&lost.id) {
        let fate = fate_of_volume(&mut after, &volume, options);
        if volume.apps().next().is_none() {
            fates.insert(volume.first().path(), fate.clone());
        }
        for app in volume.apps() {
            of_projects.extend(app.shares_machine.then(|| (GroupId::of_app(&app.id), fate.clone())));
            let fate = fate_of_members(state, app, lost, options)
                .unwrap_or_else(|| unless_served(state, &after, app, fate.clone()));
            fates.insert(app.id.to_string(), fate);
        }
    }
    let demand = |(app, tasks): (&&AppId, &Vec<_>)| {
        Some(TaskDemand { app: state.app(app)?.app.clone(), count: tasks.len() as u32 })
    };
    let mut demands = Vec::from_iter(moving.iter().filter_map(demand));
    demands.retain(|TaskDemand { app, .. }| {
        let followed = of_projects.get(&GroupId::of_app(&app.id)).filter(|_| app.shares_machine);
        followed.map(|fate| fates.insert(app.id.to_string(), fate.clone())).is_none()
    });
    let plan = place(index, &after, &demands, options);
    let open =
        after.agents.values().filter(|agent| agent.presence == Presence::NotLost && !agent.is_cordoned());
    let mut spare = open.map(|agent| (&agent.id, agent.spare_mib())).collect::<BTreeMap<_, _>>();
    let mut placements = plan.placements.iter().peekable();
    for TaskDemand { app, count } in &demands {
        let needed_mib = app.resources().mem_mib + state.unreserved_mib(&app.id, app.resources().mem_mib);
        let (mut hosts, mut fitting, mut shortage) = (BTreeSet::new(), 0, None);
        for _ in 0..*count {
            let agent =
                placements.next_if(|placement| placement.app == app.id).map(|placement| &placement.agent);
            let tried = agent
                .and_then(|agent| spare.get_key_value(agent))
                .or_else(|| spare.iter().max_by_key(|it| it.1));
            let Some((id, free_mib)) = tried.map(|(id, mib)| (*id, *mib)) else { break };
            if free_mib < needed_mib {
                shortage.get_or_insert_with(|| Shortage { needed_mib, host: state.host_of(id), free_mib });
            } else if agent.is_some() {
                hosts.insert(state.host_of(id));
                fitting += 1;
            }
            if agent.is_some() && !mutants::is_enabled(Mutant::HopefulForecast) {
                spare.insert(id, free_mib.saturating_sub(needed_mib));
            }
        }
        let on = Vec::from_iter(hosts).join(", ");
        let fate = match shortage {
            Some(shortage) => Fate::NoRoom(shortage),
            None if fitting == 0 => Fate::NoMachine,
            None if app.unreachable_strategy == UnreachableStrategy::Disabled => Fate::AwaitsDecision { on },
            None => Fate::Restarts { on, tasks: fitting },
        };
        fates.insert(app.id.to_string(), unless_served(state, &after, app, fate));
    }
    fates
}

fn fate_of_members(state: &State, app: &App, lost: &Agent, options: PlanOptions<'_>) -> Option<Fate> {
    let is_silent =
        |task: &Task| options.conditions.get(&task.agent).is_some_and(|it| it.silent_since.is_some());
    let left = state
        .majority_of(&app.id, |task| task.agent == lost.id || is_silent(task))
        .filter(|it| it.all > 1)?;
    let loses_primary = state.primary_of(&app.id).is_some_and(|task| task.agent == lost.id);
    Some(if left.holds() { Fate::KeepsMajority { left, loses_primary } } else { Fate::LosesMajority(left) })
}

/// Returns `fate`, unless the app has tasks that go on serving.
fn unless_served(state: &State, after: &State, app: &App, fate: Fate) -> Fate {
    let serving = |state: &State| state.tasks_of(&app.id).filter(|task| task.is_serving()).count();
    match (serving(after), fate) {
        (0, fate) => fate,
        (left, Fate::NoRoom(shortage) | Fate::NoRoomAtMirror { shortage, .. }) => {
            Fate::Serves { left, all: serving(state), shortage: Some(shortage) }
        }
        (left, _) => Fate::Serves { left, all: serving(state), shortage: None },
    }
}

/// Also takes the room of its tasks at the mirror.
fn fate_of_volume(after: &mut State, volume: &Volume<'_>, options: PlanOptions<'_>) -> Fate {
    let mirrored = volume.snapshot().ok().and_then(|snapshot| {
        let agent =
            after.agents.get_mut(&snapshot.copy.agent).filter(|agent| agent.presence == Presence::NotLost)?;
        Some((snapshot, Arc::make_mut(agent)))
    });
    let Some((snapshot, mirror)) = mirrored else {
        return Fate::NoMirror {
            has_backup: volume.best_replica(None).is_some_and(|it| it.role == ReplicaRole::Backup),
        };
    };
    let (host, needed_mib, free_mib) =
        (mirror.info.hostname.clone(), volume.expected_mib(), mirror.spare_mib());
    if free_mib >= needed_mib && volume.check_fit(mirror).is_err() {
        return Fate::NoMachine;
    }
    let tasks = volume.tasks().map(|task| (&task.id, task.app.resources())).collect::<BTreeMap<_, _>>();
    let reserved = tasks.values().fold(mirror.reserved, |sum, resources| sum.plus(resources));
    mirror.unreserved_mib += needed_mib - (reserved.mem_mib - mirror.reserved.mem_mib);
    mirror.reserved = reserved;
    if free_mib < needed_mib {
        let is_automatic = volume.failover().is_some();
        return Fate::NoRoomAtMirror { shortage: Shortage { needed_mib, host, free_mib }, is_automatic };
    }
    let lost_seconds =
        if volume.is_at_rest() { 0 } else { options.now.millis_since(snapshot.taken_at).div_ceil(1000) };
    Fate::FailsOver { to: host, lost_seconds, is_automatic: volume.check_automatic(options.now).is_ok() }
}

/// Returns a sentence for each app that would lack memory without an agent that is to be drained.
pub fn shortages_without(state: &State, agent: &Agent, options: PlanOptions<'_>) -> Vec<String> {
    if agent.tasks.len() > FORECAST_TASKS_MAX {
        return Vec::new();
    }
    let fates = fates_after_loss(&mut AgentIndex::default(), state, agent, options).into_iter();
    let lacking = fates.filter(|(_, fate)| fate.lacks_room());
    lacking.map(|(name, fate)| format!("without {}, {name} {fate}", agent.info.hostname)).collect()
}
