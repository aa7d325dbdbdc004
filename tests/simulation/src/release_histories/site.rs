//! A project with visitors, on one state: the real control loop and verdicts, and a model of an agent and its ingress.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::GroupId;
use base::time::Timestamp;
use diagnosis::outcome::{Change, Observed, Patience, Verdict, outcome, steps_for_bad_releases};
use planner::bad_releases::TrialReports;
use planner::control::{ControlLoop, ControlSettings, NextAction};
use routes::{Answers, AppTraffic, IngressReport};
use serde_json::{Value, json};
use spec::wire::TaskState;
use state::testing::cluster::{TestState, deployment, id};
use state::testing::fixture;
use state::{
    AppliedEntry, Command, Condition, Deploy, GroupCommand, GroupDeploy, GroupRequest, Outcome,
    ReleaseRequest, Task,
};

pub(super) const WEB: &str = "/shop/web";
const DATABASE: &str = "/shop/db";
const STEP_MILLIS: u64 = 500;
/// An agent reports its ingress after this time, and at once after an error.
const REPORT_MILLIS: u64 = 2_000;
/// No verdict takes longer.
const VERDICT_MILLIS_MAX: u64 = 600_000;

/// What the code of a release does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Code {
    Good,
    /// It fails so many of a hundred requests.
    Fails(u32),
    /// It exits after so many seconds.
    Crashes(u64),
}

pub(super) struct Site {
    pub test: TestState,
    pub rng: fastrand::Rng,
    pub requests_per_second: f64,
    /// The share of requests that fail whatever code runs.
    pub usual_errors: f64,
    /// Whether all requests fail, for a reason outside of the cluster.
    pub is_cut_off: bool,
    pub is_database_down: bool,
    /// All that visitors have got.
    pub answers: Answers,
    control: ControlLoop,
    /// By the command of the tasks.
    codes: BTreeMap<String, Code>,
    traffic: AppTraffic,
    reported: (u64, Arc<IngressReport>),
    turn: usize,
}

pub(super) fn shop() -> GroupId {
    GroupId::parse("/shop").expect("a path")
}

impl Site {
    /// Returns a site whose first release has served for a while.
    pub fn new(seed: u64, requests_per_second: f64, usual_errors: f64) -> Self {
        let mut test = TestState::new(0);
        test.run(Command::RegisterAgent { id: None, info: fixture::info("a0", "") });
        let mut site = Self {
            control: ControlLoop::new(&test.state, ControlSettings::default()),
            test,
            rng: fastrand::Rng::with_seed(seed),
            requests_per_second,
            usual_errors,
            is_cut_off: false,
            is_database_down: false,
            answers: Answers::default(),
            codes: BTreeMap::new(),
            traffic: AppTraffic::default(),
            reported: (0, Arc::default()),
            turn: 0,
        };
        site.release(Code::Good, json!({}));
        site.pass(20_000);
        site
    }

    pub fn now(&self) -> Timestamp {
        Timestamp::from_millis(self.test.at)
    }

    /// Deploys the project with other code for `web`. `strategy` has fields of its `upgradeStrategy`.
    pub fn release(&mut self, code: Code, strategy: Value) -> Change {
        let cmd = format!("serve {}", self.codes.len());
        self.codes.insert(cmd.clone(), code);
        let mut upgrade = json!({"maximumOverCapacity": 1, "minimumHealthCapacity": 1});
        strategy.as_object().into_iter().flatten().for_each(|(key, value)| upgrade[key] = value.clone());
        let web = json!({"cmd": cmd, "instances": 2, "upgradeStrategy": upgrade, "dependencies": [DATABASE],
            "portDefinitions": [{"port": 0, "protocol": "tcp", "name": "http", "labels": {}}],
            "routes": [{"host": "shop.example", "port": "http"}]});

        let apps = vec![fixture::app(DATABASE, json!({"instances": 1})), fixture::app(WEB, web)];
        let deploy = Deploy { force: true, ..self.test.change(apps) };
        self.send(GroupDeploy {
            deploy,
            request: GroupRequest::Apps,
            address: GroupId::root(),
            if_match: None,
            release: Some(ReleaseRequest::default()),
            parts: Default::default(),
        })
    }

    pub fn send(&mut self, change: GroupDeploy) -> Change {
        let accepted = self.run(Command::Group(GroupCommand::Deploy(Box::new(change))));
        let Outcome::Deployed { version, .. } = accepted else { panic!("{accepted:?}") };
        Change { version, apps: vec![id(WEB)], ..Change::default() }
    }

    /// Returns the verdict with which a client ends.
    pub fn wait(&mut self, change: &Change, patience: Patience) -> Verdict {
        let deadline = self.test.at + VERDICT_MILLIS_MAX;
        loop {
            let trials = self.control.visitors().reports().clone();
            let (state, now) = (&self.test.state, self.now());
            let verdict =
                observing(&trials, |observed| outcome(state, change, patience, observed, now).verdict);
            if !verdict.is_open() || self.test.at > deadline {
                return verdict;
            }
            self.pass(STEP_MILLIS);
        }
    }

