//! Learns from the kernel's log which containers have exceeded their memory limits. containerd loses that event now and then,
//! above all for a container that ends soon after its start, and by then the counter has gone with the cgroup.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;

/// Bounds the kills that nobody asks about, such as those outside Docker.
const KILLS_MAX: usize = 256;
const RECORD_BYTES_MAX: usize = 8192;

#[derive(Debug)]
pub(super) struct KernelLog {
    /// `None` for an agent that may not read it.
    file: Option<File>,
    /// The cgroups whose limits have caused kills, the oldest first.
    exceeded: VecDeque<String>,
}

impl KernelLog {
    pub(crate) fn from_now() -> Self {
        let file =
            File::options().read(true).custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY).open("/dev/kmsg");
        let file = file.and_then(|mut file| file.seek(SeekFrom::End(0)).map(|_| file));
        Self { file: file.ok(), exceeded: VecDeque::new() }
    }

    /// Returns whether the container has exceeded its limit since the last question about it.
    pub(crate) fn take_kills(&mut self, container: &str) -> bool {
        let mut record = [0; RECORD_BYTES_MAX];
        while let Some(file) = &mut self.file {
            match file.read(&mut record) {
                Ok(length @ 1..) => self.note(&String::from_utf8_lossy(&record[..length])),
                // Unread records were overwritten. The next read returns the oldest that is left.
                Err(error) if error.kind() == ErrorKind::BrokenPipe => {}
                _ => break,
            }
        }
        let count = self.exceeded.len();
        self.exceeded.retain(|cgroup| !cgroup.contains(container));
        self.exceeded.len() < count
    }

    fn note(&mut self, record: &str) {
        let cgroup = record.split(',').find_map(|field| field.strip_prefix("oom_memcg="));
        self.exceeded.extend(cgroup.map(str::to_owned));
        self.exceeded.drain(..self.exceeded.len().saturating_sub(KILLS_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kill_counts_once_and_only_for_the_container_whose_limit_caused_it() {
        let mut log = KernelLog { file: None, exceeded: VecDeque::new() };
        log.note("6,7,8,-;oom-kill:constraint=CONSTRAINT_MEMCG,oom_memcg=/docker/5c24,task_memcg=/docker/5c24,task=a");
        log.note("6,8,9,-;oom-kill:constraint=CONSTRAINT_NONE,global_oom,task_memcg=/docker/916b,task=b");
        assert_eq!(["916b", "5c24", "5c24"].map(|id| log.take_kills(id)), [false, true, false]);
    }
}
