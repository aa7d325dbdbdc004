//! Reads and writes files as a task would, for `clusterctl cp`: within its mounts, and with the rights of its user. It needs no
//! program in the task.
//!
//! The kernel would resolve an absolute link in the agent's root, and not in the task's. So links are resolved here, and the
//! result is then opened without following any.
//!
//! For a container that runs as root, or if the agent doesn't, Docker copies instead. The client replaces the first component of
//! each path in an archive by the name that the user chose, and follows no link below it.

use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use base::ids::TaskId;
use fs_tree::handle::link_target;
use system::disk_space::DiskSpace;
use system::tasks::spawn_blocking;
use transfer::{TransferBody, TransferError, TransferResult};

use super::{ConfinedDir, SANDBOX, Sandboxes, unpack_copy};
use crate::host::free_space::SpaceGuard;
use crate::host::user::UnixUser;
use fs_tree::{PackSource, pack};

/// Links that are followed in one path, as in Linux.
const LINKS_MAX: usize = 40;

/// The files that a task sees.
#[derive(Debug)]
pub(crate) struct TaskView {
    /// Its root directory; `None` after its end, when only the sandbox is left.
    root: Option<ConfinedDir>,
    /// Open by itself, since the user may have no way to it from the root.
    sandbox: ConfinedDir,
    /// Where the task has the sandbox. Relative paths begin in the first one.
    sandbox_paths: Vec<PathBuf>,
    /// `None` stands for the agent's own.
    user: Option<UnixUser>,
    /// See [`PackSource::owner`].
    owner: Option<u32>,
}

impl TaskView {
    /// Opens the view of a running task, which has its sandbox at the absolute path `sandbox`. `pid` is a process of it, if it
    /// has mounts of its own. Blocks.
    pub(crate) fn of_running(pid: Option<i64>, sandbox: &Path, user: Option<UnixUser>) -> io::Result<Self> {
        let root = pid.map_or_else(String::new, |pid| format!("/proc/{pid}/root"));
        let root = ConfinedDir::open(Path::new(&format!("{root}/.")))?;
        Ok(Self {
            sandbox: root.open_dir(sandbox.strip_prefix("/").unwrap_or(sandbox))?,
            root: Some(root),
            sandbox_paths: vec![sandbox.to_owned()],
            user: user.filter(|user| !user.is_current()),
            owner: None,
        })
    }

    /// Opens the sandbox of a task that does not run.
    pub(crate) async fn of_ended(sandboxes: Sandboxes, task: TaskId) -> TransferResult<Self> {
        let missing = format!(
            "the agent has no sandbox of task '{task}': those of ended tasks are deleted after a while"
        );
        let opening = spawn_blocking(move || -> io::Result<Self> {
            let path = sandboxes.path(&task);
            let sandbox = ConfinedDir::open(&path)?;
            // Only a process with a user of its own could link to files that the agent may read and the task may not.
            let owner =
                Some(std::fs::metadata(&path)?.uid()).filter(|_| path == sandboxes.new_path(&task, true));
            Ok(Self { root: None, sandbox, sandbox_paths: vec![path, SANDBOX.into()], user: None, owner })
        });
        match opening.await.map_err(io::Error::from)? {
            // With `NotFound`, a client would conclude that the task has not written the file.
            Err(error) if error.kind() == ErrorKind::NotFound => Err(TransferError::Conflict(missing)),
            opened => Ok(opened?),
        }
    }

    /// Whether its sandbox is this directory of the machine.
    pub(crate) fn has_sandbox(&self, on_host: &Path) -> bool {
        let id = |path: &Path| std::fs::metadata(path).map(|found| (found.dev(), found.ino())).ok();
        id(on_host).is_some_and(|on_host| id(&self.sandbox.proc_path()) == Some(on_host))
    }

    /// Returns a tar archive of a file or a directory.
    pub(crate) async fn read(self, path: String) -> TransferResult {
        let archive = TransferBody::written_by(move |out| {
            let packed = self.enter(&path).and_then(|resolved| {
                let top = Path::new(resolved.file_name().ok_or_else(whole_root)?);
                let (dir, name) = match self.in_sandbox(&resolved) {
                    Some(rest) if rest.as_os_str().is_empty() => (self.open_dir(&resolved)?, OsStr::new(".")),
                    _ => (self.open_dir(resolved.parent().unwrap_or(&resolved))?, top.as_os_str()),
                };
                pack(PackSource { dir: &dir, name, top, owner: self.owner }, out)
            });
            packed.map(drop).map_err(|error| about(&path, &error))
        });
        Ok(archive.started().await?)
    }

    /// Unpacks a tar archive into a directory.
    pub(crate) async fn write(self, path: String, archive: TransferBody) -> TransferResult<()> {
        let writing = archive.read_by(move |archive| {
            let dir = self.enter(&path).and_then(|resolved| self.open_dir(&resolved));
            let dir = dir.map_err(|error| about(&path, &error))?;
            let archive = SpaceGuard::new(archive, || DiskSpace::of(&dir.proc_path()));
            unpack_copy(archive, &dir, None).map(drop).map_err(|error| match error.kind() {
                // That would say that the directory is missing.
                ErrorKind::NotFound => io::Error::other(error.to_string()),
                _ => error,
            })
        });
        Ok(writing.await?)
    }

