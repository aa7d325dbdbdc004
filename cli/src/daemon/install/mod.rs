//! `clusterctl install`: writes the settings and the service of a master or an agent, and starts the service.
//!
//! The options are those of `clusterctl master` and `clusterctl agent`; they become the settings file. The package of
//! Gantry contains the same services, and then only the settings are written.

mod host_dns;
pub mod machine;

use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::{ArgMatches, CommandFactory};
use client::{MasterAddress, RequestError, RestRequest, blocking};
use commands::args::INSTALLED_SOCKET;
use commands::output::terminal;
use rustix::process::geteuid;
use system::files;

use crate::args::{Cli, InstallArgs, InstallVerb, MasterArgs};
use crate::command_line::settings;
use crate::daemon;

/// A service of systemd.
struct Service {
    /// The verb that it runs, and the name of its settings file.
    verb: &'static str,
    unit: &'static str,
    /// Options that are added unless they are given.
    defaults: &'static [(&'static str, &'static str)],
}

impl Service {
    fn name(&self) -> String {
        format!("gantry-{}", self.verb)
    }

    fn settings_file(&self, root: &Path) -> PathBuf {
        root.join(SETTINGS).join(format!("{}.conf", self.verb))
    }

    /// Starts the service, now and at every boot.
    fn enable(&self) -> anyhow::Result<()> {
        let name = self.name();
        systemctl(&["daemon-reload"])
            .and_then(|()| systemctl(&["enable", "--now", &name]))
            .with_context(|| format!("{name} was not started; `journalctl -u {name}` may show why"))
    }
}

const MASTER: Service = Service {
    verb: "master",
    unit: include_str!("gantry-master.service"),
    defaults: &[("--data-dir", MASTER_DATA), ("--socket", INSTALLED_SOCKET)],
};
const AGENT: Service = Service {
    verb: "agent",
    unit: include_str!("gantry-agent.service"),
    defaults: &[("--data-dir", AGENT_DATA)],
};

/// The only directory to which the service of a master can write.
const MASTER_DATA: &str = "/var/lib/gantry";
const AGENT_DATA: &str = "/var/lib/gantry-agent";
/// Longest time to wait until an installed master knows a leader, and the time between two questions.
const START_TIMEOUT: Duration = Duration::from_secs(10);
const START_PAUSE: Duration = Duration::from_millis(100);
/// What stands for the path of this program in a unit.
const PROGRAM: &str = "@PROGRAM@";
/// The directories in which services find programs. From any other directory this program is copied to the last one.
const PROGRAM_DIRS: [&str; 2] = ["/usr/bin", "/usr/local/bin"];
/// Where packages put units, and where `install` does.
const PACKAGED_UNITS: &str = "usr/lib/systemd/system";
const OWN_UNITS: &str = "etc/systemd/system";
const SETTINGS: &str = "etc/gantry";
/// Options of `install` itself.
const OWN_OPTIONS: [&str; 3] = ["root", "no-start", "settings"];

/// Adds the options that an installed service has by default to the command line of `install`.
pub fn with_defaults(mut args: Vec<OsString>) -> Vec<OsString> {
    let place = settings::verb_place(&args, &Cli::command()).filter(|place| args[*place] == "install");
    let verb = place.and_then(|place| args.get(place + 1));
    let service = [MASTER, AGENT].into_iter().find(|service| verb.is_some_and(|verb| verb == service.verb));
    let Some(service) = service else { return args };
    for (name, value) in service.defaults {
        let is_given = |arg: &OsString| arg.to_str().is_some_and(|arg| arg.split('=').next() == Some(*name));
        if !args.iter().any(is_given) {
            args.push(format!("{name}={value}").into());
        }
    }
    args
}

/// A service with checked options, before anything is written.
struct Installation {
    service: Service,
    /// The text of its settings file.
    settings: String,
    install: InstallArgs,
    /// The socket of the master, if the service is one.
    socket: Option<PathBuf>,
}

impl Installation {
    /// Rejects options with which the service would exit at each start. `matches` has the options of the whole command line.
    fn new(verb: InstallVerb, matches: &ArgMatches) -> anyhow::Result<Self> {
        let (service, install, socket) = match verb {
            InstallVerb::Master { options, install } => {
                daemon::master::check(&options)?;
                check_master(&options)?;
                (MASTER, install, options.socket)
            }
            InstallVerb::Agent { options, install } => {
                daemon::agent::check(options)?;
                (AGENT, install, None)
            }
            InstallVerb::HostDns => bail!("host-dns has no settings"),
        };
        let cli = Cli::command();
        let command =
            cli.find_subcommand("install").and_then(|install| install.find_subcommand(service.verb));
        let matches = matches.subcommand().and_then(|(_, install)| install.subcommand());
        let (command, (_, matches)) =
            command.zip(matches).context("the options of the service are missing")?;
        Ok(Self { service, settings: settings::render(command, matches, &OWN_OPTIONS), install, socket })
    }

