//! Creates a new cluster from files while no master runs: from a backup, or from the log of one surviving
//! master. The new cluster begins in a later epoch, so that agents can tell it from what is left of the old cluster, and with a
//! new group id, by which masters tell them apart. Files only know the epoch in which they were written, and agents may have
//! obeyed later ones, of clusters that were begun from the same or later files. So the epoch also follows from the time.

use std::fs;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

pub use base::backup_file::EPOCH_MAX;
use base::ids::KeyId;
use base::time::Timestamp;
use consensus::store::{OWN_NAME_PREFIXES, StoreError};
use consensus::{ChunkReader, OpenError, RaftLeadership, RaftStateMachine, SnapshotSource};
use identity::request::ClusterKeys;
use identity::{CertificateAuthority, ClusterKey, IdentityError};
use serde_json::json;
use spec::wire::{Fence, epoch_first_term, next_epoch_term};
use state::{CommandEntry, MasterInfo, State, TrustStore};
use system::files;
use uuid::Uuid;

use crate::backup::{self, BackupError, BackupHeader};
use crate::context::keys;
use crate::context::keys::KeysError;
use crate::replication::state_machine::FrozenState;

/// File in a restored data directory with the masters that the cluster had. Its state does not have them, and the first master
/// enters itself only when it runs.
const FORMER_MASTERS_FILE: &str = "former-masters.json";
/// Epochs are minutes since then: 2026-01-01T00:00:00Z.
const EPOCHS_SINCE: Timestamp = Timestamp::from_millis(1_767_225_600_000);

/// Why no new cluster was created. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The backup cannot be used.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The new directory, or the log to recover, cannot be used.
    #[error(transparent)]
    Log(#[from] OpenError),
    /// The keys cannot be used or written.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// The cluster has a CA, whose key no backup contains.
    #[error(
        "the cluster of this backup has a CA, whose key is not in the backup: give the file of an earlier `clusterctl ca \
         export-key FILE --data-dir DIR` with --ca-key, or create a new CA with --new-ca, after which each agent needs a \
         new token"
    )]
    NoKeys,
    /// The keys are those of another CA.
    #[error(
        "these are the keys of the CA {given}, and the backup has the CA {needed}: use the file that was exported for that CA or \
         for one of the four after it, or --new-ca, with which all secrets are lost"
    )]
    OtherKeys {
        /// The CA of the keys.
        given: KeyId,
        /// The CA of the backup.
        needed: KeyId,
    },
}

impl From<IdentityError> for RecoveryError {
    fn from(error: IdentityError) -> Self {
        Self::Keys(error.into())
    }
}

/// The keys with which a restored cluster begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoredKeys {
    /// There are no keys, because the cluster had no CA.
    Nothing,
    /// The keys that a master had.
    Known(ClusterKeys),
    /// New keys are created.
    New,
}

impl RestoredKeys {
    /// Returns the keys for the first master, and sets the CA of the state to match them.
    fn apply(self, trust: &mut TrustStore) -> Result<Option<ClusterKeys>, RecoveryError> {
        let of_backup = trust.authority.as_ref();
        // The CA may have been replaced after the backup.
        if let (Self::Known(ClusterKeys { authority: given, .. }), Some(needed)) = (&self, of_backup)
            && given.key != needed.key
            && !given.follows(needed)
        {
            return Err(RecoveryError::OtherKeys { given: given.key, needed: needed.key });
        }
        let keys = match self {
            Self::Nothing if of_backup.is_some() => return Err(RecoveryError::NoKeys),
            Self::Nothing => return Ok(None),
            Self::Known(keys) => keys,
            Self::New => {
                // The tokens name the earlier CA.
                trust.tokens.clear();
                let cluster_key = ClusterKey::generate();
                let authority = CertificateAuthority::generate(&cluster_key)?.record().clone();
                ClusterKeys { cluster_key, authority }
            }
        };
        trust.authority = Some(keys.authority.clone());
        Ok(Some(keys))
    }
}

/// The contents of a new cluster when it begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewCluster {
    /// The cluster id, which stays the same.
    pub cluster_id: Uuid,
    /// The id of the only master.
    pub master: u64,
    /// The id of the group that further masters join.
    pub raft_group: Uuid,
    /// The new epoch. Agents refuse messages from earlier ones.
    pub epoch: u64,
    /// The first index of the log.
    pub index: u64,
    /// Number of apps.
    pub apps: usize,
    /// Number of tasks, as far as the files know.
    pub tasks: usize,
    /// Number of agents.
    pub agents: usize,
    /// Masters that no longer belong to the cluster.
    pub lost: Vec<u64>,
    /// The masters that the cluster had, with their addresses.
    pub former_masters: Vec<MasterInfo>,
}

