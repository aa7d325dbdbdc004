//! Tests of the CA, the join tokens and the keys of masters and agents.

use base::ids::{KeyId, MasterId};
use keys::{AuthorityRecord, JoinToken, NodeRole};

use super::formats::check_format_15;
use super::*;

const CA: KeyId = KeyId([0xca; 16]);

fn key(n: u8) -> KeyId {
    KeyId([n; 16])
}

fn authority(key: KeyId) -> AuthorityRecord {
    AuthorityRecord { certificate: vec![1, 2], key, sealed_key: vec![3], links: vec![vec![4]] }
}

fn set_authority(new: KeyId, replaces: Option<KeyId>) -> Command {
    Command::Trust(TrustCommand::SetAuthority { authority: authority(new), replaces })
}

fn refused(refusal: TrustRefusal) -> Outcome {
    Outcome::Refused(RefusalReason::Trust(refusal))
}

fn keyed(n: u8) -> AgentInfo {
    AgentInfo { key: Some(key(n)), ..info(10_000) }
}

impl TestState {
    /// Adds a token that ends after 10 seconds.
    fn add_token(&mut self, role: NodeRole, is_single_use: bool) -> JoinToken {
        let token = JoinToken::generate(role, CA);
        let expires_at = Timestamp::from_millis(self.at + 10_000);
        let record = TokenRecord { role, hash: token.hash(), expires_at, is_single_use, used_by: None };
        let command = TrustCommand::AddToken { id: token.id.clone(), token: record };
        assert_eq!(self.run(Command::Trust(command)), Outcome::Done);
        token
    }

    fn check_token(&self, token: &JoinToken, role: NodeRole, n: u8) -> Result<(), TrustRefusal> {
        self.state.trust.check_token(token, role, key(n), Timestamp::from_millis(self.at))
    }
}

#[test]
fn a_ca_is_replaced_only_by_name() {
    let mut test = TestState::new(0);
    for (command, outcome) in [
        (set_authority(key(1), None), Outcome::Done),
        (set_authority(key(1), None), Outcome::Done),
        (set_authority(key(2), None), refused(TrustRefusal::AuthorityExists)),
        (set_authority(key(2), Some(key(9))), refused(TrustRefusal::AuthorityExists)),
        (set_authority(key(2), Some(key(1))), Outcome::Done),
        (set_authority(key(2), Some(key(1))), Outcome::Done),
    ] {
        assert_eq!(test.run(command.clone()), outcome, "{command:?}");
    }
    assert_eq!(test.state.trust.authority, Some(authority(key(2))));
}

#[test]
fn tokens_end_with_their_ca() {
    let mut test = TestState::new(0);
    test.run(set_authority(CA, None));
    let [used, unused] = [0, 1].map(|_| test.add_token(NodeRole::Master, true));
    test.run(Command::Trust(TrustCommand::UseToken { id: used.id.clone(), key: key(1) }));
    assert_eq!(test.check_token(&used, NodeRole::Master, 1), Ok(()), "the answer may have been lost");
    test.run(set_authority(key(9), Some(CA)));
    assert!(test.check_token(&used, NodeRole::Master, 1).is_err());
    assert!(test.check_token(&unused, NodeRole::Master, 2).is_err());
}

#[test]
fn a_token_is_for_one_role_and_a_time_and_can_be_revoked() {
    let mut test = TestState::new(0);
    let token = test.add_token(NodeRole::Agent, false);
    assert_eq!(test.check_token(&token, NodeRole::Agent, 1), Ok(()));
    assert_eq!(test.check_token(&token, NodeRole::Agent, 2), Ok(()), "it is for any number of agents");
    let wrong_role = TrustRefusal::WrongRole { id: token.id.clone(), role: NodeRole::Agent };
    assert_eq!(test.check_token(&token, NodeRole::Master, 1), Err(wrong_role));
    let mut forged = JoinToken::generate(NodeRole::Agent, CA);
    forged.id.clone_from(&token.id);
    let no_token = TrustRefusal::NoToken(token.id.clone());
    assert_eq!(test.check_token(&forged, NodeRole::Agent, 1), Err(no_token.clone()));

    let remove = Command::Trust(TrustCommand::RemoveToken { id: token.id.clone() });
    assert_eq!(test.run(remove.clone()), Outcome::Done);
    assert_eq!(test.check_token(&token, NodeRole::Agent, 1), Err(no_token.clone()));
    assert_eq!(test.run(remove), refused(no_token));

    let token = test.add_token(NodeRole::Agent, false);
    test.advance(10_000);
    let expired = TrustRefusal::TokenExpired(token.id.clone());
    assert_eq!(test.check_token(&token, NodeRole::Agent, 1), Err(expired));
    test.add_token(NodeRole::Agent, false);
    assert_eq!(test.state.trust.tokens.len(), 1, "expired tokens are removed");
}

