//! A client of the masters that runs jobs and reads their output. It goes on while a master is lost.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use api::{JobInfo, RunDetails, RunTaskInfo, TaskList};
use harness::{http, stop};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::cluster::Disruption;

/// Maximum time for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum time of a wait. Each example takes less than a minute, but a busy machine may need longer.
const WAIT_TIMEOUT: Duration = Duration::from_secs(400);
/// Pause between two looks at a run.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// `stopAfterSeconds` of jobs with roles, so that the instances on a lost machine are replaced after a minute and a half.
const STOP_AFTER_SECONDS: u32 = 60;
/// Number of lines of each task that explain a failure.
const LAST_LINES: usize = 8;

/// The REST addresses of all masters.
pub struct ClusterClient(pub Vec<SocketAddr>);

/// A task, and the agent that has its output.
#[derive(Clone, Debug)]
pub struct TaskPlace {
    /// The id of the task.
    pub task: String,
    /// The id of the agent.
    pub agent: String,
}

impl ClusterClient {
    /// Sends a request to one master after the other until one accepts it, and returns the body of the response. A change
    /// may be made twice if a master is lost meanwhile.
    pub fn request(&self, method: &str, path: &str, body: &Value) -> anyhow::Result<String> {
        let bytes = http::json_body(body);
        let mut refusal = anyhow!("there are no masters");
        for master in &self.0 {
            match http::tcp_within(*master, RESPONSE_TIMEOUT, method, path, &bytes) {
                Ok(answer) if answer.status < 300 => return Ok(answer.body),
                Ok(answer) => refusal = anyhow!("{} {}", answer.status, answer.body),
                Err(error) => refusal = error.into(),
            }
        }
        Err(refusal.context(format!("{method} {path}")))
    }

    /// Sends a GET request and returns the JSON of the response.
    pub fn get<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        Ok(serde_json::from_str(&self.request("GET", path, &Value::Null)?)?)
    }

    /// Creates a job and starts a run of it.
    pub fn start_run(&self, job: &Value) -> anyhow::Result<JobRun<'_>> {
        let (id, mut document) = (job["id"].as_str().context("the job has no id")?, job.clone());
        if document["roles"].is_array() {
            document["run"]["restart"]["stopAfterSeconds"] = json!(STOP_AFTER_SECONDS);
        }
        self.request("POST", "/v1/jobs", &document)?;
        let started = self.request("POST", &format!("/v1/jobs/{id}/runs"), &Value::Null)?;
        let RunDetails { id: run, .. } = serde_json::from_str(&started)?;
        let roles = job["roles"].as_array().into_iter().flatten();
        let instances = roles.map(|role| role["instances"].as_u64().unwrap_or(1)).sum::<u64>().max(1);
        Ok(JobRun { client: self, job: format!("/v1/jobs/{id}"), run, instances })
    }

    /// Returns the tasks that an app has now.
    pub fn tasks_of_app(&self, app: &str) -> anyhow::Result<Vec<TaskPlace>> {
        let TaskList { tasks } = self.get(&format!("/v2/apps{app}/tasks"))?;
        Ok(tasks.into_iter().map(|task| TaskPlace { task: task.id, agent: task.slave_id }).collect())
    }

    /// Removes all jobs and apps, which an example that has failed may have left.
    pub fn remove_all(&self) -> anyhow::Result<()> {
        for JobInfo { id: job, .. } in self.get::<Vec<_>>("/v1/jobs")? {
            self.request("DELETE", &format!("/v1/jobs/{job}?stopCurrentJobRuns=true"), &Value::Null)?;
        }
        self.request("DELETE", "/v2/groups?force=true", &Value::Null).map(drop)
    }

    /// Returns what a task has printed so far, on both of its streams.
    pub fn output(&self, place: &TaskPlace) -> anyhow::Result<String> {
        Ok(self.log(place, "stdout")? + &self.log(place, "stderr")?)
    }

    fn log(&self, TaskPlace { task, agent }: &TaskPlace, file: &str) -> anyhow::Result<String> {
        self.request("GET", &format!("/v1/logs/{task}?file={file}&agent={agent}"), &Value::Null)
    }
}

/// Calls `attempt` until it succeeds, and returns its result.
pub fn wait<T>(what: &str, mut attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match attempt() {
            Ok(found) => return Ok(found),
            Err(error) if stop::requested() || Instant::now() > deadline => {
                return Err(error.context(format!("waited for {what}")));
            }
            Err(_) => std::thread::sleep(POLL_INTERVAL),
        }
    }
}

