//! One pass over the lines that are due. The control loop asks whose turn it is and supplies the demand; the pass places it
//! within the maxima of quotas and beside the holds of others.

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

use base::ids::{GroupId, Owner};
use base::time::Timestamp;
use spec::app::App;
use spec::primitives::resources::Resources;
use state::feasibility::exceeds_agents;
use state::{Account, Command, Placement, State};

use super::hold::QueueHold;
use super::line::{ClassRank, LineClass, LineKey, part_of_guarantee};
use super::quotas::{KeptShares, QuotaTurns};
use super::waiting::PlacementQueue;
use crate::placement::{
    AgentIndex, Demand, DemandKind, FailedAgent, PlacementFailure, PlacementReason, PlanOptions, Planner,
    Reservation, TaskDemand,
};
use crate::preemption::RoomSearch;

/// Maximum number of turns of runs in one pass.
const TURNS_MAX: usize = 4_000;
/// Maximum number of times in one pass that every agent is checked for a run that fits nowhere.
const MISSES_MAX: usize = 128;
/// Number of lines that are looked at to tell how many tasks a pass may place.
const LINES_COUNTED_MAX: usize = 512;
/// Number of members of the queue for which a line waits a millisecond before it gives its members another reason.
const MEMBERS_PER_MILLI: u64 = 5;

/// What a pass depends on besides the state and the queue.
pub(crate) struct PassSettings<'a> {
    pub(crate) options: PlanOptions<'a>,
    /// The places that apps have lost for the moment.
    pub(crate) kept: Vec<Reservation>,
    /// What they keep under the maxima of their groups.
    pub(crate) kept_shares: KeptShares,
    /// Whether runs may have turns.
    pub(crate) takes_runs: bool,
    /// Whether resources were freed that the next sweep will hand out.
    pub(crate) is_sweep_near: bool,
    /// Whether a run asks for spare capacity, even if no line is due.
    pub(crate) has_spare_demands: bool,
    /// Nothing is evicted before this time.
    pub(crate) evicts_from: Timestamp,
}

/// What a demand has got.
#[derive(Default)]
pub(crate) struct TurnResult {
    /// The places of a run. Those of apps are returned at the end of the pass.
    pub(crate) placements: Vec<Placement>,
    /// What the agents lacked.
    pub(crate) failures: Vec<PlacementFailure>,
    /// What it waits for, if the failures do not tell.
    pub(crate) obstacle: Option<PlacementReason>,
}

impl TurnResult {
    /// Whether all tasks have their places.
    pub(crate) fn is_complete(&self) -> bool {
        self.failures.is_empty() && self.obstacle.is_none()
    }
}

/// The line that has its turn, and its first member.
#[derive(Clone)]
pub(crate) struct QueueTurn {
    pub(crate) owner: Owner,
    pub(super) key: Arc<LineKey>,
    pub(crate) since: Timestamp,
}

/// The turns of one pass.
pub(crate) struct QueuePass<'a> {
    pub(super) state: &'a State,
    pub(super) queue: &'a mut PlacementQueue,
    pub(super) settings: PassSettings<'a>,
    pub(super) planner: Planner<'a>,
    pub(super) search: RoomSearch<'a>,
    /// Number of lines for which room was searched.
    pub(super) searches_count: usize,
    /// Whether agents were searched for a hold without victims.
    pub(super) has_searched_hold: bool,
    /// Whether any group holds more than its guarantee.
    pub(super) has_borrowers: OnceCell<bool>,
    pub(super) evictions: Vec<Command>,
    /// The places so far, each with its definition and whether that is of an app.
    pub(super) placed: Vec<(Arc<App>, Placement, bool)>,
    /// What these add to each share group, and to each group with a quota.
    pub(super) added_shares: BTreeMap<GroupId, Resources>,
    pub(super) added_in_quotas: BTreeMap<GroupId, Resources>,
    added_of_submitters: BTreeMap<Account, Resources>,
    pub(super) quotas: QuotaTurns,
    /// The classes with lines that are due. A rank may have become worse since it was computed.
    order: BinaryHeap<Reverse<(ClassRank, LineClass)>>,
    /// The lines that are left to the next pass.
    postponed: Vec<Arc<LineKey>>,
    run_turns: usize,
    misses_count: usize,
    /// Whether a demand of the current turn has found no place.
    has_failed: bool,
}

