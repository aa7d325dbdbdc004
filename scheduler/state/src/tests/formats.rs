//! Tests that log entries and snapshots of earlier versions stay readable. Existing fixtures are never
//! written again; a new format gets files of its own. `WRITE_FIXTURES=1` writes files that do not exist yet.

use std::fs;
use std::path::{Path, PathBuf};

use super::snapshots::{full, full_with};
use super::*;

pub(super) fn fixture(name: &str, content: impl FnOnce() -> Vec<u8>) -> Vec<u8> {
    let path: PathBuf = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fixtures").join(name);
    if std::env::var_os("WRITE_FIXTURES").is_some() && !path.exists() {
        fs::write(&path, content()).expect("the fixture can be written");
    }
    fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}: WRITE_FIXTURES=1 writes it", path.display()))
}

/// Returns a fixture in a format that is no longer written.
fn recorded(name: &str) -> Vec<u8> {
    fixture(name, || panic!("{name} is of an earlier release"))
}

/// Returns a batch with every kind of command and with values in all their fields.
fn every_command() -> CommandEntry {
    let task = |n| TaskId {
        instance: base::ids::InstanceId { owner: id("/shop/web").into(), uuid: Uuid::from_u128(n) },
        incarnation: 3,
    };
    let (agent, tasks) = (AgentId::new("cluster-S4"), vec![task(1), task(2)]);
    let at = Timestamp::from_millis(1_577_836_800_123);
    let put = |expect| PutApp { app: StoredApp(Arc::new(app("/shop/web", json!({"cpus": 0.3})))), expect };
    let deploy = Deploy {
        force: true,
        put: vec![put(Expect::Absent), put(Expect::Version(at))],
        remove: vec![id("/old")],
        restart: vec![id("/again")],
        kill: tasks.clone(),
        ..Deploy::new(deployment(9))
    };
    let placement = Placement {
        app: id("/shop/web"),
        version: at,
        agent: agent.clone(),
        host_ports: vec![31_000, 31_001],
        devices: Vec::new(),
    };
    let mut commands = vec![
        Command::Bootstrap { cluster_id: Uuid::from_u128(7) },
        Command::Deploy(deploy),
        Command::CancelDeployment { id: deployment(1) },
        Command::RevertDeployment { id: deployment(1), deployment: deployment(2) },
        Command::KillTasks { tasks: tasks.clone(), wipe: true, reason: KillReason::Requested },
        Command::ResetDelay { app: id("/shop/web") },
        Command::Place(vec![placement]),
        Command::CompleteStep { id: deployment(1), step: 2 },
        Command::MarkInactive { tasks: tasks.clone() },
        Command::Expunge { tasks: tasks.clone() },
        Command::RegisterAgent { id: None, info: info(4000) },
        Command::RegisterAgent { id: Some(agent.clone()), info: info(4000) },
        Command::MarkAgentLost { id: agent.clone() },
        Command::ForgetAgent { id: agent.clone() },
        Command::Report { agent, complete: true, reports: every_report(&task(1), at) },
    ];
    let reasons = [
        KillReason::Requested,
        KillReason::Surplus,
        KillReason::Outdated,
        KillReason::Removed,
        KillReason::Unhealthy,
        KillReason::Overdue,
        KillReason::Returned,
    ];
    commands.extend(reasons.map(|reason| Command::Decommission { tasks: tasks.clone(), reason }));
    CommandEntry { at, seed: u64::MAX, commands }
}

fn every_report(task: &TaskId, at: Timestamp) -> Vec<TaskReport> {
    use TaskState::*;
    let health = spec::wire::HealthReport {
        check: 1,
        alive: false,
        consecutive_failures: 2,
        first_success: Some(at),
        last_success: None,
        last_failure: Some(at),
        last_failure_cause: Some("404".to_owned()),
    };
    let last_response = Some((503, "text/plain".to_owned(), "not yet".to_owned()));
    let readiness = spec::wire::ReadinessReport { name: "up".to_owned(), ready: false, last_response };
    let report = |state| TaskReport {
        task: task.clone(),
        seq: 300,
        state,
        at,
        message: "exit 1".to_owned(),
        addresses: vec![[10, 0, 0, 1].into(), [0, 0, 0, 0, 0, 0, 0, 1].into()],
        health: vec![health.clone()],
        readiness: vec![readiness.clone()],
        unhealthy_kill: true,
        exit: None,
        memory_kills: 0,
        used: None,
        is_cut_short: false,
        image: None,
        fault: None,
        containers: Box::default(),
        restarts: None,
        passed: None,
    };
    [Staging, Starting, Running, Killing, Finished, Failed, Killed, Error, Gone, Dropped].map(report).to_vec()
}

