//! Starts a cluster on the disks that `scheduler/fixtures/releases/record-disks.sh` has recorded.

use std::process::Command;

use anyhow::{Context, ensure};
use harness::cargo::{output_of, root};
use harness::{ProcessCluster, wait_until};

#[test]
fn everything_that_0_5_has_stored_opens() -> anyhow::Result<()> {
    open_disks_of("0.5.0")
}

#[test]
fn everything_that_0_6_has_stored_opens() -> anyhow::Result<()> {
    open_disks_of("0.6.0")
}

#[test]
fn everything_that_0_7_has_stored_opens() -> anyhow::Result<()> {
    open_disks_of("0.7.0")
}

fn open_disks_of(release: &str) -> anyhow::Result<()> {
    let mut cluster = ProcessCluster::new()?;
    let disks = root().join("scheduler/fixtures/releases").join(release).join("disks.tar.gz");
    let shell = |cluster: &ProcessCluster, line: &str| {
        output_of(Command::new("sh").args(["-c", line]).arg(&disks).current_dir(cluster.dir.path()))
    };
    let recorded_backups = shell(&cluster, r#"tar -xzf "$0" && ls repository/snapshots"#)?;
    cluster
        .agent_args
        .extend(["--log-retention=10000d", "--cpus=4", "--mem=4096", "--disk=4096"].map(Into::into));
    let _daemons =
        [cluster.master()?, cluster.agent("agent-1", "process")?, cluster.agent("agent-2", "process")?];
    let run = |line: &str| {
        wait_until(line, || {
            let mut command = cluster.clusterctl(&Vec::from_iter(line.split_whitespace()))?;
            output_of(command.env("RESTIC_PASSWORD", "recorded").current_dir(cluster.dir.path()))
        })
    };
    let content = |name: &str| {
        run(&format!("volumes backup {name} saved.tar --force"))?;
        shell(&cluster, "tar -xOf saved.tar --wildcards '*rows' '*app.conf' || true")
    };
    let first_word = |line: &str, words: [&str; 2]| {
        wait_until(words[0], || {
            let table = run(line)?;
            let row = table.lines().find(|row| words.iter().all(|word| row.contains(word)));
            row.and_then(|row| row.split_whitespace().next())
                .map(str::to_owned)
                .with_context(|| table.clone())
        })
    };

    first_word("volumes", ["/moving", "agent-2"])?;
    assert_eq!(run("exec /moving -- cat data/rows")?, "moving\n");
    for (name, rows) in [("/shop/shared", "shared\n"), ("/shop/own", "own\n"), ("job", "job\n")] {
        assert_eq!(content(name)?, rows);
    }
    for host in ["agent-1", "agent-2"] {
        assert_eq!(content(&first_word("volumes", ["/everywhere", host])?)?, "first\n");
    }
    for (owner, text) in [("/removed", "removed\n"), ("/shop/db", "changed\n")] {
        assert_eq!(content(&first_word("volumes copies", [owner, "kept"])?)?, text);
    }
    run("volumes failover /mirrored --force")?;
    assert_eq!(run("exec /mirrored -- cat data/rows")?, "mirrored\n");
    assert!(run("logs /removed --since 9000d")?.contains("archived line"));
    wait_until("the run to continue", || {
        let log = run("logs train")?;
        ensure!(log.contains("checkpoint"), "{log}");
        Ok(())
    })?;

    run("ca init")?;
    run(&format!("backups enable {}", cluster.path("repository").display()))?;
    run("backups check --read-data")?;
    assert_eq!(run("backups restore /shop/db --dump --file -")?, "dump\n");
    let listed = run("backups list /shop/shared")?;
    let backup = recorded_backups.lines().find(|id| listed.contains(&id[..8])).context("no backup")?;
    run(&format!("backups restore {backup} --into /copy/shared"))?;
    assert_eq!(content("/copy/shared")?, "shared\n");
    Ok(())
}
