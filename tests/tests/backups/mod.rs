//! Tests of scheduled backups, on machines that `init` and `join` have set up.

mod bad_day;
mod bucket;
mod example_shop;
mod host_paths;

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use gantry_tests::in_namespace;
use gantry_tests::machines::SeparateMachines;
use harness::cargo::check_exit;
use harness::{Daemon, S3Server, cargo, docker, programs_dir, wait_for, wait_until};

/// Gives a machine system directories of its own, with `clusterctl` and a stand-in for systemd.
const BARE_MACHINE: &str = r#"
for dir in /etc /var/lib /usr/local /root; do
    mkdir -p "/run/disk$dir/new" "/run/disk$dir/work"
    mount -t overlay -o "lowerdir=$dir,upperdir=/run/disk$dir/new,workdir=/run/disk$dir/work" gantry "$dir"
done
touch /usr/local/bin/clusterctl
mount --bind "$0" /usr/local/bin/clusterctl
install "$1" /usr/local/bin/systemctl
"#;

const PROJECT: &str = r#"
name: shop
x-service: &service
  image: gantry-test/backups
  command: [sh, -c, "trap exit TERM; sleep 1000 & wait"]
  deploy: {update_config: {monitor: 0s}}
services:
  db:
    <<: *service
    volumes: ["data:/data", "wal:/wal", "./app.conf:/app.conf:ro"]
    secrets: [key]
    x-backup-dump: cat /data/rows
  cache:
    <<: *service
    volumes: ["cache:/cache"]
volumes: {data: {}, wal: {}, cache: {x-backup: false}}
secrets: {key: {file: key}}
"#;

/// Runs a command with the credentials, and returns what it has printed, as an error if it has failed.
fn printed(command: &mut Command) -> anyhow::Result<String> {
    let output = command.envs(S3Server::VARIABLES).output()?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    check_exit(output.status, &text)?;
    Ok(text)
}

#[track_caller]
fn assert_fails(result: anyhow::Result<String>, part: &str) {
    let text = result.unwrap_err().root_cause().to_string();
    assert!(text.split_whitespace().collect::<Vec<_>>().join(" ").contains(part), "{text}");
}

struct Site(SeparateMachines);

impl Site {
    fn new(scratch: &Path, names: &[&str]) -> anyhow::Result<Self> {
        let site = Self(SeparateMachines::named(scratch, names)?);
        let systemctl = cargo::root().join("tests/devtools/src/suites/systemctl.sh");
        for machine in &site.0.machines {
            printed(
                machine
                    .command("sh")
                    .args(["-ec", BARE_MACHINE])
                    .arg(programs_dir()?.join("clusterctl"))
                    .arg(&systemctl),
            )?;
        }
        Ok(site)
    }

    fn run(&self, machine: usize, line: &str) -> anyhow::Result<String> {
        let mut command = self.0.machines[machine].command("sh");
        command
            .env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
            .env("HOME", "/root")
            .env_remove("XDG_CONFIG_HOME");
        printed(command.args(["-ec", &format!("cd /run/disk; {line}")])).with_context(|| line.to_owned())
    }

    fn init(&self, machines: Range<usize>, options: &str) -> anyhow::Result<()> {
        let ip = self.0.machines[machines.start].ip;
        let said = self.run(machines.start, &format!("clusterctl init --ip {ip} {options}"))?;
        let token =
            said.split_whitespace().find(|word| word.starts_with("gantry-master-")).context("no token")?;
        machines.skip(1).try_for_each(|machine| {
            self.run(machine, &format!("clusterctl join {ip} --token {token}")).map(drop)
        })
    }

    /// Deploys the project from the first machine, which alone has its image.
    fn deploy(&self) -> anyhow::Result<()> {
        let machine = &self.0.machines[0];
        fs::remove_file("/run/docker.sock")?;
        std::os::unix::fs::symlink(machine.docker_socket(), "/run/docker.sock")?;
        docker::create_image_of_programs(
            "gantry-test/backups:latest",
            &["sh", "sleep", "cat"].map(|name| docker::which(name).unwrap()),
        )?;
        for (name, text) in [("compose.yaml", PROJECT), ("app.conf", "setting\n"), ("key", "secret\n")] {
            fs::write(machine.disk.join(name), text)?;
        }
        self.run(0, "clusterctl network enable; clusterctl compose up --push")?;
        self.exec(0, "echo first > /data/rows; echo log > /wal/1").map(drop)
    }

    fn exec(&self, machine: usize, script: &str) -> anyhow::Result<String> {
        self.run(machine, &format!("clusterctl exec /shop/db -- sh -c '{script}'"))
    }

    /// Checks that the first task of the database has all its data, and that the volume without a backup waits for a person.
    fn assert_recovered(&self, machine: usize, rows: &str) -> anyhow::Result<()> {
        let status =
            || self.run(machine, "clusterctl backups; clusterctl status || true").unwrap_or_default();
        let found = wait_until("the database", || {
            self.exec(machine, "cat /data/rows /wal/1 /app.conf /run/secrets/key; true")
        });
        assert_eq!(found.with_context(status)?, format!("{rows}log\nsetting\nsecret\n"));
        let advice = wait_until("the advice", || {
            let status = self.run(machine, "clusterctl backups --output json")?;
            status.split('`').find(|part| part.ends_with("--wipe")).map(str::to_owned).context(status.clone())
        })?;
        assert!(self.run(machine, "clusterctl exec /shop/cache -- sleep 0").is_err());
        let said = status().split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(said.contains("keep its machine off") && !said.contains("with its data directory"), "{said}");
        wait_until("the removal", || self.run(machine, &advice))?;
        wait_until("a cluster without problems", || {
            let status = self.run(machine, "clusterctl exec /shop/cache -- sleep 0; clusterctl status")?;
            ensure!(!status.contains("PROBLEM"), "{status}");
            Ok(())
        })
    }
}

