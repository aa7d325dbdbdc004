//! REST requests of the fault tests, and the meaning of their responses for the recorded history.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use harness::http::{self, HttpResponse, RequestError};
use harness::wait_until;
use serde_json::{Value, json};

use super::netns_cluster::{NetnsCluster, Role};
use crate::history::{Call, CallOutcome, RegisterField, RegisterFields};
use crate::machines::network::NetworkNode;

/// Maximum time for a response; the outcome of an operation that takes longer is unknown.
pub const TIMEOUT: Duration = Duration::from_secs(5);

/// Sends a request with its own timeout.
pub fn send_within(
    timeout: Duration,
    address: SocketAddr,
    method: &str,
    path: &str,
    body: &Value,
) -> Result<HttpResponse, RequestError> {
    http::tcp_within(address, timeout, method, path, &http::json_body(body))
}

/// Sends a request and returns the status and the body.
pub fn call(
    address: SocketAddr,
    method: &str,
    path: &str,
    body: &Value,
) -> Result<(u16, Value), RequestError> {
    send_within(TIMEOUT, address, method, path, body).map(|reply| (reply.status, reply.json()))
}

/// Sends a GET request that must succeed, and returns the body.
pub fn get(address: SocketAddr, path: &str) -> anyhow::Result<Value> {
    let (status, body) = call(address, "GET", path, &Value::Null)?;
    ensure!(status == 200, "{address} GET {path}: {status} {body}");
    Ok(body)
}

/// Sends a change that must be accepted.
pub fn change(address: SocketAddr, method: &str, path: &str, body: &Value) -> anyhow::Result<()> {
    let (status, answer) = call(address, method, path, body)?;
    ensure!(status < 300, "{address} {method} {path}: {status} {answer}");
    Ok(())
}

/// Returns the leader according to the first master that knows one.
pub fn leader(cluster: &NetnsCluster) -> Option<NetworkNode> {
    let masters = cluster.processes.iter().filter(|member| member.role == Role::Master);
    let known_leader = |address: SocketAddr| {
        let answer = http::tcp_within(address, Duration::from_millis(500), "GET", "/v2/leader", &[]).ok()?;
        answer.json()["leader"].as_str()?.parse::<SocketAddr>().ok()
    };
    let leader =
        masters.filter(|member| member.is_started()).find_map(|member| known_leader(member.http()))?;
    cluster.processes.iter().find(|member| member.http() == leader).map(|member| member.node)
}

/// Waits until a master knows the leader. After a pause of the leader there is none for a moment.
pub fn wait_for_leader(cluster: &NetnsCluster) -> anyhow::Result<NetworkNode> {
    wait_until("a leader", || leader(cluster).context("no master knows one"))
}

/// Returns method, path and body of the request for a call on an app.
pub fn request(id: &str, call: Call) -> (&'static str, String, Value) {
    let app = format!("/v2/apps{id}");
    let forced = format!("{app}?force=true");
    match call {
        Call::Read => ("GET", app, Value::Null),
        Call::Delete => ("DELETE", forced, Value::Null),
        Call::Set(RegisterField::Label, value) => {
            ("PATCH", forced, json!({"labels": {"v": value.to_string()}}))
        }
        Call::Set(RegisterField::Variable, value) => {
            ("PATCH", forced, json!({"env": {"W": value.to_string()}}))
        }
        Call::Set(RegisterField::Instances, value) => ("PATCH", forced, json!({"instances": value})),
        Call::Create([label, variable, instances]) => {
            let body = json!({
                "id": id, "cmd": "exec sleep 1000000", "cpus": 0.01, "mem": 16, "instances": instances,
                "labels": {"v": label.to_string()}, "env": {"W": variable.to_string()},
                "backoffSeconds": 0, "backoffFactor": 1, "taskKillDelaySeconds": 1,
            });
            ("POST", "/v2/apps?force=true".to_owned(), body)
        }
    }
}

