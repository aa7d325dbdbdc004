//! Jobs in the control loop: planned runs begin when they are due, runs that wait join the queue, and their tasks are
//! ended when they take too long, like those of apps.
//!
//! [`RunQueue`] knows when each job and each run has to be examined. Everything else follows from the state, so
//! that a new leader also starts the runs that were due while there was none: of each job the latest one, if its
//! starting deadline is not over.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::{JobId, Owner, RunId};
use base::time::Timestamp;
use spec::job::Schedule;
use spec::primitives::resources::Resources;
use state::feasibility::Requirements;
use state::{Event, Goal, JobCommand, KillReason, MissedStarts, Run, State, StopReason, Task};

use super::spare::SpareWish;
use super::temporary::{SpentJobs, removal_time};
use crate::control::actions::{AppActions, CommandBuilder};
use crate::control::apps::app_view::{AppView, ClockJumps};
use crate::control::{
    ControlSettings, RECHECK_MILLIS, jobs::arrays, jobs::gangs, machines::migrate, tasks::failing_tasks,
};
use crate::placement::{PlacementReason, Priority, RunReasons};
use crate::queue::{LineShape, PlacementQueue, QueueArrival};

/// Maximum number of jobs and runs that one pass examines.
const ITEMS_EXAMINED_MAX: usize = 1_000;

/// Maximum number of missed starts that are counted for one outage. The clock may have jumped by years.
const MISSED_COUNTED_MAX: usize = 1_000;

/// Time between two looks at whether a run fits into the limits of its group.
const LIMIT_RECHECK_MILLIS: u64 = 5_000;

/// A job or a run that has to be examined.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum JobItem {
    Job(JobId),
    Run(RunId),
}

/// The jobs and runs to examine, each at a certain time.
#[derive(Clone, Debug, Default)]
pub struct RunQueue {
    /// The runs with roles that wait for another run of their job.
    followers: BTreeSet<RunId>,
    /// For each run, those that wait for its start or its end.
    awaiting: BTreeMap<RunId, BTreeSet<RunId>>,
    pub(in crate::control) inputs: crate::control::jobs::inputs::InputCaches,
    spent: SpentJobs,
    timers: BTreeSet<(Timestamp, JobItem)>,
    timer_of: BTreeMap<JobItem, Timestamp>,
    /// Runs that no agent could take when they were last tried, and why.
    waiting: RunReasons,
    /// Since when runs with roles lack places, as far as this leader knows.
    lacking_since: BTreeMap<RunId, Timestamp>,
    /// What the runs that this pass has examined would like of spare capacity.
    pub(in crate::control) wishes: BTreeMap<RunId, SpareWish>,
    /// Since when elastic runs have found room to grow at every look.
    pub(in crate::control) free_since: BTreeMap<RunId, Timestamp>,
    /// Number of jobs and runs that have to be examined before the queue is known to have all runs that wait.
    unexamined_count: usize,
}

impl RunQueue {
    /// Marks every job and run to be examined.
    pub(in crate::control) fn mark_all_dirty(&mut self, state: &State) {
        self.timers.clear();
        self.timer_of.clear();
        self.awaiting.clear();
        self.spent = SpentJobs::default();
        let jobs = state.jobs.keys().cloned().map(JobItem::Job);
        let runs = state.runs.keys().cloned().map(JobItem::Run);
        jobs.chain(runs).for_each(|item| self.examine(item));
        self.unexamined_count = self.timers.len();
        let waiting = std::mem::take(&mut self.waiting);
        self.waiting = waiting.into_iter().filter(|(run, _)| state.runs.contains_key(run)).collect();
        self.lacking_since.retain(|run, _| state.runs.contains_key(run));
        self.free_since.clear();
    }

    /// Whether all runs were examined since the election. Until then the first in the queue may be missing from it.
    pub(in crate::control) fn knows_all(&self) -> bool {
        self.unexamined_count == 0
    }

    /// Records that a run with roles lacks places.
    pub(in crate::control) fn lack_places(&mut self, run: &RunId, now: Timestamp) {
        self.lacking_since.entry(run.clone()).or_insert(now);
    }

    /// Returns since when a run with roles lacks places.
    pub(in crate::control) fn lacking_since(&self, run: &RunId) -> Option<Timestamp> {
        self.lacking_since.get(run).copied()
    }

    /// Records that a run does not wait any more.
    fn end_wait(&mut self, run: &RunId) {
        self.waiting.remove(run);
        self.lacking_since.remove(run);
        self.free_since.remove(run);
    }

