//! Checks of a cluster without active faults: it is healthy, all masters have the same state, and the tasks
//! in that state are the processes of the machine.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use anyhow::{Context, bail, ensure};
use serde_json::Value;

use super::netns_cluster::{NetnsCluster, Role};
use super::rest::{call, get, list};
use crate::machines::namespace::APP_GROUP;
use crate::machines::task_processes;

/// REST paths whose responses must be equal on all masters, each read from the master's own state.
const VIEWS: [&str; 3] = ["/v2/apps?stale=true", "/v2/tasks?stale=true", "/v2/deployments?stale=true"];

/// Checks that all masters are reachable voters with one leader, and that all agents are connected.
pub fn check_healthy(cluster: &NetnsCluster) -> anyhow::Result<()> {
    let https = cluster.http_addresses();
    for address in &https {
        let reported = get(*address, "/v2/masters")?;
        let masters = list(&reported, "masters")?;
        let voters = masters.iter().filter(|master| master["role"] == "voter").count();
        let leaders = masters.iter().filter(|master| master["leader"] == true).count();
        let unreachable = masters.iter().any(|master| master["reachable"] == false);
        ensure!(
            (masters.len(), voters, leaders, unreachable) == (https.len(), https.len(), 1, false),
            "the masters are not healthy according to {address}: {reported}"
        );
    }
    check_agents_connected(cluster, *https.first().context("no masters")?)
}

/// Checks that all agents are connected according to this master.
pub fn check_agents_connected(cluster: &NetnsCluster, address: SocketAddr) -> anyhow::Result<()> {
    let reported = get(address, "/v2/agents")?;
    let connected =
        list(&reported, "agents")?.iter().filter(|agent| agent["presence"] == "connected").count();
    let wanted = cluster.nodes(Role::Agent).len();
    ensure!(connected == wanted, "{connected} of {wanted} agents are connected: {reported}");
    Ok(())
}

/// Checks that every app has all its tasks running and that no deployment is active. Deployments that a fault
/// has stopped, because it killed a new task, are continued.
pub fn check_all_running(address: SocketAddr) -> anyhow::Result<()> {
    let deployments = get(address, "/v2/deployments?extensions=true")?;
    for stopped in
        deployments.as_array().into_iter().flatten().filter(|one| one["waits"][0]["cause"] == "failure")
    {
        let path = format!("/v2/deployments/{}/retry", stopped["id"].as_str().unwrap_or_default());
        call(address, "POST", &path, &Value::Null)?;
    }
    let apps = get(address, "/v2/apps")?;
    for app in list(&apps, "apps")? {
        let (wanted, running) = (&app["instances"], &app["tasksRunning"]);
        ensure!(wanted == running && app["tasksStaged"] == 0, "{}: {running} of {wanted} run", app["id"]);
    }
    let deployments = get(address, "/v2/deployments")?;
    ensure!(deployments.as_array().is_some_and(Vec::is_empty), "there are deployments: {deployments}");
    Ok(())
}

/// Returns the running tasks that the cluster reports, by app.
pub fn reported_tasks(address: SocketAddr) -> anyhow::Result<BTreeMap<String, BTreeSet<String>>> {
    let reported = get(address, "/v2/tasks")?;
    let mut tasks: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for task in list(&reported, "tasks")? {
        ensure!(task["state"] == "TASK_RUNNING", "a task does not run: {task}");
        let [app, id] = ["appId", "id"].map(|key| task[key].as_str().unwrap_or_default().to_owned());
        tasks.entry(app).or_default().insert(id);
    }
    Ok(tasks)
}

/// Checks that each reported task has exactly one process, and that no other task has a process.
pub fn check_processes(address: SocketAddr) -> anyhow::Result<()> {
    let reported: BTreeSet<String> = reported_tasks(address)?.into_values().flatten().collect();
    let processes = task_processes::running();
    let known: BTreeSet<String> = processes.keys().cloned().collect();
    let (missing, orphans) = (reported.difference(&known), known.difference(&reported));
    let (missing, orphans): (Vec<_>, Vec<_>) = (missing.collect(), orphans.collect());
    ensure!(missing.is_empty(), "tasks without a process: {missing:?}");
    ensure!(orphans.is_empty(), "processes of tasks that the cluster does not report: {orphans:?}");
    let duplicates: Vec<_> = processes.iter().filter(|(_, pids)| pids.len() != 1).collect();
    ensure!(duplicates.is_empty(), "tasks with several processes: {duplicates:?}");
    Ok(())
}

/// Checks that all masters have the same state.
pub fn check_equal_states(cluster: &NetnsCluster) -> anyhow::Result<()> {
    for view in VIEWS {
        let reported = cluster.http_addresses().into_iter().map(|address| Ok((address, get(address, view)?)));
        let reported: Vec<(SocketAddr, Value)> = reported.collect::<anyhow::Result<_>>()?;
        if let Some(pair) = reported.windows(2).find(|pair| pair[0].1 != pair[1].1) {
            bail!("{view} differs:\n{}: {}\n{}: {}", pair[0].0, pair[0].1, pair[1].0, pair[1].1);
        }
    }
    Ok(())
}

/// The tasks of an app whose agent gets no faults: start time and pids by task id.
pub type SteadyTasks = BTreeMap<String, (String, Vec<u32>)>;

/// Returns the tasks of the steady app.
pub fn steady_tasks(address: SocketAddr, app: &str) -> anyhow::Result<SteadyTasks> {
    let reported = get(address, &format!("/v2/apps{app}/tasks"))?;
    let processes = task_processes::running();
    let mut steady = SteadyTasks::new();
    for task in list(&reported, "tasks")? {
        let id = task["id"].as_str().unwrap_or_default().to_owned();
        let pids = processes.get(&id).cloned().unwrap_or_default();
        ensure!(task["state"] == "TASK_RUNNING" && pids.len() == 1, "{task} has the processes {pids:?}");
        steady.insert(id, (task["startedAt"].to_string(), pids));
    }
    Ok(steady)
}

/// Checks that after the removal of all apps there are no tasks, no processes of tasks and no control groups.
pub fn check_empty(address: SocketAddr) -> anyhow::Result<()> {
    let reported = reported_tasks(address)?;
    ensure!(reported.is_empty(), "there are still tasks: {reported:?}");
    let processes = task_processes::running();
    ensure!(processes.is_empty(), "there are still processes of tasks: {processes:?}");
    let groups = crate::machines::namespace::control_groups(APP_GROUP);
    ensure!(groups.is_empty(), "there are still control groups: {groups:?}");
    Ok(())
}
