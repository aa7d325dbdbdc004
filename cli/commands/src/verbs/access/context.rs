//! `clusterctl context`: lists, saves, selects and shares contexts.

use anyhow::{Context as _, ensure};
use api::{AuthorityInfo, MasterList, NewAccessToken};
use client::MasterClient;
use serde_json::json;

use crate::args::remote::ContextVerb;
use crate::args::{ClientArgs, CreateTokenArgs, Output};
use crate::connection::{master_client, saved_tokens};
use crate::contexts::{self, Context, Endpoint, LOCAL, Saved};
use crate::output::listing::parse;
use crate::output::table::{print_done, print_json, table};
use crate::output::terminal;

/// Runs a verb below `context`.
pub async fn run(args: &ClientArgs, verb: ContextVerb) -> anyhow::Result<()> {
    match verb {
        ContextVerb::List => return list(args.output),
        ContextVerb::Share { token, via } => {
            return share(&master_client(args)?, args.output, &token, &via).await;
        }
        ContextVerb::Use { name } => Saved::update(|saved| {
            saved.current = if name == LOCAL { None } else { Some(saved.get(&name)?.name.clone()) };
            Ok(())
        })?,
        ContextVerb::Rename { name, new_name } => Saved::update(|saved| {
            contexts::check_name(&new_name)?;
            ensure!(saved.get(&new_name).is_err(), "the context {new_name} exists");
            saved.get(&name)?.name.clone_from(&new_name);
            if saved.current == Some(name) {
                saved.current = Some(new_name);
            }
            Ok(())
        })?,
        ContextVerb::Remove { name } => Saved::update(|saved| {
            saved.get(&name)?;
            saved.remove(&name);
            Ok(())
        })?,
        ContextVerb::Add { name, addresses, fingerprint } if addresses.iter().any(|text| is_ssh(text)) => {
            ensure!(fingerprint.is_none(), "--fingerprint is for HTTPS: over SSH, the machine tells it");
            contexts::add_machines(&name, &addresses, false).await?;
        }
        ContextVerb::Add { name, addresses, fingerprint } => {
            let mut tokens = saved_tokens()?;
            let context = Context {
                name,
                token: addresses.iter().find_map(|url| tokens.remove(url)),
                masters: addresses.into_iter().map(direct).collect(),
                fingerprint: fingerprint.map(|key| key.to_string()),
                ..Context::default()
            };
            MasterClient::new(context.addresses()?, drop).connect().await?;
            save_new(context)?;
        }
        ContextVerb::Import { name } => {
            let text = terminal::read_hidden("context string: ").context("cannot read the string")?;
            let context = Context::from_shared(&spec::reader::decode(&text)?)?;
            save_new(Context { name: name.unwrap_or(context.name), ..context })?;
        }
    }
    if args.names_master || args.context.is_some() {
        terminal::print_error(
            "CLUSTERCTL_MASTER and CLUSTERCTL_CONTEXT come before the current context: unset them",
        );
    }
    print_done(
        args.output,
        &format!("the current context is {}", Saved::load()?.current.as_deref().unwrap_or(LOCAL)),
    )
}

fn is_ssh(address: &str) -> bool {
    address.starts_with("ssh://")
}

fn direct(url: String) -> Endpoint {
    Endpoint { url, ssh: None }
}

/// Replaces no context, which may have the only copy of its token.
fn save_new(context: Context) -> anyhow::Result<()> {
    Saved::update(|saved| {
        let name = &context.name;
        ensure!(
            saved.get(name).ok().is_none_or(|known| *known == context),
            "the context {name} exists: choose another name, or run `clusterctl contexts remove {name}`"
        );
        saved.put(context)
    })
}

fn list(output: Output) -> anyhow::Result<()> {
    let Saved { current, contexts } = Saved::load()?;
    let mut rows = table(&["CONTEXT", "CURRENT", "ADDRESSES"]);
    let mut documents = Vec::new();
    for Context { name, masters, machines, .. } in contexts {
        let is_current = current.as_ref() == Some(&name);
        documents
            .push(json!({"name": name, "current": is_current, "masters": masters, "machines": machines}));
        let mut addresses: Vec<_> =
            masters.into_iter().map(|master| master.ssh.unwrap_or(master.url)).collect();
        addresses.dedup();
        rows.add_row([name, if is_current { "*" } else { "" }.to_owned(), addresses.join(" ")]);
    }
    if output == Output::Json {
        return print_json(&documents.into());
    }
    let lines = rows.lines(&[], "no contexts; `clusterctl contexts add --help` says how to save one");
    lines.iter().for_each(|line| terminal::print(line));
    Ok(())
}

async fn share(
    master: &MasterClient,
    output: Output,
    token: &CreateTokenArgs,
    via: &[String],
) -> anyhow::Result<()> {
    ensure!(
        !token.role.is_for_machines(),
        "a context is for people and programs; machines join with `clusterctl tokens create agent`"
    );
    let authority: Option<AuthorityInfo> = master.get_optional("/v1/ca").await?;
    let own = contexts::ACTIVE.get();
    let scheme = if authority.is_some() { "https" } else { "http" };
    let members = master.get::<MasterList>("/v2/masters").await?.masters.into_iter();
    let members = members.filter_map(|member| Some(format!("{scheme}://{}", member.http?)));
    let masters = match own {
        _ if via.iter().any(|text| is_ssh(text)) => {
            // Each master is reached from one of the accounts.
            members
                .zip(via.iter().cycle())
                .map(|(url, ssh)| Endpoint { url, ssh: Some(ssh.clone()) })
                .collect()
        }
        _ if !via.is_empty() => via.iter().cloned().map(direct).collect(),
        Some(own) => own.masters.clone(),
        None if master.remote_masters().is_empty() => members.map(direct).collect(),
        None => master.remote_masters().into_iter().map(direct).collect(),
    };
    let name = own.map_or("default", |own| &own.name).to_owned();
    let fingerprint = authority.map(|authority| authority.fingerprint);
    let mut context = Context { name, masters, fingerprint, ..Context::default() };
    context.addresses()?;
    context.token = Some(parse::<NewAccessToken>(&super::tokens::request(master, token).await?)?.token);
    if via.len() == 1 && context.masters.len() > 1 && is_ssh(&via[0]) {
        terminal::print_error(
            "warning: it reaches no master while that one machine is down; --via takes several, separated by commas",
        );
    }
    if let Some(ssh) = &context.masters[0].ssh {
        terminal::print_error(&format!(
            "its holder must be able to log in to {ssh}; --via names other addresses"
        ));
    }
    if output == Output::Json {
        return print_json(&json!({"context": context.to_shared()?}));
    }
    terminal::print(&context.to_shared()?);
    Ok(())
}
