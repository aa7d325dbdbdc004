//! Gives the fuzz targets in `tests/fuzz` access to private parsers of untrusted bytes. Each function takes
//! any bytes, and panics when a value is not the same after it was written and read again. Functions with
//! examples of valid input are here as well.

use std::collections::BTreeMap;
use std::fmt::Debug;

use consensus::store::wal::frame;
use diagnosis::measured::usage::UsageUpdate;
use master::agent_sessions::wire::AgentFrame;
use master::context::options::MasterOptions;
use master::quorum::peers::wire::{self, PeerHello, PeerIdentity, PeerRefusal, PeerReply, PeerRequest};
use protobuf::Message as _;
use raft::eraftpb::{Entry, HardState, Message, MessageType};
use rest::LabelSelector;
use state::{SnapshotError, State, chunks_to_records, records_to_chunks};
use uuid::Uuid;

/// Parses a label selector and matches it against some labels.
pub fn label_selector(text: &str) {
    let labels: BTreeMap<String, String> =
        [("tier", "web"), ("a", "")].map(|(k, v)| (k.into(), v.into())).into();
    if let Ok(selector) = LabelSelector::parse(text) {
        selector.matches(&labels);
    }
}

/// Decodes a message of an agent.
pub fn agent_message(frame: &[u8]) {
    match AgentFrame::decode(frame) {
        Ok(AgentFrame::Message(message)) => {
            let written = message.encode().expect("a message is written");
            same(
                &AgentFrame::Message(message),
                &AgentFrame::decode(&written).expect("what was written is read"),
            );
        }
        Ok(AgentFrame::Usage(UsageUpdate::Full(report) | UsageUpdate::Changes(report))) => {
            drop(report.tasks())
        }
        Err(_) => {}
    }
}

/// Decodes a frame of another master as each kind of frame.
pub fn peer_frame(frame: &[u8]) {
    if let Ok(Ok((hello, _))) = wire::decode_hello(frame) {
        let written = wire::encode_hello(&hello).expect("a hello is written");
        let (again, _) =
            wire::decode_hello(&written[8..]).expect("it is read").expect("its version is known");
        same(&hello, &again);
    }
    if let Ok(reply) = wire::decode_reply(frame) {
        let written = wire::encode_reply(&reply, wire::VERSION).expect("a reply is written");
        same(&reply, &wire::decode_reply(&written[4..]).expect("what was written is read"));
    }
    if let Ok(message) = Message::parse_from_bytes(frame) {
        let (from, to) = (message.from, message.to);
        let message = wire::decode_message(frame, from, to).expect("it is from that one to this one");
        let mut written = Vec::new();
        assert!(wire::encode_message(&mut written, &message).expect("a message is written"));
        same(&message, &wire::decode_message(&written[4..], from, to).expect("what was written is read"));
    }
    let _ = wire::decode_chunk(frame);
}

/// Returns valid frames of every kind.
pub fn peer_examples() -> Vec<Vec<u8>> {
    let info = MasterOptions::on_free_ports("m1").master_info();
    let who = PeerIdentity { raft_group: Uuid::from_u128(7), from: 2, to: Some(1), info: info.clone() };
    let member = |purpose| PeerHello::Member { who: who.clone(), purpose };
    let openings = [
        PeerHello::Join { ticket: Uuid::from_u128(8), info: info.clone() },
        member(PeerRequest::Messages),
        member(PeerRequest::Leave),
    ];
    let refused = PeerReply::Refused(PeerRefusal::Reason("no".to_owned()));
    let replies = [
        PeerReply::Welcome { id: 1, info },
        refused,
        PeerReply::Joined { id: 3, raft_group: who.raft_group },
        PeerReply::ReadIndex(9),
    ];
    let mut append = Message { from: 2, to: 1, term: 3, index: 4, log_term: 2, ..Message::default() };
    append.set_msg_type(MessageType::MsgAppend);
    append.entries = vec![entry(5)].into();
    let mut message = Vec::new();
    wire::encode_message(&mut message, &append).expect("a message is written");
    let openings =
        openings.iter().map(|hello| wire::encode_hello(hello).expect("a hello is written")[8..].to_vec());
    let replies =
        replies.iter().map(|reply| wire::encode_reply(reply, 1).expect("a reply is written")[4..].to_vec());
    let others = [
        message[4..].to_vec(),
        wire::encode_chunk(Some(b"piece"))[4..].to_vec(),
        wire::encode_chunk(None)[4..].to_vec(),
    ];
    openings.chain(replies).chain(others).collect()
}

fn entry(index: u64) -> Entry {
    Entry { index, term: 3, data: b"data".to_vec().into(), ..Entry::default() }
}

/// Decodes the contents of a frame of the log.
pub fn log_frame(payload: &[u8]) {
    if let Some((state, entries)) = frame::decode(payload) {
        let written = log_payload(&state, &entries);
        same(&(state, entries), &frame::decode(&written).expect("what was written is read"));
    }
}

fn log_payload(state: &HardState, entries: &[Entry]) -> Vec<u8> {
    let mut buffer = Vec::new();
    frame::encode(&mut buffer, state, entries);
    buffer.split_off(frame::FRAME_HEAD_BYTES)
}

/// Returns valid contents of log frames.
pub fn log_examples() -> Vec<Vec<u8>> {
    let state = HardState { term: 3, vote: 1, commit: 4, ..HardState::default() };
    vec![log_payload(&state, &[]), log_payload(&state, &[entry(5), entry(6)])]
}

/// Reads a state from the records of a snapshot, without the chunks and checksums around them.
pub fn restore(records: &[u8]) -> Result<State, SnapshotError> {
    State::restore(records_to_chunks(records))
}

/// Returns the records of a state's snapshot, each with its length in front.
pub fn records(state: &State) -> Vec<u8> {
    chunks_to_records(&state.snapshot().collect::<Vec<_>>()).expect("what was written is whole")
}

/// Compares the debug texts of two values, because NaN does not equal itself.
fn same(one: &impl Debug, other: &impl Debug) {
    assert_eq!(format!("{one:?}"), format!("{other:?}"));
}
