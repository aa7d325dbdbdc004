//! The leader's loop for mirrors, and the steps of a transfer that ends with a switch to one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base::backoff::Backoff;
use base::ids::AgentId;
use base::time::Timestamp;
use futures_util::future::join_all;
use planner::control::PrePullRequest;
use spec::app::App;
use spec::task::volumes::VolumeKey;
use state::{
    Command, MirrorSnapshot, MirrorStep, Outcome, VolumeClaim, VolumeCommand, VolumeCopy, VolumeStep,
};
use system::clock;
use tokio::sync::{Notify, Semaphore};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;
use transfer::{
    AgentCall, MirrorCall, MirrorRequest, MirroredVolume, TransferBody, TransferError, TransferResult,
};

use super::mirror_plan::{self, MirrorJob};
use super::mirror_update::update_mirror;
use super::served::{STALL_MAX, ServedTransfer, refused, target_of};
use crate::context::{MasterContext, Pipe};
use crate::leader::control_driver::pre_pull;

/// Time between two plans, and the shortest between two snapshots of a volume.
const INTERVAL: Duration = Duration::from_millis(500);
/// Snapshots that one agent takes at a time. They share its disk, which lengthens their pauses.
const SNAPSHOTS_PER_AGENT: usize = 4;
/// Attempts that find an agent unavailable before that is reported, with the time between them.
const ATTEMPTS: u32 = 5;
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// The first pause after a failure is the interval, up to this. It doubles so often, since each attempt may freeze the tasks.
const FAILURE_PAUSE_MAX: Duration = Duration::from_secs(120);
const FAILURE_DOUBLINGS: u32 = 3;
/// The pauses between attempts to pull an image.
const PULL_RETRIES: Backoff = Backoff::from_secs(30, 3600);

/// A job with its worker.
struct RunningJob {
    job: MirrorJob,
    task: AbortOnDropHandle<()>,
    stopped: Arc<Notify>,
    was_at_rest: bool,
}

/// Carries out the plan for as long as this master leads.
pub(super) async fn run_term(cluster: &Arc<MasterContext>) {
    let mut running = BTreeMap::<VolumeKey, RunningJob>::new();
    let mut turns = BTreeMap::<AgentId, Arc<Semaphore>>::new();
    loop {
        sleep(INTERVAL).await;
        let work = mirror_plan::due(
            &cluster.state(),
            &cluster.observed_conditions(),
            clock::now(),
            fastrand::u64(..),
        );
        running.retain(|key, known| work.jobs.get(key) == Some(&known.job) && !known.task.is_finished());
        turns.retain(|_, turn| Arc::strong_count(turn) > 1);
        for (key, job) in work.jobs {
            let is_at_rest = work.at_rest.contains(&key);
            let known = running.entry(key.clone()).or_insert_with(|| {
                let turn = turns.entry(job.sources[&key].agent.clone());
                let turn = turn.or_insert_with(|| Arc::new(Semaphore::new(SNAPSHOTS_PER_AGENT))).clone();
                let (cluster, stopped) = (cluster.clone(), Arc::<Notify>::default());
                let worker = MirrorWorker { cluster, key, job: job.clone(), turn, stopped: stopped.clone() };
                RunningJob {
                    job,
                    task: AbortOnDropHandle::new(tokio::spawn(worker.run())),
                    stopped,
                    was_at_rest: false,
                }
            });
            if !std::mem::replace(&mut known.was_at_rest, is_at_rest) && is_at_rest {
                known.stopped.notify_one();
            }
        }
        join_all(work.commands.into_iter().map(|command| propose(cluster, command))).await;
    }
}

/// The next plan or snapshot makes up for a command that fails.
async fn propose(cluster: &MasterContext, command: VolumeCommand) {
    let is_failover = matches!(command.step, VolumeStep::Mirror(MirrorStep::FailOver(_)));
    let volume = command.volume.clone();
    if matches!(cluster.propose(Command::Volume(command)).await, Ok(Outcome::Done)) && is_failover {
        warn!(%volume, "failing over to the mirror: its agent is silent, or its disk is dead");
        cluster.volumes.changed.notify_one();
    }
}

/// Takes the snapshots of one job.
struct MirrorWorker {
    cluster: Arc<MasterContext>,
    key: VolumeKey,
    job: MirrorJob,
    turn: Arc<Semaphore>,
    /// Signals that the tasks have been stopped.
    stopped: Arc<Notify>,
}

impl MirrorWorker {
    async fn run(self) {
        let pulls = async {
            join_all(self.job.standby.iter().map(|app| self.pull_images(app))).await;
            std::future::pending().await
        };
        tokio::select! {
            () = pulls => {}
            _outdated = self.keep_up() => {}
        }
    }

    async fn pull_images(&self, app: &Arc<App>) {
        let mut retries = PULL_RETRIES;
        let request = || PrePullRequest { agent: self.job.target.agent.clone(), app: app.clone() };
        while let (_, Err(error)) = pre_pull(self.cluster.clone(), request()).await {
            warn!(app = %app.id, %error, "the machine of a mirror cannot pull an image that a failover needs; it tries again");
            sleep(retries.next_pause()).await;
        }
    }

