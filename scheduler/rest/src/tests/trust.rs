//! Tests of the routes about the CA and join tokens.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::poll;
use identity::{JoinToken, NodeRole};
use master::certificates;
use serde_json::json;
use state::{Command, Outcome, TrustCommand};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::{TestMaster, soon};
use crate::routes::{HandlerCall, RouteMatch};

#[tokio::test]
async fn a_ca_and_its_tokens_are_created_listed_and_removed() {
    let master = TestMaster::new(0).await;
    let missing = master.get("/v1/ca").await.expect(404);
    assert!(missing["message"].as_str().unwrap().contains("clusterctl ca init"), "{missing}");
    master.post("/v1/join-tokens?role=agent", json!(null)).await.expect(409);

    let authority = master.post("/v1/ca", json!(null)).await.expect(200);
    assert_eq!(master.get("/v1/ca").await.expect(200), authority);
    assert!(authority["certificate"].as_str().unwrap().starts_with("-----BEGIN CERTIFICATE-----"));
    master.post("/v1/ca", json!(null)).await.expect(409);

    let created = master.post("/v1/join-tokens?role=master&seconds=60", json!(null)).await.expect(201);
    let token: JoinToken = created["token"].as_str().unwrap().parse().unwrap();
    assert_eq!(token.authority.to_string(), authority["fingerprint"]);
    let listed = master.get("/v1/join-tokens").await;
    let tokens = listed.expect(200)["tokens"].clone();
    assert_eq!((tokens[0]["id"].as_str(), &tokens[0]["singleUse"]), (Some(&*token.id), &json!(true)));
    assert!(!listed.text.contains(created["token"].as_str().unwrap()), "the secret is shown once");
    let path = format!("/v1/join-tokens/{}", token.id);
    assert_eq!(master.delete(&path).await.status, 204);
    master.delete(&path).await.expect(404);

    let created = master.post("/v1/join-tokens?role=master&reusable=true", json!(null)).await.expect(201);
    assert_eq!(created["seconds"], 3600);
    assert_eq!(master.get("/v1/join-tokens").await.expect(200)["tokens"][0]["singleUse"], false);

    let next = master.post("/v1/ca/rotate", json!(null)).await.expect(200);
    assert_ne!(next["fingerprint"], authority["fingerprint"]);
}

#[tokio::test]
async fn the_audit_log_says_whether_a_ca_was_created_or_refused() {
    let master = TestMaster::new(0).await;
    master.post("/v1/ca", json!(null)).await.expect(200);
    let keys = master.cluster.tls.identity().unwrap();
    master.post("/v1/ca", json!(null)).await.expect(409);
    assert!(Arc::ptr_eq(&keys, &master.cluster.tls.identity().unwrap()), "a refused CA has no keys");
    let log = master.get("/v1/audit").await.expect(200);
    let entries = log["entries"].as_array().unwrap().iter().filter(|entry| entry["request"] == "POST /v1/ca");
    let refusals: Vec<Option<&str>> = entries.map(|entry| entry["refusal"].as_str()).collect();
    assert!(matches!(&refusals[..], [None, Some(refusal)] if refusal.contains("another CA")), "{log}");
}

/// Each would have other keys.
#[tokio::test]
async fn of_two_requests_for_a_ca_at_the_same_time_one_is_refused() {
    let master = TestMaster::new(0).await;
    let create = async || master.post("/v1/ca", json!(null)).await.status.as_u16();
    let (one, other) = tokio::join!(create(), create());
    assert_eq!([one.min(other), one.max(other)], [200, 409]);
}

#[tokio::test]
async fn the_state_refuses_a_client_that_may_not_change_the_ca_or_join_tokens() {
    let master = TestMaster::new(0).await;
    let refusal = async |path: &str| {
        let (api, request) = master.without_route_rules("POST", path);
        let (api, body) = (&Arc::new(api), &Bytes::new());
        let call = HandlerCall { api, request: &request, body, id: "/", item: "" };
        (RouteMatch::of("POST", &request.path).operation.handler)(call).await.expect_err(path).text()
    };
    let refused = refusal("/v1/ca").await;
    assert!(refused.contains("'ann' is for the group /shop"), "{refused}");
    assert!(master.cluster.tls.identity().is_none(), "a leader would record the CA of these keys");

    master.post("/v1/ca", json!(null)).await.expect(200);
    let before = master.cluster.state().trust.clone();
    for path in ["/v1/ca", "/v1/ca/rotate", "/v1/join-tokens?role=agent", "/v1/join-tokens?role=master"] {
        let refused = refusal(path).await;
        assert!(refused.contains("'ann' is for the group /shop"), "{path}: {refused}");
    }
    assert_eq!(master.cluster.state().trust, before);
}

/// Other requests may do so at the same time, and each second the leader itself.
#[tokio::test]
async fn a_join_token_is_created_while_a_new_leader_records_its_ca() {
    let (before, dir) = (TestMaster::new(0).await, tempfile::tempdir().unwrap());
    before.cluster.tls.load(dir.path()).unwrap();
    before.post("/v1/ca", json!(null)).await.expect(200);
    let authority = before.cluster.state().trust.authority.clone().unwrap();
    let leader = TestMaster::new(0).await;
    leader.cluster.tls.load(dir.path()).unwrap();
    let mut creating = pin!(certificates::create_token(&leader.cluster, None, NodeRole::Agent, false, 60));
    assert!(poll!(&mut creating).is_pending());
    let recorded = Command::Trust(TrustCommand::SetAuthority { authority, replaces: None });
    assert_eq!(leader.propose(recorded).await, Outcome::Done);
    creating.await.unwrap();
}

#[tokio::test]
async fn both_cas_are_shown_until_the_masters_have_certificates_of_the_new_one() {
    let master = TestMaster::new(0).await;
    let first = master.post("/v1/ca", json!(null)).await.expect(200);
    assert_eq!(first["previousCertificate"], json!(null));
    let next = master.post("/v1/ca/rotate", json!(null)).await.expect(200);
    assert_eq!(next["previousCertificate"], first["certificate"]);
    let updating = certificates::run(master.cluster.clone(), Vec::new(), CancellationToken::new());
    let _updating = AbortOnDropHandle::new(tokio::spawn(updating));
    let updated = async {
        while master.get("/v1/ca").await.expect(200)["previousCertificate"] != json!(null) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    soon(updated).await;
    assert_eq!(master.get("/v1/ca").await.expect(200)["certificate"], next["certificate"]);
}

#[tokio::test]
async fn invalid_requests_about_tokens_and_agents_say_what_is_missing() {
    let master = TestMaster::new(1).await;
    for (path, status) in [
        ("/v1/join-tokens", 422),
        ("/v1/join-tokens?role=root", 422),
        ("/v1/join-tokens?role=agent&seconds=0", 422),
        ("/v1/ca/rotate", 409),
        ("/v2/agents/none/revoke", 404),
        (&*format!("/v2/agents/{}/revoke", master.agent(1)), 409),
    ] {
        let refused = master.post(path, json!(null)).await.expect(status);
        assert!(!refused["message"].as_str().unwrap().is_empty(), "{path}");
    }
    master.get("/v1/ca/rotate").await.expect(405);
}
