//! `clusterctl token`: tokens with which machines join the cluster, and tokens with which people and programs use it.

use anyhow::{Context, bail, ensure};
use api::{AccessTokenInfo, AccessTokenList, JoinTokenList, NewAccessToken, NewJoinToken};
use client::{MasterClient, Method, StatusCode};
use identity::{AccessToken, JoinToken};
use serde_json::{Value, json as value};

use crate::args::{CreateTokenArgs, Output, TokenRole, TokenVerb};
use crate::lookups::ids::url_segment;
use crate::output::listing::parse;
use crate::output::table::{print_done, print_json, table, text};
use crate::output::terminal;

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
            let (id, tokens) = (name_of(id)?, master.get::<JoinTokenList>("/v1/join-tokens").await?);
            let known = tokens.tokens.iter().find(|token| token.id == id);
            let known = known.with_context(|| {
                format!("there is no token {id} for machines; `clusterctl tokens list` shows them")
            })?;
            let role = if known.role == "master" { TokenRole::Master } else { TokenRole::Agent };
            let reusable = role == TokenRole::Master && !known.single_use;
            create(
                master,
                output,
                &CreateTokenArgs { role, name: None, group: None, unix_user: None, reusable, ttl: None },
            )
            .await?;
            remove(master, &id).await
        }
        TokenVerb::Require { off } => {
            let method = if off { Method::DELETE } else { Method::PUT };
            master.execute(method, "/v1/tokens-required", None).await?;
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
        "this is an access token itself, and it is still valid: give its name, which `clusterctl tokens list` shows"
    );
    Ok(given.parse::<JoinToken>().map_or(given, |token| token.id))
}

/// Creates a token, and returns the master's answer.
pub(super) async fn request(master: &MasterClient, args: &CreateTokenArgs) -> anyhow::Result<Value> {
    let CreateTokenArgs { role, name, group, unix_user, reusable, ttl } = args;
    if unix_user.is_some() {
        ensure!(!role.is_for_machines(), "tokens of machines have no --unix-user");
    }
    ensure!(
        !reusable || *role == TokenRole::Master,
        "--reusable is for master tokens: all others are reusable anyway"
    );
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.append_pair("role", role.name());
    if let Some(ttl) = ttl {
        query.append_pair("seconds", &ttl.as_secs().to_string());
    }
    let path = if role.is_for_machines() {
        ensure!(name.is_none() && group.is_none(), "tokens of machines have neither --name nor --group");
        if *reusable {
            query.append_pair("reusable", "true");
        }
        "/v1/join-tokens"
    } else {
        for (key, given) in [("name", name), ("group", group), ("unixUser", unix_user)] {
            if let Some(given) = given {
                query.append_pair(key, given);
            }
        }
        "/v1/tokens"
    };
    Ok(master.call(Method::POST, &format!("{path}?{}", query.finish()), None).await?)
}

async fn create(master: &MasterClient, output: Output, args: &CreateTokenArgs) -> anyhow::Result<()> {
    let created = request(master, args).await?;
    if output == Output::Json {
        return print_json(&created);
    }
    terminal::print(&match args.role.is_for_machines() {
        true => parse::<NewJoinToken>(&created)?.token,
        false => parse::<NewAccessToken>(&created)?.token,
    });
    Ok(())
}

/// Removes an access token with this name, or else a token of machines with this id.
async fn remove(master: &MasterClient, token: &str) -> anyhow::Result<()> {
    for kind in ["tokens", "join-tokens"] {
        match master.execute(Method::DELETE, &format!("/v1/{kind}/{}", url_segment(token)), None).await {
            Err(error) if error.has_status(StatusCode::NOT_FOUND) => {}
            removed => return Ok(removed?),
        }
    }
    bail!("there is no token {token}; `clusterctl tokens list` shows them")
}

async fn list(master: &MasterClient, output: Output) -> anyhow::Result<()> {
    let (access, join): (Value, Value) =
        (master.get("/v1/tokens").await?, master.get("/v1/join-tokens").await?);
    if output == Output::Json {
        return print_json(&value!({
            "required": access["required"], "access": access["tokens"], "machines": join["tokens"],
        }));
    }
    let (access, join): (AccessTokenList, JoinTokenList) = (parse(&access)?, parse(&join)?);
    let mut rows = table(&["TOKEN", "ROLE", "GROUP", "USED", "ENDS"]);
    for AccessTokenInfo { holder, expires_at, .. } in access.tokens {
        rows.add_row([holder.name, holder.role.into(), holder.group, "-".to_owned(), text(expires_at)]);
        rows.add_note(&holder.unix_user.map(|user| format!("runs as {user}")).unwrap_or_default());
    }
    for token in join.tokens {
        let used = match (token.single_use, token.used) {
            (true, true) => "yes",
            (true, false) => "no",
            (false, _) => "-",
        };
        rows.add_row([
            token.id,
            token.role.into(),
            "-".to_owned(),
            used.to_owned(),
            token.expires_at.to_string(),
        ]);
    }
    rows.lines(&[], "no tokens; `clusterctl tokens create --help` says how to make one")
        .iter()
        .for_each(|line| terminal::print(line));
    if !access.required {
        terminal::print("requests without a token are accepted; `clusterctl tokens require` changes that");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_whole_token_is_not_sent_as_its_name() {
        let token = JoinToken::generate(identity::NodeRole::Agent, base::ids::KeyId([1; 16]));
        assert_eq!(name_of(token.to_string()).unwrap(), token.id);
        assert_eq!(name_of("ann".to_owned()).unwrap(), "ann");
        assert!(name_of(AccessToken::generate().to_string()).is_err());
    }
}