#[test]
fn a_token_for_one_node_is_used_by_one_key() {
    let mut test = TestState::new(0);
    let token = test.add_token(NodeRole::Master, true);
    let by = |n| Command::Trust(TrustCommand::UseToken { id: token.id.clone(), key: key(n) });
    assert_eq!(test.run(by(1)), Outcome::Done);
    assert_eq!(test.run(by(1)), Outcome::Done, "the node asks again if it got no answer");
    let used = TrustRefusal::TokenUsed(token.id.clone());
    assert_eq!(test.run(by(2)), refused(used.clone()));
    assert_eq!(test.check_token(&token, NodeRole::Master, 2), Err(used));
}

#[test]
fn the_number_of_tokens_is_limited() {
    let mut test = TestState::new(0);
    for _ in 0..crate::limits::JOIN_TOKENS_MAX {
        test.add_token(NodeRole::Agent, false);
    }
    let token = test.state.trust.tokens.values().next().unwrap().clone();
    let add = Command::Trust(TrustCommand::AddToken { id: "one-more".to_owned(), token });
    assert_eq!(test.run(add.clone()), refused(TrustRefusal::TooManyTokens(crate::limits::JOIN_TOKENS_MAX)));
    test.advance(10_000);
    assert_eq!(test.run(add), Outcome::Done);
}

#[test]
fn a_master_keeps_its_key_until_it_is_removed() {
    let mut test = TestState::new(0);
    let set =
        |master, n| Command::Trust(TrustCommand::SetMasterKey { master: MasterId(master), key: key(n) });
    assert_eq!(test.run(set(1, 1)), Outcome::Refused(RefusalReason::NoMaster(MasterId(1))));
    let info =
        MasterInfo { version: MasterInfo::own_version(), ..crate::testing::master_fixture::info("m1") };
    test.run(Command::AddMaster { info, ticket: Uuid::from_u128(1) });
    let master = *test.state.masters.keys().next().unwrap();
    test.run(set(master.0, 1));
    test.run(set(master.0, 2));
    assert_eq!(test.state.trust.master_with(key(1)), Some(master));
    assert_eq!(test.state.trust.master_with(key(2)), None, "no later key takes its place");
    test.run(Command::RemoveMaster { id: master });
    assert_eq!(test.state.trust.master_with(key(1)), None);
}

#[test]
fn a_revoked_agent_cannot_register_again() {
    let mut test = TestState::new(1);
    let unkeyed = test.agent(0);
    let revoke = |agent: &AgentId| Command::Trust(TrustCommand::RevokeAgent { agent: agent.clone() });
    assert_eq!(test.run(revoke(&unkeyed)), refused(TrustRefusal::NoKey(unkeyed)));

    test.run(Command::RegisterAgent { id: None, info: keyed(1) });
    test.run(Command::RegisterAgent { id: None, info: keyed(2) });
    let (agent, other) = (test.agent(1), test.agent(2));
    assert!(test.state.has_agent_with_key(key(1)));
    assert_eq!(test.run(revoke(&agent)), Outcome::Done);
    assert!(!test.state.agents.contains_key(&agent), "it has no tasks");
    assert_eq!(test.state.agents[&other].presence, Presence::NotLost);
    assert!(!test.state.has_agent_with_key(key(1)));
    for id in [Some(agent.clone()), None] {
        let again = Command::RegisterAgent { id, info: keyed(1) };
        assert_eq!(test.run(again), refused(TrustRefusal::Revoked));
    }
    assert_eq!(broken_invariants(&test.state), [""; 0]);
}

#[test]
fn a_revoked_agent_is_lost_while_it_has_tasks_and_then_forgotten() {
    let mut test = TestState::new(0);
    for _ in 0..3 {
        test.run(Command::RegisterAgent { id: None, info: keyed(1) });
    }
    let (tasks, agent) = (test.run_app(app("/web", json!({}))), test.agent(0));
    let revoke = Command::Trust(TrustCommand::RevokeAgent { agent: agent.clone() });
    test.run(revoke.clone());
    assert_eq!(test.state.agents[&agent].presence, Presence::Lost);
    let lost = test.state.agents.len();
    test.run(Command::Expunge { tasks });
    test.run(revoke);
    assert_eq!([lost, test.state.agents.len()], [1, 0]);
    assert_eq!(broken_invariants(&test.state), [""; 0]);
}

