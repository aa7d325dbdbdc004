//! Finds room for a demand that does not fit now: by evicting other tasks, or by waiting for them to end. Pure.
//!
//! Both are one search, which [`crate::queue`] asks for, and explains with a worked case:
//!
//! 1. `occupancy` reads the agents as *sites*, and what could leave them as *occupants*. An occupant is a task, or all instances of a
//!    run with roles, which only leave together. Those of an elastic run leave one by one.
//! 2. `terms` gives each occupant a price, or none if it has to stay. For an eviction the price is, in the order of weight: the harm
//!    (a restart, a service below its healthy minimum, data that cannot move), the priority, the size, and the age. For waiting it is
//!    the time at which the occupant ends.
//! 3. `choice` places one task after the other on the site where that costs least, within the `allowance` of each quota. Then it spares
//!    the occupants that turned out not to be needed.
//!
//! Whether a task fits is decided by `feasibility`, as in placement. Tasks that are stopping already count as room, so a search that is
//! repeated while its victims stop evicts no more.

mod allowance;
mod choice;
mod occupancy;
mod terms;

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use base::ids::{AgentId, AppId, GroupId, Owner, TaskId};
use base::time::Timestamp;
use mutants::Mutant;
use spec::app::App;
use spec::primitives::resources::Resources;
use state::feasibility::{Amounts, Requirement};
use state::{EvictionCause, NO_MAXIMUM, Placement, State, VolumeClaim};

use self::allowance::Allowance;
use self::choice::{RoomChoice, TaskBatch, choose};
use self::occupancy::{Occupancy, SiteClaim};
pub(crate) use self::terms::is_within;
use self::terms::{EvictionTerms, Evictor, WaitingTerms, guaranteed_part};
use crate::placement::{Demand, DemandKind, PlanOptions, Priority, TaskDemand};

/// Time for which work that was evicted evicts nothing itself, so that one eviction does not set off a chain of others. It ends,
/// or the work could wait for ever beside work of lower priority.
const CASCADE_PAUSE_MILLIS: u64 = 60_000;

/// Where the tasks of a demand will fit.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Room {
    /// Number of tasks that it is for. Fewer than the demand has only if that does not need all.
    pub count: u32,
    /// What the tasks need on each agent, whether it is free already or not.
    pub held: Vec<(AgentId, Amounts)>,
    /// The tasks to evict: at most one entry for each cause. Empty if enough tasks are stopping already.
    pub evictions: Vec<Victims>,
    /// All tasks that have to end, victims or not.
    pub awaited: Vec<TaskId>,
    /// The time by which all of it is free, if grace periods and `maxRunSeconds` tell.
    pub starts_at: Option<Timestamp>,
}

/// Tasks to evict for one reason.
#[derive(Clone, Debug, PartialEq)]
pub struct Victims {
    /// The tasks; of a run with roles all of them, unless it is elastic.
    pub tasks: Vec<TaskId>,
    /// Why they have to give way.
    pub cause: EvictionCause,
}

/// The searches of one pass, in the order of the queue. What one finds is not offered to the next.
pub(crate) struct RoomSearch<'a> {
    state: &'a State,
    options: PlanOptions<'a>,
    /// Read by the first search that needs it.
    occupancy: Option<Occupancy<'a>>,
    lowest_priority: OnceCell<i32>,
    /// The placements and holds that `occupancy` does not have yet.
    new_placements: Vec<(Arc<App>, Placement)>,
    new_holds: Vec<(AgentId, Amounts)>,
    /// The sites of the tasks that have got places or room in this pass, by app.
    planned: BTreeMap<AppId, Vec<usize>>,
    /// What this pass adds to each share group, and to each group with a quota.
    added_shares: BTreeMap<GroupId, Resources>,
    added_in_quotas: BTreeMap<GroupId, Resources>,
}

impl<'a> RoomSearch<'a> {
    /// Begins the searches of a pass. It reads nothing yet.
    pub fn new(state: &'a State, options: PlanOptions<'a>) -> Self {
        Self {
            state,
            options,
            occupancy: None,
            lowest_priority: OnceCell::new(),
            new_placements: Vec::new(),
            new_holds: Vec::new(),
            planned: BTreeMap::new(),
            added_shares: BTreeMap::new(),
            added_in_quotas: BTreeMap::new(),
        }
    }