    /// Records what a run would like of spare capacity now.
    fn set_wish(&mut self, run: &RunId, wish: Option<SpareWish>) {
        if let Some(wish) = wish {
            self.wishes.insert(run.clone(), wish);
        } else if self.waiting.get(run).is_some_and(|reason| reason.is_about_spare_capacity()) {
            self.end_wait(run);
        }
    }

    /// Records why a run waits for an agent.
    pub(in crate::control) fn wait(&mut self, run: &RunId, reason: Arc<PlacementReason>) {
        self.waiting.insert(run.clone(), reason);
    }

    /// Has a run examined again for which a command is proposed, in case that it is refused.
    pub(in crate::control) fn confirm(&mut self, run: &RunId, now: Timestamp) {
        self.examine_at(run, now.plus_millis(RECHECK_MILLIS));
    }

    /// Has a run examined at that time, and not before unless something changes.
    pub(in crate::control) fn examine_at(&mut self, run: &RunId, at: Timestamp) {
        self.set_timer(JobItem::Run(run.clone()), Some(at));
    }

    /// Returns why runs wait for an agent.
    pub fn waiting(&self) -> RunReasons {
        self.waiting.clone()
    }

    /// Marks the jobs and runs to be examined that an event concerns.
    pub(in crate::control) fn on_event(&mut self, event: &Event) {
        match event {
            Event::JobChanged { id } => self.examine(JobItem::Job(id.clone())),
            Event::RunChanged { run } => {
                self.wake_awaiting(&run.info.id);
                self.examine(JobItem::Run(run.info.id.clone()));
            }
            Event::RunEnded { run } => {
                self.wake_awaiting(&run.info.id);
                self.end_wait(&run.info.id);
                self.set_timer(JobItem::Run(run.info.id.clone()), None);
                // The next run of a job with roles waits for this end.
                let job = &run.info.id.job;
                self.examine(JobItem::Job(job.clone()));
                let next = self.waiting.range(RunId::lowest(job.clone())..).next().map(|(id, _)| id.clone());
                // Runs from before the job had roles may wait ahead of it.
                self.followers.remove(&run.info.id);
                let follower = self.followers.range(RunId::lowest(job.clone())..).next().cloned();
                let woken = next.into_iter().chain(follower).filter(|id| id.job == *job);
                woken.for_each(|id| self.examine(JobItem::Run(id)));
            }
            Event::TaskPlaced { task } => {
                if let Some(run) = task.id.run() {
                    self.end_wait(run);
                    self.wake_awaiting(run);
                    self.inputs.note(task);
                }
                self.examine_run_of(task);
            }
            Event::TaskHealth { task, .. } if task.failed_check().is_some() => self.examine_run_of(task),
            // An instance that starts to run needs nothing, and there may be thousands.
            Event::TaskChanged { task, .. }
                if task.identity.is_some() && !task.is_unreachable() && task.failed_check().is_none() => {}
            Event::TaskStartable { task }
            | Event::TaskKill { task, .. }
            | Event::TaskChanged { task, .. } => {
                self.examine_run_of(task);
            }
            Event::SchedulingChanged { agent } => {
                let runs = agent.tasks.iter().filter_map(|task| task.run());
                runs.for_each(|run| self.examine(JobItem::Run(run.clone())));
            }
            _ => {}
        }
    }

    /// Returns the time at which the next job or run has to be examined.
    pub fn next_due(&self) -> Option<Timestamp> {
        self.timers.first().map(|(at, _)| *at)
    }

    fn wake_awaiting(&mut self, awaited: &RunId) {
        self.awaiting.remove(awaited).into_iter().flatten().for_each(|run| self.examine(JobItem::Run(run)));
    }

    fn examine_run_of(&mut self, task: &Task) {
        task.id.run().into_iter().for_each(|run| self.examine(JobItem::Run(run.clone())));
    }

    fn examine(&mut self, item: JobItem) {
        self.set_timer(item, Some(Timestamp::default()));
    }

    fn set_timer(&mut self, item: JobItem, at: Option<Timestamp>) {
        if let Some(before) = self.timer_of.remove(&item) {
            self.timers.remove(&(before, item.clone()));
        }
        if let Some(at) = at {
            self.timers.insert((at, item.clone()));
            self.timer_of.insert(item, at);
        }
    }

