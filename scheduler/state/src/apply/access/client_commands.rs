//! Applies changes that clients have asked for: each is recorded in the audit log, and refused if it concerns more than
//! the group that the client's token is for. Judges definitions by the policies of their groups.
//!
//! All of this happens when a change is applied, and not before, since only then is it known what it changes.

use base::ids::{AppId, DeploymentId, GroupId, TaskId};
use mutants::Mutant;
use spec::app::{App, Volume, message_without_values};
use spec::job::{Job, JobDependency};
use spec::policy::{GroupLimits, Policy};
use spec::task::volumes::resources_of_volumes;
use spec::{Resources, Violation, Violations};

use crate::apply::ApplyContext;
use crate::apply::apps::deploy::PreparedDeploy;
use crate::limits::TASK_SECRETS_MAX;
use crate::model::access::group_use::{Use, use_of_app, use_of_instances};
use crate::model::apps::definition_changes::ChangeKind;
use crate::model::apps::group::below;
use crate::model::{
    AccessCommand, AccessRefusal, AuditEntry, ClientCommand, Command, Deploy, Deployment, GroupCommand,
    JobCommand, Outcome, RefusalReason, Requester, RouteObstacle, Run, State, VolumeStep, definitions_of,
    secret_group,
};

impl ApplyContext<'_> {
    /// Applies a change that a client has asked for, and records it. A change that has to be computed again is not recorded,
    /// because the client has no answer yet.
    pub(in crate::apply) fn apply_client_command(&mut self, request: ClientCommand) -> Outcome {
        let ClientCommand { by, command } = request;
        let subjects = command.subjects();
        let outer = self.requester.replace(by);
        let outcome = match self.check_command(&command) {
            Ok(()) => self.apply_command(command),
            Err(refusal) => Outcome::Refused(refusal),
        };
        let by = std::mem::replace(&mut self.requester, outer);
        let refusal = match &outcome {
            Outcome::Refused(refusal) if refusal.needs_new_attempt() => return outcome,
            Outcome::Refused(refusal) => Some(message_without_values(&refusal.to_string())),
            _ => None,
        };
        if let Some(by) = by {
            let entry = AuditEntry { at: self.state.now, subjects, ..AuditEntry::new(by, refusal) };
            self.state.access.audit.push_change(entry);
        }
        outcome
    }

    /// Checks that a path is in the group that the client's token is for.
    pub(in crate::apply) fn check_path(&self, path: &str) -> Result<(), RefusalReason> {
        match &self.requester {
            Some(by) if !by.group.contains(path) && !mutants::is_enabled(Mutant::IgnoreTokens) => {
                let (name, group) = (by.name.clone(), by.group.clone());
                let subject = if path == "/" { "the whole cluster".to_owned() } else { path.to_owned() };
                Err(AccessRefusal::OtherGroup { name, group, subject }.into())
            }
            _ => Ok(()),
        }
    }

    /// Returns the group that the client's token is for: the root if no client has asked for the change.
    pub(in crate::apply) fn token_group(&self) -> GroupId {
        self.requester.as_ref().map_or_else(GroupId::root, |by| by.group.clone())
    }

    /// Returns the group that has to leave a share of common limits to others: that of the client's token. `None` if the client
    /// may use them up.
    pub(in crate::apply) fn sharing_group(&self) -> Option<GroupId> {
        let group = self.token_group();
        (!group.is_root()).then_some(group)
    }

    /// Checks what a command names. What a deployment changes besides that is checked once it is prepared.
    pub(in crate::apply) fn check_command(&self, command: &Command) -> Result<(), RefusalReason> {
        self.check_paths(command)?;
        Ok(self.guard_command(command)?)
    }

    fn check_paths(&self, command: &Command) -> Result<(), RefusalReason> {
        let app = |app: &AppId| self.check_path(app.as_str());
        match command {
            Command::Deploy(deploy) => self.check_ids(deploy),
            Command::Group(GroupCommand::Deploy(change)) => self.check_ids(&change.deploy),
            Command::Group(
                GroupCommand::EnforceRole { group, .. } | GroupCommand::SetLifetime { group, .. },
            ) => self.check_path(group.as_str()),
            Command::CancelDeployment { id }
            | Command::RevertDeployment { id, .. }
            | Command::RetryDeployment { id } => {
                let Some(deployment) = self.state.deployments.get(id) else { return Ok(()) };
                deployment.actions().try_for_each(|action| app(&action.app))?;
                // A revert restores these groups.
                let mut groups = deployment.groups.iter().filter(|(_, before)| before.is_some());
                groups.try_for_each(|(group, _)| self.check_path(group.as_str()))
            }
            Command::KillTasks { tasks, .. } => tasks.iter().try_for_each(|task| self.check_task(task)),
            Command::Volume(command) => {
                if let VolumeStep::Create { .. } = command.step {
                    self.check_path(
                        command.volume.owner_id().rsplit_once('/').map_or("/", |(group, _)| group),
                    )?;
                }
                self.state.volumes.get(&command.volume).map_or(Ok(()), |claim| self.check_task(&claim.task))
            }
            Command::ResetDelay { app: id } | Command::PromoteCanaries { app: id } => app(id),
            // It selects only what the token covers.
            Command::Backup(crate::model::BackupCommand::Run { .. }) => Ok(()),
            Command::Store(command) => self.check_path(command.group().map_or("/", GroupId::as_str)),
            Command::Alert(crate::model::AlertCommand::Silence { subject, .. })
                if subject.starts_with('/') =>
            {
                self.check_path(subject)
            }
            Command::SetIngressPage { id, .. }
            | Command::Access(AccessCommand::SetProtection { group: id, .. }) => self.check_path(id.as_str()),
            Command::Job(command) => self.check_job_command(command),
            Command::ChangeJob { expected, change } => {
                self.check_path(&expected.id.path())?;
                self.check_job_command(change)
            }
            Command::Access(AccessCommand::PutSecret { name, .. } | AccessCommand::RemoveSecret { name }) => {
                self.check_path(secret_group(name).unwrap_or_else(GroupId::root).as_str())
            }
            _ => self.check_path("/"),
        }
    }

    fn check_job_command(&self, command: &JobCommand) -> Result<(), RefusalReason> {
        match command {
            JobCommand::Create { job } | JobCommand::Update { job, .. } => {
                self.check_path(&job.id.path())?;
                self.check_new_dependencies(job)
            }
            JobCommand::Remove { job, .. }
            | JobCommand::AddSchedule { job, .. }
            | JobCommand::SetSchedule { job, .. }
            | JobCommand::RemoveSchedule { job, .. }
            | JobCommand::Start { job, .. } => self.check_path(&job.path()),
            JobCommand::StartWith(request) => {
                let awaited = request.awaits.runs.iter().map(|(run, _)| &run.job);
                awaited.chain([&request.job]).try_for_each(|job| self.check_path(&job.path()))
            }
            JobCommand::Stop { run, .. } | JobCommand::Interrupt { run, .. } => {
                self.check_path(&run.job.path())
            }
            _ => self.check_path("/"),
        }
    }

    /// Refuses new dependencies on jobs that the client's token is not for: clients of their group could not remove these jobs
    /// any more, and the answer would tell whether they exist.
    fn check_new_dependencies(&self, job: &Job) -> Result<(), RefusalReason> {
        let before = self.state.job(&job.id);
        let is_new = |dependency: &&JobDependency| {
            before.is_none_or(|entry| !entry.job.dependencies.contains(dependency))
        };
        let mut new = job.dependencies.iter().filter(is_new);
        new.try_for_each(|dependency| self.check_path(&dependency.id.path()))
    }

    fn check_ids(&self, deploy: &Deploy) -> Result<(), RefusalReason> {
        let put = deploy.put.iter().map(|put| &put.app.0.id);
        let mut apps = put.chain(&deploy.remove).chain(&deploy.restart);
        apps.try_for_each(|app| self.check_path(app.as_str()))?;
        deploy.kill.iter().try_for_each(|task| self.check_task(task))
    }

    fn check_task(&self, task: &TaskId) -> Result<(), RefusalReason> {
        self.check_path(&task.instance.owner.path())
    }

    /// Checks everything that a deployment changes, and its definitions.
    pub(in crate::apply) fn check_deploy(&self, prepared: &PreparedDeploy) -> Result<(), RefusalReason> {
        let conflicts = prepared.conflicts.iter().filter_map(|id| self.state.deployments.get(id));
        let cancelled = conflicts.flat_map(|deployment| deployment.actions()).map(|action| &action.app);
        let mut apps =
            prepared.changed.iter().map(|changed| &changed.app.id).chain(&prepared.removed).chain(cancelled);
        apps.try_for_each(|app| self.check_path(app.as_str()))?;
        // A token may be for the path of one app, whose shared volumes belong to the group around it.
        let mut sharing = prepared.changed.iter().filter(|changed| !changed.app.shared_volumes.is_empty());
        sharing.try_for_each(|changed| self.check_path(GroupId::of_app(&changed.app.id).as_str()))?;
        for (id, before) in &*prepared.deployment.groups {
            let is_new =
                before.is_none() && id.contains(self.requester.as_ref().map_or("/", |by| by.group.as_str()));
            let after = prepared.groups.get(id).and_then(Option::as_ref);
            let is_plain = after.is_some_and(|after| after.dependencies.is_empty() && !after.enforce_role);
            // The groups around the one of the token appear with the first app in it.
            if !(is_new && is_plain) {
                self.check_path(id.as_str())?;
            }
        }
        let token_group = self.token_group();
        if !token_group.is_root() {
            // A group that stays as it is gets a new version, and so do the groups around every change.
            let mut others = prepared.groups.keys().filter(|id| !id.contains(token_group.as_str()));
            others.try_for_each(|id| self.check_path(id.as_str()))?;
            self.state.check_names(prepared, &token_group)?;
        }
        self.state.check_policies(prepared)?;
        Ok(self.guard_deploy(prepared)?)
    }

    /// Judges the definition of a new or changed job.
    pub(in crate::apply) fn check_job(&self, job: &Job) -> Result<(), RefusalReason> {
        let before = self.state.jobs.get(&job.id).map(|entry| &entry.job);
        let is_same = |before: &Job| before.run == job.run && before.roles == job.roles;
        let is_no_higher =
            |before: &Job| job.priority <= before.priority && job.queue_priority <= before.queue_priority;
        if before.is_some_and(|before| is_same(before) && is_no_higher(before)) {
            return Ok(());
        }
        let path = job.id.path();
        let definitions = definitions_of(job).into_iter();
        let mut found: Vec<Violation> =
            definitions.flat_map(|definition| self.state.violations(&definition, &path)).collect();
        found.extend(job_violations(job, &self.state.policy_of_job(&job.id)));
        let before = before.map(|before| self.state.use_of_job(before, None)).unwrap_or_default();
        let change = (path.as_str(), self.state.use_of_job(job, None), before);
        found.extend(self.state.exceeded_limits(&[change], None).into_iter().map(|(_, violation)| violation));
        refuse(found)
    }
}

