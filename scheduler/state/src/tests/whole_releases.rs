//! Releases with secrets, images and jobs, their rollbacks, and protected groups.

use base::ids::{GroupId, TreeId, TreeKey};

use super::*;

fn shop() -> GroupId {
    GroupId::parse("/shop").unwrap()
}

fn tag() -> ImageTag {
    ImageTag { group: shop(), name: "web:latest".into() }
}

fn report(cmd: &str) -> Arc<spec::job::Job> {
    let run = json!({"cpus": 0.1, "mem": 32, "disk": 0, "cmd": cmd, "docker": {"image": "web"}});
    Arc::new(spec::job::create(&json!({"id": "shop.report", "run": run})).unwrap())
}

fn web(number: u8, mut fields: serde_json::Value) -> App {
    fields["instances"] = fields["instances"].as_u64().unwrap_or(0).into();
    fields["labels"] = json!({SECRETS_LABEL: number.to_string()});
    let secret = spec::app::Secret { source: "shop/key".into() };
    App { secrets: [("key".to_owned(), secret)].into(), ..app("/shop/web", fields) }
}

/// Returns the change whose secret, image and job all have this number.
fn release(test: &mut TestState, number: u8, app: App) -> GroupDeploy {
    let tree = TreeId([number; 32]);
    test.run(Command::Store(StoreCommand::Add {
        key: TreeKey { group: shop(), tree },
        bytes: 1,
        holders: Vec::new(),
    }));
    let image =
        PushedImage { tree, image_id: "sha256:1".into(), pushed_at: test.state.now, content_id: None };
    let secret = SecretRecord { sealed: vec![number], changed_at: test.state.now, ..SecretRecord::default() };
    GroupDeploy {
        deploy: Deploy { force: true, ..test.change(vec![app]) },
        request: GroupRequest::Apps,
        address: GroupId::root(),
        if_match: None,
        release: Some(ReleaseRequest::default()),
        parts: ReleaseParts {
            secrets: vec![("shop/key".into(), secret)],
            images: vec![(tag(), image)],
            jobs: vec![report(&number.to_string())],
            ..ReleaseParts::default()
        },
    }
}

fn send(test: &mut TestState, change: GroupDeploy) -> Outcome {
    test.run(Command::Group(GroupCommand::Deploy(Box::new(change))))
}

fn deploy(test: &mut TestState, number: u8, fields: serde_json::Value) -> DeploymentId {
    let change = release(test, number, web(number, fields));
    match send(test, change) {
        Outcome::Deployed { id, .. } => id,
        other => panic!("{other:?}"),
    }
}

fn roll_back(test: &mut TestState) -> Option<u64> {
    let (id, target) =
        (test.change(Vec::new()).id, test.state.previous_release(&shop(), test.state.now)?.clone());
    let change = test.state.rollback_to(&shop(), &target, id, ReleaseNote::default(), true).unwrap();
    assert!(matches!(send(test, change), Outcome::Deployed { .. }));
    Some(target.number)
}

/// Returns the numbers of the app, the secret, the image and the job.
fn live(test: &TestState) -> [u8; 4] {
    let state = &test.state;
    [
        state.app_by_path("/shop/web").unwrap().app.labels[SECRETS_LABEL].parse().unwrap(),
        state.access.secrets["shop/key"].sealed[0],
        state.store.images[&tag()].tree.0[0],
        state.jobs["shop.report"].job.run.cmd.as_ref().unwrap().parse().unwrap(),
    ]
}

fn by(overrides_protection: bool) -> Requester {
    let (name, request) = ("ann".into(), String::new());
    Requester {
        name,
        group: GroupId::root(),
        address: None,
        request,
        wipes: false,
        overrides_protection,
        codes_refusal: false,
    }
}

/// Applies every command and field that 0.6 adds for projects.
pub(super) fn use_whole_releases(test: &mut TestState) {
    deploy(test, 1, json!({"sharesMachine": true, "filesOwner": "9:9"}));
    deploy(test, 2, json!({}));
    roll_back(test).unwrap();
    test.run(
        Command::Access(AccessCommand::SetProtection { group: shop(), is_protected: true })
            .requested_by(by(true)),
    );
    test.deploy(vec![app(
        "/shop/nightly",
        json!({"schedule": {"cron": "0 3 * * *", "timezone": "Asia/Tokyo"}}),
    )]);
    let planned_until = test.state.now.plus_seconds(60);
    test.run(Command::StartScheduled { app: AppId::parse("/shop/nightly").unwrap(), planned_until });
}

/// Rolls a release back, and records that the next one, which nobody has asked for, has failed.
pub(super) fn use_history(test: &mut TestState) {
    let change = release(test, 3, web(3, json!({})));
    send(test, change);
    roll_back(test).unwrap();

    let mut change = release(test, 4, web(4, json!({})));
    change.release.as_mut().unwrap().note.is_implicit = true;
    let Outcome::Deployed { version, .. } = send(test, change) else { panic!("it is refused") };
    let (app, symptom, cause) = (id("/shop/web"), Symptom::VisitorErrors, "it answers 500".to_owned());
    test.run(Command::RecordFailure(ReleaseFailure { version, app, symptom, cause, at: version }.into()));
}

