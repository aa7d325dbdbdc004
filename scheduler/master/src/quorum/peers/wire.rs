//! The protocol between masters: magic bytes, then length-delimited frames. The first frame contains the
//! version and the request ([`PeerHello`]), the second the answer ([`PeerReply`]); what follows depends on
//! the request. Both are encoded with `postcard` and only grow at the end; raft's messages use its own
//! protobuf.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use base::time::Timestamp;
use consensus::Message;
use protobuf::Message as _;
use serde::{Deserialize, Serialize};
use state::MasterInfo;
use system::disk_space::DiskSpace;
use uuid::Uuid;

/// First bytes of a connection between masters.
pub const MAGIC: [u8; 4] = *b"GNTM";
/// The newest and the oldest version of this protocol that this program speaks.
pub const VERSION: u16 = 1;
pub(crate) const OLDEST_VERSION: u16 = 1;
/// Largest frame of a hello or a reply.
pub(crate) const HELLO_BYTES_MAX: usize = 64 * 1024;
/// Largest other frame: a raft message carries about 1 MiB of entries, a single entry may be as large, and so
/// may a chunk of a snapshot.
pub(crate) const FRAME_BYTES_MAX: usize = 8 << 20;
/// First byte of a frame with a chunk of a snapshot, and of the frame after the last chunk.
const CHUNK: u8 = 0;
const END: u8 = 1;

/// The request of the master that opens the connection.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PeerHello {
    /// Become a master of the cluster.
    Join { ticket: Uuid, info: MasterInfo },
    /// A request of a member of the group.
    Member { who: PeerIdentity, purpose: PeerRequest },
}

impl PeerHello {
    /// Returns the sender's name and addresses.
    pub(super) fn info(&self) -> &MasterInfo {
        match self {
            Self::Join { info, .. } | Self::Member { who: PeerIdentity { info, .. }, .. } => info,
        }
    }
}

/// The requests of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerRequest {
    /// Send raft's messages, one per frame, until either side closes the connection.
    Messages,
    /// Send one snapshot: a frame with raft's message, frames with chunks, and a frame that marks the end;
    /// then follows [`PeerReply::SnapshotStored`] or [`PeerReply::SnapshotFailed`].
    Snapshot,
    /// Exchange addresses, after those of the masters have changed.
    Announce,
    /// Leave the cluster.
    Leave,
    /// Get the commit index that a majority has confirmed.
    ReadIndex,
    /// Get [`PeerReply::Leaving`] if the receiver has sent [`PeerRequest::Leave`], else
    /// [`PeerReply::Welcome`].
    ConfirmLeave,
    /// Get [`PeerReply::Disk`].
    Disk,
    /// Get the load history after this time, in chunks like a snapshot.
    Load(Timestamp),
    /// Get [`PeerReply::DnsAnswers`] if the receiver has applied the log up to this index.
    DnsAnswers(u64),
}

/// The identity of a member of the group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PeerIdentity {
    /// The id of the group.
    pub raft_group: Uuid,
    /// The id of the sender.
    pub from: u64,
    /// The id of the intended receiver; `None` accepts any master.
    pub to: Option<u64>,
    /// Name and addresses of the sender.
    pub info: MasterInfo,
}

/// The reply to a hello.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PeerReply {
    /// The hello is accepted, and the connection continues.
    Welcome { id: u64, info: MasterInfo },
    /// The sender is refused, for this reason. Also sent later, if a reason arises.
    Refused(PeerRefusal),
    /// The sender is now a member, with this id.
    Joined { id: u64, raft_group: Uuid },
    /// The leader has this address.
    Redirect(SocketAddr),
    /// There is no leader, or it cannot do this now: try again.
    TryAgain,
    /// The sender is no longer a member.
    Left,
    /// The log index that the sender has to apply.
    ReadIndex(u64),
    /// The snapshot was stored.
    SnapshotStored,
    /// The snapshot was not stored.
    SnapshotFailed,
    /// This master has asked to leave the cluster.
    Leaving,
    /// How the disk of this master is.
    Disk(DiskReport),
    /// The answers of this master's name server that may still be cached, and for how many seconds they may be.
    DnsAnswers(dns::RecentAnswers, u32),
}

/// What a master has measured of the disk with its data, what time it is if it leads, and otherwise whether it reaches the
/// leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskReport {
    /// The space of the disk.
    pub space: DiskSpace,
    /// How long the disk takes for a commit at present, if that is known.
    pub commit_time: Option<Duration>,
    /// The time of the cluster, if the master leads.
    pub(crate) cluster_time: Option<Timestamp>,
    /// Whether the master does not reach the REST API of the leader.
    pub cannot_proxy: bool,
    /// What the clock of its machine shows.
    pub(crate) machine_time: Option<Timestamp>,
}

