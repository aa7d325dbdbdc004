//! Tests of backups, restores and moves of volumes: whatever happens, one complete copy has the only task.

use spec::task::volumes::VolumeKey;

use super::*;
use crate::limits::PREVIOUS_VOLUME_COPIES_MAX;

/// Three agents, and an app whose task runs on the first one.
struct Database {
    test: TestState,
    volume: VolumeKey,
}

impl Database {
    fn new() -> Self {
        let mut test = TestState::new(0);
        for number in 0..3 {
            let info =
                AgentInfo { version: "0.5.0".into(), hostname: format!("n{number}"), ..info_with_disk() };
            test.run(Command::RegisterAgent { id: None, info });
        }
        let volume = VolumeKey::of_instance(&test.run_app(resident(json!({"instances": 1})))[0].instance);
        Self { test, volume }
    }

    fn claim(&self) -> &VolumeClaim {
        &self.test.state.volumes[&self.volume]
    }

    fn step(&mut self, id: u64, step: VolumeStep) -> Result<(), VolumeRefusal> {
        let outcome = self.test.run(Command::Volume(VolumeCommand { volume: self.volume.clone(), id, step }));
        let state = &self.test.state;
        assert_eq!(broken_invariants(state), Vec::<String>::new());
        assert_eq!(State::restore(state.snapshot().collect::<Vec<_>>()).as_ref(), Ok(state));
        match outcome {
            Outcome::Refused(RefusalReason::Volume(refusal)) => Err(refusal),
            Outcome::Done => Ok(()),
            other => panic!("{other:?}"),
        }
    }

    fn begin(&mut self, id: u64, kind: VolumeTransferKind, to: usize) -> Result<(), VolumeRefusal> {
        self.step(id, VolumeStep::Begin { kind, to: Some(self.test.agent(to)) })
    }

    fn stop(&mut self, id: u64) {
        assert_eq!(self.step(id, VolumeStep::Hold), Ok(()));
        let task = self.claim().task.clone();
        self.test.report_state(&task, TaskState::Killed);
    }

    fn transfer(&mut self, id: u64, kind: VolumeTransferKind, to: usize) {
        assert_eq!(self.begin(id, kind, to), Ok(()));
        self.stop(id);
        assert_eq!(self.step(id, VolumeStep::Switch), Ok(()));
    }

    /// Whether a task can be placed on this agent.
    fn starts_on(&mut self, agent: usize) -> bool {
        !self.test.place("/db", agent, &[31_000]).is_empty()
    }

    fn released(&self, agent: usize) -> Vec<VolumeKey> {
        self.test.state.released_volumes.get(&self.test.agent(agent)).into_iter().flatten().cloned().collect()
    }

    /// Returns the numbers of the former copies, each with whether it may expire.
    fn former(&self) -> Vec<(u64, bool)> {
        self.claim().copies.former.iter().map(|former| (former.copy.number, former.is_replaced)).collect()
    }

    fn lose(&mut self, agent: usize) {
        self.test.run(Command::MarkAgentLost { id: self.test.agent(agent) });
    }
}

#[test]
fn a_volume_that_was_restored_before_any_task_ran_has_nothing_to_revert_to() {
    let mut db = Database::new();
    db.test.deploy(vec![App { id: id("/new"), ..resident(json!({"instances": 1})) }]);
    db.volume = VolumeKey::of_instance(&db.test.place("/new", 1, &[31_001])[0].instance);
    db.transfer(1, VolumeTransferKind::Restore, 1);
    assert_eq!(db.begin(2, VolumeTransferKind::Revert, 1), Err(VolumeRefusal::NoPrevious));
    // The task may have written without a report.
    assert_eq!(db.former(), [(0, false)]);
}

