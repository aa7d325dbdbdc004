//! Index of tasks by the hash in their canonical name. Hashes have no useful order, so every new task is
//! inserted between others, which copies a part of the tree if a reader has it. Entries are therefore plain
//! numbers, with a digest in place of the app id.

use base::ids::{AppId, InstanceId, TaskId};
use imbl::{OrdMap, OrdSet};
use spec::dns::names::TaskHash;
use uuid::Uuid;

/// The tasks of a zone, by the hash in their canonical name.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct TaskHashIndex {
    tasks: OrdSet<HashedTask>,
    /// Apps by digest: nearly always one each.
    apps: OrdMap<u32, OrdSet<AppId>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct HashedTask {
    /// A number is compared much faster than its bytes.
    hash: u64,
    uuid: Uuid,
    incarnation: u32,
    app: u32,
}

impl HashedTask {
    fn of(hash: TaskHash, task: &TaskId) -> Self {
        let app = task.app().map_or(0, digest);
        Self { hash: number(hash), uuid: task.instance.uuid, incarnation: task.incarnation, app }
    }
}

impl TaskHashIndex {
    /// Adds a task, and returns whether it is new.
    pub(super) fn put(&mut self, hash: TaskHash, task: &TaskId) -> bool {
        self.tasks.insert(HashedTask::of(hash, task)).is_none()
    }

    /// Removes a task.
    pub(super) fn remove(&mut self, hash: TaskHash, task: &TaskId) {
        self.tasks.remove(&HashedTask::of(hash, task));
    }

    /// Whether an app has a task.
    pub(super) fn has_app(&self, app: &AppId) -> bool {
        self.apps.get(&digest(app)).is_some_and(|apps| apps.contains(app))
    }

    /// Adds an app, when it gets its first task.
    pub(super) fn put_app(&mut self, app: &AppId) {
        self.apps.entry(digest(app)).or_default().insert(app.clone());
    }

    /// Removes an app, when its last task is gone.
    pub(super) fn remove_app(&mut self, app: &AppId) {
        let Some(apps) = self.apps.get_mut(&digest(app)) else { return };
        apps.remove(app);
        if apps.is_empty() {
            self.apps.remove(&digest(app));
        }
    }

    /// Returns the app with this digest, unless there are several.
    pub(super) fn app_of(&self, digest: u32) -> Option<&AppId> {
        let mut apps = self.apps.get(&digest)?.iter();
        apps.next().filter(|_| apps.next().is_none())
    }

    /// Returns the tasks that may have this hash. If two apps have the same digest, some of the returned
    /// tasks do not exist.
    pub(super) fn of(&self, hash: TaskHash) -> impl Iterator<Item = TaskId> + '_ {
        let hash = number(hash);
        let least = HashedTask { hash, uuid: Uuid::nil(), incarnation: 0, app: 0 };
        let found = self.tasks.range(least..).take_while(move |hashed| hashed.hash == hash);
        found.flat_map(|hashed| {
            let HashedTask { uuid, incarnation, app, .. } = *hashed;
            let id = move |app: &AppId| TaskId {
                instance: InstanceId { owner: app.clone().into(), uuid },
                incarnation,
            };
            self.apps.get(&app).into_iter().flatten().map(id)
        })
    }
}

fn number(hash: TaskHash) -> u64 {
    hash.into_iter().fold(0, |number, byte| number << 8 | u64::from(byte))
}

/// Returns the FNV-1a hash of an app id: cheap, and rarely the same for two apps.
pub(super) fn digest(app: &AppId) -> u32 {
    let mix = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    app.as_str().bytes().fold(0x811c_9dc5, mix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn apps_with_equal_digests_can_be_removed_independently() {
        let [one, other] = ["/a941088", "/a1003172"].map(|text| AppId::parse(text).unwrap());
        assert_eq!(digest(&one), digest(&other));
        let task = |app: &AppId| TaskId {
            instance: InstanceId { owner: app.clone().into(), uuid: Uuid::from_u128(7) },
            incarnation: 1,
        };
        let hash = *b"ybndr";
        let mut hashes = TaskHashIndex::default();
        for app in [&one, &other] {
            hashes.put_app(app);
            hashes.put(hash, &task(app));
        }
        hashes.remove_app(&other);
        assert_eq!(hashes.of(hash).collect::<Vec<_>>(), [task(&one)]);
        assert_eq!(hashes.of(*b"ybndf").count(), 0);
        hashes.remove_app(&one);
        hashes.remove(hash, &task(&one));
        assert_eq!(hashes, TaskHashIndex::default());
    }
}
