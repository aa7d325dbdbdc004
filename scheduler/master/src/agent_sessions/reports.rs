//! Converts the task reports of an agent to commands of bounded size, in order.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{AgentId, TaskId};
use spec::limits::HEALTH_CHECKS_MAX;
use spec::task::image::ImageHealth;
use spec::wire::{HealthReport, MachineConditions, ReadinessReport, TaskReport};
use state::feasibility::AppTaskCounts;
use state::{Command, Condition, KillReason, REPORT_ADDRESSES_MAX, REPORT_TEXT_BYTES_MAX, State, Task};

/// Maximum number of reports in one command, and of their bytes. This keeps an entry far below the limit of
/// the log.
const REPORTS_MAX: usize = 500;
const BYTES_MAX: usize = 128 * 1024;
/// Maximum size of the last response to a readiness check. With the limits that the state has for texts and addresses, it
/// keeps one report from filling an entry.
const BODY_BYTES_MAX: usize = 8192;
/// Maximum number of readiness checks of an app, with its `primaryCheck`.
const READINESS_CHECKS_MAX: usize = 2;
/// Maximum size of one text in the conditions of a machine, which every placement may quote.
const CONDITION_BYTES_MAX: usize = 512;

/// Converts new reports to commands. Those of a session are [`bounded`].
pub(crate) fn to_commands(agent: &AgentId, reports: Vec<TaskReport>) -> Vec<Command> {
    let command = |reports| Command::Report { agent: agent.clone(), complete: false, reports };
    split_reports(reports).into_iter().map(command).collect()
}

/// Converts the reports in an agent's hello to commands, without those that the state has already. After a
/// change of leader hardly any are left, however many tasks there are. `state` must contain everything
/// acknowledged before. Another command takes back the tasks that the agent has not received and may not have any more.
pub(crate) fn opening_commands(state: &State, agent: &AgentId, reports: Vec<TaskReport>) -> Vec<Command> {
    let named: BTreeSet<&TaskId> = reports.iter().map(|report| &report.task).collect();
    // Nearly all tasks are named, and searching each among a million takes long.
    let ids = state.agents.get(agent).into_iter().flat_map(|agent| &agent.tasks);
    let unnamed: Vec<&Arc<Task>> =
        ids.filter(|id| !named.contains(id)).filter_map(|id| state.tasks.get(id)).collect();
    drop(named);
    let misplaced = misplaced_tasks(state, agent, &unnamed);
    let mut commands = if unnamed.iter().any(|task| task.condition != Condition::Provisioned) {
        complete_commands(agent, reports)
    } else {
        to_commands(agent, reports.into_iter().filter(|report| !is_known(state, agent, report)).collect())
    };
    if !misplaced.is_empty() {
        let (wipe, reason) = (false, KillReason::Unconfirmed);
        commands.push(Command::KillTasks { tasks: misplaced, wipe, reason });
    }
    commands
}

/// Returns the tasks of apps that an agent has not received, since its hello does not name them, and that do not suit it: it has
/// registered with another role or other attributes since they were placed. Tasks whose data is there stay, since no other agent
/// has it.
fn misplaced_tasks(state: &State, agent: &AgentId, unnamed: &[&Arc<Task>]) -> Vec<TaskId> {
    let Some(view) = state.agents.get(agent).map(|agent| agent.view()) else { return Vec::new() };
    let counts = AppTaskCounts::default();
    let is_misplaced = |task: &&Arc<Task>| {
        task.is_unconfirmed()
            && task.id.app().is_some()
            && state.claim_of(task).is_none_or(|claim| !claim.has_data)
            && state.requirements_of(&task.app).unmet(view, &counts).next().is_some()
    };

    let misplaced = unnamed.iter().copied().filter(is_misplaced);
    misplaced.map(|task| task.id.clone()).collect()
}

/// Returns whether the state has this report. Any report of an unreachable task is new, and so is the end of
/// a task.
fn is_known(state: &State, agent: &AgentId, report: &TaskReport) -> bool {
    let task = state.tasks.get(&report.task).filter(|task| task.agent == *agent);
    task.is_some_and(|task| task.seq == report.seq && !task.is_unreachable() && !report.state.is_terminal())
}

/// Converts a complete list of reports to commands. The last command names every task, because the state
/// removes tasks that it does not name. If one command cannot hold all reports, they are sent first and the last command only
/// has the ids.
fn complete_commands(agent: &AgentId, reports: Vec<TaskReport>) -> Vec<Command> {
    let ids_only: Vec<TaskReport> = reports.iter().map(id_only).collect();
    let mut commands = to_commands(agent, reports);
    if commands.len() > 1 {
        commands.push(Command::Report { agent: agent.clone(), complete: true, reports: ids_only });
    } else if let Some(Command::Report { complete, .. }) = commands.last_mut() {
        *complete = true;
    } else {
        commands.push(Command::Report { agent: agent.clone(), complete: true, reports: Vec::new() });
    }
    commands
}

/// Returns a report that only names the task: its sequence number is lower than any other, so the rest is
/// ignored.
fn id_only(report: &TaskReport) -> TaskReport {
    TaskReport::new(report.task.clone(), 0, report.state, report.at)
}

