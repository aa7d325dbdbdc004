//! The one place that reads the words of masters. Those of 0.3 send only the text of a reason, without the keys beside it.

use crate::{QueuedRun, WaitInfo};

impl WaitInfo {
    /// Whether tasks wait because a health check has failed.
    pub fn has_failed_check(&self) -> bool {
        self.check_failed.unwrap_or_else(|| self.reason.starts_with("the task is not healthy"))
    }

    /// Returns what keeps an agent from ending tasks, if the wait is for their end.
    pub fn obstacle_to_end(&self) -> Option<&str> {
        let of_text = || Some(self.reason.split_once("; ")?.1);
        self.agent_problem.as_deref().or_else(of_text).filter(|_| self.cause == "end")
    }
}

impl QueuedRun {
    /// Whether the run might start if it asked for fewer CPUs or less memory.
    pub fn asks_too_much(&self) -> bool {
        let says = |text| self.reason.as_ref().is_some_and(|reason| reason.contains(text));
        self.lacks_resources.unwrap_or_else(|| says("not enough cpus") || says("not enough memory"))
    }
}
