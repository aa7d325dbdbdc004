//! The names of runs of jobs, as Mesos-DNS has them for the tasks of Metronome: the task of a run of the job
//! `prod.report` is `20200101120000ab1c2.report.prod.metronome.mesos`, and `report.prod.metronome.mesos` has the tasks
//! of all its runs. Instances of jobs with roles have names that are known beforehand:
//! `worker-2.report.prod.metronome.mesos`.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use base::ids::{InstanceId, JobId, RunId, TaskId};
use imbl::OrdMap;
use spec::dns::names;
use uuid::Uuid;

use super::instances::InstanceNames;
use super::{EndpointReadiness, ZoneTask};

/// The readiness and the addresses of a task.
type RunEndpoint = (EndpointReadiness, Arc<[IpAddr]>);

/// The addresses of the tasks of runs.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct RunAddresses {
    /// The tasks that run, or may run on a lost agent.
    tasks: OrdMap<TaskId, RunEndpoint>,
    /// The instances of jobs with roles.
    pub(super) instances: InstanceNames,
}

impl RunAddresses {
    /// Returns the number of tasks.
    pub(super) fn len(&self) -> usize {
        self.tasks.len()
    }

    /// Adds a task, or replaces its earlier entry. There are no records of ports, so the names have the task's own
    /// addresses, or the address of the agent if the task uses the network of its agent.
    pub(super) fn put(&mut self, task: ZoneTask) {
        let ZoneTask { id, readiness, agent_ip, addresses, .. } = task;
        let addresses = if addresses.is_empty() { vec![agent_ip] } else { addresses };
        self.tasks.insert(id, (readiness, addresses.into()));
    }

    /// Removes a task.
    pub(super) fn remove(&mut self, task: &TaskId) {
        self.tasks.remove(task);
    }

    /// Returns the addresses of a name, given without framework and domain. There are none if only other names are
    /// below it. `None` if the name does not exist.
    pub(super) fn lookup(&self, name: &str) -> Option<Vec<IpAddr>> {
        let path = names::reversed_labels(name);
        if let Some((_, addresses)) = self.instances.get(&path) {
            return Some(addresses.to_vec());
        }
        let run = path.rsplit_once('.').and_then(|(job, run)| RunId::new(JobId::parse(job).ok()?, run).ok());
        let of_run = run.map(|run| self.addresses_while(run.clone(), |other| *other == run));
        if let Some(found) = of_run.filter(|found| !found.is_empty()) {
            return Some(found);
        }
        let job = JobId::parse(&path).ok()?;
        let of_job = self.addresses_while(RunId::lowest(job.clone()), |run| run.job == job);
        (!of_job.is_empty() || self.has_names_below(&path)).then_some(of_job)
    }

    /// Returns the names of all instances, and of all runs and jobs with a task, without framework and domain.
    pub(super) fn names(&self) -> BTreeSet<String> {
        let both = |run: &RunId| {
            let job = names::reversed_labels(run.job.as_str());
            [format!("{}.{job}", run.name()), job]
        };
        let of_runs = self.tasks.keys().filter_map(TaskId::run).flat_map(both);
        of_runs.chain(self.instances.names()).collect()
    }

    /// Whether the id of a job with a task, or the name of an instance, begins with this path and a dot.
    fn has_names_below(&self, path: &str) -> bool {
        if self.instances.has_names_below(path) {
            return true;
        }
        // No name is lower than 0.
        let Ok(lowest) = JobId::parse(&format!("{path}.0")) else { return false };
        let next = self.tasks_from(RunId::lowest(lowest)).next();
        next.is_some_and(|(run, _)| {
            run.job.as_str().strip_prefix(path).is_some_and(|rest| rest.starts_with('.'))
        })
    }

    /// Returns the addresses of the tasks of these runs; those of unreachable tasks only if there are no others.
    fn addresses_while(&self, first: RunId, is_named: impl Fn(&RunId) -> bool) -> Vec<IpAddr> {
        let tasks = self.tasks_from(first).take_while(|(run, _)| is_named(run)).map(|(_, task)| task);
        let (unreachable, others): (Vec<_>, Vec<_>) =
            tasks.partition(|(readiness, _)| *readiness == EndpointReadiness::Unreachable);
        let named = if others.is_empty() { unreachable } else { others };
        named.into_iter().flat_map(|(_, addresses)| addresses.iter().copied()).collect()
    }

    /// Returns the tasks in the order of their runs.
    fn tasks_from(&self, first: RunId) -> impl Iterator<Item = (&RunId, &RunEndpoint)> {
        let instance = InstanceId { owner: first.into(), uuid: Uuid::nil() };
        let tasks = self.tasks.range(TaskId { instance, incarnation: 0 }..);
        tasks.filter_map(|(id, task)| Some((id.run()?, task)))
    }
}
