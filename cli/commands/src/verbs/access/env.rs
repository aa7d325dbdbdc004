//! `clusterctl env`: what other programs need to call the REST API, as shell variables.
//!
//! They are not the variables that `clusterctl` reads, which would override the context for the rest of the shell's life.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail};
use api::{AuthorityInfo, MasterList, NewAccessToken};
use base::ids::KeyId;
use client::{MasterAddress, MasterClient, Method};
use serde_json::json;
use system::shell::quote;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::args::{ClientArgs, INSTALLED_SOCKET, Output};
use crate::connection::{self, CONNECT_TIMEOUT, SYSTEM_CA};
use crate::contexts::settings_file;
use crate::output::table::print_json;
use crate::output::terminal;

/// A working day, so that the tokens of closed shells do not pile up.
const TOKEN_SECONDS: u32 = 12 * 3600;

/// Prints all variables or none.
pub async fn run(args: &ClientArgs) -> anyhow::Result<()> {
    let master = connection::master_client(args)?;
    let authority: Option<AuthorityInfo> = master.get_optional("/v1/ca").await?;
    let mut addresses = connection::addresses(args)?;
    let answered = addresses.iter().position(|address| address.name == master.base_url());
    let own = addresses.swap_remove(answered.unwrap_or(0));
    let url = direct_url(&master, &own, authority.is_some()).await?;
    let ca = match authority {
        Some(authority) => save_ca(authority, &own)?.display().to_string(),
        // curl rejects an empty argument.
        None => "/dev/null".to_owned(),
    };
    let token = match own.token {
        Some(token) => token,
        None => {
            let path = format!("/v1/tokens?role=deploy&seconds={TOKEN_SECONDS}");
            master.call::<NewAccessToken>(Method::POST, &path, None).await?.token
        }
    };
    if args.output == Output::Json {
        return print_json(&json!({"url": url, "ca": ca, "token": token}));
    }
    for (name, value) in [("URL", url), ("CA", ca), ("TOKEN", token)] {
        terminal::print(&format!("export GANTRY_{name}={}", quote(&value)));
    }
    Ok(())
}

/// Returns the URL of a master that this machine reaches without a socket or SSH.
async fn direct_url(master: &MasterClient, own: &MasterAddress, has_tls: bool) -> anyhow::Result<String> {
    if !own.is_socket() && own.ssh.is_none() {
        return Ok(own.name.clone());
    }
    let mut members = master.get::<MasterList>("/v2/masters").await?.masters;
    members.sort_by_key(|member| member.reachable != Some(true));
    let addresses: Vec<String> = members.into_iter().filter_map(|member| member.http).collect();
    for address in &addresses {
        if let Ok(Ok(_)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            return Ok(format!("{}://{address}", if has_tls { "https" } else { "http" }));
        }
    }
    bail!(
        "other programs on this machine cannot reach the API at {}: log in to a master's machine, and run \
         `eval \"$(sudo $(command -v clusterctl) env)\"` there",
        addresses.join(", ")
    )
}

/// Writes the certificates to a file of this cluster. After `sudo clusterctl env`, the user could not read one in root's home.
fn save_ca(authority: AuthorityInfo, own: &MasterAddress) -> anyhow::Result<PathBuf> {
    let key: KeyId =
        authority.fingerprint.parse().map_err(|_| anyhow!("the master sent an invalid fingerprint"))?;
    let name = format!("ca-{key}.pem");
    let file = match own.name.strip_prefix("unix:") == Some(INSTALLED_SOCKET)
        && rustix::process::geteuid().is_root()
    {
        true => Path::new(SYSTEM_CA).with_file_name(name),
        false => settings_file(&name).context("neither HOME nor XDG_CONFIG_HOME is set")?,
    };
    let text = authority.certificate + &authority.previous_certificate.unwrap_or_default();
    fs::create_dir_all(file.with_file_name(""))
        .and_then(|()| system::files::write_atomic(&file, text.as_bytes(), false))
        .and_then(|()| fs::set_permissions(&file, Permissions::from_mode(0o644)))
        .with_context(|| format!("cannot write {}", file.display()))?;
    Ok(file)
}
