//! Carries out `RestartApplication`: replaces outdated tasks, and those of drained agents, within the bounds
//! of `upgradeStrategy` (marathon.md section 5.2).
//!
//! Marathon computes how many tasks to kill once, when the action begins, and then kills one more for each
//! new task that is healthy and ready. Here the numbers of kills and of starts follow from the current tasks, so that a new
//! leader continues where the last one stopped: old tasks are ended as long as enough healthy ones stay, new ones are started
//! as long as there are not too many. There are two differences in cases in which Marathon would wait for ever:
//! - the extra task for the strategy "all healthy, none over capacity" is also allowed while an old task is
//!   unhealthy;
//! - an unhealthy old task is ended if it is the only obstacle, or has the resources, the port by number or the address that
//!   new ones need.
//!
//! If the app is to have fewer tasks than before, Marathon first ends the surplus. Here the surplus stays while the first new
//! tasks are watched, as far as the free resources allow ([`State::kept_instances`](state::State::kept_instances)). Each
//! new one that has served for long enough then ends two old ones, until there are as many tasks as wanted. So old tasks are
//! left if the release fails.

use std::collections::HashSet;
use std::sync::Arc;

use base::ids::TaskId;
use mutants::Mutant;
use spec::app::{App, DeclaredPort, HostPort};
use state::{AppEntry, Condition, Deployment, Goal, KillReason, Task};

use super::app_view::AppView;
use super::releases;
use crate::control::actions::AppActions;
use crate::control::tasks::kill_selection::{self, remains};

/// Decides the next actions of a rolling replacement. New tasks that are still watched do not count as ready.
pub(in crate::control) fn replace_tasks(
    view: &AppView<'_>,
    app: &Arc<App>,
    deployment: &Deployment,
    actions: &mut AppActions,
) {
    if releases::has_earlier_delay(view, deployment) {
        actions.reset_delay = Some(app.id.clone());
        return;
    }
    actions.command = releases::closed_port(view, app, actions);
    if actions.command.is_some() {
        return;
    }
    if deployment.has_canaries(view.id) {
        return releases::run_canaries(view, app, actions);
    }
    actions.command = releases::late_failure(view, app, deployment);
    if actions.command.is_some() {
        return;
    }
    let count = RolloutCounts::of(app, view);
    end_old_tasks(app, view, &deployment.kill, count.kills(), actions);
    let is_new = |task: &Task| task.is_current(app);
    let surplus = count.new.saturating_sub(count.wanted);
    kill_selection::end_surplus(view, app, is_new, &deployment.kill, surplus, actions);
    actions.to_place = u32::try_from(count.starts()).unwrap_or(u32::MAX).min(view.max_placements());
    let is_gone = |task: &&Arc<Task>| task.goal == Goal::Decommissioned && !task.is_active();
    let are_old_gone = view.settled.outdated == 0 && old_tasks(&view.unsettled, app).all(is_gone);
    let is_over = are_old_gone && count.new_ready == count.wanted && count.new == count.wanted;
    actions.is_done = app.instances == 0 || is_over && !view.awaits_exits(deployment);
}

/// Ends `count` of the old tasks that remain, those named first and the others in
/// [`kill_selection::replacement_order`], and all old tasks that are inactive and replaced already.
fn end_old_tasks(app: &App, view: &AppView<'_>, named: &[TaskId], count: usize, actions: &mut AppActions) {
    if count > 0 {
        let (all, named) = (view.all_tasks(), named.iter().collect::<HashSet<_>>());
        let mut remaining: Vec<_> = old_tasks(&all, app).filter(|task| remains(task)).collect();
        remaining.sort_by_cached_key(|task| {
            (!named.contains(&task.id), kill_selection::replacement_order(view, app, task))
        });
        let chosen = remaining.into_iter().take(count);
        actions.decommission.extend(chosen.map(|task| (task.id.clone(), KillReason::Outdated)));
    }
    let is_inactive = |task: &&&Arc<Task>| {
        task.goal != Goal::Decommissioned && task.condition == Condition::UnreachableInactive
    };
    let inactive = old_tasks(&view.unsettled, app).filter(is_inactive);
    actions.decommission.extend(inactive.map(|task| (task.id.clone(), KillReason::Outdated)));
}

