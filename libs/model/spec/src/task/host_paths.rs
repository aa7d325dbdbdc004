//! What tasks mount of their machines, and the *anchors* through which Gantry looks after some of it.
//!
//! An anchor is an empty shared volume, such as `host.srv--db` at `/.gantry/host.srv--db`, that stands for the directory `/srv/db` of
//! its machine. Compose gives one to each service that writes to an absolute path, and to those that read what it writes.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::app::{App, DockerParameter, Volume, VolumeMode};
use crate::policy::{ALL, Policy};

/// The beginning of the names of anchors.
pub const ANCHOR_PREFIX: &str = "host.";
/// The directory of a container that has its anchors.
pub const ANCHORS_DIRECTORY: &str = "/.gantry";
/// The label with the machines to which Compose has tied a service with absolute paths, by a constraint on the host name.
pub const MACHINES_LABEL: &str = "gantry.hostPaths.machines";

/// Nothing at or below these outlasts a reboot, or is data of a service.
const WITHOUT_DATA: [&str; 8] =
    ["/dev", "/etc/localtime", "/etc/timezone", "/lib/modules", "/proc", "/run", "/sys", "/var/run"];
/// These belong to the operating system, with all below them.
const SYSTEM_TREES: [&str; 12] = [
    "/bin",
    "/boot",
    "/lib",
    "/lib64",
    "/sbin",
    "/usr/bin",
    "/usr/lib",
    "/usr/lib64",
    "/usr/sbin",
    "/var/lib/containerd",
    "/var/lib/docker",
    "/var/lib/gantry",
];
/// These belong to it too, but a service may have a directory of its own in them.
const SYSTEM_PARENTS: [&str; 14] = [
    "/",
    "/etc",
    "/home",
    "/root",
    "/tmp",
    "/usr",
    "/usr/local",
    "/usr/share",
    "/var",
    "/var/cache",
    "/var/lib",
    "/var/log",
    "/var/spool",
    "/var/tmp",
];
/// Directories with links such as `/var/run` and `/etc/localtime`. A task that could replace those controls the machine anyway.
const TRUSTED_PARENTS: [&str; 5] = ["/", "/dev", "/etc", "/run", "/var"];

/// Why an anchor does not have the data of its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say what they are")]
pub enum HostPathObstacle {
    #[error("it belongs to the machine's operating system")]
    System,
    #[error("it does not exist")]
    Missing,
    #[error("it is not a directory: mount the directory that contains it")]
    NoDirectory,
    #[error("it is on a network share: back that up on its server")]
    NetworkShare,
    #[error("other file systems are mounted below it: mount each of them by itself")]
    HasMounts,
    #[error("it overlaps the agent's own directory")]
    AgentDirectory,
    #[error("it overlaps the directory with the backups")]
    Repository,
    #[error("the group's policy does not allow it")]
    Forbidden,
    #[error("a service writes to a path in it that leads out of it: mount the target of that link")]
    LeadsOut,
    #[error("another volume stands for it now")]
    Superseded,
}

/// A directory of a machine, as an agent is told to find it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostPlace {
    /// The absolute path.
    pub path: PathBuf,
    /// Its beginning, in which links are followed. In the rest a task may have planted one.
    pub trusted: PathBuf,
}

/// Something outside of Gantry's volumes that a task mounts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OutsideMount {
    /// An absolute path of the machine, or the name of a volume of Docker.
    pub source: String,
    /// Whether the task may write to it.
    pub is_writable: bool,
}

impl OutsideMount {
    /// Returns the path, unless it is a volume of Docker.
    pub fn host_path(&self) -> Option<&Path> {
        Some(Path::new(&self.source)).filter(|path| path.is_absolute())
    }

    /// Reads the `docker run` options `volume` and `mount`. An anonymous volume has no source, and is none.
    fn of_parameter(DockerParameter { key, value }: &DockerParameter) -> Option<Self> {
        match key.as_str() {
            "volume" | "v" => {
                let (source, rest) = value.split_once(':')?;
                let options = rest.split_once(':').map_or("", |(_, options)| options);
                Some(Self { source: source.to_owned(), is_writable: options.split(',').all(|it| it != "ro") })
            }
            "mount" => {
                let (mut source, mut is_writable) = (None, true);
                for field in value.split(',').map(|field| field.trim_matches('"')) {
                    match field.split_once('=').unwrap_or((field, "true")) {
                        ("source" | "src", name) => source = Some(name.to_owned()),
                        ("readonly" | "ro", flag) => is_writable = matches!(flag, "false" | "0"),
                        _ => {}
                    }
                }
                Some(Self { source: source?, is_writable })
            }
            _ => None,
        }
    }

    fn of_volume(volume: &Volume) -> Option<Self> {
        let (source, mode) = match volume {
            Volume::Host { host_path, mode, .. } if host_path.starts_with('/') => (host_path, mode),
            Volume::External { external, mode, .. } => (external.name.as_ref()?, mode),
            _ => return None,
        };
        Some(Self { source: source.clone(), is_writable: *mode == VolumeMode::Rw })
    }
}

