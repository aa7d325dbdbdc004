//! Fetches, loads and describes images, with the logins of their apps.

use std::path::PathBuf;

use async_trait::async_trait;
use base::ids::{TaskId, TreeId};
use spec::task::image::ImageHealth;
use spec::task::registry::RegistryLogin;

use super::{DockerRuntime, container, create, credentials, errors, task_image};
use crate::task::{FilesUser, ImageArchive, LaunchSpec, ProgressFn, RuntimeError, RuntimeImages};

#[async_trait]
impl RuntimeImages for DockerRuntime {
    fn storage_dirs(&self) -> &[PathBuf] {
        &self.storage_dirs
    }

    /// Pulls the image if it is missing, or if the app requires a pull for each launch. A login for the registry may
    /// be among the fetched artifacts.
    async fn fetch(&self, launch: &LaunchSpec, progress: &ProgressFn) -> Result<(), RuntimeError> {
        let mut silence = container::engine_silence(&self.api, progress.clone());
        let fetched = container::unless_silent(&mut silence, self.fetch_image(launch, progress)).await;
        self.with_space(fetched.map_err(|error| task_image::with_pin(error, launch))).await
    }

    async fn load_image(&self, tree: TreeId, archive: ImageArchive<'_>) -> Result<(), RuntimeError> {
        let mut silence = container::engine_silence(&self.api, std::sync::Arc::new(|_: &str| {}));
        self.with_space(container::unless_silent(&mut silence, self.load_pushed(tree, archive)).await).await
    }

    async fn pull_for_lookup(&self, launch: &LaunchSpec) -> Result<(), RuntimeError> {
        let image = &create::image_of(&launch.app)?.image;
        self.images.pull_for_person(image, credentials::of_launch(launch, image)).await
    }

    async fn pull_image(&self, name: &str) -> Result<(), RuntimeError> {
        self.images.pull_for_person(name, None).await
    }

    async fn try_login(&self, registry: &str, login: RegistryLogin) -> transfer::LoginVerdict {
        credentials::try_login(&self.exec_transport.version, registry, login).await
    }

    async fn find_images(&self, call: &transfer::ImageCall) -> Result<transfer::FoundImages, RuntimeError> {
        self.describe_images(call).await
    }

    async fn files_user(&self, launch: &LaunchSpec) -> Result<Option<FilesUser>, RuntimeError> {
        self.user_of_files(launch).await
    }

    async fn free_disk(&self, headroom: f64) {
        let Some(dir) = self.storage_dirs.first().cloned() else { return };
        if let Err(error) = self.images.delete_unused(dir, headroom).await {
            tracing::debug!(%error, "deleting an unused image failed");
        }
    }

    async fn image_health(&self, task: &TaskId) -> Result<Option<ImageHealth>, RuntimeError> {
        self.health_of_task(task).await
    }
}

impl DockerRuntime {
    pub(super) async fn fetch_image(
        &self,
        launch: &LaunchSpec,
        progress: &ProgressFn,
    ) -> Result<(), RuntimeError> {
        let launch = &*self.with_pinned_image(launch).await?;
        let image = create::image_of(&launch.app)?;
        let login = credentials::of_launch(launch, &image.image);
        if image.force_pull_image {
            return self.images.refresh(&image.image, login, progress).await;
        }
        let is_missing = match self.images.inspect(&image.image).await {
            Ok(found) => self.images.is_withheld(found.id.as_deref(), &image.image, login.as_ref()),
            // Any other error will occur again when the container is created.
            Err(error) => errors::is_status(&error, 404),
        };
        if is_missing {
            return self.images.pull(&image.image, login, progress).await;
        }
        // It has to stay until the task uses it, which may be some time later.
        self.images.on_used(&image.image);
        Ok(())
    }

    /// Returns an error if the image is on this machine only because another app has a login for it. The image is then pulled
    /// with the login of this app.
    pub(super) async fn check_login(&self, launch: &LaunchSpec) -> Result<(), RuntimeError> {
        if !self.images.has_private() {
            return Ok(());
        }
        let image = &create::image_of(&launch.app)?.image;
        let login = credentials::of_launch(launch, image);
        match self.images.inspect(image).await {
            Ok(found) if self.images.is_withheld(found.id.as_deref(), image, login.as_ref()) => {
                Err(RuntimeError::NotFetched)
            }
            Err(error) if !errors::is_status(&error, 404) => Err(errors::runtime_error(error)),
            // The creation of the container reports a missing image.
            _ => Ok(()),
        }
    }
}