/// Returns what a policy forbids of the fields that only jobs have.
fn job_violations(job: &Job, policy: &Policy) -> Vec<Violation> {
    let mut found = Vec::new();
    if let Some(max) = policy.max_run_seconds
        && job.run.max_run_seconds > Some(max)
    {
        let message = format!("the policy of its group lets a run take at most {max} seconds (`--max-time`)");
        found.push(Violation::new("/run/maxRunSeconds", message));
    }
    if let Some(max) = policy.max_priority
        && job.queue_priority > max.max(0)
    {
        let message = format!("the policy of its group allows no priority above {max} (`--max-priority`)");
        found.push(Violation::new("/queuePriority", message));
    }
    found
}

fn refuse(found: Vec<Violation>) -> Result<(), RefusalReason> {
    Violations::check(found).map_err(RefusalReason::Invalid)
}

/// Returns the innermost group with all apps of a deployment.
fn group_around(deployment: &Deployment) -> GroupId {
    let mut apps = deployment.originals.iter().map(|(app, _)| app);
    let first = apps.next().map_or_else(GroupId::root, GroupId::of_app);
    apps.fold(first, |mut group, app| {
        while !group.contains(app.as_str()) {
            group = group.parent().unwrap_or_else(GroupId::root);
        }
        group
    })
}

