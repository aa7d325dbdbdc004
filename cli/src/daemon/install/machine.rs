//! `clusterctl init` and `clusterctl join`: set up this machine as a master and an agent, by choosing the options of
//! `clusterctl install` and waiting until the services are part of the cluster.
//!
//! Everything that can be checked is checked before the first file is written, so a command with a mistake can be repeated.

use std::ffi::OsString;
use std::fs;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use api::{MasterList, MasterRole, NewJoinToken};
use clap::{CommandFactory, FromArgMatches};
use client::{MasterAddress, Method, RestRequest, blocking};
use commands::args::machine::{JoinTarget, SshInstallArgs};
use commands::args::{INSTALLED_SOCKET, InitArgs, JoinArgs, MachineMasterArgs, RPC_PORT};
use commands::output::terminal;
use consensus::store::DiskStore;
use identity::request::{self, CertificateReply, CertificateRequest};
use identity::tls::is_unknown_master;
use identity::{Credentials, JoinToken, NodeKey, NodeRole, TrustedMasters};
use serde::de::DeserializeOwned;
use system::files;

use super::{
    AGENT, AGENT_DATA, Installation, MASTER, MASTER_DATA, START_TIMEOUT, Service, ensure_root, host_dns,
    poll, systemctl, with_defaults,
};
use crate::args::{AnyVerb, Cli, ServerVerb};

/// How long a service may take to become part of the cluster. A new master first copies the whole state.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const ROOT: &str = "/";
const HTTP_PORT: u16 = 8080;
const ONLY_OVER_SSH: &str = "--binary, --install-docker and --no-ingress are for ssh:// machines";

/// Starts a new cluster on this machine.
pub fn init(args: &InitArgs) -> anyhow::Result<ExitCode> {
    let InitArgs { ip, ingress, master: options, restore, at, .. } = args;
    ensure!(args.ssh == SshInstallArgs::default(), ONLY_OVER_SSH);
    let ip = ip.as_ref().context("--ip is missing")?;
    check_address(*ip)?;
    let first = master(*ip, options, restore.is_none().then(|| "--bootstrap".to_owned()).as_slice())?;
    // With `bootstrap` left in its settings, a master that lost its disk would start a second, empty cluster.
    let settled = master(*ip, options, &[])?;
    check_machine(&[MASTER, AGENT], args.host_dns)?;
    check_ports(*ip, options)?;
    if let Some(target) = restore {
        let name = options.name.clone().unwrap_or_else(|| ip.to_string());
        let mode = crate::daemon::lost_cluster::mode(args.rehearse, args.state_only);
        let (head, cluster) =
            crate::daemon::lost_cluster::restore(target, *at, mode, Path::new(MASTER_DATA), &name, 0)?;
        terminal::announce(&format!(
            "Restored the cluster as of {}, with {} apps. {}",
            head.at,
            cluster.apps,
            crate::daemon::lost_cluster::next(mode)
        ));
    }

    let file = MASTER.settings_file(Path::new(ROOT));
    let token = start(&first).and_then(|()| wait_for(&MASTER, "start", create_token));
    let token = token.inspect_err(|_| {
        // No other machine depends on this master yet, and the error of the start is the one to report.
        let _ = systemctl(&["disable", "--now", &MASTER.name()]);
        let _ = fs::remove_file(&file);
    })?;
    files::write_atomic(&file, settled.settings.as_bytes(), true)
        .with_context(|| format!("cannot remove `bootstrap` from {}", file.display()))?;

    let rpc = SocketAddr::new(*ip, options.rpc_port);
    start(&agent(*ip, rpc, &token, *ingress)?)?;
    finish_agent(args.host_dns)?;
    let http_port = options.http_port.unwrap_or(HTTP_PORT);
    let http = SocketAddr::new(*ip, http_port);
    let MachineMasterArgs { rpc_port, dns_port, .. } = options;
    let transfer_port = agent::options::TRANSFER_PORT;
    // The restored routes need their load balancers back.
    let flags = if *ingress && restore.is_some() { " --ingress" } else { "" };
    let flags = format!("{flags}{}", if args.host_dns { " --host-dns" } else { "" });
    let contact = if rpc.port() == RPC_PORT { ip.to_string() } else { rpc.to_string() };
    terminal::announce(&format!(
        "\nThe cluster is running, with a master and an agent on {ip}. Here, root can use it without logging in.\n\n\
         To tolerate the loss of a machine, run this as root on two more, within an hour:\n\n  \
         clusterctl join {contact} --token {token}{flags}\n\n\
         Keep the token secret: it gives full control of the cluster.\n\
         Between the machines, open the TCP ports {http_port}, {rpc_port} and {transfer_port}, and {dns_port} for DNS.\n\
         `clusterctl env` prints the address, the CA and a token for curl.\n\
         The web UI is at https://{http}/ui, and takes a token from `clusterctl tokens create admin --name NAME`."
    ));
    if !args.host_dns && host_dns::check().is_ok() {
        terminal::announce(
            "`clusterctl install host-dns` lets this machine resolve names such as leader.mesos.",
        );
    }
    if restore.is_none() {
        terminal::announce(&format!(
            "`clusterctl backups enable TARGET` saves all data and keys. To save only the keys: `clusterctl ca export-key FILE \
             --data-dir {MASTER_DATA}`"
        ));
    }
    Ok(ExitCode::SUCCESS)
}

