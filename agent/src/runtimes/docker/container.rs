//! Creates and starts containers, reads their state, and waits until they exit.
//!
//! The caller may drop a launch at any time, but the Engine still carries out a request that it has received.
//! Creating and starting therefore run in a task of their own. `remove` waits until that task has ended, but not for long: a
//! container that the Engine creates later is removed at once.
//! Waiting for the exit of a container continues across restarts of the Engine.

use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base::backoff::Backoff;
use base::ids::TaskId;
use base::time::Timestamp;
use bollard::errors::Error;
use bollard::models::{
    ContainerCreateBody, ContainerInspectResponse, ContainerState, ContainerStateStatusEnum,
    ContainerSummary, ContainerSummaryStateEnum,
};
use bollard::query_parameters::{CreateContainerOptionsBuilder, RemoveContainerOptionsBuilder};
use system::clock::now;
use system::tasks::spawn_blocking;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::attach::FirstReader;
use super::create::container_name;
use super::engine::AT_AGENT_LABEL;
use super::transport::{ApiVersion, ContainerEnd};
use super::workdir::WorkdirSetup;
use super::{errors, network, usage};
use crate::runtimes::memory_kills::SeenKills;
use crate::task::{Exit, ProgressFn, RunStatus, RuntimeError, TaskGate};

/// Longest time to create a container. It is shorter than the limit of a whole launch, so that the agent knows of a launch
/// that takes too long whether it has come to the start.
const CREATE_TIMEOUT: Duration = Duration::from_secs(50);
/// Time for which the answer to the creation of a container is awaited. The Engine goes on when its client has left, and the
/// container would stay.
const CREATE_ANSWER_MAX: Duration = Duration::from_secs(3600);
/// Time after which a task can be removed although the Engine has not finished its launch. No launch takes that long.
const REMOVAL_DELAY_MAX: Duration = Duration::from_secs(120);
/// Interval at which the Engine is asked during a launch whether it answers at all, and the time that it has for that.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// Number of unanswered pings after which a launch ends. With the interval before them they take as long as a launch is
/// repeated while the Engine is unavailable (15 s), so that the task then starts on another machine.
const PINGS_MISSED_MAX: u32 = 2;

/// Time after which a launch says that it waits for the Engine's container. A launch ends before that if the Engine does not
/// answer at all.
const SLOW_START: Duration = Duration::from_secs(15);

/// Ends, with the reason, once the Engine has missed [`PINGS_MISSED_MAX`] questions. Must not be polled after that.
pub(super) type EngineSilence = Pin<Box<dyn Future<Output = String> + Send>>;

/// Watches the Engine during a launch, and reports its silence as the progress of the launch.
pub(super) fn engine_silence(api: &bollard::Docker, progress: ProgressFn) -> EngineSilence {
    let api = api.clone();
    let ping = move || {
        let api = api.clone();
        async move { api.ping().await.is_ok() }
    };
    Box::pin(until_silent(ping, progress))
}

async fn until_silent<P: Future<Output = bool>>(ping: impl Fn() -> P, progress: ProgressFn) -> String {
    // Most launches are over before the first question.
    sleep(PING_INTERVAL).await;
    // Counted, and not measured, because the agent itself may have been stopped for a while.
    let mut missed = 0;
    loop {
        let next = Instant::now() + PING_INTERVAL;
        missed = if timeout_at(next, ping()).await == Ok(true) { 0 } else { missed + 1 };
        sleep_until(next).await;
        let seconds = (PING_INTERVAL * (missed + 1)).as_secs();
        let reason = format!("Docker has not answered for {seconds} s");
        match missed {
            0 => {}
            PINGS_MISSED_MAX => return reason,
            _ => progress(&reason),
        }
    }
}

/// Carries out a part of a launch until the Engine falls silent.
pub(super) async fn unless_silent<T>(
    silence: &mut EngineSilence,
    part: impl Future<Output = Result<T, RuntimeError>>,
) -> Result<T, RuntimeError> {
    tokio::select! {
        biased;
        done = part => done,
        reason = silence => Err(RuntimeError::Unavailable(reason)),
    }
}

