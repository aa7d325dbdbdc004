//! The life of an ingress process: its start, the requests on its control socket, and its end.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;

use arc_swap::ArcSwap;
use base::freshness::FRESH_WITHIN;
use routes::{IngressProblem, RoutingTable};
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Mutex;
use tokio::task::{JoinHandle, JoinSet, spawn_blocking};
use tokio::time::{interval, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::control::{ControlChannel, DRAIN_POLL, IngressRequest, IngressStatus, socket_path};
use crate::handover;
use crate::limits::{CONTROL_TIMEOUT, POOL_IDLE_TIMEOUT, RETIREMENT_TIMEOUT, STOP_TIMEOUT};
use crate::listeners::{ACCEPT_PAUSE, IngressListeners, IngressWorkers};
use crate::options::IngressOptions;
use crate::request_log::{self, Recorder};
use crate::routing::{Dataplane, TableCompiler};
use crate::yielding::Standing;

const TABLE_FILE: &str = "table.json";

/// Runs an ingress as the whole process, until it is replaced, told to stop, or gets SIGTERM or SIGINT.
pub fn run(options: IngressOptions) -> io::Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let (mut terminate, mut interrupt) =
            (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        let stop = async {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
        };
        serve(options, stop).await
    })
}

/// Runs an ingress until it is replaced or told to stop, its directory is removed, or `stop` completes. It replaces one that
/// runs in the same directory. A port that is taken is no error, but a problem in its [`IngressStatus`].
pub async fn serve(options: IngressOptions, stop: impl Future<Output = ()>) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(&options.dir)?;
    fs::set_permissions(&options.dir, Permissions::from_mode(0o700))?;
    let (recorders, log_thread) = request_log::start(&options)?;
    let end = CancellationToken::new();
    let ends_workers = end.clone().drop_guard();
    let (process, control) = IngressProcess::start(options, recorders, &end).await?;
    let (dataplane, workers) = (process.dataplane.clone(), process.workers.clone());
    let process = Arc::new(Mutex::new(process));

    let mut sessions = JoinSet::new();
    {
        let mut work = pin!(async {
            let watching = dataplane.clone();
            let _watching =
                AbortOnDropHandle::new(tokio::spawn(async move { watching.standing.watch().await }));
            let mut tick = interval(POOL_IDLE_TIMEOUT);
            while !dataplane.retiring.is_cancelled() {
                tokio::select! {
                    () = dataplane.retiring.cancelled() => {}
                    _ = tick.tick() => process.lock().await.maintain().await,
                    Some(_) = sessions.join_next() => {}
                    accepted = control.accept() => match accepted {
                        Ok((stream, _)) => drop(sessions.spawn(session(process.clone(), ControlChannel::new(stream)))),
                        Err(_) => sleep(ACCEPT_PAUSE).await,
                    },
                }
            }
            drop(control);
            let _ = timeout(RETIREMENT_TIMEOUT, drain(&process, &workers)).await;
        });
        let stopped = async {
            dataplane.stopping.run_until_cancelled(stop).await;
            dataplane.stopping.cancel();
            sleep(STOP_TIMEOUT).await;
        };
        tokio::select! {
            () = &mut work => {}
            () = stopped => {}
        }
    }
    // A session that is writing its answer holds the lock.
    drop(process.lock().await);
    sessions.shutdown().await;
    drop((ends_workers, process, workers, dataplane));
    let _ = spawn_blocking(|| log_thread.join()).await;
    Ok(())
}

/// Waits for the last connection, also of the predecessor, which gets its tables through this process.
async fn drain(process: &Mutex<IngressProcess>, workers: &IngressWorkers) {
    let listeners = {
        let mut process = process.lock().await;
        process.control = None;
        process.listeners.close()
    };
    for listener in listeners {
        let _ = listener.await;
    }
    loop {
        let mut process = process.lock().await;
        process.maintain().await;
        if process.predecessor.is_none() && workers.are_idle() {
            return;
        }
        drop(process);
        sleep(10 * DRAIN_POLL).await;
    }
}

