//! Tests of mirrors: a failover waits for the last writer, and what may be the only copy never expires.

use spec::task::volumes::VolumeKey;

use super::*;

/// A running database with a complete mirror on a second agent.
struct Mirrored<'a> {
    test: &'a mut TestState,
    task: TaskId,
    source: AgentId,
    snapshot: MirrorSnapshot,
}

impl<'a> Mirrored<'a> {
    fn new(test: &'a mut TestState, has_lease: bool) -> Self {
        let [source, target] = ["source", "target"].map(|host| {
            let info = AgentInfo { version: "0.5.0".into(), hostname: host.into(), ..info_with_disk() };
            test.run(Command::RegisterAgent { id: None, info });
            test.state.agents.values().find(|agent| agent.info.hostname == host).unwrap().id.clone()
        });
        let failover = has_lease.then(Default::default);
        test.deploy(vec![App { id: id("/mirrored"), failover, ..resident(json!({"instances": 1})) }]);
        let position = test.state.agents.keys().position(|agent| *agent == source).unwrap();
        let task = test.start_task("/mirrored", position, 31_060);
        let copy = VolumeCopy { agent: target, number: 5 };
        let snapshot =
            MirrorSnapshot { copy: copy.clone(), taken_at: test.state.now, sent_bytes: 1, pause_millis: 2 };
        let mut db = Self { test, task, source, snapshot };
        db.mirror(MirrorStep::Enable(MirrorSetting::default())).unwrap();
        db.mirror(MirrorStep::Assign(copy)).unwrap();
        db.record().unwrap();
        db
    }

    fn claim(&self) -> &VolumeClaim {
        &self.test.state.volumes[&VolumeKey::of_instance(&self.task.instance)]
    }

    fn step(&mut self, step: VolumeStep) -> Result<(), VolumeRefusal> {
        let outcome =
            self.test.run(Command::Volume(VolumeCommand { volume: self.claim().key(), id: 7, step }));
        let state = &self.test.state;
        assert_eq!(broken_invariants(state), Vec::<String>::new());
        assert_eq!(State::restore(state.snapshot().collect::<Vec<_>>()).unwrap().volumes, state.volumes);
        match outcome {
            Outcome::Refused(RefusalReason::Volume(refusal)) => Err(refusal),
            Outcome::Done => Ok(()),
            other => panic!("{other:?}"),
        }
    }

    fn mirror(&mut self, step: MirrorStep) -> Result<(), VolumeRefusal> {
        self.step(VolumeStep::Mirror(step))
    }

    fn record(&mut self) -> Result<(), VolumeRefusal> {
        self.mirror(MirrorStep::Record(vec![self.claim().key()], self.snapshot.clone()))
    }

    /// Returns the numbers of the former copies, each with whether it may expire.
    fn former(&self) -> Vec<(u64, bool)> {
        self.claim().copies.former.iter().map(|former| (former.copy.number, former.is_replaced)).collect()
    }
}

pub(super) fn use_mirrors(test: &mut TestState) {
    let mut db = Mirrored::new(test, true);
    db.mirror(MirrorStep::Fail("the disk is full".to_owned())).unwrap();
    db.mirror(MirrorStep::FailOver(FailoverGround::Request)).unwrap();
}

/// Gives a group a mirror for its later volumes, and rolls back the release that has asked for one.
pub(super) fn use_lasting_protection(test: &mut TestState) {
    let on = test.state.agents.values().find(|agent| agent.info.protocol() >= 10).unwrap().id.clone();
    let mut run = |volume: &str, step| {
        let key = test
            .state
            .shared_claim(volume)
            .map_or_else(|| VolumeKey::first_of_shared(volume), |claim| claim.key());
        let command = VolumeCommand { volume: key, id: 0, step };
        assert_eq!(test.run(Command::Volume(command)), Outcome::Done);
        test.state.shared_claim(volume).unwrap().copies.mirror.setting.is_some()
    };
    assert!(!run("/kept/first", VolumeStep::Create { on: on.clone() }));
    run(
        "/kept/first",
        VolumeStep::Mirror(MirrorStep::SetDefault("/kept".to_owned(), Some(MirrorSetting::default()))),
    );
    assert!(run("/kept/later", VolumeStep::Create { on: on.clone() }));
    assert!(!run("/kept-not/later", VolumeStep::Create { on }));

    let document = json!({"id": "/kept/db", "instances": 0, "container": {"docker": {"image": "db"}},
        "sharedVolumes": [{"name": "first", "target": "/data"}]});
    let plain = spec::app::create(&document, &spec::validation::features::Features::default()).unwrap();
    let asking = App { mirror: Some(Default::default()), ..plain.clone() };
    for (request, is_kept) in [(GroupRequest::Apps, false), (GroupRequest::ReturnApps, true)] {
        for (app, request) in [(&asking, GroupRequest::Apps), (&plain, request)] {
            let deploy = Deploy { force: true, ..test.change(vec![app.clone()]) };
            let change = GroupDeploy {
                parts: Default::default(),
                deploy,
                request,
                address: base::ids::GroupId::root(),
                if_match: None,
                release: None,
            };
            test.run(Command::Group(GroupCommand::Deploy(Box::new(change))));
        }
        assert_eq!(
            test.state.shared_claim("/kept/first").unwrap().copies.mirror.kept_policy.is_some(),
            is_kept
        );
    }
    deploy_mounts(test, "/kept/both", &["first", "later"]);
    remove(test, "/kept/both");
    assert_eq!(set_of(test, "/kept/later"), ["/kept/later", "/kept/first"]);
}

