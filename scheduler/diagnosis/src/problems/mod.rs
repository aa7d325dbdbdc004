//! Finds what is not well in the cluster, with its reason and the command that says more. `GET /v1/status` lists the
//! problems, and the leader logs when one begins and ends ([`ProblemLog`]). Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod access;
mod jobs;
mod log;
mod missing_agents;
mod problem_times;
mod silent_tasks;

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use serde::Serialize;
use spec::ids::{AgentId, RunId};
use spec::protocol::MachineConditions;
use spec::resources::Resources;
use spec::time::Timestamp;
use state::agent_condition::ObservedConditions;
use state::{Agent, AppEntry, Condition, Presence, REPEATED_FAILURES_MIN, Scheduling, State, TaskFailure};

use crate::measured::master_status::{self, MasterRole, MasterStatus};
use crate::waits::{
    QueueReports, RunWaits, Wait, WaitCause, app_waits_without_advice, awaits_silent_agent, deployment_waits,
    missing_secret,
};
use jobs::job_problems;
pub use jobs::{job_failure, skip_reason, unresolved_skips};
pub use log::{ProblemChange, ProblemLog};
pub use problem_times::ProblemTimes;
pub use silent_tasks::{SilentCounts, SilentTasks};

/// Time that tasks may take to start, to become healthy or to end before it counts as a problem.
const EXPECTED_MILLIS: u64 = 60_000;
/// Time after which a task that runs and fails its checks is named. It may still be starting, so this is only a notice at first.
const CHECKED_MILLIS: u64 = 10_000;
/// An app whose tasks have failed again and again within this time has a problem, also while all of them run. In the end the
/// tasks of a crash loop are started every five minutes.
const UNSTABLE_MILLIS: u64 = 1_800_000;
/// The failures of an app have stopped when there was none for this many times the longest time between two of the recent ones, and
/// for at least [`EXPECTED_MILLIS`]. A task that starts after a doubled delay has to run for longer than before.
const QUIET_FACTOR: u64 = 2;
/// Time without a failure after which the failures have stopped in any case.
const QUIET_MILLIS_MAX: u64 = 600_000;
/// Failures of different instances within this time may have one cause, such as a power cut: agents report them as they come
/// back.
const TOGETHER_MILLIS: u64 = 60_000;

/// How bad a problem is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Severity {
    /// An app does not serve at all, or a machine is lost or can neither start nor end tasks.
    Critical,
    /// Something runs with less than it should, or needs a decision.
    Warning,
    /// Nothing has to be done.
    Notice,
}

/// What a problem is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum ProblemKind {
    /// A master.
    Master,
    /// An agent or its machine.
    Agent,
    /// The deployment of an app.
    Deployment,
    /// An app.
    App,
    /// A job.
    Job,
    /// What people and programs may do.
    Access,
}

/// What is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProblemCause {
    /// This master knows no leader.
    NoLeader,
    /// The leader does not reach a master.
    MasterUnreachable,
    /// A master does not reach the REST API of the leader.
    CannotProxy,
    /// A master has no keys although the cluster has a CA.
    MasterWithoutKeys,
    /// A master reads an older feature level than others.
    OlderMaster,
    /// So few agents answer that the leader assumes that it is cut off.
    CutOff,
    /// Agents have not connected to a new leader yet.
    AgentsAwaited,
    /// An agent sends nothing.
    AgentSilent,
    /// An agent was declared lost.
    AgentLost,
    /// Docker does not work on a machine.
    Docker,
    /// A disk of a machine is nearly full or slow, or that of a master nearly full.
    Disk,
    /// The disk of a machine does not answer or cannot be written, so that its agent can neither start nor end tasks.
    SilentDisk,
    /// The disk of a master takes long for each commit.
    SlowDisk,
    /// The memory of a machine is nearly exhausted.
    Memory,
    /// A machine can start no more processes.
    Processes,
    /// Tasks on a machine do not resolve names of the cluster.
    Dns,
    /// Tasks on a machine run without CPU and memory limits.
    Limits,
    /// An agent is cordoned or drained.
    Scheduling,
    /// A deployment goes on only if a person decides.
    Decision,
    /// An app does not run as it is defined, or fails again and again.
    App,
    /// The last run of a job has failed.
    Job,
    /// Scheduled starts of a job did not happen.
    SkippedStarts,
    /// Clients need no access token.
    NoTokens,
    /// The cluster has a CA, and accepts connections without TLS.
    OptionalTls,
    /// Apps may do everything on the machines.
    NoPolicy,
}

