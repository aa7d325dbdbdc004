//! The progress of an image pull as text: agents report it in the message of a task, masters pass it on, and `clusterctl`
//! shows it. Also why a pull has failed, which agents and masters read from the words of Docker.

/// What the text begins with.
const PULLING: &str = "pulling image ";
/// What the text begins with after a failed attempt.
const PULLING_AGAIN: &str = "pulling the image ";

/// Returns the progress of a pull. `counts` are the numbers that change every second, such as `1 of 3 layers, 2 of 9 MiB`.
pub fn progress_text(image: &str, counts: Option<&str>) -> String {
    match counts {
        Some(counts) => format!("{PULLING}{image}: {counts}"),
        None => format!("{PULLING}{image}"),
    }
}

/// Returns the progress of a pull that has failed for this cause, and that the agent tries again.
pub fn retry_text(image: &str, cause: &str) -> String {
    format!("{PULLING_AGAIN}{image} again: {cause}")
}

/// Whether this is the progress of a pull that has failed, and that the agent tries again.
pub fn is_retry(progress: &str) -> bool {
    progress.starts_with(PULLING_AGAIN)
}

/// Returns the progress of a launch without the counts of a pull, for a log that gets a line for each change.
pub fn without_counts(progress: &str) -> &str {
    let image = progress.split_once(": ").map(|(image, _)| image);
    image.filter(|image| image.starts_with(PULLING)).unwrap_or(progress)
}

/// Whether this is the progress of a pull of which nothing has come yet, also if the agent tries it again.
pub fn awaits_registry(progress: &str) -> bool {
    progress.starts_with("pulling ") && without_counts(progress) == progress
}

/// Why an image was not pulled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullFailure {
    /// The registry takes no more pulls for now.
    RateLimit,
    /// The registry wants a login, or one that may pull the image.
    Login,
    /// The registry has failed to answer the request.
    RegistryError,
    /// The registry was not reached, or the connection broke.
    Connection,
    /// Anything else, such as an image that does not exist.
    Other,
}

/// What Docker and registries write for each failure, in lower case.
const FAILURE_WORDS: [(PullFailure, &[&str]); 4] = [
    (PullFailure::RateLimit, &["toomanyrequests", "too many requests", "rate limit"]),
    (
        PullFailure::Login,
        &[
            "unauthorized",
            "authentication required",
            "no basic auth credentials",
            "forbidden",
            "access denied",
            "denied:",
            ": denied",
        ],
    ),
    (
        PullFailure::RegistryError,
        &["http status: 5", "internal server error", "bad gateway", "service unavailable", "gateway time"],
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
];

impl PullFailure {
    /// Reads the cause from the message of a pull that has failed.
    pub fn of(message: &str) -> Self {
        let message = message.to_ascii_lowercase();
        let has_word = |words: &[&str]| words.iter().any(|word| message.contains(word));
        FAILURE_WORDS.iter().find(|(_, words)| has_word(words)).map_or(Self::Other, |(failure, _)| *failure)
    }

    /// Whether the pull may succeed a little later without help.
    pub fn may_pass(self) -> bool {
        matches!(self, Self::RateLimit | Self::RegistryError | Self::Connection)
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
    fn the_progress_of_a_pull_differs_only_in_its_counts() {
        let before = progress_text("reg:5000/x:1", None);
        assert_eq!(before, "pulling image reg:5000/x:1");
        let counts = progress_text("reg:5000/x:1", Some("1 of 3 layers, 2 of 9 MiB"));
        assert_eq!([&before, &counts].map(|text| without_counts(text)), [before.as_str(); 2]);
        assert_eq!(without_counts("not enough cpus: 1"), "not enough cpus: 1");
        let again = retry_text("web:2", "no such host");
        assert!(awaits_registry(&before) && awaits_registry(&again));
        assert!(is_retry(&again) && !is_retry(&before));
        assert!(!awaits_registry(&counts) && !awaits_registry(""));
    }
}
