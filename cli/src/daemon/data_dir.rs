//! The data directory of a `clusterctl dev` cluster: creates it, and removes it together with the cluster's tasks.
//!
//! Without `--data-dir` the directory is temporary, unless tasks leave data in it. It is then kept, and the next `dev` with the same
//! port continues with it, as it does with that of a cluster that was killed. So it is in a place that outlasts a reboot.

use std::fs::{File, TryLockError};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use agent::agent_loop::{Afterwards, remove_everything};
use agent::options::AgentOptions;
use agent::runtimes::docker::{DockerRuntime, remove_if_denied};
use agent::sandbox::ConfinedDir;
use anyhow::{Context, bail};
use rustix::process::geteuid;
use system::files;
use tracing::warn;
use uuid::Uuid;

/// Prefix of temporary directories. The process id, a dash and a random number follow, so that other users
/// cannot predict the name.
const TEMPORARY_PREFIX: &str = "gantry-dev-";

/// Time for Docker to say what kind it is.
const ENGINE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// Name of the first master's directory. The names for other masters end with a number.
const MASTER_DIR: &str = "master";

/// A file in a temporary directory that says which later cluster continues with it.
const HEIR_FILE: &str = "heir";
/// A file that is in it while the cluster is stopped in good order.
const KEPT_FILE: &str = "kept";

/// The data directory of a dev cluster.
#[derive(Debug)]
pub struct DevDataDir {
    /// The directory.
    pub path: PathBuf,
    /// Whether the directory is removed when the cluster ends, unless its tasks have left data.
    pub temporary: bool,
    /// Marks a temporary directory as in use, until the process ends in any way.
    pub(super) _lock: Option<File>,
}

impl DevDataDir {
    /// Creates the given directory. Otherwise takes the one in `parent` that the last cluster with this REST `port` has left, or
    /// creates a temporary one there.
    pub fn open(given: Option<&Path>, parent: &Path, port: u16) -> anyhow::Result<Self> {
        let temporary = given.is_none();
        let dir = given.map(Path::to_owned).or_else(|| left_dir(parent, port)).unwrap_or_else(|| {
            let (process, random) = (std::process::id(), Uuid::new_v4().as_fields().0);
            parent.join(format!("{TEMPORARY_PREFIX}{process}-{random:08x}"))
        });
        files::make_dir(&dir, files::TRAVERSABLE)
            .with_context(|| format!("cannot create the data directory {}", dir.display()))?;
        // Container labels and sandboxes contain the path, so every way to write it must give the same one.
        let dir =
            dir.canonicalize().with_context(|| format!("cannot use the data directory {}", dir.display()))?;
        let lock = temporary.then(|| lock(&dir)).transpose();
        let lock = lock.with_context(|| format!("cannot lock the data directory {}", dir.display()))?;
        let _unless_it_is_new = std::fs::remove_file(dir.join(KEPT_FILE));
        if temporary {
            std::fs::write(dir.join(HEIR_FILE), heir(port))
                .with_context(|| format!("cannot write to {}", dir.display()))?;
        } else {
            // No other cluster may take a directory that a person has named.
            let _unless_it_was_never_temporary = std::fs::remove_file(dir.join(HEIR_FILE));
        }
        Ok(Self { path: dir, temporary, _lock: lock })
    }

    /// Ends every task of the cluster, which must not be running. Returns whether tasks have left data, and then marks the
    /// directory as kept.
    pub async fn end_tasks(&self) -> anyhow::Result<bool> {
        let mut has_data = false;
        for agent in cluster_dirs(&self.path)?.iter().filter(|path| !is_master(path)) {
            has_data |= remove_everything(options_of(agent), Afterwards::Resumed).await?;
        }
        if has_data {
            std::fs::write(self.path.join(KEPT_FILE), "")?;
        }
        Ok(has_data)
    }

    /// Returns the data directory of a master, counted from 0. The first one has the same name however many
    /// masters there are.
    pub fn master_dir(&self, number: u8) -> PathBuf {
        match number {
            0 => self.path.join(MASTER_DIR),
            number => self.path.join(format!("{MASTER_DIR}-{}", number + 1)),
        }
    }

