//! Attacks on the `--rpc` port by a process that uses the protocols of masters and agents and is neither.

use std::io::Write;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use base::limits::MASTERS_MAX;
use faults::netns_cluster::Role;
use faults::{rest, verify};
use gantry_tests::in_namespace;
use harness::{programs_dir, wait_until};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use spec::primitives::resources::Resources;
use spec::task::runtime::Runtimes;
use spec::wire::{AgentInfo, AgentMessage, Fence, Hello};
use state::MasterInfo;
use uuid::Uuid;

use crate::security::attacked_cluster::AttackedCluster;
use crate::security::raw;

/// The first bytes of a connection from a master, and from an agent.
const MASTER: &[u8] = b"GNTM";
const AGENT: &[u8] = &spec::wire::MAGIC;

/// The first message between masters, as `quorum/peers/wire.rs` defines it.
#[derive(Serialize)]
pub enum PeerHello {
    Join { ticket: Uuid, info: MasterInfo },
    Member { who: PeerIdentity, purpose: PeerRequest },
}

#[derive(Clone, Serialize)]
pub struct PeerIdentity {
    pub raft_group: Uuid,
    pub from: u64,
    pub to: Option<u64>,
    pub info: MasterInfo,
}

#[derive(Clone, Copy, Serialize)]
pub enum PeerRequest {
    Messages,
    Snapshot,
    #[expect(dead_code, reason = "it has a number")]
    Announce,
    Leave,
}

/// The first variants of the reply. Only the third one is used.
#[derive(Deserialize)]
pub enum PeerReply {
    Welcome,
    Refused,
    Joined { id: u64, raft_group: Uuid },
}

fn frame(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes()[..], bytes].concat()
}

/// Encodes the first bytes of a connection: magic bytes, the version range 1 to 1, and the hello.
pub fn encode_hello(hello: &PeerHello) -> anyhow::Result<Vec<u8>> {
    Ok([MASTER, &frame(&[&[1, 0, 1, 0][..], &postcard::to_allocvec(hello)?].concat())].concat())
}

/// Encodes the reply `Welcome` of the master `id`, in version 1.
pub fn encode_welcome(id: u64, info: &MasterInfo) -> anyhow::Result<Vec<u8>> {
    // The version has two bytes, and the number of the variant one.
    Ok(frame(&[&[1, 0, 0][..], &postcard::to_allocvec(&(id, info))?].concat()))
}

/// Decodes the frame of a reply.
pub fn decode_reply(answer: &[u8]) -> anyhow::Result<PeerReply> {
    // The first 6 bytes are the length and the version.
    Ok(postcard::take_from_bytes(answer.get(6..).context("no reply")?)?.0)
}

/// Returns a description that a master could give of itself.
pub fn info(name: &str, rpc: SocketAddr) -> MasterInfo {
    let at = |port: u16| SocketAddr::new(rpc.ip(), port);
    MasterInfo {
        name: name.to_owned(),
        http: at(8080).to_string(),
        rpc,
        dns: at(53),
        version: MasterInfo::own_version(),
    }
}

/// A master with its member id and addresses.
struct DialedMaster {
    id: u64,
    info: MasterInfo,
}

/// Returns the masters and their term.
fn masters(target: &AttackedCluster) -> anyhow::Result<(Vec<DialedMaster>, u64)> {
    let list = rest::get(target.leader()?, "/v2/masters")?;
    let master = |master: &Value| {
        let name = master["name"].as_str().context("no name")?;
        let rpc = master["rpc"].as_str().context("no address")?.parse()?;
        Ok(DialedMaster { id: master["id"].as_u64().context("no number")?, info: info(name, rpc) })
    };
    let masters = rest::list(&list, "masters")?.iter().map(master).collect::<anyhow::Result<_>>()?;
    Ok((masters, list["term"].as_u64().context("no term")?))
}

/// Kinds of raft messages that end an election or a leadership if their term is higher than the receiver's: appended entries,
/// votes, heartbeats, the responses to them, and the response to a pre-vote.
const KINDS: [u64; 7] = [3, 4, 5, 6, 8, 9, 18];

