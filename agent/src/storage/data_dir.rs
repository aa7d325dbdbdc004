//! The agent's data directory: its identity, its checkpoint and the checkpoints and sandboxes of its tasks.
//! This module reads and writes files and makes no decisions.
//!
//! ```text
//! lock                 locked while an agent uses the directory
//! identity.json        durable: written to a temporary file, synced, renamed
//! agents.json          in place of identity.json, the ids of all hollow agents of the process
//! certificate.pem      key and certificate of the agent, if its cluster uses TLS
//! used-token.pem       id of the last join token with which it has reached its masters
//! images.json          the Docker images that the agent has pulled
//! users.json           the users of commands that may not run as root
//! leader-contact.json  when the agent last had a leader, if it has tasks with `stopAfterSeconds`
//! resolver.json        which process is the standby process; its log is `resolver.log`
//! resolver-answers     the last DNS answers of the masters
//! sandbox-deletions.json  which sandboxes are being deleted, and which apps have left
//! tasks/KEY.json       checkpoint of one task; survives a crash of the agent
//! logs/                the archive of the tasks' output
//! process/KEY/         one task without a container: what it runs, its process and how it ended
//! reserve/             files with which the agent writes the ones above when the disk is full
//! sandboxes/KEY/       sandboxes of tasks that run as a user of their own
//! private-sandboxes/KEY/  sandboxes of other tasks
//! store/GROUP/         manifests and blocks of uploaded files and images
//! volumes/NAME/PATH/   persistent volumes, by instance and path in the container
//! ```

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use base::ids::TaskId;
use serde::Serialize;
use system::files;
use uuid::Uuid;

use crate::core::AgentIdentity;
use crate::core::TaskCheckpoint;
pub use crate::host::disk_error::DiskError;
pub(crate) use crate::host::disk_error::io_error;
use crate::host::reserve_files::ReserveFiles;
use crate::sandbox::Sandboxes;
use crate::storage::hollow_identities::HollowIdentities;
use crate::storage::task_users::TaskUsers;
use crate::storage::volumes::Volumes;
use crate::task::task_key::task_key;

/// Prefixes of the names of all files directly in the directory.
pub(crate) const FILE_PREFIXES: [&str; 9] = [
    "lock",
    "identity",
    "images",
    "users",
    "agents",
    "certificate",
    "resolver",
    "leader-contact",
    "sandbox-deletions",
];

/// The file with the time of the last contact with a leader.
const LEADER_CONTACT_FILE: &str = "leader-contact.json";

/// The data directory, locked for this agent.
#[derive(Debug)]
pub(crate) struct DataDir {
    root: PathBuf,
    sandboxes: Sandboxes,
    volumes: Volumes,
    users: TaskUsers,
    access: DirAccess,
}

/// Whether the directory belongs to one agent or to several hollow ones.
#[derive(Debug)]
enum DirAccess {
    /// One agent. `sync`: whether writes are flushed.
    Exclusive { sync: bool, reserve: Arc<ReserveFiles>, _lock: File },
    /// Several hollow agents. Only their identities are kept, all in one file.
    Shared { identities: Arc<HollowIdentities>, number: u32 },
}

impl DataDir {
    /// Locks the directory, after creating it if necessary. Without `sync` nothing is flushed, for simulated
    /// agents.
    pub fn open(root: &Path, sync: bool) -> Result<(Self, AgentIdentity), DiskError> {
        // Tasks have other working directories, and paths of mounts have to be absolute.
        let root = &std::path::absolute(root).map_err(io_error(root))?;
        let tasks = root.join("tasks");
        files::prepare_data_dir(root, files::TRAVERSABLE, &FILE_PREFIXES).map_err(io_error(root))?;
        files::prepare_data_dir(&tasks, files::PRIVATE, &[""]).map_err(io_error(&tasks))?;
        let reserve = Arc::new(ReserveFiles::open(root));
        let access = DirAccess::Exclusive { sync, reserve, _lock: lock(root)? };
        let sandboxes = Sandboxes::open(root).map_err(io_error(root))?;
        let (volumes, users) = (Volumes::new(root), TaskUsers::new(root, Uuid::nil()));
        let mut dir = Self { root: root.to_owned(), sandboxes, volumes, users, access };
        let identity = dir.read_identity()?;
        dir.users = TaskUsers::new(root, identity.data_dir_id);
        Ok((dir, identity))
    }