    /// Returns the claims, unless one has left the copy of the job.
    fn claims(&self) -> Option<Vec<VolumeClaim>> {
        let state = self.cluster.state();
        let claims = self
            .job
            .sources
            .iter()
            .map(|(key, copy)| state.volumes.get(key).filter(|claim| claim.current_copy() == *copy));
        claims.map(|claim| Some(VolumeClaim::clone(claim?))).collect()
    }

    /// Ends when the job is outdated.
    async fn keep_up(&self) -> Option<()> {
        let every = Duration::from_secs(self.job.setting.policy.every_seconds.into());
        let age = |claim: &VolumeClaim| {
            let latest = claim.copies.mirror.latest.as_ref().filter(|latest| latest.copy == self.job.target);
            latest.map_or(every, |latest| Duration::from_millis(clock::now().millis_since(latest.taken_at)))
        };
        let mut missing = self.cluster.volumes.missing.subscribe();
        let first_pause = every.min(FAILURE_PAUSE_MAX);
        let mut failures = Backoff::new(first_pause, first_pause * 2_u32.pow(FAILURE_DOUBLINGS));
        loop {
            // A failed snapshot keeps a wipe from deleting the mirror, so that of a missing volume is not left to the interval.
            let is_missing =
                missing.wait_for(|keys| keys.iter().any(|key| self.job.sources.contains_key(key)));
            let due_in = every.saturating_sub(self.claims()?.iter().map(age).max()?);
            tokio::select! {
                () = sleep(due_in) => {}
                () = self.stopped.notified() => {}
                _ = is_missing => {}
            }
            let (step, pause) = match self.patient_snapshot().await {
                Ok(snapshot) => {
                    failures.reset();
                    (MirrorStep::Record(self.job.sources.keys().cloned().collect(), snapshot), INTERVAL)
                }
                Err(error) => (MirrorStep::Fail(error.to_string()), failures.next_pause()),
            };
            self.claims()?;
            propose(
                &self.cluster,
                VolumeCommand { volume: self.key.clone(), id: 0, step: VolumeStep::Mirror(step) },
            )
            .await;
            sleep(pause).await;
        }
    }

    async fn patient_snapshot(&self) -> TransferResult<MirrorSnapshot> {
        for _ in 1..ATTEMPTS {
            match self.snapshot().await {
                Err(TransferError::Unavailable(_)) => sleep(RETRY_PAUSE).await,
                result => return result,
            }
        }
        self.snapshot().await
    }

    async fn snapshot(&self) -> TransferResult<MirrorSnapshot> {
        let _turn = self.turn.acquire().await;
        let claims = self.claims().ok_or_else(|| refused("the volume has moved"))?;
        let copy = self.job.target.clone();
        let pipe = Pipe {
            cluster: &self.cluster,
            from: &claims[0].agent,
            to: &copy.agent,
            sent: Arc::default(),
            stall_max: STALL_MAX,
        };
        let update = tokio::select! {
            update = update_mirror(&pipe, request(&claims, &copy, self.job.setting.policy.max_pause_millis)) => update?,
            reason = transfer::stalled(&pipe.sent, STALL_MAX) => return Err(refused(reason)),
        };
        let taken_at = Timestamp::from_millis(clock::now().millis().saturating_sub(update.age_millis));
        Ok(MirrorSnapshot {
            copy,
            taken_at,
            sent_bytes: update.sent_bytes,
            pause_millis: update.pause_millis,
        })
    }
}

fn request(claims: &[VolumeClaim], mirror: &VolumeCopy, pause_millis: u32) -> MirrorRequest {
    let volume = |claim: &VolumeClaim| MirroredVolume {
        source: claim.directory(claim.copies.number),
        mirror: claim.directory(mirror.number),
    };
    MirrorRequest {
        volumes: claims.iter().map(volume).collect(),
        pause_millis_max: pause_millis.into(),
        stopped: None,
        may_compress: false,
    }
}

/// One pass of a move to the mirror. It is a snapshot, so a failover stays possible throughout.
pub(super) async fn pass(transfer: &ServedTransfer, claim: &VolumeClaim) -> TransferResult<()> {
    let target = target_of(claim)?;
    let request = {
        let state = transfer.cluster.state();
        let policy = state.mirror_set(claim).setting().unwrap_or_default().policy;
        let stopped = claim.is_held().then(|| claim.task.instance.clone());
        MirrorRequest { stopped, ..request(&state.in_same_transfer(claim), target, policy.max_pause_millis) }
    };
    match update_mirror(&transfer.pipe(&claim.agent, &target.agent), request).await {
        // The last pass has no task to freeze.
        Err(TransferError::Refused(_)) if !claim.is_held() => Ok(()),
        updated => updated.map(drop),
    }
}

/// Makes the mirrors of a transfer copies that tasks can use. No snapshot changes them afterwards, whichever leader has sent it.
pub(super) async fn promote(transfer: &ServedTransfer, claim: Arc<VolumeClaim>) -> TransferResult<()> {
    let claims = transfer.cluster.state().in_same_transfer(&claim);
    for claim in claims {
        let target = target_of(&claim)?;
        let call = AgentCall::Mirror(MirrorCall::Promote(claim.directory(target.number)));
        transfer.cluster.call_naming(&target.agent, &call, TransferBody::default()).await?;
    }
    Ok(())
}
