//! `clusterctl top`: the agents and tasks that use the most CPU and memory.

use std::cmp::Reverse;
use std::io::{self, IsTerminal};

use api::{AgentDetails, AgentList, AgentTask, OneAgent, UsageInfo};
use client::MasterClient;

use crate::args::Output;
use crate::lookups::ids::short_task;
use crate::output::cells::mebibytes;
use crate::output::listing::{Listing, show, take_field};
use crate::output::table::{number, table};

/// Number of agents that are shown.
const AGENTS_SHOWN: usize = 8;
/// Number of tasks that are shown.
const TASKS_SHOWN: usize = 20;
/// Number of agents whose tasks are compared, the busiest ones. The tasks of a large cluster are hundreds of megabytes.
const AGENTS_COMPARED: usize = 20;

/// Shows the agents and tasks once or, on a terminal, again and again.
pub async fn run(master: &MasterClient, output: Output) -> anyhow::Result<()> {
    let watch = output == Output::Table && io::stdout().is_terminal();
    show(output, watch, async || {
        if output == Output::Json {
            let agents = master.get("/v2/agents?embed=tasks").await?;
            return Ok(Listing::Json(take_field(agents, "agents")));
        }
        Ok(Listing::Lines(lines(&busiest_agents(master).await?)))
    })
    .await
}

/// Returns all agents, the busiest first, and the busiest ones with their tasks.
async fn busiest_agents(master: &MasterClient) -> anyhow::Result<Vec<AgentDetails>> {
    let AgentList { mut agents } = master.get("/v2/agents").await?;
    agents.sort_by_key(|agent| Reverse(usage(agent.used)));
    for agent in agents.iter_mut().take(AGENTS_COMPARED) {
        let path = format!("/v2/agents/{}?embed=tasks", agent.id);
        // An agent that was removed meanwhile has none.
        if let Some(found) = master.get_optional::<OneAgent>(&path).await? {
            *agent = found.agent;
        }
    }
    Ok(agents)
}

/// Returns the used CPUs in thousandths and the used memory, to sort by them.
fn usage(used: Option<UsageInfo>) -> (u64, u64) {
    used.map_or((0, 0), |used| ((used.cpus * 1000.0) as u64, used.mem_bytes))
}

fn lines(agents: &[AgentDetails]) -> Vec<String> {
    let mut rows = table(&["HOST", "TASKS", "CPUS", "OF", "MEM", "OF"]);
    for agent in agents.iter().take(AGENTS_SHOWN) {
        rows.add_row([
            agent.hostname.to_string(),
            number(agent.task_count),
            number(agent.used.map(|used| used.cpus)),
            number(agent.capacity.cpus),
            mebibytes(agent.used),
            number(agent.capacity.mem),
        ]);
    }
    let mut lines = rows.lines(&[1, 2, 3, 4, 5], "no agents; `clusterctl agent --help` says how to run one");
    let mut tasks: Vec<(&AgentDetails, &AgentTask)> = Vec::new();
    for agent in agents {
        tasks.extend(agent.tasks.iter().flatten().map(|task| (agent, task)));
    }
    tasks.sort_by_key(|(_, task)| Reverse(usage(task.used)));
    let mut rows = table(&["TASK", "APP", "HOST", "CPUS", "OF", "MEM", "OF"]);
    for (agent, task) in tasks.into_iter().take(TASKS_SHOWN) {
        rows.add_row([
            short_task(&task.id),
            task.app_id.to_string(),
            agent.hostname.to_string(),
            number(task.used.map(|used| used.cpus)),
            number(task.reserved.cpus),
            mebibytes(task.used),
            number(task.reserved.mem),
        ]);
    }
    lines.push(String::new());
    if agents.len() > AGENTS_COMPARED {
        lines.push(format!("of the {AGENTS_COMPARED} agents that use the most CPU:"));
    }
    lines.extend(rows.lines(&[3, 4, 5, 6], "no tasks"));
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::typed;

    #[test]
    fn the_busiest_come_first() {
        let task = |id: &str, cpus: f64| json!({"id": id, "appId": "/a", "used": {"cpus": cpus, "memBytes": 1 << 20}});
        let agent = |host: &str, cpus: f64, tasks: Value| typed!({"hostname": host, "used": {"cpus": cpus}, "tasks": tasks});
        let agents = [
            agent("n2", 2.0, json!([task("t3", 0.5)])),
            agent("n1", 1.6, json!([task("t1", 0.1), task("t2", 1.5)])),
        ];
        let firsts: Vec<String> =
            lines(&agents).iter().map(|line| line.split(' ').next().unwrap_or_default().to_owned()).collect();
        assert_eq!(firsts, ["HOST", "n2", "n1", "", "TASK", "t2", "t3", "t1"]);
    }
}
