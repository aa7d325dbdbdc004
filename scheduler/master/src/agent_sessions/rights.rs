//! Adds to assignments what the tasks may do and the secrets that they get.

use base::ids::AppId;
use spec::app::App;
use spec::wire::{Assignments, MasterMessage, TaskRights, TaskSecret};
use state::limits::TASK_SECRETS_MAX;
use state::{State, Task, secret_purpose};

use crate::context::MasterContext;

/// Bytes of secrets in one message, unless a single task has more. A thousand tasks could have gigabytes.
const BYTES_MAX: usize = 1 << 20;

/// Adds the rights of all tasks that are about to be launched. Secrets stay encrypted. Returns false, and leaves the
/// rest out, if the secrets of several tasks take too much room for one message.
pub fn add(state: &State, assignments: &mut Assignments) -> bool {
    if state.access.policies.is_empty() && state.access.secrets.is_empty() && state.network.is_none() {
        return true;
    }
    let (is_single, mut bytes) = (assignments.to_run.len() == 1, 0);
    for assignment in &mut assignments.to_run {
        let task = state.tasks.get(&assignment.task).filter(|task| task.started_at.is_none());
        assignment.rights = task
            .map(|task| rights(state, task))
            .filter(|rights| *rights != TaskRights::default())
            .map(Box::new);
        let secrets = assignment.rights.iter().flat_map(|rights| rights.secrets.iter().chain(&rights.logins));
        bytes += secrets.filter_map(|secret| secret.value.as_ref()).map(Vec::len).sum::<usize>();
        bytes += assignment
            .rights
            .iter()
            .flat_map(|rights| &rights.reserved_users)
            .map(String::len)
            .sum::<usize>();
        if bytes > BYTES_MAX && !is_single {
            return false;
        }
    }
    true
}

/// Returns what tasks of an app may do by its policy, if anything is forbidden; no secrets.
pub(crate) fn policy_rights(state: &State, app: &AppId) -> Option<Box<TaskRights>> {
    let rights = TaskRights { policy: state.policy_of(app), ..TaskRights::default() };
    (rights != TaskRights::default()).then(|| Box::new(rights))
}

/// Returns the rights with which an agent pulls the images of an app before it has a task, with decrypted logins.
pub(crate) fn pre_pull_rights(cluster: &MasterContext, app: &App) -> Option<Box<TaskRights>> {
    let mut rights = policy_rights(&cluster.state(), &app.id).unwrap_or_default();
    rights.logins = open_logins(cluster, app);
    (*rights != TaskRights::default()).then_some(rights)
}

/// Returns the decrypted logins for the images of an app, which need not exist yet.
pub fn open_logins(cluster: &MasterContext, app: &App) -> Vec<TaskSecret> {
    let mut logins = logins(&cluster.state(), app.id.as_str(), app);
    open_all(cluster, logins.iter_mut());
    logins
}

/// Returns the encrypted logins for the images of a definition. `path` is that of its app or job.
fn logins(state: &State, path: &str, definition: &App) -> Vec<TaskSecret> {
    let mut logins = Vec::new();
    if state.access.secrets.is_empty() {
        return logins;
    }
    for container in definition.template().containers() {
        let found = container.definition().image().and_then(|image| state.login_for(path, image));
        if let Some((name, secret)) = found
            && logins.iter().all(|login: &TaskSecret| login.name != **name)
        {
            logins.push(TaskSecret { name: name.to_string(), value: Some(secret.sealed.clone()) });
        }
    }
    logins
}

fn rights(state: &State, task: &Task) -> TaskRights {
    let policy = state.policy_of(&task.app.id);
    let path = task.id.instance.owner.path();
    let names = task.app.secrets.values().map(|secret| &secret.source);
    // A definition from before the first secret may name more.
    let names = names.take(if state.access.secrets.is_empty() { 0 } else { TASK_SECRETS_MAX });
    let secrets = names.map(|name| {
        let value = state.secret_for(&path, name).map(|secret| secret.value_for(&task.app).0.to_vec());
        TaskSecret { name: name.clone(), value }
    });
    let needs_user = task.id.run().is_some() && policy.allow_root == Some(false);
    let agent = state.agents.get(&task.agent).filter(|_| task.app.cluster_network().is_some());
    TaskRights {
        closed_addresses: agent.into_iter().flat_map(|agent| agent.former_addresses()).collect(),
        reserved_users: if policy.allow_root == Some(false) {
            state.users_reserved_from(task)
        } else {
            Vec::new()
        },
        policy,
        secrets: secrets.collect(),
        logins: logins(state, &path, &task.app),
        user_group: needs_user.then(|| state.user_group_of(task)),
    }
}

