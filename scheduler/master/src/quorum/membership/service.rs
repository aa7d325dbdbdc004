//! Serves requests about masters, and carries out the plan while this master leads.

use std::sync::Arc;
use std::time::Duration;

use consensus::{MemberChange, ProposeError};
use state::{Outcome, RefusalReason};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::disk_health::SlowDiskTransfer;
use super::plan::{self, MembershipAction, MembershipTracker};
use super::view::list_masters;
use super::{LeaderRequestError, Membership};
use crate::context::{CommandError, MembershipError, RaftRequest};
use crate::quorum::peers::Peers;

/// Time between two checks of the masters by the leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of waiting changes of the masters; each takes a few round trips.
const CHANGES_MAX: usize = 16;
/// Maximum number of reads that wait for a majority to confirm that this master leads; they share one answer.
const READERS_MAX: usize = 8192;
/// Time after which a read that no majority has confirmed fails.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest time for which a leader that removes itself retries at its successor.
const LEAVE_PATIENCE: Duration = Duration::from_secs(10);
/// Time for which a refusal of a new leader is retried: it may not have heard from the other masters yet, and
/// considers them unreachable.
const SUCCESSOR_GRACE: Duration = Duration::from_secs(2);
const LEAVE_PAUSE: Duration = Duration::from_millis(100);

type ReadReply = oneshot::Sender<Result<(), CommandError>>;
type ChangeReply = oneshot::Sender<Result<(), MembershipError>>;

/// Serves requests until `shutdown`.
pub async fn serve(
    membership: Arc<Membership>,
    peers: Arc<Peers>,
    requests: mpsc::Receiver<RaftRequest>,
    shutdown: CancellationToken,
) {
    let (readers, reader_queue) = mpsc::channel(READERS_MAX);
    let (changes, change_queue) = mpsc::channel(CHANGES_MAX);
    tokio::select! {
        () = shutdown.cancelled() => {}
        () = dispatch_requests(&membership, requests, &readers, &changes) => {}
        () = confirm_reads(&membership, reader_queue) => {}
        () = make_changes(&membership, &peers, change_queue) => {}
        () = maintain(&membership) => {}
    }
}

/// Distributes requests to queues, so that slow ones do not delay the others.
async fn dispatch_requests(
    membership: &Membership,
    mut requests: mpsc::Receiver<RaftRequest>,
    readers: &mpsc::Sender<ReadReply>,
    changes: &mpsc::Sender<RaftRequest>,
) {
    while let Some(request) = requests.recv().await {
        match request {
            RaftRequest::ReadBarrier(reader) => {
                if let Err(error) = readers.try_send(reader) {
                    let _ = error.into_inner().send(Err(CommandError::Busy));
                }
            }
            RaftRequest::List(answer) => {
                let mut masters = membership.view(list_masters);
                for master in &mut masters {
                    master.clock_offset_millis = membership.cluster.clocks.offset_of(master.id);
                }
                let _ = answer.send(Ok(masters));
            }
            change => {
                if let Err(error) = changes.try_send(change)
                    && let RaftRequest::Remove { answer, .. } | RaftRequest::Transfer { answer, .. } =
                        error.into_inner()
                {
                    let _ = answer.send(Err(CommandError::Busy.into()));
                }
            }
        }
    }
}

/// Confirms reads: one round to the majority answers all reads that waited when it began.
async fn confirm_reads(membership: &Membership, mut queue: mpsc::Receiver<ReadReply>) {
    let mut waiting = Vec::new();
    while queue.recv_many(&mut waiting, READERS_MAX).await > 0 {
        let confirmed = match timeout(READ_TIMEOUT, membership.log.read_index()).await {
            Ok(outcome) => outcome.map_err(|error| read_error(&error)),
            Err(_) => Err(CommandError::ReadTimedOut),
        };
        for reader in waiting.drain(..) {
            let _ = reader.send(confirmed.clone());
        }
    }
}

/// Translates the error of a read barrier, which has no effect in any case.
fn read_error(error: &ProposeError) -> CommandError {
    match error {
        ProposeError::Busy => CommandError::Busy,
        ProposeError::Stopped => CommandError::Closed,
        _ => CommandError::NotLeader,
    }
}

