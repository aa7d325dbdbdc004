//! `clusterctl images login`, `logins` and `logout`: the logins with which agents pull private images.

use std::io::{IsTerminal, Write};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use api::{NewRegistryLogin, RegistryLoginList};
use base::ids::GroupId;
use client::{MasterClient, Method};
use spec::task::registry::{RegistryLogin, parse_registry};

use crate::args::{LoginPlace, Output};
use crate::output::listing::Listing;
use crate::output::table::{age, print_done, table, text};
use crate::output::terminal;

const PATH: &str = "/v1/registry-logins";
/// Time for a credential helper, which may ask for a passphrase.
const HELPER_MAX: Duration = Duration::from_secs(600);

pub(super) async fn log_in(
    master: &MasterClient,
    output: Output,
    place: &LoginPlace,
    username: Option<String>,
) -> anyhow::Result<()> {
    let (registry, path) = checked(place)?;
    check_not_for_part(master, place, &registry).await?;
    let login = match username {
        Some(username) => with_password(username)?,
        None => own_or_asked(&registry).await?,
    };

    let RegistryLogin { username, password, identity_token, registry_token } = login;
    let user = if username.is_empty() { String::new() } else { format!(" as {username}") };
    let body = serde_json::to_value(NewRegistryLogin { username, password, identity_token, registry_token })?;
    master.execute(Method::PUT, &path, Some(&body)).await?;
    let group = place.group.as_ref().map(|group| format!(" for {group}")).unwrap_or_default();
    print_done(output, &format!("agents pull from {registry}{user}{group}"))
}

pub(super) async fn log_out(master: &MasterClient, output: Output, place: &LoginPlace) -> anyhow::Result<()> {
    let (registry, path) = checked(place)?;
    master.execute(Method::DELETE, &path, None).await?;
    print_done(output, &format!("the login for {registry} is removed"))
}

pub(super) async fn list(master: &MasterClient, output: Output) -> anyhow::Result<Listing> {
    let (answer, now) = (master.get(PATH).await?, master.now());
    Listing::of(output, answer, |RegistryLoginList { logins }| {
        let mut rows = table(&["REGISTRY", "GROUP", "USER", "CHANGED"]);
        for login in logins {
            let user = text(login.username.filter(|name| !name.is_empty()));
            rows.add_row([login.registry, login.group, user, age(login.changed_at, now)]);
        }
        rows.lines(&[3], "the cluster has no logins; `clusterctl images login REGISTRY` saves one")
    })
}

/// Returns the registry, and the path of its login in the API.
fn checked(place: &LoginPlace) -> anyhow::Result<(String, String)> {
    let registry = parse_registry(&place.registry).with_context(|| {
        format!(
            "{} is not a registry such as ghcr.io or registry.example.com:5000; Docker Hub is docker.io",
            place.registry
        )
    })?;
    let group = GroupId::parse(place.group.as_deref().unwrap_or("/"))?;
    let path = format!("{PATH}/{registry}?group={group}");
    Ok((registry, path))
}

/// Returns the login that Docker has on this machine. Without one, a person at a terminal is asked.
async fn own_or_asked(registry: &str) -> anyhow::Result<RegistryLogin> {
    if let Some(config) = docker_logins::config_dir() {
        let found =
            docker_logins::find(&config, Some(registry), HELPER_MAX).await.map_err(|error| anyhow!(error))?;
        if let Some(login) = found {
            if let Some(instead) = lasting_alternative(&login.username) {
                bail!(
                    "Docker's login for {registry} is a token that expires within hours, so nothing was saved. {instead}"
                );
            }
            return Ok(login);
        }
    }
    ensure!(
        std::io::stdin().is_terminal(),
        "Docker has no login for {registry} on this machine: pass --username, and the password on standard input"
    );
    write!(std::io::stderr(), "Username: ")?;
    let mut username = String::new();
    std::io::stdin().read_line(&mut username)?;
    with_password(username.trim().to_owned())
}

/// Says what to do in place of storing a token that a cloud's tools have made. Each cloud gives these a fixed user.
fn lasting_alternative(username: &str) -> Option<&'static str> {
    match username {
        "AWS" => {
            Some("Give each agent's machine the credential helper `ecr-login`, and a role that may pull")
        }
        "_dcgcloud_token" | "oauth2accesstoken" => {
            Some("Pass --username _json_key, and the key of a service account on standard input")
        }
        "00000000-0000-0000-0000-000000000000" => Some(
            "Pass --username with a service principal or a token of the registry, and its password on standard input",
        ),
        _ => None,
    }
}

/// A login counts for a whole registry. Who names a part of it doesn't mean to replace the login for another part.
async fn check_not_for_part(master: &MasterClient, place: &LoginPlace, registry: &str) -> anyhow::Result<()> {
    let address = place.registry.rsplit("://").next().unwrap_or_default();
    let part = address.split_once('/').map_or("", |(_, path)| path.trim_matches('/'));
    if ["", "v1", "v2"].contains(&part) {
        return Ok(());
    }
    let group = GroupId::parse(place.group.as_deref().unwrap_or("/"))?.to_string();
    let RegistryLoginList { logins } = master.get(PATH).await?;
    ensure!(
        logins.iter().all(|login| login.registry != registry || login.group != group),
        "{group} already has a login for all of {registry}, so nothing was saved. To keep both, give this one to the apps that \
         need it, with --group. To replace the other, name the registry without /{part}"
    );
    Ok(())
}

fn with_password(username: String) -> anyhow::Result<RegistryLogin> {
    let typed = terminal::read_hidden("Password: ").context("cannot read the password")?;
    // Shells and editors end it with a line break, and on Windows may save it as UTF-16.
    let password = spec::reader::decode_lossy(&typed).trim_end_matches(['\r', '\n']).to_owned();
    ensure!(
        !username.is_empty() && !password.is_empty(),
        "a login needs a user and a password, so nothing was saved"
    );
    Ok(RegistryLogin { username, password, ..RegistryLogin::default() })
}
