//! The masters of the cluster: which ones join, vote, leave and lead. Connects the replicated group
//! (`consensus`), which knows ids only, with the state, which knows names and addresses.
//!
//! `plan` (pure) decides what the leader does on its own: promote learners, replace a dead master by a new
//! one of the same name, forget removed masters, keep addresses up to date, and transfer leadership away from
//! a slow disk (`disk_health`). `rules` (pure) decides which requests are refused, `steps` (pure) what comes
//! next for a master that joins or leaves, and `view` (pure) lists the masters; `service` serves requests and
//! carries out the plan. `hung_disk` keeps a master from leading while its disk does not answer.

pub mod disk_health;
#[cfg(test)]
pub mod fixture;
mod hung_disk;
pub mod plan;
pub mod rules;
mod service;
#[cfg(test)]
mod slow_disk_tests;
pub mod steps;
mod view;

use std::sync::Arc;
use std::time::Duration;

use consensus::{MemberChange, ProposeError, RaftHandle, RaftStatus};
use tokio::time::Instant;
use tracing::{info, warn};
use uuid::Uuid;

use crate::context::{CommandError, MasterContext};
use crate::quorum::peers::AddressBook;
pub use crate::quorum::peers::was_removed;
use state::MasterInfo;

use crate::replication::state_machine::StateMachine;
use steps::JoinStep;
pub use view::MembershipView;

pub use hung_disk::watch_disk;
pub use service::serve;

/// Longest time to retry a change of the group while another one is in progress.
const CHANGE_PATIENCE: Duration = Duration::from_secs(6);
/// Longest time until a newly elected leader has heard from the other masters.
const NEW_LEADER_GRACE: Duration = Duration::from_secs(1);
/// Pause between two attempts.
const CHANGE_PAUSE: Duration = Duration::from_millis(50);

/// Why the leader did not do what was requested.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderRequestError {
    /// Only the leader can do this.
    NotLeader,
    /// It failed for now, or whether it was done is unknown. A retry may succeed and does no harm.
    TryAgain,
    /// A person has to do something else first.
    Refused(String),
}

/// Manages the masters of the cluster while this master leads.
pub struct Membership {
    own_id: u64,
    info: MasterInfo,
    cluster: Arc<MasterContext>,
    log: RaftHandle<StateMachine>,
    addresses: Arc<AddressBook>,
}

impl Membership {
    /// Creates the service of the master that `info` describes.
    pub fn new(cluster: Arc<MasterContext>, log: RaftHandle<StateMachine>, info: MasterInfo) -> Arc<Self> {
        let (own, addresses) = (log.identity().id, Arc::default());
        Arc::new(Self { own_id: own, info, cluster, log, addresses })
    }

    /// Returns name and addresses of this master.
    pub fn info(&self) -> &MasterInfo {
        &self.info
    }

    /// Returns the addresses that other masters have announced.
    pub fn addresses(&self) -> &Arc<AddressBook> {
        &self.addresses
    }

