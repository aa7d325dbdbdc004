//! The limit of open files. A master has a connection to every agent, and an agent a file for each task, with more for checks,
//! launches and logs that are read. The usual limit of 1,024 is too low for both: with some hundred tasks, health checks would
//! fail. The tasks themselves keep the usual limit, since programs that call `select` break beyond it.

use std::io;
use std::sync::OnceLock;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The limit with which this process was started.
static INHERITED: OnceLock<Rlimit> = OnceLock::new();

fn inherited() -> Rlimit {
    *INHERITED.get_or_init(|| getrlimit(Resource::Nofile))
}

/// Returns the limit with which this process was started, also after it was raised. `None` if there is none.
pub fn inherited_limit() -> Option<u64> {
    inherited().current
}

/// Raises the limit of this process to the maximum that the system grants, and returns it.
pub fn raise_limit() -> u64 {
    let limit = inherited();
    let most = Rlimit { current: limit.maximum, ..limit };
    let allowed = match setrlimit(Resource::Nofile, most) {
        Ok(()) => most.current,
        Err(error) => {
            tracing::warn!(%error, "cannot raise the limit of open files, it stays at {:?}", limit.current);
            limit.current
        }
    };
    allowed.unwrap_or(u64::MAX)
}

/// Sets the limit of the calling process, at most to what the system grants. Safe between fork and exec, because it only makes
/// system calls.
pub fn set_limit(files_max: u64) -> io::Result<()> {
    let limit = getrlimit(Resource::Nofile);
    let allowed = limit.maximum.map_or(files_max, |most| most.min(files_max));
    Ok(setrlimit(Resource::Nofile, Rlimit { current: Some(allowed), ..limit })?)
}
