//! Names the apps and jobs that still use what a change takes away: a secret, a permission, an agent or another app. Such
//! changes are accepted, and the harm often shows only at the next restart, so the client gets these warnings. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::{AgentId, AppId, GroupId, JobId};
use spec::Violation;
use spec::app::{App, EnvValue, message_without_values};
use spec::dns;
use spec::job::TEMPORARY_LABEL;
use state::feasibility::{AppTaskCounts, exceeds_agents};
use state::{Agent, AppEntry, CertificateNeed, Presence, RoutingScope, State, definitions_of};

/// Number of apps and jobs that one warning names.
const USERS_NAMED_MAX: usize = 10;

/// A definition from which tasks of an app or a job will be started.
struct AppOrJob<'s> {
    job: Option<&'s JobId>,
    definition: Arc<App>,
}

impl AppOrJob<'_> {
    fn name(&self) -> String {
        self.job.map_or_else(|| self.definition.id.to_string(), |job| format!("job {job}"))
    }

    fn path(&self) -> String {
        self.job.map_or_else(|| self.definition.id.to_string(), JobId::path)
    }
}

/// Returns the current definition of an app, and the stable one while a release that is not over falls back on it.
fn workloads_of_app<'s>(state: &'s State, entry: &'s AppEntry) -> impl Iterator<Item = AppOrJob<'s>> {
    let stable = entry.stable_definition().filter(|_| state.deployment_of(&entry.app.id).is_some());
    let definitions = std::iter::once(&entry.app).chain(stable);
    definitions.map(|definition| AppOrJob { job: None, definition: definition.clone() })
}

/// Returns the definitions of all jobs, except those that `clusterctl run` has left behind.
fn workloads_of_jobs(state: &State) -> impl Iterator<Item = AppOrJob<'_>> {
    let jobs = state.jobs.values().map(|entry| &*entry.job).filter(|job| {
        !job.labels.contains_key(TEMPORARY_LABEL)
            || job.active_schedule().is_some()
            || state.runs_of(&job.id).next().is_some()
    });
    jobs.flat_map(|job| {
        definitions_of(job)
            .into_iter()
            .map(move |app| AppOrJob { job: Some(&job.id), definition: app.into() })
    })
}

fn workloads(state: &State) -> impl Iterator<Item = AppOrJob<'_>> {
    let apps = state.apps.values().filter(|entry| !entry.is_removed);
    apps.flat_map(|entry| workloads_of_app(state, entry)).chain(workloads_of_jobs(state))
}

/// Lists some names and counts the others; `None` without any.
pub fn listed(names: &BTreeSet<String>) -> Option<String> {
    let named: Vec<&str> = names.iter().take(USERS_NAMED_MAX).map(String::as_str).collect();
    match names.len() - named.len() {
        _ if names.is_empty() => None,
        0 => Some(named.join(", ")),
        more => Some(format!("{} and {more} more", named.join(", "))),
    }
}

/// Returns the warning about the removal of a secret. Its users are in its group, which the client may see.
pub fn of_secret(state: &State, name: &str) -> Option<String> {
    let uses = |user: &AppOrJob<'_>| {
        user.definition.secrets.values().any(|secret| secret.source.trim_start_matches('/') == name)
            && state.secret_for(&user.path(), name).is_some()
    };
    let users = listed(&workloads(state).filter(uses).map(|user| user.name()).collect())?;
    Some(format!(
        "the secret {name} is still used by {users}: running tasks keep it, but new ones cannot start until `clusterctl secrets \
         put {name}` restores it"
    ))
}

/// Returns the warning about the removal of a secret that routes have their certificate from.
pub fn of_certificate_secret(state: &State, name: &str) -> Option<String> {
    let uses = |need: &CertificateNeed| {
        need.secret.as_ref().is_some_and(|secret| secret.trim_start_matches('/') == name)
            && state.secret_for(need.app.as_str(), name).is_some()
    };
    let needs = state.certificate_needs(RoutingScope::Declared).into_iter();
    let hosts = listed(&needs.filter(uses).map(|need| need.host).collect())?;
    Some(format!(
        "the secret {name} had the certificate of {hosts}: browsers will not trust its replacement from the local CA until \
         `clusterctl secrets put {name}` restores it"
    ))
}

