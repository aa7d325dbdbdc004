//! The output of containers: chooses their log driver, has the output of attached runs spooled, and reads logs.
//!
//! The Engine applies `tail` to stdout and stderr together and selects the stream afterwards, so the last
//! hundred lines may contain none of the requested stream. Therefore it is first determined how many lines of
//! the combined log are needed.

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bollard::container::LogOutput;
use bollard::errors::Error;
use bollard::models::ContainerCreateBody;
use bollard::query_parameters::{LogsOptions, LogsOptionsBuilder};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use spec::app::App;
use spec::streams::log_time::{NANOS_PER_MILLI, parse_line_time};
use spec::wire::{LogFile, OpenLog};
use tokio::time::timeout;
use tracing::warn;

use super::answers::EngineInfo;
use super::container::InspectedContainer;
use super::damaged_log::{self, CombinedLog, RestOfLog};
use super::transport::ApiVersion;
use super::{create, errors};
use crate::options::ShimCommand;
use crate::runtimes::shim::{RelaySpec, withheld_input};
use crate::sandbox::log::read_blocking;
use crate::sandbox::{recording, spool};
use crate::task::timed_log::TimedLines;
use crate::task::{LaunchSpec, LogPart, LogStream, RuntimeError};

/// The log driver that stores bytes as they are. `json-file` replaces invalid UTF-8, and also a character that it has split itself.
const EXACT_DRIVER: &str = "local";
/// Size of the parts into which the Engine splits a long line.
const LINE_PART_BYTES: usize = 16 * 1024;
/// Less time than it takes to fill a log file, in nanoseconds. A reader that lags by less cannot miss one.
const ROTATION_NANOS_MIN: u64 = 10 * NANOS_PER_MILLI;

/// Factor by which the tail of the combined log grows with each attempt. The log driver's options bound the
/// log's size.
const GROWTH: u64 = 8;

/// Time for the Engine to send an error instead of the log.
const ERROR_TIMEOUT: Duration = Duration::from_millis(500);

/// Where to start reading in the combined log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TailStart {
    /// Number of lines from the end, of both streams together; `None` for all.
    tail: Option<u64>,
    /// Number of lines of the requested stream to skip after that.
    skip: usize,
}

/// How the containers of one Engine log.
#[derive(Debug)]
pub(super) struct ContainerLogs {
    /// Podman lacks [`EXACT_DRIVER`].
    has_exact_driver: bool,
    /// The Engine's directory with one directory for each container.
    containers_dir: Option<PathBuf>,
    pub(super) shim: ShimCommand,
}

/// The relay of a container that is not created yet.
pub(super) struct OutputRelay {
    spec: RelaySpec,
    shim: ShimCommand,
}

impl OutputRelay {
    /// Starts the relay; returns when the container may start.
    pub(super) async fn attach(self, id: &str) -> Result<(), RuntimeError> {
        RelaySpec { container: id.to_owned(), ..self.spec }.start(self.shim).await
    }
}

impl ContainerLogs {
    pub(super) fn new(info: &EngineInfo) -> Self {
        let mut drivers = info.plugins.iter().flat_map(|plugins| plugins.log.iter().flatten());
        Self {
            has_exact_driver: drivers.any(|driver| driver == EXACT_DRIVER),
            containers_dir: info.docker_root_dir.as_ref().map(|root| PathBuf::from(root).join("containers")),
            shim: ShimCommand::of_this_program(),
        }
    }

    /// Replaces the default driver by [`EXACT_DRIVER`], unless the app names a driver or an option that this one may not know.
    pub(super) fn choose_driver(&self, app: &App, body: &mut ContainerCreateBody) {
        let parameters = create::image_of(app).map_or(&[][..], |image| &image.parameters[..]);
        let is_chosen = parameters.iter().any(|parameter| parameter.key == "log-driver");
        let Some(log) = &mut create::host(body).log_config else { return };
        let mut options = log.config.iter().flat_map(|options| options.keys());
        if self.has_exact_driver && !is_chosen && options.all(|key| key == "max-size" || key == "max-file") {
            log.typ = Some(EXACT_DRIVER.to_owned());
            log.config.get_or_insert_default().insert("compress".to_owned(), "false".to_owned());
        }
    }

