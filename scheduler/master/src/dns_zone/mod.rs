//! Updates the DNS zone from applied entries: the name of a task resolves while it runs, or may run on a lost agent, and the
//! names that tasks share have those that are ready. The `dns` crate decides how a record looks.

pub mod records;
pub mod service_names;

use std::sync::Arc;
use std::time::Instant;

use dns::server::ZoneFreshness;
use dns::{SharedZone, Zone};
use state::AppliedEntry;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::context::MasterContext;
use crate::dns_zone::records::{build_zone, changes_many_names, changes_names, set_masters, update_zone};

/// Maximum number of entries that are applied to the zone before the leader and the freshness are looked at again.
const ENTRIES_MAX: usize = 64;
/// Where this master publishes its names.
pub struct ZoneOutputs {
    /// The names.
    pub zone: SharedZone,
    /// How old the names may be.
    pub freshness: watch::Sender<ZoneFreshness>,
    /// Changes with each new version of the names.
    pub versions: watch::Sender<u64>,
}

/// The published zone, and the log index of the state from which it was last built.
struct BuiltZone {
    zone: SharedZone,
    index: u64,
}

impl BuiltZone {
    /// Replaces the zone by that of the present state.
    fn rebuild(&mut self, empty: &Zone, cluster: &MasterContext) {
        let state = cluster.state();
        let mut next = build_zone(empty, &state);
        set_masters(&mut next, &cluster.current_leadership(), &cluster.options.master_info(), &state);
        self.zone.update_copy(|zone| *zone = next);
        self.index = state.index;
    }
}

/// Keeps the names up to date with the state until `shutdown`. `catch_up` waits until this master has applied what the
/// cluster has committed. The names count as those of the cluster once this master has done so, after the start and after each
/// time without a leader.
pub async fn run<F: Future<Output = ()>>(
    cluster: Arc<MasterContext>,
    outputs: ZoneOutputs,
    empty: Zone,
    catch_up: impl Fn() -> F,
    shutdown: CancellationToken,
) {
    let ZoneOutputs { zone, freshness, versions } = outputs;
    let (mut entries, mut leadership) = (cluster.subscribe(), cluster.watch_leadership());
    let mut restored = cluster.watch_restores();
    let own = cluster.options.master_info();
    let mut caught_up = std::pin::pin!(catch_up());
    let (mut has_caught_up, mut had_leader) = (false, false);
    let mut built = BuiltZone { zone, index: 0 };
    built.rebuild(&empty, &cluster);
    let mut changed = true;
    loop {
        if changed {
            let leadership = leadership.borrow_and_update().clone();
            built.zone.update(|zone| set_masters(zone, &leadership, &own, &cluster.state()));
            versions.send_modify(|version| *version += 1);
        }
        let has_leader = leadership.borrow().leader_http.is_some();
        if has_leader && !had_leader && matches!(*freshness.borrow(), ZoneFreshness::Leaderless(_)) {
            // A master that was cut off hears of the leader before it gets what it has missed.
            caught_up.set(catch_up());
            has_caught_up = false;
        }
        had_leader = has_leader;
        // Entries that this master has applied may still have to reach the zone.
        let is_current = has_caught_up && entries.is_empty();
        let has_names = !cluster.state().cluster_id.is_nil();
        freshness.send_if_modified(|current| {
            let now = next_freshness(*current, is_current, has_names, has_leader, Instant::now());
            std::mem::replace(current, now) != now
        });
        changed = tokio::select! {
            () = shutdown.cancelled() => return,
            () = &mut caught_up, if !has_caught_up => {
                has_caught_up = true;
                false
            }
            result = leadership.changed() => if result.is_err() { return } else { true },
            result = restored.changed() => {
                if result.is_err() {
                    return;
                }
                // After a snapshot no entry describes what has changed.
                built.rebuild(&empty, &cluster);
                true
            }
            applied = entries.recv() => {
                let first = match applied {
                    Ok(applied) => Some(applied),
                    Err(RecvError::Lagged(_)) => None,
                    Err(RecvError::Closed) => return,
                };
                update_from_waiting(&mut built, &empty, &cluster, first, &mut entries)
            }
        };
    }
}

/// Returns how old the names of this master may be. `is_current` says that it has caught up with a leader
/// since its start, and since it last had none.
fn next_freshness(
    before: ZoneFreshness,
    is_current: bool,
    has_names: bool,
    has_leader: bool,
    now: Instant,
) -> ZoneFreshness {
    match before {
        ZoneFreshness::Starting { since, .. } if !is_current => ZoneFreshness::Starting { since, has_names },
        ZoneFreshness::Leaderless(_) if !is_current || !has_leader => before,
        _ if has_leader => ZoneFreshness::Current,
        _ => ZoneFreshness::Leaderless(now),
    }
}

/// Applies an entry and those that wait behind it; `None` when entries were missed. Returns true when the zone changed.
///
/// Entries up to the index of the state from which the zone was built are skipped: the zone has them already. An old entry
/// could bring back the name of a task that has ended since, and if a snapshot contains that end, no later entry would
/// remove the name.
fn update_from_waiting(
    built: &mut BuiltZone,
    empty: &Zone,
    cluster: &MasterContext,
    first: Option<Arc<AppliedEntry>>,
    entries: &mut Receiver<Arc<AppliedEntry>>,
) -> bool {
    let waiting = std::iter::from_fn(|| match entries.try_recv() {
        Ok(applied) => Some(Some(applied)),
        Err(TryRecvError::Lagged(_)) => Some(None),
        Err(TryRecvError::Empty | TryRecvError::Closed) => None,
    });
    let mut changed = false;
    for received in std::iter::once(first).chain(waiting.take(ENTRIES_MAX - 1)) {
        match received {
            Some(applied) if applied.index <= built.index || !applied.events.iter().any(changes_names) => {}
            Some(applied) => {
                // The state is published before its entries, so it is at least as new.
                let state = cluster.state();
                let update = |zone: &mut Zone| update_zone(zone, &state, &applied);
                changed |= match changes_many_names(&applied.events) {
                    true => built.zone.update_copy(update),
                    false => built.zone.update(update),
                };
            }
            None => {
                built.rebuild(empty, cluster);
                changed = true;
            }
        }
    }
    changed
}

#[cfg(test)]
mod tests;
