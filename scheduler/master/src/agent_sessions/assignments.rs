//! Computes the assignments of an agent: the complete set when it connects, and changes from then on.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::{AgentId, TaskId};
use mutants::Mutant;
use spec::app::KILL_GRACE_MILLIS;
use spec::app::{App, JsonApp};
use spec::task::volumes::SharedCopy;
use spec::wire::{Assignments, Fence, Hello, KillTask, RunTask};
use state::{AppliedEntry, Event, State, Task, VolumeClaim};

/// Maximum number of definitions sent at once; agents have fewer tasks.
pub(super) const DEFINITIONS_MAX: usize = 65_536;

/// Returns the changes of assignments in one applied entry, by agent. `term` is that of the leader that sends
/// them.
pub fn changes(applied: &AppliedEntry, term: u64) -> BTreeMap<AgentId, Assignments> {
    let fence = Fence { term, index: applied.index };
    let mut by_agent: BTreeMap<AgentId, Assignments> = BTreeMap::new();
    for event in &applied.events {
        match event {
            Event::TaskPlaced { task } if task.waits_to_start => {}
            Event::TaskPlaced { task } | Event::TaskStartable { task } => {
                run_task(entry(&mut by_agent, &task.agent, fence), task);
            }
            Event::TaskKill { task, reason } => {
                kill_task(entry(&mut by_agent, &task.agent, fence), task, reason.text());
            }
            Event::TaskExpunged { task } => kill_task(entry(&mut by_agent, &task.agent, fence), task, ""),
            Event::TaskUnknown { id, agent_id } => {
                entry(&mut by_agent, agent_id, fence)
                    .to_kill
                    .push(KillTask::new(id.clone(), KILL_GRACE_MILLIS));
            }
            _ => {}
        }
    }
    by_agent
}

fn entry<'a>(
    by_agent: &'a mut BTreeMap<AgentId, Assignments>,
    agent: &AgentId,
    fence: Fence,
) -> &'a mut Assignments {
    by_agent.entry(agent.clone()).or_insert_with(|| empty(fence, false))
}

fn empty(fence: Fence, complete: bool) -> Assignments {
    Assignments { fence, complete, apps: Vec::new(), to_run: Vec::new(), to_kill: Vec::new() }
}

/// Returns the complete set of assignments of an agent, without the definitions of tasks in `reported`: the
/// agent has those. Otherwise a new leader would send every definition to every agent.
pub(crate) fn complete_set(
    state: &State,
    agent: &AgentId,
    term: u64,
    reported: &BTreeSet<TaskId>,
) -> Assignments {
    let mut assignments = empty(Fence { term, index: state.index }, true);
    let skipped = usize::from(mutants::is_enabled(Mutant::LeaveOut));
    for task in state.tasks_on(agent).filter(|task| !task.waits_to_start).skip(skipped) {
        if task.keeps_running() {
            match reported.contains(&task.id) {
                true => assignments.to_run.push(known_task(task)),
                false => run_task(&mut assignments, task),
            }
        } else {
            kill_task(&mut assignments, task, "");
        }
    }
    assignments
}

/// Returns the tasks in an agent's hello whose definitions may be left out.
pub fn reported_tasks(hello: &Hello) -> BTreeSet<TaskId> {
    hello.tasks.iter().map(|report| report.task.clone()).collect()
}

/// Returns the definitions that an agent has requested. `last` is the fence of the last message to it, not
/// that of the state: earlier changes may still be in transit, and the agent would reject them after a higher
/// fence.
pub fn definitions(state: &State, agent: &AgentId, last: Fence, tasks: &[TaskId]) -> Assignments {
    let mut assignments = empty(last, false);
    let known = tasks.iter().take(DEFINITIONS_MAX).filter_map(|task| state.tasks.get(task));
    let own = known.filter(|task| task.agent == *agent && task.keeps_running());
    own.for_each(|task| run_task(&mut assignments, task));
    assignments
}

