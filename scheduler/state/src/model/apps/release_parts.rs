//! What a release has besides its apps: the values of secrets, the tags of images, and jobs.

#![allow(missing_docs, reason = "the fields of records say what they are")]

use std::sync::Arc;

use base::ids::{AppId, GroupId};
use base::time::Timestamp;
use mutants::Mutant;
use serde::{Deserialize, Serialize};
use spec::app::App;
use spec::job::Job;

use crate::limits::RELEASES_MAX;
use crate::model::{ImageTag, PushedImage, SecretRecord, State};

/// When the secrets of an app last changed, so that a new value replaces its tasks. A hash would let all who see the app guess the
/// value. Tasks of an app with this label get the values that their configuration was released with.
pub const SECRETS_LABEL: &str = "gantry.secrets.changedAt";

/// What changes in the same step as the apps, or not at all.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ReleaseParts {
    /// The secrets that get another value.
    pub secrets: Vec<(Arc<str>, SecretRecord)>,
    pub images: Vec<(ImageTag, PushedImage)>,
    /// Each comes after those that it depends on. Later releases and rollbacks of their groups include them.
    pub jobs: Vec<Arc<Job>>,
    /// The release whose secrets, images and jobs come back.
    pub returns_to: Option<(GroupId, u64)>,
    /// The completed apps among its definitions that run again although they are unchanged. Since level 20.
    pub repeats: Vec<AppId>,
    /// Whether the apps record the configurations that they leave as rolled back. Since level 20.
    pub takes_back: bool,
}

base::tagged_fields!(ReleaseParts {
    1 secrets = Vec::new();
    2 images = Vec::new();
    3 jobs = Vec::new();
    4 returns_to = None;
    5 repeats = Vec::new();
    6 takes_back = false;
});
base::serde_as_tagged_fields!(ReleaseParts);

/// A value that a release has replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerSecret {
    pub sealed: Vec<u8>,
    pub changed_at: Timestamp,
    /// The version of that release.
    pub until: Timestamp,
}

impl SecretRecord {
    /// Returns the value of this time, if a release has replaced it since.
    pub(crate) fn former_at(&self, at: Timestamp) -> Option<&FormerSecret> {
        self.former.iter().find(|former| at < former.until)
    }

    /// Gives the secret another value from this version on.
    pub(crate) fn replace(&mut self, sealed: Vec<u8>, changed_at: Timestamp, version: Timestamp) {
        let sealed = std::mem::replace(&mut self.sealed, sealed);
        let changed_at = std::mem::replace(&mut self.changed_at, changed_at);
        self.former.push(FormerSecret { sealed, changed_at, until: version });
        self.former.drain(..self.former.len().saturating_sub(RELEASES_MAX));
    }

    /// Returns the encrypted value for a task of this definition, and when that was stored.
    pub fn value_for(&self, app: &App) -> (&[u8], Timestamp) {
        let is_released = app.labels.contains_key(SECRETS_LABEL) && !mutants::is_enabled(Mutant::LeakSecret);
        match self.former_at(app.config_version()).filter(|_| is_released) {
            Some(former) => (&former.sealed, former.changed_at),
            None => (&self.sealed, self.changed_at),
        }
    }
}

impl State {
    /// Returns the value of a secret that an app goes on with, because the release of the present value has not got through.
    pub fn unreplaced_secret(&self, group: &GroupId, name: &str) -> Option<&FormerSecret> {
        let secret = self.access.secrets.get(name)?;
        let unfinished = self.apps_below(group.as_str()).filter(|entry| !entry.has_stable_config());
        let stable = unfinished.filter_map(|entry| entry.stable_definition());
        let mut users = stable.filter(|app| secret_names(app).any(|used| used == name));
        users.find_map(|app| secret.former_at(app.config_version()))
    }

    /// Whether these parts would change nothing.
    pub(crate) fn has_parts(&self, parts: &ReleaseParts) -> bool {
        parts.secrets.is_empty() && self.has_jobs_and_images(&parts.jobs, &parts.images)
    }

    pub(in crate::model) fn has_jobs_and_images(
        &self,
        jobs: &[Arc<Job>],
        images: &[(ImageTag, PushedImage)],
    ) -> bool {
        jobs.iter().all(|job| self.job(&job.id).is_some_and(|entry| entry.job == *job))
            && images
                .iter()
                .all(|(tag, it)| self.store.images.get(tag).is_some_and(|now| now.tree == it.tree))
    }
}

/// Returns the names of the secrets that the tasks of a definition get.
pub(crate) fn secret_names(app: &App) -> impl Iterator<Item = &str> {
    app.secrets.values().map(|secret| secret.source.trim_start_matches('/'))
}
