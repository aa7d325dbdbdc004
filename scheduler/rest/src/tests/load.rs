//! Tests of `/v1/load`, and of what the API does with apps that have `autoscale`.

use std::sync::Arc;

use axum::http::Request;
use base::ids::{DeploymentId, TaskId};
use base::time::Timestamp;
use diagnosis::measured::load::{IngressReports, LoadMeter, LoadSources};
use diagnosis::measured::usage::{UsageReport, UsageUpdate};
use planner::autoscaling::{ScaleFinding, ScaleHold};
use routes::{AppTraffic, IngressReport};
use serde_json::{Value, json};
use spec::wire::{ResourceUsage, TaskState, Usage};
use state::{Command, Outcome, RoutingScope, ScaleDecision, ScaleMetric, ScaleReason};
use uuid::Uuid;

use super::events::stream;
use super::{EPOCH, TestMaster};

fn web(cmd: &str) -> Value {
    json!({"id": "/web", "cmd": cmd, "cpus": 0.1, "instances": 1, "autoscale": {"min": 2, "max": 8, "cpuPercent": 70}})
}

fn instances(master: &TestMaster) -> u32 {
    master.cluster.state().app_by_path("/web").unwrap().app.instances
}

async fn autoscale(master: &TestMaster, to: u32) {
    let app = master.cluster.state().app_by_path("/web").unwrap().app.clone();
    let reason = ScaleReason::Load { metric: ScaleMetric::Cpu, measured: 91, target: 70 };
    let decision =
        ScaleDecision { replaces: app.version, version: app.version, from: app.instances, to, reason };
    let command = Command::Autoscale { id: DeploymentId(Uuid::new_v4()), app: app.id.clone(), decision };
    assert!(matches!(master.propose(command).await, Outcome::Deployed { .. }));
}

#[tokio::test]
async fn documents_and_rollbacks_keep_the_count_and_people_scale_within_the_bounds() {
    let master = TestMaster::new(1).await;
    let first = master.post("/v2/apps", web("one")).await.expect(201)["version"].take();
    assert_eq!(instances(&master), 2);
    master.settle().await;
    autoscale(&master, 6).await;
    let mut lowered = web("two");
    lowered["autoscale"]["max"] = 5.into();
    for (path, document, status, expected) in [
        ("/v2/apps/web?partialUpdate=false", web("two"), 200, 6),
        ("/v2/apps/web", web("two"), 200, 6),
        ("/v2/apps/web", json!({"version": first}), 200, 6),
        ("/v2/apps/web", lowered, 200, 5),
        ("/v2/apps/web", json!({"instances": 6}), 422, 5),
        ("/v2/apps/web", json!({"instances": 1}), 422, 5),
        ("/v2/apps/web", json!({"instances": 3}), 200, 3),
        ("/v2/apps/web", json!({"instances": 0}), 200, 0),
        ("/v2/apps/web", web("two"), 200, 2),
    ] {
        master.put(path, document.clone()).await.expect(status);
        assert_eq!(instances(&master), expected, "{document}");
        master.settle().await;
    }
}

#[tokio::test]
async fn decisions_of_the_autoscaler_alone_fail_no_conditional_change() {
    let master = TestMaster::new(1).await;
    master.app("/web", web("one")).await;
    let read = master.get("/v2/apps/web").await.header("etag").to_owned();
    for (cmd, status) in [("two", 200), ("three", 412)] {
        for to in [5, 3] {
            master.settle().await;
            autoscale(&master, to).await;
        }
        let request = Request::put("/v2/apps/web").header("if-match", &read);
        master.send(request.body(web(cmd).to_string().into()).unwrap()).await.expect(status);
    }
}

