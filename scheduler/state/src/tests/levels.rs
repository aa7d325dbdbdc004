//! Fixtures of each feature level from 15 on: the log of a small cluster whose masters read that level, and a snapshot of the
//! state that the log leads to. The test fails if `apply` treats an old entry in another way, if a field changes its meaning, or
//! if a level has no fixtures: `WRITE_FIXTURES=1` writes them.

use base::ids::GroupId;
use spec::policy::{GroupLimits, Policy};
use spec::task::image::ImageHealth;

use super::formats::fixture;
use super::pods::{register_agent, report_containers};
use super::releases::{run_and_fail, web};
use super::task_inputs::{report_image, shop};
use super::*;
use crate::testing::fixture::{job, pod};
use crate::testing::histories::{check, health};

/// Returns a cluster with a history that is the same at all levels. What a later level adds to the state comes at the end, if
/// masters of `level` know it, and in [`check_added_fields`]. Otherwise the existing fixtures would not fit any more.
pub(super) fn history(level: FeatureLevel) -> TestState {
    let mut test = TestState::new(0);
    test.add_master(Some(&format!("0.3.0+level.{level}")));
    for _ in 0..2 {
        test.run(Command::RegisterAgent { id: None, info: info_with_disk() });
    }
    change_apps(&mut test);
    run_jobs(&mut test);
    let policy = Policy { networks: Some(vec!["backend".to_owned()]), ..Policy::default() };
    let policy = Some(GroupPolicy { policy, ..GroupPolicy::default() });
    let group = GroupId::parse("/backend").unwrap();
    test.run(Command::Access(AccessCommand::SetPolicy { group, policy }));
    if level.number() >= 17 {
        let to = Timestamp::from_millis(test.at);
        test.advance(3_600_000);
        test.deploy(vec![app("/ahead", json!({}))]);
        super::alerts::use_alerts(&mut test);
        super::routing::use_rules(&mut test);
        test.run(Command::SetTimeBack { to });
        test.at = to.millis();
    }
    if level.number() >= 16 {
        use_release_0_4(&mut test);
        super::arrays::use_array(&mut test);
        use_pods(&mut test);
        share_cluster(&mut test);
        super::routing::use_routes(&mut test);
        super::certificates::use_certificates(&mut test);
        super::network::use_network(&mut test);
        super::store::use_store(&mut test);
        if level.number() >= 17 {
            super::store::save_results(&mut test);
        }
        super::store::use_uploads(&mut test);
        super::volume_transfers::use_transfers(&mut test);
        use_autoscaling(&mut test);
        test.deploy(vec![app("/together", json!({"restartTogether": true}))]);
        let tasks = test.place("/together", 0, &[31_099]);
        test.run(Command::ExpireLeases { tasks });
    }
    if level.number() >= 17 {
        super::volume_transfers::use_set_aside(&mut test);
        super::store::use_content_ids(&mut test);
        super::arrays::use_interrupts(&mut test);
        super::group_releases::use_releases(&mut test);
        super::certificates::use_dns_job_and_proxies(&mut test);
        super::certificates::use_postponement(&mut test);
        use_restart_in_place(&mut test);
        use_volume_of_other_group(&mut test);
        super::mirrors::use_mirrors(&mut test);
        super::backups::use_backups(&mut test);
        let info = AgentInfo { architectures: vec!["arm64".to_owned()], ..info_with_disk() };
        test.run(Command::RegisterAgent { id: None, info });
        test.deploy(vec![pod("/saving", json!({"sidecars": [{"name": "upload", "image": {"id": "up"}}]}))]);
    }
    if level.number() >= 18 {
        super::whole_releases::use_whole_releases(&mut test);
        super::backups::use_shrinking_and_exclusion(&mut test);
        super::mirrors::use_lasting_protection(&mut test);
        super::machines::use_machines(&mut test);
        super::members::use_members(&mut test);
        super::checkpoints::use_resumption(&mut test);
    }
    if level.number() >= 19 {
        super::bad_day::use_bad_day(&mut test);
        super::run_history::run_once(&mut test, "recorded");
        super::spare_capacity::use_spare_capacity(&mut test);
    }
    if level.number() >= 20 {
        super::backups::use_host_path(&mut test);
        super::whole_releases::use_repository(&mut test);
        super::whole_releases::use_history(&mut test);
        super::whole_releases::use_cancellation(&mut test);
        use_forced_stop(&mut test);
        let request = RunRequest { belongs_to_client: true, ..RunRequest::of(job_id("spare")) };
        test.run_job(request.into());
        use_firewall(&mut test);
        super::backups::use_backups_that_are_off(&mut test);
        super::former_backends::use_former_backends(&mut test);
    }
    test
}