/// Why a master is refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum PeerRefusal {
    #[error("it speaks versions {oldest} to {newest} of the masters' protocol: run releases that are closer")]
    UnknownVersion { oldest: u16, newest: u16 },
    /// The id is nil. Earlier versions sent the id of their group, which is all that a stranger needs to be
    /// accepted.
    #[error("it belongs to another cluster: check the addresses and the data directory")]
    WrongGroup(Uuid),
    #[error("this master was removed from the cluster")]
    Removed,
    #[error("it is the master with the id {0}, and not the one that was dialled")]
    WrongMaster(u64),
    #[error("{0}")]
    Reason(String),
    /// The leader cannot connect to the master that wants to join. This may pass, so the master asks again for a
    /// while.
    #[error("{0}")]
    Unreachable(String),
    /// The sender is of another group, and this cluster has been restored or recovered. If the sender is of the same
    /// cluster, it is an old master.
    #[error(
        "the cluster was restored or recovered meanwhile and goes on in epoch {epoch} without this master: stop it and \
         empty its --data-dir. To take part again it joins as new, with --join"
    )]
    Restored { cluster: Uuid, epoch: u64 },
}

impl PeerRefusal {
    /// Returns the refusal as it concerns a master of `own_cluster` in `own_epoch`: only a later epoch of the same
    /// cluster goes on without it.
    pub(super) fn concerning(self, own_cluster: Uuid, own_epoch: u64) -> Self {
        match self {
            Self::Restored { cluster, epoch } if cluster != own_cluster || epoch <= own_epoch => {
                Self::WrongGroup(Uuid::nil())
            }
            refusal => refusal,
        }
    }
}

/// Returns the magic bytes and the frame of a hello.
pub fn encode_hello(hello: &PeerHello) -> io::Result<Vec<u8>> {
    let mut frame = [VERSION.to_le_bytes(), OLDEST_VERSION.to_le_bytes()].concat();
    frame.extend(postcard::to_allocvec(hello).map_err(invalid)?);
    let mut bytes = MAGIC.to_vec();
    put_frame(&mut bytes, &frame);
    Ok(bytes)
}

/// Reads a hello; returns it with the version to speak from now on.
pub fn decode_hello(frame: &[u8]) -> io::Result<Result<(PeerHello, u16), PeerRefusal>> {
    let (Some((newest, rest)), true) = (frame.split_first_chunk::<2>(), frame.len() >= 4) else {
        return Err(invalid("the hello is cut short"));
    };
    let (oldest, rest) = rest.split_at(2);
    let (newest, oldest) = (u16::from_le_bytes(*newest), u16::from_le_bytes([oldest[0], oldest[1]]));
    let version = newest.min(VERSION);
    if version < OLDEST_VERSION.max(oldest) {
        return Ok(Err(PeerRefusal::UnknownVersion { oldest: OLDEST_VERSION, newest: VERSION }));
    }
    // Later versions may append fields.
    let (hello, _) = postcard::take_from_bytes(rest).map_err(invalid)?;
    Ok(Ok((hello, version)))
}

/// Returns the frame of a reply, with the version to speak from now on.
pub fn encode_reply(reply: &PeerReply, version: u16) -> io::Result<Vec<u8>> {
    let mut frame = version.to_le_bytes().to_vec();
    frame.extend(postcard::to_allocvec(reply).map_err(invalid)?);
    let mut bytes = Vec::new();
    put_frame(&mut bytes, &frame);
    Ok(bytes)
}

pub fn decode_reply(frame: &[u8]) -> io::Result<PeerReply> {
    let (_version, rest) = frame.split_first_chunk::<2>().ok_or_else(|| invalid("the reply is cut short"))?;
    Ok(postcard::take_from_bytes(rest).map_err(invalid)?.0)
}

/// Appends the frame of a raft message; returns false when the message is too large for a frame.
pub fn encode_message(bytes: &mut Vec<u8>, message: &Message) -> io::Result<bool> {
    let size = message.compute_size() as usize;
    if size > FRAME_BYTES_MAX {
        return Ok(false);
    }
    bytes.extend((size as u32).to_be_bytes());
    message.write_to_vec(bytes).map_err(invalid)?;
    Ok(true)
}

/// Reads a raft message from `from` to `to`.
pub fn decode_message(frame: &[u8], from: u64, to: u64) -> io::Result<Message> {
    let message = Message::parse_from_bytes(frame).map_err(invalid)?;
    if (message.from, message.to) == (from, to) {
        Ok(message)
    } else {
        Err(invalid("the message has another sender or receiver"))
    }
}

/// Returns the frame of one chunk of a snapshot; `None` gives the frame that marks the end.
pub fn encode_chunk(chunk: Option<&[u8]>) -> Vec<u8> {
    let (tag, chunk) = chunk.map_or((END, &[][..]), |chunk| (CHUNK, chunk));
    let mut bytes = Vec::with_capacity(chunk.len() + 5);
    bytes.extend((chunk.len() as u32 + 1).to_be_bytes());
    bytes.push(tag);
    bytes.extend(chunk);
    bytes
}

/// Reads a frame of [`encode_chunk`].
pub fn decode_chunk(frame: &[u8]) -> io::Result<Option<&[u8]>> {
    match frame.split_first() {
        Some((&CHUNK, chunk)) => Ok(Some(chunk)),
        Some((&END, [])) => Ok(None),
        _ => Err(invalid("the frame is neither a chunk of a snapshot nor its end")),
    }
}

fn put_frame(bytes: &mut Vec<u8>, frame: &[u8]) {
    bytes.extend((frame.len() as u32).to_be_bytes());
    bytes.extend(frame);
}

pub fn invalid(why: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_string())
}