fn split_reports(reports: Vec<TaskReport>) -> Vec<Vec<TaskReport>> {
    let (mut batches, mut batch, mut bytes) = (Vec::new(), Vec::new(), 0);
    for report in reports {
        let size = postcard::experimental::serialized_size(&report).unwrap_or(0);
        if batch.len() >= REPORTS_MAX || (bytes + size > BYTES_MAX && !batch.is_empty()) {
            batches.push(std::mem::take(&mut batch));
            bytes = 0;
        }
        bytes += size;
        batch.push(report);
    }
    batches.extend(Some(batch).filter(|batch| !batch.is_empty()));
    batches
}

/// Bounds the size of each report, and returns the memory of what is dropped: decoded, a message of a few megabytes may take
/// hundreds of them, and it waits for the log with others.
pub fn bounded(reports: Vec<TaskReport>) -> Vec<TaskReport> {
    reports.into_iter().map(truncated).collect()
}

fn truncated(mut report: TaskReport) -> TaskReport {
    truncate_text(&mut report.message, REPORT_TEXT_BYTES_MAX);
    report.image = report.image.filter(|image| image.hashes.is_valid());
    if let Some(ImageHealth::Starting(Some(failure)) | ImageHealth::Unhealthy(failure)) =
        report.image.as_mut().and_then(|image| image.health.as_mut())
    {
        truncate_text(failure, REPORT_TEXT_BYTES_MAX);
    }
    if let Some(path) = report.image.as_mut().and_then(|image| image.anonymous_volume.as_mut()) {
        truncate_text(path, REPORT_TEXT_BYTES_MAX);
    }
    report.containers = report.containers.iter().take(TaskId::CONTAINER_MAX.into()).cloned().collect();
    if let Some(restarts) = &mut report.restarts {
        truncate_text(&mut restarts.message, REPORT_TEXT_BYTES_MAX);
    }
    truncate_list(&mut report.addresses, REPORT_ADDRESSES_MAX);
    truncate_list(&mut report.health, HEALTH_CHECKS_MAX);
    for HealthReport { last_failure_cause, .. } in &mut report.health {
        last_failure_cause.iter_mut().for_each(|cause| truncate_text(cause, REPORT_TEXT_BYTES_MAX));
    }
    report.readiness.retain(|result| result.name.len() <= REPORT_TEXT_BYTES_MAX);
    let mut closed = Vec::from_iter(report.readiness.extract_if(.., |result| result.closed_port().is_some()));
    truncate_list(&mut closed, ReadinessReport::CLOSED_PORTS_MAX);
    closed.iter_mut().for_each(|result| result.last_response = None);
    truncate_list(&mut report.readiness, READINESS_CHECKS_MAX);
    report.readiness.append(&mut closed);
    for ReadinessReport { last_response, .. } in &mut report.readiness {
        if let Some((_, kind, body)) = last_response {
            truncate_text(kind, REPORT_TEXT_BYTES_MAX);
            truncate_text(body, BODY_BYTES_MAX);
        }
    }
    report
}

/// Bounds the reason for which an agent is refused, which may name a part of its description.
pub(super) fn truncated_refusal(reason: &str) -> String {
    reason[..reason.floor_char_boundary(CONDITION_BYTES_MAX)].to_owned()
}

/// Bounds the texts in the conditions of a machine.
pub(super) fn truncated_conditions(mut conditions: MachineConditions) -> MachineConditions {
    let MachineConditions { docker, disk, memory, dns, limits, processes, network, logs, firewall, .. } =
        &mut conditions;
    for text in [docker, disk, memory, dns, limits, processes, network, logs, firewall].into_iter().flatten()
    {
        truncate_text(text, CONDITION_BYTES_MAX);
    }
    conditions.busy_ports = conditions.busy_ports.iter().copied().take(u16::MAX.into()).collect();
    conditions
}

fn truncate_text(text: &mut String, bytes: usize) {
    text.truncate(text.floor_char_boundary(bytes));
    text.shrink_to_fit();
}

fn truncate_list<T>(list: &mut Vec<T>, count: usize) {
    list.truncate(count);
    list.shrink_to_fit();
}

#[cfg(test)]
mod tests {
    use base::time::Timestamp;
    use consensus::MAX_ENTRY_BYTES;
    use serde_json::json;
    use spec::wire::{AgentInfo, TaskState};
    use state::testing::fixture;

    use super::*;

    fn report(number: u64, message: usize) -> TaskReport {
        let task = format!("a.instance-{:08x}-0000-0000-0000-000000000000._app.1", number).parse().unwrap();
        let report = TaskReport::new(task, number, TaskState::Running, Timestamp::default());
        TaskReport { message: "m".repeat(message), ..report }
    }

    fn shape(commands: &[Command]) -> Vec<(bool, usize)> {
        let of = |command: &Command| match command {
            Command::Report { complete, reports, .. } => (*complete, reports.len()),
            other => panic!("{other:?}"),
        };
        commands.iter().map(of).collect()
    }

