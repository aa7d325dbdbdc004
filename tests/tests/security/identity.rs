//! Attacks on the identity of masters and agents: without a certificate, with one of another CA, role or id, with an old
//! one, and with a token that was used.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base::time::Timestamp;
use gantry_tests::in_process::{options, poll_until, start_master, with_timeout};
use harness::http;
use identity::authority::CERTIFICATE_SECONDS;
use identity::request::{self, CertificateReply, CertificateRequest};
use identity::stream::CertificateStatus;
use identity::tls::{anonymous_client_config, is_unknown_master};
use identity::{
    CertificateAuthority, ClientConfig, ClusterKey, Credentials, NodeKey, NodeName, NodeRole, NodeStream,
    TlsMode, TrustedMasters, key_file,
};
use master::certificates;
use master::context::options::MasterOptions;
use scheduler::master::{Master, MasterSetup, MasterStart};
use spec::wire::AgentInfo;
use state::{Command, MasterInfo, Outcome};
use system::clock;
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use uuid::Uuid;

use crate::security::masters::{
    PeerHello, PeerIdentity, PeerReply, PeerRequest, agent_info, agent_opening, decode_reply, encode_hello,
    encode_welcome, info,
};

/// A master that requires TLS, and the key of its CA, with which a test can issue any certificate.
pub struct Target {
    pub master: Master,
    pub dir: TempDir,
    pub authority: CertificateAuthority,
}

/// A node with a certificate that the test has issued.
pub struct Node {
    pub key: NodeKey,
    pub config: Arc<ClientConfig>,
}

impl Target {
    pub async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let socket = Some(dir.path().join("rest.sock"));
        let options = MasterOptions { tls: TlsMode::Require, socket, ..options("m1") };
        let master = start_master(dir.path(), options).await;
        let state = || master.cluster().state();
        poll_until("the CA is recorded", || state().trust.authority.is_some()).await;
        let exported = dir.path().join("exported");
        master::context::keys::export_keys(dir.path(), &exported).unwrap();
        let keys = master::context::keys::read_exported_keys(&exported).unwrap();
        let authority = CertificateAuthority::open(keys.authority, &keys.cluster_key).unwrap();
        Self { master, dir, authority }
    }

    pub fn rpc(&self) -> SocketAddr {
        self.master.cluster().options.rpc
    }

    pub fn masters(&self) -> TrustedMasters {
        TrustedMasters::certified_by(self.authority.record().certificate.clone())
    }

    /// Issues a certificate, by this CA or another one.
    pub fn node(&self, authority: &CertificateAuthority, name: NodeName, issued_at: Timestamp) -> Node {
        let key = NodeKey::generate();
        let issued = authority.issue(&key.public_key(), name, &[], issued_at).unwrap();
        let config = Credentials::new(&key, &issued).client_config(self.masters()).unwrap();
        Node { key, config }
    }

    /// Does the handshake on the port of agents and masters.
    async fn connect(&self, node: &Node) -> (CertificateStatus, NodeStream) {
        let tcp = TcpStream::connect(self.rpc()).await.unwrap();
        let (mut stream, _) = NodeStream::connect(tcp, node.config.clone()).await.unwrap();
        (stream.receive_status().await.unwrap(), stream)
    }

    /// Connects to the port of agents and masters, and returns the [`first_answer`] to some bytes.
    async fn send(&self, node: &Node, bytes: &[u8]) -> (CertificateStatus, Vec<u8>) {
        let (status, mut stream) = with_timeout("the master does the handshake", self.connect(node)).await;
        (status, first_answer(&mut stream, bytes).await)
    }

    /// Returns whether the master talks to this node as to an agent, and as to a master.
    async fn roles(&self, node: &Node) -> (CertificateStatus, bool, bool) {
        let (status, as_agent) = self.send(node, &agent_opening().unwrap()).await;
        let (_, as_master) = self.send(node, &self.hello(5)).await;
        (status, !as_agent.is_empty(), !as_master.is_empty())
    }

    /// Returns what master 5, which has joined while this master was behind, would send.
    fn hello(&self, from: u64) -> Vec<u8> {
        let raft_group = std::fs::read_to_string(self.dir.path().join("raft.lock")).unwrap();
        let raft_group = Uuid::parse_str(raft_group.trim()).unwrap();
        let who = PeerIdentity { raft_group, from, to: None, info: info("m5", self.rpc()) };
        encode_hello(&PeerHello::Member { who, purpose: PeerRequest::Messages }).unwrap()
    }

    /// Replaces the CA, and waits until the master uses the new one.
    async fn rotate_authority(&self) {
        let cluster = self.master.cluster();
        certificates::rotate_authority(cluster, None).await.unwrap();
        let current = cluster.state().trust.authority.as_ref().unwrap().certificate.clone();
        let masters = TrustedMasters::certified_by(current);
        let config: Arc<ClientConfig> = anonymous_client_config(masters).unwrap().into();
        let served = async {
            let connect = async || {
                let tcp = TcpStream::connect(cluster.options.http).await.unwrap();
                NodeStream::connect(tcp, config.clone()).await
            };
            while connect().await.is_err() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        with_timeout("the master has a certificate of the new CA", served).await;
    }

    async fn ask(&self, node: &Node, request: &CertificateRequest) -> CertificateReply {
        let asking = request::ask(self.rpc(), &node.config, request);
        with_timeout("the master answers", asking).await.unwrap()
    }
}

