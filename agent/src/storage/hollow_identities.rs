//! The identities of all hollow agents of one process, in one file instead of a data directory for each.
//! Their tasks end with the process, so checkpoints, fences and report numbers need not be kept.
//!
//! ```text
//! lock                 locked while a process uses the directory
//! agents.json          for each agent number: cluster id and agent id
//! ```

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use base::ids::AgentId;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use system::files;
use uuid::Uuid;

use crate::core::AgentIdentity;
use crate::storage::data_dir::{DiskError, FILE_PREFIXES, io_error, lock};

/// The identity of one hollow agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct HollowIdentity {
    cluster_id: Uuid,
    agent_id: AgentId,
}

/// The identities of all hollow agents of this process.
#[derive(Debug)]
pub(crate) struct HollowIdentities {
    path: PathBuf,
    identities: Mutex<IdentityTable>,
    _lock: File,
}

#[derive(Debug, Default)]
struct IdentityTable {
    by_number: BTreeMap<u32, HollowIdentity>,
    /// Whether there are changes that are not on disk.
    changed: bool,
}

impl HollowIdentities {
    /// Locks the directory, after creating it if necessary, and reads the identities.
    pub fn open(root: &Path) -> Result<Self, DiskError> {
        files::prepare_data_dir(root, files::TRAVERSABLE, &FILE_PREFIXES).map_err(io_error(root))?;
        let (lock, path) = (lock(root)?, root.join("agents.json"));
        let by_number = match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| DiskError::Damaged {
                path: path.clone(),
                why: error.to_string(),
                dir: root.to_owned(),
            })?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeMap::new(),
            Err(error) => return Err(io_error(&path)(error)),
        };
        Ok(Self { path, identities: Mutex::new(IdentityTable { by_number, changed: false }), _lock: lock })
    }

    fn identities(&self) -> MutexGuard<'_, IdentityTable> {
        self.identities.lock()
    }

    /// The identity of an agent, as far as it is known.
    pub(crate) fn identity(&self, number: u32) -> AgentIdentity {
        let known = self.identities().by_number.get(&number).cloned();
        AgentIdentity {
            agent_id: known.as_ref().map(|known| known.agent_id.clone()),
            cluster_id: known.map(|known| known.cluster_id),
            ..AgentIdentity::new(Uuid::new_v4())
        }
    }

    /// Records an identity; it is written by the next [`Self::save`].
    pub(crate) fn note(&self, number: u32, identity: &AgentIdentity) {
        let (Some(cluster_id), Some(agent_id)) = (identity.cluster_id, &identity.agent_id) else { return };
        let mut identities = self.identities();
        let known = identities.by_number.get(&number);
        if known.is_none_or(|known| known.cluster_id != cluster_id || known.agent_id != *agent_id) {
            identities.by_number.insert(number, HollowIdentity { cluster_id, agent_id: agent_id.clone() });
            identities.changed = true;
        }
    }

    /// Writes the file if there are changes. It is not flushed: an agent whose identity is lost registers as
    /// a new one.
    pub fn save(&self) -> Result<(), DiskError> {
        let mut identities = self.identities();
        if identities.changed {
            let json = serde_json::to_vec(&identities.by_number).map_err(io::Error::from);
            let written = json.and_then(|json| files::write_atomic(&self.path, &json, false));
            written.map_err(io_error(&self.path))?;
            identities.changed = false;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identities_are_saved_and_the_directory_is_locked() {
        let dir = tempfile::tempdir().unwrap();
        let identities = HollowIdentities::open(dir.path()).unwrap();
        let stranger = identities.identity(7);
        assert_eq!((&stranger.agent_id, stranger.cluster_id), (&None, None));
        let agent_id = Some(AgentId::new("c-S1"));
        let member =
            AgentIdentity { agent_id: agent_id.clone(), cluster_id: Some(Uuid::from_u128(1)), ..stranger };
        identities.note(7, &member);
        identities.save().unwrap();
        assert!(
            HollowIdentities::open(dir.path()).unwrap_err().to_string().starts_with("another agent uses")
        );
        drop(identities);
        let again = HollowIdentities::open(dir.path()).unwrap().identity(7);
        assert_eq!((again.agent_id, again.cluster_id), (agent_id, member.cluster_id));
    }

    #[test]
    fn a_damaged_identity_file_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("agents.json"), "{").unwrap();
        assert!(HollowIdentities::open(dir.path()).unwrap_err().to_string().contains("is damaged"));
    }
}
