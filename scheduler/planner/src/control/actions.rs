//! Collects what one pass of the control loop decides: the actions for each app, and the commands for all of
//! them. The number of kills and placements in a pass is bounded, and large placements are split into several
//! commands that each fit into a log entry. Pure.

use std::collections::BTreeSet;

use base::ids::{AppId, DeploymentId, TaskId};
use base::random::splitmix64;
use base::time::Timestamp;
use spec::app::{App, Operator, pattern};
use state::{Command, JobCommand, KillReason, Placement, State};

use crate::placement::TaskDemand;

/// Maximum number of kills in one pass. It keeps a log entry well under a megabyte; the next pass follows at
/// once.
pub(super) const KILLS_PER_RECONCILE: usize = 1_000;
/// Maximum number of tasks of removed apps that one pass ends besides. The tasks of one app are on different agents, so only with
/// those of many apps does an agent get several kills in one message, and report several ends in one.
const REMOVALS_PER_RECONCILE: usize = 16_000;
/// Maximum number of placements in one pass. Large enough for several apps, so that an agent gets several
/// tasks in one message. [`split_command`] keeps commands small enough for a log entry.
pub(super) const PLACEMENTS_PER_RECONCILE: u32 = 4_000;
/// Maximum number of apps in one call of placement: for an app that fits nowhere every agent is checked.
pub const DEMANDS_MAX: usize = 128;
/// Maximum compiled size of the patterns of these apps in bytes, those of one costly app aside. Masters that
/// have not seen them yet compile them while they apply the placements, which takes about 10 ms at this size.
const PATTERNS_BYTES_MAX: usize = 512 * 1024;
/// An app whose patterns are larger is costly: there is at most one in a pass, and others do not wait for it.
const COSTLY_PATTERNS_BYTES_MIN: usize = 128 * 1024;

/// The actions that one app needs.
#[derive(Debug, Default, PartialEq)]
pub struct AppActions {
    /// Tasks to end and to start again.
    pub(super) restart: Vec<(TaskId, KillReason)>,
    /// Tasks to end for good.
    pub decommission: Vec<(TaskId, KillReason)>,
    /// Tasks to end for good after the kill delay.
    pub delay_kill: Vec<TaskId>,
    /// Tasks that have been unreachable for long enough to be replaced.
    pub(super) inactive: Vec<TaskId>,
    /// Tasks that have been unreachable for long enough to be forgotten.
    pub(super) expunge: Vec<TaskId>,
    /// Watched tasks that have served for long enough to count.
    pub(super) end_watch: Vec<TaskId>,
    /// The app whose canaries are promoted.
    pub(super) promote: Option<AppId>,
    /// The stopped deployment to revert.
    pub(super) revert: Option<DeploymentId>,
    /// Old tasks that stay until their successors can start.
    pub(super) held: BTreeSet<TaskId>,
    /// These successors, if agents have to be chosen for them.
    pub(super) successors: Option<TaskDemand>,
    /// The command that starts a scheduled run, or stops the app's deployment because the image cannot be pulled or a task has
    /// failed after its watch.
    pub(super) command: Option<Command>,
    /// The app whose launch delay ends, because its deployment has begun later.
    pub(super) reset_delay: Option<AppId>,
    /// Number of tasks to place.
    pub(super) to_place: u32,
    /// Whether the running action of the app's deployment is complete.
    pub is_done: bool,
    /// Time at which the app needs action even if nothing changes.
    pub due: Option<Timestamp>,
}

impl AppActions {
    /// Sets `due`, unless it is earlier already.
    pub(super) fn set_due(&mut self, at: Timestamp) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }
}

/// How much of an app's [`AppActions`] the pass has accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AcceptedActions {
    /// Whether any action was accepted.
    pub(super) has_any: bool,
    /// Whether an action has to wait for the next pass, because a limit was reached.
    pub(super) is_partial: bool,
    /// Whether the placement has to wait for a pass without another costly app.
    pub(super) is_deferred: bool,
}

/// The patterns that masters have to compile for the placements of one pass.
#[derive(Debug, Default)]
pub(super) struct PatternBudget {
    texts: BTreeSet<String>,
    /// Estimated size of the patterns, without those of the costly app.
    bytes: usize,
    has_costly_app: bool,
}

