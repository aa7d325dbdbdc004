//! Tests with several masters: how the agent finds the leader, follows a change of the leader, and loses no
//! reports.

use spec::wire::MAGIC;
use tokio::io::AsyncReadExt;

use super::*;

/// The options of an agent with these masters.
fn options_of(masters: &[&FakeMaster], dir: &Path) -> AgentOptions {
    let addresses = masters.iter().map(|master| master.address()).collect();
    AgentOptions { masters: addresses, ..options(masters[0], dir) }
}

fn elsewhere(leader: &FakeMaster, term: u64) -> MasterMessage {
    MasterMessage::NotLeader { leader: Some(leader.address()), term }
}

fn masters(all: &[&FakeMaster]) -> MasterMessage {
    let rpc = all.iter().map(|master| master.address()).collect();
    MasterMessage::Masters { rpc, dns: vec![([192, 0, 2, 1], 53).into()] }
}

/// Changes the term of assignments, as if another leader had sent them.
fn of_term(term: u64, message: MasterMessage) -> MasterMessage {
    let MasterMessage::Assignments(mut assignments) = message else { panic!("{message:?}") };
    assignments.fence.term = term;
    MasterMessage::Assignments(assignments)
}

#[tokio::test]
async fn a_new_leader_gets_running_tasks_and_unacknowledged_reports() {
    let (first, second) = (FakeMaster::bind().await, FakeMaster::bind().await);
    let (dir, fake) = (tempfile::tempdir().unwrap(), FakeRuntime::new());
    let agent = spawn_over(&fake, options_of(&[&first, &second], dir.path()));
    let mut peer = first.join(1, 1).await;
    peer.send(wants(2, true, &[1, 2], &[])).await;
    peer.until(&task(1), TaskState::Running).await;
    peer.until(&task(2), TaskState::Running).await;
    let seq = peer.seq;
    drop((peer, first));
    fake.end(&task(2), Exit { code: Some(3), ..Exit::default() });

    let has_failed = |hello: &Hello| state_of(&hello.tasks, 2) == Some(TaskState::Failed);
    let mut peer = second.join_when(has_failed, (2, 5)).await;
    assert_eq!(state_of(&peer.hello.tasks, 1), Some(TaskState::Running));
    assert_eq!(peer.hello.fence, Fence { term: 1, index: 2 });
    let seq_of = |n| peer.hello.tasks.iter().find(|report| report.task == task(n)).unwrap().seq;
    assert!(seq_of(1) <= seq && seq_of(2) > seq, "one report is repeated, the other is new");
    // The first leader's assignment of task 3 was never received; the complete set contains it again.
    peer.send(of_term(2, wants(5, true, &[1, 2, 3], &[]))).await;
    peer.until(&task(3), TaskState::Running).await;
    assert!(fake.has(&task(2)), "its end is not acknowledged");
    peer.send(MasterMessage::Acknowledged { seq: peer.seq }).await;
    fake.until(|fake| !fake.has(&task(2))).await;
    assert!(fake.has(&task(1)));
    assert_eq!(fake.launches(), 3, "nothing was started twice");
    agent.stop().await;
}

#[tokio::test]
async fn the_leader_that_others_name_is_tried_next_and_all_masters_are_remembered() {
    let (first, second, leader) =
        (FakeMaster::bind().await, FakeMaster::bind().await, FakeMaster::bind().await);
    let dir = tempfile::tempdir().unwrap();
    let agent = spawn(options_of(&[&first, &second], dir.path()));
    let mut peer = tokio::select! {
        peer = leader.join(1, 1) => peer,
        never = first.turn_away(elsewhere(&leader, 1)) => match never {},
    };
    peer.send(masters(&[&first, &leader])).await;
    peer.send(wants(2, true, &[1], &[])).await;
    peer.until(&task(1), TaskState::Running).await;
    agent.stop().await;
    drop((first, second, peer));
    // The configured masters are gone; the master that the leader sent still exists.
    let gone = FakeMaster::bind().await.address();
    let agent = spawn(AgentOptions { masters: vec![gone], ..options(&leader, dir.path()) });
    leader.join(1, 3).await;
    agent.stop().await;
}

#[tokio::test]
async fn a_master_that_never_answers_delays_registration_by_less_than_4_s() {
    // The operating system accepts its connections, but the process never answers.
    let (hung, leader) = (FakeMaster::bind().await, FakeMaster::bind().await);
    let dir = tempfile::tempdir().unwrap();
    let began = Instant::now();
    let agent = spawn(options_of(&[&hung, &leader], dir.path()));
    leader.join(1, 1).await;
    let took = began.elapsed();
    assert!(took < Duration::from_secs(4), "{took:?}");
    agent.stop().await;
}

/// An HTTP server that gets the magic bytes alone takes them for the beginning of a request, and waits for the rest.
#[tokio::test]
async fn the_magic_bytes_come_with_the_first_message() {
    let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (master, dir) = (FakeMaster::bind().await, tempfile::tempdir().unwrap());
    let masters = vec![server.local_addr().unwrap()];
    let agent = spawn(AgentOptions { masters, ..options(&master, dir.path()) });
    let (mut stream, _) = server.accept().await.unwrap();
    let mut received = [0; 64];
    let count = stream.read(&mut received).await.unwrap();
    assert!(count > MAGIC.len() && received.starts_with(&MAGIC), "{:?}", &received[..count]);
    agent.stop().await;
}

#[tokio::test]
async fn a_silent_leader_is_left_at_once_when_there_is_a_later_one() {
    let (leader, other) = (FakeMaster::bind().await, FakeMaster::bind().await);
    let dir = tempfile::tempdir().unwrap();
    let agent = spawn(options_of(&[&leader, &other], dir.path()));
    let _silent = leader.join(4, 1).await;
    other.answer_find_leader(elsewhere(&other, 5)).await;
    let asked = Instant::now();
    other.join(5, 1).await;
    let took = asked.elapsed();
    assert!(took < Duration::from_secs(3), "{took:?}: it does not wait for the timeout of the session");
    agent.stop().await;
}