fn use_firewall(test: &mut TestState) {
    for entry in ["203.0.113.0/24", "2001:db8::/32", "10000-10100"] {
        test.run(Command::Access(AccessCommand::SetOpening {
            opening: entry.parse().unwrap(),
            is_open: true,
        }));
    }
    let mut info = info_with_disk();
    info.set_source([198, 51, 100, 7].into());
    test.run(Command::RegisterAgent { id: None, info });
}

fn use_forced_stop(test: &mut TestState) {
    test.deploy(vec![app("/slow", json!({}))]);
    let task = test.place("/slow", 0, &[31_078]).remove(0);
    test.report(TaskReport { is_cut_short: true, ..test.task_report(&task, 1, TaskState::Killed) });
}

fn use_restart_in_place(test: &mut TestState) {
    test.deploy(vec![app("/staying", json!({"restartInPlace": true, "dependencyConditions": {}}))]);
    assert!(test.place("/staying", 2, &[31_077]).is_empty(), "an agent of 0.4 would ignore the field");
    let info = AgentInfo { version: "0.5.0".to_owned(), ..info_with_disk() };
    test.run(Command::RegisterAgent { id: None, info });
    let agent = test.state.agents.values().position(|agent| agent.info.version == "0.5.0").unwrap();
    let task = test.place("/staying", agent, &[31_077]).remove(0);
    let restarts = spec::wire::TaskRestarts { crashes: 2, starts: 2, ..Default::default() };
    let running = test.task_report(&task, 1, TaskState::Running);
    test.report(TaskReport { restarts: Some(restarts.into()), ..running });
    assert_eq!(test.entry("/staying").restarts, 2);
}

fn use_volume_of_other_group(test: &mut TestState) {
    let on = test.state.agents.values().find(|agent| agent.info.version == "0.5.0").unwrap().id.clone();
    let volume = spec::task::volumes::VolumeKey::first_of_shared("/library/media");
    let create = crate::VolumeCommand { volume, id: 0, step: crate::VolumeStep::Create { on } };
    assert_eq!(test.run(Command::Volume(create)), Outcome::Done);
    let policy = Policy { volumes: Some(vec!["/library/media".to_owned()]), ..Policy::default() };
    let policy = Some(GroupPolicy { policy, ..GroupPolicy::default() });
    test.run(Command::Access(AccessCommand::SetPolicy { group: GroupId::parse("/player").unwrap(), policy }));
}

fn use_autoscaling(test: &mut TestState) {
    let autoscale = json!({"min": 1, "max": 9, "cpuPercent": 70});
    test.deploy(vec![app("/scaled", json!({"autoscale": autoscale}))]);
    let (first, replaces) = (deployment(test.deployments), test.entry("/scaled").app.version);
    test.run(Command::CancelDeployment { id: first });
    let reason = ScaleReason::Load { metric: ScaleMetric::Cpu, measured: 90, target: 70 };
    let decision = ScaleDecision { replaces, version: Timestamp::default(), from: 3, to: 4, reason };
    let command = Command::Autoscale { id: test.change(Vec::new()).id, app: id("/scaled"), decision };
    assert!(matches!(test.run(command), Outcome::Deployed { .. }));
}

