//! Finds, installs and starts a Docker Engine, and creates images from programs of this machine.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use crate::cargo::scratch_dir;
use crate::packages::{self, PackagedProgram};
use crate::{Claim, http, stop};

/// The engine, and what it needs.
pub const PROGRAMS: [PackagedProgram; 2] = [("dockerd", "docker.io"), ("iptables", "iptables")];
/// Maximum time until `dockerd` answers.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the socket of the engine: `DOCKER_HOST`, or the default path.
pub fn socket() -> PathBuf {
    let host = std::env::var("DOCKER_HOST").unwrap_or_default();
    PathBuf::from(host.strip_prefix("unix://").unwrap_or("/var/run/docker.sock"))
}

/// Checks that an engine answers; the error is the reason why not.
pub fn ping() -> Result<(), String> {
    match http::unix(&socket(), "GET", "/_ping", "text/plain", &[]) {
        Ok(answer) if answer.status == 200 => Ok(()),
        Ok(answer) => Err(format!("{} answers {}", socket().display(), answer.status)),
        Err(error) => Err(format!("{error:#}")),
    }
}

/// Pid files of `dockerd` and its `containerd`.
const PID_FILES: [(&str, &str); 2] =
    [("/var/run/docker.pid", "dockerd"), ("/var/run/docker/containerd/containerd.pid", "containerd")];

/// Removes a pid file that does not name a running `program`. A killed engine leaves its pid files, and the
/// next engine refuses to start if another process has the same pid by now.
fn remove_if_stale(file: &Path, program: &str) {
    let Ok(pid) = std::fs::read_to_string(file) else { return };
    let name = std::fs::read_to_string(format!("/proc/{}/comm", pid.trim())).unwrap_or_default();
    if name.trim() != program {
        let _ = std::fs::remove_file(file);
    }
}

/// A use of the machine's engine. If this program has started the engine, dropping it stops the engine, unless another run of the
/// tests uses it by then.
pub struct DockerEngine {
    started: Option<Child>,
    /// Each user has a shared lock on the folder of the engine's socket.
    users: File,
}

impl DockerEngine {
    /// Uses the engine that runs, or installs Debian's `docker.io` and starts `dockerd` if that is possible.
    pub fn ensure() -> anyhow::Result<Self> {
        let _turn = Claim::wait_for("start of the engine")?;
        let folder = socket().parent().context("DOCKER_HOST names no socket")?.to_owned();
        let users = File::open(&folder).with_context(|| folder.display().to_string())?;
        users.lock_shared()?;

        let Err(reason) = ping() else { return Ok(Self { started: None, users }) };
        if !is_root() {
            bail!(
                "no Docker Engine answers ({reason}). The tests need one: start it (`sudo systemctl start \
                 docker`) and join the group `docker`, or run this command as root on Debian, which \
                 installs and starts it"
            );
        }
        packages::ensure_programs(&PROGRAMS)?;
        Self::start(users)
    }

    fn start(users: File) -> anyhow::Result<Self> {
        for (file, program) in PID_FILES {
            remove_if_stale(Path::new(file), program);
        }
        let log = scratch_dir("dockerd")?.join("dockerd.log");
        eprintln!("starting dockerd (log: {})", log.display());
        let file = File::create(&log)?;
        let child = Command::new("dockerd")
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn()
            .context("cannot run dockerd")?;
        let mut engine = Self { started: Some(child), users };
        let deadline = Instant::now() + START_TIMEOUT;
        while ping().is_err() {
            let ended = engine.started.as_mut().and_then(|child| child.try_wait().ok().flatten());
            if ended.is_some() || Instant::now() > deadline {
                bail!("dockerd does not answer; see its log {}", log.display());
            }
            std::thread::sleep(Duration::from_millis(200));
        }
        Ok(engine)
    }
}

impl Drop for DockerEngine {
    fn drop(&mut self) {
        let Some(child) = &mut self.started else { return };
        if self.users.unlock().is_err() || self.users.try_lock().is_err() {
            eprintln!("dockerd (process {}) keeps running for another run of the tests", child.id());
            return;
        }
        stop::send_signal(child.id(), libc::SIGTERM);
        let _ = child.wait();
    }
}

/// Returns whether this process runs as root.
#[allow(unsafe_code, reason = "the standard library has no such function")]
pub fn is_root() -> bool {
    // SAFETY: the function has no arguments, accesses no memory of ours, and cannot fail.
    unsafe { libc::geteuid() == 0 }
}