#[test]
fn agents_with_one_key_register_a_limited_number_of_bytes() {
    let mut test = TestState::new(0);
    // Each has a little more than 1 MiB.
    let register = |id: Option<AgentId>, key: u8, attributes: usize| {
        let attributes = (0..attributes).map(|n| (n.to_string(), "x".repeat(1 << 16))).collect();
        Command::RegisterAgent { id, info: AgentInfo { attributes, ..keyed(key) } }
    };
    let mut is_registered = |command| matches!(test.run(command), Outcome::Registered { .. });
    assert_eq!((0..20).filter(|_| is_registered(register(None, 1, 16))).count(), 15);
    assert!(is_registered(register(None, 2, 16)), "it has another key");
    let known = Some(test.agent(0));
    let outcomes = [16, 64].map(|attributes| test.run(register(known.clone(), 1, attributes)));
    let is_refused = outcomes.map(|outcome| matches!(outcome, Outcome::Refused(_)));
    assert_eq!(is_refused, [false, true], "a known agent may not grow");
}

/// A key is refused for as long as one of its certificates may be valid.
#[test]
fn a_revoked_key_is_forgotten_with_its_certificates() {
    let mut test = TestState::new(0);
    for n in [1, 2, 3] {
        test.run(Command::RegisterAgent { id: None, info: keyed(n) });
    }
    let agents = [0, 1, 2].map(|n| test.agent(n));
    // Agents without tasks are forgotten when they are revoked.
    test.settle(vec![app("/web", json!({}))]);
    test.place("/web", 1, &[31_000]);
    test.place("/web", 2, &[31_000]);
    let revoke = |agent: &AgentId| Command::Trust(TrustCommand::RevokeAgent { agent: agent.clone() });
    test.run(revoke(&agents[0]));
    test.run(revoke(&agents[1]));
    test.advance(1000 * keys::authority::CERTIFICATE_SECONDS - 1);
    test.run(revoke(&agents[2]));
    assert!(test.state.trust.revoked_keys.contains_key(&key(1)));
    test.advance(1);
    test.run(revoke(&agents[2]));
    let revoked: Vec<KeyId> = test.state.trust.revoked_keys.keys().copied().collect();
    assert_eq!(revoked, [key(2), key(3)], "agent 2 is still known");
}

/// Returns every command about keys, and the state that they lead to.
fn every_trust_command() -> (Vec<Command>, State) {
    let token = |role, is_single_use| TokenRecord {
        role,
        hash: [5; 32],
        expires_at: Timestamp::from_millis(2_000_000),
        is_single_use,
        used_by: None,
    };
    let add = |id: &str, token| TrustCommand::AddToken { id: id.to_owned(), token };
    let commands = vec![
        Command::RegisterAgent { id: None, info: keyed(4) },
        set_authority(CA, None),
        Command::Trust(TrustCommand::SetMasterKey { master: MasterId(1), key: key(1) }),
        Command::Trust(add("a", token(NodeRole::Agent, false))),
        Command::Trust(add("m", token(NodeRole::Master, true))),
        Command::Trust(add("x", token(NodeRole::Master, true))),
        Command::Trust(TrustCommand::UseToken { id: "m".to_owned(), key: key(2) }),
        Command::Trust(TrustCommand::RemoveToken { id: "x".to_owned() }),
        Command::Trust(TrustCommand::RevokeAgent {
            agent: AgentId::new(format!("{}-S0", Uuid::from_u128(7))),
        }),
    ];
    let mut test = TestState::new(0);
    let master = MasterEntry {
        id: MasterId(1),
        ticket: Uuid::from_u128(1),
        info: MasterInfo {
            version: "0.3.0+level.15".to_owned(),
            ..crate::testing::master_fixture::info("m1")
        },
    };
    test.state.last_master = 1;
    test.state.masters.insert(master.id, Arc::new(master));
    for command in &commands {
        let outcome = test.run(command.clone());
        assert!(!matches!(outcome, Outcome::Refused(_)), "{command:?}: {outcome:?}");
    }
    (commands, test.state)
}

#[test]
fn keys_are_of_format_15() {
    let (commands, state) = every_trust_command();
    check_format_15("trust", commands, &state);
}