/// Pins the images of an app and of an attached run, lets a release wait for the check of an image, and misses a scheduled start.
fn use_release_0_4(test: &mut TestState) {
    let strategy = json!({"maximumOverCapacity": 1, "minimumHealthCapacity": 1, "imageHealthCheck": true});
    for (mem, port, health) in [(32, 31_010, ImageHealth::Healthy), (64, 31_011, ImageHealth::Starting(None))]
    {
        let change = test
            .change(vec![App { id: id("/image"), ..shop(json!({"mem": mem, "upgradeStrategy": strategy})) }]);
        test.run(Command::Deploy(Deploy { force: true, ..change }));
        let tasks = test.place("/image", 0, &[port]);
        let new = tasks.into_iter().find(|task| test.task(task).is_unconfirmed()).expect("a new task");
        report_image(test, &new, "sha256:1", Some(health));
        test.advance(5_000);
    }
    let schedule = json!({"schedules": [{"id": "s", "cron": "* * * * *"}]});
    let export = job("export", schedule, json!({"docker": {"image": "export"}}));
    test.run_job(JobCommand::Create { job: export.clone() });
    test.advance(60_000);
    let starts = MissedStarts::at(Timestamp::from_millis(test.at));
    test.run_job(JobCommand::Miss { job: export.id.clone(), starts });
    let env = [("DAY".to_owned(), "1".to_owned())].into();
    let request = RunRequest { is_attached: true, env, ..RunRequest::of(export.id.clone()) };
    let started = test.run_job(request.into());
    let Outcome::RunStarted { id: run } = started else { panic!("{started:?}") };
    let task = test.place_run(&run);
    report_image(test, &task, "sha256:2", None);
}

/// Deploys a pod on every agent. One of its tasks fails, and the next one runs its init container.
fn use_pods(test: &mut TestState) {
    test.run(register_agent());
    test.deploy(vec![pod("/pod", json!({"perAgent": true}))]);
    for state in [TaskState::Failed, TaskState::Running] {
        let task = test.place("/pod", 2, &[31_020]).remove(0);
        let whole = if state == TaskState::Failed { state } else { TaskState::Starting };
        report_containers(test, &task, whole, &[state]);
    }
}

/// Sets a quota and a cap of priorities, and evicts a task for each cause.
fn share_cluster(test: &mut TestState) {
    let amounts = json!({"cpus": 4, "mem": 1024, "disk": 10, "gpus": 1});
    test.set_quota("/team", json!({"guarantee": amounts, "maximum": amounts}));
    let policy = Policy { max_priority: Some(5), ..Policy::default() };
    let policy = Some(GroupPolicy { policy, ..GroupPolicy::default() });
    test.run(Command::Access(AccessCommand::SetPolicy { group: GroupId::parse("/team").unwrap(), policy }));
    let by = test.add_waiting("/team/urgent", 5);
    test.add_waiting("/low", -2);
    for (task, cause) in test
        .place("/low", 0, &[31_030, 31_031])
        .chunks(1)
        .zip([EvictionCause::Priority, EvictionCause::Guarantee])
    {
        assert!(test.evict(task, &by, cause));
    }
    test.run_job(JobCommand::Create {
        job: job("spare", json!({"priority": -1}), json!({"bestEffort": true})),
    });
    let run = test.start("spare");
    let placement =
        RunPlacement { run: run.clone(), agent: test.agent(2), host_ports: vec![], devices: vec![] };
    test.run_job(JobCommand::Place(vec![placement.clone()]));
    test.report_pressure(&test.state.runs[&run].task_id(0));
    test.run_job(JobCommand::Place(vec![placement]));
}

