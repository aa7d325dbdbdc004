//! `clusterctl agents`: lists the agents, cordons, drains and resumes them, says that one is off, or removes one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::bail;
use api::{AgentDetails, AgentList, AgentPresence, OneAgent, SchedulingState, TaskPhase};
use client::{MasterClient, Method};

use super::ca::certificate;
use super::volumes;
use crate::args::{AgentsVerb, GREEN, Output, RED, YELLOW};
use crate::lookups::ids::short_agent;
use crate::output::cells::mebibytes;
use crate::output::listing::{Listing, parse, show, take_field};
use crate::output::table::{number, paint, print_done, print_json, table};
use crate::output::terminal;

/// Time between two looks at an agent that is drained.
const DRAIN_POLL: Duration = Duration::from_secs(1);
/// Time for which a drain waits for the copy of one upload.
const COPY_PATIENCE: Duration = Duration::from_secs(900);

/// Number of agents that an error names.
const NAMED_MAX: usize = 10;

/// Runs a verb below `agents`.
pub async fn run(master: &MasterClient, output: Output, verb: AgentsVerb) -> anyhow::Result<()> {
    match verb {
        AgentsVerb::List => show(output, false, async || list(master, output).await).await,
        AgentsVerb::Cordon(agent) => {
            schedule(master, output, &agent.agent, "cordon", "gets no new tasks").await
        }
        AgentsVerb::Resume(agent) => {
            let result = "gets new tasks again. Tasks that have left do not come back by themselves: \
                          `clusterctl rebalance` spreads them over all agents";
            schedule(master, output, &agent.agent, "resume", result).await
        }
        AgentsVerb::Drain { agent, deadline, move_volumes, force, detach } => {
            drain(master, output, &agent.agent, deadline, move_volumes, force, detach).await
        }
        AgentsVerb::Off(agent) => {
            let result = "is off: its tasks start elsewhere, and its persistent volumes wait for it";
            schedule(master, output, &agent.agent, "off", result).await?;
            crate::lookups::recovery::print_next_step(master).await;
            Ok(())
        }
        AgentsVerb::Remove { agent, wipe, start_empty } => {
            remove(master, output, &agent.agent, wipe, &start_empty).await
        }
        AgentsVerb::Revoke(agent) => revoke(master, output, &agent.agent).await,
    }
}

/// Lists agents with what is reserved of their resources and what their machines use.
pub async fn list(master: &MasterClient, output: Output) -> anyhow::Result<Listing> {
    let agents = take_field(master.get("/v2/agents").await?, "agents");
    Listing::of(output, agents, agent_lines)
}

fn agent_lines(agents: Vec<AgentDetails>) -> Vec<String> {
    let heads = ["AGENT", "HOST", "PRESENCE", "TASKS", "CPUS", "CPUS USED", "MEM", "MEM USED"];
    let mut rows = table(&heads);
    for agent in &agents {
        let AgentDetails { reserved, capacity, .. } = agent;
        rows.add_row([
            short_agent(&agent.id).to_owned(),
            agent.hostname.to_string(),
            presence(agent),
            number(agent.task_count),
            format!("{}/{}", number(reserved.cpus), number(capacity.cpus)),
            number(agent.used.map(|used| used.cpus)),
            format!("{}/{}", reserved.mem, capacity.mem),
            mebibytes(agent.used),
        ]);
        rows.add_note(&certificate(agent.certificate_days_left));
        rows.add_note(&properties(agent));
        rows.add_note(&devices(agent));
        rows.add_note(&conditions(agent));
    }
    rows.lines(&[3, 4, 5, 6, 7], "no agents; `clusterctl agent --help` says how to run one")
}

/// Returns `connected`, `silent 12s` or `lost`. An agent that is silent is declared lost later.
pub fn connection(agent: &AgentDetails) -> String {
    let presence = agent.presence.to_string();
    match agent.silent_seconds {
        Some(seconds) if agent.presence() == AgentPresence::Connected => format!("silent {seconds}s"),
        _ => presence,
    }
}

/// Returns the state of the connection, and `cordoned`, `draining` or `drained` after it.
fn presence(agent: &AgentDetails) -> String {
    let mut presence = connection(agent);
    let style = match agent.presence() {
        AgentPresence::Connected if agent.silent_seconds.is_none() => GREEN,
        AgentPresence::Connected => YELLOW,
        _ => RED,
    };
    let scheduling = &agent.scheduling.state;
    if !matches!(&**scheduling, "eligible" | "") {
        presence = format!("{presence},{scheduling}");
        return paint(if style == GREEN { YELLOW } else { style }, &presence);
    }
    paint(style, &presence)
}