/// Carries out the start of a container. If that takes long, this is reported once as the progress of the launch.
pub(super) async fn report_if_slow<T>(start: impl Future<Output = T>, progress: &ProgressFn) -> T {
    let mut start = pin!(start);
    tokio::select! {
        biased;
        done = &mut start => return done,
        () = sleep(SLOW_START) => {}
    }
    progress(&format!("Docker answers, but has not started the container within {} s", SLOW_START.as_secs()));
    start.await
}

/// What is set up between the creation of a container and its start.
#[derive(Default)]
pub(super) struct HostPorts {
    /// Whether it is in the machine's network.
    pub(super) is_on_host: bool,
    /// Ranges of the host ports for tasks.
    pub(super) reserved: Vec<(u16, u16)>,
    /// Those on which the container may listen.
    pub(super) own: Vec<u16>,
    /// Whether systemd makes the Engine's control groups.
    pub(super) by_systemd: bool,
    pub(super) gate: Option<Arc<dyn TaskGate>>,
}

impl HostPorts {
    /// Starts a container behind the firewall. For one in the machine's network, it creates the control group before the Engine
    /// does, and keeps its processes off the ports of other tasks. The Engine and systemd use a group that exists.
    pub(super) async fn start(self, api: &bollard::Docker, id: &str) -> Result<(), RuntimeError> {
        let cgroup = self.is_on_host.then(|| usage::cgroup(id, self.by_systemd));
        let group = cgroup.clone();
        let admitting = spawn_blocking(move || {
            group.iter().for_each(|group| group.reserve_ports(&self.reserved, &self.own));
            self.gate.map_or(Ok(()), |gate| gate.admit(group.and_then(|group| group.id())))
        });
        let started = match admitting.await {
            Ok(Ok(())) => api.start_container(id, None).await.map_err(errors::start_error),
            Ok(Err(error)) => Err(error),
            Err(error) => Err(RuntimeError::Failed(error.to_string())),
        };
        if let Some(cgroup) = cgroup {
            // A group with processes stays. This group has none if the container has not started, or is in another group.
            cgroup.remove();
        }
        started
    }
}

/// The containers that a launch creates.
pub(super) struct CreateRequests {
    /// That of the task.
    pub(super) body: ContainerCreateBody,
    /// One that exists briefly before it, and fills its [new volumes](super::new_volumes).
    pub(super) filler: Option<ContainerCreateBody>,
    /// What the task's container needs in its working directory.
    pub(super) workdir: Option<WorkdirSetup>,
}

/// Creates and starts a container, and returns its id. The guard
/// is held until this is done, even if the caller has dropped the future, but for at most [`REMOVAL_DELAY_MAX`]. A container
/// that is created after the caller has dropped the future is removed.
pub(super) async fn start_container(
    api: &bollard::Docker,
    task: &TaskId,
    requests: CreateRequests,
    ports: HostPorts,
    relay: Option<FirstReader>,
    guard: OwnedMutexGuard<()>,
    silence: &mut EngineSilence,
) -> Result<String, RuntimeError> {
    let (api, name) = (api.clone(), container_name(task));
    let CreateRequests { body, filler, workdir } = requests;
    let (created, mut is_created) = oneshot::channel();
    let step = system::tasks::spawn(async move {
        let mut starting = pin!(async {
            if let Some(filler) = filler {
                // Two tasks may have the same new volume.
                static FILLING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
                let _turn = FILLING.lock().await;
                discard(&api, &create(&api, &name, filler).await?).await;
            }
            create_and_start(&api, &name, body, workdir, ports, relay, created).await
        });
        let started = timeout(REMOVAL_DELAY_MAX, &mut starting).await;
        drop(guard);
        match started {
            Ok(started) => started,
            Err(_) => starting.await,
        }
    });
    await_created(&mut is_created, silence).await?;
    tokio::select! {
        biased;
        ended = step => ended.unwrap_or_else(|error| Err(RuntimeError::Failed(error.to_string()))),
        reason = silence => Err(RuntimeError::Unconfirmed(reason)),
    }
}

