//! Tests of requests during a change of leader: a change that surely had no effect is sent to the next
//! leader, one that may have had an effect is reported as such, and no request hangs.

use std::time::Duration;

use master::context::CommandError;
use serde_json::json;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::time::Instant;

use super::leader_proxy::served;
use super::{TestMaster, follows, leads, others_wait};

/// The address of a stopped leader. Nothing listens there.
const GONE: &str = "127.0.0.1:1";

/// Starts a leader that accepts requests and never responds. It signals each request.
async fn hanging() -> (String, tokio::sync::mpsc::Receiver<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (seen, requests) = tokio::sync::mpsc::channel(8);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let seen = seen.clone();
            tokio::spawn(async move {
                let mut buffer = [0; 4096];
                while stream.read(&mut buffer).await.is_ok_and(|read| read > 0) {
                    let _ = seen.send(()).await;
                }
            });
        }
    });
    (address, requests)
}

/// Starts a leader that closes the connection after it has read a request. It signals each request.
async fn breaking() -> (String, tokio::sync::mpsc::Receiver<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (broke, requests) = tokio::sync::mpsc::channel(8);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read(&mut [0; 4096]).await;
            drop(stream);
            let _ = broke.send(()).await;
        }
    });
    (address, requests)
}

async fn follower(leader: Option<&str>) -> TestMaster {
    let master = TestMaster::at("m9:80", 0).await;
    master.cluster.set_leadership(follows(1, leader));
    master
}

fn sleeper() -> serde_json::Value {
    json!({"id": "/a", "cmd": "true"})
}

