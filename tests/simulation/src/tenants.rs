//! Clients that compete for the cluster. A tenant asks for more than the machines have, with priorities, quotas and best-effort
//! runs, and so displaces the work of other clients too.
//!
//! Its tasks need nothing but CPU and memory, so that `checks` can tell by itself whether they fit.

use std::sync::Arc;

use base::ids::{AppId, GroupId, JobId};
use fastrand::Rng;
use serde_json::json;
use spec::app::App;
use spec::job::Job;
use spec::quota::Quota;
use spec::validation::features::Features;

use crate::client::ClientAction;

/// The group in that of a client which has all its work, if the client is a tenant.
const GROUP: &str = "tenant";
/// The work of other clients has 0.
const PRIORITIES: [i32; 5] = [-1, 0, 0, 5, 10];
/// The apps of a tenant, and the CPUs of their tasks.
const APPS: [(&str, u32); 3] = [("small", 2), ("medium", 3), ("large", 6)];
/// The jobs of a tenant.
const JOBS: [&str; 2] = ["report", "train"];

/// Returns the number of tenants in the run of a seed. Most runs have none, since in a full cluster fewer tasks start and fewer
/// deployments end. In some that have, the masters are of earlier versions at first.
pub fn count(seed: u64) -> usize {
    if seed % 8 == 6 || seed % 16 == 11 { 2 } else { 0 }
}

/// Returns whether the app or job at this path is one of a tenant.
pub fn owns(path: &str) -> bool {
    path.split('/').nth(2) == Some(GROUP)
}

/// Returns the next request of the client with this number.
pub(crate) fn choose_action(client: usize, rng: &mut Rng) -> ClientAction {
    let (name, cpus) = APPS[rng.usize(0..APPS.len())];
    let app = AppId::parse(&format!("/c{client}/{GROUP}/{name}")).expect("a path");
    let job = format!("c{client}.{GROUP}.{}", JOBS[rng.usize(0..JOBS.len())]);
    let job = JobId::parse(&job).expect("a job id");
    let group = if rng.u32(0..4) == 0 { format!("/c{client}") } else { format!("/c{client}/{GROUP}") };
    let group = GroupId::parse(&group).expect("a path");
    match rng.u32(0..100) {
        0..26 => ClientAction::Put(app_definition(&app, cpus, rng)),
        26..31 => ClientAction::Scale(app, rng.u32(0..=8)),
        31..35 => ClientAction::Remove(app),
        35..52 => ClientAction::PutJob(job_definition(&job, rng)),
        52..86 => ClientAction::StartRun(job),
        86..97 => ClientAction::SetQuota(group, Some(quota(rng))),
        _ => ClientAction::SetQuota(group, None),
    }
}

fn priority(rng: &mut Rng) -> i32 {
    PRIORITIES[rng.usize(0..PRIORITIES.len())]
}

/// Returns a random app. It has few commands, so that some changes are only of its priority and its instances.
fn app_definition(id: &AppId, cpus: u32, rng: &mut Rng) -> Arc<App> {
    let variant = rng.u32(0..2);
    let document = json!({
        "id": id.as_str(), "cmd": format!("serve {variant}"), "cpus": cpus, "mem": 128, "portDefinitions": [],
        "instances": rng.u32(1..=8), "priority": priority(rng),
        "backoffSeconds": 1, "maxLaunchDelaySeconds": 4, "taskKillGracePeriodSeconds": 2,
        "upgradeStrategy": {"minimumHealthCapacity": 0.5, "maximumOverCapacity": f64::from(variant) / 2.0},
    });
    Arc::new(spec::app::create(&document, &Features::default()).expect("a valid definition"))
}

/// Returns a random job whose runs fit the smallest cluster once the apps of the tenants are gone.
fn job_definition(id: &JobId, rng: &mut Rng) -> Arc<Job> {
    let mut document = json!({"id": id, "priority": priority(rng), "run": {
        "cpus": rng.u32(1..=3), "mem": 64, "disk": 0, "cmd": "work", "bestEffort": rng.u32(0..4) == 0,
        "maxLaunchDelay": 2, "taskKillGracePeriodSeconds": 2,
        "restart": {"policy": "ON_FAILURE", "attempts": rng.u32(0..2)},
    }});
    if rng.bool() {
        document["run"]["maxRunSeconds"] = json!(rng.u32(2..8));
    }
    if rng.u32(0..3) == 0 {
        document["run"]["restart"]["scope"] = json!("JOB");
        document["run"]["notice"] = json!({"signal": "SIGUSR1", "seconds": 1});
        document["roles"] = json!([{"name": "worker", "instances": rng.u32(2..=3)}]);
        if rng.bool() {
            document["roles"][0]["maxInstances"] = json!(rng.u32(3..=8));
            document["roles"][0]["growAfterSeconds"] = json!(1);
        }
    } else if rng.u32(0..4) == 0 {
        document["array"] = json!({"indexes": "0-5", "backupTasks": true});
    }
    Arc::new(spec::job::create(&document).expect("a valid job"))
}

fn quota(rng: &mut Rng) -> Quota {
    let most = rng.u32(2..=16);
    let guarantee = rng.bool().then(|| rng.u32(1..=most));
    let maximum = (rng.u32(0..3) > 0).then_some(most);
    Quota::create(&json!({"guarantee": {"cpus": guarantee}, "maximum": {"cpus": maximum}}))
        .expect("a valid quota")
}
