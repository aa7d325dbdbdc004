//! One history for apps and projects: which versions and releases have failed or were rolled back, and where a rollback leads.
//!
//! Two things are recorded, and stay:
//!
//! * The leader records a [`ReleaseFailure`] with the release, and with the app's configuration if that release has made it. So
//!   the verdict outlasts the failures of tasks, of which an app keeps only the latest.
//! * A rollback records the configurations that it leaves behind.
//!
//! The rest is derived. A release has failed if one of its versions has. A version that has worked by itself
//! ([`working_versions`](super::working_versions)) is only as good as the best release that has had it. Every rollback without a
//! named target goes to the latest state that has neither failed nor been rolled back.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::ids::{AppId, GroupId};
use base::time::Timestamp;
use mutants::Mutant;
use serde::{Deserialize, Serialize};
use spec::app::App;

use super::working_versions::WORKED_AFTER_MILLIS;
use crate::limits::VERSIONS_MAX;
use crate::model::{AppEntry, GroupRelease, State, VersionVerdict};

/// Why a change is bad.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseFailure {
    /// The version of the change.
    pub version: Timestamp,
    /// The app that shows the fault. The change may have left it as it was, and broken a service that it calls.
    pub app: AppId,
    /// How the fault shows.
    pub symptom: Symptom,
    /// The same in words, with the figures.
    pub cause: String,
    /// When it was found.
    pub at: Timestamp,
}

/// How a bad release shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Symptom {
    /// Tasks fail.
    Crashes,
    /// Visitors get errors.
    VisitorErrors,
}

/// A configuration of an app to which no rollback returns by default.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejectedConfig {
    /// The version of the configuration.
    pub config: Timestamp,
    /// `None` if it was only rolled back.
    pub failure: Option<ReleaseFailure>,
}

impl AppEntry {
    /// Returns the record of a configuration that has failed or was rolled back.
    pub fn rejection_of(&self, config: Timestamp) -> Option<&RejectedConfig> {
        self.rejected.iter().find(|rejected| rejected.config == config)
    }

    /// Whether tasks have failed, and no version has ever worked.
    pub fn has_only_failed(&self) -> bool {
        self.stable_version.is_none() && self.earlier_stable.is_empty() && self.has_failed()
    }

    /// Records that a configuration has failed or was rolled back. The first failure stays.
    pub(crate) fn reject(&mut self, config: Timestamp, failure: Option<ReleaseFailure>) {
        match self.rejected.iter_mut().find(|rejected| rejected.config == config) {
            Some(known) => known.failure = known.failure.take().or(failure),
            None => self.rejected.push(RejectedConfig { config, failure }),
        }
        self.rejected.drain(..self.rejected.len().saturating_sub(VERSIONS_MAX));
    }

    /// Records the configurations that lie between the target of a rollback and the one that it has just made.
    pub(crate) fn reject_after(&mut self, target: Timestamp) {
        let current = self.app.config_version();
        let configs = Vec::from_iter(self.versions.iter().map(|app| app.config_version()));
        for config in configs.into_iter().filter(|config| *config > target && *config != current) {
            self.reject(config, None);
        }
    }
}

impl GroupRelease {
    /// Returns the definitions that it has made.
    pub fn changed_definitions(&self) -> impl Iterator<Item = &Arc<App>> {
        self.definitions().filter(|app| app.version == self.version)
    }

    /// Whether it has given an app new tasks, unlike a scaling.
    pub fn replaces_tasks(&self) -> bool {
        self.definitions().any(|app| app.config_version() == self.version)
    }

    fn has_config_of(&self, app: &App) -> bool {
        self.definitions().any(|own| own.id == app.id && own.config_version() == app.config_version())
    }
}

impl State {
    /// Returns the releases that an app is a part of. Those of the root are of apps that have nothing to do with each other.
    pub fn releases_around(&self, app: &AppId) -> &[Arc<GroupRelease>] {
        let group = GroupId::of_app(app);
        if group.is_root() { &[] } else { self.releases_of_group(&group) }
    }

