//! Assembles the images of the real applications from Debian's packages.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use harness::{cargo, packages};

use super::succeeding;

/// A Debian system with the programs of one application, and the images that `images/NAME.Dockerfile` makes of it.
pub struct DebianSystem {
    pub name: &'static str,
    pub packages: &'static str,
    pub images: &'static [&'static str],
}

/// Returns a directory next to this file.
pub fn fixture(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compose").join(path)
}

impl DebianSystem {
    fn archive(&self) -> PathBuf {
        cargo::root().join("target/debian-systems").join(format!("{}.tar", self.packages.replace(',', "+")))
    }

    /// Downloads the system unless an earlier run has. That needs a network, which the namespaces of a test lack.
    pub fn download(&self) -> anyhow::Result<()> {
        let archive = self.archive();
        if archive.exists() {
            return Ok(());
        }
        packages::ensure_programs(&[("mmdebstrap", "mmdebstrap")])?;
        fs::create_dir_all(archive.parent().context("no directory")?)?;
        let mirrors = succeeding(Command::new("apt-get").args([
            "indextargets",
            "--format",
            "$(REPO_URI)",
            "Label: Debian",
        ]))?;
        let mirror = mirrors.lines().next().context("apt knows no Debian mirror: run `apt-get update`")?;
        // mmdebstrap ignores the machine's settings of apt, such as its proxy.
        let settings =
            succeeding(Command::new("apt-config").args(["dump", "Acquire::http", "Acquire::https"]))?;
        let partial = archive.with_extension("partial.tar");
        let mut command = Command::new("mmdebstrap");
        command.args(settings.lines().map(|setting| format!("--aptopt={setting}")));
        command.args(["--variant=essential", "--dpkgopt=path-exclude=/usr/share/doc/*"]);
        command.arg("--dpkgopt=path-exclude=/usr/share/locale/*").arg(format!("--include={}", self.packages));
        succeeding(command.arg("bookworm").arg(&partial).arg(mirror))?;
        Ok(fs::rename(partial, archive)?)
    }

    /// Builds the images in the local Docker.
    pub fn build_images(&self) -> anyhow::Result<()> {
        let base = format!("gantry-test/debian-{}", self.name);
        succeeding(Command::new("docker").arg("import").arg(self.archive()).arg(base))?;
        for image in self.images {
            let (file, tag) = (format!("{}.Dockerfile", self.name), format!("gantry-test/{image}"));
            let args = ["build", "--file", &file, "--target", image, "--tag", &tag, "."];
            succeeding(Command::new("docker").args(args).current_dir(fixture("images")))?;
        }
        Ok(())
    }
}