    fn take_due(&mut self, now: Timestamp) -> Option<JobItem> {
        let is_due = self.timers.first().is_some_and(|(at, _)| *at <= now);
        self.unexamined_count = if is_due { self.unexamined_count.saturating_sub(1) } else { 0 };
        if !is_due {
            return None;
        }
        let (_, item) = self.timers.pop_first()?;
        self.timer_of.remove(&item);
        Some(item)
    }
}

/// What a job or a run needs now.
#[derive(Debug, Default)]
pub(in crate::control) struct RunActions {
    pub(in crate::control) command: Option<JobCommand>,
    /// What its tasks need.
    of_tasks: AppActions,
    /// Whether the run waits for an agent.
    pub(in crate::control) is_waiting: bool,
    /// Why the run waits although there may be agents.
    pub(in crate::control) wait: Option<Arc<PlacementReason>>,
    /// What it would like of spare capacity.
    pub(super) wish: Option<SpareWish>,
    /// Whether a limit of its group keeps the run from its start, and not the agents.
    is_over_limit: bool,
    /// Time at which it needs action even if nothing changes.
    pub(in crate::control) due: Option<Timestamp>,
}

impl RunActions {
    fn propose(command: JobCommand) -> Self {
        Self { command: Some(command), ..Self::default() }
    }
}

/// What the examination of a run depends on.
pub(in crate::control) struct RunExaminer<'a> {
    pub(in crate::control) state: &'a State,
    pub(in crate::control) term_began: Timestamp,
    pub(in crate::control) clock_jumps: ClockJumps,
    pub(in crate::control) now: Timestamp,
    pub(in crate::control) settings: &'a ControlSettings,
}

impl RunExaminer<'_> {
    /// Returns what a run needs now.
    pub(in crate::control) fn examine(&self, run: &Run) -> RunActions {
        examine_run(self.state, run, self.term_began, self.clock_jumps, self.now, self.settings)
    }
}

/// Examines the jobs and runs that are due, and adds the commands for them. Runs that need an agent join `waiting`.
pub(in crate::control) fn examine_due(
    examiner: &RunExaminer<'_>,
    queue: &mut RunQueue,
    waiting: &mut PlacementQueue,
    builder: &mut CommandBuilder,
) {
    let (state, now) = (examiner.state, examiner.now);
    for _ in 0..ITEMS_EXAMINED_MAX {
        if builder.has_max_kills() {
            break;
        }
        let Some(item) = queue.take_due(now) else { break };
        let actions = match &item {
            JobItem::Job(id) => {
                queue.spent.update(state, id);
                if let Some(oldest) = queue.spent.take_surplus(state) {
                    builder.jobs.push(JobCommand::Remove { job: oldest, stops_runs: false });
                }
                examine_job(state, id, now)
            }
            JobItem::Run(id) => match state.runs.get(id) {
                Some(run) => examiner.examine(run),
                None => RunActions::default(),
            },
        };
        let due = [actions.due, actions.of_tasks.due].into_iter().flatten().min();
        let taken = builder.add_app(actions.of_tasks, None);
        let is_proposed = actions.command.is_some() || taken.has_any || taken.is_partial;
        builder.jobs.extend(actions.command);
        if let JobItem::Run(id) = &item {
            let awaited = state.runs.get(id).into_iter().flat_map(|run| &run.info.awaits.runs);
            for (other, _) in awaited.filter(|(other, _)| state.runs.contains_key(other)) {
                queue.awaiting.entry(other.clone()).or_default().insert(id.clone());
            }
            match state.runs.get(id).filter(|_| actions.is_waiting) {
                Some(run) => join_queue(state, waiting, run),
                None => waiting.leave(&id.clone().into()),
            }
            queue.set_wish(id, actions.wish);
            match actions.wait.as_deref() {
                Some(PlacementReason::AfterRun(_)) => queue.followers.insert(id.clone()),
                _ => queue.followers.remove(id),
            };
            // The earlier run may have waited for this one, which had places until now.
            if let Some(PlacementReason::AfterRun(earlier)) = actions.wait.as_deref()
                && !state.gang_counts.contains_key(earlier)
                && !waiting.contains(&earlier.clone().into())
            {
                queue.examine_at(earlier, now.plus_millis(1));
            }
            actions.wait.into_iter().for_each(|reason| queue.wait(id, reason));
            if actions.is_over_limit {
                queue.end_wait(id);
            }
        }
        let confirm = is_proposed.then(|| now.plus_millis(RECHECK_MILLIS));
        queue.set_timer(item, due.into_iter().chain(confirm).min());
    }
}

