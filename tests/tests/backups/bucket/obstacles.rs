//! Tests of buckets that are distant, overloaded, privately certified, or out of one agent's reach.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use gantry_tests::in_namespace;
use harness::s3_proxy::{self, Treatment};
use harness::{
    BackedUpVolume, Daemon, RestClient, S3Server, add_agent_args, free_address, packages, programs_dir,
    wait_until,
};

use super::{assert_fails, backups, one_machine, printed, shell};

/// The first request for a pack stalls. With its repetition, a minute of 503s begins.
#[derive(Default)]
struct Outage {
    stalled: Option<String>,
    busy_since: Option<Instant>,
}

impl Outage {
    fn treat(&mut self, head: &str) -> Treatment {
        let request = head.lines().next();
        if self.stalled.is_none() && head.contains("/data/") {
            self.stalled = request.map(str::to_owned);
            return Treatment::Stall;
        }
        if self.stalled.as_deref() == request {
            self.busy_since.get_or_insert_with(Instant::now);
        }
        match self.busy_since {
            Some(since) if since.elapsed().as_secs() < 60 => Treatment::Refuse(503),
            _ => Treatment::Delay(Duration::from_millis(100)),
        }
    }
}

/// A way to a repository, with outages on request.
struct BadRoute(String, Arc<Mutex<Option<Outage>>>);

impl BadRoute {
    fn to(server: &S3Server, prefix: &str) -> anyhow::Result<Self> {
        let outage = Arc::new(Mutex::new(None::<Outage>));
        let shared = outage.clone();
        let bucket = s3_proxy::start("127.0.0.1", server.address, move |head| {
            shared
                .lock()
                .unwrap()
                .as_mut()
                .map_or(Treatment::Delay(Duration::ZERO), |outage| outage.treat(head))
        })?;
        Ok(Self(format!("{bucket}/{prefix}"), outage))
    }

    fn with_outage(&self, command: impl FnOnce() -> anyhow::Result<String>) -> anyhow::Result<()> {
        *self.1.lock().unwrap() = Some(Outage::default());
        command()?;
        assert!(self.1.lock().unwrap().take().unwrap().busy_since.is_some(), "the outage was missed");
        Ok(())
    }
}

fn finishes_beside_restic(start: fn(&Path) -> anyhow::Result<S3Server>) -> anyhow::Result<()> {
    S3Server::programs()?;
    in_namespace(|scratch| {
        let (cluster, _daemons, data) = one_machine()?;
        let server = start(scratch)?;
        let [own, restics] = [BadRoute::to(&server, "cluster")?, BadRoute::to(&server, "first")?];
        backups(&cluster, &format!("enable {}", own.0))?;
        let fill = "mkdir files; for n in 1 2 3 4 5; do head -c 400000 /dev/urandom > files/$n; done";
        shell(scratch, &format!("{fill}; cp -r files {}", data.display()))?;
        let restic = |line: &str| {
            let mut command = S3Server::restic_command(&restics.0)?;
            // By default it waits for five minutes.
            printed(command.current_dir(scratch).arg("--stuck-request-timeout=20s").args(line.split(' ')))
        };
        std::thread::scope(|scope| {
            let beside = scope.spawn(|| {
                restics.with_outage(|| restic("backup files"))?;
                restics.with_outage(|| restic("restore latest --target restic"))
            });
            own.with_outage(|| backups(&cluster, "run /db"))?;
            backups(&cluster, "check --read-data")?;
            fs::remove_dir_all(data.join("files"))?;
            own.with_outage(|| backups(&cluster, "restore /db"))?;
            beside.join().unwrap()
        })?;
        let volumes = cluster.path("agent-1/volumes");
        shell(
            scratch,
            &format!("diff -r files restic/files; diff -r files {}/*/data/files", volumes.display()),
        )?;
        S3Server::restic(&own.0, &["check", "--read-data"]).map(drop)
    })
}

#[test]
fn a_backup_and_a_restore_outlast_a_stall_and_a_busy_minute_of_seaweedfs() -> anyhow::Result<()> {
    finishes_beside_restic(S3Server::start)
}

#[test]
fn a_backup_and_a_restore_outlast_a_stall_and_a_busy_minute_of_minio() -> anyhow::Result<()> {
    finishes_beside_restic(S3Server::minio)
}

#[test]
fn a_backup_and_a_restore_outlast_a_stall_and_a_busy_minute_of_rclone() -> anyhow::Result<()> {
    finishes_beside_restic(S3Server::rclone)
}

#[test]
fn a_failed_enable_keeps_the_earlier_target_and_its_credentials() -> anyhow::Result<()> {
    S3Server::programs()?;
    in_namespace(|scratch| {
        let (cluster, _daemons, _) = one_machine()?;
        let server = S3Server::rclone(scratch)?;
        let enable = |target: &str| backups(&cluster, &format!("enable {target}/first --keep-last 9"));
        let refusing = |part: &'static str| {
            s3_proxy::start("127.0.0.1", server.address, move |head| match head.contains(part) {
                true => Treatment::Refuse(403),
                false => Treatment::Delay(Duration::ZERO),
            })
        };
        assert_fails(enable(&refusing("range: ")?), "cannot read back");
        assert_fails(backups(&cluster, "run"), "Backups are off");
        let said = printed(
            cluster
                .clusterctl(&["backups", "enable", &server.target("good")])?
                .env("AWS_SESSION_TOKEN", "old"),
        )?;
        assert!(said.contains("AWS_SESSION_TOKEN is ignored"), "{said}");
        let before = backups(&cluster, "list /db")?;
        assert_fails(enable(&refusing("put /")?), "cannot write to");
        assert_fails(enable(&format!("s3:http://{}", free_address()?)), "Connection refused");
        assert_eq!(cluster.get("/v1/backups")?["settings"]["keepLast"], 3);
        assert_eq!(backups(&cluster, "list /db")?, before);
        assert_eq!(shell(scratch, "find rclone -name 'gantry-probe*'")?, "");
        Ok(())
    })
}

