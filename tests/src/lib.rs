//! Helpers that the tests of whole clusters share in addition to the [`harness`]: Docker images of the test
//! programs, and tests that run in namespaces of their own. The tests themselves are in `tests/`.

pub mod in_process;
pub mod machines;
pub mod system_resolver;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use anyhow::{Context, bail, ensure};
pub use faults::machines::{SshMachines, start_engine};
use faults::namespace;
use harness::{docker, http, programs_dir};
use serde_json::Value;

/// Size of a [`noise_block`]. A write of this size to a pipe is atomic.
pub const NOISE_BLOCK_BYTES: usize = 4096;

/// Returns random bytes that only depend on `number`.
pub fn noise_block(number: usize) -> Vec<u8> {
    let mut block = vec![0; NOISE_BLOCK_BYTES];
    fastrand::Rng::with_seed(number as u64).fill(&mut block);
    block
}

/// A Docker image with one of the test programs. It is removed when dropped, together with its containers.
pub struct TestImage(pub String);

impl TestImage {
    /// Builds an image of the program `probe` or `actor`; `name` distinguishes it from those of other tests.
    /// Fails without Docker.
    pub fn new(program: &str, name: &str) -> anyhow::Result<Self> {
        Self::with(program, name, &[])
    }

    /// Builds an image whose containers serve HTTP on this port without any arguments.
    pub fn serving(port: u16, name: &str) -> anyhow::Result<Self> {
        Self::with("actor", name, &["CMD [\"serve\"]".to_owned(), format!("ENV ACTOR_PORT={port}")])
    }

    /// Like [`Self::new`], with further instructions of a Dockerfile.
    pub fn with(program: &str, name: &str, instructions: &[String]) -> anyhow::Result<Self> {
        if let Err(why) = docker::ping() {
            bail!(
                "no Docker Engine answers ({why}): run the tests with `cargo xtask test`, which starts one"
            );
        }
        let image = Self::named(name);
        docker::create_image_with(&image.0, &programs_dir()?.join(program), instructions)?;
        Ok(image)
    }

    /// Returns an image that the test has yet to build, with a name that no other run of the test has.
    pub fn named(name: &str) -> Self {
        Self(format!("gantry-test/{name}-{}:latest", std::process::id()))
    }
}

impl Drop for TestImage {
    fn drop(&mut self) {
        for (_, id, _) in containers(&docker::socket(), &self.0).unwrap_or_default() {
            let _ =
                docker_request(&docker::socket(), "DELETE", &format!("/containers/{id}?force=true&v=true"));
        }
        docker::remove_image(&self.0);
    }
}

/// Sends a request to a Docker Engine. Returns the JSON of the response.
pub fn docker_request(socket: &Path, method: &str, path: &str) -> anyhow::Result<Value> {
    http::unix(socket, method, path, "application/json", &[])?.success()
}

/// Returns all containers of an image, also stopped ones, as (task id, container id, state).
pub fn containers(socket: &Path, image: &str) -> anyhow::Result<BTreeSet<(String, String, String)>> {
    let all = docker_request(socket, "GET", "/containers/json?all=true")?;
    let ours = all.as_array().into_iter().flatten().filter(|container| container["Image"] == image);
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    Ok(ours
        .map(|container| {
            (text(&container["Labels"]["gantry.task"]), text(&container["Id"]), text(&container["State"]))
        })
        .collect())
}

/// Runs the body of the current test in namespaces of its own (see [`namespace`]): the test starts itself once
/// more inside them. The body gets a scratch directory.
pub fn in_namespace(body: impl FnOnce(&Path) -> anyhow::Result<()>) -> anyhow::Result<()> {
    if let Some(scratch) = namespace::current_scratch() {
        namespace::initialize()?;
        return body(&scratch);
    }
    // A name that selects no test would pass.
    let test = std::thread::current().name().filter(|name| name.contains("::")).map(OsString::from);
    let test = test.context("only the thread of a test has its name")?;
    // A process has one scratch directory, and without nextest its threads run several tests.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock();
    let status = namespace::run_inside(&[test, "--exact".into(), "--nocapture".into()])?;
    ensure!(status.success(), "the test failed inside its namespaces: {status}");
    Ok(())
}

/// Runs a test in namespaces with so many Debian machines. `m3` accepts SSH only from `m1`. `GANTRY_TESTED_PROGRAM`
/// names another `clusterctl` than that of this build.
pub fn on_ssh_machines(
    count: u8,
    body: impl FnOnce(&SshMachines) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    SshMachines::download()?;
    in_namespace(|scratch| {
        let built = programs_dir()?.join("clusterctl");
        let program = std::env::var_os("GANTRY_TESTED_PROGRAM").map_or(built, PathBuf::from);
        let machines = SshMachines::boot(count, &program, scratch)?;
        if count >= 3 {
            machines.shell("printf 'Host m3\nProxyJump m1\n' >>.ssh/config")?;
            machines.on("m3", "iptables -A INPUT -p tcp --dport 22 ! -s 10.99.0.10 -j REJECT")?;
        }
        body(&machines)
    })
}
