//! Logs of containers with the NUL bytes that a power cut leaves.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use anyhow::{Context, ensure};
use gantry_tests::{TestImage, containers, docker_request};
use harness::{ProcessCluster, RestClient, docker, wait_until};
use serde_json::json;

#[test]
fn the_lines_behind_two_damaged_places_are_shown_with_a_warning() -> anyhow::Result<()> {
    let image = TestImage::new("actor", "damaged-log")?;
    let cluster = ProcessCluster::new()?;
    let _programs = cluster.start("docker")?;
    let parameters = json!([{"key": "log-driver", "value": "json-file"}]);
    cluster.create_app(
        &json!({"id": "/web", "cpus": 0.01, "mem": 32, "args": ["sleep"], "taskKillGracePeriodSeconds": 0,
        "container": {"docker": {"image": image.0, "parameters": parameters}}}),
    )?;
    cluster.wait_until_running("/web", 1)?;
    let (_, id, _) = containers(&docker::socket(), &image.0)?.pop_first().context("no container")?;
    let container = docker_request(&docker::socket(), "GET", &format!("/containers/{id}/json"))?;
    let log = Path::new(container["LogPath"].as_str().context("no log")?);

    for part in ["first", "second", "third"] {
        if part != "first" {
            File::options().append(true).open(log)?.write_all(&[0; 200])?;
        }
        let lines: String = (0..10).map(|number| format!("{part} {number}\n")).collect();
        fs::write(format!("/proc/{}/fd/1", container["State"]["Pid"]), lines)?;
        wait_until("Docker to write the lines", || {
            ensure!(fs::read_to_string(log)?.contains(&format!("{part} 9")));
            Ok(())
        })?;
    }

    let output = cluster.clusterctl(&["logs", "/web"])?.output()?;
    let (lines, warnings) = (String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?);
    // The line that Docker has appended to the damage is part of it.
    let counts = ["first", "second", "third"].map(|part| lines.matches(part).count());
    assert_eq!(counts, [10, 9, 9], "{lines}");
    assert!(warnings.contains("missing"), "{warnings}");
    cluster.remove_all()
}
