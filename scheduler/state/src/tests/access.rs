//! Tests of access tokens, policies, secrets and the audit log.

use base::ids::GroupId;
use keys::{AccessToken, TokenHash};
use spec::app::group::GroupDefinition;
use spec::policy::{GroupLimits, Policy};

use super::*;
use crate::limits::{ACCESS_TOKENS_MAX, AUDIT_CHANGES_MAX, AUDIT_REFUSALS_MAX, SECRETS_MAX};
use crate::testing::fixture::job;
use crate::testing::runs::job_id;

fn group(path: &str) -> GroupId {
    GroupId::parse(path).unwrap()
}

fn requester(path: &str) -> Requester {
    let request = "PUT /v2/apps".to_owned();
    Requester {
        name: "ann".into(),
        group: group(path),
        address: None,
        request,
        wipes: false,
        overrides_protection: false,
        codes_refusal: false,
    }
}

fn token(role: AccessRole, path: &str, expires_at: u64) -> AccessTokenRecord {
    AccessTokenRecord {
        hash: AccessToken::generate().hash(),
        role,
        group: group(path),
        created_at: Timestamp::default(),
        expires_at: Some(Timestamp::from_millis(expires_at)),
        unix_user: None,
    }
}

impl TestState {
    /// Applies a command that a client has sent whose token is for this group.
    pub(super) fn requested(&mut self, path: &str, command: Command) -> Outcome {
        self.run(Command::FromClient(Box::new(ClientCommand { by: requester(path), command })))
    }

    fn access(&mut self, command: AccessCommand) -> Outcome {
        self.run(Command::Access(command))
    }

    fn set_policy(&mut self, path: &str, policy: Policy, limits: GroupLimits) {
        let policy = Some(GroupPolicy { policy, limits });
        assert_eq!(self.access(AccessCommand::SetPolicy { group: group(path), policy }), Outcome::Done);
    }

    /// Returns the command of `clusterctl apply --prune` for a folder `production` with this app and this group.
    fn apply_command(&mut self, put: &str, defined: &str) -> Command {
        let deploy = self.change(vec![app(put, json!({}))]);
        let groups = vec![GroupDefinition::of(group(defined))];
        let request = GroupRequest::Apply { name: "production".to_owned(), prune: true, groups };
        let change = GroupDeploy {
            parts: Default::default(),
            deploy,
            request,
            address: GroupId::root(),
            if_match: None,
            release: None,
        };
        Command::Group(GroupCommand::Deploy(Box::new(change)))
    }

    fn put_secret(&mut self, name: &str) -> Outcome {
        let secret = SecretRecord { sealed: vec![7], ..Default::default() };
        self.access(AccessCommand::PutSecret { name: name.into(), secret })
    }
}

/// Returns every kind of command about access, and a state in which they were applied.
pub(super) fn every_access_command() -> (Vec<Command>, State) {
    let at = Timestamp::from_millis(4_000_000_000_000);
    let (name, other): (Arc<str>, Arc<str>) = ("ann".into(), "other".into());
    let token = AccessTokenRecord {
        hash: TokenHash([9; 32]),
        role: AccessRole::Deploy,
        group: group("/shop"),
        created_at: Timestamp::from_millis(1),
        expires_at: Some(at),
        unix_user: None,
    };
    let limits =
        GroupLimits { tasks: Some(9), cpus: Some(1.5), mem: Some(2.0), disk: Some(3.0), gpus: Some(4) };
    let policy = Some(GroupPolicy { policy: Policy::strict(), limits });
    let refusal = AuditEntry::new(requester("/shop"), Some("no".to_owned()));
    let refusal = AuditEntry { subjects: vec!["/db".into()], left_out: 3, ..refusal };
    let changes = vec![AuditEntry::new(requester("/"), None)];
    let changes = [
        AccessCommand::AddToken { name, token },
        AccessCommand::RemoveToken { name: other.clone() },
        AccessCommand::RequireTokens { required: false },
        AccessCommand::SetPolicy { group: group("/shop"), policy },
        AccessCommand::PutSecret {
            name: "key".into(),
            secret: SecretRecord { sealed: vec![7], changed_at: at, ..Default::default() },
        },
        AccessCommand::RemoveSecret { name: other },
        AccessCommand::Record { changes, refusals: vec![refusal] },
    ];
    let command = Command::ResetDelay { app: id("/web") };
    let requested = Command::FromClient(Box::new(ClientCommand { by: requester("/"), command }));
    let commands: Vec<Command> = changes.into_iter().map(Command::Access).chain([requested]).collect();
    let mut test = TestState::new(0);
    commands.iter().for_each(|command| drop(test.run(command.clone())));
    (commands, test.state)
}

/// Returns the paths of the fields for which a change was refused; none if it was accepted.
fn refused_fields(outcome: Outcome) -> Vec<String> {
    match outcome {
        Outcome::Refused(RefusalReason::Invalid(violations)) => {
            violations.list.into_iter().map(|one| one.path).collect()
        }
        Outcome::Deployed { .. } | Outcome::Done => Vec::new(),
        other => panic!("{other:?}"),
    }
}

fn is_forbidden(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Refused(RefusalReason::Access(AccessRefusal::OtherGroup { .. })))
}