/// Returns what keeps new tasks away from the agent, and what else is wrong with its machine.
fn conditions(agent: &AgentDetails) -> String {
    let messages: Vec<&str> = agent.conditions.iter().map(|condition| condition.message.as_str()).collect();
    if messages.is_empty() { String::new() } else { paint(YELLOW, &messages.join("; ")) }
}

/// Returns the role of the agent, if it has one, and its attributes.
fn properties(agent: &AgentDetails) -> String {
    let role = (!matches!(&*agent.role, "*" | "")).then(|| format!("only for role {}", agent.role));
    let pairs = agent.attributes.iter().map(|(name, value)| format!("{name}:{value}"));
    role.into_iter().chain(pairs).collect::<Vec<String>>().join("; ")
}

/// Returns how many devices of each kind tasks have, such as `gpu 2/8`.
fn devices(agent: &AgentDetails) -> String {
    let mut kinds: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    for device in &agent.devices {
        let (used, total) = kinds.entry(&device.kind).or_default();
        *used += usize::from(device.task.is_some());
        *total += 1;
    }
    let counts: Vec<String> =
        kinds.iter().map(|(kind, (used, total))| format!("{kind} {used}/{total}")).collect();
    counts.join("; ")
}

/// Returns the agent with this id, short id, host name or address.
pub(super) async fn find(master: &MasterClient, name: &str) -> anyhow::Result<AgentDetails> {
    choose(&master.get::<AgentList>("/v2/agents").await?.agents, name).cloned()
}

fn choose<'a>(agents: &'a [AgentDetails], name: &str) -> anyhow::Result<&'a AgentDetails> {
    let has_id = |agent: &&AgentDetails| agent.id == name || short_agent(&agent.id) == name;
    let mut named: Vec<&AgentDetails> = agents.iter().filter(|agent| agent.hostname == name).collect();
    if named.is_empty() {
        // The `host` of a task may be an address.
        named.extend(agents.iter().filter(|agent| agent.ip == name));
    }
    match (agents.iter().find(has_id), &named[..]) {
        (None, []) => bail!("there is no agent {name}; `clusterctl agents` lists them"),
        (Some(agent), []) | (None, &[agent]) => Ok(agent),
        (Some(agent), &[same]) if agent.id == same.id => Ok(agent),
        // An agent chooses its host name, and could have another agent thrown out in its place.
        (Some(agent), _) => bail!(
            "{name} is the id of the agent on {} and the host name of {}. Give the id of one; the first is {} or {}",
            agent.hostname,
            ids(&named),
            short_agent(&agent.id),
            agent.id
        ),
        (None, _) => bail!("several agents have the host name {name}. Give the id of one: {}", ids(&named)),
    }
}

/// Names agents by their short ids, with what tells an old agent from the one that has replaced it.
fn ids(agents: &[&AgentDetails]) -> String {
    let id = |agent: &&AgentDetails| format!("{} ({})", short_agent(&agent.id), connection(agent));
    let mut ids: Vec<String> = agents.iter().take(NAMED_MAX).map(id).collect();
    if agents.len() > NAMED_MAX {
        ids.push(format!("and {} more in `clusterctl agents`", agents.len() - NAMED_MAX));
    }
    ids.join(", ")
}

fn agent_path(agent: &AgentDetails) -> String {
    format!("/v2/agents/{}", agent.id)
}

async fn schedule(
    master: &MasterClient,
    output: Output,
    name: &str,
    verb: &str,
    result: &str,
) -> anyhow::Result<()> {
    let agent = find(master, name).await?;
    let answer = master.call(Method::POST, &format!("{}/{verb}", agent_path(&agent)), None).await?;
    if output == Output::Json {
        return print_json(&take_field(answer, "agent"));
    }
    terminal::print(&format!("agent {name} {result}"));
    Ok(())
}