#[test]
fn a_log_entry_of_format_1_is_read() {
    let bytes = recorded("batch-v1.bin");
    assert_eq!(bytes[0], 1);
    assert_eq!(CommandEntry::decode(&bytes), Ok(every_command()));
}

/// Returns definitions in which every field has a value of its own: two, since some fields exclude each
/// other.
fn every_field() -> [App; 2] {
    let check = json!({"intervalSeconds": 3, "timeoutSeconds": 2, "delaySeconds": 1, "tcp": {"port": 80}});
    let on_host = json!({
        "acceptedResourceRoles": ["*"], "args": ["a", "b"], "backoffFactor": 1.5, "backoffSeconds": 7,
        "check": check, "constraints": [["hostname", "MAX_PER", "2"]], "cpus": 0.3, "dependencies": ["/db"],
        "disk": 11, "env": {"A": "b", "S": {"secret": "s"}}, "executor": "", "gpus": 2,
        "executorResources": {"cpus": 0.2, "mem": 33, "disk": 12}, "fetch": [{"uri": "http://h/a.tgz"}],
        "healthChecks": [{"protocol": "HTTP", "path": "/up", "portIndex": 0}], "instances": 300,
        "killSelection": "OLDEST_FIRST", "labels": {"k": "v"}, "maxLaunchDelaySeconds": 9, "mem": 33.5,
        "portDefinitions": [{"port": 10_001, "name": "http", "labels": {"VIP": "x"}, "protocol": "udp,tcp"}],
        "readinessChecks": [{"portName": "http", "path": "/r"}], "requirePorts": true, "role": "ops",
        "resourceLimits": {"cpus": "unlimited", "mem": 64}, "secrets": {"s": {"source": "/s"}}, "tty": true,
        "taskKillGracePeriodSeconds": 5, "user": "web",
        "unreachableStrategy": {"inactiveAfterSeconds": 60, "expungeAfterSeconds": 120},
        "upgradeStrategy": {"maximumOverCapacity": 0.25, "minimumHealthCapacity": 0.5},
    });
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    let contained = json!({
        "cmd": "serve", "networks": [{"mode": "container", "name": "net", "labels": {"n": "1"}}],
        "container": {"type": "DOCKER", "docker": {"image": "web:1"}, "volumes": [volume],
            "portMappings": [{"containerPort": 80, "hostPort": 0, "name": "http"}]},
        "unreachableStrategy": "disabled",
    });
    let features = spec::validation::features::Features {
        enabled: spec::validation::features::FEATURE_NAMES.map(str::to_owned).into(),
        default_role: "ops".to_owned(),
        ..Default::default()
    };
    let mut number = 0;
    [on_host, contained].map(|mut document| {
        number += 1;
        document["id"] = json!(format!("/every/field-{number}"));
        let app = spec::app::create(&document, &features).unwrap();
        let at = Timestamp::from_millis(1_577_836_800_000 + number);
        let info = spec::app::VersionInfo { last_scaling_at: at, last_config_change_at: at.plus_millis(1) };
        App { version: at, version_info: Some(info), ..app }
    })
}

#[test]
fn a_log_entry_of_format_3_is_read() {
    let put = every_field().map(|app| PutApp { app: StoredApp(Arc::new(app)), expect: Expect::Absent });
    let mut batch = every_command();
    batch.commands.push(Command::Deploy(Deploy { put: put.into(), ..Deploy::new(deployment(10)) }));
    let bytes = recorded("batch-v3.bin");
    assert_eq!(bytes[0], 3);
    assert_eq!(CommandEntry::decode(&bytes).as_ref(), Ok(&batch));
}

/// Checks that the fixture with this name is read as these commands, and that they are written in the same way.
fn check_entry_15(name: &str, batch: &CommandEntry) {
    let bytes = recorded(&format!("batch-v15-{name}.bin"));
    assert_eq!(bytes[0], 15);
    assert_eq!(CommandEntry::decode(&bytes).as_ref(), Ok(batch));
    assert_eq!(batch.encode(FeatureLevel::NEWEST)[1..], bytes[1..], "tags and defaults stay what they are");
}

