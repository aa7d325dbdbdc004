//! Updates the DNS zone from applied entries: the name of a task resolves while it runs, or may run on a lost agent, and the
//! names that tasks share have those that are ready. The `dns` crate decides how a record looks.

pub mod records;
pub mod service_names;

use std::sync::Arc;
use std::time::{Duration, Instant};

use base::freshness::FRESH_WITHIN;
use dns::server::ZoneFreshness;
use dns::{SharedZone, Zone};
use mutants::Mutant;
use state::AppliedEntry;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::sync::watch;
use tokio::time::{sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::context::MasterContext;
use crate::dns_zone::records::{build_zone, changes_many_names, changes_names, set_masters, update_zone};

/// Maximum number of entries that are applied to the zone before the leader and the freshness are looked at again.
const ENTRIES_MAX: usize = 64;
/// How often a master makes sure that it has all that the leader knows.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);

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
/// cluster has committed. It is repeated each second, and the names are as old as the last time that it has succeeded.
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
    let confirm_after = async |pause| {
        sleep(pause).await;
        let asked_at = Instant::now();
        catch_up().await;
        asked_at
    };
    let mut confirming = std::pin::pin!(confirm_after(Duration::ZERO));
    // When it was asked for: the confirmation that the zone has, and one whose entries may still have to reach it.
    let (mut confirmed_at, mut arriving) = (None, None);
    let mut built = BuiltZone { zone, index: 0 };
    built.rebuild(&empty, &cluster);
    let mut changed = true;
    loop {
        if changed {
            let leadership = leadership.borrow_and_update().clone();
            built.zone.update(|zone| set_masters(zone, &leadership, &own, &cluster.state()));
            versions.send_modify(|version| *version += 1);
        }
        if arriving.is_some() && entries.is_empty() {
            confirmed_at = arriving.take();
        }
        let has_leader = leadership.borrow().leader_http.is_some();
        let has_names = !cluster.state().cluster_id.is_nil();
        freshness.send_if_modified(|current| {
            let now = next_freshness(*current, confirmed_at, has_names, has_leader, Instant::now());
            std::mem::replace(current, now) != now
        });
        let is_current = *freshness.borrow() == ZoneFreshness::Current;
        let current_until = confirmed_at.unwrap_or_else(Instant::now) + FRESH_WITHIN;
        changed = tokio::select! {
            () = shutdown.cancelled() => return,
            asked_at = &mut confirming => {
                arriving = Some(asked_at);
                confirming.set(confirm_after(CONFIRM_INTERVAL.saturating_sub(asked_at.elapsed())));
                false
            }
            () = sleep_until(current_until.into()), if is_current => false,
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

/// Returns how old the names of this master may be. `confirmed_at` is when it last had all that the leader knew.
pub fn next_freshness(
    before: ZoneFreshness,
    confirmed_at: Option<Instant>,
    has_names: bool,
    has_leader: bool,
    now: Instant,
) -> ZoneFreshness {
    let is_fresh =
        confirmed_at.is_some_and(|at| now < at + FRESH_WITHIN || mutants::is_enabled(Mutant::TrustOldZone));
    match (before, confirmed_at) {
        _ if is_fresh && has_leader => ZoneFreshness::Current,
        (ZoneFreshness::Starting { since, .. }, _) if !is_fresh => {
            ZoneFreshness::Starting { since, has_names }
        }
        (_, Some(at)) => ZoneFreshness::Unconfirmed(at),
        (_, None) => before,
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
