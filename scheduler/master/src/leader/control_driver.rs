//! Runs the control loop ([`ControlLoop`]) while this master leads: passes applied entries to it, proposes
//! the commands that it decides on, and waits for the next change.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use planner::control::{ControlLoop, ControlSettings, NextAction, PrePullRequest};
use spec::app::JsonApp;
use spec::wire::{PrePull, StreamError};
use state::{AppliedEntry, Command, Outcome};
use system::clock::{self, JumpDetector};
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::cached_names;
use super::usage_feed::{USAGE_INTERVAL, UsageFeed};
use crate::agent_sessions::rights::pre_pull_rights;
use crate::context::{CommandError, MasterContext, StreamSource};
use crate::quorum::peers::Peers;

/// Pause before a command is proposed again after the queue was full.
const BUSY_PAUSE: Duration = Duration::from_millis(5);
/// How long a decision waits for the conditions of agents that register. A steady stream of them must not stop the loop.
const HOLD_MAX: Duration = Duration::from_secs(2);
/// Number of decisions in a row without a command after which the loop pauses for [`IDLE_PAUSE`] after each. Many entries need
/// nothing of it, and each decision wakes two threads. An entry that does need a command may then wait for that pause.
const IDLE_DECISIONS_MAX: u32 = 3;
/// Time for which entries are collected before the next decision.
const IDLE_PAUSE: Duration = Duration::from_millis(5);

/// Runs until `shutdown`. The `peers` are asked which names clients may have cached.
pub async fn run(cluster: Arc<MasterContext>, peers: Option<Arc<Peers>>, shutdown: CancellationToken) {
    cluster.in_each_led_term(&shutdown, |term| run_term(&cluster, peers.as_ref(), term)).await;
}

/// Runs the control loop for one leadership term, from the moment at which this leader knows which agents have a session
/// with it.
async fn run_term(cluster: &Arc<MasterContext>, peers: Option<&Arc<Peers>>, term: u64) {
    cluster.conditions_known(term).await;
    let options = &cluster.options;
    let settings = ControlSettings { dns_ttl_seconds: options.zone.ttl, ..options.control };
    // If the clock of this master is ahead of that of the last leader, the difference counts as a jump.
    let last_leader = cluster.leader_clock.swap(None);
    let mut jumps =
        last_leader.map_or_else(|| JumpDetector::new(Instant::now(), clock::now()), |clock| *clock);
    let (mut entries, mut conditions) = (cluster.subscribe(), cluster.agent_conditions());
    let mut control = ControlLoop::new(&cluster.state(), settings);
    let usual = cluster.loads.history().answers_before_changes(&cluster.state());
    usual.into_iter().for_each(|(app, answers)| control.visitors().recall(app, answers));
    let (mut pre_pulls, mut idle_decisions) = (JoinSet::new(), 0_u32);
    let mut usage = UsageFeed::default();
    let mut name_inquiries = JoinSet::new();
    while take_applied(cluster, &mut entries, &mut control) {
        let state = cluster.state();
        while let Some(Ok(found)) = name_inquiries.try_join_next() {
            control.on_cached_names(&state, found);
        }
        let _timed_out = tokio::time::timeout(HOLD_MAX, cluster.placement_holds.closed()).await;
        control.on_conditions(&conditions.borrow_and_update());
        control.on_ingress_backends(cluster.ingress_backends.load_full());
        // In a large cluster a decision takes long, so it must not block other work on the runtime's threads.
        let (now, seed) = (clock::now(), fastrand::u64(..));
        control.on_clock_jump(now, jumps.observe(Instant::now(), now));
        let context = cluster.clone();
        let deciding = system::tasks::spawn_blocking(move || {
            usage.pass(&context, &state, &mut control, now);
            control.on_ingress_reports(&state, &context.ingresses.load(), now);
            let next = control.decide(&state, now, seed);
            (control, usage, next)
        });
        let next;
        (control, usage, next) = match deciding.await {
            Ok(decided) => decided,
            Err(error) => match error.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                // The runtime is shutting down.
                Err(_) => return,
            },
        };
        for request in control.take_pre_pulls() {
            pre_pulls.spawn(pre_pull(cluster.clone(), request));
        }
        cluster.loads.trials.store(control.visitors().reports().clone());
        cluster.queue_reports.store(Arc::new(control.queue_reports()));
        cluster.waiting_runs.store(Arc::new(control.waiting_runs()));
        cluster.queue.store(Arc::new(control.queue_view()));
        let pause = match next {
            NextAction::Propose(commands) => {
                idle_decisions = 0;
                let leaving = cached_names::leaving_apps(&cluster.state(), &commands);
                propose(cluster, commands, &mut control).await;
                if let Some(peers) = peers
                    && !leaving.is_empty()
                {
                    name_inquiries.spawn(cached_names::inquire(
                        cluster.clone(),
                        peers.clone(),
                        cluster.state(),
                        leaving,
                    ));
                }
                continue;
            }
            NextAction::Wait(pause) if control.wants_usage() => pause.min(USAGE_INTERVAL),
            NextAction::Wait(pause) => pause,
        };
        let due = tokio::time::sleep(pause);
        idle_decisions = idle_decisions.saturating_add(1);
        if idle_decisions > IDLE_DECISIONS_MAX {
            tokio::time::sleep(IDLE_PAUSE.min(pause)).await;
        }
        tokio::select! {
            () = due => {}
            Ok(()) = conditions.changed() => {}
            Some(Ok((request, answer))) = pre_pulls.join_next() => control.on_pre_pull_answer(&request, answer),
            Some(Ok(found)) = name_inquiries.join_next() => control.on_cached_names(&cluster.state(), found),
            applied = entries.recv() => match applied {
                Ok(applied) => control.on_applied(&applied),
                Err(RecvError::Lagged(_)) => control.on_missed(&cluster.state()),
                Err(RecvError::Closed) => {}
            },
        }
    }
}