/// Returns the tasks that new ones replace: outdated ones, and those of drained agents.
fn old_tasks<'t, 'a>(tasks: &'t [&'a Arc<Task>], app: &App) -> impl Iterator<Item = &'t &'a Arc<Task>> {
    tasks.iter().filter(move |task| task.needs_replacement(app))
}

/// Whether an old task that does not serve has a port that the app asks for by number, or the address on which the last new one
/// could not listen. A new task may find no other agent, and the end of this one leaves as many healthy tasks as before.
fn blocks_port(app: &App, view: &AppView<'_>, task: &Task) -> bool {
    let is_taken = |port: DeclaredPort<'_>| match port.host {
        HostPort::Fixed(port) => task.host_ports.contains(&port),
        _ => false,
    };
    let has_address = |entry: &Arc<AppEntry>| {
        let last = entry.failures.last();
        last.is_some_and(|last| last.is_address_held_by(task) && entry.is_of_current_config(last))
    };
    !task.is_healthy()
        && !task.is_unreachable()
        && (app.ports().into_iter().any(is_taken) || view.entry.is_some_and(has_address))
}

/// The numbers from which kills and starts are computed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct RolloutCounts {
    /// N: the wanted number of tasks. Instances that have finished want none.
    wanted: usize,
    /// Fewest healthy tasks: ceil(N * minimumHealthCapacity).
    healthy_min: usize,
    /// Maximum number of tasks in all: floor(N * (1 + maximumOverCapacity)).
    total_max: usize,
    /// All active tasks, including those that are ending.
    total: usize,
    /// Old tasks that remain.
    old: usize,
    /// Old tasks that remain and are healthy.
    old_healthy: usize,
    /// New tasks, whether they are running yet or not.
    new: usize,
    /// New tasks that are healthy and ready.
    new_ready: usize,
    /// Whether unhealthy old tasks have the resources that new ones lack, or their port or address.
    is_place_taken: bool,
    /// How many tasks stay until a new one has served for long enough, if these are more than N.
    kept: usize,
    /// Whether new tasks find free resources only where old ones end.
    lacks_resources: bool,
}

impl RolloutCounts {
    /// Counts the tasks of an app. Settled ones are active, healthy and ready, and none of them is ending.
    fn of(app: &App, view: &AppView<'_>) -> Self {
        let (wanted, unfinished) = (f64::from(app.instances), view.unfinished_instances(app));
        let (strategy, settled) = (app.upgrade_strategy, view.settled);
        let old = || old_tasks(&view.unsettled, app).filter(|task| remains(task));
        let new = || view.unsettled.iter().filter(|task| task.is_current(app));
        let new_settled = view.settled_current();
        let lacks_resources = view.lacks_resources(app);
        let unhealthy = old().filter(|task| !task.is_healthy()).map(|task| &***task);
        // A finished instance gets no new task, so an old one that stayed for it would stay for ever.
        let kept =
            |entry: &Arc<AppEntry>| view.state.kept_instances(entry).saturating_sub(entry.finished().total());
        Self {
            wanted: unfinished as usize,
            healthy_min: if mutants::is_enabled(Mutant::IgnoreMinimum) {
                0
            } else {
                view.state.healthy_tasks_left_by_rollout(app).min(unfinished) as usize
            },
            total_max: (wanted * (1.0 + strategy.maximum_over_capacity)).floor() as usize,
            total: settled.count + view.unsettled.iter().filter(|task| task.is_active()).count(),
            old: settled.outdated + old().count(),
            old_healthy: settled.outdated + old().filter(|task| task.is_healthy()).count(),
            new: new_settled + new().count(),
            new_ready: new_settled + new().filter(|task| task.is_available()).count(),
            is_place_taken: old().any(|task| blocks_port(app, view, task))
                || lacks_resources && view.state.hold_room_for(unhealthy, app),
            kept: view.entry.map_or(0, kept) as usize,
            lacks_resources,
        }
    }

