//! Measures the peak memory and the processor time of a run's task, for the record that the masters keep of the run.
//!
//! The figures are those of the task's control group, with the kernel's own peak. Docker removes the group soon after the container
//! has exited, so they are read at the moment at which its first process ends. The task is also sampled while it runs, in case that
//! comes too late or the kernel keeps no peak: often at first, to see short tasks, and then rarely. The shim of a process adds its
//! figures at the end.

use std::pin::pin;
use std::time::{Duration, Instant};

use base::ids::TaskId;
use futures_util::FutureExt;
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use spec::task::runtime::RuntimeKind;
use spec::wire::TotalUse;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::runtimes::cgroup::Cgroup;
use crate::task::{Exit, Runtime, RuntimeError};

const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(2);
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
        let mut at_exit = pin!(use_at_exit(runtime, task).fuse());
        loop {
            let pause = (self.began.elapsed() / PAUSES_IN_AGE).clamp(PAUSE_MIN, PAUSE_MAX);
            let sample = async {
                tokio::time::sleep(pause).await;
                match runtime.known_cgroup(task).and_then(|name| Cgroup::new(name).total_use()) {
                    Some(used) => Some(used),
                    None => runtime.use_so_far(task).await,
                }
            };
            tokio::select! {
                biased;
                used = &mut at_exit => self.seen = self.with(used),
                exit = &mut exits => return exit.map(|exit| Exit { used: self.with(exit.used), ..exit }),
                sample = sample => self.seen = self.with(sample),
            }
        }
    }

    fn with(&self, more: Option<TotalUse>) -> Option<TotalUse> {
        self.seen.into_iter().chain(more).reduce(TotalUse::at_least)
    }
}

/// Waits for the end of a container's first process, and reads its control group while that still exists.
#[allow(unsafe_code, reason = "tokio registers a descriptor only in an unsafe call")]
async fn use_at_exit(runtime: &dyn Runtime, task: &TaskId) -> Option<TotalUse> {
    if runtime.kind() != RuntimeKind::Docker {
        return None;
    }
    let cgroup = Cgroup::new(runtime.known_cgroup(task)?);
    // That is mostly the one with the lowest number. If not, it is among those that are left afterwards.
    while let Some(pid) = cgroup.pids().into_iter().min().and_then(Pid::from_raw) {
        let Ok(process) = pidfd_open(pid, PidfdFlags::empty()) else { break };
        // SAFETY: an `OwnedFd` keeps its descriptor open and unchanged for as long as it exists.
        let process = unsafe { AsyncFd::register_with_interest(process, Interest::READABLE) }.ok()?;
        let _has_ended = process.readable().await.ok()?;
        if cgroup.pids().contains(&pid.as_raw_nonzero().get()) {
            break;
        }
    }
    cgroup.total_use()
}
