//! Compares what tasks need with what the agents have in all, to tell a wait for other tasks from one that never ends.

use std::fmt;

use spec::primitives::resources::Resources;
use spec::task::template::Template;
use spec::wire::AgentInfo;

/// One dimension of [`Resources`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[allow(missing_docs)]
#[strum(serialize_all = "lowercase")]
pub enum ResourceKind {
    Cpus,
    #[strum(serialize = "mem")]
    Memory,
    Disk,
    Gpus,
}

impl ResourceKind {
    const ALL: [Self; 4] = [Self::Cpus, Self::Memory, Self::Disk, Self::Gpus];

    /// Returns the kinds of which `available` has too little.
    pub fn lacking(needed: &Resources, available: &Resources) -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(|kind| kind.amount(needed) > kind.amount(available))
    }

    /// Returns the field of a definition that asks for it.
    pub fn field(self) -> &'static str {
        self.into()
    }

    fn amount(self, resources: &Resources) -> u64 {
        match self {
            Self::Cpus => resources.cpus_milli,
            Self::Memory => resources.mem_mib,
            Self::Disk => resources.disk_mib,
            Self::Gpus => resources.gpus,
        }
    }

    /// Formats the amount in the unit of definitions.
    pub fn number(self, resources: &Resources) -> String {
        match self {
            Self::Cpus => (resources.cpus_milli as f64 / 1000.0).to_string(),
            _ => self.amount(resources).to_string(),
        }
    }

    /// Formats the amount with its unit: `2.5 CPUs`.
    pub(crate) fn with_unit(self, resources: &Resources) -> String {
        let number = self.number(resources);
        let plural = if number == "1" { "" } else { "s" };
        match self {
            Self::Cpus => format!("{number} CPU{plural}"),
            Self::Memory => format!("{number} MiB of memory"),
            Self::Disk => format!("{number} MiB of disk"),
            Self::Gpus => format!("{number} GPU{plural}"),
        }
    }
}

/// Why tasks would not fit even if no others ran.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum CapacityShortfall {
    /// One task is larger than any agent.
    Task { kind: ResourceKind, needed: Resources, largest: Resources },
    /// All tasks together are larger than the cluster.
    Total { kind: ResourceKind, needed: Resources, total: Resources },
    /// The sums suffice, but what is left on each agent is too small for another task.
    Slots { needed: u64, held: u64 },
}

impl fmt::Display for CapacityShortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Task { kind, needed, largest } => {
                write!(
                    f,
                    "needs {} for one task; the largest agent has {}",
                    kind.with_unit(needed),
                    kind.number(largest)
                )
            }
            Self::Total { kind, needed, total } => {
                write!(f, "needs {}; the cluster has {}", kind.with_unit(needed), kind.number(total))
            }
            Self::Slots { held: 0, .. } => f.write_str("needs more for one task than any single agent has"),
            Self::Slots { needed, held } => {
                write!(f, "needs {needed} tasks of this size; the agents can hold {held} when idle")
            }
        }
    }
}

impl CapacityShortfall {
    /// Judges the instances of templates that have to run at the same time. `None` if they may fit, and without agents: the
    /// first ones may have enough.
    pub fn of<'a, 't>(
        templates: &[impl Copy + Into<Template<'t>>],
        agents: impl Iterator<Item = &'a AgentInfo>,
    ) -> Option<Self> {
        let wanted = templates.iter().map(|it| (*it).into()).filter(|it: &Template<'_>| it.instances() > 0);
        // What one task needs, the number of tasks, and how many the agents so far can hold.
        let mut demands: Vec<_> =
            wanted.map(|it| (it.resources_with_volumes(), u64::from(it.instances()), 0_u64)).collect();
        let needed = demands.iter().fold(Resources::default(), |sum, (each, count, _)| {
            sum.plus(&each.zip(each, |one, _| one.saturating_mul(*count)))
        });
        let (mut total, mut largest) = (Resources::default(), Resources::default());
        let mut agents = agents.peekable();
        agents.peek()?;
        for AgentInfo { capacity, .. } in agents {
            (total, largest) = (total.plus(capacity), largest.zip(capacity, u64::max));
            for (each, _, held) in &mut demands {
                let times =
                    ResourceKind::ALL.map(|kind| kind.amount(capacity).checked_div(kind.amount(each)));
                *held = held.saturating_add(times.into_iter().flatten().min().unwrap_or(u64::MAX));
            }
            // Most demands need only the first few of thousands of agents.
            if needed.fits(&total) && demands.iter().all(|(_, count, held)| held >= count) {
                return None;
            }
        }
        let of_task = demands.iter().find_map(|(each, ..)| {
            Some(Self::Task { kind: ResourceKind::lacking(each, &largest).next()?, needed: *each, largest })
        });
        let of_total =
            || Some(Self::Total { kind: ResourceKind::lacking(&needed, &total).next()?, needed, total });
        let of_slots = || {
            let (_, needed, held) = *demands.iter().find(|(_, count, held)| held < count)?;
            Some(Self::Slots { needed, held })
        };
        of_task.or_else(of_total).or_else(of_slots)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use spec::app::App;

    use super::*;
    use crate::testing::fixture::{app, info};

    /// Each of the three agents has 4 CPUs, 1,000 MiB of memory, 10,000 MiB of disk and no GPU.
    #[test]
    fn a_shortfall_names_the_need_and_what_there_is() {
        let agents = ["a", "b", "c"].map(|name| info(name, ""));
        for (roles, expected) in [
            (json!([{"instances": 300, "cpus": 1}]), "needs 300 CPUs; the cluster has 12"),
            (json!([{"instances": 4, "mem": 900}]), "needs 3600 MiB of memory; the cluster has 3000"),
            (json!([{"instances": 7, "disk": 5000}]), "needs 35000 MiB of disk; the cluster has 30000"),
            (json!([{"gpus": 1}]), "needs 1 GPU for one task; the largest agent has 0"),
            (json!([{"cpus": 4.5}]), "needs 4.5 CPUs for one task; the largest agent has 4"),
            (
                json!([{"instances": 4, "cpus": 3}]),
                "needs 4 tasks of this size; the agents can hold 3 when idle",
            ),
            (json!([{"instances": 12, "cpus": 1}, {"cpus": 0.5}]), "needs 12.5 CPUs; the cluster has 12"),
            (json!([{"instances": 12, "cpus": 1}, {"instances": 0, "cpus": 99}]), ""),
            (json!([{"instances": 9999, "cpus": 0, "mem": 0}]), ""),
        ] {
            let apps: Vec<App> =
                roles.as_array().unwrap().iter().map(|role| app("/a", role.clone())).collect();
            let apps: Vec<&App> = apps.iter().collect();
            let found = CapacityShortfall::of(&apps, agents.iter());
            assert_eq!(found.map(|found| found.to_string()).unwrap_or_default(), expected);
            assert_eq!(CapacityShortfall::of(&apps, std::iter::empty()), None);
        }
    }
}