    /// Returns the relay that a task needs for its spool or its recording.
    pub(super) fn relay(
        &self,
        launch: &LaunchSpec,
        body: &mut ContainerCreateBody,
        api: &ApiVersion,
    ) -> Option<OutputRelay> {
        let recording = recording::is_wanted(launch).then(|| recording::path(&launch.sandbox));
        if !launch.has_spool() && recording.is_none() {
            return None;
        }
        let withholds_input = withheld_input::is_withheld(&launch.env) && body.tty != Some(true);
        if withholds_input {
            body.open_stdin = Some(true);
        }
        Some(OutputRelay {
            spec: RelaySpec {
                socket: api.socket.clone(),
                api_prefix: api.prefix(),
                container: String::new(),
                has_terminal: body.tty == Some(true),
                spool: spool::path(&launch.sandbox),
                is_detached: !launch.has_spool(),
                recording,
                withholds_input,
            },
            shim: self.shim.clone(),
        })
    }

    /// Returns the file that a container's driver writes. Remote drivers write a cache.
    pub(super) async fn file(&self, id: &str) -> Option<PathBuf> {
        let directory = self.containers_dir.as_ref()?.join(id);
        let files = ["local-logs/container.log", &format!("{id}-json.log"), "container-cached.log"]
            .map(|name| directory.join(name));
        // During a rotation only the older file exists.
        let exists = |file: &PathBuf| file.exists() || file.with_extension("log.1").exists();
        read_blocking(move || files.into_iter().find(exists)).await.ok()?
    }

    /// Reads one stream of a container's log.
    pub(super) async fn read(
        &self,
        api: &bollard::Docker,
        engine: &ApiVersion,
        container: InspectedContainer,
        request: &OpenLog,
    ) -> Result<LogStream, RuntimeError> {
        let start = match request.tail_lines.filter(|_| request.after.is_none()) {
            None => TailStart { tail: None, skip: 0 },
            Some(lines) => find_tail_start(api, &container.id, request.file, u64::from(lines)).await?,
        };
        let mut reader = ContainerLogReader {
            api: api.clone(),
            engine: engine.clone(),
            last_start: container.started_at,
            last_position: None,
            directory: self.containers_dir.as_ref().map(|directory| directory.join(&container.id)),
            started_at: container
                .started_at
                .map_or(u64::MAX, |at| at.millis().saturating_mul(NANOS_PER_MILLI)),
            container: container.id,
            request: request.clone(),
            lines: stream::empty().boxed(),
            times: TimedLines::new(request),
            opened_at: 0,
            opened_tail: None,
            last_read: 0,
            last_damage: None,
            next_damage: None,
            lagging_at: None,
            omits_line_breaks: self.has_exact_driver,
            // A tail may begin with the last part of a long line.
            is_within_line: start.tail.is_some() && request.tail_lines > Some(1),
        };
        reader.open(start).await?;
        Ok(stream::try_unfold(reader, ContainerLogReader::next).boxed())
    }
}

/// Reads a log, and finds out where rotation has dropped lines. The Engine does not report that.
struct ContainerLogReader {
    api: bollard::Docker,
    engine: ApiVersion,
    container: String,
    /// The Engine ends a log when the container exits. These say where it continues after a restart in place.
    last_start: Option<base::time::Timestamp>,
    last_position: Option<u64>,
    /// The container's directory in the Engine's storage.
    directory: Option<PathBuf>,
    /// This and the other times are nanoseconds since the Unix epoch.
    started_at: u64,
    request: OpenLog,
    lines: BoxStream<'static, Result<LogOutput, Error>>,
    times: TimedLines,
    opened_at: u64,
    opened_tail: Option<u64>,
    /// The time of the last line that the Engine has sent, also if the client didn't want it.
    last_read: u64,
    /// The time of the line before the damaged place that was passed last.
    last_damage: Option<u64>,
    /// The same for the next one, if the files show it.
    next_damage: Option<u64>,
    /// The position of the last line, if it was read long after it was written.
    lagging_at: Option<u64>,
    /// In most releases [`EXACT_DRIVER`] omits the line break after the last part of a long line. It is added back, also in the
    /// rare case that the output has ended with a long line without one: the two look the same.
    omits_line_breaks: bool,
    is_within_line: bool,
}