/// Starts the latest run that the schedule has planned and that may still begin. Removes a temporary job.
fn examine_job(state: &State, id: &JobId, now: Timestamp) -> RunActions {
    let entry = state.job(id);
    if let Some(at) = entry.and_then(|entry| removal_time(state, entry)) {
        return match at <= now {
            true => RunActions::propose(JobCommand::Remove { job: id.clone(), stops_runs: false }),
            false => RunActions { due: Some(at), ..RunActions::default() },
        };
    }
    let planned = entry.and_then(|entry| Some((entry.planned_until, entry.job.active_schedule()?)));
    let Some((planned_until, schedule)) = planned.filter(|_| !state.is_rehearsal()) else {
        return RunActions::default();
    };
    let deadline_millis = u64::from(schedule.starting_deadline_seconds) * 1000;
    let earliest = Timestamp::from_millis(now.millis().saturating_sub(deadline_millis));
    let due = schedule.latest_run(planned_until.max(earliest), now);
    let missed_until = due.map_or(now, |at| Timestamp::from_millis(at.millis().saturating_sub(1)));
    if let Some(starts) = missed_starts(schedule, planned_until, missed_until) {
        return RunActions::propose(JobCommand::Miss { job: id.clone(), starts });
    }
    match due {
        Some(planned_for) => {
            RunActions::propose(JobCommand::Start { job: id.clone(), planned_for: Some(planned_for) })
        }
        None => RunActions { due: schedule.next_run(now.max(planned_until)), ..RunActions::default() },
    }
}

/// Returns the starts that a schedule has planned after `after` and up to `until`, if there are any.
fn missed_starts(schedule: &Schedule, after: Timestamp, until: Timestamp) -> Option<MissedStarts> {
    let next = |after: &Timestamp| schedule.next_run(*after).filter(|at| *at <= until);
    let first = next(&after)?;
    let count = std::iter::successors(Some(first), next).take(MISSED_COUNTED_MAX).count();
    Some(MissedStarts { first, last: schedule.latest_run(after, until)?, count: count as u32 })
}

/// Whether a run leaves a drained machine without waiting for the deadline. With a checkpoint it loses nothing by that: it gets its
/// notice, returns to the queue without using an attempt, and continues elsewhere. The indexes of an array end one by one anyway.
fn moves_at_once(run: &Run, view: &AppView<'_>) -> bool {
    let may_be_requeued = run.job.checkpoint.is_some()
        && run.info.array.is_none()
        && !run.job.is_elastic()
        && run.job.run.restart.requeue_interrupted != Some(false)
        && !run.is_ending();
    may_be_requeued && drained_task(view).is_some()
}

fn drained_task<'a>(view: &AppView<'a>) -> Option<&'a Arc<Task>> {
    view.unsettled
        .iter()
        .copied()
        .find(|task| task.is_migrating && task.goal == Goal::Running && view.can_end(task))
}

