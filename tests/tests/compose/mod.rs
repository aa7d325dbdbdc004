//! Tests of `clusterctl compose`: small projects on one machine, and real applications on three.

mod applications;
mod commands;
mod debian;
mod differential;
mod folders;
mod hooks;
mod images;
mod migrations;
mod names;
mod networks;
mod outcomes;
mod protections;
mod reference;
mod releases;
mod restarts;
mod small_projects;

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::ensure;
use harness::RestClient;

/// Runs a command, and returns whether it succeeded and all that it printed.
fn outcome(command: &mut Command) -> anyhow::Result<(bool, String)> {
    let output = command.output()?;
    Ok((
        output.status.success(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    ))
}

fn succeeding(command: &mut Command) -> anyhow::Result<String> {
    let (has_succeeded, text) = outcome(command)?;
    ensure!(has_succeeded, "{command:?} has failed:\n{text}");
    Ok(text)
}

fn failing(command: &mut Command) -> anyhow::Result<String> {
    let (has_succeeded, text) = outcome(command)?;
    ensure!(!has_succeeded, "{command:?} has succeeded:\n{text}");
    Ok(text)
}

/// Returns the apps that have other tasks after a change than before.
fn replaced_by(
    cluster: &impl RestClient,
    change: impl FnOnce() -> anyhow::Result<String>,
) -> anyhow::Result<Vec<String>> {
    let before = cluster.running_tasks()?;
    change()?;
    let new =
        cluster.tasks()?.into_iter().filter(|task| !before.contains(task["id"].as_str().unwrap_or_default()));
    let apps: BTreeSet<String> = new.filter_map(|task| Some(task["appId"].as_str()?.to_owned())).collect();
    Ok(apps.into_iter().collect())
}