#[test]
fn a_token_changes_nothing_outside_of_its_group() {
    let mut test = TestState::new(1);
    test.run_app(app("/db/main", json!({"instances": 1})));
    let foreign = test.tasks("/db/main");
    for (put, is_refused) in [
        (vec!["/shop/web"], false),
        (vec!["/shopping/web"], true),
        (vec!["/shop/a", "/db/other"], true),
        (vec!["/web"], true),
    ] {
        let change = test.change(put.iter().map(|id| app(id, json!({}))).collect());
        let outcome = test.requested("/shop", Command::Deploy(change));
        assert_eq!(is_forbidden(&outcome), is_refused, "{put:?} {outcome:?}");
        test.complete_all();
    }
    let remove = Deploy { remove: vec![id("/db/main")], ..test.change(vec![]) };
    let policy = AccessCommand::SetPolicy { group: group("/shop"), policy: None };
    let new_job = |id| Command::Job(JobCommand::Create { job: job(id, json!({}), json!({"cmd": "x"})) });
    let secret = SecretRecord { sealed: vec![7], ..Default::default() };
    let put_secret =
        |name: &str| Command::Access(AccessCommand::PutSecret { name: name.into(), secret: secret.clone() });
    for (command, is_refused) in [
        (Command::Deploy(remove), true),
        (Command::KillTasks { tasks: foreign, wipe: false, reason: KillReason::Requested }, true),
        (Command::KillTasks { tasks: vec![], wipe: false, reason: KillReason::Requested }, false),
        (Command::ForgetAgent { id: test.agent(0) }, true),
        (Command::Access(policy), true),
        (new_job("shop.report"), false),
        (new_job("db.report"), true),
        (put_secret("shop/key"), false),
        (put_secret("key"), true),
    ] {
        let outcome = test.requested("/shop", command.clone());
        assert_eq!(is_forbidden(&outcome), is_refused, "{command:?} {outcome:?}");
    }
}

/// Names join the parts of an id with dashes.
#[test]
fn a_token_gets_no_requests_of_another_group_by_its_dns_name() {
    let mut test = TestState::new(0);
    test.deploy(vec![app("/shop-eu/web", json!({}))]);
    test.complete_all();
    let with_dashes = format!("/eu/web-sh{}op", "-".repeat(60));
    for (by, put, is_refused) in [
        ("/eu", "/eu/shop/web", true),
        ("/eu", &*with_dashes, true),
        ("/eu", "/eu/shop/api", false),
        ("/eu", "/eu/shop-api", false),
        ("/", "/eu/shop/web", false),
    ] {
        let change = test.change(vec![app(put, json!({}))]);
        let refused = refused_fields(test.requested(by, Command::Deploy(change)));
        assert_eq!(refused, if is_refused { vec!["/id"] } else { vec![] }, "{by} {put}");
        test.complete_all();
    }
    // An app that has the name already can still be changed.
    let change = test.change(vec![app("/eu/shop/web", json!({"cmd": "other"}))]);
    assert!(refused_fields(test.requested("/eu", Command::Deploy(change))).is_empty());
}

/// The other group gets the name while the tasks of a deleted app end.
#[test]
fn a_revert_brings_no_app_back_into_the_dns_name_of_another_group() {
    // Masters of 0.2 bring it back, and all must agree. The leader reverts without a client.
    for (master, by, is_refused) in [
        (None, Some("/eu"), true),
        (None, None, true),
        (None, Some("/"), false),
        (Some("0.2.0"), None, false),
    ] {
        let (mut test, _) = TestState::with_running(app("/eu/shop/pay", json!({"instances": 1})));
        test.add_master(master);
        let deletion = Deploy { remove: vec![id("/eu/shop/pay")], ..test.change(vec![]) };
        let running = deletion.id;
        test.run(Command::Deploy(deletion));
        test.deploy(vec![app("/shop-eu/pay", json!({}))]);
        let refusal = test.state.revert_refusal(&test.state.deployments[&running], test.state.now);
        assert_eq!(refusal.is_some(), master.is_none(), "the leader tries no revert that is refused");
        let revert = Command::RevertDeployment { id: running, deployment: deployment(50) };
        let outcome = match by {
            Some(group) => test.requested(group, revert),
            None => test.run(revert),
        };
        let expected = if is_refused { vec!["/id"] } else { vec![] };
        assert_eq!(refused_fields(outcome), expected, "{master:?} {by:?}");
        assert_eq!(test.state.deployments.contains_key(&running), is_refused);
    }
}

/// Others may apply a folder under the same name, and an apply does not take their groups.
#[test]
fn an_apply_concerns_only_the_group_of_its_token() {
    let mut test = TestState::new(0);
    for (by, put, defined, is_refused) in [
        ("/db", "/db/main", "/db/empty", false),
        ("/shop", "/shop/web", "/shop", false),
        ("/shop", "/shop/web", "/db/empty", true),
        ("/db/eu", "/db/eu/copy", "/db", false),
    ] {
        let command = test.apply_command(put, defined);
        let outcome = test.requested(by, command);
        assert_eq!(is_forbidden(&outcome), is_refused, "{by} {put} {defined}: {outcome:?}");
        test.complete_all();
    }
    let applied: Vec<&str> = test.state.apply_sets.keys().map(|path| &**path).collect();
    assert_eq!(applied, ["/db/empty", "/db/eu/copy", "/db/main", "/shop", "/shop/web"]);
}

