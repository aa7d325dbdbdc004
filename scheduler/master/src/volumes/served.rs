//! The steps that backups, restores and moves share.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use base::backoff::Backoff;
use base::ids::AgentId;
use spec::task::volumes::VolumeKey;
use state::{
    Command, Outcome, VolumeClaim, VolumeCommand, VolumeCopy, VolumeRefusal, VolumeStep, VolumeTransferKind,
};
use tokio::time::sleep;
use tracing::{info, warn};
use transfer::{AgentCall, Patience, TransferBody, TransferError, TransferResult, VolumeAction, VolumeCall};

use crate::context::{CommandError, MasterContext, Pipe};
use crate::limits::{HELD_STALL_SECONDS, TRANSFER_STALL_SECONDS};

/// How long a step is repeated while an agent does not answer and the task runs. It outlasts a restart of the agent.
const PATIENCE: Duration = Duration::from_secs(120);
/// The same while the task is stopped. After that it is better to let it start again.
const HELD_PATIENCE: Duration = Duration::from_secs(15);
/// How long a transfer may send nothing while the task runs, and while it is stopped.
pub(super) const STALL_MAX: Duration = Duration::from_secs(TRANSFER_STALL_SECONDS);
pub(super) const HELD_STALL_MAX: Duration = Duration::from_secs(HELD_STALL_SECONDS);
/// The first pause before a step is repeated, and the time between two looks at a task that stops.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A transfer that this master works on. Once it is dropped, the leader ends a backup or a restore that is still in the state.
#[derive(Debug)]
pub struct ServedTransfer {
    pub(super) cluster: Arc<MasterContext>,
    volume: VolumeKey,
    id: u64,
    sent_bytes: Arc<AtomicU64>,
}

/// What the new copy of an anchor was made of.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CopyOrigin {
    /// Its directory, even if it is empty.
    Directory,
    /// Perhaps the empty anchor itself.
    Unknown,
}

/// The copy that a restore fills for one volume.
pub(crate) struct RestoreTarget {
    pub(crate) volume: VolumeKey,
    pub(crate) agent: AgentId,
    pub(crate) directory: VolumeKey,
    /// The directories that it must have.
    pub(crate) names: Vec<String>,
    pub(crate) written_bytes: Arc<AtomicU64>,
}

impl ServedTransfer {
    /// Prepares a new transfer, which [`Self::begin`] brings into the state.
    pub fn new(cluster: &Arc<MasterContext>, volume: VolumeKey) -> Self {
        Self::with_id(cluster, volume, fastrand::u64(1..))
    }

    pub(super) fn with_id(cluster: &Arc<MasterContext>, volume: VolumeKey, id: u64) -> Self {
        let sent_bytes = Arc::new(AtomicU64::new(0));
        cluster.volumes.served().insert(id, sent_bytes.clone());
        Self { cluster: cluster.clone(), volume, id, sent_bytes }
    }

    /// Returns the command that begins the transfer.
    pub fn begin(&self, kind: VolumeTransferKind, to: Option<AgentId>) -> Command {
        self.command(VolumeStep::Begin { kind, to })
    }

    /// Returns the command that adds another shared volume to a restore. Each later step concerns all of them.
    pub fn extend(&self, volume: VolumeKey, to: Option<AgentId>) -> Command {
        let step = VolumeStep::Begin { kind: VolumeTransferKind::Restore, to };
        Command::Volume(VolumeCommand { volume, id: self.id, step })
    }

    /// Returns the command for a step.
    pub fn command(&self, step: VolumeStep) -> Command {
        Command::Volume(VolumeCommand { volume: self.volume.clone(), id: self.id, step })
    }

    /// Returns the claim, or why the transfer cannot go on.
    pub(super) fn claim(&self) -> TransferResult<Arc<VolumeClaim>> {
        let claim = self.claim_with_transfer()?;
        if let Some(transfer) = &claim.copies.transfer {
            self.cluster.state().check_transfer(&claim, transfer).map_err(refused)?;
        }
        Ok(claim)
    }

