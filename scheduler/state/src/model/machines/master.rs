//! Masters in the replicated state: their names, addresses and versions. Which of them vote is recorded by
//! the replicated log alone (`consensus`).

use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;

use base::ids::MasterId;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::model::FeatureLevel;

/// What a master announces about itself. Every address is the one at which others reach it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MasterInfo {
    /// Name of the master (`--name`). A master that lost its disk joins under its old name and gets a new id.
    pub name: String,
    /// Address of the REST API, as `host:port` (`MasterOptions::advertised_http`).
    pub http: String,
    /// Address for agents and other masters.
    pub rpc: SocketAddr,
    /// Address of the DNS server.
    pub dns: SocketAddr,
    /// Version of the program with the [`FeatureLevel`] that it reads: `0.3.0+level.15`.
    pub version: String,
}

/// A master that was added and not removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MasterEntry {
    /// Number of the master in the replicated group.
    pub id: MasterId,
    /// Random id that the joining master drew for its request, so that a repeated request yields the same
    /// master id. Nil for the master that founded, restored or recovered the cluster.
    pub ticket: Uuid,
    /// Name, addresses and version of the master.
    pub info: MasterInfo,
}

/// The masters by their ids, with the feature level of the cluster: each change of an app asks for it a dozen times.
#[derive(Clone, Debug, PartialEq)]
pub struct MasterTable {
    by_id: OrdMap<MasterId, Arc<MasterEntry>>,
    /// Derived: the newest level that all masters read.
    feature_level: FeatureLevel,
}

impl MasterTable {
    /// Adds a master, or replaces its record.
    pub fn insert(&mut self, id: MasterId, entry: Arc<MasterEntry>) {
        self.by_id.insert(id, entry);
        self.feature_level = common_level(&self.by_id);
    }

    /// Removes a master, and returns its record.
    pub fn remove(&mut self, id: &MasterId) -> Option<Arc<MasterEntry>> {
        let removed = self.by_id.remove(id);
        self.feature_level = common_level(&self.by_id);
        removed
    }

    /// Returns the newest level that all masters read, those that are down included.
    pub(crate) fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }
}

fn common_level(masters: &OrdMap<MasterId, Arc<MasterEntry>>) -> FeatureLevel {
    let levels = masters.values().map(|master| master.info.feature_level());
    levels.fold(FeatureLevel::NEWEST, FeatureLevel::min)
}

impl Default for MasterTable {
    fn default() -> Self {
        Self { by_id: OrdMap::new(), feature_level: FeatureLevel::NEWEST }
    }
}

impl FromIterator<(MasterId, Arc<MasterEntry>)> for MasterTable {
    fn from_iter<I: IntoIterator<Item = (MasterId, Arc<MasterEntry>)>>(masters: I) -> Self {
        let by_id: OrdMap<MasterId, Arc<MasterEntry>> = masters.into_iter().collect();
        Self { feature_level: common_level(&by_id), by_id }
    }
}

impl Deref for MasterTable {
    type Target = OrdMap<MasterId, Arc<MasterEntry>>;

    fn deref(&self) -> &Self::Target {
        &self.by_id
    }
}
