//! Reads what tells this machine and a directory on it from their copies.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

/// Returns the id that the firmware or the hypervisor gives the machine.
pub(crate) fn product_uuid() -> Option<String> {
    // Kernels differ in the case of its letters.
    read_word(Path::new("/sys/class/dmi/id/product_uuid")).map(|id| id.to_ascii_lowercase())
}

/// Returns the id of the installed system.
pub(crate) fn machine_id() -> Option<String> {
    read_word(Path::new("/etc/machine-id"))
}

/// Returns the addresses that network cards have from their makers. Bridges and the interfaces of containers have no device.
pub(crate) fn network_cards() -> BTreeSet<String> {
    const PERMANENT: &str = "0";
    let interfaces = fs::read_dir("/sys/class/net").into_iter().flatten().flatten().map(|entry| entry.path());
    interfaces
        .filter(|interface| interface.join("device").exists())
        .filter(|card| read_word(&card.join("addr_assign_type")).as_deref() == Some(PERMANENT))
        .filter_map(|card| read_word(&card.join("address")))
        .collect()
}

/// Returns the device and the inode of a directory.
pub(crate) fn device_and_inode(dir: &Path) -> io::Result<(u64, u64)> {
    fs::metadata(dir).map(|found| (found.dev(), found.ino()))
}

fn read_word(file: &Path) -> Option<String> {
    let text = fs::read_to_string(file).ok()?;
    text.split_whitespace().next().map(str::to_owned)
}