/// A run of a job.
pub struct JobRun<'c> {
    client: &'c ClusterClient,
    /// The path of the job.
    job: String,
    run: String,
    /// The number of its instances.
    instances: u64,
}

impl JobRun<'_> {
    fn fetch(&self) -> anyhow::Result<RunDetails> {
        self.client.get(&format!("{}/runs/{}?extensions=true", self.job, self.run))
    }

    /// Calls `attempt` with the run until it succeeds. Fails at once when the run has ended.
    fn wait<T>(&self, what: &str, attempt: impl Fn(&RunDetails) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let found = wait(what, || {
            let run = self.fetch()?;
            match attempt(&run) {
                Err(error) if run.completed_at.is_some() => Ok(Err(error.context("the run has ended"))),
                attempted => attempted.map(Ok),
            }
        });
        found.flatten().with_context(|| self.describe())
    }

    /// Waits until an instance, such as `worker-1`, has printed a text. Returns its task.
    pub fn wait_for_output(&self, instance: &str, text: &str) -> anyhow::Result<TaskPlace> {
        self.wait(&format!("{instance} to print {text:?}"), |run| {
            let place = latest_task(run, instance)?;
            ensure!(self.client.output(&place)?.contains(text), "it has not printed that yet");
            Ok(place)
        })
    }

    /// Waits until the run has succeeded. Fails if tasks were started again although the disruption has ended none.
    pub fn wait_for_success(&self, disruption: Disruption) -> anyhow::Result<()> {
        let attempts = self.wait("the end of the run", |run| {
            ensure!(run.status == "SUCCESS", "it is {}", run.status);
            run.attempts.map(u64::from).context("the run has no attempts")
        })?;
        let has_restarted = attempts > self.instances;
        ensure!(
            disruption.ends_tasks() || !has_restarted,
            "{attempts} tasks were started for {} instances",
            self.instances
        );
        Ok(())
    }

    /// Returns what the latest task of an instance has printed on its standard output.
    pub fn result(&self, instance: &str) -> anyhow::Result<String> {
        self.client.log(&latest_task(&self.fetch()?, instance)?, "stdout")
    }

    /// Removes the job.
    pub fn remove(self) -> anyhow::Result<()> {
        let path = format!("{}?stopCurrentJobRuns=true", self.job);
        self.client.request("DELETE", &path, &Value::Null).map(drop)
    }

    /// Returns the state of the run, and the last lines of each of its tasks.
    fn describe(&self) -> String {
        let Ok(run) = self.fetch() else { return "the run cannot be read".to_owned() };
        let mut text = format!("run {}: {} {}", self.run, run.status, run.reason.unwrap_or_default());
        for task in &run.tasks {
            text += &format!("\n{:?} {} {:?}", task.instance, task.status, task.message);
            let output = task_place(task).and_then(|place| self.client.output(&place)).unwrap_or_default();
            let lines: Vec<&str> = output.lines().collect();
            let last = &lines[lines.len().saturating_sub(LAST_LINES)..];
            text.extend(last.iter().map(|line| format!("\n    {line}")));
        }
        text
    }
}

fn task_place(task: &RunTaskInfo) -> anyhow::Result<TaskPlace> {
    let agent = task.agent_id.clone().with_context(|| format!("{} has no agent", task.id))?;
    Ok(TaskPlace { task: task.id.clone(), agent })
}

/// Returns the latest task of an instance of a run; an empty name stands for that of a job without roles.
fn latest_task(run: &RunDetails, instance: &str) -> anyhow::Result<TaskPlace> {
    let task = run.tasks.iter().rfind(|task| task.instance.as_deref().unwrap_or_default() == instance);
    task_place(task.with_context(|| format!("{instance} has no task yet"))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_task_of_an_instance_is_the_last_one_of_the_run() {
        let task = |id: &str, instance: &str| json!({"id": id, "instance": instance, "agentId": "a"});
        let run = json!({"tasks": [task("1", "w-0"), task("2", "w-1"), task("3", "w-0"), task("4", "w-1")]});
        let run = serde_json::from_value(run).unwrap();
        assert_eq!(latest_task(&run, "w-0").unwrap().task, "3");
        assert!(latest_task(&run, "w-2").is_err());
        let single = serde_json::from_value(json!({"tasks": [{"id": "1", "agentId": "a"}]})).unwrap();
        assert_eq!(latest_task(&single, "").unwrap().task, "1");
    }
}
