//! Keeps the ingress of this machine running, gives it the leader's routing tables, tells it how old they are, and reports its state.
//!
//! The ingress is a process that outlives the agent. The next agent finds it by its control socket, and keeps it if it has the
//! same program and options. Otherwise it starts another one, which takes over the sockets and the table.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use feed::{Replica, RouteRow, Table};
use ingress::{IngressClient, IngressOptions, IngressStatus};
use routes::{IngressProblem, IngressReport};
use spec::wire::{AgentMessage, FRAME_BYTES_MAX, RoutesPart};
use system::files;
use system::tasks::spawn_blocking;
use tokio::process::Command;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use crate::core::leader::last_contact::LeaderContact;
use crate::options::IngressChoice;
use crate::runtimes::process::{PROCESS_NAME, leave_service};

/// The directory of the ingress and its log, in the agent's data directory.
const DIR: &str = "ingress";
const LOG_FILE: &str = "ingress.log";
/// The size at which the log begins anew. A backend that keeps failing adds two lines a second.
const LOG_BYTES_MAX: u64 = 8 << 20;
/// Time between two looks at the process, and the same while it starts or tasks wait for the end of a drain.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const SHORT_CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// Time between two reports if only the traffic has changed.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// Time for a process to start, and the pause after one has failed to.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const START_PAUSE: Duration = Duration::from_secs(5);

/// Returns the directory of the ingress of the agent with this data directory.
pub(crate) fn dir(data_dir: &Path) -> PathBuf {
    data_dir.join(DIR)
}

/// Returns a client for the ingress of the agent with this data directory.
pub fn client(data_dir: &Path) -> IngressClient {
    IngressClient::new(dir(data_dir))
}

/// Stops the ingress of the agent with this data directory, if one runs.
pub(crate) async fn stop(data_dir: &Path) {
    if client(data_dir).stop().await.is_ok() {
        info!("stopping the ingress of an earlier run");
    }
}

/// Runs as the ingress process, apart from the agent's terminal and service. `options` are [`IngressOptions`] as JSON.
pub fn run_process(options: &str) -> io::Result<()> {
    let options = serde_json::from_str(options)?;
    let _already_leading = rustix::process::setsid();
    leave_service();
    ingress::run(options)
}

/// What the agent loop has for the supervisor.
#[derive(Clone, Default)]
struct SupervisorInput {
    /// The channel to the leader, during a session.
    leader: Option<mpsc::Sender<AgentMessage>>,
    /// When the leader has last answered.
    contact: Option<Arc<LeaderContact>>,
    /// The last complete table.
    table: Option<Arc<Table<RouteRow>>>,
    /// Its version if it came in this session, otherwise 0.
    version: u64,
}

/// The agent loop's side of the supervisor, which ends when this is dropped.
pub(crate) struct IngressHandle {
    input: watch::Sender<SupervisorInput>,
    replica: Replica<RouteRow>,
    _supervisor: AbortOnDropHandle<()>,
}

impl IngressHandle {
    /// Starts the supervisor, if the agent is to run an ingress.
    pub(crate) fn start(choice: &IngressChoice, ip: IpAddr, data_dir: &Path) -> Option<Self> {
        let (IngressChoice::Process(options)
        | IngressChoice::OnDemand(options)
        | IngressChoice::Embedded(options)) = choice
        else {
            return None;
        };
        let supervisor = IngressSupervisor {
            options: IngressOptions { dir: dir(data_dir), build: build(), ..options.clone() },
            is_embedded: matches!(choice, IngressChoice::Embedded(_)),
            is_on_demand: matches!(choice, IngressChoice::OnDemand(_)),
            ip,
            log: data_dir.join(LOG_FILE),
            client: client(data_dir),
            embedded: None,
            failed_start: None,
            applied: None,
        };
        let (input, receiver) = watch::channel(SupervisorInput::default());
        let supervisor = AbortOnDropHandle::new(system::tasks::spawn(supervisor.run(receiver)));
        Some(Self { input, replica: Replica::default(), _supervisor: supervisor })
    }

    /// Whether the supervisor has a channel to the leader.
    pub(crate) fn has_leader(&self) -> bool {
        self.input.borrow().leader.is_some()
    }

    /// Sets the channel and the contacts of a new session, or none at the end of one.
    pub(crate) fn set_leader(&mut self, session: Option<(mpsc::Sender<AgentMessage>, Arc<LeaderContact>)>) {
        self.replica = Replica::default();
        let (leader, contact) = session.unzip();
        self.input.send_modify(|input| (input.leader, input.contact, input.version) = (leader, contact, 0));
    }