    /// Returns the number of masters that have a directory.
    pub fn master_count(&self) -> u8 {
        (0..u8::MAX).take_while(|number| self.master_dir(*number).is_dir()).count() as u8
    }

    /// Returns the data directory of an agent, counted from 0.
    pub fn agent_dir(&self, number: u8) -> PathBuf {
        self.path.join(format!("agent-{}", number + 1))
    }
}

/// Returns where temporary data directories are. Docker mounts parts of them into containers, and its snap has a `/tmp` of its own.
pub async fn temporary_parent() -> PathBuf {
    let connecting = tokio::time::timeout(ENGINE_TIMEOUT, DockerRuntime::is_snap_at(None));
    let home = std::env::var_os("HOME").map(PathBuf::from).filter(|home| home.is_dir());
    let lasting = match home {
        Some(home) if connecting.await == Ok(true) => return home.join("snap/docker/common"),
        _ if std::env::var_os("TMPDIR").is_some() => None,
        // The tasks of root may run as other users, who cannot enter its home.
        _ if geteuid().is_root() => Some(PathBuf::from("/var/lib/gantry-dev")),
        home => home.map(|home| home.join(".local/state/gantry")),
    };
    match lasting {
        Some(parent) if std::fs::DirBuilder::new().recursive(true).mode(0o755).create(&parent).is_ok() => {
            parent
        }
        _ => std::env::temp_dir(),
    }
}

/// Identifies the clusters that continue one another. Several people may start theirs as root.
fn heir(port: u16) -> String {
    format!("{port} {}\n", std::env::var("HOME").unwrap_or_default())
}

/// Returns the directory in `parent` that the last cluster with this REST port has left.
pub fn left_dir(parent: &Path, port: u16) -> Option<PathBuf> {
    let is_heir =
        |dir: &PathBuf| std::fs::read_to_string(dir.join(HEIR_FILE)).is_ok_and(|text| text == heir(port));
    unused_dirs(parent).find(is_heir)
}

fn options_of(agent_dir: &Path) -> AgentOptions {
    AgentOptions::new(Vec::new(), agent_dir.to_owned(), IpAddr::V4(Ipv4Addr::LOCALHOST))
}

/// Ends every task of the cluster in `dir`, which must not be running, and removes the directories of its
/// masters and agents. Other files stay.
pub async fn remove(dir: &Path) -> anyhow::Result<()> {
    if cluster_dirs(dir)?.is_empty() {
        bail!("{} holds no cluster of `clusterctl dev`: nothing was removed", dir.display());
    }
    remove_any(dir).await
}

/// Does the same as [`remove`], and accepts a directory in which no cluster was created yet.
pub async fn remove_any(dir: &Path) -> anyhow::Result<()> {
    let dirs = cluster_dirs(dir)?;
    // The masters' logs are removed last: while one exists, an interrupted removal can be repeated.
    for path in dirs.iter().filter(|path| !is_master(path)) {
        remove_everything(options_of(path), Afterwards::Deleted).await?;
        remove_all(path).await?;
    }
    for master in dirs.iter().filter(|path| is_master(path)) {
        remove_all(master).await?;
    }
    for name in [HEIR_FILE, KEPT_FILE] {
        let _if_it_is_there = std::fs::remove_file(dir.join(name));
    }
    if let Err(error) = std::fs::remove_dir(dir) {
        warn!(dir = %dir.display(), %error, "data directory not removed: it holds other files, or removing \
            it failed");
    }
    Ok(())
}

/// Removes a directory tree. A task may have made it too deep for a recursive function, and what containers have written belongs to
/// other users.
async fn remove_all(dir: &Path) -> anyhow::Result<()> {
    let tree = dir.to_owned();
    let remove = move || {
        let parent = ConfinedDir::open(tree.parent().unwrap_or(&tree))?;
        let removed = parent.remove_tree(tree.file_name().unwrap_or_default());
        removed.or_else(|error| remove_if_denied(None, &tree, error))
    };
    system::tasks::spawn_blocking(remove).await?.with_context(|| format!("cannot remove {}", dir.display()))
}

