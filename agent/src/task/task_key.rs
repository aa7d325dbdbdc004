//! A short name for each task, used for everything that belongs to it on the machine: container, control
//! group and directories.

use base::ids::TaskId;

/// Longest key. With the prefix of a container name it stays below 128, the limit of Docker's own tools, and
/// far below the 255 characters of a file name.
pub(crate) const MAX_LEN: usize = 120;

/// The task id itself if it is short enough. Otherwise its beginning is truncated; the instance's uuid, which
/// is unique, stays complete. The result contains only letters, digits, `.`, `_` and `-`.
pub fn task_key(task: &TaskId) -> String {
    let text = task.to_string();
    if text.len() <= MAX_LEN {
        return text;
    }
    let tail = format!(".instance-{}._app.{}", task.instance.uuid, task.incarnation);
    let beginning: String = text.chars().take(MAX_LEN - tail.len()).collect();
    beginning + &tail
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_task_ids_are_shortened_and_keep_their_unique_end() {
        let uuid = "67e55044-10b1-11ea-9a9f-362b9e155667";
        let short: TaskId = format!("a_b.instance-{uuid}._app.1").parse().unwrap();
        assert_eq!(task_key(&short), short.to_string());

        let long: TaskId = format!("{}.instance-{uuid}._app.4294967295", "a".repeat(300)).parse().unwrap();
        let key = task_key(&long);
        assert_eq!(key.len(), MAX_LEN);
        assert!(key.starts_with("aaa") && key.ends_with(&format!(".instance-{uuid}._app.4294967295")));
    }
}