/// Returns the warning about the removal of a secret that routes have their passwords from.
pub fn of_password_secret(state: &State, name: &str) -> Option<String> {
    let users = state.route_rules().filter(|(app, rules)| {
        rules.secret().is_some_and(|secret| secret.trim_start_matches('/') == name)
            && state.secret_for(app.as_str(), name).is_some()
    });
    let apps = listed(&users.map(|(app, _)| app.to_string()).collect())?;
    Some(format!(
        "the secret {name} had the passwords of {apps}: nobody gets in until `clusterctl secrets put {name}` restores it"
    ))
}

/// Returns the warnings about a change of the policy of a group: one for each thing that is in use and was allowed before.
pub fn of_policy(before: &State, after: &State, group: &GroupId) -> Vec<String> {
    let mut users_by_message: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for user in workloads(after).filter(|user| group.contains(&user.path())) {
        let path = user.path();
        let known = before.violations(&user.definition, &path);
        let is_new = |found: &Violation| !known.contains(found) && !found.path.starts_with("/routes(");
        for new in after.violations(&user.definition, &path).into_iter().filter(is_new) {
            users_by_message.entry(message_without_values(&new.message)).or_default().insert(user.name());
        }
    }
    let exceeded = after.exceeded_limit_of(group);
    let exceeded = exceeded.filter(|exceeded| before.exceeded_limit_of(group).as_ref() != Some(exceeded));
    let exceeded = exceeded.and_then(|exceeded| {
        let users = workloads(after).filter(|user| group.contains(&user.path()));
        let users = listed(&users.map(|user| user.name()).collect())?;
        Some(format!(
            "the group {group} already has {exceeded}: nothing is stopped, but none of {users} can grow"
        ))
    });
    let forbidden = users_by_message.into_iter().filter_map(|(message, users)| {
        Some(format!(
            "the policy now rejects {}: running tasks keep running, but restarts and new tasks may fail. Reason: {message}",
            listed(&users)?
        ))
    });
    exceeded.into_iter().chain(forbidden).chain(closed_routes(before, after)).collect()
}

/// Returns the warning about routes that a policy has closed. Unlike tasks, they stop at once.
fn closed_routes(before: &State, after: &State) -> Option<String> {
    let served = |state: &State| -> BTreeSet<String> {
        let served = state.routes(RoutingScope::Declared).filter(|status| status.obstacle.is_none());
        served.map(|status| format!("{} of {}", status.route.address, status.app)).collect()
    };
    let closed = listed(&(&served(before) - &served(after)))?;
    Some(format!("the load balancer has stopped serving {closed}; see `clusterctl routes`"))
}

/// How an agent is taken away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentWithdrawal {
    /// It keeps its tasks and gets no new ones.
    Cordon,
    /// Its tasks stop, and it keeps its volumes: it is drained or off.
    Stop,
    /// It can never connect again.
    Revocation,
    /// It is forgotten with its volumes.
    Removal,
}

/// Returns the warnings about an agent that is taken away. `state` is the one before.
pub fn of_agent(state: &State, id: &AgentId, withdrawal: AgentWithdrawal) -> Vec<String> {
    let Some(agent) = state.agents.get(id) else { return Vec::new() };
    let host = &agent.info.hostname;
    let is_leaving = |claim: &state::VolumeClaim| {
        withdrawal == AgentWithdrawal::Stop
            && claim.transfer_target().is_some_and(|target| target.agent != *id)
    };
    let owners = state.owners_of_claims_on(id, |claim| !is_leaving(claim));
    let effect = match withdrawal {
        AgentWithdrawal::Cordon => "tasks that stop there cannot restart until the agent is resumed",
        AgentWithdrawal::Stop => "these tasks cannot move, and are down until the agent takes tasks again",
        AgentWithdrawal::Revocation => {
            "these tasks stay down. Copy the data from its disk before you remove the agent"
        }
        AgentWithdrawal::Removal => "these tasks start again with empty volumes",
    };
    let data =
        listed(&owners).map(|users| format!("agent {host} holds persistent volumes of {users}: {effect}"));
    // An app that fits only here has its tasks here.
    let apps: BTreeSet<&AppId> = agent.tasks.iter().filter_map(|task| task.app()).collect();
    let apps =
        apps.into_iter().filter_map(|app| state.app(app)).flat_map(|entry| workloads_of_app(state, entry));
    let stranded =
        apps.chain(workloads_of_jobs(state)).filter(|user| fits_only_on(state, &user.definition, agent));
    let stranded =
        stranded.filter(|user| !state.shared_claims(&user.definition).any(|claim| is_leaving(claim)));
    let is_named = |name: &String| withdrawal != AgentWithdrawal::Removal && owners.contains(name);
    let stranded = listed(&stranded.map(|user| user.name()).filter(|name| !is_named(name)).collect());
    let stranded = stranded.map(|users| {
        format!("agent {host} is the only available one that can run {users}: new tasks will have to wait")
    });
    data.into_iter().chain(stranded).collect()
}