#[test]
fn a_directory_brings_back_a_file_a_volume_and_a_lost_cluster() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let directory = tempfile::tempdir_in("/var/tmp")?;
        let target = directory.path().display();
        let mut site = Site::new(scratch, &["old", "new"])?;
        site.init(0..1, "")?;
        site.deploy()?;
        let backups = |line: &str| site.run(0, &format!("clusterctl backups {line}"));
        backups(&format!("enable {target}"))?;
        let status = site.run(0, "clusterctl status")?;
        assert!(status.contains("old; volumes without one: 1 (/shop/cache)"), "{status}");
        let then = system::clock::now();

        site.exec(0, ": > /data/rows")?;
        assert_fails(backups("run /shop/db"), "has written nothing");
        assert!(site.run(0, "clusterctl status")?.contains("the dump step of its backup has failed"));
        assert_eq!(backups("restore /shop/db --dump --file -")?, "first\n");
        assert_eq!(backups("restore /shop/data --path data/rows --file -")?, "");
        assert_fails(backups("restore /shop/data --path rows --file -"), "that directory has: data");
        let said = backups(&format!("restore /shop/data --at {then} --into /copy/old"))?;
        assert!(said.contains("the data is that of backup"), "{said}");
        assert_eq!(site.run(0, "clusterctl volumes backup /copy/old - | tar -xO old/rows")?, "first\n");
        backups(&format!("restore /shop/data --at {then} --detach"))?;
        wait_for("the old rows", || Ok(site.exec(0, "cat /data/rows")? == "first\n"))?;
        site.exec(0, "echo second >> /data/rows")?;
        backups("run")?;

        site.0.destroy(0)?;
        site.init(1..2, &format!("--restore {target}"))?;
        site.assert_recovered(1, "first\nsecond\n")?;

        site.run(1, "clusterctl remove /shop/cache; clusterctl backups run")?;
        assert_eq!(site.run(1, "clusterctl backups list /shop/cache")?.trim(), "no backups");

        site.exec(1, "echo last > /data/rows")?;
        site.run(1, "clusterctl backups run /shop/db --detach; clusterctl compose -p shop down -v")?;
        assert_eq!(site.run(1, "clusterctl backups restore /shop/data --path data/rows --file -")?, "last\n");
        Ok(())
    })
}

#[test]
fn a_rehearsal_acts_on_nothing_and_a_lost_master_returns_to_the_data_of_its_agent() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let directory = tempfile::tempdir_in("/var/tmp")?;
        let target = directory.path().display();
        let site = Site::new(scratch, &["live", "copy"])?;
        let pings = ["live", "copy"].map(|name| scratch.join(format!("{name}-pings.log")));
        let _receivers = (site.0.machines.iter().zip(&pings))
            .map(|(machine, log)| {
                Daemon::start(machine.command("python3").args(["-um", "http.server", "9000"]), log)
            })
            .collect::<anyhow::Result<Vec<_>>>()?;
        let has_ping =
            |machine: usize| fs::read_to_string(&pings[machine]).is_ok_and(|log| log.contains("/alive"));
        site.init(0..1, "")?;
        site.deploy()?;
        site.run(
            0,
            "clusterctl alerts add http://127.0.0.1:9000/alive --kind heartbeat --after 10s || true",
        )?;
        site.run(0, "clusterctl run --detach --name billing --retries 9 -- sleep 1000")?;
        site.run(0, &format!("clusterctl backups enable {target}"))?;
        wait_for("a ping", || Ok(has_ping(0)))?;
        site.exec(0, "echo late >> /data/rows")?;
        let files = || site.run(0, &format!("find {target} -type f | sort"));
        let before = files()?;

        site.init(1..2, &format!("--restore {target} --rehearse"))?;
        let json = |verb: &str| site.run(1, &format!("clusterctl --output json {verb} || true"));
        wait_for("the volumes", || Ok(site.run(1, "clusterctl backups")?.matches("restoring").count() == 1))?;
        assert_eq!(json("tasks")?.trim(), "[]");
        assert!(json("status")?.contains("this cluster is a rehearsal"));
        for verb in ["run", "disable", "enable --keep-last 1"] {
            assert_fails(site.run(1, &format!("clusterctl backups {verb}")), "is a rehearsal");
        }
        site.run(1, "clusterctl scale /shop/db 1")?;
        assert_eq!(site.exec(1, "cat /data/rows")?, "first\n");
        assert!(!has_ping(1) && !json("tasks")?.contains("billing"));
        assert_eq!(files()?, before);

        let (name, data) = (site.0.machines[0].ip, "/var/lib/gantry");
        let master = r"$(ss -Hltnp sport = :5050 | sed 's/.*pid=\([0-9]*\).*/\1/')";
        site.run(0, &format!("kill -9 {master}; sleep 1; find {data}/ -mindepth 1 -delete"))?;
        let restore = format!("clusterctl masters restore {target} --name {name} --data-dir {data}");
        assert_fails(site.run(0, &restore), "add --state-only");
        site.run(0, &format!("{restore} --state-only"))?;
        site.run(0, "systemctl enable --now gantry-master")?;
        wait_until("the database", || site.exec(0, "true"))?;
        assert_eq!(site.exec(0, "cat /data/rows")?, "first\nlate\n");
        Ok(())
    })
}
