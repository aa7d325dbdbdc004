//! Tests of placement by estimated memory, of forecasts, and of the steps in which a machine is removed.

use diagnosis::changes::machine_removal::{RemovalStep, RemovalTerms, next_step};
use diagnosis::forecast::{Fate, fates_after_loss};
use gantry_planner::placement::AgentIndex;
use serde_json::json;
use state::agent_condition::{NO_CONDITIONS, ObservedConditions};
use state::testing::cluster::{TestState, info_with_disk, resident};
use state::testing::fixture::{app, app_id};
use state::{
    MachineCommand, MirrorSnapshot, MirrorStep, PROJECT_LABEL, SchedulingChange, VolumeCommand, VolumeCopy,
    VolumeStep,
};

use super::*;
use crate::problems::listed;

fn service(name: &str) -> App {
    app(
        &format!("/shop/{name}"),
        json!({"mem": 64, "resourceLimits": {"mem": "unlimited"}, "labels": {PROJECT_LABEL: "shop"}}),
    )
}

fn fates(state: &State, agent: &AgentId) -> Vec<Fate> {
    let options = ControlSettings::default().plan_options(&NO_CONDITIONS, state.now);
    fates_after_loss(&mut AgentIndex::default(), state, &state.agents[agent], options).into_values().collect()
}

#[test]
fn an_estimate_steers_tasks_away_and_is_reported_but_keeps_none_from_starting() {
    let mut cluster = TestCluster::new(2, 1);
    let capacity = cluster.state.agents.values().map(|agent| agent.info.capacity.mem_mib).max().unwrap();
    let add = |cluster: &mut TestCluster, name: &str| {
        cluster.apply(vec![Command::Machine(MachineCommand::Estimate(vec![(
            app_id(&format!("/shop/{name}")),
            Some(capacity * 6 / 10),
        )]))]);
        cluster.deploy(vec![service(name)]);
        cluster.run(60_000);
        cluster.state.tasks_of(&app_id(&format!("/shop/{name}"))).next().expect("it runs").agent.clone()
    };
    let first = add(&mut cluster, "db");
    assert!(matches!(fates(&cluster.state, &first)[..], [Fate::Restarts { .. }]));
    assert_ne!(add(&mut cluster, "search"), first, "the project is too large for one machine");
    assert!(matches!(fates(&cluster.state, &first)[..], [Fate::NoRoom(_)]));
    assert_eq!(listed(&cluster), []);
    add(&mut cluster, "cache");
    assert!(
        matches!(&listed(&cluster)[..], [(_, reason)] if reason.contains("going by what they have used"))
    );
    assert_eq!(cluster.state.tasks.len(), 3);
}

#[test]
fn a_machine_is_removed_only_once_its_data_is_safe_or_given_up() {
    let mut test = TestState::new(0);
    for _ in 0..3 {
        test.run(Command::RegisterAgent {
            id: None,
            info: AgentInfo { version: "simulated".into(), ..info_with_disk() },
        });
    }
    let task =
        test.run_app(App { mirror: Some(Default::default()), ..resident(json!({"instances": 1})) }).remove(0);
    let step = |test: &TestState, agent: usize, is_off: bool, wipes: bool| {
        let (state, terms) = (&test.state, RemovalTerms { is_off, wipes, ..RemovalTerms::default() });
        let options = ControlSettings::default().plan_options(&NO_CONDITIONS, state.now);
        next_step(state, &ObservedConditions::default(), &state.agents[&test.agent(agent)], terms, options)
    };
    let drain = |test: &mut TestState, agent: usize| {
        test.run(Command::SetScheduling {
            agent: test.agent(agent),
            change: SchedulingChange::Drain { timeout_millis: None },
        });
    };
    let mut bare = TestState { state: test.state.clone(), ..TestState::new(0) };
    assert_eq!(fates(&bare.state, &test.agent(0)), [Fate::NoMirror { has_backup: false }]);
    assert_eq!(step(&bare, 0, false, false), Ok(RemovalStep::Drain));
    drain(&mut bare, 0);
    assert_eq!(
        step(&bare, 0, true, false),
        Ok(RemovalStep::MoveVolumes),
        "it responds, whatever people think"
    );
    bare.run(Command::MarkAgentLost { id: test.agent(0) });
    assert!(step(&bare, 0, false, true).unwrap_err().contains("--machine-is-off"));
    assert!(step(&bare, 0, true, false).unwrap_err().contains("no mirror and no backup"));
    assert_eq!(step(&bare, 0, true, true), Ok(RemovalStep::Leave(None)));

    let (volume, copy) =
        (test.state.volumes.keys().next().unwrap().clone(), VolumeCopy { agent: test.agent(1), number: 7 });
    let snapshot =
        MirrorSnapshot { copy: copy.clone(), taken_at: test.state.now, sent_bytes: 0, pause_millis: 0 };
    for step in [MirrorStep::Assign(copy), MirrorStep::Record(vec![volume.clone()], snapshot)] {
        test.run(Command::Volume(VolumeCommand {
            volume: volume.clone(),
            id: 0,
            step: VolumeStep::Mirror(step),
        }));
    }
    assert!(matches!(fates(&test.state, &test.agent(0))[..], [Fate::FailsOver { is_automatic: false, .. }]));
    drain(&mut test, 1);
    assert!(
        matches!(step(&test, 1, false, false), Ok(RemovalStep::Leave(Some(reason))) if reason.contains("new mirror"))
    );
    test.run(Command::MarkAgentLost { id: test.agent(0) });
    assert!(step(&test, 1, false, false).unwrap_err().contains("has the mirror of"));
    drain(&mut test, 0);
    assert_eq!(step(&test, 0, true, true), Ok(RemovalStep::FailOver(task)));
}
