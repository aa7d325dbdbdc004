//! Joins an existing cluster before this master has a log: asks its masters until one assigns an id.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures_util::future::select_all;
use state::MasterInfo;
use system::files;
use tracing::info;
use uuid::Uuid;

use super::connection::PeerConnection;
use super::wire::{PeerHello, PeerRefusal, PeerReply};
use crate::context::MasterContext;

/// Longest time for a reply: the leader changes the group before it answers.
const PATIENCE: Duration = Duration::from_secs(10);
/// Time for which a master asks again while the leader cannot connect to it: the fault may pass.
const UNREACHABLE_PATIENCE: Duration = Duration::from_secs(60);
/// Pause between two requests to the same master.
const PAUSE: Duration = Duration::from_millis(500);
/// Number of requests between two log lines.
const LOG_EVERY_ROUNDS: u32 = 10;
/// File in the data directory while there is no log yet.
const TICKET_FILE: &str = "join-ticket";

/// Why a master could not join.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// There is no address to connect to.
    #[error("--join needs the --rpc address of at least one master")]
    NoAddresses,
    /// The cluster refuses this master until a person does something about it.
    #[error("{address} does not let this master join: {reason}")]
    Refused {
        /// The master that refused.
        address: SocketAddr,
        /// The reason.
        reason: String,
    },
    /// The join ticket could not be read or written.
    #[error("cannot keep the join ticket {}: {source}", path.display())]
    Ticket {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
}

/// The id and the group of a master that has joined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JoinedGroup {
    pub id: u64,
    pub raft_group: Uuid,
}

/// Why a request has not led to an id.
enum NotJoined {
    /// The cluster cannot add a master now.
    Waiting(String),
    /// The leader cannot connect to this master.
    Unreachable(JoinError),
    /// A person has to do something first.
    Refused(JoinError),
}

/// Asks the masters at `addresses` for an id in their cluster until one assigns it or refuses.
pub async fn join(
    data_dir: &Path,
    cluster: &MasterContext,
    info: &MasterInfo,
    addresses: &[SocketAddr],
) -> Result<JoinedGroup, JoinError> {
    let hello = PeerHello::Join { ticket: load_ticket(data_dir)?, info: info.clone() };
    if addresses.is_empty() {
        return Err(JoinError::NoAddresses);
    }
    // All masters are asked at once: a master that has only just started may answer late, after it has joined the cluster itself.
    let insist = |address: &SocketAddr| insist(cluster, *address, &hello, UNREACHABLE_PATIENCE);
    let requests = addresses.iter().map(|address| Box::pin(insist(address)));
    select_all(requests).await.0
}

/// Asks one master until it assigns an id or refuses. That the leader cannot connect to this master counts as a refusal
/// once it has lasted for `patience`.
async fn insist(
    cluster: &MasterContext,
    address: SocketAddr,
    hello: &PeerHello,
    patience: Duration,
) -> Result<JoinedGroup, JoinError> {
    let (mut rounds, mut unreachable_since) = (0, None::<Instant>);
    loop {
        let why_not = match ask_to_join(cluster, address, hello).await {
            Ok(joined) => return Ok(joined),
            Err(NotJoined::Refused(error)) => return Err(error),
            Err(NotJoined::Waiting(reason)) => {
                unreachable_since = None;
                reason
            }
            Err(NotJoined::Unreachable(error)) => {
                if unreachable_since.is_none() {
                    // The reason is new, so it is logged at once.
                    rounds = 0;
                }
                if unreachable_since.get_or_insert_with(Instant::now).elapsed() >= patience {
                    return Err(error);
                }
                error.to_string()
            }
        };
        if rounds % LOG_EVERY_ROUNDS == 0 {
            info!(%address, why_not, "waiting to join the cluster");
        }
        rounds += 1;
        tokio::time::sleep(PAUSE).await;
    }
}

/// Asks one master, and then the leader that it may name.
async fn ask_to_join(
    cluster: &MasterContext,
    first: SocketAddr,
    hello: &PeerHello,
) -> Result<JoinedGroup, NotJoined> {
    let waiting = |reason: &str| Err(NotJoined::Waiting(reason.to_owned()));
    let mut address = first;
    // One redirect is enough: the leader rarely changes during a request.
    for _ in 0..2 {
        match PeerConnection::open(cluster, address, hello, PATIENCE).await {
            Ok((_, PeerReply::Joined { id, raft_group })) => {
                info!(%address, id, "joined the cluster");
                return Ok(JoinedGroup { id, raft_group });
            }
            Ok((_, PeerReply::Redirect(leader))) => address = leader,
            Ok((_, PeerReply::Refused(refusal))) => return Err(refused(address, &refusal)),
            Ok((_, PeerReply::TryAgain)) => return waiting("the cluster has no leader now"),
            Ok(_) => return waiting("it sent an unexpected reply"),
            Err(error) => return waiting(&error.to_string()),
        }
    }
    waiting("there is no leader at the address that was named")
}