#[tokio::test]
async fn a_decision_is_an_event_and_shows_in_the_status_and_the_metrics() {
    let master = TestMaster::new(1).await;
    master.app("/web", web("one")).await;
    let mut events = stream(&master, "/v2/events?event_type=gantry_app_autoscaled&extensions=true").await;
    autoscale(&master, 8).await;
    let (reason, (_, event)) = ("instances used 91% of their CPU; the target is 70%", events.next().await);
    let fields = ["appId", "from", "to", "reason"].map(|key| event[key].clone());
    assert_eq!(fields, [json!("/web"), json!(2), json!(8), json!(reason)]);

    let finding =
        ScaleFinding { measured: vec![(ScaleMetric::Cpu, 88.88)], hold: Some(ScaleHold::Maximum(11)) };
    master.cluster.loads.findings.store(Arc::new([("/web".parse().unwrap(), finding)].into()));
    let status = master.get("/v1/status/web").await.expect(200);
    let expected = json!({"min": 2, "max": 8, "targets": [{"metric": "cpuPercent", "target": 70, "measured": 88.9}],
        "held": "the load asks for 11 instances, which is more than `max`",
        "decisions": [{"at": status["version"], "from": 2, "to": 8, "reason": reason}]});
    assert_eq!(status["autoscale"], expected);
    let metrics = master.get("/metrics").await.text;
    for line in
        ["gantry_app_autoscale_limited{app=\"/web\"} 1\n", "gantry_app_autoscale_max{app=\"/web\"} 8\n"]
    {
        assert!(metrics.contains(line), "{line} in {metrics}");
    }
}

/// Records the point of step `step`, in which the task uses 50 millicores and 100 MiB, and gets 20 requests a second.
fn record(master: &TestMaster, task: &TaskId, step: u64) {
    let (cluster, now) = (&master.cluster, Timestamp::from_millis(EPOCH + step * 15_000));
    let used = ResourceUsage { cpus_milli: 50, mem_bytes: 100 << 20 };
    let usage = Usage { at: now, machine: used, tasks: vec![(task.clone(), used)] };
    cluster.record_usage(&master.agent(1), UsageUpdate::Full(UsageReport::from(&usage)));
    let reports = |step: u64| -> IngressReports {
        let counters =
            AppTraffic { responses: [0, 300 * step, 0, 0, 0], errors: 15 * step, ..AppTraffic::default() };
        let (traffic, traffic_at_millis) = ([("/web".to_owned(), counters)].into(), Some(step * 15_000));
        [(
            master.agent(1),
            Arc::new(IngressReport { traffic, traffic_at_millis, ..IngressReport::default() }),
        )]
        .into()
    };
    let mut history = cluster.loads.history();
    history.record(&mut LoadMeter::new(LoadSources {
        state: &cluster.state(),
        usage: &cluster.usage(),
        conditions: &cluster.observed_conditions(),
        ingresses: (&reports(step - 1), &reports(step)),
        scope: RoutingScope::Declared,
        now,
    }));
    cluster.loads.peaks.store(Arc::new(history.peaks()));
}

#[tokio::test]
async fn the_load_of_an_app_covers_an_hour_and_leads_to_a_better_size() {
    let mut master = TestMaster::new(1).await;
    master.app("/web", json!({"cpus": 1, "mem": 1024})).await;
    let task = master.task("/web", 1, TaskState::Running).await;
    assert_eq!(master.get("/v1/load/web").await.expect(200)["times"], json!([]));
    [1, 2, 20].into_iter().for_each(|step| record(&master, &task, step));
    let load = master.get("/v1/load/web").await.expect(200);
    for (key, value) in [
        ("cpus", 0.05),
        ("cpusReserved", 1.0),
        ("mem", 100.0),
        ("memReserved", 1024.0),
        ("requests", 20.0),
        ("errors", 1.0),
    ] {
        assert_eq!(load[key], json!([value, value, null, value]), "{key} has a gap");
    }
    assert_eq!(master.get("/v1/status/web").await.expect(200).get("suggestion"), None);

    (21..600).for_each(|step| record(&master, &task, step));
    assert_eq!(master.get("/v1/load/web").await.expect(200)["times"].as_array().unwrap().len(), 240);
    for (range, points) in [("day", 30..=31), ("week", 5..=6)] {
        let load = master.get(&format!("/v1/load/web?range={range}")).await.expect(200);
        assert!(
            points.contains(&load["times"].as_array().unwrap().len()) && load["requests"][0] == 20.0,
            "{load}"
        );
    }
    master.get("/v1/load/web?range=year").await.expect(400);
    let reason = "in 2 hours a task used at most 0.05 of its 1 CPUs and at most 100 of its 1024 MiB";
    let expected = json!({"cpus": 0.1, "mem": 160.0, "reason": reason});
    assert_eq!(master.get("/v1/status/web").await.expect(200)["suggestion"], expected);

    master.delete("/v2/apps/web").await.expect(200);
    master.get("/v1/load/web").await.expect(404);
    record(&master, &task, 600);
    assert!(master.cluster.loads.peaks.load().is_empty());
}
