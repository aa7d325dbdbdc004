//! Asks for services while tasks end and are replaced all the time, and compares each answer with the events
//! of the tasks. A change counts from the time of its log entry, which its event contains, so events may come late.

use std::collections::{BTreeSet, HashMap};
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail, ensure};
use base::ids::TaskId;
use base::time::Timestamp;
use dns::names::{TaskHash, hash_in_name, task_hash};
use harness::{RestClient, dns_query, stop, wait_until};
use hickory_proto::rr::{RData, RecordType};
use serde_json::Value;

use super::processors;
use super::servers::DnsCluster;

/// Number of tasks of each app. All of them fit in one answer.
const INSTANCES: usize = 5;
/// Pause between two questions.
const PAUSE: Duration = Duration::from_millis(1);
/// Maximum time without an event. While tasks end all the time, only a change of leader takes seconds.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The tasks that end and are replaced, and the goals.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChangeLoad {
    agents: u32,
    apps: usize,
    /// Average lifetime of a task. Its successor starts a second later.
    lifetime: &'static str,
    /// Duration of the questions in seconds.
    seconds: u64,
    /// Fewest tasks that have to end in a second.
    ends_min: f64,
    /// Maximum time for which answers may differ from the events.
    difference_max: Duration,
}

impl ChangeLoad {
    /// Of 12,500 tasks some 1,100 end in a second, if the masters start the next ones at once after the launch delay.
    pub(super) fn full(seconds: u64) -> Self {
        Self {
            agents: 500,
            apps: 2_500,
            lifetime: "10s",
            seconds,
            ends_min: 1_000.0,
            difference_max: Duration::from_secs(1),
        }
    }

    /// For tests, which run beside others and have programs that were built without optimisation.
    #[cfg(test)]
    pub(super) const SHORT: Self = Self {
        agents: 10,
        apps: 40,
        lifetime: "4s",
        seconds: 10,
        ends_min: 5.0,
        difference_max: Duration::from_secs(5),
    };
}

/// When a task was running, by its events. Times are counted from the start of the recording.
#[derive(Clone, Copy, Debug, PartialEq)]
struct TaskLife {
    from: Duration,
    until: Option<Duration>,
}

/// The tasks of each app, by the hashes in their names.
type TaskLives = HashMap<String, HashMap<TaskHash, TaskLife>>;

/// An answer, with the times of the question and of the answer.
#[derive(Clone, Debug)]
struct SeenAnswer {
    app: String,
    asked: Duration,
    answered: Duration,
    tasks: BTreeSet<TaskHash>,
}

impl SeenAnswer {
    /// Returns by how much earlier or later the answer would agree with the events; zero if it is right. A task that has
    /// not run since the start of the recording has ended before it.
    fn difference(&self, tasks: &HashMap<TaskHash, TaskLife>) -> Duration {
        let shown = self.tasks.iter().map(|task| match tasks.get(task) {
            Some(TaskLife { from, until }) => {
                let ended = until.map_or(Duration::ZERO, |until| self.asked.saturating_sub(until));
                ended.max(from.saturating_sub(self.answered))
            }
            None => self.asked,
        });
        let missing = tasks.iter().filter(|(task, _)| !self.tasks.contains(*task)).map(|(_, life)| {
            let since = self.asked.saturating_sub(life.from);
            life.until.map_or(since, |until| since.min(until.saturating_sub(self.answered)))
        });
        shown.chain(missing).max().unwrap_or_default()
    }
}

/// Runs this part. Returns the goals that were missed: while so many tasks end, no answer is wrong for long.
pub(super) fn run(load: &ChangeLoad, programs: &Path, dir: &Path) -> anyhow::Result<Vec<String>> {
    let all = processors(0, usize::MAX);
    let mut cluster = DnsCluster::start(programs, &dir.join("changes"), 3, &all)?;
    let ending = ["--hollow-exit-after", load.lifetime, "--hollow-exit-code", "1"];
    cluster.add_hollow_agents(load.agents, &all, &ending)?;
    cluster.create_apps(load.apps, INSTANCES, 0)?;
    let servers = cluster.dns();
    for app in 0..load.apps {
        wait_until("the first tasks", || dns_query::port(servers[0], &service(app)))?;
    }
    let recorder = EventRecorder::start(&cluster)?;
    let (began, from, mut answers) = (Instant::now(), recorder.elapsed()?, Vec::new());
    let cpu_before = cluster.cpu_times();
    while began.elapsed() < Duration::from_secs(load.seconds) {
        ensure!(!stop::requested(), "interrupted");
        let (app, server) = (fastrand::usize(..load.apps), servers[answers.len() % servers.len()]);
        let asked = recorder.elapsed()?;
        let answer = dns_query::ask(server, &service(app), RecordType::SRV)?;
        let answered = recorder.elapsed()?;
        let hash = |data: &RData| match data {
            RData::SRV(service) => hash_in_name(service.target.to_string().split('.').next()?),
            _ => None,
        };
        let tasks = answer.answers.iter().filter_map(|record| hash(&record.data)).collect();
        answers.push(SeenAnswer { app: format!("/n{app}"), asked, answered, tasks });
        std::thread::sleep(PAUSE);
    }
    let (until, cpu) = (recorder.elapsed()?, cluster.cpu_times());
    let seconds = (until - from).as_secs_f64();
    let used = |after: Duration, before: Duration| (after - before).as_secs_f64() / seconds;
    println!(
        "changes: the masters used {:.2} processors, and the agents {:.2}",
        used(cpu.0, cpu_before.0),
        used(cpu.1, cpu_before.1)
    );
    Ok(judge(load, &answers, &recorder.lives_until(until)?, from..until))
}

