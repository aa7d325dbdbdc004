//! What a site's own words mean: partitions, qualities of service, features and types of GPUs.

use anyhow::{Context, bail, ensure};
pub use api::host_lists::is_selector;
use api::{AgentDetails, PolicyInfo};
use base::cold::ColdSort;

use crate::hosts;

/// The partition of jobs that name none. Its value may be the name of another one.
pub(crate) const DEFAULT_PARTITION: &str = "default";
const NESTING_MAX: usize = 16;

/// The cluster, as a submitter sees it.
#[derive(Debug, Default)]
pub struct Site {
    /// What applies in the submitter's group.
    pub policy: PolicyInfo,
    /// Without them, a job is taken to fit.
    pub agents: Option<Vec<AgentDetails>>,
}

fn entries(list: Option<&Vec<String>>) -> Vec<(&str, &str)> {
    list.into_iter().flatten().filter_map(|entry| entry.split_once('=')).collect()
}

impl Site {
    /// Returns the partitions with their selectors, the default first.
    pub(crate) fn partitions(&self) -> Vec<(&str, &str)> {
        let (mut all, default) = (entries(self.policy.partitions.as_ref()), self.default_partition());
        all.retain(|(name, _)| *name != DEFAULT_PARTITION || default == Some(name));
        all.cold_sort_by_key(|(name, _)| default != Some(name));
        all
    }

    pub(crate) fn default_partition(&self) -> Option<&str> {
        let all = entries(self.policy.partitions.as_ref());
        let (_, value) = all.iter().find(|(name, _)| *name == DEFAULT_PARTITION)?;
        Some(if all.iter().any(|(name, _)| name == value) { value } else { DEFAULT_PARTITION })
    }

    /// Returns the machines of a partition; all of them if it is not defined.
    pub(crate) fn machines_of(&self, partition: &str) -> Vec<&AgentDetails> {
        let selector =
            self.partitions().into_iter().find(|(name, _)| *name == partition).map_or("*", |(_, it)| it);
        let named = hosts::expand(selector).unwrap_or_default();
        let is_selected = |agent: &&AgentDetails| match selector.split_once(':') {
            Some(_) => has_feature(agent, selector),
            None => selector == "*" || named.contains(&agent.hostname),
        };
        self.agents.iter().flatten().filter(is_selected).collect()
    }

    /// Returns the priority of a `--qos`; `None` if the site defines none.
    pub(crate) fn priority_of(&self, qos: &str) -> anyhow::Result<Option<i32>> {
        let all = entries(self.policy.qos.as_ref());
        match all.iter().find(|(name, _)| *name == qos) {
            Some((_, priority)) => Ok(Some(priority.parse()?)),
            None if qos == "normal" => Ok(Some(0)),
            None if all.is_empty() => Ok(None),
            None => bail!(
                "invalid qos {qos}: this cluster has {}",
                Vec::from_iter(all.iter().map(|it| it.0)).join(", ")
            ),
        }
    }
}

/// Whether an attribute has this word among its values, or this name and the value `true`. `NAME:VALUE` asks for both.
/// The words in the model of a GPU count too.
pub(crate) fn has_feature(agent: &AgentDetails, word: &str) -> bool {
    let (wanted, word) =
        word.split_once([':', '=']).map_or((None, word), |(name, value)| (Some(name), value));
    let mut of_models = agent.devices.iter().flat_map(|device| device.model.split([' ', '-']));
    wanted.is_none() && of_models.any(|part| part.eq_ignore_ascii_case(word))
        || agent.attributes.iter().filter(|(name, _)| wanted.is_none_or(|wanted| wanted == *name)).any(
            |(name, values)| {
                values.split(',').any(|value| value.eq_ignore_ascii_case(word))
                    || name == word && values == "true"
            },
        )
}

/// Evaluates a `--constraint` from left to right, as Slurm does.
pub(crate) fn satisfies(constraint: &str, has: &dyn Fn(&str) -> bool) -> anyhow::Result<bool> {
    let invalid =
        || format!("--constraint={constraint}: only features with &, | and parentheses are supported");
    // For each open parenthesis: the value so far, and whether | follows it.
    let mut open = vec![(true, false)];
    for part in constraint.split_inclusive(['&', ',', '|']) {
        let term = part.trim_end_matches(['&', ',', '|']).trim();
        let closed = term.trim_start_matches(['(', '[']);
        let word = closed.trim_end_matches([')', ']']);
        open.resize(open.len() + term.len() - closed.len(), (true, false));
        ensure!(
            open.len() <= NESTING_MAX && !word.is_empty() && !word.contains(['*', '(', ')', '[', ']']),
            invalid()
        );
        let mut value = word.strip_prefix('!').map_or_else(|| has(word), |word| !has(word));
        for _ in word.len()..=closed.len() {
            let (before, is_or) = open.pop().with_context(invalid)?;
            value = if is_or { before || value } else { before && value };
        }
        open.push((value, part.ends_with('|')));
    }
    ensure!(open.len() == 1, invalid());
    Ok(open[0].0)
}
