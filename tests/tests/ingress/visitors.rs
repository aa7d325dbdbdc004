//! Tests that a site is judged by what its visitors get.

use anyhow::{Context, ensure};
use harness::cargo::output_of;
use harness::{ProcessCluster, RestClient, wait_until};
use serde_json::{Value, json};

use super::shop::{IngressAgent, deploy, shop};

/// Only the path of its health check works.
const BROKEN: &str = "import http.server as h, os
class Site(h.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200 if self.path == '/up' else 500)
        self.end_headers()
h.ThreadingHTTPServer(('', int(os.environ['PORT'])), Site).serve_forever()";

fn broken() -> anyhow::Result<Value> {
    let mut broken = shop("broken", 1)?;
    (broken["cmd"], broken["env"]) = (json!("exec python3 -c \"$CODE\""), json!({"CODE": BROKEN}));
    broken["healthChecks"][0]["path"] = json!("/up");
    Ok(broken)
}

#[test]
fn errors_behind_a_passing_check_are_a_problem_whose_advice_ends_them() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let (_master, agent) = (cluster.master()?, IngressAgent::new(&cluster)?);
    let _daemon = agent.start(&[])?;
    deploy(&cluster, &shop("good", 1)?)?;
    agent.wait_for_answer("good")?;
    deploy(&cluster, &broken()?)?;

    let visit = || {
        let _may_fail = agent.ask();
        let problems = cluster.get("/v1/status")?["problems"].take();
        let is_it = |problem: &&Value| problem["reason"].to_string().contains("requests get an error");
        anyhow::Ok(problems.as_array().into_iter().flatten().find(is_it).cloned())
    };
    // The leader records the release's failure a moment after the errors have become a problem.
    let advice = wait_until("the problem with its advice", || {
        let problem = visit()?.context("there is none")?;
        let advice = problem["reason"].as_str().and_then(|reason| reason.split('`').nth(1));
        Ok(advice.with_context(|| problem.to_string())?.to_owned())
    })?;
    let words = Vec::from_iter(advice.split(' '));
    assert_eq!(words[..2], ["clusterctl", "rollback"]);
    output_of(&mut cluster.clusterctl(&words[1..])?)?;
    agent.wait_for_answer("good")?;
    wait_until("its end", || {
        let problem = visit()?;
        ensure!(problem.is_none(), "{problem:?}");
        Ok(())
    })
}

#[test]
fn auto_revert_takes_back_a_release_whose_visitors_get_errors() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let (_master, agent) = (cluster.master()?, IngressAgent::new(&cluster)?);
    let _daemon = agent.start(&[])?;
    deploy(&cluster, &shop("good", 1)?)?;
    agent.wait_for_answer("good")?;
    let mut broken = broken()?;
    broken["upgradeStrategy"]["autoRevert"] = json!(true);
    deploy(&cluster, &broken)?;
    wait_until("the rollback", || {
        let _may_fail = agent.ask();
        ensure!(
            cluster.app(&format!("/{}/shop", faults::namespace::APP_GROUP))?["env"]["CODE"] != BROKEN,
            "the broken definition stays"
        );
        Ok(())
    })?;
    let again = cluster.exchange(
        "POST",
        &format!("/v1/releases/{}?force=true", faults::namespace::APP_GROUP),
        b"",
    )?;
    assert_eq!(again.status, 409, "a second step back needs a number");
    agent.wait_for_answer("good")
}
