//! Failures of tasks whose port or address is not free, as text: agents report them in the message of a task, and masters say
//! what a person has to do.

/// What follows the number of the port.
const TAKEN: &str = " is taken by another program or container on the machine";
/// What follows how the task has ended.
const IN_USE: &str = "; its log says that an address is in use";
/// How programs say that, in lower case: the texts of Linux and of its error number, then those of gunicorn and Spring Boot.
const LOGGED: [&str; 5] = [
    "address already in use",
    "address in use",
    "eaddrinuse",
    "connection in use: (",
    "web server failed to start. port ",
];
/// What follows how the task has ended.
const REFUSED: &str = "; its log says that it was not permitted to listen";
/// Stands after that, before the port.
const ON_PORT: &str = " on port ";
/// How programs say that a call was not permitted, in lower case: the text of Linux for `EPERM`.
const NOT_PERMITTED: &str = "operation not permitted";

/// Returns the reason why a container with this host port does not start.
pub fn taken_text(port: &str) -> String {
    format!("host port {port}{TAKEN}")
}

/// Whether a task has failed for this reason.
pub fn is_taken(message: &str) -> bool {
    message.contains(TAKEN)
}

/// Adds to the message about the end of a task why it could not listen; `None` if its last lines do not say that. `reserved` are the
/// ranges of ports on which its agent lets a task listen only if the task has the port. Without any, no port is refused.
pub fn with_logged_cause(message: &str, lines: &str, reserved: &[(u16, u16)]) -> Option<String> {
    let lines = lines.to_lowercase();
    if LOGGED.iter().any(|text| lines.contains(text)) {
        return Some(with_used_address(message));
    }
    let call = refused_call(&lines).filter(|_| !reserved.is_empty())?;
    // Lines have other numbers, too, such as those of addresses and errors.
    let is_reserved = |port: &u16| reserved.iter().any(|(first, last)| (*first..=*last).contains(port));
    let numbers = call.rsplit(|c: char| !c.is_ascii_digit());
    let port = numbers.filter_map(|number| number.parse::<u16>().ok()).find(is_reserved);
    Some(with_refused_port(message, port))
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

/// Adds to the message about the end of a task that its address was in use.
pub fn with_used_address(message: &str) -> String {
    format!("{message}{IN_USE}")
}

/// Whether a task has failed for this reason.
pub fn is_address_used(message: &str) -> bool {
    message.contains(IN_USE)
}

/// Adds to the message about the end of a task that it was not permitted to listen, and on which port if that is known.
pub fn with_refused_port(message: &str, port: Option<u16>) -> String {
    let port = port.map_or_else(String::new, |port| format!("{ON_PORT}{port}"));
    format!("{message}{REFUSED}{port}")
}

/// Whether a task has failed for this reason.
pub fn is_port_refused(message: &str) -> bool {
    message.contains(REFUSED)
}

/// Returns the port on which a task was not permitted to listen, if that is known.
pub fn refused_port(message: &str) -> Option<u16> {
    let (_, end) = message.split_once(REFUSED)?;
    end.strip_prefix(ON_PORT)?.parse().ok()
}

/// Returns the part of a definition that ends old tasks before new ones start. This `share` of the instances stays.
pub fn strategy_to_end_first(share: &str) -> String {
    format!("`\"upgradeStrategy\": {{\"minimumHealthCapacity\": {share}, \"maximumOverCapacity\": 0}}`")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the message about the end of a task with these last lines.
    fn message(lines: &str, reserved: &[(u16, u16)]) -> Option<String> {
        with_logged_cause("Command exited with status 1", lines, reserved)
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
            assert!(message(lines, &[]).is_some_and(|message| is_address_used(&message)), "{lines}");
        }
        for lines in ["", "the address is missing", "connection refused"] {
            assert_eq!(message(lines, &[(1, u16::MAX)]), None, "{lines}");
        }
        assert!(!is_address_used("Command exited with status 1"));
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
            let found = message(lines, &reserved).unwrap_or_default();
            assert!(is_port_refused(&found) && !is_address_used(&found), "{lines}");
            assert_eq!(refused_port(&found), port, "{lines}");
            assert_eq!(message(lines, &[]), None, "the agent refuses no port: {lines}");
        }
        for lines in [
            "chown: Operation not permitted",
            "mount --bind /a /b: Operation not permitted",
            "listening on 31005\nsetgid(101) failed (1: Operation not permitted)",
            "bind: Permission denied",
        ] {
            assert_eq!(message(lines, &reserved), None, "{lines}");
        }
    }
}