fn deploy_mounts(test: &mut TestState, app: &str, names: &[&str]) {
    deploy_instances(test, app, names, 0);
}

fn deploy_instances(test: &mut TestState, app: &str, names: &[&str], instances: u32) {
    let mounts = Vec::from_iter(names.iter().map(|name| json!({"name": name, "target": format!("/{name}")})));
    let document = json!({"id": app, "instances": instances, "container": {"docker": {"image": "db"}}, "sharedVolumes": mounts});
    let app = spec::app::create(&document, &spec::validation::features::Features::default()).unwrap();
    let change = test.change(vec![app]);
    test.run(Command::Deploy(Deploy { force: true, ..change }));
}

fn remove(test: &mut TestState, app: &str) {
    let change = test.change(Vec::new());
    test.run(Command::Deploy(Deploy { force: true, remove: vec![id(app)], ..change }));
}

fn set_of(test: &TestState, volume: &str) -> Vec<String> {
    let claim = test.state.shared_claim(volume).unwrap();
    test.state.connected_volumes(claim).iter().map(|claim| claim.path()).collect()
}

/// Has a database start on the first agent with new volumes, one of which it shares with a web server.
fn start_database(has_web_run: bool) -> (TestState, Vec<base::ids::TaskId>) {
    let mut test = TestState::new(0);
    for host in ["source", "target"] {
        let info = AgentInfo { version: "0.5.0".into(), hostname: host.into(), ..info_with_disk() };
        test.run(Command::RegisterAgent { id: None, info });
    }
    deploy_instances(&mut test, "/shop/db", &["data", "wal"], 1);
    deploy_instances(&mut test, "/shop/web", &["data"], 1);
    let tasks = [test.place("/shop/db", 0, &[31_000]), test.place("/shop/web", 0, &[31_001])].concat();
    assert_eq!(set_of(&test, "/shop/data"), ["/shop/data", "/shop/wal"]);
    if has_web_run {
        test.report_state(&tasks[1], TaskState::Running);
    }
    (test, tasks)
}

fn lose_starting_database(has_web_run: bool) -> TestState {
    let (mut test, tasks) = start_database(has_web_run);
    test.run(Command::MarkAgentLost { id: test.agent(0) });
    test.run(Command::Expunge { tasks });
    test
}

#[test]
fn a_task_that_is_gone_before_it_was_reported_running_keeps_its_new_volumes_together() {
    for exit in [None, Some(spec::wire::TaskExit { code: None, out_of_memory: false })] {
        let (mut test, tasks) = start_database(true);
        test.report(spec::wire::TaskReport { exit, ..test.task_report(&tasks[0], 1, TaskState::Gone) });
        assert_eq!(test.tasks("/shop/db"), []);
        assert_eq!(test.state.shared_claim("/shop/wal").map(|claim| claim.has_data), Some(exit.is_some()));
    }
}