/// Returns what one run of a job uses. Its definitions are not built, since a change may count thousands of jobs.
fn use_of_run(job: &Job) -> Use {
    let run = &job.run;
    let with_volumes = |each: Resources, volumes: &[Volume]| each.plus(&resources_of_volumes(volumes));
    if job.roles.is_empty() {
        let tasks = job.array.as_ref().map_or(1, spec::job::JobArray::parallel);
        return use_of_instances(tasks, &with_volumes(run.resources(), &run.volumes));
    }
    total(job.roles.iter().map(|role| {
        let (cpus, mem) = (role.cpus.unwrap_or(run.cpus), role.mem.unwrap_or(run.mem));
        let (disk, gpus) = (role.disk.unwrap_or(run.disk), role.gpus.unwrap_or(run.gpus));
        let volumes = role.volumes.as_ref().unwrap_or(&run.volumes);
        let each = match job.has_several_containers() {
            true => role.run(run).resources(),
            false => Resources::from_document(cpus, mem, disk, gpus),
        };
        use_of_instances(role.most_instances(), &with_volumes(each, volumes))
    }))
}

fn total(uses: impl IntoIterator<Item = Use>) -> Use {
    uses.into_iter()
        .fold(Use::default(), |(tasks, used), one| (tasks.saturating_add(one.0), used.plus(&one.1)))
}