/// Sends some bytes, and returns the first bytes of the answer: none if the master closes the connection.
async fn first_answer(stream: &mut NodeStream, bytes: &[u8]) -> Vec<u8> {
    let mut answer = vec![0; 1024];
    let exchange = async {
        stream.write_all(bytes).await?;
        stream.read(&mut answer).await
    };
    let read = with_timeout("the master answers or closes the connection", exchange).await;
    answer.truncate(read.unwrap_or(0));
    answer
}

/// Sends the head of a request over TLS, and returns the status and the whole response.
pub async fn https(address: SocketAddr, config: &Arc<ClientConfig>, head: &str) -> (u16, String) {
    let tcp = TcpStream::connect(address).await.unwrap();
    exchange(NodeStream::connect(tcp, config.clone()).await.unwrap().0, head).await
}

/// Sends the head of a request, and returns the status and the whole response.
pub async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, head: &str) -> (u16, String) {
    stream.write_all(format!("{head}Host: localhost\r\nConnection: close\r\n\r\n").as_bytes()).await.unwrap();
    let mut answer = String::new();
    with_timeout("the master answers", stream.read_to_string(&mut answer)).await.unwrap();
    (answer.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or_default(), answer)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stranger_gets_nothing_but_a_ping() {
    let target = Target::start().await;
    let http = target.master.cluster().options.http;
    let anonymous = anonymous_client_config(target.masters()).unwrap().into();
    for (path, without_tls, with_tls) in
        [("/ping", 200, 200), ("/v2/apps", 403, 401), ("/metrics", 403, 401), ("/v1/ca", 403, 401)]
    {
        let plain = tokio::task::spawn_blocking(move || http::tcp(http, "GET", path, &[]).unwrap());
        assert_eq!(plain.await.unwrap().status, without_tls, "{path}");
        let (status, answer) = https(http, &anonymous, &format!("GET {path} HTTP/1.1\r\n")).await;
        assert_eq!(status, with_tls, "{path}: {answer}");
    }
    // The user of the master has its keys anyway.
    let socket = target.dir.path().join("rest.sock");
    let local = move || http::unix(&socket, "GET", "/v2/apps", "application/json", &[]).unwrap();
    assert_eq!(tokio::task::spawn_blocking(local).await.unwrap().status, 200);

    let mut plain = TcpStream::connect(target.rpc()).await.unwrap();
    plain.write_all(&agent_opening().unwrap()).await.unwrap();
    let answer = with_timeout("the connection is closed", plain.read(&mut [0; 1])).await;
    assert!(answer.map_or(true, |read| read == 0), "an agent without TLS got an answer");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_opens_only_what_its_role_needs() {
    let target = Target::start().await;
    let other_ca = CertificateAuthority::generate(&ClusterKey::generate()).unwrap();
    let now = clock::now();
    for (authority, name, expected) in [
        (&target.authority, NodeName::Agent, (CertificateStatus::Valid, true, false)),
        (&target.authority, NodeName::Master(5), (CertificateStatus::Valid, false, true)),
        (&other_ca, NodeName::Agent, (CertificateStatus::Unknown, false, false)),
        (&other_ca, NodeName::Master(5), (CertificateStatus::Unknown, false, false)),
        // The key of this master is recorded, so no other one can be master 1.
        (&target.authority, NodeName::Master(1), (CertificateStatus::Unknown, false, false)),
    ] {
        let recorded = || !target.master.cluster().state().trust.master_keys.is_empty();
        poll_until("the key of the master is recorded", recorded).await;
        let node = target.node(authority, name, now);
        assert_eq!(target.roles(&node).await, expected, "{name:?}");
        if expected.0 == CertificateStatus::Unknown {
            let renewed = target.ask(&node, &CertificateRequest::Renew).await;
            assert!(matches!(renewed, CertificateReply::Refused(_)), "{name:?}: {renewed:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_master_speaks_only_for_itself() {
    let target = Target::start().await;
    let node = target.node(&target.authority, NodeName::Master(5), clock::now());
    for (from, is_heard) in [(5, true), (6, false)] {
        let (_, answer) = target.send(&node, &target.hello(from)).await;
        let is_welcome = matches!(decode_reply(&answer).unwrap(), PeerReply::Welcome);
        assert_eq!(is_welcome, is_heard, "as master {from}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_certificate_is_only_renewed() {
    let target = Target::start().await;
    let long_ago = Timestamp::from_millis(clock::now().millis() - 2 * 1000 * CERTIFICATE_SECONDS);
    let [known, unknown] = [0, 1].map(|_| target.node(&target.authority, NodeName::Agent, long_ago));
    let info = AgentInfo { key: Some(known.key.id()), ..agent_info() };
    let registered = target.master.cluster().propose(Command::RegisterAgent { id: None, info }).await;
    assert!(matches!(registered, Ok(Outcome::Registered { .. })), "{registered:?}");

    assert_eq!(target.roles(&known).await, (CertificateStatus::Outdated, false, false));
    assert_eq!(target.roles(&unknown).await, (CertificateStatus::Unknown, false, false));
    let refused = target.ask(&unknown, &CertificateRequest::Renew).await;
    assert!(matches!(refused, CertificateReply::Refused(_)), "{refused:?}");
    let renewed = target.ask(&known, &CertificateRequest::Renew).await;
    let CertificateReply::Certificate(issued) = renewed else { panic!("{renewed:?}") };
    let config = Credentials::new(&known.key, &issued).client_config(target.masters()).unwrap();
    let renewed = Node { key: known.key, config };
    assert_eq!(target.roles(&renewed).await, (CertificateStatus::Valid, true, false));
}

/// The CA is replaced between the handshake and the first message.
#[tokio::test(flavor = "multi_thread")]
async fn a_connection_from_before_a_new_ca_gets_nothing() {
    let target = Target::start().await;
    let [agent, master] =
        [NodeName::Agent, NodeName::Master(5)].map(|name| target.node(&target.authority, name, clock::now()));
    let (_, mut renewal) = target.connect(&agent).await;
    let openings = [
        (target.connect(&agent).await, agent_opening().unwrap()),
        (target.connect(&master).await, target.hello(5)),
    ];
    target.rotate_authority().await;

    // On a slow machine the master may have closed the silent connections.
    let renewing = async {
        renewal.write_all(&request::MAGIC).await?;
        request::write_message(&mut renewal, &CertificateRequest::Renew).await?;
        request::read_message::<CertificateReply>(&mut renewal).await
    };
    let renewed = renewing.await;
    assert!(!matches!(renewed, Ok(CertificateReply::Certificate(_))), "{renewed:?}");
    for ((status, mut stream), opening) in openings {
        assert_eq!(status, CertificateStatus::Valid);
        assert_eq!(first_answer(&mut stream, &opening).await, b"");
    }
    assert!(target.master.cluster().state().agents.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_ca_ends_the_connections_of_a_master_whose_key_is_not_recorded() {
    let target = Target::start().await;
    let node = target.node(&target.authority, NodeName::Master(5), clock::now());
    let (_, mut stream) = target.connect(&node).await;
    let welcome = first_answer(&mut stream, &target.hello(5)).await;
    assert!(matches!(decode_reply(&welcome).unwrap(), PeerReply::Welcome));
    target.rotate_authority().await;
    assert_eq!(first_answer(&mut stream, b"").await, b"");
}

/// The holder of the old CA answers at the address of a master that has not connected yet.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_ca_ends_the_messages_to_a_master_whose_key_is_not_recorded() {
    let target = Target::start().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let info = info("m2", listener.local_addr().unwrap());
    let joiner = target.node(&target.authority, NodeName::Master(0), clock::now());
    let join = encode_hello(&PeerHello::Join { ticket: Uuid::new_v4(), info: info.clone() }).unwrap();
    let joining = async {
        loop {
            let (_, answer) = target.send(&joiner, &join).await;
            if let Ok(PeerReply::Joined { id, .. }) = decode_reply(&answer) {
                return id;
            }
        }
    };
    let id = with_timeout("the second master is a member", joining).await;
    let key = NodeKey::generate();
    let issued = target.authority.issue(&key.public_key(), NodeName::Master(id), &[], clock::now());
    let config = Credentials::new(&key, &issued.unwrap()).server_config().unwrap();

    // The leader also connects for other purposes, and gives up a connection that is answered late.
    let accept_messages = async || -> anyhow::Result<NodeStream> {
        let (mut stream, _) = NodeStream::accept(listener.accept().await?.0, config.clone()).await?;
        stream.send_status(CertificateStatus::Valid).await?;
        let _magic = stream.read_u32().await?;
        let mut hello = vec![0; stream.read_u32().await? as usize];
        stream.read_exact(&mut hello).await?;
        anyhow::ensure!(hello.last() == Some(&(PeerRequest::Messages as u8)), "another purpose");
        stream.write_all(&encode_welcome(id, &info)?).await?;
        let _first_message = stream.read_u8().await?;
        Ok(stream)
    };
    let accepting = async {
        loop {
            if let Ok(stream) = accept_messages().await {
                return stream;
            }
        }
    };
    let mut stream = with_timeout("the leader sends Raft messages", accepting).await;
    target.rotate_authority().await;
    let _ = with_timeout("the leader closes the connection", stream.read_to_end(&mut Vec::new())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_for_a_master_works_once_and_names_its_cluster() {
    let (target, other) = (Target::start().await, Target::start().await);
    let creating = certificates::create_token(target.master.cluster(), None, NodeRole::Master, true, 600);
    let token = creating.await.unwrap();
    let request = CertificateRequest::JoinMaster { token: token.to_string() };
    let stranger = || {
        let key = NodeKey::generate();
        let masters = TrustedMasters { authority: Some(token.authority), ..TrustedMasters::default() };
        let config = Credentials::self_signed(&key).unwrap().client_config(masters).unwrap();
        Node { key, config }
    };
    let (first, second) = (stranger(), stranger());
    // A server that is no master of the cluster does not get to see the token.
    let elsewhere = request::ask(other.rpc(), &first.config, &request).await.unwrap_err();
    assert!(is_unknown_master(&elsewhere), "{elsewhere}");
    let as_agent = CertificateRequest::JoinAgent { token: token.to_string() };
    assert!(matches!(target.ask(&first, &as_agent).await, CertificateReply::Refused(_)));
    assert!(matches!(target.ask(&first, &request).await, CertificateReply::Keys(_)));
    let replayed = target.ask(&second, &request).await;
    assert!(matches!(&replayed, CertificateReply::Refused(why) if why.contains("used")), "{replayed:?}");
    // Its owner may have been removed meanwhile, and must not get the key of the new CA.
    target.rotate_authority().await;
    let replayed = target.ask(&first, &request).await;
    assert!(matches!(replayed, CertificateReply::Refused(_)), "{replayed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_master_with_the_ca_of_another_cluster_is_named() {
    let (target, other) = (Target::start().await, Target::start().await);
    let (cluster, info) = (target.master.cluster(), other.master.cluster().options.master_info());
    let info = MasterInfo { name: "m2".to_owned(), ..info };
    let added = cluster.propose(Command::AddMaster { info, ticket: Uuid::new_v4() }).await;
    assert!(matches!(added, Ok(Outcome::MasterAdded { .. })), "{added:?}");
    let named = async {
        while !cluster.masters().await.unwrap().iter().any(|master| master.is_of_other_cluster) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    with_timeout("the leader has noticed it", named).await;
}

/// A master that has lost its keys could only serve without TLS.
#[tokio::test(flavor = "multi_thread")]
async fn a_master_without_its_keys_does_not_start() {
    let Target { master, dir, .. } = Target::start().await;
    master.stop().await;
    let keys = dir.path().join("keys.pem");
    for is_damaged in [true, false] {
        let spoiled = if is_damaged { std::fs::write(&keys, "damaged") } else { std::fs::remove_file(&keys) };
        spoiled.unwrap();
        let setup = MasterSetup {
            options: MasterOptions { tls: TlsMode::Require, ..options("m1") },
            data_dir: dir.path().to_owned(),
            start: MasterStart::Bootstrap,
            on_idle: || {},
        };
        let started = with_timeout("the master ends", Master::start(setup)).await;
        let reason = started.err().expect("it does not start").to_string();
        assert!(reason.contains("keys"), "{reason}");
    }
}

/// `curl` stands for all programs that use OpenSSL. They find the CA in another way than masters and agents do.
#[tokio::test(flavor = "multi_thread")]
async fn programs_that_know_the_ca_trust_those_that_replace_it() {
    let target = Target::start().await;
    let (address, saved) = (target.master.cluster().options.http, target.dir.path().join("ca.pem"));
    let authority = &target.authority.record().certificate;
    std::fs::write(&saved, key_file::to_pem("CERTIFICATE", authority)).unwrap();
    for rotations in 0..3 {
        let mut curl = std::process::Command::new("curl");
        curl.args(["--silent", "--show-error", "--noproxy", "*", "--cacert"]).arg(&saved);
        curl.arg(format!("https://{address}/ping"));
        let answer = tokio::task::spawn_blocking(move || curl.output().unwrap()).await.unwrap();
        assert!(answer.status.success(), "after {rotations} rotations: {answer:?}");

        target.rotate_authority().await;
    }
}

/// The master joins with a token, gets the new CA, and stops once it is removed.
#[tokio::test(flavor = "multi_thread")]
async fn a_master_that_was_removed_stays_out() {
    let target = Target::start().await;
    let cluster = target.master.cluster();
    let join_token =
        Some(certificates::create_token(cluster, None, NodeRole::Master, true, 600).await.unwrap());
    let dir = tempfile::tempdir().unwrap();
    let setup = || MasterSetup {
        options: MasterOptions { tls: TlsMode::Require, join_token: join_token.clone(), ..options("m2") },
        data_dir: dir.path().to_owned(),
        start: MasterStart::Join(vec![target.rpc()]),
        on_idle: || {},
    };
    let joined = with_timeout("the second master joins", Master::start(setup())).await.unwrap();
    poll_until("both keys are recorded", || cluster.state().trust.master_keys.len() == 2).await;

    certificates::rotate_authority(cluster, None).await.unwrap();
    let current = cluster.state().trust.authority.as_ref().map(|authority| authority.key);
    let has_it =
        || joined.cluster().state().trust.authority.as_ref().map(|authority| authority.key) == current;
    poll_until("the second master has the new CA", has_it).await;

    let id = *cluster.state().masters.keys().next_back().unwrap();
    let removing = async {
        while cluster.state().masters.contains_key(&id) {
            // It is refused until the master has caught up.
            let _ = cluster.remove_master(id).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    with_timeout("the second master is removed", removing).await;
    let reason = with_timeout("it notices that", joined.failed()).await;
    assert!(reason.contains("removed"), "{reason}");
    joined.stop().await;
    assert!(!cluster.state().trust.master_keys.contains_key(&id));
    let again = with_timeout("it starts again", Master::start(setup())).await.unwrap();
    let reason = with_timeout("it is refused", again.failed()).await;
    assert!(reason.contains("removed"), "{reason}");
}
