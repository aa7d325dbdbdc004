//! Decides whether a change may replace a deployment that locks its apps, without being forced by a person. Marathon's clients
//! send `force=true` or not, as their users say. `clusterctl` and the web UI send it by themselves if the change may replace all
//! these deployments, and leave all other cases to a person. Pure.
//!
//! | the deployment | a new definition | another number of tasks | a restart |
//! |---|---|---|---|
//! | waits for another one, and for no person | replaces it | | |
//! | rolls back | replaces it \* | replaces it \*, unless a failure has stopped it | |
//! | creates or scales apps, and nothing else | | replaces it \* | |
//! | waits for a person, fails its checks or pulls, finds no room or has not worked | replaces it \* | | |
//!
//! \* if the change names all apps of the deployment. The removal of all these apps replaces any deployment.
//!
//! A forced change cancels the deployments that lock its apps. If one of these still has to replace tasks of other apps, that
//! part of it goes on when the change has ended (`apply/apps/deployments.rs`).

use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{AppId, DeploymentId};
use base::time::Timestamp;
use state::agent_condition::ObservedConditions;
use state::{ActionKind, AppEntry, Deploy, Deployment, State};

use crate::problems::{SilentCounts, serving_count};
use crate::waits::{QueueReports, Wait, WaitCause, deployment_waits};

/// Time after which new tasks that run and do not pass their checks no longer count as starting. A person who corrects a check
/// has needed longer, and two clients that deploy the same app at once are kept apart.
const STARTING_MILLIS: u64 = 10_000;

/// A deployment that locks apps of a change, as clients are told of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockHolder {
    /// The deployment.
    pub id: DeploymentId,
    /// Whether the change may replace it without being forced by a person.
    pub is_replaceable: bool,
    /// The apps that the deployment changes and the change does not name, as far as they still exist.
    pub other_apps: Vec<AppId>,
}

impl LockHolder {
    /// Returns a deployment that was not judged yet: only a person may replace it.
    pub fn new(id: DeploymentId) -> Self {
        Self { id, is_replaceable: false, other_apps: Vec::new() }
    }
}

/// A change that was refused because deployments lock its apps, and what the leader knows of its cluster.
#[derive(Clone, Copy, Debug)]
pub struct LockedChange<'a> {
    /// The change.
    pub deploy: &'a Deploy,
    /// Whether only the number of tasks is meant to change.
    pub is_scaling: bool,
    /// The replicated state.
    pub state: &'a State,
    /// Why tasks wait for an agent, by app.
    pub reports: &'a QueueReports,
    /// Silent agents, and what agents have found wrong with their machines.
    pub agents: &'a ObservedConditions,
    /// The time.
    pub now: Timestamp,
}

