//! The one place that reads the words of agents. Agents of 0.3 and earlier report no [`TaskFault`], and masters have stored
//! their failures without one. The progress of a pull and the results of health checks and pre-pulls are still sent as text only.

use super::fault::{CheckFault, PullStage, TaskFault};
use super::image_pull::PullFailure;

/// Takes the place of the failure of an image's check while Docker has paused the container, also if the image has no check.
pub const PAUSED: &str = "the container is paused";

/// Returns the cause in the message of a task that has failed.
pub fn task_fault(message: &str) -> Option<TaskFault> {
    if message.starts_with("cannot pull image") {
        return Some(TaskFault::Pull(PullFailure::of(message)));
    }
    if let Some((start, _)) = message.split_once(" is taken by another program or container on the machine") {
        return start.rsplit(' ').next()?.parse().ok().map(TaskFault::PortTaken);
    }
    if let Some((_, end)) = message.split_once("; its log says that it was not permitted to listen") {
        return Some(TaskFault::PortRefused(
            end.strip_prefix(" on port ").and_then(|port| port.parse().ok()),
        ));
    }
    message.contains("; its log says that an address is in use").then_some(TaskFault::AddressInUse)
}

/// Whether the message of a task says that its program or image is not for its machine, in the words of Linux, Docker or Podman.
pub fn names_other_architecture(message: &str) -> bool {
    let message = message.to_ascii_lowercase();
    let words =
        ["exec format error", "no matching manifest for", "no match for platform", "no image found in"];
    words.iter().any(|words| message.contains(words))
}

/// Returns the cause in the last failure of a health check.
pub fn check_fault(cause: &str) -> Option<CheckFault> {
    let has_part = |start: &str| cause.split(": ").any(|part| part.starts_with(start));
    if cause.ends_with("connection refused") {
        Some(CheckFault::Refused)
    } else if ["connection refused", "nothing in the container listens", "nothing listens at"]
        .into_iter()
        .any(has_part)
    {
        Some(CheckFault::NotListening)
    } else {
        has_part("HTTP status 4").then_some(CheckFault::Rejected)
    }
}

/// Returns how far a pull is, by the progress of a launch; `None` if no image is pulled, or a part of it has come.
pub fn pull_stage(progress: &str) -> Option<PullStage> {
    if progress.starts_with("pulling the image ") {
        return Some(PullStage::Retried);
    }
    (progress.starts_with("pulling ") && !progress.contains(": ")).then_some(PullStage::Begun)
}

/// Returns the progress of a launch without the counts of a pull, for a log that gets a line for each change.
pub fn without_counts(progress: &str) -> &str {
    let image = progress.split_once(": ").map(|(image, _)| image);
    image.filter(|image| image.starts_with("pulling image ")).unwrap_or(progress)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::image_pull::{progress_text, retry_text};

    #[test]
    fn the_messages_of_release_0_3_say_why_a_task_has_failed() {
        let refused = "Command exited with status 1; its log says that it was not permitted to listen";
        for (message, fault) in [
            ("cannot pull image web:2: toomanyrequests", Some(TaskFault::Pull(PullFailure::RateLimit))),
            (
                "host port 80 is taken by another program or container on the machine",
                Some(TaskFault::PortTaken(80)),
            ),
            (
                "Command exited with status 1; its log says that an address is in use",
                Some(TaskFault::AddressInUse),
            ),
            (refused, Some(TaskFault::PortRefused(None))),
            (&format!("{refused} on port 31005"), Some(TaskFault::PortRefused(Some(31_005)))),
            ("Command exited with status 1", None),
        ] {
            assert_eq!(task_fault(message), fault, "{message}");
        }
    }

    #[test]
    fn a_registry_without_the_architecture_is_told_from_one_without_the_image() {
        let failed = |reason| names_other_architecture(&format!("cannot pull image web:2: {reason}"));
        assert!(failed("no matching manifest for linux/amd64 in the manifest list entries"));
        assert!(!failed("manifest for web:2 not found: manifest unknown"));
    }

    #[test]
    fn the_progress_of_a_pull_differs_only_in_its_counts() {
        let before = progress_text("reg:5000/x:1", None);
        assert_eq!(before, "pulling image reg:5000/x:1");
        let counts = progress_text("reg:5000/x:1", Some("1 of 3 layers, 2 of 9 MiB"));
        assert_eq!([&before, &counts].map(|text| without_counts(text)), [before.as_str(); 2]);
        assert_eq!(without_counts("not enough cpus: 1"), "not enough cpus: 1");
        let again = retry_text("web:2", "no such host");
        let stages = [&*before, &again, &counts, ""].map(pull_stage);
        assert_eq!(stages, [Some(PullStage::Begun), Some(PullStage::Retried), None, None]);
    }
}
