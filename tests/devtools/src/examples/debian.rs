//! Makes a Docker image from Debian's packages, with Python and some of its packages. The Docker Engine keeps it for later
//! runs.

use std::process::{Command, Stdio};

use anyhow::Context;
use harness::cargo::{run_command, scratch_dir};
use harness::python::{self, PythonEnv};
use harness::{docker, packages};

use super::output_of;

/// The release of Debian. Its Python is the version for which the packages of [`PythonEnv`] exist.
const RELEASE: &str = "bookworm";
/// Debian packages beside the smallest system.
const PACKAGES: &str = "python3,libgomp1,libquadmath0";

/// Creates an image in this repository unless the Docker Engine has it, and returns its name. The tag names everything that is
/// in the image, so that an older one with other packages is replaced.
pub fn ensure_image(repository: &str, environment: &PythonEnv) -> anyhow::Result<String> {
    let name = format!("{repository}:{}", tag(environment.packages));
    if docker::has_image(&name) {
        return Ok(name);
    }
    packages::ensure_programs(&[("debootstrap", "debootstrap")])?;
    println!("creating the image {name} from Debian's packages");
    let scratch = scratch_dir("debian")?;
    let (system, archive) = (scratch.join("system"), scratch.join("system.tar"));
    let mut command = Command::new("debootstrap");
    command.args(["--variant=minbase", &format!("--include={PACKAGES}"), RELEASE]).arg(&system);
    run_command(command.stdout(Stdio::null())).context("see system/debootstrap/debootstrap.log")?;
    let modules = system.join("usr/lib/python3/dist-packages");
    let install = ["-m", "pip", "install", "-q", "--disable-pip-version-check", "--target"];
    let python = python::interpreter_of(environment)?;
    run_command(Command::new(python).args(install).arg(modules).args(environment.packages))?;
    run_command(Command::new("tar").arg("-C").arg(&system).arg("-cf").arg(&archive).arg("."))?;
    let list = ["image", "ls", "--format", "{{.Repository}}:{{.Tag}}", repository];
    output_of(Command::new("docker").args(list))?.lines().for_each(docker::remove_image);
    run_command(Command::new("docker").arg("import").arg(&archive).arg(&name).stdout(Stdio::null()))?;
    std::fs::remove_dir_all(&scratch).context("cannot remove the files of the image")?;
    let probe = ["run", "--rm", "--network", "none", &name, "python3", "-c", environment.probe];
    let probed = run_command(Command::new("docker").args(probe)).inspect_err(|_| docker::remove_image(&name));
    probed.context("a Debian package is missing in the image")?;
    Ok(name)
}

/// Returns the tag of an image with these packages of Python.
fn tag(packages: &[&str]) -> String {
    let contents = [&[RELEASE, PACKAGES][..], packages].concat().join("-");
    contents.replace(|character: char| !character.is_ascii_alphanumeric() && character != '.', "-")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::ps_lite::MXNET;

    #[test]
    fn the_tag_of_an_image_changes_with_its_packages() {
        let now = tag(MXNET.packages);
        assert_ne!(now, tag(&["mxnet==1.9.2", "numpy==1.23.5"]));
        assert!(now.contains("libquadmath0") && now.len() <= 128, "Docker refuses longer tags: {now}");
    }
}