/// Deploys an app whose secret has a mode, and takes that back.
pub(super) fn use_cancellation(test: &mut TestState) {
    let files = json!({"/key": {"mode": "0400", "uid": 70}});
    let docker = json!({"image": "web", "forcePullImage": false, "privileged": false, "parameters": []});
    let container =
        json!({"type": "DOCKER", "docker": docker, "volumes": [{"containerPath": "/key", "secret": "key"}]});
    let secrets = json!({"key": {"source": "key"}});
    let fields = json!({"container": container, "secrets": secrets, "secretFiles": files});
    let secret = SecretRecord { sealed: vec![1], ..SecretRecord::default() };
    test.run(Command::Access(AccessCommand::PutSecret { name: "key".into(), secret }));
    let change = test.change(vec![app("/keyed", fields)]);
    let id = change.id;
    let outcome = test.run(Command::Deploy(change));
    assert!(matches!(outcome, Outcome::Deployed { .. }), "{outcome:?}");
    let deployment = test.change(Vec::new()).id;
    assert!(matches!(test.run(Command::TakeBackDeployment { id, deployment }), Outcome::Deployed { .. }));
}

/// Deploys a group from a repository, repeats its app, and removes it again. Its volume remembers the repository.
pub(super) fn use_repository(test: &mut TestState) {
    let volume = spec::task::volumes::VolumeKey::first_of_shared("/blog/data");
    let step = crate::VolumeStep::Create { on: test.agent(0) };
    test.run(Command::Volume(crate::VolumeCommand { volume, id: 0, step }));
    let blog = GroupId::parse("/blog").unwrap();
    let note = ReleaseNote { repository: "first-commit".into(), ..ReleaseNote::default() };
    let change = |test: &mut TestState, apps| GroupDeploy {
        deploy: Deploy { force: true, ..test.change(apps) },
        request: GroupRequest::Apps,
        address: GroupId::root(),
        if_match: None,
        release: Some(ReleaseRequest { note: note.clone(), lifetime: None }),
        parts: ReleaseParts::default(),
    };
    for repeats in [vec![], vec![id("/blog/migrate")]] {
        let change = change(test, vec![app("/blog/migrate", json!({}))]);
        let parts = ReleaseParts { repeats, ..ReleaseParts::default() };
        assert!(matches!(send(test, GroupDeploy { parts, ..change }), Outcome::Deployed { .. }));
    }
    let removal =
        GroupDeploy { request: GroupRequest::Remove { group: blog }, release: None, ..change(test, vec![]) };
    assert!(matches!(send(test, removal), Outcome::Deployed { .. }));
}

#[test]
fn a_release_that_is_refused_at_its_last_part_changes_nothing() {
    let mut test = TestState::new(0);
    deploy(&mut test, 1, json!({}));
    let mut change = release(&mut test, 2, web(2, json!({})));
    let dependency = spec::job::JobDependency { id: base::ids::JobId::parse("missing").unwrap() };
    Arc::make_mut(&mut change.parts.jobs[0]).dependencies.push(dependency);
    assert!(matches!(send(&mut test, change), Outcome::Refused(RefusalReason::Job(_))));
    assert_eq!((live(&test), test.state.releases_of_group(&shop()).len()), ([1; 4], 1));
}

#[test]
fn each_rollback_restores_all_parts_of_the_release_before_the_last_good_one() {
    let mut test = TestState::new(0);
    for number in 1..=3 {
        deploy(&mut test, number, json!({}));
    }
    assert_eq!((roll_back(&mut test), live(&test)), (Some(2), [2; 4]));
    assert_eq!((roll_back(&mut test), live(&test)), (Some(1), [1; 4]));
    assert_eq!(roll_back(&mut test), None);
    deploy(&mut test, 4, json!({}));
    assert_eq!((roll_back(&mut test), live(&test)), (Some(5), [1; 4]));
}

#[test]
fn old_tasks_keep_their_secret_and_a_revert_takes_back_the_new_one() {
    let mut test = TestState::new(1);
    deploy(&mut test, 1, json!({"instances": 1}));
    let old = test.state.app_by_path("/shop/web").unwrap().app.clone();
    let id = deploy(&mut test, 2, json!({"instances": 1}));
    assert_eq!(test.state.access.secrets["shop/key"].value_for(&old).0, [1]);
    let deployment = test.change(Vec::new()).id;
    test.run(Command::RevertDeployment { id, deployment });
    assert_eq!(live(&test), [1; 4]);
}

