//! `cargo xtask current-docker`: runs the container tests against the Docker of Debian sid, with the containerd image store.
//!
//! `mmdebstrap` unpacks sid's packages into a directory; nothing is installed on the machine. The tests and the daemon run in
//! network and mount namespaces of their own, with an empty `/run`, so the machine's Docker is neither used nor disturbed.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, ensure};
use faults::namespace;
use harness::cargo::{self, cargo, run_command};
use harness::docker::{self, DockerEngine};
use harness::{http, packages, stop};

/// Options of `cargo xtask current-docker`.
#[derive(clap::Args)]
pub struct CurrentDockerArgs {
    /// Directory with Debian sid; by default `target/xtask/sid`. It is created if it is missing: delete it to get newer packages.
    #[arg(long, value_name = "DIR")]
    root: Option<PathBuf>,
    /// Debian mirror to download from; by default the one that apt uses.
    #[arg(long, value_name = "URL")]
    mirror: Option<String>,
    /// Arguments for `cargo nextest run`, such as a filter.
    #[arg(last = true)]
    rest: Vec<String>,
}

/// The tests that start containers.
const CONTAINER_TESTS: &str = "binary(runtimes) and test(/^(docker|agent_loop)::/) \
    or binary(clusters) and test(/^(docker_bridge|failure_modes|app_documents)::/)";

/// Takes the place of `dockerd`, also in tests that start a daemon of their own. Only the daemon sees sid's `/usr`. All other
/// paths stay those of the machine, because tests mount their directories into containers. `/run` is shared, because the
/// agent enters the network namespaces that the daemon mounts there.
const DOCKERD: &str = r#"#!/bin/sh
mount --make-shared /run && exec unshare --mount --propagation unchanged sh -c '
  mount --make-slave "$(stat --format %m /usr)" && mount --bind "$(dirname "$0")/../usr" /usr &&
  PATH=/usr/sbin:/usr/bin exec dockerd --feature containerd-snapshotter=true "$@"' "$0" "$@"
"#;

/// Runs the tests.
pub fn run(options: &CurrentDockerArgs) -> anyhow::Result<ExitCode> {
    ensure!(docker::is_root(), "only root can create namespaces: run this command as root");
    packages::ensure_programs(&namespace::PROGRAMS)?;
    let root = options.root.clone().unwrap_or_else(|| cargo::root().join("target/xtask/sid"));
    if !root.join("usr/sbin/dockerd").exists() {
        download(&root, options.mirror.as_deref())?;
    }
    // There is no network in the namespaces.
    run_command(cargo().args(["build-for-tests", "--bins"]))?;
    run_command(tests().arg("--no-run"))?;
    let wrapper = root.canonicalize()?.join("wrapper");
    fs::create_dir_all(&wrapper)?;
    fs::write(wrapper.join("dockerd"), DOCKERD)?;
    fs::set_permissions(wrapper.join("dockerd"), fs::Permissions::from_mode(0o755))?;
    isolate(&wrapper, &cargo::scratch_dir("current-docker")?)?;
    // Ctrl-C ends the tests, and this program then stops the daemon.
    stop::catch_signals();
    let _engine = DockerEngine::ensure()?;
    println!("{}", describe_engine()?);
    run_command(tests().arg("--no-fail-fast").args(&options.rest))?;
    Ok(ExitCode::SUCCESS)
}

fn tests() -> Command {
    let mut command = cargo();
    command.args(["nextest", "run"]).args(super::PACKAGES);
    command.args(["--test", "runtimes", "--test", "clusters", "--filterset", CONTAINER_TESTS]);
    command
}

fn download(root: &Path, mirror: Option<&str>) -> anyhow::Result<()> {
    packages::ensure_programs(&[("mmdebstrap", "mmdebstrap")])?;
    let mirror = mirror.map_or_else(mirror_of_apt, |mirror| Ok(mirror.to_owned()))?;
    // An interrupted download must not pass for a complete one.
    let partial = root.with_extension("partial");
    if partial.exists() {
        // After a crash, mmdebstrap may have left the machine's /dev mounted in it.
        run_command(Command::new("rm").args(["-r", "--one-file-system"]).arg(&partial))?;
    }
    fs::create_dir_all(&partial)?;
    // mmdebstrap ignores the machine's apt configuration, which a proxy or a snapshot mirror depends on.
    let settings = output_lines(
        "apt-config",
        &["dump", "Acquire::http", "Acquire::https", "Acquire::Check-Valid-Until"],
    )?;
    let mut command = Command::new("mmdebstrap");
    command.args(settings.iter().map(|setting| format!("--aptopt={setting}")));
    command.args(["--variant=essential", "--include=docker.io,iptables,ca-certificates,procps", "sid"]);
    run_command(command.arg(&partial).arg(mirror))?;
    Ok(fs::rename(partial, root)?)
}

fn mirror_of_apt() -> anyhow::Result<String> {
    let mirrors = output_lines("apt-get", &["indextargets", "--format", "$(REPO_URI)", "Label: Debian"])?;
    mirrors
        .into_iter()
        .next()
        .context("apt knows no Debian mirror: run `apt-get update`, or name one with --mirror")
}

fn output_lines(program: &str, args: &[&str]) -> anyhow::Result<Vec<String>> {
    let output =
        Command::new(program).args(args).output().with_context(|| format!("cannot run {program}"))?;
    Ok(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect())
}

/// Moves this process, and those that it starts, into new namespaces in which `dockerd` is the one in `wrapper`, has no
/// configuration, and keeps its data in `data`.
#[allow(unsafe_code, reason = "the standard library has no safe way to do either")]
fn isolate(wrapper: &Path, data: &Path) -> anyhow::Result<()> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let path = std::env::join_paths([wrapper.to_owned()].into_iter().chain(std::env::split_paths(&path)))?;
    // SAFETY: this program has started no thread that could read the environment, and `unshare` takes no pointers.
    let result = unsafe {
        std::env::set_var("PATH", path);
        std::env::remove_var("DOCKER_HOST");
        libc::unshare(libc::CLONE_NEWNS | libc::CLONE_NEWNET)
    };
    ensure!(result == 0, "cannot create namespaces: {}", std::io::Error::last_os_error());
    // Mounts are private first, so that none reaches the machine, and then shared, so that the daemon sees those of tests.
    let setup = r#"mount --make-rprivate / && mount --make-rshared / && ip link set lo up &&
        mkdir -p /etc/docker /var/lib/docker && mount --bind "$0" /var/lib/docker &&
        mount -t tmpfs tmpfs /etc/docker && mount -t tmpfs tmpfs /run"#;
    run_command(Command::new("sh").args(["-c", setup]).arg(data))
}

/// Returns the versions of the Engine's components. Fails if it does not use the containerd image store.
fn describe_engine() -> anyhow::Result<String> {
    let get = |path| http::unix(&docker::socket(), "GET", path, "text/plain", &[]);
    ensure!(
        get("/info")?.body.contains("io.containerd.snapshotter."),
        "Docker does not use the containerd image store"
    );
    let version: serde_json::Value = serde_json::from_str(&get("/version")?.body)?;
    let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    let components = version["Components"].as_array().into_iter().flatten();
    let components: Vec<_> =
        components.map(|part| format!("{} {}", text(&part["Name"]), text(&part["Version"]))).collect();
    Ok(format!("Docker with the containerd image store: {}", components.join(", ")))
}
