//! Chooses how many machines a job gets, which ones may serve, and what it reserves on each.

use std::collections::BTreeSet;

use anyhow::{bail, ensure};
use api::AgentDetails;

use crate::hosts::{self, counts, divide};
use crate::options::SubmitOptions;
use crate::site::{has_feature, satisfies};
use crate::values::TASKS_MAX;

pub(crate) const MEM_PER_CPU_DEFAULT: u32 = 1024;

/// All machines of a job reserve the same.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    pub(crate) nodes: u32,
    /// Set if an option says how many.
    pub(crate) tasks: Option<u32>,
    pub(crate) cpus: u32,
    pub(crate) mem: u32,
    pub(crate) gpus: u32,
}

/// Returns those of `among` that the options allow. Fails if they name what none of `all` has.
pub(crate) fn allowed<'a>(
    options: &SubmitOptions,
    all: &[AgentDetails],
    mut among: Vec<&'a AgentDetails>,
) -> anyhow::Result<Vec<&'a AgentDetails>> {
    for (list, is_wanted) in [(&options.exclude, false), (&options.nodelist, true)] {
        let names = hosts::expand(list.as_deref().unwrap_or_default())?;
        for host in &names {
            ensure!(
                all.iter().any(|agent| agent.hostname == *host),
                "there is no machine {host}: `clusterctl agents` lists their names"
            );
        }
        among.retain(|agent| names.is_empty() || names.contains(&agent.hostname) == is_wanted);
    }
    for (words, attribute) in [(options.constraint.as_deref(), "features"), (options.gpu_type(), "gpu")] {
        let Some(words) = words else { continue };
        satisfies(words, &|_| true)?;
        let suits =
            |agent: &AgentDetails| satisfies(words, &|word| has_feature(agent, word)).unwrap_or(false);
        ensure!(
            all.iter().any(suits),
            "no machine has {words}: an administrator puts it into the attribute `{attribute}` of the agents that do"
        );
        among.retain(|agent| suits(agent));
    }
    Ok(among)
}

impl Shape {
    fn on(options: &SubmitOptions, nodes: u32) -> Self {
        let per_gpu = options
            .ntasks_per_gpu
            .zip(options.gpus_on_each(nodes, 1))
            .map(|(each, gpus)| each.saturating_mul(gpus).max(1));
        let of_gpus = options
            .gpus
            .zip(options.gpus_per_task)
            .and_then(|(all, each)| all.checked_div(each))
            .filter(|it| *it > 0);
        let tasks = options
            .ntasks
            .or(options.ntasks_per_node.or(per_gpu).map(|each| each.saturating_mul(nodes)))
            .or(of_gpus);
        let on_each = tasks.map_or(1, |all| all.div_ceil(nodes));
        let gpus = options
            .gpus_on_each(nodes, on_each)
            .or(options.ntasks_per_gpu.map(|each| on_each.div_ceil(each)))
            .unwrap_or(0);
        let of_tasks = options.cpus_per_task.map_or(1, u32::from).saturating_mul(if options.overcommit {
            1
        } else {
            on_each
        });
        let least = options.mincpus.max(options.cpus_per_gpu.map(|each| each.saturating_mul(gpus)));
        let cpus = of_tasks.max(least.unwrap_or(0));
        let mem = options.mem.or(options.mem_per_gpu.map(|each| each.saturating_mul(gpus)));
        let mem = mem.unwrap_or(options.mem_per_cpu.unwrap_or(MEM_PER_CPU_DEFAULT).saturating_mul(cpus));
        Self { nodes, tasks, cpus, mem, gpus }
    }

    fn fits(&self, AgentDetails { capacity, .. }: &AgentDetails) -> bool {
        capacity.cpus >= self.cpus.into()
            && capacity.mem >= self.mem.into()
            && capacity.gpus >= self.gpus.into()
    }

