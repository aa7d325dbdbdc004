//! Moves tasks away from agents that are drained. Their replacements start first, on other agents, and a task
//! is ended when a replacement runs and enough healthy tasks stay for `upgradeStrategy`. If the strategy allows
//! no task more than `instances`, tasks are ended first, as many as it allows and as fit on other agents
//! (`successors`). While a deployment replaces the tasks of the app, only `rolling_update` decides: it also replaces the tasks
//! that have to move. Beside canaries, tasks move as far as the strategies of both definitions allow.
//!
//! A task that finds no other agent stays, with the reason in the launch queue. Tasks with volumes stay, too. Tasks that are
//! left at the deadline are ended; their instances start on other agents as soon as these can take them.
//!
//! Of the tasks whose agents cannot end them now ([`AppView::can_end`]), only those end that have a replacement or are surplus.
//! Any other would leave DNS although it serves, and its instance could not start again.

use std::sync::Arc;

use base::ids::{AgentId, GroupId};
use base::time::Timestamp;
use spec::app::App;
use spec::job::Notice;
use state::{
    AppPhase, Condition, Goal, KillReason, Scheduling, Task, healthy_tasks_left_by_strategy, max_capacity,
    task_id_range,
};

use crate::control::actions::AppActions;
use crate::control::apps::app_view::AppView;
use crate::control::{RECHECK_MILLIS, tasks::kill_selection};

/// Replaces the tasks of an app that have to move, and keeps its number of tasks.
pub(in crate::control) fn migrate_tasks(view: &AppView<'_>, app: &App, actions: &mut AppActions) {
    let counts = MigrationCounts::of(view, app);
    let surplus = counts.staying.saturating_sub(counts.wanted);
    kill_selection::end_surplus(view, app, stays_on_agent, &[], surplus, actions);
    let missing = u32::try_from(counts.wanted.saturating_sub(counts.staying)).unwrap_or(u32::MAX);
    actions.to_place = missing.min(view.max_placements());
    end_migrating(view, app, actions);
}

/// Ends tasks that have to move, as many as the strategy of this definition allows now.
pub(in crate::control) fn end_migrating(view: &AppView<'_>, app: &App, actions: &mut AppActions) {
    let counts = MigrationCounts::of(view, app);
    if counts.staying_silent + counts.held > 0 {
        // No event says that their agents answer again.
        actions.set_due(view.now.plus_millis(RECHECK_MILLIS));
    }
    let mut migrating: Vec<_> = migrating(view).collect();
    migrating.sort_by_cached_key(|task| kill_selection::replacement_order(view, app, task));
    let (free, held): (Vec<_>, Vec<_>) =
        migrating.into_iter().partition(|task| counts.can_exceed || view.can_end(task));
    let ended = free.into_iter().take(counts.kills()).chain(held.into_iter().take(counts.surplus_held()));
    actions.decommission.extend(ended.map(|task| (task.id.clone(), KillReason::Drained)));
}

/// Returns the tasks that have to move and are not ending yet.
fn migrating<'v>(view: &'v AppView<'_>) -> impl Iterator<Item = &'v Task> {
    let is_moving = |task: &&Task| task.must_migrate() && kill_selection::remains(task);
    view.unsettled.iter().map(|task| &***task).filter(is_moving)
}

/// Whether the task fills an instance and stays where it is.
pub(in crate::control) fn stays_on_agent(task: &Task) -> bool {
    !task.must_migrate() && task.fills_instance()
}

/// The numbers from which kills are computed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct MigrationCounts {
    /// The wanted number of tasks.
    wanted: usize,
    /// Fewest healthy tasks that `upgradeStrategy` allows.
    healthy_min: usize,
    /// Whether `upgradeStrategy` allows more than `wanted` tasks, so that a replacement can start first.
    can_exceed: bool,
    /// Tasks that have to move, without those that are held.
    migrating: usize,
    /// Those of them that are healthy.
    migrating_healthy: usize,
    /// Tasks that would have to end before their replacements start, while their agents cannot end them.
    held: usize,
    /// Those of them that are available, and whose agents answer.
    held_available: usize,
    /// Tasks that stay where they are.
    staying: usize,
    /// Those of them that run.
    staying_running: usize,
    /// Those of them that are available.
    staying_available: usize,
    /// Those of them that may be gone with their machines, since their agents do not answer. Only counted if tasks that have to
    /// move end before their replacements start.
    staying_silent: usize,
}

