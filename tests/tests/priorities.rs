//! A full cluster of processes, with two agents of 4 CPUs: the order of the queue, preemption and quotas. A run ends when the
//! test creates a file for it, so that nothing depends on time.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, ensure};
use harness::{Daemon, ProcessCluster, RestClient, wait_until};
use serde_json::{Value, json};

/// Runs of one CPU in the backlog, of which 8 fit.
const BACKLOG: usize = 140;
/// The file that ends every run.
const ALL: &str = "all";

/// The programs come first, since they have to be dropped before their cluster.
struct SharedCluster {
    _programs: [Daemon; 3],
    cluster: ProcessCluster,
    /// Where tasks look for the files that end them.
    ends: tempfile::TempDir,
}

/// A run whose task is running.
struct StartedWork {
    path: String,
    task: String,
    host: String,
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns a time of Marathon's or Metronome's API without its zone, so that times of both can be compared.
fn time(value: &Value) -> anyhow::Result<String> {
    let time = value.as_str().with_context(|| format!("{value} is no time"))?;
    Ok(time.trim_end_matches('Z').trim_end_matches("+0000").to_owned())
}

impl SharedCluster {
    fn start() -> anyhow::Result<Self> {
        let (cluster, ends) = (ProcessCluster::new()?, tempfile::tempdir()?);
        fs::set_permissions(ends.path(), Permissions::from_mode(0o755))?;
        let agent = |name: &str| cluster.agent_with(name, "process", &["--no-resolver", "--cpus", "4"]);
        let _programs = [cluster.master()?, agent("agent-1")?, agent("agent-2")?];
        cluster.wait_for_agents(2)?;
        Ok(Self { _programs, cluster, ends })
    }

    /// Creates a job of one CPU that is never retried, and starts runs of it.
    fn submit(&self, job: &str, runs: usize) -> anyhow::Result<()> {
        let ends = self.ends.path().display();
        let cmd = format!("until [ -e {ends}/$MESOS_TASK_ID ] || [ -e {ends}/{ALL} ]; do sleep 0.1; done");
        let definition = json!({"id": job, "run": {"cpus": 1, "mem": 32, "disk": 0, "cmd": cmd}});
        self.cluster.request_ok("POST", "/v1/jobs", &definition)?;
        let path = format!("/v1/jobs/{job}/runs");
        (0..runs).try_for_each(|_| self.cluster.request_ok("POST", &path, &Value::Null).map(drop))
    }

    fn set_quota(&self, group: &str, quota: &Value) -> anyhow::Result<()> {
        self.cluster.request_ok("PATCH", &format!("/v1/quotas/{group}"), quota).map(drop)
    }

    fn create_whole_agent_app(&self, priority: i32) -> anyhow::Result<()> {
        let app =
            json!({"id": "/web", "cmd": "exec sleep 100000", "cpus": 4, "mem": 32, "priority": priority});
        self.cluster.create_app(&app)
    }

    /// Returns the tasks of a job's active runs, each with the path of its run as `run`.
    fn tasks_of(&self, job: &str) -> anyhow::Result<Vec<Value>> {
        let runs = self.cluster.get(&format!("/v1/jobs/{job}/runs?extensions=true"))?;
        let mut tasks = Vec::new();
        for run in items(&runs) {
            for mut task in items(&run["tasks"]).cloned() {
                task["run"] = format!("/v1/jobs/{job}/runs/{}?extensions=true", text(&run["id"])).into();
                tasks.push(task);
            }
        }
        Ok(tasks)
    }

    fn evicted(&self, job: &str) -> anyhow::Result<Vec<Value>> {
        Ok(self.tasks_of(job)?.into_iter().filter(|task| task["eviction"].is_object()).collect())
    }

    /// Waits until exactly `count` runs of a job have a task, and all of these run.
    fn wait_for_running(&self, job: &str, count: usize) -> anyhow::Result<Vec<StartedWork>> {
        wait_until(&format!("{count} running tasks of {job}"), || {
            let mut tasks = self.tasks_of(job)?;
            tasks.retain(|task| task["completedAt"].is_null());
            let all_run = tasks.iter().all(|task| task["status"] == "TASK_RUNNING");
            ensure!(all_run && tasks.len() == count, "{tasks:?}");
            let started = |task: &Value| StartedWork {
                path: text(&task["run"]),
                task: text(&task["id"]),
                host: text(&task["host"]),
            };
            Ok(tasks.iter().map(started).collect())
        })
    }

