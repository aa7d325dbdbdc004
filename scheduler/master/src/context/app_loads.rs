//! What the leader has found out about the load of apps. Its `load_driver` maintains it, and other masters copy only the history.

use std::collections::BTreeMap;
use std::io;

use arc_swap::ArcSwap;
use base::ids::AppId;
use base::time::Timestamp;
use diagnosis::measured::load_history::{LoadHistory, UsePeaks};
use diagnosis::measured::load_series::LoadSeries;
use diagnosis::measured::visitor_errors::FailingRoutes;
use parking_lot::{Mutex, MutexGuard};
use planner::autoscaling::ScaleFinding;
use state::State;

/// The first byte of an encoded history.
const FORMAT: u8 = 1;

/// The load of all apps.
#[derive(Debug, Default)]
pub struct AppLoads {
    history: Mutex<LoadHistory>,
    /// The peaks in the history, which are read without waiting for it.
    pub peaks: ArcSwap<BTreeMap<AppId, UsePeaks>>,
    /// The apps whose visitors get errors.
    pub failing_routes: ArcSwap<FailingRoutes>,
    /// How recent changes fare with visitors. The control loop publishes it.
    pub trials: ArcSwap<planner::bad_releases::TrialReports>,
    /// What the loss of a machine would do.
    pub outlook: ArcSwap<diagnosis::forecast::Outlook>,
    /// What the autoscaler has last found for each app with `autoscale`.
    pub findings: ArcSwap<BTreeMap<AppId, ScaleFinding>>,
}

impl AppLoads {
    /// Encodes what has changed in the history after a time.
    pub(crate) fn encode(&self, since: Timestamp) -> io::Result<Vec<u8>> {
        let changed = self.history().since(since);
        postcard::to_extend(&changed, vec![FORMAT]).map_err(io::Error::other)
    }

    /// Adds an encoded history. Returns the time of its latest point.
    pub(crate) fn merge(&self, encoded: &[u8], state: &State) -> io::Result<Option<Timestamp>> {
        let encoded = encoded.strip_prefix(&[FORMAT]).ok_or_else(|| io::Error::other("unknown format"))?;
        let added: BTreeMap<AppId, LoadSeries> = postcard::from_bytes(encoded).map_err(io::Error::other)?;
        let latest = added.values().filter_map(LoadSeries::latest).max();
        if latest.is_some() {
            self.history().merge(added, state, system::clock::now());
        }
        Ok(latest)
    }

    /// Locks the history.
    pub fn history(&self) -> MutexGuard<'_, LoadHistory> {
        self.history.lock()
    }
}