/// Adds this machine to a cluster.
pub fn join(args: &JoinArgs) -> anyhow::Result<ExitCode> {
    ensure!(args.ssh == SshInstallArgs::default(), ONLY_OVER_SSH);
    let [JoinTarget::Master(address)] = &args.targets[..] else { bail!("name only one master") };
    let missing = "--token is missing: `clusterctl tokens create master --reusable` prints one\n";
    let token = args
        .token
        .as_ref()
        .ok_or_else(|| clap::Error::raw(clap::error::ErrorKind::MissingRequiredArgument, missing))?;
    let ip = args.ip.or_else(|| dns::address_towards(address.ip()));
    let ip = ip.with_context(|| format!("this machine has no route to {}", address.ip()))?;
    check_address(ip)?;
    check_token(*address, token)?;
    let agent = agent(ip, *address, token, args.ingress)?;
    if args.agent_only || token.role == NodeRole::Agent {
        check_machine(&[AGENT], args.host_dns)?;
        start(&agent)?;
        finish_agent(args.host_dns)?;
        terminal::announce(&format!("\n{ip} has joined the cluster as an agent."));
        return Ok(ExitCode::SUCCESS);
    }
    let master = master(ip, &args.master, &[format!("--join={address}"), format!("--token={token}")])?;
    check_machine(&[MASTER, AGENT], args.host_dns)?;
    check_ports(ip, &args.master)?;

    // Neither is undone after a failure: the master may already have a vote that the cluster needs.
    start(&master)?;
    start(&agent)?;
    let rpc = SocketAddr::new(ip, args.master.rpc_port);
    let voters =
        wait_for(&MASTER, "join the cluster", || voters_with(&ask_master(Method::GET, "/v2/masters")?, rpc))?;
    finish_agent(args.host_dns)?;
    terminal::announce(&format!(
        "\n{ip} has joined the cluster as a master and an agent. The cluster has {voters} masters{}.",
        if voters == 2 { ", and needs a third to tolerate the loss of one" } else { "" }
    ));
    Ok(ExitCode::SUCCESS)
}

/// `start` has the options with which the master finds its cluster.
fn master(ip: IpAddr, args: &MachineMasterArgs, start: &[String]) -> anyhow::Result<Installation> {
    let at = |port| SocketAddr::new(ip, port);
    // Unlike its host name, the address of a cloned machine is unique. A master with the name of another one replaces it.
    let name = args.name.clone().unwrap_or_else(|| ip.to_string());
    let options = [
        format!("--name={name}"),
        format!("--http={}", at(args.http_port.unwrap_or(HTTP_PORT))),
        format!("--rpc={}", at(args.rpc_port)),
        format!("--dns={}", at(args.dns_port)),
        "--tls=require".to_owned(),
    ];
    installation(&MASTER, &[&options[..], start].concat())
}

fn agent(ip: IpAddr, master: SocketAddr, token: &JoinToken, ingress: bool) -> anyhow::Result<Installation> {
    let mut options = vec![format!("--masters={master}"), format!("--ip={ip}"), format!("--token={token}")];
    options.extend(ingress.then(|| "--ingress".to_owned()));
    installation(&AGENT, &options)
}

