//! Tests of the autoscaler, with the control loop carrying out what it decides.

use std::time::Duration;

use gantry_planner::autoscaling::{Autoscaler, DOWN_AFTER, LoadReading, ScaleHold};
use serde_json::{Value, json};
use spec::wire::ResourceUsage;
use state::limits::{GROUP_VERSIONS_MAX, VERSIONS_MAX};
use state::testing::fixture::{app, app_id, set_quota};

use super::*;
use crate::convergence::MINUTE;

const WEB: &str = "/shop/web";
/// Seconds between two readings.
const STEP: u64 = 2;
const DOWN: u64 = DOWN_AFTER.as_secs();

fn web(target: &str, instances: u32, cmd: &str) -> App {
    let autoscale = json!({"min": 1, "max": 20, target: 50});
    app(WEB, json!({"cmd": cmd, "cpus": 0.1, "mem": 100, "instances": instances, "autoscale": autoscale}))
}

fn requests(rate: f64) -> LoadReading {
    LoadReading { requests: Some(rate), ..LoadReading::default() }
}

fn using(tasks: u32, cpus_milli: u64, mem_mib: u64) -> LoadReading {
    LoadReading {
        tasks,
        used: ResourceUsage { cpus_milli, mem_bytes: mem_mib << 20 },
        ..LoadReading::default()
    }
}

/// A cluster with one app that has a target of 50.
struct ScaledCluster {
    cluster: TestCluster,
    autoscaler: Autoscaler,
    hold: Option<ScaleHold>,
}

impl ScaledCluster {
    fn new(target: &str, instances: u32) -> Self {
        Self::of(web(target, instances, "one"))
    }

    fn of(app: App) -> Self {
        let (mut cluster, instances) = (TestCluster::with_docker(3, 1), app.instances);
        cluster.deploy(vec![app]);
        cluster.assert_settles_within(MINUTE, &app_id(WEB), instances as usize);
        Self { cluster, autoscaler: Autoscaler::default(), hold: None }
    }

    fn entry(&self) -> &AppEntry {
        &self.cluster.state.apps[&app_id(WEB)]
    }

    fn apply(&mut self, decision: ScaleDecision) -> Outcome {
        let id = DeploymentId(Uuid::from_u128(u128::from(self.cluster.state.index) + 1));
        self.cluster.apply(vec![Command::Autoscale { id, app: app_id(WEB), decision }]).remove(0)
    }

    fn decision(&self, to: u32) -> ScaleDecision {
        let (replaces, from) = (self.entry().app.version, self.entry().app.instances);
        ScaleDecision { replaces, version: Timestamp::default(), from, to, reason: ScaleReason::Bounds }
    }

    /// Runs for `seconds` under a load that depends on the second and the instances. Returns the instances after each decision.
    fn run(&mut self, seconds: u64, load: impl Fn(u64, u32) -> LoadReading) -> Vec<u32> {
        let mut steps = Vec::new();
        for second in (0..seconds).step_by(STEP as usize) {
            let reading = load(second, self.entry().app.instances);
            let now = Duration::from_millis(self.cluster.now.millis());
            let (_, finding, decision) =
                self.autoscaler.decide(&self.cluster.state, now, |_| reading).remove(0);
            self.hold = finding.hold;
            if let Some(decision) = decision {
                let outcome = self.apply(decision);
                assert!(matches!(outcome, Outcome::Deployed { .. }), "{outcome:?}");
                steps.push(decision.to);
            }
            self.cluster.run(STEP * 1000);
        }
        steps
    }

    fn steady(&mut self, seconds: u64, reading: LoadReading) -> Vec<u32> {
        self.run(seconds, |_, _| reading)
    }
}