#[test]
fn the_new_volumes_of_a_lost_task_are_given_up_together_or_not_at_all() {
    assert!(!lose_starting_database(false).state.has_shared_volumes());

    let mut test = lose_starting_database(true);
    assert_eq!(set_of(&test, "/shop/data"), ["/shop/data", "/shop/wal"]);
    assert_eq!(
        State::restore(test.state.snapshot().collect::<Vec<_>>()).unwrap().volumes,
        test.state.volumes
    );

    // The log must not tie the database to the machine that its data has left.
    let volume = test.state.shared_claim("/shop/data").unwrap().key();
    let copy = VolumeCopy { agent: test.agent(1), number: 5 };
    let snapshot =
        MirrorSnapshot { copy: copy.clone(), taken_at: test.state.now, sent_bytes: 1, pause_millis: 2 };
    let steps = [
        MirrorStep::Enable(MirrorSetting::default()),
        MirrorStep::Assign(copy),
        MirrorStep::Record(vec![volume.clone()], snapshot),
        MirrorStep::FailOver(FailoverGround::Request),
    ];
    for step in steps.into_iter().map(VolumeStep::Mirror).chain([VolumeStep::Switch]) {
        assert_eq!(
            test.run(Command::Volume(VolumeCommand { volume: volume.clone(), id: 7, step })),
            Outcome::Done
        );
    }
    assert_eq!(set_of(&test, "/shop/data"), ["/shop/data"]);
    assert!(test.state.released_volumes.is_empty());
    assert_eq!(test.place("/shop/db", 1, &[31_000]).len(), 1);
}

#[test]
fn volumes_stay_connected_without_their_app_until_a_definition_parts_them() {
    let mut test = TestState::new(1);
    for name in ["/shop/data", "/shop/wal"] {
        let (volume, step) = (VolumeKey::first_of_shared(name), VolumeStep::Create { on: test.agent(0) });
        test.run(Command::Volume(VolumeCommand { volume, id: 0, step }));
    }
    let sizes = |test: &TestState| ["/shop/data", "/shop/wal"].map(|volume| set_of(test, volume).len());
    deploy_mounts(&mut test, "/shop/db", &["data", "wal"]);
    deploy_mounts(&mut test, "/shop/reader", &["data"]);
    remove(&mut test, "/shop/db");
    assert_eq!(sizes(&test), [2, 2]);
    remove(&mut test, "/shop/reader");
    assert_eq!(sizes(&test), [2, 2]);

    deploy_mounts(&mut test, "/shop/one", &["data"]);
    deploy_mounts(&mut test, "/shop/other", &["wal"]);
    assert_eq!(sizes(&test), [1, 1]);
    remove(&mut test, "/shop/other");
    deploy_mounts(&mut test, "/shop/one", &["data", "wal"]);
    deploy_mounts(&mut test, "/shop/one", &["data"]);
    assert_eq!(sizes(&test), [1, 1]);
}

#[test]
fn a_failover_ends_if_a_connected_volume_gets_its_first_data_meanwhile() {
    let mut test = TestState::new(0);
    let Mirrored { test, source, snapshot, .. } = Mirrored::new(&mut test, false);
    let run = |test: &mut TestState, name: &str, step| {
        let volume =
            test.state.shared_claim(name).map_or(VolumeKey::first_of_shared(name), |claim| claim.key());
        test.run(Command::Volume(VolumeCommand { volume, id: 7, step }))
    };
    let fill = |test: &mut TestState, name: &str| {
        let key = test.state.shared_claim(name).unwrap().key();
        std::sync::Arc::make_mut(test.state.volumes.get_mut(&key).unwrap()).has_data = true;
        key
    };
    for name in ["/shop/data", "/shop/wal"] {
        run(test, name, VolumeStep::Create { on: source.clone() });
    }
    deploy_mounts(test, "/shop/db", &["data", "wal"]);
    remove(test, "/shop/db");
    let data = fill(test, "/shop/data");
    for step in [
        MirrorStep::Assign(snapshot.copy.clone()),
        MirrorStep::Record(vec![data], snapshot),
        MirrorStep::FailOver(FailoverGround::Request),
    ] {
        assert_eq!(run(test, "/shop/data", VolumeStep::Mirror(step)), Outcome::Done);
    }
    fill(test, "/shop/wal");
    let refusal = RefusalReason::Volume(MirrorRefusal::NoSnapshot("/shop/wal".to_owned()).into());
    assert_eq!(run(test, "/shop/data", VolumeStep::Switch), Outcome::Refused(refusal));
}

#[test]
fn a_wipe_sets_the_data_aside_while_its_backup_is_queued() {
    let mut test = TestState::new(0);
    let db = Mirrored::new(&mut test, false);
    super::backups::use_backups(db.test);
    db.test.run(Command::Backup(BackupCommand::Run { name: "/mirrored".into() }));
    db.test.run(Command::KillTasks {
        tasks: vec![db.task.clone()],
        wipe: true,
        reason: KillReason::Requested,
    });
    db.test.report_state(&db.task, TaskState::Killed);
    assert!(test.state.volumes.is_empty() && test.state.released_volumes.is_empty());
}

