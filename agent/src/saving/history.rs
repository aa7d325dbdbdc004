//! Tells whether a program is in the middle of a save, from the times at which it has written its files so far. Pure.
//!
//! A program writes the files of a save in the same order each time. Say that it has written `model` and then `optimizer`, and now
//! writes `model` again. Then `optimizer` *lags*: it was written between the last two writes of `model`, and not since. The directory
//! is no checkpoint until it has caught up.
//!
//! Once it has, `model` was written between the last two writes of `optimizer`, too. The pauses don't tell which of the two begins a
//! save, since a save may take longer than the work between two. So the file that was the first to be written again does.
//!
//! Some files only look as if they lagged, such as `best.pt` after a step that was no better. They cost one save or [`PATIENCE`],
//! whichever ends first, and meanwhile the save before stays the checkpoint. Files that are written more often than the others, such
//! as logs, are never waited for. Numbered files, such as `step-100/model` and `step-200/model`, count as versions of one.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::listing::{FileListing, FileVersion};

/// Programs rarely pause for longer within one file.
pub(super) const REST: Duration = Duration::from_secs(2);
/// Longest time for which the rest of a save is awaited.
pub(super) const PATIENCE: Duration = Duration::from_secs(300);
/// Stands in for [`REST`] while no earlier version tells how large a file gets.
const FIRST_REST: Duration = Duration::from_millis(500);
/// Within this time, a change that keeps the size of a large file completes it, as when a header is filled in.
const TOUCH_UP_MAX: Duration = Duration::from_millis(200);
/// A program writes so much at once, and a log grows by less between two listings.
const SMALL_BYTES: u64 = 16 << 10;
/// A file that grows by less was written anew, with a longer number in it.
const APPENDED_BYTES_MIN: u64 = 4;
/// Two writes belong to one save if they are this many times closer than two saves.
const TOGETHER_FACTOR: u32 = 20;
/// Only so many of the latest writes are compared with all files.
const COMPARED_MAX: usize = 64;

/// What a task has done to the files of its checkpoint directory. All times count from 1970.
#[derive(Clone, Debug, Default)]
pub(super) struct SaveHistory {
    /// By path, or by the name of their series.
    files: BTreeMap<PathBuf, FileHistory>,
    /// Numbered files that are rewritten in place, such as `shard-0` and `shard-1`, and so are no series.
    not_series: BTreeSet<PathBuf>,
    listed: FileListing,
    listed_at: Duration,
    /// Counts the changes, except the lines of logs.
    changes: u64,
}

#[derive(Clone, Debug)]
struct FileHistory {
    path: PathBuf,
    version: FileVersion,
    /// The first and the last change of its latest write.
    began_at: Duration,
    changed_at: Duration,
    /// The write before that.
    earlier: Option<EarlierWrite>,
    /// When it was written for the second time.
    first_rewritten_at: Option<Duration>,
    rewrites: u32,
    /// Whether the latest listing has found it changed.
    has_just_changed: bool,
    /// Whether two listings in a row have had it, unlike most temporary files.
    has_lasted: bool,
    missing_since: Option<Duration>,
    /// Whether it has never done anything but grow a little.
    has_only_grown: bool,
    is_log: bool,
}

#[derive(Clone, Copy, Debug)]
struct EarlierWrite {
    ended_at: Duration,
    size: u64,
}

/// A file that a save has not written yet.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Lag {
    written: PathBuf,
    awaited: PathBuf,
}

impl fmt::Display for Lag {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (written, awaited) = (self.written.display(), self.awaited.display());
        write!(
            formatter,
            "the program has written {written} anew, but not {awaited}, which had followed it before"
        )
    }
}

impl SaveHistory {
    /// Begins with files that are a complete save.
    pub(super) fn new(complete: &FileListing, now: Duration) -> Self {
        let mut history = Self { listed: complete.clone(), ..Self::default() };
        for (name, (path, version)) in history.newest_versions(complete) {
            history.files.insert(name, FileHistory::at_rest(path, version, now));
        }
        history
    }

    /// Adds a listing that was just made.
    pub(super) fn observe(&mut self, listed: &FileListing, now: Duration) {
        self.split_false_series(listed, now);
        let newest = self.newest_versions(listed);

        self.files.retain(|name, file| {
            if newest.contains_key(name) || file.missing_since.is_some() {
                return true;
            }
            file.missing_since = Some(now);
            let is_renamed = listed.iter().any(|(_, other)| other.has_content_of(&file.version));
            file.has_lasted && !is_renamed
        });

        for (name, (path, version)) in newest {
            // A file that was renamed or copied brings an older time along.
            let at = version.modified_at().max(self.listed_at).min(now);
            let Some(file) = self.files.get_mut(&name) else {
                self.files.insert(name, FileHistory::created(path, version, at));
                self.changes += 1;
                continue;
            };
            // The newest file of a series may be deleted, which leaves the one before it.
            let is_older = file.path != path && version.modified_at() < file.version.modified_at();
            file.has_just_changed =
                !is_older && (file.path != path || !version.has_content_of(&file.version));
            file.missing_since = None;
            if file.has_just_changed {
                file.change(path, version, at);
                self.changes += u64::from(!file.is_log);
            } else {
                file.has_lasted = true;
            }
        }
        self.listed = listed.clone();
        self.listed_at = now;
    }