impl<'a> QueuePass<'a> {
    /// Begins a pass. It must be finished, which undoes its changes of the index.
    pub(crate) fn begin(
        state: &'a State,
        queue: &'a mut PlacementQueue,
        index: &'a mut AgentIndex,
        mut settings: PassSettings<'a>,
    ) -> Self {
        let options = settings.options;
        queue.begin_pass(options.now);
        // A run that arrives between two sweeps would take what was freed for those ahead of it.
        queue.awaits_sweep = settings.is_sweep_near && !queue.view.holds.is_empty() && !queue.is_cut_short;
        queue.is_cut_short &= !settings.takes_runs;
        let tasks_of = |key: &Arc<LineKey>| {
            let members = &queue.lines.get(key)?.members;
            let count = queue.view.entries.get(&members.first()?.1)?.count;
            Some(count.saturating_mul(u32::try_from(members.len()).unwrap_or(u32::MAX)))
        };
        let due = queue.due.values().flatten().take(LINES_COUNTED_MAX);
        let tasks_count = due.filter_map(|(_, key)| tasks_of(key)).fold(0, u32::saturating_add);
        let mut planner = Planner::begin(index, state, tasks_count, options);
        if !queue.due.is_empty() || settings.has_spare_demands {
            for kept in &mut settings.kept {
                kept.against = kept.against.at(state.priority_of_owner(&kept.holder));
                planner.reserve(kept.clone());
            }
            queue.view.holds.values().flat_map(|hold| hold.reservations()).for_each(|it| planner.reserve(it));
        }
        let mut pass = Self {
            state,
            queue,
            settings,
            planner,
            search: RoomSearch::new(state, options),
            searches_count: 0,
            has_searched_hold: false,
            has_borrowers: OnceCell::new(),
            evictions: Vec::new(),
            placed: Vec::new(),
            added_shares: BTreeMap::new(),
            added_in_quotas: BTreeMap::new(),
            added_of_submitters: BTreeMap::new(),
            quotas: QuotaTurns::default(),
            order: BinaryHeap::new(),
            postponed: Vec::new(),
            run_turns: 0,
            misses_count: 0,
            has_failed: false,
        };
        let classes = pass.queue.due.keys().filter(|class| pass.has_turns(class));
        pass.order = classes.filter_map(|class| Some(Reverse((pass.rank(class)?, class.clone())))).collect();
        pass
    }

    /// Whether the lines of a class still have turns in this pass. Those of apps always do.
    fn has_turns(&self, class: &LineClass) -> bool {
        let waits = self.queue.awaits_sweep && class.priority.is_of_new_run();
        class.is_of_apps() || self.settings.takes_runs && !waits
    }

    /// Returns the rank of a class; `None` if none of its lines is due.
    fn rank(&self, class: &LineClass) -> Option<ClassRank> {
        let (since, _) = self.queue.due.get(class)?.first()?;
        let added = self.added_shares.get(&class.group).copied().unwrap_or_default();
        Some(class.rank(
            self.state,
            &added,
            self.queue.view.turns.served(class, &self.added_of_submitters),
            *since,
        ))
    }

