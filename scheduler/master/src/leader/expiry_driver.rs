//! Counts down the time of the groups that expire, by the monotonic clock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base::ids::{DeploymentId, GroupId};
use state::{GroupExpiry, Outcome};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};
use uuid::Uuid;

use crate::context::MasterContext;

const INTERVAL: Duration = Duration::from_millis(500);

/// Runs until `shutdown`.
pub async fn run(cluster: Arc<MasterContext>, shutdown: CancellationToken) {
    cluster.in_each_led_term(&shutdown, |_| count_down(&cluster)).await;
}

async fn count_down(cluster: &MasterContext) {
    let mut seen = BTreeMap::<GroupId, (GroupExpiry, Instant)>::new();
    loop {
        sleep(INTERVAL).await;
        let expiries = cluster.state().expiries.clone();
        seen.retain(|group, (expiry, _)| expiries.get(group) == Some(expiry));
        for (group, expiry) in expiries {
            let (_, since) = seen.entry(group.clone()).or_insert_with(|| (expiry, Instant::now()));
            let removal = DeploymentId(Uuid::new_v4());
            let Some(command) = expiry.count_down(&group, since.elapsed().as_secs(), removal) else {
                continue;
            };
            *since = Instant::now();
            match cluster.propose(command).await {
                Ok(Outcome::Deployed { .. }) => {
                    info!(%group, "a group has expired, and is removed with its data")
                }
                Ok(Outcome::Refused(reason)) => warn!(%group, %reason, "an expired group cannot be removed"),
                // What is not recorded is counted again.
                _ => {}
            }
        }
    }
}
