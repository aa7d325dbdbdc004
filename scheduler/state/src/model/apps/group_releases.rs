//! The releases of groups: who deployed what, with all definitions of that moment, so that a whole group can go back.
//!
//! A change becomes a release if its client asks for that, or if it changes a Compose project. Every group around its apps records it, under a number of its own. The
//! releases of the root are only about the apps that are in no other group.

#![allow(missing_docs, reason = "the fields of records say what they are")]

use std::collections::BTreeMap;
use std::sync::Arc;

use base::ids::{AppId, DeploymentId, GroupId};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use spec::app::{App, StoredApp};
use spec::job::Job;
use spec::limits::RELEASE_TEXT_BYTES_MAX;

use super::definition_changes::{ChangeKind, compare};
use crate::model::{
    AppEntry, Deploy, GroupDeploy, GroupRequest, ImageTag, Lifetime, PushedImage, PutApp, ReleaseFailure,
    ReleaseParts, State,
};

/// For so long after an automatic rollback, somebody who asks for one probably means the release that it has taken back.
const AFTER_AUTO_REVERT_MILLIS: u64 = 3_600_000;

/// What a client says about a release. Unknown texts are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReleaseNote {
    /// The login name, since several people may share a token.
    pub user: String,
    pub commit: String,
    /// Whether the working tree differed from the commit.
    pub is_dirty: bool,
    pub message: String,
    /// Marks of the notes that the client had for its user, so that the next one can leave them out. Since level 19.
    pub notices: String,
    /// Of an automatic rollback: the app that is to blame, and why. Since level 19.
    pub failed_app: Option<AppId>,
    pub cause: String,
    /// Marks by which a client tells its Git repository from others. Since level 20.
    pub repository: String,
    /// Whether the client has not asked for a release, and so has sent no checkout. Since level 20.
    pub is_implicit: bool,
}

base::tagged_fields!(ReleaseNote {
    1 user = String::new();
    2 commit = String::new();
    3 is_dirty = false;
    4 message = String::new();
    5 notices = String::new();
    6 failed_app = None;
    7 cause = String::new();
    8 repository = String::new();
    9 is_implicit = false;
});

/// Makes a change a release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseRequest {
    pub note: ReleaseNote,
    /// The new lifetime of the top-level group of its apps.
    pub lifetime: Option<Lifetime>,
}

/// One release of a group.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupRelease {
    pub number: u64,
    /// The version of the change, and of the apps that it has changed.
    pub version: Timestamp,
    /// See [`Requester::name`](crate::model::Requester::name).
    pub by: Arc<str>,
    pub note: ReleaseNote,
    /// All apps of the group, ordered by id; `None` if they were too large.
    pub apps: Option<Vec<StoredApp>>,
    /// About its size in a snapshot.
    pub bytes: usize,
    /// The jobs that this release or an earlier one has saved, each after those that it depends on.
    pub jobs: Vec<Arc<Job>>,
    /// The group's tags that its apps and these jobs use.
    pub images: Vec<(ImageTag, PushedImage)>,
    /// The number of the release to which it has rolled back.
    pub returns_to: Option<u64>,
    /// Why it is bad, once the leader has recorded that. Since level 20.
    pub failure: Option<ReleaseFailure>,
}

base::tagged_fields!(GroupRelease {
    1 number;
    2 version;
    3 by;
    4 note;
    5 apps = None;
    6 bytes;
    7 jobs = Vec::new();
    8 images = Vec::new();
    9 returns_to = None;
    10 failure = None;
});
base::serde_as_tagged_fields!(ReleaseNote, GroupRelease);

// Lets `Arc` compare addresses first.
impl Eq for GroupRelease {}

impl GroupRelease {
    pub(crate) const AUTO_REVERT: &str = "auto-revert";

    /// Whether the masters have made it, to take back a bad one.
    pub fn is_automatic(&self) -> bool {
        *self.by == *Self::AUTO_REVERT
    }

    /// Returns its number, author and commit, as in "release 7 by ann from 9c4e70f272".
    pub fn title(&self) -> String {
        let mut text = format!("release {}", self.number);
        let author = if self.note.user.is_empty() { &*self.by } else { &self.note.user };
        if !["", "no token"].contains(&author) {
            text += &format!(" by {author}");
        }
        if !self.note.commit.is_empty() {
            text += &format!(" from {:.10}", self.note.commit);
        }
        text
    }