/// Checks that the fixtures with this name are read.
pub(super) fn check_format_15(name: &str, commands: Vec<Command>, state: &State) {
    check_entry_15(name, &CommandEntry { at: Timestamp::from_millis(9), seed: 1, commands });
    check_snapshot_15(name, state);
}

/// Checks that the fixture with this name is read as this state.
fn check_snapshot_15(name: &str, state: &State) {
    // The state was made at the newest level, and level 15 has no counts of waits and no history.
    let state = &State {
        queue_counters: crate::QueueCounters::default(),
        usage: Default::default(),
        history: Default::default(),
        ..state.clone()
    };
    assert_eq!(State::restore([recorded(&format!("state-v15-{name}.snapshot"))]).as_ref(), Ok(state));
}

#[test]
fn a_log_entry_of_format_15_is_read() {
    check_entry_15("apps", &every_command());
}

#[test]
fn ports_that_an_agent_allows_by_number_are_of_format_15() {
    let info = AgentInfo { fixed_ports: vec![(80, 80), (443, 443)], ..info(4000) };
    let commands = vec![Command::RegisterAgent { id: None, info }];
    let batch = CommandEntry { at: Timestamp::from_millis(1_577_836_800_123), seed: 7, commands };
    check_entry_15("ports", &batch);
    let mut state = State::default();
    state.apply(1, batch);
    assert_eq!(State::restore(state.snapshot().collect::<Vec<_>>()), Ok(state));
}

#[test]
fn releases_are_of_format_15() {
    let extended = json!({"taskKillDelaySeconds": 3, "upgradeStrategy": {"maximumOverCapacity": 1,
        "minimumHealthCapacity": 1, "autoRevert": true, "canary": 2, "canarySeconds": 60, "minHealthySeconds": 9}});
    let put = PutApp { app: StoredApp(Arc::new(app("/web", extended))), expect: Expect::Absent };
    let task = TaskId {
        instance: base::ids::InstanceId { owner: id("/web").into(), uuid: Uuid::from_u128(1) },
        incarnation: 1,
    };
    let commands = [
        Command::Deploy(Deploy { put: vec![put], ..Deploy::new(deployment(1)) }),
        Command::EndWatch { tasks: vec![task] },
        Command::RetryDeployment { id: deployment(1) },
        Command::PromoteCanaries { app: id("/web") },
    ];

    for (name, commands) in [("extensions", &commands[..1]), ("releases", &commands[1..])] {
        let batch = CommandEntry { at: Timestamp::from_millis(9), seed: 1, commands: commands.to_vec() };
        check_entry_15(name, &batch);
    }
}

#[test]
fn delayed_kills_are_of_format_15() {
    let mut state = full();
    let running = state.tasks.values().find(|task| task.condition == Condition::Running);
    let task = running.expect("a task runs").id.clone();
    let commands = vec![Command::DelayKill { tasks: vec![task.clone()] }];
    let batch = CommandEntry { at: state.now, seed: 1, commands };
    let entry = batch.encode(FeatureLevel::OLDEST);
    assert_eq!((entry[0], CommandEntry::decode(&entry).as_ref()), (19, Ok(&batch)));
    state.apply(state.index + 1, batch);
    assert!(state.tasks[&task].kill_delayed);
    assert_eq!(State::restore(state.snapshot().collect::<Vec<_>>()), Ok(state));
}

#[test]
fn jobs_are_of_format_15() {
    let (commands, state) = super::jobs::every_job_command();
    check_entry_15("jobs", &CommandEntry { at: Timestamp::from_millis(9), seed: 1, commands });
    check_snapshot_15("jobs", &state);
}

#[test]
fn jobs_with_roles_are_of_format_15() {
    let (commands, state) = super::gangs::every_gang_command();
    check_format_15("gangs", commands, &state);
}

#[test]
fn devices_are_of_format_15() {
    let (commands, state) = super::devices::every_device_command();
    check_format_15("devices", commands, &state);
}

#[test]
fn tokens_policies_secrets_and_the_audit_log_are_of_format_15() {
    let (commands, state) = super::access::every_access_command();
    check_format_15("access", commands, &state);
}

