//! Tests that the daemons refuse options that would expose the cluster to the network or lose its data.

use std::process::{Command, Output};

use harness::programs_dir;

fn clusterctl(args: &[&str]) -> anyhow::Result<Output> {
    Ok(Command::new(programs_dir()?.join("clusterctl")).args(args).output()?)
}

fn refused(output: &Output, words: &[&str]) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    for word in words {
        assert!(stderr.contains(word), "`{word}` is missing in: {stderr}");
    }
}

#[test]
fn listening_beyond_loopback_needs_tls_or_the_insecure_option() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("m").display().to_string();
    refused(&clusterctl(&["dev", "--http", "0.0.0.0:0"])?, &["--http 0.0.0.0:0", "--insecure"]);
    for option in ["--http", "--rpc"] {
        let master = ["master", "--name", "m", "--data-dir", &data, "--bootstrap", "--tls", "off"];
        let output = clusterctl(&[&master[..], &[option, "0.0.0.0:0"]].concat())?;
        refused(&output, &[option, "--insecure"]);
    }
    assert!(!dir.path().join("m").exists(), "a refused master creates no directory");
    Ok(())
}

#[test]
fn a_master_that_lost_its_disk_says_how_it_joins_again() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let data = dir.path().display().to_string();
    let master =
        ["master", "--name", "m", "--data-dir", &data, "--join", "127.0.0.1:1", "--http", "0.0.0.0:0"];
    refused(&clusterctl(&master)?, &[&data, "is empty", "clusterctl tokens create master", "--token"]);
    Ok(())
}

/// Clients that reach these addresses can read names, and change nothing.
#[test]
fn names_may_be_answered_beyond_loopback() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("m").display().to_string();
    let mut options = vec!["master", "--name", "m", "--data-dir", &data, "--tls", "off"];
    options.extend(["--http", "127.0.0.1:0", "--rpc", "127.0.0.1:0"]);
    options.extend(["--dns", "0.0.0.0:0", "--mesos-dns-http", "0.0.0.0:0"]);
    // The master has no objection but to the empty directory.
    refused(&clusterctl(&options)?, &["--bootstrap"]);
    Ok(())
}

#[test]
fn a_master_with_an_empty_directory_needs_bootstrap_or_join() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("m").display().to_string();
    let output = clusterctl(&[
        "master",
        "--name",
        "m",
        "--data-dir",
        &data,
        "--http",
        "127.0.0.1:0",
        "--rpc",
        "127.0.0.1:0",
        "--dns",
        "127.0.0.1:0",
    ])?;
    refused(&output, &["--bootstrap"]);
    Ok(())
}

#[test]
fn no_master_is_a_clear_error() -> anyhow::Result<()> {
    let output = clusterctl(&["apps", "--master", "http://127.0.0.1:1"])?;
    refused(&output, &["no master answers at http://127.0.0.1:1", "clusterctl dev"]);
    Ok(())
}
