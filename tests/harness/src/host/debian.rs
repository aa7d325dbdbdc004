//! Assembles Debian systems from packages, for images and virtual machines.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Context;

use crate::cargo::{self, output_of};
use crate::packages;

/// Returns a tar archive of Debian 12 with these comma-separated packages. It is downloaded unless an earlier run has done
/// that, so call this before entering a namespace without a network.
pub fn system(packages: &str) -> anyhow::Result<PathBuf> {
    system_of("bookworm", packages)
}

/// The same for any release of Debian, by its code name.
pub fn system_of(suite: &str, packages: &str) -> anyhow::Result<PathBuf> {
    let folder = cargo::root().join("target/debian-systems");
    let archive = folder.join(format!("{suite}+{}.tar", packages.replace(',', "+")));
    if archive.exists() {
        return Ok(archive);
    }
    packages::ensure_programs(&[("mmdebstrap", "mmdebstrap")])?;
    println!("assembling a Debian system with {packages}");
    fs::create_dir_all(folder)?;
    let mirrors = ["indextargets", "--format", "$(REPO_URI)", "Label: Debian"];
    let mirrors = output_of(Command::new("apt-get").args(mirrors))?;
    let mirror = mirrors.lines().next().context("apt knows no Debian mirror: run `apt-get update`")?;
    // mmdebstrap ignores the machine's settings of apt, such as its proxy.
    let settings = output_of(Command::new("apt-config").args(["dump", "Acquire::http", "Acquire::https"]))?;
    let partial = archive.with_extension("partial.tar");
    let mut command = Command::new("mmdebstrap");
    command.args(settings.lines().map(|setting| format!("--aptopt={setting}")));
    command.args(["--variant=essential", "--dpkgopt=path-exclude=/usr/share/doc/*"]);
    command.arg("--dpkgopt=path-exclude=/usr/share/locale/*").arg(format!("--include={packages}"));
    output_of(command.arg(suite).arg(&partial).arg(mirror))?;
    fs::rename(partial, &archive)?;
    Ok(archive)
}