/// Creates the directory of the first master of a cluster that begins with a backup. `dir` must be empty or
/// missing. The cluster begins in the epoch after that of the backup, or in `epoch_min` if that is later.
pub fn restore(
    file: impl Read,
    dir: &Path,
    name: &str,
    epoch_min: u32,
    keys: RestoredKeys,
) -> Result<(BackupHeader, NewCluster), RecoveryError> {
    let reader = backup::BackupReader::open(file)?;
    let head = reader.header().clone();
    let state = reader.into_state()?;
    let former_masters = master_infos(&state);
    let mut state = backup::restored_state(state);
    let keys = keys.apply(Arc::make_mut(&mut state.trust))?;
    let (master, index, term) = (state.last_master, state.index, first_term(head.term, epoch_min));
    let raft_group = on_behalf_of_owner(dir, || {
        let raft_group =
            consensus::bootstrap_from_snapshot(dir, name, master, index, term, state.snapshot().map(Ok))?;
        if let Some(keys) = keys {
            keys::install_keys(dir, keys)?;
        }
        let path = dir.join(FORMER_MASTERS_FILE);
        files::write_atomic(&path, json!(former_masters).to_string().as_bytes(), true)
            .map_err(|source| OpenError::from(StoreError::Io { action: "write", path, source }))?;
        Ok(raft_group)
    })?;
    let began = consensus::RecoveredLog { id: master, raft_group, index, term, lost: Vec::new() };
    Ok((head, summary(&state, began, former_masters)))
}

/// Makes the master `name`, whose log is in `dir`, the only one of its cluster. All entries of its log count,
/// also those that it did not know to be committed. The old log is kept beside the new one. The cluster
/// continues in the epoch after that of the log, or in `epoch_min` if that is later.
pub fn recover(dir: &Path, name: &str, epoch_min: u32) -> Result<NewCluster, RecoveryError> {
    let kept = Arc::new(Mutex::new((State::default(), Vec::new())));
    let machine = RecoveryMachine { state: State::default(), name: name.to_owned(), written: kept.clone() };
    let recovered = on_behalf_of_owner(dir, || {
        Ok(consensus::recover(dir, name, |last| first_term(last, epoch_min), machine)?)
    })?;
    let (state, mut former_masters) = kept.lock().clone();
    if former_masters.is_empty() {
        former_masters = masters_before_restore(dir);
    }
    Ok(summary(&state, recovered, former_masters))
}

/// Calls `work`, which writes to the data directory of a master. Root does that on behalf of the user of the master.
fn on_behalf_of_owner<T>(
    dir: &Path,
    work: impl FnOnce() -> Result<T, RecoveryError>,
) -> Result<T, RecoveryError> {
    files::on_behalf_of_owner(dir, &OWN_NAME_PREFIXES, work)
        .map_err(|source| OpenError::from(StoreError::Io { action: "use", path: dir.to_owned(), source }))?
}

