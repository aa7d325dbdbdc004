//! Translates errors of the Docker Engine into errors of the runtime.

use std::error::Error as _;
use std::path::{Path, PathBuf};

use bollard::errors::Error;
use system::disk_space::{DISK_HEADROOM, DiskPressure, DiskSpace};

use crate::task::RuntimeError;

/// Whether the Engine answered with this HTTP status.
pub(super) fn is_status(error: &Error, status: u16) -> bool {
    matches!(error, Error::DockerResponseServerError { status_code, .. } if *status_code == status)
}

/// Whether creating a container failed because its image is not on this machine.
pub(super) fn is_missing_image(error: &Error) -> bool {
    match error {
        Error::DockerResponseServerError { status_code: 404, message } => {
            message.to_ascii_lowercase().contains("no such image")
        }
        _ => false,
    }
}

/// Translates an error. If the Engine refused the request, the result is `Failed` with the Engine's message;
/// everything else means that it is unavailable.
pub(super) fn runtime_error(error: Error) -> RuntimeError {
    match error {
        Error::DockerResponseServerError { status_code, message }
            if status_code < 500 || !message.is_empty() =>
        {
            let port = taken_port(&message).and_then(|port| port.parse().ok());
            port.map_or_else(|| RuntimeError::Failed(message.trim().to_owned()), RuntimeError::PortTaken)
        }
        Error::DockerStreamError { error } => RuntimeError::Failed(error.trim().to_owned()),
        Error::JsonDataError { .. } | Error::JsonSerdeError { .. } | Error::URLParseError { .. } => {
            RuntimeError::Failed(error.to_string())
        }
        error => RuntimeError::Unavailable(format!("Docker does not answer: {}", chain(&error))),
    }
}

/// Whether the Engine names a full disk as the reason. Apps can write these words too: [`with_space`] decides.
pub(super) fn says_full(error: &RuntimeError) -> bool {
    let words = "no space left on device";
    matches!(error, RuntimeError::Failed(reason) | RuntimeError::Pull { reason, .. } if reason.to_ascii_lowercase().contains(words))
}

/// Translates an error that [`says_full`], if a disk with the Engine's data is nearly full.
pub(super) fn with_space(error: RuntimeError, storage_dirs: &[PathBuf]) -> RuntimeError {
    let is_full = |space: DiskSpace| space.pressure(DISK_HEADROOM, true) == DiskPressure::Critical;
    match storage_dirs.iter().any(|dir| DiskSpace::of(dir).is_ok_and(is_full)) {
        true => RuntimeError::NoSpace { reason: error.to_string(), bytes: None },
        false => error,
    }
}

/// Returns the host port that is not free, if that is why the Engine does not start a container. Its message has the address in
/// one of several forms: `listen tcp4 0.0.0.0:80: bind: ...`, `Bind for :::80 failed: ...`.
fn taken_port(message: &str) -> Option<&str> {
    let (_, reason) = message.trim_end().split_once("programming external connectivity on endpoint ")?;
    let is_taken =
        reason.ends_with("address already in use") || reason.ends_with("port is already allocated");
    if is_taken { reason.split_whitespace().find_map(port_of_address) } else { None }
}

fn port_of_address(word: &str) -> Option<&str> {
    let (_, port) = word.split_once("]:").or_else(|| word.split_once(':'))?;
    let port = port.trim_start_matches(':');
    let length = port.find(|c: char| !c.is_ascii_digit()).unwrap_or(port.len());
    port.get(..length).filter(|port| !port.is_empty())
}

/// Translates the error of a request to start a container.
pub(super) fn start_error(error: Error) -> RuntimeError {
    match after_start(runtime_error(error)) {
        RuntimeError::Failed(reason) if lacks_shell(&reason) => RuntimeError::Failed(NO_SHELL.to_owned()),
        error => error,
    }
}

/// The reason why an image without a shell does not start, with what to write instead.
const NO_SHELL: &str = "the image has no shell (/bin/sh), which `cmd` needs: write `args`, a list of the program and its \
                        arguments, or only of these if the image has an entrypoint";

/// Whether a container does not start because its program, the shell that runs `cmd`, does not exist.
fn lacks_shell(reason: &str) -> bool {
    reason.split_once("exec: \"/bin/sh\": ").is_some_and(|(_, error)| error.contains("no such file"))
}

/// How the Engine's reason begins when it cannot start a command in a container.
pub(super) const EXEC_FAILED: &str = "OCI runtime exec failed: ";

/// Returns what to say in place of this output of a command, if it is the Engine's text for a program that the container does not have.
pub(super) fn missing_program(output: &[u8]) -> Option<String> {
    let reason = std::str::from_utf8(output).ok()?.strip_prefix(EXEC_FAILED)?;
    let (program, error) = reason.split_once("exec: \"")?.1.split_once("\": ")?;
    let is_missing = error.contains("not found in $PATH") || error.contains("no such file");
    // The web UI knows a missing shell by these words.
    is_missing.then(|| {
        format!("exec: \"{program}\": not found in the container. Some images have no shell, only a program of their own\r\n")
    })
}