fn change_apps(test: &mut TestState) {
    // The second version fails again and again, and has recovered when the third one replaces it.
    ["first", "second"].into_iter().for_each(|command| test.settle(vec![web(command)]));
    (0..3).for_each(|_| run_and_fail(test, 31_000, 5_000));
    let tasks = test.place("/web", 0, &[31_000]);
    test.report_state(&tasks[0], TaskState::Running);
    test.advance(5_000);
    test.settle(vec![web("third")]);
    test.run(Command::Decommission { tasks: tasks.clone(), reason: KillReason::Outdated });
    test.report_state(&tasks[0], TaskState::Killed);
    run_and_fail(test, 31_000, 5_000);

    // Two apps are changed together. Then another change of the first one cancels that, and cannot start.
    let strategy = json!({"inactiveAfterSeconds": 0, "expungeAfterSeconds": 0, "stopAfterSeconds": 60});
    let checked = |path: &str, command: &str| {
        let checks = json!([check()]);
        let fields = json!({"cmd": command, "healthChecks": checks, "unreachableStrategy": strategy});
        App { instances: 1, ..app(path, fields) }
    };
    test.settle(vec![checked("/a", "good"), checked("/b", "good")]);
    for (path, port) in [("/a", 31_001), ("/b", 31_002)] {
        let task = test.place(path, 0, &[port]).remove(0);
        let running = test.task_report(&task, 1, TaskState::Running);
        test.report(TaskReport { health: vec![health(0, 0)], ..running });
    }
    test.deploy(vec![checked("/a", "new"), checked("/b", "new")]);
    // The same change replaces the first deployment of a third app, which has only one of its two tasks.
    let part = |command: &str| app("/part", json!({"instances": 2, "cmd": command}));
    test.deploy(vec![part("first")]);
    let tasks = test.place("/part", 0, &[31_003, 31_004]);
    test.report_state(&tasks[0], TaskState::Running);
    let unconfirmed = tasks[1..].to_vec();
    test.run(Command::KillTasks { tasks: unconfirmed, wipe: false, reason: KillReason::Unconfirmed });
    test.advance(5_000);
    let change = test.change(vec![checked("/a", "correction"), part("second")]);
    test.run(Command::Deploy(Deploy { force: true, ..change }));
    let (version, agent) = (test.entry("/a").app.version, test.agent(0));
    let message = "no such image".to_owned();
    test.run(Command::FailRelease { app: id("/a"), version, agent, message });
    test.run(Command::WithdrawNames { agents: vec![test.agent(1)], withdrawn: true });
}

fn run_jobs(test: &mut TestState) {
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    let run = json!({"volumes": [volume], "restart": {"policy": "ON_FAILURE", "scope": "INSTANCE"}});
    let train = job("train", json!({"roles": [{"name": "worker"}]}), run);
    test.run_job(JobCommand::Create { job: train });
    let run = test.start("train");
    let place = InstancePlace { rank: 0, agent: test.agent(0), host_ports: vec![], devices: vec![] };
    test.run_job(JobCommand::PlaceGang(GangPlacement { run, places: vec![place] }));
    let waiting = test.start("train");
    test.run_job(JobCommand::Stop { run: waiting, reason: StopReason::NotStarted });

    let schedule = json!({"schedules": [{"id": "s", "cron": "* * * * *", "concurrencyPolicy": "ALLOW"}]});
    let restart = json!({"restart": {"policy": "ON_FAILURE", "stopAfterSeconds": 60}});
    let planned = job("shop.report", schedule, restart);
    test.run_job(JobCommand::Create { job: planned.clone() });
    let limits = GroupLimits { tasks: Some(1), ..GroupLimits::default() };
    let policy = Some(GroupPolicy { limits, ..GroupPolicy::default() });
    let group = GroupId::parse("/shop").unwrap();
    test.run(Command::Access(AccessCommand::SetPolicy { group, policy }));
    let runs = [(); 2].map(|()| {
        test.advance(60_000);
        let planned_for = Some(Timestamp::from_millis(test.at));
        test.run_job(JobCommand::Start { job: planned.id.clone(), planned_for })
    });
    let [Outcome::RunStarted { id: first }, Outcome::RunStarted { .. }] = &runs else { panic!("{runs:?}") };
    let task = test.place_run(first);
    test.report_state(&task, TaskState::Dropped);
    let change = JobCommand::RemoveSchedule { job: planned.id.clone(), schedule: "s".to_owned() };
    assert_eq!(test.run(Command::ChangeJob { expected: planned, change }), Outcome::Done);
    test.requested("/", Command::ResetDelay { app: id("/none") });
}

