//! Runs of jobs with roles in clusters without faults or other clients.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{InstanceId, JobId};
use serde_json::{Value, json};
use simulation::agent::{ContainerState, ENDLESS, SimContainer};
use simulation::client::{ClientAction, SimRequest};
use simulation::cluster::{RECOVERY_MILLIS_MAX, SimCluster};
use simulation::event_bus::SimEvent;
use simulation::network::Endpoint;
use simulation::queue::Millis;
use state::{Presence, State};

/// When the runs start. All masters have the newest version then, and all agents are connected.
const START: Millis = 30_000;

fn cluster_without_clients(seed: u64) -> SimCluster {
    let mut cluster = SimCluster::new(seed, false);
    cluster.clients.iter_mut().for_each(|client| client.done = true);
    cluster
}

/// Handles the next event, before the first fault and then without any.
fn step(cluster: &mut SimCluster) {
    cluster.step();
    if cluster.bus.now >= 3_000 && cluster.faults_ended_at.is_none() {
        cluster.end_all_faults();
    }
    let (seed, failure) = (cluster.seed, cluster.bus.checks.failure());
    assert!(failure.is_none(), "{seed}: {failure:?}");
    assert!(cluster.bus.now < START + RECOVERY_MILLIS_MAX, "{seed}: the runs do not go on");
}

/// Sends a request to every master. The one that leads carries it out.
fn request(cluster: &mut SimCluster, at: Millis, what: &ClientAction) {
    for master in cluster.masters.keys() {
        // No client has this number, so the replies have no effect.
        let request =
            SimRequest { client: usize::MAX, number: 2, what: what.clone(), force: false, floor: 0 };
        cluster.bus.queue.push(at, SimEvent::Request { master: *master, request: Box::new(request) });
    }
}

/// Has a run of a new job start at [`START`].
fn start_run(cluster: &mut SimCluster, id: &str, instances: usize, run: &Value) -> JobId {
    let roles = json!([{"name": "worker", "instances": instances}]);
    let job = spec::job::create(&json!({"id": id, "run": run, "roles": roles})).expect("a valid job");
    let id = job.id.clone();
    request(cluster, START - 5_000, &ClientAction::PutJob(Arc::new(job)));
    request(cluster, START, &ClientAction::StartRun(id.clone()));
    id
}

/// Returns the number of instances of a job that have a place, and whether any has ended.
fn progress(state: &State, job: &JobId) -> (usize, bool) {
    let placed = state.runs_of(job).map(|run| state.tasks_of_run(&run.info.id).count()).sum();
    let has_attempt = state.runs_of(job).any(|run| !run.info.attempts.is_empty());
    (placed, has_attempt || has_run(state, job))
}

fn has_run(state: &State, job: &JobId) -> bool {
    state.job(job).is_some_and(|entry| !entry.ended_runs().is_empty())
}

/// Each run needs 60 % of the machines, and both runs start at the same moment.
#[test]
fn two_runs_that_do_not_fit_together_run_one_after_the_other() {
    for seed in 0..100 {
        let mut cluster = cluster_without_clients(seed);
        // One machine of a larger cluster takes only apps with its role. Each of the others has room for two instances.
        let machines = cluster.machines.len() - usize::from(cluster.machines.len() > 3);
        let instances = (2 * machines * 6).div_ceil(10);
        let run = json!({"cpus": 4, "mem": 32, "disk": 0, "cmd": "true"});
        let jobs = ["one", "other"].map(|id| start_run(&mut cluster, id, instances, &run));
        let mut state = State::default();
        while !jobs.iter().all(|job| has_run(&state, job)) {
            step(&mut cluster);
            let process = cluster.masters.values().find_map(|master| master.process.as_ref());
            let Some(process) = process.filter(|_| cluster.bus.now >= START) else { continue };
            state = process.state();
            let [one, other] = jobs.each_ref().map(|job| progress(&state, job));
            let are_in_turn = one.0 == 0 || other.0 == 0 || one.1 || other.1;
            let is_whole = |(placed, has_ended): (usize, bool)| [0, instances].contains(&placed) || has_ended;
            assert!(are_in_turn && is_whole(one) && is_whole(other), "{seed}: {one:?} {other:?}");
        }
    }
}

