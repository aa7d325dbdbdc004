//! The published score functions of other schedulers, as baselines to compare packing with.
//!
//! Each gets the best case: it examines every machine, and ties are broken at random.
//!
//! - Kubernetes, `pkg/scheduler/framework/plugins/noderesources`: `least_allocated.go` and
//!   `balanced_allocation.go`, which the default profile adds with a weight of one each. With
//!   `most_allocated.go` in place of the first, as "Resource Bin Packing" in its documentation recommends for
//!   packing, without and with a weight of three for GPUs as in the example there. The other plugins give
//!   every machine the same score for such tasks.
//! - Nomad, `nomad/structs/funcs.go`: `ScoreFitBinPack`. Devices are counted but do not affect the score.
//!   Nomad itself examines only a few machines.
//! - Swarm, `manager/scheduler/scheduler.go` of SwarmKit: fewest tasks of the service, then fewest tasks.
//! - Marathon on Mesos: offers arrive in no defined order (Mesos documentation, "Architecture"), and the
//!   first that matches is taken.
//! - Borg (Verma et al., EuroSys 2015, section 3.2): its earlier methods E-PVM (Amir et al., 2000: the
//!   smallest increase of the sum of `n` to the power of the used share, over `n` machines) and best fit. No
//!   formula is published for the later method.

use std::sync::Arc;

use spec::app::App;
use spec::primitives::resources::Resources;
use spec::wire::AgentInfo;

/// Maximum score of Kubernetes' plugins.
const SCORE_MAX: u64 = 100;
/// Weight of GPUs, where CPU and memory have a weight of one.
const GPU_WEIGHT: u64 = 3;

/// A score function of another scheduler.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Baseline {
    /// Kubernetes' default profile.
    Kubernetes,
    /// Kubernetes with `MostAllocated`.
    KubernetesMost,
    /// Kubernetes with `MostAllocated` and a weight for GPUs.
    KubernetesMostGpus,
    /// Nomad's packing, its default.
    Nomad,
    /// Swarm: the fewest tasks.
    Swarm,
    /// Marathon: the first machine in random order.
    Marathon,
    /// Best fit: the smallest sum of free shares.
    BestFit,
    /// E-PVM: the smallest increase of cost.
    Epvm,
}

/// A machine with the tasks placed on it so far.
struct BaselineMachine {
    capacity: Resources,
    free: Resources,
    tasks_count: u32,
    /// Index of its GPU model.
    model: Option<usize>,
}

/// The requested resources of a task, and for each GPU model whether the task accepts it; `None` accepts all.
struct RequestedResources {
    asked: Resources,
    models: Option<Vec<bool>>,
}

/// A machine with the resources that would be left after placing the task.
struct CandidateMachine<'a> {
    machine: &'a BaselineMachine,
    left: Resources,
    machines_count: usize,
}

/// Places the tasks one after the other and returns the positions of those that fit nowhere. Stops when there
/// are more than `most`.
pub(super) fn unplaced(
    baseline: Baseline,
    agents: &[AgentInfo],
    apps: &[Arc<App>],
    seed: u64,
    most: usize,
) -> Vec<usize> {
    let models = models(agents);
    let mut machines: Vec<_> = agents.iter().map(|agent| BaselineMachine::of(agent, &models)).collect();
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut waiting = Vec::new();
    for (number, app) in apps.iter().enumerate() {
        match best_machine(baseline, &machines, &RequestedResources::of(app, &models), &mut rng) {
            Some(index) => machines[index].take(&app.resources()),
            None => waiting.push(number),
        }
        if waiting.len() > most {
            break;
        }
    }
    waiting
}

/// Returns the machine with the highest score; ties are broken at random.
fn best_machine(
    baseline: Baseline,
    machines: &[BaselineMachine],
    wanted: &RequestedResources,
    rng: &mut fastrand::Rng,
) -> Option<usize> {
    let mut best = None;
    let (mut highest, mut equals) = (f64::NEG_INFINITY, 0);
    for (index, machine) in machines.iter().enumerate() {
        if !wanted.fits(machine) {
            continue;
        }
        let left = machine.free.minus(&wanted.asked);
        let score = baseline.score(&CandidateMachine { machine, left, machines_count: machines.len() });
        equals = if score > highest { 1 } else { equals + usize::from(score == highest) };
        if score > highest || score == highest && rng.usize(..equals) == 0 {
            (highest, best) = (score, Some(index));
        }
    }
    best
}

