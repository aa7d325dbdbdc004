//! The CPU and memory that a task has used within the last hour, as its agent keeps it in memory. The leader asks for it
//! when a page of the web UI shows it.

use base::ids::TaskId;
use base::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::wire::ResourceUsage;

/// Time for which measurements are kept.
pub const HISTORY_MILLIS: u64 = 60 * 60 * 1000;
/// Time that one sample stands for.
pub const SAMPLE_MILLIS: u64 = 30_000;

/// The samples of one task, the oldest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskUsageHistory {
    /// The task, which may have ended.
    pub task: TaskId,
    /// At most one sample for each [`SAMPLE_MILLIS`].
    pub samples: Vec<UsageSample>,
}

/// The highest usage that was measured within [`SAMPLE_MILLIS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageSample {
    /// Time of the first measurement.
    pub at: Timestamp,
    /// The highest CPU and the highest memory, which may be of different measurements.
    pub highest: ResourceUsage,
}

impl TaskUsageHistory {
    /// Encodes the history as one part of a task stream.
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_allocvec(self).expect("ids and numbers")
    }

    /// Decodes a part of a task stream; `None` if it is no history.
    pub fn decode(part: &[u8]) -> Option<Self> {
        postcard::from_bytes(part).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::MasterMessage;

    #[test]
    fn a_history_and_the_request_for_it_are_read_as_written() {
        let task: TaskId = "web.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.1".parse().unwrap();
        let highest = ResourceUsage { cpus_milli: 250, mem_bytes: 1 << 30 };
        let samples = vec![UsageSample { at: Timestamp::from_millis(1 << 40), highest }];
        let history = TaskUsageHistory { task: task.clone(), samples };
        assert_eq!(TaskUsageHistory::decode(&history.encode()), Some(history));
        assert_eq!(TaskUsageHistory::decode(b"a line\n"), None);
        let request: MasterMessage = MasterMessage::OpenUsage { stream: 7, tasks: vec![task] };
        assert_eq!(MasterMessage::decode(&request.encode().unwrap()), Ok(request));
    }
}