impl ProblemCause {
    /// Describes the cause for the log of the master.
    pub fn text(self) -> &'static str {
        match self {
            Self::NoLeader => "no leader is known, so changes are refused",
            Self::MasterUnreachable => "master is unreachable",
            Self::CannotProxy => "master does not reach the REST API of the leader",
            Self::MasterWithoutKeys => "master has no keys of the cluster",
            Self::OlderMaster => "master is of an older feature level",
            Self::CutOff => "hardly any agent answers",
            Self::AgentsAwaited => "the leader waits for agents",
            Self::AgentSilent => "agent does not answer",
            Self::AgentLost => "agent is lost",
            Self::Docker => "Docker does not work",
            Self::Disk => "disk is nearly full or slow",
            Self::SilentDisk => "disk cannot be written",
            Self::SlowDisk => "disk is slow",
            Self::Memory => "memory is nearly exhausted",
            Self::Processes => "no more processes can be started",
            Self::Dns => "tasks do not see names of the cluster",
            Self::Limits => "tasks run without CPU and memory limits",
            Self::Scheduling => "agent gets no new tasks",
            Self::Decision => "release is stopped",
            Self::App => "app does not run as it should",
            Self::Job => "job has failed",
            Self::SkippedStarts => "job has skipped scheduled starts",
            Self::NoTokens => "clients need no access token",
            Self::OptionalTls => "connections without TLS are accepted",
            Self::NoPolicy => "apps may do everything on the machines",
        }
    }
}

/// Something that is not well.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Problem {
    /// How bad it is.
    pub severity: Severity,
    /// Whether it is not known if there is a problem ([`SilentTasks::may_serve`]). The severity is that of an app which does not
    /// serve, so that programs see it.
    #[serde(rename = "unknown", skip_serializing_if = "std::ops::Not::not")]
    pub is_unknown: bool,
    /// What it is about.
    pub kind: ProblemKind,
    /// The name of the master or the host, or the id of the app or the job.
    pub name: String,
    /// The reason in words.
    pub reason: String,
    /// Time since which it is so, if that is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
    /// The command that says more. It changes nothing: what does is named in the reason, with what it does.
    pub command: String,
    /// What is wrong.
    #[serde(skip)]
    pub cause: ProblemCause,
    /// The machine where it was seen.
    #[serde(skip)]
    pub host: Option<String>,
    /// The id of the agent; several agents may have one host name. Empty for everything else.
    #[serde(skip)]
    pub agent: String,
}

impl Problem {
    /// Returns the app that the problem is about.
    pub fn app(&self) -> Option<&str> {
        matches!(self.kind, ProblemKind::App | ProblemKind::Deployment).then_some(self.name.as_str())
    }
}

/// What the leader knows of its cluster at one moment.
#[derive(Clone, Copy, Debug)]
pub struct ClusterView<'a> {
    /// The replicated state.
    pub state: &'a State,
    /// Why tasks wait for an agent, by app.
    pub reports: &'a QueueReports,
    /// Why runs of jobs wait for an agent.
    pub waiting_runs: &'a OrdMap<RunId, Arc<str>>,
    /// Silent agents, and what agents have found wrong with their machines.
    pub agents: &'a ObservedConditions,
    /// The masters; empty if they are not known.
    pub masters: &'a [MasterStatus],
    /// Whether clients on other machines reach the REST API.
    pub is_public: bool,
    /// Whether they need an access token.
    pub requires_tokens: bool,
    /// Whether this master refuses connections without TLS.
    pub requires_tls: bool,
    /// The time.
    pub now: Timestamp,
}

/// Returns everything that is not well, worst first.
pub fn problems(view: ClusterView<'_>) -> Vec<Problem> {
    let ClusterView { state, agents, masters, .. } = view;
    let disks = masters.iter().flat_map(master_disk_problems);
    let masters = masters.iter().filter_map(master_problem).chain(disks).chain(proxy_problems(masters));
    let masters = masters.chain(masters_without_keys(state)).chain(older_masters(state));
    let masters = masters.chain(missing_agents::problem(view));
    let shared_hosts = Agent::shared_hosts(state.agents.values());
    let agents = state.agents.values().flat_map(|agent| {
        let found = agent_problems(agent, agents, &shared_hosts, view.now).into_iter();
        let name = agent.name_in_commands(&shared_hosts);
        let is_off = agents.refusal(&agent.id).is_none();
        found.map(move |problem| match is_off && keeps_data(state, agent) {
            true => {
                with_last_shortage(lost_data(problem, name, state.is_revoked(&agent.info)), agents, agent)
            }
            false if problem.cause == ProblemCause::Scheduling => with_silent_agent(problem, view, agent),
            false => with_last_shortage(problem, agents, agent),
        })
    });
    let deployments = deployment_problems(view);
    let apps = state.apps.values().filter(|entry| !entry.is_removed);
    let silent = SilentTasks::of(state, view.agents);
    let apps =
        apps.filter_map(|entry| app_problem(view, entry, &silent).or_else(|| secret_problem(state, entry)));
    let run_waits = RunWaits::of(state, view.waiting_runs, view.agents);
    let jobs = state.jobs.values().flat_map(|entry| job_problems(view, &run_waits, entry));
    let mut problems: Vec<Problem> = masters
        .chain(agents)
        .chain(deployments)
        .chain(apps)
        .chain(jobs)
        .chain(access::problems(view))
        .collect();
    problems.sort_by_key(|problem| (problem.severity, problem.kind));
    problems
}