    /// After an error the last table stays in effect.
    pub(crate) fn on_part(&mut self, part: &RoutesPart) -> io::Result<()> {
        if let Some(table) = self.replica.receive(part)? {
            self.input.send_modify(|input| {
                input.table = Some(Arc::new(table));
                input.version = part.version;
            });
        }
        Ok(())
    }
}

/// Names this program's build. Two builds may have the same version, but not the same file.
fn build() -> String {
    let file = std::fs::metadata("/proc/self/exe").map(|file| format!("{}-{}", file.size(), file.mtime()));
    format!("{} {}", env!("CARGO_PKG_VERSION"), file.unwrap_or_default())
}

struct IngressSupervisor {
    options: IngressOptions,
    is_embedded: bool,
    is_on_demand: bool,
    /// That of the agent.
    ip: IpAddr,
    log: PathBuf,
    client: IngressClient,
    /// The ingress, if it runs in this process.
    embedded: Option<AbortOnDropHandle<io::Result<()>>>,
    /// When and why the last start has failed.
    failed_start: Option<(Instant, String)>,
    /// The table that the running ingress got from this agent.
    applied: Option<Arc<Table<RouteRow>>>,
}

impl IngressSupervisor {
    async fn run(mut self, mut receiver: watch::Receiver<SupervisorInput>) {
        let (mut last, mut reported_at) = (IngressReport::default(), Instant::now());
        let (mut is_input_new, mut is_unsent) = (true, false);
        loop {
            let input = receiver.borrow_and_update().clone();
            let report = self.check(&input).await;
            // An embedded ingress has logged its problems already.
            for problem in report.problems.iter().filter(|problem| !last.problems.contains(problem)) {
                if !self.is_embedded || !matches!(problem, IngressProblem::Listen { .. }) {
                    warn!(%problem, "the ingress has a problem");
                }
            }
            if is_input_new || is_unsent || report != last || reported_at.elapsed() >= REPORT_INTERVAL {
                is_unsent = match input.leader {
                    Some(leader) => leader.try_send(self.message(report.clone()).await).is_err(),
                    None => false,
                };
                self.limit_log().await;
                reported_at = Instant::now();
            }
            let pause = if report.draining.is_empty() { CHECK_INTERVAL } else { 4 * SHORT_CHECK_INTERVAL };
            // Only a table can give an idle agent something to do, and it gets none before the leader has a report.
            let pause = if report.is_idle() && !is_unsent { Duration::MAX } else { pause };
            last = report;
            is_input_new = match timeout(pause, receiver.changed()).await {
                Ok(Err(_)) => return,
                changed => changed.is_ok(),
            };
        }
    }

    /// Brings the ingress up to date, and returns its state without the traffic. The table counts as passed on even if that
    /// fails, because otherwise one broken ingress would delay the end of every task.
    async fn check(&mut self, input: &SupervisorInput) -> IngressReport {
        let (status, error) = match self.update(input.table.as_ref()).await {
            Ok(status) => {
                self.confirm(input).await;
                (status, self.failed_start.as_ref().map(|(_, error)| error.clone()))
            }
            Err(error) => (IngressStatus::default(), Some(error.to_string())),
        };
        let IngressStatus { listeners, mut problems, draining, ejected, backend_errors, .. } = status;
        problems.extend(error.map(|error| IngressProblem::Process { error }));
        IngressReport {
            version: input.version,
            is_on_demand: self.is_on_demand,
            listeners,
            problems,
            draining,
            ejected,
            backend_errors,
            ..Default::default()
        }
    }

    /// Tells the ingress, which has the table of `input`, when that was last known to be the leader's.
    async fn confirm(&self, input: &SupervisorInput) {
        let has_table_of_session = input.version > 0;
        if let Some(contact) = input.contact.as_ref().and_then(|contact| contact.last())
            && has_table_of_session
            && !self.is_on_demand
        {
            let _the_next_check_shows_it =
                self.client.confirm(system::clock::since_boot().saturating_sub(contact)).await;
        }
    }

