//! The host ports that an agent offers. Agents that are given none use separate ranges by themselves.
//!
//! Each agent claims its ranges with files that it keeps locked, so the claims end with its process. Only the user of the
//! agents can write to their directory: a task that could claim ports would move its agent to others. An agent keeps its
//! range over a restart if no other agent has taken it meanwhile. Running tasks keep their ports in any case.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use system::files;
use tracing::{info, warn};

use crate::options::DEFAULT_PORTS;

/// The claims of agents that run as root. Services share `/run`, and not `/tmp`.
const ROOT_DIR: &str = "/run/gantry-agents";
/// All users may read the names of claims.
const DIR_MODE: u32 = 0o755;
/// File in the directory of the claims that is locked while an agent chooses its ports.
const LOCK_FILE: &str = "lock";
/// Number of ranges from which agents choose theirs: [`DEFAULT_PORTS`], and those below it.
const DEFAULT_RANGES: u16 = 10;
/// Maximum number of ranges that an agent claims if it was given its ports.
const CLAIMS_MAX: usize = 16;

/// The host ports of an agent as inclusive ranges, and its claims on them, which end when this is dropped.
#[derive(Debug)]
pub(crate) struct ClaimedPorts {
    /// The ranges.
    pub(crate) ranges: Vec<(u16, u16)>,
    _claims: Vec<Claim>,
}

impl ClaimedPorts {
    /// Claims the ports that the agent was given. Agents that share some of them are warned.
    pub(crate) fn of_given(ranges: &[(u16, u16)]) -> Self {
        let registry = ClaimRegistry::open_or_warn();
        let others = registry.as_ref().map(ClaimRegistry::claimed).unwrap_or_default();
        if let Some((first, last)) = ranges.iter().find(|(first, last)| overlaps(*first, *last, &others)) {
            warn!(
                ports = format!("{first}-{last}"),
                "another agent on this machine has some of these ports: give each its own --ports"
            );
        }
        Self::claim(registry.as_ref(), ranges)
    }

    /// Claims a range of which no other agent on this machine has a part: if possible the one that this agent had
    /// before.
    pub(crate) fn of_default(before: Option<(u16, u16)>) -> Self {
        let registry = ClaimRegistry::open_or_warn();
        let others = registry.as_ref().map(ClaimRegistry::claimed).unwrap_or_default();
        let Some(range) = free_range(before, &others) else {
            warn!("agents on this machine have all default ranges of host ports: give each its own --ports");
            return Self { ranges: vec![DEFAULT_PORTS], _claims: Vec::new() };
        };
        if range != DEFAULT_PORTS {
            let (first, last) = range;
            info!(
                ports = format!("{first}-{last}"),
                "other agents on this machine have the usual host ports, so this one uses others"
            );
        }
        Self::claim(registry.as_ref(), &[range])
    }

    fn claim(registry: Option<&ClaimRegistry>, ranges: &[(u16, u16)]) -> Self {
        let claimed =
            ranges.iter().take(CLAIMS_MAX).filter_map(|(first, last)| registry?.claim(*first, *last).ok());
        Self { ranges: ranges.to_vec(), _claims: claimed.collect() }
    }
}

/// Returns the first default range that overlaps none of the claimed ones. The range `before` is preferred.
fn free_range(before: Option<(u16, u16)>, claimed: &[(u16, u16)]) -> Option<(u16, u16)> {
    let below = (1..DEFAULT_RANGES).map(|number| DEFAULT_PORTS.0 - number * 1000);
    let defaults = std::iter::once(DEFAULT_PORTS).chain(below.map(|first| (first, first + 999)));
    before.into_iter().chain(defaults).find(|(first, last)| !overlaps(*first, *last, claimed))
}

/// Whether the range from `first` to `last` shares a port with one of `others`.
fn overlaps(first: u16, last: u16, others: &[(u16, u16)]) -> bool {
    others.iter().any(|(other_first, other_last)| first <= *other_last && *other_first <= last)
}

/// The claims of the agents on this machine. Until this is dropped, other agents of the same user wait before they choose.
#[derive(Debug)]
struct ClaimRegistry {
    /// The directory for claims of this user.
    dir: PathBuf,
    /// The network namespace of this process: ports belong to a namespace, and so do claims.
    namespace: u64,
    _lock: File,
}

impl ClaimRegistry {
    fn open_or_warn() -> Option<Self> {
        let log = |error: &io::Error| {
            warn!(%error, "host ports cannot be claimed: if other agents run on this machine, give each its own --ports");
        };
        Self::open().inspect_err(log).ok()
    }

    fn open() -> io::Result<Self> {
        let user = rustix::process::geteuid();
        let dir = match user.is_root() {
            true => PathBuf::from(ROOT_DIR),
            false => std::env::temp_dir().join(format!("gantry-agents-{}", user.as_raw())),
        };
        files::make_dir(&dir, DIR_MODE)?;
        let lock = files::private_options().create(true).append(true).open(dir.join(LOCK_FILE))?;
        lock.lock()?;
        Ok(Self { dir, namespace: fs::metadata("/proc/self/ns/net")?.ino(), _lock: lock })
    }

