//! S3 servers on loopback, and restic as an independent reader of backups.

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

    /// Returns the directory of the programs. The first call downloads them, so it must come before a test enters its namespaces.
    pub fn programs() -> anyhow::Result<PathBuf> {
        let folder = cargo::root().join("target/s3-servers");
        fs::create_dir_all(cargo::root().join("target"))?;
        let turn = fs::File::create(folder.with_extension("lock"))?;
        turn.lock()?;
        if !folder.join("bin/weed").exists() {
            let args = [
                "create",
                "--yes",
                "--quiet",
                "--channel",
                "conda-forge",
                "seaweedfs",
                "minio-server",
                "rclone",
                "restic",
                "--prefix",
            ];
            packages::download(|| run_command(Command::new("micromamba").args(args).arg(&folder)))
                .context("install micromamba")?;
        }
        Ok(folder.join("bin"))
    }

    /// Starts SeaweedFS with its data in `scratch`.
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
        Self::run(&mut command, address, &dir)?.with_first_repository()
    }

    /// Starts MinIO, in a region that is not the default.
    pub fn minio(scratch: &Path) -> anyhow::Result<Self> {
        let (dir, address) = (scratch.join("minio"), free_address()?);
        let mut command = Command::new(Self::programs()?.join("minio"));
        command.args(["server", "--address", &address.to_string()]).arg(&dir).env("HOME", scratch).envs([
            ("MINIO_ROOT_USER", Self::VARIABLES[0].1),
            ("MINIO_ROOT_PASSWORD", Self::VARIABLES[1].1),
            ("MINIO_SITE_REGION", "eu-central-1"),
            ("MINIO_BROWSER", "off"),
            ("MINIO_UPDATE", "off"),
        ]);
        Self::run(&mut command, address, &dir)?.with_first_repository()
    }

    /// Starts `rclone serve s3`.
    pub fn rclone(scratch: &Path) -> anyhow::Result<Self> {
        Self::rclone_with(scratch, &[])?.with_first_repository()
    }

    /// Starts it in `scratch` with further arguments, and leaves the bucket empty.
    pub fn rclone_with(scratch: &Path, more: &[&str]) -> anyhow::Result<Self> {
        let (dir, address) = (scratch.join("rclone"), free_address()?);
        let key = format!("{},{}", Self::VARIABLES[0].1, Self::VARIABLES[1].1);
        let mut command = Command::new(Self::programs()?.join("rclone"));
        command.args(["serve", "s3", "--config=", "--addr", &address.to_string(), "--auth-key", &key]);
        Self::run(command.current_dir(scratch).args(more).arg(&dir), address, &dir)
    }

    fn run(command: &mut Command, address: SocketAddr, dir: &Path) -> anyhow::Result<Self> {
        // For MinIO and rclone, this is the bucket.
        fs::create_dir_all(dir.join("backups"))?;
        let mut daemon = Daemon::start(command, &dir.with_extension("log"))?;
        daemon.wait_until("the S3 server", || Ok(std::net::TcpStream::connect(address)?))?;
        Ok(Self { address, _daemon: daemon })
    }

    /// restic also creates the bucket if it is missing.
    fn with_first_repository(self) -> anyhow::Result<Self> {
        crate::wait_until("the bucket", || Self::restic(&self.target("first"), &["init"])).map(|_| self)
    }

    /// Returns the address of a repository in the bucket.
    pub fn target(&self, prefix: &str) -> String {
        format!("s3:http://{}/backups/{prefix}", self.address)
    }

    /// Returns restic's command for a repository.
    pub fn restic_command(target: &str) -> anyhow::Result<Command> {
        let mut command = Command::new(Self::programs()?.join("restic"));
        command.envs(Self::VARIABLES).args(["--no-cache", "--repo", target]);
        Ok(command)
    }

    /// Runs restic on a repository, and returns its standard output.
    pub fn restic(target: &str, args: &[&str]) -> anyhow::Result<String> {
        let output = Self::restic_command(target)?.args(args).output()?;
        ensure!(output.status.success(), "restic {args:?}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }
}