    /// Returns the shape with the fewest machines that fits into an idle cluster. An exclusive job narrows `machines` to one size.
    pub(crate) fn of(
        options: &SubmitOptions,
        machines: Option<&mut Vec<&AgentDetails>>,
    ) -> anyhow::Result<Self> {
        let named = hosts::expand(options.nodelist.as_deref().unwrap_or_default())?
            .into_iter()
            .collect::<BTreeSet<_>>()
            .len() as u32;
        let needed = options.ntasks.zip(options.ntasks_per_node).or(options.gpus.zip(options.gpus_per_node));
        let needed = needed.map_or(1, |(all, each)| all.div_ceil(each.max(1))).max(named).clamp(1, TASKS_MAX);
        let (min, max) = options.nodes.unwrap_or((needed, options.ntasks.unwrap_or(needed).max(needed)));
        let [min, max] = [min, max].map(|nodes| nodes.min(options.ntasks.unwrap_or(nodes)));
        let least = Self::on(options, min);
        ensure!(least.tasks <= Some(TASKS_MAX), "a job has at most {TASKS_MAX} tasks");
        ensure!(
            least.gpus > 0 || options.cpus_per_gpu.or(options.mem_per_gpu).is_none(),
            "--cpus-per-gpu and --mem-per-gpu need GPUs"
        );
        let Some(machines) = machines else { return Ok(least) };
        let is_exclusive = options.exclusive.as_deref() == Some("");
        for mut shape in (min..=max.min(machines.len() as u32)).map(|nodes| Self::on(options, nodes)) {
            let mut large = Vec::from_iter(machines.iter().copied().filter(|agent| shape.fits(agent)));
            large.sort_by_key(|agent| agent.capacity.cpus as u32);
            let sizes =
                large.chunk_by(|a, b| !is_exclusive || a.capacity.cpus as u32 == b.capacity.cpus as u32);
            let Some(alike) =
                sizes.max_by_key(|alike| alike.len()).filter(|alike| alike.len() >= shape.nodes as usize)
            else {
                continue;
            };
            let all_mem = alike.iter().map(|agent| agent.capacity.mem as u32).min().unwrap_or(0);
            if is_exclusive {
                shape.cpus = alike[0].capacity.cpus as u32;
                if options.mem.or(options.mem_per_gpu).is_none() {
                    shape.mem = options
                        .mem_per_cpu
                        .map_or(all_mem, |each| each.saturating_mul(shape.cpus).min(all_mem));
                }
                *machines = alike.to_vec();
            }
            return Ok(Self { mem: if shape.mem == 0 { all_mem } else { shape.mem }, ..shape });
        }
        let Self { cpus, mem, gpus, .. } = least;
        let lack = if min == 1 {
            "no machine that the job may use has".to_owned()
        } else {
            format!("fewer than {min} machines that the job may use have")
        };
        ensure!(
            machines.len() >= min as usize,
            "{lack} the partition, features and name that it asks for: `sinfo -N -l` lists them"
        );
        bail!("{lack} {cpus} CPUs, {mem} MiB and {gpus} GPUs: `clusterctl agents` lists their sizes")
    }

    /// Returns Slurm's variables for it, without `SLURM_`.
    pub(crate) fn facts(&self, options: &SubmitOptions) -> Vec<(&'static str, Option<String>)> {
        let per_task = options.cpus_per_task.map(u32::from);
        let room = (self.cpus / per_task.unwrap_or(1)).saturating_mul(self.nodes);
        let by_default = options.mem.or(options.mem_per_gpu).is_none().then_some(MEM_PER_CPU_DEFAULT);
        let numbers = [
            ("NTASKS", self.tasks),
            ("NPROCS", self.tasks),
            ("NTASKS_PER_NODE", options.ntasks_per_node),
            ("NNODES", Some(self.nodes)),
            ("JOB_NUM_NODES", Some(self.nodes)),
            ("CPUS_ON_NODE", Some(self.cpus)),
            ("CPUS_PER_TASK", per_task),
            ("CPUS_PER_GPU", options.cpus_per_gpu),
            ("MEM_PER_NODE", Some(self.mem)),
            ("MEM_PER_CPU", options.mem_per_cpu.or(by_default)),
            ("MEM_PER_GPU", options.mem_per_gpu),
            ("GPUS_ON_NODE", Some(self.gpus).filter(|gpus| *gpus > 0)),
            ("OVERCOMMIT", options.overcommit.then_some(1)),
        ];
        let lists = [
            ("TASKS_PER_NODE", Some(counts(&divide(self.tasks.unwrap_or(room), self.nodes)))),
            ("JOB_CPUS_PER_NODE", Some(counts(&vec![self.cpus; self.nodes as usize]))),
        ];
        numbers
            .map(|(name, number)| (name, number.map(|number| number.to_string())))
            .into_iter()
            .chain(lists)
            .collect()
    }
}
