//! Explains why runs of jobs do not go on: they wait for an agent with room, for one that is lost or does not answer, or for
//! their next attempt. Derived from the state whenever it is asked for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::RunId;
use planner::placement::{PlacementReason, RunReasons};
use spec::app::UnreachableStrategy;
use spec::job::Job;
use spec::primitives::resources::Resources;
use state::agent_condition::ObservedConditions;
use state::feasibility::{AppTaskCounts, CapacityShortfall};
use state::{Agent, Goal, Presence, Run, State, Task, definitions_of};

use super::quotas::for_maximum;
use crate::reasons::{NamedAgent, RunWait, SuggestedCommand};

/// Why runs wait, at one moment.
#[derive(Clone, Debug)]
pub struct RunWaits<'s> {
    state: &'s State,
    /// Why runs wait for an agent with room.
    waiting_runs: &'s RunReasons,
    agents: &'s ObservedConditions,
    /// For each run with tasks on agents that are lost or do not answer: one of these agents.
    away: BTreeMap<&'s RunId, &'s Agent>,
    /// The host names of several agents ([`Agent::name_in_commands`]).
    shared_hosts: BTreeSet<&'s str>,
    /// Whether any agent is lost or cordoned.
    has_closed_agents: bool,
}

/// Returns why a run of a job would not fit into the idle cluster. Lost agents count, since they may come back.
pub fn job_shortfall(state: &State, job: &Job) -> Option<CapacityShortfall> {
    let definitions = definitions_of(job);
    CapacityShortfall::of(
        &definitions.iter().collect::<Vec<_>>(),
        state.agents.values().map(|agent| &*agent.info),
    )
}

/// Returns what all instances of a run need together.
fn resources_of(job: &Job) -> Resources {
    definitions_of(job).iter().fold(Resources::default(), |sum, role| {
        let each = role.resources_with_volumes();
        sum.plus(&each.zip(&each, |amount, _| amount.saturating_mul(role.instances.into())))
    })
}

impl<'s> RunWaits<'s> {
    /// Finds the runs that have tasks on such agents. The cost grows with the number of tasks there.
    pub fn of(state: &'s State, waiting_runs: &'s RunReasons, agents: &'s ObservedConditions) -> Self {
        let mut away: BTreeMap<&RunId, &Agent> = BTreeMap::new();
        for agent in state.agents.values() {
            if agent.presence == Presence::Lost || agents.silent_seconds(&agent.id).is_some() {
                away.extend(agent.tasks.iter().filter_map(move |task| Some((task.run()?, &**agent))));
            }
        }
        let shared_hosts = Agent::shared_hosts(state.agents.values());
        let has_closed_agents =
            state.agents.values().any(|agent| agent.presence == Presence::Lost || agent.is_cordoned());
        Self { state, waiting_runs, agents, away, shared_hosts, has_closed_agents }
    }

    /// Returns why a run waits. `None` if it goes on, or is about to be placed.
    pub fn reason(&self, run: &Run) -> Option<RunWait> {
        let next_attempt = || {
            // The time stays set while that attempt is in progress.
            let (at, last) = (run.retry_at.filter(|_| !self.has_started(run))?, run.info.last_failure()?);
            Some(RunWait::Retry { at, failure: last.message.to_string() })
        };
        self.room_reason(run)
            .or_else(|| self.away_reason(run))
            .or_else(|| self.health_reason(run))
            .or_else(|| self.failing_instance(run))
            .or_else(next_attempt)
    }

    /// Returns why a run waits, or else why it has less than it could use.
    pub fn reason_or_wish(&self, run: &Run) -> Option<RunWait> {
        self.reason(run).or_else(|| self.spare_reason(run))
    }

    fn spare_reason(&self, run: &Run) -> Option<RunWait> {
        if run.is_ending() {
            return None;
        }
        let is_restarted_by_failure = run.gang.as_ref().is_some_and(|gang| gang.has_open_failure);
        if run.is_choosing_size() && self.has_started(run) && !is_restarted_by_failure {
            return Some(RunWait::Resizing);
        }

        let reason = self.waiting_runs.get(&run.info.id)?.clone();
        if matches!(*reason, PlacementReason::NoBackupTask(_)) {
            return Some(RunWait::NoBackupTask(reason));
        }
        let role = run.job.elastic_role()?;
        let (size, most) = (role.instances, role.most_instances());
        match *reason {
            PlacementReason::BelowMaximum(Some(_)) => Some(RunWait::CannotGrow { size, most, reason }),
            PlacementReason::BelowMaximum(None) => {
                Some(RunWait::WillGrow { size, most, seconds: role.growth_delay_seconds() })
            }
            _ => None,
        }
    }

    /// Returns why a run has no agent yet: none has room, or a limit of its group leaves none.
    pub(crate) fn room_reason(&self, run: &Run) -> Option<RunWait> {
        let reason = self.waiting_runs.get(&run.info.id).filter(|reason| !reason.is_about_spare_capacity());
        let no_room = reason.cloned().map(|reason| match self.shortfall(run) {
            Some(shortfall @ CapacityShortfall::Task { kind, .. }) => {
                RunWait::TaskTooLarge { kind, shortfall }
            }
            // The last attempt stopped where the instances before had used everything up, which says nothing.
            Some(shortfall) => RunWait::TooLarge(shortfall),
            None => match self.lost_data(run) {
                Some(agent) => {
                    let wipe = SuggestedCommand::Wipe(self.named(agent));
                    RunWait::DataLost { reason, host: agent.info.hostname.clone(), wipe }
                }
                None => self.needed_agent(run, &reason).unwrap_or_else(|| {
                    let advice = for_maximum(self.state, &reason, || resources_of(&run.job));
                    RunWait::Unplaced { reason, advice }
                }),
            },
        });
        let over_limit = || run.info.over_limit.clone().map(RunWait::OverLimit);
        no_room.or_else(over_limit).filter(|_| !run.is_ending())
    }