    /// The data directory of one of several hollow agents; `identities` has locked `root`.
    pub(crate) fn shared(
        root: &Path,
        volumes_dir: &Path,
        sandboxes: Sandboxes,
        identities: Arc<HollowIdentities>,
        number: u32,
    ) -> (Self, AgentIdentity) {
        let identity = identities.identity(number);
        let (volumes, access) = (Volumes::new(volumes_dir), DirAccess::Shared { identities, number });
        let users = TaskUsers::new(root, identity.data_dir_id);
        (Self { root: root.to_owned(), sandboxes, volumes, users, access }, identity)
    }

    /// Whether saving the identity only changes memory, so that it needs no blocking thread.
    pub(crate) fn saves_in_memory(&self) -> bool {
        matches!(self.access, DirAccess::Shared { .. })
    }

    fn read_identity(&self) -> Result<AgentIdentity, DiskError> {
        let path = self.root.join("identity.json");
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| DiskError::Damaged {
                path,
                why: error.to_string(),
                dir: self.root.clone(),
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let identity = AgentIdentity::new(Uuid::new_v4());
                self.save_identity(&identity)?;
                Ok(identity)
            }
            Err(error) => Err(io_error(&path)(error)),
        }
    }

    /// Writes the identity, which is durable when this returns.
    pub(crate) fn save_identity(&self, identity: &AgentIdentity) -> Result<(), DiskError> {
        match &self.access {
            DirAccess::Exclusive { sync, reserve, .. } => {
                write_reserved(reserve, &self.root.join("identity.json"), identity, *sync)
            }
            DirAccess::Shared { identities, number } => {
                identities.note(*number, identity);
                Ok(())
            }
        }
    }

    /// Reads the checkpoints of all tasks.
    pub fn checkpoints(&self) -> Result<Vec<TaskCheckpoint>, DiskError> {
        match self.access {
            DirAccess::Exclusive { .. } => read_checkpoints(&self.root),
            DirAccess::Shared { .. } => Ok(Vec::new()),
        }
    }

    /// Writes the checkpoint of a task.
    pub(crate) fn save_checkpoint(&self, checkpoint: &TaskCheckpoint) -> Result<(), DiskError> {
        match &self.access {
            DirAccess::Exclusive { reserve, .. } => {
                write_reserved(reserve, &checkpoint_path(&self.root, &checkpoint.task), checkpoint, false)
            }
            DirAccess::Shared { .. } => Ok(()),
        }
    }

    /// Removes the checkpoint of a task.
    pub(crate) fn remove_checkpoint(&self, task: &TaskId) -> Result<(), DiskError> {
        match &self.access {
            DirAccess::Exclusive { reserve, .. } => {
                let path = checkpoint_path(&self.root, task);
                reserve.remove(&path).map_err(io_error(&path))
            }
            DirAccess::Shared { .. } => Ok(()),
        }
    }

    /// Fails if the disk has become read-only, as after an I/O error, and hangs while the disk does. It writes only the time of a
    /// file, which needs no space.
    pub(crate) fn check_writable(&self) -> io::Result<()> {
        // Programs that clean `/tmp` may have deleted it.
        let mut lock = files::private_options().create(true).append(true).open(self.root.join("lock"))?;
        // Some versions of Linux let a file be opened and refuse only to write.
        lock.write(&[]).map(drop)?;
        lock.set_modified(SystemTime::now())?;
        lock.sync_all()
    }

    /// Returns in how many milliseconds a small file gets onto the disk.
    pub(crate) fn measure_write(&self) -> io::Result<u64> {
        // An agent that starts removes there what is no checkpoint.
        let (path, begun) = (self.root.join("tasks/write-check"), Instant::now());
        files::write_atomic(&path, b"{}", true)?;
        let millis = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        fs::remove_file(&path)?;
        Ok(millis)
    }

    /// Replaces the time of the last contact with a leader.
    pub(crate) fn save_leader_contact(&self, last: Option<Duration>) -> Result<(), DiskError> {
        let path = self.root.join(LEADER_CONTACT_FILE);
        let millis = last.map(|last| u64::try_from(last.as_millis()).unwrap_or(u64::MAX));
        match (&self.access, millis) {
            (DirAccess::Exclusive { reserve, .. }, Some(millis)) => {
                write_reserved(reserve, &path, &millis, false)
            }
            (DirAccess::Exclusive { reserve, .. }, None) => reserve.remove(&path).map_err(io_error(&path)),
            (DirAccess::Shared { .. }, _) => Ok(()),
        }
    }

    /// The files in reserve for a full disk; `None` for hollow agents that share the directory.
    pub(crate) fn reserve(&self) -> Option<&Arc<ReserveFiles>> {
        match &self.access {
            DirAccess::Exclusive { reserve, .. } => Some(reserve),
            DirAccess::Shared { .. } => None,
        }
    }

    /// The sandboxes of the agent's tasks.
    pub fn sandboxes(&self) -> &Sandboxes {
        &self.sandboxes
    }

    /// The persistent volumes on the agent.
    pub fn volumes(&self) -> &Volumes {
        &self.volumes
    }

    /// The users of commands that may not run as root.
    pub(crate) fn users(&self) -> &TaskUsers {
        &self.users
    }

    /// The path of the data directory.
    pub fn root(&self) -> &Path {
        &self.root
    }
}

