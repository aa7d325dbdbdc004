//! The users of commands that may not run as root: a number for each app and for the jobs of each group, so that their tasks
//! cannot read the files, variables and secrets of others on the machine, nor end them.
//!
//! A number follows from the path of the app and the id of the agent's data directory, so a path that gets the number of
//! another app cannot be computed. `users.json` has those that were given away: two paths may lead to the same number.
//! That of a group follows from its path alone, so that its files on a shared file system have one owner on all machines.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use base::ids::GroupId;
use parking_lot::Mutex;
use ring::digest;
use system::files;
use uuid::Uuid;

use crate::host::user::NUMBERS;
use crate::sandbox;
use crate::storage::volumes;

/// When so many numbers are known, those without files are forgotten.
const KNOWN_MAX: usize = 1_000;
/// The file in the agent's data directory.
const FILE: &str = "users.json";
/// What precedes the path of a group in that file. An app may have the same path.
const OF_GROUP: &str = "jobs:";

/// The users of the tasks of one agent.
#[derive(Debug)]
pub(crate) struct TaskUsers {
    /// The agent's data directory, and its id.
    root: PathBuf,
    id: Uuid,
    /// The numbers that were given away, by path. `None` until the first task needs one.
    known: Mutex<Option<BTreeMap<String, u32>>>,
}

impl TaskUsers {
    /// Returns the users of the agent with this data directory.
    pub fn new(root: &Path, id: Uuid) -> Self {
        Self { root: root.to_owned(), id, known: Mutex::default() }
    }

    /// Reads the numbers that were given away. Without the file, each path gets its number again, unless another path has
    /// taken it.
    fn read(&self) -> BTreeMap<String, u32> {
        let json = fs::read(self.root.join(FILE)).unwrap_or_default();
        serde_json::from_slice(&json).unwrap_or_default()
    }

    /// Returns the user and group of the app or job with this path. `None` where the agent itself runs in a user namespace
    /// without these numbers.
    pub fn number(&self, path: &str) -> io::Result<Option<u32>> {
        self.known_or_new(path, path)
    }

    /// The same for a job that shares the user of a group. One that got a number of its own before 0.5 keeps it: it may own files
    /// anywhere on this machine.
    pub(crate) fn number_of_job(&self, path: &str, group: &GroupId) -> io::Result<Option<u32>> {
        self.known_or_new(path, &format!("{OF_GROUP}{group}"))
    }

    fn known_or_new(&self, preferred: &str, path: &str) -> io::Result<Option<u32>> {
        let mut known = self.known.lock();
        let known = known.get_or_insert_with(|| self.read());
        if let Some(number) = known.get(preferred).or_else(|| known.get(path)) {
            return Ok(Some(*number));
        }
        if !["uid_map", "gid_map"].iter().all(|map| has_numbers(&read_map(map))) {
            return Ok(None);
        }
        let mut next = known.clone();
        if next.len() >= KNOWN_MAX {
            let used = self.owners_of_files();
            next.retain(|_, number| used.contains(number));
        }
        let taken: BTreeSet<u32> = next.values().copied().collect();
        let mut candidates = (0..u32::MAX).map(|attempt| self.candidate(path, attempt));
        let number = candidates.find(|number| !taken.contains(number));
        let number = number.ok_or_else(|| io::Error::other("no user is left for the task"))?;
        next.insert(path.to_owned(), number);
        files::write_atomic(&self.root.join(FILE), &serde_json::to_vec(&next)?, false)?;
        *known = next;
        Ok(Some(number))
    }

    fn candidate(&self, path: &str, attempt: u32) -> u32 {
        let salt = if path.starts_with(OF_GROUP) { Uuid::nil() } else { self.id };
        let hash = digest::digest(&digest::SHA256, format!("{salt}{attempt}{path}").as_bytes());
        let number = hash.as_ref().iter().take(4).fold(0, |number, byte| (number << 8) | u32::from(*byte));
        NUMBERS.start + number % (NUMBERS.end - NUMBERS.start)
    }

    /// Returns the owners of all sandboxes of processes, and of all persistent volumes.
    fn owners_of_files(&self) -> BTreeSet<u32> {
        let entries = |dir: PathBuf| -> Vec<PathBuf> {
            fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
        };
        let volumes = entries(self.root.join(volumes::DIR)).into_iter().flat_map(entries);
        let all = entries(self.root.join(sandbox::SHARED_DIR)).into_iter().chain(volumes);
        all.filter_map(|path| Some(fs::symlink_metadata(path).ok()?.uid())).collect()
    }
}