fn examine_run(
    state: &State,
    run: &Run,
    term_began: Timestamp,
    clock_jumps: ClockJumps,
    now: Timestamp,
    settings: &ControlSettings,
) -> RunActions {
    let stop = |reason| RunActions::propose(JobCommand::Stop { run: run.info.id.clone(), reason });
    if let Some((first, _)) = run.info.awaits.runs.first() {
        return match state.still_awaited(&run.info.awaits).as_ref() == Some(&run.info.awaits) {
            true => RunActions {
                wait: Some(PlacementReason::Awaits(Some(first.clone())).into()),
                ..RunActions::default()
            },
            false => RunActions::propose(JobCommand::ReviewAwaited { run: run.info.id.clone() }),
        };
    }
    let seconds_after =
        |at: Timestamp, seconds: u32| clock_jumps.on_current_clock(at).plus_seconds(seconds.into());
    let too_long = run.info.started_at.zip(run.job.run.max_run_seconds);
    let too_long = too_long.filter(|_| run.stop.is_none() && run.info.array.is_none());
    let too_long = too_long.map(|(at, seconds)| seconds_after(at, seconds));
    if too_long.is_some_and(|at| at <= now) {
        return stop(StopReason::TooLong);
    }
    let tasks: Vec<_> = state.tasks_of_run(&run.info.id).filter(|task| !task.waits_to_start).collect();
    if let Some(first) = tasks.first().copied() {
        let view = AppView::of_run(state, &first.app.id, tasks, now, settings);
        let view = AppView { term_began, clock_jumps, ..view };
        if moves_at_once(run, &view) {
            return RunActions::propose(JobCommand::Interrupt {
                run: run.info.id.clone(),
                indexes: None,
                requeues: true,
            });
        }
        let mut of_tasks = AppActions::default();
        failing_tasks::handle_unreachable(&view, &mut of_tasks);
        failing_tasks::replace_overdue(&view, &mut of_tasks);
        failing_tasks::replace_unhealthy(&view, &mut of_tasks);
        match drained_task(&view).filter(|_| run.job.is_elastic()) {
            // It restarts, and goes on without that place if it finds no other.
            Some(task) => of_tasks.restart.push((task.id.clone(), KillReason::Drained)),
            None => migrate::end_overdue(&view, &mut of_tasks),
        }
        let mut actions = RunActions { of_tasks, due: too_long, ..RunActions::default() };
        run.gang.iter().for_each(|gang| gangs::examine(state, run, gang, now, &mut actions));
        arrays::examine(state, run, clock_jumps, now, &mut actions);
        return actions;
    }
    let schedule = run.job.schedules.first().filter(|_| run.info.attempts_count == 0);
    let deadline = run.info.planned_for.zip(schedule);
    let deadline = deadline.map(|(at, schedule)| seconds_after(at, schedule.starting_deadline_seconds));
    if deadline.is_some_and(|at| at <= now) {
        return stop(StopReason::NotStarted);
    }
    if state.group_without_room(run).is_some() {
        let recheck = Some(now.plus_millis(LIMIT_RECHECK_MILLIS));
        let due = [deadline, recheck].into_iter().flatten().min();
        return RunActions { due, is_over_limit: true, ..RunActions::default() };
    }
    if let Some(gang) = &run.gang {
        let due = [too_long, deadline].into_iter().flatten().min();
        let mut actions = RunActions { due, ..RunActions::default() };
        gangs::examine(state, run, gang, now, &mut actions);
        return actions;
    }
    let retry_at = run.retry_at.filter(|at| *at > now);
    let due = [too_long, deadline, retry_at].into_iter().flatten().min();
    let mut actions = RunActions { is_waiting: retry_at.is_none(), due, ..RunActions::default() };
    arrays::examine(state, run, clock_jumps, now, &mut actions);
    actions
}

/// Returns the time after its start at which a run is told to stop at the latest, if it has a limit.
pub(in crate::control) fn limit_millis(run: &Run) -> Option<u64> {
    let of_roles = run.job.roles.iter().filter_map(|role| role.notice);
    let notice = of_roles.chain(run.job.run.notice).map(|notice| notice.seconds).max().unwrap_or(0);
    Some((u64::from(run.job.run.max_run_seconds?) + u64::from(notice)) * 1000)
}

/// Adds a run to the queue. One with roles gets a turn also if it is there already, since it may miss other instances now.
fn join_queue(state: &State, waiting: &mut PlacementQueue, run: &Run) {
    let (info, owner) = (&run.info, Owner::from(run.info.id.clone()));
    let mut arrival = QueueArrival {
        shape: LineShape::Own(owner.clone()),
        owner,
        rank: Priority::RUN,
        is_best_effort: run.job.run.best_effort,
        since: info.created_at,
        count: 1,
        needs: Resources::default(),
    };
    if run.gang.is_some() {
        arrival.count = state.missing_instances(run);
        if info.attempts_count > 0 {
            arrival.rank = Priority::DISPLACED_GANG;
        }
    } else if waiting.contains(&arrival.owner) {
        return;
    } else {
        let app = run.job.definition(&info.id);
        arrival.needs = app.resources_with_volumes();
        // After an attempt a run avoids agents of its own, and may not be allowed to evict.
        if info.attempts.is_empty() && info.array.is_none() {
            let Requirements { of_agent, runtime, amounts, ports, devices, .. } =
                state.requirements_of_run(&app);
            let kinds: Vec<_> = of_agent.iter().map(|requirement| &requirement.kind).collect();
            let limit = limit_millis(run).map(|millis| millis + app.kill_grace_millis());
            // Requirements have no order, but their description has.
            arrival.shape =
                LineShape::Alike(format!("{:?}", (amounts, limit, runtime, kinds, ports, devices)).into());
        }
    }
    waiting.join(state, arrival);
}
