//! Measures the peak memory and the processor time of a run's task, for the record that the masters keep of the run.
//!
//! The kernel's own peak includes cached files, so any job that reads a large input would seem to need all that it was given. And
//! Docker removes the counters of a container as it exits. So the task is sampled while it runs: often at first, to see short
//! tasks, and then rarely. The shim of a process adds its exact figures at the end.

use std::pin::pin;
use std::time::{Duration, Instant};

use base::ids::TaskId;
use spec::wire::TotalUse;

use crate::task::{Exit, Runtime, RuntimeError};

const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Between these bounds, a task is sampled after each such part of the time that it has run.
const PAUSES_IN_AGE: u32 = 20;

/// The samples of one task.
pub(super) struct UseSampler {
    began: Instant,
    seen: Option<TotalUse>,
}

impl UseSampler {
    pub(super) fn new() -> Self {
        Self { began: Instant::now(), seen: None }
    }

    /// Samples the task until it `exits`, and adds to its exit what it has used. The tasks of apps are only waited for.
    pub(super) async fn until_exit(
        &mut self,
        runtime: &dyn Runtime,
        task: &TaskId,
        exits: impl Future<Output = Result<Exit, RuntimeError>>,
    ) -> Result<Exit, RuntimeError> {
        if task.run().is_none() {
            return exits.await;
        }

        let mut exits = pin!(exits);
        loop {
            let pause = (self.began.elapsed() / PAUSES_IN_AGE).clamp(PAUSE_MIN, PAUSE_MAX);
            let sample = async {
                tokio::time::sleep(pause).await;
                runtime.use_so_far(task).await
            };
            tokio::select! {
                exit = &mut exits => return exit.map(|exit| Exit { used: self.with(exit.used), ..exit }),
                sample = sample => self.seen = self.with(sample),
            }
        }
    }

    fn with(&self, more: Option<TotalUse>) -> Option<TotalUse> {
        self.seen.into_iter().chain(more).reduce(TotalUse::at_least)
    }
}