#[test]
fn an_app_grows_within_seconds_and_shrinks_to_the_highest_demand_of_five_minutes() {
    let mut test = ScaledCluster::new("requestsPerSecond", 1);
    assert_eq!(test.steady(60, requests(45.0)), [0; 0]);
    assert_eq!(
        test.run(20, |second, _| requests(if second == 10 { 900.0 } else { 45.0 })),
        [0; 0],
        "one burst"
    );
    assert_eq!(test.steady(8, requests(450.0)), [9]);
    let text = test.entry().scale_decisions[0].to_string();
    assert_eq!(text, "from 1 to 9 instances: requests a second for each instance were 450; the target is 50");
    assert_eq!(test.run(DOWN - 10, |second, _| requests(if second == 100 { 140.0 } else { 45.0 })), [0; 0]);
    assert!(matches!(test.hold, Some(ScaleHold::Cooling(..=12))), "{:?}", test.hold);
    assert_eq!(test.steady(20, requests(45.0)), [3]);
    assert_eq!(test.steady(DOWN + 10, requests(0.0)), [1]);
    test.cluster.assert_settled(&app_id(WEB), 1);
}

#[test]
fn a_load_that_wavers_around_a_threshold_causes_no_steps_back_and_forth_under_any_leader() {
    for level in [95.0, 100.0, 105.0, 110.0, 150.0] {
        let mut test = ScaledCluster::new("requestsPerSecond", 2);
        let mut steps = Vec::new();
        for _leader in 0..3 {
            test.autoscaler = Autoscaler::default();
            steps.extend(
                test.run(2 * DOWN, |second, _| requests(level * (1.0 + 0.04 * (second as f64 / 90.0).sin()))),
            );
        }
        assert!(steps.len() <= 1, "{level}: {steps:?}");
    }
}

#[test]
fn a_load_that_falls_within_seconds_leads_to_one_step() {
    let mut test = ScaledCluster::new("requestsPerSecond", 8);
    assert_eq!(test.steady(60, requests(390.0)), [0; 0]);
    assert_eq!(test.run(DOWN + 20, |second, _| requests((390.0 - 40.0 * second as f64).max(40.0))), [1]);
}

#[test]
fn a_new_leader_waits_the_whole_time_before_a_step_down() {
    let mut test = ScaledCluster::new("requestsPerSecond", 5);
    assert_eq!(test.steady(DOWN - 10, requests(1.0)), [0; 0]);
    test.autoscaler = Autoscaler::default();
    assert_eq!(test.steady(DOWN - 10, requests(1.0)), [0; 0]);
    assert_eq!(test.steady(20, requests(1.0)), [1]);
}

#[test]
fn missing_data_never_shrinks_an_app_and_grows_it_only_by_what_is_known() {
    let partial = |rate| LoadReading { are_requests_partial: true, ..requests(rate) };
    let lacks = |measured| ScaleHold::MissingTasks { measured, wanted: 4 };
    for (target, reading, hold) in [
        ("requestsPerSecond", LoadReading::default(), ScaleHold::MissingRequests),
        ("requestsPerSecond", partial(1.0), ScaleHold::MissingRequests),
        ("cpuPercent", LoadReading::default(), lacks(0)),
        ("cpuPercent", using(2, 180, 0), lacks(2)),
        ("cpuPercent", LoadReading { failing: 1, ..using(4, 10, 0) }, lacks(3)),
        ("memPercent", using(3, 0, 1), lacks(3)),
    ] {
        let mut test = ScaledCluster::new(target, 4);
        assert_eq!((test.steady(2 * DOWN, reading), test.hold), (vec![], Some(hold)));
    }
    assert_eq!(ScaledCluster::new("requestsPerSecond", 4).steady(20, partial(300.0)), [6]);
}