/// Restores one volume and holds it for another restore. The backup of a second one fails.
pub(super) fn use_transfers(test: &mut TestState) {
    test.run(Command::RegisterAgent {
        id: None,
        info: AgentInfo { version: "0.4.0".into(), ..info_with_disk() },
    });
    test.deploy(vec![App { id: id("/moved"), ..resident(json!({"instances": 2})) }]);
    let tasks = test.place("/moved", test.state.agents.len() - 1, &[31_040, 31_041]);
    let step = |test: &mut TestState, task: &TaskId, id, step| {
        let command = VolumeCommand { volume: VolumeKey::of_instance(&task.instance), id, step };
        assert_eq!(test.run(Command::Volume(command)), Outcome::Done);
    };
    let begin = |kind| VolumeStep::Begin { kind, to: None };
    step(test, &tasks[0], 1, begin(VolumeTransferKind::Restore));
    step(test, &tasks[0], 1, VolumeStep::Hold);
    test.report_state(&tasks[0], TaskState::Killed);
    step(test, &tasks[0], 1, VolumeStep::Switch);
    step(test, &tasks[0], 1, VolumeStep::DeletePrevious);
    step(test, &tasks[0], 2, begin(VolumeTransferKind::Restore));
    step(test, &tasks[0], 2, VolumeStep::Hold);
    step(test, &tasks[1], 3, begin(VolumeTransferKind::Backup));
    step(test, &tasks[1], 3, VolumeStep::End { failure: Some("it was cancelled".into()) });
}

/// Moves one volume, whose next backup fails unnoticed, and removes two apps whose tasks still run, one with its data.
pub(super) fn use_set_aside(test: &mut TestState) {
    let agents = test.state.agents.len();
    test.run(Command::RegisterAgent {
        id: None,
        info: AgentInfo { version: "0.5.0".into(), ..info_with_disk() },
    });
    let mut start = |path: &str, port| {
        test.deploy(vec![App { id: id(path), ..resident(json!({"instances": 1})) }]);
        test.start_task(path, agents, port)
    };
    let task = start("/former", 31_050);
    start("/kept", 31_051);
    start("/wiped", 31_052);
    let step = |test: &mut TestState, id, step| {
        let command = VolumeCommand { volume: VolumeKey::of_instance(&task.instance), id, step };
        assert_eq!(test.run(Command::Volume(command)), Outcome::Done);
    };
    step(test, 1, VolumeStep::Begin { kind: VolumeTransferKind::Move, to: Some(test.agent(agents - 1)) });
    step(test, 1, VolumeStep::Hold);
    test.report_state(&task, TaskState::Killed);
    step(test, 1, VolumeStep::Switch);
    step(test, 0, VolumeStep::DismissFailure);
    let removal = Deploy { remove: vec![id("/kept")], force: true, ..test.change(vec![]) };
    test.run(Command::Deploy(removal));
    remove_with_data(test, "/wiped");
}

pub(super) fn remove_with_data(test: &mut TestState, path: &str) -> Outcome {
    let by = Requester {
        name: "ann".into(),
        group: base::ids::GroupId::root(),
        address: None,
        request: String::new(),
        wipes: true,
        overrides_protection: false,
        codes_refusal: false,
    };
    let removal = Deploy { remove: vec![id(path)], force: true, ..test.change(vec![]) };
    test.run(Command::Deploy(removal).requested_by(by))
}

#[test]
fn a_move_switches_only_after_the_task_has_ended_and_keeps_the_source_until_it_is_healthy() {
    let mut db = Database::new();
    assert_eq!(db.begin(7, VolumeTransferKind::Move, 1), Ok(()));
    assert_eq!(db.step(7, VolumeStep::Switch), Err(VolumeRefusal::InUse));
    assert_eq!(db.step(7, VolumeStep::Hold), Ok(()));
    assert_eq!(db.step(7, VolumeStep::Switch), Err(VolumeRefusal::InUse));
    db.stop(7);
    assert!(!db.starts_on(0) && !db.starts_on(1));
    assert_eq!(db.step(7, VolumeStep::Switch), Ok(()));
    assert_eq!(db.step(7, VolumeStep::End { failure: None }), Err(VolumeRefusal::Ended));
    assert_eq!(db.test.state.agents[&db.test.agent(0)].reserved, Resources::default());
    assert!(!db.starts_on(0) && db.starts_on(1));

    assert_eq!((db.step(7, VolumeStep::DeletePrevious), db.released(0)), (Ok(()), Vec::new()));
    let task = db.claim().task.clone();
    db.test.report_state(&task, TaskState::Running);
    assert_eq!(db.step(7, VolumeStep::DeletePrevious), Ok(()));
    assert!(db.claim().copies.previous.is_empty() && db.test.state.released_volumes.is_empty());
    assert_eq!(db.former(), [(0, true)]);
}

