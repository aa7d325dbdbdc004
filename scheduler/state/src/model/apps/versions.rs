//! The definitions that an app has had, oldest first. Adding one copies no others, except once in a while: every
//! master applies each change, while readers may still hold the state before it. So successive states share a list with free slots,
//! of which each state sees its own part.
//!
//! Earlier definitions are hardly ever read, and there are up to 50 of each app. So short ones are kept as the log has them: a
//! change then finds the memory that it needs in the caches of the processor more often. Deployments and events, of which each
//! master has thousands, share them ([`KeptVersion`]).

use std::sync::{Arc, OnceLock};

use base::time::Timestamp;
use spec::app::{App, PackedApp};

/// Maximum number of free slots for further versions. When none is left, all versions are copied, and those that were dropped leave
/// the memory.
const FREE_SLOTS_MAX: usize = 32;
/// Size from which an earlier definition is kept as it is, in bytes in the log. Packed it would take hardly less memory, and its
/// first reader may be `apply`, which nothing must hold up.
const PACKED_BYTES_MAX: usize = 4096;
/// Memory from which a definition is kept as it is, however short it is in the log. Once it was read, it stays unpacked, so reads
/// could take the memory that changes were refused.
const UNPACKED_BYTES_MAX: usize = 4 * PACKED_BYTES_MAX;
/// About as much memory as one byte of the log can take unpacked: that of an empty text in a list.
const BYTES_PER_PACKED_MAX: usize = 24;

/// Definitions by version: one ascending list, stored in three parts. Where it is split has no effect on any
/// result.
#[derive(Clone, Debug, Default)]
pub struct Versions {
    /// Old versions that are kept only because tasks still run them.
    in_use: Vec<KeptVersion>,
    /// The other versions before the newest one, from `start` to `end`. The slots before are dropped already. The slots after
    /// are free, or belong to a later state, or to a copy of this one that has gone on in another way.
    slots: Arc<[OnceLock<KeptVersion>]>,
    start: usize,
    end: usize,
    newest: Option<NewestVersion>,
}

/// The newest definition. It is kept as it is, since most readers ask for it.
#[derive(Clone, Debug)]
struct NewestVersion {
    app: Arc<App>,
    /// What becomes of it when the next one comes, if it was packed already.
    kept: Option<Arc<KeptDefinition>>,
}

/// A definition that is hardly ever read, beside its version: one before the newest, or one in a deployment or an event. Each change
/// of an app drops its oldest one, which is in no cache of the processor any more.
#[derive(Clone, Debug)]
pub struct KeptVersion {
    /// The version of the definition.
    pub version: Timestamp,
    pub(crate) definition: Arc<KeptDefinition>,
    /// What a packed definition was unpacked to when it was first read here. The app does not keep what is only read in an event.
    unpacked: OnceLock<Arc<App>>,
}

impl KeptVersion {
    fn new(version: Timestamp, definition: Arc<KeptDefinition>) -> Self {
        Self { version, definition, unpacked: OnceLock::new() }
    }

    /// Returns the definition. The first call may have to unpack it, which takes some microseconds.
    pub fn app(&self) -> &Arc<App> {
        match &*self.definition {
            KeptDefinition::Packed(packed) => self.unpacked.get_or_init(|| packed.unpack()),
            KeptDefinition::Whole(app) => app,
        }
    }
}

impl PartialEq for KeptVersion {
    fn eq(&self, other: &Self) -> bool {
        self.version == other.version && self.definition == other.definition
    }
}

/// Keeps a definition as it is.
impl From<Arc<App>> for KeptVersion {
    fn from(app: Arc<App>) -> Self {
        Self::new(app.version, Arc::new(KeptDefinition::Whole(app)))
    }
}

/// The definition of a [`KeptVersion`].
#[derive(Debug)]
pub enum KeptDefinition {
    /// A short one.
    Packed(PackedApp),
    /// A long one, or one that was not packed yet.
    Whole(Arc<App>),
}