/// Encodes a raft message in protobuf. Fields 1 to 4 are the kind, receiver, sender and term; others may
/// follow.
fn message(kind: u64, to: u64, from: u64, term: u64, others: &[(u8, u64)]) -> Vec<u8> {
    fields(&[&[(1, kind), (2, to), (3, from), (4, term)][..], others].concat())
}

/// Encodes numbers in protobuf, each with the number of its field.
fn fields(fields: &[(u8, u64)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (field, mut value) in fields.iter().copied() {
        bytes.push(field << 3);
        while value >= 0x80 {
            bytes.push(value as u8 | 0x80);
            value >>= 7;
        }
        bytes.push(value as u8);
    }
    bytes
}

/// Encodes a message of the leader that appends an entry of the newest format there can be, and commits it.
fn append_unreadable(to: u64, from: u64, term: u64, index: u64) -> Vec<u8> {
    let entry = [fields(&[(2, term), (3, index + 1)]), vec![4 << 3 | 2, 4, 255, 255, 255, 255]].concat();
    let others = [(LOG_TERM, term), (INDEX, index), (COMMIT, index + 1)];
    let entries = [vec![ENTRIES << 3 | 2, entry.len() as u8], entry].concat();
    [message(APPEND, to, from, term, &others), entries].concat()
}

/// Sends messages with these terms to every member, in the name of another member or of `stranger`, and from
/// the machine of that other member. Returns the responses.
fn impersonate(
    target: &AttackedCluster,
    raft_group: Uuid,
    masters: &[DialedMaster],
    stranger: Option<u64>,
    terms: &[u64],
) -> anyhow::Result<Vec<Vec<u8>>> {
    let mut answers = Vec::new();
    for to in masters {
        let other = masters.iter().find(|from| from.id != to.id).context("another master")?;
        let from = stranger.unwrap_or(other.id);
        for term in terms {
            for kind in KINDS {
                let who = PeerIdentity { raft_group, from, to: Some(to.id), info: other.info.clone() };
                let mut bytes = encode_hello(&PeerHello::Member { who, purpose: PeerRequest::Messages })?;
                bytes.extend(frame(&message(kind, to.id, from, *term, &[])));
                answers
                    .push(target.on_machine_of(other.info.rpc.ip(), || send_and_read(to.info.rpc, &bytes))?);
            }
        }
    }
    Ok(answers)
}

/// Sends bytes and returns the first response. Later responses are ignored, and the connection is closed.
fn send_and_read(address: SocketAddr, bytes: &[u8]) -> anyhow::Result<Vec<u8>> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(5))?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    // The master may close the connection before everything was sent.
    let _ = stream.write_all(bytes);
    let mut answer = vec![0; 4096];
    let read = std::io::Read::read(&mut stream, &mut answer).unwrap_or(0);
    answer.truncate(read);
    // The master reads everything that was sent before it sees the end of the connection.
    let _ = stream.shutdown(std::net::Shutdown::Write);
    let _ = std::io::Read::read(&mut stream, &mut [0; 64]);
    Ok(answer)
}

/// The address that the attacker's own master advertises.
const INTRUDER: &str = "10.99.0.1:5050";

/// Joins the group as a new master would. Returns the member id and the group id.
fn join(target: &AttackedCluster, name: &str) -> anyhow::Result<(u64, Uuid)> {
    // The leader makes sure that the new master can be reached.
    let _listener = TcpListener::bind(INTRUDER)?;
    match decode_reply(&ask_to_join(target, name, INTRUDER)?)? {
        PeerReply::Joined { id, raft_group } => Ok((id, raft_group)),
        _ => bail!("the leader refused the new master"),
    }
}

/// Asks the leader for an id for a master that advertises `rpc`. Returns the response.
fn ask_to_join(target: &AttackedCluster, name: &str, rpc: &str) -> anyhow::Result<Vec<u8>> {
    let leader = SocketAddr::new(target.leader()?.ip(), 5050);
    let hello = PeerHello::Join { ticket: Uuid::new_v4(), info: info(name, rpc.parse()?) };
    send_and_read(leader, &encode_hello(&hello)?)
}

