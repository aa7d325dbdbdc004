//! Tests that a run keeps its definition, its checkpoint and its priority, whatever later runs and colleagues do.

use base::ids::{GroupId, RunId};
use spec::policy::Policy;

use super::*;
use crate::limits::RUNS_KEPT_MAX;
use crate::testing::fixture::job;
use crate::testing::runs::{job_id, newer_info, saved_tree};

/// A cluster in which ann and bob may deploy, and eve operates.
struct Lab {
    test: TestState,
    trees: u8,
}

impl Lab {
    fn new() -> Self {
        let mut test = TestState::new(0);
        test.run(Command::RegisterAgent {
            id: None,
            info: AgentInfo { version: "0.6.0".to_owned(), ..newer_info() },
        });
        for (name, role) in
            [("ann", AccessRole::Deploy), ("bob", AccessRole::Deploy), ("eve", AccessRole::Operate)]
        {
            let token = AccessTokenRecord {
                hash: keys::TokenHash([name.as_bytes()[0]; 32]),
                role,
                group: GroupId::root(),
                created_at: test.state.now,
                expires_at: None,
                unix_user: None,
            };
            test.state.access.tokens.insert(name.into(), token.into());
        }
        Self { test, trees: 0 }
    }

    fn by(&mut self, name: &str, command: JobCommand) -> Result<Option<RunId>, String> {
        let by = Requester {
            name: name.into(),
            group: GroupId::root(),
            address: None,
            request: String::new(),
            wipes: false,
            overrides_protection: false,
            codes_refusal: false,
        };
        self.test.advance(1_000);
        match self.test.run(Command::Job(command).requested_by(by)) {
            Outcome::RunStarted { id } => Ok(Some(id)),
            Outcome::Refused(refusal) => Err(refusal.to_string()),
            _ => Ok(None),
        }
    }

    fn save(&mut self, name: &str, fields: Value, run: Value) -> Result<Option<RunId>, String> {
        let job = job("train", fields, run);
        self.by(name, JobCommand::Create { job: job.clone() })
            .or_else(|_| self.by(name, JobCommand::Update { job, keeps_schedules: true }))
    }

    fn start(&mut self, name: &str) -> RunId {
        self.by(name, RunRequest::of(job_id("train")).into()).unwrap().unwrap()
    }

    /// Lets a run save a checkpoint if it has one, and end.
    fn finish(&mut self, run: &RunId, state: TaskState) {
        let agent = self.test.agent(0);
        let placement =
            RunPlacement { run: run.clone(), agent: agent.clone(), host_ports: vec![], devices: vec![] };
        self.test.run_job(JobCommand::Place(vec![placement]));
        let task = self.test.state.tasks_of_run(run).next().unwrap().id.clone();
        if self.test.state.runs[run].job.checkpoint.is_some() {
            self.trees += 1;
            let mut save = saved_tree(&task, agent, self.trees, true);
            save.files.paths.push("results".to_owned());
            self.test.run(Command::Store(StoreCommand::Save(save.into())));
        }
        self.test.report_state(&task, state);
    }

    /// Has somebody run a command with a checkpoint under the name `train`, and fail.
    fn train(&mut self, name: &str, command: &str) -> RunId {
        self.save(name, json!({"checkpoint": {"path": "out"}}), json!({"cmd": command})).unwrap();
        let run = self.start(name);
        self.finish(&run, TaskState::Failed);
        run
    }

    /// Returns the command of the run that resumes another, and lets it fail too.
    fn resume(&mut self, name: &str, run: Option<&RunId>) -> Result<String, String> {
        let request = RunRequest {
            resumes: Some(CheckpointChoice::Latest),
            resumed_run: run.cloned(),
            belongs_to_client: true,
            ..RunRequest::of(job_id("train"))
        };
        let run = self.by(name, request.into())?.unwrap();
        let command = self.test.state.runs[&run].job.run.cmd.clone().unwrap();
        self.finish(&run, TaskState::Failed);
        Ok(command)
    }
}