impl PatternBudget {
    /// Whether the pass has as many patterns as it may have.
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= PATTERNS_BYTES_MAX
    }

    /// Adds the patterns of an app. Returns false if the app is costly and has to wait for another pass.
    pub(super) fn try_add(&mut self, app: &App) -> bool {
        let new: BTreeSet<&str> =
            pattern::patterns_of(app).filter(|text| !self.texts.contains(*text)).collect();
        let bytes = new.iter().map(|text| pattern::estimated_bytes(text)).fold(0, usize::saturating_add);
        if bytes < COSTLY_PATTERNS_BYTES_MIN {
            self.bytes += bytes;
        } else if std::mem::replace(&mut self.has_costly_app, true) {
            return false;
        }
        self.texts.extend(new.into_iter().map(str::to_owned));
        true
    }
}

/// Tasks to end, by reason. A list is enough, since there are few reasons.
type TasksByReason = Vec<(KillReason, Vec<TaskId>)>;

fn add_by_reason(tasks: &mut TasksByReason, reason: KillReason, task: TaskId) {
    match tasks.iter_mut().find(|(other, _)| *other == reason) {
        Some((_, same)) => same.push(task),
        None => tasks.push((reason, vec![task])),
    }
}

/// Collects the actions of all apps in one pass, and turns them into commands.
#[derive(Debug, Default)]
pub(super) struct CommandBuilder {
    restart: TasksByReason,
    decommission: TasksByReason,
    delay_kill: Vec<TaskId>,
    inactive: Vec<TaskId>,
    expunge: Vec<TaskId>,
    end_watch: Vec<TaskId>,
    promote: Vec<AppId>,
    revert: Vec<DeploymentId>,
    others: Vec<Command>,
    reset_delay: Vec<AppId>,
    kills_count: usize,
    removals_count: usize,
    /// Changes of jobs and runs.
    pub(super) jobs: Vec<JobCommand>,
    /// The commands that evict tasks.
    pub(super) evictions: Vec<Command>,
    steps: Vec<(DeploymentId, usize)>,
    demands: Vec<TaskDemand>,
    /// The patterns of the apps in `demands`.
    patterns: PatternBudget,
    places_count: u32,
}

impl CommandBuilder {
    /// Whether a limit is reached, so that no further app can be added.
    pub(super) fn is_full(&self) -> bool {
        self.has_max_kills()
            || self.removals_count >= REMOVALS_PER_RECONCILE
            || self.places_count >= PLACEMENTS_PER_RECONCILE
            || self.demands.len() >= DEMANDS_MAX
            || self.patterns.is_full()
    }

    /// Whether no further task can be ended.
    pub(super) fn has_max_kills(&self) -> bool {
        self.kills_count >= KILLS_PER_RECONCILE
    }

    /// Whether the pass has a costly app, so that no further one can be added.
    pub(super) fn has_costly_app(&self) -> bool {
        self.patterns.has_costly_app
    }

    /// Adds the actions of one app, as far as the limits allow.
    pub(super) fn add_app(&mut self, actions: AppActions, demand: Option<TaskDemand>) -> AcceptedActions {
        let before = (self.kills_count, self.removals_count, self.places_count);
        let (mut is_partial, mut is_deferred) = (false, false);
        for (task, reason) in actions.restart {
            is_partial |= !self.push_bounded(|builder| add_by_reason(&mut builder.restart, reason, task));
        }
        for (task, reason) in actions.decommission {
            if reason == KillReason::Removed && self.removals_count < REMOVALS_PER_RECONCILE {
                self.removals_count += 1;
                add_by_reason(&mut self.decommission, reason, task);
                continue;
            }
            is_partial |=
                !self.push_bounded(|builder| add_by_reason(&mut builder.decommission, reason, task));
        }
        for task in actions.delay_kill {
            is_partial |= !self.push_bounded(|builder| builder.delay_kill.push(task));
        }
        for task in actions.inactive {
            is_partial |= !self.push_bounded(|builder| builder.inactive.push(task));
        }
        for task in actions.expunge {
            is_partial |= !self.push_bounded(|builder| builder.expunge.push(task));
        }
        for task in actions.end_watch {
            is_partial |= !self.push_bounded(|builder| builder.end_watch.push(task));
        }
        if let Some(app) = actions.promote {
            is_partial |= !self.push_bounded(|builder| builder.promote.push(app));
        }
        if let Some(deployment) = actions.revert {
            is_partial |= !self.push_bounded(|builder| builder.revert.push(deployment));
        }
        if let Some(command) = actions.command {
            is_partial |= !self.push_bounded(|builder| builder.others.push(command));
        }
        if let Some(app) = actions.reset_delay {
            is_partial |= !self.push_bounded(|builder| builder.reset_delay.push(app));
        }
        if let Some(demand) = demand {
            is_deferred = !self.patterns.try_add(&demand.app);
            is_partial |= !is_deferred && self.add_demand(demand);
        }
        let has_any = before != (self.kills_count, self.removals_count, self.places_count);
        AcceptedActions { has_any, is_partial, is_deferred }
    }