/// Asks an agent to pull an image, and waits until it has answered.
pub(crate) async fn pre_pull(
    cluster: Arc<MasterContext>,
    request: PrePullRequest,
) -> (PrePullRequest, Result<(), StreamError>) {
    let pin = cluster.state().pinned_image_of(&request.app);
    // A digest that is also the id may belong to an image that was built on the machine.
    let pin = pin.filter(|pin| pin.hashes.digest.as_ref() != Some(&pin.hashes.id));
    let pinned = pin.and_then(|pin| pin.hashes.reference(request.app.image()?));
    let app =
        pinned.map_or_else(|| request.app.clone(), |image| Arc::new(request.app.with_fixed_image(image)));
    let rights = pre_pull_rights(&cluster, &app);
    let source = StreamSource::PrePull(PrePull { stream: 0, app: JsonApp(app), rights });
    let answer = match cluster.open_task_stream(request.agent.clone(), source, None).await {
        // The stream carries no data: it ends, or yields an error.
        Ok(mut parts) => parts.recv().await.map_or(Ok(()), |part| part.map(drop)),
        Err(error) => Err(error),
    };
    (request, answer)
}

/// Passes everything that has been applied to the control loop; returns false when no more entries will come.
fn take_applied(
    cluster: &MasterContext,
    entries: &mut Receiver<Arc<AppliedEntry>>,
    control: &mut ControlLoop,
) -> bool {
    loop {
        match entries.try_recv() {
            Ok(applied) => control.on_applied(&applied),
            Err(TryRecvError::Empty) => return true,
            Err(TryRecvError::Lagged(_)) => control.on_missed(&cluster.state()),
            Err(TryRecvError::Closed) => return false,
        }
    }
}

/// Proposes commands, waits for every outcome, and pauses for as long as the control loop asks.
async fn propose(cluster: &MasterContext, commands: Vec<Command>, control: &mut ControlLoop) {
    debug!(count = commands.len(), "control loop proposes commands");
    let outcomes = join_all(commands.into_iter().map(|command| propose_until_queued(cluster, command))).await;
    for outcome in outcomes {
        match &outcome {
            Ok(_) | Err(CommandError::NotLeader | CommandError::Closed) => {}
            Err(error) => warn!(%error, "command of the control loop failed; reconciling again"),
        }
        if let Some(pause) = control.on_outcome(outcome.is_ok()).filter(|pause| !pause.is_zero()) {
            tokio::time::sleep(pause).await;
        }
    }
}

/// Retries while the queue is full: nothing was done, and the decision is still valid.
async fn propose_until_queued(cluster: &MasterContext, command: Command) -> Result<Outcome, CommandError> {
    loop {
        match cluster.propose(command.clone()).await {
            Err(CommandError::Busy) => tokio::time::sleep(BUSY_PAUSE).await,
            outcome => return outcome,
        }
    }
}