/// Waits until a container is created or could not be created. After [`RuntimeError::Unavailable`] it is not started any
/// more.
async fn await_created(
    created: &mut oneshot::Receiver<()>,
    silence: &mut EngineSilence,
) -> Result<(), RuntimeError> {
    let reason = tokio::select! {
        biased;
        _ = &mut *created => return Ok(()),
        reason = silence => reason,
        () = sleep(CREATE_TIMEOUT) => {
            format!("Docker has not created the container within {} s", CREATE_TIMEOUT.as_secs())
        }
    };
    created.close();
    Err(match created.try_recv() {
        // It was created just now, and is being started.
        Ok(()) => RuntimeError::Unconfirmed(reason),
        Err(_) => RuntimeError::Unavailable(reason),
    })
}

/// Creates a container, and starts it. Removes it if the receiver of `created` was dropped or closed before.
async fn create_and_start(
    api: &bollard::Docker,
    name: &str,
    mut body: ContainerCreateBody,
    workdir: Option<WorkdirSetup>,
    ports: HostPorts,
    relay: Option<FirstReader>,
    created: oneshot::Sender<()>,
) -> Result<String, RuntimeError> {
    let further = super::network::take_further_networks(&mut body);
    let id = create(api, name, body).await?;
    for (network, endpoint) in further {
        let request =
            bollard::models::NetworkConnectRequest { container: id.clone(), endpoint_config: Some(endpoint) };
        if let Err(error) = api.connect_network(&network, request).await {
            discard(api, &id).await;
            return Err(errors::runtime_error(error));
        }
    }
    if created.send(()).is_err() {
        discard(api, &id).await;
        return Err(RuntimeError::Failed("the launch was cancelled".to_owned()));
    }
    if let Some(workdir) = workdir
        && let Err(error) = workdir.apply(&id).await
    {
        discard(api, &id).await;
        return Err(error);
    }
    if let Some(relay) = relay
        && let Err(error) = relay.attach(&id).await
    {
        discard(api, &id).await;
        return Err(error);
    }
    let started = ports.start(api, &id).await;
    if started.is_err() {
        discard(api, &id).await;
    }
    started.map(|()| id)
}

/// Creates a container. An existing one with the same name is left over from an earlier launch of the same
/// task, because the name contains the task's uuid and incarnation; it is replaced.
async fn create(
    api: &bollard::Docker,
    name: &str,
    body: ContainerCreateBody,
) -> Result<String, RuntimeError> {
    match try_create(api, name, body.clone()).await {
        Err(error) if errors::is_status(&error, 409) => {
            discard(api, name).await;
            try_create(api, name, body).await.map_err(create_error)
        }
        result => result.map_err(create_error),
    }
}

fn create_error(error: bollard::errors::Error) -> RuntimeError {
    if errors::is_missing_image(&error) { RuntimeError::NotFetched } else { errors::runtime_error(error) }
}

pub(super) async fn try_create(
    api: &bollard::Docker,
    name: &str,
    body: ContainerCreateBody,
) -> Result<String, bollard::errors::Error> {
    let options = CreateContainerOptionsBuilder::default().name(name).build();
    let patient = api.clone().with_timeout(CREATE_ANSWER_MAX);
    let created = patient.create_container(Some(options), body).await?;
    for warning in &created.warnings {
        tracing::debug!(name, warning, "container created");
    }
    Ok(created.id)
}

pub(super) async fn discard(api: &bollard::Docker, name: &str) {
    if let Err(error) = remove(api, name).await {
        tracing::warn!(name, %error, "removing a container that did not start failed");
    }
}

/// Number of attempts to remove a container that the Engine is removing for an earlier request, and the pause between them.
const REMOVALS_MAX: u32 = 250;
const REMOVAL_PAUSE: Duration = Duration::from_millis(200);

/// Removes a container, and kills it if it is running. `Ok` if it does not exist. A removal for an earlier request, which the
/// agent has not waited for, may still fail and leave the container running. So the end of the removal counts, not its
/// beginning.
pub(super) async fn remove(api: &bollard::Docker, name: &str) -> Result<(), RuntimeError> {
    let options = RemoveContainerOptionsBuilder::default().force(true).v(true).build();
    for _ in 0..REMOVALS_MAX {
        match api.remove_container(name, Some(options.clone())).await {
            Err(error) if errors::is_status(&error, 404) => return Ok(()),
            Err(error) if errors::is_status(&error, 409) => sleep(REMOVAL_PAUSE).await,
            removed => return removed.map_err(errors::runtime_error),
        }
    }
    Err(RuntimeError::Unavailable("Docker has not removed the container yet".to_owned()))
}