    /// Returns the next turn. Its line is not due any more, unless [`Self::advance`] or [`Self::postpone`] is called.
    pub(crate) fn next_turn(&mut self) -> Option<QueueTurn> {
        if self.settings.takes_runs && (self.run_turns >= TURNS_MAX || self.misses_count >= MISSES_MAX) {
            self.queue.is_cut_short = true;
            self.end_turns_of_runs();
        }
        loop {
            let Reverse((known, class)) = self.order.pop()?;
            let Some(rank) = self.rank(&class).filter(|_| self.has_turns(&class)) else { continue };
            let next = self.queue.due.get(&class).and_then(|due| due.first()).map(|(_, key)| key.clone());
            self.order.push(Reverse((rank, class)));
            let Some(key) = next.filter(|_| rank <= known) else { continue };
            self.queue.unmark(&key);
            let (since, owner) = self.queue.lines.get(&key)?.members.first()?.clone();
            self.run_turns += usize::from(!key.class.is_of_apps());
            self.has_failed = false;
            return Some(QueueTurn { owner, key, since });
        }
    }

    /// Leaves the further runs to the next pass.
    pub(crate) fn end_turns_of_runs(&mut self) {
        self.settings.takes_runs = false;
    }

    /// Leaves a line to the next pass.
    pub(crate) fn postpone(&mut self, turn: &QueueTurn) {
        self.postponed.push(turn.key.clone());
        self.queue.is_cut_short = true;
    }

    /// Removes the first member of a line, which has its places or needs none, and gives the next one a turn.
    pub(crate) fn advance(&mut self, turn: &QueueTurn) {
        if turn.key.class.is_of_apps() {
            self.queue.view.service_waits.add(self.settings.options.now.millis_since(turn.since));
        }
        if self.queue.lines.get(&turn.key).is_some_and(|line| line.members.len() == 1) {
            self.end_hold(&turn.key);
        }
        self.queue.leave(&turn.owner);
        self.queue.mark_due(&turn.key);
    }

    /// Gives the first member of a line another turn, after the lines that rank higher by then.
    pub(crate) fn repeat(&mut self, turn: &QueueTurn) {
        self.queue.mark_due(&turn.key);
    }

    /// Keeps a line from having another turn for some time, even if places become free.
    pub(crate) fn pause(&mut self, turn: &QueueTurn, millis: u64) {
        if let Some(line) = self.queue.lines.get_mut(&turn.key) {
            line.paused_until = self.settings.options.now.plus_millis(millis);
        }
    }

    /// Returns the members of a line that have to be given this reason. A long queue gets a new one only now and then, since the
    /// numbers in it change all the time.
    pub(crate) fn explain(&mut self, turn: &QueueTurn, reason: &Arc<PlacementReason>) -> Vec<Owner> {
        let (now, pause) =
            (self.settings.options.now, self.queue.view.entries.len() as u64 / MEMBERS_PER_MILLI);
        let Some(line) = self.queue.lines.get_mut(&turn.key) else { return Vec::new() };
        let unexplained = std::mem::take(&mut line.unexplained);
        let is_recent = |at: Timestamp| line.members.len() > 1 && now.millis_since(at) < pause;
        if line.explained.as_ref().is_some_and(|(before, at)| before == reason || is_recent(*at)) {
            return unexplained.into_iter().collect();
        }
        line.explained = Some((reason.clone(), now));
        line.members.iter().map(|(_, owner)| owner.clone()).collect()
    }