/// Decrypts the secrets in a message that is about to be sent. A secret that cannot be decrypted is left out, for example after
/// the cluster was restored with a new key.
pub(super) fn open_secrets(cluster: &MasterContext, message: &mut MasterMessage) {
    let MasterMessage::Assignments(assignments) = message else { return };
    let rights = assignments.to_run.iter_mut().filter_map(|assignment| assignment.rights.as_mut());
    let secrets = rights.flat_map(|rights| {
        let TaskRights { secrets, logins, .. } = &mut **rights;
        secrets.iter_mut().chain(logins)
    });
    open_all(cluster, secrets);
}

fn open_all<'a>(cluster: &MasterContext, secrets: impl Iterator<Item = &'a mut TaskSecret>) {
    let mut secrets = secrets.peekable();
    let key = secrets.peek().and_then(|_| cluster.tls.cluster_key());
    for TaskSecret { name, value } in secrets {
        let purpose = secret_purpose(name.trim_start_matches('/'));
        *value = value.take().and_then(|sealed| key.as_ref()?.open(&purpose, &sealed));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use base::ids::{AgentId, GroupId};
    use base::time::Timestamp;
    use serde_json::json;
    use spec::policy::{GroupLimits, Policy};
    use state::testing::fixture;
    use state::{GroupPolicy, SecretRecord};

    use super::*;
    use crate::agent_sessions::assignments::complete_set;

    /// Agents store no secrets, and need them for the containers that they have yet to start.
    #[test]
    fn a_restarted_agent_gets_the_rights_of_a_pod_that_is_still_staging() {
        let (mut state, agent) = (fixture::cluster(&[("a", "")]), AgentId::new("a"));
        let mut pod = fixture::app("/pod", json!({"secrets": {"s": {"source": "key"}}}));
        pod.pod = Some(Box::default());
        let pod = fixture::add_app(&mut state, pod);
        let task = fixture::add_task(&mut state, &pod, &agent, &[31_000]);
        fixture::update_task(&mut state, &task, |task| {
            (task.condition, task.started_at) = (state::Condition::Staging, None)
        });
        let sealed = SecretRecord { sealed: vec![7], ..Default::default() };
        state.access.secrets.insert("key".into(), Arc::new(sealed));
        let mut assignments = complete_set(&state, &agent, 1, &BTreeSet::from([task]));
        assert!(add(&state, &mut assignments) && assignments.apps.is_empty());
        assert_eq!(assignments.to_run[0].rights.as_ref().unwrap().secrets[0].value, Some(vec![7]));
    }

    #[test]
    fn only_tasks_that_are_launched_get_secrets_and_only_their_own() {
        let mut state = fixture::cluster(&[("a", "")]);
        let document = json!({"secrets": {"s": {"source": "shop/key"}}});
        for path in ["/shop/web", "/shop/running", "/db"] {
            let app = fixture::add_app(&mut state, fixture::app(path, document.clone()));
            let port = 31_000 + state.tasks.len() as u16;
            let task = fixture::add_task(&mut state, &app, &AgentId::new("a"), &[port]);
            let started_at = (path == "/shop/running").then(Timestamp::default);
            fixture::update_task(&mut state, &task, |task| task.started_at = started_at);
        }
        let rights = |state: &State| {
            let mut assignments = complete_set(state, &AgentId::new("a"), 1, &BTreeSet::new());
            assert!(add(state, &mut assignments));
            let rights = assignments
                .to_run
                .into_iter()
                .map(|assignment| (assignment.task.instance.owner.path(), assignment.rights));
            rights.filter_map(|(path, rights)| Some((path, rights?))).collect::<Vec<_>>()
        };
        assert!(rights(&state).is_empty(), "nothing is forbidden or secret");
        let sealed = SecretRecord { sealed: vec![7], ..Default::default() };
        state.access.secrets.insert("shop/key".into(), Arc::new(sealed));
        let policy = GroupPolicy { policy: Policy::strict(), limits: GroupLimits::default() };
        state.access.policies.insert(GroupId::parse("/shop").unwrap(), Arc::new(policy));
        let found = rights(&state);
        let summary: Vec<_> = found
            .iter()
            .map(|(path, rights)| {
                (path.as_str(), rights.secrets[0].value.as_deref(), rights.policy.allow_root)
            })
            .collect();
        assert_eq!(summary, [("/db", None, None), ("/shop/web", Some(&[7][..]), Some(false))]);
    }
}