/// Sets [`RunTask::has_data`] of the tasks whose persistent volumes have to exist already, and names the copy that a move or a
/// restore has written. Sets [`RunTask::shared_volumes`] too.
pub(super) fn mark_tasks_with_data(state: &State, assignments: &mut Assignments) {
    if state.volumes.is_empty() {
        return;
    }
    for assignment in &mut assignments.to_run {
        let Some(task) = state.tasks.get(&assignment.task) else { continue };
        let shared = state.shared_claims(&task.app).filter(|claim| claim.is_mounted_by(task));
        let copy = |claim: &Arc<VolumeClaim>| SharedCopy {
            key: claim.directory(claim.copies.number),
            has_data: claim.has_data,
        };
        assignment.shared_volumes = shared.map(copy).collect();
        let claim = state.claim_of(task);
        assignment.has_data = claim.is_some_and(|claim| claim.has_data);
        if let Some(claim) = claim.filter(|claim| claim.copies.number != 0) {
            assignment.volumes = Some(claim.directory(claim.copies.number));
        }
    }
}

/// Sets [`RunTask::image`] of the tasks that are about to be launched.
pub(super) fn add_pinned_images(state: &State, assignments: &mut Assignments) {
    let has_images = assignments.apps.iter().any(|app| app.0.image().is_some());
    for assignment in assignments.to_run.iter_mut().filter(|_| has_images) {
        let task = state.tasks.get(&assignment.task).filter(|task| task.started_at.is_none());
        assignment.image = task.and_then(|task| state.pinned_image(task)).map(Box::new);
    }
}

fn known_task(task: &Task) -> RunTask {
    RunTask {
        identity: task.identity.clone(),
        devices: task.devices.to_vec(),
        volumes: task.volumes().map(|key| (**key).clone()),
        staged_at: Some(task.assigned_staged_at()),
        ..RunTask::new(task.id.clone(), RunTask::DEFINITION_KNOWN, task.host_ports.to_vec())
    }
}

fn run_task(assignments: &mut Assignments, task: &Task) {
    let app_index = index_of(&mut assignments.apps, &task.app);
    assignments.to_run.push(RunTask { app_index, ..known_task(task) });
}

/// Returns the index of the app's definition, and adds it if it is missing. The search starts at the end,
/// because the tasks of an app are adjacent.
fn index_of(apps: &mut Vec<JsonApp>, app: &Arc<App>) -> u32 {
    let known = apps.iter().rposition(|known| Arc::ptr_eq(&known.0, app));
    let index = known.unwrap_or_else(|| {
        apps.push(JsonApp(app.clone()));
        apps.len() - 1
    });
    u32::try_from(index).unwrap_or(u32::MAX)
}

/// Adds the order to kill a task. The `reason` is only known when the kill is decided: the state does not keep it.
fn kill_task(assignments: &mut Assignments, task: &Task, reason: &'static str) {
    let kill = KillTask::new(task.id.clone(), task.app.kill_grace_millis());
    let cause = cause_for(task).into();
    assignments.to_kill.push(KillTask { notice: task.notice, reason: reason.into(), cause, ..kill });
}

/// Returns what the task of a run is told about its end.
fn cause_for(task: &Task) -> &'static str {
    if task.id.run().is_none() {
        ""
    } else if task.evicted.is_some() {
        KillTask::EVICTED
    } else if task.is_migrating {
        KillTask::DRAINED
    } else {
        ""
    }
}