    fn view<T>(&self, decide: impl FnOnce(&MembershipView<'_>) -> T) -> T {
        let (state, status, heard) = (self.cluster.state(), self.status(), self.addresses.all());
        let (disks, commit_times) = (self.cluster.disks.spaces(), self.cluster.disks.commit_times());
        let of_other_cluster = self.addresses.of_other_cluster();
        decide(&MembershipView {
            own_id: self.own_id,
            info: &self.info,
            state: &state,
            status: &status,
            heard: &heard,
            of_other_cluster: &of_other_cluster,
            disks: &disks,
            commit_times: &commit_times,
        })
    }

    /// Returns the status of the log. While leadership is suspended, the log may not know yet that another master leads.
    fn status(&self) -> RaftStatus {
        let mut status = self.log.status().borrow().clone();
        if status.leading && self.cluster.is_leadership_suspended() {
            (status.leading, status.leader) = (false, None);
        }
        status
    }

    fn check_leading(&self) -> Result<(), LeaderRequestError> {
        if self.status().leading { Ok(()) } else { Err(LeaderRequestError::NotLeader) }
    }

    /// Applies a rule about which masters can be reached. A new leader considers the others unreachable until
    /// it has heard from them, and any leader considers a master that has just failed reachable, so a refusal counts only once it
    /// has lasted for a moment.
    async fn check_rule<T>(
        &self,
        rule: impl Fn(&MembershipView<'_>) -> Result<T, String>,
    ) -> Result<T, LeaderRequestError> {
        let deadline = Instant::now() + NEW_LEADER_GRACE;
        loop {
            self.check_leading()?;
            match self.view(&rule) {
                Ok(verdict) => return Ok(verdict),
                Err(reason) if Instant::now() > deadline || self.is_alone() => {
                    return Err(LeaderRequestError::Refused(reason));
                }
                Err(_) => tokio::time::sleep(CHANGE_PAUSE).await,
            }
        }
    }

    fn is_alone(&self) -> bool {
        self.status().members.voters == [self.own_id]
    }

    /// Adds a new master to the group and returns its id.
    pub async fn join(&self, ticket: Uuid, info: MasterInfo) -> Result<u64, LeaderRequestError> {
        loop {
            match self.check_rule(|view| steps::join(view, &info, ticket)).await? {
                JoinStep::Take(action) => service::execute(self, action).await?,
                JoinStep::Joined(id) => return Ok(id),
            }
        }
    }

    /// Removes another master from the group and from the state.
    pub async fn remove(&self, id: u64) -> Result<(), LeaderRequestError> {
        let master = self.view(|view| view.name(id));
        while let Some(action) = self.check_rule(|view| steps::removal(view, id)).await? {
            if id == self.own_id {
                return Err(LeaderRequestError::TryAgain);
            }
            let done = service::execute(self, action).await;
            if matches!(done, Err(LeaderRequestError::Refused(_))) {
                // A master that would be left has just died. The rule says which one.
                self.check_rule(|view| steps::removal(view, id)).await?;
            }
            done?;
        }
        info!(master, id, "master removed");
        Ok(())
    }

    /// Returns the commit index, after a majority has confirmed that this master leads.
    pub(crate) async fn read_index(&self) -> Result<u64, LeaderRequestError> {
        self.log.read_index().await?;
        Ok(self.log.status().borrow().applied)
    }

    /// Transfers leadership to `to`, or to the master with the longest log. Returns once another master
    /// leads.
    pub async fn transfer_leadership(&self, to: Option<u64>) -> Result<(), LeaderRequestError> {
        self.transfer(to, false).await
    }

    /// Transfers leadership to `to`, or to any master: if one hangs and does not take over, to the next one. With `leaves` this
    /// master is to be removed afterwards, so it goes on leading if the others that answer would be no majority without it.
    async fn transfer(&self, to: Option<u64>, leaves: bool) -> Result<(), LeaderRequestError> {
        let mut silent: Vec<u64> = Vec::new();
        loop {
            let chosen = self.check_rule(|view| {
                if leaves {
                    rules::may_leave(view, self.own_id)?;
                }
                rules::successor(view, to, &silent)
            });
            let Some(next) = chosen.await? else { return Ok(()) };
            let name = self.view(|view| view.name(next));
            info!(to = name, "transferring leadership");
            match self.log.transfer_leadership(next).await {
                Err(ProposeError::Busy) => silent.push(next),
                other => return Ok(other?),
            }
            warn!(master = name, "master did not take over leadership in time");
        }
    }

    /// Changes the group as soon as no other change is in progress.
    async fn change_members(&self, change: MemberChange) -> Result<(), LeaderRequestError> {
        let deadline = Instant::now() + CHANGE_PATIENCE;
        loop {
            match self.log.change_members(change).await {
                Err(ProposeError::Busy) if Instant::now() < deadline => {
                    tokio::time::sleep(CHANGE_PAUSE).await
                }
                other => return Ok(other?),
            }
        }
    }
}

impl From<CommandError> for LeaderRequestError {
    fn from(error: CommandError) -> Self {
        match error {
            CommandError::NotLeader => Self::NotLeader,
            CommandError::TooLarge { .. }
            | CommandError::Upgrading { .. }
            | CommandError::MemoryScarce { .. }
            | CommandError::DiskScarce { .. } => Self::Refused(error.to_string()),
            CommandError::Busy
            | CommandError::ReadTimedOut
            | CommandError::OutcomeUnknown
            | CommandError::Closed => Self::TryAgain,
        }
    }
}

impl From<ProposeError> for LeaderRequestError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { .. } => Self::NotLeader,
            ProposeError::Impossible { reason } => Self::Refused(reason.to_owned()),
            _ => Self::TryAgain,
        }
    }
}