/// Removes the master that [`join`] has added.
fn remove_intruder(target: &AttackedCluster) -> anyhow::Result<()> {
    rest::change(target.leader()?, "DELETE", "/v2/masters/intruder", &Value::Null)?;
    wait_until("the original masters", || verify::check_healthy(&target.cluster))
}

#[test]
fn no_message_with_a_high_term_ends_elections() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 3, 0)?;
        let strangers = target.run_attack(|target| {
            let (masters, term) = masters(target)?;
            impersonate(target, Uuid::new_v4(), &masters, None, &[(1 << 62) - 1, term + (1 << 25)])
        })?;
        target.elect_another_leader()?;

        let (own, raft_group) = join(&target, "intruder")?;
        target.run_attack(|target| {
            let (masters, term) = masters(target)?;
            let members: Vec<DialedMaster> = masters.into_iter().filter(|master| master.id != own).collect();
            let terms = [(1 << 62) - 1, term + (1 << 32), term + (1 << 25)];
            impersonate(target, raft_group, &members, None, &terms)?;
            // A plausible term, from a master that never existed.
            impersonate(target, raft_group, &members, Some(999), &[term + (1 << 23)]).map(drop)
        })?;
        remove_intruder(&target)?;
        for _ in 0..2 {
            target.elect_another_leader()?;
        }
        target.restart()?;
        let has_group =
            strangers.iter().any(|answer| answer.windows(16).any(|part| part == raft_group.as_bytes()));
        ensure!(
            !has_group,
            "a process outside the group has got the group's id, with which masters would accept its messages"
        );
        Ok(())
    })
}

#[test]
fn a_stranger_is_not_heard_as_a_member() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 3, 0)?;
        // Nothing listens at the first address, and the second one is that of another machine.
        for rpc in [INTRUDER, "10.99.0.10:5050"] {
            let reply = decode_reply(&ask_to_join(&target, "intruder", rpc)?)?;
            ensure!(matches!(reply, PeerReply::Refused), "a master that is not at {rpc} gets the group's id");
        }
        let (own, raft_group) = join(&target, "intruder")?;
        target.run_attack(|target| {
            let (masters, term) = masters(target)?;
            let members: Vec<DialedMaster> = masters.into_iter().filter(|master| master.id != own).collect();
            for n in 0..members.len() as u64 * 10 {
                let (from, to) = (&members[n as usize % 3], &members[(n as usize + 1) % 3]);
                let purpose = if n % 2 == 0 { PeerRequest::Messages } else { PeerRequest::Leave };
                let who =
                    PeerIdentity { raft_group, from: from.id, to: Some(to.id), info: from.info.clone() };
                // The term is one that an election could have reached.
                let heartbeat = frame(&message(HEARTBEAT, to.id, from.id, term + n, &[]));
                let bytes = [encode_hello(&PeerHello::Member { who, purpose })?, heartbeat].concat();
                let reply = decode_reply(&send_and_read(to.info.rpc, &bytes)?)?;
                ensure!(matches!(reply, PeerReply::Refused), "a stranger is heard as master {}", from.id);
            }
            Ok(())
        })?;
        remove_intruder(&target)
    })
}

#[test]
fn an_entry_that_no_master_can_read_is_not_taken() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 3, 0)?;
        let (_, raft_group) = join(&target, "intruder")?;
        remove_intruder(&target)?;
        target.run_attack(|target| {
            let (masters, term) = masters(target)?;
            let leader = target.leader()?.ip();
            let (from, others): (Vec<_>, Vec<_>) =
                masters.iter().partition(|master| master.info.rpc.ip() == leader);
            // One master only, since these connections replace the leader's own for a moment.
            let (from, to) = (from.first().context("no leader")?, others.first().context("no follower")?);
            let who = PeerIdentity { raft_group, from: from.id, to: Some(to.id), info: from.info.clone() };
            let mut bytes = encode_hello(&PeerHello::Member { who, purpose: PeerRequest::Messages })?;
            // The attacker does not know how long the log is.
            for index in 1..500 {
                bytes.extend(frame(&append_unreadable(to.id, from.id, term, index)));
            }
            let answer = target.on_machine_of(leader, || send_and_read(to.info.rpc, &bytes))?;
            ensure!(matches!(decode_reply(&answer)?, PeerReply::Welcome), "the master did not listen");
            std::thread::sleep(Duration::from_secs(1));
            Ok(())
        })?;
        target.restart()
    })
}