    /// Returns what the leader has recorded against the change with this version, for an app or for its group.
    pub fn recorded_failure<'s>(
        &'s self,
        entry: &'s AppEntry,
        version: Timestamp,
    ) -> Option<&'s ReleaseFailure> {
        let own = entry.rejection_of(version).and_then(|rejected| rejected.failure.as_ref());
        own.or_else(|| {
            let release = self.releases_around(&entry.app.id).iter().find(|it| it.version == version)?;
            release.failure.as_ref()
        })
    }

    /// Whether a release is known to have failed.
    pub fn is_failed_release(&self, release: &GroupRelease, now: Timestamp) -> bool {
        release.failure.is_some() || release.changed_definitions().any(|app| self.is_failed_version(app, now))
    }

    fn is_failed_version(&self, app: &App, now: Timestamp) -> bool {
        self.app(&app.id).is_some_and(|entry| {
            self.version_verdicts(entry, now).get(&app.version) == Some(&VersionVerdict::Failed)
        })
    }

    /// Whether a release, or one of the apps that it has changed, was rolled back, and nothing has returned to it since.
    pub fn is_rolled_back(&self, group: &GroupId, release: &GroupRelease) -> bool {
        let was_left = |app: &Arc<App>| {
            let rejected = self.app(&app.id).and_then(|entry| entry.rejection_of(app.config_version()));
            rejected.is_some_and(|rejected| rejected.failure.is_none())
        };
        let is_target = self.releases_of_group(group).iter().any(|it| it.returns_to == Some(release.number));

        self.lineage(group).all(|other| other.number != release.number)
            || !is_target && release.changed_definitions().any(was_left)
    }

    /// Returns the releases that have led to the present, the latest first. A rollback leads to its target.
    fn lineage(&self, group: &GroupId) -> impl Iterator<Item = &Arc<GroupRelease>> + use<'_> {
        let mut next = u64::MAX;
        self.releases_of_group(group).iter().rev().filter(move |release| {
            let is_next = release.number <= next;
            if is_next && let Some(target) = release.returns_to {
                next = target;
            }
            is_next
        })
    }

    /// Whether a release has a configuration that has failed or was rolled back. One that people have kept in use for a day after
    /// its failure doesn't count: it would rule out all releases since, and a return to these leaves it as it is.
    pub(crate) fn has_rejected_config(&self, release: &GroupRelease, now: Timestamp) -> bool {
        release.definitions().any(|app| {
            let Some(entry) = self.app(&app.id) else { return false };
            let Some(rejected) = entry.rejection_of(app.config_version()) else { return false };
            let is_old =
                rejected.failure.as_ref().is_some_and(|it| now.millis_since(it.at) >= WORKED_AFTER_MILLIS);
            !(is_old && rejected.config == entry.app.config_version())
        })
    }

    /// Returns the releases to which a group may go back, the latest first: those that differ from the present, and have neither
    /// failed nor been rolled back.
    pub fn rollback_releases(
        &self,
        group: &GroupId,
        now: Timestamp,
    ) -> impl Iterator<Item = &Arc<GroupRelease>> + use<'_> {
        let group = group.clone();
        // A later release that leaves a failed app as it is has that fault too.
        let has_failed_app = move |release: &GroupRelease| {
            release.definitions().any(|app| {
                let is_recorded =
                    self.app(&app.id).is_some_and(|entry| entry.rejection_of(app.config_version()).is_some());
                !is_recorded && self.is_failed_version(app, now)
            })
        };
        let is_sound = move |release: &GroupRelease| {
            mutants::is_enabled(Mutant::ReturnToFailed)
                || release.failure.is_none()
                    && !self.has_rejected_config(release, now)
                    && !has_failed_app(release)
        };

        // A rollback may differ from its target, in the passwords that it has kept.
        let mut reached = None;
        self.lineage(&group).filter(move |release| {
            let is_current = reached == Some(release.number) || self.is_current_release(&group, release);
            reached = if is_current { release.returns_to } else { None };
            !is_current && is_sound(release)
        })
    }

    /// Returns the release to which a group goes back by default.
    pub fn previous_release(&self, group: &GroupId, now: Timestamp) -> Option<&Arc<GroupRelease>> {
        self.rollback_releases(group, now).next()
    }

    /// Returns the verdicts on the versions of an app that people see: their own, unless the release that has made one has failed
    /// (`is_failed`) or was rolled back, and so has every later release with it.
    pub fn version_states(
        &self,
        entry: &AppEntry,
        now: Timestamp,
        is_failed: impl Fn(&GroupRelease) -> bool,
    ) -> BTreeMap<Timestamp, VersionVerdict> {
        let mut verdicts = self.version_verdicts(entry, now);
        let (group, releases) = (GroupId::of_app(&entry.app.id), self.releases_around(&entry.app.id));
        let mut known = BTreeMap::new();
        let mut fate = |release: &GroupRelease| {
            *known.entry(release.number).or_insert_with(|| match is_failed(release) {
                true => VersionVerdict::Failed,
                false if self.is_rolled_back(&group, release) => VersionVerdict::RolledBack,
                false => VersionVerdict::Working,
            })
        };

        for (version, verdict) in verdicts.iter_mut().filter(|(_, it)| **it == VersionVerdict::Working) {
            let Some(app) = entry.definition_at(*version) else { continue };
            let Some(made) = releases.iter().position(|it| it.version == app.config_version()) else {
                continue;
            };
            let mut with_it = releases[made..].iter().filter(|release| release.has_config_of(app));
            if with_it.all(|release| fate(release) != VersionVerdict::Working) {
                *verdict = fate(&releases[made]);
            }
        }
        verdicts
    }

    /// Returns the version to which an app goes back by default: the last one that has worked, and whose tasks differ from those
    /// of the current definition.
    pub fn rollback_target(&self, entry: &AppEntry, now: Timestamp) -> Option<Timestamp> {
        let states = self.version_states(entry, now, |release| self.is_failed_release(release, now));
        let mut newest_first = entry.versions.iter().rev().filter(|app| {
            // A run may fail for reasons of its own, so the versions of an app with a schedule have no verdict.
            match entry.app.schedule {
                Some(_) => self.working_definitions(entry, now).any(|it| it.version == app.version),
                None => states.get(&app.version) == Some(&VersionVerdict::Working),
            }
        });
        newest_first.find(|app| self.definition_to_restore(entry, app).is_some()).map(|app| app.version)
    }
}