/// Returns the larger amount in each dimension.
fn larger(one: Use, other: Use) -> Use {
    (one.0.max(other.0), one.1.zip(&other.1, u64::max))
}

impl State {
    /// Refuses new apps that would share their DNS name with an app outside of `token_group`: clients of that one would
    /// get their tasks as well.
    fn check_names(&self, prepared: &PreparedDeploy, token_group: &GroupId) -> Result<(), RefusalReason> {
        let new = prepared.changed.iter().filter(|changed| changed.original().is_none());
        let new: Vec<AppId> = new.map(|changed| changed.app.id.clone()).collect();
        let shared = self.apps_with_one_name(&new).into_iter();
        let foreign = shared.filter(|(_, _, other)| !token_group.contains(other.as_str()));
        let violation = |(name, app, _): (String, &AppId, &AppId)| {
            let message = format!(
                "{app} would share the DNS name {name} with an app of another group, and get a part of its requests. Choose \
                 another id, or an administrator creates it"
            );
            Violation::new("/id", message)
        };
        refuse(foreign.map(violation).collect())
    }

    /// Refuses the revert of a deployment if it would bring an app back whose DNS name another group has got meanwhile. The
    /// leader reverts without a `requester`. Then all groups but the innermost one with the whole deployment are others.
    pub(in crate::apply) fn check_revert(
        &self,
        prepared: &PreparedDeploy,
        reverted: &Deployment,
        requester: Option<&Requester>,
    ) -> Result<(), RefusalReason> {
        if !self.feature_level().since_0_3() {
            return Ok(());
        }
        let group = requester.map_or_else(|| group_around(reverted), |by| by.group.clone());
        self.check_names(prepared, &group)
    }

    /// Judges the definitions of a deployment. One that was accepted under another policy stays, as long as it gets no more
    /// instances, no higher priority and no new route.
    pub(in crate::apply) fn check_policies(&self, prepared: &PreparedDeploy) -> Result<(), RefusalReason> {
        if self.access.policies.is_empty() && self.access.secrets.is_empty() {
            return Ok(());
        }
        let judged = prepared.changed.iter().filter(|changed| match changed.kind {
            ChangeKind::Unchanged => false,
            ChangeKind::Scaled => changed.original().is_none_or(|original| {
                changed.app.instances > original.instances
                    || changed.app.priority > original.priority
                    || changed.app.routes.iter().any(|route| !original.routes.contains(route))
            }),
            _ => true,
        });
        let mut found: Vec<Violation> =
            judged.flat_map(|changed| self.violations(&changed.app, changed.app.id.as_str())).collect();
        let changed = prepared.changed.iter().map(|changed| {
            let before = changed.original().map(use_of_app).unwrap_or_default();
            (changed.app.id.as_str(), use_of_app(&changed.app), before)
        });
        let removed = prepared.removed.iter().filter_map(|id| self.app(id));
        let removed = removed.map(|entry| (entry.app.id.as_str(), Use::default(), use_of_app(&entry.app)));
        let exceeded = self.exceeded_limits(&changed.chain(removed).collect::<Vec<_>>(), Some(prepared));
        found.extend(exceeded.into_iter().map(|(_, violation)| violation));
        refuse(found)
    }