/// The addresses of the masters that an agent with this data directory has learned. None if it never joined a
/// cluster.
pub fn learned_masters(root: &Path) -> Vec<SocketAddr> {
    let identity = fs::read(root.join("identity.json")).ok();
    let identity = identity.and_then(|json| serde_json::from_slice::<AgentIdentity>(&json).ok());
    identity.map(|identity| identity.masters).unwrap_or_default()
}

/// Locks the directory for this process.
pub(crate) fn lock(root: &Path) -> Result<File, DiskError> {
    let path = root.join("lock");
    let lock = files::private_options().create(true).append(true).open(&path).map_err(io_error(&path))?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(DiskError::InUse(root.to_owned())),
        Err(TryLockError::Error(error)) => Err(io_error(&path)(error)),
    }
}

fn checkpoint_path(root: &Path, task: &TaskId) -> PathBuf {
    root.join("tasks").join(format!("{}.json", task_key(task)))
}

/// Reads the checkpoints of all tasks in a directory that is locked. A file that cannot be read is skipped with a warning;
/// its task is found again by its runtime. Files that a crash left unfinished are removed.
pub(crate) fn read_checkpoints(root: &Path) -> Result<Vec<TaskCheckpoint>, DiskError> {
    let (dir, mut checkpoints) = (root.join("tasks"), Vec::new());
    for entry in fs::read_dir(&dir).map_err(io_error(&dir))? {
        let path = entry.map_err(io_error(&dir))?.path();
        if path.extension().is_none_or(|extension| extension != "json") {
            let _tried_again_later = fs::remove_file(&path);
            continue;
        }
        match fs::read(&path).and_then(|json| Ok(serde_json::from_slice(&json)?)) {
            Ok(checkpoint) => checkpoints.push(checkpoint),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "skipped an unreadable task checkpoint")
            }
        }
    }
    Ok(checkpoints)
}

/// Writes the checkpoint of a task into a directory that is [locked](lock) and that no agent uses.
pub(crate) fn write_checkpoint(root: &Path, checkpoint: &TaskCheckpoint) -> Result<(), DiskError> {
    write_reserved(&ReserveFiles::open(root), &checkpoint_path(root, &checkpoint.task), checkpoint, false)
}

/// Returns the time of an agent's last contact with a leader, since the start of the machine; `None` if no task needed it.
pub(crate) fn read_leader_contact(root: &Path) -> Option<Duration> {
    let json = fs::read(root.join(LEADER_CONTACT_FILE)).ok()?;
    serde_json::from_slice(&json).ok().map(Duration::from_millis)
}

/// Replaces a JSON file atomically, also when the disk is full.
fn write_reserved(
    reserve: &ReserveFiles,
    path: &Path,
    value: &impl Serialize,
    durable: bool,
) -> Result<(), DiskError> {
    let json = serde_json::to_vec(value).map_err(io::Error::from);
    json.and_then(|json| reserve.write(path, &json, durable)).map_err(io_error(path))
}

