//! Groups: they contain apps and other groups, and have properties that apply to everything in them. Policies,
//! quotas and rights of a part of the cluster belong here.
//!
//! Every group around an app exists, and an empty one stays until it is removed. While the cluster has a master of an
//! earlier feature level, the groups are only those that the ids of the apps imply, since that master knows no others.
//!
//! Each accepted change gives the root a new version. [`RootChange`]s keep what the latest changes have replaced, so
//! that a group can be shown, and restored, as it was in an earlier version.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use base::ids::{AppId, GroupId};
use base::time::Timestamp;
use imbl::OrdMap;
use spec::app::{App, StoredApp};
use spec::limits::ID_SEGMENTS_MAX;

use crate::limits::{GROUP_VERSIONS_BYTES_MAX, GROUP_VERSIONS_MAX};
use crate::model::{AppEntry, KeptVersion, Originals, State};
use crate::past::OldRule;

/// A group. New fields are added as tagged fields ([`base::tagged`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// Id of the group.
    pub id: GroupId,
    /// The groups that all apps in this one depend on.
    pub dependencies: Vec<GroupId>,
    /// Whether all apps in this top-level group must have its name as their role.
    pub enforce_role: bool,
    /// Version of the last change of the group or of anything in it; 0 if the cluster had a master then that
    /// knows no groups.
    pub changed_at: Timestamp,
}

base::tagged_fields!(Group {
    1 id;
    2 dependencies = Vec::new();
    3 enforce_role = false;
    4 changed_at = Timestamp::default();
});
base::serde_as_tagged_fields!(Group);

impl Group {
    /// Creates a group without properties.
    pub fn new(id: GroupId) -> Self {
        Self { id, dependencies: Vec::new(), enforce_role: false, changed_at: Timestamp::default() }
    }
}

/// Groups with their form before a change; `None` means that the group did not exist.
pub type GroupOriginals = Arc<[(GroupId, Option<Arc<Group>>)]>;

/// What one change has replaced: the difference between a version of the root and the next one.
#[derive(Clone, Debug, PartialEq)]
pub struct RootChange {
    /// Version of the root before the change.
    pub before: Timestamp,
    /// The changed apps before the change.
    pub apps: Originals,
    /// The changed groups before the change.
    pub groups: GroupOriginals,
    /// Size of the replaced definitions in bytes.
    pub bytes: u64,
}

/// The apps and groups that have changed since a version of the root, as they were in it. `None` means that there
/// was none.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct FormerTree {
    pub(crate) apps: BTreeMap<AppId, Option<KeptVersion>>,
    pub(crate) groups: BTreeMap<GroupId, Option<Arc<Group>>>,
}

/// Returns the ids of the groups around an app or a group, without the root: `/a` and `/a/b` for `/a/b/c`. Of longer
/// ids than are accepted today only the first groups count.
pub fn groups_around(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').skip(1).take(ID_SEGMENTS_MAX).map(|(end, _)| &path[..end])
}

/// Returns the number of instances after a multiplication, rounded up. Clients read it as 32 bits with a sign.
pub fn scaled_instances(instances: u32, factor: f64) -> u32 {
    (f64::from(instances) * factor).ceil().clamp(0.0, f64::from(i32::MAX)) as u32
}

/// Returns the size of a definition in log entries and snapshots.
pub fn stored_bytes(app: &Arc<App>) -> usize {
    postcard::experimental::serialized_size(&StoredApp(app.clone())).unwrap_or(0)
}

fn text<K: Borrow<str>>(id: &K) -> &str {
    id.borrow()
}

/// Returns the entries whose ids are below `group`, at any depth.
pub(crate) fn below<'m, K: Ord + Borrow<str>, V>(
    map: &'m OrdMap<K, V>,
    group: &str,
) -> impl Iterator<Item = (&'m K, &'m V)> + use<'m, K, V> {
    let prefix = match group.strip_suffix('*') {
        Some(of_pattern) => of_pattern.to_owned(),
        None => format!("{}/", group.trim_end_matches('/')),
    };
    let entries = map.range::<_, str>((Bound::Excluded(prefix.as_str()), Bound::Unbounded));
    entries.take_while(move |(id, _)| text(*id).starts_with(&prefix))
}