/// Returns the problem of a master that has known no leader for a while.
pub fn no_leader(master: &str) -> Problem {
    Problem {
        severity: Severity::Critical,
        kind: ProblemKind::Master,
        name: master.to_owned(),
        reason: "a majority of the masters has to run and to reach each other".to_owned(),
        since: None,
        command: "clusterctl masters".to_owned(),
        cause: ProblemCause::NoLeader,
        host: None,
        agent: String::new(),
        is_unknown: false,
    }
}

/// Whether the leader does not reach a master that takes part.
fn is_unreachable(master: &MasterStatus) -> bool {
    master.reachable == Some(false) && master.role != MasterRole::Outside
}

fn master_problem(master: &MasterStatus) -> Option<Problem> {
    // A master whose disk hangs does not answer either.
    let disk = master.commit_time.and_then(master_status::slowness);
    let disk = disk.map_or_else(String::new, |text| format!("; {text}"));
    let unreached = || format!("the leader does not reach this master{disk}");
    is_unreachable(master).then(|| Problem {
        severity: Severity::Critical,
        kind: ProblemKind::Master,
        name: master.name(),
        reason: master.no_answer().map_or_else(unreached, str::to_owned),
        since: None,
        command: "clusterctl masters".to_owned(),
        cause: ProblemCause::MasterUnreachable,
        host: None,
        agent: String::new(),
        is_unknown: false,
    })
}

/// Returns the masters that cannot pass requests on to the leader.
fn proxy_problems(masters: &[MasterStatus]) -> impl Iterator<Item = Problem> {
    let leader = masters.iter().find(|master| master.leader).and_then(|master| master.info.as_ref());
    masters.iter().filter(|master| master.cannot_proxy).filter_map(move |master| {
        Some(Problem {
            severity: Severity::Critical,
            kind: ProblemKind::Master,
            name: master.name(),
            reason: format!(
                "it does not reach the REST API of the leader at {}, so its clients get errors; to do: open that port to all \
                 masters",
                leader?.http
            ),
            since: None,
            command: "clusterctl masters".to_owned(),
            cause: ProblemCause::CannotProxy,
            host: None,
            agent: String::new(),
            is_unknown: false,
        })
    })
}

/// Returns the problems of a master whose disk is nearly full or slow.
fn master_disk_problems(master: &MasterStatus) -> impl Iterator<Item = Problem> {
    let full = master.disk.as_ref().and_then(master_status::shortage);
    let full = full.map(|text| (ProblemCause::Disk, text, "The master ends when the disk is full"));
    let effect = if master.leader {
        "Every change waits for it while this master leads"
    } else {
        "Changes wait for it while others are away, or have slow disks too"
    };
    let slow = master.commit_time.filter(|_| !is_unreachable(master)).and_then(master_status::slowness);
    let slow = slow.map(|text| (ProblemCause::SlowDisk, text, effect));
    full.into_iter().chain(slow).map(move |(cause, text, effect)| Problem {
        severity: if cause == ProblemCause::Disk { Severity::Critical } else { Severity::Warning },
        kind: ProblemKind::Master,
        name: master.name(),
        reason: format!("{text}. {effect}"),
        since: None,
        command: "clusterctl masters".to_owned(),
        cause,
        host: None,
        agent: String::new(),
        is_unknown: false,
    })
}