impl ContainerLogReader {
    async fn open(&mut self, start: TailStart) -> Result<(), RuntimeError> {
        let OpenLog { file, follow, after, since, .. } = self.request;
        self.times = TimedLines::new(&self.request);
        (self.opened_at, self.lagging_at) = (nanos(SystemTime::now()), None);
        self.opened_tail = start.tail;
        let is_ahead = |rest: &RestOfLog| start.tail.is_none_or(|tail| tail > rest.tail);
        while let Some(rest) = self.damage_in_files().await {
            if is_ahead(&rest) {
                self.next_damage = Some(rest.after);
                break;
            }
            self.last_damage = Some(rest.after);
        }
        let first =
            since.map_or(0, |since| since.millis().saturating_mul(NANOS_PER_MILLI)).max(after.unwrap_or(0));
        if start.tail.is_none() && self.is_dropped(first).await {
            self.times.mark_dropped();
        }
        // The lines before the tail are counted, so the Engine must not leave out any.
        let since = if start.tail.is_none() { self.times.first_second() } else { 0 };
        let options = LogsOptions { timestamps: true, since, ..options(Some(file), start.tail, follow) };
        let mut lines = Box::pin(self.api.logs(&self.container, Some(options)).peekable());
        // While a container is being removed, the log contains only an error; the caller then reads the log
        // elsewhere. A log that is followed may have no first line for a long time.
        if let Ok(Some(Err(error))) = timeout(ERROR_TIMEOUT, lines.as_mut().next_if(Result::is_err)).await {
            return Err(errors::log_error(error));
        }
        self.lines = lines.skip(start.skip).boxed();
        Ok(())
    }

    async fn next(mut self) -> Result<Option<(LogPart, Self)>, RuntimeError> {
        loop {
            if let Some(part) = self.next_of_run().await? {
                return Ok(Some((part, self)));
            }
            if self.pass_damage().await? {
                continue;
            }
            if !self.request.follow {
                return Ok(None);
            }
            self.last_start =
                super::restart::next_start(&self.engine, &self.container, self.last_start).await;
            if self.last_start.is_none() {
                return Ok(None);
            }
            self.request.after = self.last_position.or(Some(self.opened_at));
            self.open(TailStart { tail: None, skip: 0 }).await?;
        }
    }

    /// Continues behind a damaged place, if the Engine has ended the log at one. Returns whether it has.
    async fn pass_damage(&mut self) -> Result<bool, RuntimeError> {
        let log = CombinedLog { api: &self.api, container: &self.container };
        let rest = match self.next_damage.take() {
            // The log may have grown since it was opened.
            Some(_) => self.damage_in_files().await,
            None => log.missed_rest(self.opened_tail, self.last_read).await,
        };
        let Some(rest) = rest.filter(|rest| Some(rest.after) > self.last_damage) else { return Ok(false) };
        warn!(container = %self.container, "the log of a container is damaged; {} lines follow that place", rest.tail);

        self.last_damage = Some(rest.after);
        self.request.after = self.request.after.max(Some(rest.after));
        self.open(TailStart { tail: Some(rest.tail), skip: 0 }).await?;
        self.times.mark_dropped();
        Ok(true)
    }

    fn damage_in_files(&self) -> impl Future<Output = Option<RestOfLog>> + use<> {
        let file =
            self.directory.as_ref().map(|directory| directory.join(format!("{}-json.log", self.container)));
        let passed = self.last_damage;
        async move { read_blocking(move || damaged_log::in_json_files(&file?, passed)).await.ok()? }
    }