/// Returns the masters that a restored cluster had. Without the file, which earlier versions did not write, they are unknown.
fn masters_before_restore(dir: &Path) -> Vec<MasterInfo> {
    let text = fs::read(dir.join(FORMER_MASTERS_FILE)).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

/// Returns the lowest epoch of a cluster that is restored or recovered at this time. It is above those of all clusters that were
/// begun in earlier minutes, unless a clock was wrong.
pub fn epoch_at(now: Timestamp) -> u32 {
    let minutes = now.millis_since(EPOCHS_SINCE) / 60_000;
    u32::try_from(minutes).unwrap_or(EPOCH_MAX).min(EPOCH_MAX)
}

fn first_term(last: u64, epoch_min: u32) -> u64 {
    next_epoch_term(last).max(epoch_first_term(epoch_min))
}

/// Returns the masters of a cluster. A master that joined again after it had lost its disk has two entries until the old one is
/// removed; the later one counts.
fn master_infos(state: &State) -> Vec<MasterInfo> {
    let mut masters: Vec<MasterInfo> = Vec::new();
    for master in state.masters.values() {
        masters.retain(|earlier| earlier.name != master.info.name);
        masters.push(master.info.clone());
    }
    masters
}

fn summary(state: &State, from: consensus::RecoveredLog, former_masters: Vec<MasterInfo>) -> NewCluster {
    NewCluster {
        cluster_id: state.cluster_id,
        master: from.id,
        raft_group: from.raft_group,
        epoch: Fence { term: from.term, index: from.index }.epoch(),
        index: from.index,
        apps: state.apps.values().filter(|app| !app.is_removed).count(),
        tasks: state.tasks.len(),
        agents: state.agents.len(),
        lost: from.lost,
        former_masters,
    }
}

/// A state machine that reads a log to its end, only to write the snapshot with which the new log begins.
struct RecoveryMachine {
    state: State,
    name: String,
    /// The state that went into the snapshot, and the masters that there were before.
    written: Arc<Mutex<(State, Vec<MasterInfo>)>>,
}

impl RaftStateMachine for RecoveryMachine {
    type Output = ();

    fn apply(&mut self, index: u64, entry: &[u8]) -> Result<(), String> {
        let entry = CommandEntry::decode(entry).map_err(|error| error.to_string())?;
        self.state.apply(index, entry);
        Ok(())
    }

    fn after_apply(&mut self) {}

    fn freeze(&self) -> Box<dyn SnapshotSource> {
        let state = backup::recovered_state(self.state.clone(), &self.name);
        *self.written.lock() = (state.clone(), master_infos(&self.state));
        Box::new(FrozenState(state))
    }

    fn restore(&mut self, _: u64, chunks: ChunkReader<'_>) -> Result<(), String> {
        self.state = State::restore(chunks).map_err(|error| error.to_string())?;
        Ok(())
    }

    fn leadership_changed(&mut self, _: RaftLeadership) {}
}

#[cfg(test)]
mod tests {

    use state::testing::master_fixture::entry;

    use super::*;

    /// Each release has applied its log by itself before it wrote the backup, so both must hold the same state.
    #[test]
    fn the_log_of_each_release_leads_to_the_state_of_its_backup() {
        let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fixtures/releases");
        let releases = fs::read_dir(releases).unwrap().map(|entry| entry.unwrap().path());
        let releases: Vec<_> = releases.filter(|path| path.is_dir()).collect();
        assert!(releases.len() >= 3, "{releases:?}");
        for release in releases {
            let file = fs::read(release.join("backup.gantry")).unwrap();
            let open = || backup::BackupReader::open(&file[..]).unwrap();
            let saved = open().into_state().unwrap();
            assert_eq!(state::broken_invariants(&saved), [""; 0]);
            let written: Vec<u8> = backup::write(open().header(), saved.snapshot()).flatten().collect();
            assert!(
                backup::BackupReader::open(&written[..]).unwrap().into_state().unwrap() == saved,
                "{release:?}"
            );
            if saved.feature_level().is_supported() {
                assert!(written == file, "{release:?}: the release reads what this version writes for it");
            }

            let dir = tempfile::tempdir().unwrap();
            for file in fs::read_dir(release.join("master")).unwrap().map(Result::unwrap) {
                fs::copy(file.path(), dir.path().join(file.file_name())).unwrap();
            }
            // The fixture lacks the zeros at the end of the preallocated segment.
            let log = fs::File::options().write(true).open(dir.path().join("raft-00000001.log")).unwrap();
            log.set_len(1 << 20).unwrap();
            let written = Arc::default();
            let machine = RecoveryMachine {
                state: State::default(),
                name: "m1".to_owned(),
                written: Arc::clone(&written),
            };
            consensus::recover(dir.path(), "m1", |last| first_term(last, 0), machine).unwrap();
            let replayed = backup::without_keys(&written.lock().0);
            assert_eq!(replayed, backup::recovered_state(saved, "m1"), "{release:?}");
        }
    }

    #[test]
    fn restore_and_recover_begin_an_epoch_not_below_the_requested_one() {
        let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fixtures/backup-v1.gantry");
        let dir = tempfile::tempdir().unwrap();
        // The requested epoch and the resulting one.
        for (number, (epoch_min, first)) in [(0, 4), (4, 4), (5, 5), (9, 9)].into_iter().enumerate() {
            let dir = dir.path().join(number.to_string());
            let file = std::fs::File::open(&fixture).unwrap();
            let (head, restored) = restore(file, &dir, "m1", epoch_min, RestoredKeys::Nothing).unwrap();
            assert_eq!((head.term >> 32, restored.epoch), (3, first), "restore from {epoch_min}");
            for (epoch_min, next) in [(0, first + 1), (first as u32 + 7, first + 7)] {
                assert_eq!(recover(&dir, "m1", epoch_min).unwrap().epoch, next, "recover from {epoch_min}");
            }
        }
    }

    #[test]
    fn epochs_follow_from_the_time() {
        let times = ["2026-12-24T20:29:20Z", "2026-12-24T20:30:00Z"].map(|at| at.parse().unwrap());
        assert_eq!(times.map(epoch_at), [515_309, 515_310]);
        assert_eq!([0, u64::MAX].map(Timestamp::from_millis).map(epoch_at), [0, EPOCH_MAX]);
    }

    #[test]
    fn a_restored_master_that_has_not_run_is_recovered_with_the_known_masters() {
        let mut state = State { cluster_id: Uuid::from_u128(7), ..State::default() };
        let masters = [(1, "m1"), (2, "m2")].map(|(id, name)| entry(id, name));
        masters.iter().for_each(|master| state.masters.insert(master.id, Arc::new(master.clone())));
        let head = BackupHeader::of(&state, 1, Timestamp::default());
        let file = backup::write(&head, state.snapshot()).flatten().collect::<Vec<u8>>();
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("m1");
        let (_, restored) = restore(&file[..], &dir, "m1", 0, RestoredKeys::Nothing).unwrap();
        assert_eq!(restored.former_masters, masters.map(|master| master.info));
        assert_eq!(recover(&dir, "m1", 0).unwrap().former_masters, restored.former_masters);
    }

    #[test]
    fn a_master_that_has_half_joined_again_is_named_once() {
        let mut state = State::default();
        for (id, name) in [(1, "m1"), (2, "m2"), (3, "m3"), (4, "m2")] {
            let master = entry(id, name);
            state.masters.insert(master.id, Arc::new(master));
        }
        let names: Vec<String> = master_infos(&state).into_iter().map(|master| master.name).collect();
        assert_eq!(names, ["m1", "m3", "m2"]);
    }

    /// Writes a backup of a cluster with this CA, and restores it with these keys. Returns the CA afterwards.
    fn restored_authority(known: &ClusterKeys, keys: RestoredKeys) -> Result<KeyId, RecoveryError> {
        let mut state = State { cluster_id: Uuid::from_u128(7), ..State::default() };
        Arc::make_mut(&mut state.trust).authority = Some(known.authority.clone());
        let head = BackupHeader::of(&state, 1, Timestamp::default());
        let file =
            backup::write(&head, backup::without_keys(&state).snapshot()).flatten().collect::<Vec<u8>>();
        let sealed = &known.authority.sealed_key;
        assert!(!file.windows(sealed.len()).any(|part| part == sealed), "the key is in the backup");
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("m1");
        restore(&file[..], &dir, "m1", 0, keys)?;
        let exported = dir.join("exported");
        keys::export_keys(&dir, &exported)?;
        Ok(keys::read_exported_keys(&exported)?.authority.key)
    }

    #[test]
    fn a_cluster_with_a_ca_is_restored_with_its_key_or_a_new_one() {
        let [own, other] = [0, 1].map(|_| {
            let cluster_key = ClusterKey::generate();
            let authority = CertificateAuthority::generate(&cluster_key).unwrap().record().clone();
            ClusterKeys { cluster_key, authority }
        });
        let known = restored_authority(&own, RestoredKeys::Known(own.clone())).unwrap();
        assert_eq!(known, own.authority.key);
        assert_ne!(restored_authority(&own, RestoredKeys::New).unwrap(), known);
        let missing = restored_authority(&own, RestoredKeys::Nothing);
        assert!(matches!(missing, Err(RecoveryError::NoKeys)), "{missing:?}");
        let wrong = restored_authority(&own, RestoredKeys::Known(other));
        assert!(matches!(wrong, Err(RecoveryError::OtherKeys { .. })), "{wrong:?}");

        // The CA was replaced after the backup, and after the keys were saved.
        let authority = CertificateAuthority::open(own.authority.clone(), &own.cluster_key).unwrap();
        let authority = authority.successor(&own.cluster_key).unwrap().record().clone();
        let later = ClusterKeys { authority, ..own.clone() };
        let restored = restored_authority(&own, RestoredKeys::Known(later.clone())).unwrap();
        assert_eq!(restored, later.authority.key);
        let too_early = restored_authority(&later, RestoredKeys::Known(own));
        assert!(matches!(too_early, Err(RecoveryError::OtherKeys { .. })), "{too_early:?}");
    }
}
