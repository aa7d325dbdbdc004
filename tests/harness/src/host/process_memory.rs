//! Reads the memory use of a process from `/proc`.

use std::fmt;

use anyhow::Context;

/// Memory of one process in KiB.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProcessMemory {
    /// Resident memory, including pages of the program file.
    pub resident: u64,
    /// The part of it that belongs to no file: heap and stacks.
    pub anonymous: u64,
    /// The highest resident memory so far.
    pub peak: u64,
}

impl ProcessMemory {
    /// Reads the memory of a running process.
    pub fn of(process: u32) -> anyhow::Result<Self> {
        let status = std::fs::read_to_string(format!("/proc/{process}/status"));
        Ok(Self::parse(&status.with_context(|| format!("process {process} has ended"))?))
    }

    fn parse(status: &str) -> Self {
        let kib = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
            line.split_whitespace().next().and_then(|number| number.parse().ok()).unwrap_or_default()
        };
        Self { resident: kib("VmRSS:"), anonymous: kib("RssAnon:"), peak: kib("VmHWM:") }
    }
}

/// Formats the memory in MB of a million bytes, the unit of resource limits.
impl fmt::Display for ProcessMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mb = |kib: u64| kib as f64 * 1024.0 / 1e6;
        let [resident, peak, own] = [self.resident, self.peak, self.anonymous].map(mb);
        write!(f, "{resident:.1} MB resident (at most {peak:.1}), {own:.1} anonymous")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_read_from_proc_status() {
        let status = "Name:\tx\nVmHWM:\t    3000 kB\nVmRSS:\t    2000 kB\nRssAnon:\t    1000 kB\n";
        let memory = ProcessMemory::parse(status);
        assert_eq!(memory, ProcessMemory { resident: 2000, anonymous: 1000, peak: 3000 });
        assert_eq!(memory.to_string(), "2.0 MB resident (at most 3.1), 1.0 anonymous");
        assert_eq!(ProcessMemory::parse(""), ProcessMemory::default());
    }
}
