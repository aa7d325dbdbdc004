//! Spare capacity: what is free when every line has had its turn. A demand for it has no line, evicts nothing and holds nothing, and
//! it leaves alone whatever is held for others, on agents and under maxima.

use base::ids::Owner;
use mutants::Mutant;
use state::Run;

use super::line::{LineClass, LineKey, LineShape};
use super::pass::{QueuePass, QueueTurn, TurnResult, with_count};
use crate::placement::{Demand, FailedAgent, PlacementReason, Priority};

impl QueuePass<'_> {
    /// Whether everything that waits has had its chance at what is free now.
    pub(crate) fn is_settled(&self) -> bool {
        let awaits_sweep = self.settings.is_sweep_near && !self.queue.lines.is_empty();
        self.settings.takes_runs && !self.queue.is_cut_short && !awaits_sweep
    }

    /// Places as many tasks of a demand as fit into spare capacity. They prefer other agents than the `avoided` ones.
    pub(crate) fn place_spare(
        &mut self,
        run: &Run,
        demand: Demand<'_>,
        avoided: &[FailedAgent],
    ) -> TurnResult {
        let turn = self.last_turn(run);
        let demand = Demand { priority: turn.key.class.priority, ..demand };
        let (mut allowed, maximum) = self.allowed_by_quotas(&turn, &demand);
        if mutants::is_enabled(Mutant::GrowOverQuota) {
            allowed = demand.count();
        }

        let mut result = TurnResult::default();
        if allowed > 0 {
            let tasks = with_count(&demand, allowed);
            let plan = self.planner.place_demand(&Demand { tasks: &tasks, ..demand }, Vec::new(), avoided);
            result.placements = plan.placements;
            result.failures = plan.failures.into_iter().map(|(_, failure)| failure).collect();
        }
        if result.failures.is_empty() {
            result.obstacle = maximum.map(PlacementReason::OverMaximum);
        }

        let placed =
            Demand { tasks: &with_count(&demand, result.placements.len() as u32), ..demand }.resources();
        for (group, _) in self.state.quotas_around(&turn.owner.path()) {
            let added = self.added_in_quotas.entry(group.clone()).or_default();
            *added = added.plus(&placed);
        }
        result
    }

    /// Returns a turn for a run that ranks behind all lines.
    fn last_turn(&self, run: &Run) -> QueueTurn {
        let owner = Owner::from(run.info.id.clone());
        let class = LineClass {
            is_best_effort: run.job.run.best_effort,
            priority: Priority::RUN.at(i32::MIN),
            queue_priority: i32::MIN,
            group: self.state.share_group_of(&owner),
            submitter: None,
        };
        let key = LineKey { class, shape: LineShape::Own(owner.clone()) };
        QueueTurn { owner, key: key.into(), since: self.settings.options.now }
    }
}
