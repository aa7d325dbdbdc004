//! From a visitor's error to the task's traceback, through the command and the web UI.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use anyhow::{Context, ensure};
use faults::namespace::APP_GROUP;
use harness::cargo::output_of;
use harness::{ProcessCluster, RestClient, wait_until};
use serde_json::{Value, json};

use super::shop::{HOST, IngressAgent, curl, deploy, shop};

const SITE: &str = "import http.server as h, os, time, traceback
class Site(h.BaseHTTPRequestHandler):
    def do_GET(self):
        status = 200
        try:
            time.sleep(1.1 * ('slow' in self.path))
            1 / ('order' not in self.path)
        except ZeroDivisionError:
            status = 500
            traceback.print_exc()
        self.send_response(status)
        self.end_headers()
        self.wfile.write(self.headers.get('X-Request-Id', 'none').encode())
    def log_message(self, *_):
        pass
h.ThreadingHTTPServer(('', int(os.environ['PORT'])), Site).serve_forever()";

fn site() -> anyhow::Result<Value> {
    let mut site = shop("", 1)?;
    (site["cmd"], site["env"]) = (json!("exec python3 -c \"$CODE\""), json!({"CODE": SITE}));
    Ok(site)
}

/// Returns the id that the task has got, and the one that the visitor has.
fn visit(agent: &IngressAgent<'_>, path: &str, more: &[&str]) -> anyhow::Result<(String, String)> {
    let url = format!("http://{HOST}{path}");
    let answer = curl(agent.http, &[&["--no-fail", "-w", " %header{x-request-id}", &url], more].concat())?;
    let (of_task, of_visitor) = answer.rsplit_once(' ').context("no id")?;
    Ok((of_task.to_owned(), of_visitor.to_owned()))
}

#[test]
fn a_failed_request_is_found_on_any_machine_with_its_traceback_and_without_secrets() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let _master = cluster.master()?;
    let (one, mut other) = (IngressAgent::new(&cluster)?, IngressAgent::new(&cluster)?);
    other.name = "agent-2";
    let _daemons = [one.start(&[])?, other.start(&[])?];
    cluster.wait_for_agents(2)?;
    deploy(&cluster, &site()?)?;
    for agent in [&one, &other] {
        wait_until("the site", || curl(agent.http, &[&format!("http://{HOST}/")]))?;
    }
    let requests = |args: &[&str]| output_of(cluster.clusterctl(&["requests"])?.args(args));
    let secrets = ["-HCookie: s=hunter2", "-uann:hunter2"];
    let (of_task, id) = visit(&other, "/order;jsessionid=hunter2?key=hunter2", &secrets)?;
    assert_eq!((of_task.len(), &of_task), (36, &id));
    assert_eq!(visit(&one, "/slow", &["-HX-Request-Id: mine-1"])?, ("mine-1".into(), "mine-1".into()));

    let errors = requests(&["--at", "10s", "--status", "500"])?;
    assert!(errors.lines().count() == 2 && errors.contains(&format!("{id}  GET {HOST}/order (")), "{errors}");
    let details = requests(&["--id", &id])?;
    for part in ["500 after", "through agent-2", "release  version", "Traceback", "ZeroDivisionError"] {
        assert!(details.contains(part), "{part}: {details}");
    }
    let slow = requests(&[&format!("/{APP_GROUP}"), "--slower-than", "1s", "--status=2xx"])?;
    assert!(slow.contains("mine-1") && !slow.contains(&id), "{slow}");
    let all = requests(&["-o", "json", "--since", "1h"])?;
    assert!(all.contains(&id) && !all.contains("hunter2"), "{all}");

    let summary = cluster.get("/v1/request-summary?status=500")?;
    assert_eq!((&summary["routes"][0]["route"], &summary["routes"][0]["errors"]), (&json!(HOST), &json!(1)));
    let page =
        |query: &str| anyhow::Ok(cluster.exchange("GET", &format!("/ui/request-list?{query}"), b"")?.body);
    assert!(page("errors=true&status=&id=")?.contains(&format!("/ui/requests?id={id}")));
    assert!(page(&format!("id={id}"))?.contains("ZeroDivisionError"));
    assert!(page("status=bad")?.contains("status must be"));
    assert_eq!(cluster.exchange("GET", "/v1/requests/unknown", b"")?.status, 404);
    assert_eq!(cluster.exchange("GET", "/v1/requests?path=/nothing", b"")?.status, 404);

    let mut follower =
        cluster.clusterctl(&["requests", "-f", "-n1", "-o", "json"])?.stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(follower.stdout.take().context("no output")?).lines();
    let mut next_id =
        || anyhow::Ok(serde_json::from_str::<Value>(&lines.next().context("it has ended")??)?["id"].take());
    let mut followed = || {
        ensure!(next_id()? == "mine-1");
        for agent in [&one, &other, &one] {
            let (_, id) = visit(agent, "/later", &[])?;
            ensure!(next_id()? == id);
        }
        Ok(())
    };
    let followed = followed();
    follower.kill()?;
    follower.wait()?;
    followed
}

#[test]
fn a_release_that_fails_its_visitors_shows_some_of_their_requests() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let (_master, agent) = (cluster.master()?, IngressAgent::new(&cluster)?);
    let _daemon = agent.start(&[])?;
    deploy(&cluster, &shop("good", 1)?)?;
    agent.wait_for_answer("good")?;
    let mut broken = site()?;
    (broken["id"], broken["upgradeStrategy"]) =
        (json!(format!("/{APP_GROUP}/shop")), json!({"minHealthySeconds": 60}));
    std::fs::write(cluster.path("broken.json"), broken.to_string())?;

    let deployed = std::thread::scope(|scope| {
        let deploying = scope.spawn(|| {
            anyhow::Ok(cluster.clusterctl(&["deploy"])?.arg(cluster.path("broken.json")).output()?)
        });
        while !deploying.is_finished() {
            let _may_fail = visit(&agent, "/order", &[]);
        }
        deploying.join().expect("it does not panic")
    })?;
    let said = String::from_utf8_lossy(&deployed.stderr);
    assert!(!deployed.status.success() && said.contains(&format!("GET {HOST}/order")), "{said}");
    let advice = said.split('`').find(|part| part.starts_with("clusterctl requests")).context("no advice")?;
    let details = output_of(&mut cluster.clusterctl(&Vec::from_iter(advice.split(' ').skip(1)))?)?;
    assert!(details.contains("ZeroDivisionError"), "{details}");
    Ok(())
}
