//! The memory of the machine.

use std::fs;

/// The memory of the machine according to `/proc/meminfo`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MachineMemory {
    /// Installed memory.
    pub total_bytes: u64,
    /// Memory that programs can still allocate.
    pub available_bytes: u64,
}

impl MachineMemory {
    /// Reads the memory of this machine; `None` if the kernel does not say it.
    pub fn read() -> Option<Self> {
        Self::parse(&fs::read_to_string("/proc/meminfo").ok()?)
    }

    /// Parses the text of `/proc/meminfo`.
    pub fn parse(meminfo: &str) -> Option<Self> {
        let bytes = |name| field_bytes(meminfo, name);
        Some(Self { total_bytes: bytes("MemTotal")?, available_bytes: bytes("MemAvailable")? })
    }
}

/// Returns the value of a line such as `VmRSS:  1024 kB` in a file of `/proc`, in bytes.
pub fn field_bytes(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    value.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_and_available_memory_are_read_from_meminfo() {
        let text = "MemTotal:       2048 kB\nMemFree:  1 kB\nMemAvailable:    1024 kB\n";
        let expected = MachineMemory { total_bytes: 2048 * 1024, available_bytes: 1024 * 1024 };
        assert_eq!(MachineMemory::parse(text), Some(expected));
        assert_eq!(MachineMemory::parse("MemTotal: x kB"), None);
    }
}