    pub(super) fn changes(&self) -> u64 {
        self.changes
    }

    /// Whether a file that was written only once is not in `captured` as it is now, so that this lacks a part of the first save.
    pub(super) fn has_first_write_beyond(&self, captured: &FileListing) -> bool {
        self.present().any(|file| {
            let is_captured = captured.get(&file.path).is_some_and(|it| it.has_content_of(&file.version));
            file.earlier.is_none() && !file.is_log && !is_captured
        })
    }

    /// Returns a file that the current save has yet to write.
    pub(super) fn lag(&self, now: Duration) -> Option<Lag> {
        self.find_lag(now, |_, _| true)
    }

    /// Like [`Self::lag`], for a program that has failed by itself. It has never written its `inputs`, and may never do so. To wait
    /// for them would keep a program that saves once in each attempt from ever advancing.
    pub(super) fn lag_of_own_files(&self, inputs: &FileListing, now: Duration) -> Option<Lag> {
        self.find_lag(now, |_, awaited| {
            !inputs.get(&awaited.path).is_some_and(|input| input.is_copied_as(&awaited.version))
        })
    }

    /// Like [`Self::lag`], for a program that has succeeded after a signal. What it has begun to write since then is a save that it has
    /// finished, whichever files that has.
    pub(super) fn lag_from_before(&self, signalled_at: Duration, now: Duration) -> Option<Lag> {
        self.find_lag(now, |written, _| written.began_at < signalled_at)
    }

    /// Like [`Self::lag_from_before`], after another exit code. The program may have failed to save, so the files that are known to
    /// change from save to save have to be there.
    pub(super) fn lag_after_signal(&self, signalled_at: Duration, now: Duration) -> Option<Lag> {
        self.find_lag(now, |written, awaited| written.began_at < signalled_at || awaited.rewrites > 0)
    }

    /// Returns a file that was opened for a new version, and has nothing of it yet.
    pub(super) fn emptied(&self, now: Duration) -> Option<&Path> {
        let is_emptied = |file: &&FileHistory| {
            let had_content = file.earlier.is_some_and(|earlier| earlier.size > 0);
            file.version.size == 0 && had_content && now.saturating_sub(file.changed_at) < PATIENCE
        };
        self.present().find(is_emptied).map(|file| file.path.as_path())
    }

    /// Returns a file that has just been deleted, or is clearly shorter than its last version.
    pub(super) fn cut_short(&self, now: Duration) -> Option<&Path> {
        let is_cut = |file: &&FileHistory| match file.missing_since {
            Some(since) => now.saturating_sub(since) < REST,
            None => {
                let is_shorter = file.earlier.is_some_and(|it| file.version.size < it.size - it.size / 10);
                is_shorter && !file.is_log && now.saturating_sub(file.changed_at) < REST
            }
        };
        self.files.values().find(is_cut).map(|file| file.path.as_path()).or(self.emptied(now))
    }

    /// Whether the program may be in the middle of a file.
    pub(super) fn is_writing(&self, now: Duration) -> bool {
        let may_grow = |file: &FileHistory| {
            let is_large = file.version.size > SMALL_BYTES;
            match file.earlier {
                Some(_) => is_large && file.has_just_changed,
                None => {
                    (is_large || file.version.size == 0) && now.saturating_sub(file.changed_at) < FIRST_REST
                }
            }
        };
        self.cut_short(now).is_some() || self.present().any(|file| !file.is_log && may_grow(file))
    }

    fn present(&self) -> impl Iterator<Item = &FileHistory> {
        self.files.values().filter(|file| file.missing_since.is_none())
    }

    fn find_lag(&self, now: Duration, counts: impl Fn(&FileHistory, &FileHistory) -> bool) -> Option<Lag> {
        let is_recent = |file: &&FileHistory| now.saturating_sub(file.changed_at) < PATIENCE;
        let mut rewritten: Vec<&FileHistory> =
            self.present().filter(|file| file.earlier.is_some() && !file.is_log).filter(is_recent).collect();
        rewritten.sort_by_key(|file| Reverse(file.began_at));

        for written in rewritten.into_iter().take(COMPARED_MAX) {
            let between: Vec<&FileHistory> =
                self.files.values().filter(|other| other.is_between_writes_of(written)).collect();
            // The file that has begun the save answers for the others.
            if between.iter().any(|other| other.rewrites > 0 && other.is_just_before(written)) {
                continue;
            }
            let lags = |other: &&FileHistory| {
                other.follows(written) && !other.is_just_before(written) && counts(written, other)
            };
            if let Some(awaited) = between.into_iter().find(lags) {
                return Some(Lag { written: written.path.clone(), awaited: awaited.path.clone() });
            }
        }
        None
    }