    /// Returns how many old tasks may be ended now: as many as `healthy_min` allows, and in any case so many that N old and
    /// ready new tasks are left. While more than N stay for now ([`Self::kept_now`]), only the tasks beyond that number end, or
    /// one to free its resources.
    fn kills(&self) -> usize {
        let by_health = (self.old_healthy + self.new_ready).saturating_sub(self.healthy_min);
        let beyond = |count| (self.old + self.new_ready).saturating_sub(count);
        let mut kills = by_health.max(beyond(self.wanted));
        if let Some(kept) = self.kept_now() {
            kills = kills.min(beyond(kept).max(usize::from(self.lacks_resources && self.is_idle())));
        }
        kills.max(usize::from(self.is_stuck())).min(self.old)
    }

    /// Returns how many tasks stay for now, if these are more than N: each new one that is ready ends one of the surplus,
    /// besides the one that it replaces.
    fn kept_now(&self) -> Option<usize> {
        Some(self.kept.saturating_sub(self.new_ready)).filter(|kept| *kept > self.wanted)
    }

    /// Returns how many new tasks may be started now.
    fn starts(&self) -> usize {
        let allowed = self.total_allowed().saturating_sub(self.total);
        self.wanted.saturating_sub(self.new).min(allowed)
    }

    /// Returns the most tasks that are allowed now. If all tasks must stay healthy and none may be over
    /// capacity, no task could ever be replaced; so one more is allowed once the maximum is reached. One more is also allowed
    /// beside a surplus that stays.
    fn total_allowed(&self) -> usize {
        let is_tight = self.healthy_min == self.total_max && self.total >= self.total_max;
        let beside_surplus = self.kept_now().map_or(0, |kept| kept + 1);
        beside_surplus.max(self.total_max + usize::from(is_tight))
    }

    /// Whether no task starts, is watched or ends.
    fn is_idle(&self) -> bool {
        self.new == self.new_ready && self.total == self.old + self.new
    }