async fn drain(
    master: &MasterClient,
    output: Output,
    name: &str,
    deadline: Duration,
    move_volumes: bool,
    force: bool,
    detach: bool,
) -> anyhow::Result<()> {
    let agent = find(master, name).await?;
    let path = agent_path(&agent);

    let moved = if move_volumes { volumes::on_agent(master, &agent.id).await? } else { Vec::new() };
    let option = if move_volumes { "&moveVolumes=true" } else { "" };
    let force = if force { "&force=true" } else { "" };
    let request = format!("{path}/drain?deadline={}{option}{force}", deadline.as_secs());
    let mut answer = master.call(Method::POST, &request, None).await?;
    if !detach {
        volumes::await_moves(master, output, &moved).await?;
    }
    let mut said = BTreeSet::new();
    while parse::<OneAgent>(&answer)?.agent.task_count > 0 {
        answer = master.get(&format!("{path}?embed=tasks")).await?;
        let OneAgent { agent } = parse(&answer)?;
        if output == Output::Table {
            progress(&agent, &mut said).iter().for_each(|line| terminal::print(line));
        }
        if !matches!(agent.scheduling.state(), SchedulingState::Draining | SchedulingState::Drained) {
            bail!("agent {name} was resumed or cordoned meanwhile and keeps the tasks that are left");
        }
        if detach {
            break;
        }
        tokio::time::sleep(DRAIN_POLL).await;
    }
    if !detach && parse::<OneAgent>(&answer)?.agent.uploads_to_copy.is_some() {
        answer = await_copies(master, output, &path).await?;
    }
    if output == Output::Json {
        return print_json(&take_field(answer, "agent"));
    }
    match detach {
        true => terminal::print(&format!(
            "agent {name} is being drained; `clusterctl agents` says when it is `drained`"
        )),
        false => terminal::print(&format!(
            "agent {name} has no tasks left; it gets no new ones until `clusterctl agents resume {name}`"
        )),
    }
    Ok(())
}

/// Waits until other agents hold the uploads of a drained one, which may be switched off next. Returns its last description.
async fn await_copies(
    master: &MasterClient,
    output: Output,
    path: &str,
) -> anyhow::Result<serde_json::Value> {
    let (mut left, mut changed_at) = (0, std::time::Instant::now());
    loop {
        let answer = master.get(path).await?;
        let Some(count) = parse::<OneAgent>(&answer)?.agent.uploads_to_copy else { return Ok(answer) };
        if count != left {
            (left, changed_at) = (count, std::time::Instant::now());
            if output == Output::Table {
                terminal::print(&format!("uploads left to copy to other agents: {left}"));
            }
        } else if changed_at.elapsed() > COPY_PATIENCE {
            bail!(
                "the agent has no tasks left, but other agents have not taken all its uploads yet: check their free disk space"
            );
        }
        tokio::time::sleep(DRAIN_POLL).await;
    }
}

/// Returns how many tasks are left, and why those that do not move stay and until when, unless `said` has the reason already. The
/// free resources of agents change all the time, so a reason in which only numbers differ is not said again.
fn progress(agent: &AgentDetails, said: &mut BTreeSet<String>) -> Vec<String> {
    let tasks = || agent.tasks.iter().flatten();
    let left = match tasks().count() {
        0 => return Vec::new(),
        1 => "1 task left".to_owned(),
        count => format!("{count} tasks left"),
    };
    let mut lines: Vec<String> = said.insert(left.clone()).then_some(left).into_iter().collect();
    let deadline = agent.scheduling.deadline;
    for task in tasks() {
        let (app, Some(reason)) = (&task.app_id, task.stays_because.as_deref()) else { continue };
        let without_numbers = reason.replace(|letter: char| letter.is_ascii_digit() || letter == '.', "");
        if said.insert(format!("{app} {without_numbers}")) {
            let end = deadline.filter(|_| task.state() != TaskPhase::Killing && !task.keeps_majority);
            let end = end.map_or_else(String::new, |at| format!(", and is ended at {at}"));
            lines.push(format!("  {app} stays{end}: {reason}"));
        }
    }
    lines
}

async fn remove(
    master: &MasterClient,
    output: Output,
    name: &str,
    wipe: bool,
    start_empty: &[String],
) -> anyhow::Result<()> {
    let agent = find(master, name).await?;
    let path = format!(
        "{}?wipe={wipe}{}",
        agent_path(&agent),
        crate::lookups::cluster::start_empty_query(start_empty)
    );
    let answer = master.call(Method::DELETE, &path, None).await?;
    if output == Output::Json {
        return print_json(&answer);
    }
    terminal::print(&format!("agent {name} is removed"));
    if let Some(warning) = removal_warning(&agent) {
        terminal::print_error(&format!("{}: {warning}", paint(YELLOW, "warning")));
    }
    Ok(())
}

