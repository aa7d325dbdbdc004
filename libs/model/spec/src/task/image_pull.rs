//! The progress of an image pull as text: agents report it in the message of a task, masters pass it on, and `clusterctl`
//! shows it. Also why a pull has failed, which agents read from the words of Docker.

use serde::{Deserialize, Serialize};

/// Returns the progress of a pull. `counts` are the numbers that change every second, such as `1 of 3 layers, 2 of 9 MiB`.
pub fn progress_text(image: &str, counts: Option<&str>) -> String {
    match counts {
        Some(counts) => format!("pulling image {image}: {counts}"),
        None => format!("pulling image {image}"),
    }
}

/// Returns the progress of a pull that has failed for this cause, and that the agent tries again.
pub fn retry_text(image: &str, cause: &str) -> String {
    format!("pulling the image {image} again: {cause}")
}

/// Whether the message of a pull says that the name of the registry or of its proxy was not resolved, in the words of Go.
pub fn names_failed_lookup(message: &str) -> bool {
    message.contains(": lookup ")
}

/// Why an image was not pulled. It is stored by position, so new variants are appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PullFailure {
    /// The registry takes no more pulls for now.
    RateLimit,
    /// The registry wants a login, or one that may pull the image.
    Login,
    /// The registry has failed to answer the request.
    RegistryError,
    /// The registry was not reached, or the connection broke.
    Connection,
    /// The registry has answered with an error of an unknown kind. Docker's containerd image store drops the status and the
    /// error code, so this may be a rate limit, a server error or a missing login.
    Refused,
    /// Anything else, such as an image that does not exist.
    Other,
}

/// What Docker and registries write for each failure, in lower case. The first match counts.
const FAILURE_WORDS: [(PullFailure, &[&str]); 6] = [
    (
        PullFailure::RateLimit,
        &[
            "toomanyrequests",
            "too many requests",
            "rate limit",
            "rate exceeded",
            "limit exceeded",
            "quota exceeded",
            "retry-after",
        ],
    ),
    (
        PullFailure::Login,
        &[
            "unauthorized",
            "not authorized",
            "unauthenticated",
            "authentication required",
            "authorization failed",
            "no basic auth credentials",
            "forbidden",
            "access denied",
            "is denied",
            "denied:",
            ": denied",
        ],
    ),
    (
        PullFailure::RegistryError,
        &["internal server error", "bad gateway", "service unavailable", "gateway time"],
    ),
    (
        PullFailure::Connection,
        &[
            "dial tcp",
            "no such host",
            "timeout",
            "timed out",
            "deadline exceeded",
            "connection reset",
            "broken pipe",
            "unexpected eof",
            ": eof",
        ],
    ),
    (
        PullFailure::Other,
        &["not found", "not known", "does not exist", "manifest unknown", "name unknown", "blob unknown"],
    ),
    (PullFailure::Refused, &["error from registry:"]),
];

impl PullFailure {
    /// Reads the cause from the message of a pull that has failed.
    pub fn of(message: &str) -> Self {
        let message = message.to_ascii_lowercase();
        let has_word = |words: &[&str]| words.iter().any(|word| message.contains(word));
        let by_words =
            || FAILURE_WORDS.iter().find(|(_, words)| has_word(words)).map(|(failure, _)| *failure);
        message.split(": ").find_map(Self::of_status).or_else(by_words).unwrap_or(Self::Other)
    }

    /// Reads the cause from a part of a message that starts with an HTTP status, such as `520 Origin Error`.
    fn of_status(part: &str) -> Option<Self> {
        // Docker says this if a proxy in front of the registry has answered, without the registry's JSON.
        let part = part.strip_prefix("error parsing http ").unwrap_or(part);
        match part.split(' ').next()?.parse::<u16>().ok()? {
            429 => Some(Self::RateLimit),
            500..=599 => Some(Self::RegistryError),
            _ => None,
        }
    }

    /// Whether the pull may succeed with a login, or with another one.
    pub fn may_need_login(self) -> bool {
        matches!(self, Self::Login | Self::RateLimit | Self::Refused)
    }

    /// Whether the pull may succeed a little later without help.
    pub fn may_pass(self) -> bool {
        matches!(self, Self::RateLimit | Self::RegistryError | Self::Connection | Self::Refused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_of_docker_say_why_a_pull_has_failed() {
        for (message, failure) in [
            (
                "toomanyrequests: You have reached your unauthenticated pull rate limit.",
                PullFailure::RateLimit,
            ),
            (
                "Head \"https://reg:5000/v2/web/manifests/1\": unauthorized: authentication required",
                PullFailure::Login,
            ),
            (
                "pull access denied for web, repository does not exist or may require 'docker login'",
                PullFailure::Login,
            ),
            ("Head \"https://ghcr.io/v2/a/web/manifests/1\": denied", PullFailure::Login),
            ("error parsing HTTP 429 response body: unexpected end of JSON input", PullFailure::RateLimit),
            ("received unexpected HTTP status: 503 Service Unavailable", PullFailure::RegistryError),
            (
                "Get \"https://reg/v2/\": dial tcp 10.0.0.1:443: connect: connection refused",
                PullFailure::Connection,
            ),
            ("Get \"https://reg/v2/\": net/http: TLS handshake timeout", PullFailure::Connection),
            ("read tcp 10.0.0.2:4711->10.0.0.1:443: read: connection reset by peer", PullFailure::Connection),
            ("Get \"https://reg/v2/\": EOF", PullFailure::Connection),
            ("manifest for web:2 not found: manifest unknown: manifest unknown", PullFailure::Other),
            ("invalid reference format", PullFailure::Other),
        ] {
            assert_eq!(PullFailure::of(message), failure, "{message}");
        }
    }

    #[test]
    fn failures_of_the_containerd_image_store_are_told_apart() {
        let head = "unknown: failed to resolve reference \"reg/web:1\": unexpected status from HEAD request to \
                    https://reg/v2/web/manifests/1";
        let registry = "error from registry";
        for (start, end, failure, is_retried) in [
            (head, "429 Too Many Requests", PullFailure::RateLimit, true),
            (head, "429", PullFailure::RateLimit, true),
            (head, "500 Internal Server Error", PullFailure::RegistryError, true),
            (head, "522 ", PullFailure::RegistryError, true),
            (head, "401 Unauthorized", PullFailure::Login, false),
            (
                registry,
                "You have reached your unauthenticated pull rate limit.",
                PullFailure::RateLimit,
                true,
            ),
            (registry, "Rate exceeded", PullFailure::RateLimit, true),
            (registry, "retry-after: 1.2ms, allowed: 44000/minute", PullFailure::RateLimit, true),
            (registry, "slow down", PullFailure::Refused, true),
            (registry, "unknown error", PullFailure::Refused, true),
            (registry, "requested access to the resource is denied", PullFailure::Login, false),
            (registry, "repository name not known to registry", PullFailure::Other, false),
            (
                "failed to resolve reference \"reg/web:500\"",
                "reg/web:500: not found",
                PullFailure::Other,
                false,
            ),
        ] {
            let found = PullFailure::of(&format!("cannot pull image reg/web:1: {start}: {end}"));
            assert_eq!((found, found.may_pass()), (failure, is_retried), "{end}");
        }
    }
}