impl LockedChange<'_> {
    /// Says of each of these deployments whether the change may replace it, and which other apps it changes.
    pub fn mark_replaceable(&self, holders: &mut [LockHolder]) {
        let Deploy { put, remove, restart, .. } = self.deploy;
        let removed: BTreeSet<&AppId> = remove.iter().collect();
        let defined = put.iter().map(|put| &put.app.0.id);
        let named: BTreeSet<&AppId> = defined.chain(remove).chain(restart).collect();
        for holder in holders {
            let Some(deployment) = self.state.deployments.get(&holder.id) else {
                // It has ended since the refusal.
                holder.is_replaceable = true;
                continue;
            };
            // The tasks of apps that it has removed end in any case.
            let is_left = |app: &&AppId| named.contains(app) || self.state.app(app).is_some();
            let affected: BTreeSet<&AppId> =
                deployment.actions().map(|action| &action.app).filter(is_left).collect();
            holder.other_apps = affected.difference(&named).copied().cloned().collect();
            let waits = deployment_waits(self.state, deployment, self.reports, self.now).into_iter();
            let waits: Vec<Wait> =
                waits.map(|wait| wait.with_agent(self.state, self.agents, self.now)).collect();
            holder.is_replaceable = affected.is_subset(&removed)
                || self.comes_before(deployment, &waits)
                || holder.other_apps.is_empty() && self.supersedes(deployment, &waits);
        }
    }

    /// Whether the deployment has changed nothing yet, because it waits for another one, and can go on with its other apps after
    /// the change. If the change scaled or restarted an app, it would begin the upgrade for which the deployment still waits.
    fn comes_before(&self, deployment: &Deployment, waits: &[Wait]) -> bool {
        let keeps_definitions = self.is_scaling || !self.deploy.restart.is_empty();
        deployment.awaited().is_some() && !needs_person(waits) && !keeps_definitions
    }

    /// Whether nothing is lost if the change replaces a deployment of the same apps. Of several numbers of tasks the last one
    /// counts. A new definition may correct a deployment that does not succeed, or one that rolls back from such a deployment. A
    /// restart corrects nothing.
    fn supersedes(&self, deployment: &Deployment, waits: &[Wait]) -> bool {
        if !self.deploy.restart.is_empty() {
            return false;
        }
        if self.is_scaling {
            // Whether a release goes on or ends, a person decides. An app that rolls back can do so with another number of tasks.
            let goes_back = deployment.reverts.is_some() && !deployment.is_stopped();
            return goes_back
                || deployment.actions().all(|action| {
                    matches!(action.kind, ActionKind::StartApplication | ActionKind::ScaleApplication)
                });
        }
        deployment.reverts.is_some()
            || needs_person(waits)
            || self.fails_checks(waits)
            || waits.iter().any(Wait::has_failed_pull)
            || self.lacks_room(deployment, waits)
            || self.has_not_worked(deployment)
    }

    /// Whether tasks have run for longer than [`STARTING_MILLIS`] and do not pass their checks.
    fn fails_checks(&self, waits: &[Wait]) -> bool {
        waits.iter().any(|wait| {
            matches!(wait.cause, WaitCause::Health | WaitCause::Readiness)
                && self.now.millis_since(wait.since) >= STARTING_MILLIS
        })
    }

    /// Whether new tasks find no agent, and the apps have no old ones that make room when they end.
    fn lacks_room(&self, deployment: &Deployment, waits: &[Wait]) -> bool {
        let is_for_agent = |wait: &Wait| {
            matches!(wait.cause, WaitCause::Placement | WaitCause::Infeasible | WaitCause::Ports)
        };
        let mut entries = deployment.actions().filter_map(|action| self.state.app(&action.app));
        waits.iter().any(is_for_agent) && entries.all(|entry| entry.task_summary.outdated == 0)
    }

    /// Whether a task has failed that the deployment has started, or its apps serve nothing that could be lost: this is their first
    /// deployment, or the ones before have not worked either.
    fn has_not_worked(&self, deployment: &Deployment) -> bool {
        let entries = deployment.actions().filter_map(|action| self.state.app(&action.app));
        let entries: Vec<&Arc<AppEntry>> = entries.collect();
        let has_failed = |entry: &&Arc<AppEntry>| {
            entry.failures.iter().any(|failure| failure.version == deployment.version)
        };
        let serves = |entry: &&Arc<AppEntry>| {
            let silent = SilentCounts::of(self.state, self.agents, &entry.app.id);
            serving_count(self.state, entry, &silent, self.now) > 0
        };
        entries.iter().any(has_failed) || !entries.is_empty() && !entries.iter().any(serves)
    }
}

/// Whether a deployment goes on only if a person does something, such as to promote its canaries.
fn needs_person(waits: &[Wait]) -> bool {
    waits.iter().any(|wait| wait.advice.is_some())
}

#[cfg(test)]
mod tests {
    use base::ids::AgentId;
    use planner::placement::QueueReport;
    use serde_json::{Value, json};
    use spec::app::StoredApp;
    use spec::task::image_pull::{progress_text, retry_text};
    use spec::wire::TaskState;
    use state::feasibility::Reason;
    use state::testing::fixture::{add_app, add_task, app, app_id, cluster, update_task};
    use state::{
        Condition, DeploymentAction, DeploymentStep, Expect, FailureCause, GroupOriginals, LaunchDelay, Lock,
        PutApp, Release, Reverted, TaskFailure,
    };
    use uuid::Uuid;

    use super::*;

