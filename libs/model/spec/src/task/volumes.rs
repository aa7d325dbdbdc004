//! Persistent local volumes: directories on an agent that outlive the tasks that use them. All volumes of an instance
//! are together on one agent. A shared volume belongs to a group, and is named by a path in it, such as `/shop/db_data`.

use std::collections::BTreeSet;
use std::fmt;

use base::hex;
use base::ids::{GroupId, InstanceId, JobId, Owner, TaskId};
use ring::digest;
use serde::{Deserialize, Serialize};

use crate::app::{App, PersistentVolume, Volume};
use crate::primitives::resources::Resources;

/// Begins the owner in the key of a shared volume.
const SHARED: &str = "shared:";
/// Longest part of a directory's name that is there for people. Its end, a hash, is unique.
const READABLE_CHARS: usize = 80;
const HASH_BYTES: usize = 16;

/// Where an agent has a shared volume that a task mounts. It is a fixed structure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedCopy {
    /// The key of the copy that tasks use.
    pub key: VolumeKey,
    /// Whether a task has run with it. If it is missing then, the launch fails instead of creating an empty one.
    pub has_data: bool,
}

/// Names the volumes that belong together: those of one member of their owner. Both parts are plain text, so that other
/// things than apps and other members than instances can have volumes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct VolumeKey {
    /// What the volumes belong to: the id of an app, such as `/shop/db`, that of a job after `job:`, or that of a shared volume
    /// after `shared:`.
    pub owner: String,
    /// Distinguishes the members of the owner: the UUID of an instance; see [`Self::of_job`] for those of a job.
    pub member: String,
}

impl VolumeKey {
    /// Returns the key of the volumes of an instance.
    pub fn of_instance(instance: &InstanceId) -> Self {
        let owner = match &instance.owner {
            Owner::App(app) => app.as_str().to_owned(),
            Owner::Run(run) => format!("run:{run}"),
        };
        Self { owner, member: instance.uuid.to_string() }
    }

    /// Returns the key of new volumes of a job's instance, such as `worker-2`. All runs of the job find them by this name.
    /// `task` is the first one that has them. It makes the key unique: an agent that still deletes the volumes from before
    /// a `wipe` leaves the next ones alone.
    pub fn of_job(job: &JobId, instance: &str, task: &TaskId) -> Self {
        let member = format!("{instance}.{}.{}", task.instance.uuid, task.incarnation);
        Self { member, ..Self::first_of_job(job) }
    }

    /// Returns the key of a task's volumes. `named` is the one that the leader has sent with the task, if it does not follow
    /// from the instance.
    pub fn of_task(task: &TaskId, named: Option<&Self>) -> Self {
        named.cloned().unwrap_or_else(|| Self::of_instance(&task.instance))
    }

    /// Returns the lowest key of a job.
    pub fn first_of_job(job: &JobId) -> Self {
        Self::first_of(&format!("job:{job}"))
    }

    /// Returns the lowest key of the shared volume with this id.
    pub fn first_of_shared(id: &str) -> Self {
        Self::first_of(&format!("{SHARED}{id}"))
    }

    /// Returns the id of the shared volume that has this key, if it is of one.
    pub fn shared_id(&self) -> Option<&str> {
        self.owner.strip_prefix(SHARED)
    }

    /// Returns the name of that volume in its group.
    pub fn shared_name(&self) -> Option<&str> {
        self.shared_id()?.rsplit('/').next()
    }

    /// Returns the lowest key of an owner.
    pub fn first_of(owner: &str) -> Self {
        Self { owner: owner.to_owned(), member: String::new() }
    }

    /// Returns the name of the directory in which an agent keeps these volumes: `shop_db_UUID.HASH`.
    pub fn directory_name(&self) -> String {
        let hash = digest::digest(&digest::SHA256, format!("{}\n{}", self.owner, self.member).as_bytes());
        let readable: String = self.readable().chars().take(READABLE_CHARS).collect();
        format!("{readable}.{}", hex::encode(&hash.as_ref()[..HASH_BYTES]))
    }

    /// Whether [`Self::directory_name`] returns this name for some key.
    pub fn is_directory_name(name: &str) -> bool {
        name.rsplit_once('.').is_some_and(|(readable, hash)| {
            readable.chars().all(|letter| is_plain(letter) || letter == '_')
                && hash.len() == 2 * HASH_BYTES
                && hash.bytes().all(|digit| digit.is_ascii_hexdigit())
        })
    }

    /// Returns the key as the names of directories begin with it.
    pub(crate) fn readable(&self) -> String {
        let text = format!("{}/{}", self.owner.trim_start_matches('/'), self.member);
        text.replace(|letter| !is_plain(letter), "_")
    }

    /// Returns the id of the app, the job or the shared volume.
    pub fn owner_id(&self) -> &str {
        self.owner.split_once(':').map_or(&self.owner, |(_, id)| id)
    }

    /// Whether the owner is in a group.
    pub fn is_in(&self, group: &GroupId) -> bool {
        match self.owner.strip_prefix("job:") {
            Some(job) => group.contains(&format!("/{}", job.replace('.', "/"))),
            None => group.contains(self.owner_id()),
        }
    }
}

fn is_plain(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || matches!(letter, '.' | '-')
}

impl fmt::Display for VolumeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.owner, self.member)
    }
}

impl App {
    /// Returns the persistent volumes of a task, each with its path in the container.
    pub fn persistent_volumes(&self) -> impl Iterator<Item = (&str, &PersistentVolume)> {
        let volumes = self.container.iter().flat_map(|container| &container.volumes);
        volumes.filter_map(|volume| match volume {
            Volume::Persistent { container_path, persistent, .. } => {
                Some((container_path.as_str(), persistent))
            }
            _ => None,
        })
    }

    /// Whether the tasks of the app have persistent volumes.
    pub fn has_persistent_volumes(&self) -> bool {
        self.persistent_volumes().next().is_some()
    }

    /// Whether the tasks can only run where their persistent or shared volumes are.
    pub fn has_local_data(&self) -> bool {
        self.has_persistent_volumes() || !self.shared_volumes.is_empty()
    }

    /// Returns the ids of the shared volumes that the tasks mount, each once.
    pub fn shared_volume_ids(&self) -> BTreeSet<String> {
        self.shared_volumes.iter().map(|volume| self.shared_volume_id(&volume.name)).collect()
    }

    /// Returns the id of the shared volume that a mount names.
    pub fn shared_volume_id(&self, name: &str) -> String {
        match name.starts_with('/') {
            true => name.to_owned(),
            false => format!("{}/{name}", GroupId::of_app(&self.id).as_str().trim_end_matches('/')),
        }
    }

    /// Whether the tasks mount the shared volume with this id.
    pub fn mounts_volume(&self, id: &str) -> bool {
        self.shared_volumes
            .iter()
            .any(|mount| id.ends_with(&mount.name) && self.shared_volume_id(&mount.name) == id)
    }

    /// Returns the resources of a task and of its persistent volumes.
    pub fn resources_with_volumes(&self) -> Resources {
        let volumes = self.container.as_ref().map_or(&[][..], |container| &container.volumes);
        self.resources().plus(&resources_of_volumes(volumes))
    }
}

/// Returns the disk that the persistent ones of these volumes reserve.
pub fn resources_of_volumes(volumes: &[Volume]) -> Resources {
    let sizes = volumes.iter().map(|volume| match volume {
        Volume::Persistent { persistent, .. } => persistent.size,
        _ => 0,
    });
    Resources { disk_mib: sizes.fold(0, u64::saturating_add), ..Resources::default() }
}