    /// Returns the policy that agents apply to the tasks of a definition with this id. Those of 0.3 know no priorities or routes.
    pub fn policy_of(&self, app: &AppId) -> Policy {
        Policy {
            max_priority: None,
            max_results: None,
            partitions: None,
            qos: None,
            default_run_seconds: None,
            max_run_seconds: None,
            route_ports: None,
            reachable_from: None,
            volumes: None,
            ..self.whole_policy_of(app)
        }
    }

    pub(in crate::apply) fn policy_of_job(&self, job: &base::ids::JobId) -> Policy {
        GroupId::parse(&job.path()).map(|group| self.access.policy_in(&group)).unwrap_or_default()
    }

    pub(crate) fn whole_policy_of(&self, app: &AppId) -> Policy {
        if self.access.policies.is_empty() {
            return Policy::default();
        }
        self.access.policy_in(&GroupId::with_path_of(app))
    }

    /// Returns what a definition uses that its policy forbids, or that does not exist. `path` is that of its app or job.
    pub fn violations(&self, definition: &App, path: &str) -> Vec<Violation> {
        let policy = self.whole_policy_of(&definition.id);
        let judged = self.feature_level().since_0_5().then(|| spec::policy::without_harmless(definition));
        let definition = judged.as_deref().unwrap_or(definition);
        let mut found = if definition.only_redirects() { Vec::new() } else { policy.violations(definition) };
        for (n, route) in definition.routes.iter().enumerate() {
            let address = route.address();
            if let Some(port) = address.port().filter(|port| !policy.allows_route_port(*port)) {
                let message = RouteObstacle::PortNotAllowed.reason(&definition.id, &address);
                let violation = Violation::new(format!("/routes({n})"), message);
                let grant = spec::Grant::RoutePorts(port.to_string());
                found.push(violation.with_grant(GroupId::of_app(&definition.id), grant));
            }
        }
        let mut around = GroupId::with_path_of(&definition.id).enclosing();
        let has_cap = |group: &GroupId| {
            self.access.policies.get(group).is_some_and(|own| own.policy.max_priority.is_some())
        };
        if let Some(capped) = policy.max_priority.and_then(|_| around.find(has_cap)) {
            found.extend(policy.raised_priority(definition, &capped));
        }
        if self.feature_level().since_0_3() {
            found.extend(policy.raised_limits(definition));
            found.extend(policy.joined_containers(definition));
            found.extend(match self.feature_level().since_0_4() {
                true => policy.taken_names_since_0_4(definition),
                false => policy.taken_names(definition),
            });
            found.extend(policy.changed_mounts(definition));
            found.extend(policy.many_log_files(definition));
            found.extend(match self.feature_level().since_0_5() {
                true => policy.foreign_volumes(definition),
                false => policy.shared_mounts_before_0_5(definition),
            });
        }
        // A task without `disk` may fill the disk of its machine, so it would exceed any limit.
        if definition.template().containers().any(|it| it.definition().resources().disk_mib == 0)
            && !definition.only_redirects()
            && let Some(group) = self.group_that_limits_disk(path)
        {
            let message = format!(
                "name `disk`, the MiB for the files of each task: the group {group} has a limit (`--max-disk`), and a task \
                 without `disk` may fill the disk of its machine"
            );
            found.push(Violation::new("/disk", message));
        }
        // A cluster without any secret takes references to them, as Marathon without a plugin. Agents refuse such tasks.
        if self.access.secrets.is_empty() {
            return found;
        }
        if definition.secrets.len() > TASK_SECRETS_MAX {
            found.push(Violation::new("/secrets", format!("may have at most {TASK_SECRETS_MAX} entries")));
        }
        let secrets =
            definition.secrets.iter().map(|(name, it)| (format!("/secrets/{name}/source"), &it.source));
        let routes = definition.routes.iter().enumerate();
        let passwords = (routes.clone())
            .filter_map(|(n, route)| Some((format!("/routes({n})/basicAuth/secret"), route.rules.secret()?)));
        let certificates = routes
            .filter_map(|(n, it)| Some((format!("/routes({n})/certificate"), it.certificate.as_ref()?)));
        for (at, source) in secrets
            .chain(certificates)
            .chain(passwords)
            .filter(|(_, source)| self.secret_for(path, source).is_none())
        {
            let message = match secret_group(source) {
                Some(group) if !group.contains(path) => {
                    format!("the secret '{source}' is only for apps and jobs in the group {group}")
                }
                _ => format!("there is no secret '{source}': `clusterctl secret put {source}` creates it"),
            };
            found.push(Violation::new(at, message));
        }
        found
    }

