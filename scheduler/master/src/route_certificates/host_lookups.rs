//! Resolves the hosts of routes, so that `status` can say which lead to no ingress: the usual cause of a failed order.

use std::sync::Arc;
use std::time::Duration;

use diagnosis::measured::host_addresses::{HostAddresses, checked_hosts};
use tokio::net::lookup_host;
use tokio::time::{Instant, sleep};

use crate::context::MasterContext;

/// Time between two searches for new hosts.
const INTERVAL: Duration = Duration::from_secs(5);
/// Time after which all hosts are resolved again.
const REFRESH: Duration = Duration::from_secs(60);

/// Runs while this master leads. It asks one name at a time, since each lookup takes a thread.
pub(super) async fn follow(cluster: &MasterContext) {
    cluster.host_addresses.store(Arc::default());
    let mut refreshed_at = Instant::now();
    loop {
        sleep(INTERVAL).await;
        let is_fresh = refreshed_at.elapsed() < REFRESH;
        let known = cluster.host_addresses.load_full();
        let hosts = checked_hosts(&cluster.state(), &cluster.ingress_summaries());
        let mut found = HostAddresses::new();
        for host in hosts {
            let addresses = match known.get(&host).filter(|_| is_fresh) {
                Some(addresses) => addresses.clone(),
                None => lookup_host((host.as_str(), 0))
                    .await
                    .into_iter()
                    .flatten()
                    .map(|address| address.ip())
                    .collect(),
            };
            found.insert(host, addresses);
        }
        cluster.host_addresses.store(Arc::new(found));
        if !is_fresh {
            refreshed_at = Instant::now();
        }
    }
}