impl MigrationCounts {
    fn of(view: &AppView<'_>, app: &App) -> Self {
        let settled = view.settled.count;
        let staying = || view.unsettled.iter().filter(|task| stays_on_agent(task));
        let can_exceed = max_capacity(app) > app.instances;
        let (free, held): (Vec<_>, Vec<_>) =
            migrating(view).partition(|task| can_exceed || view.can_end(task));
        let ends_first = !can_exceed && free.len() + held.len() > 0;
        Self {
            wanted: app.instances as usize,
            healthy_min: healthy_tasks_left_by_strategy(app) as usize,
            can_exceed,
            migrating: free.len(),
            migrating_healthy: free.iter().filter(|task| task.is_healthy()).count(),
            held: held.len(),
            held_available: held.iter().filter(|task| task.is_available() && !view.is_silent(task)).count(),
            staying: settled + staying().count(),
            staying_running: settled + staying().filter(|task| task.condition == Condition::Running).count(),
            staying_available: settled + staying().filter(|task| task.is_available()).count(),
            staying_silent: if ends_first { count_silent(view) } else { 0 },
        }
    }

    /// Returns how many of the tasks that have to move may be ended now.
    fn kills(&self) -> usize {
        let staying = self.staying_available - self.staying_silent + self.held_available;
        let healthy = staying + self.migrating_healthy;
        let unhealthy = self.migrating - self.migrating_healthy;
        let by_health = healthy.saturating_sub(self.healthy_min) + unhealthy;
        let replaced = (self.staying_running + self.migrating).saturating_sub(self.wanted);
        if self.can_exceed { replaced.min(by_health) } else { by_health }
    }

    /// Returns how many of the tasks that are held the app does not want any more, since it was scaled down.
    fn surplus_held(&self) -> usize {
        (self.staying_available - self.staying_silent + self.held).saturating_sub(self.wanted)
    }
}

/// Returns the number of available tasks that stay on agents which do not answer.
fn count_silent(view: &AppView<'_>) -> usize {
    let silent = view.conditions.iter().filter(|(_, condition)| condition.is_silent_or_disconnected());
    let agents = silent.filter_map(|(agent, _)| view.state.agents.get(agent));
    let tasks = agents.flat_map(|agent| agent.tasks.range(task_id_range(view.id.clone())));
    let tasks = tasks.filter_map(|id| view.state.tasks.get(id));
    tasks.filter(|task| stays_on_agent(task) && task.is_available()).count()
}

/// Ends the tasks that are left on a drained agent after its deadline, and sets the time of the next deadline. A task that gets
/// a notice is ended earlier by the length of the notice.
pub(in crate::control) fn end_overdue(view: &AppView<'_>, actions: &mut AppActions) {
    for task in view.unsettled.iter().filter(|task| task.is_migrating && task.goal == Goal::Running) {
        let notice_millis = view.state.notice_of(task).map_or(0, Notice::millis);
        let begin =
            |deadline: Timestamp| Timestamp::from_millis(deadline.millis().saturating_sub(notice_millis));
        match deadline(view, task).map(begin) {
            Some(deadline) if deadline <= view.now && !view.can_end(task) => {
                actions.set_due(view.now.plus_millis(RECHECK_MILLIS));
            }
            Some(deadline) if deadline <= view.now => {
                actions.restart.push((task.id.clone(), KillReason::Drained));
            }
            Some(deadline) => actions.set_due(deadline),
            None => {}
        }
    }
}