#[tokio::test(start_paused = true)]
async fn without_a_leader_it_is_503_with_retry_after() {
    let master = follower(None).await;
    let began = Instant::now();
    let answer = master.post("/v2/apps", sleeper()).await;
    assert_eq!(answer.expect(503), json!({"message": "Could not determine the current leader"}));
    assert_eq!((answer.header("retry-after"), answer.header("content-type")), ("1", "application/json"));
    // Now there has been no leader for longer than an election takes.
    tokio::time::sleep_until(began + Duration::from_millis(1100)).await;
    let began = Instant::now();
    let at_once: Vec<_> = futures_util::future::join_all((0..20).map(|_| master.get("/v2/apps"))).await;
    assert!(at_once.iter().all(|answer| answer.status == 503));
    assert!(began.elapsed() < Duration::from_millis(900), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn an_old_master_says_that_the_cluster_goes_on_without_it() {
    let master = follower(None).await;
    master.cluster.superseded.set("stop it".to_owned()).unwrap();
    let answer = master.get("/v2/apps").await;
    assert_eq!(answer.expect(503), json!({"message": "stop it"}));
    assert_eq!(
        answer.header("x-gantry-try-later"),
        "true",
        "clients do not say that masters are to be started"
    );
    // Nor does it take changes after the old masters have elected a leader.
    for leadership in [follows(2, Some(GONE)), leads(3, "m9:80")] {
        master.cluster.set_leadership(leadership);
        assert_eq!(master.post("/v2/apps", sleeper()).await.expect(503), json!({"message": "stop it"}));
    }
}

#[tokio::test]
async fn an_election_is_waited_for() {
    let (master, leader) = (follower(None).await, served(0).await);
    let electing = async {
        others_wait().await;
        master.cluster.set_leadership(follows(2, Some(&leader.cluster.options.advertised_http)));
    };
    let (answer, ()) = tokio::join!(master.post("/v2/apps", sleeper()), electing);
    answer.expect(201);
    // This master may be elected itself.
    master.cluster.set_leadership(follows(3, None));
    let electing = async {
        others_wait().await;
        master.cluster.set_leadership(follows(4, Some("m9:80")));
        others_wait().await;
        master.cluster.set_leadership(leads(4, "m9:80"));
    };
    let (answer, ()) = tokio::join!(master.post("/v2/apps", sleeper()), electing);
    answer.expect(201);
    assert!(master.cluster.state().app(&"/a".parse().unwrap()).is_some());
}

#[tokio::test]
async fn a_leader_that_cannot_be_reached_is_502_soon() {
    let master = follower(Some(GONE)).await;
    for (method, body) in [("GET", ""), ("POST", r#"{"id": "/a", "cmd": "true"}"#)] {
        let began = Instant::now();
        let answer = master.call(method, "/v2/apps", body).await;
        assert_eq!(answer.expect(502), json!({"message": "Connection to leader refused."}));
        assert_eq!(answer.header("retry-after"), "1", "nothing was done");
        assert!(began.elapsed() < Duration::from_secs(5));
    }
}

#[tokio::test]
async fn a_request_that_the_old_leader_never_got_goes_to_the_new_one() {
    let (master, next) = (follower(Some(GONE)).await, served(0).await);
    let electing = async {
        others_wait().await;
        master.cluster.set_leadership(follows(2, None));
        others_wait().await;
        master.cluster.set_leadership(follows(2, Some(&next.cluster.options.advertised_http)));
    };
    let (answer, ()) = tokio::join!(master.post("/v2/apps", sleeper()), electing);
    answer.expect(201);
    assert!(next.cluster.state().app(&"/a".parse().unwrap()).is_some());
}

#[tokio::test]
async fn a_leader_that_hangs_is_left_when_another_one_leads() {
    let ((hangs, mut requests), next) = (hanging().await, served(0).await);
    let master = follower(Some(&hangs)).await;
    let at = next.cluster.options.advertised_http.clone();
    let electing = async {
        requests.recv().await;
        master.cluster.set_leadership(follows(2, Some(&at)));
    };
    let (read, ()) = tokio::join!(master.get("/v2/apps"), electing);
    assert_eq!(read.expect(200), json!({"apps": []}));

    // The change may have been made, so it is not sent again.
    master.cluster.set_leadership(follows(3, Some(&hangs)));
    let electing = async {
        requests.recv().await;
        master.cluster.set_leadership(follows(4, Some(&at)));
    };
    let began = Instant::now();
    let (change, ()) = tokio::join!(master.post("/v2/apps", sleeper()), electing);
    let message = "Connection to leader timed out. The change may or may not have taken effect.";
    assert_eq!(change.expect(504), json!({"message": message}));
    assert_eq!(change.header("retry-after"), "");
    assert!(began.elapsed() < Duration::from_secs(6), "{:?}", began.elapsed());
    assert!(next.cluster.state().apps.is_empty());
}

#[tokio::test]
async fn a_change_whose_response_is_cut_off_has_an_unknown_outcome() {
    let (leader, _requests) = breaking().await;
    let master = follower(Some(&leader)).await;
    let answer = master.post("/v2/apps", sleeper()).await;
    let message = "Failed to successfully establish a connection to the leader. \
                   The change may or may not have taken effect.";
    assert_eq!(answer.expect(502), json!({"message": message}));
    assert_eq!(answer.header("retry-after"), "");
}

#[tokio::test]
async fn a_read_that_ends_two_leaders_is_not_sent_to_a_third() {
    let (first, second, third) = (breaking().await, breaking().await, served(0).await);
    let master = follower(Some(&first.0)).await;
    let ((_, mut first), (at_second, mut second)) = (first, second);
    let electing = async {
        first.recv().await;
        master.cluster.set_leadership(follows(2, Some(&at_second)));
        second.recv().await;
        master.cluster.set_leadership(follows(3, Some(&third.cluster.options.advertised_http)));
    };
    let (answer, ()) = tokio::join!(master.get("/v2/apps"), electing);
    let message = answer.expect(502)["message"].as_str().unwrap().to_owned();
    assert!(message.starts_with("Two leaders in turn broke off"), "{message}");
    assert_eq!(answer.header("retry-after"), "", "it must not be repeated");
    // A request that did not stop a leader is still answered.
    master.get("/v2/apps").await.expect(200);
}

#[tokio::test]
async fn a_change_that_lost_its_leader_on_the_way_goes_to_the_next_one() {
    let (old, next) = (served(0).await, served(0).await);
    old.fake.fail(Some(CommandError::NotLeader));
    let at = next.cluster.options.advertised_http.clone();
    for (method, body, status) in [("POST", r#"{"id": "/a", "cmd": "true"}"#, 201), ("GET", "", 200)] {
        old.cluster.set_leadership(leads(1, &old.cluster.options.advertised_http));
        let electing = async {
            others_wait().await;
            old.cluster.set_leadership(follows(2, Some(&at)));
        };
        let (answer, ()) = tokio::join!(old.call(method, "/v2/apps", body), electing);
        answer.expect(status);
    }
    assert!(next.cluster.state().app(&"/a".parse().unwrap()).is_some());
    // There is no other leader: the response says at once that nothing was changed.
    old.cluster.set_leadership(leads(3, &old.cluster.options.advertised_http));
    let answer = old.post("/v2/apps", json!({"id": "/b", "cmd": "true"})).await;
    assert_eq!(answer.expect(503), json!({"message": "this master does not lead"}));
    assert_eq!(answer.header("retry-after"), "1");
}

#[tokio::test]
async fn a_deposed_leader_proxies_to_the_new_one_instead_of_responding_404() {
    let (old, next) = (served(0).await, served(0).await);
    // The old leader does not know the app yet, and would respond that it does not exist.
    next.app("/late", json!({})).await;
    *next.fake.known.lock() = vec![super::fake_membership::master(2, "m2")];
    old.fake.fail(Some(CommandError::NotLeader));
    for (method, target, body, status) in [
        ("PATCH", "/v2/apps/late", r#"{"cpus": 2}"#, 200),
        ("DELETE", "/v2/masters/m2", "", 200),
        ("DELETE", "/v2/leader?to=m2", "", 200),
    ] {
        old.cluster.set_leadership(leads(1, &old.cluster.options.advertised_http));
        let electing = async {
            others_wait().await;
            old.cluster.set_leadership(follows(2, Some(&next.cluster.options.advertised_http)));
        };
        let (answer, ()) = tokio::join!(old.call(method, target, body), electing);
        answer.expect(status);
    }
}

#[tokio::test]
async fn an_event_stream_waits_for_a_leader_that_answers() {
    let (follower, leader) = (follower(Some(GONE)).await, served(0).await);
    let leader = &leader.cluster.options.advertised_http;
    let opened = super::events::open(&follower, "/v2/events", "text/event-stream");
    let elected = async { follower.cluster.set_leadership(follows(2, Some(leader))) };
    let (response, ()) = tokio::join!(opened, elected);
    assert_eq!(response.status(), 302);
    assert_eq!(response.headers()["location"], format!("http://{leader}/v2/events"));
}
