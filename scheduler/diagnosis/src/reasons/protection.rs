//! Makes the commands in advice work in a protected project.

use state::State;

/// The beginnings of the advised commands that protection may refuse.
const GUARDED: [&str; 11] = [
    "backups restore ",
    "deployments cancel ",
    "kill ",
    "remove ",
    "restart ",
    "rollback ",
    "scale ",
    "volumes remove ",
    "volumes restore ",
    "volumes revert ",
    "volumes use ",
];
const OVERRIDE: &str = " --override-protection";

/// Returns advice about the app or volume at `path`, with the option that its commands need if that is protected.
pub fn with_override(state: &State, path: &str, advice: String) -> String {
    if state.protected_group(path).is_some() { overriding(&advice) } else { advice }
}

/// Adds the option to each command between backticks that needs it.
pub(super) fn overriding(advice: &str) -> String {
    let extend = |command: &str| {
        let verb = command.strip_prefix("clusterctl ").unwrap_or_default();
        let is_guarded = GUARDED.iter().any(|guarded| verb.starts_with(guarded));
        if is_guarded && !command.contains(OVERRIDE) {
            format!("{command}{OVERRIDE}")
        } else {
            command.to_owned()
        }
    };

    let mut parts = Vec::new();
    for (position, part) in advice.split('`').enumerate() {
        let is_code = position % 2 == 1;
        parts.push(if is_code {
            Vec::from_iter(part.split(" && ").map(extend)).join(" && ")
        } else {
            part.to_owned()
        });
    }
    parts.join("`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_guarded_commands_get_the_option_and_only_once() {
        let advice = "run `clusterctl agents off a && clusterctl backups restore /x`, not clusterctl kill it, or `kill -9`";
        let expected = advice.replace("/x`", "/x --override-protection`");
        assert_eq!(overriding(advice), expected);
        assert_eq!(overriding(&expected), expected);
    }
}