/// Returns the entries whose ids are directly below `group`. The cost grows with their number, whatever is below them.
fn directly_below<'m, K: Ord + Borrow<str>, V>(
    map: &'m OrdMap<K, V>,
    group: &str,
) -> impl Iterator<Item = (&'m K, &'m V)> + use<'m, K, V> {
    let prefix = format!("{}/", group.trim_end_matches('/'));
    let mut next = Bound::Excluded(prefix.clone());
    std::iter::from_fn(move || {
        loop {
            let from = next.as_ref().map(String::as_str);
            let (id, value) = map.range::<_, str>((from, Bound::Unbounded)).next()?;
            let path = text(id);
            match path.strip_prefix(&prefix)?.find('/') {
                None => {
                    next = Bound::Excluded(path.to_owned());
                    return Some((id, value));
                }
                // The digit 0 follows the slash, so this is the lowest id outside of that group.
                Some(end) => next = Bound::Included(format!("{}0", &path[..prefix.len() + end])),
            }
        }
    })
}

impl State {
    /// Whether a group exists: the root always does.
    pub fn has_group(&self, id: &str) -> bool {
        // An app from an earlier program may be in more groups than the state has.
        id == "/" || self.groups.contains_key(id) || self.apps_below(id).next().is_some()
    }

    /// Returns the groups in a group, at any depth.
    pub(crate) fn groups_below(&self, group: &str) -> impl Iterator<Item = &Arc<Group>> + use<'_> {
        below(&self.groups, group).map(|(_, group)| group)
    }

    /// Returns the groups that are directly in a group.
    pub fn groups_in(&self, group: &str) -> impl Iterator<Item = &Arc<Group>> + use<'_> {
        directly_below(&self.groups, group).map(|(_, group)| group)
    }

    /// Returns the existing apps that are directly in a group.
    pub fn apps_in(&self, group: &str) -> impl Iterator<Item = &Arc<AppEntry>> + use<'_> {
        directly_below(&self.apps, group).map(|(_, entry)| entry).filter(|entry| !entry.is_removed)
    }

    /// Returns the version of the app with this id, or else of the group. The version of a group changes with everything in it.
    pub fn version_of(&self, path: &str) -> Option<Timestamp> {
        if path == "/" {
            return Some(self.root_version);
        }
        let app = self.app_by_path(path).map(|entry| entry.app.version);
        app.or_else(|| self.groups.get(path).map(|group| group.changed_at))
    }

    /// Adds the groups around an app that the state does not have.
    pub fn add_groups_around(&mut self, app: &AppId) {
        for path in groups_around(app.as_str()) {
            if !self.groups.contains_key(path)
                && let Ok(id) = GroupId::parse(path)
            {
                self.groups.insert(id.clone(), Arc::new(Group::new(id)));
            }
        }
    }

    /// Keeps what a change has replaced, definitions of `bytes` in all, and drops the oldest changes beyond the limits.
    pub(crate) fn push_root_change(&mut self, apps: Originals, groups: GroupOriginals, bytes: u64) {
        if self.follows(OldRule::ImpliedGroups) {
            return;
        }
        let before = self.root_version;
        self.root_changes.push_back(Arc::new(RootChange { before, apps, groups, bytes }));
        self.root_changes_bytes += bytes;
        // The current version is one of those that are counted.
        while self.root_changes.len() >= GROUP_VERSIONS_MAX
            || self.root_changes_bytes > GROUP_VERSIONS_BYTES_MAX as u64 && self.root_changes.len() > 1
        {
            self.root_changes_bytes -= self.root_changes.pop_front().map_or(0, |oldest| oldest.bytes);
        }
    }

    /// Whether this is the version of a change that the state remembers, in the history of the root or of one of these apps.
    pub fn knows_version(&self, version: Timestamp, apps: &[AppId]) -> bool {
        let is_of_app = |app: &AppId| {
            self.app(app).is_some_and(|entry| entry.versions.timestamps().any(|own| own == version))
                || self.releases_of_group(&GroupId::of_app(app)).iter().any(|it| it.version == version)
                || self.deployment_of(app).is_some_and(|deployment| deployment.version == version)
        };
        version == self.root_version
            || apps.iter().any(is_of_app)
            || self.root_changes.iter().any(|change| change.before == version)
    }

    /// Returns the versions of the root in which a group existed, as far as they are kept, the newest first.
    pub fn group_versions(&self, group: &GroupId) -> Vec<Timestamp> {
        let mut exists = self.has_group(group.as_str());
        let mut versions: Vec<Timestamp> = exists.then_some(self.root_version).into_iter().collect();
        for change in self.root_changes.iter().rev() {
            if let Some((_, original)) = change.groups.iter().find(|(id, _)| id == group) {
                exists = original.is_some() || group.is_root();
            }
            versions.extend(exists.then_some(change.before));
        }
        versions
    }

    /// Returns what was different in a version of the root; `None` if that version is not kept.
    pub(crate) fn former_tree(&self, version: Timestamp) -> Option<FormerTree> {
        let mut former = FormerTree::default();
        if version == self.root_version {
            return Some(former);
        }
        let first = self.root_changes.iter().position(|change| change.before == version)?;
        // Of several changes of one app the oldest says how it was in that version.
        for change in self.root_changes.iter().rev().take(self.root_changes.len() - first) {
            former.apps.extend(change.apps.iter().cloned());
            former.groups.extend(change.groups.iter().cloned());
        }
        Some(former)
    }

    /// Returns the state with the definitions and groups of an earlier version of the root, to be shown; `None` if that
    /// version is not kept.
    pub fn at_version(&self, version: Timestamp) -> Option<Self> {
        let former = self.former_tree(version)?;
        let mut state = Self { root_version: version, ..self.clone() };
        for (id, before) in former.apps {
            let entry = before.map(|before| {
                let app = before.app().clone();
                match self.app(&id) {
                    Some(entry) => {
                        AppEntry { definition_bytes: stored_bytes(&app), app, ..AppEntry::clone(entry) }
                    }
                    None => AppEntry::new(app),
                }
            });
            match entry {
                Some(entry) => drop(state.apps.insert(id, Arc::new(entry))),
                None => drop(state.apps.remove(&id)),
            }
        }
        for (id, group) in former.groups {
            match group {
                Some(group) => drop(state.groups.insert(id, group)),
                None => drop(state.groups.remove(&id)),
            }
        }
        Some(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(ids: &[&str]) -> OrdMap<GroupId, ()> {
        ids.iter().map(|id| (GroupId::parse(id).unwrap(), ())).collect()
    }

    #[test]
    fn everything_in_a_group_is_found_and_nothing_beside_it() {
        let ids =
            ["/a", "/a-b", "/a/b", "/a/b-c", "/a/b.c", "/a/b/c", "/a/b/c/d", "/a/b0", "/a/c", "/a0", "/b/a"];
        let map = map(&ids);
        let found = |group: &str| {
            let paths = |entries: Vec<(&GroupId, &())>| -> Vec<String> {
                entries.into_iter().map(|(id, ())| id.to_string()).collect()
            };
            (paths(directly_below(&map, group).collect()), paths(below(&map, group).collect()))
        };
        for group in ["/", "/a", "/a/b", "/a/b/c", "/a/b/c/d", "/x"] {
            let prefix = format!("{}/", group.trim_end_matches('/'));
            let inside: Vec<&str> = ids.into_iter().filter(|id| id.starts_with(&prefix)).collect();
            let direct =
                inside.iter().filter(|id| !id[prefix.len()..].contains('/')).copied().collect::<Vec<_>>();
            let (found_direct, found_inside) = found(group);
            assert_eq!((found_direct, found_inside), (texts(&direct), texts(&inside)), "{group}");
        }
    }

    fn texts(ids: &[&str]) -> Vec<String> {
        ids.iter().map(|id| (*id).to_owned()).collect()
    }

    #[test]
    fn the_groups_around_a_path_do_not_contain_the_root() {
        assert_eq!(groups_around("/a/b/c").collect::<Vec<_>>(), ["/a", "/a/b"]);
        assert_eq!(groups_around("/a").count(), 0);
        assert_eq!(groups_around(&"/a".repeat(1000)).count(), ID_SEGMENTS_MAX);
    }
}