#[test]
fn roles_of_agents_and_claims_of_volumes_are_of_format_15() {
    let (state, key) = super::volumes::with_claims();
    let agent = state.agents.keys().next().unwrap().clone();
    let commands = vec![
        Command::RegisterAgent { id: None, info: AgentInfo { role: "public".to_owned(), ..info(4000) } },
        Command::ForgetVolumes { agent, volumes: vec![key] },
    ];
    check_format_15("volumes", commands, &state);
}

#[test]
fn the_end_of_unconfirmed_tasks_is_of_format_15() {
    let kill = Command::KillTasks { tasks: Vec::new(), wipe: false, reason: KillReason::Unconfirmed };

    let batch = CommandEntry { at: Timestamp::from_millis(9), seed: 1, commands: vec![kill] };
    let entry = batch.encode(FeatureLevel::OLDEST);
    assert_eq!(entry, [19, 9, 1, 1, 4, 0, 0, 11], "the numbers of commands and reasons stay what they are");
    assert_eq!(CommandEntry::decode(&entry).as_ref(), Ok(&batch));
}

#[test]
fn changes_of_jobs_that_must_not_have_changed_are_of_format_15() {
    let (commands, _) = super::jobs::every_job_command();
    let changes = commands.into_iter().filter_map(|command| match command {
        Command::Job(change) => Some(change),
        _ => None,
    });
    let expected = crate::testing::fixture::job("nightly", json!({}), json!({}));
    let commands = changes.map(|change| Command::ChangeJob { expected: expected.clone(), change }).collect();
    let batch = CommandEntry { at: Timestamp::from_millis(9), seed: 1, commands };
    let entry = batch.encode(FeatureLevel::OLDEST);
    assert_eq!((entry[0], entry[4]), (19, 30), "the number of the command stays what it is");
    assert_eq!(CommandEntry::decode(&entry), Ok(batch));
}

#[test]
fn tasks_that_end_without_a_leader_are_of_format_15() {
    let strategy = json!({"inactiveAfterSeconds": 0, "expungeAfterSeconds": 0, "stopAfterSeconds": 60});
    let app = app("/web", json!({ "unreachableStrategy": strategy }));
    let put = PutApp { app: StoredApp(Arc::new(app)), expect: Expect::Absent };
    let deploy = Deploy { put: vec![put], ..Deploy::new(deployment(1)) };
    let restart = json!({"policy": "ON_FAILURE", "stopAfterSeconds": 60});
    let job = crate::testing::fixture::job("nightly", json!({}), json!({ "restart": restart }));
    let address = base::ids::GroupId::root();
    let of_group = GroupDeploy {
        parts: Default::default(),
        deploy: deploy.clone(),
        request: GroupRequest::Apps,
        address,
        if_match: None,
        release: None,
    };
    let commands = vec![
        Command::Deploy(deploy),
        Command::Group(GroupCommand::Deploy(Box::new(of_group))),
        Command::Job(JobCommand::Create { job }),
    ];

    let batch = CommandEntry { at: Timestamp::from_millis(9), seed: 1, commands };
    let entry = batch.encode(FeatureLevel::OLDEST);
    assert_eq!((entry[0], CommandEntry::decode(&entry)), (19, Ok(batch)));
}

#[test]
fn releases_that_cannot_start_are_of_format_15() {
    let (app, at) = (id("/web"), Timestamp::from_millis(9));
    let agent = AgentId::new("x");
    let failure = Command::FailRelease { app, version: at, agent, message: "no such image".to_owned() };
    let batch = CommandEntry { at, seed: 1, commands: vec![failure] };
    let entry = batch.encode(FeatureLevel::OLDEST);
    assert_eq!(
        entry, b"\x13\x09\x01\x01\x1f\x04/web\x09\x01x\x0dno such image",
        "the format stays what it is"
    );
    assert_eq!(CommandEntry::decode(&entry), Ok(batch));
}

#[test]
fn policies_that_list_networks_are_of_format_15() {
    let networks = Some(vec!["backend".to_owned()]);
    let policy = spec::policy::Policy { networks, ..Default::default() };
    let (group, policy) = (base::ids::GroupId::root(), Some(GroupPolicy { policy, ..Default::default() }));
    let change = Command::Access(AccessCommand::SetPolicy { group, policy });
    let batch = CommandEntry { at: Timestamp::from_millis(9), seed: 1, commands: vec![change] };
    let entry = batch.encode(FeatureLevel::OLDEST);
    assert_eq!(entry[0], 19);
    assert!(entry.ends_with(b"\x08\x01\x01\x07backend"), "the format stays what it is: {entry:?}");
    assert_eq!(CommandEntry::decode(&entry), Ok(batch));
}