#[test]
fn an_automatic_revert_is_a_release_that_stands_until_the_next_one() {
    let mut test = TestState::new(1);
    let strategy = json!({"minimumHealthCapacity": 1, "maximumOverCapacity": 1, "autoRevert": true});
    // The agent has no certificate, so it takes no app with secrets.
    let deploy = |test: &mut TestState, number: u8, cmd: &str| {
        let fields = json!({"instances": 1, "cmd": cmd, "upgradeStrategy": strategy});
        let change = release(test, number, app("/shop/web", fields));
        let Outcome::Deployed { id, .. } = send(test, change) else { panic!("it is refused") };
        id
    };
    deploy(&mut test, 1, "good");
    let old = test.start_task("/shop/web", 0, 31_000);
    test.advance(60_000);
    test.complete_all();

    let id = deploy(&mut test, 2, "bad");
    let new = test.place("/shop/web", 0, &[31_001]).into_iter().find(|task| *task != old).unwrap();
    test.report_state(&new, TaskState::Failed);
    let deployment = test.change(Vec::new()).id;
    test.run(Command::RevertDeployment { id, deployment });

    let [(group, rollback)] = test.state.standing_rollbacks()[..] else { panic!("there is not exactly one") };
    assert_eq!((group, rollback.number, rollback.returns_to), (&shop(), 3, Some(1)));
    assert!(
        rollback.note.message.starts_with("Roll back to release 1: /shop/web has failed"),
        "{rollback:?}"
    );
    assert!(test.state.is_rolled_back(group, &test.state.releases_of_group(group)[1]));

    deploy(&mut test, 3, "better");
    assert!(test.state.standing_rollbacks().is_empty());
}

#[test]
fn a_rollback_undoes_no_rotation_and_removes_only_the_jobs_that_a_release_has_created() {
    for existed in [false, true] {
        let mut test = TestState::new(0);
        let mut first = release(&mut test, 1, web(1, json!({})));
        first.parts.jobs.clear();
        send(&mut test, first);
        if existed {
            test.run(Command::Job(JobCommand::Create { job: report("7") }));
        }
        deploy(&mut test, 2, json!({}));
        let secret = SecretRecord { sealed: vec![9], ..SecretRecord::default() };
        test.run(Command::Access(AccessCommand::PutSecret { name: "shop/key".into(), secret }));
        roll_back(&mut test).unwrap();
        assert_eq!(test.state.access.secrets["shop/key"].sealed, [9]);
        assert_eq!(
            test.state.jobs.get("shop.report").map(|entry| entry.job.clone()),
            existed.then(|| report("7"))
        );
    }
}

#[test]
fn a_rollback_keeps_the_passwords_of_hosts_and_of_paths() {
    let auth = json!({"secret": "shop/key"});
    for routes in [
        json!([{"host": "shop.test", "basicAuth": auth}]),
        json!([{"host": "shop.test"}, {"host": "shop.test", "path": "/admin", "basicAuth": auth}]),
    ] {
        let mut test = TestState::new(0);
        deploy(&mut test, 1, json!({"routes": [{"host": "shop.test"}]}));
        deploy(&mut test, 2, json!({"routes": routes}));
        let routes = |test: &TestState| test.state.app_by_path("/shop/web").unwrap().app.routes.clone();
        let (protected, id) = (routes(&test), test.change(Vec::new()).id);
        let first = &test.state.releases_of_group(&shop())[0];
        let open = test.state.rollback_to(&shop(), first, id, ReleaseNote::default(), false).unwrap();
        assert!(matches!(
            send(&mut test, open),
            Outcome::Refused(RefusalReason::Group(GroupRefusal::OpensRoute(_)))
        ));
        assert_eq!((roll_back(&mut test), routes(&test), roll_back(&mut test)), (Some(1), protected, None));
    }
}

#[test]
fn a_protected_group_loses_a_password_or_a_mirror_only_by_a_request_that_says_so() {
    let mut test = TestState::new(0);
    let route = json!({"host": "shop.test", "basicAuth": {"secret": "shop/key"}});
    let fields = json!({"routes": [route], "mirror": {"everySeconds": 60, "maxPauseMillis": 500}, 
        "sharedVolumes": [{"name": "data", "target": "/data"}]});
    deploy(&mut test, 1, fields.clone());
    test.run(Command::Access(AccessCommand::SetProtection { group: shop(), is_protected: true }));
    for (key, value, loss) in [
        ("routes", json!([{"host": "shop.test"}]), GuardedLoss::Password("shop.test".into())),
        ("routes", json!([]), GuardedLoss::Route("shop.test".into())),
        (
            "routes",
            json!([{"host": "shop.test", "allow": ["0.0.0.0/0"]}]),
            GuardedLoss::Route("shop.test".into()),
        ),
        ("mirror", json!(null), GuardedLoss::Mirror("/shop/web".into())),
    ] {
        let mut changed = fields.clone();
        changed[key] = value;
        let change = Command::Deploy(test.change(vec![web(1, changed)]));
        let refusal = GroupRefusal::Protected { group: shop(), loss };
        assert_eq!(test.run(change.requested_by(by(false))), Outcome::Refused(refusal.into()));
    }
    let remove = vec![AppId::parse("/shop/web").unwrap()];
    let removal = Command::Deploy(Deploy { remove, ..test.change(Vec::new()) });
    assert!(matches!(test.run(removal.clone().requested_by(by(false))), Outcome::Refused(_)));
    assert!(matches!(test.run(removal.requested_by(by(true))), Outcome::Deployed { .. }));
}