/// Returns the masters that have proved no key although the cluster has a CA. They were there before it.
fn masters_without_keys(state: &State) -> impl Iterator<Item = Problem> {
    let trust = &state.trust;
    let masters = state.masters.values().filter(move |_| trust.authority.is_some());
    masters.filter(move |master| !trust.master_keys.contains_key(&master.id)).map(|master| Problem {
        severity: Severity::Warning,
        kind: ProblemKind::Master,
        name: master.info.name.clone(),
        reason: "it has no keys of the cluster yet: while it leads, new tasks get no secrets, and no machine can join. \
                 Restart it with --tls prefer and a token of `clusterctl token create master`"
            .to_owned(),
        since: None,
        command: "clusterctl masters".to_owned(),
        cause: ProblemCause::MasterWithoutKeys,
        host: None,
        agent: String::new(),
        is_unknown: false,
    })
}

/// Returns the masters that read an older feature level than others, because an upgrade is not finished. The cluster
/// stays at the lowest level, also for a master that is gone.
fn older_masters(state: &State) -> impl Iterator<Item = Problem> {
    let cluster = state.feature_level();
    let newest = state.masters.values().map(|master| master.info.feature_level()).max();
    state.masters.values().filter_map(move |master| {
        let (reads, newest) = (master.info.feature_level(), newest?);
        (reads < newest).then(|| Problem {
            severity: Severity::Notice,
            kind: ProblemKind::Master,
            name: master.info.name.clone(),
            reason: format!(
                "it reads feature level {reads}: the cluster stays at level {cluster} until all masters read {newest}. \
                 Upgrade it; `clusterctl masters remove {}` forgets it if it is gone for good",
                master.id
            ),
            since: None,
            command: "clusterctl masters".to_owned(),
            cause: ProblemCause::OlderMaster,
            host: None,
            agent: String::new(),
            is_unknown: false,
        })
    })
}

fn agent_problems(
    agent: &Agent,
    agents: &ObservedConditions,
    shared_hosts: &BTreeSet<&str>,
    now: Timestamp,
) -> Vec<Problem> {
    let (host, name) = (&agent.info.hostname, agent.name_in_commands(shared_hosts));
    let problem = |severity, cause, reason: String, since| Problem {
        severity,
        kind: ProblemKind::Agent,
        name: host.clone(),
        reason,
        since,
        command: "clusterctl agents".to_owned(),
        cause,
        host: Some(host.clone()),
        agent: agent.id.to_string(),
        is_unknown: false,
    };
    // It runs, and so may its tasks.
    let refusal = agents
        .refusal(&agent.id)
        .map(|reason| format!("the leader refuses a connection with its id: {reason}"));
    if agent.presence == Presence::Lost {
        let (severity, reason) = match (refusal, agent.tasks.len()) {
            (Some(refusal), _) => (Severity::Critical, refusal),
            (None, 0) if agent.scheduling != Scheduling::Eligible => {
                (Severity::Notice, format!("it is gone; `clusterctl agents remove {name}` forgets it"))
            }
            (None, 0) => (
                Severity::Warning,
                format!(
                    "it is lost: unless its machine is off, look at it, since its tasks may still run there. Others take their \
                     places where agents have room. If it never comes back, `clusterctl agents remove {name}` forgets it"
                ),
            ),
            (None, count) => {
                let (tasks, those) = match count {
                    1 => ("1 task".to_owned(), "it elsewhere if it can move"),
                    _ => (format!("{count} tasks"), "those elsewhere that can move"),
                };
                let advice = format!("if its machine is off, `clusterctl agents off {name}` starts {those}");
                (Severity::Critical, format!("it is lost, with {tasks}; {advice}"))
            }
        };
        return vec![problem(severity, ProblemCause::AgentLost, reason, Some(agent.presence_since))];
    }
    let silent_seconds = agents.silent_seconds(&agent.id);
    // One without tasks that gets no new ones may be stopped for maintenance.
    let may_be_stopped = agent.scheduling != Scheduling::Eligible && agent.tasks.is_empty();
    if let Some(seconds) = silent_seconds.filter(|_| !may_be_stopped) {
        let reason = refusal.unwrap_or_else(|| {
            format!("it has not answered for {seconds} s; to do: look at the machine and its network")
        });
        let since = agents.silent_since(&agent.id, now);
        return vec![problem(Severity::Critical, ProblemCause::AgentSilent, reason, since)];
    }
    let machine = agents.machine(&agent.id).filter(|_| silent_seconds.is_none());
    let is_disk_silent = machine.is_some_and(|machine| machine.is_disk_silent);
    let (disk_severity, disk_cause) = match is_disk_silent {
        true => (Severity::Critical, ProblemCause::SilentDisk),
        false => (Severity::Warning, ProblemCause::Disk),
    };
    let conditions = machine.into_iter().flat_map(
        |MachineConditions { docker, disk, memory, dns, limits, processes, .. }| {
            [
                (Severity::Warning, ProblemCause::Docker, docker),
                (disk_severity, disk_cause, disk),
                (Severity::Warning, ProblemCause::Memory, memory),
                (Severity::Warning, ProblemCause::Processes, processes),
                (Severity::Warning, ProblemCause::Dns, dns),
                (Severity::Notice, ProblemCause::Limits, limits),
            ]
        },
    );
    let can_drain = !agent.tasks.is_empty() && !agent.is_draining();
    let conditions = conditions.filter_map(|(severity, cause, reason)| {
        let reason = match (cause, reason.clone()?) {
            (ProblemCause::SilentDisk, reason) if can_drain => format!(
                "{reason}. Tasks can neither start nor end there; `clusterctl agents drain {name}` starts those elsewhere that can \
                 move, and the others go on"
            ),
            (cause, reason) => match machine_advice(cause) {
                Some(advice) => format!("{reason}; to do: {advice}"),
                None => reason,
            },
        };
        Some(problem(severity, cause, reason, None))
    });
    let scheduling = match agent.scheduling {
        Scheduling::Eligible => None,
        Scheduling::Cordoned => Some("it is cordoned".to_owned()),
        Scheduling::Draining { .. } => Some(match agent.tasks.len() {
            0 => "it is drained".to_owned(),
            1 => "it is being drained, with 1 task left".to_owned(),
            count => format!("it is being drained, with {count} tasks left"),
        }),
    };
    let closed = scheduling.map(|state| {
        let reason = match silent_seconds {
            None => format!("{state}; `clusterctl agents resume {name}` ends that"),
            Some(_) => format!(
                "{state} and does not answer; once it is back, `clusterctl agents resume {name}` gives it tasks again"
            ),
        };
        problem(Severity::Notice, ProblemCause::Scheduling, reason, Some(agent.scheduling_since))
    });
    conditions.chain(closed).collect()
}

