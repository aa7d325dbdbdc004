//! What is not well with the mirror of a volume.

use base::time::Timestamp;
use spec::backups::BackupSubject;
use state::{MirrorSet, Presence, State, VolumeClaim, VolumeRefusal, short_task};

use super::after;

/// The reason of a mirror's problem. `failure` is in the words of an agent.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum MirrorProblem {
    #[error("it has no mirror, which needs a second machine; both must run version 0.5 or later")]
    NoAgent,
    #[error("its mirror cannot be updated: {failure}{}", after(". The last snapshot is of ", .taken_at))]
    Failed { failure: String, taken_at: Option<Timestamp> },
    #[error("its mirror is behind: the last snapshot is of {0}")]
    Old(Timestamp),
    #[error("it would not fail over automatically. {0}")]
    NotAutomatic(VolumeRefusal),
    #[error("its machine is not responding. It fails over to {host} once the leases of its tasks are over")]
    AwaitsLease { host: String },
    #[error(
        "its machine is not responding. `clusterctl volumes failover {volume}` switches to the mirror on {host}, without the writes \
         since {taken_at}{}", after(". It does not fail over automatically: ", .obstacle)
    )]
    Offered { host: String, taken_at: Timestamp, volume: String, obstacle: Option<VolumeRefusal> },
    #[error("its machine is not responding. If it is gone, switch it off. Then {recovery}{}", after(". It does not fail over automatically: ", .obstacle))]
    Stranded { recovery: Recovery, obstacle: Option<VolumeRefusal> },
    #[error("its data is missing on its machine. If you cannot mount its disk again, {0}")]
    Missing(Recovery),
    #[error("it failed over at {at}. Writes between {from} and then may exist only on its former machine")]
    FailedOver { from: Timestamp, at: Timestamp },
}

/// The commands with which mirrored volumes go on without their data: from the mirror, or from backups if those are newer.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error(
    "`{}` {} on {host}, without the writes since {at}",
    .commands.join(" && "),
    if *.is_backup { "restores the last backup, which is newer than the mirror," } else { "switches to the mirror" }
)]
pub struct Recovery {
    commands: Vec<String>,
    host: String,
    at: Timestamp,
    pub(crate) is_backup: bool,
}

impl Recovery {
    /// Returns `None` without a complete mirror. `is_away`: the machine of the volumes does not respond, and a person switches it off.
    pub(crate) fn of(state: &State, set: &MirrorSet<'_>, is_away: bool) -> Option<Self> {
        let snapshot = set.snapshot().ok()?;
        let (source, host) = (state.agents.get(&set.first().agent)?, state.host_of(&snapshot.copy.agent));
        let flag = if is_away { "--machine-is-off" } else { "--force" };
        let failover = format!("clusterctl volumes failover {} {flag}", short_task(&set.first().task));
        let newer_backup = |claim: &&VolumeClaim| {
            let record = state.backups.as_ref()?.records.get(&BackupSubject::Volume(claim.key()))?;
            // One that has shrunk since may be of the damage.
            let is_intact = record.shrunk.is_none_or(|(at, _)| at < snapshot.taken_at);
            record.succeeded_at.filter(|at| is_intact && *at > snapshot.taken_at)
        };
        let saved = Vec::from_iter(set.claims.iter().filter(|claim| !state.is_excluded_from_backups(claim)));
        let Some(at) = saved.iter().map(newer_backup).min().flatten() else {
            return Some(Self { commands: vec![failover], host, at: snapshot.taken_at, is_backup: false });
        };
        // Only the mirror has the volumes without a backup.
        let needs_mirror = saved.len() < set.claims.len();
        let mut commands = Vec::from_iter(match needs_mirror {
            true => Some(failover),
            false => (is_away && source.presence != Presence::Lost)
                .then(|| format!("clusterctl agents off {}", source.id)),
        });
        // Tasks run after a failover. Between two restores they would see volumes of different times.
        let paused = || set.apps().filter(|app| needs_mirror && saved.len() > 1 && app.instances > 0);
        commands.extend(paused().map(|app| format!("clusterctl scale {} 0", app.id)));
        // The tasks start after the last restore, so none can wait for them.
        commands.extend(saved.iter().map(|claim| {
            let volume = short_task(&claim.task);
            format!("clusterctl backups restore {volume} --to {} --detach", snapshot.copy.agent)
        }));
        commands
            .extend(paused().map(|app| format!("clusterctl scale {} {} --detach", app.id, app.instances)));
        Some(Self { commands, host, at, is_backup: true })
    }
}
