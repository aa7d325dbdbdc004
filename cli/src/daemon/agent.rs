//! `clusterctl agent`: runs one agent, or many hollow ones, in this process.

use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use agent::options::{
    AgentOptions, CapacityOptions, HollowOptions, NetworkChoice, ResolverChoice, RuntimeChoice,
};
use anyhow::{Context, ensure};
use commands::host::ended_by_signal::StopSignals;
use system::open_files;
use tokio::net::lookup_host;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::master::forward_settings;
use crate::args::{AgentArgs, RuntimeArg};

/// Maximum number of open files besides the sessions.
const OTHER_FILES_MAX: u64 = 64;

/// Returns the default log filter. Many hollow agents log only warnings and their common summary.
pub fn default_log_filter(args: &AgentArgs) -> &'static str {
    if args.hollow.count.is_some() {
        "warn,gantry_agent::agent_loop::hollow_agents=info"
    } else {
        super::DEFAULT_LOG_FILTER
    }
}

/// Runs an agent until a stop signal arrives. Its tasks keep running.
pub async fn run(args: AgentArgs) -> anyhow::Result<ExitCode> {
    if args.remove_tasks {
        agent::agent_loop::remove_everything(options(args, Vec::new())?, agent::agent_loop::Afterwards::Kept)
            .await?;
        return Ok(ExitCode::SUCCESS);
    }

    let count = args.hollow.count;
    ensure!(count.is_none() || args.runtime == RuntimeArg::Hollow, "--hollow needs --runtime hollow");
    if let Some(count) = count {
        check_open_files_limit(count)?;
    }
    if count.is_none() {
        agent::protect_agent();
    }
    let mut stop = StopSignals::listen()?;
    let preparing = async {
        super::wait_for_disk(&args.data_dir).await;
        resolve_masters(&args.masters, &args.data_dir).await
    };
    let masters = tokio::select! {
        masters = preparing => masters,
        _ = stop.received() => return stop.daemon_result(),
    };
    let options = options(args, masters)?;
    let shutdown = CancellationToken::new();
    let running = match count {
        Some(count) => system::tasks::spawn(agent::agent_loop::run_many(options, count, shutdown.clone())),
        None => system::tasks::spawn(agent::agent_loop::run(options, shutdown.clone())),
    };
    tokio::pin!(running);
    let ended = tokio::select! {
        _ = stop.received() => {
            shutdown.cancel();
            running.await
        }
        ended = &mut running => ended,
    };
    ended.context("the agent panicked")??;
    stop.daemon_result()
}

/// Checks the limit of open files: each hollow agent has a connection.
fn check_open_files_limit(agents: u32) -> anyhow::Result<()> {
    let needed = u64::from(agents) + OTHER_FILES_MAX;
    let allowed = open_files::raise_limit();
    ensure!(
        allowed >= needed,
        "{agents} agents need {needed} open files and this process may have {allowed}: raise it with `ulimit -n \
         {needed}` (as root, or in /etc/security/limits.conf), or start fewer"
    );
    Ok(())
}

/// Time for names to resolve before a warning, and the time between two warnings.
const RESOLVE_WARNINGS: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(60)];

/// Returns the addresses of the masters. Names may not resolve yet when a machine boots: then an agent that
/// has been in a cluster continues with the addresses that it has learned, and a new one waits.
async fn resolve_masters(names: &[String], data_dir: &Path) -> Vec<SocketAddr> {
    let mut warn_at = Instant::now() + RESOLVE_WARNINGS[0];
    loop {
        let (mut masters, mut failures) = (Vec::new(), Vec::new());
        for name in names {
            match lookup_host(name).await {
                Ok(addresses) => masters.extend(addresses),
                Err(error) => failures.push((name, error)),
            }
        }
        if masters.is_empty() {
            masters = agent::storage::data_dir::learned_masters(data_dir);
        }
        if !masters.is_empty() || Instant::now() >= warn_at {
            warn_at = Instant::now() + RESOLVE_WARNINGS[1];
            for (master, error) in failures {
                warn!(master, %error, "the name of a master does not resolve");
            }
        }
        if !masters.is_empty() {
            return masters;
        }
        sleep(Duration::from_secs(1)).await;
    }
}

/// Checks the options that have a form of their own.
pub fn check(args: AgentArgs) -> anyhow::Result<()> {
    options(args, Vec::new()).map(drop)
}

fn options(args: AgentArgs, masters: Vec<SocketAddr>) -> anyhow::Result<AgentOptions> {
    Ok(AgentOptions {
        ingress: super::ingress_flags::of_agent(&args)?,
        public_ips: args.public_ip,
        hostname: args.hostname,
        advertises_ip: args.advertise_ip,
        ports: args.ports.as_deref().map(agent::options::parse_ports).transpose().context("--ports")?,
        fixed_ports: agent::options::parse_ports(&args.fixed_ports).context("--fixed-ports")?,
        attributes: agent::options::parse_attributes(&args.attributes).context("--attributes")?,
        role: agent::options::parse_role(&args.role).context("--role")?,
        capacity: CapacityOptions {
            cpus: args.cpus,
            mem_mib: args.mem,
            disk_mib: args.disk,
            gpus: args.gpus,
        },
        devices: agent::options::parse_devices(&args.devices).context("--devices")?,
        runtime: runtime(args.runtime),
        hollow: HollowOptions {
            start_delay: args.hollow.start_delay,
            failure_rate: args.hollow.failure_rate,
            exit_after: args.hollow.exit_after,
            exit_code: args.hollow.exit_code,
            seed: args.hollow.seed,
            racks: args.hollow.racks,
            ingresses: args.hollow.ingresses,
        },
        gc_disk_headroom: args.sandboxes.gc_disk_headroom,
        log_retention: args.sandboxes.log_retention,
        log_archive_bytes: u64::from(args.sandboxes.log_archive_size) << 20,
        disk_limits: !args.no_disk_limits,
        usage_interval: args.usage_interval,
        resolver: resolver(args.no_resolver, args.resolver_ip),
        standby_process: true,
        transfer_port: args.transfer_port,
        transfer_limit: args.transfer_limit,
        network: Some(NetworkChoice::Auto),
        forwarding: forward_settings(&args.forwarding, None)?,
        search_domains: args.search.domains,
        metrics: args.metrics,
        publish_ips: args.publish.ips,
        tls: args.identity.tls,
        join_token: args.identity.token,
        ..AgentOptions::new(masters, args.data_dir, args.ip)
    })
}

pub(super) fn runtime(choice: RuntimeArg) -> RuntimeChoice {
    match choice {
        RuntimeArg::Auto => RuntimeChoice::Auto,
        RuntimeArg::Docker => RuntimeChoice::Docker,
        RuntimeArg::Process => RuntimeChoice::Process,
        RuntimeArg::Hollow => RuntimeChoice::Hollow,
    }
}

pub(super) fn resolver(off: bool, ip: Option<std::net::IpAddr>) -> ResolverChoice {
    match ip {
        _ if off => ResolverChoice::Off,
        Some(ip) => ResolverChoice::On(ip),
        None => ResolverChoice::Auto,
    }
}
