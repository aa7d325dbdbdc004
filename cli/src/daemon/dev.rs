//! `clusterctl dev`: runs masters and agents in one process. Without a data directory it ends all tasks
//! when it ends, and removes its files unless they have left data.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use agent::options::{AgentOptions, CapacityOptions, IngressChoice, NetworkChoice, parse_ports};
use anyhow::{Context, ensure};
use commands::host::ended_by_signal::StopSignals;
use commands::output::terminal;
use dns::ForwardSettings;
use futures_util::future::{join_all, select_all};
use identity::{JoinToken, NodeRole, TlsMode};
use master::context::options::MasterOptions;
use planner::control::ControlSettings;
use scheduler::master::{Master, MasterSetup, MasterStart};
use state::{Agent, Presence, RoutingScope};
use system::shell::quote;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{error, warn};

use super::agent::{resolver, runtime};
use super::data_dir::{self, DevDataDir};
use super::master::{features, forward_settings, mesos_dns_options, zone_settings};
use super::{banner, check_exposure, docs_file, ingress_flags, start_error, tls};
use crate::allocator;
use crate::args::DevArgs;

/// Log filter unless `GANTRY_LOG` is set. The events of a working cluster would bury the banner and any warning.
pub const LOG_FILTER: &str = "warn";

/// Time after which an agent is declared lost. Agents in the same process reconnect at once or never.
const AGENT_TIMEOUT_MILLIS: u64 = 15_000;

/// Maximum time to wait for the agents before the cluster is announced as up.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a whole cluster until a stop signal arrives, or removes one.
pub async fn run(mut args: DevArgs) -> anyhow::Result<ExitCode> {
    if args.remove {
        let dir = match &args.data_dir {
            Some(dir) => dir.clone(),
            None => data_dir::left_dir(&data_dir::temporary_parent().await, args.http.port())
                .context("no stopped cluster with this --http port has left data: nothing was removed")?,
        };
        data_dir::remove(&dir).await?;
        terminal::announce(&format!("{} is removed, and all tasks of the cluster are ended", dir.display()));
        return Ok(ExitCode::SUCCESS);
    }
    let mode = if args.tls { TlsMode::Require } else { TlsMode::Off };
    check_exposure([("--http", args.http)], mode, args.insecure)?;
    let fixed = args.fixed_ports.as_deref().map(parse_ports).transpose().context("--fixed-ports")?;
    let ranges = parse_ports(&args.ports).context("--ports")?;
    let mut ports = agent_ports(&ranges, fixed.as_deref(), args.agents)?;
    ingress_flags::of_dev(&args)?;
    let mut stop = StopSignals::listen()?;
    let temporary_parent = data_dir::temporary_parent().await;
    let data_dir = DevDataDir::open(args.data_dir.as_deref(), &temporary_parent, args.http.port())?;
    warn_about_abandoned(&temporary_parent, &data_dir);
    if data_dir.temporary && data_dir.master_count() > 0 {
        terminal::announce(&format!(
            "continuing with the apps and the data of the last cluster. To start afresh, stop this one and run `{}`",
            removal_command(&data_dir.path)
        ));
        // Each of its agents may have data.
        let earlier_agents =
            (0..u8::MAX).take_while(|number| data_dir.agent_dir(*number).is_dir()).count() as u8;
        args.agents = args.agents.max(earlier_agents);
        ports = agent_ports(&ranges, fixed.as_deref(), args.agents)?;
    }
    let ended = run_cluster(&args, ports, &data_dir, &mut stop).await;
    if data_dir.temporary {
        end_temporary(&data_dir).await;
    }
    ended.and_then(|()| stop.daemon_result())
}