    /// Forgets all placements, holds and room that it was told of or has found. Victims still count as stopping.
    pub(crate) fn forget_claims(&mut self) {
        let sites = self.occupancy.iter_mut().flat_map(|occupancy| &mut occupancy.sites);
        sites.for_each(|site| site.claim = SiteClaim::default());
        self.new_placements.clear();
        self.new_holds.clear();
        self.planned.clear();
        self.added_shares.clear();
        self.added_in_quotas.clear();
    }

    /// Takes account of a placement that is not in the state yet.
    pub(crate) fn add_placement(&mut self, app: &Arc<App>, placement: &Placement) {
        self.add_to_groups(app.id.as_str(), &app.resources_with_volumes(), app.best_effort);
        if !app.best_effort {
            self.new_placements.push((app.clone(), placement.clone()));
        }
    }

    /// Takes account of what is held on an agent for work that is ahead in the queue.
    pub(crate) fn add_hold(&mut self, holder: &Owner, agent: &AgentId, amounts: Amounts) {
        self.add_to_groups(&holder.path(), &amounts.resources, false);
        self.new_holds.push((agent.clone(), amounts));
    }

    /// Replaces what placements and holds add to a group with a quota.
    pub(crate) fn set_promised(&mut self, group: &GroupId, promised: Resources) {
        self.added_in_quotas.insert(group.clone(), promised);
    }

    /// Finds room by evicting as little, and of as low a priority, as it can. Tasks that are stopping count as room, so that
    /// another search for the same demand evicts no more. `None` if the demand may not evict, or would gain nothing by it.
    pub(crate) fn by_evicting(&mut self, owner: &Owner, demand: &Demand<'_>) -> Option<Room> {
        let (state, priority) = (self.state, self.state.priority_of_owner(owner));
        let guaranteed = self.guaranteed_count(owner, demand);
        if guaranteed == 0 && !self.has_lower(priority)
            || may_evict_at(state, owner).is_some_and(|at| at > self.options.now)
        {
            return None;
        }
        let mut maxima = self.maxima(owner);
        let batches = self.batches(demand, room_under(maxima.iter().map(|(_, maximum, _)| *maximum)))?;
        maxima.retain(|(_, maximum, used)| !demand.resources().fits(&maximum.minus(used)));
        let occupancy = self.occupancy();
        occupancy.add_services();
        let allowance = |(group, maximum, used)| Allowance::of(occupancy, group, maximum, used);
        let allowances: Vec<_> = maxima.into_iter().map(allowance).collect();
        let group = occupancy.groups.get(&state.share_group_of(owner)).copied();
        let terms = EvictionTerms::new(
            state,
            occupancy,
            Evictor { owner, priority, scope: state.eviction_scope(owner), group, guaranteed },
        );
        let mut choice = choose(occupancy, &batches, demand.needs_all, &allowances, terms);
        if choice.is_none() && mutants::is_enabled(Mutant::EvictInVain) {
            let mut occupants = occupancy.occupants.iter();
            let lower =
                occupants.position(|it| !it.is_stopping && occupancy.tenants[it.tenant].priority < priority);
            choice = lower.map(|lower| RoomChoice {
                places: Vec::new(),
                claims: BTreeMap::new(),
                gone: vec![lower],
            });
        }
        let choice = choice?;
        let mut victims = BTreeMap::<EvictionCause, Vec<TaskId>>::new();
        for &number in &choice.gone {
            let occupant = &occupancy.occupants[number];
            if !occupant.is_stopping {
                let is_lower = occupancy.tenants[occupant.tenant].priority < priority;
                let cause = if is_lower { EvictionCause::Priority } else { EvictionCause::Guarantee };
                victims
                    .entry(cause)
                    .or_default()
                    .extend(occupancy.tasks_of(number).map(|task| task.id.clone()));
                occupancy.stop(number);
            }
        }
        let evictions = victims.into_iter().map(|(cause, tasks)| Victims { tasks, cause }).collect();
        Some(Room { evictions, ..self.take(owner, &batches, choice) })
    }