/// What others have applied under the same name, and a group around that of the token, count for nothing.
#[test]
fn a_repeated_apply_of_a_group_changes_nothing() {
    let mut test = TestState::new(0);
    let requested =
        |by: &str, command| Command::FromClient(Box::new(ClientCommand { by: requester(by), command }));
    for (by, put, defined) in [("/db", "/db/main", "/db"), ("/shop/eu", "/shop/eu/web", "/shop")] {
        let command = requested(by, test.apply_command(put, defined));
        assert!(!test.state.is_unchanged_by(&command), "{by}");
        let outcome = test.run(command);
        assert!(matches!(outcome, Outcome::Deployed { .. }), "{outcome:?}");
        test.complete_all();
    }
    let again = test.apply_command("/shop/eu/web", "/shop");
    assert_eq!(removed_by(&test, &again), [id("/db/main")], "an administrator removes it");
    let again = requested("/shop/eu", again);
    assert!(removed_by(&test, &again).is_empty() && test.state.is_unchanged_by(&again));
}

/// A forced change would cancel a deployment that others need.
#[test]
fn a_token_cancels_no_deployment_that_changes_other_groups() {
    let mut test = TestState::new(0);
    test.deploy(vec![app("/shop/web", json!({})), app("/db/main", json!({}))]);
    let change = test.change(vec![app("/shop/web", json!({"cmd": "other"}))]);
    let forced = Command::Deploy(Deploy { force: true, ..change });
    let running = test.state.deployments.keys().next().copied().unwrap();
    let cancel = Command::CancelDeployment { id: running };
    assert!(is_forbidden(&test.requested("/shop", forced.clone())));
    assert!(is_forbidden(&test.requested("/shop", cancel)));
    assert!(test.state.deployments.contains_key(&running));
    assert!(matches!(test.requested("/", forced), Outcome::Deployed { .. }));
}

#[test]
fn the_policy_of_a_group_is_for_new_tasks() {
    let mut test = TestState::new(0);
    let as_root = |fields: Value| {
        let mut whole = json!({"user": "root"});
        whole.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        app("/shop/old", whole)
    };
    test.settle(vec![as_root(json!({"instances": 2}))]);
    test.set_policy("/", Policy::strict(), GroupLimits::default());
    for (change, paths) in [
        (as_root(json!({"instances": 2})), vec![]),
        (as_root(json!({"instances": 1})), vec![]),
        (as_root(json!({"instances": 2})), vec!["/user"]),
        (as_root(json!({"instances": 1, "cmd": "new"})), vec!["/user"]),
        (app("/shop/new", json!({"user": "root"})), vec!["/user"]),
        (app("/shop/new", json!({})), vec![]),
    ] {
        assert_eq!(refused_fields(test.deploy(vec![change.clone()])), paths, "{change:?}");
        test.complete_all();
    }
    let allow_root = Policy { allow_root: Some(true), ..Policy::default() };
    test.set_policy("/shop", allow_root, GroupLimits::default());
    assert_eq!(refused_fields(test.deploy(vec![as_root(json!({"instances": 3}))])), [""; 0]);
    test.complete_all();
    assert_eq!(refused_fields(test.deploy(vec![app("/db", json!({"user": "root"}))])), ["/user"]);
    for (id, paths) in [("shop.a", vec![]), ("db.a", vec!["/user"])] {
        let job = job(id, json!({}), json!({"cmd": "x", "user": "root"}));
        assert_eq!(refused_fields(test.run(Command::Job(JobCommand::Create { job }))), paths, "{id}");
    }
}

#[test]
fn all_apps_of_a_group_share_its_limits() {
    let mut test = TestState::with_settled(0, vec![app("/shop/a", json!({"instances": 4}))]);
    let limits = GroupLimits { tasks: Some(5), cpus: Some(0.4), ..GroupLimits::default() };
    test.set_policy("/shop", Policy::default(), limits);
    for (path, fields, is_refused) in [
        ("/shop/b/c", json!({"instances": 1}), true),
        ("/shop/b/c", json!({"instances": 1, "cpus": 0}), false),
        ("/shop/d", json!({"instances": 1, "cpus": 0}), true),
        ("/shop/a", json!({"instances": 3}), false),
        ("/shop/d", json!({"instances": 1}), false),
        ("/db", json!({"instances": 100}), false),
    ] {
        let refused = refused_fields(test.deploy(vec![app(path, fields.clone())]));
        assert_eq!(!refused.is_empty(), is_refused, "{path} {fields}: {refused:?}");
        test.complete_all();
    }
    test.set_policy("/shop", Policy::default(), GroupLimits { tasks: Some(1), ..limits });
    assert_eq!(refused_fields(test.deploy(vec![app("/shop/a", json!({"instances": 2}))])), [""; 0]);
}

/// A token for the group `/shop` may create the app `/shop` and the job `shop`.
#[test]
fn an_app_or_a_job_with_the_id_of_a_group_has_its_policy_and_counts_in_its_limits() {
    let mut test = TestState::new(0);
    test.set_policy("/shop", Policy::strict(), GroupLimits { tasks: Some(2), ..GroupLimits::default() });
    let deploy = |test: &mut TestState, fields| {
        let refused = refused_fields(test.deploy(vec![app("/shop", fields)]));
        test.complete_all();
        !refused.is_empty()
    };
    let create = |test: &mut TestState, id| {
        let job = job(id, json!({}), json!({}));
        !refused_fields(test.run(Command::Job(JobCommand::Create { job }))).is_empty()
    };
    assert!(deploy(&mut test, json!({"instances": 1, "user": "root"})));
    assert!(deploy(&mut test, json!({"instances": 3})));
    assert!(!deploy(&mut test, json!({"instances": 1})));
    assert!(!create(&mut test, "shop"));
    assert!(create(&mut test, "shop.other"), "the app and the job have a task each");
}