    fn push_bounded(&mut self, push: impl FnOnce(&mut Self)) -> bool {
        let is_below_limit = self.kills_count < KILLS_PER_RECONCILE;
        if is_below_limit {
            self.kills_count += 1;
            push(self);
        }
        is_below_limit
    }

    /// Adds a demand. Returns whether a part of it has to wait for the next pass.
    fn add_demand(&mut self, demand: TaskDemand) -> bool {
        let count = demand.count.min(PLACEMENTS_PER_RECONCILE - self.places_count);
        self.places_count += count;
        let is_partial = count < demand.count;
        if count > 0 {
            self.demands.push(TaskDemand { count, ..demand });
        }
        is_partial
    }

    /// Sets the steps of deployments that are complete.
    pub(super) fn complete_steps(&mut self, steps: Vec<(DeploymentId, usize)>) {
        self.steps = steps;
    }

    /// Returns the demands for placement.
    pub(super) fn demands(&self) -> &[TaskDemand] {
        &self.demands
    }

    /// Returns all commands; those that free resources come first. The ids of new deployments follow from the
    /// seed.
    pub(super) fn into_commands(self, placements: Vec<Placement>, seed: u64) -> Vec<Command> {
        let mut commands = Vec::new();
        // Tasks that are ended in the same pass are not watched any more.
        if !self.end_watch.is_empty() {
            commands.push(Command::EndWatch { tasks: self.end_watch });
        }
        if !self.expunge.is_empty() {
            commands.push(Command::Expunge { tasks: self.expunge });
        }
        if !self.inactive.is_empty() {
            commands.push(Command::MarkInactive { tasks: self.inactive });
        }
        let restart = self.restart.into_iter();
        commands.extend(restart.map(|(reason, tasks)| Command::KillTasks { tasks, wipe: false, reason }));
        let decommission = self.decommission.into_iter();
        commands.extend(decommission.map(|(reason, tasks)| Command::Decommission { tasks, reason }));
        if !self.delay_kill.is_empty() {
            commands.push(Command::DelayKill { tasks: self.delay_kill });
        }
        commands.extend(self.others);
        commands.extend(self.reset_delay.into_iter().map(|app| Command::ResetDelay { app }));
        commands.extend(self.promote.into_iter().map(|app| Command::PromoteCanaries { app }));
        let revert = (0..).zip(self.revert);
        commands.extend(
            revert.map(|(salt, id)| Command::RevertDeployment { id, deployment: new_deployment(seed, salt) }),
        );
        commands.extend(self.steps.into_iter().map(|(id, step)| Command::CompleteStep { id, step }));
        commands.extend(self.jobs.into_iter().map(Command::Job));
        commands.extend(self.evictions);
        if !placements.is_empty() {
            commands.push(Command::Place(ordered_for_split(placements, &self.demands)));
        }
        commands
    }
}

fn new_deployment(seed: u64, salt: u64) -> DeploymentId {
    let (high, low) = (splitmix64(seed, 2 * salt), splitmix64(seed, 2 * salt + 1));
    let bytes = ((u128::from(high) << 64) | u128::from(low)).to_be_bytes();
    DeploymentId(uuid::Builder::from_random_bytes(bytes).into_uuid())
}

/// Maximum size of the placements in one command in bytes, since a log entry is bounded.
const PLACEMENTS_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of placements in one command, so that applying it does not delay other entries.
const PLACEMENTS_PER_COMMAND: usize = 1_000;

/// Returns the placements of a plan in an order in which [`split_command`] may divide them. Those on one agent stay together,
/// since each applied command causes a message to every agent in it. Apps with GROUP_BY keep the order of the plan: `apply`
/// admits a task only where the app has the fewest at that moment.
fn ordered_for_split(placements: Vec<Placement>, demands: &[TaskDemand]) -> Vec<Placement> {
    if !is_large(&placements) {
        return placements;
    }
    let is_grouped = |app: &App| app.constraints.iter().any(|rule| rule.operator == Operator::GroupBy);
    let grouped = demands.iter().filter(|demand| is_grouped(&demand.app));
    let grouped: BTreeSet<&AppId> = grouped.map(|demand| &demand.app.id).collect();
    let (mut ordered, mut others): (Vec<_>, Vec<_>) =
        placements.into_iter().partition(|placement| grouped.contains(&placement.app));
    others.sort_by(|one, other| one.agent.cmp(&other.agent));
    ordered.append(&mut others);
    ordered
}