#[test]
fn the_leader_fails_over_only_after_the_lease_and_within_the_greatest_age() {
    for (seconds, expected) in [(300, Ok(())), (301, Err(MirrorRefusal::TooOld(300).into()))] {
        let mut test = TestState::new(0);
        let mut db = Mirrored::new(&mut test, true);
        assert_eq!(db.mirror(MirrorStep::FailOver(FailoverGround::Policy)), Err(VolumeRefusal::InUse));
        db.test.run(Command::ExpireLeases { tasks: vec![db.task.clone()] });
        db.test.advance(seconds * 1000);
        assert_eq!(db.mirror(MirrorStep::FailOver(FailoverGround::Policy)), expected);
    }
}

#[test]
fn a_task_that_was_given_up_without_a_lease_blocks_a_failover_until_a_person_vouches() {
    let mut test = TestState::new(0);
    let mut db = Mirrored::new(&mut test, false);
    db.test.run(Command::MarkAgentLost { id: db.source.clone() });
    db.mirror(MirrorStep::FailOver(FailoverGround::Request)).unwrap();
    assert_eq!(db.step(VolumeStep::Switch), Err(VolumeRefusal::InUse));
    db.test.run(Command::Expunge { tasks: vec![db.task.clone()] });
    assert_eq!(db.step(VolumeStep::Switch), Err(MirrorRefusal::MayStillRun("source".into()).into()));
    db.step(VolumeStep::End { failure: None }).unwrap();

    db.mirror(MirrorStep::FailOver(FailoverGround::MachineOff(Vec::new()))).unwrap();
    db.step(VolumeStep::Switch).unwrap();
    assert_eq!((db.claim().current_copy(), db.former()), (db.snapshot.copy.clone(), vec![(0, false)]));
    assert_eq!(db.record(), Err(VolumeRefusal::Ended));
}

#[test]
fn a_move_to_the_machine_of_the_mirror_uses_it_and_a_restore_sets_it_aside_for_good() {
    for (kind, number, former) in [
        (VolumeTransferKind::Move, 5, vec![(0, true)]),
        (VolumeTransferKind::Restore, 7, vec![(5, false), (0, false)]),
    ] {
        let mut test = TestState::new(0);
        let mut db = Mirrored::new(&mut test, false);
        db.step(VolumeStep::Begin { kind, to: Some(db.snapshot.copy.agent.clone()) }).unwrap();
        db.step(VolumeStep::Hold).unwrap();
        db.test.report_state(&db.task, TaskState::Killed);
        db.step(VolumeStep::Switch).unwrap();
        assert_eq!((db.claim().copies.number, db.former()), (number, former));
    }
}

#[test]
fn a_mirror_stays_until_its_successor_is_complete_and_never_expires_after_failed_snapshots() {
    let mut test = TestState::new(0);
    let mut db = Mirrored::new(&mut test, false);
    db.snapshot.copy.number = 6;
    db.mirror(MirrorStep::Assign(db.snapshot.copy.clone())).unwrap();
    assert_eq!((db.claim().other_copies().count(), db.former()), (2, vec![]));
    db.record().unwrap();
    db.mirror(MirrorStep::Fail("the volume is empty".to_owned())).unwrap();
    db.mirror(MirrorStep::Disable).unwrap();
    assert_eq!(db.former(), [(5, true), (6, false)]);
    assert!(db.test.state.released_volumes.is_empty());
}

#[test]
fn a_wipe_deletes_the_mirror_only_if_the_volume_was_intact() {
    for (case, is_deleted) in
        [("intact", true), ("no snapshot", false), ("no start", false), ("silent", false), ("0.5", true)]
    {
        let mut test = TestState::new(0);
        test.add_master((case == "0.5").then_some("0.5.0+level.17"));
        let mut db = Mirrored::new(&mut test, false);
        db.test
            .report_state(&db.task, if case == "no start" { TaskState::Failed } else { TaskState::Running });
        match case {
            "no snapshot" | "0.5" => db.mirror(MirrorStep::Fail("it is missing".to_owned())).unwrap(),
            "silent" => {
                drop(db.test.run(Command::WithdrawNames { agents: vec![db.source.clone()], withdrawn: true }))
            }
            _ => {}
        }
        db.test.run(Command::KillTasks {
            tasks: vec![db.task.clone()],
            wipe: true,
            reason: KillReason::Requested,
        });
        db.test.run(Command::ExpireLeases { tasks: vec![db.task.clone()] });
        let released = &db.test.state.released_volumes;
        assert!(released.contains_key(&db.source), "{case}");
        assert_eq!(released.contains_key(&db.snapshot.copy.agent), is_deleted, "{case}");
    }
}
