//! Reads images from the Docker of this machine. The `docker` command does that, since it knows contexts and remote Engines.

use std::process::Stdio;

use anyhow::{Context, ensure};
use blobs::Scan;
use serde_json::Value;
use spec::image::{pushed_name, repository};

const NO_DOCKER: &str = "cannot run `docker`, which has the local images";

/// An image of the local Docker, as `docker image inspect` describes it.
#[derive(Debug)]
pub struct LocalImage(Value);

impl LocalImage {
    /// Returns the id.
    pub fn id(&self) -> &str {
        self.0["Id"].as_str().unwrap_or_default()
    }

    /// Whether the image has this name. Podman puts `localhost/` before those that it has built.
    pub fn has_name(&self, name: &str) -> bool {
        let name = pushed_name(name);
        self.texts("RepoTags")
            .any(|tag| pushed_name(tag) == name || tag.strip_prefix("localhost/") == Some(&name))
    }

    /// Whether Docker knows that the registry of `name` has the image. The containerd store gives every image its id as a digest,
    /// and only recent releases say which ones they have pulled.
    pub fn is_in_registry(&self, name: &str) -> bool {
        let is_of_name =
            |reference: &str| pushed_name(repository(reference)) == pushed_name(repository(name));
        self.0["Identity"]["Pull"].get(0).is_some()
            || self
                .texts("RepoDigests")
                .any(|reference| is_of_name(reference) && !reference.ends_with(self.id()))
    }

    fn texts(&self, key: &str) -> impl Iterator<Item = &str> {
        self.0[key].as_array().into_iter().flatten().filter_map(Value::as_str)
    }

    /// Reads the image. It is saved by its id, so the archive has no tag that a load would set on an agent.
    pub async fn save(&self) -> anyhow::Result<Scan> {
        let id = self.id().to_owned();
        tokio::task::spawn_blocking(move || {
            let no_room = "cannot buffer the image in the temporary directory (TMPDIR)";
            let spool = tempfile::tempfile().context(no_room)?;
            let mut docker = std::process::Command::new("docker");
            // Its errors go straight to the terminal.
            docker.args(["image", "save", &id]).stdin(Stdio::null()).stdout(Stdio::piped());
            let mut docker = docker.spawn().context(NO_DOCKER)?;
            let scanned = blobs::scan_tar(docker.stdout.take().context(NO_DOCKER)?, spool);
            let status = docker.wait()?;
            let scan = scanned.map_err(|error| match error.kind() {
                std::io::ErrorKind::StorageFull => anyhow::Error::new(error).context(no_room),
                _ => anyhow::Error::new(error).context("cannot read the output of `docker image save`"),
            })?;
            ensure!(status.success(), "`docker image save` has failed");
            Ok(scan)
        })
        .await?
    }
}

/// Returns those of the named images that the local Docker has. Fails with Docker's words if it has none of them.
pub async fn inspect(names: &[&str]) -> anyhow::Result<Vec<LocalImage>> {
    let mut docker = tokio::process::Command::new("docker");
    docker.args(["image", "inspect", "--"]).args(names).stdin(Stdio::null()).kill_on_drop(true);
    let output = docker.output().await.context(NO_DOCKER)?;
    // It fails if one image is missing, but still prints the others.
    let found: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap_or_default();
    ensure!(!found.is_empty(), "docker: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(found.into_iter().map(LocalImage).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_image_is_in_a_registry_only_if_docker_has_pulled_or_pushed_it_under_that_name() {
        let image = |digests: Value, identity: Value| {
            LocalImage(
                json!({"Id": "sha256:aa", "RepoTags": ["web:latest"], "RepoDigests": digests, "Identity": identity}),
            )
        };
        let built = image(json!([]), Value::Null);
        assert!(built.has_name("docker.io/library/web") && !built.has_name("web:2"));
        assert!(!built.is_in_registry("web"));
        assert!(!image(json!(["web@sha256:aa"]), Value::Null).is_in_registry("web"));
        assert!(!image(json!(["nginx@sha256:bb"]), Value::Null).is_in_registry("web"));
        assert!(image(json!(["web@sha256:bb"]), Value::Null).is_in_registry("web:latest"));
        assert!(
            image(json!(["web@sha256:aa"]), json!({"Pull": [{"Repository": "web"}]})).is_in_registry("web")
        );
    }
}
