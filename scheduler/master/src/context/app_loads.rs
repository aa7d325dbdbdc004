//! What the leader has found out about the load of apps. Its `load_driver` maintains it, and it is empty on other masters.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwap;
use base::ids::AppId;
use diagnosis::measured::load_history::{LoadHistory, UsePeaks};
use planner::autoscaling::ScaleFinding;

/// The load of all apps.
#[derive(Debug, Default)]
pub struct AppLoads {
    history: Mutex<LoadHistory>,
    /// The peaks in the history, which are read without waiting for it.
    pub peaks: ArcSwap<BTreeMap<AppId, UsePeaks>>,
    /// What the autoscaler has last found for each app with `autoscale`.
    pub findings: ArcSwap<BTreeMap<AppId, ScaleFinding>>,
}

impl AppLoads {
    /// Locks the history.
    pub fn history(&self) -> MutexGuard<'_, LoadHistory> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
