//! Tests of connections that are refused: from agents of other clusters, from two agents with the same id,
//! and from programs that are no agents.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::SinkExt;
use spec::wire::{AgentMessage, Hello, MAGIC, MasterMessage, VERSION, next_epoch_term};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use uuid::Uuid;

use crate::agent_sessions::NEVER;
use crate::agent_sessions::test_agent::{
    RESPONSE_TIMEOUT, TestAgent, connect, hello, hello_back, master, receive,
};

#[tokio::test]
async fn invalid_agents_are_refused_with_a_reason() {
    let (_dir, master) = master(NEVER).await;
    let (member, _) = TestAgent::join_complete(&master, hello()).await;
    let valid = || hello_back(&member.welcome, vec![]);
    let mut ahead = valid();
    ahead.fence.index += 1_000;
    // The cluster was restored from a backup meanwhile, and an old master was started again.
    let mut restored = valid();
    restored.fence.term = next_epoch_term(restored.fence.term);
    let mut unnamed = valid();
    unnamed.info.hostname.clear();
    for (hello, word) in [
        (Hello { protocol: 11, ..valid() }, "this agent is older than 0.7.0"),
        (Hello { protocol: VERSION + 1, ..valid() }, "masters first"),
        (Hello { cluster_id: Some(Uuid::from_u128(9)), ..valid() }, "belongs to cluster"),
        // Two clusters were restored from one backup.
        (Hello { raft_group: Some(Uuid::from_u128(9)), ..valid() }, "began epoch 0 too"),
        (ahead, "set back"),
        (restored, "goes on without this master"),
        (unnamed, "host name"),
    ] {
        match TestAgent::try_join(&master, hello).await {
            Err(Some(MasterMessage::Refused { reason })) => assert!(reason.contains(word), "{reason}"),
            other => panic!("{word}: {:?}", other.err()),
        }
    }
    assert_eq!(master.cluster().state().agents.len(), 1);
    master.stop().await;
}

/// Without the reason people would take the agent for dead, and forget it.
#[tokio::test]
async fn the_reason_against_an_agent_is_shown_until_the_agent_is_accepted() {
    let (_dir, master) = master(NEVER).await;
    let (agent, _) = TestAgent::join_complete(&master, hello()).await;
    let welcome = agent.welcome.clone();
    drop(agent);
    let is_shown = async |expected: bool| {
        let mut conditions = master.cluster().agent_conditions();
        let shown = conditions
            .wait_for(|all| all.get(&welcome.agent_id).is_some_and(|one| one.refusal.is_some()) == expected);
        let shown = tokio::time::timeout(RESPONSE_TIMEOUT, shown).await;
        assert!(shown.is_ok_and(|shown| shown.is_ok()), "{expected}");
    };
    let restored_twice = Hello { raft_group: Some(Uuid::from_u128(9)), ..hello_back(&welcome, vec![]) };
    assert!(TestAgent::try_join(&master, restored_twice).await.is_err());
    is_shown(true).await;
    let (_agent, _) = TestAgent::join_complete(&master, hello_back(&welcome, vec![])).await;
    is_shown(false).await;
    master.stop().await;
}

/// Raises the limit of open files of this process to the maximum.
fn allow_files() {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    let maximum = rustix::process::Rlimit { current: limit.maximum, ..limit };
    rustix::process::setrlimit(rustix::process::Resource::Nofile, maximum).unwrap();
}

/// Sends bytes and waits until the master closes the connection.
async fn closes(address: std::net::SocketAddr, bytes: &[u8]) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let _ = stream.write_all(bytes).await;
    let mut rest = Vec::new();
    let read = tokio::time::timeout(RESPONSE_TIMEOUT, stream.read_to_end(&mut rest)).await;
    // A connection reset counts as closed.
    let _ = read.expect("the connection is closed in time");
    assert!(rest.is_empty(), "the master sends nothing before a valid hello");
}

#[tokio::test]
async fn invalid_and_silent_connections_are_closed_and_delay_no_agent() {
    let (_dir, master) = master(NEVER).await;
    let address = master.cluster().options.rpc;
    let huge = [&MAGIC[..], &u32::MAX.to_be_bytes()].concat();
    let unreadable = [&MAGIC[..], &3u32.to_be_bytes(), &[0xff; 3]].concat();
    let unexpected = [&MAGIC[..], &1u32.to_be_bytes(), &AgentMessage::Heartbeat.encode().unwrap()].concat();
    for bytes in [&b"GET / HTTP/1.1\r\n\r\n"[..], &huge, &unreadable, &unexpected] {
        closes(address, bytes).await;
    }
    // These are more silent connections than may be open at once. If an agent had to wait for their timeout,
    // it would not join in time.
    allow_files();
    let mut silent = Vec::new();
    for _ in 0..2000 {
        silent.push(TcpStream::connect(address).await.unwrap());
    }
    let (mut agent, _) = TestAgent::join_complete(&master, hello()).await;
    closes(address, b"").await;
    // An agent with a session sends a message that is not allowed there.
    agent.send(AgentMessage::Hello(Box::new(hello()))).await;
    agent.closed().await;
    let mut agent = connect(&master).await;
    let hello = AgentMessage::Hello(Box::new(hello()));
    agent.send(Bytes::from(hello.encode().unwrap())).await.unwrap();
    assert!(matches!(receive(&mut agent).await, Some(MasterMessage::Welcome(_))));
    agent.get_mut().write_all(&u32::MAX.to_be_bytes()).await.unwrap();
    while receive(&mut agent).await.is_some() {}
    master.stop().await;
}

#[tokio::test]
async fn of_two_agents_with_one_id_the_second_is_refused() {
    let (_dir, master) = master(NEVER).await;
    let (first, _) = TestAgent::join_complete(&master, hello()).await;
    let again = hello_back(&first.welcome, vec![]);
    let first_agent = first.keep_alive();
    let mut replies = Vec::new();
    while replies.len() < 4 {
        replies.push(
            TestAgent::try_join(&master, again.clone()).await.err().expect("the second agent is refused"),
        );
    }
    let Some(Some(MasterMessage::IdInUse { reason })) = replies.pop() else {
        panic!("the second agent gets no reason")
    };
    assert!(reason.contains("data directory was copied"), "{reason}");
    assert_eq!(replies, [None, None, None]);
    // The first agent disappears without closing its connection. The second one may take over as soon as the
    // first misses its heartbeats.
    drop(first_agent);
    TestAgent::join_complete(&master, again).await;
    master.stop().await;
}

#[tokio::test]
async fn a_silent_session_is_replaced_when_its_agent_reconnects() {
    let (_dir, master) = master(NEVER).await;
    let (mut silent, _) = TestAgent::join_complete(&master, hello()).await;
    let again = hello_back(&silent.welcome, vec![]);
    let start = Instant::now();
    let (_agent, _) = TestAgent::join_complete(&master, again).await;
    assert!(
        start.elapsed() < Duration::from_secs(8),
        "the new session does not wait for the timeout of the old one"
    );
    silent.closed().await;
    assert_eq!(master.cluster().state().agents.len(), 1);
    master.stop().await;
}