#[test]
fn cpu_and_memory_are_shares_of_the_reservation_and_only_throttled_tasks_are_tripled() {
    assert_eq!(ScaledCluster::new("memPercent", 2).run(60, |_, tasks| using(tasks, 0, 170)), [4]);
    let wanting = |milli: u64| move |_, tasks: u32| using(tasks, milli.min(u64::from(tasks) * 100), 0);
    assert_eq!(ScaledCluster::new("cpuPercent", 2).run(60, wanting(160)), [4]);
    let docker = |key: &str, value: &str| {
        let parameters = json!([{"key": key, "value": value}]);
        let docker =
            json!({"image": "web", "forcePullImage": false, "privileged": false, "parameters": parameters});
        json!({"container": {"type": "DOCKER", "docker": docker, "volumes": []}})
    };
    let autoscale = json!({"min": 1, "max": 20, "cpuPercent": 80});
    let first_step = |mut fields: Value, milli| {
        (fields["cpus"], fields["instances"], fields["autoscale"]) =
            (json!(0.1), json!(2), autoscale.clone());
        ScaledCluster::of(app(WEB, fields)).steady(6, using(2, milli, 0))
    };
    for (fields, milli, expected) in [
        (json!({}), 220, 3),
        (json!({"resourceLimits": {"cpus": "unlimited"}}), 220, 3),
        (json!({"resourceLimits": {"cpus": 0.15}}), 220, 3),
        (json!({"resourceLimits": {"cpus": 0.15}}), 295, 6),
        (json!({"resourceLimits": {"cpus": 0.1}}), 195, 6),
        (docker("cpus", "0.11"), 220, 6),
        (docker("cpu-quota", "11000"), 220, 6),
        (docker("cpu-quota", "-1"), 220, 3),
    ] {
        assert_eq!(first_step(fields.clone(), milli), [expected], "{fields} {milli}");
    }
}

#[test]
fn an_app_grows_although_its_overloaded_task_is_replaced_again_and_again() {
    let failing = LoadReading { failing: 1, ..using(1, 140, 0) };
    let briefly = |second, _| if second % 12 == 0 { failing } else { LoadReading::default() };
    assert_eq!(ScaledCluster::new("cpuPercent", 1).run(12, briefly), [0; 0], "one burst");
    assert_eq!(ScaledCluster::new("cpuPercent", 1).run(30, briefly), [3]);
}

#[test]
fn the_last_load_of_a_task_that_is_replaced_as_unhealthy_stands() {
    for (milli, expected) in [(140, vec![3]), (10, vec![])] {
        let mut test = ScaledCluster::new("cpuPercent", 1);
        assert_eq!(test.steady(2, using(1, milli, 0)), [0; 0]);
        let entry = test.cluster.state.apps.get_mut(&app_id(WEB)).unwrap();
        std::sync::Arc::make_mut(entry).failure_counts.add(state::FailureKind::Unhealthy);
        assert_eq!(test.steady(30, LoadReading::default()), expected);
    }
}

#[test]
fn each_kill_for_memory_adds_an_instance_until_the_load_has_been_low_for_long() {
    let kill = |test: &mut ScaledCluster, count| {
        let entry = test.cluster.state.apps.get_mut(&app_id(WEB)).unwrap();
        std::sync::Arc::make_mut(entry).memory_kills += count;
    };
    for target in ["memPercent", "cpuPercent"] {
        let mut test = ScaledCluster::new(target, 2);
        kill(&mut test, 5);
        assert_eq!(test.steady(10, LoadReading::default()), [0; 0], "from before this leader");
        kill(&mut test, 1);
        assert_eq!(test.steady(10, LoadReading::default()), [3]);
        let text = test.entry().scale_decisions[0].to_string();
        assert_eq!(text, "from 2 to 3 instances: tasks were killed for exceeding their memory");
        kill(&mut test, 9);
        assert_eq!(test.run(DOWN, |_, tasks| using(tasks, 1, 1)), [4], "at most twice as many");
        assert_eq!(test.run(60, |_, tasks| using(tasks, 1, 1)), [1]);
    }
}

#[test]
fn the_maximum_and_the_quota_limit_the_instances_and_say_so() {
    let mut test = ScaledCluster::new("requestsPerSecond", 2);
    set_quota(&mut test.cluster.state, "/shop", &json!({"maximum": {"mem": 550}}));
    assert_eq!(test.steady(60, requests(5_000.0)), [5]);
    assert_eq!(test.hold, Some(ScaleHold::Quota(100, "/shop".parse().unwrap())));
    set_quota(&mut test.cluster.state, "/shop", &json!({"maximum": {"mem": 100}}));
    assert_eq!(test.steady(60, requests(5_000.0)), [0; 0], "a lowered quota stops nothing");
    set_quota(&mut test.cluster.state, "/shop", &json!({"maximum": {"mem": 100_000}}));
    assert_eq!((test.steady(60, requests(5_000.0)), test.hold), (vec![20], Some(ScaleHold::Maximum(100))));
}