    /// Gives this thread the rights of the task for good, and resolves a path.
    fn enter(&self, path: &str) -> io::Result<PathBuf> {
        self.user.as_ref().map_or(Ok(()), UnixUser::become_user_in_thread)?;
        self.resolve(Path::new(path))
    }

    /// Returns the absolute path without links and `..` that a path leads to.
    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let (mut resolved, mut rest, mut links) = (self.sandbox_paths[0].clone(), path.to_owned(), 0);
        loop {
            let mut components = rest.components();
            let Some(next) = components.next() else { return Ok(resolved) };
            let mut after = components.as_path().to_owned();
            match next {
                Component::RootDir => resolved = "/".into(),
                Component::ParentDir => drop(resolved.pop()),
                Component::CurDir | Component::Prefix(_) => {}
                Component::Normal(name) => match self.link_in(&resolved, name)? {
                    None => resolved.push(name),
                    Some(_) if links == LINKS_MAX => return Err(rustix::io::Errno::LOOP.into()),
                    Some(target) => {
                        after = target.join(after);
                        links += 1;
                    }
                },
            }
            rest = after;
        }
    }

    /// Returns the target of a name in a resolved directory; `None` if it is no link.
    fn link_in(&self, dir: &Path, name: &OsStr) -> io::Result<Option<PathBuf>> {
        if self.sandbox_paths.iter().any(|sandbox| sandbox.starts_with(dir.join(name))) {
            return Ok(None);
        }
        let found = self.open_dir(dir)?.look_up(name)?;
        found.metadata()?.is_symlink().then(|| link_target(&found)).transpose()
    }

    fn in_sandbox<'a>(&self, resolved: &'a Path) -> Option<&'a Path> {
        self.sandbox_paths.iter().find_map(|sandbox| resolved.strip_prefix(sandbox).ok())
    }

    fn open_dir(&self, resolved: &Path) -> io::Result<ConfinedDir> {
        match (self.in_sandbox(resolved), &self.root) {
            (Some(rest), _) => self.sandbox.open_dir(rest),
            (None, Some(root)) => root.open_dir(resolved.strip_prefix("/").unwrap_or(resolved)),
            (None, None) => Err(io::Error::other("the task has ended, and only its sandbox is left")),
        }
    }
}

/// Refuses to copy `/`, which has no name and includes `/proc` and `/sys`.
pub(crate) fn whole_root() -> io::Error {
    io::Error::other("name a directory below /")
}

/// Adds the path to an error. A file in the place of a directory means that the directory does not exist.
fn about(path: &str, error: &io::Error) -> io::Error {
    let kind = if error.kind() == ErrorKind::NotADirectory { ErrorKind::NotFound } else { error.kind() };
    io::Error::new(kind, format!("{path}: {error}"))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    /// Returns a view whose root is a directory with a sandbox at `/box`, and a file `/data/file`.
    fn view(root: &Path, is_running: bool) -> TaskView {
        ["box", "data"].into_iter().for_each(|name| fs::create_dir_all(root.join(name)).unwrap());
        fs::write(root.join("data/file"), "text").unwrap();
        TaskView {
            root: is_running.then(|| ConfinedDir::open(root).unwrap()),
            sandbox: ConfinedDir::open(&root.join("box")).unwrap(),
            sandbox_paths: vec!["/box".into()],
            user: None,
            owner: None,
        }
    }

    #[test]
    fn links_are_resolved_in_the_root_of_the_task() {
        let root = tempfile::tempdir().unwrap();
        let view = view(root.path(), true);
        for (link, target) in [("absolute", "/data"), ("up", "../../../data"), ("circle", "circle")] {
            symlink(target, root.path().join("box").join(link)).unwrap();
        }
        for path in ["absolute/file", "up/./file", "/box/absolute/../data/file"] {
            assert_eq!(view.resolve(Path::new(path)).unwrap(), Path::new("/data/file"), "{path}");
        }
        assert_eq!(view.resolve(Path::new(".")).unwrap(), Path::new("/box"));
        assert!(view.resolve(Path::new("circle")).is_err());
    }

    #[tokio::test]
    async fn an_archive_is_unpacked_into_a_directory_but_not_into_a_file() {
        let root = tempfile::tempdir().unwrap();
        let open = || view(root.path(), true);
        let archive = open().read("/data".into()).await.unwrap();
        open().write(".".into(), archive).await.unwrap();
        assert_eq!(fs::read(root.path().join("box/data/file")).unwrap(), b"text");
        for path in ["data/file", "missing"] {
            let refused = open().write(path.into(), TransferBody::default()).await;
            assert!(matches!(refused, Err(TransferError::NotFound(_))), "{path}: {refused:?}");
        }
    }

    #[tokio::test]
    async fn no_path_leads_out_of_the_sandbox_of_an_ended_task() {
        let root = tempfile::tempdir().unwrap();
        let open = || view(root.path(), false);
        assert!(open().read(".".into()).await.is_ok());
        symlink(root.path().join("data"), root.path().join("box/link")).unwrap();
        for path in ["link", "link/file", "../data", "/data/file"] {
            let refused = open().read(path.into()).await.unwrap_err().to_string();
            assert_eq!(refused, format!("{path}: the task has ended, and only its sandbox is left"));
        }
    }
}
