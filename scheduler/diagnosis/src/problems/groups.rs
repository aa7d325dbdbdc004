//! Groups problems by their causes: a dead machine is one entry, with the apps, jobs and uploads that miss it. Pure.

use std::collections::{BTreeMap, BTreeSet};

use base::ids::{AgentId, AppId, JobId};
use state::{CertificateWarning, State};

use super::{Problem, ProblemCause, ProblemKind, Severity};
use crate::reasons::{AgentProblem, ProblemReason, RunWait, WaitReason};

/// Number of effects that a group lists.
pub const EFFECTS_MAX: usize = 20;

/// A problem with those that follow from it.
#[derive(Clone, Debug, PartialEq)]
pub struct ProblemGroup {
    /// The worst severity of all of them.
    pub severity: Severity,
    /// The problem that explains the others.
    pub cause: Problem,
    /// The first [`EFFECTS_MAX`] of the others, worst first.
    pub effects: Vec<Problem>,
    /// Number of further ones.
    pub effects_left_out: usize,
}

/// Groups `problems`, which are sorted worst first, and returns the worst `count` groups with the number of the others. A problem
/// with several causes, such as an app with tasks on two dead machines, is an effect of each.
pub fn group_by_cause(state: &State, problems: &[Problem], count: usize) -> (Vec<ProblemGroup>, usize) {
    let causes = KnownCauses::of(state, problems);
    let direct: Vec<Vec<usize>> = problems.iter().map(|problem| causes.of_problem(problem)).collect();
    let mut effects = BTreeMap::<usize, Vec<&Problem>>::new();
    for (at, problem) in problems.iter().enumerate() {
        for root in roots(&direct, at) {
            effects.entry(root).or_default().extend((root != at).then_some(problem));
        }
    }
    let severity = |root: usize, effects: &[&Problem]| {
        effects.iter().map(|effect| effect.severity).fold(problems[root].severity, Severity::min)
    };
    let mut groups: Vec<_> = effects.into_iter().collect();
    groups.sort_by_cached_key(|(root, effects)| (severity(*root, effects), problems[*root].kind));
    let left_out = groups.len().saturating_sub(count);
    let listed = groups.into_iter().take(count).map(|(root, effects)| ProblemGroup {
        severity: severity(root, &effects),
        cause: problems[root].clone(),
        effects_left_out: effects.len().saturating_sub(EFFECTS_MAX),
        effects: effects.into_iter().take(EFFECTS_MAX).cloned().collect(),
    });
    (listed.collect(), left_out)
}

/// Follows the causes of a problem to those that have none. That is the problem itself if there are no others.
fn roots(direct: &[Vec<usize>], start: usize) -> Vec<usize> {
    let (mut seen, mut open, mut roots) = (BTreeSet::from([start]), vec![start], Vec::new());
    while let Some(at) = open.pop() {
        roots.extend(direct[at].is_empty().then_some(at));
        open.extend(direct[at].iter().filter(|cause| seen.insert(**cause)));
    }
    if roots.is_empty() { vec![start] } else { roots }
}

fn is_acme_off(problem: &Problem) -> bool {
    let ProblemReason::Certificate(status) = &problem.reason else { return false };
    status.warning == Some(CertificateWarning::AcmeOff) && status.failure.is_none()
}

/// The problems that can explain others, by their positions.
struct KnownCauses<'a> {
    state: &'a State,
    /// The leader is cut off from its agents.
    cut_off: Option<usize>,
    /// The first host that lacks a public certificate only because ACME is off, with its name. It stands for all of them.
    acme_off: Option<(usize, &'a str)>,
    /// Agents that are silent or lost.
    absent: BTreeMap<&'a AgentId, usize>,
    /// The same by host name.
    absent_hosts: BTreeMap<&'a str, usize>,
    /// The worst problem of Docker or of a disk on each host.
    faulty_hosts: BTreeMap<&'a str, usize>,
    /// Hosts that are cordoned or drained.
    closed_hosts: BTreeMap<&'a str, usize>,
    /// The worst problem of each app.
    apps: BTreeMap<&'a str, usize>,
}

impl<'a> KnownCauses<'a> {
    fn of(state: &'a State, problems: &'a [Problem]) -> Self {
        let (absent, absent_hosts, faulty_hosts, closed_hosts, apps) = Default::default();
        let mut known = Self {
            state,
            cut_off: None,
            acme_off: None,
            absent,
            absent_hosts,
            faulty_hosts,
            closed_hosts,
            apps,
        };
        // The worst ones come last, and replace the others.
        for (at, problem) in problems.iter().enumerate().rev() {
            match (problem.kind, problem.cause) {
                (_, ProblemCause::RolledBack) => {}
                (_, ProblemCause::CutOff) => known.cut_off = Some(at),
                _ if is_acme_off(problem) => known.acme_off = Some((at, &problem.name)),
                (_, ProblemCause::AgentSilent | ProblemCause::AgentLost) => {
                    known
                        .absent
                        .extend(state.agents.get(&AgentId::new(&*problem.agent)).map(|it| (&it.id, at)));
                    known.absent_hosts.insert(&problem.name, at);
                }
                (
                    ProblemKind::Agent,
                    ProblemCause::Docker | ProblemCause::Disk | ProblemCause::SilentDisk,
                ) => {
                    known.faulty_hosts.insert(&problem.name, at);
                }
                (_, ProblemCause::Scheduling) => {
                    known.closed_hosts.insert(&problem.name, at);
                }
                (ProblemKind::App | ProblemKind::Deployment, _) => {
                    known.apps.insert(&problem.name, at);
                }
                _ => {}
            }
        }
        known
    }

