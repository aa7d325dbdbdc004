//! `clusterctl login`: saves the access token of a user, for the masters that it was given for.

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use api::CallerInfo;
use client::MasterClient;
use identity::AccessToken;
use system::files::write_atomic;

use crate::args::LoginArgs;
use crate::connection::{TOKEN_VARIABLE, TOKENS, saved_tokens};
use crate::contexts::{settings_file, update_active};
use crate::output::terminal;

/// Asks for a token, tries it, and saves it.
pub async fn run(master: &MasterClient, args: &LoginArgs) -> anyhow::Result<()> {
    let mut masters = master.remote_masters();
    if masters.is_empty() {
        bail!("the socket of a master needs no access token; --master https://... names another way to it");
    }
    let mut saved = saved_tokens()?;
    if args.forget {
        if update_active(|context| context.token = None)? {
            return Ok(());
        }
        let forgotten: Vec<String> = masters.iter().filter_map(|name| saved.remove(name)).collect();
        saved.retain(|_, token| !forgotten.contains(token));
        return save(&saved);
    }
    let given = terminal::read_hidden("access token: ").context("cannot read the access token")?;
    let token: AccessToken = spec::reader::decode(&given)?.parse()?;
    master.set_token(&token.to_string());
    let CallerInfo { name, role, group, .. } = master.get("/v1/whoami").await?;
    if !update_active(|context| context.token = Some(token.to_string()))? {
        // The token is good for all masters of the cluster.
        master.discover_masters().await;
        masters.extend(master.remote_masters());
        saved.extend(masters.into_iter().map(|name| (name, token.to_string())));
        save(&saved)?;
    }

    terminal::print(&format!("{}: you are {name}, with the role {role} for {group}", master.base_url()));
    if std::env::var_os(TOKEN_VARIABLE).is_some_and(|token| !token.is_empty()) {
        terminal::print_error(&format!(
            "the variable {TOKEN_VARIABLE} has a token too, which comes before the saved one: unset {TOKEN_VARIABLE}"
        ));
    }
    Ok(())
}

fn save(tokens: &BTreeMap<String, String>) -> anyhow::Result<()> {
    let file = settings_file(TOKENS).context("neither HOME nor XDG_CONFIG_HOME is set")?;
    let written = file.parent().map_or(Ok(()), std::fs::create_dir_all);
    let written = written.and_then(|()| write_atomic(&file, &serde_json::to_vec_pretty(tokens)?, false));
    written.with_context(|| format!("cannot write {}", file.display()))
}