#[test]
fn persistent_volumes_count_in_the_limit_for_the_disk() {
    let mut test = TestState::new(0);
    test.set_policy("/", Policy::default(), GroupLimits { disk: Some(25.0), ..GroupLimits::default() });
    // Each instance has 1 MiB and a volume of 10.
    let db = |instances: u32| vec![resident(json!({"disk": 1, "instances": instances}))];
    test.settle(db(2));
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    let roles = json!({"roles": [{"name": "worker"}]});
    let job = job("train", roles, json!({"disk": 1, "volumes": [volume]}));
    assert_eq!(refused_fields(test.run(Command::Job(JobCommand::Create { job }))), ["/"]);
    assert_eq!(refused_fields(test.deploy(db(3))), ["/"]);
}

/// Without it they may fill the disk, and counted as 0.
#[test]
fn apps_and_jobs_name_their_disk_where_a_group_limits_it() {
    let limits = GroupLimits { disk: Some(10.0), ..GroupLimits::default() };
    let mut test = TestState::with_settled(0, vec![app("/shop/old", json!({"instances": 2}))]);
    test.set_policy("/shop", Policy::default(), limits);
    let job = job("shop.a", json!({}), json!({}));
    assert_eq!(refused_fields(test.run(Command::Job(JobCommand::Create { job }))), ["/disk"]);
    for (path, fields, refused) in [
        ("/shop/new", json!({}), vec!["/disk"]),
        ("/shop/new", json!({"disk": 2}), vec![]),
        ("/shop/old", json!({"instances": 1}), vec![]),
        ("/db", json!({}), vec![]),
    ] {
        let found = refused_fields(test.deploy(vec![app(path, fields)]));
        assert_eq!(found, refused, "{path}");
        test.complete_all();
    }
}

#[test]
fn an_app_with_persistent_volumes_changes_its_disk_where_a_group_limits_it() {
    let with_disk = |disk: u32| vec![resident(json!({"disk": disk, "cmd": format!("run {disk}")}))];
    let fixed = ["/app(0)/disk"];
    let mut test = TestState::new(1);
    // From level 16 on no limit is needed.
    test.add_master(Some("0.3.0+level.15"));
    test.settle(with_disk(0));
    assert_eq!(refused_fields(test.deploy(with_disk(2))), fixed, "as in Marathon without a limit");
    test.set_policy("/", Policy::default(), GroupLimits { disk: Some(100.0), ..GroupLimits::default() });
    assert_eq!(refused_fields(test.deploy(with_disk(2))), [""; 0]);
    let id = *test.state.deployments.keys().next().unwrap();
    test.run(Command::RevertDeployment { id, deployment: deployment(50) });
    assert_eq!(test.entry("/db").app.resources().disk_mib, 0, "a release that fails goes back");
    test.complete_all();
    test.settle(with_disk(2));
    assert_eq!(refused_fields(test.deploy(with_disk(3))), [""; 0], "a size that is too small is corrected");
}

#[test]
fn a_client_reverts_to_nothing_that_it_could_not_deploy() {
    let mut test = TestState::with_settled(0, vec![app("/shop/a", json!({"instances": 4}))]);
    test.set_policy("/shop", Policy::default(), GroupLimits { tasks: Some(5), ..GroupLimits::default() });
    test.deploy(vec![app("/shop/a", json!({"instances": 1}))]);
    let running = test.state.deployments.keys().next().copied().unwrap();
    assert_eq!(refused_fields(test.deploy(vec![app("/shop/b", json!({"instances": 4}))])), [""; 0]);
    let revert = Command::RevertDeployment { id: running, deployment: deployment(50) };
    assert_eq!(refused_fields(test.requested("/shop", revert.clone())), ["/"]);
    assert_eq!(test.entry("/shop/a").app.instances, 1);
    assert!(test.state.deployments.contains_key(&running));
    assert!(matches!(test.run(revert), Outcome::Deployed { .. }), "the leader ends a failed release");
}

/// The leader goes back without a check, since a refusal would leave the definition that does not work.
#[test]
fn others_do_not_get_what_a_release_goes_back_to() {
    for fails in [true, false] {
        let (mut test, _old) = TestState::with_running(app("/shop/a", json!({"instances": 4})));
        let limits = GroupLimits { cpus: Some(0.5), ..GroupLimits::default() };
        test.set_policy("/shop", Policy::default(), limits);
        test.deploy(vec![app("/shop/a", json!({"instances": 4, "cpus": 0.01, "cmd": "new"}))]);
        let release =
            test.state.deployments.values().next().map(|release| (release.id, release.releases.len()));
        let Some((release, 1)) = release else { panic!("{release:?}") };
        let others = |instances: u32| vec![app("/shop/b", json!({"instances": instances}))];
        assert_eq!(refused_fields(test.deploy(others(2))), ["/"]);
        assert_eq!(refused_fields(test.deploy(others(1))), [""; 0]);
        if fails {
            let task = test.place("/shop/a", 1, &[31_010]);
            let new = task.into_iter().find(|task| test.task(task).watched_since.is_some());
            test.report_state(&new.expect("a new task"), TaskState::Failed);
            assert!(test.state.deployments[&release].is_stopped());
            let forced = test.change(others(2));
            assert_eq!(refused_fields(test.run(Command::Deploy(Deploy { force: true, ..forced }))), ["/"]);
            test.run(Command::RevertDeployment { id: release, deployment: deployment(50) });
            assert_eq!(test.entry("/shop/a").app.cpus, 0.1);
        }
        test.complete_all();
        let forced = test.change(others(4));
        let refused = refused_fields(test.run(Command::Deploy(Deploy { force: true, ..forced })));
        assert_eq!(refused.is_empty(), !fails, "a complete release keeps nothing for its old definition");
    }
}

