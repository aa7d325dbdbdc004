//! An agent whose disk hangs, is nearly full or cannot be written. The tests drive its loop, and take the place of the connection
//! to the leader.

use rustix::fs::{CWD, FileType, Mode, mknodat};
use system::disk_space::DiskSpace;

use super::*;
use crate::core::checks::{CheckKey, ProbeResult};
use crate::host::conditions::{CheckedDisk, MachineCheck};

/// An agent that is registered with a leader.
struct DrivenAgent {
    agent: AgentLoop,
    events: mpsc::Receiver<AgentEvent>,
}

impl DrivenAgent {
    /// Starts an agent, and registers it with the leader at this log index.
    async fn start(dir: &Path, fake: &Arc<FakeRuntime>, index: u64) -> Self {
        let options = options(&FakeMaster::bind().await, dir);
        let (disk, identity) = open(dir, true).await.unwrap();
        let (shared, runtime) = (ProcessContext::new(&options).unwrap(), fake.clone());
        let (registry, end) = (RuntimeRegistry::of([runtime as Arc<dyn Runtime>]), CancellationToken::new());
        let started = AgentLoop::start(options, disk, identity, registry, shared, end).await;
        let (agent, events) = started.unwrap();
        let mut driven = Self { agent, events };
        driven.agent.leader.on_connected(&driven.agent.core);
        driven.receive(welcome(1, 1, index));
        driven
    }

    /// Handles a message of the leader.
    fn receive(&mut self, message: MasterMessage) {
        let now = self.agent.now();
        let effects = self.agent.leader.on_message(message, &mut self.agent.core, now);
        self.agent.perform(effects).unwrap();
    }

    /// Handles events until the agent has reached this.
    async fn until(&mut self, reached: impl Fn(&AgentLoop) -> bool) {
        while !reached(&self.agent) {
            let event = tokio::time::timeout(Duration::from_secs(20), self.events.recv()).await;
            self.agent.on_event(event.expect("nothing happens").unwrap()).await.unwrap();
        }
    }

    async fn until_state(&mut self, n: u32, state: TaskState) {
        self.until(|agent| state_of(&agent.core.all_reports().0, n) == Some(state)).await;
    }

    /// From now on no write ends.
    async fn let_disk_hang(&mut self) {
        self.until(|agent| !agent.is_saving && !agent.is_writing).await;
        (self.agent.is_saving, self.agent.is_writing) = (true, true);
    }

    fn let_disk_answer(&mut self) {
        (self.agent.is_saving, self.agent.is_writing) = (false, false);
        self.agent.write().unwrap();
    }

    /// Returns what the leader is told now.
    fn sent(&mut self) -> Vec<AgentMessage> {
        let AgentLoop { leader, core, .. } = &mut self.agent;
        std::iter::from_fn(|| leader.next_message(core)).collect()
    }
}

#[tokio::test]
async fn health_and_conditions_are_reported_whatever_waits_for_a_disk_that_hangs() {
    let check = json!({"protocol": "COMMAND", "command": {"value": "true"}, "delaySeconds": 3600,
        "gracePeriodSeconds": 0, "intervalSeconds": 3600, "ipProtocol": "IPv4", "maxConsecutiveFailures": 3,
        "timeoutSeconds": 1});
    let document = json!({ "healthChecks": [check] });
    let wants =
        |index, complete, run: &[u32], kill: &[u32]| wants_app(index, complete, document.clone(), run, kill);
    // What waits, the tasks that the leader wants to run and to be killed then, and how one of them is in the end.
    for (waits, run, kill, (n, state)) in [
        ("launch", &[1, 2, 3][..], &[][..], (3, TaskState::Running)),
        ("kill", &[1], &[2], (2, TaskState::Killed)),
        ("end", &[1, 2], &[], (2, TaskState::Failed)),
    ] {
        for is_killed in [false, true] {
            let (dir, fake) = (tempfile::tempdir().unwrap(), FakeRuntime::new());
            let mut test = DrivenAgent::start(dir.path(), &fake, 1).await;
            test.receive(wants(2, true, &[1, 2], &[]));
            test.until_state(1, TaskState::Running).await;
            test.until_state(2, TaskState::Running).await;
            test.let_disk_hang().await;
            test.sent();

            if waits == "end" {
                fake.end(&task(2), Exit { code: Some(3), ..Exit::default() });
                test.until(|agent| agent.unsaved.contains_key(&task(2))).await;
            } else {
                test.receive(wants(3, true, run, kill));
            }
            let failed = ProbeResult::Failed("refused".to_owned(), None);
            for event in [
                AgentEvent::Probed(task(1), CheckKey::Health(0), failed),
                AgentEvent::DiskWaited(operations::DISK_WAIT),
            ] {
                test.agent.on_event(event).await.unwrap();
            }
            let sent = test.sent();
            let [AgentMessage::Conditions(conditions), AgentMessage::Reports(reports)] = &sent[..] else {
                panic!("{waits}: {sent:?}")
            };
            assert!(conditions.disk.is_some());
            let [report] = &reports[..] else { panic!("{waits}: {reports:?}") };
            assert_eq!((&report.task, report.health[0].consecutive_failures), (&task(1), 1), "{waits}");

            if is_killed {
                drop(test);
                test = DrivenAgent::start(dir.path(), &fake, 4).await;
                test.receive(wants(5, true, run, kill));
            } else {
                test.let_disk_answer();
            }
            test.until_state(n, state).await;
            test.until_state(1, TaskState::Running).await;
            assert_eq!(fake.launches(), if waits == "launch" { 3 } else { 2 }, "{waits}");
        }
    }
}

