//! `clusterctl ca`: the CA of the cluster.

use std::time::Duration;

use anyhow::bail;
use api::{AgentList, AuthorityInfo};
use client::{MasterClient, Method};
use serde_json::Value;
use tokio::time::Instant;

use crate::args::{CaVerb, Output};
use crate::output::listing::parse;
use crate::output::table::print_json;
use crate::output::terminal;

/// Time for which `ca rotate` waits until all masters have the new CA. Each master looks for one once a second.
const ROTATION_WAIT: Duration = Duration::from_secs(10);
const ROTATION_POLL: Duration = Duration::from_millis(200);
/// Number of agents that a warning names.
const NAMED_MAX: usize = 10;

/// Runs a verb below `ca` that talks to a master.
pub async fn ca(master: &MasterClient, output: Output, verb: CaVerb) -> anyhow::Result<()> {
    let (method, path) = match verb {
        CaVerb::Init => (Method::POST, "/v1/ca"),
        CaVerb::Show => (Method::GET, "/v1/ca"),
        CaVerb::Rotate => (Method::POST, "/v1/ca/rotate"),
        CaVerb::ExportKey { .. } | CaVerb::Trust { .. } => bail!("this verb does not talk to a leader"),
    };
    let mut authority = master.call(method.clone(), path, None).await?;
    if matches!(verb, CaVerb::Rotate) {
        authority = finish_rotation(master, authority).await;
        // A master that has not switched yet could not prove the new CA.
        if let AuthorityInfo { fingerprint, previous_certificate: None, .. } = parse(&authority)? {
            crate::contexts::update_active(|context| context.fingerprint = Some(fingerprint))?;
        }
    }
    if output == Output::Json {
        return print_json(&authority);
    }
    let authority: AuthorityInfo = parse(&authority)?;
    terminal::print(&format!("fingerprint {}", authority.fingerprint));
    if matches!(verb, CaVerb::Rotate) {
        // Masters keep them until all of them have feature level 15.
        terminal::print(
            "join tokens end with their CA: revoke those that `clusterctl tokens list` still shows",
        );
    }
    if method == Method::GET {
        // A certificate has no control characters, and keeps its lines.
        certificates(authority).lines().for_each(terminal::print);
    } else {
        terminal::print(
            "state files lack its key: save it with `clusterctl ca export-key FILE --data-dir DIR` on the machine of a master",
        );
    }
    Ok(())
}

/// Waits until all masters have the new CA on their disks, where `ca export-key` reads it, and warns of machines that have not
/// got it. Returns the latest answer about the CA. The rotation is done, so no failed request is an error.
async fn finish_rotation(master: &MasterClient, mut authority: Value) -> Value {
    // Agents that are connected now reconnect soon, for their new certificates.
    let agents = master.get("/v2/agents").await;
    let is_rotating = |authority: &Value| {
        parse::<AuthorityInfo>(authority).is_ok_and(|authority| authority.previous_certificate.is_some())
    };
    let deadline = Instant::now() + ROTATION_WAIT;
    while is_rotating(&authority) && Instant::now() < deadline {
        tokio::time::sleep(ROTATION_POLL).await;
        authority = master.get("/v1/ca").await.unwrap_or(authority);
    }
    if is_rotating(&authority) {
        terminal::print_error(
            "warning: a master still has the CA before this one; `clusterctl masters` shows which one is away. It trusts the \
             old CA and masters that were removed meanwhile until it is back. Export the key on another one",
        );
    }
    let unread = |_| {
        Some(
            "warning: look for agents that are away and still have the old CA: `clusterctl agents`"
                .to_owned(),
        )
    };
    if let Some(warning) = agents.map_or_else(unread, |agents| absent_agents(&agents)) {
        terminal::print_error(&warning);
    }
    authority
}

/// Returns a warning if agents are away, and so do not learn of a new CA.
fn absent_agents(listed: &AgentList) -> Option<String> {
    let absent: Vec<_> = listed.agents.iter().filter(|agent| !agent.is_responding()).collect();
    let names: Vec<String> = absent.iter().take(NAMED_MAX).map(|agent| agent.hostname.clone()).collect();
    let more = if absent.len() > NAMED_MAX { " and more in `clusterctl agents`" } else { "" };
    (!absent.is_empty()).then(|| {
        format!(
            "warning: agents that are away obey the holder of the old CA until they reach these masters again: {}{more}",
            names.join(", ")
        )
    })
}

/// Returns the certificate of the CA. While masters still have certificates of the CA before it, the certificate of the former CA
/// follows. Programs read both from one text, and skip what is between them.
fn certificates(authority: AuthorityInfo) -> String {
    let AuthorityInfo { certificate, previous_certificate, .. } = authority;
    match previous_certificate {
        None => certificate,
        Some(previous) => {
            format!("{certificate}some masters still have certificates of the CA before it:\n{previous}")
        }
    }
}

/// Returns for how long the certificate of a master or an agent is valid; an empty text if it has none.
pub fn certificate(days_left: Option<u64>) -> String {
    days_left.map_or_else(String::new, |days| format!("certificate: {days} days left"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::typed;

    #[test]
    fn a_rotation_names_the_agents_that_are_away() {
        let agent = |host: &str, presence: &str| json!({"hostname": host, "presence": presence});
        assert_eq!(absent_agents(&typed!({"agents": [agent("a", "connected")]})), None);
        let mut agents =
            json!({"agents": [agent("a", "connected"), agent("b", "lost"), agent("c", "connected")]});
        agents["agents"][2]["silentSeconds"] = 3.into();
        assert!(absent_agents(&typed!(agents)).is_some_and(|warning| warning.ends_with("again: b, c")));
    }

    #[test]
    fn both_cas_are_printed_while_masters_use_both() {
        let authority = |previous: Value| typed!({"certificate": "new\n", "previousCertificate": previous});
        assert_eq!(certificates(authority(Value::Null)), "new\n");
        let both = certificates(authority(json!("old\n")));
        assert!(both.starts_with("new\n") && both.ends_with(":\nold\n"), "{both}");
    }
}