/// The forced change cancels the deployment of both apps, and the release of the first one goes on after it.
#[test]
fn a_forced_change_does_not_get_what_the_release_of_another_app_goes_back_to() {
    let (mut test, _old) = TestState::with_running(app("/shop/a", json!({"instances": 4})));
    let other = |cpus: f64| app("/shop/b", json!({"instances": 1, "cpus": cpus}));
    test.settle(vec![other(0.01)]);
    let limits = GroupLimits { cpus: Some(0.5), ..GroupLimits::default() };
    test.set_policy("/shop", Policy::default(), limits);
    test.deploy(vec![app("/shop/a", json!({"instances": 4, "cpus": 0.01, "cmd": "new"})), other(0.02)]);
    for (cpus, is_refused) in [(0.2, true), (0.05, false)] {
        let forced = test.change(vec![other(cpus)]);
        let refused = refused_fields(test.run(Command::Deploy(Deploy { force: true, ..forced })));
        assert_eq!(!refused.is_empty(), is_refused, "{cpus}: {refused:?}");
    }
}

#[test]
fn memory_counts_as_far_as_tasks_may_use_it() {
    let docker = json!({"image": "i", "forcePullImage": false, "privileged": false,
        "parameters": [{"key": "memory", "value": "1g"}]});
    let mut test = TestState::new(0);
    let limits = GroupLimits { mem: Some(512.0), ..GroupLimits::default() };
    test.set_policy("/shop", Policy::strict(), limits);
    for (fields, path) in [
        (json!({"resourceLimits": {"mem": "unlimited"}}), "/"),
        (json!({"resourceLimits": {"mem": 1024}}), "/"),
        (
            json!({"container": {"type": "DOCKER", "volumes": [], "docker": docker}}),
            "/container/docker/parameters",
        ),
    ] {
        let refused = refused_fields(test.deploy(vec![app("/shop/a", fields.clone())]));
        assert_eq!(refused, [path], "{fields}");
        test.complete_all();
    }
    let accepted = app("/shop/a", json!({"resourceLimits": {"mem": 128}}));
    assert_eq!(refused_fields(test.deploy(vec![accepted])), [""; 0]);
}

#[test]
fn a_run_of_each_job_counts_in_the_groups_around_it() {
    let mut test = TestState::new(0);
    let limits = GroupLimits { tasks: Some(3), cpus: Some(5.0), ..GroupLimits::default() };
    test.set_policy("/shop", Policy::default(), limits);
    let roles = |instances: u32| json!({"roles": [{"name": "worker", "instances": instances, "cpus": 2}]});
    for (id, fields, is_refused) in [
        ("shop-a.b", roles(9), false),
        ("shop.a", roles(3), true),
        ("shop.a", roles(2), false),
        ("shop.b.c", json!({}), false),
        ("shop.d", json!({}), true),
        ("shop", json!({}), true),
        ("shops.d", json!({}), false),
    ] {
        let job = job(id, fields, json!({"cmd": "x", "cpus": 1}));
        let refused = refused_fields(test.run(Command::Job(JobCommand::Create { job })));
        assert_eq!(!refused.is_empty(), is_refused, "{id}: {refused:?}");
    }
}

#[test]
fn all_active_runs_count() {
    let limits = GroupLimits { tasks: Some(3), ..GroupLimits::default() };
    let mut test = TestState::with_jobs([job("shop.a", json!({}), json!({}))]);
    test.set_policy("/shop", Policy::default(), limits);
    let start = JobCommand::Start { job: job_id("shop.a"), planned_for: None };
    let outcomes = (0..5).map(|_| test.run_job(start.clone()));
    let started = outcomes.filter(|outcome| matches!(outcome, Outcome::RunStarted { .. })).count();
    assert_eq!(started, 3);
    let refused = refused_fields(test.deploy(vec![app("/shop/web", json!({"instances": 1}))]));
    assert!(!refused.is_empty());
    let refusal = test.refused(start.clone()).to_string();
    for part in ["4 tasks, and the limit is 3", "clusterctl policies set /shop", "when others have ended"] {
        assert!(refusal.contains(part), "{refusal}");
    }
    let run = test.state.runs.keys().next().unwrap().clone();
    test.run_job(JobCommand::Stop { run, reason: StopReason::Requested });
    assert!(matches!(test.run_job(start), Outcome::RunStarted { .. }));
}

#[test]
fn a_run_that_follows_another_job_counts_too() {
    let after = job("shop.b", json!({"dependencies": [{"id": "shop.a"}]}), json!({}));
    let mut test = TestState::with_jobs([job("shop.a", json!({}), json!({})), after]);
    let limits = GroupLimits { tasks: Some(2), ..GroupLimits::default() };
    test.set_policy("/shop", Policy::default(), limits);
    test.advance(1_000);
    let run = test.start("shop.a");
    let task = test.place_run(&run);
    test.report_state(&task, TaskState::Running);
    test.report_state(&task, TaskState::Finished);
    let active: Vec<&str> = test.state.runs.keys().map(|run| run.job.as_str()).collect();
    assert_eq!(active, ["shop.b"], "each job can have one run");
    let second = JobCommand::Start { job: job_id("shop.b"), planned_for: None };
    assert!(matches!(test.refused(second), JobRefusal::OverLimit(_)));
}

