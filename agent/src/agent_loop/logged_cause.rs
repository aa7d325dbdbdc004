//! Finds in the last lines of a task why it could not start or listen.

use spec::task::fault::TaskFault;
use spec::task::port_conflict::{with_refused_port, with_used_address};

use crate::host::architecture;

/// How programs say that, in lower case: the texts of Linux and of its error number, then those of gunicorn and Spring Boot.
const LOGGED: [&str; 5] = [
    "address already in use",
    "address in use",
    "eaddrinuse",
    "connection in use: (",
    "web server failed to start. port ",
];
/// How programs say that a call was not permitted, in lower case: the text of Linux for `EPERM`.
const NOT_PERMITTED: &str = "operation not permitted";

/// Returns why a task could not listen, and the message about its end with that; `None` if its last lines do not say so. `reserved`
/// are the ranges of ports on which its agent lets a task listen only if the task has the port. Without any, no port is refused.
pub(super) fn find(message: &str, lines: &str, reserved: &[(u16, u16)]) -> Option<(TaskFault, String)> {
    let lines = lines.to_lowercase();
    if LOGGED.iter().any(|text| lines.contains(text)) {
        return Some((TaskFault::AddressInUse, with_used_address(message)));
    }
    let call = refused_call(&lines).filter(|_| !reserved.is_empty())?;
    // Lines have other numbers, too, such as those of addresses and errors.
    let is_reserved = |port: &u16| reserved.iter().any(|(first, last)| (*first..=*last).contains(port));
    let numbers = call.rsplit(|c: char| !c.is_ascii_digit());
    let port = numbers.filter_map(|number| number.parse::<u16>().ok()).find(is_reserved);
    Some((TaskFault::PortRefused(port), with_refused_port(message, port)))
}

/// Returns the message about the end of a task whose last lines have the text of Linux for `ENOEXEC`.
pub(super) fn with_format_error(message: &str, lines: &str) -> Option<String> {
    let own = architecture::native()[0];
    let cause = "\"exec format error\": a program is not built for the architecture of this machine";
    lines
        .to_lowercase()
        .contains("exec format error")
        .then(|| format!("{message}; its log says {cause} ({own})"))
}

/// Returns the line that says that a program was not permitted to listen, from the name of the call on: before it are times and
/// process ids. Python names the call in a line above the error.
fn refused_call(lines: &str) -> Option<&str> {
    let lines: Vec<&str> = lines.lines().collect();
    // A bind mount has nothing to do with ports.
    let is_refusal = |line: &str| line.contains(NOT_PERMITTED) && !line.contains("mount");
    lines.iter().copied().enumerate().filter(|(_, line)| is_refusal(line)).find_map(|(n, line)| {
        let call = ["bind", "listen"].into_iter().filter_map(|call| line.find(call)).min();
        let above = || lines[n.saturating_sub(2)..n].iter().copied().find(|line| line.contains(".bind("));
        call.map(|start| &line[start..]).or_else(above)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the cause of the end of a task with these last lines.
    fn fault(lines: &str, reserved: &[(u16, u16)]) -> Option<TaskFault> {
        let (fault, message) = find("Command exited with status 1", lines, reserved)?;
        assert_eq!(spec::task::agent_text::task_fault(&message), Some(fault));
        Some(fault)
    }

    #[test]
    fn a_program_that_the_kernel_cannot_load_is_blamed_on_its_architecture() {
        for lines in
            ["exec /bin/sh: exec format error", "[FATAL tini (7)] exec web failed: Exec format error"]
        {
            let message = with_format_error("Command exited with status 1", lines).unwrap();
            assert!(spec::task::agent_text::names_other_architecture(&message), "{message}");
        }
        assert_eq!(with_format_error("Command exited with status 1", "format error"), None);
    }

    #[test]
    fn programs_say_in_many_ways_that_an_address_is_in_use() {
        for lines in [
            "bind: Address already in use",
            "OSError: [Errno 98] Address already in use",
            "listen tcp :8080: bind: address already in use",
            "Error: listen EADDRINUSE: address already in use :::3000",
            "Os { code: 98, kind: AddrInUse, message: \"Address in use\" }",
            "[ERROR] Connection in use: ('0.0.0.0', 8000)",
            "Web server failed to start. Port 8080 was already in use.\n\nAction:",
        ] {
            assert_eq!(fault(lines, &[]), Some(TaskFault::AddressInUse), "{lines}");
        }
        for lines in ["", "the address is missing", "connection refused"] {
            assert_eq!(fault(lines, &[(1, u16::MAX)]), None, "{lines}");
        }
    }

    #[test]
    fn programs_say_in_many_ways_that_they_may_not_listen_on_a_port() {
        let reserved = [(80, 80), (31_000, 32_000)];
        for (lines, port) in [
            ("bind: Operation not permitted", None),
            ("web[31001]: bind: port 31005: Operation not permitted", Some(31_005)),
            ("listen tcp :31005: bind: operation not permitted\nexit status 1", Some(31_005)),
            (
                "Error: listen EPERM: operation not permitted 0.0.0.0:31005\n    at node:net:1917:21",
                Some(31_005),
            ),
            ("nginx: [emerg] bind() to 0.0.0.0:80 failed (1: Operation not permitted)", Some(80)),
            ("java.net.BindException: Operation not permitted\n\tat java.base/sun.nio.ch.Net.bind0", None),
            (
                "self.socket.bind(self.address)\n~~~~^^^^\nPermissionError: [Errno 1] Operation not permitted",
                None,
            ),
            (
                "[Errno 1] error while attempting to bind on address ('::', 31005): operation not permitted",
                Some(31_005),
            ),
        ] {
            assert_eq!(fault(lines, &reserved), Some(TaskFault::PortRefused(port)), "{lines}");
            assert_eq!(fault(lines, &[]), None, "the agent refuses no port: {lines}");
        }
        for lines in [
            "chown: Operation not permitted",
            "mount --bind /a /b: Operation not permitted",
            "listening on 31005\nsetgid(101) failed (1: Operation not permitted)",
            "bind: Permission denied",
        ] {
            assert_eq!(fault(lines, &reserved), None, "{lines}");
        }
    }
}