    fn write(&self) -> anyhow::Result<()> {
        let root = self.install.root.as_deref().unwrap_or(Path::new("/"));
        write_files(&self.service, root, &self.settings)
            .with_context(|| format!("cannot install below {}", root.display()))
    }
}

/// Installs a service. `matches` has the options of the whole command line.
pub fn run(verb: InstallVerb, matches: &ArgMatches) -> anyhow::Result<ExitCode> {
    if matches!(verb, InstallVerb::HostDns) {
        return host_dns::install().map(|()| ExitCode::SUCCESS);
    }
    let installation = Installation::new(verb, matches)?;
    if installation.install.root.is_none() {
        ensure_root()?;
    }
    installation.write()?;
    start(&installation)?;
    Ok(ExitCode::SUCCESS)
}

fn ensure_root() -> anyhow::Result<()> {
    ensure!(geteuid().is_root(), "only root can install services: run the command again with sudo");
    Ok(())
}

fn systemctl(args: &[&str]) -> anyhow::Result<()> {
    let status = Command::new("systemctl").args(args).status().context("cannot run systemctl")?;
    ensure!(status.success(), "systemctl {} failed", args.join(" "));
    Ok(())
}

/// Checks the options that only an installed master depends on: other machines have to reach it, and its service can write to one
/// directory.
fn check_master(options: &MasterArgs) -> anyhow::Result<()> {
    ensure!(
        options.advertise.is_some() || !options.http.ip().is_unspecified(),
        "other machines cannot connect to {}: add --advertise IP with the address at which they reach this one",
        options.http
    );
    ensure!(
        options.data_dir.starts_with(MASTER_DATA),
        "the service of a master writes only to {MASTER_DATA}: leave out --data-dir, and have /var/lib on the disk that the \
         master is to use"
    );
    Ok(())
}

/// Returns the command that starts the master which is installed below `root`, if `dir` is its data directory.
pub fn start_command(root: &Path, dir: &Path) -> Option<String> {
    let text = commands::host::text_file::read(MASTER.settings_file(root)).ok()?;
    let is_own = Path::new(&settings::data_dir_in(&text)?) == dir;
    // It may be disabled, so that no old master starts.
    is_own.then(|| "systemctl enable --now gantry-master".to_owned())
}

fn write_files(service: &Service, root: &Path, text: &str) -> anyhow::Result<()> {
    let file = service.settings_file(root);
    if file.exists() {
        let (file, name) = (file.display(), service.name());
        bail!("{file} exists: change it, and then `systemctl enable {name}` and `systemctl restart {name}`");
    }
    fs::create_dir_all(root.join(SETTINGS))?;
    let name = format!("{}.service", service.name());
    if !root.join(PACKAGED_UNITS).join(&name).exists() {
        let program = install_program(root)?;
        let unit = root.join(OWN_UNITS).join(name);
        write_public(&unit, service.unit.replace(PROGRAM, &program.to_string_lossy()).as_bytes(), 0o644)?;
        terminal::announce(&format!("{}: the service", unit.display()));
    }
    // Only root can read it, since it may contain a token. Written last: with it, the installation is complete.
    files::write_atomic(&file, text.as_bytes(), true)?;
    terminal::announce(&format!("{}: its settings", file.display()));
    Ok(())
}

/// Returns the path at which the service finds this program, and copies it there if necessary.
fn install_program(root: &Path) -> anyhow::Result<PathBuf> {
    let own = std::env::current_exe().context("the path of this program is not known")?;
    if root == Path::new("/") && PROGRAM_DIRS.iter().any(|dir| own.parent() == Some(Path::new(dir))) {
        return Ok(own);
    }
    let installed = Path::new(PROGRAM_DIRS[1]).join("clusterctl");
    let place = root.join(installed.strip_prefix("/").unwrap_or(&installed));
    write_public(&place, &fs::read(&own)?, 0o755)?;
    terminal::announce(&format!("{}: this program", place.display()));
    Ok(installed)
}

/// Replaces a file that all users can read.
fn write_public(path: &Path, content: &[u8], mode: u32) -> anyhow::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    files::write_atomic(path, content, true)?;
    Ok(fs::set_permissions(path, Permissions::from_mode(mode))?)
}

fn start(installation: &Installation) -> anyhow::Result<()> {
    let Installation { service, install, socket, .. } = installation;
    let name = service.name();
    if install.no_start || install.root.is_some() {
        terminal::announce(&format!("`systemctl enable --now {name}` starts it"));
        return Ok(());
    }
    service.enable()?;
    // The next command may need a leader. systemd cannot tell, since it keeps restarting a master that exits.
    let finds_leader =
        |socket: &Path| poll(START_TIMEOUT, || has_leader(socket).unwrap_or(false).then_some(())).is_some();
    terminal::announce(&match socket.as_deref().is_none_or(finds_leader) {
        true => format!("{name} is running; `journalctl -u {name}` shows its log"),
        false => format!("{name} was started, but has no leader yet; `journalctl -u {name} -n 20` shows why"),
    });
    Ok(())
}

