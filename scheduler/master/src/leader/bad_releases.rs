//! Records the releases that turn out bad after their deployment, and rolls them back where that is asked for. The rule is in
//! [`planner::bad_releases`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::ids::DeploymentId;
use diagnosis::outcome::{Observed, steps_for_bad_releases};
use state::Command;
use system::clock::now;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};
use uuid::Uuid;

use crate::context::MasterContext;

/// Shortest pause between two rounds. In a large cluster a round takes longer, and the pause is this many times as long.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_FACTOR: u32 = 200;
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Runs until `shutdown`.
pub async fn run(cluster: Arc<MasterContext>, shutdown: CancellationToken) {
    cluster.in_each_led_term(&shutdown, |term| lead(&cluster, term)).await;
}

async fn lead(cluster: &Arc<MasterContext>, term: u64) {
    cluster.conditions_known(term).await;
    loop {
        let (context, began) = (cluster.clone(), Instant::now());
        let Ok(steps) = system::tasks::spawn_blocking(move || steps(&context)).await else { return };
        let pause = (began.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);

        for step in steps {
            if let Command::RecordFailure(failure) = &step {
                info!(app = failure.app.as_str(), cause = failure.cause, "a release has failed");
            }
            // What is not accepted is due again in the next round.
            let outcome = cluster.propose(step).await;
            debug!(?outcome, "a step for a bad release is proposed");
        }
        tokio::time::sleep(pause).await;
    }
}

fn steps(cluster: &MasterContext) -> Vec<Command> {
    let observed = Observed {
        reports: &cluster.queue_reports.load(),
        agents: &cluster.observed_conditions(),
        failing_routes: &cluster.loads.failing_routes.load(),
        trials: &cluster.loads.trials.load(),
        ending: None,
        starting: &BTreeSet::new(),
        unserved: &|_| None,
    };
    steps_for_bad_releases(&cluster.state(), observed, now(), || DeploymentId(Uuid::new_v4()))
}