    const RELEASE: &[(ActionKind, &str)] = &[(ActionKind::RestartApplication, "/web")];
    const SCALING: &[(ActionKind, &str)] = &[(ActionKind::ScaleApplication, "/web")];
    const CREATION: &[(ActionKind, &str)] =
        &[(ActionKind::StartApplication, "/web"), (ActionKind::ScaleApplication, "/web")];
    const OF_TWO: &[(ActionKind, &str)] =
        &[(ActionKind::RestartApplication, "/other"), (ActionKind::RestartApplication, "/web")];
    /// Time at which the old task of [`upgrade`] has served for long.
    const LATER: u64 = 60_000;

    /// Returns a cluster in which a task of `/web` serves since second 1, and the app has another definition since second 2.
    fn upgrade(changes: Value) -> State {
        let mut state = cluster(&[("a", "")]);
        let old = add_app(&mut state, app("/web", json!({})));
        add_task(&mut state, &old, &AgentId::new("a"), &[]);
        let mut fields = json!({"cmd": "sleep 2", "version": "1970-01-01T00:00:02.000Z"});
        fields.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        add_app(&mut state, app("/web", fields));
        state
    }

    /// Returns a deployment that began in second 2 and does this in one step.
    fn deployment(actions: &[(ActionKind, &str)]) -> Deployment {
        let actions = actions.iter().map(|(kind, id)| DeploymentAction { kind: *kind, app: app_id(id) });
        Deployment {
            id: DeploymentId(Uuid::from_u128(1)),
            version: Timestamp::from_millis(2_000),
            steps: Arc::new([DeploymentStep { actions: actions.collect() }]),
            current_step: 0,
            originals: Arc::default(),
            groups: GroupOriginals::default(),
            kill: Arc::default(),
            releases: Arc::default(),
            failure: None,
            reverts: None,
            after: Arc::default(),
            pods: Arc::default(),
            down_members: Arc::default(),
        }
    }

    /// Returns the failure of a task that the deployment has started.
    fn failure(state: &State) -> Arc<TaskFailure> {
        Arc::new(TaskFailure {
            task: state.tasks.keys().next().unwrap().clone(),
            host: "a".to_owned(),
            agent: AgentId::new("a"),
            message: String::new(),
            state: TaskState::Failed,
            at: Timestamp::from_millis(3_000),
            version: Timestamp::from_millis(2_000),
            cause: FailureCause::Ended,
            exit_code: Some(1),
            reported_fault: None,
            container: None,
        })
    }

    /// Changes the entry of `/web`.
    fn update_entry(state: &mut State, change: impl FnOnce(&mut AppEntry)) {
        let mut entry = AppEntry::clone(&state.apps[&app_id("/web")]);
        change(&mut entry);
        state.apps.insert(app_id("/web"), Arc::new(entry));
    }

    /// Judges the deployment for four changes of `/web`: a new definition, its removal, another number of tasks, and a restart.
    fn judged(state: &State, deployment: &Deployment, now: u64) -> [LockHolder; 4] {
        judged_with(&QueueReports::default(), state, deployment, now)
    }

    /// Does the same while tasks wait for the reasons in `reports`.
    fn judged_with(
        reports: &QueueReports,
        state: &State,
        deployment: &Deployment,
        now: u64,
    ) -> [LockHolder; 4] {
        let mut state = state.clone();
        state.deployments.insert(deployment.id, Arc::new(deployment.clone()));
        for DeploymentAction { kind, app } in deployment.actions() {
            state.locks.insert(app.clone(), Lock { deployment: deployment.id, action: Some(*kind) });
        }
        let unchanged = Deploy::new(DeploymentId(Uuid::from_u128(2)));
        let put = PutApp { app: StoredApp(Arc::new(app("/web", json!({})))), expect: Expect::Absent };
        let defined = Deploy { put: vec![put], ..unchanged.clone() };
        let removed = Deploy { remove: vec![app_id("/web")], ..unchanged.clone() };
        let restarted = Deploy { restart: vec![app_id("/web")], ..unchanged };
        let agents = ObservedConditions::default();
        let changes = [(&defined, false), (&removed, false), (&defined, true), (&restarted, false)];
        changes.map(|(deploy, is_scaling)| {
            let (state, agents) = (&state, &agents);
            let now = Timestamp::from_millis(now);
            let mut holders = [LockHolder::new(deployment.id)];
            LockedChange { deploy, is_scaling, state, reports, agents, now }.mark_replaceable(&mut holders);
            let [holder] = holders;
            holder
        })
    }

