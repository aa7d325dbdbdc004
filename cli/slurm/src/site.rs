//! What a site's own words mean: partitions, qualities of service, features and types of GPUs.

use anyhow::{Context, bail, ensure};
pub use api::host_lists::is_selector;
use api::{AgentDetails, PolicyInfo};

use crate::hosts;

/// The partition of jobs that name none. Its value may be the name of another one.
pub(crate) const DEFAULT_PARTITION: &str = "default";
const NESTING_MAX: usize = 16;

/// A year, which Slurm also takes for the end of a job without a limit.
pub(crate) const UNLIMITED_SECONDS: u32 = 365 * 86_400;

/// The fields of a job that a `--qos` sets.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Qos {
    pub(crate) priority: i32,
    pub(crate) queue_priority: i32,
}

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
        all.sort_by_key(|(name, _)| default != Some(name));
        all
    }

    /// Returns the names of the partitions, the default first, also if that is not defined.
    pub(crate) fn partition_names(&self) -> Vec<&str> {
        let undefined = self.default_partition().is_none().then_some(DEFAULT_PARTITION);
        undefined.into_iter().chain(self.partitions().into_iter().map(|(name, _)| name)).collect()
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

    /// Returns the time limit of a job that `asked` for so many seconds, where 0 is none.
    pub(crate) fn time_limit(&self, asked: Option<u32>) -> anyhow::Result<Option<u32>> {
        let PolicyInfo { default_run_seconds: default, max_run_seconds: max, .. } = self.policy;
        match (asked, max) {
            // The masters would apply the default to a job without a limit.
            (Some(0), _) => Ok(max.or(default.map(|_| UNLIMITED_SECONDS))),
            (Some(seconds), Some(max)) if seconds > max => bail!(
                "Requested time limit is invalid: jobs of your group may take at most {}",
                crate::values::duration(Some(max.into()), false)
            ),
            _ => Ok(asked.or(default).into_iter().chain(max).min()),
        }
    }

    /// Returns what a `--qos` means; `None` if the site defines none.
    pub(crate) fn priority_of(&self, qos: &str) -> anyhow::Result<Option<Qos>> {
        let all = entries(self.policy.qos.as_ref());
        match all.iter().find(|(name, _)| *name == qos) {
            Some((_, value)) => Ok(Some(match value.strip_prefix("queue:") {
                Some(rank) => Qos { queue_priority: rank.parse()?, priority: 0 },
                None => Qos { priority: value.parse()?, queue_priority: 0 },
            })),
            None if qos == "normal" => Ok(Some(Qos::default())),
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