    /// Returns the claim, unless the transfer has ended.
    pub(super) fn claim_with_transfer(&self) -> TransferResult<Arc<VolumeClaim>> {
        let claim = self.cluster.state().volumes.get(&self.volume).cloned();
        let claim = claim.ok_or_else(|| refused(VolumeRefusal::NoVolume))?;
        let is_current = claim.copies.transfer.as_ref().is_some_and(|transfer| transfer.id == self.id);
        if is_current { Ok(claim) } else { Err(refused(VolumeRefusal::Ended)) }
    }

    /// Counts the bytes of a body as sent.
    pub(super) fn counting(&self, body: TransferBody) -> TransferBody {
        body.counted_in(self.sent_bytes.clone())
    }

    /// Returns the way between two agents. Its bytes count as sent.
    pub(super) fn pipe<'a>(&'a self, from: &'a AgentId, to: &'a AgentId) -> Pipe<'a> {
        // The deadline of the whole step comes first, since that ends the transfer instead of repeating the step.
        Pipe { cluster: &self.cluster, from, to, sent: self.sent_bytes.clone(), stall_max: 2 * STALL_MAX }
    }

    /// Sends a call to the agent of a copy. While the volumes are held, that agent also checks that their task has ended.
    pub(super) async fn call(
        &self,
        claim: &VolumeClaim,
        copy: &VolumeCopy,
        action: VolumeAction,
        body: TransferBody,
    ) -> TransferResult {
        let stopped = claim.is_held().then(|| claim.task.instance.clone());
        let call = AgentCall::Volume(VolumeCall { directory: claim.directory(copy.number), stopped, action });
        self.cluster.call_naming(&copy.agent, &call, body).await
    }

    /// Repeats `attempt` with the latest claim while an agent is unavailable.
    pub(super) async fn patiently<T, F: Future<Output = TransferResult<T>>>(
        &self,
        attempt: impl Fn(Arc<VolumeClaim>) -> F,
    ) -> TransferResult<T> {
        let mut patience = Patience::new(if self.claim()?.is_held() { HELD_PATIENCE } else { PATIENCE });
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        loop {
            match attempt(self.claim()?).await {
                Err(TransferError::Unavailable(_))
                    if patience.allows_retry(Instant::now(), self.sent_bytes.load(Ordering::Relaxed)) => {}
                result => return result,
            }
            sleep(backoff.next_pause()).await;
        }
    }

    /// Runs `work`, and fails if the transfer sends nothing for `limit`. An agent whose disk hangs stays connected.
    pub(super) async fn unless_stalled<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = TransferResult<T>>,
    ) -> TransferResult<T> {
        unless_stalled(&self.sent_bytes, limit, work).await
    }

    /// Returns the names of the directories in a copy of the volumes.
    pub(super) fn volume_names(&self, claim: &VolumeClaim) -> TransferResult<Vec<String>> {
        if let Some(name) = claim.key().shared_name() {
            return Ok(vec![name.to_owned()]);
        }
        let definition = self.cluster.state().definition_of_claim(claim);
        let definition = definition.ok_or_else(|| refused(VolumeRefusal::NoVolume))?;
        Ok(definition.persistent_volumes().map(|(name, _)| name.to_owned()).collect())
    }

    /// Takes a step in the state.
    pub(super) async fn step(&self, step: VolumeStep) -> TransferResult<()> {
        loop {
            match self.cluster.propose(self.command(step.clone())).await {
                Ok(Outcome::Refused(refusal)) => return Err(refused(refusal)),
                Ok(_) => return Ok(()),
                Err(CommandError::Busy) => sleep(PAUSE_MIN).await,
                Err(error) => return Err(TransferError::Unavailable(error.to_string())),
            }
        }
    }

    /// Carries out a restore that has begun: fills the target of each of its volumes, and then switches all in one step.
    pub(crate) async fn restore_with<F: Future<Output = TransferResult<()>>>(
        &self,
        fill: impl Fn(RestoreTarget) -> F,
    ) -> TransferResult<()> {
        self.restore_from(CopyOrigin::Unknown, fill).await
    }

    /// Like [`Self::restore_with`], for copies of a known origin.
    pub(super) async fn restore_from<F: Future<Output = TransferResult<()>>>(
        &self,
        origin: CopyOrigin,
        fill: impl Fn(RestoreTarget) -> F,
    ) -> TransferResult<()> {
        let restored = async {
            let parts = self.cluster.state().in_same_transfer(&*self.claim()?);
            for claim in parts {
                let VolumeCopy { agent, number } = target_of(&claim)?.clone();
                let mut filling = std::pin::pin!(fill(RestoreTarget {
                    volume: claim.key(),
                    agent,
                    directory: claim.directory(number),
                    names: self.volume_names(&claim)?,
                    written_bytes: self.sent_bytes.clone(),
                }));
                while tokio::time::timeout(PAUSE_MAX, &mut filling).await.ok().transpose()?.is_none() {
                    self.claim_with_transfer()?;
                }
            }
            self.switch(origin).await
        };
        self.conclude(restored.await).await
    }

    /// Stops the tasks, unless they are stopped, and switches to the new copies, which are complete.
    pub(super) async fn switch(&self, origin: CopyOrigin) -> TransferResult<()> {
        self.patiently(|_| self.prepare_host_paths(origin)).await?;
        if !self.claim()?.is_held() {
            self.hold().await?;
        }
        self.patiently(|_| self.put_host_paths_in_place()).await?;
        self.step(VolumeStep::Switch).await
    }

    /// Stops the task, and waits until it has ended.
    pub(super) async fn hold(&self) -> TransferResult<()> {
        self.step(VolumeStep::Hold).await?;
        let is_at_rest = |claim: &VolumeClaim| {
            let state = self.cluster.state();
            state.in_same_transfer(claim).iter().all(|claim| state.is_at_rest(claim))
        };
        while !is_at_rest(&*self.claim()?) {
            sleep(PAUSE_MIN).await;
        }
        Ok(())
    }

    /// Ends the transfer if `result` is an error, which is then one that clients do not repeat their request for: each attempt
    /// would stop the task.
    pub(super) async fn conclude<T>(&self, result: TransferResult<T>) -> TransferResult<T> {
        let error = match result {
            Ok(value) => {
                info!(volume = %self.volume, bytes = self.sent_bytes.load(Ordering::Relaxed), "volume transferred");
                return Ok(value);
            }
            Err(error) => error,
        };
        warn!(volume = %self.volume, %error, "transferring a volume failed");
        let _ended_by_the_leader = self.step(VolumeStep::End { failure: Some(error.to_string()) }).await;
        Err(match error {
            TransferError::Unavailable(text) | TransferError::NotFound(text) => TransferError::Conflict(text),
            error => error,
        })
    }
}