#[test]
fn the_file_of_a_private_ca_serves_agents_and_the_restore_of_a_lost_cluster() -> anyhow::Result<()> {
    // The bundle is nearly as large as it may be.
    const CERTIFICATES: &str = r#"new='openssl req -x509 -newkey rsa:2048 -nodes'; $new -subj /CN=ca -keyout ca.key -out ca.pem
        $new -subj /CN=s3 -keyout key.pem -out cert.pem -CA ca.pem -CAkey ca.key -addext subjectAltName=IP:127.0.0.1 \
            -addext basicConstraints=CA:FALSE
        for n in $(seq $((262144 / $(wc -c < ca.pem)))); do cat ca.pem; done > bundle.pem
        cat ca.key ca.pem | sed 's/$/\r/' | iconv -t UTF-16 > windows.pem"#;
    S3Server::programs()?;
    packages::ensure_programs(&[("openssl", "openssl")])?;
    in_namespace(|scratch| {
        let (cluster, _daemons, _) = one_machine()?;
        shell(scratch, CERTIFICATES)?;
        let server = S3Server::rclone_with(scratch, &["--cert=cert.pem", "--key=key.pem"])?;
        let target = server.target("cluster").replace("http:", "https:");
        let with = |name: &str, file: &str, args: &[&str]| {
            let mut command = cluster.clusterctl(args)?;
            command.env_remove("RESTIC_CACERT").env_remove("AWS_CA_BUNDLE");
            printed(command.current_dir(scratch).env(name, file))
        };
        let enable = ["backups", "enable", &target];
        assert_fails(with("RESTIC_CACERT", "", &enable), "file in RESTIC_CACERT");
        for (file, problem) in
            [("none", "cannot open"), ("ca.key", "valid certificates"), ("ca.pem,bundle.pem", "256 KiB")]
        {
            assert_fails(with("RESTIC_CACERT", file, &enable), problem);
        }
        with("AWS_CA_BUNDLE", "bundle.pem", &enable)?;
        backups(&cluster, "enable --keep-last 5")?;
        backups(&cluster, "run /db")?;
        with(
            "RESTIC_CACERT",
            "windows.pem",
            &["masters", "restore", &target, "--name", "m1", "--data-dir", "new"],
        )
        .map(drop)
    })
}

#[test]
fn another_agent_stands_in_for_one_that_cannot_reach_the_bucket() -> anyhow::Result<()> {
    S3Server::programs()?;
    in_namespace(|scratch| {
        let (cluster, [_master, first], data) = one_machine()?;
        let server = S3Server::rclone(scratch)?;
        // Agents would bypass their proxy for a loopback address.
        shell(&data, "ip address add 10.99.0.1/32 dev lo; echo saved > rows")?;
        let target = s3_proxy::start("10.99.0.1", server.address, |_| Treatment::Delay(Duration::ZERO))?;
        backups(&cluster, &format!("enable {target}/cluster"))?;
        let cut_off = |name: &str| {
            let mut command = cluster.clusterctl(&[])?;
            add_agent_args(
                &mut command,
                "process",
                &cluster.path(name),
                Ipv4Addr::LOCALHOST.into(),
                &[cluster.at.rpc],
            );
            command.args(["--no-resolver", "--hostname", name]).env_remove("NO_PROXY").env_remove("no_proxy");
            let dead = format!("http://{}", free_address()?);
            Daemon::start(command.env("HTTP_PROXY", &dead).env("http_proxy", &dead), &scratch.join(name))
        };
        let assert_served = |broken: &str| {
            // Only an agent that is connected can fail the proof.
            wait_until("both agents", || {
                let error = backups(&cluster, &format!("enable {target}/cluster")).err();
                let agents = cluster.get("/v2/agents")?.to_string();
                anyhow::ensure!(
                    format!("{error:?}").contains(broken) && agents.matches(":\"connected\"").count() == 2,
                    "{error:?}"
                );
                Ok(())
            })?;
            assert!(backups(&cluster, "list /db")?.contains("volume"));
            assert_eq!(backups(&cluster, "restore /db --path data/rows --file -")?, "saved\n");
            backups(&cluster, "check")
        };
        // Their random ids decide which is asked first, so each is cut off once.
        let second = cut_off("agent-2")?;
        assert_served("on agent-2")?;
        backups(&cluster, "run")?;
        [first, second].iter_mut().try_for_each(Daemon::kill)?;
        let _agents = [cut_off("agent-1")?, cluster.agent("agent-2", "process")?];
        assert_served("on agent-1")?;
        fs::remove_file(data.join("rows"))?;
        backups(&cluster, "restore /db --detach")?;
        assert_eq!(shell(&cluster.path("agent-1"), "cat volumes/*/data/rows")?, "saved\n");
        Ok(())
    })
}

#[test]
fn more_files_than_a_restore_reads_ahead_come_back_as_with_restic() -> anyhow::Result<()> {
    S3Server::programs()?;
    in_namespace(|scratch| {
        printed(Command::new("ip").args(["link", "set", "lo", "up"]))?;
        let volume = BackedUpVolume::start(&programs_dir()?, scratch, 100)?;
        let target = volume.save_uploads(200)?;
        for cost in [volume.restore_with_restic(&target)?, volume.restore_with_gantry()?] {
            assert!(cost.peak_kib > 0, "{cost:?}");
        }
        Ok(())
    })
}