/// Runs masters and agents until a stop signal arrives or one of them fails. Tasks are left running.
async fn run_cluster(
    args: &DevArgs,
    ports: Vec<AgentPorts>,
    data_dir: &DevDataDir,
    stop: &mut StopSignals,
) -> anyhow::Result<()> {
    let masters = tokio::select! {
        started = start_masters(args, data_dir) => started?,
        // A restarted master may wait for a majority, so a stop signal must end the start, too.
        _ = stop.received() => return Ok(()),
    };
    let shutdown = CancellationToken::new();
    let mut agents = JoinSet::new();
    let token = if args.tls {
        tokio::select! {
            token = tls::first_token(masters[0].cluster(), NodeRole::Agent) => Some(token?),
            _ = stop.received() => return Ok(()),
        }
    } else {
        None
    };
    let has_network = agent::network::is_available();
    for (number, ports) in (0..).zip(ports) {
        let join_token = token.clone();
        let network = Some(match (has_network, number) {
            (true, 0) => NetworkChoice::Auto,
            (true, _) => NetworkChoice::Shared,
            (false, _) => NetworkChoice::PerGroup,
        });
        let options =
            AgentOptions { join_token, network, ..agent_options(args, ports, data_dir, number, &masters)? };
        agents.spawn(agent::agent_loop::run(options, shutdown.clone()));
    }
    let failed = select_all(masters.iter().map(|master| Box::pin(master.failed())));
    let ended = tokio::select! {
        _ = stop.received() => Ok(()),
        (reason, ..) = failed => Err(anyhow::anyhow!("a master stopped: {reason}")),
        Some(ended) = agents.join_next() => Err(agent_ended(ended)),
        never = announce_when_up(args, data_dir, &masters) => match never {},
    };
    shutdown.cancel();
    while agents.join_next().await.is_some() {}
    // All masters stop at the same time, so that none is elected while the others stop.
    join_all(masters.into_iter().map(Master::stop)).await;
    ended
}

/// Starts all masters. The first one starts the cluster, and the others join it. After a restart the masters
/// announce their new ports to each other.
async fn start_masters(args: &DevArgs, data_dir: &DevDataDir) -> anyhow::Result<Vec<Master>> {
    let existing = data_dir.master_count();
    ensure!(
        existing <= args.masters,
        "the cluster in {} has {existing} masters and needs a majority: start it with --masters {existing}",
        data_dir.path.display()
    );
    let mut masters: Vec<Master> = Vec::new();
    for number in 0..args.masters {
        let rpc = masters.iter().map(|master| master.cluster().options.rpc).collect();
        let start = if number == 0 { MasterStart::Bootstrap } else { MasterStart::Join(rpc) };
        let needs_token =
            args.tls && master::context::keys::stored_mode(&data_dir.master_dir(number))?.is_none();
        let token = match masters.first().filter(|_| needs_token) {
            Some(first) => Some(tls::first_token(first.cluster(), NodeRole::Master).await?),
            None => None,
        };
        let setup = master_setup(args, data_dir, number, start, token)?;
        masters.push(Master::start(setup).await.map_err(start_error)?);
    }
    Ok(masters)
}