#[test]
fn a_hello_removes_no_master_that_runs() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 3, 0)?;
        let (_, raft_group) = join(&target, "intruder")?;
        remove_intruder(&target)?;
        target.run_attack(|target| {
            let (masters, _) = masters(target)?;
            let leader = SocketAddr::new(target.leader()?.ip(), 5050);
            for from in masters.iter().filter(|master| master.info.rpc != leader) {
                let who = PeerIdentity { raft_group, from: from.id, to: None, info: from.info.clone() };
                let hello = encode_hello(&PeerHello::Member { who, purpose: PeerRequest::Leave })?;
                let answer = target.on_machine_of(from.info.rpc.ip(), || send_and_read(leader, &hello))?;
                ensure!(
                    matches!(decode_reply(&answer)?, PeerReply::Refused),
                    "{} is removed",
                    from.info.name
                );
            }
            Ok(())
        })?;
        ensure!(masters(&target)?.0.len() == 3, "a master is missing");
        Ok(())
    })
}

/// Number of made-up agents that each send a part of a large frame, and the size of that part.
const UNFINISHED: usize = 150;
const UNFINISHED_BYTES: usize = 8_300_000;
/// Maximum memory in bytes that these frames may cost a master. All of them together have twice as much.
const UNFINISHED_BYTES_MAX: u64 = 600_000_000;

/// Connects as an agent, sends a part of a frame, and keeps the connection until `ended` is set.
fn send_unfinished(address: SocketAddr, part: &[u8], ended: &AtomicBool) -> anyhow::Result<()> {
    let mut client = TcpStream::connect(address)?;
    client.set_write_timeout(Some(Duration::from_secs(3)))?;
    client.write_all(&agent_opening()?)?;
    // The master may have no memory for the frame, and wait or close the connection.
    let _ = client.write_all(part);
    while !ended.load(Ordering::Relaxed) {
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

#[test]
fn unfinished_frames_cost_little_memory() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 1, 0)?;
        let memory = target.memory_of_masters();
        let (before, address) = (memory()?, masters(&target)?.0[0].info.rpc);
        target.run_attack(|_| {
            let mut part = (spec::limits::FRAME_BYTES_MAX as u32).to_be_bytes().to_vec();
            part.resize(UNFINISHED_BYTES, 1);
            let ended = AtomicBool::new(false);
            let used = std::thread::scope(|scope| {
                let agents = (0..UNFINISHED).map(|_| scope.spawn(|| send_unfinished(address, &part, &ended)));
                let agents: Vec<_> = agents.collect();
                let measure = |_| {
                    std::thread::sleep(Duration::from_millis(100));
                    memory()
                };
                let used: anyhow::Result<Vec<u64>> = (0..40).map(measure).collect();
                ended.store(true, Ordering::Relaxed);
                let connected =
                    agents.into_iter().filter_map(|agent| agent.join().ok()).filter(Result::is_ok).count();
                ensure!(connected > UNFINISHED / 2, "only {connected} agents could connect");
                used
            })?;
            let peak = used.into_iter().max().unwrap_or(0).saturating_sub(before);
            println!("the master used up to {} MB more", peak / 1_000_000);
            ensure!(peak < UNFINISHED_BYTES_MAX, "unfinished frames take {} MB", peak / 1_000_000);
            Ok(())
        })
    })
}

