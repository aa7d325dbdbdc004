//! Hands out spare capacity at the end of a pass, to the higher priority first and then to the older run.

use std::cmp::Reverse;
use std::sync::Arc;

use base::ids::RunId;
use base::time::Timestamp;
use state::{GangPlacement, InstancePlace, JobCommand, Placement, Run, RunPlacement, State, Task};

use crate::control::jobs::gangs;
use crate::control::jobs::runs::RunQueue;
use crate::control::jobs::spare::SpareWish;
use crate::placement::{
    Demand, DemandKind, FailedAgent, PlacementReason, Priority, TaskDemand, placement_failure_reason,
};
use crate::queue::{QueuePass, TurnResult};

/// How much more a backup task avoids the agent of its rival than other agents with slow tasks.
const RIVAL_WEIGHT: u32 = 100;

/// The wish of a run, with the places that it has got in its turn in the queue.
pub(super) struct SpareRequest {
    pub(super) run: RunId,
    pub(super) wish: SpareWish,
    pub(super) places: Vec<InstancePlace>,
}

pub(super) struct SpareTurns<'a, 'p> {
    pub(super) state: &'a State,
    pub(super) runs: &'a mut RunQueue,
    pub(super) pass: &'a mut QueuePass<'p>,
    pub(super) now: Timestamp,
}

impl SpareTurns<'_, '_> {
    /// Returns the commands that fulfil the wishes, as far as there is room.
    pub(super) fn take(mut self, requests: Vec<SpareRequest>) -> Vec<JobCommand> {
        let state = self.state;
        let with_runs =
            requests.into_iter().filter_map(|request| Some((state.runs.get(&request.run)?, request)));
        let mut requests: Vec<_> = with_runs.collect();
        requests.sort_by_key(|(run, _)| (Reverse(state.priority_of_run(run)), run.info.created_at));

        let mut commands = Vec::new();
        for (run, SpareRequest { wish, places, .. }) in requests {
            match wish {
                SpareWish::Start => commands.push(self.start(run, places)),
                // The run asks again in a moment.
                _ if !self.pass.is_settled() => {}
                SpareWish::Growth => commands.extend(self.grow(run)),
                SpareWish::BackupTasks(slow) => commands.extend(self.back_up(run, &slow)),
            }
        }
        commands
    }

    fn start(&mut self, run: &Run, mut places: Vec<InstancePlace>) -> JobCommand {
        let first_rank = run.elastic_role().map_or(0, |role| role.first_rank);
        let placed = places.iter().filter(|place| place.rank >= first_rank).count() as u32;
        let (further, _) = self.further_places(run, self.state.elastic_places(run) + placed);
        places.extend(further);
        JobCommand::SizeGang(GangPlacement { run: run.info.id.clone(), places })
    }

    /// A run grows when it has found room at every look for `growAfterSeconds`. It works all that time, so it makes progress between
    /// two changes, however the load of others jumps.
    fn grow(&mut self, run: &Run) -> Option<JobCommand> {
        let (id, role) = (&run.info.id, run.job.elastic_role()?);
        let (places, result) = self.further_places(run, role.instances);
        if places.is_empty() {
            self.runs.free_since.remove(id);
            self.runs.wait(id, PlacementReason::BelowMaximum(Some(self.reason(result).into())).into());
            return None;
        }

        let since = self.runs.free_since.entry(id.clone()).or_insert(self.now);
        // The clock may have been set back.
        *since = self.now.min(*since);
        if self.now < since.plus_seconds(role.growth_delay_seconds().into()) {
            self.runs.wait(id, PlacementReason::BelowMaximum(None).into());
            return None;
        }
        Some(JobCommand::GrowGang(GangPlacement { run: id.clone(), places }))
    }

    /// Finds places for the role with the range, which has `count` already. `apply` gives them their ranks.
    fn further_places(&mut self, run: &Run, count: u32) -> (Vec<InstancePlace>, TurnResult) {
        let Some(role) = run.elastic_role().filter(|role| count < *role.range.end()) else {
            return Default::default();
        };
        let app = run.job.role_definition(&run.info.id, role.position).into();
        let tasks = [TaskDemand { app, count: role.range.end() - count }];
        let demand = Demand::new(DemandKind::Gang, Priority::RUN, &tasks);
        let mut result = self.pass.place_spare(run, demand, &gangs::failed_agents(run));

        let place = |Placement { agent, host_ports, devices, .. }| InstancePlace {
            rank: role.first_rank,
            agent,
            host_ports,
            devices,
        };
        (result.placements.drain(..).map(place).collect(), result)
    }

    fn back_up(&mut self, run: &Run, slow: &[Arc<Task>]) -> Vec<JobCommand> {
        let id = &run.info.id;
        let tasks = [TaskDemand { app: run.job.definition(id).into(), count: 1 }];
        let mut commands = Vec::new();
        for task in slow {
            let others = slow.iter().filter(|other| other.agent != task.agent);
            let mut avoided: Vec<FailedAgent> = others.map(|other| (other.agent.clone(), 1)).collect();
            avoided.push((task.agent.clone(), RIVAL_WEIGHT));

            let demand = Demand::new(DemandKind::Run, Priority::RUN, &tasks);
            let mut result = self.pass.place_spare(run, demand, &avoided);
            let reason = match result.placements.pop() {
                Some(Placement { agent, host_ports, devices, .. }) if agent != task.agent => {
                    let placement = RunPlacement { run: id.clone(), agent, host_ports, devices };
                    commands.push(JobCommand::PlaceBackupTask { slow: task.id.clone(), placement });
                    continue;
                }
                Some(_) => PlacementReason::Told("no other agent has room".to_owned()),
                None => self.reason(result),
            };
            self.runs.wait(id, PlacementReason::NoBackupTask(reason.into()).into());
        }
        commands
    }

    fn reason(&self, result: TurnResult) -> PlacementReason {
        let lacking = || result.failures.first().map(|failure| placement_failure_reason(self.state, failure));
        result.obstacle.clone().or_else(lacking).unwrap_or(PlacementReason::NoAgent)
    }
}