impl Drop for ServedTransfer {
    fn drop(&mut self) {
        // The leader's loop may have taken over a move from the request that has begun it.
        self.cluster.volumes.served().retain(|_, bytes| !Arc::ptr_eq(bytes, &self.sent_bytes));
        self.cluster.volumes.changed.notify_one();
    }
}

async fn unless_stalled<T>(
    sent: &AtomicU64,
    limit: Duration,
    work: impl Future<Output = TransferResult<T>>,
) -> TransferResult<T> {
    tokio::select! {
        result = work => result,
        reason = transfer::stalled(sent, limit) => Err(refused(reason)),
    }
}

pub(super) fn refused(reason: impl ToString) -> TransferError {
    TransferError::Conflict(reason.to_string())
}

/// Returns the copy that a move or a restore writes.
pub(super) fn target_of(claim: &VolumeClaim) -> TransferResult<&VolumeCopy> {
    claim.transfer_target().ok_or_else(|| refused(VolumeRefusal::Ended))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn work_may_take_any_time_but_fails_when_it_sends_nothing_for_the_limit() {
        let sent = AtomicU64::new(0);
        let work = async |pause: Duration| {
            for _ in 0..5 {
                sent.fetch_add(1, Ordering::Relaxed);
                sleep(pause).await;
            }
            Ok(())
        };
        assert_eq!(unless_stalled(&sent, HELD_STALL_MAX, work(HELD_STALL_MAX / 2)).await, Ok(()));
        let stalled = unless_stalled(&sent, HELD_STALL_MAX, work(HELD_STALL_MAX * 2)).await;
        assert!(matches!(stalled, Err(TransferError::Conflict(_))), "it is not repeated: {stalled:?}");
    }
}
