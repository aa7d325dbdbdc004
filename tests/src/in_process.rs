//! Masters in this process, with real sockets and real disks.

use std::net::SocketAddr;
use std::ops::Index;
use std::path::Path;
use std::time::Duration;

use base::ids::{AppId, DeploymentId, MasterId};
use diagnosis::measured::master_status::{MasterRole, MasterStatus};
use harness::http::{self, HttpResponse, RequestError};
use harness::{WAIT_TIMEOUT, wait_until};
use master::context::MasterContext;
use master::context::options::MasterOptions;
use planner::control::ControlSettings;
use scheduler::master::{Master, MasterError, MasterSetup, MasterStart};
use serde_json::json;
use spec::app::App;
use spec::validation::features::Features;
use state::{Command, Deploy, Outcome, PutApp};
use tempfile::TempDir;
use uuid::Uuid;

/// Time between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Number of large apps that together exceed one chunk of a snapshot.
const LARGE_APPS: usize = 4;

/// Sends a request to a master, which may run in this process, as soon as it listens. Returns the response.
pub async fn request(address: SocketAddr, method: &'static str, path: &str) -> HttpResponse {
    let path = path.to_owned();
    let request = tokio::task::spawn_blocking(move || {
        wait_until("the master to listen", || match http::tcp(address, method, &path, &[]) {
            Err(error @ RequestError::NotConnected(..)) => Err(error.into()),
            result => Ok(result),
        })
    });
    let response = request.await.expect("the request does not panic").and_then(|response| Ok(response?));
    response.unwrap_or_else(|error| panic!("{error:#}"))
}

/// Waits for a future, for at most [`WAIT_TIMEOUT`].
pub async fn with_timeout<T>(what: &str, wanted: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT_TIMEOUT, wanted).await.unwrap_or_else(|_| panic!("timed out: {what}"))
}