/// Returns the sorted GPU models of all machines.
fn models(agents: &[AgentInfo]) -> Vec<&str> {
    let mut models: Vec<_> = agents.iter().filter_map(|agent| agent.attributes.get("model")).collect();
    models.sort_unstable();
    models.dedup();
    models.into_iter().map(String::as_str).collect()
}

impl BaselineMachine {
    fn of(agent: &AgentInfo, models: &[&str]) -> Self {
        let model = agent.attributes.get("model").and_then(|model| models.binary_search(&&**model).ok());
        Self { capacity: agent.capacity, free: agent.capacity, tasks_count: 0, model }
    }

    fn take(&mut self, asked: &Resources) {
        self.free = self.free.minus(asked);
        self.tasks_count += 1;
    }
}

impl RequestedResources {
    /// Converts an app. The only constraint of these apps is a list of GPU models: `A|B`.
    fn of(app: &App, known: &[&str]) -> Self {
        let wanted = app.constraints.first().and_then(|constraint| constraint.value.as_deref());
        let accepts = |wanted: &str| {
            let wanted: Vec<_> = wanted.split('|').collect();
            known.iter().map(|model| wanted.contains(model)).collect()
        };
        Self { asked: app.resources(), models: wanted.map(accepts) }
    }

    fn fits(&self, machine: &BaselineMachine) -> bool {
        let accepts = |models: &Vec<bool>| machine.model.is_some_and(|model| models[model]);
        self.models.as_ref().is_none_or(accepts) && self.asked.fits(&machine.free)
    }
}

impl Baseline {
    /// Returns the score of a machine; higher is better.
    fn score(self, candidate: &CandidateMachine<'_>) -> f64 {
        match self {
            Self::Kubernetes => (least_allocated(candidate) + balanced(candidate, false)) as f64,
            Self::KubernetesMost => (most_allocated(candidate, 0) + balanced(candidate, false)) as f64,
            Self::KubernetesMostGpus => {
                (most_allocated(candidate, GPU_WEIGHT) + balanced(candidate, true)) as f64
            }
            Self::Nomad => {
                let [cpus, mem, _] = candidate.shares_left();
                (20.0 - 10_f64.powf(cpus) - 10_f64.powf(mem)).clamp(0.0, 18.0)
            }
            Self::Swarm => -f64::from(candidate.machine.tasks_count),
            Self::Marathon => 0.0,
            Self::BestFit => -candidate.shares_left().iter().sum::<f64>(),
            Self::Epvm => -candidate.cost_increase(),
        }
    }
}

impl CandidateMachine<'_> {
    /// Returns the capacity and the remaining amount of each resource. GPUs come last.
    fn kinds(&self) -> [(u64, u64); 3] {
        let (capacity, left) = (&self.machine.capacity, &self.left);
        [(capacity.cpus_milli, left.cpus_milli), (capacity.mem_mib, left.mem_mib), (capacity.gpus, left.gpus)]
    }

    /// Returns the remaining share of each resource; 0 for resources that the machine does not have.
    fn shares_left(&self) -> [f64; 3] {
        self.kinds().map(|(capacity, left)| if capacity == 0 { 0.0 } else { left as f64 / capacity as f64 })
    }

    /// Returns the increase of the machine's cost.
    fn cost_increase(&self) -> f64 {
        let (machine, base) = (self.machine, self.machines_count as f64);
        let before = CandidateMachine { machine, left: machine.free, machines_count: self.machines_count };
        let cost = |candidate: &CandidateMachine<'_>| -> f64 {
            candidate.shares_left().map(|left| base.powf(1.0 - left)).iter().sum()
        };
        cost(self) - cost(&before)
    }
}

/// Mean of the free shares, in whole percent as in Kubernetes.
fn least_allocated(candidate: &CandidateMachine<'_>) -> u64 {
    let [cpus, mem, _] = candidate.kinds();
    let of = |(capacity, left): (u64, u64)| (left * SCORE_MAX).checked_div(capacity).unwrap_or(0);
    (of(cpus) + of(mem)) / 2
}

/// Mean of the used shares in whole percent, including GPUs if the machine has some.
fn most_allocated(candidate: &CandidateMachine<'_>, gpu_weight: u64) -> u64 {
    let weighed =
        candidate.kinds().into_iter().zip([1, 1, gpu_weight]).filter(|((capacity, _), _)| *capacity > 0);
    let (sum, weights) = weighed.fold((0, 0), |(sum, weights), ((capacity, left), weight)| {
        (sum + (capacity - left) * SCORE_MAX / capacity * weight, weights + weight)
    });
    sum / u64::max(weights, 1)
}

