//! The replicas of a volume in one list, and the two rules about them: which may be deleted, and which is the best to go on with.

use base::time::Timestamp;
use mutants::Mutant;
use spec::backups::BackupSubject;

use crate::limits::REPLACED_COPY_SECONDS;
use crate::model::{Presence, State, Volume, VolumeClaim, VolumeCopy, VolumeTransferKind};

/// What a replica is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaRole {
    /// Tasks use it.
    Primary,
    /// A move or a restore writes it, or it waits for its first snapshot.
    Incoming,
    /// It has the last snapshot.
    Mirror,
    /// Tasks have left it, and `volumes revert` goes back to it.
    Previous,
    /// It has had another role, and its agent has set it aside. It may be gone.
    Former,
    /// It is the last one in the repository.
    Backup,
}

/// One copy of the data of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replica {
    /// What it is for.
    pub role: ReplicaRole,
    /// Where it is; `None` in the repository.
    pub copy: Option<VolumeCopy>,
    /// It has the writes until then. `None` for the primary, and for one that is not complete.
    pub at: Option<Timestamp>,
    /// Whether the primary descends from it or it from the primary, so that it has no write which the primary should lack.
    pub is_covered: bool,
}

impl Replica {
    /// Whether it may be deleted without a person naming it. `has_primary`: the primary is known to be there and intact.
    pub fn may_go(&self, has_primary: bool) -> bool {
        self.is_covered && has_primary
    }

    /// Returns from when a former replica is deleted, if it [may go](Self::may_go).
    pub fn expires_at(&self, has_primary: bool) -> Option<Timestamp> {
        self.at.filter(|_| self.may_go(has_primary)).map(|at| at.plus_seconds(REPLACED_COPY_SECONDS))
    }
}

impl VolumeClaim {
    /// Returns the replicas on agents, the primary first, and each copy once.
    pub fn replicas(&self) -> Vec<Replica> {
        let copies = &self.copies;
        let mut replicas = Vec::<Replica>::new();
        let mut add = |role, copy: &VolumeCopy, at, is_covered| {
            if replicas.iter().all(|known| known.copy.as_ref() != Some(copy)) {
                replicas.push(Replica { role, copy: Some(copy.clone()), at, is_covered });
            }
        };
        add(ReplicaRole::Primary, &self.current_copy(), None, false);
        for copy in &copies.previous {
            let left = copies.former.iter().find(|former| former.copy == *copy);
            add(
                ReplicaRole::Previous,
                copy,
                left.map(|left| left.left_at),
                left.is_some_and(|left| left.is_replaced),
            );
        }
        if let Some(latest) = &copies.mirror.latest {
            add(ReplicaRole::Mirror, &latest.copy, Some(latest.taken_at), !copies.mirror.is_doubted);
        }
        if let Some(target) = &copies.mirror.target {
            add(ReplicaRole::Incoming, target, None, true);
        }
        if let Some((transfer, target)) = copies.transfer.as_ref().zip(self.transfer_target()) {
            // The target of a restore may be a copy that was set aside, under a new name.
            add(ReplicaRole::Incoming, target, None, transfer.kind != VolumeTransferKind::Restore);
        }
        for former in &copies.former {
            add(ReplicaRole::Former, &former.copy, Some(former.left_at), former.is_replaced);
        }
        replicas
    }
}

impl State {
    /// Whether somebody has asked for a backup of the claim that is not made yet.
    pub fn is_backup_queued(&self, claim: &VolumeClaim) -> bool {
        let record =
            self.backups.as_ref().and_then(|all| all.records.get(&BackupSubject::Volume(claim.key())));
        record.is_some_and(|record| record.requests > 0)
    }
}

impl Volume<'_> {
    /// Returns the claims that have backups, or are to get them.
    pub fn backed_up(&self) -> impl Iterator<Item = &VolumeClaim> {
        self.claims.iter().filter(|claim| !self.state.is_excluded_from_backups(claim))
    }

    /// Returns the mirror, if all claims have one on the same agent. It is as old as the oldest.
    pub fn mirror(&self) -> Option<Replica> {
        let snapshot = self.snapshot().ok()?;
        Some(Replica {
            role: ReplicaRole::Mirror,
            copy: Some(snapshot.copy.clone()),
            at: Some(snapshot.taken_at),
            is_covered: true,
        })
    }

    /// Returns the backup, if each claim that is to have one has one. One that has shrunk after `intact_at` may be of the damage.
    fn backup(&self, intact_at: Option<Timestamp>) -> Option<Replica> {
        let saved_at = |claim: &VolumeClaim| {
            let record = self.state.backups.as_ref()?.records.get(&BackupSubject::Volume(claim.key()))?;
            if self.state.has_only_empty_backup(claim) {
                return None;
            }
            record
                .succeeded_at
                .filter(|_| record.shrunk.zip(intact_at).is_none_or(|((at, _), intact_at)| at < intact_at))
        };
        let at = self.backed_up().map(saved_at).min()??;
        Some(Replica { role: ReplicaRole::Backup, copy: None, at: Some(at), is_covered: false })
    }

    /// Returns the replica with which the least is lost if the primary is gone: the newest of the mirror, the backup, and a copy
    /// that an agent has `set_aside`. Those on lost agents don't count.
    pub fn best_replica(&self, set_aside: Option<Replica>) -> Option<Replica> {
        let is_reachable = |replica: &Replica| {
            let agent = replica.copy.as_ref().and_then(|copy| self.state.agents.get(&copy.agent));
            agent.is_some_and(|agent| agent.presence == Presence::NotLost)
        };
        let mirror = self.mirror().filter(is_reachable);
        let backup = self.backup(mirror.as_ref().and_then(|mirror| mirror.at));
        let backup = backup.filter(|_| mirror.is_none() || !mutants::is_enabled(Mutant::PreferMirror));
        // Nothing in this state is newer than a copy that it does not know, except a mirror that it has made since.
        let set_aside = set_aside.filter(|copy| copy.at.is_some() || mirror.is_none());
        let order = |replica: &Replica| (replica.at.is_none(), replica.at);
        [backup, set_aside, mirror].into_iter().flatten().max_by_key(order)
    }
}
