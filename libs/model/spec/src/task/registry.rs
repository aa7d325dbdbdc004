//! Registries, and the logins that the cluster keeps for them.
//!
//! A login is a secret whose name follows from its group and its registry, so it is encrypted, backed up and removed like any other.
//! No task can mount it. The leader sends it with each launch that needs it, and the agent passes it to Docker and stores nothing.

use std::fmt;

use base::ids::GroupId;
use serde::{Deserialize, Serialize};

/// The registry of images whose names have none.
pub const DOCKER_HUB: &str = "docker.io";
/// Other names of that registry.
const HUB_ALIASES: [&str; 2] = ["index.docker.io", "registry-1.docker.io"];
/// The beginning of the name of a login's secret, after its group.
const SECRET_PREFIX: &str = ".registry-login.";

/// What a registry is told at a pull: a name and a password, or a token.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RegistryLogin {
    /// The user.
    pub username: String,
    /// The password, or an access token in its place.
    pub password: String,
    /// A refresh token of OAuth, which some registries give out at `docker login`.
    pub identity_token: String,
    /// A bearer token, which is sent as it is.
    pub registry_token: String,
}

/// Only the user is shown.
impl fmt::Debug for RegistryLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RegistryLogin({})", self.username)
    }
}

/// Returns the registry that an image names, by the rule of Docker's parser: `localhost/x`, `reg.example.com/x`, `reg:5000/x`. `None`
/// means Docker Hub, or an image that was built on the machine.
pub fn named_registry(image: &str) -> Option<&str> {
    let (host, _) = image.split_once('/')?;
    (host == "localhost" || host.contains(['.', ':'])).then_some(host)
}

/// Returns the registry from which an image is pulled.
pub fn registry_of(image: &str) -> &str {
    named_registry(image).filter(|host| !HUB_ALIASES.contains(host)).unwrap_or(DOCKER_HUB)
}

/// Reads a registry as people write it for `docker login`, where a scheme and a path are ignored. `None` if it is no host.
pub fn parse_registry(text: &str) -> Option<String> {
    let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://")).unwrap_or(text);
    let registry = rest.split('/').next()?.to_ascii_lowercase();
    let (host, port) = registry.split_once(':').unwrap_or((&registry, "443"));
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let is_port = port.bytes().all(|byte| byte.is_ascii_digit()) && port.parse::<u16>().is_ok();
    let image = format!("{registry}/image");
    (host.split('.').all(is_label) && is_port && named_registry(&image).is_some())
        .then(|| registry_of(&image).to_owned())
}

/// Returns the name of the secret with a group's login for a registry. Names of secrets have no colons.
pub fn login_secret(group: &GroupId, registry: &str) -> String {
    let name = format!("{SECRET_PREFIX}{}", registry.to_ascii_lowercase().replace(':', "_"));
    if group.is_root() { name } else { format!("{}/{name}", &group.as_str()[1..]) }
}

/// Returns the registry whose login a secret is; `None` for other secrets.
pub fn registry_of_secret(name: &str) -> Option<String> {
    Some(name.rsplit('/').next()?.strip_prefix(SECRET_PREFIX)?.replace('_', ":"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registry_is_found_under_one_name_however_it_is_written() {
        for (written, image, expected) in [
            ("https://index.docker.io/v1/", "nginx:1.27", "docker.io"),
            ("docker.io", "index.docker.io/acme/web", "docker.io"),
            ("GHCR.io/acme/web", "ghcr.io/acme/web@sha256:00", "ghcr.io"),
            ("http://127.0.0.1:5000", "127.0.0.1:5000/web", "127.0.0.1:5000"),
        ] {
            assert_eq!((parse_registry(written).as_deref(), registry_of(image)), (Some(expected), expected));
        }
        for wrong in
            ["", "acme", "acme/web", "web:latest", "a b.io", "a..io", "a_b.io", "a.io:", "a.io:+1", "../x"]
        {
            assert_eq!(parse_registry(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn any_registry_that_is_read_comes_back_from_the_name_of_its_secret() {
        let (mut seed, mut accepted) = (7, 0);
        for _ in 0..20_000 {
            let mut next = || {
                seed = base::random::splitmix64(seed, 1);
                ["a", "B", "5", ".", ":", "/", "_", "-", "https://", "é"][(seed % 10) as usize]
            };
            let text: String = (0..5).map(|_| next()).collect();
            let Some(registry) = parse_registry(&text) else { continue };
            for group in [GroupId::root(), GroupId::parse("/shop/eu").unwrap()] {
                assert_eq!(registry_of_secret(&login_secret(&group, &registry)), Some(registry.clone()));
            }
            accepted += 1;
        }
        assert!(accepted > 100, "{accepted}");
        assert_eq!(registry_of_secret("shop/PASSWORD"), None);
    }
}
