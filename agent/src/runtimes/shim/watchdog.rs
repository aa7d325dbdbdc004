//! The shim of a freeze: thaws the tasks when the agent has died, or has not done so in time.

use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::runtimes::cgroup::Cgroup;
use crate::runtimes::process::leave_service;

/// The file in the agent's data directory that exists while tasks may be frozen.
pub(crate) const RECORD_FILE: &str = "frozen.json";

/// The content of [`RECORD_FILE`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FreezeRecord {
    pub(crate) cgroups: Vec<String>,
    pub(crate) thaw_after: Duration,
}

impl FreezeRecord {
    fn read(path: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(path).ok()?).ok()
    }

    fn thaw(&self) {
        self.cgroups.iter().for_each(|name| Cgroup::new(name).thaw());
    }
}

/// Thaws what an agent has left frozen that was killed together with its watchdog.
pub(crate) fn thaw_leftovers(data_dir: &Path) {
    let path = data_dir.join(RECORD_FILE);
    if let Some(record) = FreezeRecord::read(&path) {
        record.thaw();
        let _thawed_again_otherwise = std::fs::remove_file(path);
    }
}

/// A byte on standard input says that the agent has thawed the tasks. Without one the input ends with the agent.
pub(super) fn run(path: &Path) {
    let Some(record) = FreezeRecord::read(path) else { return };
    let _already_leading = rustix::process::setsid();
    leave_service();
    let (sender, dismissed) = mpsc::channel();
    std::thread::spawn(move || sender.send(io::stdin().read_exact(&mut [0]).is_ok()));
    let _agent_gone = writeln!(io::stdout(), "{}", super::READY);
    let mut is_dismissed = dismissed.recv_timeout(record.thaw_after);
    // An agent that was slow may freeze the tasks only now.
    while is_dismissed == Err(mpsc::RecvTimeoutError::Timeout) {
        record.thaw();
        is_dismissed = dismissed.recv_timeout(record.thaw_after);
    }
    if is_dismissed != Ok(true) {
        record.thaw();
    }
}