    /// Returns whether each of the four changes may replace the deployment.
    fn answers(state: &State, deployment: &Deployment, now: u64) -> [bool; 4] {
        judged(state, deployment, now).map(|holder| holder.is_replaceable)
    }

    /// Two persons may scale an app, and the second number counts. A release goes on or ends only if a person says so.
    #[test]
    fn a_deployment_that_does_well_is_replaced_by_the_removal_and_a_number_by_another_one() {
        let state = upgrade(json!({}));
        assert_eq!(answers(&state, &deployment(RELEASE), LATER), [false, true, false, false]);
        assert_eq!(answers(&state, &deployment(SCALING), LATER), [false, true, true, false]);
    }

    #[test]
    fn a_new_definition_replaces_a_release_that_has_failed_or_goes_back() {
        let mut state = upgrade(json!({}));
        let stopped = Deployment { failure: Some(failure(&state)), ..deployment(RELEASE) };
        let reverted = Reverted { id: DeploymentId(Uuid::from_u128(3)), failure: None };
        let revert = Deployment { reverts: Some(Arc::new(reverted)), ..deployment(RELEASE) };
        assert_eq!(answers(&state, &stopped, LATER), [true, true, false, false]);
        assert_eq!(answers(&state, &revert, LATER), [true, true, true, false], "it rolls back all the same");
        let failed = Deployment { failure: stopped.failure.clone(), ..revert };
        assert_eq!(answers(&state, &failed, LATER), [true, true, false, false], "a person has to decide");
        let failures: Arc<[_]> = Arc::new([failure(&state)]);
        update_entry(&mut state, |entry| entry.failures = failures);
        assert_eq!(answers(&state, &deployment(RELEASE), LATER), [true, true, false, false]);
    }

    /// Nothing is under way while they wait for a person, and to roll back is one of the two decisions.
    #[test]
    fn a_new_definition_replaces_a_release_whose_canaries_are_not_promoted_by_themselves() {
        for (canary_seconds, is_replaced) in [(json!(null), true), (json!(600), false)] {
            let strategy = json!({"minimumHealthCapacity": 1, "maximumOverCapacity": 1, "canary": 1,
                "canarySeconds": canary_seconds});
            let mut state = upgrade(json!({ "upgradeStrategy": strategy }));
            let release = Release { app: app_id("/web"), has_canaries: true };
            let with_canary = Deployment { releases: Arc::new([release]), ..deployment(RELEASE) };
            assert!(!answers(&state, &with_canary, LATER)[0], "the canary has not run yet");
            let new = state.apps[&app_id("/web")].app.clone();
            add_task(&mut state, &new, &AgentId::new("a"), &[]);
            assert_eq!(answers(&state, &with_canary, LATER), [is_replaced, true, false, false]);
        }
    }

    /// Whether a correction has to be forced must not depend on how fast a person is.
    #[test]
    fn a_new_definition_replaces_a_deployment_of_an_app_that_serves_nothing_at_once() {
        let mut state = cluster(&[("a", "")]);
        add_app(&mut state, app("/web", json!({"version": "1970-01-01T00:00:02.000Z"})));
        assert_eq!(answers(&state, &deployment(CREATION), 2_000), [true, true, true, false]);
        assert_eq!(answers(&state, &deployment(RELEASE), 2_000), [true, true, false, false]);
        // The tasks of a crash loop serve for a moment.
        let (mut state, begun_at) = (upgrade(json!({})), Timestamp::from_millis(1));
        let delay = LaunchDelay { millis: 1, since: begun_at, grown_at: begun_at, begun_at };
        update_entry(&mut state, |entry| entry.delay = Some(delay));
        assert!([3_000, 5_000].iter().all(|now| answers(&state, &deployment(RELEASE), *now)[0]));
        assert!(!answers(&state, &deployment(RELEASE), LATER)[0], "a task has served for long enough");
    }