/// Limits are judged by them.
#[test]
fn the_sums_of_a_group_follow_its_jobs_and_their_runs() {
    let schedule = json!({"schedules": [{"id": "s", "cron": "* * * * *", "concurrencyPolicy": "ALLOW"}]});
    let mut test = TestState::with_jobs([job("shop.a", schedule, json!({}))]);
    let limits = GroupLimits { tasks: Some(2), ..GroupLimits::default() };
    test.set_policy("/shop", Policy::default(), limits);
    let used = |test: &TestState| {
        assert_eq!(broken_invariants(&test.state), [""; 0]);
        assert_eq!(State::restore(test.state.snapshot().collect::<Vec<_>>()).as_ref(), Ok(&test.state));
        test.state.group_use.get("/shop").map_or(0, |sums| sums.total().0)
    };
    assert_eq!(used(&test), 1, "it can always start one run");
    let [first, _, waiting] = [1_020_000, 1_080_000, 1_140_000].map(|at| {
        test.at = at;
        let planned_for = Some(Timestamp::from_millis(at));
        match test.run_job(JobCommand::Start { job: job_id("shop.a"), planned_for }) {
            Outcome::RunStarted { id } => id,
            other => panic!("{other:?}"),
        }
    });
    assert_eq!(used(&test), 2, "the third one waits");
    test.run_job(JobCommand::Stop { run: first, reason: StopReason::Requested });
    assert_eq!(used(&test), 1);
    test.place_run(&waiting);
    assert_eq!(used(&test), 2);
    test.run_job(JobCommand::Remove { job: job_id("shop.a"), stops_runs: true });
    assert_eq!((test.state.runs.len(), used(&test)), (1, 0), "its task still ends");
}

#[test]
fn a_token_makes_no_job_depend_on_one_of_another_group() {
    let after = |id: &str, on: &str| job(id, json!({"dependencies": [{"id": on}]}), json!({}));
    let mut test = TestState::with_jobs([job("db.a", json!({}), json!({})), after("shop.b", "db.a")]);
    let create = Command::Job(JobCommand::Create { job: after("shop.c", "db.a") });
    assert!(is_forbidden(&test.requested("/shop", create)));
    let job = after("shop.b", "db.a");
    let update = Command::Job(JobCommand::Update { job, keeps_schedules: true });
    assert_eq!(test.requested("/shop", update), Outcome::Done, "an administrator has allowed it");
    let remove = Command::Job(JobCommand::Remove { job: job_id("db.a"), stops_runs: true });
    let refusal = format!("{:?}", test.requested("/db", remove));
    assert!(refusal.contains("Dependents") && !refusal.contains("shop.b"), "{refusal}");
}

#[test]
fn secrets_are_for_everything_in_their_group() {
    let with_secret = |path: &str, source: &str| {
        app(path, json!({"secrets": {"s": {"source": source}}, "env": {"A": {"secret": "s"}}}))
    };
    let mut test = TestState::new(0);
    assert_eq!(refused_fields(test.deploy(vec![with_secret("/before", "x")])), [""; 0]);
    test.complete_all();
    for (name, is_valid) in
        [("shop/DB_PASSWORD", true), ("key", true), ("/key", false), ("a//b", false), ("", false)]
    {
        assert_eq!(test.put_secret(name) == Outcome::Done, is_valid, "{name}");
    }
    for (path, source, is_refused) in [
        ("/shop/web", "shop/DB_PASSWORD", false),
        ("/shop/a/b", "/shop/DB_PASSWORD", false),
        ("/db/main", "shop/DB_PASSWORD", true),
        ("/db/main", "key", false),
        ("/db/other", "unknown", true),
    ] {
        let refused = refused_fields(test.deploy(vec![with_secret(path, source)]));
        assert_eq!(!refused.is_empty(), is_refused, "{path} {source}: {refused:?}");
        test.complete_all();
    }
}

#[test]
fn new_apps_of_one_group_leave_deployments_to_others() {
    let mut test = TestState::new(0);
    // No agent runs the apps, so that no deployment ends.
    let create = |test: &mut TestState, by: &str, name: &str| {
        let change = test.change(vec![app(&format!("{by}/{name}"), json!({}))]);
        matches!(test.requested(by, Command::Deploy(change)), Outcome::Deployed { .. })
    };
    let create_all = |test: &mut TestState, kind: &str| {
        (0..DEPLOYMENTS_MAX).filter(|n| create(test, "/att", &format!("{kind}{n}"))).count()
    };
    assert_eq!(create_all(&mut test, "a"), DEPLOYMENTS_MAX / 2);
    assert!(create(&mut test, "/v", "web"));
    // Changes of apps are not limited, and take no places.
    for n in 0..DEPLOYMENTS_MAX / 2 {
        let change = test.change(vec![app(&format!("/att/a{n}"), json!({"cmd": "other"}))]);
        let forced = Command::Deploy(Deploy { force: true, ..change });
        assert!(matches!(test.requested("/att", forced), Outcome::Deployed { .. }));
    }
    create_all(&mut test, "b");
    assert!(test.state.deployments.len() >= DEPLOYMENTS_MAX);
    assert!(create(&mut test, "/v", "db"));
}