#[test]
fn fake_masters_do_not_block_a_real_one() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 3, 0)?;
        let leader = rest::wait_for_leader(&target.cluster)?;
        let lost =
            target.cluster.nodes(Role::Master).into_iter().find(|node| *node != leader).context("two")?;
        target.cluster.process(lost).kill()?;
        target.cluster.process(lost).lose_disk()?;
        let joined = (0..MASTERS_MAX).filter(|n| join(&target, &format!("intruder-{n}")).is_ok()).count();
        ensure!((1..MASTERS_MAX).contains(&joined), "{joined} fake masters were accepted");
        target.cluster.start(lost, false)?;
        let name = target.cluster.process(lost).name.clone();
        wait_until("the master that lost its disk to become a voter", || {
            target.cluster.check()?;
            let list = rest::get(target.leader()?, "/v2/masters")?;
            let votes = |master: &Value| {
                master["name"] == *name && master["role"] == "voter" && master["id"].as_u64() > Some(3)
            };
            ensure!(rest::list(&list, "masters")?.iter().any(votes), "{list}");
            Ok(())
        })
    })
}

/// Starts an agent on a new machine and waits until it is connected. Returns how long that took.
fn connect_an_agent(target: &AttackedCluster, scratch: &Path, name: &str) -> anyhow::Result<Duration> {
    let (cluster, start) = (&target.cluster, Instant::now());
    let (node, master) = (cluster.nodes(Role::Master)[0], target.leader()?);
    let mut command = cluster.network.command(node, &programs_dir()?.join("clusterctl"));
    command.args(["agent", "--runtime", "process", "--no-resolver", "--hostname", name]);
    command.args(["--masters", &format!("{}:5050", node.ip()), "--ip", &node.ip().to_string(), "--data-dir"]);
    let mut agent = command.arg(scratch.join(name)).stderr(Stdio::null()).spawn()?;
    let connected = wait_until(name, || {
        let agents = rest::get(master, "/v2/agents")?;
        let is_new = |agent: &Value| agent["hostname"] == name && agent["presence"] == "connected";
        ensure!(rest::list(&agents, "agents")?.iter().any(is_new), "{agents}");
        Ok(start.elapsed())
    });
    agent.kill()?;
    agent.wait()?;
    connected
}

/// Number of connections that send nothing, or only a part of the magic bytes.
const SILENT: usize = 800;

#[test]
fn silent_connections_delay_no_agent() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 1, 0)?;
        let usual = connect_an_agent(&target, scratch, "before")?;
        let address = masters(&target)?.0[0].info.rpc;
        let during = target.run_attack(|target| {
            let mut silent = Vec::new();
            for n in 0..SILENT {
                let mut stream = TcpStream::connect(address)?;
                stream.write_all(&[MASTER, AGENT][n % 2][..n % 5])?;
                silent.push(stream);
            }
            connect_an_agent(target, scratch, "during")
        })?;
        println!("an agent needs {usual:?} to connect, and {during:?} with silent connections");
        ensure!(
            during < (usual * 10).max(Duration::from_secs(4)),
            "an agent needs {during:?} to connect instead of {usual:?}"
        );
        Ok(())
    })
}

/// Returns how an agent could describe itself.
pub fn agent_info() -> AgentInfo {
    AgentInfo {
        key: None,
        architectures: Vec::new(),
        recorded_protocol: 0,
        outside: Default::default(),
        hostname: "intruder".to_owned(),
        ip: [10, 99, 0, 1].into(),
        capacity: Resources::default(),
        ports: vec![(31_000, 32_000)],
        attributes: [("rack".to_owned(), "r1".to_owned())].into(),
        runtimes: Runtimes::default(),
        version: "0.2.0".to_owned(),
        fixed_ports: Vec::new(),
        role: String::new(),
        devices: Vec::new(),
    }
}

/// Encodes the first bytes of a connection from an agent.
pub fn agent_opening() -> anyhow::Result<Vec<u8>> {
    let (info, protocol, fence) = (agent_info(), spec::wire::VERSION, Fence::default());
    let hello = Hello {
        protocol,
        agent_id: None,
        cluster_id: None,
        fence,
        info,
        tasks: Vec::new(),
        raft_group: None,
        conditions: Default::default(),
        copied_dir: None,
    };
    Ok([AGENT, &frame(&AgentMessage::Hello(Box::new(hello)).encode()?)].concat())
}