/// Translates an error that came after the Engine was asked to start a container: without an answer it may run.
pub(super) fn after_start(error: RuntimeError) -> RuntimeError {
    match error {
        RuntimeError::Unavailable(reason) => RuntimeError::Unconfirmed(reason),
        refused => refused,
    }
}

/// Like [`runtime_error`], for requests in which a 404 means that the container does not exist.
pub(super) fn container_error(error: Error) -> RuntimeError {
    if is_status(&error, 404) { RuntimeError::NotFound } else { runtime_error(error) }
}

/// Like [`container_error`], for logs: the log of a container that is being removed no longer exists either
/// (409).
pub(super) fn log_error(error: Error) -> RuntimeError {
    if is_status(&error, 409) { RuntimeError::NotFound } else { container_error(error) }
}

/// The error for a first request without an answer, with a hint for the operator.
pub(super) fn unreachable(socket: &Path, error: Error) -> RuntimeError {
    let reason = innermost(&error);
    let hint = if reason.contains("ermission denied") {
        "run the agent as root or as a member of the socket's group"
    } else {
        "is the Docker daemon running?"
    };
    RuntimeError::Unavailable(format!("no Docker at {}: {reason} ({hint})", socket.display()))
}

/// Whether the request can succeed later. An Engine that is shutting down answers many requests with 500.
pub(super) fn is_transient(error: &Error) -> bool {
    match error {
        Error::DockerResponseServerError { status_code, .. } => *status_code >= 500,
        _ => true,
    }
}

/// The error with its causes, because hyper's own message does not contain them.
fn chain(error: &Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    text
}

/// The message of the innermost cause, which is the error of the operating system.
fn innermost(error: &Error) -> String {
    let mut cause: &dyn std::error::Error = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

#[cfg(test)]
mod tests {
    use spec::task::port_conflict::taken_text;

    use super::*;
    use crate::host::machine::tests::SmallDisk;

    #[test]
    fn the_words_of_docker_count_only_while_the_disk_is_nearly_full() {
        let disk = SmallDisk::mount(c"size=1m");
        let failed = || RuntimeError::Failed("exec: \"/no space left on device\": no such file".to_owned());
        assert!(says_full(&failed()) && !says_full(&RuntimeError::Failed("no such image".to_owned())));
        assert!(!with_space(failed(), &[disk.path().to_owned()]).is_lack_of_space());
        disk.fill();
        assert!(with_space(failed(), &[disk.path().to_owned()]).is_lack_of_space());
    }

    #[test]
    fn a_host_port_that_is_not_free_is_named() {
        let begin = "driver failed programming external connectivity on endpoint mesos-1 (0a1b2c): ";
        for (reason, port) in [
            (
                "Error starting userland proxy: listen tcp4 0.0.0.0:8080: bind: address already in use",
                Some("8080"),
            ),
            ("Error starting userland proxy: listen tcp6 [::]:80: bind: address already in use", Some("80")),
            ("Bind for 127.0.0.1:8080 failed: port is already allocated", Some("8080")),
            ("Bind for :::8080 failed: port is already allocated", Some("8080")),
            (
                "failed to bind host port for 0.0.0.0:8080:172.17.0.2:80/tcp: address already in use",
                Some("8080"),
            ),
            ("failed to bind host port 127.0.0.1:8080/tcp: address already in use", Some("8080")),
            ("Unable to enable DNAT rule: 127.0.0.1:8080", None),
        ] {
            let message = format!("{begin}{reason}\n");
            let error = Error::DockerResponseServerError { status_code: 500, message: message.clone() };
            let expected = port.map_or_else(|| message.trim().to_owned(), taken_text);
            assert_eq!(runtime_error(error).to_string(), expected);
        }
        let other = "listen tcp 0.0.0.0:80: bind: address already in use";
        assert_eq!(taken_port(other), None, "the program in the container says this");
    }

    #[test]
    fn a_program_that_a_container_does_not_have_is_named() {
        let begin = "OCI runtime exec failed: exec failed: unable to start container process: exec: ";
        for (reason, program) in [
            ("\"sh\": executable file not found in $PATH: unknown\r\n", Some("sh")),
            ("\"/bin/sh\": stat /bin/sh: no such file or directory: unknown\r\n", Some("/bin/sh")),
            ("\"/etc\": permission denied: unknown\r\n", None),
        ] {
            let text = missing_program(format!("{begin}{reason}").as_bytes());
            let expected = program.map(|program| format!("exec: \"{program}\": not found in the container"));
            assert_eq!(text.as_deref().and_then(|text| text.split(". ").next()), expected.as_deref());
        }
        assert_eq!(missing_program(b"sh: ls: not found\n"), None, "a shell says this");
    }

    #[test]
    fn an_image_without_a_shell_comes_with_the_way_to_do_without() {
        let reason = |program: &str| {
            let message = format!(
                "failed to create task for container: failed to create shim task: OCI runtime create failed: runc \
                 create failed: unable to start container process: exec: \"{program}\": stat {program}: no such file or \
                 directory: unknown"
            );
            start_error(Error::DockerResponseServerError { status_code: 400, message }).to_string()
        };
        assert_eq!(reason("/bin/sh"), NO_SHELL);
        assert!(reason("/site").contains("stat /site"));
    }
}