#[test]
fn after_a_failed_move_the_task_returns_to_its_drained_agent() {
    let mut db = Database::new();
    let change = SchedulingChange::Drain { timeout_millis: None };
    db.test.run(Command::SetScheduling { agent: db.test.agent(0), change });
    assert_eq!(db.begin(7, VolumeTransferKind::Move, 1), Ok(()));
    db.stop(7);
    assert_eq!(db.step(7, VolumeStep::End { failure: Some("the disk is full".into()) }), Ok(()));
    assert_eq!(db.step(7, VolumeStep::Switch), Err(VolumeRefusal::Ended));
    assert_eq!(db.claim().copies.failure.as_deref(), Some("The move failed: the disk is full"));
    assert!(db.claim().other_copies().next().is_none() && db.test.state.released_volumes.is_empty());
    assert!(!db.starts_on(1) && db.starts_on(0));
}

#[test]
fn a_restore_gives_up_a_task_only_if_its_agent_was_lost_before() {
    let mut db = Database::new();
    assert_eq!(db.begin(7, VolumeTransferKind::Restore, 1), Ok(()));
    db.test.advance(1_000);
    db.lose(0);
    let lost = Err(VolumeRefusal::AgentLost("n0".into()));
    assert_eq!(db.step(7, VolumeStep::Hold), lost);
    assert_eq!(db.step(7, VolumeStep::End { failure: None }), Ok(()));
    assert_eq!(db.begin(8, VolumeTransferKind::Move, 1), lost);

    assert_eq!(db.begin(8, VolumeTransferKind::Restore, 1), Ok(()));
    assert_eq!((db.step(8, VolumeStep::Hold), db.step(8, VolumeStep::Switch)), (Ok(()), Ok(())));
    assert!(db.test.tasks("/db").is_empty() && db.starts_on(1));
}

#[test]
fn a_revert_or_the_removal_of_the_target_goes_back_to_the_source() {
    for is_removed in [false, true] {
        let mut db = Database::new();
        let source = db.claim().current_copy();
        db.transfer(7, VolumeTransferKind::Move, 1);
        db.lose(1);
        if is_removed {
            assert_eq!(db.test.run(Command::ForgetAgent { id: db.test.agent(1) }), Outcome::Done);
        } else {
            assert_eq!(db.begin(8, VolumeTransferKind::Revert, 0), Err(VolumeRefusal::MayBeOn("n1".into())));
            db.test.run(Command::Machine(crate::model::MachineCommand::MarkOff(db.test.agent(1))));
            db.transfer(8, VolumeTransferKind::Revert, 0);
        }
        assert_eq!((db.claim().current_copy(), db.released(0)), (source, Vec::new()));
        assert!(db.starts_on(0));
    }
}

#[test]
fn repeated_restores_keep_the_last_copy_that_has_worked() {
    let mut db = Database::new();
    (1..=10).for_each(|id| db.transfer(id, VolumeTransferKind::Restore, 0));
    let previous = &db.claim().copies.previous;
    assert_eq!((previous.len(), previous[0].number), (PREVIOUS_VOLUME_COPIES_MAX, 0));
}

