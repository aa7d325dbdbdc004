//! Finds the binary for each machine, and uploads it.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use ring::digest::{SHA256, digest};

use super::machine::Machine;
use crate::host::release;

pub const OWN_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Takes the path and the hash. The file gets its name only when it is complete and runs.
const UPLOAD: &str = r#"umask 022; mkdir -p "${1%/*}"; rm -f "$1".part*; part=$1.part$$; trap 'rm -f "$part"' EXIT
cat >"$part"; chmod 755 "$part"
[ "$(sha256sum <"$part" | cut -c -64)" = "$2" ] || { echo "the upload is incomplete" >&2; exit 1; }
"$part" --version | grep -q '^clusterctl ' || { echo "the binary does not run on this machine" >&2; exit 1; }
sync "$part"; mv "$part" "$1""#;

pub struct Binary {
    content: Vec<u8>,
    hash: String,
}

impl Binary {
    /// Returns the binaries that these machines need, by architecture.
    pub fn for_machines<'a>(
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
        Ok(Self { content, hash })
    }

    pub fn is_at(&self, machine: &Machine, path: &str) -> anyhow::Result<bool> {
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
