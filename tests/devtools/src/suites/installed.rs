//! Tests the binaries that users get, from `cargo install --git` and from the package, outside the checkout.

use std::process::Command;

use harness::cargo::{cargo, root, run_command};

use crate::release;

/// Environment variable with the folder of an installed `clusterctl`. The test of the documentation then runs the README with it.
pub const INSTALLED_FOLDER: &str = "GANTRY_INSTALLED_FOLDER";

/// Installs both binaries in a temporary directory, and runs the command of `readme_test` with each.
pub(super) fn check(readme_test: impl Fn() -> Command) -> anyhow::Result<()> {
    let outside = tempfile::tempdir()?;
    let [clone, installed, unpacked] =
        ["clone", "installed", "unpacked"].map(|name| outside.path().join(name));
    // The clone has the last commit, without uncommitted changes.
    run_command(Command::new("git").args(["clone", "--quiet"]).arg(root()).arg(&clone))?;
    let url = format!("file://{}", clone.display());
    // In this directory cargo doesn't read our `.cargo/config.toml`, and neither does it for users.
    let mut install = cargo();
    install.current_dir(&outside).args(["install", "--locked", "--git", &url, "clusterctl", "--root"]);
    run_command(install.arg(&installed))?;
    std::fs::remove_dir_all(clone)?;
    run_command(readme_test().env(INSTALLED_FOLDER, installed.join("bin")))?;

    let package = release::build(&outside.path().join("dist"))?;
    run_command(Command::new("dpkg-deb").arg("--extract").arg(package).arg(&unpacked))?;
    run_command(readme_test().env(INSTALLED_FOLDER, unpacked.join("usr/bin")))
}
