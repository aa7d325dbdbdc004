//! The directories of machines that [anchors](spec::task::host_paths) stand for.
//!
//! The definitions of apps say which path an anchor has, but only its agent can say whether that can be copied. So the leader has
//! the agent *link* the two before anything reads the volume, and notes the result in the claim. From then on the anchor *carries*
//! the directory: its backups, mirrors and moves have that data. Until then, or if there is an obstacle, it is an empty volume, and
//! none of its copies counts.

use std::path::{Path, PathBuf};

use base::ids::GroupId;
use serde::{Deserialize, Serialize};
use spec::app::{App, Operator};
use spec::backups::BackupSubject;
use spec::task::host_paths::{
    ANCHOR_PREFIX, HostPathObstacle, HostPlace, MACHINES_LABEL, anchor_name, holds_no_data, is_of_system,
    overlap,
};

use super::VolumeClaim;
use crate::feasibility::{RequirementKind, Requirements};
use crate::model::State;

/// What was last found out about the directory of an anchor. It outlasts the apps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostPathNote {
    /// The absolute path.
    pub path: String,
    /// Why the anchor does not carry it.
    pub obstacle: Option<HostPathObstacle>,
}

impl VolumeClaim {
    /// Whether it is an anchor whose copies have the data of its directory.
    pub fn carries_host_path(&self) -> bool {
        self.copies.host_path.as_ref().is_some_and(|note| note.obstacle.is_none())
    }

    /// Returns why it is an anchor that cannot carry its directory.
    pub fn host_path_obstacle(&self) -> Option<HostPathObstacle> {
        self.copies.host_path.as_ref()?.obstacle
    }

    fn anchor_name(&self) -> Option<&str> {
        self.job_key.as_ref()?.shared_name().filter(|name| name.starts_with(ANCHOR_PREFIX))
    }
}

impl State {
    /// Whether a claim is that of an anchor. While no app mounts it, its name decides.
    pub fn is_anchor(&self, claim: &VolumeClaim) -> bool {
        let Some(name) = claim.anchor_name() else { return false };
        let apps = self.apps_sharing(claim);
        claim.copies.host_path.is_some()
            || apps.is_empty()
            || apps.iter().any(|entry| entry.app.anchors().any(|anchor| anchor == name))
    }

    /// Whether a claim is an anchor whose copies are empty, whatever its directory has.
    pub fn is_bare_anchor(&self, claim: &VolumeClaim) -> bool {
        self.is_anchor(claim) && !claim.carries_host_path()
    }

    /// Whether the last backup of a claim is that of a bare anchor, as all were before 0.8.
    pub fn has_only_empty_backup(&self, claim: &VolumeClaim) -> bool {
        let record = self.backups.as_ref().map(|backups| backups.record(&BackupSubject::Volume(claim.key())));
        // An ordinary volume that no app mounts may have the name of an anchor.
        let may_be_ordinary =
            || self.host_path_of(claim).is_none() && record.is_some_and(|record| record.bytes > 0);
        self.is_bare_anchor(claim) && !may_be_ordinary()
    }

    /// Returns the path that a claim stands for, if it is an anchor and that is known.
    pub fn host_path_of(&self, claim: &VolumeClaim) -> Option<String> {
        let name = claim.anchor_name()?;
        let declared = self.paths_written_with(claim).into_iter().find(|path| anchor_name(path) == name);
        let noted = claim.copies.host_path.as_ref().map(|note| note.path.clone());
        declared.map(|path| path.display().to_string()).or(noted)
    }

    /// Returns the host paths that the apps of an anchor write to.
    pub fn paths_written_with(&self, anchor: &VolumeClaim) -> Vec<PathBuf> {
        let mut apps = self.apps_sharing(anchor);
        apps.retain(|entry| entry.app.anchors().any(|name| Some(name) == anchor.anchor_name()));
        apps.iter().flat_map(|entry| entry.app.written_host_paths()).collect()
    }

    /// Returns how an agent is to find the `path` of an anchor, or the obstacle that needs no look at the machine.
    pub fn host_place(&self, anchor: &VolumeClaim, path: &str) -> Result<HostPlace, HostPathObstacle> {
        let directory = Path::new(path);
        if is_of_system(directory) {
            return Err(HostPathObstacle::System);
        }
        let repository = self.backups.as_ref().map(|backups| Path::new(&backups.settings.location));
        if repository.is_some_and(|repository| repository.is_absolute() && overlap(repository, directory)) {
            return Err(HostPathObstacle::Repository);
        }
        if self.is_superseded_anchor(anchor, directory) {
            return Err(HostPathObstacle::Superseded);
        }

        let group = anchor.task.app().map_or_else(GroupId::root, GroupId::of_app);
        let policy = self.access.policy_in(&group);
        policy.allowed_root_of(path).ok_or(HostPathObstacle::Forbidden)?;
        let trusted = policy.trusted_part_of(path).ok_or(HostPathObstacle::Forbidden)?;
        Ok(HostPlace { path: directory.to_owned(), trusted: trusted.to_owned() })
    }

    /// Whether the apps of an anchor have gone on with that of a directory above or below its own.
    fn is_superseded_anchor(&self, anchor: &VolumeClaim, directory: &Path) -> bool {
        let group = anchor.shared_id().and_then(|id| id.rsplit_once('/')).map_or("", |(group, _)| group);
        let has_directory = |other: &VolumeClaim| {
            let path = self.host_path_of(other);
            other.agent == anchor.agent
                && !self.apps_sharing(other).is_empty()
                && path.is_some_and(|path| overlap(Path::new(&path), directory))
        };
        self.apps_sharing(anchor).is_empty() && self.shared_claims_in(group).any(|other| has_directory(other))
    }

    /// Returns the anchor of an app that stands for a path, or for a directory above it.
    pub(crate) fn anchor_for(&self, app: &App, path: &Path) -> Option<&VolumeClaim> {
        let mut anchors = app.anchors().filter_map(|name| self.shared_claim(&app.shared_volume_id(name)));
        let found = anchors.find(|anchor| self.host_path_of(anchor).is_some_and(|own| path.starts_with(own)));
        found.map(|anchor| &**anchor)
    }

    /// Drops the constraint by which Compose has tied an app to the machine with its host paths, once anchors carry them all. The
    /// app then runs where those are, so it can be restored or moved to another machine.
    pub(crate) fn untie_from_machine(&self, app: &App, requirements: &mut Requirements) {
        let Some(machines) = app.labels.get(MACHINES_LABEL) else { return };
        let is_carried = |path: &Path| {
            holds_no_data(path) || self.anchor_for(app, path).is_some_and(VolumeClaim::carries_host_path)
        };
        let mut noted = self.shared_claims(app).filter(|claim| claim.copies.host_path.is_some());
        let Some(anchor) = noted.next() else { return };
        // An obstacle that appears later must not tie it to a machine that its data has left.
        let has_left = machines.split(',').all(|machine| machine != self.host_of(&anchor.agent));

        if has_left || app.outside_mounts().iter().filter_map(|mount| mount.host_path()).all(is_carried) {
            requirements.of_agent.retain(|required| match &required.kind {
                RequirementKind::Attribute(rule) => {
                    rule.field != "hostname" || rule.operator != Operator::Like
                }
                _ => true,
            });
        }
    }
}