/// Converts the response to a call into its outcome. The error describes a response that no client should
/// ever get.
pub fn outcome(call: Call, reply: &Result<HttpResponse, RequestError>) -> Result<CallOutcome, String> {
    let reply = match reply {
        Err(RequestError::Broken(_)) => return Ok(CallOutcome::Unknown),
        Err(RequestError::NotConnected(..) | RequestError::Closed) => return Ok(CallOutcome::Failed),
        Err(RequestError::Invalid(error)) => return Err(format!("{call}: {error}")),
        Ok(reply) => reply,
    };
    let (status, body) = (reply.status, &reply.json());
    match (call, status) {
        (Call::Create(_), 201) | (Call::Set(..) | Call::Delete, 200) => Ok(CallOutcome::Done),
        (Call::Read, 200) => match fields(&body["app"]) {
            Some(fields) => Ok(CallOutcome::Found(fields)),
            None => Err(format!("{call}: 200 {body}")),
        },
        (Call::Create(_), 409) if is_locked(body) => Ok(CallOutcome::Failed),
        (Call::Create(_), 409) => Ok(CallOutcome::Exists),
        (Call::Set(..) | Call::Delete | Call::Read, 404) => Ok(CallOutcome::Absent),
        (Call::Set(..) | Call::Delete, 409) if is_locked(body) => Ok(CallOutcome::Failed),
        (_, 502..=504) if reply.is_not_applied() => Ok(CallOutcome::Failed),
        (_, 502..=504) => Ok(CallOutcome::Unknown),
        _ => Err(format!("{call}: {status} {body}")),
    }
}

fn is_locked(body: &Value) -> bool {
    body["deployments"].is_array()
}

/// Returns the register fields of an app in the JSON of the API.
pub fn fields(app: &Value) -> Option<RegisterFields> {
    let number = |value: &Value| value.as_str()?.parse().ok();
    Some([number(&app["labels"]["v"])?, number(&app["env"]["W"])?, app["instances"].as_u64()?])
}

/// Returns the list under `key`.
pub fn list<'a>(listing: &'a Value, key: &str) -> anyhow::Result<&'a Vec<Value>> {
    listing[key].as_array().with_context(|| format!("no `{key}` in {listing}"))
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use client::ConnectionProblem;

    use super::*;

    #[test]
    fn responses_become_outcomes() {
        let app = json!({"app": {"labels": {"v": "4"}, "env": {"W": "5"}, "instances": 2}});
        let locked = json!({"message": "App is locked", "deployments": []});
        let none = Value::Null;
        let cases: [(Call, u16, &Value, Option<CallOutcome>); 13] = [
            (Call::Create([1, 2, 3]), 201, &none, Some(CallOutcome::Done)),
            (Call::Create([1, 2, 3]), 409, &none, Some(CallOutcome::Exists)),
            (Call::Create([1, 2, 3]), 409, &locked, Some(CallOutcome::Failed)),
            (Call::Set(RegisterField::Label, 1), 200, &none, Some(CallOutcome::Done)),
            (Call::Set(RegisterField::Label, 1), 404, &none, Some(CallOutcome::Absent)),
            (Call::Set(RegisterField::Label, 1), 500, &none, None),
            (Call::Set(RegisterField::Label, 1), 504, &none, Some(CallOutcome::Unknown)),
            (Call::Delete, 200, &none, Some(CallOutcome::Done)),
            (Call::Delete, 503, &none, Some(CallOutcome::Unknown)),
            (Call::Read, 200, &app, Some(CallOutcome::Found([4, 5, 2]))),
            (Call::Read, 200, &none, None),
            (Call::Read, 404, &none, Some(CallOutcome::Absent)),
            (Call::Create([1, 2, 3]), 422, &none, None),
        ];
        for (call, status, body, expected) in cases {
            let reply = HttpResponse { status, body: body.to_string(), retry_after: false };
            assert_eq!(outcome(call, &Ok(reply)).ok(), expected, "{call} {status} {body}");
        }
        let not_applied = HttpResponse { status: 503, body: String::new(), retry_after: true };
        assert_eq!(outcome(Call::Delete, &Ok(not_applied)), Ok(CallOutcome::Failed));
        let refused =
            RequestError::NotConnected(ConnectionProblem::Refused, ErrorKind::ConnectionRefused.into());
        assert_eq!(outcome(Call::Delete, &Err(refused)), Ok(CallOutcome::Failed));
        let reset = RequestError::Broken(ErrorKind::ConnectionReset.into());
        assert_eq!(outcome(Call::Delete, &Err(reset)), Ok(CallOutcome::Unknown));
    }
}