    /// Returns each file, and of each series the latest.
    fn newest_versions<'a>(&self, listed: &'a FileListing) -> BTreeMap<PathBuf, (&'a Path, FileVersion)> {
        let mut newest: BTreeMap<PathBuf, (&Path, FileVersion)> = BTreeMap::new();
        for (path, version) in listed.iter() {
            let series = series_of(path);
            let name = if self.not_series.contains(&series) { path.to_owned() } else { series };
            let known = newest.entry(name).or_insert((path, version));
            if version.modified_at() > known.1.modified_at() {
                *known = (path, version);
            }
        }
        newest
    }

    /// Follows the files of a series one by one, once an older one of them is written again.
    fn split_false_series(&mut self, listed: &FileListing, now: Duration) {
        let mut refuted = BTreeSet::new();
        for (path, version) in listed.iter() {
            if self.listed.get(path).is_some_and(|before| !before.has_content_of(&version)) {
                let series = series_of(path);
                if self.files.get(&series).is_some_and(|newest| newest.path != path) {
                    refuted.insert(series);
                }
            }
        }
        if refuted.is_empty() {
            return;
        }

        self.files.retain(|name, _| !refuted.contains(name));
        for (path, version) in self.listed.iter().filter(|(path, _)| refuted.contains(&series_of(path))) {
            self.files.insert(path.to_owned(), FileHistory::at_rest(path, version, now));
        }
        self.not_series.extend(refuted);
    }
}

impl FileHistory {
    fn created(path: &Path, version: FileVersion, at: Duration) -> Self {
        Self {
            path: path.to_owned(),
            version,
            began_at: at,
            changed_at: at,
            earlier: None,
            first_rewritten_at: None,
            rewrites: 0,
            has_just_changed: true,
            has_lasted: false,
            missing_since: None,
            has_only_grown: version.size <= SMALL_BYTES,
            is_log: false,
        }
    }

    fn at_rest(path: &Path, version: FileVersion, now: Duration) -> Self {
        let created = Self::created(path, version, version.modified_at().min(now));
        Self { has_just_changed: false, has_lasted: true, has_only_grown: true, ..created }
    }

    /// Records a change, which either continues the latest write or begins another.
    fn change(&mut self, path: &Path, version: FileVersion, at: Duration) {
        let (old_size, pause) = (self.version.size, at.saturating_sub(self.changed_at));
        let is_same_file = self.path == path && self.version.inode == version.inode;
        let growth = version.size.saturating_sub(old_size);
        let is_filled = is_same_file && old_size == 0 && growth > 0;
        let is_appended = is_same_file && growth >= APPENDED_BYTES_MIN;
        let is_touched_up =
            is_same_file && version.size == old_size && old_size > SMALL_BYTES && pause < TOUCH_UP_MAX;
        // `cp -p` and `tar` end a file by giving it the time of its original.
        let is_backdated =
            is_same_file && version.size == old_size && version.modified < self.version.modified;
        let continues = is_filled || is_appended && pause < REST || is_touched_up || is_backdated;

        self.has_only_grown &= (is_filled || is_appended) && growth <= SMALL_BYTES;
        self.is_log = self.has_only_grown && continues && !is_filled;
        if !continues {
            self.earlier = Some(EarlierWrite { ended_at: self.changed_at, size: old_size });
            self.first_rewritten_at.get_or_insert(at);
            self.rewrites = self.rewrites.saturating_add(1);
            self.began_at = at;
        }
        self.path = path.to_owned();
        self.version = version;
        self.changed_at = at;
    }

    /// Whether this was written exactly once between the last two writes of `other`, and not since.
    fn is_between_writes_of(&self, other: &Self) -> bool {
        let Some(earlier) = other.earlier else { return false };
        let is_more_frequent = self.is_log || self.earlier.is_some_and(|own| own.ended_at > earlier.ended_at);
        !is_more_frequent && (earlier.ended_at..other.began_at).contains(&self.changed_at)
    }

    fn is_just_before(&self, other: &Self) -> bool {
        let period = other.began_at.saturating_sub(other.earlier.map_or(other.began_at, |it| it.ended_at));
        other.began_at.saturating_sub(self.changed_at) < period / TOGETHER_FACTOR
    }

    /// Whether this comes after `other` in a save.
    fn follows(&self, other: &Self) -> bool {
        match self.first_rewritten_at {
            Some(own) => other.first_rewritten_at.is_some_and(|others| others <= own),
            // Later on, it is rather one of the files that each save gives new names.
            None => other.rewrites == 1,
        }
    }
}

/// Returns a path without the numbers in the first of its parts that has any. Later ones tell the files of one save apart.
fn series_of(path: &Path) -> PathBuf {
    let mut series = PathBuf::new();
    let mut parts = path.iter();
    for part in parts.by_ref() {
        let name = part.to_string_lossy();
        let unnumbered = name.replace(|letter: char| letter.is_ascii_digit(), "");
        if unnumbered != name {
            series.push(unnumbered + "#");
            break;
        }
        series.push(part);
    }
    series.extend(parts);
    series
}

#[cfg(test)]
mod tests;