/// Returns what `clusterctl install` would install with these options.
fn installation(service: &Service, options: &[String]) -> anyhow::Result<Installation> {
    let words = ["clusterctl", "install", service.verb].into_iter().chain(options.iter().map(String::as_str));
    let matches = Cli::command().try_get_matches_from(with_defaults(words.map(OsString::from).collect()))?;
    match Cli::from_arg_matches(&matches)?.verb {
        AnyVerb::Server(ServerVerb::Install { service }) => Installation::new(service, &matches),
        _ => bail!("the options of the service are missing"),
    }
}

fn check_address(ip: IpAddr) -> anyhow::Result<()> {
    ensure!(
        dns::has_address(ip),
        "{ip} is not an address of this machine: pass one from `ip address` as --ip"
    );
    Ok(())
}

/// Asks the cluster whether it accepts the token. The certificate is for a key that is thrown away, and registers no agent.
fn check_token(master: SocketAddr, token: &JoinToken) -> anyhow::Result<()> {
    let trusted = TrustedMasters { authority: Some(token.authority), ..TrustedMasters::default() };
    let config = Credentials::self_signed(&NodeKey::generate())?.client_config(trusted)?;
    let joining = CertificateRequest::JoinAgent { token: token.to_string() };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    match runtime.block_on(request::ask(master, &config, &joining)) {
        Ok(CertificateReply::Certificate(_)) => Ok(()),
        Ok(CertificateReply::Refused(reason)) => bail!(
            "the cluster rejected the token. {reason}. To add a master and an agent, use a token from \
             `clusterctl tokens create master --reusable`"
        ),
        Ok(CertificateReply::TryAgain(reason)) => bail!("the cluster is not ready, so try again: {reason}"),
        Ok(_) => bail!("{master} sent an unexpected response"),
        Err(error) if is_unknown_master(&error) => {
            bail!("the token is not for the cluster at {master}, or was created before its CA was rotated")
        }
        Err(error) => Err(anyhow!(error).context(format!("cannot reach a master at {master}"))),
    }
}

/// Checks that these services can be installed, and that no data of another cluster would be taken over.
fn check_machine(services: &[Service], with_host_dns: bool) -> anyhow::Result<()> {
    ensure_root()?;
    systemctl(&["daemon-reload"]).context(
        "this machine does not run systemd; /docs/cluster#other-layouts shows how to start a master and an agent without it",
    )?;
    if with_host_dns {
        host_dns::check()?;
    }
    for service in services {
        let (name, file) = (service.name(), service.settings_file(Path::new(ROOT)));
        ensure!(
            !file.exists(),
            "{name} is already installed, so this machine belongs to a cluster. For a new join token, run `clusterctl tokens \
             create master --reusable` on a master. To change its settings, edit {} and run `systemctl restart {name}`. To \
             start over, or to join another cluster, see /docs/cluster#reinstall-a-machine",
            file.display()
        );
        let (dir, has_data) = match service.verb == MASTER.verb {
            true => (MASTER_DATA, DiskStore::exists(Path::new(MASTER_DATA))),
            false => (AGENT_DATA, has_agent_joined()),
        };
        // The master's directory is a link, and systemd would restore it.
        let dir = fs::canonicalize(dir).unwrap_or_else(|_| dir.into());
        ensure!(
            !has_data,
            "{} has the data of an earlier {}: move it away first",
            dir.display(),
            service.verb
        );
    }
    Ok(())
}

fn check_ports(ip: IpAddr, args: &MachineMasterArgs) -> anyhow::Result<()> {
    let taken = |option: &str, port: u16| {
        format!("cannot listen on {} (choose another port with {option})", SocketAddr::new(ip, port))
    };
    // All stay open to the end, so that one port given twice is found too.
    let _listeners = [
        ("--http-port", args.http_port.unwrap_or(HTTP_PORT)),
        ("--rpc-port", args.rpc_port),
        ("--dns-port", args.dns_port),
    ]
    .into_iter()
    .map(|(option, port)| TcpListener::bind((ip, port)).with_context(|| taken(option, port)))
    .collect::<anyhow::Result<Vec<_>>>()?;
    UdpSocket::bind((ip, args.dns_port)).map(drop).with_context(|| taken("--dns-port", args.dns_port))
}

fn start(installation: &Installation) -> anyhow::Result<()> {
    installation.write()?;
    installation.service.enable()
}