    /// Returns why a run that waits for agents would not fit into an idle cluster either.
    pub fn shortfall(&self, run: &Run) -> Option<CapacityShortfall> {
        let is_first_start = run.info.attempts_count == 0 && self.waiting_runs.contains_key(&run.info.id);
        is_first_start.then(|| job_shortfall(self.state, &run.job)).flatten()
    }

    /// Returns a lost agent with data of the job, without which the run cannot start.
    fn lost_data(&self, run: &Run) -> Option<&'s Agent> {
        let agents = self.state.job_claims(&run.info.id.job).filter(|claim| claim.has_data);
        let mut agents = agents.filter_map(|claim| self.state.agents.get(&claim.agent));
        agents.find(|agent| agent.presence == Presence::Lost).map(AsRef::as_ref)
    }

    /// Returns an agent that takes no tasks, if the constraints of a run leave too few others. What those lack would only mislead.
    fn needed_agent(&self, run: &Run, reason: &PlacementReason) -> Option<RunWait> {
        let takes_tasks = |agent: &Agent| agent.presence != Presence::Lost && !agent.is_cordoned();
        let is_about_agents = matches!(reason, PlacementReason::Declined(_) | PlacementReason::Gang(..));
        if !is_about_agents || run.job.run.placement.constraints.is_empty() || !self.has_closed_agents {
            return None;
        }

        definitions_of(&run.job).iter().find_map(|app| {
            let requirements = self.state.requirements_of_run(app);
            let counts = AppTaskCounts::default();
            let allowed = self
                .state
                .agents
                .values()
                .filter(|agent| requirements.unmet(agent.view(), &counts).next().is_none());
            let (open, closed): (Vec<_>, Vec<_>) = allowed.partition(|agent| takes_tasks(agent));
            // Instances with a fixed port need an agent each.
            let needed = if requirements.ports.fixed.is_empty() { 1 } else { app.instances.max(1) as usize };
            let agent = closed.first().filter(|_| open.len() < needed)?;
            Some(RunWait::NeedsAgent {
                host: agent.info.hostname.clone(),
                is_lost: agent.presence == Presence::Lost,
            })
        })
    }

    /// Returns an instance that runs, and has failed its health checks repeatedly.
    pub(crate) fn failing_instance(&self, run: &Run) -> Option<RunWait> {
        if !run.job.has_health_checks() || run.is_ending() {
            return None;
        }
        self.state.tasks_of_run(&run.info.id).find_map(|task| {
            let failing =
                task.health.iter().find(|result| !result.alive && result.consecutive_failures > 1)?;
            let instance = task.identity.as_ref()?.name();
            Some(RunWait::Unhealthy { instance, failure: failing.last_failure_cause.clone() })
        })
    }

    fn named(&self, agent: &Agent) -> NamedAgent {
        NamedAgent::new(&agent.id, agent.name_in_commands(&self.shared_hosts))
    }

    /// Returns which instance has to become healthy before the next role starts.
    fn health_reason(&self, run: &Run) -> Option<RunWait> {
        let next = run.gang.as_ref()?.started_roles as usize;
        let role = run.job.roles.get(next)?;
        let before = run.job.roles.get(next.checked_sub(1)?).filter(|role| !role.health_checks.is_empty())?;
        let (task, identity) = self.state.tasks_of_run(&run.info.id).find_map(|task| {
            let is_awaited = task.holds_back_next_role();
            Some((
                task,
                task.identity.as_ref().filter(|identity| is_awaited && identity.role == before.name)?,
            ))
        })?;
        let failing = task.health.iter().find(|result| !result.alive);
        let failure = failing.and_then(|result| result.last_failure_cause.clone());
        Some(RunWait::NotHealthy { role: role.name.clone(), instance: identity.name(), failure })
    }

    /// Whether a run has tasks that do not only hold their places.
    pub fn has_started(&self, run: &Run) -> bool {
        self.state.tasks_of_run(&run.info.id).any(|task| !task.waits_to_start)
    }

    /// Returns which agent a run waits for that is lost or does not answer, and until when.
    pub(crate) fn away_reason(&self, run: &Run) -> Option<RunWait> {
        let (id, agent) = (&run.info.id, *self.away.get(&run.info.id)?);
        let tasks: Vec<&Arc<Task>> =
            self.state.tasks_of_run(id).filter(|task| task.agent == agent.id).collect();
        let (first, tasks, host) = (*tasks.first()?, tasks.len(), agent.info.hostname.clone());
        if agent.presence != Presence::Lost {
            return Some(RunWait::AgentSilent {
                host,
                seconds: self.agents.silent_seconds(&agent.id)?,
                tasks,
            });
        }
        let lost = RunWait::AgentLost { host, tasks };
        Some(match first.app.unreachable_strategy {
            strategy if strategy.stop_after_seconds().is_some() => {
                let off = SuggestedCommand::Off(self.named(agent));
                RunWait::UntilStopped { lost: lost.into(), is_ending: run.is_ending(), off }
            }
            UnreachableStrategy::Enabled { expunge_after_seconds, .. } if first.goal == Goal::Running => {
                let at = first.condition_since.plus_seconds(expunge_after_seconds);
                RunWait::UntilExpunged { lost: lost.into(), at, run: id.clone() }
            }
            _ => lost,
        })
    }
}
