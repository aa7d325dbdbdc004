//! `clusterctl token`: tokens with which machines join the cluster, and tokens with which people and programs use it.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use identity::{AccessToken, JoinToken};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json as value};

use crate::args::{CreateTokenArgs, Output, TokenRole, TokenVerb};
use crate::connection::http::{ErrorResponse, MasterClient};
use crate::output::table::{print_done, print_json, table, text};
use crate::output::terminal;
use crate::verbs::ids::url_segment;

/// Time for which a token of machines is valid by default.
const JOIN_TOKEN_TIME: Duration = Duration::from_secs(24 * 3600);

/// Runs a verb below `token`.
pub async fn run(master: &MasterClient, output: Output, verb: TokenVerb) -> anyhow::Result<()> {
    match verb {
        TokenVerb::Create(args) => create(master, output, &args).await,
        TokenVerb::List => list(master, output).await,
        TokenVerb::Revoke { token } => {
            let token = name_of(token)?;
            remove(master, &token).await?;
            print_done(output, &format!("token {token} is worth nothing any more"))
        }
        TokenVerb::Rotate { id } => {
            let (id, tokens) = (name_of(id)?, master.get("/v1/join-tokens").await?);
            let known = tokens["tokens"].as_array().into_iter().flatten().find(|token| token["id"] == *id);
            let known = known.with_context(|| {
                format!("there is no token {id} for machines; `clusterctl token list` shows them")
            })?;
            let role = if known["role"] == "master" { TokenRole::Master } else { TokenRole::Agent };
            create(master, output, &CreateTokenArgs { role, name: None, group: None, ttl: None }).await?;
            remove(master, &id).await
        }
        TokenVerb::Require { off } => {
            let method = if off { Method::DELETE } else { Method::PUT };
            master.call(method, "/v1/tokens-required", None).await?;
            let state = if off { "accepted" } else { "refused" };
            print_done(output, &format!("requests without an access token are {state}"))
        }
    }
}

/// Returns the id or the name by which the masters know a token. A person may give the token itself, which must not get into the
/// path of a request: the audit log keeps that.
fn name_of(given: String) -> anyhow::Result<String> {
    ensure!(
        given.parse::<AccessToken>().is_err(),
        "this is an access token itself, and it is still valid: give its name, which `clusterctl token list` shows"
    );
    Ok(given.parse::<JoinToken>().map_or(given, |token| token.id))
}

async fn create(master: &MasterClient, output: Output, args: &CreateTokenArgs) -> anyhow::Result<()> {
    let CreateTokenArgs { role, name, group, ttl } = args;
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.append_pair("role", role.name());
    let path = if role.is_for_machines() {
        ensure!(name.is_none() && group.is_none(), "tokens of machines have neither --name nor --group");
        query.append_pair("seconds", &ttl.unwrap_or(JOIN_TOKEN_TIME).as_secs().to_string());
        "/v1/join-tokens"
    } else {
        let seconds = ttl.map(|ttl| ttl.as_secs().to_string());
        for (key, given) in [("name", name), ("group", group), ("seconds", &seconds)] {
            if let Some(given) = given {
                query.append_pair(key, given);
            }
        }
        "/v1/tokens"
    };
    let created = master.call(Method::POST, &format!("{path}?{}", query.finish()), None).await?;
    if output == Output::Json {
        return print_json(&created);
    }
    terminal::print(&text(&created["token"]));
    Ok(())
}

/// Removes an access token with this name, or else a token of machines with this id.
async fn remove(master: &MasterClient, token: &str) -> anyhow::Result<()> {
    for kind in ["tokens", "join-tokens"] {
        match master.call(Method::DELETE, &format!("/v1/{kind}/{}", url_segment(token)), None).await {
            Ok(_) => return Ok(()),
            Err(error) => match error.downcast_ref::<ErrorResponse>() {
                Some(refused) if refused.status == StatusCode::NOT_FOUND => {}
                _ => return Err(error),
            },
        }
    }
    bail!("there is no token {token}; `clusterctl token list` shows them")
}

async fn list(master: &MasterClient, output: Output) -> anyhow::Result<()> {
    let (access, join) = (master.get("/v1/tokens").await?, master.get("/v1/join-tokens").await?);
    if output == Output::Json {
        return print_json(&value!({
            "required": access["required"], "access": access["tokens"], "machines": join["tokens"],
        }));
    }
    let tokens = |answer: &Value| answer["tokens"].as_array().cloned().unwrap_or_default();
    let mut rows = table(&["TOKEN", "ROLE", "GROUP", "USED", "ENDS"]);
    for token in tokens(&access) {
        let [name, role, group, end] =
            ["name", "role", "group", "expiresAt"].map(|field| text(&token[field]));
        rows.add_row([name, role, group, "-".to_owned(), end]);
    }
    for token in tokens(&join) {
        let used = match (token["singleUse"] == true, token["used"] == true) {
            (true, true) => "yes",
            (true, false) => "no",
            (false, _) => "-",
        };
        let [id, role, end] = ["id", "role", "expiresAt"].map(|field| text(&token[field]));
        rows.add_row([id, role, "-".to_owned(), used.to_owned(), end]);
    }
    rows.lines(&[], "no tokens; `clusterctl token create --help` says how to make one")
        .iter()
        .for_each(|line| terminal::print(line));
    if access["required"] == false {
        terminal::print("requests without a token are accepted; `clusterctl token require` changes that");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_whole_token_is_not_sent_as_its_name() {
        let token = JoinToken::generate(identity::NodeRole::Agent, spec::ids::KeyId([1; 16]));
        assert_eq!(name_of(token.to_string()).unwrap(), token.id);
        assert_eq!(name_of("ann".to_owned()).unwrap(), "ann");
        assert!(name_of(AccessToken::generate().to_string()).is_err());
    }
}
