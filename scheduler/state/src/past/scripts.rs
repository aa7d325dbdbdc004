//! Writes short logs as the masters of an earlier release did, each of which needs one old rule.

use base::ids::{GroupId, MasterId, TaskId, TreeId, TreeKey};
use serde_json::{Value, json};
use spec::app::App;
use spec::task::volumes::VolumeKey;
use spec::validation::features::Features;
use spec::wire::{AgentInfo, RestartStage, TaskReport, TaskRestarts, TaskState};

use super::OldRule;
use crate::limits::DEPENDENCIES_FOLLOWED_MAX;
use crate::testing::cluster::{TestState, app, info_with_disk, resident};
use crate::testing::fixture::job;
use crate::testing::master_fixture;
use crate::testing::runs::job_id;
use crate::*;

/// Returns a cluster whose master and two agents are of this version.
pub(super) fn of_version(version: &str) -> TestState {
    let mut test = TestState::new(0);
    let info = MasterInfo { version: version.to_owned(), ..master_fixture::info("m1") };
    test.run(Command::SetMaster { id: MasterId(1), info });
    let release = version.split('+').next().unwrap();
    for host in ["one", "other"] {
        let info = AgentInfo { version: release.into(), hostname: host.into(), ..info_with_disk() };
        test.run(Command::RegisterAgent { id: None, info });
    }
    test
}

/// Returns a cluster whose log needs the rule, unless such a log is recorded in a file.
pub(super) fn cluster_for(rule: OldRule) -> Option<TestState> {
    let script = match rule {
        OldRule::VersionsOfAnySize => large_versions,
        OldRule::ForceCancelsWholeDeployments => forced_change,
        OldRule::UnlimitedDependencies => many_dependencies,
        OldRule::HostNamesAreTaken => chosen_host_name,
        OldRule::NoCopiesOfVolumes | OldRule::InexactCopies => moved_volume,
        OldRule::ReleasesOfAppsOnly => release_with_image,
        OldRule::CrashesWaitForEveryPeer => crash_beside_updated_app,
        OldRule::TransfersStartStoppedTasks => restore_under_stopped_task,
        OldRule::RunsBelongToAll => priority_by_colleague,
        _ => return None,
    };
    let level = rule.last_release().level;
    let minor = [3, 15, 16, 17, 18].iter().position(|known| *known == level).unwrap() + 2;
    let mut test = of_version(&format!("0.{minor}.0+level.{level}"));
    script(&mut test);
    Some(test)
}

fn in_image(path: &str, mut fields: Value) -> App {
    fields["id"] = path.into();
    fields["container"]["docker"]["image"] = "web:latest".into();
    spec::app::create(&fields, &Features::default()).unwrap()
}

fn step(test: &mut TestState, volume: &VolumeKey, step: VolumeStep) {
    test.run(Command::Volume(VolumeCommand { volume: volume.clone(), id: 1, step }));
}

fn move_to_other_agent(test: &mut TestState, task: &TaskId) {
    let (volume, to) = (VolumeKey::of_instance(&task.instance), Some(test.agent(1)));
    step(test, &volume, VolumeStep::Begin { kind: VolumeTransferKind::Move, to });
    step(test, &volume, VolumeStep::Hold);
    test.report_state(task, TaskState::Killed);
    step(test, &volume, VolumeStep::Switch);
}

fn report_restarts(test: &mut TestState, task: &TaskId, restarts: TaskRestarts) {
    let running = test.task_report(task, 2, TaskState::Running);
    test.report(TaskReport { restarts: Some(restarts.into()), ..running });
}

fn large_versions(test: &mut TestState) {
    for version in 0..10 {
        test.settle(vec![app("/web", json!({"cmd": version.to_string().repeat(600_000)}))]);
    }
}

/// Only apps from before the founder has announced itself can have a stable version at this level.
fn forced_change(test: &mut TestState) {
    let with = |path, cmd: &str| app(path, json!({"instances": 1, "cmd": cmd}));
    *test = TestState::new(1);
    test.settle(vec![with("/web", "first"), with("/api", "first")]);
    test.start_task("/api", 0, 31_000);
    test.run(Command::SetMaster { id: MasterId(1), info: master_fixture::info("m1") });
    test.deploy(vec![with("/web", "second"), with("/api", "second")]);
    let change = test.change(vec![with("/web", "third")]);
    test.run(Command::Deploy(Deploy { force: true, ..change }));
}

fn many_dependencies(test: &mut TestState) {
    let dependent = |path: &str, dependencies| App {
        dependencies,
        ..app(path, json!({"instances": 0, "portDefinitions": []}))
    };
    let middle = Vec::from_iter((0..DEPENDENCIES_FOLLOWED_MAX / 1_000 + 2).map(|n| format!("/middle/{n}")));
    for path in &middle {
        test.settle(vec![dependent(path, (0..1_000).map(|n| format!("/low/{n}")).collect())]);
    }
    test.deploy(vec![dependent("/top", middle)]);
}