/// A field that another version would ignore is refused: it must not be written before all masters read it.
#[test]
fn a_field_that_is_not_known_is_refused() {
    let at = Timestamp::default();
    let (app, agent) = (id("/a"), AgentId::new("x"));
    let placement = Placement { app, version: at, agent, host_ports: vec![9], devices: Vec::new() };
    let batch = CommandEntry { at, seed: 0, commands: vec![Command::Place(vec![placement])] };
    let mut bytes = batch.encode(FeatureLevel::OLDEST);
    // The last field: tag, length, value.
    let last = bytes.len() - 3;
    assert_eq!(bytes[last..], [4, 1, 9]);
    bytes[last] = 99;
    assert!(matches!(CommandEntry::decode(&bytes), Err(CommandEntryError::Damaged(_))));
}

/// Returns a state of a cluster that has a master of that version.
fn of_version(version: &str) -> State {
    let info = MasterInfo { version: version.to_owned(), ..crate::testing::master_fixture::info("m2") };
    full_with(Some(MasterEntry { id: base::ids::MasterId(2), ticket: Uuid::nil(), info }))
}

#[test]
fn snapshots_of_formats_2_3_and_15_are_read() {
    for (version, name, format) in [
        ("0.1.0", "state-v2.snapshot", 2),
        ("0.2.0", "state-v3.snapshot", 3),
        ("0.3.0+level.15", "state-v15-releases.snapshot", 15),
    ] {
        let state = of_version(version);
        let chunk = recorded(name);
        assert_eq!(chunk[4..6], [format, 0], "what all masters read");
        assert_eq!(State::restore([&chunk]).as_ref(), Ok(&state));

        let in_json = chunk.windows(5).any(|bytes| bytes == br#"{"id""#);
        assert_eq!(in_json, format == 2);
    }
}

#[test]
fn a_snapshot_of_format_1_is_read() {
    let chunk = recorded("state-v1.snapshot");
    assert_eq!(&chunk[..6], b"GSNP\x01\x00");
    let state = State::restore(&[chunk]).unwrap();
    assert_eq!(broken_invariants(&state), [""; 0]);
    assert_eq!((state.cluster_id, state.next_agent), (Uuid::from_u128(7), 2));
    let apps: Vec<_> = state.apps.values().map(|entry| (entry.app.id.as_str(), entry.is_removed)).collect();
    assert_eq!(apps, [("/gone", true), ("/web", false), ("/x/y", false)]);
    let web = &state.apps[&id("/web")];
    assert_eq!((web.versions.len(), web.app.cmd.as_deref(), web.app.instances), (2, Some("new"), 5));
    assert_eq!(web.last_failure().unwrap().message, "so it is");
    let conditions: Vec<_> = state.tasks.values().map(|task| (task.condition, task.goal)).collect();
    assert_eq!(conditions.iter().filter(|(_, goal)| *goal == Goal::Restarting).count(), 1);
    assert!(conditions.contains(&(Condition::Running, Goal::Running)));
    assert!(conditions.contains(&(Condition::Unreachable, Goal::Running)));
    let agents: Vec<_> =
        state.agents.values().map(|agent| (agent.presence, agent.reserved.cpus_milli)).collect();
    assert_eq!(agents, [(Presence::NotLost, 300), (Presence::Lost, 200)]);
    let change = state.deployments.values().next().unwrap();
    assert_eq!(
        (change.steps.len(), change.current_step, change.originals.len(), change.kill.len()),
        (3, 0, 3, 1)
    );
}

#[test]
fn entries_and_snapshots_of_development_builds_are_refused() {
    let says_what_to_do = |error: &dyn ToString| error.to_string().contains("make a backup with 0.3.0");
    for level in 4..15 {
        let mut entry = every_command().encode(FeatureLevel::OLDEST);
        let mut chunk = full().snapshot().next().expect("it is not empty");
        (entry[0], chunk[4]) = (level, level);
        assert!(says_what_to_do(&CommandEntry::decode(&entry).unwrap_err()));
        assert!(says_what_to_do(&State::restore([chunk]).unwrap_err()));
    }
}