/// Splits a message that is too large. The complete set becomes changes with the definitions, followed by a
/// complete set of task ids only: by then the agent knows the definitions of all tasks. A single task is not
/// split.
pub fn split(assignments: Assignments) -> Vec<Assignments> {
    let Assignments { fence, complete, apps, mut to_run, mut to_kill } = assignments;
    let ids_only = complete.then(|| {
        let known = |task: &RunTask| RunTask {
            app_index: RunTask::DEFINITION_KNOWN,
            rights: None,
            peers: None,
            ..task.clone()
        };
        let to_run = to_run.iter().map(known).collect();
        Assignments { to_run, to_kill: to_kill.clone(), ..empty(fence, true) }
    });
    let (to_run_rest, to_kill_rest) =
        (to_run.split_off(to_run.len() / 2), to_kill.split_off(to_kill.len() / 2));
    let halves = [(to_run, to_kill), (to_run_rest, to_kill_rest)];
    let halves = halves.into_iter().filter(|(to_run, to_kill)| !to_run.is_empty() || !to_kill.is_empty());
    let halves = halves.map(|(to_run, to_kill)| Assignments { to_kill, ..with_apps(fence, &apps, to_run) });
    halves.chain(ids_only).collect()
}

/// Builds a part with these tasks and those of `apps` that they refer to.
fn with_apps(fence: Fence, apps: &[JsonApp], to_run: Vec<RunTask>) -> Assignments {
    let mut part = empty(fence, false);
    for task in to_run {
        let app = usize::try_from(task.app_index).ok().and_then(|index| apps.get(index));
        let app_index = app.map_or(RunTask::DEFINITION_KNOWN, |app| index_of(&mut part.apps, &app.0));
        part.to_run.push(RunTask { app_index, ..task });
    }
    part
}

#[cfg(test)]
mod tests {
    use base::time::Timestamp;
    use serde_json::json;
    use spec::app::devices::DeviceId;
    use spec::job::{Notice, NoticeSignal};
    use spec::wire::TaskState;
    use state::testing::fixture;
    use state::{Condition, Goal, KillReason};

    use super::*;

    /// Builds a state with two agents: three tasks of /web and one of /db on `a`, one of /web on `b`.
    fn two_agents() -> (State, Vec<TaskId>) {
        let mut state = fixture::cluster(&[("a", ""), ("b", "")]);
        let web =
            fixture::add_app(&mut state, fixture::app("/web", json!({"taskKillGracePeriodSeconds": 7})));
        let db = fixture::add_app(&mut state, fixture::app("/db", json!({})));
        let mut tasks = Vec::new();
        for (app, agent, port) in [
            (&web, "a", 31_000),
            (&web, "a", 31_001),
            (&db, "a", 31_002),
            (&web, "b", 31_000),
            (&web, "a", 31_003),
        ] {
            tasks.push(fixture::add_task(&mut state, app, &AgentId::new(agent), &[port]));
        }
        state.index = 40;
        (state, tasks)
    }