    /// Lets a run end, and returns when its task has ended.
    fn finish(&self, run: &StartedWork) -> anyhow::Result<String> {
        fs::write(self.ends.path().join(&run.task), "")?;
        let ended = wait_until("the end of a run", || {
            let ended = self.cluster.get(&run.path)?;
            ensure!(ended["completedAt"].is_string(), "{ended}");
            Ok(ended)
        })?;
        ensure!(ended["status"] == "SUCCESS" && ended["attempts"] == 1, "{ended}");
        time(&ended["tasks"][0]["completedAt"])
    }

    /// Lets all runs end, and waits until `count` of a job have succeeded. None may have failed.
    fn finish_all(&self, job: &str, count: usize) -> anyhow::Result<()> {
        fs::write(self.ends.path().join(ALL), "")?;
        wait_until(&format!("all runs of {job}"), || {
            let history =
                self.cluster.get(&format!("/v1/jobs/{job}?embed=historySummary"))?["historySummary"].take();
            ensure!(history["successCount"] == count && history["failureCount"] == 0, "{history}");
            Ok(())
        })
    }

    /// Waits until exactly `count` runs of a job are queued with a reason that has this word.
    fn wait_for_queued(&self, job: &str, count: usize, word: &str) -> anyhow::Result<()> {
        wait_until(&format!("{count} queued runs of {job}"), || {
            let queue = self.cluster.get("/v1/queue?extensions=true")?;
            let runs =
                items(&queue).filter(|item| item["jobId"] == job).flat_map(|item| items(&item["runs"]));
            ensure!(runs.filter(|run| text(&run["reason"]).contains(word)).count() == count, "{queue}");
            Ok(())
        })
    }

