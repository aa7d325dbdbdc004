//! What clients with access tokens for groups see of the latest state. A request reads that several times, and must not take
//! longer the more there is in the group. So it is kept for each group, and only updated.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base::ids::GroupId;
use master::context::MasterContext;
use parking_lot::{Mutex, MutexGuard};
use state::State;
use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::admission::fair_queue::run_blocking;

/// Number of groups for which a state is kept. For others it is computed each time.
const GROUPS_MAX: usize = 256;

/// What no request reads for this long is dropped, because it also holds the memory of what has been replaced since. It may take
/// twice as long.
const UNREAD_MAX: Duration = Duration::from_secs(60);

/// An update over more log entries than this may take long: after a pause, or after a snapshot.
const SHORT_UPDATE_ENTRIES_MAX: u64 = 1000;

/// The latest state as clients see it, by the group of their tokens.
#[derive(Debug, Default)]
pub(super) struct VisibleStates(Mutex<BTreeMap<GroupId, Arc<KeptState>>>);

#[derive(Debug)]
struct KeptState {
    /// Whether a request has read it since this was last checked.
    is_read: AtomicBool,
    /// Empty until the first request has computed it. Others wait for that.
    latest: OnceLock<Mutex<VisibleState>>,
}

#[derive(Debug)]
struct VisibleState {
    whole: Arc<State>,
    /// What clients of the group see of `whole`.
    visible: Arc<State>,
}

impl VisibleState {
    fn new(whole: Arc<State>, group: &GroupId) -> Self {
        Self { visible: Arc::new(whole.visible_in(group)), whole }
    }

    fn update(&mut self, whole: Arc<State>, group: &GroupId) {
        if !Arc::ptr_eq(&self.whole, &whole) {
            let is_short = whole.index.abs_diff(self.whole.index) <= SHORT_UPDATE_ENTRIES_MAX;
            // This also frees the memory of what has been replaced.
            let update = || {
                let visible = whole.visible_after(&self.whole, State::clone(&self.visible), group);
                *self = Self { visible: Arc::new(visible), whole };
            };
            if is_short { update() } else { run_blocking(update) }
        }
    }
}

impl VisibleStates {
    /// Returns what clients of a group see of the latest applied state.
    pub fn latest(self: &Arc<Self>, master: &MasterContext, group: &GroupId) -> Arc<State> {
        let first = || VisibleState::new(master.state(), group);
        let Some(kept) = self.kept(group) else { return run_blocking(first).visible };
        let computed = || run_blocking(|| kept.latest.get_or_init(|| Mutex::new(first())));
        let latest = kept.latest.get().unwrap_or_else(computed);
        let updated = || run_blocking(|| latest.lock());
        let mut latest = latest.try_lock().unwrap_or_else(updated);
        latest.update(master.state(), group);
        latest.visible.clone()
    }

    /// Returns where the state of a group is kept; `None` if there are too many others.
    fn kept(self: &Arc<Self>, group: &GroupId) -> Option<Arc<KeptState>> {
        let mut groups = self.lock();
        if let Some(kept) = groups.get(group) {
            kept.is_read.store(true, Relaxed);
            return Some(kept.clone());
        }
        let runtime = Handle::try_current().ok().filter(|_| groups.len() < GROUPS_MAX)?;
        let kept = Arc::new(KeptState { is_read: AtomicBool::new(true), latest: OnceLock::new() });
        groups.insert(group.clone(), kept.clone());
        let (states, group) = (Arc::downgrade(self), group.clone());
        runtime.spawn(async move {
            loop {
                sleep(UNREAD_MAX).await;
                let Some(states) = states.upgrade() else { return };
                if let Some(unread) = states.take_unread(&group) {
                    return run_blocking(|| drop(unread));
                }
            }
        });
        Some(kept)
    }

    /// Removes the state of a group if no request has read it since the last call.
    fn take_unread(&self, group: &GroupId) -> Option<Arc<KeptState>> {
        let mut groups = self.lock();
        let is_read = groups.get(group)?.is_read.swap(false, Relaxed);
        if is_read { None } else { groups.remove(group) }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, Arc<KeptState>>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use spec::validation::features::Features;
    use state::AppEntry;

    use super::*;
    use crate::tests::options;

    fn add_app(master: &MasterContext, id: &str) {
        let app = spec::app::create(&json!({"id": id, "cmd": "true"}), &Features::default()).unwrap();
        let mut state = State::clone(&master.state());
        state.apps.insert(app.id.clone(), Arc::new(AppEntry::new(Arc::new(app))));
        master.publish(state, []);
    }

    #[tokio::test]
    async fn the_state_of_a_group_is_computed_once_and_then_updated() {
        let (master, _receivers) = MasterContext::new(options());
        let (states, group) = (Arc::new(VisibleStates::default()), GroupId::parse("/shop").unwrap());
        add_app(&master, "/shop/web");
        let first = states.latest(&master, &group);
        assert!(Arc::ptr_eq(&first, &states.latest(&master, &group)), "nothing has changed");
        add_app(&master, "/db");
        let second = states.latest(&master, &group);
        assert!(second.apps.ptr_eq(&first.apps), "nothing has changed in the group");
        add_app(&master, "/shop/api");
        let ids: Vec<String> = states.latest(&master, &group).apps.keys().map(ToString::to_string).collect();
        assert_eq!(ids, ["/shop/api", "/shop/web"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_state_that_no_client_reads_is_dropped() {
        let (master, _receivers) = MasterContext::new(options());
        let (states, group) = (Arc::new(VisibleStates::default()), GroupId::parse("/shop").unwrap());
        let visible = Arc::downgrade(&states.latest(&master, &group));
        assert!(visible.upgrade().is_some());
        sleep(3 * UNREAD_MAX).await;
        assert!(visible.upgrade().is_none());
    }
}