fn is_master(path: &Path) -> bool {
    path.file_name().is_some_and(|name| is_master_name(&name.to_string_lossy()))
}

fn is_master_name(name: &str) -> bool {
    let number = name.strip_prefix(MASTER_DIR).map(|rest| rest.strip_prefix('-').map(str::parse::<u8>));
    matches!(number, Some(Some(Ok(_)))) || name == MASTER_DIR
}

/// Returns the directories of masters and agents in `dir`.
fn cluster_dirs(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let unreadable = || format!("cannot read {}", dir.display());
    let mut dirs = Vec::new();
    for entry in std::fs::read_dir(dir).with_context(unreadable)? {
        let entry = entry.with_context(unreadable)?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let number = name.strip_prefix("agent-").map(str::parse::<u8>);
        if entry.file_type()?.is_dir() && (is_master_name(&name) || matches!(number, Some(Ok(_)))) {
            dirs.push(entry.path());
        }
    }
    Ok(dirs)
}

/// Locks a temporary data directory. The system releases the lock when the file is closed, also when the process is
/// killed.
fn lock(dir: &Path) -> io::Result<File> {
    let file = File::open(dir)?;
    file.lock()?;
    Ok(file)
}

/// Returns the temporary data directories in `parent` that killed clusters of this user left behind. Tasks of such a
/// cluster may still run, so `dev` names the directory when it starts.
pub fn abandoned_dirs(parent: &Path) -> Vec<PathBuf> {
    unused_dirs(parent).filter(|dir| !dir.join(KEPT_FILE).exists()).collect()
}

/// Returns the temporary data directories of this user in `parent` whose clusters don't run.
fn unused_dirs(parent: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = std::fs::read_dir(parent).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| is_unused(path))
}

/// The process id in the name does not tell whether the cluster runs: the id stays in use until the parent process has waited for
/// the killed one, and another process may have it later.
fn is_unused(path: &Path) -> bool {
    let has_name = path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(TEMPORARY_PREFIX));
    let is_own = || path.symlink_metadata().is_ok_and(|found| found.uid() == geteuid().as_raw());
    // A cluster locks its directory before it creates others in it.
    let holds_cluster = || cluster_dirs(path).is_ok_and(|dirs| !dirs.is_empty());
    has_name && is_own() && holds_cluster() && !is_locked(path)
}

fn is_locked(dir: &Path) -> bool {
    File::open(dir).is_ok_and(|dir| matches!(dir.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_abandoned_when_its_lock_is_free() {
        let parent = tempfile::tempdir().unwrap();
        // A killed process has its id until its parent has waited for it, as this process has.
        let name = format!("{TEMPORARY_PREFIX}{}-0a1b2c3d", std::process::id());
        let dir = parent.path().join(name);
        std::fs::create_dir_all(dir.join("master")).unwrap();
        std::fs::create_dir(parent.path().join(format!("{TEMPORARY_PREFIX}1-empty"))).unwrap();
        let lock = lock(&dir).unwrap();
        assert_eq!(abandoned_dirs(parent.path()), Vec::<PathBuf>::new());
        drop(lock);
        assert_eq!(abandoned_dirs(parent.path()), [dir]);
    }

    #[tokio::test]
    async fn only_the_directories_of_a_cluster_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("agent-1"), "a file of that name").unwrap();
        std::fs::create_dir(dir.path().join("agent-x")).unwrap();
        let refused = remove(dir.path()).await.unwrap_err().to_string();
        assert!(refused.contains("holds no cluster"), "{refused}");
        assert!(dir.path().join("agent-x").is_dir());

        for name in ["master", "master-2", "master-x"] {
            std::fs::create_dir(dir.path().join(name)).unwrap();
        }
        remove(dir.path()).await.unwrap();
        assert!(!dir.path().join("master").exists() && !dir.path().join("master-2").exists());
        assert!(dir.path().join("master-x").is_dir(), "not the cluster's");
        assert!(dir.path().join("agent-x").is_dir(), "not the cluster's");
    }
}
