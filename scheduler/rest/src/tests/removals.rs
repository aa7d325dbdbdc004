//! Tests of the warnings about changes that take away what apps and jobs still use.

use serde_json::{Value, json};
use spec::wire::TaskState;

use super::{TestMaster, TestResponse};

/// Returns the warnings of an accepted change, one on each line.
fn warnings(response: TestResponse) -> String {
    assert!(response.status.is_success(), "{}", response.text);
    let all = response.headers.get_all("warning").iter().map(|warning| warning.to_str().unwrap());
    all.collect::<Vec<_>>().join("\n")
}

async fn create_job(master: &TestMaster, fields: Value) {
    let mut run = json!({"cpus": 1, "mem": 32, "disk": 0, "cmd": "true"});
    run.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    master.post("/v1/jobs", json!({"id": "shop.backup", "run": run})).await.expect(201);
}

#[tokio::test]
async fn the_removal_of_a_secret_names_its_users() {
    let master = TestMaster::new(1).await;
    master.post("/v1/ca", json!(null)).await.expect(200);
    for name in ["KEY", "UNUSED"] {
        master.call("PUT", &format!("/v1/secrets/shop/{name}"), "value").await;
    }
    let uses = json!({"env": {"KEY": {"secret": "key"}}, "secrets": {"key": {"source": "shop/KEY"}}});
    master.app("/shop/web", uses.clone()).await;
    master.app("/shop/other", json!({})).await;
    create_job(&master, uses).await;
    assert_eq!(warnings(master.delete("/v1/secrets/shop/UNUSED").await), "");
    let found = warnings(master.delete("/v1/secrets/shop/KEY").await);
    assert!(found.contains("shop/KEY is still used by /shop/web, job shop.backup: "), "{found}");

    master.call("PUT", "/v1/secrets/shop/TLS", "value").await;
    master.app("/shop/site", json!({"routes": [{"host": "shop.test", "certificate": "shop/TLS"}]})).await;
    let found = warnings(master.delete("/v1/secrets/shop/TLS").await);
    assert!(found.contains("had the certificate of shop.test: "), "{found}");
}

#[tokio::test]
async fn a_policy_names_the_routes_that_it_closes() {
    let master = TestMaster::new(1).await;
    master.app("/shop/db", json!({"routes": [{"tcpPort": 5432}]})).await;
    let policy = json!({"routePorts": ["6000"]}).to_string();
    let found = warnings(master.call("PATCH", "/v1/policies/shop", policy).await);
    assert!(
        found.contains("stopped serving 5432/tcp of /shop/db") && !found.contains("keep running"),
        "{found}"
    );
}

#[tokio::test]
async fn a_stricter_policy_names_what_it_now_rejects() {
    let master = TestMaster::new(1).await;
    let set = async |group: &str, policy: Value| {
        warnings(master.call("PATCH", &format!("/v1/policies/{group}"), policy.to_string()).await)
    };
    let image = |name: &str| json!({"container": {"type": "DOCKER", "docker": {"image": name}}});
    master.app("/shop/web", image("nginx")).await;
    master.app("/shop/db", image("postgres")).await;
    create_job(&master, json!({"docker": {"image": "nginx"}})).await;
    let found = set("shop", json!({"images": ["postgres"]})).await;
    assert!(found.contains("now rejects /shop/web") && found.contains("job shop.backup"), "{found}");
    assert!(found.contains("the image nginx is not allowed") && !found.contains("/shop/db"), "{found}");
    assert_eq!(set("shop", json!({"images": ["postgres", "nginx"]})).await, "");
    assert_eq!(set("", json!({"images": ["nginx"]})).await, "", "the inner policy applies");
    let found = set("shop", json!({"maxCpus": 2})).await;
    assert!(found.contains("already has 3 cpus, and the limit is 2"), "{found}");
    let found = warnings(master.delete("/v1/policies/shop").await);
    assert!(found.contains("now rejects /shop/db: "), "{found}");
}

#[tokio::test]
async fn an_agent_that_is_taken_away_names_who_depends_on_it() {
    let (mut master, _) = TestMaster::with_database().await;
    master.app("/pinned", json!({"constraints": [["hostname", "IS", "node-1"]]})).await;
    master.app("/web", json!({"constraints": [["hostname", "UNIQUE"]]})).await;
    for (app, agent) in [("/pinned", 1), ("/web", 1)] {
        master.task(app, agent, TaskState::Running).await;
    }
    create_job(&master, json!({"disk": 10})).await;
    let post = async |agent: usize, verb: &str| {
        warnings(master.post(&format!("/v2/agents/{}/{verb}", master.agent(agent)), json!(null)).await)
    };
    for verb in ["cordon", "drain"] {
        assert_eq!((post(2, verb).await + &post(2, "resume").await).as_str(), "");
        let found = post(1, verb).await;
        assert!(found.contains("node-1 holds persistent volumes of /g/db: "), "{found}");
        assert!(found.contains("only available one that can run /pinned, job shop.backup: "), "{found}");
        post(1, "resume").await;
    }
}

#[tokio::test]
async fn an_app_that_is_removed_or_suspended_names_its_clients() {
    let master = TestMaster::new(1).await;
    master.app("/data/db", json!({})).await;
    master.app("/shop/api", json!({"dependencies": ["/data/db"]})).await;
    master.app("/shop/all", json!({"dependencies": ["/data"]})).await;
    master.app("/shop/web", json!({"env": {"DB": "postgres://u@db-data.marathon.mesos:5432/shop"}})).await;
    master.app("/shop/other", json!({"env": {"DB": "olddb-data.marathon.mesos"}})).await;
    create_job(&master, json!({"cmd": "dump _db.data._tcp.app.mesos."})).await;
    let found = warnings(master.put("/v2/apps/data/db", json!({"instances": 0})).await);
    assert!(
        found.contains("/data/db is still used by /shop/api, /shop/web, job shop.backup, through"),
        "{found}"
    );
    master.settle().await;
    let found = warnings(master.delete("/v2/groups/data").await);
    for part in [
        "/shop/api depends on /data/db,",
        "/shop/all depends on /data,",
        "used by /shop/web, job shop.backup",
    ] {
        assert!(found.contains(part), "{part} in {found}");
    }
}

#[tokio::test]
async fn a_scheduled_job_that_the_cluster_cannot_hold_gets_a_warning() {
    let master = TestMaster::new(2).await;
    let run = json!({"cpus": 16, "mem": 32, "disk": 0, "cmd": "true"});
    let job = json!({"id": "big", "run": run, "schedules": [{"id": "s", "cron": "0 3 * * *"}]});
    let found = warnings(master.post("/v1/jobs", job).await);
    assert!(found.contains("needs 16 CPUs for one task; the largest agent has 10"), "{found}");
}
