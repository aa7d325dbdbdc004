//! The bytes of version 1 of the masters' protocol, as they were first written: later programs read them and
//! write the same. `WRITE_FIXTURES=1` writes the file if it does not exist.

use std::path::Path;
use std::time::Duration;

use base::time::Timestamp;
use consensus::Message;
use raft::eraftpb::{Entry, MessageType};
use state::testing::master_fixture::info;
use system::disk_space::DiskSpace;
use uuid::Uuid;

use super::wire::{self, DiskReport, PeerHello, PeerIdentity, PeerRefusal, PeerReply, PeerRequest};

const GROUP: Uuid = Uuid::from_u128(7);

fn openings() -> Vec<PeerHello> {
    let purposes = [
        PeerRequest::Messages,
        PeerRequest::Snapshot,
        PeerRequest::Announce,
        PeerRequest::Leave,
        PeerRequest::ReadIndex,
    ];
    let who = |to| PeerIdentity { raft_group: GROUP, from: 300, to, info: info("m2") };
    let mut openings = vec![PeerHello::Join { ticket: Uuid::from_u128(9), info: info("m3") }];
    openings.extend(purposes.map(|purpose| PeerHello::Member { who: who(Some(3)), purpose }));
    openings.push(PeerHello::Member { who: who(None), purpose: PeerRequest::Announce });
    openings
}

fn replies() -> Vec<PeerReply> {
    let refusals = [
        PeerRefusal::UnknownVersion { oldest: 1, newest: 2 },
        PeerRefusal::WrongGroup(GROUP),
        PeerRefusal::Removed,
        PeerRefusal::WrongMaster(4),
        PeerRefusal::Reason("why not".to_owned()),
    ];
    let mut replies = vec![
        PeerReply::Welcome { id: 3, info: info("m1") },
        PeerReply::Joined { id: 5, raft_group: GROUP },
        PeerReply::Redirect("[::1]:5050".parse().unwrap()),
        PeerReply::TryAgain,
        PeerReply::Left,
        PeerReply::ReadIndex(1_000_000),
        PeerReply::SnapshotStored,
        PeerReply::SnapshotFailed,
    ];
    replies.extend(refusals.map(PeerReply::Refused));
    replies
}

fn message() -> Message {
    let mut message = Message { from: 300, to: 3, term: 7, index: 8, commit: 9, ..Message::default() };
    message.set_msg_type(MessageType::MsgAppend);
    message.mut_entries().push(Entry { index: 9, term: 7, data: vec![1, 2, 3].into(), ..Entry::default() });
    message
}

/// Returns one frame of every kind, one after the other.
fn written() -> Vec<u8> {
    let mut bytes = Vec::new();
    openings().iter().for_each(|hello| bytes.extend(wire::encode_hello(hello).unwrap()));
    replies().iter().for_each(|reply| bytes.extend(wire::encode_reply(reply, 1).unwrap()));
    assert!(wire::encode_message(&mut bytes, &message()).unwrap());
    bytes.extend(wire::encode_chunk(Some(b"piece")));
    bytes.extend(wire::encode_chunk(None));
    bytes
}

/// Returns the next frame, after the given magic bytes.
fn frame<'a>(bytes: &mut &'a [u8], magic: &[u8]) -> &'a [u8] {
    *bytes = bytes.strip_prefix(magic).expect("the magic bytes");
    let (length, rest) = bytes.split_first_chunk().expect("a length");
    let (frame, rest) = rest.split_at(u32::from_be_bytes(*length) as usize);
    *bytes = rest;
    frame
}