#[cfg(test)]
pub(crate) mod tests {
    use std::os::unix::fs::MetadataExt;

    use spec::wire::Fence;

    use base::ids::AgentId;

    use super::*;
    use crate::core::AgentCheckpoint;
    use crate::core::TaskStage;
    use crate::core::tests::task;

    #[test]
    fn the_last_contact_with_a_leader_is_kept_while_a_task_needs_it() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, _) = DataDir::open(dir.path(), true).unwrap();
        for last in [None, Some(Duration::from_millis(90_061_001)), Some(Duration::from_secs(7)), None] {
            disk.save_leader_contact(last).unwrap();
            assert_eq!(read_leader_contact(dir.path()), last);
        }
    }

    #[test]
    fn the_identity_and_the_checkpoints_of_each_release_are_read() {
        let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scheduler/fixtures/releases");
        let releases = fs::read_dir(releases).unwrap().map(|entry| entry.unwrap().path().join("agent"));
        let assert_has_file = |read: serde_json::Value, file: &Path| {
            let stored: serde_json::Map<_, _> = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
            stored.iter().for_each(|(key, value)| assert_eq!(&read[key], value, "{key} of {file:?}"));
        };
        for fixture in releases.filter(|path| path.is_dir()) {
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir(dir.path().join("tasks")).unwrap();
            let tasks = fs::read_dir(fixture.join("tasks")).unwrap();
            let tasks: Vec<_> =
                tasks.map(|file| Path::new("tasks").join(file.unwrap().file_name())).collect();
            for name in tasks.iter().map(PathBuf::as_path).chain([Path::new("identity.json")]) {
                fs::copy(fixture.join(name), dir.path().join(name)).unwrap();
            }
            let (disk, identity) = DataDir::open(dir.path(), false).unwrap();
            assert_has_file(serde_json::json!(identity), &fixture.join("identity.json"));
            let checkpoints = disk.checkpoints().unwrap();
            assert_eq!(checkpoints.len(), tasks.len());
            for checkpoint in checkpoints {
                assert_has_file(serde_json::json!(checkpoint), &checkpoint_path(&fixture, &checkpoint.task));
            }
        }
    }

    #[test]
    fn the_identity_is_saved_and_the_directory_is_locked() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, mut identity) = DataDir::open(dir.path(), true).unwrap();
        identity.agent_id = Some(AgentId::new("c-S1"));
        identity.masters = vec![([192, 0, 2, 1], 5070).into()];
        identity.checkpoint = AgentCheckpoint { fence: Fence { term: 3, index: 9 }, seq_ceiling: 7 };
        disk.save_identity(&identity).unwrap();
        let error = DataDir::open(dir.path(), true).unwrap_err();
        assert!(error.to_string().starts_with("another agent uses"), "{error}");
        drop(disk);
        assert_eq!(DataDir::open(dir.path(), true).unwrap().1, identity);
    }

    #[test]
    fn a_disk_can_be_written_also_if_the_lock_file_was_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, _) = DataDir::open(dir.path(), true).unwrap();
        fs::remove_file(dir.path().join("lock")).unwrap();
        disk.check_writable().unwrap();
    }

    /// A disk that hangs still opens files that are in memory.
    #[test]
    fn a_check_of_the_disk_writes_something() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, _) = DataDir::open(dir.path(), true).unwrap();
        let lock = File::options().append(true).open(dir.path().join("lock")).unwrap();
        lock.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        disk.check_writable().unwrap();
        assert!(lock.metadata().unwrap().modified().unwrap() > SystemTime::UNIX_EPOCH);
    }

    #[test]
    fn other_users_pass_to_their_sandbox_and_read_nothing_else() {
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path().join("agent");
        let mode = |name: &str| fs::metadata(root.join(name)).unwrap().mode() & 0o777;
        let (disk, _) = DataDir::open(&root, true).unwrap();
        disk.save_checkpoint(&record()).unwrap();
        let sandboxes = disk.sandboxes();
        sandboxes.create(&sandboxes.new_path(&task(1), false), None).unwrap();
        assert_eq!(["", "tasks", "sandboxes", "private-sandboxes"].map(mode), [0o700; 4]);
        let file = format!("tasks/{}.json", task_key(&task(1)));
        assert_eq!(["lock", "identity.json", &file].map(mode), [0o600; 3]);
        let other = crate::host::user::UnixUser::anyone();
        sandboxes.create(&sandboxes.new_path(&task(2), true), Some(&other)).expect("run the tests as root");
        let sandbox = format!("sandboxes/{}", task_key(&task(2)));
        assert_eq!(["", "sandboxes"].map(mode), [0o711; 2]);
        assert_eq!(["tasks", "private-sandboxes", &sandbox].map(mode), [0o700; 3]);
    }

    #[test]
    fn a_relative_directory_is_one_from_the_root() {
        let dir = tempfile::tempdir_in(".").unwrap();
        let relative = Path::new(dir.path().file_name().unwrap());
        let (disk, _) = DataDir::open(relative, true).unwrap();
        assert_eq!(disk.root(), std::env::current_dir().unwrap().join(relative));
    }

    #[test]
    fn an_identity_of_an_agent_that_knew_no_masters_is_read() {
        let dir = tempfile::tempdir().unwrap();
        drop(DataDir::open(dir.path(), true).unwrap());
        let before = r#"{"owner":"00000000-0000-0000-0000-000000000001","agent_id":"c-S1","cluster_id":null,
            "kept":{"fence":{"term":3,"index":9},"seq_ceiling":7},"dns":[["192.0.2.1:53"],"mesos"],
            "resolver":"127.0.1.53"}"#;
        fs::write(dir.path().join("identity.json"), before).unwrap();
        let identity = DataDir::open(dir.path(), true).unwrap().1;
        assert_eq!((identity.checkpoint.fence, identity.masters), (Fence { term: 3, index: 9 }, vec![]));
    }

    #[test]
    fn an_agent_knows_whether_its_machine_was_restarted() {
        let mut identity = AgentIdentity::new(Uuid::from_u128(1));
        let restarted = ["first", "first", "second", "second"].map(|id| identity.note_boot(id.to_owned()));
        assert_eq!(restarted, [false, false, true, false]);
    }

    #[test]
    fn a_damaged_identity_is_an_error_and_not_a_new_agent() {
        let dir = tempfile::tempdir().unwrap();
        drop(DataDir::open(dir.path(), true).unwrap());
        fs::write(dir.path().join("identity.json"), b"{\"owner\":").unwrap();
        let error = DataDir::open(dir.path(), true).unwrap_err().to_string();
        assert!(error.contains("is damaged") && error.contains("join as a new agent"), "{error}");
    }

    pub(crate) fn record() -> TaskCheckpoint {
        TaskCheckpoint {
            task: task(1),
            app: None,
            host_ports: vec![1],
            runtime: Some(spec::task::runtime::RuntimeKind::Docker),
            kill_grace_millis: Some(5),
            stage: TaskStage::Accepted,
            exit: None,
            fault: None,
            has_disk_limit: true,
            has_rights: false,
            identity: None,
            peers: None,
            term_at: None,
            devices: vec!["GPU-1".into()],
            volumes: None,
            staged_at: None,
            shared_volumes: Vec::new(),
            kill_reason: "".into(),
            health: Vec::new(),
            readiness: Vec::new(),
            restarts: None,
            image: None,
        }
    }

    #[test]
    fn records_are_kept_until_removed() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, _) = DataDir::open(dir.path(), true).unwrap();
        disk.save_checkpoint(&record()).unwrap();
        fs::write(dir.path().join("tasks/x.json"), b"torn").unwrap();
        // Reading a directory fails, as reading a damaged part of the disk does.
        fs::create_dir(dir.path().join("tasks/unreadable.json")).unwrap();
        fs::write(dir.path().join("tasks/y.new"), b"half").unwrap();
        assert_eq!(disk.checkpoints().unwrap(), [record()]);
        assert!(!dir.path().join("tasks/y.new").exists(), "what a crash left is removed");
        disk.remove_checkpoint(&task(1)).unwrap();
        disk.remove_checkpoint(&task(1)).unwrap();
        assert_eq!(disk.checkpoints().unwrap(), []);
    }
}
