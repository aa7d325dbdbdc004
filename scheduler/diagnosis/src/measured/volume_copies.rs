//! Compares the copies of volumes that agents have with those that the state names. The others are set aside.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::{AgentId, GroupId};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use spec::limits::VOLUME_COPIES_LISTED_MAX;
use spec::task::volumes::VolumeKey;
use spec::wire::volume_copies::{SnapshotStrain, StoredCopy, VolumeInventory};
use state::{Presence, Replica, ReplicaRole, State, VolumeClaim, VolumeCopy};

/// The last inventory of each agent that has sent one.
pub type Inventories = BTreeMap<AgentId, Arc<VolumeInventory>>;

/// A copy that no task is to use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetAsideCopy {
    /// The agent that has it.
    pub agent: AgentId,
    /// What that agent says.
    pub stored: StoredCopy,
    /// The key of the claim whose data it has or had, if that claim exists.
    pub volume: Option<VolumeKey>,
    /// When tasks have left it, if the state knows that.
    pub left_at: Option<Timestamp>,
    /// From when it may be deleted, if the copy in use has all of its writes. Otherwise it waits for a person.
    pub expires_at: Option<Timestamp>,
    /// Whether the volume has no usable copy, and this one was the last in use.
    pub is_offered: bool,
}

impl SetAsideCopy {
    /// Returns its id for people, which changes only when the copy is used again.
    pub fn id(&self) -> String {
        // A disk may have been cloned, so the agent is a part of it.
        let name = VolumeKey { owner: self.agent.to_string(), member: self.stored.directory.clone() }
            .directory_name();
        format!("copy-{}", &name[name.len() - 10..])
    }

    /// Returns a key with its owner; `None` for a directory of a release before 0.5 whose volume the state does not know.
    pub fn owner(&self) -> Option<&VolumeKey> {
        self.volume.as_ref().or(self.stored.label.key.as_ref())
    }

    /// Returns the id of the app, the job or the shared volume, or else the name of the directory.
    pub fn owner_name(&self) -> &str {
        self.owner().map_or(&self.stored.directory, VolumeKey::owner_id)
    }

    /// Whether tasks have gone on with another copy.
    pub fn is_former(&self) -> bool {
        self.left_at.is_some() || self.stored.label.is_superseded
    }

    /// Orders copies by when they were in use. File times are the last resort, since a restore brings old ones back. A superseded
    /// copy that the state does not know is from before the cluster was restored, and its successor is newer.
    fn recency(&self) -> (bool, Option<Timestamp>) {
        let written_at = self.stored.content.map(|content| content.written_at);
        (self.left_at.is_some() || !self.stored.label.is_superseded, self.left_at.or(written_at))
    }

    /// Whether `other` is the copy of a connected volume that tasks have used, or would have used, together with this one.
    pub fn belongs_with(&self, state: &State, other: &Self) -> bool {
        // What follows the id of a shared volume in the key of a copy is the number of the transfer that has written it.
        fn number(copy: &SetAsideCopy) -> Option<&str> {
            Some(copy.stored.label.key.as_ref()?.member.split_once('.').map_or("", |(_, number)| number))
        }
        let is_same_instant = self.left_at == other.left_at
            && (self.left_at.is_some() || number(self).is_some() && number(self) == number(other));
        let is_connected = |claim: &Arc<VolumeClaim>| {
            state.connected_volumes(claim)[1..].iter().any(|theirs| other.volume == Some(theirs.key()))
        };
        self.agent == other.agent
            && is_same_instant
            && !other.stored.label.is_incomplete
            && self.volume.as_ref().and_then(|key| state.volumes.get(key)).is_some_and(is_connected)
    }

    /// Whether a client with a token for this group sees it.
    pub fn is_visible_in(&self, group: &GroupId) -> bool {
        group.is_root() || self.owner().is_some_and(|key| key.is_in(group))
    }
}

/// What is known of the copy that the tasks of a claim use.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CurrentCopy {
    /// Its agent has listed it.
    Present,
    /// Its agent has not told this leader.
    Unknown,
    /// It is missing, superseded, or on a lost agent.
    Unusable,
}

impl CurrentCopy {
    /// Looks up the copy of a claim.
    pub fn of(state: &State, inventories: &Inventories, claim: &VolumeClaim) -> Self {
        if state.agents.get(&claim.agent).is_none_or(|agent| agent.presence == Presence::Lost) {
            return Self::Unusable;
        }
        let Some(inventory) = inventories.get(&claim.agent) else { return Self::Unknown };
        let name = claim.directory(claim.copies.number).directory_name();
        match inventory.copies.iter().find(|copy| copy.directory == name) {
            Some(copy) if !copy.label.is_superseded && !copy.label.is_incomplete && !copy.lacks_volumes => {
                Self::Present
            }
            _ => Self::Unusable,
        }
    }
}

