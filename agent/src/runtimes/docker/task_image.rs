//! Finds out which image a container runs and how its `HEALTHCHECK` does, and finds a pinned image again.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use base::ids::TaskId;
use base::time::Timestamp;
use bollard::models::{Health, HealthStatusEnum, ImageInspect, MountPoint};
use spec::task::agent_text;
use spec::task::image::{ImageHashes, ImageHealth, ImagePin, TaskImage, repository};
use transfer::{FoundImage, FoundImages, ImageCall};

use super::create::{container_name, image_of};
use super::{DockerRuntime, errors, pushed_images};
use crate::task::{LaunchSpec, RuntimeError};

/// Time that Docker has to describe the image of a container. Without an answer the task runs all the same, and pins nothing.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of characters that are kept of the output of a check.
const OUTPUT_CHARS_MAX: usize = 256;

impl DockerRuntime {
    /// Describes the image of a task's container.
    pub(super) async fn image_of_task(&self, task: &TaskId) -> Option<Box<TaskImage>> {
        let inspect = async {
            let container = self.exec_transport.version.inspect(&container_name(task)).await.ok()?;
            let (id, name) = (container.image?, container.config?.image?);
            let found = self.find_image(&id).await.ok().flatten();
            let hashes = found.map_or(ImageHashes { id, digest: None }, |found| hashes(&found, &name));
            let anonymous_volume = anonymous_volumes(container.mounts).min();
            Some(Box::new(TaskImage {
                hashes,
                health: container.state?.health.and_then(health),
                anonymous_volume,
            }))
        };
        tokio::time::timeout(INSPECT_TIMEOUT, inspect).await.ok()?
    }

    /// Describes the image that a definition names, and the pinned one.
    pub(super) async fn describe_images(&self, call: &ImageCall) -> Result<FoundImages, RuntimeError> {
        let tag = &image_of(&call.app)?.image;
        let describe = |image: ImageInspect| FoundImage {
            hashes: hashes(&image, tag),
            created_at: image.created.as_ref().and_then(|time| time.parse().ok()).unwrap_or_default(),
            tagged_at: tagged_at(&image).unwrap_or_default(),
            volumes: image.config.and_then(|config| config.volumes).unwrap_or_default(),
        };
        let name = call.app.pushed_image().map_or_else(|| tag.clone(), pushed_images::local_name);
        let mut found = FoundImages { tagged: self.find_image(&name).await?.map(describe), pinned: None };
        if let Some(pin) = &call.pinned {
            for name in pin.reference(tag).iter().chain([&pin.id]) {
                found.pinned = found.pinned.or(self.find_image(name).await?.map(describe));
            }
        }
        Ok(found)
    }

    /// Returns the state of the check that Docker runs in a task's container.
    pub(super) async fn health_of_task(&self, task: &TaskId) -> Result<Option<ImageHealth>, RuntimeError> {
        let container = self.exec_transport.version.inspect(&container_name(task)).await;
        let Some(state) = container.map_err(errors::container_error)?.state else { return Ok(None) };
        if state.paused == Some(true) {
            return Ok(Some(ImageHealth::Unhealthy(agent_text::PAUSED.to_owned())));
        }
        // After a pause Docker calls a container unhealthy until its next check, which must still be followed.
        let is_resumed = state.running == Some(true)
            && state.health.as_ref().is_some_and(|health| health.status == Some(HealthStatusEnum::UNHEALTHY));
        Ok(state.health.and_then(health).or(is_resumed.then_some(ImageHealth::Healthy)))
    }

    /// Returns the launch with a name for its pushed or pinned image, if it has one.
    pub(super) async fn with_pinned_image<'l>(
        &self,
        launch: &'l LaunchSpec,
    ) -> Result<Cow<'l, LaunchSpec>, RuntimeError> {
        let name = match (launch.app.pushed_image(), &launch.image) {
            // The definition itself says which image it is.
            (Some(tree), _) => pushed_images::local_name(tree),
            (None, Some(pin)) => self.name_of_pinned(launch, pin).await?,
            (None, None) => return Ok(Cow::Borrowed(launch)),
        };
        let app = Arc::new(launch.app.with_fixed_image(name));
        Ok(Cow::Owned(LaunchSpec { app, ..launch.clone() }))
    }

    /// Returns the name under which the pinned image is on this machine, or else the one by which it may be pulled.
    async fn name_of_pinned(&self, launch: &LaunchSpec, pin: &ImagePin) -> Result<String, RuntimeError> {
        let image = image_of(&launch.app)?;
        let (tag, reference) = (&image.image, pin.hashes.reference(&image.image));
        let tagged = self.find_image(tag).await?;
        // `docker ps` shows the name, so the tag is the best one.
        if tagged.as_ref().is_some_and(|found| hashes(found, tag).is_same(&pin.hashes)) {
            return Ok(tag.clone());
        }
        for name in reference.iter().chain([&pin.hashes.id]) {
            if self.find_image(name).await?.is_some() {
                return Ok(name.clone());
            }
        }
        // An image that is built on each machine has another id on each. The build here counts if it is as old as the pin.
        let may_be_built = pin
            .hashes
            .digest
            .as_ref()
            .is_none_or(|digest| *digest == pin.hashes.id && !image.force_pull_image);
        let is_own_build = |found: &ImageInspect| {
            may_be_built
                && tagged_at(found) <= Some(pin.resolved_at)
                && !self.images.has_pulled(found.id.as_deref().unwrap_or_default())
        };
        match (tagged, reference) {
            (Some(found), _) if is_own_build(&found) => Ok(tag.clone()),
            (_, Some(reference)) => Ok(reference),
            // A registry may have it under the tag. What the pull brings is checked before the start.
            (None, None) => Ok(tag.clone()),
            (Some(_), None) => Err(RuntimeError::Failed(format!(
                "the image {:.19} that this version ran is not on this machine, and {tag} is another image now. Load the \
                 old one, or use the new one with `clusterctl restart {}`",
                pin.hashes.id, launch.app.id
            ))),
        }
    }

    pub(super) async fn find_image(&self, name: &str) -> Result<Option<ImageInspect>, RuntimeError> {
        match self.images.inspect(name).await {
            Err(error) if errors::is_status(&error, 404) => Ok(None),
            found => found.map(Some).map_err(errors::runtime_error),
        }
    }
}

