//! The order in which the kernel kills processes when the machine runs out of memory: best-effort tasks, other tasks, tasks with
//! volumes, and last the agent and its helpers.
//!
//! The kernel adds a score to the thousandths of memory that a process has. So a task with volumes that takes more than four fifths
//! of the machine still goes before the system's small daemons.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{Mode, OFlags};
use spec::app::App;

pub(crate) const BEST_EFFORT: i64 = 1000;
const AGENT: i64 = -900;
/// Those of tasks with volumes and of other tasks. Where no process may lower its score, as in some containers, theirs are raised.
const LOWERED: [i64; 2] = [-800, 0];
const RAISED: [i64; 2] = [100, 600];

static IS_PROTECTED: AtomicBool = AtomicBool::new(false);

/// Makes this process, and the ingress and the shims that it starts, the last to be killed.
pub fn protect_agent() {
    IS_PROTECTED.store(set_own(AGENT.to_string().as_bytes()).is_ok(), Ordering::Relaxed);
}

pub(crate) fn of_task(app: &App) -> i64 {
    let scores = if IS_PROTECTED.load(Ordering::Relaxed) { LOWERED } else { RAISED };
    if app.best_effort { BEST_EFFORT } else { scores[usize::from(!app.has_local_data())] }
}

/// Safe after a fork, because it only makes system calls.
pub(crate) fn set_own(score: &[u8]) -> io::Result<()> {
    let file =
        rustix::fs::open(c"/proc/self/oom_score_adj", OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
    Ok(rustix::io::write(file, score).map(drop)?)
}