fn refused(address: SocketAddr, refusal: &PeerRefusal) -> NotJoined {
    let error = JoinError::Refused { address, reason: refusal.to_string() };
    match refusal {
        PeerRefusal::Unreachable(_) => NotJoined::Unreachable(error),
        _ => NotJoined::Refused(error),
    }
}

/// Returns the ticket of this attempt to join. It is on disk before it is used, so that a master that crashes
/// while it joins gets the same id again.
fn load_ticket(dir: &Path) -> Result<Uuid, JoinError> {
    let path = dir.join(TICKET_FILE);
    let kept = || match std::fs::read_to_string(&path) {
        Ok(text) => Uuid::parse_str(text.trim()).map_err(io::Error::other),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let ticket = Uuid::new_v4();
            files::make_dir(dir, files::PRIVATE)?;
            files::write_atomic(&path, ticket.to_string().as_bytes(), true)?;
            Ok(ticket)
        }
        Err(error) => Err(error),
    };
    kept().map_err(|source| JoinError::Ticket { path: path.clone(), source })
}

/// Deletes the ticket once there is a log: with it, a member that has lost its votes could join again under
/// the same id.
pub fn forget_ticket(dir: &Path) -> Result<(), JoinError> {
    let path = dir.join(TICKET_FILE);
    match std::fs::remove_file(&path).and_then(|()| std::fs::File::open(dir)?.sync_all()) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(JoinError::Ticket { path, source: error })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use identity::NodeStream;
    use state::testing::master_fixture::info;
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use super::*;
    use crate::context::connections::Remote;
    use crate::context::options::MasterOptions;
    use crate::quorum::peers::wire;
    use crate::transport::frames::FrameBudget;

    fn cluster() -> Arc<MasterContext> {
        MasterContext::new(MasterOptions::on_free_ports("m2")).0
    }

    #[tokio::test]
    async fn a_master_that_does_not_answer_delays_no_other() {
        let scratch = tempfile::tempdir().unwrap();
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [silent.local_addr().unwrap(), other.local_addr().unwrap()];
        let (info, cluster) = (info("m2"), cluster());
        tokio::select! {
            joined = join(scratch.path(), &cluster, &info, &addresses) => panic!("no master answers: {joined:?}"),
            asked = tokio::time::timeout(PATIENCE / 2, other.accept()) => drop(asked.expect("a connection")),
        }
    }

    /// Answers one request of a master that wants to join.
    async fn answer(leader: &TcpListener, reply: &PeerReply) {
        let (mut stream, from) = leader.accept().await.unwrap();
        stream.read_exact(&mut [0; wire::MAGIC.len()]).await.unwrap();
        let stream = NodeStream::plain(stream);
        let mut connection =
            PeerConnection::new(stream, Remote::unproven(), from.ip(), FrameBudget::new()).unwrap();
        connection.reader.next_within(PATIENCE).await.unwrap();
        connection.writer.reply(reply, wire::VERSION).await.unwrap();
    }

    #[tokio::test]
    async fn a_master_that_the_leader_cannot_reach_asks_again_for_a_while() {
        let scratch = tempfile::tempdir().unwrap();
        let leader = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = leader.local_addr().unwrap();
        let refused = PeerReply::Refused(PeerRefusal::Unreachable("check --rpc".to_owned()));
        let expected = JoinedGroup { id: 2, raft_group: Uuid::from_u128(7) };
        let joined = PeerReply::Joined { id: expected.id, raft_group: expected.raft_group };
        let info = info("m2");
        let answers = async {
            answer(&leader, &refused).await;
            answer(&leader, &joined).await;
        };
        let (masters, cluster) = ([address], cluster());
        let (joined, ()) = tokio::join!(join(scratch.path(), &cluster, &info, &masters), answers);
        assert_eq!(joined.unwrap(), expected);

        let hello = PeerHello::Join { ticket: Uuid::nil(), info };
        let insisting = insist(&cluster, address, &hello, Duration::ZERO);
        let (joined, ()) = tokio::join!(insisting, answer(&leader, &refused));
        assert!(joined.unwrap_err().to_string().ends_with("check --rpc"));
    }

    #[test]
    fn a_ticket_is_kept_until_it_has_been_used() {
        let scratch = tempfile::tempdir().unwrap();
        // The directory does not exist yet.
        let dir = &scratch.path().join("m2");
        let first = load_ticket(dir).unwrap();
        assert_eq!(load_ticket(dir).unwrap(), first);
        forget_ticket(dir).unwrap();
        forget_ticket(dir).unwrap();
        assert_ne!(load_ticket(dir).unwrap(), first);
        std::fs::write(dir.join(TICKET_FILE), "nonsense").unwrap();
        assert!(matches!(load_ticket(dir), Err(JoinError::Ticket { .. })));
    }
}
