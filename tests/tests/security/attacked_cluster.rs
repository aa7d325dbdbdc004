//! The cluster of a security test, with ordinary clients that must not notice the attack.

use std::fs::File;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use faults::history::Call;
use faults::netns_cluster::{NetnsCluster, Role};
use faults::{namespace, prepare_cluster, rest, start_processes, verify};
use harness::process_memory::ProcessMemory;
use harness::{programs_dir, wait_until};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::{Value, json};

/// Number of ordinary requests that are measured before an attack, and at least during it.
const SAMPLES: usize = 24;
/// During an attack, the median duration of ordinary requests may grow by this factor,
const SLOWER_MAX: u32 = 10;
/// or up to this value, since the machine may have two cores and be busy. A single request has
/// [`rest::TIMEOUT`].
const MEDIAN_MAX: Duration = Duration::from_millis(700);

/// Masters and agents as processes, with one app that runs and one that the clients read and change.
pub struct AttackedCluster {
    /// The processes.
    pub cluster: NetnsCluster,
    running: verify::SteadyTasks,
}

/// The leader and its term, which an attack must not change.
#[derive(Debug, PartialEq, Eq)]
struct ObservedLeader {
    term: u64,
    leader: String,
}

impl AttackedCluster {
    /// Starts a cluster in the namespaces of the current test.
    pub fn start(scratch: &Path, masters: u8, agents: u8) -> anyhow::Result<Self> {
        Self::start_with(scratch, masters, agents, &[])
    }

    /// Starts a cluster whose masters get additional arguments.
    pub fn start_with(scratch: &Path, masters: u8, agents: u8, master_args: &[&str]) -> anyhow::Result<Self> {
        let mut cluster = prepare_cluster(&programs_dir()?, scratch, masters, agents)?;
        cluster.master_args = master_args.iter().map(|argument| (*argument).to_owned()).collect();
        start_processes(&mut cluster)?;
        let address = cluster.http_addresses()[0];
        create(address, &app("ordinary"), Call::Create([0, 0, 0]))?;
        let mut running = verify::SteadyTasks::new();
        if agents > 0 {
            create(address, &app("running"), Call::Create([0, 0, 1]))?;
            running = wait_until("the running app", || {
                verify::check_all_running(address)?;
                verify::steady_tasks(address, &app("running"))
            })?;
            ensure!(running.len() == 1, "unexpected tasks before the attack: {running:?}");
        }
        Ok(Self { cluster, running })
    }

    /// Returns the REST address of the leader.
    pub fn leader(&self) -> anyhow::Result<SocketAddr> {
        let leader = rest::wait_for_leader(&self.cluster)?;
        Ok(self.cluster.processes[usize::from(leader.0)].http())
    }

    /// Returns the REST address of a master that does not lead.
    pub fn follower(&self) -> anyhow::Result<SocketAddr> {
        let leader = self.leader()?;
        self.cluster
            .http_addresses()
            .into_iter()
            .find(|address| *address != leader)
            .context("there is only one master")
    }

    /// Returns a function that measures the anonymous memory of all masters in bytes.
    pub fn memory_of_masters(&self) -> impl Fn() -> anyhow::Result<u64> + use<> {
        let masters = self.cluster.processes.iter().filter(|member| member.role == Role::Master);
        let processes: Vec<u32> = masters.filter_map(|member| member.pid()).collect();
        move || processes.iter().map(|process| Ok(ProcessMemory::of(*process)?.anonymous * 1024)).sum()
    }

    /// Runs a part of an attack on the machine of a master: its connections come from the master's address.
    pub fn on_machine_of<T: Send>(
        &self,
        master: IpAddr,
        attack: impl FnOnce() -> anyhow::Result<T> + Send,
    ) -> anyhow::Result<T> {
        let network = &self.cluster.network;
        let node = network.nodes().into_iter().find(|node| node.ip() == master).context("no such machine")?;
        let namespace = File::open(Path::new("/run/netns").join(network.name(node)))?;
        std::thread::scope(|scope| {
            // The network of this thread alone changes.
            let attacking = scope.spawn(|| {
                move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
                attack()
            });
            attacking.join().expect("the attack does not panic")
        })
    }

    /// Runs an attack. Fails if a process ended, the leader or its term changed, a task was restarted, or
    /// ordinary requests failed or took much longer than before.
    pub fn run_attack<T>(&mut self, attack: impl FnOnce(&Self) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let before = self.leadership()?;
        let usual = median(ordinary_requests(&self.cluster.http_addresses(), &AtomicBool::new(true))?);
        let ended = AtomicBool::new(false);
        let (result, times) = std::thread::scope(|scope| {
            let addresses = self.cluster.http_addresses();
            let client = scope.spawn(|| ordinary_requests(&{ addresses }, &ended));
            let result = attack(self);
            ended.store(true, Ordering::Relaxed);
            (result, client.join().expect("the client does not panic"))
        });
        // If a master has ended, that explains all other failures, so it is checked first.
        self.cluster.check()?;
        let result = result?;
        let during = median(times.context("ordinary requests during the attack")?);
        println!("ordinary requests take {usual:?} before, {during:?} during the attack (medians)");
        ensure!(
            during <= (usual * SLOWER_MAX).max(MEDIAN_MAX),
            "ordinary requests take {during:?} instead of {usual:?}"
        );
        let after = self.leadership()?;
        ensure!(after == before, "the leader changed from {before:?} to {after:?}");
        self.tasks_are_the_same()?;
        Ok(result)
    }

