//! Applies a decision of the autoscaler: an ordinary deployment that scales the app. There may be hundreds a day, so they are kept
//! from pushing out the versions that people roll back to.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{AppId, DeploymentId};
use base::time::Timestamp;
use spec::app::{App, StoredApp};

use crate::apply::ApplyContext;
use crate::model::apps::definition_changes::{ChangeKind, compare};
use crate::model::{
    AppEntry, Deploy, Event, Expect, Outcome, PutApp, RefusalReason, SCALE_DECISIONS_KEPT, ScaleDecision,
    State, Versions,
};

impl ApplyContext<'_> {
    pub(in crate::apply) fn autoscale(
        &mut self,
        id: DeploymentId,
        app: &AppId,
        decision: ScaleDecision,
    ) -> Result<Outcome, RefusalReason> {
        let entry = self.state.app(app).ok_or_else(|| RefusalReason::NoApp(app.clone()))?;
        if entry.app.version != decision.replaces && !mutants::is_enabled(mutants::Mutant::StaleScaling) {
            return Err(RefusalReason::Changed(app.clone()));
        }
        let scaled = StoredApp(Arc::new(App { instances: decision.to, ..App::clone(&entry.app) }));
        let put = vec![PutApp { app: scaled, expect: Expect::Version(entry.app.version) }];
        // Decisions in a row are one version of the groups.
        let root_changes = follows_autoscaling(self.state)
            .then(|| (self.state.root_changes.clone(), self.state.root_changes_bytes));
        let outcome = self.deploy(id, |_| Ok(Deploy { put, ..Deploy::new(id) }.into()))?;
        if let Some(root_changes) = root_changes {
            (self.state.root_changes, self.state.root_changes_bytes) = root_changes;
        }
        let in_use: BTreeSet<Timestamp> = self.state.tasks_of(app).map(|task| task.app.version).collect();
        if let Some(entry) = self.entry_mut(app) {
            let decision = ScaleDecision { version: entry.app.version, ..decision };
            let forgotten = (entry.scale_decisions.len() + 1).saturating_sub(SCALE_DECISIONS_KEPT);
            entry.scale_decisions =
                entry.scale_decisions[forgotten..].iter().copied().chain([decision]).collect();
            drop_scaled_versions(entry, &in_use);
            self.emit(Event::Autoscaled { id: app.clone(), decision });
        }
        Ok(outcome)
    }
}

/// Whether the latest change that the groups have kept is one of the autoscaler.
fn follows_autoscaling(state: &State) -> bool {
    let Some([(app, Some(original))]) = state.root_changes.back().map(|change| &*change.apps) else {
        return false;
    };
    let decisions = state.app(app).map_or(&[][..], |entry| &entry.scale_decisions);
    decisions.iter().any(|decision| decision.replaces == original.version)
}

/// Drops the versions that differ from the one before only in their instances, unless something refers to them, or they are the
/// only proof that their definition has worked.
fn drop_scaled_versions(entry: &mut AppEntry, in_use: &BTreeSet<Timestamp>) {
    let is_needed = |version: Timestamp| {
        // The deployment that has just begun goes back to the version that it replaces, if it is reverted.
        entry.scale_decisions.last().is_some_and(|last| version >= last.replaces)
            || entry.stable_version == Some(version)
            || in_use.contains(&version)
            || entry.failures.iter().any(|failure| failure.version == version)
    };
    let repeats = |app: &App, before: &App| {
        app.config_version() == before.config_version()
            && (!entry.was_stable(app.version) || entry.was_stable(before.version) && before.instances > 0)
            && compare(&mut App { instances: before.instances, ..app.clone() }, before)
                == ChangeKind::Unchanged
    };
    let mut kept: Vec<Arc<App>> = Vec::new();
    for app in entry.versions.iter() {
        if is_needed(app.version) || !kept.last().is_some_and(|before| repeats(app, before)) {
            kept.push(app.clone());
        }
    }
    let is_kept = |version: &Timestamp| kept.iter().any(|app| app.version == *version);
    entry.earlier_stable.retain(is_kept);
    entry.recovered.retain(is_kept);
    if let Some(versions) = Versions::new(kept) {
        entry.versions = versions;
    }
}