/// Returns what a person has to do about what an agent has found wrong with its machine; `None` where the agent says it.
fn machine_advice(cause: ProblemCause) -> Option<&'static str> {
    Some(match cause {
        ProblemCause::Docker => "mend Docker there: `systemctl status docker` says what is wrong",
        ProblemCause::Disk => "free some space there or, if the disk is slow, end what keeps it busy",
        ProblemCause::SilentDisk => "mend the disk: `dmesg` on the machine says what is wrong",
        ProblemCause::Memory => "scale down what uses the most there: `clusterctl top` shows it",
        ProblemCause::Processes => {
            "end what has the most, or raise `kernel.pid_max` and `kernel.threads-max` there"
        }
        _ => return None,
    })
}

/// Adds to the problem of a drained agent which other one its tasks wait for, if that does not answer.
fn with_silent_agent(problem: Problem, view: ClusterView<'_>, agent: &Agent) -> Problem {
    let ClusterView { state, reports, agents, now, .. } = view;
    let reason = state.tasks_on(&agent.id).find_map(|task| {
        let reason = awaits_silent_agent(state, task, reports, agents, now)?;
        Some(format!("{}; {} stays: {reason}", problem.reason, task.id.instance.owner))
    });
    match reason {
        Some(reason) => Problem { reason, ..problem },
        None => problem,
    }
}

/// Adds to the problem of an agent that is away what its machine lacked before.
fn with_last_shortage(problem: Problem, agents: &ObservedConditions, agent: &Agent) -> Problem {
    let is_away = matches!(problem.cause, ProblemCause::AgentSilent | ProblemCause::AgentLost);
    match agents.last_shortage(&agent.id).filter(|_| is_away) {
        Some(shortage) => {
            let reason = format!("{}. Before it stopped answering it reported: {shortage}", problem.reason);
            Problem { reason, ..problem }
        }
        None => problem,
    }
}

/// Whether an agent is lost that has persistent volumes which instances may need, and no task that can start elsewhere.
fn keeps_data(state: &State, agent: &Agent) -> bool {
    // Volumes reserve resources, so most agents need no search.
    let may_have = agent.presence == Presence::Lost && agent.reserved != Resources::default();
    let can_move = || state.tasks_on(&agent.id).any(|task| task.can_move());
    may_have && !can_move() && !state.owners_of_data_on(&agent.id).is_empty()
}