/// Whether no other available agent has the properties and the size that a task needs. Other tasks are not considered.
fn fits_only_on(state: &State, definition: &App, only: &Agent) -> bool {
    let (required, counts) = (state.requirements_of(definition), AppTaskCounts::of(definition));
    let suits = |agent: &Agent| {
        required.unmet(agent.view(), &counts).next().is_none()
            && !exceeds_agents(definition, std::iter::once(&*agent.info))
    };
    let is_available = |agent: &Agent| agent.presence == Presence::NotLost && !agent.is_cordoned();
    suits(only)
        && !state.agents.values().any(|other| other.id != only.id && is_available(other) && suits(other))
}

/// Returns the warnings about apps that were removed or scaled to 0, for a client that sees `group`. `state` is the one after
/// the change. Dependencies on apps that do not exist have their own warning.
pub fn of_stopped_apps(state: &State, stopped: &[AppId], group: &GroupId, domain: &str) -> Vec<String> {
    if stopped.is_empty() {
        return Vec::new();
    }
    let mut by_name: BTreeMap<String, &AppId> = BTreeMap::new();
    for app in stopped {
        let hosts = dns::names::host_names(app).map(|host| format!("{host}.{}", dns::names::MARATHON));
        let names = hosts.chain([format!("{}.app", dns::names::unique_name(app))]);
        by_name.extend(names.map(|name| (name, app)));
    }
    let suspended = stopped.iter().filter(|app| state.app(app).is_some());
    let suspended: BTreeMap<&str, &AppId> = suspended.map(|app| (app.as_str(), app)).collect();
    let (suffix, mut users) = (format!(".{domain}"), BTreeMap::<&AppId, BTreeSet<String>>::new());
    for user in workloads(state).filter(|user| user.definition.instances > 0) {
        let named = cluster_names(&user.definition, &suffix).filter_map(|name| by_name.get(&name));
        let awaited = user.definition.dependencies.iter().filter_map(|path| suspended.get(path.as_str()));
        for app in
            named.chain(awaited).filter(|app| ***app != user.definition.id && group.contains(&user.path()))
        {
            users.entry(*app).or_default().insert(user.name());
        }
    }
    let warnings = users.into_iter().filter_map(|(app, users)| {
        Some(format!("{app} is still used by {}, through `dependencies` or its DNS name", listed(&users)?))
    });
    warnings.collect()
}

/// Returns the names that end in `suffix` in the command and the variables of a definition, without the suffix. The name of an SRV
/// record stands for that of its app.
fn cluster_names<'a>(app: &'a App, suffix: &'a str) -> impl Iterator<Item = String> + 'a {
    let values = app.env.values().filter_map(|value| match value {
        EnvValue::Plain(text) => Some(text),
        EnvValue::Secret { .. } => None,
    });
    let texts = app.cmd.iter().chain(&app.args).chain(values).filter(move |text| text.contains(suffix));
    let words = texts.flat_map(|text| text.split(|c: char| !c.is_ascii_alphanumeric() && !"-_.".contains(c)));
    words.filter_map(move |word| {
        let name = word.trim_end_matches('.').strip_suffix(suffix)?.replace("._tcp", "").replace("._udp", "");
        name.rsplit('_').next().map(str::to_owned)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_names_a_few_and_counts_the_rest() {
        let list = |count: usize| listed(&(0..count).map(|n| format!("/db{n:02}")).collect());
        assert_eq!((list(0), list(2).as_deref()), (None, Some("/db00, /db01")));
        assert!(list(12).unwrap().ends_with("/db08, /db09 and 2 more"), "{:?}", list(12));
    }
}
