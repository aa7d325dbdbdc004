//! `clusterctl install host-dns`: has systemd-resolved send the cluster's domains to the agent's resolver. Unlike a list of masters,
//! that one stays right when masters change, and answers while they are away.

use std::net::IpAddr;
use std::path::Path;

use agent::core::AgentIdentity;
use anyhow::{Context, bail, ensure};
use commands::host::text_file;
use commands::output::terminal;
use spec::app::cluster_network::SERVICE_DOMAIN;

use super::{AGENT, AGENT_DATA, OWN_UNITS, START_TIMEOUT, ensure_root, poll, systemctl, write_public};
use crate::command_line::settings;

const UNIT: &str = "gantry-dns.service";

/// Fails on a machine that resolves names in another way.
pub(super) fn check() -> anyhow::Result<()> {
    ensure!(
        systemctl(&["--quiet", "is-active", "systemd-resolved"]).is_ok(),
        "systemd-resolved does not run on this machine; /docs/configuration#external-names covers other resolvers"
    );
    Ok(())
}

/// Writes and starts the service. It can be repeated, as after a change of the domain.
pub(super) fn install() -> anyhow::Result<()> {
    ensure_root()?;
    check()?;
    let root = Path::new("/");
    let text = text_file::read(AGENT.settings_file(root)).context("this needs an installed agent")?;
    let file = Path::new(settings::data_dir_in(&text).as_deref().unwrap_or(AGENT_DATA)).join("identity.json");
    let learned = poll(START_TIMEOUT, || {
        let identity: AgentIdentity = serde_json::from_slice(&std::fs::read(&file).ok()?).ok()?;
        Some((identity.resolver, identity.dns?.1))
    });
    let (resolver, domain) = learned
        .context("the agent has not joined a cluster; `journalctl -u gantry-agent -n 20` shows why")?;
    let Some(IpAddr::V4(resolver)) = resolver.filter(IpAddr::is_loopback) else {
        bail!(
            "the agent has no resolver on loopback; /docs/configuration#external-names shows how to ask the masters instead"
        )
    };
    let unit = include_str!("gantry-dns.service")
        .replace("@RESOLVER@", &resolver.to_string())
        .replace("@DOMAINS@", &format!("~{domain} ~{SERVICE_DOMAIN}"));
    write_public(&root.join(OWN_UNITS).join(UNIT), unit.as_bytes(), 0o644)?;
    systemctl(&["--quiet", "enable", UNIT])
        .and_then(|()| systemctl(&["restart", UNIT]))
        .with_context(|| format!("{UNIT} was not started; `journalctl -u {UNIT}` shows why"))?;
    terminal::announce(&format!("systemd-resolved sends names in {domain} and {SERVICE_DOMAIN} to Gantry"));
    Ok(())
}