    async fn next_of_run(&mut self) -> Result<Option<LogPart>, RuntimeError> {
        while let Some(line) = self.lines.try_next().await.map_err(errors::runtime_error)? {
            let mut line = line.into_bytes();
            let (time, time_bytes) = parse_line_time(&line).unwrap_or_default();
            if self.next_damage.is_some_and(|damage| time > damage) {
                return Ok(None);
            }
            self.last_read = self.last_read.max(time);
            let is_last_part = self.is_within_line && line.len() - time_bytes < LINE_PART_BYTES;
            if self.omits_line_breaks && is_last_part && !line.ends_with(b"\n") {
                line = [&line[..], b"\n"].concat().into();
            }
            self.is_within_line = !line.ends_with(b"\n");
            // When the Engine has sent a file that was deleted meanwhile, it continues with the newest one and skips those between.
            if let Some(last) = self.lagging_at
                && time > self.opened_at.max(last + ROTATION_NANOS_MIN)
                && self.is_dropped(last).await
            {
                self.request.after = Some(last);
                self.open(TailStart { tail: None, skip: 0 }).await?;
                continue;
            }
            if let Some(part) = self.times.select(line) {
                let is_late = nanos(SystemTime::now()) > part.position + ROTATION_NANOS_MIN;
                self.lagging_at = (is_late && part.position > 0).then_some(part.position);
                self.last_position = Some(part.position);
                return Ok(Some(part));
            }
        }
        Ok(None)
    }

    /// Whether the file with the lines of this time was deleted: all log files are younger than that time and than the container.
    /// False if the agent may not read the Engine's storage.
    async fn is_dropped(&mut self, time: u64) -> bool {
        let Some(directory) = self.directory.clone() else { return false };
        let oldest = read_blocking(move || {
            let directories = [directory.join("local-logs"), directory].map(std::fs::read_dir);
            let files = directories.into_iter().flatten().flatten().flatten();
            let logs = files.filter(|file| file.file_name().to_string_lossy().contains(".log"));
            logs.filter_map(|log| log.metadata().ok()?.created().ok()).min()
        });
        let first = time.max(self.started_at.saturating_add(NANOS_PER_MILLI));
        oldest.await.ok().flatten().is_some_and(|oldest| nanos(oldest) > first)
    }
}

fn nanos(time: SystemTime) -> u64 {
    u64::try_from(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos()).unwrap_or(u64::MAX)
}

async fn find_tail_start(
    api: &bollard::Docker,
    container: &str,
    file: LogFile,
    lines: u64,
) -> Result<TailStart, RuntimeError> {
    let mut tail = lines;
    loop {
        let (mut total, mut matching) = (0_u64, 0_u64);
        let mut parts = api.logs(container, Some(options(None, Some(tail), false)));
        while let Some(part) = parts.try_next().await.map_err(errors::log_error)? {
            total += 1;
            matching += u64::from(is_of(file, &part));
        }
        if matching < lines && total < tail {
            return Ok(TailStart { tail: None, skip: 0 });
        }
        if matching >= lines {
            let skip = usize::try_from(matching.saturating_sub(lines)).unwrap_or(usize::MAX);
            return Ok(TailStart { tail: Some(tail), skip });
        }
        tail = tail.saturating_mul(GROWTH);
    }
}

/// Whether this output belongs to the stream. A terminal has only one stream, which counts as stdout.
fn is_of(file: LogFile, part: &LogOutput) -> bool {
    matches!(part, LogOutput::StdErr { .. }) == (file == LogFile::Stderr)
}

fn options(file: Option<LogFile>, tail: Option<u64>, follow: bool) -> LogsOptions {
    let tail = tail.map_or_else(|| "all".to_owned(), |lines| lines.to_string());
    LogsOptionsBuilder::default()
        .follow(follow)
        .stdout(file != Some(LogFile::Stderr))
        .stderr(file != Some(LogFile::Stdout))
        .tail(&tail)
        .build()
}
