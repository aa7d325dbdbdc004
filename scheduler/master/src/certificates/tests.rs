//! Runs a cluster's certificates through months on a test clock: decisions of masters and nodes, without connections.

use std::collections::BTreeMap;

use base::ids::{AgentId, KeyId, MasterId};
use base::time::Timestamp;
use identity::authority::CERTIFICATE_SECONDS;
use identity::request::CertificateRequest;
use identity::stream::CertificateStatus;
use identity::{
    CertificateAuthority, CertificateDer, ClusterKey, IssuedCertificate, JoinToken, NodeKey, NodeName,
    NodeRole, PresentedCertificate,
};
use spec::wire::AgentInfo;
use state::testing::fixture;
use state::{Command, CommandEntry, MasterInfo, Outcome, State, TokenRecord, TrustCommand, TrustRefusal};
use uuid::Uuid;

use super::requests::{Grant, check};
use super::service::next_record;
use crate::context::caller::{Caller, CertifiedKey};
use crate::context::keys::MasterTls;
use crate::context::options::MasterOptions;
use crate::quorum::membership;

const DAY: u64 = 24 * 3600;

/// An agent, or the key of a master, with its latest certificate.
struct Node {
    key: NodeKey,
    certificate: Option<IssuedCertificate>,
}

impl Node {
    fn new() -> Self {
        Self { key: NodeKey::generate(), certificate: None }
    }

    fn presented(&self, state: &State) -> PresentedCertificate {
        let chain: Vec<CertificateDer<'static>> = match &self.certificate {
            Some(issued) => issued.chain.iter().cloned().map(CertificateDer::from).collect(),
            None => vec![self.key.self_signed().unwrap()],
        };
        let root = state.trust.authority.as_ref().map(|authority| authority.certificate.clone());
        PresentedCertificate::read(&chain, &root.unwrap_or_default()).unwrap()
    }
}

/// The masters of a cluster as one: its state, its CA and the time.
struct CertifiedCluster {
    state: State,
    authority: CertificateAuthority,
    cluster_key: ClusterKey,
    now: Timestamp,
}

impl CertifiedCluster {
    fn new() -> Self {
        let cluster_key = ClusterKey::generate();
        let authority = CertificateAuthority::generate(&cluster_key).unwrap();
        let now = Timestamp::from_millis(1_800_000_000_000);
        let mut test = Self { state: State::default(), authority, cluster_key, now };
        test.run(Command::Bootstrap { cluster_id: Uuid::from_u128(7) });
        let info = MasterInfo { version: MasterInfo::own_version(), ..membership::fixture::info("m1") };
        test.run(Command::SetMaster { id: MasterId(1), info });
        test.record(&BTreeMap::new());
        test
    }

    fn run(&mut self, command: Command) -> Outcome {
        let entry = CommandEntry { at: self.now, seed: 1, commands: vec![command] };
        self.state.apply(self.state.index + 1, entry).0.remove(0)
    }

    /// Does what the leader does every second.
    fn record(&mut self, masters: &BTreeMap<MasterId, KeyId>) {
        while let Some(command) = next_record(&self.state, self.authority.record(), masters) {
            assert_eq!(self.run(Command::Trust(command)), Outcome::Done);
        }
    }

    fn advance(&mut self, days: u64) {
        self.now = self.now.plus_seconds(days * DAY);
    }

    fn judge(&self, node: &Node) -> Caller {
        Caller::judge(Some(&node.presented(&self.state)), &self.state, self.now)
    }

    fn token(&mut self, role: NodeRole, is_single_use: bool) -> JoinToken {
        let token = JoinToken::generate(role, self.authority.record().key);
        let expires_at = self.now.plus_seconds(DAY);
        let record = TokenRecord { role, hash: token.hash(), expires_at, is_single_use, used_by: None };
        self.run(Command::Trust(TrustCommand::AddToken { id: token.id.clone(), token: record }));
        token
    }

    /// Sends a request, and gives the node the certificate that it gets. Returns why it gets none.
    fn request(&mut self, node: &mut Node, request: &CertificateRequest) -> Result<(), String> {
        let caller = self.judge(node);
        if let Grant::OnceUsed(id) = check(request, caller, node.key.id(), &self.state, self.now)? {
            let outcome = self.run(Command::Trust(TrustCommand::UseToken { id, key: node.key.id() }));
            assert_eq!(outcome, Outcome::Done);
        }
        let name = match request {
            CertificateRequest::JoinMaster { .. } => NodeName::Master(0),
            _ => NodeName::Agent,
        };
        let issued = self.authority.issue(&node.key.public_key(), name, &[], self.now).unwrap();
        node.certificate = Some(issued);
        Ok(())
    }