#[test]
fn a_resumed_run_has_the_command_of_its_predecessor_unless_the_request_brings_one() {
    let mut lab = Lab::new();
    let first = lab.train("ann", "rate 0.1");
    lab.train("ann", "rate 0.001");
    lab.test.state = State::restore(lab.test.state.snapshot()).unwrap();
    assert_eq!(lab.resume("ann", Some(&first)).unwrap(), "rate 0.1");
    assert_eq!(lab.resume("ann", None).unwrap(), "rate 0.1", "also the second time");

    let definition = Some(job("train", json!({"checkpoint": {"path": "out"}}), json!({"cmd": "rate 0.5"})));
    let request =
        RunRequest { resumes: Some(CheckpointChoice::Latest), definition, ..RunRequest::of(job_id("train")) };
    let run = lab.by("ann", request.into()).unwrap().unwrap();
    assert_eq!(lab.test.state.runs[&run].job.run.cmd.as_deref(), Some("rate 0.5"));
}

#[test]
fn a_colleague_with_the_same_name_takes_nothing_away() {
    let mut lab = Lab::new();
    let hers = lab.train("ann", "hers");
    assert!(lab.resume("bob", None).unwrap_err().contains("belongs to ann"));
    assert!(lab.resume("bob", Some(&hers)).unwrap_err().contains("belong to ann"));
    let removal = || JobCommand::Remove { job: job_id("train"), stops_runs: true };
    assert!(lab.by("bob", removal()).unwrap_err().contains("belong to ann"));

    // His job has no checkpoint, and more runs than a job keeps.
    lab.save("bob", json!({}), json!({"cmd": "his"})).unwrap();
    for _ in 0..=RUNS_KEPT_MAX {
        let run = lab.start("bob");
        lab.finish(&run, TaskState::Failed);
    }
    lab.train("bob", "his latest");
    lab.start("bob");
    assert_eq!(lab.resume("ann", None).unwrap(), "hers");
    assert_eq!(lab.by("eve", removal()), Ok(None));
}

#[test]
fn failed_indexes_are_repeated_with_an_operators_fix_but_not_with_a_colleagues_job() {
    let array = || json!({"array": {"indexes": "0-1"}});
    let rerun = |definition| RunRequest { only_failed: true, definition, ..RunRequest::of(job_id("train")) };
    for (saver, definition, is_accepted) in [
        ("bob", None, false),
        ("bob", Some(job("train", array(), json!({"cmd": "hers"}))), true),
        ("eve", None, true),
        ("ann", None, true),
    ] {
        let mut lab = Lab::new();
        lab.save("ann", array(), json!({"cmd": "hers"})).unwrap();
        let run = lab.start("ann");
        lab.by("ann", JobCommand::Stop { run, reason: StopReason::Requested }).unwrap();
        lab.save(saver, array(), json!({"cmd": "another"})).unwrap();

        match lab.by("ann", rerun(definition).into()) {
            Ok(_) => assert!(is_accepted, "{saver}"),
            Err(refusal) => assert!(!is_accepted && refusal.contains("changed by bob"), "{saver}: {refusal}"),
        }
    }
}

#[test]
fn a_persons_last_run_stays_however_often_a_colleague_uses_the_name() {
    let mut lab = Lab::new();
    let start_and_stop = |lab: &mut Lab, name: &str| {
        let run = lab.start(name);
        lab.by(name, JobCommand::Stop { run: run.clone(), reason: StopReason::Requested }).unwrap();
        run
    };
    let her_array = || json!({"array": {"indexes": "0-1"}});
    lab.save("ann", her_array(), json!({"cmd": "hers"})).unwrap();
    start_and_stop(&mut lab, "ann");
    let her_last = start_and_stop(&mut lab, "ann");
    let after_hers = lab.test.state.now;
    lab.save("bob", json!({"array": {"indexes": "5-9"}}), json!({"cmd": "his"})).unwrap();
    for _ in 0..2 * RUNS_KEPT_MAX {
        start_and_stop(&mut lab, "bob");
    }

    let kept = &lab.test.state.jobs[&job_id("train")].failures;
    assert_eq!(kept.latest.len(), RUNS_KEPT_MAX + 1);
    assert_eq!(kept.latest[RUNS_KEPT_MAX].info.id, her_last);
    assert!(kept.may_lack_runs_after(after_hers), "his first runs are gone");
    assert!(!kept.may_lack_runs_after(lab.test.state.now));

    let rerun = |definition| RunRequest { only_failed: true, definition, ..RunRequest::of(job_id("train")) };
    assert!(lab.by("ann", rerun(None).into()).unwrap_err().contains("changed by bob"));
    let hers = job("train", her_array(), json!({"cmd": "hers"}));
    let run = lab.by("ann", rerun(Some(hers)).into()).unwrap().unwrap();
    assert_eq!(lab.test.state.runs[&run].info.array.as_ref().unwrap().pending(), 2);
}

