//! Finds out whether containers reach the agent's resolver, by asking it from the network of one of them. A firewall that drops
//! incoming packets, as ufw does by default, also drops those from Docker's bridge, and the agent would never notice.

use std::fs::File;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dns::resolver::cluster_at;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use crate::task::Runtime;

/// Time between two probes while the resolver is reached, and otherwise.
const REACHED_PAUSE: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_secs(3);
/// Number of failed probes in a row from which the resolver counts as blocked. One fails if its container ends meanwhile.
const FAILURES_MIN: u32 = 2;

/// Probes until it is dropped.
#[derive(Debug)]
pub(crate) struct BridgeProbe {
    problem: watch::Receiver<Option<String>>,
    _probing: AbortOnDropHandle<()>,
}

impl BridgeProbe {
    /// Starts to probe the resolver at `server`, which serves `domain`, from containers of `docker`.
    pub(crate) fn start(docker: Arc<dyn Runtime>, server: SocketAddr, domain: String) -> Self {
        let (sender, problem) = watch::channel(None);
        let probing = async move {
            let mut failures = 0_u32;
            loop {
                let is_reached = match docker.bridge_namespace().await {
                    Some(namespace) => is_reached_from(&namespace, server, &domain).await,
                    None => None,
                };
                failures = if is_reached == Some(false) { failures.saturating_add(1) } else { 0 };
                let problem = (failures >= FAILURES_MIN).then(|| blocked_text(server));
                if let Some(problem) = problem.as_ref().filter(|_| failures == FAILURES_MIN) {
                    warn!("{problem}");
                }
                sender.send_replace(problem);
                sleep(if is_reached == Some(true) { REACHED_PAUSE } else { PAUSE }).await;
            }
        };
        Self { problem, _probing: AbortOnDropHandle::new(system::tasks::spawn(probing)) }
    }

    /// Why containers get no answers, and what to do about it.
    pub(crate) fn problem(&self) -> Option<String> {
        self.problem.borrow().clone()
    }
}

fn blocked_text(server: SocketAddr) -> String {
    let (ip, port) = (server.ip(), server.port());
    format!(
        "containers get no DNS answers: a firewall on the machine blocks their queries to port {port} of {ip}. Allow UDP and TCP \
         from the bridge to that port, for example with `ufw allow in on docker0 to {ip} port {port}`"
    )
}

/// Whether the resolver answers in a network namespace; `None` if the agent cannot enter that, because it is not root.
async fn is_reached_from(namespace: &Path, server: SocketAddr, domain: &str) -> Option<bool> {
    let (namespace, domain) = (namespace.to_owned(), domain.to_owned());
    let ask = move || {
        let namespace = File::open(namespace).ok()?;
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).ok()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
        Some(runtime.block_on(cluster_at(server, &domain)).is_ok())
    };
    let (sender, answer) = oneshot::channel();
    // The thread stays in the namespace, so it cannot be one of a pool.
    std::thread::Builder::new().name("bridge-probe".to_owned()).spawn(move || sender.send(ask())).ok()?;
    answer.await.ok()?
}
