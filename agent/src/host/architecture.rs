//! The CPU architectures whose programs this machine runs, as Docker names them.

use std::env::consts::ARCH;
use std::path::Path;

/// Where the kernel lists the interpreters of foreign programs.
const INTERPRETERS: &str = "/proc/sys/fs/binfmt_misc";
/// The names under which emulators are registered there.
const EMULATORS: [(&str, &str); 8] = [
    ("qemu-x86_64", "amd64"),
    ("rosetta", "amd64"),
    ("qemu-aarch64", "arm64"),
    ("qemu-arm", "arm"),
    ("qemu-i386", "386"),
    ("qemu-ppc64le", "ppc64le"),
    ("qemu-riscv64", "riscv64"),
    ("qemu-s390x", "s390x"),
];

/// Returns the architecture of the processor, then its 32-bit predecessor.
pub(crate) fn native() -> &'static [&'static str] {
    match ARCH {
        "x86_64" => &["amd64", "386"],
        "aarch64" => &["arm64", "arm"],
        _ => &[ARCH],
    }
}

/// Returns the native architectures, then the emulated ones.
pub(crate) fn of_machine() -> Vec<String> {
    with_emulated(native(), Path::new(INTERPRETERS))
}

fn with_emulated(native: &[&str], interpreters: &Path) -> Vec<String> {
    let mut names = native.to_vec();
    for (emulator, name) in EMULATORS {
        let status = std::fs::read_to_string(interpreters.join(emulator)).unwrap_or_default();
        if status.starts_with("enabled") && !names.contains(&name) {
            names.push(name);
        }
    }
    names.into_iter().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn enabled_emulators_add_their_architectures() {
        let interpreters = tempfile::tempdir().unwrap();
        for (name, status) in [("rosetta", "enabled"), ("qemu-arm", "enabled"), ("qemu-s390x", "disabled")] {
            std::fs::write(interpreters.path().join(name), format!("{status}\nflags: F\n")).unwrap();
        }
        assert_eq!(with_emulated(&["arm64", "arm"], interpreters.path()), ["arm64", "arm", "amd64"]);
    }
}
