//! The caller's side: chooses between the kernel and a process, and starts the process.

use std::ffi::OsString;
use std::io::{self, ErrorKind, Read};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, thread};

use crate::config::{HandshakeAges, TunnelConfig};
use crate::control::{self, TunnelAnswer, TunnelRequest};
use crate::{kernel, udp};

const START_TIMEOUT: Duration = Duration::from_secs(30);
const START_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// How much of the error output of the process is kept.
const OUTPUT_BYTES_MAX: u64 = 2048;

/// What serves an interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TunnelBackend {
    /// The kernel's module.
    Kernel,
    /// A process with a TUN device.
    Userspace,
}

/// Names an interface, in the network namespace of the calling thread. It holds no state, and dropping it changes nothing.
#[derive(Clone, Debug)]
pub struct Tunnel {
    /// The name of the interface, of at most 15 bytes.
    pub interface: String,
    /// Where the process listens, in a directory that exists. The path may be longer than a socket address.
    pub control_socket: PathBuf,
    /// A program and its arguments that call [`serve`](crate::serve). The interface and the socket are appended.
    pub command: Vec<OsString>,
}

impl Tunnel {
    /// Makes the interface match the configuration, after creating it or starting its process if necessary. Peers whose keys
    /// stay keep their sessions, and the others are cut off when this returns. A TUN device of that name is served by a process
    /// even if the kernel has the module.
    pub fn ensure(&self, config: &TunnelConfig) -> io::Result<TunnelBackend> {
        self.check_name()?;
        let config = config.checked()?;
        let request = TunnelRequest::Configure(config.clone());
        if control::ask(&self.control_socket, &request)?.is_some() {
            return Ok(TunnelBackend::Userspace);
        }
        if kernel::ensure(&self.interface, &config)? {
            return Ok(TunnelBackend::Kernel);
        }
        udp::bind(config.port)?;
        self.start(&request)?;
        Ok(TunnelBackend::Userspace)
    }

    /// Removes the interface, the process and its socket, as far as they exist.
    pub fn remove(&self) -> io::Result<()> {
        self.check_name()?;
        // One that does not answer ends when it finds its interface gone.
        let _maybe_stuck = control::ask(&self.control_socket, &TunnelRequest::Stop);
        kernel::delete_link(&self.interface)?;
        match fs::remove_file(&self.control_socket) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    /// Returns the age of each peer's last handshake. Peers shake hands when there is traffic, and then every two minutes.
    pub fn handshakes(&self) -> io::Result<HandshakeAges> {
        self.check_name()?;
        match control::ask(&self.control_socket, &TunnelRequest::Handshakes)? {
            Some(TunnelAnswer::Handshakes(ages)) => Ok(ages),
            _ => kernel::handshakes(&self.interface)?.ok_or_else(|| {
                io::Error::new(ErrorKind::NotFound, format!("WireGuard does not run on {}", self.interface))
            }),
        }
    }

    fn check_name(&self) -> io::Result<()> {
        let is_plain =
            self.interface.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        if is_plain && (1..libc::IFNAMSIZ).contains(&self.interface.len()) {
            return Ok(());
        }
        let text =
            format!("{:?} is no name for an interface: use up to 15 letters, digits and -_.", self.interface);
        Err(io::Error::new(ErrorKind::InvalidInput, text))
    }

    /// Starts the process, and waits until it has answered its first request.
    fn start(&self, request: &TunnelRequest) -> io::Result<()> {
        let failed = |reason: &str| io::Error::other(format!("cannot start the WireGuard process: {reason}"));
        let (program, arguments) = self.command.split_first().ok_or_else(|| failed("it has no command"))?;
        let mut command = Command::new(program);
        command.args(arguments).arg(&self.interface).arg(std::path::absolute(&self.control_socket)?);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(|error| failed(&error.to_string()))?;
        let deadline = Instant::now() + START_TIMEOUT;
        let answer = loop {
            if let Some(answer) = control::ask(&self.control_socket, request).transpose() {
                break answer;
            }
            if Instant::now() > deadline {
                child.kill()?;
            }
            if child.try_wait()?.is_some() {
                return Err(failed(&wait_for_end(child)?));
            }
            thread::sleep(START_CHECK_INTERVAL);
        };
        thread::Builder::new().spawn(move || {
            if let Ok(reason) = wait_for_end(child) {
                tracing::info!(reason, "the WireGuard process has ended");
            }
        })?;
        answer.map(drop)
    }
}

/// Returns the error output and the exit status of a process.
fn wait_for_end(mut child: Child) -> io::Result<String> {
    let mut output = Vec::new();
    if let Some(mut stderr) = child.stderr.take() {
        stderr.by_ref().take(OUTPUT_BYTES_MAX).read_to_end(&mut output)?;
        io::copy(&mut stderr, &mut io::sink())?;
    }
    Ok(format!("{} ({})", String::from_utf8_lossy(&output).trim(), child.wait()?).trim().to_owned())
}
