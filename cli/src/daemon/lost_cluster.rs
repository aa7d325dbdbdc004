//! Creates the first master of a lost cluster from the repository of its scheduled backups.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use backups::{Repository, Watch};
use base::time::Timestamp;
use commands::backup_target;
use commands::output::terminal;
use master::backup::{BackupHeader, BackupReader};
use master::recovery::{self, NewCluster, RestoredKeys};
use master::volumes::backups::{RestoreMode, restored_cluster};
use spec::backups::{BackupSnapshot, BackupSubject, KEYS_FILE, STATE_FILE};
use state::{State, correct_dates};

/// Time for a machine of the lost cluster to show that it still runs.
const SURVIVOR_PATIENCE: Duration = Duration::from_secs(2);

/// Returns the mode that the flags `--rehearse` and `--state-only` choose.
pub fn mode(rehearses: bool, is_state_only: bool) -> RestoreMode {
    match (rehearses, is_state_only) {
        (true, _) => RestoreMode::Rehearsal,
        (_, true) => RestoreMode::StateOnly,
        _ => RestoreMode::LostCluster,
    }
}

/// Says what follows a restore.
pub fn next(mode: RestoreMode) -> &'static str {
    match mode {
        RestoreMode::LostCluster => {
            "Volumes and uploads are restored as agents join, and apps wait for them: `clusterctl backups` shows the progress."
        }
        RestoreMode::Rehearsal => {
            "This is a rehearsal. Volumes and uploads are restored as agents join: `clusterctl backups` shows the progress. All \
             apps are suspended until you scale or deploy them."
        }
        RestoreMode::StateOnly => {
            "Apps wait for the agents that have their volumes. If this master has a new address, set it as `masters` in \
             /etc/gantry/agent.conf on their machines, and restart gantry-agent there."
        }
    }
}

/// Writes the data directory of the master `name`.
pub fn restore(
    location: &str,
    at: Option<Timestamp>,
    mode: RestoreMode,
    dir: &Path,
    name: &str,
    epoch_min: u32,
) -> anyhow::Result<(BackupHeader, NewCluster)> {
    let mut target = backup_target::with_credentials(location)?;
    let mut repository = Repository::new(&target, Watch::default())?;
    let password = backup_target::password(false)?;
    target.key = repository.unlock(&password, false)?;
    let mut snapshots = repository.snapshots()?;
    if let Some(latest) = correct_dates(&mut snapshots, system::clock::now(), None).pop() {
        terminal::print_error(&format!(
            "warning: some backups are dated in the future, up to {}, and count as older. If the clock of this machine is wrong, \
             correct it, and restore again",
            latest.misdated.unwrap_or(latest.at)
        ));
    }
    let snapshot = choose(snapshots, at)?;
    let opened = repository.snapshot(&snapshot.id)?;
    let mut files = [Vec::new(), Vec::new()];
    for (name, content) in [STATE_FILE, KEYS_FILE].into_iter().zip(&mut files) {
        opened.write_path(name, content).with_context(|| {
            format!("cannot read the backup of {}; --at takes an earlier one", snapshot.at)
        })?;
    }
    if mode == RestoreMode::LostCluster {
        let [state, _] = &files;
        check_machines_are_gone(&BackupReader::open(state.as_slice())?.into_state()?)?;
    }
    let (backup, keys) = restored_cluster(&snapshot, files, target, &password, at.is_some(), mode)?;
    let epoch_min = epoch_min.max(recovery::epoch_at(system::clock::now()));
    Ok(recovery::restore(backup.as_slice(), dir, name, epoch_min, RestoredKeys::Known(keys))?)
}

/// Refuses to put backups in the place of volumes whose machines still run, since those have newer data.
fn check_machines_are_gone(state: &State) -> anyhow::Result<()> {
    let holders = state.volumes.values().filter_map(|claim| state.agents.get(&claim.agent));
    let mut machines: BTreeMap<_, _> = holders.map(|agent| (agent.info.ip, &agent.info.hostname)).collect();
    // Such an address was that of the old machine only there.
    machines.retain(|ip, _| !ip.is_loopback());
    let survivors = std::thread::scope(|scope| {
        let probes = Vec::from_iter(machines.into_iter().map(|(ip, name)| {
            let agent = SocketAddr::new(ip, agent::options::TRANSFER_PORT);
            scope.spawn(move || TcpStream::connect_timeout(&agent, SURVIVOR_PATIENCE).map(|_| name.as_str()))
        }));
        Vec::from_iter(probes.into_iter().filter_map(|probe| probe.join().ok()?.ok()))
    });
    ensure!(
        survivors.is_empty(),
        "an agent still runs on {}, whose volumes are newer than their backups. To go on with those volumes, add --state-only. \
         To replace them with the backups, turn those machines off first",
        survivors.join(", ")
    );
    Ok(())
}

fn choose(mut snapshots: Vec<BackupSnapshot>, at: Option<Timestamp>) -> anyhow::Result<BackupSnapshot> {
    snapshots.retain(|snapshot| {
        snapshot.subject == BackupSubject::Cluster && at.is_none_or(|at| snapshot.at <= at)
    });
    // The latest may be that of an empty cluster, which somebody has pointed at the target after the loss.
    let clusters: BTreeMap<_, _> =
        snapshots.iter().map(|snapshot| (snapshot.origin.split('.').next(), snapshot.at)).collect();
    let choices: String = clusters
        .iter()
        .map(|(id, at)| format!("\n  --at {at} for the cluster {}", id.unwrap_or_default()))
        .collect();
    ensure!(
        at.is_some() || clusters.len() < 2,
        "the repository has backups of several clusters. Choose one:{choices}"
    );
    snapshots.pop().context("the repository has no backup of a cluster, or none from that time")
}