    /// Does what an agent does when it connects: it renews its certificate if the master says that it is outdated.
    fn connect(&mut self, node: &mut Node) -> CertificateStatus {
        if self.judge(node).status() == CertificateStatus::Outdated {
            self.request(node, &CertificateRequest::Renew).unwrap();
        }
        self.judge(node).status()
    }

    /// Lets an agent join with a new token, and registers it.
    fn join_agent(&mut self) -> (Node, AgentId) {
        let (mut node, token) = (Node::new(), self.token(NodeRole::Agent, false).to_string());
        assert_eq!(self.judge(&node), Caller::Stranger);
        self.request(&mut node, &CertificateRequest::JoinAgent { token }).unwrap();
        assert_eq!(self.judge(&node), Caller::Agent(node.key.id()));
        let info = AgentInfo { key: Some(node.key.id()), ..fixture::info("a", "") };
        let Outcome::Registered { id } = self.run(Command::RegisterAgent { id: None, info }) else {
            panic!("not registered")
        };
        (node, id)
    }

    fn rotate(&mut self) {
        let replaces = Some(self.authority.record().key);
        self.authority = self.authority.successor(&self.cluster_key).unwrap();
        let authority = self.authority.record().clone();
        let command = Command::Trust(TrustCommand::SetAuthority { authority, replaces });
        assert_eq!(self.run(command), Outcome::Done);
    }
}

#[test]
fn a_node_that_renews_in_time_is_never_refused() {
    let mut test = CertifiedCluster::new();
    let (mut agent, _) = test.join_agent();
    for day in 0..1000 {
        assert_eq!(test.judge(&agent), Caller::Agent(agent.key.id()), "day {day}");
        let spread = agent.key.id().0[0];
        if agent.certificate.as_ref().unwrap().is_renewal_due(spread, test.now) {
            test.request(&mut agent, &CertificateRequest::Renew).unwrap();
        }
        test.advance(1);
    }
}

#[test]
fn an_expired_certificate_allows_its_renewal_and_nothing_else() {
    let mut test = CertifiedCluster::new();
    let (mut agent, _) = test.join_agent();
    let other = test.join_agent().0;
    test.advance(CERTIFICATE_SECONDS / DAY);
    assert_eq!(test.judge(&agent), Caller::OutdatedAgent(agent.key.id()));
    assert_eq!(test.connect(&mut agent), CertificateStatus::Valid);
    assert_eq!(test.judge(&other), Caller::OutdatedAgent(other.key.id()), "each renews its own");
}

/// All machines were off for a year: the masters issue new certificates for themselves, and then for the agents.
#[test]
fn a_cluster_comes_back_after_all_its_certificates_have_expired() {
    let mut test = CertifiedCluster::new();
    let mut agents: Vec<Node> = (0..3).map(|_| test.join_agent().0).collect();
    let mut master = Node::new();
    let name = NodeName::Master(1);
    master.certificate = Some(test.authority.issue(&master.key.public_key(), name, &[], test.now).unwrap());
    test.record(&[(MasterId(1), master.key.id())].into());
    test.advance(365);
    assert_eq!(test.judge(&master), Caller::Master(1), "the others know its key");
    for agent in &mut agents {
        assert_eq!(test.connect(agent), CertificateStatus::Valid);
    }
}

#[test]
fn a_new_ca_replaces_all_certificates_without_a_token() {
    let mut test = CertifiedCluster::new();
    let (mut agent, _) = test.join_agent();
    let mut forged = Node::new();
    for _ in 0..6 {
        let earlier = CertificateAuthority::open(test.authority.record().clone(), &test.cluster_key).unwrap();
        test.rotate();
        assert_eq!(test.judge(&agent), Caller::OutdatedAgent(agent.key.id()));
        assert_eq!(test.connect(&mut agent), CertificateStatus::Valid);
        // The key of the earlier CA is worth nothing any more.
        for name in [NodeName::Agent, NodeName::Master(1), NodeName::Master(9)] {
            forged.certificate = Some(earlier.issue(&forged.key.public_key(), name, &[], test.now).unwrap());
            assert_eq!(test.judge(&forged), Caller::Stranger, "{name:?}");
        }
    }
}

#[test]
fn a_token_is_worth_nothing_once_it_was_used_revoked_or_expired() {
    let mut test = CertifiedCluster::new();
    let token = test.token(NodeRole::Master, true);
    let request = CertificateRequest::JoinMaster { token: token.to_string() };
    let (mut first, mut second) = (Node::new(), Node::new());
    assert_eq!(test.request(&mut first, &request), Ok(()));
    assert_eq!(test.request(&mut first, &request), Ok(()), "it may have got no answer");
    let used = TrustRefusal::TokenUsed(token.id.clone()).to_string();
    assert_eq!(test.request(&mut second, &request), Err(used));
    let as_agent = CertificateRequest::JoinAgent { token: token.to_string() };
    assert!(test.request(&mut second, &as_agent).unwrap_err().contains("masters only"));

    for is_revoked in [true, false] {
        let token = test.token(NodeRole::Agent, false);
        let request = CertificateRequest::JoinAgent { token: token.to_string() };
        let expected = if is_revoked {
            test.run(Command::Trust(TrustCommand::RemoveToken { id: token.id.clone() }));
            TrustRefusal::NoToken(token.id)
        } else {
            test.advance(1);
            TrustRefusal::TokenExpired(token.id)
        };
        assert_eq!(test.request(&mut second, &request), Err(expected.to_string()));
    }
    assert!(test.request(&mut second, &CertificateRequest::Renew).is_err());
}