fn service(app: usize) -> String {
    format!("_n{app}._tcp.marathon.mesos")
}

/// Prints what was seen. Returns the goals that were missed.
fn judge(
    load: &ChangeLoad,
    answers: &[SeenAnswer],
    lives: &TaskLives,
    time: std::ops::Range<Duration>,
) -> Vec<String> {
    let seconds = (time.end - time.start).as_secs_f64();
    let ends = lives.values().flat_map(HashMap::values).filter_map(|life| life.until);
    let ended = ends.filter(|until| time.contains(until)).count() as f64 / seconds;
    let none = HashMap::new();
    let of = |answer: &SeenAnswer| answer.difference(lives.get(&answer.app).unwrap_or(&none));
    let differences: Vec<Duration> = answers.iter().map(of).filter(|time| !time.is_zero()).collect();
    let longest = differences.iter().max().copied().unwrap_or_default();
    println!(
        "changes: {ended:.0} tasks a second ended and were replaced. Of {} answers of three masters, {} agreed with the \
         events at the time of the question; the others differed by at most {:.0} ms",
        answers.len(),
        answers.len() - differences.len(),
        longest.as_secs_f64() * 1e3,
    );
    let mut missed = Vec::new();
    if longest > load.difference_max {
        missed.push(format!("an answer was wrong by {:.1} s", longest.as_secs_f64()));
    }
    if ended < load.ends_min {
        missed.push(format!("only {ended:.0} tasks a second ended, which proves little"));
    }
    missed
}

/// Records the events of all tasks with `clusterctl events`, which continues at the next leader. They are read while
/// questions are asked, and only parsed afterwards, since the masters need the processors.
struct EventRecorder {
    start: SystemTime,
    /// The tasks that were running at the start.
    lives: TaskLives,
    /// One event each.
    lines: Receiver<String>,
    _client: EventClient,
}

impl EventRecorder {
    /// Starts to record, and lists the tasks that run. All tasks must have been started before: masters close a stream that is
    /// `EVENTS_KEPT_MAX` events behind, and the start of all tasks causes more events within a
    /// second.
    fn start(cluster: &DnsCluster) -> anyhow::Result<Self> {
        let types = ["--type", "event_stream_attached", "--type", "status_update_event"];
        let mut command = cluster.clusterctl(&["--output", "json", "events"]);
        command.args(types).stdout(Stdio::piped()).process_group(0);
        let mut client = EventClient(command.spawn()?);
        let mut printed = BufReader::new(client.0.stdout.take().context("no output")?).lines();
        // The first event says that this stream has begun.
        printed.next().context("no events")??;
        let start = SystemTime::now();
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || printed.map_while(Result::ok).try_for_each(|line| sender.send(line)));
        let mut lives = TaskLives::new();
        for task in cluster.http().running_tasks()? {
            let task: TaskId = task.parse()?;
            let app = task.app().context("a task without an app")?;
            let life = TaskLife { from: Duration::ZERO, until: None };
            lives.entry(app.to_string()).or_default().insert(task_hash(&task), life);
        }
        Ok(Self { start, lives, lines, _client: client })
    }

    /// Returns the time since the start.
    fn elapsed(&self) -> anyhow::Result<Duration> {
        Ok(self.start.elapsed()?)
    }

    /// Returns when the tasks were running, up to this time. Waits until all events before it have come.
    fn lives_until(mut self, end: Duration) -> anyhow::Result<TaskLives> {
        record_until(&mut self.lives, &self.lines, self.start, end)?;
        Ok(self.lives)
    }
}

/// The program that prints the events. It is killed when dropped.
struct EventClient(Child);

