//! Carries out what the reconciler decides, for as long as this master leads, and logs how each action has ended.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use state::{Command, MirrorStep, Outcome, VolumeCommand, VolumeStep};
use system::clock;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};
use transfer::TransferResult;

use super::backups::{lost_cluster, steps};
use super::reconciler::{Action, Observed, Plan, Reconciler, Slot};
use super::served::{ServedTransfer, refused};
use super::{moves, set_aside, snapshots};
use crate::context::MasterContext;

/// Longest time between two steps of the reconciler.
const INTERVAL: Duration = Duration::from_millis(250);
/// After a step, ends of actions gather for this many times as long, up to [`INTERVAL`].
const PAUSE_FACTOR: u32 = 10;

/// Runs until `shutdown`.
pub async fn run(cluster: Arc<MasterContext>, shutdown: CancellationToken) {
    let cluster = &cluster;
    let work = |term| async move {
        cluster.conditions_known(term).await;
        run_term(cluster).await;
    };
    cluster.in_each_led_term(&shutdown, work).await;
}

async fn run_term(cluster: &Arc<MasterContext>) {
    let (mut reconciler, mut tasks) = (Reconciler::default(), JoinSet::new());
    let (mut running, mut slots) = (BTreeMap::<Slot, AbortHandle>::new(), HashMap::new());
    loop {
        // A step that looks at thousands of volumes would hold up the heartbeats of agents.
        let context = cluster.clone();
        let stepping = system::tasks::spawn_blocking(move || (step(&mut reconciler, &context), reconciler));
        let (plan, duration);
        ((plan, duration), reconciler) = match stepping.await.map_err(|error| error.try_into_panic()) {
            Ok(stepped) => stepped,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            Err(Err(_runtime_ends)) => return,
        };
        plan.findings.into_iter().for_each(|findings| cluster.volumes.findings.store(Arc::new(findings)));
        plan.failovers
            .into_iter()
            .for_each(|(volume, period)| cluster.notifier.announce_failover(volume, Some(period)));
        for task in plan.cancelled.iter().filter_map(|slot| running.remove(slot)) {
            slots.remove(&task.id());
            task.abort();
        }
        for (slot, action) in plan.started {
            let task = tasks.spawn(carry_out(cluster.clone(), action));
            slots.insert(task.id(), slot.clone());
            running.insert(slot, task);
        }
        sleep((duration * PAUSE_FACTOR).min(INTERVAL)).await;
        let mut ended = tokio::select! {
            Some(ended) = tasks.join_next_with_id() => Some(ended),
            _either = timeout(INTERVAL, cluster.volumes.changed.notified()) => None,
        };
        while let Some(result) = ended.take().or_else(|| tasks.try_join_next_with_id()) {
            let (task, result) = result.unwrap_or_else(|panic| (panic.id(), Err(panic.to_string())));
            if let Some(slot) = slots.remove(&task) {
                running.remove(&slot);
                reconciler.finished(&slot, result, cluster.elapsed());
            }
        }
    }
}

/// Returns the next plan, and how long it has taken.
fn step(reconciler: &mut Reconciler, cluster: &MasterContext) -> (Plan, Duration) {
    // The state comes second, so that it names every new copy in the inventories.
    let (begun, inventories) = (Instant::now(), cluster.volumes.inventories());
    let observed = Observed {
        state: &cluster.state(),
        agents: &cluster.observed_conditions(),
        inventories: &inventories,
        now: clock::now(),
    };
    let plan = reconciler.step(observed, |id| cluster.volumes.sent_bytes(id).is_some(), fastrand::u64(..));
    plan.set_aside.iter().for_each(|copies| set_aside::publish(cluster, copies));
    (plan, begun.elapsed())
}

async fn carry_out(cluster: Arc<MasterContext>, action: Action) -> Result<(), String> {
    let result = match &action {
        Action::Propose(command) => propose(&cluster, command).await,
        Action::Snapshot(job) => snapshots::take(&cluster, job).await,
        Action::Pull { agent, apps } => moves::pull_images(&cluster, agent, apps).await,
        Action::Transfer { volume, id } => {
            moves::run(ServedTransfer::with_id(&cluster, volume.clone(), *id)).await
        }
        Action::Release(releases) => set_aside::release_all(&cluster, releases).await,
        Action::BackUp(subjects) => steps::take(&cluster, subjects).await,
        Action::Recover { .. } => lost_cluster::restore_all(&cluster).await,
    };
    match (&action, &result) {
        // A transfer logs its own end, since it may also be that of a client.
        (Action::Transfer { .. }, _)
        | (Action::Propose(_) | Action::Snapshot(_) | Action::Pull { .. }, Ok(())) => {}
        (Action::Propose(_) | Action::Release(_), Err(error)) => {
            debug!(%error, "{action}: it will be tried again")
        }
        (_, Err(error)) => warn!(%error, "{action}: it has failed"),
        (_, Ok(())) => info!("{action}: done"),
    }
    result.map_err(|error| error.to_string())
}

async fn propose(cluster: &MasterContext, command: &Command) -> TransferResult<()> {
    if let Outcome::Refused(refusal) = cluster.propose(command.clone()).await.map_err(refused)? {
        return Err(refused(refusal));
    }
    if let Command::Volume(VolumeCommand {
        volume, step: VolumeStep::Mirror(MirrorStep::FailOver(_)), ..
    }) = command
    {
        warn!(%volume, "failing over to the mirror: its agent is silent, or its disk is dead");
    }
    Ok(())
}