#[test]
fn secrets_of_one_group_leave_places_to_others() {
    let mut test = TestState::new(0);
    let put = |test: &mut TestState, by: &str, name: String| {
        let secret = SecretRecord { sealed: vec![7], ..Default::default() };
        let command = AccessCommand::PutSecret { name: name.into(), secret };
        test.requested(by, Command::Access(command)) == Outcome::Done
    };
    let accepted = (0..SECRETS_MAX).filter(|n| put(&mut test, "/att", format!("att/key{n}"))).count();
    assert_eq!(accepted, SECRETS_MAX / 2);
    assert!(put(&mut test, "/att", "att/key0".to_owned()), "it exists");
    assert!(put(&mut test, "/v", "v/key".to_owned()));
}

#[test]
fn tokens_end_and_are_bounded() {
    let mut test = TestState::new(0);
    let add = |name: &str, token| AccessCommand::AddToken { name: name.into(), token };
    let end = test.at + 1_000;
    assert!(matches!(test.access(AccessCommand::RequireTokens { required: true }), Outcome::Refused(_)));
    let first = token(AccessRole::Admin, "/", end);
    assert_eq!(test.access(add("ann", first.clone())), Outcome::Done);
    assert_eq!(test.access(AccessCommand::RequireTokens { required: true }), Outcome::Done);
    assert!(matches!(test.access(add("ann", token(AccessRole::View, "/", end))), Outcome::Refused(_)));
    assert!(matches!(test.access(add("bob", token(AccessRole::Operate, "/shop", end))), Outcome::Refused(_)));
    let known =
        |test: &TestState| test.state.access.token(first.hash, Timestamp::from_millis(test.at)).is_some();
    assert!(known(&test));
    for n in 1..ACCESS_TOKENS_MAX {
        assert_eq!(test.access(add(&n.to_string(), token(AccessRole::View, "/", end))), Outcome::Done);
    }
    assert!(matches!(test.access(add("more", token(AccessRole::View, "/", end))), Outcome::Refused(_)));
    test.advance(1_000);
    assert!(!known(&test));
    assert_eq!(test.access(add("ann", token(AccessRole::View, "/shop", end + 1_000))), Outcome::Done);
    assert_eq!(test.access(AccessCommand::RemoveToken { name: "ann".into() }), Outcome::Done);
    assert_eq!(broken_invariants(&test.state), [""; 0]);
}

#[test]
fn the_audit_log_has_the_latest_changes_and_refusals() {
    let mut test = TestState::new(0);
    let change = test.change(vec![app("/shop/web", json!({"env": {"PASSWORD": "hunter2"}}))]);
    test.requested("/", Command::Deploy(change));
    let refused = test.change(vec![app("/db", json!({}))]);
    test.requested("/shop", Command::Deploy(refused));
    let entries = test.state.access.audit.after(0);
    let subjects = |path: &str| vec![Arc::<str>::from(path)];
    let summary: Vec<_> =
        entries.iter().map(|entry| (entry.number, entry.refusal.is_some(), &entry.subjects)).collect();
    assert_eq!(summary, [(1, false, &subjects("/shop/web")), (2, true, &subjects("/db"))]);
    let audit = &test.state.access.audit;
    assert_eq!((audit.changes.len(), audit.refusals.len()), (1, 1), "refused requests push out no changes");
    assert!(!format!("{entries:?}").contains("hunter2"));
    // A change that is computed again is one change.
    let stale = Deploy { id: deployment(99), ..test.change(vec![app("/shop/web", json!({"cmd": "a"}))]) };
    test.complete_all();
    test.settle(vec![app("/shop/web", json!({"cmd": "b"}))]);
    assert!(matches!(
        test.requested("/", Command::Deploy(stale)),
        Outcome::Refused(RefusalReason::Changed(_))
    ));
    assert_eq!(test.state.access.audit.last_number(), 2);

    let refusals = vec![entries[1].clone(); AUDIT_REFUSALS_MAX + 5];
    test.access(AccessCommand::Record { changes: Vec::new(), refusals });
    for _ in 0..AUDIT_CHANGES_MAX {
        test.requested("/", Command::ResetDelay { app: id("/shop/web") });
    }
    let audit = &test.state.access.audit;
    assert_eq!((audit.changes.len(), audit.refusals.len()), (AUDIT_CHANGES_MAX, AUDIT_REFUSALS_MAX));
    let last = audit.last_number();
    assert_eq!(audit.after(last - 2).iter().map(|entry| entry.number).collect::<Vec<_>>(), [last - 1, last]);
    let group = format!("/{}", "a".repeat(60)).repeat(8);
    let long_ids = (0..9).map(|number| app(&format!("{group}/{number}"), json!({}))).collect();
    let change = test.change(long_ids);
    test.requested("/", Command::Deploy(change));
    let latest = test.state.access.audit.after(last);
    assert_eq!(latest[0].subjects.len(), 2, "ids do not fill the memory of the masters");
    assert_eq!(broken_invariants(&test.state), [""; 0]);
}