    /// Whether nothing is in progress, new tasks are missing, and unhealthy old ones prevent their start.
    fn is_stuck(&self) -> bool {
        let is_blocked = self.starts() == 0 || self.is_place_taken;
        self.is_idle() && self.new < self.wanted && is_blocked && self.old_healthy < self.old
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the bounds that a strategy sets, before any task is counted.
    fn bounds(wanted: usize, healthy: f64, over: f64) -> RolloutCounts {
        RolloutCounts {
            wanted,
            healthy_min: (wanted as f64 * healthy).ceil() as usize,
            total_max: (wanted as f64 * (1.0 + over)).floor() as usize,
            ..RolloutCounts::default()
        }
    }

    /// Simulates a replacement in which every task that starts is ready one round later and every task that
    /// is killed has ended one round later. Returns the kills and starts of each round, until no old task is
    /// left.
    fn rounds(mut count: RolloutCounts, old: usize, unhealthy: usize) -> Vec<(usize, usize)> {
        (count.old, count.old_healthy, count.total) = (old, old - unhealthy, old);
        let mut rounds = Vec::new();
        while count.old > 0 || count.new_ready < count.wanted {
            let (kills, starts) = (count.kills(), count.starts());
            rounds.push((kills, starts));
            assert!(rounds.len() < 100, "it does not end: {count:?}");
            let killed_unhealthy = kills.min(count.old - count.old_healthy);
            count.old -= kills;
            count.old_healthy -= kills - killed_unhealthy;
            count.new_ready = count.new;
            count.new += starts;
            count.total = count.old + count.new;
        }
        rounds
    }

    /// Checks the worked examples of marathon.md section 5.2, N = 4.
    #[test]
    fn rollouts_follow_the_worked_examples_of_marathon() {
        let one_by_one =
            [(0, 1), (0, 0), (1, 0), (0, 1), (0, 0), (1, 0), (0, 1), (0, 0), (1, 0), (0, 1), (0, 0), (1, 0)];
        // 1.0/1.0: four new tasks start beside the four old ones, then each ready new one ends an old one.
        assert_eq!(rounds(bounds(4, 1.0, 1.0), 4, 0), [(0, 4), (0, 0), (4, 0)]);
        // 0.5/0.0: two are ended, two are started, and the same again.
        assert_eq!(rounds(bounds(4, 0.5, 0.0), 4, 0), [(2, 0), (0, 2), (0, 0), (2, 0), (0, 2), (0, 0)]);
        // 0/0: all are ended, then all are started.
        assert_eq!(rounds(bounds(4, 0.0, 0.0), 4, 0), [(4, 0), (0, 4), (0, 0)]);
        // 1.0/0: five tasks at most, replaced one by one.
        assert_eq!(rounds(bounds(4, 1.0, 0.0), 4, 0), one_by_one);
    }

    #[test]
    fn a_surplus_ends_as_new_tasks_have_served_or_to_free_resources() {
        // Four old tasks, of which two are to be replaced. The last two end when there are two new ones.
        let four = RolloutCounts { kept: 4, ..bounds(2, 1.0, 1.0) };
        assert_eq!(rounds(four, 4, 0), [(0, 1), (0, 0), (2, 0), (0, 1), (0, 0), (2, 0)]);
        let kills_if_scarce = |old, new| {
            let total = old + new;
            RolloutCounts { old, old_healthy: old, new, total, lacks_resources: true, ..four }.kills()
        };
        assert_eq!((kills_if_scarce(4, 0), kills_if_scarce(3, 0), kills_if_scarce(2, 0)), (1, 1, 0));
        assert_eq!(kills_if_scarce(3, 1), 0, "a new one is watched");
    }

    #[test]
    fn the_first_step_of_a_rollout_follows_marathons_formula() {
        let look = |count: RolloutCounts, old, old_healthy| {
            let count = RolloutCounts { old, old_healthy, total: old, ..count };
            (count.kills(), count.starts())
        };
        // killNow = max(0, c - minHealthy); starts = min(N, maxCapacity - old active).
        assert_eq!(look(bounds(10, 0.8, 0.1), 10, 10), (2, 1));
        assert_eq!(look(bounds(10, 0.8, 0.1), 10, 7), (0, 1));
        assert_eq!(look(bounds(10, 0.5, 0.5), 10, 10), (5, 5));
        // If N is lower than the number of tasks, the difference is ended at once.
        assert_eq!(look(bounds(2, 1.0, 1.0), 5, 5), (3, 0));
        assert_eq!(look(bounds(2, 1.0, 1.0), 5, 0), (3, 0));
        // If N is higher, the missing ones are started.
        assert_eq!(look(bounds(4, 1.0, 0.0), 2, 2), (0, 2));
        assert_eq!(look(bounds(0, 1.0, 1.0), 3, 3), (3, 0));
    }

    /// With any strategy and any number of unhealthy tasks a replacement ends, within the bounds.
    #[test]
    fn every_replacement_ends() {
        for wanted in 1..7 {
            for (healthy, over) in [(1.0, 1.0), (1.0, 0.0), (0.5, 0.0), (0.75, 0.0), (0.0, 0.0), (0.9, 0.2)] {
                for (old, kept) in (0..9).flat_map(|old| (0..=2 * wanted).map(move |kept| (old, kept))) {
                    for unhealthy in 0..=old {
                        let count = RolloutCounts { kept, ..bounds(wanted, healthy, over) };
                        let starts: usize = rounds(count, old, unhealthy).iter().map(|r| r.1).sum();
                        assert_eq!(starts, wanted, "{wanted} {healthy} {over} {old} {kept} {unhealthy}");
                    }
                }
            }
        }
    }
}
