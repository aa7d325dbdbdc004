//! Channels, silences and pings as an administrator and a group use them.

use std::process::Command;

use anyhow::Context;
use gantry_tests::TestImage;
use harness::cargo::output_of;
use harness::{RestClient, wait_for};
use serde_json::{Value, json};

use super::stand_in::StandIn;
use super::{AlertCluster, app};

#[track_caller]
fn assert_refused(result: anyhow::Result<String>, reason: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(reason) && !error.contains("SECRET"), "{error}");
}

#[test]
fn each_channel_gets_what_it_asked_for_although_others_fail() -> anyhow::Result<()> {
    let image = TestImage::serving(8080, "notifications")?;
    let cluster = AlertCluster::start(1, "auto")?;
    let receiver = StandIn::start()?;
    let add = |rest: &str| cluster.run(&format!("alerts add http://{}/{rest}", receiver.address));
    for rest in [
        "hangs --name hangs",
        "moved/SECRET --name moved",
        "busy --name busy",
        "slack --kind slack",
        "discord --kind discord",
    ] {
        add(&format!("{rest} --after 1s"))?;
    }
    let webhook: Value =
        serde_json::from_str(&add("shop --group /shop --releases --runs --after 1s -o json")?)?;
    for (id, cmd) in [("shop.good", "true"), ("bad", "false")] {
        cluster.request_ok(
            "POST",
            "/v1/jobs",
            &json!({"id": id, "run": {"cpus": 0.1, "mem": 32, "disk": 0, "cmd": cmd}}),
        )?;
        add(&format!("{id} --job {id} --name {cmd}"))?;
    }
    // Only the failure of a job that starts by itself is a problem.
    cluster.request_ok("POST", "/v1/jobs/bad/schedules", &json!({"id": "rare", "cron": "0 0 29 2 *"}))?;
    cluster.run("alerts silence bad --for 1h")?;
    for id in ["bad", "shop.good"] {
        cluster.request_ok("POST", &format!("/v1/jobs/{id}/runs"), &json!({}))?;
    }
    cluster.create_app(&json!({"id": "/work", "cmd": "exit 3", "cpus": 0.1, "mem": 32}))?;
    // It is listed last, so that a full message still has the details of the names below.
    cluster.wait_for_failure("/work")?;
    cluster.create_app(&app("/shop/good", &image.0, ".*"))?;
    cluster.create_app(&app("/shop/stuck", &image.0, "```<!channel> & @everyone"))?;
    for number in 0..30 {
        cluster.create_app(&app(&format!("/other/stuck-{number}"), &image.0, "```<!channel> & @everyone"))?;
    }

    assert_refused(add("SECRET --kind slack"), "already");
    assert_refused(add("SECRET --job missing"), "no job");
    assert_refused(cluster.run("alerts add ftp://127.0.0.1/SECRET"), "https://");
    assert_refused(cluster.run("alerts silence /shpo"), "No app");
    assert_refused(cluster.run("alerts test moved"), "307");
    let problems = cluster.problems()?;
    assert!(problems.contains("alerts test moved"), "{problems}");

    let https = format!("https://{}", cluster.http());
    cluster.run(&format!(
        "ca trust {https} --fingerprint {}",
        cluster.get("/v1/ca")?["fingerprint"].as_str().context("no CA")?
    ))?;
    let token = cluster.run("tokens create deploy --name shop --group /shop")?;
    let as_shop =
        |line: &str| cluster.run_with(line, &[("CLUSTERCTL_MASTER", &https), ("CLUSTERCTL_TOKEN", &token)]);
    // The silence would drop these.
    receiver.wait_for("/shop.good", "")?;
    receiver.wait_for("/shop", "job /shop/good has succeeded")?;
    receiver.wait_for("/shop", "/shop/good was released")?;
    as_shop("alerts silence shop/good --for 1s")?;
    assert_refused(as_shop("alerts silence agent-1"), "whole cluster");
    assert_refused(as_shop("alerts silence /"), "whole cluster");
    assert_refused(as_shop("alerts remove webhook"), "admin");
    let list = as_shop("alerts list")?;
    assert!(list.contains("webhook") && !list.contains("slack") && !list.contains("/bad"), "{list}");

    receiver.wait_for("/slack", "&lt;!channel&gt;")?;
    receiver.wait_for("/discord", "@everyone")?;
    let alert = receiver.wait_for("/shop", "clusterctl status /shop/stuck")?;
    assert!(alert.body.contains(&format!("{https}/ui/app/shop/stuck")), "{alert:?}");
    let cluster_id =
        cluster.get("/v2/agents")?["agents"][0]["id"].as_str().context("no agent")?[..36].parse()?;
    let name = spec::primitives::cluster_label::cluster_name(cluster_id);
    assert!(alert.body.contains(&format!("[Gantry on {name}]")), "no machine names the cluster: {alert:?}");
    let script = "import hmac, sys; print(hmac.new(*map(str.encode, sys.argv[1:]), 'sha256').hexdigest())";
    let signed = format!("{}.{}", alert.headers["gantry-timestamp"], alert.body);
    let signature = output_of(Command::new("python3").args([
        "-c",
        script,
        webhook["signingKey"].as_str().context("no key")?,
        &signed,
    ]))?;
    assert_eq!(signature.trim(), alert.headers["gantry-signature"]);
    assert!(receiver.wait_for("/busy", "")?.at.duration_since(receiver.at("/busy")[0].at).as_secs() >= 4);
    wait_for("the end of a channel's problem", || Ok(!cluster.problems()?.contains("alerts test busy")))?;

    assert!(cluster.problems()?.contains("clusterctl runs bad"));
    for (path, unwanted) in
        [("/shop", "/other"), ("/busy", "/bad"), ("/busy", "was released"), ("/bad", ""), ("/elsewhere", "")]
    {
        assert!(
            receiver.at(path).iter().all(|request| !request.body.contains(unwanted)),
            "{:?}",
            receiver.at(path)
        );
    }
    assert!(
        ["/slack", "/discord"].iter().flat_map(|path| receiver.at(path)).all(|request| request.status == 200)
    );
    for path in ["/v1/channels", "/v1/status", "/v1/audit", "/ui/alerts", "/v2/backup"] {
        let body = cluster.exchange("GET", path, b"")?.body;
        assert!(body.contains("moved") && !body.contains("SECRET"), "{path}");
    }
    assert!(!cluster.base.log("m0").contains("SECRET"));
    assert!(
        cluster.exchange("GET", "/ui/timeline/shop", b"")?.body.contains(&format!("deployed {}", image.0))
    );
    assert_eq!(cluster.exchange("GET", "/v1/timeline/shpo", b"")?.status, 404);
    cluster.request_ok("PATCH", "/v2/apps/work?force=true", &json!({"instances": 0}))?;
    let events = cluster.read::<api::Timeline>("/v1/timeline/work")?.events;
    let mut kinds: Vec<&str> =
        events.iter().map(|event| &*event.kind).filter(|kind| *kind != "problem").collect();
    kinds.dedup();
    assert!(kinds.ends_with(&["scale", "crash", "deployment"]), "{events:?}");
    cluster.run("alerts unsilence bad")?;
    cluster.run("alerts remove moved")?;
    let list = cluster.run("alerts list")?;
    assert!(!list.contains("moved") && !list.contains("silenced"), "{list}");
    Ok(())
}