    /// Kills and restarts all masters at once. The cluster must have the same apps and tasks as before.
    pub fn restart(&mut self) -> anyhow::Result<()> {
        let (before, start) = (self.apps()?, Instant::now());
        let masters = self.cluster.nodes(Role::Master);
        masters.iter().try_for_each(|node| self.cluster.process(*node).kill())?;
        masters.iter().try_for_each(|node| self.cluster.start(*node, false))?;
        wait_until("a healthy cluster after a restart", || {
            self.cluster.check()?;
            verify::check_healthy(&self.cluster)
        })?;
        println!("the cluster is healthy {:?} after a restart", start.elapsed());
        let after = self.apps()?;
        ensure!(after == before, "apps before the restart: {before:?}, after it: {after:?}");
        self.tasks_are_the_same()
    }

    /// Kills the leader and restarts it. Another master must take over and accept changes meanwhile.
    pub fn elect_another_leader(&mut self) -> anyhow::Result<()> {
        let (leader, follower) = (rest::wait_for_leader(&self.cluster)?, self.follower()?);
        self.cluster.process(leader).kill()?;
        wait_until("a change through the next leader", || {
            ordinary_request(follower, 0)?;
            Ok(())
        })?;
        self.cluster.start(leader, false)?;
        wait_until("a healthy cluster", || verify::check_healthy(&self.cluster))
    }

    fn leadership(&self) -> anyhow::Result<ObservedLeader> {
        wait_until("one leader", || {
            let list = rest::get(self.cluster.http_addresses()[0], "/v2/masters")?;
            let leader = rest::list(&list, "masters")?.iter().find(|master| master["leader"] == true);
            let leader = leader.and_then(|master| master["name"].as_str()).context("no leader")?.to_owned();
            Ok(ObservedLeader { term: list["term"].as_u64().context("no term")?, leader })
        })
    }

    fn tasks_are_the_same(&self) -> anyhow::Result<()> {
        wait_until("the same running task as before", || {
            if self.running.is_empty() {
                return Ok(());
            }
            let now = verify::steady_tasks(self.cluster.http_addresses()[0], &app("running"))?;
            ensure!(now == self.running, "the task has changed from {:?} to {now:?}", self.running);
            Ok(())
        })
    }

    fn apps(&self) -> anyhow::Result<Vec<(Value, Value)>> {
        let apps = rest::get(self.leader()?, "/v2/apps")?;
        Ok(rest::list(&apps, "apps")?.iter().map(|app| (app["id"].clone(), app["version"].clone())).collect())
    }
}

/// Returns the id of an app in the group whose processes and control groups are removed with the namespaces.
pub fn app(name: &str) -> String {
    format!("/{}/{name}", namespace::APP_GROUP)
}

/// Waits until an app has one task and that runs.
pub fn wait_until_running(master: SocketAddr, id: &str) -> anyhow::Result<()> {
    wait_until(&format!("the task of {id}"), || {
        let app = rest::get(master, &format!("/v2/apps{id}"))?;
        ensure!(app["app"]["tasksRunning"] == 1, "{}", app["app"]["tasks"]);
        Ok(())
    })
}

fn create(address: SocketAddr, id: &str, call: Call) -> anyhow::Result<()> {
    let (method, path, body) = rest::request(id, call);
    rest::change(address, method, &path, &body)
}

/// Reads and changes an app through each master in turn until `ended` is set. Returns the duration of each
/// request.
fn ordinary_requests(masters: &[SocketAddr], ended: &AtomicBool) -> anyhow::Result<Vec<Duration>> {
    let mut times = Vec::new();
    while times.len() < SAMPLES || !ended.load(Ordering::Relaxed) {
        times.push(ordinary_request(masters[times.len() % masters.len()], times.len())?);
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(times)
}

/// Sends one request and returns its duration. Every fourth request is a change; the app has no tasks.
fn ordinary_request(master: SocketAddr, number: usize) -> anyhow::Result<Duration> {
    let (path, change) =
        (format!("/v2/apps{}", app("ordinary")), json!({"labels": {"n": number.to_string()}}));
    let (method, path, body) = match number % 4 {
        0 => ("PATCH", path + "?force=true", change),
        _ => ("GET", path, Value::Null),
    };
    let start = Instant::now();
    let (status, answer) = rest::call(master, method, &path, &body)
        .map_err(anyhow::Error::from)
        .with_context(|| format!("{method} {path} at {master} after {:?}", start.elapsed()))?;
    ensure!(status == 200, "{method} {path} at {master}: {status} {answer}");
    Ok(start.elapsed())
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}