/// Returns the problem of such an agent, which has this name in commands. To remove it is to give up the data.
fn lost_data(problem: Problem, name: &str, is_revoked: bool) -> Problem {
    let first = match is_revoked {
        true => "it was revoked, with data of persistent volumes: copy what you need from its disk. Then",
        false => {
            "it is lost, with data of persistent volumes: start it again with its data directory. If it never comes back,"
        }
    };
    let reason = format!("{first} `clusterctl agents remove {name} --wipe` forgets it and the data");
    Problem { severity: problem.severity.min(Severity::Warning), reason, ..problem }
}

/// Returns the deployments that go on only if a person decides.
fn deployment_problems(view: ClusterView<'_>) -> Vec<Problem> {
    let ClusterView { state, reports, agents, now, .. } = view;
    let may_wait = state.deployments.values().filter(|deployment| {
        deployment.is_stopped() || deployment.releases.iter().any(|release| release.has_canaries)
    });
    let waits = may_wait.filter_map(|deployment| {
        let wait = deployment_waits(state, deployment, reports, now).into_iter().next();
        Some((deployment, wait.filter(Wait::needs_decision)?))
    });
    waits
        .map(|(deployment, wait)| {
            // An outage with another cause is the problem of the app, which then comes first.
            let has_other_cause = |entry: &AppEntry| {
                let waits = app_waits_without_advice(state, entry, reports, now);
                waits.iter().any(|wait| wait.is_for_absent_agents(state, agents) || wait.is_for_capacity())
            };
            let is_down = |entry: &Arc<AppEntry>| {
                entry.app.instances > 0 && state.serving_now(entry) == 0 && !has_other_cause(entry)
            };
            let severity = match wait.cause {
                _ if state.app(&wait.app).is_some_and(is_down) => Severity::Critical,
                WaitCause::Promotion => Severity::Notice,
                _ => Severity::Warning,
            };
            Problem {
                severity,
                kind: ProblemKind::Deployment,
                name: wait.app.to_string(),
                reason: wait.reason,
                since: Some(wait.since),
                command: format!("clusterctl status {}", wait.app),
                cause: ProblemCause::Decision,
                host: deployment.failure.as_ref().map(|failure| failure.host.clone()),
                agent: String::new(),
                is_unknown: false,
            }
        })
        .collect()
}