    /// Returns why the masters have made it. Those of 0.6 have only left a message.
    pub fn cause(&self) -> &str {
        if self.note.cause.is_empty() { &self.note.message } else { &self.note.cause }
    }

    /// Returns the cause, with its app unless it names that itself.
    pub fn explanation(&self) -> String {
        match &self.note.failed_app {
            Some(app) => explanation(app, self.cause()),
            None => self.cause().to_owned(),
        }
    }

    pub fn definitions(&self) -> impl Iterator<Item = &Arc<App>> {
        self.apps.iter().flatten().map(|app| &app.0)
    }

    pub fn has_app(&self, id: &AppId) -> bool {
        self.apps.as_ref().is_some_and(|apps| apps.binary_search_by(|app| app.0.id.cmp(id)).is_ok())
    }
}

fn explanation(app: &AppId, cause: &str) -> String {
    if cause.contains(app.as_str()) { cause.to_owned() } else { format!("{app} has failed: {cause}") }
}

pub(crate) fn one_line(text: &str) -> String {
    let line = text.replace(char::is_control, " ");
    line[..line.floor_char_boundary(RELEASE_TEXT_BYTES_MAX)].to_owned()
}

impl State {
    /// Returns the note of a rollback by the masters, to the release with this number if there is one.
    pub fn note_of_rollback(&self, to: Option<u64>, app: &AppId, cause: &str) -> ReleaseNote {
        let to = to.map(|number| format!(" to release {number}")).unwrap_or_default();
        let message = one_line(&format!("Roll back{to}: {}", explanation(app, cause)));
        let failed_app = Some(app.clone());
        ReleaseNote { message, failed_app, cause: one_line(cause), ..ReleaseNote::default() }
    }

    /// Returns the releases of a group, the oldest first.
    pub fn releases_of_group(&self, group: &GroupId) -> &[Arc<GroupRelease>] {
        self.group_releases.get(group).map_or(&[], |releases| releases)
    }

    /// Returns the marks of the repository from which a group was last deployed; empty if that is unknown.
    pub fn repository_of(&self, group: &GroupId) -> &str {
        let of_releases = self.releases_of_group(group).iter().rev().map(|release| &release.note.repository);
        let of_volumes = self.shared_claims_in(group.as_str()).map(|claim| &claim.copies.repository);
        of_releases.chain(of_volumes).find(|marks| !marks.is_empty()).map_or("", String::as_str)
    }

    /// Has the shared volumes of a group remember its repository, since they outlast its releases.
    pub(crate) fn leave_repository_with_volumes(&mut self, group: &GroupId) {
        let marks = self.repository_of(group).to_owned();
        if marks.is_empty() || mutants::is_enabled(mutants::Mutant::ForgetRepository) {
            return;
        }
        for mut claim in Vec::from_iter(self.shared_claims_in(group.as_str()).cloned()) {
            Arc::make_mut(&mut claim).copies.repository.clone_from(&marks);
            self.volumes.insert(claim.key(), claim);
        }
    }

    /// Whether the masters have rolled a group back so lately that a person has to name the release to go back further.
    pub fn was_just_rolled_back(&self, group: &GroupId, now: Timestamp) -> bool {
        let last = self.releases_of_group(group).last();
        last.is_some_and(|last| {
            last.is_automatic() && now.millis_since(last.version) < AFTER_AUTO_REVERT_MILLIS
        })
    }

    /// Returns the automatic rollbacks that no release and no other change has followed.
    pub fn standing_rollbacks(&self) -> Vec<(&GroupId, &GroupRelease)> {
        self.automatic_rollbacks(|group, release| {
            self.releases_of_group(group).last().is_some_and(|last| last.number == release.number)
                && self.released_apps(group).any(|entry| entry.app.version == release.version)
        })
    }

