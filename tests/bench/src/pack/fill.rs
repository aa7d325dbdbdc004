//! Fills a cluster: places all tasks one after the other and records the used share when the first task does not fit, and at the
//! end.

use std::fmt;
use std::sync::Arc;

use spec::app::App;
use spec::primitives::resources::Resources;
use spec::wire::AgentInfo;

use super::method::PackMethod;
use super::trace::{GpuMode, MachineRow, TaskRow};
use super::{UNPLACED_PER_1000_MAX, for_each_seed};

/// Machines and tasks in the types of Gantry.
pub(super) struct PackWorkload {
    pub(super) agents: Vec<AgentInfo>,
    pub(super) apps: Vec<Arc<App>>,
}

/// Shares of a cluster's resources in percent.
#[derive(Clone, Copy, Debug, Default, PartialEq, PartialOrd)]
struct ResourceShares {
    cpus: f64,
    mem: f64,
    gpus: f64,
}

impl fmt::Display for ResourceShares {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cpus {:5.1} %, mem {:5.1} %, gpus {:5.1} %", self.cpus, self.mem, self.gpus)
    }
}

impl PackWorkload {
    pub(super) fn of(nodes: &[MachineRow], tasks: &[TaskRow], gpus: GpuMode) -> anyhow::Result<Self> {
        let agents = nodes.iter().enumerate().map(|(number, node)| node.agent(number, gpus)).collect();
        let apps = tasks
            .iter()
            .enumerate()
            .map(|(number, task)| task.app(number, gpus))
            .collect::<Result<_, _>>()?;
        Ok(Self { agents, apps })
    }

    /// Returns the demand of all tasks as a share of the capacity.
    pub(super) fn asked(&self) -> impl fmt::Display {
        self.share_of(self.apps.iter())
    }

    /// Returns whether the total capacity of these machines is sufficient for all tasks, except the few that
    /// may stay unplaced.
    pub(super) fn are_enough(&self, machines: &[AgentInfo]) -> bool {
        let tolerated = self.apps.len() * UNPLACED_PER_1000_MAX / 1000;
        let mut asked: Vec<_> = self.apps.iter().map(|app| app.resources()).collect();
        let kinds: [fn(&Resources) -> u64; 3] = [|it| it.cpus_milli, |it| it.mem_mib, |it| it.gpus];
        kinds.into_iter().all(|of| {
            // The tasks with the highest demand for a resource are the ones left out.
            asked.sort_unstable_by_key(of);
            let wanted: u64 = asked[..asked.len() - tolerated].iter().map(of).sum();
            wanted <= machines.iter().map(|agent| of(&agent.capacity)).sum()
        })
    }

    fn share_of<'a>(&self, apps: impl Iterator<Item = &'a Arc<App>>) -> ResourceShares {
        let sum = |all: Resources, one: Resources| all.plus(&one);
        let asked = apps.map(|app| app.resources()).fold(Resources::default(), sum);
        let capacity = self.agents.iter().map(|agent| agent.capacity).fold(Resources::default(), sum);
        let share = |asked: u64, capacity: u64| asked as f64 * 100.0 / capacity.max(1) as f64;
        ResourceShares {
            cpus: share(asked.cpus_milli, capacity.cpus_milli),
            mem: share(asked.mem_mib, capacity.mem_mib),
            gpus: share(asked.gpus, capacity.gpus),
        }
    }
}

/// Column headings of the lines that [`run`] returns.
pub(super) const HEADING: &str =
    "reserved, %          first failure, as listed   median of the orders      all tried, median
                      cpus    mem   gpus        cpus    mem   gpus       cpus    mem   gpus";

/// Fills the cluster in the order of the table and in random orders. Returns the reserved shares at the first
/// task that does not fit, and after all tasks were tried.
pub(super) fn run(work: &PackWorkload, method: PackMethod, seeds: u64) -> String {
    let (listed, _) = fill_cluster(work, &work.apps, method, 0);
    let runs = for_each_seed(seeds, |seed| {
        let mut apps = work.apps.clone();
        fastrand::Rng::with_seed(seed).shuffle(&mut apps);
        fill_cluster(work, &apps, method, seed)
    });
    let (first, all): (Vec<_>, Vec<_>) = runs.into_iter().unzip();
    let row = |ResourceShares { cpus, mem, gpus }: ResourceShares| format!("{cpus:6.1} {mem:6.1} {gpus:6.1}");
    format!(
        "{:20} {}      {}     {}",
        method.to_string(),
        row(listed),
        row(median(&first)),
        row(median(&all))
    )
}

/// Returns the median of each resource separately.
fn median(runs: &[ResourceShares]) -> ResourceShares {
    let of = |kind: fn(&ResourceShares) -> f64| {
        let mut shares: Vec<_> = runs.iter().map(kind).collect();
        shares.sort_by(f64::total_cmp);
        shares.get(shares.len() / 2).copied().unwrap_or(f64::NAN)
    };
    ResourceShares { cpus: of(|it| it.cpus), mem: of(|it| it.mem), gpus: of(|it| it.gpus) }
}

fn fill_cluster(
    work: &PackWorkload,
    apps: &[Arc<App>],
    method: PackMethod,
    seed: u64,
) -> (ResourceShares, ResourceShares) {
    let waiting = method.unplaced(&work.agents, apps, seed, usize::MAX);
    let first = waiting.first().copied().unwrap_or(apps.len());
    let waiting: std::collections::BTreeSet<_> = waiting.into_iter().collect();
    let placed = apps.iter().enumerate().filter(|(number, _)| !waiting.contains(number));
    (work.share_of(apps[..first].iter()), work.share_of(placed.map(|(_, app)| app)))
}