fn app_problem(view: ClusterView<'_>, entry: &AppEntry, silent_tasks: &SilentTasks) -> Option<Problem> {
    let ClusterView { state, reports, agents, now, .. } = view;
    let (id, last) = (&entry.app.id, entry.failures.last());
    let silent = silent_tasks.of_app(id);
    let problem = |severity, reason, since, host| Problem {
        severity,
        kind: ProblemKind::App,
        name: id.to_string(),
        reason,
        since,
        command: format!("clusterctl status {id}"),
        cause: ProblemCause::App,
        host,
        agent: String::new(),
        is_unknown: false,
    };
    let since = |since: Timestamp| state.outage_since(entry, now).map_or(since, |begin| begin.min(since));
    let down_since = state.down_since(entry, now);
    let (serving, wanted) = (serving_count(state, entry, &silent, now), entry.app.instances);
    // The tasks of a silent agent stay away when it is declared lost, unless others take their places.
    let lost = state.unreachable_count(id);
    let lacks_agents = silent.total + lost > 0 && serving < wanted as usize;
    // What keeps an agent from ending a task is a problem of the agent, and the app misses nothing once others have its places.
    let has_all = serving >= wanted as usize && state.deployment_of(id).is_none();
    // That tasks are outdated does not explain why they are gone.
    let is_explained = |wait: &Wait| match wait.cause {
        WaitCause::End if has_all => true,
        WaitCause::OldDefinition | WaitCause::Outdated => lacks_agents,
        _ => wait.is_for_silent_agents(state, agents),
    };
    let waits = app_waits_without_advice(state, entry, reports, now);
    // A person may have to end that, so it is a problem at once.
    let is_held = |wait: &Wait| serving < wanted as usize && wait.held_task(state, agents, now).is_some();
    let is_found = |wait: &&Wait| (is_problem(state, wait, now) || is_held(wait)) && !is_explained(wait);
    if let Some(found) = waits.iter().find(is_found) {
        // A person has to correct the current definition, so its causes are named while tasks of an older one fail, too.
        let is_current =
            |wait: &&Wait| matches!(wait.cause, WaitCause::Start | WaitCause::Health | WaitCause::Readiness);
        let current = waits.iter().find(|wait| found.cause == WaitCause::OldTask && is_current(wait));
        let wait = current.unwrap_or(found);
        let severity = match wait.cause {
            WaitCause::Outdated if down_since.is_none() => Severity::Notice,
            _ if serving == 0 && wanted > 0 => Severity::Critical,
            _ => Severity::Warning,
        };
        let reason = wait.clone().with_agent(state, agents, now).reason_with_advice();
        let reason = format!("{serving} of {wanted} tasks serve: {reason}");
        let host = last.filter(|_| wait.cause == WaitCause::LaunchDelay).map(|failure| failure.host.clone());
        // Others have nothing to do with the failures, such as a lack of room after the app was scaled.
        let is_of_failures = match wait.cause {
            WaitCause::Data => false,
            WaitCause::LaunchDelay
            | WaitCause::Start
            | WaitCause::Health
            | WaitCause::Readiness
            | WaitCause::OldTask => true,
            _ => down_since.is_some(),
        };
        let begin = if is_of_failures { since(found.since) } else { found.since };
        return Some(problem(severity, reason, Some(begin), host));
    }
    if lacks_agents {
        let severity = if serving == 0 { Severity::Critical } else { Severity::Warning };
        let lost_tasks: Vec<_> = state.tasks_of(id).filter(|task| task.is_unreachable()).collect();
        let lost_since = lost_tasks.iter().map(|task| task.condition_since);
        let silent_since = silent.agent.as_ref().and_then(|agent| agents.silent_since(agent, now));
        let begin = down_since.into_iter().chain(lost_since).chain(silent_since).min();
        let host_of = |agent: &AgentId| state.agents.get(agent).map(|agent| &agent.info.hostname);
        let first_lost = lost_tasks.first().map(|task| &task.agent);
        let only_lost = first_lost.filter(|first| lost_tasks.iter().all(|task| task.agent == **first));
        let agents = match (silent.agent.as_ref().and_then(host_of), only_lost.and_then(host_of)) {
            (Some(host), _) if lost == 0 && silent.has_others => {
                format!("{host} and other agents do not answer")
            }
            (Some(host), _) if lost == 0 => format!("agent {host} does not answer"),
            (None, Some(host)) => format!("agent {host} is lost"),
            _ => "agents are lost or do not answer".to_owned(),
        };
        let (count, is_unknown) = (silent.total + lost, silent_tasks.may_serve(state, entry, now));
        let reason = match is_unknown {
            true => format!("{agents}, with {count} of the app's tasks, which may serve"),
            false => format!("{serving} of {wanted} tasks serve: {agents}, with {count} of the app's tasks"),
        };
        return Some(Problem { is_unknown, ..problem(severity, reason, begin, None) });
    }
    if let (Some(begin), Some(last)) = (down_since, last) {
        let reason =
            format!("0 of {wanted} tasks serve: the last one failed on {}: {}", last.host, last.reason());
        return Some(problem(Severity::Critical, reason, Some(begin), Some(last.host.clone())));
    }
    if let Some(last) = repeated_failure(entry, now) {
        // All may have recovered, or run until they fail once more.
        let reason = format!(
            "{} of {wanted} tasks serve now; its tasks have failed again and again, the last one on {}: {}",
            serving.min(wanted as usize),
            last.host,
            last.reason()
        );
        let begin = state.failing_since(entry, now).into_iter().chain([last.at]).min();
        return Some(problem(Severity::Warning, reason, begin, Some(last.host.clone())));
    }
    let (reason, begin) = match waits.iter().find(|wait| fails_checks(state, wait, now)) {
        Some(wait) => (wait.reason.clone(), Some(wait.since)),
        None => (repeated_memory_kills(state, entry)?, None),
    };
    let reason = format!("{serving} of {wanted} tasks serve: {reason}");
    Some(problem(Severity::Notice, reason, begin, None))
}

/// Says that processes of a task were killed for its memory again and again while the task went on. The masters do not know when,
/// so it may be over.
fn repeated_memory_kills(state: &State, entry: &AppEntry) -> Option<String> {
    let is_repeated = |count: u32| count as usize >= REPEATED_FAILURES_MIN;
    // Most apps need no search.
    if !is_repeated(entry.memory_kills) {
        return None;
    }
    let running = state.tasks_of(&entry.app.id).filter(|task| task.condition == Condition::Running);
    let current = running.filter(|task| !task.is_outdated(&entry.app));
    let kills = current.map(|task| task.memory_kills).max().filter(|kills| is_repeated(*kills))?;
    Some(format!(
        "one has used up its memory again and again, and {kills} of its processes were killed; to do: raise `mem`, which is {} \
         MiB now, or let the app use less",
        entry.app.mem
    ))
}