    /// Returns the code of each task of `web` that gets requests.
    #[cfg(test)]
    pub fn serving_codes(&self) -> Vec<Code> {
        let tasks = self.test.state.tasks_of(&id(WEB)).filter(|task| task.is_serving());
        tasks.filter_map(|task| self.code_of(task.app.cmd.as_deref())).collect()
    }

    pub fn code_of(&self, cmd: Option<&str>) -> Option<Code> {
        self.codes.get(cmd?).copied()
    }

    pub fn pass(&mut self, millis: u64) {
        for _ in 0..millis / STEP_MILLIS {
            self.test.advance(STEP_MILLIS);
            self.visit();
            self.run_tasks();
            self.lead();
        }
    }

    /// Lets the leader act on what it knows, while nothing else happens.
    pub fn lead(&mut self) {
        let now = self.now();
        let reports = [(self.test.agent(0), self.reported.1.clone())].into();
        self.control.on_ingress_reports(&self.test.state, &reports, now);
        while let NextAction::Propose(commands) = self.control.decide(&self.test.state, now, self.rng.u64(..))
        {
            for command in commands {
                self.run(command);
                self.control.on_outcome(true);
            }
        }

        let trials = self.control.visitors().reports().clone();
        let (state, rng) = (&self.test.state, &mut self.rng);
        let steps = observing(&trials, |observed| {
            steps_for_bad_releases(state, observed, now, || deployment(rng.u128(..)))
        });
        steps.into_iter().for_each(|step| drop(self.run(step)));
    }

    fn run(&mut self, command: Command) -> Outcome {
        let previous_index = self.test.state.index;
        let outcome = self.test.run(command);
        let (index, events) = (self.test.state.index, self.test.events.clone());
        self.control.on_applied(&AppliedEntry { index, previous_index, at: self.now(), events });
        outcome
    }

    fn run_tasks(&mut self) {
        for task in Vec::from_iter(self.test.state.tasks.values().cloned()) {
            if let Some(state) = self.next_state(&task) {
                let reports = vec![self.test.task_report(&task.id, task.seq + 1, state)];
                self.run(Command::Report { agent: task.agent.clone(), complete: false, reports });
            }
        }
    }

    fn next_state(&self, task: &Task) -> Option<TaskState> {
        let is_down = self.is_database_down && task.app.id.as_str() == DATABASE;
        let age_millis = task.started_at.map(|at| self.now().millis_since(at));
        let crashes = matches!(self.code_of(task.app.cmd.as_deref()), Some(Code::Crashes(seconds)) if age_millis >= Some(1000 * seconds));
        match task.condition {
            _ if !task.keeps_running() => Some(TaskState::Killed),
            Condition::Provisioned if !is_down => Some(TaskState::Running),
            Condition::Running if is_down || crashes => Some(TaskState::Failed),
            _ => None,
        }
    }

    /// Sends the requests of one step to the tasks in turn.
    fn visit(&mut self) {
        let state = self.test.state.clone();
        let web = id(WEB);
        let backends =
            state.public_routes(&web).next().map(|route| state.backends(&web, route)).unwrap_or_default();
        let has_database = state.tasks_of(&id(DATABASE)).any(|task| task.is_serving()) && !self.is_cut_off;
        let count = (self.requests_per_second * STEP_MILLIS as f64 / 1000.0 + self.rng.f64()) as usize;
        let codes = Vec::from_iter(backends.iter().map(|it| self.code_of(it.task.app.cmd.as_deref())));

        let errors_before = self.answers.errors;
        for _ in 0..if backends.is_empty() { 0 } else { count } {
            self.turn = (self.turn + 1) % backends.len();
            let fails = !has_database
                || self.rng.f64() < self.usual_errors
                || matches!(codes[self.turn], Some(Code::Fails(percent)) if self.rng.u32(..100) < percent);
            let answer = Answers { requests: 1, errors: fails.into() };
            self.answers += answer;
            *self.traffic.backends.entry(backends[self.turn].address).or_default() += answer;
        }
        self.traffic.backends.retain(|address, _| backends.iter().any(|backend| backend.address == *address));

        if self.answers.errors > errors_before || self.test.at >= self.reported.0 + REPORT_MILLIS {
            let traffic = [(WEB.to_owned(), self.traffic.clone())].into();
            let report =
                IngressReport { traffic, traffic_at_millis: Some(self.test.at), ..IngressReport::default() };
            self.reported = (self.test.at, Arc::new(report));
        }
    }
}

fn observing<T>(trials: &TrialReports, judge: impl FnOnce(Observed<'_>) -> T) -> T {
    judge(Observed {
        reports: &Default::default(),
        agents: &Default::default(),
        failing_routes: &Default::default(),
        trials,
        ending: None,
        starting: &BTreeSet::new(),
        unserved: &|_| None,
    })
}
