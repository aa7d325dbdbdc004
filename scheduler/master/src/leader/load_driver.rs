//! Measures the load of apps while this master leads: it records their history, proposes what the autoscaler decides and the
//! estimates of their memory, and forecasts the loss of machines.
//!
//! It reads each app's load from the reports of agents and ingresses (`measured/load.rs`), and keeps a week of it in buckets
//! (`measured/load_series.rs`). Masters copy these from each other and save them outside the log (`quorum/load_copies.rs`). The
//! planner's `autoscaling.rs` turns the readings into a `Command::Autoscale`, which `apply` carries out as an ordinary deployment
//! and records with its reason.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::ids::{AppId, DeploymentId};
use diagnosis::measured::load::{IngressReports, LoadMeter, LoadSources};
use diagnosis::measured::load_history::LoadHistory;
use futures_util::future::join_all;
use planner::autoscaling::Autoscaler;
use planner::memory_estimates::MemoryEstimator;
use state::{Command, MachineCommand, Outcome, ScaleDecision};
use system::clock::now;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};
use uuid::Uuid;

use crate::context::MasterContext;

/// Shortest pause between two rounds. Ingresses report about as often.
const PAUSE_MIN: Duration = Duration::from_secs(2);
/// In a large cluster a round takes longer. The pause is this many times as long, up to [`PAUSE_MAX`].
const PAUSE_FACTOR: u32 = 200;
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Number of rounds over which the autoscaler averages requests.
const TRAFFIC_ROUNDS: usize = 3;

/// Runs until `shutdown`.
pub async fn run(cluster: Arc<MasterContext>, shutdown: CancellationToken) {
    let mut leaderships = cluster.watch_leadership();
    let driving = async {
        loop {
            let Ok(term) = leaderships.wait_for(|it| it.leading).await.map(|it| it.term) else { return };
            tokio::select! {
                () = lead(&cluster) => return,
                _ = leaderships.wait_for(|it| !it.leading || it.term != term) => {}
            }
            cluster.loads.history().forget_peaks();
            cluster.loads.peaks.store(Arc::default());
            cluster.loads.findings.store(Arc::default());
            cluster.loads.outlook.store(Arc::default());
            cluster.loads.failing_routes.store(Arc::default());
            cluster.loads.trials.store(Arc::default());
        }
    };
    shutdown.run_until_cancelled(driving).await;
}

/// Does the work of one term. It returns only if the runtime shuts down.
async fn lead(cluster: &Arc<MasterContext>) {
    let (mut memory, mut pause) = (LoadMemory::default(), PAUSE_MIN);
    loop {
        tokio::time::sleep(pause).await;
        let context = cluster.clone();
        let round = system::tasks::spawn_blocking(move || {
            let begin = Instant::now();
            let decisions = memory.autoscale(&context);
            let pause = (begin.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
            memory.record(&context);
            (memory, decisions, pause)
        });
        let decisions;
        (memory, decisions, pause) = match round.await.map_err(|error| error.try_into_panic()) {
            Ok(result) => result,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            Err(Err(_)) => return,
        };
        join_all(decisions.into_iter().map(|(app, decision)| propose(cluster, app, decision))).await;
        if !memory.estimates.is_empty() {
            let estimates = MachineCommand::Estimate(std::mem::take(&mut memory.estimates));
            let _decided_again = cluster.propose(Command::Machine(estimates)).await;
        }
    }
}

/// A decision that fails is made again in the next round.
async fn propose(cluster: &MasterContext, app: AppId, decision: ScaleDecision) {
    let id = DeploymentId(Uuid::new_v4());
    match cluster.propose(Command::Autoscale { id, app: app.clone(), decision }).await {
        Ok(Outcome::Deployed { .. }) => info!(app = app.as_str(), "app is scaled {decision}"),
        outcome => debug!(app = app.as_str(), ?outcome, "app is not scaled {decision}"),
    }
}

/// What is remembered from round to round.
#[derive(Debug, Default)]
struct LoadMemory {
    autoscaler: Autoscaler,
    estimator: MemoryEstimator,
    /// Those that are to be proposed.
    estimates: Vec<(AppId, Option<u64>)>,
    /// The reports of the last rounds, the oldest first.
    recent: VecDeque<Arc<IngressReports>>,
    /// The time of the last point in the history, and the reports then.
    recorded: Option<(Duration, Arc<IngressReports>)>,
}

impl LoadMemory {
    fn autoscale(&mut self, cluster: &MasterContext) -> Vec<(AppId, ScaleDecision)> {
        let reports = cluster.ingresses.load_full();
        let earlier = if self.recent.len() < TRAFFIC_ROUNDS { None } else { self.recent.pop_front() };
        let results = with_meter(cluster, &earlier.unwrap_or_default(), &reports, |meter| {
            self.autoscaler.decide(meter.moment().0, cluster.elapsed(), |app| meter.reading(app))
        });
        self.recent.push_back(reports);
        let decisions =
            results.iter().filter_map(|(app, _, decision)| Some((app.clone(), (*decision)?))).collect();
        let findings = results.into_iter().map(|(app, finding, _)| (app, finding)).collect();
        cluster.loads.findings.store(Arc::new(findings));
        decisions
    }

    /// Adds a point to the history, if that is due.
    fn record(&mut self, cluster: &MasterContext) {
        let (step, elapsed) =
            (Duration::from_millis(LoadHistory::step_millis(&cluster.state())), cluster.elapsed());
        if self.recorded.as_ref().is_some_and(|(at, _)| elapsed < *at + step) {
            return;
        }
        let reports = cluster.ingresses.load_full();
        let (_, earlier) = self.recorded.replace((elapsed, reports.clone())).unwrap_or_default();
        let mut history = cluster.loads.history();
        self.estimates = with_meter(cluster, &earlier, &reports, |meter| {
            history.record(meter);
            let (state, now) = meter.moment();
            self.estimator
                .decide(state, now, |app| meter.tasks(app).iter().map(|(_, used)| used.mem_bytes >> 20).max())
        });
        cluster.loads.peaks.store(Arc::new(history.peaks()));
        cluster.loads.failing_routes.store(Arc::new(history.failing_routes(&cluster.state(), now())));
        drop(history);
        let conditions = cluster.observed_conditions();
        let options = cluster.options.control.plan_options(conditions.of_agents(), now());
        cluster.loads.outlook.store(Arc::new(diagnosis::forecast::outlook(&cluster.state(), options)));
    }
}

fn with_meter<T>(
    cluster: &MasterContext,
    earlier: &IngressReports,
    later: &IngressReports,
    read: impl FnOnce(&mut LoadMeter<'_>) -> T,
) -> T {
    read(&mut LoadMeter::new(LoadSources {
        state: &cluster.state(),
        usage: &cluster.usage(),
        conditions: &cluster.observed_conditions(),
        ingresses: (earlier, later),
        scope: cluster.options.routing_scope,
        now: now(),
    }))
}