    /// Finds the room that is free soonest, as runs and stopping tasks end. Services of lower priority count as well, since they
    /// are evicted once that is enough. `None` if the demand would not fit even without all these, or is over a maximum.
    pub(crate) fn by_waiting(&mut self, owner: &Owner, demand: &Demand<'_>) -> Option<Room> {
        let rooms = self.maxima(owner).into_iter().map(|(_, maximum, used)| maximum.minus(&used));
        let batches = self.batches(demand, room_under(rooms))?;
        let priority = self.state.priority_of_owner(owner);
        if self.has_lower(priority) {
            self.occupancy().add_services();
        }
        let scope = self.state.eviction_scope(owner);
        let occupancy = &*self.occupancy();
        let terms = WaitingTerms { occupancy, owner, priority, scope };
        let choice = choose(occupancy, &batches, demand.needs_all, &[], terms)?;
        Some(self.take(owner, &batches, choice))
    }

    /// Whether any app or job has a lower priority.
    fn has_lower(&self, priority: i32) -> bool {
        priority > *self.lowest_priority.get_or_init(|| lowest_priority(self.state))
    }

    /// Returns the occupancy, with all placements and holds so far.
    fn occupancy(&mut self) -> &mut Occupancy<'a> {
        let occupancy = self.occupancy.get_or_insert_with(|| Occupancy::of(self.state, &self.options));
        for (app, placement) in self.new_placements.drain(..) {
            let Some(position) = occupancy.site_of(&placement.agent) else { continue };
            let site = &mut occupancy.sites[position];
            let ports = site.own_ports_among(&placement.host_ports);
            let (claim, amounts) =
                (&mut site.claim, Amounts { tasks: 1, resources: app.resources_with_volumes(), ports });
            claim.amounts = claim.amounts.zip(&amounts, u64::saturating_add);
            claim.ports.extend(placement.host_ports);
            claim.devices.extend(placement.devices);
            claim.per_agent.extend(app.per_agent.then(|| app.id.clone()));
            self.planned.entry(placement.app).or_default().push(position);
        }
        for (agent, amounts) in self.new_holds.drain(..) {
            let Some(position) = occupancy.site_of(&agent) else { continue };
            let claim = &mut occupancy.sites[position].claim;
            claim.amounts = claim.amounts.zip(&amounts, u64::saturating_add);
        }
        occupancy
    }

    fn add_to_groups(&mut self, path: &str, resources: &Resources, is_best_effort: bool) {
        let state = self.state;
        let add = |sums: &mut BTreeMap<GroupId, Resources>, group: GroupId| {
            let sum = sums.entry(group).or_default();
            *sum = sum.plus(resources);
        };
        if !state.quotas().is_empty() && !is_best_effort {
            add(&mut self.added_shares, state.share_group_at(path));
        }
        state.quotas_around(path).for_each(|(group, _)| add(&mut self.added_in_quotas, group.clone()));
    }

    /// Returns how many tasks of a demand the guarantee of its group covers.
    fn guaranteed_count(&self, owner: &Owner, demand: &Demand<'_>) -> u32 {
        if self.state.quotas().is_empty() {
            return 0;
        }
        let group = self.state.share_group_of(owner);
        let (guarantee, added) = (self.state.guarantee_of(&group), self.added_shares.get(&group));
        let share = self.state.share_of(&group).plus(&added.copied().unwrap_or_default());
        let share = guaranteed_part(&share, &guarantee);
        let (mut left, mut covered, mut all) = (guarantee.minus(&share), 0_u32, 0_u32);
        for (app, count) in demand.templates() {
            let needed = guaranteed_part(&app.resources_with_volumes(), &guarantee);
            covered = covered.saturating_add(take_up_to(count, &needed, &mut left));
            all = all.saturating_add(count);
        }
        // A guarantee of GPUs gives no right to evict for tasks that need none.
        let uses_guarantee = left != guarantee.minus(&share);
        if share.fits(&guarantee) && uses_guarantee && (covered == all || !demand.needs_all) {
            covered
        } else {
            0
        }
    }

    /// Returns the groups with a quota around an app or a run, each with its maximum and with what it holds or is promised.
    fn maxima(&self, owner: &Owner) -> Vec<(&'a GroupId, Resources, Resources)> {
        let (state, path) = (self.state, owner.path());
        let maxima = state.quotas_around(&path).map(|(group, quota)| {
            let added = self.added_in_quotas.get(group).copied().unwrap_or_default();
            (group, quota.allowed(), state.held_by(group).plus(&added))
        });
        maxima.collect()
    }

    /// Returns the tasks of a demand, as far as they fit into what is `left`. `None` if it can use no room.
    fn batches(&mut self, demand: &Demand<'_>, mut left: Resources) -> Option<Vec<TaskBatch>> {
        let state = self.state;
        let mut wanted: Vec<_> = demand.with_data.iter().map(|(app, claim)| (app, Some(claim), 1)).collect();
        for TaskDemand { app, count } in demand.tasks {
            let mut claims = if state.claims_volumes(app) { state.idle_claims(&app.id) } else { Vec::new() };
            claims.truncate(*count as usize);
            wanted.extend(claims.iter().map(|claim| (app, Some(*claim), 1)));
            wanted.push((app, None, count - claims.len() as u32));
        }
        for (app, _, count) in &mut wanted {
            let allowed = take_up_to(*count, &app.resources_with_volumes(), &mut left);
            if app.best_effort || demand.needs_all && allowed < *count {
                return None;
            }
            *count = allowed;
        }
        wanted.retain(|(.., count)| *count > 0);
        if wanted.is_empty() {
            return None;
        }
        self.occupancy();
        let occupancy = self.occupancy.as_ref()?;
        // Tasks with the least choice come first.
        wanted.sort_by_key(|(app, claim, _)| (claim.is_none(), Reverse(occupancy.size_of(&app.resources()))));
        let batch = |(app, claim, count): (&Arc<App>, Option<&Arc<VolumeClaim>>, u32)| {
            let mut requirements = demand.requirements_of(state, app);
            match claim {
                Some(claim) => requirements = state.requirements_with_claim(&requirements, claim),
                None => requirements.of_agent.iter().for_each(Requirement::compile),
            }
            let known = state.apps.get(&app.id).filter(|entry| entry.app.version == app.version);
            let mut counts =
                known.map_or_else(|| state.task_counts_of(app), |entry| entry.task_counts.clone());
            for site in self.planned.get(&app.id).into_iter().flatten() {
                counts.add(app, &occupancy.sites[*site].agent.info);
            }
            let site = claim.and_then(|claim| occupancy.site_of(&claim.agent));
            TaskBatch { app: app.clone(), requirements, count, site, counts }
        };
        Some(wanted.into_iter().map(batch).collect())
    }

    /// Keeps what a search has found from the next ones.
    fn take(&mut self, owner: &Owner, batches: &[TaskBatch], choice: RoomChoice) -> Room {
        let mut resources = Resources::default();
        for (batch, site) in &choice.places {
            let app = &batches[*batch].app;
            resources = resources.plus(&app.resources_with_volumes());
            self.planned.entry(app.id.clone()).or_default().push(*site);
        }
        self.add_to_groups(&owner.path(), &resources, false);
        let occupancy = self.occupancy();
        let mut ends = choice.gone.iter().map(|occupant| occupancy.occupants[*occupant].ends_at);
        let starts_at = ends.try_fold(occupancy.now, |latest, end| Some(latest.max(end?)));
        let awaited = choice.gone.iter().flat_map(|occupant| occupancy.tasks_of(*occupant));
        let awaited = awaited.map(|task| task.id.clone()).collect();
        let held = choice.claims.into_iter().map(|(site, claim)| {
            let site = &mut occupancy.sites[site];
            let amounts = claim.amounts.zip(&site.claim.amounts, u64::saturating_sub);
            site.claim = claim;
            (site.agent.id.clone(), amounts)
        });
        Room {
            count: choice.places.len() as u32,
            held: held.collect(),
            evictions: Vec::new(),
            awaited,
            starts_at,
        }
    }
}