/// The fields of an inspected container that the agent uses.
#[derive(Debug)]
pub(super) struct InspectedContainer {
    pub(super) id: String,
    /// The image by the name that the app gives it.
    pub(super) image: String,
    pub(super) status: RunStatus,
    pub(super) started_at: Option<Timestamp>,
    pub(super) addresses: Vec<IpAddr>,
    /// The stop signal of the app or the image.
    pub(super) stop_signal: Option<String>,
    pub(super) hooks: spec::app::Hooks,
    pub(super) cpu_shares: Option<u64>,
}

/// Extracts these fields from the Engine's answer.
pub(super) fn parse_inspected(answer: ContainerInspectResponse) -> InspectedContainer {
    let (state, config) = (answer.state.unwrap_or_default(), answer.config.unwrap_or_default());
    let is_at_agent = config.labels.as_ref().is_some_and(|labels| labels.contains_key(AT_AGENT_LABEL));
    let settings = answer.network_settings.filter(|_| !is_at_agent);
    InspectedContainer {
        id: answer.id.unwrap_or_default(),
        hooks: super::hooks::in_labels(config.labels.as_ref()),
        image: config.image.unwrap_or_default(),
        status: status(&state),
        started_at: parse_time(state.started_at.as_deref()),
        addresses: network::addresses(settings.and_then(|settings| settings.networks)),
        stop_signal: config.stop_signal.filter(|signal| !signal.is_empty()),
        cpu_shares: usage::cpu_shares(answer.host_config.as_ref()),
    }
}

fn status(state: &ContainerState) -> RunStatus {
    match state.status {
        Some(ContainerStateStatusEnum::CREATED) => RunStatus::Created,
        Some(ContainerStateStatusEnum::EXITED | ContainerStateStatusEnum::DEAD) => {
            RunStatus::Exited(exit(state))
        }
        // The container is being removed by another client, or the Engine sent no status.
        _ if state.running == Some(false) => RunStatus::Exited(exit(state)),
        _ => RunStatus::Running,
    }
}

/// Returns the status of a container as the list of all containers shows it.
pub(super) fn listed_status(summary: &ContainerSummary) -> RunStatus {
    use ContainerSummaryStateEnum::{CREATED, DEAD, EXITED, REMOVING};
    match summary.state {
        Some(CREATED) => RunStatus::Created,
        Some(EXITED | DEAD | REMOVING) => {
            // The list has the exit code in a text: `Exited (3) 5 minutes ago`.
            let code =
                || summary.status.as_deref()?.strip_prefix("Exited (")?.split_once(')')?.0.parse().ok();
            RunStatus::Exited(Exit { code: code(), ..Exit::default() })
        }
        _ => RunStatus::Running,
    }
}

fn exit(state: &ContainerState) -> Exit {
    Exit {
        code: state.exit_code.and_then(|code| i32::try_from(code).ok()),
        out_of_memory: state.oom_killed == Some(true),
        message: state.error.as_deref().unwrap_or_default().trim().to_owned(),
        at: parse_time(state.finished_at.as_deref()),
        ..Exit::default()
    }
}

/// Parses a time; Docker's zero time means that the event has not happened.
fn parse_time(text: Option<&str>) -> Option<Timestamp> {
    text.filter(|text| !text.starts_with("0001-")).and_then(|text| text.parse().ok())
}

/// Shortest and longest delay between two attempts while the Engine does not answer.
const RETRIES: Backoff = Backoff::from_millis(100, 2_000);
/// Number of attempts, within about 11 s, after which an exit counts although the Engine fails to inspect the container.
const FAILED_INSPECTIONS_MAX: u32 = 10;