/// Orders the kills of a command that [`split_command`] divides, so that those on one agent stay together.
pub(super) fn order_kills(state: &State, command: &mut Command) {
    if let Command::Decommission { tasks, .. } = command
        && tasks.len() > KILLS_PER_RECONCILE
    {
        tasks.sort_by_cached_key(|id| state.tasks.get(id).map(|task| &task.agent));
    }
}

/// Splits a command with too many kills or placements, or with placements of too many ports, into several.
pub fn split_command(command: Command) -> Vec<Command> {
    match command {
        Command::Place(placements) => split_placements(placements).into_iter().map(Command::Place).collect(),
        Command::Decommission { tasks, reason } if tasks.len() > KILLS_PER_RECONCILE => {
            let part = |tasks: &[TaskId]| Command::Decommission { tasks: tasks.to_vec(), reason };
            tasks.chunks(KILLS_PER_RECONCILE).map(part).collect()
        }
        Command::Evict { tasks, by, cause } if tasks.len() > KILLS_PER_RECONCILE => {
            let part = |tasks: &[TaskId]| Command::Evict { tasks: tasks.to_vec(), by: by.clone(), cause };
            tasks.chunks(KILLS_PER_RECONCILE).map(part).collect()
        }
        other => vec![other],
    }
}

fn split_placements(mut placements: Vec<Placement>) -> Vec<Vec<Placement>> {
    if placements.len() < 2 || !is_large(&placements) {
        return vec![placements];
    }
    let rest = placements.split_off(placements.len() / 2);
    [placements, rest].into_iter().flat_map(split_placements).collect()
}

fn is_large(placements: &[Placement]) -> bool {
    placements.len() > PLACEMENTS_PER_COMMAND
        || postcard::experimental::serialized_size(placements).is_ok_and(|bytes| bytes > PLACEMENTS_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use base::ids::{AgentId, AppId};
    use base::time::Timestamp;
    use state::testing::fixture::{add_agent, add_app, add_task, app, info};

    use super::*;

    fn one(agent: usize, ports: usize) -> Placement {
        Placement {
            app: AppId::parse("/a").unwrap(),
            version: Timestamp::default(),
            agent: AgentId::new(format!("c-S{agent}")),
            host_ports: vec![31_000; ports],
            devices: Vec::new(),
        }
    }

    fn split(placements: Vec<Placement>) -> Vec<Vec<Placement>> {
        let of = |command| if let Command::Place(all) = command { all } else { panic!("{command:?}") };
        split_command(Command::Place(placements)).into_iter().map(of).collect()
    }

    #[test]
    fn placements_are_split_until_they_fit() {
        for (count, ports, commands) in
            [(1_000, 1, 1), (1_001, 1, 2), (4_000, 1, 4), (1_000, 400, 8), (1, 500_000, 1)]
        {
            let split = split(vec![one(1, ports); count]);
            assert_eq!(split.len(), commands, "{count} with {ports} ports");
            assert_eq!(split.iter().map(Vec::len).sum::<usize>(), count);
        }
    }

    #[test]
    fn the_kills_of_removed_apps_on_one_agent_stay_in_one_command() {
        let (mut state, mut builder) = (State::default(), CommandBuilder::default());
        let agents: Vec<_> = (0..500).map(|n| add_agent(&mut state, info(&format!("a{n}"), ""))).collect();
        for id in ["/a", "/b", "/c", "/d"] {
            let app = add_app(&mut state, app(id, serde_json::json!({})));
            let kills =
                agents.iter().map(|agent| (add_task(&mut state, &app, agent, &[]), KillReason::Removed));
            let actions = AppActions { decommission: kills.collect(), ..AppActions::default() };
            assert!(!builder.add_app(actions, None).is_partial && !builder.is_full());
        }
        let mut command = builder.into_commands(Vec::new(), 0).remove(0);
        order_kills(&state, &mut command);
        let sizes = |command| {
            let Command::Decommission { tasks, .. } = command else { panic!("{command:?}") };
            (tasks.len(), tasks.iter().map(|id| &state.tasks[id].agent).collect::<BTreeSet<_>>().len())
        };
        assert_eq!(split_command(command).into_iter().map(sizes).collect::<Vec<_>>(), [(1_000, 250); 2]);
    }

    #[test]
    fn placements_on_one_agent_stay_in_one_command() {
        let placements = (0..4_000).map(|task| one(task % 500, 0)).collect();
        let split = split(ordered_for_split(placements, &[]));
        let agents = |placements: &Vec<Placement>| {
            placements.iter().map(|it| it.agent.clone()).collect::<BTreeSet<_>>().len()
        };
        assert_eq!(split.iter().map(agents).collect::<Vec<_>>(), [125; 4]);
    }
}
