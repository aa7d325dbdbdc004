//! Runs shell scripts as root on other machines, through the system's `ssh`. Unlike a library, it follows the user's configuration:
//! jump hosts, key agents and known hosts.

use std::fmt;
use std::io::{self, Read};
use std::net::{Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::process::{Command, Stdio};
use std::str::FromStr;

use anyhow::{Context, anyhow};
use system::shell::quote;

/// Precedes the output of a script. What comes before it was printed by the login shell's start-up files.
pub const MARKER: &str = "--- gantry ---\n";
/// The most that is read from each output stream of a script.
const MAX_OUTPUT: u64 = 64 << 20;
/// The exit code of `ssh` for its own errors.
const CONNECTION_FAILED: i32 = 255;
/// A socket's path has at most 103 bytes on macOS, and `ssh` appends 65 to the directory.
const MAX_SOCKET_DIR: usize = 38;

/// `ssh://[USER@]HOST[:PORT]`. The host may be an alias from the user's SSH configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SshAddress {
    user: Option<String>,
    host: String,
    port: Option<u16>,
}

impl FromStr for SshAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse(text)
            .ok_or_else(|| "write an SSH address like ssh://HOST or ssh://USER@HOST:PORT".to_owned())
    }
}

impl fmt::Display for SshAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = self.user.as_ref().map(|user| format!("{user}@")).unwrap_or_default();
        let port = self.port.map(|port| format!(":{port}")).unwrap_or_default();
        match self.host.contains(':') {
            true => write!(f, "ssh://{user}[{}]{port}", self.host),
            false => write!(f, "ssh://{user}{}{port}", self.host),
        }
    }
}

impl SshAddress {
    fn parse(text: &str) -> Option<Self> {
        // `ssh` pastes both names into a `ProxyCommand`, which a shell runs.
        let is_name = |name: &str| {
            (1..=255).contains(&name.len())
                && !name.starts_with('-')
                && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.@".contains(c))
        };
        let rest = text.strip_prefix("ssh://")?.trim_end_matches('/');
        let (user, rest) = rest.rsplit_once('@').map_or((None, rest), |(user, rest)| (Some(user), rest));
        let (host, port) = match rest.rsplit_once(':').filter(|_| !rest.ends_with(']')) {
            Some((host, port)) => (host, Some(port.parse().ok().filter(|port| *port != 0)?)),
            None => (rest, None),
        };
        let host = match host.strip_prefix('[') {
            Some(ip) => ip.strip_suffix(']').filter(|ip| ip.parse::<Ipv6Addr>().is_ok())?,
            None => is_name(host).then_some(host)?,
        };
        user.is_none_or(is_name).then(|| Self { user: user.map(str::to_owned), host: host.to_owned(), port })
    }

    pub fn host(&self) -> &str {
        &self.host
    }

    pub fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    pub(crate) fn with_user(&self, user: Option<&str>) -> Self {
        Self { user: user.map(str::to_owned), ..self.clone() }
    }

    /// Returns the `ssh` command that prints [`MARKER`] and runs `script` with `sh -e` as root. `args` arrive unchanged as `$1`...
    pub fn command(&self, script: &str, args: &[&str]) -> Command {
        let mut command = self.ssh(&[]);
        command.arg(remote_line(script, args));
        command
    }

    /// Returns the `ssh` command for this machine, with further options.
    pub fn ssh(&self, options: &[&str]) -> Command {
        let mut command = Command::new("ssh");
        command.args(["-T", "-oConnectTimeout=10", "-oServerAliveInterval=5", "-oServerAliveCountMax=6"]);
        command.args(["-oRemoteCommand=none", "-oClearAllForwardings=yes"]);
        // A shared connection asks for a password once, and stays below a firewall's rate limit.
        let dir = std::env::var("HOME").map(|home| format!("{home}/.ssh")).unwrap_or_default();
        if dir.len() <= MAX_SOCKET_DIR && quote(&dir) == dir && !dir.contains('%') && Path::new(&dir).is_dir()
        {
            command.args([
                "-oControlMaster=auto",
                "-oControlPersist=60",
                &format!("-oControlPath={dir}/gantry-%C"),
            ]);
        }
        command.args(self.user.iter().map(|user| format!("-l{user}")));
        command.args(self.port.map(|port| format!("-p{port}")));
        command.args(options).args(["--", &self.host]);
        command
    }