#[test]
fn a_transfer_that_cannot_succeed_is_refused_before_the_task_stops() {
    let mut db = Database::new();
    assert_eq!(db.begin(7, VolumeTransferKind::Move, 0), Err(VolumeRefusal::AlreadyThere("n0".into())));
    assert_eq!(db.begin(7, VolumeTransferKind::Revert, 0), Err(VolumeRefusal::NoPrevious));
    assert_eq!(db.begin(7, VolumeTransferKind::Move, 1), Ok(()));
    assert_eq!(
        db.begin(8, VolumeTransferKind::Backup, 0),
        Err(VolumeRefusal::Busy(VolumeTransferKind::Move))
    );
    db.test.run(Command::SetScheduling { agent: db.test.agent(1), change: SchedulingChange::Cordon });
    assert!(matches!(db.step(7, VolumeStep::Hold), Err(VolumeRefusal::DoesNotFit { .. })));
    assert!(db.test.task(&db.claim().task).is_serving());
    let target = db.test.state.target_for_claim(db.claim(), |_| true);
    assert_eq!(target.map(|agent| agent.id.clone()), Some(db.test.agent(2)));
}

#[test]
fn a_wipe_also_deletes_the_source_and_the_target_of_a_move() {
    let mut db = Database::new();
    db.transfer(7, VolumeTransferKind::Move, 1);
    assert_eq!(db.begin(8, VolumeTransferKind::Move, 2), Ok(()));
    let (tasks, copies) = (vec![db.claim().task.clone()], [0, 7, 8].map(|it| vec![db.claim().directory(it)]));
    db.test.run(Command::KillTasks { tasks, wipe: true, reason: KillReason::Requested });
    assert_eq!([0, 1, 2].map(|agent| db.released(agent)), copies);
}

#[test]
fn a_restore_keeps_every_earlier_copy_from_expiring_and_from_a_wipe() {
    let mut db = Database::new();
    db.transfer(7, VolumeTransferKind::Move, 1);
    db.transfer(8, VolumeTransferKind::Restore, 1);
    assert_eq!(db.former(), [(0, false), (7, false)]);
    let restored = db.claim().directory(8);
    db.test.run(Command::KillTasks {
        tasks: vec![db.claim().task.clone()],
        wipe: true,
        reason: KillReason::Requested,
    });
    assert_eq!((db.released(0), db.released(1)), (Vec::new(), vec![restored]));
}

#[test]
fn the_data_of_a_removed_app_is_deleted_only_if_the_request_says_so() {
    for wipes in [false, true] {
        let mut db = Database::new();
        let task = db.claim().task.clone();
        let outcome = if wipes { remove_with_data(&mut db.test, "/db") } else { db.test.remove("/db") };
        assert!(matches!(outcome, Outcome::Deployed { .. }), "{outcome:?}");
        db.test.report_state(&task, TaskState::Killed);
        assert!(db.test.state.volumes.is_empty());
        assert_eq!(db.released(0), Vec::from_iter(wipes.then(|| db.volume.clone())));
    }
}

#[test]
fn a_deletion_that_0_4_has_ordered_for_a_lost_agent_is_withdrawn_with_the_upgrade() {
    let mut db = Database::new();
    db.test.add_master(Some("0.4.0+level.16"));
    db.lose(0);
    assert_eq!(db.begin(8, VolumeTransferKind::Restore, 1), Ok(()));
    assert_eq!((db.step(8, VolumeStep::Hold), db.step(8, VolumeStep::Switch)), (Ok(()), Ok(())));
    db.test.start_task("/db", 1, 31_000);
    assert_eq!(db.step(8, VolumeStep::DeletePrevious), Ok(()));
    assert_eq!((db.released(0), db.former()), (vec![db.volume.clone()], Vec::new()));

    let master = db.test.state.masters.values().next().unwrap().clone();
    let info = MasterInfo { version: MasterInfo::own_version(), ..master.info.clone() };
    db.test.run(Command::SetMaster { id: master.id, info });
    assert_eq!(db.released(0), Vec::new());
}

#[test]
fn the_source_of_a_move_from_an_agent_of_0_4_does_not_expire() {
    let mut db = Database::new();
    let agent = db.test.state.agents[&db.test.agent(0)].clone();
    let info = AgentInfo { version: "0.4.0+protocol.9".into(), ..AgentInfo::clone(&agent.info) };
    db.test.run(Command::RegisterAgent { id: Some(agent.id.clone()), info });
    db.transfer(7, VolumeTransferKind::Move, 1);
    assert_eq!(db.former(), [(0, false)]);
}