    /// Waits until the task of `/web` runs, and returns it.
    fn wait_for_app(&self) -> anyhow::Result<Value> {
        self.cluster.wait_until_running("web", 1)?;
        Ok(self.cluster.app("web")?["tasks"][0].take())
    }
}

#[test]
fn an_app_behind_a_backlog_starts_when_the_current_runs_of_one_agent_finish() -> anyhow::Result<()> {
    let shared = SharedCluster::start()?;
    shared.submit("backlog", BACKLOG)?;
    let mut current = shared.wait_for_running("backlog", 8)?;
    shared.create_whole_agent_app(0)?;
    wait_until("the app to be first in the queue", || {
        let queue = shared.cluster.get("/v2/queue?extensions=true")?;
        let standing = &queue["queue"][0]["standing"];
        ensure!(standing["position"] == 1 && standing["missing"]["cpus"] == 4.0, "{queue}");
        ensure!(text(&standing["heldBy"][0]["name"]).contains("backlog"), "{queue}");
        Ok(())
    })?;

    // One at a time and on both agents in turn, so that the backlog could take every CPU that becomes free.
    current.sort_by(|one, other| one.host.cmp(&other.host));
    let mut ends = Vec::new();
    for run in [0, 4, 1, 5, 2, 6, 3, 7].map(|index| &current[index]) {
        ends.push((&run.host, shared.finish(run)?));
    }
    let app = shared.wait_for_app()?;
    let (host, placed_at) = (text(&app["host"]), time(&app["stagedAt"])?);
    ensure!(ends.iter().all(|(on, at)| **on != host || *at <= placed_at), "{app} after {ends:?}");
    let next = shared.wait_for_running("backlog", 4)?;
    ensure!(next.iter().all(|run| run.host != host), "the other agent works on the backlog");
    let evicted = shared.evicted("backlog")?;
    ensure!(evicted.is_empty(), "nothing is evicted without a priority: {evicted:?}");
    Ok(())
}

#[test]
fn an_app_with_a_priority_evicts_the_runs_of_one_agent_which_finish_later() -> anyhow::Result<()> {
    let shared = SharedCluster::start()?;
    shared.submit("backlog", BACKLOG)?;
    let before = shared.wait_for_running("backlog", 8)?;
    shared.create_whole_agent_app(10)?;
    let app = shared.wait_for_app()?;

    let evicted = shared.evicted("backlog")?;
    ensure!(evicted.len() == 4, "{evicted:?}");
    for task in &evicted {
        ensure!(task["eviction"] == json!({"cause": "priority", "by": "/web"}), "{task}");
        ensure!(
            task["host"] == app["host"] && time(&task["completedAt"])? <= time(&app["stagedAt"])?,
            "{task}, {app}"
        );
    }
    let spared: BTreeSet<String> =
        before.into_iter().filter(|run| app["host"] != run.host).map(|run| run.task).collect();
    let running: BTreeSet<String> =
        shared.wait_for_running("backlog", 4)?.into_iter().map(|run| run.task).collect();
    ensure!(running == spared, "{running:?} run in place of {spared:?}");
    shared.finish_all("backlog", BACKLOG)
}

#[test]
fn a_group_with_a_token_evicts_others_only_once_an_administrator_allows_a_priority() -> anyhow::Result<()> {
    let shared = SharedCluster::start()?;
    shared.submit("shop.work", 8)?;
    shared.wait_for_running("shop.work", 8)?;
    shared.cluster.request_ok("POST", "/v1/tokens?role=deploy&group=/research", &Value::Null)?;
    let app =
        json!({"id": "/research/train", "cmd": "exec sleep 100000", "cpus": 4, "mem": 32, "priority": 1});
    shared.cluster.create_app(&app)?;
    wait_until("the app to wait", || {
        let queue = shared.cluster.get("/v2/queue?extensions=true")?;
        ensure!(queue["queue"][0]["standing"]["missing"]["cpus"] == 4.0, "{queue}");
        Ok(())
    })?;
    assert_eq!(shared.evicted("shop.work")?, Vec::<Value>::new());

    shared.cluster.request_ok("PATCH", "/v1/policies/research", &json!({"maxPriority": 1}))?;
    shared.cluster.wait_until_running("research/train", 1)?;
    assert_eq!(shared.evicted("shop.work")?.len(), 4);
    Ok(())
}

#[test]
fn runs_over_the_maximum_of_a_quota_wait_and_block_nobody() -> anyhow::Result<()> {
    let shared = SharedCluster::start()?;
    shared.set_quota("team", &json!({"maximum": {"cpus": 2}}))?;
    shared.submit("team.work", 4)?;
    let first = shared.wait_for_running("team.work", 2)?;
    shared.wait_for_queued("team.work", 2, "maximum")?;
    shared.submit("other.work", 5)?;
    shared.wait_for_running("other.work", 5)?;

    // Both keep running, and the next one has to wait for both.
    shared.set_quota("team", &json!({"maximum": {"cpus": 1}}))?;
    let quota = shared.cluster.get("/v1/quotas/team")?;
    let used = items(&quota["quotas"]).find(|one| one["group"] == "/team").map(|one| &one["used"]["cpus"]);
    ensure!(used == Some(&json!(2.0)), "{quota}");
    shared.finish(&first[0])?;
    let last_end = shared.finish(&first[1])?;
    let next = shared.wait_for_running("team.work", 1)?;
    let run = shared.cluster.get(&next[0].path)?;
    ensure!(time(&run["tasks"][0]["startedAt"])? >= last_end, "{run} before {last_end}");
    shared.wait_for_queued("team.work", 1, "maximum")?;

    shared.cluster.request_ok("DELETE", "/v1/quotas/team", &Value::Null)?;
    shared.wait_for_running("team.work", 2)?;
    shared.finish_all("team.work", 4)
}

#[test]
fn a_guarantee_that_was_lent_is_taken_back_and_no_more() -> anyhow::Result<()> {
    let shared = SharedCluster::start()?;
    shared.set_quota("team", &json!({"guarantee": {"cpus": 3}}))?;
    shared.submit("guest.work", 8)?;
    shared.wait_for_running("guest.work", 8)?;
    shared.submit("team.work", 4)?;
    shared.wait_for_running("team.work", 3)?;
    shared.wait_for_queued("team.work", 1, "")?;
    shared.wait_for_running("guest.work", 5)?;

    let evicted = shared.evicted("guest.work")?;
    ensure!(evicted.len() == 3, "{evicted:?}");
    for eviction in evicted.iter().map(|task| &task["eviction"]) {
        ensure!(
            eviction["cause"] == "guarantee" && text(&eviction["by"]).starts_with("run team.work/"),
            "{eviction}"
        );
    }
    shared.finish_all("team.work", 4)?;
    shared.finish_all("guest.work", 8)
}
