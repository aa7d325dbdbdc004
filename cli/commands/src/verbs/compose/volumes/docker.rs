//! Reads volumes and folders through the local Docker, which has the rights that their files need.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde::Deserialize;
use transfer::TransferBody;

/// A mount of a running container.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ContainerMount {
    #[serde(default)]
    pub name: String,
    pub source: PathBuf,
    #[serde(rename = "RW")]
    is_writable: bool,
}

async fn docker(args: &[&str], input: Stdio) -> io::Result<String> {
    let output = tokio::process::Command::new("docker").args(args).stdin(input).output().await?;
    // `inspect` fails if one container has just gone, but still prints the others.
    match output.status.success() || !output.stdout.trim_ascii().is_empty() {
        true => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
        false => Err(io::Error::other(format!("docker: {}", String::from_utf8_lossy(&output.stderr).trim()))),
    }
}

/// Lists the volumes; none on a machine without Docker.
pub async fn volumes() -> io::Result<Vec<String>> {
    match docker(&["volume", "ls", "--quiet"], Stdio::null()).await {
        Ok(listed) => Ok(listed.lines().map(str::to_owned).collect()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        // Docker's exit code is the same for an Engine that is off, and for one that only `sudo` reaches.
        Err(error) if error.to_string().contains("permission denied") => {
            Err(io::Error::new(ErrorKind::PermissionDenied, error))
        }
        Err(error) => Err(error),
    }
}

/// Docker Desktop reports a folder of a Mac below `/host_mnt`.
fn parse_mounts(json: &str) -> Vec<ContainerMount> {
    let mut mounts: Vec<ContainerMount> = serde_json::from_str(json).unwrap_or_default();
    for mount in &mut mounts {
        if let Ok(own) = mount.source.strip_prefix("/host_mnt") {
            mount.source = PathBuf::from("/").join(own);
        }
    }
    mounts
}

/// Returns an error if a running container can write to `what`.
pub(crate) async fn writer_of(what: &str, is_of_it: impl Fn(&ContainerMount) -> bool) -> Option<String> {
    let running = docker(&["ps", "--quiet"], Stdio::null()).await.ok().filter(|ids| !ids.is_empty())?;
    let args =
        Vec::from_iter(["inspect", "--format={{.Name}} {{json .Mounts}}"].into_iter().chain(running.lines()));
    let containers = docker(&args, Stdio::null()).await.ok()?;
    let (name, _) = containers
        .lines()
        .filter_map(|line| line.split_once(' '))
        .find(|(_, mounts)| parse_mounts(mounts).iter().any(|mount| mount.is_writable && is_of_it(mount)))?;
    let name = name.trim_start_matches('/');
    Some(format!(
        "the container {name} is using {what}, so a copy would miss writes: run `docker compose stop` first"
    ))
}

/// A container that mounts the data and never starts. Its image is empty, so no registry is needed.
pub(crate) struct DockerData {
    image: String,
    container: String,
    top: String,
}

impl DockerData {
    /// `source` is the name of a volume or an absolute path, and `top` its name in the archive.
    pub async fn open(source: &str, top: &str) -> io::Result<Self> {
        let empty_archive = tempfile::tempfile()?;
        empty_archive.set_len(1024)?;
        let image = docker(&["import", "-"], empty_archive.into()).await?;
        let container = format!("clusterctl-copy-{:x}", blobs::edits::short_hash(source.as_bytes()));
        let data = Self { image, container, top: top.to_owned() };
        // Unlike `--volume`, this fails for a path that a remote Engine lacks.
        let kind = if source.starts_with('/') { "bind" } else { "volume" };
        let mount = format!(
            "--mount=type={kind},\"source={}\",target=/data/{top},readonly",
            source.replace('"', "\"\"")
        );
        let _left_by_an_interruption = docker(&["rm", &data.container], Stdio::null()).await;
        docker(
            &["create", "--name", &data.container, "--network=none", &mount, &data.image, "none"],
            Stdio::null(),
        )
        .await?;
        Ok(data)
    }

    pub fn archive(&self) -> TransferBody {
        let source = format!("{}:/data/{}", self.container, self.top);
        TransferBody::written_by(move |out| {
            let mut docker =
                Command::new("docker").args(["cp", &source, "-"]).stdout(Stdio::piped()).spawn()?;
            let copied = docker.stdout.take().map_or(Ok(0), |mut archive| io::copy(&mut archive, out));
            let status = docker.wait()?;
            copied?;
            status.success().then_some(()).ok_or_else(|| io::Error::other("`docker cp` has failed"))
        })
    }
}

impl Drop for DockerData {
    fn drop(&mut self) {
        for args in [["rm", &self.container], ["rmi", &self.image]] {
            let _holds_no_data = Command::new("docker").args(args).output();
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_mount_of_docker_desktop_has_the_path_of_the_mac() {
        let json =
            r#"[{"Source": "/host_mnt/Users/a/data", "RW": true}, {"Source": "/host_mnts/a", "RW": true}]"#;
        let sources = super::parse_mounts(json).into_iter().map(|mount| mount.source);
        assert!(sources.eq(["/Users/a/data", "/host_mnts/a"].map(std::path::PathBuf::from)));
    }
}