/// Returns the deadline of the task's agent on the current clock, if the agent is drained and has one.
pub(in crate::control) fn deadline(view: &AppView<'_>, task: &Task) -> Option<Timestamp> {
    let agent = view.state.agents.get(&task.agent)?;
    let Scheduling::Draining { deadline } = agent.scheduling else { return None };
    let timeout = deadline?.millis_since(agent.scheduling_since);
    Some(view.on_current_clock(agent.scheduling_since).plus_millis(timeout))
}

/// Restarts the tasks of an app with `sharesMachine` that its peers have left behind, as after a failover. It waits until one of
/// them runs there, so that a machine which takes no task costs no working one.
pub(in crate::control) fn follow_peers(view: &AppView<'_>, actions: &mut AppActions) {
    const PEERS_CHECK_MILLIS: u64 = 5_000;
    let Some(app) = view.app.filter(|app| app.shares_machine) else { return };
    actions.set_due(view.now.plus_millis(PEERS_CHECK_MILLIS));
    let is_open = |agent: &&AgentId| view.state.agents.get(*agent).is_some_and(|agent| !agent.is_cordoned());
    let Some(home) = view.state.shared_machine(app).filter(is_open) else { return };
    let group = GroupId::of_app(&app.id);
    let is_peer = |task: &Arc<Task>| {
        task.is_serving()
            && !view.is_silent(task)
            && view
                .state
                .app_of(&task.id)
                .is_some_and(|it| it.app.shares_machine && GroupId::of_app(&it.app.id) == group)
    };
    let apart = Vec::from_iter(view.all_tasks().into_iter().filter(|task| {
        task.agent != *home
            && task.goal == Goal::Running
            && task.can_move()
            && !task.is_migrating
            && view.can_end(task)
    }));
    if !apart.is_empty()
        && matches!(view.phase, AppPhase::Maintained)
        && view.state.tasks_on(home).any(is_peer)
    {
        actions.restart.extend(apart.into_iter().map(|task| (task.id.clone(), KillReason::Requested)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An app of four tasks, all healthy, of which one has to move.
    const FOUR: MigrationCounts = MigrationCounts {
        wanted: 4,
        healthy_min: 4,
        can_exceed: true,
        migrating: 1,
        migrating_healthy: 1,
        held: 0,
        held_available: 0,
        staying: 3,
        staying_running: 3,
        staying_available: 3,
        staying_silent: 0,
    };

    #[test]
    fn a_task_is_ended_when_its_replacement_is_healthy() {
        let replaced = |running, available| MigrationCounts {
            staying: 4,
            staying_running: running,
            staying_available: available,
            ..FOUR
        };
        assert_eq!(FOUR.kills(), 0);
        assert_eq!(replaced(3, 3).kills(), 0, "it is staged");
        assert_eq!(replaced(4, 3).kills(), 0, "it runs and is not healthy yet");
        assert_eq!(replaced(4, 4).kills(), 1);
        let half = MigrationCounts { healthy_min: 2, ..replaced(4, 3) };
        assert_eq!(half.kills(), 1, "the strategy needs only two healthy tasks");
    }

    #[test]
    fn tasks_are_ended_first_if_no_replacement_may_start_beside_them() {
        let tight = MigrationCounts { can_exceed: false, healthy_min: 2, ..FOUR };
        assert_eq!(tight.kills(), 2, "of which there is one");
        let silent = MigrationCounts { staying_silent: 2, ..tight };
        assert_eq!(silent.kills(), 0, "two others may be gone with their machines");
        let single =
            MigrationCounts { wanted: 1, migrating: 1, migrating_healthy: 1, ..MigrationCounts::default() };
        assert_eq!(single.kills(), 1, "0/0: one task may stop before the next one starts");
        let unhealthy = MigrationCounts { migrating_healthy: 0, ..FOUR };
        assert_eq!(
            MigrationCounts { staying_running: 4, ..unhealthy }.kills(),
            1,
            "it does not count anyway"
        );
    }
}
