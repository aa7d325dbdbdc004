//! Who has submitted a run, and as which Unix user its commands run.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{GroupId, JobId, Owner, RunId};
use spec::job::Job;

use crate::model::{JobEntry, Requester, State, Task};
use crate::past::OldRule;

/// The person or program behind a run. It is a copy, so a revoked token changes neither the history nor the user of a schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Submitter {
    /// The name of the access token. Empty for what was submitted before 0.5.
    pub name: Arc<str>,
    /// The Unix user that the token is bound to.
    pub unix_user: Option<Arc<str>>,
}

base::tagged_fields!(Submitter {
    1 name;
    2 unix_user = None;
});
base::serde_as_tagged_fields!(Submitter);

impl Submitter {
    /// Whether both are the same person: they have the same token, or tokens of the same Unix user.
    pub fn is(&self, other: &Self) -> bool {
        self.name == other.name || self.unix_user.is_some() && self.unix_user == other.unix_user
    }
}

impl Task {
    /// Returns the group that directly contains its app or job.
    pub(crate) fn group(&self) -> GroupId {
        let group = GroupId::of_app(&self.app.id);
        // The definition of a run has the id `/GROUP/JOB/RUN`.
        self.id.run().and_then(|_| group.parent()).unwrap_or(group)
    }
}

impl State {
    /// Returns what is recorded of a client.
    pub(crate) fn submitter_for(&self, requester: Option<&Requester>) -> Submitter {
        let Some(by) = requester.filter(|_| !self.follows(OldRule::AnonymousRuns)) else {
            return Submitter::default();
        };
        let unix_user = self.access.tokens.get(&by.name).and_then(|token| token.unix_user.clone());
        Submitter { name: by.name.clone(), unix_user }
    }

    /// Whether a run that `owner` has submitted is somebody else's for `client`. It is nobody's once its token is gone, so that a
    /// new token can go on with it.
    pub fn is_colleagues(&self, owner: &Submitter, client: &Submitter) -> bool {
        !self.follows(OldRule::RunsBelongToAll)
            && !owner.is(client)
            && self.access.tokens.contains_key(&owner.name)
    }

    /// Whether `client` may stop a run of `owner`, take over its checkpoint or delete that. Operators may, and so may whoever needs
    /// no token.
    pub fn may_change_run(&self, owner: &Submitter, client: &Submitter) -> bool {
        let token = self.access.tokens.get(&client.name);
        !self.is_colleagues(owner, client)
            || token.is_none_or(|token| token.role >= crate::AccessRole::Operate)
    }

    /// Returns the colleague who has changed a job since the latest run of it that `client` has started. Two people who use one name
    /// replace each other's job, and the saved one is then not what `client` expects.
    pub fn job_replaced_by(&self, job: &JobId, client: &Submitter) -> Option<&Submitter> {
        let saved_by = self.job_changed_by(job, client)?;
        self.is_colleagues(saved_by, client).then_some(saved_by)
    }

    /// Returns somebody else who has changed a job since the latest run of `client`, and has run it. They use the name for work of
    /// their own, unlike one who maintains the job for others. Their token may be gone.
    pub fn job_taken_over_by(&self, job: &JobId, client: &Submitter) -> Option<&Submitter> {
        let saved_by = self.job_changed_by(job, client)?;
        self.is_run_by_its_author(self.job(job)?).then_some(saved_by)
    }

    /// Whether the person who has saved a job has also started it since.
    pub fn is_run_by_its_author(&self, entry: &JobEntry) -> bool {
        let active = self.runs_of(&entry.job.id).map(|run| &run.info);
        let mut runs = active.chain(entry.ended_runs().into_iter().map(|run| &run.info));
        runs.any(|run| {
            let is_requested = run.planned_for.is_none() && run.triggered_by.is_none();
            is_requested && run.submitter.is(&entry.saved_by) && run.created_at >= entry.changed_at
        })
    }

    /// Whether a new run with roles need not wait for a colleague's run of its job. It then does without the DNS names and the
    /// volumes of the job's instances, so its definition must use neither.
    pub(crate) fn may_run_beside(&self, job: &Job, client: &Submitter) -> bool {
        let mut others = self.runs_of(&job.id).filter(|run| run.gang.is_some());
        !job.roles.is_empty()
            && others.any(|run| !run.info.submitter.is(client))
            && !job.has_persistent_volumes()
            && !serde_json::json!(job).to_string().contains(".metronome")
    }

    fn job_changed_by(&self, job: &JobId, client: &Submitter) -> Option<&Submitter> {
        let entry = self.job(job)?;
        if entry.saved_by.is(client) || entry.saved_by.name.is_empty() {
            return None;
        }

        let active = self.runs_of(job).map(|run| &run.info);
        let ended = entry.ended_runs().into_iter().map(|run| &run.info);
        let own = active.chain(ended).filter(|run| run.submitter.is(client));
        let last_start = own.map(|run| run.created_at).max()?;
        (entry.changed_at > last_start).then_some(&entry.saved_by)
    }

    /// Returns the last ended run of each submitter of a job who still has a token. The job keeps these however often colleagues use
    /// its name, because `--failed` and [`Self::job_replaced_by`] go by them.
    pub(crate) fn last_run_of_each_person(&self, job: &JobId) -> Vec<RunId> {
        let Some(entry) = self.job(job) else { return Vec::new() };

        let mut seen = BTreeSet::new();
        let mut last_runs = Vec::new();
        for run in entry.ended_runs() {
            let name = &run.info.submitter.name;
            if self.access.tokens.contains_key(name) && seen.insert(name) {
                last_runs.push(run.info.id.clone());
            }
        }
        last_runs
    }

    /// Returns who has submitted an active run; `None` for an app, or if nobody is recorded.
    pub fn submitter_of(&self, owner: &Owner) -> Option<&Arc<str>> {
        let Owner::Run(run) = owner else { return None };
        Some(&self.runs.get(&**run)?.info.submitter.name).filter(|name| !name.is_empty())
    }

    /// Returns the group whose jobs share a user id with the task of a run. A token for `/lab` may also create the job `lab`, which
    /// must not get the user of the jobs beside it.
    pub fn user_group_of(&self, task: &Task) -> GroupId {
        let own = GroupId::of_app(&task.app.id);
        let around = task.group();
        let mut groups = self.access.tokens.values().map(|token| &token.group);
        if groups.any(|group| group.contains(own.as_str()) && !group.contains(around.as_str())) {
            own
        } else {
            around
        }
    }

    /// Returns the bound users that a task may not name. An app has no submitter, so it may name those of its own group's tokens.
    pub fn users_reserved_from(&self, task: &Task) -> Vec<String> {
        if task.app.template().containers().all(|container| container.definition().user.is_none()) {
            return Vec::new();
        }
        let (mut own, mut all) = (BTreeSet::new(), BTreeSet::new());
        for token in self.access.tokens.values() {
            all.extend(token.unix_user.as_deref());
            if task.id.run().is_none() && !token.group.is_root() && token.group.contains(task.app.id.as_str())
            {
                own.extend(token.unix_user.as_deref());
            }
        }
        all.difference(&own).map(|user| (*user).to_owned()).collect()
    }
}