#[test]
fn a_backlog_that_fills_the_quota_does_not_keep_an_app_from_growing() {
    let mut test = ScaledCluster::new("requestsPerSecond", 2);
    set_quota(&mut test.cluster.state, "/shop", &json!({"maximum": {"mem": 550}}));
    let runs = test.cluster.submit("shop.batch", json!({"priority": -1}), json!({"mem": 100}), 5);
    test.cluster.run(1_000);
    assert_eq!(test.cluster.placed(&runs), 3);
    assert_eq!(test.steady(60, requests(5_000.0)), [5]);
}

#[test]
fn nothing_is_decided_during_a_release_after_a_cancelled_one_or_for_a_suspended_app() {
    let mut test = ScaledCluster::new("requestsPerSecond", 2);
    test.cluster.hanging.insert(app_id(WEB));
    let Outcome::Deployed { id, .. } = test.cluster.deploy(vec![web("requestsPerSecond", 2, "two")]) else {
        panic!("not deployed");
    };
    assert_eq!((test.steady(20, requests(500.0)), &test.hold), (vec![], &Some(ScaleHold::Deployment)));
    assert_eq!(test.apply(test.decision(5)), Outcome::Refused(RefusalReason::Locked(vec![id])));
    test.cluster.apply(vec![Command::CancelDeployment { id }]);
    assert_eq!((test.steady(20, requests(500.0)), &test.hold), (vec![], &Some(ScaleHold::Deployment)));
    test.cluster.deploy(vec![web("requestsPerSecond", 0, "two")]);
    assert_eq!((test.steady(20, requests(500.0)), test.hold), (vec![], Some(ScaleHold::Suspended)));
}

#[test]
fn a_decision_is_applied_once_and_its_deployment_gives_way_to_a_release_that_keeps_the_count() {
    let mut test = ScaledCluster::new("requestsPerSecond", 2);
    let decision = test.decision(6);
    assert!(matches!(test.apply(decision), Outcome::Deployed { .. }));
    let decision = ScaleDecision { version: test.entry().app.version, ..decision };
    assert_eq!(test.cluster.events.last(), Some(&Event::Autoscaled { id: app_id(WEB), decision }));
    assert_eq!(test.apply(decision), Outcome::Refused(RefusalReason::Changed(app_id(WEB))));
    assert_eq!(test.cluster.state.deployments.len(), 1);
    let outcome = test.cluster.deploy(vec![web("requestsPerSecond", 2, "two")]);
    assert!(matches!(outcome, Outcome::Deployed { .. }), "{outcome:?}");
    test.cluster.assert_settles_within(5 * MINUTE, &app_id(WEB), 6);
}

#[test]
fn hundreds_of_decisions_leave_the_versions_that_people_roll_back_to() {
    let mut test = ScaledCluster::new("requestsPerSecond", 2);
    let first = test.entry().app.version;
    test.cluster.deploy(vec![web("requestsPerSecond", 2, "two")]);
    test.cluster.run(5 * MINUTE);
    for round in 0..2 * VERSIONS_MAX.max(GROUP_VERSIONS_MAX) as u32 {
        assert!(matches!(test.apply(test.decision(3 + round % 3)), Outcome::Deployed { .. }));
        test.cluster.run(MINUTE);
    }
    let (state, entry) = (&test.cluster.state, test.entry());
    assert_eq!(state.rollback_target(entry, test.cluster.now), Some(first));
    assert!(entry.versions.len() <= 7, "{}", entry.versions.len());
    assert_eq!(entry.scale_decisions.len(), SCALE_DECISIONS_KEPT);
    let before = state.at_version(first).expect("the groups keep that version");
    assert_eq!(Value::from(before.apps[&app_id(WEB)].app.cmd.clone()), "one");
    assert_eq!(State::restore(state.snapshot()).as_ref(), Ok(state));
}