impl KeptDefinition {
    fn new(app: &Arc<App>, packed: PackedApp) -> Self {
        let bytes = packed.stored_bytes();
        // Most definitions are so short that their memory need not be counted.
        let takes_little =
            || bytes * BYTES_PER_PACKED_MAX <= UNPACKED_BYTES_MAX || app.memory_bytes() <= UNPACKED_BYTES_MAX;
        match bytes <= PACKED_BYTES_MAX && takes_little() {
            true => Self::Packed(packed),
            false => Self::Whole(app.clone()),
        }
    }

    /// Whether it is the same as `app`, which is found out without unpacking it.
    fn equals(&self, app: &App) -> bool {
        match self {
            Self::Packed(packed) => *packed == PackedApp::of(app),
            Self::Whole(whole) => **whole == *app,
        }
    }
}

impl PartialEq for KeptDefinition {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Packed(one), Self::Packed(other)) => one == other,
            (Self::Whole(app), definition) | (definition, Self::Whole(app)) => definition.equals(app),
        }
    }
}

// `Arc` compares the addresses of such types first.
impl Eq for KeptDefinition {}

impl From<NewestVersion> for KeptVersion {
    fn from(NewestVersion { app, kept }: NewestVersion) -> Self {
        let packed = || Arc::new(KeptDefinition::new(&app, PackedApp::of(&app)));
        Self::new(app.version, kept.unwrap_or_else(packed))
    }
}

impl Versions {
    /// Creates it from a list in ascending order; returns `None` if the list is not.
    pub fn new(mut list: Vec<Arc<App>>) -> Option<Self> {
        if !list.is_sorted_by(|a, b| a.version < b.version) {
            return None;
        }
        let newest = list.pop().map(|app| NewestVersion { app, kept: None });
        let slot = |app| OnceLock::from(KeptVersion::from(NewestVersion { app, kept: None }));
        let slots: Arc<[_]> = list.into_iter().map(slot).collect();
        Some(Self { end: slots.len(), slots, newest, ..Self::default() })
    }

    /// Returns the number of versions.
    pub fn len(&self) -> usize {
        self.in_use.len() + self.end - self.start + usize::from(self.newest.is_some())
    }