/// Checks that the state has a value in the fields that are seldom set, as far as masters keep them at this level. A snapshot leaves out
/// fields that have their default.
fn check_added_fields(state: &State, level: FeatureLevel) {
    let (web, part) = (&state.apps[&id("/web")], &state.apps[&id("/part")]);
    let is_set = |time: Timestamp| time != Timestamp::default();
    let runs = || state.runs.values().map(|run| &run.info);
    let mut ended_runs = state.jobs.values().flat_map(|entry| entry.ended_runs());
    let has_waiting = state.deployments.values().any(|deployment| deployment.awaited().is_some());
    let mut failures = state.apps.values().flat_map(|entry| entry.failures.iter());
    let mut policies = state.access.policies.values();
    for (field, is_filled, is_known) in [
        ("forced_stop", state.apps.values().any(|entry| entry.forced_stop.is_some()), level.reads_newest()),
        (
            "repository",
            state.volumes.values().any(|claim| !claim.copies.repository.is_empty()),
            level.reads_newest(),
        ),
        (
            "is_off",
            state.backups.as_ref().is_some_and(|backups| backups.settings.is_off),
            level.reads_newest(),
        ),
        ("rejected", state.apps.values().any(|entry| !entry.rejected.is_empty()), level.reads_newest()),
        (
            "failure",
            state.group_releases.values().flat_map(|all| all.iter()).any(|release| release.failure.is_some()),
            level.reads_newest(),
        ),
        ("earlier_stable", !web.earlier_stable.is_empty(), true),
        ("delay_grown_at", web.delay.is_some_and(|delay| is_set(delay.grown_at)), true),
        ("delay_begun_at", web.delay.is_some_and(|delay| is_set(delay.begun_at)), true),
        ("checks_passed_at", state.tasks.values().any(|task| task.checks_passed_at.is_some()), true),
        ("names_withdrawn_at", state.agents.values().any(|agent| is_set(agent.names_withdrawn_at)), true),
        ("job_key", state.volumes.values().any(|claim| claim.job_key.is_some()), true),
        ("copies", state.volumes.values().any(|claim| claim.is_held()), level.number() >= 16),
        ("former", state.volumes.values().any(|claim| !claim.copies.former.is_empty()), level.number() >= 17),
        ("keeps_data", state.volumes.values().any(|claim| claim.keeps_data), level.number() >= 17),
        (
            "architectures",
            state.agents.values().any(|agent| !agent.info.architectures.is_empty()),
            level.number() >= 17,
        ),
        ("sidecars", state.apps.values().any(|entry| entry.app.has_pod_sidecars()), level.number() >= 17),
        ("array", runs().any(|run| run.array.is_some()), level.number() >= 16),
        ("dropped", runs().any(|run| run.dropped > 0), true),
        ("waited_for", ended_runs.any(|run| run.info.waited_for.is_some()), true),
        ("over_limit", runs().any(|run| run.over_limit.is_some()), true),
        ("recovered", !web.recovered.is_empty(), true),
        ("after", has_waiting, true),
        ("partial", part.partial.is_some(), true),
        ("served_until", is_set(web.served_until), true),
        ("a refused change among refusals", state.access.audit.refusals.len() == 1, true),
        ("networks", policies.any(|one| one.policy.networks.is_some()), true),
        ("inputs", state.apps.values().any(|entry| !entry.inputs.is_empty()), level.number() >= 16),
        (
            "image_check",
            state.tasks.values().any(|task| task.image_check == ImageCheck::Awaited),
            level.number() >= 16,
        ),
        ("images", state.runs.values().any(|run| !run.images.is_empty()), level.number() >= 16),
        ("containers", state.tasks.values().any(|task| !task.containers().is_empty()), level.number() >= 16),
        ("container", failures.any(|failure| failure.container.is_some()), level.number() >= 16),
        (
            "pods",
            state.deployments.values().any(|deployment| !deployment.pods.is_empty()),
            level.number() >= 16,
        ),
        ("per_agent", !state.per_agent.is_empty(), level.number() >= 16),
        ("skipped", state.jobs.values().any(|entry| entry.skipped.count > 0), level.number() >= 16),
        ("priority", state.apps.values().any(|entry| entry.app.priority != 0), level.number() >= 16),
        ("best_effort", state.tasks.values().any(|task| task.app.best_effort), level.number() >= 16),
        (
            "max_priority",
            state.access.policies.values().any(|one| one.policy.max_priority.is_some()),
            level.number() >= 16,
        ),
        ("store", !state.store.images.is_empty(), level.number() >= 16),
        ("network", state.network.is_some(), level.number() >= 16),
        ("certificates", !state.certificates.hosts.is_empty(), level.number() >= 16),
        ("routes", state.apps.values().any(|entry| !entry.app.routes.is_empty()), level.number() >= 16),
        ("claimed_at", !state.routing.claimed_at(&id("/late/web")).is_empty(), level.number() >= 16),
        (
            "route_ports",
            state.access.policies.values().any(|one| one.policy.route_ports.is_some()),
            level.number() >= 16,
        ),
        ("quotas", !state.quotas().is_empty(), level.number() >= 16),
        ("evicted", state.tasks.values().any(|task| task.evicted.is_some()), level.number() >= 16),
        (
            "evictions of an app",
            state.apps.values().any(|entry| !entry.evictions.is_empty()),
            level.number() >= 16,
        ),
        (
            "evictions of a run",
            runs().any(|run| run.evicted > 0 && !run.evictions.is_empty()),
            level.number() >= 16,
        ),
        ("queue_counters", state.queue_counters.evictions == [1, 1, 1], level.number() >= 16),
    ] {
        assert_eq!(is_filled, is_known, "{field} at level {level}");
    }
}

