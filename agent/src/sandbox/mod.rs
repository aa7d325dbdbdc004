//! The sandboxes of tasks: directories that are created before a task starts, hold its artifacts and logs,
//! and are kept for some time after it has ended.

pub mod fetch;
pub mod log;
pub(crate) mod recording;
pub mod retention;
pub(crate) mod spool;
pub(crate) mod task_files;
pub(crate) mod task_view;
pub(crate) mod workdir;

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use base::ids::TaskId;
use base::time::Timestamp;
use system::files;

pub use fetch::{FetchRules, FetchUsers, fetch};
pub use fs_tree::{ConfinedDir, PackSource, confined_dir, pack, unpack_copy};

use crate::host::user::UnixUser;
use crate::task::task_key::task_key;

/// Where a container sees its sandbox, as under Mesos.
pub(crate) const SANDBOX: &str = "/mnt/mesos/sandbox";

/// Mode of sandboxes in the private directory, which already excludes other users. Containers may run as any
/// user.
const INNER_MODE: u32 = 0o755;

/// Mode of an ephemeral volume. Its containers may run as different users, and only they get to it.
const VOLUME_MODE: u32 = 0o777;

/// The directory of sandboxes with users of their own, in the agent's data directory.
pub(crate) const SHARED_DIR: &str = "sandboxes";

/// All sandboxes of one agent.
#[derive(Clone, Debug)]
pub struct Sandboxes {
    /// Holds the sandboxes of process tasks with their own user. All users can traverse this directory, so
    /// each sandbox is closed to others.
    shared: PathBuf,
    /// Holds the sandboxes of containers and of tasks that run as the agent's user. Only that user can enter this directory.
    private: PathBuf,
}

impl Sandboxes {
    /// Opens the sandbox directories below a data directory, creating them if necessary.
    pub fn open(data_dir: &Path) -> io::Result<Self> {
        let open = |name| {
            let dir = data_dir.join(name);
            files::make_dir(&dir, files::PRIVATE)?;
            fs::canonicalize(dir)
        };
        Ok(Self { shared: open(SHARED_DIR)?, private: open("private-sandboxes")? })
    }

    /// The path at which a task's sandbox has to be created. `has_user`: the task is a process with a user of
    /// its own.
    pub fn new_path(&self, task: &TaskId, has_user: bool) -> PathBuf {
        if has_user { &self.shared } else { &self.private }.join(task_key(task))
    }

    /// The path of the sandbox `name` of a container.
    pub fn of_container(&self, name: &str) -> PathBuf {
        self.private.join(name)
    }

    /// The path of a task's existing sandbox. If there is none, the path does not exist either.
    pub fn path(&self, task: &TaskId) -> PathBuf {
        let private = self.new_path(task, false);
        if private.exists() { private } else { self.new_path(task, true) }
    }

    /// Creates a sandbox at its [`Self::new_path`]; an existing one keeps its files. `owner` is its user, `None`
    /// the agent's own. The first sandbox of a process with an owner makes the directories above traversable for all
    /// users (mode `x`).
    pub fn create(&self, sandbox: &Path, owner: Option<&UnixUser>) -> io::Result<()> {
        let is_private = sandbox.starts_with(&self.private);
        let mode = if is_private { INNER_MODE } else { files::PRIVATE };
        fs::DirBuilder::new().recursive(true).mode(mode).create(sandbox)?;
        fs::set_permissions(sandbox, fs::Permissions::from_mode(mode))?;
        if let Some(owner) = owner {
            owner.chown(sandbox)?;
        }
        if owner.is_some() && !is_private {
            for parent in self.shared.ancestors().take(2) {
                fs::set_permissions(parent, fs::Permissions::from_mode(files::TRAVERSABLE))?;
            }
            if let Some(closed) = closed_parent(&self.shared) {
                tracing::warn!(
                    sandbox = %sandbox.display(),
                    "the user of a task cannot reach its sandbox: run `chmod o+x {}`, or choose another --data-dir",
                    closed.display()
                );
            }
        }
        Ok(())
    }

