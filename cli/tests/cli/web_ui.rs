//! Tests of the commands that the web UI shows beside each change.

use std::collections::BTreeSet;

use harness::RestClient;
use serde_json::json;

use crate::test_cluster::{CliCluster, CommandResult};

/// Returns the `clusterctl` commands of a page. Those that run a program in a task are left out: all that follows `--` is for
/// that program.
fn commands(html: &str) -> BTreeSet<String> {
    let lines = html.split("<code>").skip(1).filter_map(|part| part.split("</code>").next());
    let lines = lines.filter(|line| line.starts_with("clusterctl ") && !line.contains(" -- "));
    lines.map(|line| line.replace("&lt;", "<").replace("&gt;", ">").replace("&amp;", "&")).collect()
}

/// With `--help` at its end a command is read and does nothing. Unknown verbs, options and values are errors before that.
#[test]
fn the_commands_that_pages_show_are_valid() {
    let cluster = CliCluster::new();
    let app = |id: &str, cpus: f64| json!({"id": id, "cmd": "exec sleep 1000", "cpus": cpus, "mem": 16});
    for (id, cpus) in [("/t/good", 0.01), ("/t/huge", 512.0)] {
        cluster.cluster.create_app(&app(id, cpus)).unwrap();
    }
    let job = json!({"id": "report", "run": {"cmd": "true", "cpus": 0.01, "mem": 32, "disk": 0}});
    cluster.cluster.request_ok("POST", "/v1/jobs", &job).unwrap();
    let task = cluster.cluster.wait_for_tasks(1).unwrap().pop_first().unwrap();
    let agents = cluster.cluster.get("/v2/agents").unwrap();
    let task = format!("/ui/task/{task}");
    let agent = format!("/ui/agent/{}", agents["agents"][0]["id"].as_str().unwrap());

    let mut shown = BTreeSet::new();
    for path in [
        "/ui",
        "/ui/apps?group=/t",
        "/ui/app/t/good",
        "/ui/app/t/huge",
        "/ui/logs/t/good",
        task.as_str(),
        "/ui/edit-app/t/good",
        "/ui/jobs",
        "/ui/job/report",
        "/ui/edit-job/report",
        "/ui/queue",
        agent.as_str(),
        "/ui/masters",
        "/ui/events",
        "/ui/app/t/good?tab=versions",
        "/ui/secrets",
        "/ui/quotas",
        "/ui/tokens",
        "/ui/alerts",
        "/ui/timeline/t/good",
        "/ui/network",
    ] {
        let page = cluster.cluster.exchange("GET", path, b"").unwrap();
        assert_eq!(page.status, 200, "{path}: {}", page.body);
        shown.extend(commands(&page.body));
    }
    for verb in [
        "scale",
        "restart",
        "remove",
        "kill",
        "deployments",
        "jobs",
        "agents",
        "masters",
        "secrets",
        "quotas",
        "tokens",
        "network",
    ] {
        let command = format!("clusterctl {verb} ");
        assert!(shown.iter().any(|line| line.starts_with(&command)), "{command} is missing in {shown:?}");
    }
    for line in shown {
        let words: Vec<&str> = line.split_whitespace().skip(1).chain(["--help"]).collect();
        CommandResult::without_cluster(&words).expect_exit(0, &["Usage: clusterctl"], &[]);
    }
}
