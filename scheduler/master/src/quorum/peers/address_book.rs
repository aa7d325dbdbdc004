//! The addresses that masters announce on their connections: newer than the replicated state, and known
//! before there is one. Kept in memory only, because each new connection announces them again.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::{Mutex, MutexGuard};
use state::MasterInfo;
use tokio::sync::Notify;

/// Maximum number of masters whose addresses are kept, more than a cluster can have; the lowest ids are dropped first.
const ENTRIES_MAX: usize = 64;
/// Longest name, host or version.
const TEXT_BYTES_MAX: usize = 255;

/// Name and addresses of each master, by id.
#[derive(Debug, Default)]
pub struct AddressBook {
    heard: Mutex<BTreeMap<u64, MasterInfo>>,
    /// The masters at whose address a master of another cluster has answered last.
    of_other_cluster: Mutex<BTreeSet<u64>>,
    changed: Notify,
}

impl AddressBook {
    /// Records what a master announced.
    pub fn record(&self, id: u64, info: MasterInfo) {
        let mut masters = self.lock();
        if masters.insert(id, info.clone()).as_ref() != Some(&info) {
            self.changed.notify_one();
        }
        while masters.len() > ENTRIES_MAX {
            masters.pop_first();
        }
    }

    /// Returns all masters that have announced themselves.
    pub fn all(&self) -> BTreeMap<u64, MasterInfo> {
        self.lock().clone()
    }

    /// Records whether a master of another cluster answers at the address of a master.
    pub(super) fn set_of_other_cluster(&self, id: u64, is_of_other_cluster: bool) {
        let mut of_other_cluster = self.of_other_cluster.lock();
        if is_of_other_cluster {
            of_other_cluster.insert(id);
        } else {
            of_other_cluster.remove(&id);
        }
    }

    /// Returns the masters at whose address a master of another cluster has answered last.
    pub(crate) fn of_other_cluster(&self) -> BTreeSet<u64> {
        self.of_other_cluster.lock().clone()
    }

    /// Resolves when a master announces something new.
    pub(super) async fn changed(&self) {
        self.changed.notified().await;
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, MasterInfo>> {
        self.heard.lock()
    }
}

/// Returns why `info` cannot go into the replicated state, where everything is valid and bounded.
pub(crate) fn info_error(info: &MasterInfo) -> Option<String> {
    let MasterInfo { name, http, rpc, dns, version } = info;
    if [name, http, version].iter().any(|text| text.is_empty() || text.len() > TEXT_BYTES_MAX) {
        return Some(format!(
            "its name, its REST address and its version must have 1 to {TEXT_BYTES_MAX} bytes"
        ));
    }
    let unspecified =
        [rpc, dns].into_iter().find(|address| address.ip().is_unspecified() || address.port() == 0);
    unspecified.map(|address| {
        format!("other masters cannot connect to {address}: advertise another address with --advertise IP")
    })
}