    /// Old tasks make room when they end, so an upgrade may go on by itself.
    #[test]
    fn a_new_definition_replaces_a_deployment_without_room_at_once_if_it_has_no_old_tasks() {
        let mut first = cluster(&[("a", "")]);
        let new =
            add_app(&mut first, app("/web", json!({"instances": 2, "version": "1970-01-01T00:00:02.000Z"})));
        add_task(&mut first, &new, &AgentId::new("a"), &[]);
        let mut report = QueueReport::new(Timestamp::from_millis(LATER));
        report.last_agents.processed = 1;
        report.last_agents.declined[Reason::InsufficientCpus as usize] = 1;
        let full: QueueReports = [(app_id("/web"), Arc::new(report))].into_iter().collect();
        let replaces = |state: &State, actions: &[(ActionKind, &str)], reports: &QueueReports, now: u64| {
            judged_with(reports, state, &deployment(actions), now)[0].is_replaceable
        };
        assert!(replaces(&first, CREATION, &full, LATER));
        assert!(
            !replaces(&first, CREATION, &QueueReports::default(), LATER),
            "the task is about to be placed"
        );
        let upgrade = upgrade(json!({"instances": 2}));
        assert_eq!([LATER, LATER + 60_000].map(|now| replaces(&upgrade, RELEASE, &full, now)), [false, true]);
    }

    #[test]
    fn new_tasks_may_take_some_time_to_pass_their_checks_before_a_new_definition_replaces_them() {
        let checks = json!([{"protocol": "HTTP", "delaySeconds": 15, "gracePeriodSeconds": 300, "intervalSeconds": 60,
            "ipProtocol": "IPv4", "maxConsecutiveFailures": 2, "timeoutSeconds": 20}]);
        let mut state = upgrade(json!({"healthChecks": checks}));
        let new = state.apps[&app_id("/web")].app.clone();
        let task = add_task(&mut state, &new, &AgentId::new("a"), &[]);
        let since = state.tasks[&task].condition_since.millis();
        let replaces = |millis: u64| answers(&state, &deployment(RELEASE), since + millis)[0];
        assert_eq!([STARTING_MILLIS - 1, STARTING_MILLIS].map(replaces), [false, true]);
    }

    /// The agent tries again for a minute, and a person corrects the name of the image sooner.
    #[test]
    fn a_new_definition_replaces_a_release_whose_image_was_not_pulled() {
        let (pulling, failed) = (progress_text("web:2", None), retry_text("web:2", "no such host"));
        for (progress, is_replaced) in [(pulling, false), (failed, true)] {
            let mut state = upgrade(json!({}));
            let new = state.apps[&app_id("/web")].app.clone();
            let task = add_task(&mut state, &new, &AgentId::new("a"), &[]);
            update_task(&mut state, &task, |task| {
                (task.condition, task.progress) = (Condition::Staging, progress.as_str().into());
            });
            assert_eq!(answers(&state, &deployment(RELEASE), LATER), [is_replaced, true, false, false]);
        }
    }

    /// A corrected group does not name the apps that its first version has removed.
    #[test]
    fn apps_that_the_deployment_has_removed_do_not_keep_a_change_from_replacing_it() {
        let state = upgrade(json!({}));
        let actions = [(ActionKind::RestartApplication, "/web"), (ActionKind::StopApplication, "/removed")];
        let stopped = Deployment { failure: Some(failure(&state)), ..deployment(&actions) };
        assert_eq!(answers(&state, &stopped, LATER), [true, true, false, false]);
        assert!(judged(&state, &stopped, LATER).iter().all(|holder| holder.other_apps.is_empty()));
    }

    #[test]
    fn a_deployment_of_other_apps_too_is_replaced_only_while_it_waits_for_another_one() {
        let mut state = upgrade(json!({}));
        add_app(&mut state, app("/other", json!({})));
        let failed = Deployment { failure: Some(failure(&state)), ..deployment(OF_TWO) };
        let after: Arc<[DeploymentId]> = Arc::new([DeploymentId(Uuid::from_u128(3))]);
        let waiting = Deployment { after: after.clone(), ..deployment(OF_TWO) };
        assert_eq!(answers(&state, &deployment(OF_TWO), LATER), [false; 4]);
        assert_eq!(answers(&state, &failed, LATER), [false; 4]);
        // To scale or restart the app would begin its upgrade before its turn.
        assert_eq!(answers(&state, &waiting, LATER), [true, true, false, false]);
        assert_eq!(
            answers(&state, &Deployment { after, ..failed }, LATER),
            [false; 4],
            "a person has to decide"
        );
        assert!(judged(&state, &waiting, LATER).iter().all(|holder| holder.other_apps == [app_id("/other")]));
    }
}