    /// Creates an ephemeral volume in the `sandbox` of a whole task. An existing one keeps its files and its mode.
    pub(crate) fn create_volume(&self, sandbox: &Path, name: &str) -> io::Result<()> {
        self.create(sandbox, None)?;
        let (sandbox, name) = (ConfinedDir::open(sandbox)?, Path::new(name));
        sandbox.open_dir(name).map(drop).or_else(|_| sandbox.create_directories(name)?.set_mode(VOLUME_MODE))
    }

    /// Restricts access to sandboxes that older releases left open to all users. Those of containers are
    /// moved to the private directory, because containers may run as any user.
    pub(crate) fn close_old(&self, is_container: impl Fn(&str) -> bool) -> io::Result<()> {
        for entry in fs::read_dir(&self.shared)?.flatten() {
            let (name, path) = (entry.file_name(), entry.path());
            if entry.metadata()?.mode() & 0o077 == 0 {
                continue;
            }
            match is_container(&name.to_string_lossy()) {
                true => fs::rename(path, self.private.join(name))?,
                false => fs::set_permissions(path, fs::Permissions::from_mode(files::PRIVATE))?,
            }
        }
        Ok(())
    }

    /// Marks the sandbox `name` of an ended task with the time of its end; returns whether there is one. A
    /// restarted agent reads it with [`Self::ended_at`].
    pub(crate) fn mark_ended(&self, name: &str, at: Timestamp) -> bool {
        let found = [&self.private, &self.shared].map(|root| File::open(root.join(name)));
        let Some(sandbox) = found.into_iter().find_map(Result::ok) else { return false };
        let at = SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(at.millis()));
        let _only_needed_after_a_restart = at.map(|at| sandbox.set_modified(at));
        true
    }

    /// The time at which the task of the sandbox `name` ended, if it has ended.
    pub fn ended_at(&self, name: &str) -> Option<Timestamp> {
        let found = [&self.shared, &self.private].map(|root| fs::metadata(root.join(name)));
        let changed = found.into_iter().find_map(Result::ok)?.modified().ok()?;
        let millis = changed.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_millis();
        Some(Timestamp::from_millis(u64::try_from(millis).ok()?))
    }

    /// Measures the disk space that the sandbox `name` takes. Stops counting when it is more than `enough` bytes.
    pub fn disk_usage(&self, name: &str, enough: u64) -> u64 {
        let used = |root: &PathBuf| ConfinedDir::open(&root.join(name))?.disk_usage(enough);
        let found = [&self.shared, &self.private].into_iter().filter_map(|root| used(root).ok());
        found.map(|usage| usage.bytes).sum()
    }

    /// Removes the sandbox `name`, if it exists.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        self.remove_within(name, Duration::MAX).map(drop)
    }

    /// Like [`Self::remove`], but ends after about this time. Returns whether the sandbox is gone; if not, the next call goes
    /// on.
    pub(crate) fn remove_within(&self, name: &str, time: Duration) -> io::Result<bool> {
        spool::remove(&spool::path(&self.private.join(name)))?;
        let links = task_files::mount_links(&self.private.join(name));
        if links.exists() {
            fs::remove_dir_all(links)?;
        }
        for root in [&self.shared, &self.private] {
            if !ConfinedDir::open(root)?.remove_tree_within(OsStr::new(name), time)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Removes a file or a directory of the sandbox `name`, if it exists.
    pub(crate) fn remove_part(&self, name: &str, part: &str) -> io::Result<()> {
        let roots = [&self.shared, &self.private];
        roots.into_iter().try_for_each(|root| match ConfinedDir::open(root)?.open_dir(Path::new(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            sandbox => {
                let sandbox = sandbox?;
                sandbox.let_owner_change();
                sandbox.remove_tree(OsStr::new(part))
            }
        })
    }

    /// The names of all sandboxes; each is the key of a task.
    pub fn names(&self) -> io::Result<Vec<String>> {
        let entries = fs::read_dir(&self.shared)?.chain(fs::read_dir(&self.private)?).flatten();
        Ok(entries.filter_map(|entry| entry.file_name().into_string().ok()).collect())
    }
}

/// Returns the directory above a data directory that other users cannot pass. `shared` is in the data directory.
fn closed_parent(shared: &Path) -> Option<&Path> {
    let is_closed = |dir: &&Path| fs::metadata(dir).is_ok_and(|found| found.mode() & 0o001 == 0);
    shared.ancestors().skip(2).find(is_closed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task() -> TaskId {
        "a.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.1".parse().unwrap()
    }

    #[test]
    fn a_directory_that_keeps_users_from_their_sandboxes_is_found() {
        let above = tempfile::tempdir().unwrap();
        let shared = above.path().join("agent/sandboxes");
        for (mode, expected) in [(0o700, Some(above.path())), (0o711, None)] {
            fs::set_permissions(above.path(), fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(closed_parent(&shared), expected);
        }
    }

    #[test]
    fn sandboxes_can_be_created_and_removed_twice() {
        let data = tempfile::tempdir().unwrap();
        let sandboxes = Sandboxes::open(data.path()).unwrap();
        for has_user in [false, true] {
            let path = sandboxes.new_path(&task(), has_user);
            sandboxes.create(&path, None).unwrap();
            fs::write(path.join("stdout"), "x").unwrap();
            sandboxes.create(&path, None).unwrap();
            assert!(path.join("stdout").exists());
            assert_eq!(sandboxes.path(&task()), path);
            assert_eq!(sandboxes.names().unwrap(), [task().to_string()]);
            sandboxes.remove(&task_key(&task())).unwrap();
            sandboxes.remove(&task_key(&task())).unwrap();
            assert_eq!(sandboxes.names().unwrap(), Vec::<String>::new());
        }
    }

    #[test]
    fn sandboxes_of_an_older_release_are_closed() {
        let data = tempfile::tempdir().unwrap();
        let sandboxes = Sandboxes::open(data.path()).unwrap();
        for is_container in [false, true] {
            let old = sandboxes.new_path(&task(), true);
            fs::DirBuilder::new().mode(0o755).create(&old).unwrap();
            fs::write(old.join("file"), "x").unwrap();
            sandboxes.close_old(|name| is_container && name == task_key(&task())).unwrap();
            let now = sandboxes.path(&task());
            assert!(now.join("file").exists());
            let mode = fs::metadata(&now).unwrap().mode() & 0o777;
            assert_eq!((now == old, mode), if is_container { (false, 0o755) } else { (true, 0o700) });
            sandboxes.remove(&task_key(&task())).unwrap();
        }
    }

    #[tokio::test]
    async fn a_tree_without_write_permission_is_removed_by_its_owner() {
        let sandbox = tempfile::tempdir().unwrap();
        let owner = UnixUser::anyone();
        fs::create_dir_all(sandbox.path().join("tree/a/b/c")).unwrap();
        fs::write(sandbox.path().join("tree/a/b/c/file"), "x").unwrap();
        for (name, mode) in
            [("tree/a/b/c", 0o500), ("tree/a/b", 0), ("tree/a", 0o500), ("tree", 0o500), (".", 0o700)]
        {
            fs::set_permissions(sandbox.path().join(name), fs::Permissions::from_mode(mode)).unwrap();
            owner.chown(&sandbox.path().join(name)).unwrap();
        }
        let directory = ConfinedDir::open(sandbox.path()).unwrap();
        crate::host::user::run_as(Some(owner), move || directory.remove_tree(OsStr::new("tree")))
            .await
            .unwrap();
        assert!(!sandbox.path().join("tree").exists());
    }
}