impl App {
    /// Returns the host paths and the volumes of Docker that any container of a task mounts, in order.
    pub fn outside_mounts(&self) -> Vec<OutsideMount> {
        let mut mounts = Vec::new();
        for part in self.template().containers() {
            let definition = part.definition();
            let Some(container) = &definition.container else { continue };
            let parameters = container.docker.iter().flat_map(|docker| &docker.parameters);
            mounts.extend(container.volumes.iter().filter_map(OutsideMount::of_volume));
            mounts.extend(parameters.filter_map(OutsideMount::of_parameter));
        }
        mounts.sort();
        mounts.dedup();
        mounts
    }

    /// Returns the host paths that a task may write to.
    pub fn written_host_paths(&self) -> Vec<PathBuf> {
        let written = self.outside_mounts().into_iter().filter(|mount| mount.is_writable);
        written.filter_map(|mount| mount.host_path().map(Path::to_owned)).collect()
    }

    /// Returns the names of its anchors.
    pub fn anchors(&self) -> impl Iterator<Item = &str> {
        let mounts = self.shared_volumes.iter().filter(|mount| mount.name.starts_with(ANCHOR_PREFIX));
        mounts
            .filter(|mount| Path::new(&mount.target).starts_with(ANCHORS_DIRECTORY))
            .map(|mount| &*mount.name)
    }
}

impl Policy {
    /// Returns the beginning of a host path that may have links; `None` if the path is not allowed. What a policy names may itself
    /// be a link, unless it is inside another allowed directory, where a task may have put that link.
    pub fn trusted_part_of<'a>(&'a self, host_path: &'a str) -> Option<&'a Path> {
        let path = Path::new(host_path);
        if self.allowed_root_of(host_path) == Some(ALL) {
            return Some(path);
        }
        let roots = self.host_paths.iter().flatten().map(Path::new).filter(|root| path.starts_with(root));
        let of_tasks = roots.clone().filter(|root| !TRUSTED_PARENTS.map(Path::new).contains(root));
        of_tasks.min().or(roots.max())
    }
}

/// Returns the name of the anchor of a path.
pub fn anchor_name(path: &Path) -> String {
    format!("{ANCHOR_PREFIX}{}", name_of_path(&path.to_string_lossy()))
}

/// Writes a path with the characters that the name of a volume may have.
pub fn name_of_path(path: &str) -> String {
    let mut name = String::new();
    for byte in path.trim_matches('/').bytes() {
        match byte {
            b'/' => name.push_str("--"),
            b'_' | b'.' | b'-' => name.push(byte.into()),
            _ if byte.is_ascii_alphanumeric() => name.push(byte.into()),
            _ => _ = write!(name, "-{byte:02x}"),
        }
    }
    name
}

/// Whether a path is a socket, a device or the like.
pub fn holds_no_data(path: &Path) -> bool {
    let is_socket = path.extension().is_some_and(|ending| ending == "sock");
    // Desktops mount disks there.
    let is_disk = path.starts_with("/run/media");
    is_socket || !is_disk && WITHOUT_DATA.iter().any(|system| path.starts_with(system))
}

/// Whether a restore that replaced a path would damage its machine.
pub fn is_of_system(path: &Path) -> bool {
    holds_no_data(path)
        || SYSTEM_TREES.iter().any(|system| path.starts_with(system))
        || SYSTEM_PARENTS.iter().any(|system| path == Path::new(system))
}

/// Whether one path contains the other.
pub fn overlap(one: &Path, other: &Path) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_of_docker_name_their_source_and_mode() {
        for (key, value, expected) in [
            ("volume", "/srv/db:/data", Some(("/srv/db", true))),
            ("volume", "/srv/db:/data:ro,rslave", Some(("/srv/db", false))),
            ("volume", "/data", None),
            ("mount", "type=volume,source=nfs,target=/d,\"volume-opt=o=addr=a,rw\"", Some(("nfs", true))),
            ("mount", "type=bind,src=/srv,dst=/d,readonly", Some(("/srv", false))),
            ("mount", "type=tmpfs,dst=/d", None),
        ] {
            let found = OutsideMount::of_parameter(&DockerParameter { key: key.into(), value: value.into() });
            assert_eq!(found.as_ref().map(|mount| (&*mount.source, mount.is_writable)), expected, "{value}");
        }
    }

    #[test]
    fn a_service_may_have_a_directory_in_some_of_those_of_the_system() {
        for path in ["/", "/etc/", "/var/lib", "/var/lib/docker/volumes", "/var/run/docker.sock", "/dev/sda"]
        {
            assert!(is_of_system(Path::new(path)), "{path}");
        }
        for path in ["/srv", "/etc/letsencrypt", "/var/lib/postgresql", "/run/media/me/disk", "/library"] {
            assert!(!is_of_system(Path::new(path)), "{path}");
        }
    }
}