    /// Returns which of its own limits a group exceeds, in words.
    pub fn exceeded_limit_of(&self, group: &GroupId) -> Option<String> {
        let (tasks, used) = self.use_in(group);
        self.access.policies.get(group)?.limits.exceeded(tasks, &used)
    }

    /// Returns the outermost group around the app or job at `path` that has a limit for the disk.
    pub(in crate::apply) fn group_that_limits_disk(&self, path: &str) -> Option<&GroupId> {
        let limited = self.access.policies.iter().filter(|(_, policy)| policy.limits.disk.is_some());
        limited.map(|(group, _)| group).find(|group| group.contains(path))
    }

    /// Returns the group whose limit one more run of a job would exceed, with the limit in words. `run` is the definition of
    /// that run.
    pub(in crate::apply) fn exceeded_by_run(&self, run: &Job) -> Option<(GroupId, String)> {
        if self.access.policies.is_empty() {
            return None;
        }
        let job = &self.jobs.get(&run.id)?.job;
        let (path, after, before) =
            (job.id.path(), self.use_of_job(job, Some(run)), self.use_of_job(job, None));
        // The only run of a job begins in any case, also if it has an earlier definition that uses more.
        if after == larger(before, use_of_run(run)) {
            return None;
        }
        let exceeded = self.exceeded_limits(&[(path.as_str(), after, before)], None).into_iter().next();
        exceeded.map(|(group, violation)| (group, violation.message))
    }

    /// Returns the group whose limit keeps a run from its start, if one does.
    pub fn group_without_room(&self, run: &Run) -> Option<GroupId> {
        let group = run.info.over_limit.as_ref()?;
        // Runs of a job begin in their order. So what the group uses is only counted for the first one that waits.
        let first = self.runs_of(&run.info.id.job).find(|other| other.info.over_limit.is_some());
        if first.is_some_and(|first| first.info.id != run.info.id) {
            return Some(group.clone());
        }
        self.exceeded_by_run(&run.job).map(|(group, _)| group)
    }

    /// Returns the groups whose limits a change exceeds and does not merely leave exceeded. Each part of the change is a path
    /// with what is used there afterwards and before. For a change of apps, `prepared` says which deployments it cancels.
    fn exceeded_limits(
        &self,
        change: &[(&str, Use, Use)],
        prepared: Option<&PreparedDeploy>,
    ) -> Vec<(GroupId, Violation)> {
        let mut found = Vec::new();
        for (group, policy) in
            self.access.policies.iter().filter(|(_, policy)| policy.limits != GroupLimits::default())
        {
            let inside = change.iter().filter(|(path, ..)| group.contains(path));
            let (after, before): (Vec<Use>, Vec<Use>) =
                inside.map(|(_, after, before)| (*after, *before)).unzip();
            let (after, before) = (total(after), total(before));
            if after.0 <= before.0 && after.1.fits(&before.1) {
                continue;
            }
            let (used, kept) = (self.use_in(group), self.kept_for_reverts(group, prepared));
            let tasks = used.0.saturating_sub(before.0).saturating_add(after.0).saturating_add(kept.0);
            let resources = used.1.minus(&before.1).plus(&after.1).plus(&kept.1);
            if let Some(exceeded) = policy.limits.exceeded(tasks, &resources) {
                let releases = match kept == Use::default() {
                    true => "",
                    false => ", with what its releases go back to if they fail",
                };
                let message = format!(
                    "the group {group} would have {exceeded}{releases}. An administrator raises it with `clusterctl policy \
                     set {group}`"
                );
                found.push((group.clone(), Violation::new("/", message)));
            }
        }
        found
    }

