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
        let mut memory = Self::parse(&fs::read_to_string("/proc/meminfo").ok()?)?;
        if let Ok(statistics) = fs::read_to_string("/proc/spl/kstat/zfs/arcstats") {
            memory.available_bytes += zfs_cache_bytes(&statistics).unwrap_or(0);
        }
        Some(memory)
    }

    /// Parses the text of `/proc/meminfo`.
    pub fn parse(meminfo: &str) -> Option<Self> {
        let bytes = |name| field_bytes(meminfo, name);
        Some(Self { total_bytes: bytes("MemTotal")?, available_bytes: bytes("MemAvailable")? })
    }
}

/// Returns how much of its cache ZFS gives back when programs need memory. The kernel doesn't count that as available.
fn zfs_cache_bytes(statistics: &str) -> Option<u64> {
    let value = |name: &str| {
        let line = statistics.lines().find(|line| line.split_whitespace().next() == Some(name))?;
        line.split_whitespace().last()?.parse::<u64>().ok()
    };
    value("size")?.checked_sub(value("c_min")?)
}

/// Returns the value of a line such as `VmRSS:  1024 kB` in a file of `/proc`, in bytes.
pub fn field_bytes(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    value.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

/// Returns how much of a control group's memory is cache, which the kernel takes back when anybody needs it. `field` looks up an
/// entry of its `memory.stat`. Changed pages of files are cache too, since they only wait for the disk. Files in a tmpfs and locked
/// pages are not: the kernel has them on other lists.
pub fn cache_bytes(field: impl Fn(&str) -> Option<u64>) -> u64 {
    // In cgroup v1 only the totals include the groups below.
    let bytes = |name| field(&format!("total_{name}")).or_else(|| field(name));
    ["active_file", "inactive_file", "slab_reclaimable"]
        .into_iter()
        .filter_map(bytes)
        .fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_files_are_cache_however_recently_they_were_read() {
        let of =
            |stat: &[(&str, u64)]| cache_bytes(|name| Some(stat.iter().find(|entry| entry.0 == name)?.1));
        let v2 = [
            ("anon", 1),
            ("shmem", 2),
            ("active_file", 40),
            ("inactive_file", 300),
            ("slab_reclaimable", 5000),
        ];
        assert_eq!(of(&v2), 5340);
        assert_eq!(of(&[("active_file", 1), ("total_active_file", 20), ("total_inactive_file", 300)]), 320);
    }

    #[test]
    fn the_cache_of_zfs_is_available_down_to_its_minimum() {
        let of = |size| {
            zfs_cache_bytes(&format!("name type data\nc 4 9\nc_min  4  100\nsize  4  {size}\nl2_size 4 7\n"))
        };
        assert_eq!([of(900), of(50)], [Some(800), None]);
    }

    #[test]
    fn total_and_available_memory_are_read_from_meminfo() {
        let text = "MemTotal:       2048 kB\nMemFree:  1 kB\nMemAvailable:    1024 kB\n";
        let expected = MachineMemory { total_bytes: 2048 * 1024, available_bytes: 1024 * 1024 };
        assert_eq!(MachineMemory::parse(text), Some(expected));
        assert_eq!(MachineMemory::parse("MemTotal: x kB"), None);
    }
}