#[tokio::test]
async fn a_read_only_disk_is_reported_and_tasks_that_were_taken_back_meanwhile_do_not_start() {
    let (disk, fake) = (SmallDisk::mount(c"size=4m"), FakeRuntime::new());
    let mut test = DrivenAgent::start(disk.path(), &fake, 1).await;
    test.until(|agent| !agent.is_saving).await;
    disk.make_read_only();
    test.agent.check_machine();
    test.until(|agent| agent.conditions.conditions().is_disk_silent).await;

    test.receive(wants(2, true, &[1], &[]));
    test.receive(wants(3, true, &[2], &[1]));
    test.until(|agent| agent.conditions.has_unsaved_identity()).await;
    disk.make_writable();
    test.until_state(2, TaskState::Running).await;
    assert_eq!(fake.launches(), 1);
    test.agent.check_machine();
    test.until(|agent| !agent.conditions.conditions().is_disk_silent).await;
}

#[tokio::test]
async fn a_disk_that_hangs_is_noticed_while_no_task_starts_or_ends() {
    let (dir, fake) = (tempfile::tempdir().unwrap(), FakeRuntime::new());
    let mut test = DrivenAgent::start(dir.path(), &fake, 1).await;
    test.until(|agent| !agent.is_saving).await;
    // To open a pipe takes until it has a reader.
    let lock = dir.path().join("lock");
    std::fs::remove_file(&lock).unwrap();
    mknodat(CWD, &lock, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
    tokio::time::pause();
    test.agent.check_machine();
    for _ in 0..5 {
        tokio::time::advance(operations::DISK_WAIT).await;
        while let Ok(event) = test.events.try_recv() {
            test.agent.on_event(event).await.unwrap();
        }
    }
    drop(std::fs::File::open(&lock).unwrap());
    assert!(test.agent.conditions.is_disk_slow());
}

#[tokio::test]
async fn a_task_that_fails_while_the_disk_is_nearly_full_says_so() {
    let (dir, fake) = (tempfile::tempdir().unwrap(), FakeRuntime::new());
    let mut test = DrivenAgent::start(dir.path(), &fake, 1).await;
    test.receive(wants(2, true, &[1], &[]));
    test.until_state(1, TaskState::Running).await;
    let space = DiskSpace { total_bytes: 1 << 30, ..DiskSpace::default() };
    let disks = vec![CheckedDisk { dir: "/data".into(), space }];
    let now = test.agent.now();
    test.agent.conditions.on_check(&MachineCheck { disks, ..MachineCheck::default() }, now);
    fake.end(&task(1), Exit { code: Some(1), ..Exit::default() });
    test.until_state(1, TaskState::Failed).await;
    let reports = test.agent.core.all_reports().0;
    assert_eq!(reports[0].message, "Command exited with status 1; the disk of the machine was nearly full");
}

#[tokio::test]
async fn an_agent_that_has_ended_does_not_try_again_to_write_its_identity() {
    let (dir, fake) = (tempfile::tempdir().unwrap(), FakeRuntime::new());
    let mut test = DrivenAgent::start(dir.path(), &fake, 1).await;
    test.until(|agent| !agent.is_saving).await;
    // A file cannot replace a directory.
    let identity = dir.path().join("identity.json");
    std::fs::remove_file(&identity).unwrap();
    std::fs::create_dir(&identity).unwrap();
    test.receive(wants(2, true, &[], &[]));
    assert!(test.agent.is_saving);
    let disk = Arc::downgrade(&test.agent.disk);
    drop(test);
    let released = async {
        while disk.strong_count() > 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), released).await.expect("its directory stays locked");
}