/// Returns the machines on which the instances of runs are up.
fn machines_of_instances(cluster: &SimCluster) -> Vec<(InstanceId, usize)> {
    let mut found = Vec::new();
    for machine in &cluster.machines {
        let is_up = |container: &SimContainer| container.state == ContainerState::Running;
        let tasks = machine.containers().iter().filter(|(_, container)| is_up(container));
        let tasks = tasks.map(|(task, _)| task).filter(|task| task.run().is_some());
        found.extend(tasks.map(|task| (task.instance.clone(), machine.number)));
    }
    found
}

/// The machine runs on while other machines take its places. Without `stopAfterSeconds` this fails. With odd seeds it still
/// hears the masters.
#[test]
fn no_instance_runs_twice_when_its_machine_is_cut_off() {
    for seed in 0..20 {
        let mut cluster = cluster_without_clients(seed);
        let restart = json!({"policy": "ON_FAILURE", "stopAfterSeconds": 15});
        let run = json!({"cpus": 1, "mem": 32, "disk": 0, "cmd": ENDLESS, "restart": restart});
        start_run(&mut cluster, "a", 3, &run);
        let (mut lost, mut is_replaced) = (None, false);
        while !is_replaced {
            step(&mut cluster);
            let now = cluster.bus.now;
            if now < START {
                continue;
            }
            let up = machines_of_instances(&cluster);
            let instances: BTreeSet<&InstanceId> = up.iter().map(|(instance, _)| instance).collect();
            assert_eq!(instances.len(), up.len(), "{seed}: an instance runs twice at {now}: {up:?}");
            if now < START + 10_000 || up.len() < 3 {
                continue;
            }
            match lost {
                None => {
                    let machine = Endpoint::Agent(up[0].1);
                    let masters = cluster.masters.keys().copied().map(Endpoint::Master);
                    let links = masters.flat_map(|master| [(machine, master), (master, machine)]);
                    let links = links.filter(|(from, _)| *from == machine || seed.is_multiple_of(2));
                    cluster.bus.network.cut_links.extend(links);
                    lost = Some((up[0].1, now));
                }
                Some((lost, since)) => {
                    is_replaced = up.iter().all(|(_, machine)| *machine != lost);
                    assert!(now - since <= 30_000, "{seed}: it runs again after {} ms", now - since);
                }
            }
        }
    }
}

/// Returns the number of agents that are declared lost.
fn count_lost(cluster: &SimCluster) -> usize {
    let process = cluster.masters.values().find_map(|master| master.process.as_ref()).expect("a master");
    process.state().agents.values().filter(|agent| agent.presence == Presence::Lost).count()
}

/// As when the switch between masters and machines restarts. No agent could take the places of the instances.
#[test]
fn no_agent_is_lost_while_all_are_cut_off() {
    for seed in 0..20 {
        let mut cluster = cluster_without_clients(seed);
        start_run(&mut cluster, "a", 3, &json!({"cpus": 1, "mem": 32, "disk": 0, "cmd": ENDLESS}));
        while machines_of_instances(&cluster).len() < 3 || cluster.bus.now < START + 10_000 {
            step(&mut cluster);
        }
        let (before, lost) = (machines_of_instances(&cluster), count_lost(&cluster));
        let masters: Vec<Endpoint> = cluster.masters.keys().copied().map(Endpoint::Master).collect();
        let machines = cluster.machines.iter().map(|machine| machine.place());
        let links = machines.flat_map(|machine| masters.iter().map(move |master| (machine, *master)));
        let links: Vec<_> =
            links.flat_map(|(machine, master)| [(machine, master), (master, machine)]).collect();
        cluster.bus.network.cut_links.extend(links.iter().copied());
        while cluster.bus.now < START + 110_000 {
            step(&mut cluster);
            assert_eq!(count_lost(&cluster), lost, "{seed}: at {}", cluster.bus.now);
        }
        assert!(cluster.machines.iter().all(|machine| !machine.is_connected()));
        cluster.bus.network.heal(&links);
        while !cluster.machines.iter().all(|machine| machine.is_connected()) {
            step(&mut cluster);
        }
        let end = cluster.bus.now + 5_000;
        while cluster.bus.now < end {
            step(&mut cluster);
        }
        assert_eq!(machines_of_instances(&cluster), before, "{seed}");
    }
}
