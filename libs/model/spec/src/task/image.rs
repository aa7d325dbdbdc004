//! Which image a container runs, whatever its tag means later, and the result of the image's own `HEALTHCHECK`.

use base::time::Timestamp;
use serde::{Deserialize, Serialize};

/// Longest id or digest: `sha512:` and 128 digits.
const HASH_BYTES_MAX: usize = 135;

/// The hashes of an image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageHashes {
    /// The id that Docker has for it. Docker's two image stores give one image different ids.
    pub id: String,
    /// The digest by which it can be pulled. An image that was built or loaded has none, or with the containerd store its id.
    pub digest: Option<String>,
}

impl ImageHashes {
    /// Whether both are the same image.
    pub fn is_same(&self, other: &Self) -> bool {
        self.id == other.id || self.digest.is_some() && self.digest == other.digest
    }

    /// Reads the value that `pinnedImages` has for the image `name`. With the containerd store, an id is also a digest.
    pub fn of_pin(name: &str, pin: &str) -> Self {
        match pin.strip_prefix('@') {
            Some(digest) => {
                Self { id: format!("{}{pin}", repository(name)), digest: Some(digest.to_owned()) }
            }
            None => Self { id: pin.to_owned(), digest: Some(pin.to_owned()) },
        }
    }

    /// Returns the value for `pinnedImages`.
    pub fn to_pin(&self) -> String {
        match &self.digest {
            Some(digest) if *digest != self.id => format!("@{digest}"),
            // Podman leaves the algorithm out.
            _ => format!("sha256:{}", self.id.trim_start_matches("sha256:")),
        }
    }

    /// Returns the hash that people know the image by.
    pub fn shown(&self) -> &str {
        self.digest.as_deref().unwrap_or(&self.id)
    }

    /// Returns the reference that pulls this image from the repository of `name`.
    pub fn reference(&self, name: &str) -> Option<String> {
        Some(format!("{}@{}", repository(name), self.digest.as_ref()?))
    }

    /// Whether both look like hashes. They end up in requests to Docker and in the replicated state.
    pub fn is_valid(&self) -> bool {
        let is_hash = |hash: &String| {
            (1..=HASH_BYTES_MAX).contains(&hash.len())
                && hash.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b':')
        };
        is_hash(&self.id) && self.digest.as_ref().is_none_or(is_hash)
    }
}

/// The image that a task has to run, because earlier tasks of its version or its run did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImagePin {
    /// The image.
    pub hashes: ImageHashes,
    /// When the tag meant that image.
    pub resolved_at: Timestamp,
}

/// What an agent reports about the image of a running container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskImage {
    /// The image.
    pub hashes: ImageHashes,
    /// `None` if Docker runs no health check in the container.
    pub health: Option<ImageHealth>,
    /// The path of a `VOLUME` of the image that no volume of the app covers. Each task starts without its earlier data.
    pub anonymous_volume: Option<String>,
}

/// The state of the health check that Docker runs in a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageHealth {
    /// The check has not passed yet. With the last failure, if there was one.
    Starting(Option<String>),
    /// The check passes.
    Healthy,
    /// The check has failed as often as the image allows. With the last failure.
    Unhealthy(String),
}

impl ImageHealth {
    /// Returns the exit status and the output of the last check, if the container is not healthy and that check has failed.
    pub fn failure(&self) -> Option<&str> {
        match self {
            Self::Starting(failure) => failure.as_deref(),
            Self::Healthy => None,
            Self::Unhealthy(failure) => Some(failure),
        }
    }

    /// Whether more than the output of the check differs, which may contain the time.
    pub fn differs_from(&self, other: &Self) -> bool {
        let kind = |health: &Self| (std::mem::discriminant(health), health.failure().is_some());
        kind(self) != kind(other)
    }
}

/// Returns the name under which an image is pushed and found: with its tag, and without the defaults of Docker Hub.
pub fn pushed_name(name: &str) -> String {
    let name = name.strip_prefix("docker.io/").unwrap_or(name);
    let name = name.strip_prefix("library/").unwrap_or(name);
    if repository(name) == name { format!("{name}:latest") } else { name.to_owned() }
}

/// Whether an image can be pushed under this name. A digest only has a meaning in a registry.
pub fn is_pushable(name: &str) -> bool {
    name.len() <= crate::limits::PUSHED_NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-/:".contains(&byte))
}

/// Returns the name of an image without its tag and its digest.
pub fn repository(name: &str) -> &str {
    let name = name.split_once('@').map_or(name, |(name, _)| name);
    // The port of a registry comes before a slash.
    name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(repository, _)| repository)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_takes_the_place_of_the_tag() {
        let image = ImageHashes { id: "sha256:1".into(), digest: Some("sha256:2".into()) };
        for (name, repository) in [
            ("shop", "shop"),
            ("shop:1", "shop"),
            ("reg:5000/shop", "reg:5000/shop"),
            ("reg:5000/a/b:1@sha256:9", "reg:5000/a/b"),
        ] {
            assert_eq!(image.reference(name), Some(format!("{repository}@sha256:2")));
        }
        assert_eq!(ImageHashes { digest: None, ..image }.reference("shop"), None);
    }
}