    async fn update(&mut self, table: Option<&Arc<Table<RouteRow>>>) -> io::Result<IngressStatus> {
        if self.is_on_demand && !self.is_needed(table).await {
            let _none_runs = self.client.stop().await;
            (self.applied, self.failed_start) = (None, None);
            return Ok(IngressStatus::default());
        }
        let status = match self.client.status().await {
            Ok(status) if status.options == self.options => {
                self.failed_start = None;
                status
            }
            // If its successor fails, the old process goes on serving, and needs the tables.
            Ok(outdated) => self.start().await.unwrap_or(outdated),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => {
                self.start().await?
            }
            Err(error) => return Err(error),
        };
        let is_applied = |table: &Arc<_>| self.applied.as_ref().is_some_and(|it| Arc::ptr_eq(it, table));
        let Some(table) = table.filter(|table| !is_applied(table)) else { return Ok(status) };
        let mut whole = table.whole();
        whole.withdrawn.retain(|ip| *ip == self.ip);
        let status = self.client.apply(&whole).await?;
        self.applied = Some(table.clone());
        Ok(status)
    }

    /// Whether ports are published. Until the leader says so, the process of an earlier run goes on, unless it was a whole ingress.
    async fn is_needed(&self, table: Option<&Arc<Table<RouteRow>>>) -> bool {
        match table {
            Some(table) => !table.0.is_empty(),
            None => self.client.status().await.is_ok_and(|status| status.options.http.is_none()),
        }
    }

    /// Starts an ingress, unless that has just failed, and waits until it serves.
    async fn start(&mut self) -> io::Result<IngressStatus> {
        if let Some((_, error)) = self.failed_start.as_ref().filter(|(at, _)| at.elapsed() < START_PAUSE) {
            return Err(io::Error::other(error.clone()));
        }
        self.applied = None;
        let started = if self.is_embedded { self.start_embedded().await } else { self.start_process().await };
        self.failed_start = started.as_ref().err().map(|error| (Instant::now(), error.to_string()));
        started.inspect(|status| {
            let addresses: Vec<_> = status.listeners.iter().map(|listener| listener.address).collect();
            info!(pid = status.pid, ?addresses, "ingress started");
        })
    }

    async fn start_embedded(&mut self) -> io::Result<IngressStatus> {
        let serving = ingress::serve(self.options.clone(), std::future::pending());
        let mut serving = AbortOnDropHandle::new(system::tasks::spawn(serving));
        let status = tokio::select! {
            status = self.started() => status?,
            ended = &mut serving => return ended?.and(Err(io::Error::other("it has ended at once"))),
        };
        self.embedded = Some(serving);
        Ok(status)
    }

    async fn start_process(&self) -> io::Result<IngressStatus> {
        let path = self.log.clone();
        let log = spawn_blocking(move || files::private_options().append(true).create(true).open(path));
        let mut command = Command::new("/proc/self/exe");
        command.arg0(PROCESS_NAME).arg("serve-ingress").arg(serde_json::to_string(&self.options)?);
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log.await??).spawn()?;
        let started = tokio::select! {
            status = self.started() => status,
            ended = child.wait() => Err(io::Error::other(format!("it has ended ({}); see {}", ended?, self.log.display()))),
        };
        if started.is_err() {
            let _gone_already = child.start_kill();
        }
        started
    }

    async fn started(&self) -> io::Result<IngressStatus> {
        let answered = async {
            loop {
                match self.client.status().await {
                    Ok(status) if status.options == self.options => return status,
                    _ => sleep(SHORT_CHECK_INTERVAL).await,
                }
            }
        };
        Ok(timeout(START_TIMEOUT, answered).await?)
    }

    /// Adds the traffic to a report, unless a frame could not hold it.
    async fn message(&self, mut report: IngressReport) -> AgentMessage {
        if !report.listeners.is_empty()
            && let Ok(traffic) = self.client.traffic().await
        {
            (report.traffic, report.traffic_at_millis) = (traffic, Some(system::clock::now().millis()));
            report.traffic.retain(|_, traffic| traffic.requests() + traffic.connections + traffic.errors > 0);
        }
        let encode =
            |report: &IngressReport| serde_json::to_vec(report).expect("the keys of its maps are strings");
        let json = Some(encode(&report)).filter(|json| json.len() < FRAME_BYTES_MAX / 2);
        AgentMessage::Ingress(json.unwrap_or_else(|| {
            encode(&IngressReport { traffic: Default::default(), traffic_at_millis: None, ..report })
        }))
    }

    async fn limit_log(&self) {
        let path = self.log.clone();
        let limit = move || match std::fs::metadata(&path)?.len() > LOG_BYTES_MAX {
            true => files::private_options().write(true).truncate(true).open(&path).map(drop),
            false => Ok(()),
        };
        let _may_not_exist = spawn_blocking(limit).await;
    }
}