/// Prints the banner when all agents have registered, or after [`JOIN_TIMEOUT`]. Never returns.
async fn announce_when_up(args: &DevArgs, data_dir: &DevDataDir, masters: &[Master]) -> Infallible {
    let deadline = Instant::now() + JOIN_TIMEOUT;
    let client = agent::ingress_supervisor::client(&data_dir.agent_dir(0));
    let (state, ingress) = loop {
        let (state, ingress) = (masters[0].cluster().state(), client.status().await.ok());
        let is_not_lost = |agent: &&Arc<Agent>| agent.presence == Presence::NotLost;
        let have_joined = state.agents.values().filter(is_not_lost).count() >= usize::from(args.agents);
        if have_joined && (ingress.is_some() || !has_ingress(args)) || Instant::now() > deadline {
            break (state, ingress.unwrap_or_default().listeners);
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    let runtimes = state.agents.values().next().map(|agent| agent.info.runtimes.clone()).unwrap_or_default();
    let at = |master: &Master| (master.cluster().options.http, master.cluster().options.dns);
    let socket = masters[0].cluster().options.socket.clone();
    let masters: Vec<_> = masters.iter().map(at).collect();
    let (socket, domain) = (socket.as_deref(), &args.names.dns_domain);
    let addresses = banner::DevAddresses { masters: &masters, socket, domain, ingress: &ingress };
    let mut text = banner::text(&addresses, args.agents, &runtimes, data_dir);
    if let Some(name) = commands::contexts::Saved::load().ok().and_then(|saved| saved.current) {
        text += &format!(
            "\nCommands go to the context {name}, not here, until you run `clusterctl contexts use local`."
        );
    }
    terminal::announce(&text);
    std::future::pending().await
}

fn has_ingress(args: &DevArgs) -> bool {
    ingress_flags::of_dev(args).is_ok_and(|choice| choice != IngressChoice::Off)
}

fn removal_command(dir: &Path) -> String {
    format!("clusterctl dev --data-dir {} --remove", quote(&dir.display().to_string()))
}

fn warn_about_abandoned(parent: &Path, own: &DevDataDir) {
    for dir in data_dir::abandoned_dirs(parent).iter().filter(|dir| **dir != own.path) {
        warn!(
            "a cluster was killed and may have left tasks: `{}` ends them, and deletes their data",
            removal_command(dir)
        );
    }
}

/// Ends the tasks, and removes the directory unless they have left data in it.
async fn end_temporary(data_dir: &DevDataDir) {
    let (dir, removal) = (data_dir.path.display(), removal_command(&data_dir.path));
    // A cluster that could not start has no agent and no tasks, and another one may run beside it.
    if data_dir.agent_dir(0).is_dir() {
        // Tasks get some seconds to end.
        terminal::announce("ending the tasks of this cluster");
    }
    match data_dir.end_tasks().await {
        Ok(true) => terminal::announce(&format!(
            "What they have written is kept in {dir}, and the next `clusterctl dev` continues with it. To delete it:\n  {removal}"
        )),
        Ok(false) => {
            if let Err(error) = data_dir::remove_any(&data_dir.path).await {
                error!("{error:#}; try again with `{removal}`");
            }
        }
        Err(error) => error!(
            "{error:#}; the next `clusterctl dev` continues with the cluster, and `{removal}` deletes it"
        ),
    }
}

fn agent_ended(
    ended: Result<Result<(), agent::agent_loop::AgentError>, tokio::task::JoinError>,
) -> anyhow::Error {
    match ended {
        Ok(Ok(())) => anyhow::anyhow!("an agent ended"),
        Ok(Err(error)) => anyhow::Error::new(error).context("an agent ended"),
        Err(panic) => anyhow::Error::new(panic).context("an agent panicked"),
    }
}

fn master_setup(
    args: &DevArgs,
    data_dir: &DevDataDir,
    number: u8,
    start: MasterStart,
    join_token: Option<JoinToken>,
) -> anyhow::Result<MasterSetup> {
    let first = number == 0;
    let at = |address: SocketAddr| if first { address } else { SocketAddr::new(address.ip(), 0) };
    Ok(MasterSetup {
        // Only this process connects to `rpc`, and it reads the chosen port from the master.
        options: MasterOptions {
            http: at(args.http),
            dns: at(args.dns),
            advertised_http: at(args.http).to_string(),
            allowed_hosts: args.rest.allowed_hosts.clone(),
            label: args.rest.label.clone(),
            features: features(&args.documents)?,
            zone: zone_settings(&args.names),
            dns_stale: args.names.dns_stale,
            forwarding: forwarding(args)?,
            mesos_dns: mesos_dns_options(&args.mesos_dns).filter(|_| first),
            control: ControlSettings {
                agent_timeout_millis: AGENT_TIMEOUT_MILLIS,
                tasks_per_agent: args.agent_limits.max_tasks_per_agent,
                ..ControlSettings::default()
            },
            tls: if args.tls { TlsMode::Require } else { TlsMode::Off },
            join_token,
            socket: args.tls.then(|| data_dir.master_dir(number).join(tls::SOCKET_FILE)),
            docs: docs_file,
            is_network_on_demand: true,
            is_personal: !args.tls,
            routing_scope: if has_ingress(args) {
                RoutingScope::WithLocalhost
            } else {
                RoutingScope::Declared
            },
            ..MasterOptions::on_free_ports(if first {
                "dev".to_owned()
            } else {
                format!("dev-{}", number + 1)
            })
        },
        data_dir: data_dir.master_dir(number),
        start,
        on_idle: allocator::on_idle,
    })
}

fn agent_options(
    args: &DevArgs,
    ports: AgentPorts,
    data_dir: &DevDataDir,
    number: u8,
    masters: &[Master],
) -> anyhow::Result<AgentOptions> {
    let ip = IpAddr::V4(Ipv4Addr::new(127, 0, 0, number + 1));
    let masters = masters.iter().map(|master| master.cluster().options.rpc).collect();
    Ok(AgentOptions {
        ports: Some(ports.own),
        fixed_ports: ports.fixed,
        // All agents run on this machine, and only one of them can give its GPUs to tasks.
        capacity: CapacityOptions { gpus: (number > 0).then_some(0), ..CapacityOptions::default() },
        runtime: runtime(args.runtime),
        ingress: if number == 0 { ingress_flags::of_dev(args)? } else { IngressChoice::Off },
        resolver: resolver(false, args.resolver_ip),
        publish_ips: args.publish.ips.clone(),
        forwarding: forwarding(args)?,
        search_domains: args.search.domains.clone(),
        gc_disk_headroom: args.sandboxes.gc_disk_headroom,
        log_retention: args.sandboxes.log_retention,
        log_archive_bytes: u64::from(args.sandboxes.log_archive_size) << 20,
        tls: Some(if args.tls { TlsMode::Require } else { TlsMode::Off }),
        ..AgentOptions::new(masters, data_dir.agent_dir(number), ip)
    })
}

fn forwarding(args: &DevArgs) -> anyhow::Result<ForwardSettings> {
    forward_settings(&args.forwarding, Some(&args.names.dns_domain))
}

/// Host ports of one agent, as inclusive ranges.
#[derive(Clone, Debug, PartialEq, Eq)]
struct AgentPorts {
    /// Ports that its tasks get.
    own: Vec<(u16, u16)>,
    /// Ports that its tasks get if their app asks for them by number.
    fixed: Vec<(u16, u16)>,
}

/// Divides these ports among the agents, which share one machine. The first agent also allows the `fixed` ports by number or,
/// without these, all other ports: a port of the machine can be used only once, so only one agent can provide it.
fn agent_ports(
    all: &[(u16, u16)],
    fixed: Option<&[(u16, u16)]>,
    agents: u8,
) -> anyhow::Result<Vec<AgentPorts>> {
    let count: usize = all.iter().map(|(first, last)| usize::from(last - first) + 1).sum();
    let size = count / usize::from(agents.max(1));
    ensure!(size > 0, "--ports: {count} ports are not enough for {agents} agents; give each at least one");
    let agents = usize::from(agents);
    let others = other_ports(&part_of(all, 0, agents * size));
    let others = match fixed {
        Some(fixed) => common_ports(&others, fixed),
        None => others,
    };
    let parts = (0..agents).map(|number| AgentPorts {
        own: part_of(all, number * size, size),
        fixed: if number == 0 { others.clone() } else { Vec::new() },
    });
    Ok(parts.collect())
}

/// Returns `count` of these ports, without the first `skipped`.
fn part_of(ranges: &[(u16, u16)], mut skipped: usize, mut count: usize) -> Vec<(u16, u16)> {
    let mut part = Vec::new();
    for (first, last) in ranges {
        let width = usize::from(last - first) + 1;
        let taken = width.saturating_sub(skipped).min(count);
        if taken > 0 {
            let from = first + skipped as u16;
            part.push((from, from + (taken - 1) as u16));
        }
        skipped = skipped.saturating_sub(width);
        count -= taken;
    }
    part
}

/// Returns all ports that are not in these sorted ranges.
fn other_ports(ranges: &[(u16, u16)]) -> Vec<(u16, u16)> {
    let ends = ranges.iter().map(|(first, last)| (u32::from(*first), u32::from(*last)));
    let mut others = Vec::new();
    let mut next = 1;
    for (first, last) in ends.chain([(65_536, 65_536)]) {
        if next < first {
            others.push((next as u16, (first - 1) as u16));
        }
        next = last + 1;
    }
    others
}

/// Returns the ports that are in both of these lists of sorted ranges.
fn common_ports(some: &[(u16, u16)], others: &[(u16, u16)]) -> Vec<(u16, u16)> {
    let pairs = some.iter().flat_map(|one| others.iter().map(move |other| (one, other)));
    let common = pairs.map(|(one, other)| (one.0.max(other.0), one.1.min(other.1)));
    common.filter(|(first, last)| first <= last).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_agent_allows_the_fixed_ports_that_no_agent_has() {
        let fixed = parse_ports("80,443,30990-31010,31600").unwrap();
        let ports = agent_ports(&parse_ports("31000-31999").unwrap(), Some(&fixed), 2).unwrap();
        let fixed: Vec<_> = ports.into_iter().map(|part| part.fixed).collect();
        assert_eq!(fixed, [vec![(80, 80), (443, 443), (30_990, 30_999)], vec![]]);
    }

    #[test]
    fn agents_share_the_ports() {
        let ports = |text: &str, agents| agent_ports(&parse_ports(text).unwrap(), None, agents);
        let one = ports("31000-32000", 1).unwrap();
        let others = |from| vec![(1, 30_999), (from, 65_535)];
        assert_eq!(one, [AgentPorts { own: vec![(31_000, 32_000)], fixed: others(32_001) }]);
        let two = ports("31000-32000", 2).unwrap();
        assert_eq!(two[0], AgentPorts { own: vec![(31_000, 31_499)], fixed: others(32_000) });
        assert_eq!(two[1], AgentPorts { own: vec![(31_500, 31_999)], fixed: vec![] });
        let parts: Vec<_> = ports("1-3,10,20-25", 3).unwrap().into_iter().map(|part| part.own).collect();
        assert_eq!(parts, [vec![(1, 3)], vec![(10, 10), (20, 21)], vec![(22, 24)]]);
        assert_eq!(ports("1-65535", 1).unwrap()[0].fixed, []);
        assert!(ports("1-3", 4).unwrap_err().to_string().contains("3 ports are not enough"));
    }
}