#[test]
fn version_1_is_written_and_read_as_it_was() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fixtures/peers-v1.bin");
    if std::env::var_os("WRITE_FIXTURES").is_some() && !path.exists() {
        std::fs::write(&path, written()).unwrap();
    }
    let stored = std::fs::read(&path).unwrap();
    assert!(stored == written(), "the encoding has changed");
    let mut rest = &stored[..];
    for hello in openings() {
        let read = wire::decode_hello(frame(&mut rest, &wire::MAGIC)).unwrap();
        assert_eq!(read, Ok((hello, 1)));
    }
    for reply in replies() {
        assert_eq!(wire::decode_reply(frame(&mut rest, &[])).unwrap(), reply);
    }
    assert_eq!(wire::decode_message(frame(&mut rest, &[]), 300, 3).unwrap(), message());
    assert_eq!(wire::decode_chunk(frame(&mut rest, &[])).unwrap(), Some(&b"piece"[..]));
    assert_eq!(wire::decode_chunk(frame(&mut rest, &[])).unwrap(), None);
    assert!(rest.is_empty());
}

#[test]
fn later_requests_and_replies_keep_their_numbers() {
    assert_eq!(postcard::to_allocvec(&PeerRequest::ConfirmLeave).unwrap(), [5]);
    assert_eq!(postcard::to_allocvec(&PeerReply::Leaving).unwrap(), [9]);
    assert_eq!(postcard::to_allocvec(&PeerRequest::Disk).unwrap(), [6]);
    let space = DiskSpace { total_bytes: 4, free_bytes: 3, total_files: 2, free_files: 1 };
    let cluster_time = Some(Timestamp::from_millis(7));
    let report = DiskReport {
        space,
        commit_time: Some(Duration::new(6, 5)),
        cluster_time,
        cannot_proxy: true,
        machine_time: None,
    };
    let reply = PeerReply::Disk(DiskReport { machine_time: Some(Timestamp::from_millis(8)), ..report });
    assert_eq!(postcard::to_allocvec(&reply).unwrap(), [10, 4, 3, 2, 1, 1, 6, 5, 1, 7, 1, 1, 8]);
    assert_eq!(postcard::to_allocvec(&PeerRefusal::Unreachable(String::new())).unwrap(), [5, 0]);
}

#[test]
fn versions_are_agreed_on() {
    let bytes = wire::encode_hello(&openings()[0]).unwrap();
    let frame = &bytes[8..];
    // The newest and the oldest version of the sender, and the agreed one.
    for (newest, oldest, agreed) in [(1u16, 1u16, Some(1)), (9, 1, Some(1)), (9, 2, None), (0, 0, None)] {
        let mut frame_sent = [newest.to_le_bytes(), oldest.to_le_bytes()].concat();
        frame_sent.extend(&frame[4..]);
        // A later version may append fields.
        frame_sent.extend([1, 2, 3]);
        let read = wire::decode_hello(&frame_sent).unwrap();
        assert_eq!(read.as_ref().ok().map(|(_, version)| *version), agreed, "{newest} to {oldest}");
    }
}

#[test]
fn malformed_frames_are_errors_without_a_panic() {
    let openings = wire::encode_hello(&openings()[1]).unwrap();
    for length in 0..openings.len() - 8 {
        assert!(wire::decode_hello(&openings[8..8 + length]).is_err(), "{length} bytes");
    }
    assert!(wire::decode_reply(&[1]).is_err() && wire::decode_reply(&[1, 0, 99]).is_err());
    assert!(wire::decode_chunk(&[]).is_err() && wire::decode_chunk(&[2]).is_err());
    assert!(wire::decode_chunk(&[1, 0]).is_err(), "an end frame with contents");
    let mut bytes = Vec::new();
    wire::encode_message(&mut bytes, &message()).unwrap();
    assert!(wire::decode_message(&bytes[4..], 301, 3).is_err(), "another sender");
    assert!(wire::decode_message(&bytes[4..], 300, 4).is_err(), "another receiver");
    // Nested protobuf groups, with which a careless parser overflows its stack: in place of a field that it
    // knows, and of one that it does not.
    assert!(wire::decode_message(&[0x1b; 1 << 20], 300, 3).is_err());
    assert!(wire::decode_message(&[0xa3, 0x06].repeat(1 << 19), 300, 3).is_err());
}
