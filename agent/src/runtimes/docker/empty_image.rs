//! An image without files, for a container that does one job for an agent that is not root. Nothing has to be pulled for it.

use std::io;
use std::path::Path;

use bollard::query_parameters::{CreateImageOptionsBuilder, RemoveImageOptions};
use futures_util::TryStreamExt;

use super::{container, transport};

/// An image that exists until it is [removed](Self::remove).
#[derive(Clone, Debug)]
pub(super) struct EmptyImage {
    pub(super) api: bollard::Docker,
    pub(super) image: String,
    /// The name for its container.
    pub(super) container: String,
}

impl EmptyImage {
    /// Creates the image in the Engine at `socket` (`None`: the usual one).
    pub(super) async fn import(socket: Option<&Path>, repository: &str) -> io::Result<Self> {
        let socket = transport::find_socket(socket.map(Path::to_owned)).await.map_err(io::Error::other)?;
        let (api, _) = transport::connect(&socket).await.map_err(io::Error::other)?;
        let tag = uuid::Uuid::new_v4().simple().to_string();
        // An archive without entries is two empty blocks.
        let empty = bollard::body_full(vec![0_u8; 1024].into());
        let import = CreateImageOptionsBuilder::default().from_src("-").repo(repository).tag(&tag).build();
        let imported = api.create_image(Some(import), Some(empty), None).try_for_each(|_| async { Ok(()) });
        imported.await.map_err(io::Error::other)?;
        Ok(Self { api, image: format!("{repository}:{tag}"), container: format!("{repository}-{tag}") })
    }

    /// Removes the container, if there is one, and the image.
    pub(super) async fn remove(self) {
        container::discard(&self.api, &self.container).await;
        if let Err(error) = self.api.remove_image(&self.image, None::<RemoveImageOptions>, None).await {
            tracing::warn!(image = self.image, %error, "removing a temporary image failed");
        }
    }
}