/// Makes requested changes one after the other.
async fn make_changes(membership: &Membership, peers: &Peers, mut queue: mpsc::Receiver<RaftRequest>) {
    while let Some(request) = queue.recv().await {
        match request {
            RaftRequest::Remove { id, answer } => {
                if membership.view(|view| view.entry(id.0).is_none() && !view.is_member(id.0)) {
                    let _ = answer.send(Err(MembershipError::Unknown(id)));
                } else {
                    reply(answer, remove(membership, peers, id.0).await);
                }
            }
            RaftRequest::Transfer { to, answer } => match to {
                Some(id) if membership.view(|view| view.entry(id.0).is_none() && !view.is_member(id.0)) => {
                    let _ = answer.send(Err(MembershipError::Unknown(id)));
                }
                to => reply(answer, membership.transfer_leadership(to.map(|id| id.0)).await),
            },
            RaftRequest::ReadBarrier(_) | RaftRequest::List(_) => {}
        }
    }
}

fn reply(answer: ChangeReply, done: Result<(), LeaderRequestError>) {
    let _ = answer.send(done.map_err(|not_done| match not_done {
        LeaderRequestError::NotLeader => CommandError::NotLeader.into(),
        LeaderRequestError::TryAgain => CommandError::OutcomeUnknown.into(),
        LeaderRequestError::Refused(reason) => MembershipError::Refused(reason),
    }));
}

/// Removes any master. To remove itself, this master first transfers leadership and then asks the new leader.
async fn remove(membership: &Membership, peers: &Peers, id: u64) -> Result<(), LeaderRequestError> {
    membership.check_leading()?;
    if id != membership.own_id {
        return membership.remove(id).await;
    }
    membership.transfer(None, true).await?;
    let (deadline, acquainted) = (Instant::now() + LEAVE_PATIENCE, Instant::now() + SUCCESSOR_GRACE);
    loop {
        match peers.leave().await {
            Ok(()) => return Ok(()),
            Err(Some(reason)) if Instant::now() > acquainted => {
                return Err(LeaderRequestError::Refused(reason));
            }
            Err(Some(_)) => sleep(LEAVE_PAUSE).await,
            Err(None) if Instant::now() > deadline => return Err(LeaderRequestError::TryAgain),
            Err(None) => sleep(LEAVE_PAUSE).await,
        }
    }
}

/// Carries out the plan whenever this master leads.
pub(super) async fn maintain(membership: &Membership) {
    let mut leadership = membership.cluster.watch_leadership();
    let (mut tracker, began) = (MembershipTracker::default(), Instant::now());
    while leadership.wait_for(|now| now.leading).await.is_ok() {
        while leadership.borrow_and_update().leading {
            let steps = membership.view(|view| plan::plan(view, &mut tracker, began.elapsed()));
            for step in steps {
                if let Err(error) = execute(membership, step.clone()).await {
                    warn!(?step, ?error, "membership change failed; trying again");
                    break;
                }
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}

fn log_change(membership: &Membership, change: MemberChange) {
    let name = |id| membership.view(|view| view.name(id));
    match change {
        MemberChange::Promote { id, replacing: None } => {
            info!(master = name(id), id, "master promoted to voter");
        }
        MemberChange::Promote { id, replacing: Some(former) } => {
            info!(master = name(id), id, former, "master promoted to voter in place of another one");
        }
        MemberChange::AddLearner(id) => info!(master = name(id), id, "master added as a learner"),
        MemberChange::Remove(id) => info!(master = name(id), id, "removing master from the group"),
    }
}

/// Takes one action and waits until it is done.
pub(super) async fn execute(
    membership: &Membership,
    action: MembershipAction,
) -> Result<(), LeaderRequestError> {
    match action {
        MembershipAction::Propose(command) => {
            // Another request may have removed the master already.
            if let Outcome::Refused(refusal) = membership.cluster.propose(*command).await?
                && !matches!(refusal, RefusalReason::NoMaster(_))
            {
                return Err(LeaderRequestError::Refused(refusal.to_string()));
            }
        }
        MembershipAction::ChangeMembers(change) => {
            membership.change_members(change).await?;
            log_change(membership, change);
        }
        MembershipAction::TransferLeadership(SlowDiskTransfer { to, commit_time: commit }) => {
            let successor = membership.view(|view| view.name(to));
            let millis = commit.as_millis();
            warn!(
                "the disk of this master takes {millis} ms to sync, so {successor} is to lead: look at the disk"
            );
            membership.transfer_leadership(Some(to)).await?;
        }
    }
    Ok(())
}
