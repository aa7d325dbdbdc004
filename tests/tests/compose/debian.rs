//! Assembles the images of the real applications from Debian's packages.

use std::path::{Path, PathBuf};
use std::process::Command;

use harness::debian;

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
    /// Downloads the system unless an earlier run has. That needs a network, which the namespaces of a test lack.
    pub fn download(&self) -> anyhow::Result<()> {
        debian::system(self.packages).map(drop)
    }

    /// Builds the images in the local Docker.
    pub fn build_images(&self) -> anyhow::Result<()> {
        let base = format!("gantry-test/debian-{}", self.name);
        succeeding(Command::new("docker").arg("import").arg(debian::system(self.packages)?).arg(base))?;
        for image in self.images {
            let (file, tag) = (format!("{}.Dockerfile", self.name), format!("gantry-test/{image}"));
            let args = ["build", "--file", &file, "--target", image, "--tag", &tag, "."];
            succeeding(Command::new("docker").args(args).current_dir(fixture("images")))?;
        }
        Ok(())
    }
}
