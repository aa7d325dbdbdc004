//! `clusterctl master`: runs one master in this process.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, anyhow, bail};
use commands::host::ended_by_signal::StopSignals;
use consensus::store::DiskStore;
use dns::{ForwardSettings, ZoneSettings};
use identity::TlsMode;
use master::context::options::{MasterOptions, MesosDnsOptions};
use planner::control::ControlSettings;
use scheduler::master::{Master, MasterSetup, MasterStart};
use spec::validation::features::{FEATURE_NAMES, Features};
use system::{files, open_files};

use super::{check_exposure, docs_file, start_error, tls};
use crate::allocator;
use crate::args::{DocumentArgs, ForwardArgs, MasterArgs, MesosDnsArgs, ZoneArgs};

/// Runs a master until a stop signal arrives or the master fails.
pub async fn run(args: MasterArgs) -> anyhow::Result<ExitCode> {
    super::wait_for_disk(&args.data_dir).await;
    let mode = check(&args)?;
    files::make_dir(&args.data_dir, files::PRIVATE).with_context(|| cannot_create(&args.data_dir))?;
    let is_new = mode == TlsMode::Require
        && args.bootstrap
        && master::context::keys::stored_mode(&args.data_dir)?.is_none();
    let new_dir = is_new.then(|| args.data_dir.clone());
    let socket = args.socket.or_else(|| (mode != TlsMode::Off).then(|| args.data_dir.join(tls::SOCKET_FILE)));
    let setup = MasterSetup {
        options: MasterOptions {
            name: args.name,
            http: args.http,
            rpc: args.rpc,
            dns: args.dns,
            advertised_http: SocketAddr::new(args.advertise.unwrap_or(args.http.ip()), args.http.port())
                .to_string(),
            allowed_hosts: args.rest.allowed_hosts,
            features: features(&args.documents)?,
            zone: zone_settings(&args.names),
            dns_stale: args.names.dns_stale,
            forwarding: forward_settings(&args.forwarding, Some(&args.names.dns_domain))?,
            mesos_dns: mesos_dns_options(&args.mesos_dns),
            control: ControlSettings {
                launch_timeout_millis: millis(args.task_launch_timeout),
                placement: args.placement,
                tasks_per_agent: args.agent_limits.max_tasks_per_agent,
                agent_timeout_millis: millis(args.agent_timeout),
                ..ControlSettings::default()
            },
            tls: mode,
            join_token: args.identity.token,
            socket,
            docs: docs_file,
            label: args.rest.label,
            routing_scope: state::RoutingScope::Declared,
            is_network_on_demand: false,
            is_personal: false,
            relay_limit: args.relay_limit,
            held_level: args.hold_level,
        },
        data_dir: args.data_dir,
        start: start(args.bootstrap, args.join),
        on_idle: allocator::on_idle,
    };
    open_files::raise_limit();
    let mut stop = StopSignals::listen()?;
    let master = tokio::select! {
        started = Master::start(setup) => started.map_err(start_error)?,
        // The start may wait for a cluster that does not answer.
        _ = stop.received() => return stop.daemon_result(),
    };
    let introducing = async {
        if let Some(dir) = &new_dir
            && let Err(error) = tls::print_first_tokens(master.cluster(), dir).await
        {
            tracing::warn!(%error, "no tokens created");
        }
        std::future::pending::<()>().await;
    };
    let failure = tokio::select! {
        _ = stop.received() => None,
        reason = master.failed() => Some(reason),
        () = introducing => None,
    };
    master.stop().await;
    match failure {
        None => stop.daemon_result(),
        Some(reason) => bail!("the master stopped: {reason}"),
    }
}

/// Checks the options that have a form of their own, and that the addresses of a master are not open to everyone. Returns whether
/// the master uses TLS.
pub fn check(args: &MasterArgs) -> anyhow::Result<TlsMode> {
    features(&args.documents)?;
    forward_settings(&args.forwarding, Some(&args.names.dns_domain))?;
    let mode = tls::mode(args)?;
    let exposure = check_exposure([("--http", args.http), ("--rpc", args.rpc)], mode, args.insecure);
    // A master that has lost its disk has the options with which it ran before, when it had keys.
    let lacks_token =
        !args.join.is_empty() && args.identity.tls.is_none() && !DiskStore::exists(&args.data_dir);
    if exposure.is_err() && lacks_token {
        bail!(
            "the data directory {} is empty, so this master has to join the cluster, for which it needs a token: run \
             `clusterctl tokens create master` on the machine of another master, and start this one with --token TOKEN, \
             or with `token = TOKEN` in its settings. If the cluster has no TLS, start it with --insecure",
            args.data_dir.display()
        );
    }
    exposure.map(|()| mode)
}

fn start(bootstrap: bool, join: Vec<SocketAddr>) -> MasterStart {
    match bootstrap {
        true => MasterStart::Bootstrap,
        false if join.is_empty() => MasterStart::Existing,
        false => MasterStart::Join(join),
    }
}

fn cannot_create(directory: &Path) -> String {
    format!("cannot create the data directory {} (--data-dir names another one)", directory.display())
}

pub(super) fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Converts the options of the names of the cluster.
pub(super) fn zone_settings(args: &ZoneArgs) -> ZoneSettings {
    ZoneSettings {
        domain: args.dns_domain.clone(),
        ttl: args.dns_ttl,
        publish_not_ready: args.dns_publish_not_ready,
        ..ZoneSettings::default()
    }
}

/// Converts the options of the HTTP API of Mesos-DNS.
pub(super) fn mesos_dns_options(args: &MesosDnsArgs) -> Option<MesosDnsOptions> {
    args.mesos_dns_http.map(|http| MesosDnsOptions { http, can_list: !args.no_mesos_dns_lists })
}

/// Converts the options of names outside of the cluster, whose domain an agent does not know yet.
pub(super) fn forward_settings(
    args: &ForwardArgs,
    cluster_domain: Option<&str>,
) -> anyhow::Result<ForwardSettings> {
    let settings = ForwardSettings {
        resolvers: args.dns_forward.clone(),
        zones: args.dns_forward_zones.clone(),
        clients: args.dns_forward_clients.clone(),
    };
    settings.check(cluster_domain).map_err(|error| anyhow!("--dns-forward-zone: {error}"))?;
    Ok(settings)
}

/// Converts the options that decide which app definitions are accepted.
pub(super) fn features(args: &DocumentArgs) -> anyhow::Result<Features> {
    let enabled: BTreeSet<String> = args.enable_features.iter().cloned().collect();
    if let Some(unknown) = enabled.iter().find(|name| !FEATURE_NAMES.contains(&name.as_str())) {
        bail!("unknown feature `{unknown}`: choose from {}", FEATURE_NAMES.join(", "));
    }
    let defaults = Features::default();
    Ok(Features {
        enabled,
        default_role: args.mesos_role.clone().unwrap_or(defaults.default_role),
        resident_needs_role: args.mesos_role.is_some(),
        default_network_name: args.default_network_name.clone(),
        ..Features::default()
    })
}
