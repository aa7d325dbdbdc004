//! Tests of the master addresses that agents get.

use std::net::SocketAddr;

use base::ids::MasterId;
use master::context::Leadership;
use scheduler::master::Master;
use spec::wire::{AgentMessage, MasterMessage, VERSION};
use state::{Command, MasterInfo, Outcome};

use super::*;
use crate::agent_sessions::test_agent::send_first;

fn at(port: u16) -> SocketAddr {
    ([192, 0, 2, 1], port).into()
}

/// Stores the addresses of a further master.
async fn add_master(master: &Master, id: u64) {
    let port = u16::try_from(id).unwrap();
    let info = MasterInfo {
        name: format!("m{id}"),
        http: format!("m{id}:8080"),
        rpc: at(5_000 + port),
        dns: at(53 + port),
        version: String::new(),
    };
    let command = Command::SetMaster { id: MasterId(id), info };
    assert_eq!(master.cluster().propose(command).await, Ok(Outcome::Done));
}

fn named(message: &MasterMessage, port: u16) -> bool {
    matches!(message, MasterMessage::Masters { rpc, .. } if rpc.contains(&at(port)))
}

#[tokio::test]
async fn agents_get_the_addresses_of_all_masters_and_of_new_ones() {
    let (_dir, master) = master(NEVER).await;
    add_master(&master, 7).await;
    let (mut agent, _) = TestAgent::join_complete(&master, hello()).await;
    assert_eq!(agent.welcome.protocol, VERSION);
    assert!(agent.welcome.dns.contains(&at(60)));
    agent.next_matching(|message| named(message, 5_007)).await;
    add_master(&master, 8).await;
    agent.next_matching(|message| named(message, 5_008) && named(message, 5_007)).await;
    master.stop().await;
}

/// Makes the master a follower of master 7.
fn follow(master: &Master) {
    let leader = Some(MasterId(7));
    master.cluster().set_leadership(Leadership { term: 99, leader, ..Leadership::default() });
}

#[tokio::test]
async fn a_follower_redirects_agents_to_the_leader() {
    let (_dir, master) = master(NEVER).await;
    add_master(&master, 7).await;
    let (mut agent, _) = TestAgent::join_complete(&master, hello()).await;
    follow(&master);
    agent.closed().await;
    let redirect = MasterMessage::NotLeader { leader: Some(at(5_007)), term: 99 };
    let Err(Some(message)) = TestAgent::try_join(&master, hello()).await else {
        panic!("the agent was accepted")
    };
    assert_eq!(message, redirect);
    assert_eq!(send_first(&master, AgentMessage::FindLeader).await, Some(redirect));
    master.stop().await;
}
