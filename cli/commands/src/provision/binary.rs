//! Finds the binary for each machine, and uploads it.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use ring::digest::{SHA256, digest};

use super::machine::Machine;
use crate::host::release;

pub(crate) const OWN_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Takes the path and the hash. The file gets its name only when it is complete and runs.
const UPLOAD: &str = r#"umask 022; mkdir -p "${1%/*}"; rm -f "$1".part*; part=$1.part$$; trap 'rm -f "$part"' EXIT
cat >"$part"; chmod 755 "$part"
[ "$(sha256sum <"$part" | cut -c -64)" = "$2" ] || { echo "the upload is incomplete" >&2; exit 1; }
"$part" --version | grep -q '^clusterctl ' || { echo "the binary does not run on this machine" >&2; exit 1; }
sync "$part"; mv "$part" "$1""#;

pub struct Binary {
    content: Vec<u8>,
    hash: String,
    /// The minor version of glibc 2 that it needs; `None` if it is static.
    glibc: Option<u32>,
}

impl Binary {
    /// Returns the binaries that these machines need, by architecture.
    pub(crate) fn for_machines<'a>(
        machines: impl IntoIterator<Item = &'a Machine>,
        given: Option<&Path>,
        version: &str,
    ) -> anyhow::Result<BTreeMap<String, Self>> {
        let mut binaries = BTreeMap::new();
        for Machine { ssh, facts } in machines {
            if !binaries.contains_key(&facts.arch) {
                let binary = Self::find(given, version, &facts.arch).with_context(|| ssh.to_string())?;
                binaries.insert(facts.arch.clone(), binary);
            }
            if let Some(needed) = binaries[&facts.arch].glibc {
                ensure!(
                    facts.glibc.is_some_and(|present| present >= needed),
                    "{ssh}: the binary is linked dynamically and needs glibc 2.{needed}, which the machine lacks. Nothing was \
                     changed. In a checkout of Gantry, `cargo install --locked --path cli` builds a static one"
                );
            }
        }
        Ok(binaries)
    }

    fn find(given: Option<&Path>, version: &str, arch: &str) -> anyhow::Result<Self> {
        let is_own = cfg!(feature = "servers") && arch == std::env::consts::ARCH && version == OWN_VERSION;
        let file = match given {
            Some(file) => file.to_owned(),
            None if is_own => std::env::current_exe()?,
            None => release::fetch(version, arch)?,
        };
        ensure!(file.is_file(), "{} is not a file", file.display());
        let content = fs::read(&file).with_context(|| format!("cannot read {}", file.display()))?;
        // The field `e_machine` of an ELF header.
        let built_for = match content.strip_prefix(b"\x7fELF").and_then(|header| header.get(14)) {
            Some(62) => "x86_64",
            Some(183) => "aarch64",
            _ => arch,
        };
        ensure!(built_for == arch, "{} is for {built_for}, but the machine is {arch}", file.display());
        let hash = digest(&SHA256, &content).as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        Ok(Self { glibc: needed_glibc(&content), content, hash })
    }

    pub(crate) fn is_at(&self, machine: &Machine, path: &str) -> anyhow::Result<bool> {
        let script = r#"[ "$(stat -Lc %s "$1")" != "$2" ] || sha256sum "$1""#;
        Ok(machine.ssh.run(script, &[path, &self.content.len().to_string()])?.starts_with(&self.hash))
    }

    /// Uploads the binary unless it is there, and returns its version.
    pub fn upload(&self, machine: &Machine, path: &str) -> anyhow::Result<String> {
        if !self.is_at(machine, path)? {
            machine.report(&format!("uploading {} MiB", self.content.len() >> 20));
            machine.ssh.run_with_input(UPLOAD, &[path, &self.hash], &self.content[..])?;
        }
        Ok(machine.ssh.run(r#""$1" --version"#, &[path])?.trim().trim_start_matches("clusterctl ").to_owned())
    }
}

/// Returns the newest minor version of glibc 2 that a 64-bit ELF program asks for, or `None` if it loads no library.
pub(crate) fn needed_glibc(program: &[u8]) -> Option<u32> {
    /// `PT_INTERP`: the type of the segment that names the dynamic linker.
    const LINKER_SEGMENT: usize = 3;

    if !program.starts_with(b"\x7fELF") {
        return None;
    }
    let number = |at: usize, length: usize| {
        let bytes = program.iter().skip(at).take(length).rev();
        bytes.fold(0, |number, byte| (number << 8) | usize::from(*byte))
    };
    let (table, entry_size, count) = (number(32, 8), number(54, 2), number(56, 2));
    if (0..count).all(|entry| number(table.saturating_add(entry * entry_size), 4) != LINKER_SEGMENT) {
        return None;
    }

    let minor = |text: &[u8]| {
        let version = std::str::from_utf8(text.strip_prefix(b"GLIBC_2.")?).ok()?;
        version.split('.').next()?.parse().ok()
    };
    program.split(|byte| *byte == 0).filter_map(minor).max()
}