fn read_map(name: &str) -> String {
    fs::read_to_string(Path::new("/proc/self").join(name)).unwrap_or_default()
}

/// Whether a process whose user namespace has this map can take all of [`NUMBERS`]. A line has the first number inside, the
/// first one outside, and how many there are.
fn has_numbers(map: &str) -> bool {
    map.lines().any(|line| {
        let numbers: Vec<u64> = line.split_whitespace().filter_map(|number| number.parse().ok()).collect();
        let [first, _, count] = numbers[..] else { return false };
        first <= u64::from(NUMBERS.start) && first + count >= u64::from(NUMBERS.end)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(users: &TaskUsers, path: &str) -> u32 {
        users.number(path).unwrap().expect("the machine has these numbers")
    }

    /// Writes the file as if these numbers had been given away.
    fn with_known(dir: &Path, known: &BTreeMap<String, u32>) -> TaskUsers {
        fs::write(dir.join(FILE), serde_json::to_vec(known).unwrap()).unwrap();
        TaskUsers::new(dir, Uuid::nil())
    }

    #[test]
    fn a_job_with_a_user_from_an_earlier_release_keeps_it() {
        let dir = tempfile::tempdir().unwrap();
        let users = with_known(dir.path(), &[("/lab/old".to_owned(), NUMBERS.start)].into());
        let of_job = |path| users.number_of_job(path, &GroupId::parse("/lab").unwrap()).unwrap();
        assert_eq!(of_job("/lab/old"), Some(NUMBERS.start));
        assert_eq!(of_job("/lab/new"), Some(2_021_495_967), "files on shared file systems have this number");
    }

    #[test]
    fn each_app_has_a_user_of_its_own_and_keeps_it() {
        let (dir, other, id) =
            (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap(), Uuid::from_u128(1));
        let users = TaskUsers::new(dir.path(), id);
        let paths = ["/shop/web", "/shop/db", "/shop"];
        let numbers = paths.map(|path| number(&users, path));
        assert!(numbers.iter().all(|number| NUMBERS.contains(number)), "{numbers:?}");
        assert_eq!(BTreeSet::from(numbers).len(), paths.len());
        // After a restart, and after the file was lost.
        for dir in [&dir, &other] {
            assert_eq!(paths.map(|path| number(&TaskUsers::new(dir.path(), id), path)), numbers);
        }
        assert_ne!(number(&TaskUsers::new(dir.path(), Uuid::from_u128(2)), "/x"), number(&users, "/x"));
    }

    #[test]
    fn a_number_that_another_app_has_is_not_given_away() {
        let dir = tempfile::tempdir().unwrap();
        let [first, second] = [0, 1].map(|n| TaskUsers::new(dir.path(), Uuid::nil()).candidate("/shop", n));
        let users = with_known(dir.path(), &[("/other".to_owned(), first)].into());
        assert_eq!([number(&users, "/shop"), number(&users, "/other")], [second, first]);
    }

    #[test]
    fn apps_without_files_are_forgotten_when_there_are_many() {
        let dir = tempfile::tempdir().unwrap();
        let sandbox = dir.path().join("sandboxes/task");
        fs::create_dir_all(&sandbox).unwrap();
        std::os::unix::fs::chown(&sandbox, Some(NUMBERS.start), None).expect("run the tests as root");
        let known = (0..KNOWN_MAX as u32).map(|n| (format!("/app-{n}"), NUMBERS.start + n)).collect();
        let users = with_known(dir.path(), &known);
        number(&users, "/new");
        let left: Vec<String> = users.read().into_keys().collect();
        assert_eq!(left, ["/app-0", "/new"]);
        assert_eq!(number(&users, "/app-0"), NUMBERS.start);
    }

    #[test]
    fn a_user_namespace_may_lack_these_numbers() {
        for (map, has) in [
            ("         0          0 4294967295\n", true),
            ("0 100000 65536\n", false),
            ("0 0 1\n1 100000 4000000000\n", true),
            ("", false),
        ] {
            assert_eq!(has_numbers(map), has, "{map:?}");
        }
    }
}
