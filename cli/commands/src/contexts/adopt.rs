//! Makes a context of installed machines, by asking them over SSH. It uses only commands that 0.4 has too.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context as _, ensure};
use api::{AuthorityInfo, CallerInfo, MasterList, NewAccessToken};
use client::{MasterClient, StatusCode};
use serde::de::DeserializeOwned;

use super::{Context, Endpoint, Machine, Saved, check_name, find, parse_ssh};
use crate::args::INSTALLED_SOCKET;
use crate::host::ssh::SshAddress;

/// Prints the master's addresses and the agent's. The files also have tokens, which stay on the machine.
const READ_ADDRESSES: &str =
    r"cat /etc/gantry/master.conf /etc/gantry/agent.conf 2>/dev/null | grep -E '^ *(http|ip) *=' || true";

/// Adds machines to a context, which is created if necessary and becomes the current one. It gets an admin token unless its own
/// is valid. The cluster learns their addresses, in place of others if they were `just_installed`.
pub(crate) async fn add_machines(
    name: &str,
    machines: &[String],
    just_installed: bool,
) -> anyhow::Result<()> {
    check_name(name)?;
    let saved = find(name)?;
    ensure!(
        saved.as_ref().is_none_or(|saved| saved.cluster_id.is_some()),
        "the context {name} exists: choose another name, or run `clusterctl contexts remove {name}`"
    );
    let mut context = saved.unwrap_or_else(|| Context { name: name.to_owned(), ..Context::default() });
    let mut master = None;
    for ssh in machines.iter().map(|text| parse_ssh(text)).collect::<anyhow::Result<Vec<_>>>()? {
        let (ip, api) = addresses(&ssh.run(READ_ADDRESSES, &[])?).with_context(|| {
            format!("{ssh} has no installed master or agent with an IP address in /etc/gantry")
        })?;
        context.machines.retain(|machine| machine.ip != ip && machine.ssh != ssh.to_string());
        context.machines.push(Machine { ssh: ssh.to_string(), ip });
        let Some(api) = api else { continue };
        let MasterList { cluster_id, .. } = ask(&ssh, &["masters"])?;
        ensure!(
            *context.cluster_id.get_or_insert(cluster_id.clone()) == cluster_id,
            "{ssh} belongs to another cluster than the other machines of the context {name}"
        );
        let endpoint = Endpoint { url: format!("https://{api}"), ssh: Some(ssh.to_string()) };
        context.masters.retain(|known| known.url != endpoint.url && known.ssh != endpoint.ssh);
        context.masters.push(endpoint);
        master = Some(ssh);
    }
    ensure!(!context.masters.is_empty(), "none of these machines runs a master");
    if let Some(ssh) = master {
        context.fingerprint = Some(ask::<AuthorityInfo>(&ssh, &["ca", "show"])?.fingerprint);
        // This also shows that sshd forwards connections.
        match MasterClient::new(context.addresses()?, drop).get::<Option<CallerInfo>>("/v1/whoami").await {
            Ok(_) if context.token.is_some() => {}
            Err(error) if !error.has_status(StatusCode::UNAUTHORIZED) => return Err(error.into()),
            _ => {
                context.token = Some(
                    ask::<NewAccessToken>(&ssh, &["tokens", "create", "admin", "--name", &token_name()])?
                        .token,
                )
            }
        }
    }
    Saved::update(|saved| saved.put(context.clone()))?;
    super::record_addresses(&context, if just_installed { machines } else { &[] }).await;
    Ok(())
}

/// Returns the address of a machine and that of its API, from lines of its settings files.
fn addresses(settings: &str) -> Option<(IpAddr, Option<SocketAddr>)> {
    let setting = |name: &str| {
        let (_, value) =
            settings.lines().filter_map(|line| line.split_once('=')).find(|(key, _)| key.trim() == name)?;
        Some(value.split_whitespace().next()?.trim_matches(['"', '\'']))
    };
    let api: Option<SocketAddr> = setting("http").and_then(|text| text.parse().ok());
    let api_ip = api.map(|api| api.ip()).filter(|ip| !ip.is_unspecified());
    let ip = setting("ip").and_then(|text| text.parse().ok()).or(api_ip)?;
    Some((ip, api.map(|api| SocketAddr::new(api_ip.unwrap_or(ip), api.port()))))
}

fn ask<T: DeserializeOwned>(ssh: &SshAddress, words: &[&str]) -> anyhow::Result<T> {
    let output =
        ssh.run(&format!("clusterctl --master unix:{INSTALLED_SOCKET} --output json \"$@\""), words)?;
    client::from_json(&output).with_context(|| format!("{ssh} gave an unexpected answer"))
}

/// Returns the login name, which the audit log then shows, with a suffix for each of the user's computers.
fn token_name() -> String {
    let user = std::env::var("USER").unwrap_or_default();
    let user: String = user.chars().filter(char::is_ascii_alphanumeric).take(32).collect();
    format!("{}-{:.6}", if user.is_empty() { "admin" } else { &user }, uuid::Uuid::new_v4().to_string())
}
