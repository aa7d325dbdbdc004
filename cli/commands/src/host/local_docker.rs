//! Reads images from the Docker of this machine. The `docker` command does that, since it knows contexts and remote Engines.

use std::process::Stdio;

use anyhow::{Context, ensure};
use blobs::{BlockHash, Scan};
use serde_json::{Value, json};
use spec::task::image::{pushed_name, repository};

use super::image_archive;

const NO_DOCKER: &str = "cannot run `docker`, which has the local images";

/// The architectures of agents, for which an image with several platforms is searched.
const SEARCHED_ARCHITECTURES: [&str; 2] = ["amd64", "arm64"];

/// An image of the local Docker, as `docker image inspect` describes it.
#[derive(Debug)]
pub struct LocalImage {
    /// The description for the platform that the local Docker prefers.
    main: Value,
    /// Those for its other platforms.
    variants: Vec<Value>,
}

impl LocalImage {
    /// Returns the id.
    pub fn id(&self) -> &str {
        self.main["Id"].as_str().unwrap_or_default()
    }

    /// Returns its CPU architectures; none if Docker does not tell.
    pub fn architectures(&self) -> Vec<&str> {
        let names = self.platforms().filter_map(|platform| platform["Architecture"].as_str());
        names.filter(|name| !name.is_empty()).collect()
    }

    /// Returns a hash of its configuration and layers. The id is none with the containerd store, where it also covers the
    /// provenance, which differs for each build.
    pub fn content_id(&self) -> Option<String> {
        let mut contents = self.platforms().map(content_of).collect::<Option<Vec<_>>>()?;
        contents.sort();
        Some(BlockHash::of(contents.concat().as_bytes()).to_string())
    }

    /// Returns when it was built.
    pub fn created_at(&self) -> base::time::Timestamp {
        self.main["Created"].as_str().and_then(|time| time.parse().ok()).unwrap_or_default()
    }

    /// Returns when it last got a name, as from a build that found everything in the cache.
    pub fn tagged_at(&self) -> base::time::Timestamp {
        self.main["Metadata"]["LastTagTime"].as_str().and_then(|time| time.parse().ok()).unwrap_or_default()
    }

    /// Returns the paths that it declares with `VOLUME`.
    pub fn volumes(&self) -> Vec<String> {
        self.main["Config"]["Volumes"]
            .as_object()
            .into_iter()
            .flat_map(|paths| paths.keys().cloned())
            .collect()
    }

    /// Whether it is certain that it was made here, and not pulled. The containerd store lists a digest even for such an image, but
    /// since Docker 29 it also says what it has built.
    pub(crate) fn is_local_build(&self) -> bool {
        let has = |origin: &str| self.main["Identity"][origin].get(0).is_some();
        self.texts("RepoDigests").next().is_none() || has("Build") && !has("Pull")
    }

    fn platforms(&self) -> impl Iterator<Item = &Value> {
        std::iter::once(&self.main).chain(&self.variants)
    }

    /// Whether the image has this name. Podman puts `localhost/` before those that it has built.
    pub fn has_name(&self, name: &str) -> bool {
        let name = pushed_name(name);
        self.texts("RepoTags")
            .any(|tag| pushed_name(tag) == name || tag.strip_prefix("localhost/") == Some(&name))
    }

    /// Whether Docker knows that the registry of `name` has the image. The containerd store gives every image its id as a digest,
    /// and only recent releases say which ones they have pulled.
    pub(crate) fn is_in_registry(&self, name: &str) -> bool {
        let is_of_name =
            |reference: &str| pushed_name(repository(reference)) == pushed_name(repository(name));
        let pulls = self.main["Identity"]["Pull"].as_array().into_iter().flatten();
        pulls.filter_map(|pull| pull["Repository"].as_str()).any(is_of_name)
            || self
                .texts("RepoDigests")
                .any(|reference| is_of_name(reference) && !reference.ends_with(self.id()))
    }

    fn texts(&self, key: &str) -> impl Iterator<Item = &str> {
        self.main[key].as_array().into_iter().flatten().filter_map(Value::as_str)
    }

    /// Returns the option of `docker image save` that selects the agents' platform, if the image has several. The classic store loads
    /// only the one that `manifest.json` names, which otherwise is this machine's.
    fn platform_option(&self, architecture: Option<&str>) -> Option<String> {
        let is_variant = |name: &&str| self.variants.iter().any(|variant| variant["Architecture"] == *name);
        architecture.filter(is_variant).map(|name| format!("--platform=linux/{name}"))
    }

    /// Reads the image, for the `architecture` of the agents if they have a common one. It is saved by its id, so the archive has no tag
    /// that a load would set on an agent.
    pub async fn save(&self, architecture: Option<&str>) -> anyhow::Result<Scan> {
        let (id, platform) = (self.id().to_owned(), self.platform_option(architecture));
        system::tasks::spawn_blocking(move || {
            let no_room = "cannot buffer the image in the temporary directory (TMPDIR)";
            let spool = tempfile::tempfile().context(no_room)?;
            let mut docker = std::process::Command::new("docker");
            // Its errors go straight to the terminal.
            docker
                .args(["image", "save"])
                .args(platform)
                .arg(&id)
                .stdin(Stdio::null())
                .stdout(Stdio::piped());
            let mut docker = docker.spawn().context(NO_DOCKER)?;
            let scanned = blobs::scan_tar(docker.stdout.take().context(NO_DOCKER)?, spool);
            let status = docker.wait()?;
            let scan = scanned.map_err(|error| match error.kind() {
                std::io::ErrorKind::StorageFull => anyhow::Error::new(error).context(no_room),
                _ => anyhow::Error::new(error).context("cannot read the output of `docker image save`"),
            })?;
            ensure!(status.success(), "`docker image save` has failed");
            image_archive::check_whole(&scan)?;
            Ok(scan)
        })
        .await?
    }
}

