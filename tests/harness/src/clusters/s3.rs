//! SeaweedFS as an S3 server on loopback, and restic as an independent reader of backups.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use serde_json::json;

use crate::cargo::{self, run_command};
use crate::{Daemon, free_address, packages};

/// A server with the bucket `backups`. It is killed when dropped.
pub struct S3Server {
    /// Where it answers.
    pub address: SocketAddr,
    _daemon: Daemon,
}

impl S3Server {
    /// The credentials and the password, for restic and for `clusterctl`.
    pub const VARIABLES: [(&str, &str); 3] = [
        ("AWS_ACCESS_KEY_ID", "test-key"),
        ("AWS_SECRET_ACCESS_KEY", "test-secret"),
        ("RESTIC_PASSWORD", "test-password"),
    ];

    /// Returns the directory of both programs. The first call downloads them, so it must come before a test enters its namespaces.
    pub fn programs() -> anyhow::Result<PathBuf> {
        let folder = cargo::root().join("target/seaweedfs");
        fs::create_dir_all(cargo::root().join("target"))?;
        let turn = fs::File::create(folder.with_extension("lock"))?;
        turn.lock()?;
        if !folder.join("bin/weed").exists() {
            let args =
                ["create", "--yes", "--quiet", "--channel", "conda-forge", "seaweedfs", "restic", "--prefix"];
            packages::download(|| run_command(Command::new("micromamba").args(args).arg(&folder)))
                .context("install micromamba")?;
        }
        Ok(folder.join("bin"))
    }

    /// Starts it with its data in `scratch`.
    pub fn start(scratch: &Path) -> anyhow::Result<Self> {
        let dir = scratch.join("seaweedfs");
        fs::create_dir_all(&dir)?;
        let credentials = json!([{"accessKey": Self::VARIABLES[0].1, "secretKey": Self::VARIABLES[1].1}]);
        let identity = json!({"name": "test", "credentials": credentials, "actions": ["Admin", "Read", "Write", "List"]});
        fs::write(dir.join("s3.json"), json!({"identities": [identity]}).to_string())?;
        let address = free_address()?;
        let mut command = Command::new(Self::programs()?.join("weed"));
        command.current_dir(&dir).args([
            "-logtostderr",
            "server",
            "-dir=.",
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
        ]);
        command.args([
            "-master.telemetry=false",
            "-master.peers=none",
            "-volume.max=32",
            "-volume.minFreeSpace=0",
        ]);
        command.args([
            "-s3",
            "-s3.config=s3.json",
            "-s3.port.iceberg=0",
            "-s3.localSocket=s3.sock",
            "-filer.localSocket=filer.sock",
        ]);
        command.arg(format!("-s3.port={}", address.port()));
        for port in [
            "master.port",
            "master.port.grpc",
            "volume.port",
            "volume.port.grpc",
            "filer.port",
            "filer.port.grpc",
            "s3.port.grpc",
        ] {
            command.arg(format!("-{port}={}", free_address()?.port()));
        }
        let mut daemon = Daemon::start(&mut command, &dir.with_extension("log"))?;
        daemon.wait_until("the S3 server", || Ok(std::net::TcpStream::connect(address)?))?;
        let server = Self { address, _daemon: daemon };
        // This creates the bucket.
        Self::restic(&server.target("first"), &["init"])?;
        Ok(server)
    }

    /// Returns the address of a repository in the bucket.
    pub fn target(&self, prefix: &str) -> String {
        format!("s3:http://{}/backups/{prefix}", self.address)
    }

    /// Runs restic on a repository, and returns its standard output.
    pub fn restic(target: &str, args: &[&str]) -> anyhow::Result<String> {
        let mut command = Command::new(Self::programs()?.join("restic"));
        let output =
            command.envs(Self::VARIABLES).args(["--no-cache", "--repo", target]).args(args).output()?;
        ensure!(output.status.success(), "restic {args:?}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }
}