    /// Whether there are no versions.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the definitions, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Arc<App>> {
        let newest = self.newest.iter().map(|newest| &newest.app);
        self.earlier().map(KeptVersion::app).chain(newest)
    }

    /// Returns the versions without their definitions, oldest first.
    pub fn timestamps(&self) -> impl DoubleEndedIterator<Item = Timestamp> {
        let newest = self.newest.iter().map(|newest| newest.app.version);
        self.earlier().map(|one| one.version).chain(newest)
    }

    /// Returns the newest definition, and those before it as they are kept, oldest first.
    pub fn kept(&self) -> (Option<&Arc<App>>, impl Iterator<Item = &KeptDefinition>) {
        (self.newest.as_ref().map(|newest| &newest.app), self.earlier().map(|one| &*one.definition))
    }

    /// Returns all versions but the newest one, oldest first.
    fn earlier(&self) -> impl DoubleEndedIterator<Item = &KeptVersion> {
        self.in_use.iter().chain(self.slots[self.start..self.end].iter().filter_map(OnceLock::get))
    }

    /// Returns the definition of that version.
    pub fn get(&self, version: Timestamp) -> Option<&Arc<App>> {
        match &self.newest {
            Some(newest) if newest.app.version == version => Some(&newest.app),
            _ => self.find(version).map(KeptVersion::app),
        }
    }

    /// Returns the current definition of the app as deployments and events keep it: packed if that was done already.
    pub(crate) fn kept_version_of(&self, app: &Arc<App>) -> KeptVersion {
        match &self.newest {
            Some(NewestVersion { app: newest, kept }) if newest.version == app.version => match kept {
                Some(definition) => KeptVersion::new(app.version, definition.clone()),
                None => newest.clone().into(),
            },
            _ => app.clone().into(),
        }
    }

    /// Returns the definition of that version as deployments keep it.
    pub(crate) fn kept_version(&self, version: Timestamp) -> Option<KeptVersion> {
        match &self.newest {
            Some(newest) if newest.app.version == version => Some(self.kept_version_of(&newest.app)),
            _ => self.find(version).cloned(),
        }
    }

    /// Whether this very definition is kept.
    pub(crate) fn contains(&self, other: &KeptVersion) -> bool {
        match &self.newest {
            Some(newest) if newest.app.version == other.version => other.definition.equals(&newest.app),
            _ => self.find(other.version) == Some(other),
        }
    }

    fn find(&self, version: Timestamp) -> Option<&KeptVersion> {
        let (slots, in_use) = (&self.slots[self.start..self.end], &self.in_use);
        let version_of = |slot: &OnceLock<KeptVersion>| slot.get().map(|one| one.version);
        match slots.binary_search_by_key(&Some(version), version_of) {
            Ok(at) => slots[at].get(),
            Err(_) => in_use.binary_search_by_key(&version, |one| one.version).ok().map(|at| &in_use[at]),
        }
    }

    /// Adds a definition, which must be later than all others.
    pub fn push(&mut self, app: Arc<App>) {
        self.push_newest(NewestVersion { app, kept: None });
    }

    /// Like [`Self::push`]. Returns the size of the definition in log entries, in bytes: it is packed to learn that, and is not
    /// packed again when the next one comes.
    pub(crate) fn push_measured(&mut self, app: Arc<App>) -> usize {
        let packed = PackedApp::of(&app);
        let bytes = packed.stored_bytes();
        let kept = Some(Arc::new(KeptDefinition::new(&app, packed)));
        self.push_newest(NewestVersion { app, kept });
        bytes
    }

    fn push_newest(&mut self, newest: NewestVersion) {
        debug_assert!(self.timestamps().next_back().is_none_or(|last| last < newest.app.version));
        if let Some(before) = self.newest.replace(newest) {
            self.push_earlier(before.into());
        }
    }

    fn push_earlier(&mut self, one: KeptVersion) {
        let filled = match self.slots.get(self.end) {
            Some(slot) => slot.set(one),
            None => Err(one),
        };
        if let Err(one) = filled {
            self.renew_slots();
            self.slots[self.end].set(one).expect("no other state has these slots");
        }
        self.end += 1;
    }

    /// Copies the versions to new slots, with free ones after them.
    fn renew_slots(&mut self) {
        let used = &self.slots[self.start..self.end];
        let free = (0..used.len().clamp(1, FREE_SLOTS_MAX)).map(|_| OnceLock::new());
        let (end, slots) = (used.len(), used.iter().cloned().chain(free).collect());
        (self.slots, self.start, self.end) = (slots, 0, end);
    }

    /// Drops the `count` oldest versions, except those for which `is_run` is true, and the newest one. Calls it once for each of
    /// them, in order.
    pub(crate) fn drop_oldest(&mut self, count: usize, mut is_run: impl FnMut(Timestamp) -> bool) {
        let left = count.saturating_sub(self.in_use.len());
        let mut at = 0;
        self.in_use.retain(|one| {
            at += 1;
            at > count || is_run(one.version)
        });
        let start = self.end.min(self.start + left);
        let dropped = self.slots[self.start..start].iter().filter_map(OnceLock::get);
        self.in_use.extend(dropped.filter(|one| is_run(one.version)).cloned());
        self.start = start;
        // Few versions are kept of a large definition, and not many more may stay in memory.
        if self.start > self.end - self.start {
            self.renew_slots();
        }
    }
}