    /// Places a demand of the member that has its turn. If that is a run, it is told to stop after `limit_millis`, and prefers
    /// other agents than the `failed` ones.
    pub(crate) fn place(
        &mut self,
        turn: &QueueTurn,
        demand: Demand<'_>,
        limit_millis: Option<u64>,
        failed: &[FailedAgent],
    ) -> TurnResult {
        let demand = Demand { priority: turn.key.class.priority, ..demand };
        let wanted = demand.count();
        let (allowed, maximum) = self.allowed_by_quotas(turn, &demand);
        let mut result = TurnResult::default();
        let mut placed = 0;
        if allowed > 0 {
            let grace = demand.templates().map(|(app, _)| app.kill_grace_millis()).max().unwrap_or(0);
            let end = limit_millis.map(|millis| self.settings.options.now.plus_millis(millis + grace));
            let own = self.queue.view.holds.get(&turn.key).map(Arc::as_ref);
            let passed = self.queue.view.holds.iter().filter(|(key, hold)| {
                demand.priority <= hold.against()
                    && (!self.binds(key, hold, turn, own) || hold.allows_backfill(end))
            });
            let passed = passed.map(|(_, hold)| hold.holder.clone()).collect();
            let (tasks, misses) = (with_count(&demand, allowed), self.planner.misses_count());
            let plan = self.planner.place_demand(&Demand { tasks: &tasks, ..demand }, passed, failed);
            if demand.kind != DemandKind::Service {
                self.misses_count += self.planner.misses_count() - misses;
                result.placements.clone_from(&plan.placements);
            }
            result.failures = plan.failures.into_iter().map(|(_, failure)| failure).collect();
            placed = plan.placements.len() as u32;
            self.count_placements(turn, &demand, plan.placements);
        }
        let is_over_maximum = result.failures.is_empty() && maximum.is_some();
        let full_group = maximum.as_ref().filter(|_| is_over_maximum).map(|over| over.group.clone());
        if is_over_maximum {
            result.obstacle = maximum.map(PlacementReason::OverMaximum);
        }
        if placed > 0 || !is_over_maximum && !self.has_failed {
            self.queue.end_quota_hold(&turn.key);
        }
        if result.is_complete() || std::mem::replace(&mut self.has_failed, true) {
            return result;
        }
        let is_too_large = |(app, _): (&Arc<App>, u32)| {
            exceeds_agents(&**app, self.state.agents.values().map(|agent| &*agent.info))
        };
        let has_chance = result.failures.iter().any(|failure| failure.has_eligible_agent)
            && !demand.templates().any(is_too_large);
        let tasks = with_count(&demand, wanted - placed);
        self.record_wait(turn, &Demand { tasks: &tasks, ..demand }, has_chance, is_over_maximum);
        if has_chance {
            let tasks = with_count(&demand, allowed - placed);
            result.obstacle = self.find_room(turn, &Demand { tasks: &tasks, ..demand });
        } else if let Some(group) = full_group.filter(|_| !demand.templates().any(is_too_large)) {
            let victims = self.find_room_in_quota(turn, &Demand { tasks: &tasks, ..demand }, &group);
            result.obstacle = victims.or(result.obstacle);
        } else {
            self.end_hold(&turn.key);
            self.queue.end_quota_hold(&turn.key);
        }
        result
    }

    /// Whether the line that has its turn, with its `own` hold, has to leave what another line holds.
    pub(super) fn binds(
        &self,
        key: &LineKey,
        hold: &QueueHold,
        turn: &QueueTurn,
        own: Option<&QueueHold>,
    ) -> bool {
        let is_ahead = !hold.is_firm && self.queue.lines.get(key).is_some_and(|line| line.due_as.is_some());
        let (of_turn, of_hold) = (&turn.key.class, &key.class);
        // Otherwise it would leave the room to a borrower, only to evict that.
        let takes_back = || {
            !hold.has_victims
                && of_turn.priority.level() == of_hold.priority.level()
                && self.is_below_guarantee(&of_turn.group)
                && !self.is_below_guarantee(&of_hold.group)
        };
        let overtakes =
            !hold.has_victims && of_turn.overtakes(of_hold) && !self.is_below_guarantee(&of_hold.group);
        *key != *turn.key && hold.binds(of_turn.priority, own, is_ahead) && !overtakes && !takes_back()
    }

    /// Whether a group has less than its guarantee of each resource that this names, with the places of this pass.
    pub(super) fn is_below_guarantee(&self, group: &GroupId) -> bool {
        let added = self.added_shares.get(group).copied().unwrap_or_default();
        part_of_guarantee(self.state, group, &self.state.share_of(group).plus(&added)).is_some()
    }