    /// Returns where `ssh` connects to, by the user's configuration; IPv4 if there is a choice. `None` if it goes through a proxy.
    pub(crate) fn endpoint(&self) -> Option<SocketAddr> {
        let output = self.ssh(&["-G"]).stdin(Stdio::null()).output().ok()?;
        let settings = String::from_utf8_lossy(&output.stdout);
        let setting =
            |name: &str| settings.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        if ["proxyjump", "proxycommand"]
            .into_iter()
            .any(|name| setting(name).is_some_and(|proxy| proxy != "none"))
        {
            return None;
        }
        let addresses = (setting("hostname")?, setting("port")?.parse().ok()?).to_socket_addrs().ok()?;
        addresses.min_by_key(SocketAddr::is_ipv6)
    }

    /// Runs a script as [`Self::command`] does, and returns its output.
    pub fn run(&self, script: &str, args: &[&str]) -> anyhow::Result<String> {
        self.run_with_input(script, args, io::empty())
    }

    /// Like [`Self::run`], with standard input: the place for secrets, because all users can read arguments.
    pub fn run_with_input(
        &self,
        script: &str,
        args: &[&str],
        mut input: impl Read,
    ) -> anyhow::Result<String> {
        let mut command = self.command(script, args);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().context("cannot run `ssh`: install the OpenSSH client")?;
        let [output, errors] = std::thread::scope(|scope| {
            let readers =
                [scope.spawn(|| read(child.stdout.take())), scope.spawn(|| read(child.stderr.take()))];
            if let Some(mut stdin) = child.stdin.take() {
                // A script that stops reading gives the reason with its exit code.
                let _ = io::copy(&mut input, &mut stdin);
            }
            readers.map(|reader| reader.join().unwrap_or_default())
        });
        let status = child.wait()?;
        match output.split_once(MARKER) {
            Some((_, output)) if status.success() => Ok(output.to_owned()),
            // Cloud images turn root away with a message that names the right user.
            None if status.code() != Some(CONNECTION_FAILED) && output.contains("login as the user") => {
                Err(anyhow!("{self}: the server says: {}", output.trim()))
            }
            started => Err(self.failure(status.code(), started.is_some(), &errors)),
        }
    }

    /// Explains the exit code and the standard error of a command. `has_started` says whether [`MARKER`] arrived.
    pub fn failure(&self, code: Option<i32>, has_started: bool, errors: &str) -> anyhow::Error {
        let lines: Vec<_> = errors.lines().map(|line| line.trim().trim_start_matches("error: ")).collect();
        let reason = lines[lines.len().saturating_sub(6)..].join(" ");
        match code {
            None | Some(CONNECTION_FAILED) => anyhow!("{self}: the SSH connection failed. {reason}"),
            _ if !has_started => {
                anyhow!("{self}: log in as root, or as a user whose sudo needs no password. {reason}")
            }
            Some(code) if reason.is_empty() => anyhow!("{self}: a command exited with code {code}"),
            Some(_) => anyhow!("{self}: {reason}"),
        }
    }
}

fn read(stream: Option<impl Read>) -> String {
    let mut bytes = Vec::new();
    if let Some(stream) = stream {
        // A pipe fails only together with its process, whose status is checked.
        let _ = stream.take(MAX_OUTPUT).read_to_end(&mut bytes);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns the line for the login shell, which need not be a POSIX shell and so only has to start one.
fn remote_line(script: &str, args: &[&str]) -> String {
    let as_root = r#"[ "$(id -u)" = 0 ] || set -- sudo -n "$@"; exec "$@""#;
    // The search path of sudo lacks /usr/local/bin on Red Hat systems.
    let script = format!("PATH=/usr/local/bin:$PATH:/usr/sbin:/sbin; echo {}; {script}", MARKER.trim_end());
    let words = ["sh", "-c", as_root, "sh", "sh", "-ec", &script, "sh"];
    for_any_shell(&words.iter().chain(args).map(|word| quote(word)).collect::<Vec<_>>().join(" "))
}

/// Wraps a line for `sh`. Even between single quotes, tcsh reads `!` and line breaks, and fish reads backslashes.
fn for_any_shell(line: &str) -> String {
    let escape =
        |c: char| if "!\n'\\".contains(c) { format!("\\0{:03o}", u32::from(c)) } else { c.to_string() };
    format!(r#"sh -c 'eval "$(printf %b "$1")"' sh '{}'"#, line.chars().map(escape).collect::<String>())
}

#[cfg(test)]
mod tests;