    /// Returns the ranges that agents of this user and of root have claimed. Agents of root do not trust other users. Also
    /// removes what killed agents have left in other network namespaces, of which there may be a new one at each start.
    fn claimed(&self) -> Vec<(u16, u16)> {
        let dirs =
            [self.dir.as_path(), Path::new(ROOT_DIR)].into_iter().filter_map(|dir| fs::read_dir(dir).ok());
        let claims = dirs.flatten().flatten().filter_map(|entry| {
            let (namespace, range) = parse_claim(entry.file_name().to_str()?)?;
            (is_held(&entry.path()) && namespace == self.namespace).then_some(range)
        });
        claims.collect()
    }

    /// Claims a range until the claim is dropped. Fails if another agent has claimed the same one.
    fn claim(&self, first: u16, last: u16) -> io::Result<Claim> {
        let path = self.dir.join(format!("{}-{first}-{last}", self.namespace));
        let file = files::private_options().write(true).create_new(true).open(&path)?;
        file.lock()?;
        Ok(Claim { path, _file: file })
    }
}

/// Returns the network namespace and the range that the file of a claim is named after.
fn parse_claim(name: &str) -> Option<(u64, (u16, u16))> {
    let (namespace, range) = name.split_once('-')?;
    let (first, last) = range.split_once('-')?;
    Some((namespace.parse().ok()?, (first.parse().ok()?, last.parse().ok()?)))
}

/// Whether the agent of a claim runs. Removes the claim if it does not. Other users cannot open the claims of root, since they
/// could also lock them: for other users such a claim counts as long as its file exists.
fn is_held(path: &Path) -> bool {
    let Ok(file) = files::private_options().read(true).open(path) else { return path.exists() };
    let is_over = file.try_lock().is_ok();
    if is_over {
        drop(fs::remove_file(path));
    }
    !is_over
}

/// A claim on a range: a file that is locked as long as this exists.
#[derive(Debug)]
struct Claim {
    path: PathBuf,
    _file: File,
}

impl Drop for Claim {
    fn drop(&mut self) {
        drop(fs::remove_file(&self.path));
    }
}

#[cfg(test)]
mod tests {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    use super::*;

    #[test]
    fn an_agent_chooses_the_first_range_that_no_other_agent_has() {
        assert_eq!(free_range(None, &[]), Some((31_000, 32_000)));
        assert_eq!(free_range(None, &[(31_000, 32_000)]), Some((30_000, 30_999)));
        assert_eq!(free_range(None, &[(31_500, 31_519), (29_000, 30_000)]), Some((28_000, 28_999)));
        assert_eq!(free_range(Some((30_000, 30_999)), &[]), Some((30_000, 30_999)), "its own of before");
        assert_eq!(free_range(Some((30_000, 30_999)), &[(30_000, 30_999)]), Some((31_000, 32_000)));
        assert_eq!(free_range(None, &[(1, 65_535)]), None);
    }

    /// Other tests may run agents at the same time, so the test does not say which ranges these are.
    #[test]
    fn agents_without_given_ports_have_separate_ones() {
        let (one, other) = (ClaimedPorts::of_default(None), ClaimedPorts::of_default(None));
        let ((first, last), taken) = (one.ranges[0], other.ranges[0]);
        assert!(!overlaps(first, last, &[taken]), "{first}-{last} {taken:?}");
        let (first, last) = ClaimedPorts::of_default(Some(taken)).ranges[0];
        assert!(!overlaps(first, last, &[taken]), "{first}-{last} {taken:?}");
    }

    /// Every process may have any abstract socket, and lock every file that it can open.
    #[test]
    fn only_agents_of_the_same_user_claim_ports() {
        let range = (20_123, 20_124);
        let name = SocketAddr::from_abstract_name("gantry/ports/20123-20124").unwrap();
        let _of_a_task = UnixDatagram::bind_addr(&name).unwrap();
        let claimed = ClaimedPorts::of_default(Some(range));
        assert_eq!(claimed.ranges, [range]);
        let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o777;
        let file = &claimed._claims[0].path;
        assert_eq!((mode(file), mode(file.parent().unwrap()) & 0o022), (0o600, 0));
    }

    #[test]
    fn the_claim_of_a_killed_agent_ends() {
        let range = (20_125, 20_126);
        let registry = ClaimRegistry::open().unwrap();
        let claim = registry.claim(range.0, range.1).unwrap();
        assert!(registry.claimed().contains(&range));
        let left = [claim.path.clone(), registry.dir.join("1-20125-20126")];
        drop(claim);
        left.iter().for_each(|file| fs::write(file, "").unwrap());
        assert!(!registry.claimed().contains(&range));
        assert!(!left.iter().any(|file| file.exists()), "also that of another network");
    }
}