/// Waits until the container is not running. It waits as long as the Engine is unavailable, because the
/// container may keep running without it; the caller drops the future to stop waiting.
/// Also returns whether the Engine was unavailable at some time, in which the exit may have gone unseen.
pub(super) async fn wait_for_exit(version: &ApiVersion, name: &str) -> Result<(Exit, bool), RuntimeError> {
    let was_away = AtomicBool::new(false);
    let wait = || async {
        version.wait_for_end(name).await.inspect_err(|_| was_away.store(true, Ordering::Relaxed))
    };
    let inspect = || async { version.inspect(name).await.map(parse_inspected) };
    Ok((until_exited(wait, inspect).await?, was_away.into_inner()))
}

async fn until_exited<W, I>(wait: impl Fn() -> W, inspect: impl Fn() -> I) -> Result<Exit, RuntimeError>
where
    W: Future<Output = Result<ContainerEnd, Error>>,
    I: Future<Output = Result<InspectedContainer, Error>>,
{
    let (mut backoff, mut failed_inspections) = (RETRIES, 0);
    loop {
        let waited = wait().await;
        if let Err(error) = waited.as_ref()
            && !errors::is_transient(error)
        {
            return Err(waited.err().map_or(RuntimeError::NotFound, errors::container_error));
        }
        if let Ok(ContainerEnd { code, engine_stopped: true }) = waited {
            // The Engine may be away for long, and other machines can take the task.
            return Ok(Exit { code: i32::try_from(code).ok(), engine_stopped: true, ..Exit::default() });
        }
        match inspect().await {
            Ok(inspected) => match inspected.status {
                RunStatus::Exited(exit) => return Ok(exit),
                RunStatus::Created => return Ok(never_started()),
                // The wait ended because the Engine restarted, but the container is still running.
                RunStatus::Running => {}
            },
            Err(error) if errors::is_status(&error, 404) => return removed(waited.ok().map(|end| end.code)),
            Err(error) if !errors::is_transient(&error) => return Err(errors::runtime_error(error)),
            Err(error) => match waited {
                // The Engine may have lost a part of the container's data, and still knows the exit code.
                Ok(end) if errors::is_status(&error, 500) => {
                    failed_inspections += 1;
                    if failed_inspections == FAILED_INSPECTIONS_MAX {
                        return Ok(Exit { code: i32::try_from(end.code).ok(), ..Exit::default() });
                    }
                }
                _ => failed_inspections = 0,
            },
        }
        tokio::time::sleep(backoff.next_pause()).await;
    }
}

/// Exit code of a process that SIGKILL has ended: the signal of the kernel when memory is used up.
pub(super) const KILLED: i32 = 137;

/// Longest time for which Docker may not know yet that the kernel has ended a container for its memory, and the pause
/// between two questions. Docker hears of the end and of its cause from two senders, in any order.
const LATE_CAUSE_MAX: Duration = Duration::from_millis(500);
const LATE_CAUSE_PAUSE: Duration = Duration::from_millis(50);

/// Returns the exit of a container with its cause. If SIGKILL has ended it, `inspect` is called until Docker says that its memory
/// was used up, for at most `LATE_CAUSE_MAX`. It returns `None` if the container cannot be inspected any more.
pub(super) async fn with_late_cause<F: Future<Output = Option<Exit>>>(
    mut exit: Exit,
    inspect: impl Fn() -> F,
) -> Exit {
    let deadline = Instant::now() + LATE_CAUSE_MAX;
    while exit.code == Some(KILLED) && !exit.out_of_memory && Instant::now() < deadline {
        tokio::time::sleep(LATE_CAUSE_PAUSE).await;
        match inspect().await {
            Some(later) => exit = Exit { engine_stopped: exit.engine_stopped, ..later },
            None => break,
        }
    }
    exit
}

/// Returns the exit without the blame on memory, if the container had survived the kills that the Engine remembers.
/// Whether a further kill has ended the container is only known from its exit code, since its control group is gone.
pub(super) fn without_survived_kills(exit: Exit, seen: Option<SeenKills>) -> Exit {
    let end = exit.at.unwrap_or_else(now);
    let were_survived = seen.is_some_and(|seen| seen.were_survived(seen.count, end));
    let out_of_memory = exit.out_of_memory && (!were_survived || exit.code == Some(KILLED));
    Exit { out_of_memory, ..exit }
}

