//! Judges the definitions of apps and jobs by the policies of their groups.

use base::ids::{AppId, GroupId};
use spec::app::App;
use spec::job::Job;
use spec::policy::Policy;
use spec::{Violation, Violations};

use crate::apply::ApplyContext;
use crate::apply::apps::deploy::PreparedDeploy;
use crate::limits::TASK_SECRETS_MAX;
use crate::model::access::group_use::{Use, use_of_app};
use crate::model::apps::definition_changes::ChangeKind;
use crate::model::{RefusalReason, RouteObstacle, State, definitions_of, secret_group};
use crate::past::OldRule;

impl ApplyContext<'_> {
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

pub(super) fn refuse(found: Vec<Violation>) -> Result<(), RefusalReason> {
    Violations::check(found).map_err(RefusalReason::Invalid)
}

impl State {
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
        let has_strict_mounts = self.follows(OldRule::StrictMountPolicy);
        let judged = (!has_strict_mounts).then(|| spec::policy::without_harmless(definition));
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
        found.extend(policy.raised_limits(definition));
        found.extend(policy.joined_containers(definition));
        found.extend(match self.follows(OldRule::HostNamesAreTaken) {
            true => policy.taken_names_and_host_name(definition),
            false => policy.taken_names(definition),
        });
        found.extend(policy.changed_mounts(definition));
        found.extend(policy.many_log_files(definition));
        found.extend(match has_strict_mounts {
            true => policy.foreign_volumes_and_sub_paths(definition),
            false => policy.foreign_volumes(definition),
        });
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
                _ => format!("there is no secret '{source}': `clusterctl secrets put {source}` creates it"),
            };
            found.push(Violation::new(at, message));
        }
        found
    }
}
