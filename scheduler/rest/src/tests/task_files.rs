//! Tests of transfers between clients and tasks, through the leader and through another master.

use api::limits::BODY_BYTES_MAX;
use identity::NodeStream;
use master::context::StreamSource;
use serde_json::json;
use spec::wire::TaskState;
use tokio::net::{TcpListener, TcpStream};
use transfer::{AgentCall, TransferBody, TransferError, TransferResult, tunnel};

use super::leader_proxy::served;
use super::{TestMaster, accept, follows, soon};

/// Answers the next call in place of the agent, with what it has got.
async fn answer_next(leader: &mut TestMaster) {
    async fn answer(call: AgentCall, body: TransferBody) -> TransferResult {
        match call {
            AgentCall::ReadFiles(at) => Ok(at.path.into_bytes().into()),
            _ => Err(TransferError::NoSpace(format!("{} bytes", body.into_bytes(usize::MAX).await?.len()))),
        }
    }
    let (_, source, session) = accept(soon(leader.streams.recv()).await.unwrap());
    let StreamSource::Tunnel(caller) = source else { panic!("{source:?}") };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let dialled = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    caller.send(NodeStream::plain(listener.accept().await.unwrap().0)).unwrap();
    tokio::spawn(async move {
        let _open = session;
        let _closed = tunnel::serve_each(dialled, |call, body| Some(answer(call, body))).await;
        // An end of the session could overtake the answer.
        std::future::pending::<()>().await;
    });
}

#[tokio::test]
async fn a_follower_streams_both_bodies_whatever_their_size() {
    let mut leader = served(1).await;
    leader.app("/a", json!({})).await;
    let path = format!("/v1/files/{}?path=out+1", leader.task("/a", 1, TaskState::Running).await);
    let follower = TestMaster::at("m2:80", 0).await;
    follower.cluster.set_leadership(follows(1, Some(&leader.cluster.options.advertised_http)));
    let (read, ()) = tokio::join!(follower.get(&path), answer_next(&mut leader));
    assert_eq!((read.text.as_str(), read.header("content-type")), ("out 1", "application/x-tar"));
    let large = vec![0_u8; 2 * BODY_BYTES_MAX];
    // The leader uses the first tunnel again, if that is ready by now.
    let other_tunnel = async {
        answer_next(&mut leader).await;
        std::future::pending().await
    };
    let written = tokio::select! {
        written = follower.call("PUT", &path, large) => written,
        never = other_tunnel => never,
    };
    assert_eq!(written.expect(507)["message"], format!("{} bytes", 2 * BODY_BYTES_MAX));
}

#[tokio::test]
async fn a_transfer_needs_a_task_and_a_path() {
    let mut leader = TestMaster::new(1).await;
    leader.app("/a", json!({})).await;
    let task = leader.task("/a", 1, TaskState::Running).await;
    leader.get(&format!("/v1/files/{task}")).await.expect(422);
    leader.get(&format!("/v1/files/{task}?path=a%00")).await.expect(422);
    leader.get("/v1/files/a?path=out").await.expect(404);
}