/// Returns what decides how an image runs on one platform; `None` if Docker lists no layers.
fn content_of(platform: &Value) -> Option<String> {
    let layers = platform["RootFS"]["Layers"].as_array().filter(|layers| !layers.is_empty())?;
    let mut config = platform["Config"].as_object()?.clone();
    // Releases of Docker differ in which empty settings they show.
    config.retain(|_, value| !(value.is_null() || *value == "" || *value == false));
    let mut content = json!([platform["Os"], platform["Architecture"], platform["Variant"], config, layers]);
    content.sort_all_objects();
    Some(content.to_string())
}

/// Returns those of the named images that the local Docker has. Fails with Docker's words if it has none of them.
pub async fn inspect(names: &[&str]) -> anyhow::Result<Vec<LocalImage>> {
    let found = describe(names, None).await?.into_iter();
    let mut images: Vec<_> = found.map(|main| LocalImage { main, variants: Vec::new() }).collect();
    // Only the containerd store has descriptors, and images with several platforms.
    if images.iter().any(|image| image.main["Descriptor"].is_object()) {
        for architecture in SEARCHED_ARCHITECTURES {
            let variants = describe(names, Some(architecture)).await.unwrap_or_default();
            for image in images.iter_mut().filter(|image| image.main["Architecture"] != architecture) {
                let own = variants.iter().find(|variant| variant["RepoTags"] == image.main["RepoTags"]);
                image.variants.extend(own.cloned());
            }
        }
    }
    Ok(images)
}

/// Returns what a command of Docker prints; `None` if it fails, or if there is no Docker.
pub async fn output_of(args: &[&str]) -> Option<String> {
    let output =
        tokio::process::Command::new("docker").args(args).stdin(Stdio::null()).output().await.ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

async fn describe(names: &[&str], architecture: Option<&str>) -> anyhow::Result<Vec<Value>> {
    let mut docker = tokio::process::Command::new("docker");
    docker.args(["image", "inspect"]).args(architecture.map(|name| format!("--platform=linux/{name}")));
    docker.arg("--").args(names).stdin(Stdio::null()).kill_on_drop(true);
    let output = docker.output().await.context(NO_DOCKER)?;
    // It fails if one image is missing, but still prints the others.
    let found: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap_or_default();
    ensure!(!found.is_empty(), "docker: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_content_id_changes_only_with_the_configuration_or_the_layers() {
        let built = json!({"Id": "sha256:aa", "Architecture": "arm64", "RootFS": {"Layers": ["sha256:1"]},
            "Config": {"Env": ["A=1"], "Cmd": ["web"]}});
        let id = |key: &str, value: Value| {
            let mut changed = built.clone();
            changed[key] = value;
            let variant = LocalImage { main: built.clone(), variants: vec![changed.clone()] };
            [LocalImage { main: changed, variants: Vec::new() }, variant].map(|image| image.content_id())
        };
        let first = id("Id", json!("sha256:aa"));
        assert!(first.iter().all(Option::is_some));
        assert_eq!(id("Id", json!("sha256:bb")), first);
        assert_eq!(id("Config", json!({"Cmd": ["web"], "User": "", "Labels": null, "Env": ["A=1"]})), first);
        for other in [
            id("Config", json!({"Env": ["A=2"], "Cmd": ["web"]})),
            id("RootFS", json!({"Layers": ["sha256:2"]})),
            id("Architecture", json!("amd64")),
        ] {
            assert!(other[0] != first[0] && other[1] != first[1]);
        }
        assert_eq!(id("RootFS", json!({})), [None, None]);
    }

    #[test]
    fn an_image_with_several_platforms_is_saved_for_that_of_the_agents() {
        let [arm, x86] = ["arm64", "amd64"].map(|name| json!({"Architecture": name}));
        let both = LocalImage { main: arm.clone(), variants: vec![arm, x86.clone()] };
        assert_eq!(both.platform_option(Some("amd64")).as_deref(), Some("--platform=linux/amd64"));
        assert_eq!(both.platform_option(None), None);
        // An older Docker doesn't know the option.
        assert_eq!(LocalImage { main: x86, variants: Vec::new() }.platform_option(Some("amd64")), None);
    }

    #[test]
    fn an_image_that_docker_29_has_built_is_local_although_it_has_a_digest() {
        let is_local = |identity: Value| {
            let main = json!({"Id": "sha256:aa", "RepoDigests": ["web@sha256:aa"], "Identity": identity});
            LocalImage { main, variants: Vec::new() }.is_local_build()
        };
        assert!(is_local(json!({"Build": [{"Ref": "x"}]})));
        assert!(!is_local(json!({"Build": [{"Ref": "x"}], "Pull": [{"Repository": "web"}]})));
        assert!(!is_local(Value::Null));
    }

    #[test]
    fn an_image_is_in_a_registry_only_if_docker_has_pulled_or_pushed_it_under_that_name() {
        let image = |digests: Value, identity: Value| {
            let main = json!({"Id": "sha256:aa", "RepoTags": ["web:latest"], "RepoDigests": digests, "Identity": identity});
            LocalImage { main, variants: Vec::new() }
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