    /// Returns what the releases in a group would use beyond their new definitions after a failure. Old tasks run until their
    /// release is complete, and the leader may go back at any time, so other apps do not get what these tasks use. Of
    /// deployments that `prepared` cancels only the remainders count.
    fn kept_for_reverts(&self, group: &GroupId, prepared: Option<&PreparedDeploy>) -> Use {
        let is_inside = |app: &AppId| group.contains(app.as_str());
        let is_cancelled =
            |id: &DeploymentId| prepared.is_some_and(|prepared| prepared.conflicts.binary_search(id).is_ok());
        let staying = self.deployments.values().filter(|deployment| !is_cancelled(&deployment.id));
        let remainders = prepared.into_iter().flat_map(|prepared| prepared.remainders.values());
        let deployments = staying.map(|deployment| &**deployment).chain(remainders);
        let releases = deployments.filter(|deployment| !deployment.releases.is_empty());
        total(releases.map(|deployment| {
            let apps = deployment.originals.iter().filter(|(app, _)| is_inside(app));
            let (before, now): (Vec<Use>, Vec<Use>) = apps
                .map(|(app, original)| {
                    let before = self.definition_before(deployment, app, original.as_ref());
                    let now = self.app(app).map(|entry| use_of_app(&entry.app));
                    (before.map(|app| use_of_app(app)).unwrap_or_default(), now.unwrap_or_default())
                })
                .unzip();
            let (before, now) = (total(before), total(now));
            (before.0.saturating_sub(now.0), before.1.minus(&now.1))
        }))
    }

    /// Returns what a job uses: its active runs and the `next` one, but not less than one run of its definition, so that it can
    /// always start one. Runs that wait for a limit do not count.
    pub(crate) fn use_of_job(&self, job: &Job, next: Option<&Job>) -> Use {
        // Workflow tools leave thousands of such jobs, which are kept only to be listed.
        let is_spent = job.labels.contains_key(spec::job::TEMPORARY_LABEL)
            && self
                .job(&job.id)
                .is_some_and(|entry| entry.ended_runs().iter().any(|run| run.info.number.is_some()));
        let one_run = if is_spent { Use::default() } else { use_of_run(job) };
        let active = self.runs_of(&job.id).filter(|run| run.is_limited()).map(|run| &*run.job);
        // Runs with roles have tasks one after the other.
        let (gangs, others): (Vec<&Job>, Vec<&Job>) =
            active.chain(next).partition(|run| !run.roles.is_empty());
        let gang = gangs.into_iter().map(use_of_run).fold(Use::default(), larger);
        larger(one_run, total(others.into_iter().map(use_of_run).chain([gang])))
    }

    /// Returns what all apps and jobs of a group use.
    fn use_in(&self, group: &GroupId) -> Use {
        if group.is_pattern() {
            let apps = below(&self.apps, group.as_str()).filter(|(_, entry)| !entry.is_removed);
            let jobs = self.job_use.iter().filter(|(id, _)| group.contains(&id.path()));
            return total(
                apps.map(|(_, entry)| use_of_app(&entry.app)).chain(jobs.map(|(_, used)| used.total())),
            );
        }
        let sums = self.group_use.get(group.as_str()).copied().unwrap_or_default();
        let path = group.as_str();
        // The sums leave these out, since each app and each job would need an entry.
        let app = self.app_by_path(path).map(|entry| use_of_app(&entry.app));
        let job = self.job_use.get_key_value(path[1..].replace('/', ".").as_str());
        let job = job.filter(|(id, _)| id.path() == path).map(|(_, used)| used.total());
        total([sums.total()].into_iter().chain(app).chain(job))
    }
}