/// One minus the standard deviation of the used shares, in percent.
fn balanced(candidate: &CandidateMachine<'_>, counts_gpus: bool) -> u64 {
    let kinds = if counts_gpus { 3 } else { 2 };
    let capacity = candidate.kinds().into_iter().take(kinds).filter(|(capacity, _)| *capacity > 0);
    let used: Vec<_> = capacity.map(|(capacity, left)| (capacity - left) as f64 / capacity as f64).collect();
    let count = f64::max(used.len() as f64, 1.0);
    let mean = used.iter().sum::<f64>() / count;
    let deviation = (used.iter().map(|used| (used - mean).powi(2)).sum::<f64>() / count).sqrt();
    ((1.0 - deviation) * SCORE_MAX as f64) as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::place::bench_cluster::agent_info;

    fn resources(cpus_milli: u64, mem_mib: u64, gpus: u64) -> Resources {
        Resources { cpus_milli, mem_mib, disk_mib: 0, gpus }
    }

    #[test]
    fn baseline_scores_match_the_original_formulas() {
        // Remaining of 8 cores, 1,000 MiB and 4 GPUs: a half, a quarter and all.
        let machine = BaselineMachine {
            capacity: resources(8_000, 1_000, 4),
            free: resources(6_000, 500, 4),
            tasks_count: 3,
            model: None,
        };
        let candidate =
            CandidateMachine { machine: &machine, left: resources(4_000, 250, 4), machines_count: 16 };
        let near = |baseline: Baseline, expected: f64| {
            let score = baseline.score(&candidate);
            assert!((score - expected).abs() < 1e-6, "{baseline:?}: {score}");
        };
        // (50 + 25) / 2, and the shares used, a half and three quarters, are 0.125 from their mean.
        near(Baseline::Kubernetes, 37.0 + 87.0);
        near(Baseline::KubernetesMost, 62.0 + 87.0);
        // (50 + 75 + 3 * 0) / 5, and 0.5, 0.75, 0 deviate by 0.3118.
        near(Baseline::KubernetesMostGpus, 25.0 + 68.0);
        near(Baseline::Nomad, 20.0 - 10_f64.sqrt() - 10_f64.powf(0.25));
        near(Baseline::Swarm, -3.0);
        near(Baseline::Marathon, 0.0);
        near(Baseline::BestFit, -1.75);
        // 16 to the powers 0.5, 0.75 and 0, less those to 0.25, 0.5 and 0.
        near(Baseline::Epvm, -((4.0 + 8.0 + 1.0) - (2.0 + 4.0 + 1.0)));
    }

    #[test]
    fn tasks_go_to_machines_with_room_and_the_right_model() {
        let of_model = |n: usize, model: &str| {
            let mut info = agent_info(n, resources(2_000, 1_000, 1));
            info.attributes.insert("model".to_owned(), model.to_owned());
            info
        };
        let agents =
            [of_model(0, "G1"), of_model(1, "G2"), of_model(2, "G3"), agent_info(3, resources(9_000, 10, 0))];
        let task = |gpu_spec: &str, gpus: u64| {
            let row = format!("cpu_milli,memory_mib,num_gpu,gpu_spec\n1000,100,{gpus},{gpu_spec}\n");
            let tasks: Vec<super::super::trace::TaskRow> =
                super::super::trace::parse(row.as_bytes()).unwrap();
            tasks[0].app(0, super::super::trace::GpuMode::Whole).unwrap()
        };
        // The fourth task accepts G1 or G2, and both are taken; no machine has G9. Then two more tasks
        // without GPUs fit on each machine with a GPU.
        let apps = ["G1|G2", "G1|G2", "G3", "G1|G2", "G9"].map(|models| task(models, 1));
        let apps: Vec<_> = apps.into_iter().chain((0..4).map(|_| task("", 0))).collect();
        for baseline in <Baseline as clap::ValueEnum>::value_variants() {
            assert_eq!(unplaced(*baseline, &agents, &apps, 7, usize::MAX), [3, 4, 8], "{baseline:?}");
            assert_eq!(unplaced(*baseline, &agents, &apps, 7, 0), [3], "{baseline:?}");
        }
    }
}