fn chosen_host_name(test: &mut TestState) {
    let policy = spec::policy::Policy { docker_parameters: Some(Vec::new()), ..Default::default() };
    let (group, policy) =
        (GroupId::parse("/shop").unwrap(), Some(GroupPolicy { policy, ..GroupPolicy::default() }));
    test.run(Command::Access(AccessCommand::SetPolicy { group, policy }));
    let parameters = json!([{"key": "hostname", "value": "db"}]);
    let fields = json!({"networks": [{"mode": "container", "name": "gantry"}], "container": {"docker": {"parameters": parameters}}});
    test.deploy(vec![in_image("/shop/web", fields)]);
}

fn moved_volume(test: &mut TestState) {
    test.deploy(vec![resident(json!({"instances": 1}))]);
    let task = test.start_task("/db", 0, 31_000);
    if test.state.follows(OldRule::LeftCopiesAreDeleted) && !test.state.follows(OldRule::HostNamesAreTaken) {
        // What an agent of 0.4 has copied matters once its masters are of 0.5.
        let info = MasterInfo { version: "0.5.0+level.17".to_owned(), ..master_fixture::info("m1") };
        test.run(Command::SetMaster { id: MasterId(1), info });
    }
    move_to_other_agent(test, &task);
}

fn release_with_image(test: &mut TestState) {
    let (group, tree) = (GroupId::parse("/shop").unwrap(), TreeId([1; 32]));
    let key = TreeKey { group: group.clone(), tree };
    test.run(Command::Store(StoreCommand::Add { key, bytes: 1, holders: Vec::new() }));
    let image =
        PushedImage { tree, image_id: "sha256:1".into(), pushed_at: test.state.now, content_id: None };
    let pushed_images = [("web:latest".to_owned(), tree)].into();
    let change = GroupDeploy {
        deploy: test.change(vec![App { pushed_images, ..in_image("/shop/web", json!({"instances": 0})) }]),
        request: GroupRequest::Apps,
        address: GroupId::root(),
        if_match: None,
        release: Some(ReleaseRequest::default()),
        parts: ReleaseParts {
            images: vec![(ImageTag { group, name: "web:latest".into() }, image)],
            ..ReleaseParts::default()
        },
    };
    test.run(Command::Group(GroupCommand::Deploy(Box::new(change))));
}

fn crash_beside_updated_app(test: &mut TestState) {
    let strategy = json!({"maximumOverCapacity": 1, "minimumHealthCapacity": 1, "minHealthySeconds": 30});
    let web = |cmd: &str| {
        app("/web", json!({"instances": 1, "cmd": cmd, "restartInPlace": true, "upgradeStrategy": strategy}))
    };
    let peer = |cmd: &str| app("/api", json!({"instances": 1, "cmd": cmd}));
    test.settle(vec![web("first"), peer("first")]);
    let old = test.start_task("/web", 1, 31_000);
    test.start_task("/api", 1, 31_001);
    test.advance(10_000);
    test.deploy(vec![web("second"), peer("second")]);
    let task = test.place("/web", 0, &[31_000]).into_iter().find(|task| *task != old).unwrap();
    test.report_state(&task, TaskState::Running);
    test.advance(20_000);
    report_restarts(test, &task, TaskRestarts { crashes: 1, starts: 1, ..TaskRestarts::default() });
}

fn restore_under_stopped_task(test: &mut TestState) {
    let mounts = json!([{"name": "data", "target": "/data"}]);
    test.settle(vec![in_image("/shop/db", json!({"restartInPlace": true, "sharedVolumes": mounts}))]);
    let task = test.start_task("/shop/db", 0, 31_000);
    report_restarts(test, &task, TaskRestarts { stage: RestartStage::Stopped, ..TaskRestarts::default() });
    let volume = test.state.shared_claim("/shop/data").unwrap().key();
    step(test, &volume, VolumeStep::Begin { kind: VolumeTransferKind::Restore, to: None });
    step(test, &volume, VolumeStep::Hold);
    let restarts = test.task(&task).restarts().cloned().map(Into::into);
    test.report(TaskReport { restarts, ..test.task_report(&task, 3, TaskState::Killed) });
}

fn priority_by_colleague(test: &mut TestState) {
    let by = |name: &str| Requester {
        name: name.into(),
        group: GroupId::root(),
        address: None,
        request: String::new(),
        wipes: false,
        overrides_protection: false,
        codes_refusal: false,
    };
    for name in ["ann", "bob"] {
        let token = AccessTokenRecord {
            hash: keys::TokenHash([name.as_bytes()[0]; 32]),
            role: AccessRole::Deploy,
            group: GroupId::root(),
            created_at: test.state.now,
            expires_at: None,
            unix_user: None,
        };
        test.run(Command::Access(AccessCommand::AddToken { name: name.into(), token }));
    }
    test.run_job(JobCommand::Create { job: job("train", json!({}), json!({})) });
    let start = JobCommand::Start { job: job_id("train"), planned_for: None };
    test.run(Command::Job(start).requested_by(by("ann")));
    let job = job("train", json!({"priority": 5}), json!({}));
    test.run(Command::Job(JobCommand::Update { job, keeps_schedules: true }).requested_by(by("bob")));
}
