//! `cargo xtask bench forward`: dumps a PostgreSQL table directly, through `ssh -L`, and through `clusterctl forward` with a context
//! over HTTPS and one over SSH. All dumps must be equal. Everything shares this machine's processors and its loopback.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, ensure};
use harness::bank::{self, Bank};
use harness::cargo::output_of;
use harness::{Daemon, DevCluster, DevSetup, RestClient, docker, free_address, packages, wait_until};

use crate::{measured_programs, median};

/// Lowest throughput of `forward`, as a share of that of `ssh -L`.
const RATIO_MIN: f64 = 0.5;

/// Options of `cargo xtask bench forward`.
#[derive(clap::Args)]
pub struct ForwardBenchArgs {
    /// Size of the dump, in MB.
    #[arg(long, default_value_t = 1000)]
    megabytes: u32,
    /// Number of rounds; the output shows medians.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

/// Runs the benchmark.
pub fn run(options: &ForwardBenchArgs) -> anyhow::Result<()> {
    packages::ensure_programs(&[("sshd", "openssh-server"), ("ssh", "openssh-client")])?;
    let mut setup = DevSetup::new("process")?;
    setup.options.is_protected = true;
    let dir = setup.dir.path();
    // The database runs as `nobody`.
    fs::set_permissions(dir, fs::Permissions::from_mode(0o755))?;
    let cluster = DevCluster::start(&measured_programs(), dir, &setup.options)?;
    let path = format!(
        "{}:{}:{}:/usr/bin:/bin",
        dir.display(),
        measured_programs().display(),
        bank::programs()?.display()
    );
    let shell = |script: &str| {
        let mut command = Command::new("bash");
        command
            .env_clear()
            .env("HOME", dir)
            .env("PATH", &path)
            .current_dir(dir)
            .args(["-eo", "pipefail", "-c", script]);
        command
    };
    let client = |port| Bank { hosts: "127.0.0.1".to_owned(), port, megabytes: options.megabytes };
    let database = free_address()?.port();
    let mut app = client(database).app("/db")?;
    app["cpus"] = 1.into();
    app["mem"] = 2048.into();
    cluster.create_app(&app)?;

    let sshd = docker::which("sshd").context("sshd is missing")?;
    let ssh_address = free_address()?;
    output_of(&mut shell(
        r#"mkdir -p /run/sshd .ssh; ssh-keygen -q -t ed25519 -N '' -f key; echo "* $(cat key.pub)" >known
        printf '#!/bin/sh\nexec /usr/bin/ssh -F none -i key -oUserKnownHostsFile=known -oControlPersist=2 "$@"' >ssh; chmod +x ssh"#,
    ))?;
    let settings = "-oAuthorizedKeysFile=$PWD/key.pub -oAuthenticationMethods=publickey -oStrictModes=no -oPidFile=none -oUsePAM=yes";
    let serve = format!(
        "exec {} -De -f /dev/null -h $PWD/key -oListenAddress={ssh_address} {settings}",
        sshd.display()
    );
    let mut daemons = vec![Daemon::start(&mut shell(&serve), &dir.join("sshd.log"))?];
    wait_until("the database", || client(database).sql("SELECT 1"))?;

    let mut ways = vec![("direct", database, Vec::new())];
    for (name, via) in [
        ("ssh -L", None),
        ("forward over HTTPS", Some(format!("https://{}", cluster.http))),
        ("forward over SSH", Some(format!("ssh://{ssh_address}"))),
    ] {
        let port = free_address()?.port();
        let mut command = shell(&format!("exec ssh -NL {port}:127.0.0.1:{database} ssh://{ssh_address}"));
        if let Some(via) = via {
            let context =
                output_of(&mut cluster.clusterctl_as_owner(&["contexts", "share", "deploy", "--via", &via]))?;
            command = shell(&format!("exec clusterctl forward /db {port}:{database}"));
            command.env("CLUSTERCTL_CONTEXT", context);
        }
        let mut daemon = Daemon::start(&mut command, &dir.join(format!("{port}.log")))?;
        ensure!(
            daemon.wait_until(name, || client(port).sql("SELECT 6 * 7"))? == "42\n",
            "psql has a wrong answer"
        );
        daemons.push(daemon);
        ways.push((name, port, Vec::new()));
    }
    // Rows of 10 kB that differ, and take little space on disk.
    let rows = u64::from(options.megabytes) * 100;
    client(database).sql(&format!(
        "CREATE TABLE t AS SELECT repeat(md5(n::text), 313) FROM generate_series(1, {rows}) n"
    ))?;

    let mut expected = None;
    for _ in 0..options.rounds {
        for (name, port, seconds) in &mut ways {
            let begun = Instant::now();
            // Newer versions put a random key into two lines.
            let dump = format!("pg_dump -h 127.0.0.1 -p {port} -U postgres | grep -vF 'restrict ' | cksum");
            let sum = output_of(&mut shell(&dump))?;
            seconds.push(begun.elapsed().as_secs_f64());
            ensure!(*expected.get_or_insert(sum.clone()) == sum, "the dump through {name} differs");
        }
    }
    print!("checksum and bytes of every dump: {}", expected.unwrap_or_default());
    let reference = median(ways[1].2.clone());
    let mut lowest = 1.0_f64;
    for (name, _, seconds) in ways {
        let seconds = median(seconds);
        let speed = f64::from(options.megabytes) / seconds;
        println!("{name:18} {seconds:7.2} s {speed:6.0} MB/s, {:.2} of ssh -L", reference / seconds);
        lowest = lowest.min(reference / seconds);
    }
    ensure!(lowest >= RATIO_MIN, "forward has less than {RATIO_MIN} of the throughput of ssh -L");
    Ok(())
}