/// Returns what fits under all of these maxima.
fn room_under(maxima: impl Iterator<Item = Resources>) -> Resources {
    maxima.fold(NO_MAXIMUM, |least, room| least.zip(&room, u64::min))
}

/// Takes what up to `count` tasks need from what is `left`, and returns their number.
pub(crate) fn take_up_to(count: u32, needed: &Resources, left: &mut Resources) -> u32 {
    let times = left.zip(needed, |left, needed| left.checked_div(needed).unwrap_or(u64::MAX));
    let count = [times.cpus_milli, times.mem_mib, times.disk_mib, times.gpus]
        .into_iter()
        .fold(count.into(), u64::min);
    *left = left.zip(needed, |left, needed| left - needed * count);
    count as u32
}

/// Returns a priority that no task is below.
fn lowest_priority(state: &State) -> i32 {
    let of_apps = state.apps.values().map(|entry| entry.app.priority);
    let of_runs = state.runs.values().filter_map(|run| run.info.own_priority);
    of_apps
        .chain(state.jobs.values().map(|entry| entry.job.priority))
        .chain(of_runs)
        .min()
        .unwrap_or(i32::MAX)
}

/// Returns the time before which an app or a run evicts nothing, because it was evicted itself; `None` if it never was.
pub(crate) fn may_evict_at(state: &State, owner: &Owner) -> Option<Timestamp> {
    let evictions = match owner {
        Owner::App(app) => &state.apps.get(app)?.evictions,
        Owner::Run(run) => &state.runs.get(&**run)?.info.evictions,
    };
    evictions.last().map(|eviction| eviction.at.plus_millis(CASCADE_PAUSE_MILLIS))
}