#[test]
fn the_log_and_the_snapshot_of_each_level_since_15_lead_to_the_same_state() {
    for number in 15..=FeatureLevel::NEWEST.number() {
        let level = FeatureLevel::from_number(number.into()).expect("this version reads it");
        let TestState { state, log, .. } = history(level);
        check_added_fields(&state, level);
        let entries: Vec<Vec<u8>> = log.iter().map(|entry| entry.encode(level)).collect();

        let list = || postcard::to_stdvec(&entries).expect("a list of bytes can be written");
        let stored = fixture(&format!("entries-v{number}.bin"), list);
        let stored: Vec<Vec<u8>> = postcard::from_bytes(&stored).expect("it is a list of log entries");
        let mut replica = State::default();
        for entry in &stored {
            replica.apply(replica.index + 1, CommandEntry::decode(entry).expect("it can be read"));
        }
        let snapshot = || state.snapshot().next().expect("it is not empty");
        let chunk = fixture(&format!("state-v{number}.snapshot"), snapshot);
        assert_eq!(State::restore([&chunk]).as_ref(), Ok(&replica), "level {level}");
        assert_eq!(replica, state, "level {level}: the values of the fields stay what they are");
        // The snapshot is left out, since it has the wording of refusals.
        assert!(
            !level.is_supported() || stored == entries,
            "level {level}: tags and defaults stay what they are"
        );
        assert_eq!(State::restore([snapshot()]).as_ref(), Ok(&state), "level {level}");
    }
}
