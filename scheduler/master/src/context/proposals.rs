//! Proposes commands, and asks the replicated log for barriers and changes of its members.

use base::ids::MasterId;
use diagnosis::measured::master_status::MasterStatus;
use state::{Command, FeatureLevel, Outcome};
use tokio::sync::{mpsc, oneshot};

use super::{MasterContext, memory_guard};

/// Why a command got no outcome, or a read was not confirmed. Only with `OutcomeUnknown` and `Closed` a command may have
/// taken effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// Nothing was done: only the leader accepts commands.
    #[error("this master does not lead")]
    NotLeader,
    /// Nothing was done, and a retry would fail as well.
    #[error(
        "the change takes {bytes} bytes in the replicated log, more than the {limit} of an entry: make it smaller, or split it"
    )]
    TooLarge {
        /// The size of the command.
        bytes: usize,
        /// The largest size that an entry holds.
        limit: usize,
    },
    /// Nothing was done: the cluster is being upgraded, and a master with the old version could not read the
    /// command.
    #[error(
        "not all masters know this change yet: it needs feature level {needed}, and the cluster is at {level}. Upgrade \
         the masters that `clusterctl masters` shows with an older version"
    )]
    Upgrading {
        /// The feature level that the command needs.
        needed: FeatureLevel,
        /// The feature level that all masters read.
        level: FeatureLevel,
    },
    /// Nothing was done: the command would add something to the state, and the masters have hardly any memory left.
    #[error(
        "the leader's machine has only {available_mib} MiB of memory left, and the leader uses much of the rest: nothing \
         is added before apps, jobs or lost agents are removed, or the masters have more memory"
    )]
    MemoryScarce {
        /// What is left, in MiB.
        available_mib: u64,
    },
    /// Nothing was done: the command is large or would add something to the state, and a majority of the masters needs disks
    /// that are nearly full.
    #[error(
        "the disks of these masters are nearly full, and the cluster cannot go on without them: {masters}. Nothing is added \
         and no large change is made before they have more space"
    )]
    DiskScarce {
        /// Their names.
        masters: String,
    },
    /// Nothing was done: the command queue is full, or leadership is being transferred.
    #[error("too many commands are waiting, or leadership is being transferred; try again")]
    Busy,
    /// Nothing was done: a read was not confirmed in time.
    #[error("This master could not make sure in time that it still leads")]
    ReadTimedOut,
    /// The command was not confirmed in time: the outcome is unknown.
    #[error("the command was not confirmed in time; it may or may not have taken effect")]
    OutcomeUnknown,
    /// The master stops: the outcome is unknown, and no later answer follows.
    #[error("this master is shutting down")]
    Closed,
}

/// A command that waits for its outcome.
#[derive(Debug)]
pub struct PendingCommand {
    /// The command.
    pub command: Command,
    /// Receives the outcome.
    pub outcome_sender: oneshot::Sender<Result<Outcome, CommandError>>,
}

/// A request to the replicated group: a read barrier, or a question about its members or a change of them.
/// Served by `membership`.
#[derive(Debug)]
pub enum RaftRequest {
    /// Answers when this master has applied everything that was acknowledged before the request.
    ReadBarrier(oneshot::Sender<Result<(), CommandError>>),
    /// Lists the masters. Any master can answer.
    List(oneshot::Sender<Result<Vec<MasterStatus>, CommandError>>),
    /// Removes a master from the group and then from the state. A leader that removes itself first transfers
    /// leadership.
    Remove {
        /// The master to remove.
        id: MasterId,
        /// Receives the result; an error is a sentence for people.
        answer: oneshot::Sender<Result<(), MembershipError>>,
    },
    /// Transfers leadership to another master.
    Transfer {
        /// The new leader; `None` chooses the master with the longest log.
        to: Option<MasterId>,
        /// Receives the result once another master leads, or the error.
        answer: oneshot::Sender<Result<(), MembershipError>>,
    },
}

/// Why a change of the masters was not made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// The request failed like any other command.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// The master does not exist.
    #[error("Master {0} does not exist")]
    Unknown(MasterId),
    /// The change would endanger the cluster, for this reason.
    #[error("{0}")]
    Refused(String),
}

impl MasterContext {
    /// Proposes a command and waits until it is replicated and applied.
    pub async fn propose(&self, command: Command) -> Result<Outcome, CommandError> {
        if let Some(available_mib) = self.memory.scarce_mib()
            && memory_guard::adds_to_state(&command, &self.state())
        {
            return Err(CommandError::MemoryScarce { available_mib });
        }
        if let Some(masters) = self.disks.scarce()
            && memory_guard::adds_to_state(&command, &self.state())
        {
            return Err(CommandError::DiskScarce { masters });
        }
        let (outcome_sender, outcome) = oneshot::channel();
        self.commands.try_send(PendingCommand { command, outcome_sender }).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => CommandError::Busy,
            mpsc::error::TrySendError::Closed(_) => CommandError::Closed,
        })?;
        outcome.await.map_err(|_| CommandError::Closed)?
    }

    /// Waits until this master, which must lead, has applied everything that was acknowledged before the
    /// call. A read after that is linearizable.
    pub async fn read_barrier(&self) -> Result<(), CommandError> {
        self.request_raft(RaftRequest::ReadBarrier).await?
    }

    /// Lists the masters of the cluster.
    pub async fn masters(&self) -> Result<Vec<MasterStatus>, CommandError> {
        let mut masters = self.request_raft(RaftRequest::List).await??;
        for master in masters.iter_mut().filter(|master| !master.leader) {
            master.cannot_proxy = self.leader_probes.has_failed_on(master.id);
        }
        Ok(masters)
    }

    /// Removes a master from the cluster.
    pub async fn remove_master(&self, id: MasterId) -> Result<(), MembershipError> {
        self.request_raft(|answer| RaftRequest::Remove { id, answer }).await?
    }

    /// Transfers leadership to another master.
    pub async fn transfer_leadership(&self, to: Option<MasterId>) -> Result<(), MembershipError> {
        self.request_raft(|answer| RaftRequest::Transfer { to, answer }).await?
    }

    async fn request_raft<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> RaftRequest,
    ) -> Result<T, CommandError> {
        let (answer, answered) = oneshot::channel();
        self.raft_requests.try_send(request(answer)).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => CommandError::Busy,
            mpsc::error::TrySendError::Closed(_) => CommandError::Closed,
        })?;
        answered.await.map_err(|_| CommandError::Closed)
    }
}