#[test]
fn a_run_whose_token_is_gone_is_resumed_only_by_its_name() {
    let mut lab = Lab::new();
    lab.train("bob", "his");
    let hers = lab.train("ann", "hers");
    lab.test.state.access.tokens.remove("ann");
    assert!(lab.resume("eve", None).unwrap_err().contains(&format!("--resume={}", hers.name())));
    assert_eq!(lab.resume("bob", None).unwrap(), "his");
    assert_eq!(lab.resume("bob", Some(&hers)).unwrap(), "hers");
}

#[test]
fn failed_indexes_are_those_of_ones_own_run_and_not_of_a_revoked_token() {
    let mut lab = Lab::new();
    let array = |indexes: &str| json!({"array": {"indexes": indexes}});
    for (name, indexes) in [("bob", "0-1"), ("ann", "5-9")] {
        lab.save(name, array(indexes), json!({"cmd": name})).unwrap();
        let run = lab.start(name);
        lab.by(name, JobCommand::Stop { run, reason: StopReason::Requested }).unwrap();
    }
    lab.test.state.access.tokens.remove("ann");
    let bob = Submitter { name: "bob".into(), unix_user: None };
    assert_eq!(&*lab.test.state.job_taken_over_by(&job_id("train"), &bob).unwrap().name, "ann");

    let definition = Some(job("train", array("0-1"), json!({"cmd": "bob"})));
    let rerun = RunRequest {
        only_failed: true,
        belongs_to_client: true,
        definition,
        ..RunRequest::of(job_id("train"))
    };
    let run = lab.by("bob", rerun.into()).unwrap().unwrap();
    assert_eq!(lab.test.state.runs[&run].info.array.as_ref().unwrap().pending(), 2);
}

#[test]
fn only_its_submitter_and_operators_change_the_priority_of_a_run() {
    let mut lab = Lab::new();
    lab.save("ann", json!({"priority": 3}), json!({})).unwrap();
    let run = lab.start("ann");
    for (name, set, expected) in [("bob", -5, 3), ("bob", 9, 3), ("ann", 4, 4), ("eve", 7, 7)] {
        lab.save(name, json!({"priority": set}), json!({})).unwrap();
        assert_eq!(lab.test.state.priority_of_run(&lab.test.state.runs[&run]), expected, "{name}");
    }
}

#[test]
fn the_checkpoint_of_a_success_stays_as_long_as_its_results() {
    let mut lab = Lab::new();
    lab.save("ann", json!({"checkpoint": {"path": "out"}, "results": {"paths": ["results"]}}), json!({}))
        .unwrap();
    let run = lab.start("ann");
    lab.finish(&run, TaskState::Finished);
    let state = &lab.test.state;
    assert_eq!([599, 600].map(|seconds| state.unused_trees(state.now.plus_seconds(seconds)).len()), [0, 1]);
}

#[test]
fn a_group_has_a_default_and_a_maximum_time() {
    let mut lab = Lab::new();
    lab.save("ann", json!({}), json!({"maxRunSeconds": 900})).unwrap();
    let policy = Policy { default_run_seconds: Some(60), max_run_seconds: Some(600), ..Policy::default() };
    let policy = Some(GroupPolicy { policy, ..GroupPolicy::default() });
    lab.test.run(Command::Access(AccessCommand::SetPolicy { group: GroupId::root(), policy }));
    let limit = |lab: &mut Lab| {
        let run = lab.start("ann");
        lab.test.state.runs[&run].job.run.max_run_seconds
    };
    assert_eq!(limit(&mut lab), Some(600), "the job is older than the policy");
    assert!(lab.save("ann", json!({}), json!({"maxRunSeconds": 601})).is_err());
    for (run, expected) in [(json!({"maxRunSeconds": 300}), 300), (json!({}), 60)] {
        lab.save("ann", json!({}), run).unwrap();
        assert_eq!(limit(&mut lab), Some(expected));
    }
}