/// Returns those of these apps whose deployment would evict other work, given the state after their change. The first new
/// tasks start beside the old ones as far as the upgrade strategy allows, and the others in their place.
pub fn evicted_by(after: &State, apps: &[AppId], options: PlanOptions<'_>) -> Vec<(AppId, Room)> {
    let mut entries: Vec<_> = apps.iter().filter_map(|app| after.app(app)).collect();
    entries.sort_by_key(|entry| Reverse(entry.app.priority));
    if after.quotas().is_empty() {
        let lowest = lowest_priority(after);
        entries.retain(|entry| entry.app.priority > lowest);
    }
    let mut search = RoomSearch::new(after, options);
    let mut rooms = Vec::new();
    for entry in entries {
        let (app, owner) = (&entry.app, Owner::App(entry.app.id.clone()));
        let missing = app.instances.saturating_sub(entry.task_summary.current);
        let find = |search: &mut RoomSearch<'_>, count: u32| {
            let tasks = [TaskDemand { app: app.clone(), count }];
            search.by_evicting(&owner, &Demand::new(DemandKind::Service, Priority::SERVICE, &tasks))
        };
        let mut room =
            find(&mut search, entry.task_summary.max_placements(app).min(missing)).unwrap_or_default();
        if entry.task_summary.outdated > 0 && room.count < missing {
            search.occupancy().stop_outdated(app);
            let rest = find(&mut search, missing - room.count).unwrap_or_default();
            room = room.and(rest);
        }
        if !room.evictions.is_empty() {
            rooms.push((app.id.clone(), room));
        }
    }
    rooms
}

impl Room {
    /// Returns the room for the tasks of both. It may name an agent twice.
    fn and(mut self, other: Self) -> Self {
        for Victims { tasks, cause } in other.evictions {
            match self.evictions.iter_mut().find(|victims| victims.cause == cause) {
                Some(victims) => victims.tasks.extend(tasks),
                None => self.evictions.push(Victims { tasks, cause }),
            }
        }
        self.held.extend(other.held);
        self.awaited.extend(other.awaited);
        Self { count: self.count + other.count, starts_at: self.starts_at.max(other.starts_at), ..self }
    }
}