impl PartialEq for Versions {
    fn eq(&self, other: &Self) -> bool {
        self.kept().0 == other.kept().0 && self.earlier().eq(other.earlier())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use spec::validation::features::Features;

    use super::*;
    use crate::model::stored_bytes;

    fn app(version: u64) -> Arc<App> {
        let app = spec::app::create(&json!({"id": "/a", "cmd": "true"}), &Features::default()).unwrap();
        Arc::new(App { version: Timestamp::from_millis(version), ..app })
    }

    fn numbers(versions: &Versions) -> Vec<u64> {
        versions.iter().map(|app| app.version.millis()).collect()
    }

    #[test]
    fn versions_equal_a_plain_list_after_any_removal() {
        let is_run = |version: Timestamp| version.millis().is_multiple_of(7);
        let (mut versions, mut plain) = (Versions::default(), Vec::new());
        for number in 1..=150 {
            versions.push(app(number));
            plain.push(number);
            // Every 40 versions many are dropped at once, the latest ones included, but for the newest.
            let keep = if number.is_multiple_of(40) { 1 + number as usize % 3 } else { 20 };
            let doomed = plain.len().saturating_sub(keep);
            versions.drop_oldest(doomed, is_run);
            let mut at = 0;
            plain.retain(|number| {
                at += 1;
                at > doomed || number % 7 == 0
            });
            assert_eq!((numbers(&versions), versions.len()), (plain.clone(), plain.len()), "{number}");
            let found = (0..=151).filter(|number| versions.get(Timestamp::from_millis(*number)).is_some());
            assert_eq!(found.collect::<Vec<_>>(), plain);
            assert_eq!(Versions::new(versions.iter().cloned().collect()).as_ref(), Some(&versions));
        }
        assert!(versions != Versions::default() && Versions::default().is_empty());
    }

    #[test]
    fn earlier_definitions_stay_as_they_were_whether_they_are_packed_or_not() {
        let long = "x".repeat(PACKED_BYTES_MAX);
        let list = [(1, "a"), (2, &*long), (3, "b"), (4, &*long), (5, "c")]
            .map(|(version, cmd)| Arc::new(App { cmd: Some(cmd.to_owned()), ..App::clone(&app(version)) }));
        let mut versions = Versions::default();
        versions.push(list[0].clone());
        for app in &list[1..] {
            assert_eq!(versions.push_measured(app.clone()), stored_bytes(app));
        }
        for app in &list {
            let other = Arc::new(App { instances: 9, ..App::clone(app) });
            let kept = versions.kept_version_of(app);
            assert!(versions.contains(&kept) && !versions.contains(&other.into()), "{}", app.version);
            assert_eq!(versions.kept_version(app.version).as_ref(), Some(&kept));
            assert_eq!((kept.app(), &kept), (app, &KeptVersion::from(app.clone())));
            assert_eq!(versions.get(app.version), Some(app));
            let copy = versions.clone();
            assert!(Arc::ptr_eq(versions.get(app.version).unwrap(), copy.get(app.version).unwrap()));
        }
        assert!(versions.iter().eq(&list) && versions.timestamps().eq(list.iter().map(|app| app.version)));
        assert_eq!(Versions::new(list.to_vec()), Some(versions));
    }

    #[test]
    fn a_short_definition_that_would_take_much_memory_unpacked_is_kept_as_it_is() {
        let kept = |args: usize| {
            let app = Arc::new(App { args: vec![String::new(); args], ..App::clone(&app(1)) });
            KeptDefinition::new(&app, PackedApp::of(&app))
        };
        assert!(matches!(kept(10), KeptDefinition::Packed(_)));
        assert!(matches!(kept(1_000), KeptDefinition::Whole(_)));
    }

    #[test]
    fn copies_that_go_on_in_different_ways_keep_their_own_versions() {
        let mut one = Versions::default();
        (1..=6).for_each(|version| one.push(app(version)));
        assert!(one.end < one.slots.len(), "there is a free slot, which both copies want");
        let (before, mut other) = (one.clone(), one.clone());
        for version in [10, 20, 30] {
            one.push(app(version));
            other.push(app(version + 1));
            other.drop_oldest(1, |_| false);
        }
        assert_eq!(numbers(&before), [1, 2, 3, 4, 5, 6]);
        assert_eq!(numbers(&one), [1, 2, 3, 4, 5, 6, 10, 20, 30]);
        assert_eq!(numbers(&other), [4, 5, 6, 11, 21, 31]);
    }

    #[test]
    fn a_list_out_of_order_is_refused() {
        assert_eq!(Versions::new(vec![app(2), app(1)]), None);
        assert_eq!(Versions::new(vec![app(1), app(1)]), None);
    }
}
