//! Turns an exit status into the final state and message of a task.

use spec::wire::TaskState;

use crate::task::Exit;

/// Longest message that is kept, in characters: it is part of every report of the task.
const MESSAGE_CHARS_MAX: usize = 1024;
/// By shell convention, exit codes above this are 128 plus a signal number.
const SIGNAL_BASE: i32 = 128;
/// Largest signal number on Linux.
const SIGNAL_MAX: i32 = 64;

/// The final state and message of a task that exited. `kill_reason`: why the leader had asked for its end, if it had; empty if it
/// has not said why.
pub(crate) fn exit_outcome(exit: &Exit, kill_reason: Option<&str>) -> (TaskState, String) {
    if let Some(reason) = kill_reason {
        let reason = if reason.is_empty() { "on request" } else { reason };
        return (TaskState::Killed, truncate_message(&format!("Killed {reason}: {}", exit_message(exit))));
    }
    let finished = exit.code == Some(0) && !exit.out_of_memory;
    (if finished { TaskState::Finished } else { TaskState::Failed }, truncate_message(&exit_message(exit)))
}

/// Describes how a task ended: with the runtime's message if it has one, else with words that are the same for
/// all runtimes.
pub(crate) fn exit_message(exit: &Exit) -> String {
    match exit.code {
        _ if exit.out_of_memory => "Memory limit exceeded".to_owned(),
        _ if !exit.message.trim().is_empty() => exit.message.trim().to_owned(),
        None => "Ended with an unknown exit status".to_owned(),
        Some(code) if (SIGNAL_BASE + 1..=SIGNAL_BASE + SIGNAL_MAX).contains(&code) => {
            format!("Command exited with status {code} (signal {})", code - SIGNAL_BASE)
        }
        Some(code) => format!("Command exited with status {code}"),
    }
}

/// The message, truncated to the length that reports keep.
pub(crate) fn truncate_message(message: &str) -> String {
    message.chars().take(MESSAGE_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_and_kill_request_decide_on_the_final_state() {
        let exit = |code, out_of_memory, message: &str| Exit {
            code,
            out_of_memory,
            message: message.into(),
            ..Exit::default()
        };
        let (finished, failed, killed) = (TaskState::Finished, TaskState::Failed, TaskState::Killed);
        for (exit, kill_reason, state, message) in [
            (exit(Some(0), false, ""), None, finished, "Command exited with status 0"),
            (exit(Some(1), false, ""), None, failed, "Command exited with status 1"),
            (exit(Some(137), false, ""), None, failed, "Command exited with status 137 (signal 9)"),
            (exit(Some(255), false, ""), None, failed, "Command exited with status 255"),
            (exit(Some(127), false, "no such file"), None, failed, "no such file"),
            (exit(Some(0), true, ""), None, failed, "Memory limit exceeded"),
            (exit(None, false, ""), None, failed, "Ended with an unknown exit status"),
            (exit(Some(0), false, ""), Some(""), killed, "Killed on request: Command exited with status 0"),
            (
                exit(Some(137), false, ""),
                Some("since its agent is drained"),
                killed,
                "Killed since its agent is drained: Command exited with status 137 (signal 9)",
            ),
        ] {
            assert_eq!(exit_outcome(&exit, kill_reason), (state, message.to_owned()));
        }
        assert_eq!(exit_outcome(&exit(Some(1), false, &"x".repeat(9999)), None).1.len(), MESSAGE_CHARS_MAX);
    }
}