fn wait_for<T>(service: &Service, goal: &str, attempt: impl FnMut() -> Option<T>) -> anyhow::Result<T> {
    let (name, seconds) = (service.name(), READY_TIMEOUT.as_secs());
    terminal::announce(&format!("waiting for the {} to {goal}", service.verb));
    poll(READY_TIMEOUT, attempt).with_context(|| {
        format!("{name} did not {goal} within {seconds} s; `journalctl -u {name} -n 20` shows why")
    })
}

/// Waits until the agent has registered, which tells it the cluster's domain.
fn finish_agent(with_host_dns: bool) -> anyhow::Result<()> {
    wait_for(&AGENT, "register", || has_agent_joined().then_some(()))?;
    if with_host_dns { host_dns::install() } else { Ok(()) }
}

/// Reads the agent's directory, because a machine without a master has no access to the REST API.
fn has_agent_joined() -> bool {
    !agent::storage::data_dir::learned_masters(Path::new(AGENT_DATA)).is_empty()
}

/// Returns the response of this machine's master, or `None` while the master is not ready.
fn ask_master<T: DeserializeOwned>(method: Method, path: &str) -> Option<T> {
    let request = RestRequest { method, ..RestRequest::get(path, "application/json") };
    let response =
        blocking::send(&MasterAddress::socket(Path::new(INSTALLED_SOCKET)), &request, START_TIMEOUT);
    client::from_json(response.ok().filter(|response| response.status().is_success())?.body()).ok()
}

fn create_token() -> Option<JoinToken> {
    ask_master::<NewJoinToken>(Method::POST, "/v1/join-tokens?role=master&reusable=true")?.token.parse().ok()
}

/// Returns the number of voters, once the master at `rpc` is one of them.
fn voters_with(list: &MasterList, rpc: SocketAddr) -> Option<usize> {
    let voters = || list.masters.iter().filter(|master| master.role() == MasterRole::Voter);
    voters().any(|master| master.rpc == Some(rpc.to_string())).then(|| voters().count())
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use commands::args::Verb;

    use super::*;

    fn init_args(options: &str) -> InitArgs {
        let line = format!("clusterctl init {options}");
        let AnyVerb::Client(Verb::Init(args)) = Cli::parse_from(line.split(' ')).verb else {
            panic!("{line}")
        };
        args
    }

    #[test]
    fn one_address_is_enough_for_the_settings_of_both_services() {
        let InitArgs { ip, master: options, .. } = init_args("--ip 10.0.0.1");
        let ip = ip.unwrap();
        let expected = "name = 10.0.0.1\ndata-dir = /var/lib/gantry\nhttp = 10.0.0.1:8080\nrpc = 10.0.0.1:5050\n\
                        dns = 10.0.0.1:53\ntls = require\nsocket = /run/gantry/rest.sock\n";
        assert_eq!(master(ip, &options, &[]).unwrap().settings, expected);

        let token = JoinToken::generate(NodeRole::Master, base::ids::KeyId([1; 16]));
        let expected =
            format!("masters = 10.0.0.2:5050\ndata-dir = {AGENT_DATA}\nip = 10.0.0.1\ntoken = {token}\n");
        assert_eq!(agent(ip, "10.0.0.2:5050".parse().unwrap(), &token, false).unwrap().settings, expected);
        let with_ingress = agent(ip, "10.0.0.2:5050".parse().unwrap(), &token, true).unwrap();
        assert!(with_ingress.settings.contains("\ningress = true\n"));

        let InitArgs { ip, master: options, .. } = init_args("--ip fd00::1 --name m1 --http-port 80");
        let settings = master(ip.unwrap(), &options, &["--bootstrap".to_owned()]).unwrap().settings;
        for line in ["name = m1", "http = [fd00::1]:80", "bootstrap = true"] {
            assert!(settings.lines().any(|written| written == line), "{line}: {settings}");
        }
    }

    #[test]
    fn a_port_in_use_is_reported_with_its_option() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let args = init_args(&format!("--ip 127.0.0.1 --http-port {port}"));
        let error = check_ports(args.ip.unwrap(), &args.master).unwrap_err().to_string();
        assert!(error.contains(&format!("127.0.0.1:{port}")) && error.contains("--http-port"), "{error}");
    }

    #[test]
    fn an_address_to_listen_on_everywhere_is_not_the_address_of_a_machine() {
        assert!(check_address("0.0.0.0".parse().unwrap()).unwrap_err().to_string().contains("--ip"));
        check_address("127.0.0.1".parse().unwrap()).unwrap();
    }
}