/// Waits until `condition` returns true.
pub async fn poll_until(what: &str, mut condition: impl FnMut() -> bool) {
    let polling = async {
        while !condition() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    with_timeout(what, polling).await;
}

/// Returns how to start a master whose data is in `dir`.
pub fn setup(options: MasterOptions, dir: &Path, start: MasterStart) -> MasterSetup {
    MasterSetup { options, data_dir: dir.to_owned(), start, on_idle: || {} }
}

/// Starts a single master that bootstraps a cluster in `dir` or continues the one that is there. It leads
/// when this returns.
pub async fn start_master(dir: &Path, options: MasterOptions) -> Master {
    let starting = Master::start(setup(options, dir, MasterStart::Bootstrap));
    let master = with_timeout("the master starts", starting).await.unwrap_or_else(|error| panic!("{error}"));
    let leads = || {
        master.cluster().watch_leadership().borrow().leading && !master.cluster().state().cluster_id.is_nil()
    };
    poll_until("the master leads and the cluster has an id", leads).await;
    master
}

/// Stores apps, replacing existing definitions. The validation of the REST API is skipped, so the apps may be
/// ones that only an older release accepted.
pub async fn store_apps(cluster: &MasterContext, apps: impl IntoIterator<Item = App>) {
    let state = cluster.state();
    let put = apps.into_iter().map(|app| PutApp::replacing_current(&state, app)).collect();
    let deploy = Deploy { put, force: true, ..Deploy::new(DeploymentId(Uuid::new_v4())) };
    let outcome = with_timeout("the apps are stored", cluster.propose(Command::Deploy(deploy))).await;
    assert!(matches!(outcome, Ok(Outcome::Deployed { .. })), "{outcome:?}");
}

/// Masters of one cluster by index. Each of them may be stopped.
pub struct TestMasters(Vec<Option<(Master, TempDir)>>);

impl Index<usize> for TestMasters {
    type Output = Master;

    fn index(&self, index: usize) -> &Master {
        &self.0[index].as_ref().expect("the master runs").0
    }
}

/// Returns options with an agent timeout so long that no agent is declared lost in any of these tests.
pub fn options(name: impl Into<String>) -> MasterOptions {
    let control = ControlSettings { agent_timeout_millis: 600_000, ..ControlSettings::default() };
    MasterOptions { control, ..MasterOptions::on_free_ports(name) }
}

impl TestMasters {
    /// Returns `count` places for masters, none of them started.
    pub fn of(count: usize) -> Self {
        Self((0..count).map(|_| None).collect())
    }

    /// Starts three voting masters.
    pub async fn three() -> Self {
        let mut masters = Self::of(3);
        masters.start(0, tempfile::tempdir().expect("a directory"), MasterStart::Bootstrap).await;
        for index in 1..3 {
            // Any master can be asked to join: it redirects to the leader.
            let join = MasterStart::Join(vec![masters[index - 1].cluster().options.rpc]);
            masters.start(index, tempfile::tempdir().expect("a directory"), join).await;
        }
        let voter = |master: &&MasterStatus| master.role == MasterRole::Voter && master.info.is_some();
        masters.wait_for_members(|list| list.iter().filter(voter).count() == 3).await;
        masters
    }

    /// Returns the start mode of a new master that joins this cluster.
    pub fn join(&self) -> MasterStart {
        MasterStart::Join(self.0.iter().flatten().map(|(master, _)| master.cluster().options.rpc).collect())
    }

    /// Tries to start a master in a new directory.
    pub async fn try_start(&self, name: &str, start: MasterStart) -> Result<Master, MasterError> {
        let dir = tempfile::tempdir().expect("a directory");
        let starting = Master::start(setup(options(name), dir.path(), start));
        with_timeout("the master starts or is refused", starting).await
    }

    /// Starts the master with this index. Retries, since a master that crashed may hold its files for a
    /// moment.
    pub async fn start(&mut self, index: usize, dir: TempDir, start: MasterStart) {
        let starting = async {
            loop {
                let options = options(format!("m{}", index + 1));
                match Master::start(setup(options, dir.path(), start.clone())).await {
                    Ok(master) => return master,
                    Err(error @ MasterError::Join(_)) => panic!("{error}"),
                    Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
                }
            }
        };
        let master = with_timeout("the master starts", starting).await;
        self.0[index] = Some((master, dir));
    }

    /// Stops a master without notice to the others and returns its disk.
    pub fn crash(&mut self, index: usize) -> TempDir {
        self.0[index].take().expect("the master runs").1
    }

    /// Stops a master cleanly.
    pub async fn stop_one(&mut self, index: usize) {
        let (master, _dir) = self.0[index].take().expect("the master runs");
        with_timeout("the master stops", master.stop()).await;
    }

    /// Stops all masters that still run.
    pub async fn stop(self) {
        for (master, _dir) in self.0.into_iter().flatten() {
            with_timeout("the master stops", master.stop()).await;
        }
    }

    /// Returns the index of the leader, once a majority has confirmed it.
    pub async fn leader(&self) -> usize {
        let found = async {
            loop {
                for (index, master) in self.0.iter().enumerate() {
                    let Some((master, _)) = master else { continue };
                    let leads = master.cluster().watch_leadership().borrow().leading;
                    if leads && master.cluster().read_barrier().await.is_ok() {
                        return index;
                    }
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        with_timeout("a master leads", found).await
    }

    /// Waits until the leader's list of masters satisfies `wanted`, and returns the list.
    pub async fn wait_for_members(&self, wanted: impl Fn(&[MasterStatus]) -> bool) -> Vec<MasterStatus> {
        let settled = async {
            loop {
                let leader = self.leader().await;
                let list = self[leader].cluster().masters().await.unwrap_or_default();
                if wanted(&list) {
                    return list;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        with_timeout("the list of masters is as expected", settled).await
    }

    /// Returns the member id of a master.
    pub async fn id(&self, index: usize) -> MasterId {
        let rpc = self[index].cluster().options.rpc;
        let has_address = |master: &&MasterStatus| master.info.as_ref().is_some_and(|info| info.rpc == rpc);
        let list = self.wait_for_members(|list| list.iter().any(|master| has_address(&master))).await;
        list.iter().find(has_address).expect("the master is listed").id
    }

    /// Stores an app without tasks through the master at `index`. For an id that ends in `#large`, it stores
    /// several large apps.
    pub async fn store_app(&self, index: usize, id: &str) {
        for (id, label) in apps(id) {
            let document = json!({"id": id, "cmd": "true", "instances": 0, "labels": {"x": label}});
            let app = spec::app::create(&document, &Features::default()).expect("a valid document");
            store_apps(self[index].cluster(), [app]).await;
        }
    }

    /// Waits until a master has applied the app.
    pub async fn wait_for_app(&self, index: usize, id: &str) {
        for (id, _) in apps(id) {
            let id = AppId::parse(&id).expect("a valid id");
            poll_until("the app is in the state", || self[index].cluster().state().app(&id).is_some()).await;
        }
    }
}

fn apps(id: &str) -> Vec<(String, String)> {
    match id.strip_suffix("#large") {
        Some(id) => (0..LARGE_APPS).map(|n| (format!("{id}-{n}"), "x".repeat(600_000))).collect(),
        None => vec![(id.to_owned(), String::new())],
    }
}
