//! `cargo xtask docs`: writes the pages of `docs/` that are made from the programs: the verbs, the API, the fields of documents,
//! and the metrics; and the numbers in the page about limits.

mod api;
mod fields;
mod limits;
mod metrics;

use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context, ensure};
use harness::cargo::{self, Profile, root, scratch_dir};
use harness::{DevCluster, DevOptions, RestClient, http};
use serde_json::{Value, json};

/// Stands below the title of each page.
const NOTICE: &str = "<!-- Written by `cargo xtask docs`: change the program instead. -->\n\n";

/// Builds `clusterctl`, and writes the pages that have changed.
pub fn run() -> anyhow::Result<ExitCode> {
    let programs = cargo::build(&["clusterctl"], Profile::Dev)?;
    for (name, text) in pages(&programs, &scratch_dir("docs")?)? {
        let file = root().join("docs").join(name);
        if std::fs::read_to_string(&file).unwrap_or_default() != text {
            std::fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))?;
            println!("docs/{name} has changed");
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the names and the texts of the pages. Some pages come from a cluster that is started for them.
pub fn pages(programs: &Path, scratch: &Path) -> anyhow::Result<Vec<(&'static str, String)>> {
    let ingress = harness::free_address()?;
    let more = vec!["--ingress-http".to_owned(), ingress.to_string()];
    let options = DevOptions { runtime: "hollow", more, ..DevOptions::default() };
    let cluster = DevCluster::start(programs, scratch, &options)?;
    // The metrics of apps are there once there is an app, and that of certificates once there is a CA.
    cluster.request_ok("POST", "/v1/ca", &Value::Null)?;
    let routes = json!([{"host": "web.test"}]);
    cluster.create_app(&json!({"id": "/web", "cmd": "true", "cpus": 0.1, "mem": 16, "routes": routes}))?;
    cluster.wait_until_running("/web", 1)?;
    let description = cluster.get("/v2/openapi.json")?;
    let metrics = harness::wait_until("the metrics of routes", || {
        // A request without a route counts as traffic, too.
        http::tcp(ingress, "GET", "/", b"")?;
        let metrics = http::tcp(cluster.http, "GET", "/metrics/prometheus", b"")?.body;
        let names = ["gantry_ingress_responses_total", "gantry_route_certificate_days_left"];
        ensure!(names.iter().all(|name| metrics.contains(name)), "one of {names:?} is missing");
        Ok(metrics)
    })?;
    let verbs = Command::new(programs.join("clusterctl")).arg("reference").output()?;
    ensure!(verbs.status.success(), "{}", String::from_utf8_lossy(&verbs.stderr));
    Ok(vec![
        ("api.md", with_notice(&api::page(&description))),
        ("commands.md", with_notice(&String::from_utf8(verbs.stdout)?)),
        ("fields.md", with_notice(&fields::page(&description))),
        ("metrics.md", with_notice(&metrics::page(&metrics))),
        ("limits.md", limits::page()?),
    ])
}

/// Adds the notice below the title.
fn with_notice(page: &str) -> String {
    page.replacen("\n\n", &format!("\n\n{NOTICE}"), 1)
}

/// Returns a text as a cell of a table.
fn cell(text: &str) -> String {
    text.replace('|', "\\|").replace('\n', " ")
}
