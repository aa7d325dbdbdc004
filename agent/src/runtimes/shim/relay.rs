//! The shim of a container that has a spool or a recording. It attaches to the container before that starts, as `docker run` does, and
//! copies its output to them, whatever the log driver is. As a separate process it loses nothing when the agent restarts.

use std::fs;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spec::streams::run_output::record;
use spec::wire::LogFile;
use system::files;

use super::output::BUFFER_BYTES;
use super::supervise::{answer, close_output, detach};
use super::withheld_input::InputWatch;
use super::{READY, refusal, refused};
use crate::options::ShimCommand;
use crate::runtimes::output_watch::{self, OutputWatch};
use crate::runtimes::process::PROCESS_NAME;
use crate::sandbox::recording::OutputWriters;
use crate::sandbox::spool::SpoolEnd;
use crate::task::RuntimeError;

/// What the name of the file with a [`RelaySpec`] ends with.
pub(super) const EXTENSION: &str = "relay";
/// Time for the Engine to accept the attachment.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(30);
const KILL_TIMEOUT: Duration = Duration::from_secs(1);
const FAILED: &str = "attaching to the container's output failed";

/// What a relay needs to know.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RelaySpec {
    /// The socket of the Engine.
    pub(crate) socket: PathBuf,
    /// The beginning of the paths of its API, such as `/v1.44`.
    pub(crate) api_prefix: String,
    /// The full id of the container.
    pub(crate) container: String,
    /// With a terminal, the Engine sends plain bytes instead of records.
    pub(crate) has_terminal: bool,
    /// The place of the spool, also if the task has none: this file is written beside it.
    pub(crate) spool: PathBuf,
    /// Whether no client reads the output, so that only the recording is written.
    #[serde(default)]
    pub(crate) is_detached: bool,
    pub(crate) recording: Option<PathBuf>,
    /// Whether the container is ended if it reads its input.
    #[serde(default)]
    pub(crate) withholds_input: bool,
}

impl RelaySpec {
    /// Starts the relay; returns when it is attached.
    pub(crate) async fn start(self, shim: ShimCommand) -> Result<(), RuntimeError> {
        let started = system::tasks::spawn_blocking(move || self.spawn(&shim)).await;
        match started.map_err(io::Error::other).and_then(|answer| answer) {
            Ok(answer) if answer.trim() == READY => Ok(()),
            Ok(answer) if answer.is_empty() => Err(RuntimeError::Failed(FAILED.to_owned())),
            Ok(answer) => Err(refused(answer.trim())),
            Err(error) => Err(RuntimeError::of_io(&error, format!("{FAILED}: {error}"))),
        }
    }

    fn spawn(&self, shim: &ShimCommand) -> io::Result<String> {
        let file = self.spool.with_file_name(format!("{}.{EXTENSION}", self.container));
        file.parent().map_or(Ok(()), |directory| files::make_dir(directory, files::PRIVATE))?;
        let output = fs::write(&file, serde_json::to_vec(self)?).and_then(|()| {
            let mut command = Command::new(&shim.program);
            command.arg0(PROCESS_NAME).args(&shim.args).arg("--spec").arg(&file);
            command.envs(shim.env.iter().cloned()).stdin(Stdio::null()).output()
        });
        let _never_written = fs::remove_file(file);
        Ok(String::from_utf8_lossy(&output?.stdout).into_owned())
    }

    fn kill(&self) -> io::Result<()> {
        let Self { api_prefix, container, .. } = self;
        let mut engine = UnixStream::connect(&self.socket)?;
        write!(
            engine,
            "POST {api_prefix}/containers/{container}/kill HTTP/1.1\r\nHost: docker\r\nContent-Length: 0\r\n\r\n"
        )?;
        // The Engine answers after the exit, which may wait for this process to read the output.
        engine.set_read_timeout(Some(KILL_TIMEOUT))?;
        engine.read(&mut [0]).map(drop)
    }

    fn attach(&self) -> io::Result<BufReader<UnixStream>> {
        let Self { api_prefix, container, .. } = self;
        let mut engine = UnixStream::connect(&self.socket)?;
        engine.set_read_timeout(Some(ATTACH_TIMEOUT))?;
        let request = format!(
            "POST {api_prefix}/containers/{container}/attach?stream=1&stdout=1&stderr=1 HTTP/1.1\r\n\
             Host: docker\r\nConnection: Upgrade\r\nUpgrade: tcp\r\nContent-Length: 0\r\n\r\n"
        );
        engine.write_all(request.as_bytes())?;
        let mut engine = BufReader::new(engine);
        let head = engine.by_ref().lines().take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
        let status = head.collect::<io::Result<Vec<_>>>()?.into_iter().next().unwrap_or_default();
        if !matches!(status.split(' ').nth(1), Some("101" | "200")) {
            return Err(io::Error::other(format!("Docker responded with {status:?}")));
        }
        engine.get_ref().set_read_timeout(Some(output_watch::INTERVAL))?;
        Ok(engine)
    }
}

/// Runs the relay that a file describes, until the container has exited or its output is no longer wanted.
pub(super) fn run(file: &Path) {
    detach();
    let attach = || -> io::Result<_> {
        let spec: RelaySpec = serde_json::from_slice(&fs::read(file)?)?;
        let spool = if spec.is_detached { None } else { Some(spec.spool.as_path()) };
        Ok((OutputWriters::create(spool, spec.recording.as_deref())?, spec.attach()?, spec))
    };
    let (mut spool, mut engine, spec) = match attach() {
        Ok(attached) => attached,
        Err(error) => return answer(&refusal(&error, &format!("{FAILED}: {error}"))),
    };
    answer(READY);
    close_output();
    let (mut container, mut buffer) = (OutputWatch::new(Some(spec.container.clone())), vec![0; BUFFER_BYTES]);
    let mut input = InputWatch::new(spec.container.clone());
    while spool.is_open() {
        if spec.withholds_input && input.has_reader() {
            let _repeated_while_it_waits = spec.kill();
        }
        // Docker discards the output that it still holds two seconds after a container has exited, so only a running container
        // may be kept waiting.
        let read = engine.read(&mut buffer);
        container.note(*read.as_ref().unwrap_or(&0));
        match read {
            Err(error) if matches!(error.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) => {}
            Ok(0) if container.is_cut() => spool.end(SpoolEnd::Discarded),
            Ok(0) if !container.is_running() => spool.end(SpoolEnd::Complete),
            Ok(0) | Err(_) => spool.end(SpoolEnd::Interrupted),
            Ok(count) if spec.has_terminal => {
                spool.write(&record(LogFile::Stdout, &buffer[..count]), || container.is_running());
            }
            Ok(count) => spool.write(&buffer[..count], || container.is_running()),
        }
    }
}
