//! Fuzz targets for stored data that may be damaged or come from elsewhere: frames of the log, snapshots and
//! backups. Checksums would stop nearly all damage, so the readers get the bytes without them.

use base::time::Timestamp;
use master::backup::{self, BackupHeader, BackupReader};
use state::{Command, CommandEntry, FeatureLevel, State};
use uuid::Uuid;

use crate::cluster;

/// The feature levels in whose formats masters write.
const LEVELS: [FeatureLevel; 2] = [FeatureLevel::OLDEST, FeatureLevel::NEWEST];

/// Reads the payload as a frame of the log and as a log entry.
pub(crate) fn log(payload: &[u8]) {
    scheduler::fuzzing::log_frame(payload);
    if let Ok(batch) = CommandEntry::decode(payload) {
        for level in LEVELS.into_iter().filter(|level| is_written_whole(&batch, *level)) {
            let written = batch.encode(level);
            let again = CommandEntry::decode(&written).expect("a written batch can be read");
            assert_eq!(format!("{again:?}"), format!("{batch:?}"));
        }
    }
}

/// Whether masters of this level get the whole entry. The leader refuses commands that they do not know, and leaves
/// out which tasks were cut short.
fn is_written_whole(batch: &CommandEntry, level: FeatureLevel) -> bool {
    let is_known = |command: &Command| match command {
        _ if command.feature_level() > level => false,
        Command::Report { reports, .. } if reports.iter().any(|report| report.is_cut_short) => {
            level.reads_newest()
        }

        _ => true,
    };
    batch.commands.iter().all(is_known)
}

pub(crate) fn log_examples() -> Vec<Vec<u8>> {
    let state = cluster::with_running_apps();
    let put = |app: &std::sync::Arc<spec::App>| state::PutApp {
        app: spec::app::StoredApp(app.clone()),
        expect: state::Expect::Absent,
    };
    let deploy = state::Deploy {
        id: base::ids::DeploymentId(Uuid::from_u128(1)),
        force: false,
        put: state.apps.values().map(|entry| put(&entry.app)).collect(),
        remove: state.apps.keys().cloned().collect(),
        restart: Vec::new(),
        kill: state.tasks.keys().cloned().collect(),
        service_ports: (10_000, 20_000),
    };
    let commands = vec![Command::Bootstrap { cluster_id: Uuid::from_u128(7) }, Command::Deploy(deploy)];
    let batch = CommandEntry { at: Timestamp::from_millis(9), seed: 1, commands };
    let mut all = scheduler::fuzzing::log_examples();
    all.extend(LEVELS.map(|level| batch.encode(level)));
    all
}

/// Restores a state from snapshot records. A restored state must be the same after it is written and restored
/// again.
pub(crate) fn snapshot(records: &[u8]) {
    let Ok(state) = scheduler::fuzzing::restore(records) else { return };
    let chunks: Vec<_> = state.snapshot().collect();
    let again = State::restore(&chunks).expect("a written snapshot can be read");
    assert_eq!(format!("{again:?}"), format!("{state:?}"));
}

pub(crate) fn snapshot_examples() -> Vec<Vec<u8>> {
    let states = [State::default(), cluster::empty(), cluster::with_running_apps()];
    states.iter().map(scheduler::fuzzing::records).collect()
}

/// Reads the input as a backup, and as the only chunk of a valid backup.
pub(crate) fn backup(input: &[u8]) {
    let read = |bytes: &[u8]| BackupReader::open(bytes).and_then(BackupReader::into_state).is_ok();
    read(input);
    read(&whole(std::iter::once(input.to_vec())));
}

fn whole(chunks: impl Iterator<Item = Vec<u8>>) -> Vec<u8> {
    let head = BackupHeader::of(&State::default(), 1, Timestamp::from_millis(9));
    backup::write(&head, chunks).flatten().collect()
}

pub(crate) fn backup_examples() -> Vec<Vec<u8>> {
    let state = cluster::with_running_apps();
    let head = BackupHeader::of(&state, 1, state.now);
    let file = backup::write(&head, state.snapshot()).flatten().collect();
    vec![whole(std::iter::empty()), file, state.snapshot().flatten().collect()]
}