/// Returns what a person has to do after the removal of an agent that had tasks. If it has only lost its data directory, they run
/// on, and no agent knows them.
fn removal_warning(agent: &AgentDetails) -> Option<String> {
    let host = &agent.hostname;
    (agent.task_count > 0).then(|| {
        format!(
            "its tasks start elsewhere now, and the old ones may still run on {host} beside them: restart this machine, \
             unless it is off"
        )
    })
}

async fn revoke(master: &MasterClient, output: Output, name: &str) -> anyhow::Result<()> {
    let agent = find(master, name).await?;
    master.execute(Method::POST, &format!("{}/revoke", agent_path(&agent)), None).await?;
    print_done(output, &format!("agent {name} is thrown out; switch its machine off"))
}

#[cfg(test)]
mod tests {
    use api::AgentDetails;
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{V2, typed};

    #[test]
    fn agents_are_found_by_id_and_by_a_host_name_that_only_one_has() {
        let agent = |id: &str, host: &str| -> AgentDetails {
            typed!({"id": id, "hostname": host, "presence": "connected"})
        };
        let mut agents = ["c-S1", "c-S2", "c-S3"].map(|id| agent(id, "n2")).to_vec();
        agents[0].presence = "lost".into();
        agents[1].silent_seconds = Some(9);
        agents.push(agent("c-S0", "n1"));
        let id = |name| choose(&agents, name).map(|agent| json!(agent.id)).map_err(|it| it.to_string());
        assert_eq!((id("n1"), id("c-S2")), (Ok(json!("c-S0")), Ok(json!("c-S2"))));
        assert_eq!(id("S1"), Ok(json!("c-S1")));
        assert!(
            id("n2").unwrap_err().ends_with("Give the id of one: S1 (lost), S2 (silent 9s), S3 (connected)")
        );
        assert!(id("n3").unwrap_err().contains("there is no agent n3"));
        for taken in ["S0", "c-S0"] {
            let agents = [agent("c-S0", "n1"), agent("c-S1", taken)];
            let ambiguous = choose(&agents, taken).unwrap_err().to_string();
            assert!(
                ambiguous.contains("host name of S1") && ambiguous.ends_with("S0 or c-S0"),
                "{ambiguous}"
            );
        }
    }

    #[test]
    fn the_removal_of_an_agent_with_tasks_warns_that_they_may_still_run() {
        let warning = |tasks: u32| removal_warning(&typed!({"hostname": "n2", "taskCount": tasks}));
        assert!(warning(1).is_some_and(|text| text.contains("may still run on n2")));
        assert_eq!(warning(0), None);
    }

    #[test]
    fn devices_are_counted_by_kind() {
        let device = |kind: &str, task: Value| json!({"kind": kind, "id": "x", "task": task});
        let agent = typed!({"devices": [device("gpu", json!("t1")), device("gpu", Value::Null),
            device("fpga", Value::Null)]});
        assert_eq!((devices(&agent).as_str(), devices(&typed!({})).as_str()), ("fpga 0/1; gpu 1/2", ""));
    }

    #[test]
    fn progress_names_each_reason_once() {
        let task = |app: &str, reason: Value| json!({"appId": app, "staysBecause": reason});
        let free = |cpus: &str| json!(format!("needs 2.0 cpus, {cpus} free"));
        let mut said = BTreeSet::new();
        for (tasks, expected) in [
            (
                vec![task("/web", Value::Null), task("/db", free("1.5")), task("/db", free("1.5"))],
                vec!["3 tasks left", "  /db stays: needs 2.0 cpus, 1.5 free"],
            ),
            (vec![task("/web", Value::Null), task("/db", free("1"))], vec!["2 tasks left"]),
            (
                vec![task("/web", free("1")), task("/db", json!("why"))],
                vec!["  /web stays: needs 2.0 cpus, 1 free", "  /db stays: why"],
            ),
            (vec![task("/db", json!("why"))], vec!["1 task left"]),
            (vec![], vec![]),
        ] {
            assert_eq!(progress(&typed!({"tasks": tasks}), &mut said), expected);
        }
    }

    #[test]
    fn progress_says_when_a_task_that_stays_is_ended() {
        let task = |state: &str| json!({"appId": state, "state": state, "staysBecause": "why"});
        let tasks = ["TASK_RUNNING", "TASK_KILLING"].map(task);
        let agent = typed!({"scheduling": {"deadline": V2}, "tasks": tasks});
        let expected =
            [&format!("  TASK_RUNNING stays, and is ended at {V2}: why"), "  TASK_KILLING stays: why"];
        assert_eq!(progress(&agent, &mut BTreeSet::new())[1..], expected);
    }
}
