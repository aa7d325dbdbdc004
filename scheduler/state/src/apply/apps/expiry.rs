//! Sets the lifetimes of groups, and removes those whose time is over.

use base::ids::{DeploymentId, GroupId, JobId};
use mutants::Mutant;

use super::deploy::PreparedDeploy;
use super::deploy_plan::prepare_deploy;
use super::groups::ResolvedDeploy;
use crate::apply::ApplyContext;
use crate::apply::volumes::Disposal;
use crate::limits::EXPIRING_GROUPS_MAX;
use crate::model::{
    AuditEntry, Deploy, GroupExpiry, GroupRefusal, JobCommand, Lifetime, Outcome, RefusalReason, Requester,
    State, VolumeClaim, groups_around, secret_group,
};

/// Secrets are stored before the first deployment. One that is older by more than this is left from an earlier project.
const PREPARATION_SECONDS: u64 = 3600;

impl State {
    /// Returns the expiry that a group gets with this lifetime.
    pub(in crate::apply) fn expiry_after(
        &self,
        group: &GroupId,
        lifetime: Lifetime,
        renewal: DeploymentId,
    ) -> Result<Option<GroupExpiry>, GroupRefusal> {
        if !group.is_top_level() {
            return Err(GroupRefusal::NotTopLevel(group.clone()));
        }
        let Lifetime::Seconds(seconds) = lifetime else { return Ok(None) };
        if self
            .access
            .protected
            .iter()
            .any(|other| other.contains(group.as_str()) || group.contains(other.as_str()))
        {
            return Err(GroupRefusal::ProtectedExpiry(group.clone()));
        }
        let is_used = || {
            self.has_apps(group.as_str())
                || self.app_by_path(group.as_str()).is_some()
                || !self.jobs_within(group).is_empty()
                || !self.claims_within(group).is_empty()
        };
        let since = match self.expiries.get(group) {
            Some(expiry) => expiry.since,
            None if is_used() && !mutants::is_enabled(Mutant::ExpireExisting) => {
                return Err(GroupRefusal::Permanent(group.clone()));
            }
            None if self.expiries.len() >= EXPIRING_GROUPS_MAX => {
                return Err(GroupRefusal::TooManyExpiries(EXPIRING_GROUPS_MAX));
            }
            None => self.now,
        };
        Ok(Some(GroupExpiry { since, renewal, seconds, counted_at: self.now, is_paused: false }))
    }

    pub(in crate::apply) fn set_expiry(&mut self, group: GroupId, expiry: Option<GroupExpiry>) {
        match expiry {
            Some(expiry) => self.expiries.insert(group, expiry),
            None => self.expiries.remove(&group),
        };
    }

    /// An expiry outlasts the apps of its group, to delete their data. Whoever uses the name next must not inherit it.
    pub(in crate::apply) fn lift_abandoned_expiries(&mut self, prepared: &PreparedDeploy) {
        for app in prepared.changed.iter().map(|changed| changed.app.id.as_str()) {
            let group = groups_around(app).next().unwrap_or(app);
            if self.expiries.contains_key(group) && (group == app || !self.has_apps(group)) {
                self.expiries.remove(group);
            }
        }
    }

    fn has_apps(&self, group: &str) -> bool {
        self.apps_below(group).next().is_some()
    }

    fn jobs_within(&self, group: &GroupId) -> Vec<JobId> {
        self.jobs.keys().filter(|job| group.contains(&job.path())).cloned().collect()
    }

    fn claims_within(&self, group: &GroupId) -> Vec<VolumeClaim> {
        let claims = self
            .volumes
            .values()
            .filter(|claim| !claim.is_released && group.contains(&claim.task.instance.owner.path()));
        claims.map(|claim| VolumeClaim::clone(claim)).collect()
    }
}

impl ApplyContext<'_> {
    pub(in crate::apply) fn count_down(
        &mut self,
        group: GroupId,
        seen: GroupExpiry,
        seconds: u32,
        removal: DeploymentId,
    ) -> Result<Outcome, RefusalReason> {
        let is_unchanged =
            |expiry: &GroupExpiry| *expiry == seen || mutants::is_enabled(Mutant::IgnoreRenewal);
        if !self.state.expiries.get(&group).is_some_and(is_unchanged) {
            return Ok(Outcome::Done);
        }
        let claims = self.state.claims_within(&group);
        // A backup that is in progress may be the last chance for the data.
        if seconds < seen.seconds || claims.iter().any(|claim| claim.copies.transfer.is_some()) {
            let seconds = seen.seconds.saturating_sub(seconds).max(1);
            self.state.expiries.insert(group, GroupExpiry { seconds, counted_at: self.state.now, ..seen });
            return Ok(Outcome::Done);
        }
        let mut change = ResolvedDeploy::from(Deploy { force: true, ..Deploy::new(removal) });
        change.remove(self.state, &group);
        let prepared = prepare_deploy(self.state, change, &GroupId::root())?;
        self.state.expiries.remove(&group);
        // Jobs in a group without apps may be those of the next user of its name.
        if prepared.removed.is_empty() && !self.state.jobs_within(&group).is_empty() {
            return Ok(Outcome::Done);
        }
        self.wipe_unshared(&group, claims);
        let outcome = self.accept(prepared);
        self.remove_belongings(&group, &seen);
        let request = format!("DELETE /v2/groups{group}");
        let by = Requester {
            name: "its expiry".into(),
            group,
            address: None,
            request,
            wipes: true,
            overrides_protection: false,
            codes_refusal: false,
        };
        self.state.access.audit.push_change(AuditEntry { at: self.state.now, ..AuditEntry::new(by, None) });
        Ok(outcome)
    }

    /// Deletes the volumes that no app outside of the group mounts.
    fn wipe_unshared(&mut self, group: &GroupId, mut claims: Vec<VolumeClaim>) {
        let others = self.state.apps.values().filter(|entry| !group.contains(entry.app.id.as_str()));
        for id in others.flat_map(|entry| entry.app.shared_volume_ids()) {
            claims.retain(|claim| claim.shared_id() != Some(&id));
        }
        claims.iter().for_each(|claim| self.release_volumes(&claim.key(), Disposal::Wipe));
    }

    /// Removes the jobs, secrets, images and files of a group.
    fn remove_belongings(&mut self, group: &GroupId, expiry: &GroupExpiry) {
        // A job can go only after those that depend on it.
        while self
            .state
            .jobs_within(group)
            .into_iter()
            .any(|job| self.apply_job_command(JobCommand::Remove { job, stops_runs: true }).is_ok())
        {}
        let _never_refused = self.set_default_mirror(group.as_str(), None);
        let is_own = |owner: &GroupId| group.contains(owner.as_str());
        for (name, secret) in self.state.access.secrets.clone() {
            let is_recent = secret.changed_at.plus_seconds(PREPARATION_SECONDS) >= expiry.since;
            if is_recent && secret_group(&name).as_ref().is_some_and(is_own) {
                self.state.access.secrets.remove(&name);
            }
        }
        let store = &mut self.state.store;
        for tag in store.images.clone().keys().filter(|tag| is_own(&tag.group)) {
            store.images.remove(tag);
        }
        if self.state.jobs_within(group).is_empty() {
            for key in self.state.store.trees.clone().keys().filter(|key| is_own(&key.group)) {
                self.state.store.trees.remove(key);
            }
        }
    }
}
