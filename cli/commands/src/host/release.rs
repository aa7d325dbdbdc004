//! Downloads the program of a release for other machines.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};

/// The script that users run, too. It verifies the checksum.
const INSTALL_SCRIPT: &str = include_str!("../../../../install.sh");

/// Returns the path of the Linux program of this version, for an architecture as `uname -m` prints it.
pub fn fetch(version: &str, arch: &str) -> anyhow::Result<PathBuf> {
    // A published program knows where it came from.
    let releases =
        std::env::var("GANTRY_RELEASES").ok().or(option_env!("GANTRY_RELEASES").map(str::to_owned));
    let Some(releases) = releases else {
        bail!(
            "the machines need the full program of Gantry {version} for Linux on {arch}: pass it with --binary FILE, or set \
             GANTRY_RELEASES to the address of the releases"
        )
    };
    let home = std::env::home_dir().context("HOME is not set")?;
    let dir = home.join(".cache/gantry").join(format!("{version}-{arch}").replace('/', "_"));
    let status = Command::new("sh")
        .args(["-c", INSTALL_SCRIPT, "install.sh"])
        .env("GANTRY_RELEASES", releases)
        .env("GANTRY_VERSION", version)
        .env("GANTRY_PLATFORM", format!("linux-{arch}"))
        .env("GANTRY_INSTALL_DIR", &dir)
        .stdout(Stdio::null())
        .status()
        .context("cannot run sh")?;
    ensure!(status.success(), "cannot download Gantry {version} for {arch}");
    Ok(dir.join("clusterctl"))
}