#[test]
fn a_reusable_master_token_admits_masters_and_agents_until_it_expires() {
    let mut test = CertifiedCluster::new();
    let requests = |token: String| {
        [CertificateRequest::JoinMaster { token: token.clone() }, CertificateRequest::JoinAgent { token }]
    };
    let token = test.token(NodeRole::Master, false);
    for request in requests(token.to_string()).iter().cycle().take(4) {
        assert_eq!(test.request(&mut Node::new(), request), Ok(()));
    }
    // The role in the text of a token is not what counts.
    let relabeled = test.token(NodeRole::Agent, false).to_string().replace("agent", "master");
    let [as_master, _] = requests(relabeled);
    assert!(test.request(&mut Node::new(), &as_master).unwrap_err().contains("agents only"));

    test.advance(1);
    for request in requests(token.to_string()) {
        let expired = TrustRefusal::TokenExpired(token.id.clone()).to_string();
        assert_eq!(test.request(&mut Node::new(), &request), Err(expired));
    }
}

#[test]
fn an_agent_that_was_revoked_gets_nothing_more() {
    let mut test = CertifiedCluster::new();
    let (mut agent, id) = test.join_agent();
    let revoke = Command::Trust(TrustCommand::RevokeAgent { agent: id });
    assert_eq!(test.run(revoke), Outcome::Done);
    assert!(test.state.agents.is_empty(), "it is forgotten");
    let token = test.token(NodeRole::Agent, false).to_string();
    for days in [0, 40, 60, 365] {
        test.advance(days);
        assert_eq!(test.judge(&agent), Caller::Stranger);
        assert!(test.request(&mut agent, &CertificateRequest::Renew).is_err());
    }
    let again = test.request(&mut agent, &CertificateRequest::JoinAgent { token });
    assert_eq!(again, Err(TrustRefusal::Revoked.to_string()));
}

#[test]
fn a_rotation_goes_on_until_each_master_has_presented_its_new_certificate() {
    let (mut test, mut master) = (CertifiedCluster::new(), Node::new());
    test.record(&[(MasterId(1), master.key.id())].into());
    let other = MasterTls::new(&MasterOptions::on_free_ports("m2"));
    let present = |test: &CertifiedCluster, master: &Node| {
        let root = &test.authority.record().certificate;
        other.on_presented(&master.presented(&test.state), test.judge(master), root);
        other.is_rotating(&test.state)
    };
    for _ in 0..2 {
        assert!(present(&test, &master), "its certificate is not of this CA");
        let issued = test.authority.issue(&master.key.public_key(), NodeName::Master(1), &[], test.now);
        master.certificate = Some(issued.unwrap());
        assert!(!present(&test, &master));
        test.rotate();
    }
}

#[test]
fn a_key_that_was_proved_before_a_rotation_is_not_recorded_after_it() {
    let (mut test, tls) = (CertifiedCluster::new(), MasterTls::new(&MasterOptions::on_free_ports("m1")));
    let key = Node::new().key.id();
    tls.on_master(2, CertifiedKey { key, authority: test.authority.record().key });
    assert_eq!(tls.master_keys(&test.state), [(MasterId(2), key)].into());
    test.rotate();
    assert_eq!(tls.master_keys(&test.state), BTreeMap::new());
}

#[test]
fn a_master_is_known_by_its_recorded_key() {
    let mut test = CertifiedCluster::new();
    let mut nodes = [Node::new(), Node::new()];
    for node in &mut nodes {
        let issued = test.authority.issue(&node.key.public_key(), NodeName::Master(1), &[], test.now);
        node.certificate = Some(issued.unwrap());
        assert_eq!(test.judge(node), Caller::Master(1), "none is recorded yet");
    }
    test.record(&[(MasterId(1), nodes[0].key.id())].into());
    assert_eq!(test.judge(&nodes[0]), Caller::Master(1));
    assert_eq!(test.judge(&nodes[1]), Caller::Stranger, "it claims to be another one");
    test.run(Command::RemoveMaster { id: MasterId(1) });
    test.advance(CERTIFICATE_SECONDS / DAY);
    assert_eq!(test.judge(&nodes[0]), Caller::Stranger);
}