    fn ids<'a>(tasks: impl IntoIterator<Item = &'a TaskId>) -> std::collections::BTreeSet<TaskId> {
        tasks.into_iter().cloned().collect()
    }

    #[test]
    fn each_agent_gets_only_its_own_assignments() {
        let (state, tasks) = two_agents();
        let task = |n: usize| state.tasks[&tasks[n]].clone();
        let unknown_task = tasks[2].clone();
        let events = vec![
            Event::TaskPlaced { task: task(0) },
            Event::TaskPlaced { task: task(1) },
            Event::TaskPlaced { task: task(3) },
            Event::TaskKill { task: task(4), reason: KillReason::Surplus },
            Event::TaskUnknown { id: unknown_task.clone(), agent_id: AgentId::new("b") },
            Event::TaskChanged { task: task(2), message: String::new() },
            Event::TaskEnded {
                task: task(2),
                state: TaskState::Failed,
                message: String::new(),
                at: Timestamp::default(),
            },
        ];
        let applied = AppliedEntry { index: 41, previous_index: 40, at: Timestamp::default(), events };
        let by_agent = changes(&applied, 3);
        let (a, b) = (&by_agent[&AgentId::new("a")], &by_agent[&AgentId::new("b")]);
        assert_eq!((by_agent.len(), a.fence, a.complete), (2, Fence { term: 3, index: 41 }, false));
        assert_eq!(a.apps.len(), 1, "one definition serves both");
        assert_eq!(
            a.to_run
                .iter()
                .map(|assignment| (assignment.app_index, assignment.host_ports[0]))
                .collect::<Vec<_>>(),
            [(0, 31_000), (0, 31_001)]
        );
        let reason = "since its app needs fewer tasks".into();
        assert_eq!(a.to_kill, [KillTask { reason, ..KillTask::new(tasks[4].clone(), 7_000) }]);
        assert_eq!(b.to_run.len(), 1);
        assert_eq!(b.to_kill, [KillTask::new(unknown_task, KILL_GRACE_MILLIS)]);
        assert!(
            changes(
                &AppliedEntry { index: 42, previous_index: 41, at: Timestamp::default(), events: Vec::new() },
                3
            )
            .is_empty()
        );
    }

    #[test]
    fn the_complete_set_names_every_task_of_the_agent() {
        let (mut state, tasks) = two_agents();
        fixture::update_task(&mut state, &tasks[0], |task| task.condition = Condition::Killing);
        fixture::update_task(&mut state, &tasks[1], |task| task.goal = Goal::Decommissioned);
        fixture::update_task(&mut state, &tasks[2], |task| task.condition = Condition::Provisioned);
        // The agent is told when the delay is over.
        fixture::update_task(&mut state, &tasks[4], |task| {
            (task.condition, task.goal, task.kill_delayed) = (Condition::Killing, Goal::Decommissioned, true);
        });
        let all = complete_set(&state, &AgentId::new("a"), 3, &BTreeSet::new());
        assert_eq!((all.fence, all.complete), (Fence { term: 3, index: 40 }, true));
        assert_eq!(ids(all.to_run.iter().map(|assignment| &assignment.task)), ids([&tasks[2], &tasks[4]]));
        assert!(
            all.to_run
                .iter()
                .all(|assignment| assignment.staged_at == Some(state.tasks[&assignment.task].staged_at))
        );
        assert_eq!(ids(all.to_kill.iter().map(|kill| &kill.task)), ids([&tasks[0], &tasks[1]]));
        let none = complete_set(&state, &AgentId::new("c"), 3, &BTreeSet::new());
        assert!(none.complete && none.to_run.is_empty() && none.to_kill.is_empty());
    }

    #[test]
    fn an_assignment_names_the_devices_of_the_task() {
        let (mut state, tasks) = two_agents();
        let devices = [DeviceId::from("GPU-1")];
        fixture::update_task(&mut state, &tasks[3], |task| task.devices = devices.clone().into());
        let all = complete_set(&state, &AgentId::new("b"), 3, &BTreeSet::new());
        let events = vec![Event::TaskPlaced { task: state.tasks[&tasks[3]].clone() }];
        let applied = AppliedEntry { index: 41, previous_index: 40, at: Timestamp::default(), events };
        let change = changes(&applied, 3).into_values().next().unwrap();
        assert_eq!([&all.to_run[0].devices[..], &change.to_run[0].devices[..]], [&devices; 2]);
    }

    /// An agent learns of an instance when it starts, and of the notice when its end is planned.
    #[test]
    fn instances_that_wait_are_not_sent_to_their_agent() {
        let (mut state, tasks) = two_agents();
        let (waiting, killed) = (&tasks[0], &tasks[1]);
        let notice = Notice { signal: NoticeSignal::Sigusr1, seconds: 30 };
        fixture::update_task(&mut state, waiting, |task| task.waits_to_start = true);
        fixture::update_task(&mut state, killed, |task| {
            (task.goal, task.notice) = (Goal::Decommissioned, Some(notice));
        });
        let a = AgentId::new("a");
        let all = complete_set(&state, &a, 3, &BTreeSet::new());
        assert_eq!(ids(all.to_run.iter().map(|assignment| &assignment.task)), ids([&tasks[2], &tasks[4]]));
        assert_eq!(
            all.to_kill.iter().map(|kill| (&kill.task, kill.notice)).collect::<Vec<_>>(),
            [(killed, Some(notice))]
        );
        assert!(definitions(&state, &a, all.fence, std::slice::from_ref(waiting)).to_run.is_empty());
        for (event, is_sent) in [
            (Event::TaskPlaced { task: state.tasks[waiting].clone() }, false),
            (Event::TaskStartable { task: state.tasks[waiting].clone() }, true),
        ] {
            let (at, events) = (Timestamp::default(), vec![event]);
            let sent = changes(&AppliedEntry { index: 41, previous_index: 40, at, events }, 3);
            assert_eq!(sent.contains_key(&a), is_sent);
        }
    }

    #[test]
    fn definitions_of_known_tasks_are_sent_on_request() {
        let (state, tasks) = two_agents();
        let a = AgentId::new("a");
        let all = complete_set(&state, &a, 3, &ids(&tasks[..2]));
        let with = all
            .to_run
            .iter()
            .filter(|assignment| assignment.app_index != RunTask::DEFINITION_KNOWN)
            .map(|assignment| &assignment.task);
        assert_eq!(ids(with), ids([&tasks[2], &tasks[4]]));
        assert_eq!(all.to_run.len(), 4);
        let last = Fence { term: 3, index: 17 };
        let response = definitions(&state, &a, last, &[tasks[0].clone(), tasks[3].clone()]);
        assert!(!response.complete && response.apps.len() == 1 && response.fence == last);
        assert_eq!(
            ids(response.to_run.iter().map(|assignment| &assignment.task)),
            ids([&tasks[0]]),
            "none of another agent"
        );
    }

    #[test]
    fn split_assignments_contain_the_same_tasks() {
        let (mut state, tasks) = two_agents();
        fixture::update_task(&mut state, &tasks[0], |task| task.condition = Condition::Killing);
        let all = complete_set(&state, &AgentId::new("a"), 3, &BTreeSet::new());
        let mut parts = split(all.clone());
        let last = parts.pop().unwrap();
        assert!(last.complete && last.apps.is_empty() && last.to_kill == all.to_kill);
        assert_eq!(
            ids(last.to_run.iter().map(|assignment| &assignment.task)),
            ids(all.to_run.iter().map(|assignment| &assignment.task))
        );
        let mut parts: Vec<Assignments> = parts.into_iter().flat_map(split).collect();
        parts = parts.into_iter().flat_map(split).collect();
        assert!(parts.iter().all(|part| !part.complete && part.fence == all.fence && part.to_run.len() <= 1));
        let assigned =
            parts.iter().flat_map(|part| part.to_run.iter().map(move |assignment| (part, assignment)));
        let mut actual: Vec<_> = assigned
            .map(|(part, assignment)| {
                (&assignment.task, &part.apps[assignment.app_index as usize].0, &assignment.host_ports)
            })
            .collect();
        actual.sort_by_key(|(task, ..)| (*task).clone());
        let mut expected: Vec<_> = all
            .to_run
            .iter()
            .map(|assignment| {
                (&assignment.task, &all.apps[assignment.app_index as usize].0, &assignment.host_ports)
            })
            .collect();
        expected.sort_by_key(|(task, ..)| (*task).clone());
        assert_eq!(actual, expected);
        assert_eq!(parts.iter().flat_map(|part| part.to_kill.clone()).collect::<Vec<_>>(), all.to_kill);
    }

    #[test]
    fn one_task_is_not_split() {
        let (state, _) = two_agents();
        let one =
            Assignments { complete: false, ..complete_set(&state, &AgentId::new("b"), 3, &BTreeSet::new()) };
        assert_eq!(split(one.clone()), [one]);
        assert!(split(empty(Fence::default(), false)).is_empty());
    }
}
