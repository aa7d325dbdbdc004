//! Tests of a leader whose REST API the other masters do not reach, although the log works.

use gantry_tests::in_process::{options, request, setup, start_master, with_timeout};
use master::context::options::MasterOptions;
use scheduler::master::{Master, MasterStart};
use serde_json::Value;
use tokio::net::TcpSocket;

/// Waits until the problems that the leader lists are as expected, and returns them. A master that has just joined may be one, too.
async fn problems(leader: &Master, is_expected: impl Fn(&Value) -> bool) -> Value {
    let found = async {
        loop {
            let mut status = request(leader.cluster().options.http, "GET", "/v1/status").await.json();
            if is_expected(&status["problems"]) {
                return status["problems"].take();
            }
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    };
    with_timeout("the leader lists the expected problems", found).await
}

#[tokio::test]
async fn a_master_that_does_not_reach_the_rest_api_of_the_leader_is_a_problem_until_it_does() {
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = closed.local_addr().unwrap().to_string();
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let advertised = MasterOptions { advertised_http: address.clone(), ..options("m1") };
    let leader = start_master(dirs[0].path(), advertised).await;
    let join = MasterStart::Join(vec![leader.cluster().options.rpc]);
    let follower = Master::start(setup(options("m2"), dirs[1].path(), join)).await.unwrap();

    let cause = format!("cannot reach the REST API of the leader at {address}");
    let listed = problems(&leader, |listed| listed.to_string().contains(&cause)).await;
    assert_eq!(listed[0]["name"], "m2", "{listed}");
    let metrics = request(leader.cluster().options.http, "GET", "/metrics/prometheus").await.body;
    let is_raised = |line: &&str| line.starts_with("gantry_master_cannot_proxy{") && line.ends_with(" 1");
    let raised: Vec<&str> = metrics.lines().filter(is_raised).collect();
    assert!(matches!(raised[..], [line] if line.contains("\"m2\"")), "{raised:?}");
    let http = follower.cluster().options.http;
    let refused = request(http, "GET", "/v2/apps?extensions=true").await;
    assert!(refused.status == 503 && refused.body.contains(&cause), "{refused:?}");
    assert_eq!(request(http, "GET", "/v2/apps").await.status, 502, "as Marathon answers");

    let _open = closed.listen(64).unwrap();
    let left = problems(&leader, |listed| listed.as_array().is_some_and(|all| all.len() == 1)).await;
    assert!(left[0]["reason"].to_string().contains("two masters tolerate no failure"), "{left}");
}