fn never_started() -> Exit {
    Exit { message: "Container was created and never started".to_owned(), ..Exit::default() }
}

fn removed(code: Option<i64>) -> Result<Exit, RuntimeError> {
    let code = code.ok_or(RuntimeError::NotFound)?;
    let message = format!("Container exited with status {code} and was removed");
    Ok(Exit { code: i32::try_from(code).ok(), message, ..Exit::default() })
}

#[cfg(test)]
mod tests {

    use parking_lot::Mutex;

    use super::*;
    use crate::runtimes::docker::{fake_engine, transport};

    #[tokio::test(start_paused = true)]
    async fn docker_may_know_late_that_memory_was_used_up() {
        let exit = |code, out_of_memory| Exit { code: Some(code), out_of_memory, ..Exit::default() };
        // The exit code, the question that Docker answers with the cause, and the expected number of questions.
        for (code, known_at, expected) in [(KILLED, 3, 3), (KILLED, 100, 10), (1, 1, 0)] {
            let questions = std::cell::Cell::new(0);
            let inspect = || {
                questions.set(questions.get() + 1);
                std::future::ready(Some(exit(code, questions.get() == known_at)))
            };
            let found = with_late_cause(exit(code, false), inspect).await;
            assert_eq!((questions.get(), found.out_of_memory), (expected, expected == known_at), "{code}");
        }
        let removed = with_late_cause(exit(KILLED, false), || std::future::ready(None)).await;
        assert_eq!(removed, exit(KILLED, false));
    }

    #[tokio::test(start_paused = true)]
    async fn a_container_that_is_created_too_late_is_not_started() {
        let never: fn() -> EngineSilence = || Box::pin(std::future::pending::<String>());
        let silent: fn() -> EngineSilence = || Box::pin(std::future::ready("silent".to_owned()));
        for (silence, expected) in
            [(never, "Docker has not created the container within 50 s"), (silent, "silent")]
        {
            let (created, mut is_created) = oneshot::channel();
            let waited = await_created(&mut is_created, &mut silence()).await;
            let Err(RuntimeError::Unavailable(reason)) = waited else { panic!("nothing was created") };
            assert_eq!(reason, expected);
            assert!(created.send(()).is_err());
            let (created, mut is_created) = oneshot::channel();
            created.send(()).unwrap();
            assert!(await_created(&mut is_created, &mut silence()).await.is_ok());
        }
    }