/// Changes some bytes after the first four, and in half of the cases truncates the rest.
fn damage(random: &mut fastrand::Rng, bytes: &mut Vec<u8>) {
    for _ in 0..random.usize(1..8) {
        let at = random.usize(4..bytes.len());
        bytes[at] = random.u8(..);
    }
    if random.bool() {
        bytes.truncate(random.usize(5..=bytes.len()));
    }
}

#[test]
fn damaged_frames_are_closed_connections() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        // Damaged frames may replace connections between two masters. The leader keeps a majority through the
        // third.
        let mut target = AttackedCluster::start(scratch, 3, 1)?;
        let mut random = fastrand::Rng::with_seed(11);
        let (_, raft_group) = join(&target, "intruder")?;
        target.run_attack(|target| {
            let (masters, term) = masters(target)?;
            for n in 0..FRAMES {
                let (from, to) = (&masters[n % 2], &masters[(n + 1) % 2]);
                let who =
                    PeerIdentity { raft_group, from: from.id, to: Some(to.id), info: from.info.clone() };
                let purpose = if n % 8 == 0 { PeerRequest::Snapshot } else { PeerRequest::Messages };
                let mut bytes = if n % 2 == 0 {
                    agent_opening()?
                } else {
                    encode_hello(&PeerHello::Member { who, purpose })?
                };
                damage(&mut random, &mut bytes);
                // The master is expected to close the connection at once.
                target.on_machine_of(from.info.rpc.ip(), || {
                    let _ = TcpStream::connect(to.info.rpc)?.write_all(&bytes);
                    Ok(())
                })?;
            }
            // Messages of a member with the correct term and otherwise impossible values.
            for (from, to) in [(&masters[0], &masters[1]), (&masters[1], &masters[0])] {
                let who =
                    PeerIdentity { raft_group, from: from.id, to: Some(to.id), info: from.info.clone() };
                let opening = encode_hello(&PeerHello::Member { who, purpose: PeerRequest::Messages })?;
                let machine = from.info.rpc.ip();
                let send = |bytes: &[u8]| target.on_machine_of(machine, || send_and_read(to.info.rpc, bytes));
                for kind in (0..30).filter(|kind| *kind != ELECTION_NOW) {
                    for field in [LOG_TERM, INDEX, COMMIT, REJECT_HINT] {
                        let message = message(kind, to.id, from.id, term, &[(field, 1 << 61)]);
                        send(&[opening.clone(), frame(&message)].concat())?;
                    }
                }
                for garbage in [vec![0x1b; 1 << 20], vec![0xff; 1 << 20], Vec::new()] {
                    send(&[opening.clone(), frame(&garbage)].concat())?;
                }
            }
            // Frames with an announced length of 4 GB that never end.
            for magic in [MASTER, AGENT] {
                let endless = [magic, &[0xff; 4], &vec![b'x'; 32 << 20]].concat();
                let answer = raw::exchange(masters[0].info.rpc, &endless)?;
                ensure!(answer.len() < 1000, "{} bytes come back", answer.len());
            }
            Ok(())
        })?;
        remove_intruder(&target)?;
        target.elect_another_leader()
    })
}

/// Number of connections with damaged frames.
const FRAMES: usize = 800;
/// Kind of the message `MsgTimeoutNow`, which is left out because it legitimately starts an election.
const ELECTION_NOW: u64 = 14;
/// Kinds of the messages `MsgAppend` and `MsgHeartbeat`.
const APPEND: u64 = 3;
const HEARTBEAT: u64 = 8;
/// Field numbers of raft messages.
const LOG_TERM: u8 = 5;
const INDEX: u8 = 6;
const ENTRIES: u8 = 7;
const COMMIT: u8 = 8;
const REJECT_HINT: u8 = 11;
