//! Loads images that were pushed to the cluster into the Engine.
//!
//! Their archives have no tags, and each gets a name made of its tree. So groups that push the same tag never see each other's
//! image, and a rollback finds the old one.

use base::ids::TreeId;
use bollard::query_parameters::TagImageOptionsBuilder;
use hyper::Method;
use serde_json::Value;
use transfer::TransferBody;

use super::{DockerRuntime, errors};
use crate::task::{ImageArchive, RuntimeError};

const REPOSITORY: &str = "localhost/gantry-pushed";
/// Longest answer to a load without progress messages.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// Locks with which tasks that start together load their image once. Few images share one.
#[derive(Debug, Default)]
pub(super) struct ImageLoads([tokio::sync::Mutex<()>; 32]);

/// Returns the name of a pushed image on this machine.
pub(super) fn local_name(tree: TreeId) -> String {
    format!("{REPOSITORY}:{tree}")
}

impl DockerRuntime {
    /// Loads a pushed image, unless the Engine has it.
    pub(super) async fn load_pushed(
        &self,
        tree: TreeId,
        archive: ImageArchive<'_>,
    ) -> Result<(), RuntimeError> {
        let name = local_name(tree);
        self.images.on_used(&name);
        if self.find_image(&name).await?.is_some() {
            return Ok(());
        }
        let _one_at_a_time = self.loads.0[usize::from(tree.0[0]) % self.loads.0.len()].lock().await;
        if self.find_image(&name).await?.is_some() {
            return Ok(());
        }
        let (engine, archive) = (&self.exec_transport.version, archive.await?);
        let answer = engine.stream_archive(Method::POST, "/images/load?quiet=1", archive).await;
        let answer = TransferBody::new(answer.map_err(errors::runtime_error)?.into_body());
        let answer = answer.into_bytes(ANSWER_BYTES_MAX).await;
        let answer =
            answer.map_err(|error| RuntimeError::Unavailable(format!("Docker does not answer: {error}")))?;
        let id = loaded_id(&answer).map_err(|reason| {
            RuntimeError::Failed(format!("Docker cannot load the pushed image: {reason}"))
        })?;
        let tag = TagImageOptionsBuilder::default().repo(REPOSITORY).tag(&tree.to_string()).build();
        self.api.tag_image(&id, Some(tag)).await.map_err(errors::runtime_error)?;
        self.images.on_loaded(&name, id);
        Ok(())
    }
}

/// Reads the id of the image from the messages that answer a load. The two image stores give one archive different ids.
fn loaded_id(answer: &[u8]) -> Result<String, String> {
    let mut id = None;
    for message in serde_json::Deserializer::from_slice(answer).into_iter::<Value>().map_while(Result::ok) {
        let text = message["stream"].as_str().unwrap_or_default().trim();
        let error = message["errorDetail"]["message"].as_str().or(message["error"].as_str());
        // The containerd store reports this as progress, after the id.
        if let Some(error) = error.or(text.starts_with("Error unpacking").then_some(text)) {
            return Err(error.to_owned());
        }
        if id.is_none() && text.starts_with("Loaded image") {
            id = text.split_whitespace().find(|word| word.starts_with("sha256:")).map(str::to_owned);
        }
    }
    id.ok_or_else(|| "it names no id; the archive must hold one image, saved by its id".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_has_an_id_only_if_no_message_is_an_error() {
        let loaded = r#"{"stream":"Loaded image ID: sha256:ab\n"}"#;
        assert_eq!(loaded_id(format!("{loaded}\r\n").as_bytes()).as_deref(), Ok("sha256:ab"));
        let unpacking = format!(r#"{loaded}{{"stream":"Error unpacking image x: no space\n"}}"#);
        assert_eq!(loaded_id(unpacking.as_bytes()).unwrap_err(), "Error unpacking image x: no space");
        assert_eq!(loaded_id(br#"{"errorDetail":{"message":"invalid tar"}}"#).unwrap_err(), "invalid tar");
        assert!(loaded_id(br#"{"stream":"Loaded image: web:latest\n"}"#).is_err());
    }
}
