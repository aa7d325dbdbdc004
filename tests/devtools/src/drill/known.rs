//! The list of known failures, in `known-failures.txt`.

use anyhow::bail;

use super::plan::Plan;
use super::rules::Finding;

pub(super) struct KnownFailure {
    /// A round that always shows it.
    pub recipe: Plan,
    /// It is excused in a round with any of these steps.
    steps: Vec<&'static str>,
    /// Matches its findings.
    pub pattern: regex::Regex,
}

impl KnownFailure {
    pub fn all() -> anyhow::Result<Vec<Self>> {
        let lines = include_str!("known-failures.txt").lines();
        lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(Self::parse).collect()
    }

    fn parse(line: &'static str) -> anyhow::Result<Self> {
        let [recipe, steps, pattern] = Vec::from_iter(line.split(" ; "))[..] else {
            bail!("not three fields: {line}")
        };
        Ok(Self { recipe: recipe.parse()?, steps: steps.split(' ').collect(), pattern: pattern.parse()? })
    }

    pub fn excuses(&self, plan: &Plan, finding: &Finding) -> bool {
        plan.steps().iter().any(|step| self.steps.contains(step))
            && self.pattern.is_match(&finding.to_string())
    }

    /// Whether a round has followed the recipe without the failure.
    pub fn is_gone(&self, plan: &Plan, findings: &[Finding]) -> bool {
        plan.to_string() == self.recipe.to_string() && !findings.iter().any(|it| self.excuses(plan, it))
    }
}

#[cfg(test)]
mod tests {
    use super::super::rules::Rule;
    use super::*;

    #[test]
    fn an_entry_excuses_only_its_steps_and_must_fail_in_its_recipe() {
        let entry = KnownFailure::parse("move ; move drain ; rule 1: .* gone").unwrap();
        let [lost, other] = [Rule::Writes, Rule::Advice].map(|rule| Finding(rule, "3 are gone".to_owned()));
        let [recipe, pair, unrelated] = ["move", "drain+blackout", "blackout"].map(|it| it.parse().unwrap());
        assert!(
            entry.excuses(&pair, &lost) && !entry.excuses(&pair, &other) && !entry.excuses(&unrelated, &lost)
        );
        assert!(
            entry.is_gone(&recipe, &[other])
                && !entry.is_gone(&recipe, &[lost])
                && !entry.is_gone(&pair, &[])
        );
    }

    #[test]
    fn the_list_names_only_steps_that_exist() {
        for step in KnownFailure::all().unwrap().iter().flat_map(|entry| &entry.steps) {
            assert!(step.parse::<Plan>().is_ok(), "{step}");
        }
    }
}
