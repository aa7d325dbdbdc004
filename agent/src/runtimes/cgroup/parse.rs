//! Parsers for the two text formats of the kernel's cgroup files. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

/// Parses a file that contains one number.
pub(super) fn parse_number(text: &str) -> Option<u64> {
    text.trim().parse().ok()
}

/// The number after `name` in a file with lines of the form `name number`.
pub(super) fn parse_field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.split_once(' ').filter(|(key, _)| *key == name)?.1.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found_by_their_whole_name() {
        let text = "oom_kill_disable 0\nunder_oom 0\noom_kill 3\n";
        assert_eq!(parse_field(text, "oom_kill"), Some(3));
        assert_eq!(parse_field(text, "oom"), None);
        assert_eq!(parse_number("12\n"), Some(12));
        assert_eq!(parse_number("max\n"), None);
    }
}
