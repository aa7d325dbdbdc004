//! Keeps a file or a pipe from getting a part of one attempt's output, and then all of the next one's.
//!
//! An evicted run is queued again, although nobody has asked for retries. A person at a terminal sees where the second attempt begins,
//! but a file would pass for one result. So the standard output of an attempt that is known to be replaced is left out, and if some
//! of it was printed before that was known, the command fails.

use std::collections::{BTreeMap, BTreeSet};

use api::RunDetails;
use rustix::fs::FileType;
use serde_json::Value;

use crate::inside_tasks::logs::log_tasks::split_task_id;

/// Knows which tasks have printed, and which ones are replaced.
#[derive(Default)]
pub(super) struct RepeatGuard {
    is_active: bool,
    /// Ids of all tasks that were seen.
    seen: BTreeSet<String>,
    /// Those whose work another attempt does again.
    replaced: BTreeSet<String>,
    /// Those of which some standard output was printed.
    printed: BTreeSet<String>,
    /// Those that were evicted.
    evicted: BTreeSet<String>,
    /// What the last eviction says of itself.
    eviction: Option<String>,
}

/// Whether a job says that its tasks may start again, so that its user expects the output of several attempts.
fn asks_for_restarts(job: &Value) -> bool {
    let roles = || job["roles"].as_array().into_iter().flatten();
    let restarts = |part: &Value| {
        let restart = &part["restart"];
        restart["policy"] == "ON_FAILURE"
            || restart["requeueInterrupted"] == true
            || restart["requeueExitCode"].is_number()
    };
    job["checkpoint"].is_object()
        || restarts(&job["run"])
        || roles().any(|role| restarts(role) || role["maxInstances"].is_number())
}

/// Whether standard output is kept or passed on. A terminal and `/dev/null` are devices.
fn is_file_or_pipe() -> bool {
    let output = rustix::fs::fstat(std::io::stdout());
    output.is_ok_and(|output| FileType::from_raw_mode(output.st_mode) != FileType::CharacterDevice)
}

impl RepeatGuard {
    /// Returns the guard for a run of this job, which is null if it is not known.
    pub(super) fn new(job: &Value, run: &RunDetails) -> Self {
        let may_restart = job.is_null() || asks_for_restarts(job) || run.resumed.is_some();
        Self { is_active: !may_restart && is_file_or_pipe(), ..Self::default() }
    }

    /// Takes note of a task that the run itself may no longer list.
    pub(super) fn add_task(&mut self, id: &str) {
        self.seen.insert(id.to_owned());
    }

    /// Takes note of the run as the masters describe it now.
    pub(super) fn update(&mut self, run: &RunDetails) {
        if !self.is_active {
            return;
        }
        for task in &run.tasks {
            if let Some(eviction) = &task.eviction
                && run.completed_at.is_none()
                && self.evicted.insert(task.id.clone())
            {
                // All instances start again, and it may take long until their next tasks show.
                let attempt = split_task_id(&task.id).1;
                let evicted = self.seen.iter().filter(|id| split_task_id(id).1 <= attempt);
                self.replaced.extend(evicted.chain([&task.id]).cloned());
                self.eviction = Some(eviction.to_string());
            }
        }
        self.seen.extend(run.tasks.iter().map(|task| task.id.clone()));

        let mut latest = BTreeMap::<&str, u32>::new();
        for (instance, attempt) in self.seen.iter().map(|id| split_task_id(id)) {
            let known = latest.entry(instance).or_default();
            *known = attempt.max(*known);
        }
        for id in &self.seen {
            let (instance, attempt) = split_task_id(id);
            if attempt < latest[instance] {
                self.replaced.insert(id.clone());
            }
        }
    }

    /// Whether the standard output of a task is to be printed.
    pub(super) fn admits(&self, task: &str) -> bool {
        !self.replaced.contains(task) && self.breach().is_none()
    }

    /// Takes note that standard output of a task is printed.
    pub(super) fn add_printed(&mut self, task: &str) {
        self.printed.insert(task.to_owned());
    }

    /// Says what has happened, if a task that has printed is replaced.
    pub(super) fn breach(&self) -> Option<String> {
        if self.printed.is_disjoint(&self.replaced) {
            return None;
        }
        let event = self.eviction.as_deref().unwrap_or("interrupted");
        Some(format!(
            "the output is incomplete: after a part had gone into a file or pipe, the run was {event}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::typed;

    #[test]
    fn an_attempt_that_is_replaced_is_left_out_unless_it_has_printed() {
        let first: RunDetails = typed!({"tasks": [{"id": "a._app.1"}, {"id": "b._app.1"}]});
        let second: RunDetails = typed!({"tasks": [{"id": "a._app.2"}, {"id": "b._app.2"}]});
        for has_printed in [false, true] {
            let mut guard = RepeatGuard { is_active: true, ..RepeatGuard::default() };
            guard.update(&first);
            assert!(guard.admits("b._app.1"));
            if has_printed {
                guard.add_printed("b._app.1");
            }
            guard.update(&second);
            assert!(!guard.admits("a._app.1"));
            assert_eq!((guard.breach().is_some(), guard.admits("a._app.2")), (has_printed, !has_printed));
        }
    }

    #[test]
    fn retries_a_checkpoint_and_a_range_of_instances_ask_for_restarts() {
        for (job, asks) in [
            (json!({"run": {"restart": {"policy": "NEVER", "requeueInterrupted": false}}}), false),
            (json!({"run": {"bestEffort": true}, "roles": [{"instances": 2}]}), false),
            (json!({"run": {"restart": {"policy": "ON_FAILURE"}}}), true),
            (json!({"checkpoint": {"path": "ckpt"}}), true),
            (json!({"roles": [{"restart": {"policy": "ON_FAILURE"}}]}), true),
            (json!({"roles": [{"instances": 1, "maxInstances": 2}]}), true),
        ] {
            assert_eq!(asks_for_restarts(&job), asks, "{job}");
        }
    }
}
