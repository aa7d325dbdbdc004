//! Finds the agents that meet the constraints of an app and have its runtime. Requirements that do not count
//! tasks are evaluated for all agents at once and cached in the agent index; the others are checked agent by
//! agent.

use std::sync::Arc;

use state::feasibility::{Allocated, Feasibility, Reason, Requirement, Requirements};

use super::agent_index::{AgentGroup, AgentIndex, AttributeColumn, BLOCK_AGENTS, ValueId};
use super::plan_counts::PlanCounts;

/// The agents that meet the requirements of an app, apart from free resources.
pub(super) struct EligibleAgents<'p> {
    pub(super) requirements: &'p Requirements,
    /// The result of each requirement on agent properties, in order.
    evaluated: Vec<(&'p Requirement, Evaluation)>,
    /// The requirements that spread tasks evenly.
    spreading: Vec<&'p Requirement>,
    /// Agents grouped by their values for the requirements that spread tasks evenly.
    pub(super) groups: Arc<[AgentGroup]>,
}

/// The result of one requirement for all agents.
enum Evaluation {
    /// The agents that meet it, as one word of bits for each block.
    Met(Arc<[u64]>),
    /// The result depends on the number of tasks with the agent's value.
    Counts(Arc<AttributeColumn>),
}

impl<'p> EligibleAgents<'p> {
    /// Evaluates the requirements of one app for all agents.
    pub(super) fn of(requirements: &'p Requirements, index: &mut AgentIndex) -> Self {
        let (fields, agents) = index.attributes();
        let evaluated = requirements.of_agent.iter().map(|requirement| match requirement.counted() {
            Some((_, field)) => (requirement, Evaluation::Counts(fields.column(field, agents))),
            None => (requirement, Evaluation::Met(fields.matching_agents(requirement, agents))),
        });
        let evaluated = evaluated.collect();
        let spreading: Vec<_> = requirements.of_agent.iter().filter(|it| it.spreads()).collect();
        let by: Vec<_> = spreading.iter().filter_map(|it| Some(it.counted()?.1)).collect();
        let groups = fields.groups(&by, agents);
        Self { requirements, evaluated, spreading, groups }
    }

    /// Returns the agents of a block that take such tasks and meet all requirements that do not count tasks, as
    /// bits.
    pub(super) fn eligible_in_block(&self, index: &AgentIndex, block: usize) -> u64 {
        let agents = index.block(block);
        let open = agents.not_lost & !agents.closed_to(self.requirements);
        self.matching_in_block(block).fold(open, |eligible, (_, met)| eligible & met)
    }

    /// Returns the agents of a block that meet each requirement that does not count tasks, as bits.
    pub(super) fn matching_in_block(&self, block: usize) -> impl Iterator<Item = (&'p Requirement, u64)> {
        self.evaluated.iter().filter_map(move |(requirement, evaluation)| match evaluation {
            Evaluation::Met(met) => Some((*requirement, met[block])),
            Evaluation::Counts(_) => None,
        })
    }

    /// Returns each requirement that counts tasks, with the values of its field.
    pub(super) fn counting_requirements(
        &self,
    ) -> impl Iterator<Item = (&'p Requirement, &Arc<AttributeColumn>)> {
        self.evaluated.iter().filter_map(|(requirement, evaluation)| match evaluation {
            Evaluation::Met(_) => None,
            Evaluation::Counts(column) => Some((*requirement, column)),
        })
    }

    /// Whether it matters where other tasks of the app are.
    pub(super) fn depends_on_tasks(&self) -> bool {
        self.requirements.per_agent.is_some() || self.counting_requirements().next().is_some()
    }

    /// Returns the reasons against one more task on an agent during the running plan. Requirements that do
    /// not count tasks are not evaluated again.
    pub(super) fn reasons<'a>(
        &'a self,
        index: &'a AgentIndex,
        counts: &'a PlanCounts,
        position: usize,
    ) -> impl Iterator<Item = Reason> + 'a {
        self.requirements.reasons(index.view(position), self.unmet(counts, position), Allocated::Any)
    }

    /// Returns the requirements on agent properties that this agent does not meet now.
    pub(super) fn unmet(
        &self,
        counts: &PlanCounts,
        position: usize,
    ) -> impl Iterator<Item = &'p Requirement> {
        let is_met = move |(requirement, known): &&(&Requirement, Evaluation)| match known {
            Evaluation::Met(met) => met[position / BLOCK_AGENTS] >> (position % BLOCK_AGENTS) & 1 == 1,
            Evaluation::Counts(column) => {
                counts.feasibility(requirement, column.value_id(position)) == Feasibility::Yes
            }
        };
        self.evaluated.iter().filter(move |known| !is_met(known)).map(|(requirement, _)| *requirement)
    }

    /// Whether the requirements that count tasks, but do not spread them, admit a task on this agent.
    /// [`Self::group_feasibility`] answers for those that spread.
    pub(super) fn admits_in_group(&self, counts: &PlanCounts, position: usize) -> bool {
        let mut others = self.counting_requirements().filter(|(requirement, _)| !requirement.spreads());
        others.all(|(requirement, column)| {
            counts.feasibility(requirement, column.value_id(position)) == Feasibility::Yes
        })
    }

    /// Counts a task that the plan has placed on this agent.
    pub(super) fn count_task(&self, counts: &mut PlanCounts, position: usize) {
        for (requirement, column) in self.counting_requirements() {
            if let Some(number) = column.value_id(position) {
                counts.add(requirement, number);
            }
        }
    }

    /// Returns the number of tasks with the values of the group; the group with the lowest comes first.
    pub(super) fn group_task_count(&self, counts: &PlanCounts, group: usize) -> u32 {
        self.group_values(group).map(|(requirement, value)| counts.tasks_at(requirement, value)).sum()
    }

    /// Returns whether the requirements that spread tasks admit one more in a group.
    pub(super) fn group_feasibility(&self, counts: &PlanCounts, group: usize) -> Feasibility {
        let results =
            self.group_values(group).map(|(requirement, value)| counts.feasibility(requirement, Some(value)));
        results.fold(Feasibility::Yes, Feasibility::max)
    }

    fn group_values(&self, group: usize) -> impl Iterator<Item = (&'p Requirement, ValueId)> {
        self.spreading.iter().copied().zip(self.groups[group].values.iter().copied())
    }
}

/// Returns the positions of the set bits of a word.
pub(super) fn set_bits(word: u64) -> impl Iterator<Item = usize> {
    let rest = |word: &u64| Some(word & (word - 1)).filter(|rest| *rest != 0);
    std::iter::successors(Some(word).filter(|word| *word != 0), rest)
        .map(|word| word.trailing_zeros() as usize)
}