    #[test]
    fn reports_share_commands_of_bounded_size() {
        let agent = AgentId::new("c-S1");
        for (count, message, said, all) in [
            (0, 0, &[][..], &[(true, 0)][..]),
            (1, 0, &[(false, 1)], &[(true, 1)]),
            (500, 0, &[(false, 500)], &[(true, 500)]),
            (501, 0, &[(false, 500), (false, 1)], &[(false, 500), (false, 1), (true, 501)]),
            (3, 1_000_000, &[(false, 3)], &[(true, 3)]),
            (40, 9_000, &[(false, 31), (false, 9)], &[(false, 31), (false, 9), (true, 40)]),
        ] {
            let reports = bounded((1..=count).map(|number| report(number, message)).collect());
            assert_eq!(shape(&to_commands(&agent, reports.clone())), said, "{count} of {message} bytes");
            assert_eq!(shape(&complete_commands(&agent, reports)), all, "{count} of {message} bytes");
        }
    }

    #[test]
    fn only_unknown_reports_of_a_hello_become_commands() {
        let mut state = fixture::cluster(&[("a", ""), ("b", "")]);
        let app = fixture::add_app(&mut state, fixture::app("/web", json!({})));
        let (a, b) = (AgentId::new("a"), AgentId::new("b"));
        let tasks = [&a, &a, &b].map(|agent| fixture::add_task(&mut state, &app, agent, &[]));
        let report = |n: usize, seq| TaskReport { task: tasks[n].clone(), ..report(seq, 0) };
        let commands =
            |state: &State, reports: &[TaskReport]| shape(&opening_commands(state, &a, reports.to_vec()));
        tasks.iter().for_each(|task| fixture::update_task(&mut state, task, |task| task.seq = 7));
        assert_eq!(commands(&state, &[report(0, 7), report(1, 7)]), []);
        assert_eq!(commands(&state, &[report(0, 7), report(1, 8)]), [(false, 1)]);
        let ended = TaskReport { state: TaskState::Failed, ..report(1, 7) };
        assert_eq!(commands(&state, &[report(0, 7), ended]), [(false, 1)]);
        // One task is missing; then there is one of another agent.
        assert_eq!(commands(&state, &[report(0, 7)]), [(true, 1)]);
        assert_eq!(commands(&state, &[report(0, 7), report(1, 7), report(2, 7)]), [(false, 1)]);
        fixture::update_task(&mut state, &tasks[1], |task| task.condition = Condition::Unreachable);
        assert_eq!(commands(&state, &[report(0, 7), report(1, 7)]), [(false, 1)]);
        fixture::update_task(&mut state, &tasks[1], |task| task.condition = Condition::Provisioned);
        assert_eq!(commands(&state, &[report(0, 7)]), []);
    }

    /// The leader knows the role only since all masters read it.
    #[test]
    fn tasks_that_an_agent_has_not_received_are_taken_back_if_they_do_not_accept_its_role() {
        let mut state = State::default();
        let info = AgentInfo { role: "public".to_owned(), ..fixture::info("a", "") };
        let agent = fixture::add_agent(&mut state, info);
        let accepting = json!({"acceptedResourceRoles": ["public"]});
        let [_, misplaced] = [("/public", accepting), ("/web", json!({}))].map(|(path, fields)| {
            let app = fixture::add_app(&mut state, fixture::app(path, fields));
            let task = fixture::add_task(&mut state, &app, &agent, &[]);
            fixture::update_task(&mut state, &task, |task| task.condition = Condition::Provisioned);
            task
        });
        let (tasks, reason) = (vec![misplaced.clone()], KillReason::Unconfirmed);
        let taken_back = Command::KillTasks { tasks, wipe: false, reason };
        assert_eq!(opening_commands(&state, &agent, Vec::new()), [taken_back]);
        let received = TaskReport { task: misplaced, ..report(1, 0) };
        assert_eq!(shape(&opening_commands(&state, &agent, vec![received])), [(false, 1)]);
    }

    #[test]
    fn the_largest_report_fits_a_log_entry() {
        let (kind, body) = ("k".repeat(1_000_000), "\u{e4}".repeat(1_000_000));
        let mut largest = report(1, 10_000_000);
        largest.health = (0..1_000)
            .map(|check| HealthReport {
                check,
                alive: false,
                consecutive_failures: 1,
                first_success: None,
                last_success: None,
                last_failure: None,
                last_failure_cause: Some(body.clone()),
            })
            .collect();
        let last_response = Some((200, kind, body));
        let readiness = ReadinessReport { name: "r".to_owned(), ready: false, last_response };
        largest.readiness = vec![readiness; 100];
        largest.addresses = vec![[10, 0, 0, 1].into(); 1_000];
        let bounded = truncated(largest);
        assert!(postcard::experimental::serialized_size(&bounded).unwrap() < MAX_ENTRY_BYTES / 5 * 6);
        assert_eq!((bounded.health.len(), bounded.readiness.len(), bounded.addresses.len()), (64, 2, 16));
        assert_eq!((bounded.health.capacity(), bounded.message.capacity()), (64, REPORT_TEXT_BYTES_MAX));
    }
}