    #[tokio::test]
    async fn a_container_that_is_created_after_the_end_of_its_launch_is_removed() {
        let (dir, removed) = (tempfile::tempdir().unwrap(), Arc::new(Mutex::new(Vec::new())));
        let seen = removed.clone();
        let socket = fake_engine::serve(dir.path(), move |request| {
            if let Some(path) = request.strip_prefix("delete ") {
                seen.lock().push(path.split('?').next().unwrap_or_default().to_owned());
                (204, String::new())
            } else if request.contains("/containers/create") {
                (201, r#"{"Id": "late", "Warnings": []}"#.to_owned())
            } else {
                (200, r#"{"ApiVersion": "1.41"}"#.to_owned())
            }
        });
        let (api, _) = transport::connect(&socket).await.unwrap();
        let (created, is_created) = oneshot::channel();
        drop(is_created);
        let body = ContainerCreateBody::default();
        assert!(
            create_and_start(&api, "mesos-1", body, None, HostPorts::default(), None, created).await.is_err()
        );
        assert_eq!(*removed.lock(), ["/v1.41/containers/late"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_launch_ends_after_15_seconds_without_an_answer() {
        let messages = Arc::new(Mutex::new(Vec::new()));
        let seen = messages.clone();
        let progress: ProgressFn = Arc::new(move |message: &str| seen.lock().push(message.to_owned()));
        let begun = Instant::now();
        let reason = until_silent(std::future::pending, progress.clone()).await;
        assert_eq!((begun.elapsed().as_secs(), reason.as_str()), (15, "Docker has not answered for 15 s"));
        assert_eq!(*messages.lock(), ["Docker has not answered for 10 s"]);

        messages.lock().clear();
        let answering = until_silent(|| std::future::ready(true), progress);
        assert!(tokio::time::timeout(Duration::from_secs(600), answering).await.is_err(), "it is only slow");
        assert!(messages.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_container_that_starts_slowly_is_reported_once() {
        let messages = Arc::new(Mutex::new(Vec::new()));
        let seen = messages.clone();
        let progress: ProgressFn = Arc::new(move |message: &str| seen.lock().push(message.to_owned()));
        report_if_slow(sleep(Duration::from_secs(14)), &progress).await;
        assert!(messages.lock().is_empty());
        report_if_slow(sleep(Duration::from_secs(50)), &progress).await;
        let expected = "Docker answers, but has not started the container within 15 s";
        assert_eq!(*messages.lock(), [expected]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_exit_is_reported_although_docker_cannot_inspect_the_container() {
        let message = "RWLayer of container is unexpectedly nil";
        let failed = || Error::DockerResponseServerError { status_code: 500, message: message.to_owned() };
        let end = ContainerEnd { code: 3, engine_stopped: false };
        let exit = until_exited(|| std::future::ready(Ok(end)), || std::future::ready(Err(failed())));
        let exit = tokio::time::timeout(Duration::from_secs(60), exit).await.expect("it is not reported");
        assert_eq!(exit.unwrap().code, Some(3));
    }

    #[tokio::test(start_paused = true)]
    async fn an_exit_with_the_engine_is_reported_while_that_is_away() {
        let end = ContainerEnd { code: KILLED.into(), engine_stopped: true };
        let exit = until_exited(|| std::future::ready(Ok(end)), std::future::pending);
        let exit = tokio::time::timeout(Duration::from_secs(60), exit).await.expect("it is not reported");
        let later = || std::future::ready(Some(Exit { code: Some(KILLED), ..Exit::default() }));
        assert!(with_late_cause(exit.unwrap(), later).await.engine_stopped);
    }

    fn state(json: serde_json::Value) -> ContainerState {
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn container_states_become_run_statuses() {
        assert_eq!(
            status(&state(serde_json::json!({"Status": "created", "Running": false}))),
            RunStatus::Created
        );
        assert_eq!(
            status(&state(serde_json::json!({"Status": "running", "Running": true}))),
            RunStatus::Running
        );
        assert_eq!(
            status(&state(serde_json::json!({"Status": "paused", "Running": true}))),
            RunStatus::Running
        );
    }

    #[test]
    fn an_end_long_after_a_kill_for_memory_is_not_blamed_on_memory() {
        let at = |millis| Some(Timestamp::from_millis(millis));
        let exit = |code, end| Exit { code: Some(code), out_of_memory: true, at: at(end), ..Exit::default() };
        let seen = Some(SeenKills { count: 1, at: Timestamp::from_millis(5_000) });
        for (exit, seen, expected) in [
            (exit(1, 60_000), seen, false),
            (exit(KILLED, 60_000), seen, true),
            (exit(1, 6_000), seen, true),
            (exit(1, 60_000), None, true),
        ] {
            assert_eq!(without_survived_kills(exit.clone(), seen).out_of_memory, expected, "{exit:?}");
        }
    }

    #[test]
    fn an_exited_container_has_code_message_and_time() {
        let end = |json| exit(&state(json));
        let plain = end(serde_json::json!({"ExitCode": 3, "FinishedAt": "2020-01-01T00:00:00.123456789Z"}));
        assert_eq!((plain.code, plain.message.as_str()), (Some(3), ""));
        assert_eq!(plain.at, Some(Timestamp::from_millis(1_577_836_800_123)));
        let oom = end(serde_json::json!({"ExitCode": 137, "OOMKilled": true}));
        assert!(oom.out_of_memory && oom.at.is_none());
        let failed = end(serde_json::json!({"ExitCode": 127, "Error": "no such file\n"}));
        assert_eq!(failed.message, "no such file");
        assert_eq!(end(serde_json::json!({})).code, None);
        assert_eq!(end(serde_json::json!({"FinishedAt": "0001-01-01T00:00:00Z"})).at, None);
    }
}