/// What the leader knows about the protection of a volume, beyond the state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeFinding {
    /// It has a mirror, and its agent lacks the copy in use.
    Missing,
    /// Its snapshots are close to a limit.
    Strained(SnapshotStrain),
    /// The agent of its mirror cannot pull an image, for this reason.
    NoImage(String),
}

/// The findings, by the keys of their claims.
pub type VolumeFindings = Vec<(VolumeKey, VolumeFinding)>;

/// Returns what the inventories say about the copies in use.
pub fn inventory_findings(state: &State, inventories: &Inventories) -> VolumeFindings {
    let mut findings = Vec::new();
    for (key, claim) in &state.volumes {
        let Some(listed) = inventories.get(&claim.agent) else { continue };
        let name = claim.directory(claim.copies.number).directory_name();
        let stored = listed.copies.iter().find(|copy| copy.directory == name);
        let has_mirror = claim.copies.mirror.latest.is_some();
        if has_mirror
            && listed.copies.len() < VOLUME_COPIES_LISTED_MAX
            && stored.is_none_or(|copy| copy.lacks_volumes)
        {
            findings.push((key.clone(), VolumeFinding::Missing));
        }
        let strains = stored.iter().flat_map(|copy| &copy.strains);
        let current = strains
            .filter(|strain| if strain.is_backup { state.active_backups().is_some() } else { has_mirror });
        findings.extend(current.map(|strain| (key.clone(), VolumeFinding::Strained(*strain))));
    }
    findings
}

/// Returns the copies that are set aside, also those that their agent has not measured yet.
pub fn set_aside_copies(state: &State, inventories: &Inventories) -> Vec<SetAsideCopy> {
    let mut current = BTreeSet::new();
    let mut named = BTreeSet::new();
    for claim in state.volumes.values() {
        current.insert((&claim.agent, claim.directory(claim.copies.number).directory_name()));
        named.extend(
            claim.other_copies().map(|copy| (&copy.agent, claim.directory(copy.number).directory_name())),
        );
    }
    for (agent, keys) in &state.released_volumes {
        named.extend(keys.iter().map(|key| (agent, key.directory_name())));
    }
    let mut copies = Vec::new();
    for (agent, inventory) in inventories.iter().filter(|(agent, _)| state.agents.contains_key(*agent)) {
        for stored in &inventory.copies {
            let place = (agent, stored.directory.clone());
            if !named.contains(&place) && (stored.label.is_superseded || !current.contains(&place)) {
                copies.push(classify(state, inventories, agent, stored));
            }
        }
    }
    copies
        .sort_by(|one, other| (one.owner_name(), other.recency()).cmp(&(other.owner_name(), one.recency())));
    let mut offered = BTreeSet::new();
    for copy in copies.iter_mut().filter(|copy| copy.is_offered) {
        copy.is_offered = offered.insert(copy.volume.clone());
    }
    copies
}

fn classify(state: &State, inventories: &Inventories, agent: &AgentId, stored: &StoredCopy) -> SetAsideCopy {
    let claim = claim_of(state, stored);
    let former = claim.and_then(|claim| {
        let is_it = |copy: &VolumeCopy| {
            copy.agent == *agent && claim.directory(copy.number).directory_name() == stored.directory
        };
        claim
            .replicas()
            .into_iter()
            .find(|replica| replica.role == ReplicaRole::Former && replica.copy.as_ref().is_some_and(is_it))
    });
    let stranded = claim.filter(|claim| CurrentCopy::of(state, inventories, claim) == CurrentCopy::Unusable);
    let has_primary =
        claim.is_some() && (stranded.is_none() || mutants::is_enabled(mutants::Mutant::ExpireLastCopy));
    let replica = former.clone().unwrap_or(Replica {
        role: ReplicaRole::Former,
        copy: None,
        at: None,
        is_covered: false,
    });
    let expires_at = match stored.label.is_incomplete {
        true => Replica { is_covered: true, ..replica.clone() }.may_go(has_primary).then_some(state.now),
        false => replica.expires_at(has_primary),
    };
    let is_best = |claim| {
        state.volume(claim).best_replica(Some(replica)).is_some_and(|best| best.role == ReplicaRole::Former)
    };
    SetAsideCopy {
        agent: agent.clone(),
        stored: stored.clone(),
        volume: claim.map(VolumeClaim::key),
        left_at: former.and_then(|former| former.at),
        expires_at,
        is_offered: !stored.label.is_incomplete
            && stored.label.emptied.is_none()
            && stranded.is_some_and(is_best),
    }
}

fn claim_of<'a>(state: &'a State, stored: &StoredCopy) -> Option<&'a VolumeClaim> {
    let claim = match &stored.label.key {
        // The key of a copy begins with that of its claim.
        Some(key) => state.volumes.get_prev(key).filter(|(volume, _)| stored.is_of(volume)),
        None => state.volumes.iter().find(|(volume, _)| stored.is_of(volume)),
    };
    claim.map(|(_, claim)| &**claim)
}