    /// Counts new places towards shares, quotas and the hold of the line.
    fn count_placements(&mut self, turn: &QueueTurn, demand: &Demand<'_>, placements: Vec<Placement>) {
        let (count, mut placements) = (placements.len() as u32, placements.into_iter());
        if count == 0 {
            return;
        }
        let (is_of_app, mut sum) = (demand.kind == DemandKind::Service, Resources::default());
        for (app, count) in demand.templates() {
            let before = self.placed.len();
            self.placed
                .extend(placements.by_ref().take(count as usize).map(|it| (app.clone(), it, is_of_app)));
            let (each, count) = (app.resources_with_volumes(), (self.placed.len() - before) as u64);
            sum = sum.zip(&each, |sum, each| sum.saturating_add(each.saturating_mul(count)));
        }
        let add = |sums: &mut BTreeMap<GroupId, Resources>, group: &GroupId| {
            let total = sums.entry(group.clone()).or_default();
            *total = total.plus(&sum);
        };
        self.queue.view.turns.record(&turn.key.class, &sum, &mut self.added_of_submitters);
        if !turn.key.class.is_best_effort {
            add(&mut self.added_shares, &turn.key.class.group);
        }
        if !self.state.quotas().is_empty() {
            let path = turn.owner.path();
            self.state.quotas_around(&path).for_each(|(group, _)| add(&mut self.added_in_quotas, group));
        }
        if let Owner::App(app) = &turn.owner
            && let Some(kept) = self.settings.kept_shares.get_mut(app)
        {
            *kept = kept.minus(&sum);
        }
        match self.queue.view.holds.get_mut(&turn.key) {
            Some(hold) if hold.count > count => {
                let hold = Arc::make_mut(hold);
                (hold.count, hold.total) = (hold.count - count, hold.total.minus(&sum));
            }
            Some(_) => self.end_hold(&turn.key),
            None => {}
        }
    }

    /// Records for the view what the member that has its turn still needs, and whether it is in line.
    fn record_wait(
        &mut self,
        turn: &QueueTurn,
        missing: &Demand<'_>,
        is_in_line: bool,
        is_over_maximum: bool,
    ) {
        let (view, count, needs) = (&mut self.queue.view, missing.count(), missing.resources());
        if view.entries.get(&turn.owner).is_some_and(|entry| (entry.count, entry.needs) != (count, needs))
            && let Some(entry) = view.entries.get_mut(&turn.owner)
        {
            (entry.count, entry.needs) = (count, needs);
        }
        if is_in_line {
            view.out_of_line.remove(&turn.key);
        } else if !view.out_of_line.contains(&turn.key) {
            view.out_of_line.insert(turn.key.clone());
        }
        if let Some(line) = self.queue.lines.get_mut(&turn.key) {
            line.is_over_maximum = is_over_maximum;
        }
    }

    /// Ends the hold of a line, also for the rest of this pass.
    pub(super) fn end_hold(&mut self, key: &Arc<LineKey>) {
        if let Some(hold) = self.queue.view.holds.get(key) {
            self.planner.release_hold(&hold.holder);
            self.queue.end_hold(key);
        }
    }

    /// Ends the pass. Returns the commands that evict, and the places of apps.
    pub(crate) fn finish(mut self) -> (Vec<Command>, Vec<Placement>) {
        if self.has_searched_hold {
            self.queue.holds_at = self.settings.options.now.plus_millis(self.search_pause_millis());
        }
        for key in std::mem::take(&mut self.postponed) {
            self.queue.mark_due(&key);
        }
        self.planner.finish();
        let of_apps = self.placed.into_iter().filter(|(.., is_of_app)| *is_of_app);
        (self.evictions, of_apps.map(|(_, placement, _)| placement).collect())
    }
}

/// Returns the tasks of a demand, as `count` of them if they are all alike. Others get all their places or none.
pub(super) fn with_count(demand: &Demand<'_>, count: u32) -> Vec<TaskDemand> {
    match (demand.with_data, demand.tasks) {
        ([], [tasks]) => vec![TaskDemand { app: tasks.app.clone(), count }],
        _ => demand.tasks.to_vec(),
    }
}
