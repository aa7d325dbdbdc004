//! The leader's loop, which starts moves, ends transfers whose client is gone, and sets aside copies that are no longer needed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use state::Command;
use system::clock;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::served::ServedTransfer;
use super::{mirrors, moves, plan, set_aside};
use crate::context::MasterContext;

/// Longest time between two rounds.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until `shutdown`.
pub async fn run(cluster: Arc<MasterContext>, shutdown: CancellationToken) {
    cluster
        .in_each_led_term(&shutdown, |_| async {
            tokio::join!(run_term(&cluster), set_aside::run_term(&cluster), mirrors::run_term(&cluster));
        })
        .await;
}

async fn run_term(cluster: &Arc<MasterContext>) {
    let (mut running, mut idle_claims) = (BTreeMap::<u64, AbortOnDropHandle<()>>::new(), None);
    loop {
        // Before the state is read, which then has the results of these moves.
        running.retain(|_, task| !task.is_finished());
        let state = cluster.state();
        if !idle_claims.as_ref().is_some_and(|claims| state.volumes.ptr_eq(claims)) {
            let work = plan::due(&state, clock::now(), |id| cluster.volumes.sent_bytes(id).is_some());
            idle_claims = work.is_idle.then(|| state.volumes.clone());
            running.retain(|id, _| work.moves.contains_key(id));
            for (id, volume) in work.moves {
                running.entry(id).or_insert_with(|| {
                    AbortOnDropHandle::new(tokio::spawn(moves::run(ServedTransfer::with_id(
                        cluster, volume, id,
                    ))))
                });
            }
            // The next round repeats what has failed.
            join_all(work.commands.into_iter().map(|command| cluster.propose(Command::Volume(command))))
                .await;
        }
        drop(state);
        let _either = timeout(INTERVAL, cluster.volumes.changed.notified()).await;
    }
}