/// Whether an app waits for tasks that have failed their health checks for a while. The failures may still be within the grace
/// period.
fn fails_checks(state: &State, wait: &Wait, now: Timestamp) -> bool {
    let mut tasks = wait.tasks.iter().filter_map(|task| state.tasks.get(task));
    wait.cause == WaitCause::Health
        && now.millis_since(wait.since) >= CHECKED_MILLIS
        && tasks.any(|task| task.health.iter().any(|result| result.last_failure_cause.is_some()))
}

/// Returns how many tasks of an app serve. Those on silent agents do not count, and none does while the app is down
/// ([`State::down_since`]), also if some run for a moment. All that people and clients are told of serving tasks comes from here.
pub fn serving_count(state: &State, entry: &AppEntry, silent: &SilentCounts, now: Timestamp) -> usize {
    match state.down_since(entry, now) {
        Some(_) => 0,
        None => state.serving_now(entry).saturating_sub(silent.serving),
    }
}

/// Returns the last failure of an app whose tasks fail again and again, also while all of them run. A suspended app has none.
pub fn repeated_failure(entry: &AppEntry, now: Timestamp) -> Option<&TaskFailure> {
    if entry.app.instances == 0 {
        return None;
    }
    let recent = entry.repeated_failures(UNSTABLE_MILLIS, now);
    let is_repeated = !have_failed_once(&recent) && !have_stopped(&recent, now);
    recent.last().copied().filter(|_| is_repeated).map(AsRef::as_ref)
}

/// Whether the time since the last of these failures is long, compared with the times between them.
fn have_stopped(failures: &[&Arc<TaskFailure>], now: Timestamp) -> bool {
    let pauses = failures.windows(2).map(|pair| pair[1].at.millis_since(pair[0].at));
    let usual = QUIET_FACTOR * pauses.max().unwrap_or_default();
    let quiet_millis = usual.clamp(EXPECTED_MILLIS, QUIET_MILLIS_MAX);
    failures.last().is_none_or(|last| now.millis_since(last.at) > quiet_millis)
}

/// Whether these are failures of tasks that ended together, one of each instance. Only the latest failures of a large app are
/// kept, so instances that were started often before count as failing again.
fn have_failed_once(failures: &[&Arc<TaskFailure>]) -> bool {
    let (Some(first), Some(last)) = (failures.first(), failures.last()) else { return true };
    let instances: BTreeSet<_> = failures.iter().map(|failure| &failure.task.instance).collect();
    last.at.millis_since(first.at) < TOGETHER_MILLIS
        && instances.len() == failures.len()
        && failures.iter().all(|failure| (failure.task.incarnation as usize) < REPEATED_FAILURES_MIN)
}

/// Whether an app has a problem because of something that it waits for, such as tasks that do not become healthy.
pub fn has_problem_wait(state: &State, entry: &AppEntry, reports: &QueueReports, now: Timestamp) -> bool {
    app_waits_without_advice(state, entry, reports, now).iter().any(|wait| is_problem(state, wait, now))
}

/// Whether an app has a problem because of this wait. What only takes its time has none, and a deployment that waits
/// for a person is a problem of its own.
fn is_problem(state: &State, wait: &Wait, now: Timestamp) -> bool {
    let is_late = now.millis_since(wait.since) >= EXPECTED_MILLIS;
    match wait.cause {
        WaitCause::OldDefinition
        | WaitCause::Data
        | WaitCause::Drain
        | WaitCause::Placement
        | WaitCause::Infeasible
        | WaitCause::Ports
        | WaitCause::LaunchDelay => true,
        WaitCause::Failure | WaitCause::Promotion | WaitCause::Watch => false,
        WaitCause::Health | WaitCause::OldTask => {
            is_late || state.unsettled_tasks(&wait.app).iter().any(|task| task.is_unhealthy())
        }
        WaitCause::Start => is_late || wait.has_failed_pull(),
        WaitCause::Dependency | WaitCause::Readiness | WaitCause::End | WaitCause::Outdated => is_late,
    }
}

/// Returns the problem of an app whose tasks run with a secret that has been removed since.
fn secret_problem(state: &State, entry: &AppEntry) -> Option<Problem> {
    let id = &entry.app.id;
    let reason = missing_secret(state, entry).filter(|_| state.serving_now(entry) > 0)?;
    Some(Problem {
        severity: Severity::Warning,
        kind: ProblemKind::App,
        name: id.to_string(),
        reason,
        since: None,
        command: format!("clusterctl status {id}"),
        cause: ProblemCause::App,
        host: None,
        agent: String::new(),
        is_unknown: false,
    })
}