/// Answers the requests of one control connection.
async fn session(process: Arc<Mutex<IngressProcess>>, mut channel: ControlChannel) -> io::Result<()> {
    let mut from_successor = false;
    loop {
        let request: IngressRequest<RoutingTable> = channel.receive().await?;
        let mut process = process.lock().await;
        if process.dataplane.retiring.is_cancelled() && !from_successor {
            return Ok(());
        }
        from_successor |= matches!(request, IngressRequest::HandOver);
        process.answer(request, &mut channel).await?;
    }
}

/// What control requests read and change.
struct IngressProcess {
    dataplane: Arc<Dataplane>,
    workers: Arc<IngressWorkers>,
    compiler: TableCompiler,
    listeners: IngressListeners,
    /// The listening control socket, for a successor.
    control: Option<OwnedFd>,
    /// The process that this one replaced, while that still has connections.
    predecessor: Option<ControlChannel>,
    storage_error: Option<io::Error>,
    /// The last table's file until it is synced, and the sync that is under way.
    unsynced: Option<File>,
    syncing: Option<JoinHandle<io::Result<()>>>,
}

impl IngressProcess {
    async fn start(
        options: IngressOptions,
        recorders: Vec<Arc<Recorder>>,
        end: &CancellationToken,
    ) -> io::Result<(Self, UnixListener)> {
        // Of two processes that start at once, the second must find the first.
        let dir = File::open(&options.dir)?;
        let dir = spawn_blocking(|| dir.lock().map(|()| dir)).await??;
        let (mut predecessor, control, sockets) = match handover::inherit(&options.dir).await? {
            Some(it) => (Some(it.predecessor), it.control.into(), it.sockets),
            None => {
                let _ = fs::remove_file(socket_path(&dir));
                (None, std::os::unix::net::UnixListener::bind(socket_path(&dir))?, BTreeMap::new())
            }
        };
        control.set_nonblocking(true)?;
        let (table, storage_error) = match load(&options.dir) {
            Ok(table) => (table, None),
            // The running process has a table, so it had better stay.
            Err(error) if predecessor.is_some() => return Err(error),
            Err(error) => (None, Some(error)),
        };
        let mut compiler = TableCompiler::default();
        let is_loaded = table.is_some();
        let table: RoutingTable = table.unwrap_or_default();
        let stopping = CancellationToken::new();
        let retiring = stopping.child_token();
        let standing = Standing::new(&retiring);
        standing.set_doors(&table.doors);
        if predecessor.is_some() {
            // The agent that has started this process is about to confirm the table.
            standing.confirm(FRESH_WITHIN);
        }
        let mut routing = compiler.compile(table, options.workers());
        routing.is_ready &= is_loaded;
        let routing = ArcSwap::from_pointee(routing);
        let dataplane = Arc::new(Dataplane {
            routing,
            options,
            https_port: 0.into(),
            recorders,
            standing,
            retiring,
            stopping,
        });
        let workers = IngressWorkers::start(dataplane.clone(), end)?;
        let mut listeners = IngressListeners::new(workers.clone());
        listeners.update(sockets).await;
        let (copy, control) = (control.try_clone()?.into(), UnixListener::from_std(control)?);
        if let Some(channel) = &mut predecessor {
            channel.send(&true).await?;
        }
        Ok((
            Self {
                dataplane,
                workers,
                compiler,
                listeners,
                control: Some(copy),
                predecessor,
                storage_error,
                unsynced: None,
                syncing: None,
            },
            control,
        ))
    }

    async fn answer(
        &mut self,
        request: IngressRequest<RoutingTable>,
        channel: &mut ControlChannel,
    ) -> io::Result<()> {
        match request {
            IngressRequest::Apply(table) => self.apply(table).await?,
            IngressRequest::Status => {}
            IngressRequest::Confirm(age) => self.dataplane.standing.confirm(age),
            IngressRequest::Stop => self.dataplane.stopping.cancel(),
            IngressRequest::Traffic => {
                let traffic = self.compiler.traffic(&self.dataplane.routing.load());
                return timeout(CONTROL_TIMEOUT, channel.send(&traffic)).await?;
            }
            IngressRequest::HandOver => {
                let control = self.control.as_ref().ok_or(io::ErrorKind::NotConnected)?.as_fd();
                timeout(
                    CONTROL_TIMEOUT,
                    handover::bequeath(channel, control, self.listeners.sockets().collect()),
                )
                .await??;
                tracing::info!("another process has taken over; finishing the open connections");
                self.dataplane.retiring.cancel();
                return Ok(());
            }
        }
        timeout(CONTROL_TIMEOUT, channel.send(&self.status().await)).await?
    }

