//! Tests that each metric says what it means, and that the alert rules and the dashboard in `contrib` use metrics that
//! exist.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use base::ids::JobId;
use serde_json::json;
use spec::task::volumes::VolumeKey;
use spec::wire::{AgentInfo, TaskState};
use state::{
    CertificateSource, Command, JobCommand, MirrorSnapshot, MirrorStep, VolumeCommand, VolumeCopy, VolumeStep,
};
use system::clock::now;

use super::TestMaster;
use super::ingress::{add_ingress, certify};

/// Returns the metrics of a leader with an app, agents, an ingress and DNS.
async fn metrics() -> String {
    let mut master = TestMaster::new(2).await;
    master.app("/shop/web", json!({"instances": 2, "routes": [{"host": "shop.example.com"}]})).await;
    add_ingress(&master, Vec::new());
    certify(&master, CertificateSource::Local, now()).await;
    master.task("/shop/web", 1, TaskState::Running).await;
    master.cluster.dns_metrics.set(std::sync::Arc::default()).unwrap();
    *master.fake.known.lock() = vec![super::fake_membership::master(1, "m1")];
    master.post("/v1/ca", json!(null)).await.expect(200);
    skip_a_start(&master).await;
    mirror_a_volume(&mut master).await;
    master.get("/metrics").await.text
}

async fn mirror_a_volume(master: &mut TestMaster) {
    let agent = master.agent(2);
    let mut info = AgentInfo::clone(&master.cluster.state().agents[&agent].info);
    info.capacity.disk_mib = 100;
    master.propose(Command::RegisterAgent { id: Some(agent), info }).await;
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    master.app("/g/db", json!({"role": "g", "container": {"type": "MESOS", "volumes": [volume]}})).await;
    let key = VolumeKey::of_instance(&master.task("/g/db", 2, TaskState::Running).await.instance);
    let copy = VolumeCopy { agent: master.agent(1), number: 5 };
    let snapshot = MirrorSnapshot { copy: copy.clone(), taken_at: now(), sent_bytes: 1, pause_millis: 2 };
    for step in [
        MirrorStep::Enable(Default::default()),
        MirrorStep::Assign(copy),
        MirrorStep::Record(vec![key.clone()], snapshot),
    ] {
        master
            .propose(Command::Volume(VolumeCommand {
                volume: key.clone(),
                id: 7,
                step: VolumeStep::Mirror(step),
            }))
            .await;
    }
}

/// Creates the job `a`, whose run blocks a scheduled start. Returns the name of the run.
async fn skip_a_start(master: &TestMaster) -> String {
    let schedule = json!({"id": "s", "cron": "* * * * *", "concurrencyPolicy": "FORBID"});
    let job =
        json!({"id": "a", "run": {"cpus": 1, "mem": 32, "disk": 0, "cmd": "true"}, "schedules": [schedule]});
    master.post("/v1/jobs", job).await.expect(201);
    let run = master.post("/v1/jobs/a/runs", json!({})).await.expect(201);
    let (job, planned_for) = (JobId::parse("a").unwrap(), Some(master.cluster.state().now));
    master.propose(Command::Job(JobCommand::Start { job, planned_for })).await;
    run["id"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn each_metric_has_a_help_text() {
    let text = metrics().await;
    let lines: Vec<&str> = text.lines().collect();
    let mut names = BTreeSet::new();
    for (number, line) in lines.iter().enumerate() {
        let Some(rest) = line.strip_prefix("# TYPE ") else { continue };
        let name = rest.split(' ').next().unwrap_or_default();
        let help = lines[number - 1].strip_prefix("# HELP ").and_then(|help| help.strip_prefix(name));
        assert!(help.is_some_and(|help| help.len() > 1), "`json/metric_help.rs` lacks {name}");
        assert!(names.insert(name), "the samples of {name} are not together");
    }
    assert!(names.contains("gantry_app_instances") && names.contains("gantry_agent_up"), "{text}");
}

/// Returns the names of metrics in the files of a directory.
fn names_in(dir: &Path) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            names.extend(names_in(&path));
            continue;
        }
        let text = fs::read_to_string(&path).unwrap();
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        names.extend(words.filter(|word| word.starts_with("gantry_")).map(str::to_owned));
    }
    names
}

#[tokio::test]
async fn rules_and_dashboard_use_metrics_that_masters_have() {
    let text = metrics().await;
    let known: BTreeSet<&str> =
        text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()).collect();
    let named = names_in(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../../contrib"));
    assert!(named.len() > 10, "{named:?}");
    let unknown: Vec<_> =
        named.iter().filter(|name| !known.contains(name.trim_end_matches("_bucket"))).collect();
    assert!(unknown.is_empty(), "contrib uses metrics that no master has: {unknown:?}");
}

#[tokio::test]
async fn skipped_starts_are_counted_with_the_run_that_blocks_them() {
    let master = TestMaster::new(1).await;
    let run = skip_a_start(&master).await;
    let job = master.get("/v1/jobs/a?embed=activeRuns,history&extensions=true").await.expect(200);
    assert_eq!(
        (&job["history"]["skippedCount"], &job["activeRuns"][0]["skippedStarts"]),
        (&json!(1), &json!(1))
    );
    assert!(!master.get("/v1/jobs/a?embed=activeRuns,history").await.text.contains("kipped"));
    let metrics = master.get("/metrics/prometheus").await.text;
    assert!(
        metrics.contains(&format!("gantry_job_skipped_starts{{job_id=\"a\",run=\"a/{run}\"}} 1")),
        "{metrics}"
    );
    assert!(master.get("/ui/job/a").await.text.contains("1 skipped"));
}
