//! `clusterctl images login`, `logins` and `logout`: the logins with which agents pull private images.

use std::io::{IsTerminal, Write};

use anyhow::{Context, anyhow, ensure};
use api::{NewRegistryLogin, RegistryLoginList};
use base::ids::GroupId;
use client::{MasterClient, Method};
use spec::task::registry::{RegistryLogin, parse_registry};

use crate::args::{LoginPlace, Output};
use crate::output::listing::Listing;
use crate::output::table::{age, print_done, table, text};
use crate::output::terminal;

const PATH: &str = "/v1/registry-logins";

pub(super) async fn log_in(
    master: &MasterClient,
    output: Output,
    place: &LoginPlace,
    username: Option<String>,
) -> anyhow::Result<()> {
    let (registry, path) = checked(place)?;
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
        let found = docker_logins::find(&config, Some(registry)).await.map_err(|error| anyhow!(error))?;
        if let Some(login) = found {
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