    /// Returns the `wanted` automatic rollbacks. Every group around the apps has recorded one, and each comes once, with the innermost
    /// group that has all of its apps.
    pub fn automatic_rollbacks(
        &self,
        wanted: impl Fn(&GroupId, &GroupRelease) -> bool,
    ) -> Vec<(&GroupId, &GroupRelease)> {
        let mut found = BTreeMap::<Timestamp, (usize, &GroupId, &GroupRelease)>::new();
        for (group, releases) in &self.group_releases {
            for release in releases.iter().filter(|release| release.is_automatic() && wanted(group, release))
            {
                let restored = release.definitions().filter(|app| app.version == release.version).count();
                // A group comes before those in it.
                if found.get(&release.version).is_none_or(|(most, ..)| restored >= *most) {
                    found.insert(release.version, (restored, group, release));
                }
            }
        }
        found.into_values().map(|(_, group, release)| (group, release)).collect()
    }

    /// Returns the apps that a release of this group would have now. One-off commands are part of none.
    pub(crate) fn released_apps<'s>(&'s self, group: &'s GroupId) -> impl Iterator<Item = &'s Arc<AppEntry>> {
        let apps: Box<dyn Iterator<Item = &Arc<AppEntry>>> = if group.is_root() {
            Box::new(self.apps_in("/"))
        } else {
            Box::new(self.apps_below(group.as_str()))
        };
        apps.filter(|entry| !entry.app.start_on_attach)
    }

    /// Returns the apps to put and to remove for a return to a release; `None` if it has no definitions.
    pub fn return_to(&self, group: &GroupId, release: &GroupRelease) -> Option<(Vec<PutApp>, Vec<AppId>)> {
        let put = release.apps.as_ref()?.iter().map(|app| PutApp::replacing_current(self, app.0.clone()));
        let added = self.released_apps(group).map(|entry| &entry.app.id).filter(|id| !release.has_app(id));
        Some((put.collect(), added.cloned().collect()))
    }

    /// Returns the change that rolls a group back to a release, and is one itself; `None` if it has no definitions. The `note` gets
    /// the commit of that release.
    pub fn rollback_to(
        &self,
        group: &GroupId,
        release: &GroupRelease,
        id: DeploymentId,
        note: ReleaseNote,
        keeps_passwords: bool,
    ) -> Option<GroupDeploy> {
        let (mut put, remove) = self.return_to(group, release)?;
        put.iter_mut().filter(|_| keeps_passwords).for_each(|put| self.keep_passwords(&mut put.app.0));
        let note =
            ReleaseNote { commit: release.note.commit.clone(), is_dirty: release.note.is_dirty, ..note };
        Some(GroupDeploy {
            deploy: Deploy { force: true, put, remove, ..Deploy::new(id) },
            request: GroupRequest::ReturnApps,
            address: GroupId::root(),
            if_match: None,
            release: Some(ReleaseRequest { note, lifetime: None }),
            parts: ReleaseParts {
                returns_to: Some((group.clone(), release.number)),
                takes_back: self.feature_level().reads_newest(),
                ..ReleaseParts::default()
            },
        })
    }

    /// Returns the jobs that a return to this release removes, each before those that it depends on.
    pub(crate) fn jobs_added_since(&self, group: &GroupId, release: &GroupRelease) -> Vec<Arc<Job>> {
        let latest = self.releases_of_group(group).last().into_iter().flat_map(|last| last.jobs.iter().rev());
        let is_added = |job: &&Arc<Job>| {
            self.jobs.contains_key(&job.id) && release.jobs.iter().all(|it| it.id != job.id)
        };
        latest.filter(is_added).cloned().collect()
    }

    /// Whether a return to this release would change nothing.
    pub fn is_current_release(&self, group: &GroupId, release: &GroupRelease) -> bool {
        let is_same = |app: &Arc<App>| {
            self.app(&app.id).is_some_and(|entry| {
                entry.app.version == app.version
                    || compare(&mut App::clone(app), &entry.app) == ChangeKind::Unchanged
                        && entry.keeps_image(app.config_version(), entry.app.config_version())
            })
        };
        self.released_apps(group).all(|entry| release.has_app(&entry.app.id))
            && release.definitions().all(is_same)
            && self.has_jobs_and_images(&release.jobs, &release.images)
            && self.jobs_added_since(group, release).is_empty()
    }
}
