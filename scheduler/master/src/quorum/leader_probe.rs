//! Finds out whether this master reaches the REST API of the leader, to which it passes requests on. That is another port than
//! the one of Raft, so a firewall can close it while elections and the log work. Each master tells the others the result with its
//! disk report (`disk_reports`), so that the leader lists it as a problem.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::context::{Leadership, MasterContext};

/// Time between two probes, and the longest duration of one.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Number of failed probes in a row after which the leader counts as not reached. A leader that has just ended fails one.
const FAILURES_MIN: u32 = 2;

/// Probes each leader other than this master, until `shutdown`.
pub async fn run(cluster: Arc<MasterContext>, shutdown: CancellationToken) {
    let mut leaderships = cluster.watch_leadership();
    loop {
        let leadership = leaderships.borrow_and_update().clone();
        tokio::select! {
            () = shutdown.cancelled() => return,
            Ok(()) = leaderships.changed() => {}
            () = probe_leader(&cluster, &leadership) => {}
        }
    }
}

/// Probes one leader again and again, and logs when the result changes.
async fn probe_leader(cluster: &MasterContext, leadership: &Leadership) {
    let is_other = |address: &&str| !leadership.leading && *address != cluster.options.advertised_http;
    let Some(address) = leadership.leader_http.as_deref().filter(is_other) else {
        return std::future::pending().await;
    };
    let (probes, mut failures) = (&cluster.leader_probes, 0_u32);
    loop {
        sleep(PROBE_INTERVAL).await;
        let connected = timeout(PROBE_INTERVAL, TcpStream::connect(address)).await;
        match connected.map_err(io::Error::from).flatten() {
            Ok(_) => {
                if probes.has_failed(leadership) {
                    info!(address, "this master reaches the REST API of the leader again");
                }
                failures = 0;
                probes.failed_in.store(None);
            }
            Err(error) => {
                failures = failures.saturating_add(1);
                if failures == FAILURES_MIN {
                    warn!(address, %error, "this master does not reach the REST API of the leader, so its clients get errors");
                    probes.failed_in.store(Some(Arc::new(leadership.clone())));
                }
            }
        }
    }
}