/// Finds a program in `PATH`, `/usr/sbin` and `/sbin`.
pub fn which(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let sbin = ["/usr/sbin".into(), "/sbin".into()];
    std::env::split_paths(&path).chain(sbin).map(|dir: PathBuf| dir.join(program)).find(|file| file.is_file())
}

/// Creates an image `FROM scratch` that contains and starts one static program.
pub fn create_image(name: &str, program: &Path) -> anyhow::Result<()> {
    create_image_with(name, program, &[])
}

/// Like [`create_image`], with further instructions of a Dockerfile.
pub fn create_image_with(name: &str, program: &Path, instructions: &[String]) -> anyhow::Result<()> {
    let file = program.file_name().and_then(|name| name.to_str()).context("a program has a name")?;
    let entry_point = format!("ENTRYPOINT [\"/{file}\"]");
    import_image(name, &[(file.into(), program.to_owned())], &[&[entry_point], instructions].concat())
}

/// Creates an image with these programs of the machine in `/bin`, and with the libraries that they need.
pub fn create_image_of_programs(name: &str, programs: &[PathBuf]) -> anyhow::Result<()> {
    let mut files = BTreeSet::new();
    for program in programs {
        let file = program.file_name().context("a program has a name")?;
        files.insert((Path::new("bin").join(file), program.clone()));
        let libraries = String::from_utf8(Command::new("ldd").arg(program).output()?.stdout)?;
        let paths = libraries.split_whitespace().filter_map(|word| Some((word.strip_prefix('/')?, word)));
        files.extend(paths.map(|(inside, outside)| (inside.into(), outside.into())));
    }
    import_image(name, &Vec::from_iter(files), &[])
}

/// Creates an image from executable files, each with its path in the image and that on the machine.
fn import_image(name: &str, files: &[(PathBuf, PathBuf)], instructions: &[String]) -> anyhow::Result<()> {
    let mut archive = tar::Builder::new(Vec::new());
    for (inside, outside) in files {
        let mut header = tar::Header::new_gnu();
        let bytes = std::fs::read(outside).with_context(|| format!("cannot read {}", outside.display()))?;
        header.set_size(bytes.len() as u64);
        header.set_mode(0o755);
        header.set_cksum();
        archive.append_data(&mut header, inside, bytes.as_slice())?;
    }
    // Docker writes /etc/resolv.conf and /etc/hosts itself, but only if the directory exists.
    append_directory(&mut archive, "etc/")?;
    append_directory(&mut archive, "tmp/")?;
    let (repository, tag) = name.rsplit_once(':').unwrap_or((name, "latest"));
    let mut path = format!("/images/create?fromSrc=-&repo={repository}&tag={tag}");
    for instruction in instructions {
        path.push_str("&changes=");
        path.push_str(&instruction.replace(' ', "%20").replace('"', "%22"));
    }
    let answer = http::unix(&socket(), "POST", &path, "application/x-tar", &archive.into_inner()?)?;
    if answer.status != 200 || answer.body.contains("\"error\"") {
        bail!("the engine refuses the image {name}: {} {}", answer.status, answer.body.trim());
    }
    Ok(())
}

fn append_directory(archive: &mut tar::Builder<Vec<u8>>, path: &str) -> anyhow::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Directory);
    header.set_size(0);
    header.set_mode(0o755);
    header.set_cksum();
    Ok(archive.append_data(&mut header, path, std::io::empty())?)
}

/// Returns whether the engine has an image.
pub fn has_image(name: &str) -> bool {
    let answer = http::unix(&socket(), "GET", &format!("/images/{name}/json"), "text/plain", &[]);
    answer.is_ok_and(|answer| answer.status == 200)
}

/// Removes an image if it exists.
pub fn remove_image(name: &str) {
    let _ = http::unix(&socket(), "DELETE", &format!("/images/{name}?force=true"), "text/plain", &[]);
}

/// Returns Debian's registry. The first call downloads it, so that must come before a test enters its namespaces.
pub fn registry_program() -> anyhow::Result<PathBuf> {
    let folder = crate::cargo::root().join("target/xtask/registry");
    let program = folder.join("usr/bin/docker-registry");
    crate::packages::ensure_unpacked("docker-registry", &folder, &program)?;
    Ok(program)
}