    /// Returns the direct causes of a problem.
    fn of_problem(&self, problem: &Problem) -> Vec<usize> {
        let name = problem.name.as_str();
        match (problem.kind, problem.cause) {
            (_, ProblemCause::AgentSilent | ProblemCause::NoIngress) => Vec::from_iter(self.cut_off),
            _ if is_acme_off(problem) => {
                Vec::from_iter(self.acme_off.filter(|first| first.1 != name).map(|first| first.0))
            }
            (_, ProblemCause::VisitorErrors) => Vec::from_iter(self.apps.get(name).copied()),
            (_, ProblemCause::MasterUnreachable) => self.on_absent_host(name),
            (ProblemKind::App | ProblemKind::Deployment, _) => match self.state.app_by_path(name) {
                Some(entry) => self.of_app(&entry.app.id, &problem.reason),
                None => Vec::new(),
            },
            (_, ProblemCause::Mirror | ProblemCause::DataAway) => {
                self.on_absent_host(problem.host.as_deref().unwrap_or_default())
            }
            (_, ProblemCause::Backup) if !self.absent.is_empty() => {
                let volumes = self
                    .state
                    .volumes
                    .iter()
                    .filter(|(key, _)| key.owner_id() == name)
                    .map(|(_, claim)| claim);
                let mounted = self
                    .state
                    .app_by_path(name)
                    .into_iter()
                    .flat_map(|entry| self.state.shared_claims(&entry.app));
                self.absent_among(volumes.chain(mounted).map(|claim| &claim.agent))
            }
            (ProblemKind::Job, _) => self.of_job(name, &problem.reason),
            (ProblemKind::Store, _) if !self.absent.is_empty() => {
                let trees = self.state.store.trees.iter().filter(|(key, _)| key.group.as_str() == name);
                self.absent_among(trees.flat_map(|(_, tree)| tree.holders.iter().chain(&tree.former_holders)))
            }
            _ => Vec::new(),
        }
    }

    fn of_app(&self, app: &AppId, reason: &ProblemReason) -> Vec<usize> {
        match reason {
            ProblemReason::Serving { reason, .. } | ProblemReason::OfFailedRelease { reason, .. } => {
                self.of_app(app, reason)
            }
            ProblemReason::OnAbsentAgents { .. } => self.absent_with_tasks(app),
            ProblemReason::Wait(wait) => self.of_wait(app, wait),
            _ => Vec::new(),
        }
    }

    /// An app whose tasks fail has a problem of its own, also if one of them is on a dead machine.
    fn of_wait(&self, app: &AppId, wait: &WaitReason) -> Vec<usize> {
        match wait {
            WaitReason::WithAgent(_, AgentProblem::Machine { host, .. }) => {
                Vec::from_iter(self.faulty_hosts.get(host.as_str()).copied())
            }
            WaitReason::WithAgent(_, AgentProblem::Silent { host }) | WaitReason::DataLost { host } => {
                self.on_absent_host(host)
            }
            WaitReason::WithAdvice(wait, _) | WaitReason::OfOldTask(wait) => self.of_wait(app, wait),
            WaitReason::AfterStep(other, _)
            | WaitReason::Dependency { app: other, .. }
            | WaitReason::OtherAppFailed { app: other, .. } => {
                Vec::from_iter(self.apps.get(other.as_str()).copied())
            }
            WaitReason::AllAgentsLost => match self.absent_with_tasks(app) {
                own if own.is_empty() => Vec::from_iter(self.absent.values().copied().min()),
                own => own,
            },
            WaitReason::AgentClosed { host, .. } => {
                let closed = self.closed_hosts.get(host.as_str()).copied();
                self.absent_with_tasks(app).into_iter().chain(closed).collect()
            }
            // The successors of lost tasks may find no place.
            WaitReason::Unplaced { .. }
            | WaitReason::SameAppHasPort(_)
            | WaitReason::OnSilentAgent { .. }
            | WaitReason::Lost { .. }
            | WaitReason::LostUntilStopped
            | WaitReason::LostUntilOff(_)
            | WaitReason::IndexUntilExpunged
            | WaitReason::IndexUntilOff(_) => self.absent_with_tasks(app),
            _ => Vec::new(),
        }
    }

    fn of_job(&self, job: &str, reason: &ProblemReason) -> Vec<usize> {
        let (ProblemReason::RunUnplaced { wait, .. } | ProblemReason::RunStuck { wait, .. }) = reason else {
            return Vec::new();
        };
        if let RunWait::DataLost { host, .. } = wait {
            return self.on_absent_host(host);
        }
        let Ok(job) = JobId::parse(job) else { return Vec::new() };
        let tasks = self.state.runs_of(&job).flat_map(|run| self.state.tasks_of_run(&run.info.id));
        self.absent_among(tasks.map(|task| &task.agent))
    }

    fn on_absent_host(&self, host: &str) -> Vec<usize> {
        Vec::from_iter(self.absent_hosts.get(host).copied())
    }

    fn absent_with_tasks(&self, app: &AppId) -> Vec<usize> {
        self.absent_among(self.state.tasks_of(app).map(|task| &task.agent))
    }

    fn absent_among<'t>(&self, agents: impl Iterator<Item = &'t AgentId>) -> Vec<usize> {
        if self.absent.is_empty() {
            return Vec::new();
        }
        let found: BTreeSet<usize> = agents.filter_map(|agent| self.absent.get(agent).copied()).collect();
        found.into_iter().collect()
    }
}