#[test]
fn the_audit_log_has_no_password_of_an_address_that_was_refused() {
    let mut test = TestState::new(0);
    let policy = Policy { fetch: Some(Vec::new()), ..Policy::default() };
    test.set_policy("/shop", policy, GroupLimits::default());
    let uri = "https://ann:hunter2@example.org/a.tgz";
    let fetch = json!({"fetch": [{"uri": uri, "extract": true, "executable": false, "cache": false}]});
    let change = test.change(vec![app("/shop/web", fetch)]);
    assert_eq!(refused_fields(test.requested("/", Command::Deploy(change))), ["/fetch"]);
    let refusal = test.state.access.audit.after(0)[0].refusal.clone().unwrap();
    assert!(
        refusal.contains("@example.org/a.tgz is not allowed") && !refusal.contains("hunter2"),
        "{refusal}"
    );
}

#[test]
fn everything_is_in_log_entries_and_snapshots() {
    let mut test = TestState::new(0);
    test.state.access = Access::strict();
    test.access(AccessCommand::AddToken {
        name: "ann".into(),
        token: token(AccessRole::Deploy, "/shop", u64::MAX),
    });
    test.put_secret("shop/key");
    let change = test.change(vec![app("/shop/web", json!({}))]);
    let by = Requester { address: Some([10, 0, 0, 1].into()), ..requester("/shop") };
    let request = ClientCommand { by, command: Command::Deploy(change) };
    let command = Command::FromClient(Box::new(request.clone()));
    let entry =
        CommandEntry { at: Timestamp::from_millis(test.at), seed: 1, commands: vec![command.clone()] };
    assert_eq!(CommandEntry::decode(&entry.encode(FeatureLevel::NEWEST)), Ok(entry.clone()));
    let by_serde = postcard::to_allocvec(&command).unwrap();
    let by_hand = entry.encode(FeatureLevel::NEWEST);
    assert!(
        by_hand.windows(8).any(|bytes| *bytes == by_serde[..8]),
        "the number of the command is another one"
    );
    test.run(command.clone());
    let refusal = AuditEntry::new(requester("/shop"), Some("no".to_owned()));
    test.access(AccessCommand::Record { changes: vec![refusal.clone()], refusals: vec![refusal] });
    let chunks: Vec<Vec<u8>> = test.state.snapshot().collect();
    assert_eq!(State::restore(&chunks).as_ref(), Ok(&test.state));

    // Nested requests could overflow the stack of a master that reads them.
    let nested = ClientCommand { command, ..request };
    let commands = vec![Command::FromClient(Box::new(nested))];
    assert!(CommandEntry::decode(&CommandEntry { commands, ..entry }.encode(FeatureLevel::NEWEST)).is_err());
}

#[test]
fn only_what_is_in_a_group_is_visible_in_it() {
    let mut test = TestState::new(1);
    for name in ["shop.report", "db.report"] {
        let job = job(name, json!({}), json!({"cmd": "x"}));
        test.run(Command::Job(JobCommand::Create { job }));
    }
    let mut states = vec![test.state.clone()];
    for path in ["/shop/web", "/shopping/web", "/db"] {
        test.settle(vec![app(path, json!({"instances": 1}))]);
    }
    states.push(test.state.clone());
    test.place("/shop/web", 0, &[31_000]);
    test.place("/db", 0, &[31_001]);
    for name in ["shop/key", "db/key", "key"] {
        assert_eq!(test.put_secret(name), Outcome::Done);
    }
    test.deploy(vec![app("/shop/web", json!({"cmd": "b"})), app("/db", json!({"cmd": "hidden-command"}))]);
    test.access(AccessCommand::AddToken {
        name: "token-of-ann".into(),
        token: token(AccessRole::Admin, "/", u64::MAX),
    });

    let visible = test.state.visible_in(&group("/shop"));
    let shown = format!("{:?}", State { agents: imbl::OrdMap::new(), ..visible.clone() });
    for hidden in ["/db", "shopping", "db.report", "db/key", "hidden-command", "token-of-ann"] {
        assert!(!shown.contains(hidden), "{hidden} is visible: {shown}");
    }
    assert_eq!((visible.apps.len(), visible.tasks.len(), visible.jobs.len()), (1, 1, 1));
    assert_eq!((visible.deployments.len(), visible.access.secrets.len()), (1, 2));
    assert_eq!(test.state.visible_in(&GroupId::root()).apps, test.state.apps);
    for path in ["/shop", "/shop/eu"] {
        let visible = test.state.visible_in(&group(path));
        assert!(visible.groups.keys().eq([&group("/shop")]), "{path}: {:?}", visible.groups);
    }
    let shop = Arc::make_mut(test.state.groups.get_mut("/shop").unwrap());
    shop.dependencies = vec![group("/db"), group("/shop/eu/db")];
    for (path, dependencies) in [("/shop", 2), ("/shop/eu", 1)] {
        let visible = test.state.visible_in(&group(path));
        assert_eq!(visible.groups.get("/shop").unwrap().dependencies.len(), dependencies, "{path}");
    }

    // What is visible of one state follows from what was visible of any other.
    states.push(test.state.clone());
    for earlier in &states {
        for state in &states {
            for group in ["/", "/shop", "/shop/web", "/db"].map(group) {
                let visible = state.visible_after(earlier, earlier.visible_in(&group), &group);
                assert_eq!(visible, state.visible_in(&group), "{group}");
            }
        }
    }
}

fn removed_by(test: &TestState, command: &Command) -> Vec<base::ids::AppId> {
    let Command::Group(crate::GroupCommand::Deploy(change)) = command.change() else { panic!("{command:?}") };
    let scope = command.requester().map_or_else(GroupId::root, |client| client.group.clone());
    test.state.resolved_apps(change, &scope).unwrap().remove
}