impl Drop for EventClient {
    fn drop(&mut self) {
        let _ended_already = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Takes over the events of these lines up to `end`, which is counted from `start`. Events are in the order of their
/// times. Fails if some are missing.
fn record_until(
    lives: &mut TaskLives,
    lines: &Receiver<String>,
    start: SystemTime,
    end: Duration,
) -> anyhow::Result<()> {
    loop {
        let line = lines.recv_timeout(SILENCE_MAX).context("the events have ended early")?;
        let event: Value = serde_json::from_str(&line)?;
        match event["eventType"].as_str() {
            Some("status_update_event") => {}
            // The stream continues at another master, or another one has begun.
            Some("event_stream_attached") => continue,
            _ => bail!("the masters have dropped events that were not read yet: {line}"),
        }
        let at: Timestamp = event["timestamp"].as_str().context("an event without a time")?.parse()?;
        let at = UNIX_EPOCH + Duration::from_millis(at.millis());
        let at = at.duration_since(start).unwrap_or_default();
        if at > end {
            return Ok(());
        }
        record(lives, &event, at);
    }
}

/// Takes over the status that a task has from this time on.
fn record(lives: &mut TaskLives, event: &Value, at: Duration) {
    let field = |name: &str| event[name].as_str().unwrap_or_default();
    let Ok(task) = field("taskId").parse::<TaskId>() else { return };
    let status = field("taskStatus");
    if matches!(status, "TASK_STAGING" | "TASK_STARTING") {
        return;
    }
    // A task that ends and is not known here has never run, or has ended before the running ones were listed.
    let tasks = lives.entry(field("appId").to_owned()).or_default();
    let life = tasks.entry(task_hash(&task)).or_insert(TaskLife { from: at, until: None });
    if status != "TASK_RUNNING" {
        life.until.get_or_insert(at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: TaskHash = *b"aaaaa";
    const NEW: TaskHash = *b"bbbbb";

    #[test]
    fn an_answer_is_wrong_if_it_has_ended_tasks_or_lacks_running_ones() {
        let millis = Duration::from_millis;
        let tasks = HashMap::from([
            (OLD, TaskLife { from: millis(0), until: Some(millis(100)) }),
            (NEW, TaskLife { from: millis(120), until: None }),
        ]);
        for (asked, answer, difference) in [
            (50, &[OLD][..], 0),
            // Both are right while the task ends.
            (99, &[], 0),
            (99, &[OLD], 0),
            (110, &[], 0),
            // Masters may know a change before its event has arrived.
            (110, &[NEW], 9),
            (95, &[], 4),
            (130, &[NEW], 0),
            (130, &[OLD, NEW], 30),
            (150, &[], 30),
            (30, &[], 30),
            (130, &[NEW, *b"other"], 130),
        ] {
            let answered = millis(if asked == 99 { 101 } else { asked + 1 });
            let tasks_shown = answer.iter().copied().collect();
            let seen = SeenAnswer { app: String::new(), asked: millis(asked), answered, tasks: tasks_shown };
            assert_eq!(seen.difference(&tasks), millis(difference), "{seen:?}");
        }
    }

    /// Returns a task of `/web`, and the line of an event about it.
    fn event(task: u32, second: u64, status: &str) -> (TaskHash, String) {
        let id = format!("web.instance-aaaaaaaa-0000-0000-0000-{task:012}._app.1");
        let event = serde_json::json!({"eventType": "status_update_event", "taskId": id, "appId": "/web",
            "taskStatus": status, "timestamp": Timestamp::from_millis(second * 1_000)});
        (task_hash(&id.parse().unwrap()), event.to_string())
    }

    #[test]
    fn events_tell_when_tasks_have_run() {
        let (sender, lines) = mpsc::channel();
        let (listed, _) = event(1, 0, "");
        let life = |from, until: Option<u64>| TaskLife {
            from: Duration::from_secs(from),
            until: until.map(Duration::from_secs),
        };
        let mut lives = TaskLives::from([("/web".to_owned(), HashMap::from([(listed, life(0, None))]))]);
        let attached = serde_json::json!({"eventType": "event_stream_attached"}).to_string();
        let mut tasks = Vec::new();
        for (task, second, status) in [
            (2, 101, "TASK_STAGING"),
            (2, 102, "TASK_RUNNING"),
            (1, 103, "TASK_FAILED"),
            (3, 104, "TASK_FAILED"),
            (2, 105, "TASK_FAILED"),
            (2, 107, "TASK_RUNNING"),
        ] {
            let (task, line) = event(task, second, status);
            tasks.push(task);
            sender.send(attached.clone()).unwrap();
            sender.send(line).unwrap();
        }
        let start = UNIX_EPOCH + Duration::from_secs(100);
        record_until(&mut lives, &lines, start, Duration::from_secs(6)).unwrap();
        let expected =
            [(tasks[0], life(2, Some(5))), (listed, life(0, Some(3))), (tasks[3], life(4, Some(4)))];
        assert_eq!(lives["/web"], HashMap::from(expected));

        let missed = serde_json::json!({"eventType": "gantry_events_missed", "after": 1, "upTo": 2});
        sender.send(missed.to_string()).unwrap();
        assert!(record_until(&mut lives, &lines, start, Duration::from_secs(6)).is_err());
    }
}