    async fn apply(&mut self, table: RoutingTable) -> io::Result<()> {
        let (dataplane, stored) = (self.dataplane.clone(), serde_json::to_vec(&table)?);
        let copy = self.predecessor.is_some().then(|| table.clone());
        dataplane.standing.set_doors(&table.doors);
        dataplane.routing.store(Arc::new(self.compiler.compile(table, dataplane.options.workers())));
        if let Some(table) = copy {
            self.ask_predecessor(&IngressRequest::Apply(&table)).await;
        }
        // After a handover, the sockets and the directory are the successor's.
        if !dataplane.retiring.is_cancelled() {
            self.listeners.update(BTreeMap::new()).await;
            match spawn_blocking(move || store(&dataplane.options.dir, &stored)).await? {
                Ok(file) => (self.unsynced, self.storage_error) = (Some(file), None),
                Err(error) => self.storage_error = Some(error),
            }
            self.sync_table().await;
        }
        Ok(())
    }

    /// Begins to sync the table's file, unless an earlier sync still runs. The next table must not wait for the disk.
    async fn sync_table(&mut self) {
        if let Some(sync) = self.syncing.take_if(|sync| sync.is_finished())
            && let Ok(Err(error)) = sync.await
        {
            self.storage_error = Some(error);
        }
        if self.syncing.is_none() {
            self.syncing = self.unsynced.take().map(|file| spawn_blocking(move || file.sync_data()));
        }
    }

    /// Returns `None` once the predecessor has ended or hangs, and forgets it then.
    async fn ask_predecessor(&mut self, request: &IngressRequest<&RoutingTable>) -> Option<IngressStatus> {
        let mut channel = self.predecessor.take()?;
        let status = timeout(CONTROL_TIMEOUT / 2, channel.call(request)).await.ok()?.ok()?;
        self.predecessor = Some(channel);
        Some(status)
    }

    async fn status(&mut self) -> IngressStatus {
        let mut draining = self.compiler.draining();
        draining.extend(self.ask_predecessor(&IngressRequest::Status).await.unwrap_or_default().draining);
        let storage =
            self.storage_error.as_ref().map(|error| IngressProblem::Storage { error: error.to_string() });
        IngressStatus {
            pid: std::process::id(),
            options: self.dataplane.options.clone(),
            listeners: self.listeners.bound(),
            problems: self
                .listeners
                .problems
                .iter()
                .chain(&self.compiler.problems)
                .cloned()
                .chain(storage)
                .collect(),
            draining,
            ejected: self.compiler.ejected(),
            backend_errors: self.compiler.backend_errors(),
        }
    }

    /// Closes idle connections to backends, stops the predecessor or notices its end, and retries ports that were taken.
    async fn maintain(&mut self) {
        // Without its directory, nothing could reach this process to replace or stop it.
        if self.dataplane.options.dir.try_exists().is_ok_and(|exists| !exists) {
            self.dataplane.stopping.cancel();
        }
        self.compiler.sweep();
        self.sync_table().await;
        let stopping = self.dataplane.stopping.is_cancelled();
        self.ask_predecessor(&if stopping { IngressRequest::Stop } else { IngressRequest::Status }).await;
        if !self.listeners.problems.is_empty() && !self.dataplane.retiring.is_cancelled() {
            self.listeners.update(BTreeMap::new()).await;
        }
    }
}

fn load(dir: &Path) -> io::Result<Option<RoutingTable>> {
    match fs::read(dir.join(TABLE_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => Ok(serde_json::from_slice(&read?)?),
    }
}

/// Replaces the file atomically, and returns it. It holds private keys, so only its owner may read it.
fn store(dir: &Path, table: &[u8]) -> io::Result<File> {
    let temporary = dir.join("table.tmp");
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    file.write_all(table)?;
    fs::rename(temporary, dir.join(TABLE_FILE))?;
    Ok(file)
}