/// Returns the paths of a container's anonymous volumes.
pub(super) fn anonymous_volumes(mounts: Option<Vec<MountPoint>>) -> impl Iterator<Item = String> {
    mounts.into_iter().flatten().filter(is_anonymous).filter_map(|mount| mount.destination)
}

/// Docker names an anonymous volume with 64 hexadecimal digits.
pub(super) fn is_anonymous(mount: &MountPoint) -> bool {
    let is_generated = |name: &str| name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    mount.name.as_deref().is_some_and(is_generated)
}

/// Explains a failed pull of a pinned image. With the containerd image store, even an image that no registry has ever had is
/// pinned by a digest, so a failed pull is the only sign that it is gone.
pub(super) fn with_pin(error: RuntimeError, launch: &LaunchSpec) -> RuntimeError {
    match (error, &launch.image) {
        (RuntimeError::Pull { image, reason, failure }, Some(pin)) => {
            let reason = format!(
                "{reason}; it is the image {:.19} that this version ran, and `clusterctl restart {}` uses the current one",
                pin.hashes.id, launch.app.id
            );
            RuntimeError::Pull { image, reason, failure }
        }
        (error, _) => error,
    }
}

/// Returns the id of an image, and its digest in the repository of `name`.
fn hashes(image: &ImageInspect, name: &str) -> ImageHashes {
    // Docker leaves out the defaults of Docker Hub, and Podman does not.
    fn short(name: &str) -> &str {
        repository(name).trim_start_matches("docker.io/").trim_start_matches("library/")
    }
    let own = image.repo_digests.iter().flatten().find(|reference| short(reference) == short(name));
    let digest = own.and_then(|reference| Some(reference.split_once('@')?.1.to_owned()));
    ImageHashes { id: image.id.clone().unwrap_or_default(), digest }
}

/// Returns when an image was built or last tagged on this machine.
fn tagged_at(image: &ImageInspect) -> Option<Timestamp> {
    let tagged = image.metadata.as_ref().and_then(|metadata| metadata.last_tag_time.as_ref());
    image.created.iter().chain(tagged).filter_map(|time| time.parse().ok()).max()
}

fn health(health: Health) -> Option<ImageHealth> {
    let last = health.log.and_then(|mut log| log.pop()).filter(|last| last.exit_code != Some(0));
    let failure = last.map(|last| {
        let output = last.output.unwrap_or_default();
        let line = output.lines().map(str::trim).rfind(|line| !line.is_empty());
        let said = line.map_or_else(String::new, |line| format!(": {line:.OUTPUT_CHARS_MAX$}"));
        format!("exit status {}{said}", last.exit_code.unwrap_or(-1))
    });
    match health.status? {
        HealthStatusEnum::STARTING => Some(ImageHealth::Starting(failure)),
        HealthStatusEnum::HEALTHY => Some(ImageHealth::Healthy),
        // Docker also calls a container unhealthy that has ended.
        HealthStatusEnum::UNHEALTHY => failure.map(ImageHealth::Unhealthy),
        HealthStatusEnum::EMPTY | HealthStatusEnum::NONE => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_of_an_image_is_that_in_the_repository_of_its_name() {
        let references = ["reg:5000/nginx@sha256:a", "docker.io/library/nginx@sha256:b"];
        let image = ImageInspect {
            repo_digests: Some(references.map(str::to_owned).to_vec()),
            ..ImageInspect::default()
        };
        for (name, digest) in
            [("reg:5000/nginx:1", Some("sha256:a")), ("nginx", Some("sha256:b")), ("shop", None)]
        {
            assert_eq!(hashes(&image, name).digest.as_deref(), digest, "{name}");
        }
    }
}