/// Repeats an attempt until it has a result, or the time is up.
fn poll<T>(timeout: Duration, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + timeout;
    loop {
        let result = attempt();
        if result.is_some() || Instant::now() >= deadline {
            return result;
        }
        std::thread::sleep(START_PAUSE);
    }
}

/// Returns whether the master at this socket knows a leader. Fails if no master answers there.
fn has_leader(socket: &Path) -> Result<bool, RequestError> {
    let request = RestRequest::get("/v2/leader", "*/*");
    Ok(blocking::send(&MasterAddress::socket(socket), &request, START_TIMEOUT)?.status().is_success())
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::unix::net::UnixListener;

    use clap::FromArgMatches;

    use super::*;
    use crate::args::{AnyVerb, ServerVerb};

    fn install(root: &Path, line: &str) -> anyhow::Result<ExitCode> {
        let line = format!("clusterctl install {line} --root {}", root.display());
        let args = with_defaults(line.split(' ').map(OsString::from).collect());
        let matches = Cli::command().get_matches_from(args);
        let AnyVerb::Server(ServerVerb::Install { service }) = Cli::from_arg_matches(&matches).unwrap().verb
        else {
            panic!("{line}")
        };
        run(service, &matches)
    }

    #[test]
    fn the_settings_of_a_service_are_the_options_of_its_installation() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        install(root, "master --name m1 --bootstrap --http 10.0.0.1:8080").unwrap();
        let file = root.join("etc/gantry/master.conf");
        let settings = fs::read_to_string(&file).unwrap();
        let expected = "name = m1\ndata-dir = /var/lib/gantry\nhttp = 10.0.0.1:8080\nbootstrap = true\n\
                        socket = /run/gantry/rest.sock\n";
        assert_eq!(settings, expected);
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        let start = |dir: &str| start_command(root, Path::new(dir));
        assert_eq!(start("/var/lib/gantry").as_deref(), Some("systemctl enable --now gantry-master"));
        assert_eq!(start("/var/lib/gantry/new"), None, "it runs as another process");
        let unit = fs::read_to_string(root.join("etc/systemd/system/gantry-master.service")).unwrap();
        assert!(unit.contains("ExecStart=/usr/local/bin/clusterctl master --settings -\n"), "{unit}");
        assert!(unit.contains("\nLimitCORE=0\n"), "a dump would have the keys of the cluster: {unit}");
        assert!(root.join("usr/local/bin/clusterctl").exists());
        let again = install(root, "master --name m2").unwrap_err();
        assert!(format!("{again:#}").contains("exists"), "{again:#}");

        install(root, "agent --masters 10.0.0.1:5050 --ip 10.0.0.4 --data-dir /data").unwrap();
        let settings = fs::read_to_string(root.join("etc/gantry/agent.conf")).unwrap();
        assert_eq!(settings, "masters = 10.0.0.1:5050\ndata-dir = /data\nip = 10.0.0.4\n");
        let unit = fs::read_to_string(root.join("etc/systemd/system/gantry-agent.service")).unwrap();
        for limit in ["pid_max", "threads-max"] {
            assert!(unit.contains(&format!("echo 4194304 > /proc/sys/kernel/{limit}")), "{limit}: {unit}");
        }
    }

    #[test]
    fn options_with_which_the_service_would_not_start_change_nothing() {
        let dir = tempfile::tempdir().unwrap();
        for (line, hint) in [
            ("master --name m1 --bootstrap --http 0.0.0.0:8080", "--advertise"),
            ("master --name m1 --bootstrap --data-dir /srv/gantry", "leave out --data-dir"),
            ("master --name m1 --bootstrap --enable-features gpu", "gpu_resources"),
            ("agent --masters 10.0.0.1:5050 --ip 10.0.0.4 --attributes rack=r1", "--attributes"),
        ] {
            let refused = format!("{:#}", install(dir.path(), line).unwrap_err());
            assert!(refused.contains(hint), "{line}: {refused}");
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_master_is_asked_whether_it_knows_a_leader() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("rest.sock");
        assert!(has_leader(&socket).is_err());
        let listener = UnixListener::bind(&socket).unwrap();
        std::thread::spawn(move || {
            for (status, stream) in ["404 Not Found", "200 OK"].into_iter().zip(listener.incoming()) {
                let mut stream = stream.unwrap();
                let _ = stream.read(&mut [0; 4096]);
                stream.write_all(format!("HTTP/1.1 {status}\r\n\r\n").as_bytes()).unwrap();
            }
        });
        assert_eq!([0, 1].map(|_| has_leader(&socket).unwrap()), [false, true]);
    }

    #[test]
    fn a_packaged_service_gets_only_its_settings() {
        let dir = tempfile::tempdir().unwrap();
        let unit = dir.path().join("usr/lib/systemd/system/gantry-agent.service");
        fs::create_dir_all(unit.parent().unwrap()).unwrap();
        fs::write(&unit, "").unwrap();
        install(dir.path(), "agent --masters 10.0.0.1:5050 --ip 10.0.0.4").unwrap();
        assert!(!dir.path().join("etc/systemd").exists() && !dir.path().join("usr/local").exists());
    }
}
