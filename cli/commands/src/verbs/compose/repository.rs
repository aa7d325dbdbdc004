//! Tells whether a checkout is of the Git repository from which a project is deployed.
//!
//! Each release carries marks of its repository. The first commits are the same in every clone and fork, however far behind it is. A
//! shallow clone lacks them, so there the names of the remotes have to do. A further mark stands for the project's directory
//! within the repository. Outside of any, the only mark is the directory's path. A release keeps the marks of the related ones before it.

use std::path::Path;

use api::ReleaseList;

use crate::host::git;

const ROOT: &str = "root:";
const REMOTE: &str = "remote:";
const PLACE: &str = "place:";
const PATH: &str = "dir:";
/// Most marks of each kind.
const MARKS_MAX: usize = 8;

/// The repository around a directory.
pub struct Repository<'a> {
    directory: &'a Path,
    marks: Vec<String>,
}

impl<'a> Repository<'a> {
    pub fn around(directory: &'a Path) -> Self {
        let roots = git::root_commits(directory).into_iter().map(|commit| format!("{ROOT}{commit:.12}"));
        let remotes = git::remote_urls(directory).into_iter().map(|url| remote_mark(&url));
        let place = git::path_in_repository(directory);
        let place = place.map(|path| format!("{PLACE}{:08x}", crc32fast::hash(path.as_bytes())));
        let mut marks = Vec::from_iter(roots.take(MARKS_MAX).chain(remotes.take(MARKS_MAX)).chain(place));
        if marks.is_empty() {
            marks.push(path_mark(directory));
        }
        Self { directory, marks }
    }

    fn is_outside_git(&self) -> bool {
        self.marks.iter().any(|mark| mark.starts_with(PATH))
    }

    /// Whether the releases are known to come from another repository, or from another directory of this one.
    pub(crate) fn is_unrelated_to(&self, known: &ReleaseList) -> bool {
        let (paths, of_git): (Vec<&str>, Vec<&str>) =
            known.repository.split_whitespace().partition(|mark| mark.starts_with(PATH));
        if paths.contains(&path_mark(self.directory).as_str()) {
            return false;
        }
        if !paths.is_empty() && of_git.is_empty() {
            return true;
        }
        if self.is_outside_git() {
            return !of_git.is_empty() || known.releases.iter().any(|it| it.origin.commit.is_some());
        }
        if self.shares(PLACE, known) == Some(false) {
            return true;
        }
        if let Some(is_shared) = self.shares(ROOT, known) {
            return !is_shared;
        }
        let commits =
            Vec::from_iter(known.releases.iter().filter_map(|release| release.origin.commit.as_deref()));
        if commits.iter().any(|commit| git::has_commit(self.directory, commit)) {
            return false;
        }
        if let Some(is_shared) = self.shares(REMOTE, known) {
            return !is_shared;
        }
        let has_whole_history = self.marks.iter().any(|mark| mark.starts_with(ROOT));
        has_whole_history && !commits.is_empty()
    }

    /// Whether both have a mark of this kind in common; `None` if one has none.
    fn shares(&self, kind: &str, known: &ReleaseList) -> Option<bool> {
        let ours =
            Vec::from_iter(self.marks.iter().map(String::as_str).filter(|mark| mark.starts_with(kind)));
        let theirs =
            Vec::from_iter(known.repository.split_whitespace().filter(|mark| mark.starts_with(kind)));
        if ours.is_empty() || theirs.is_empty() {
            return None;
        }
        Some(ours.iter().any(|mark| theirs.contains(mark)))
    }

    /// Returns the parameter with the marks for the release that follows the `known` ones, from a leading `&` on.
    pub fn parameter(&self, known: &ReleaseList) -> String {
        // A copy without `.git` that was deployed with `-p` joins the others.
        let is_replaced = !self.is_outside_git() && self.is_unrelated_to(known);
        let earlier = if is_replaced { "" } else { known.repository.as_str() };
        let mut marks = Vec::new();
        for kind in [ROOT, REMOTE, PLACE, PATH] {
            let own = self.marks.iter().map(String::as_str).filter(|mark| !earlier.contains(mark));
            marks.extend(
                own.chain(earlier.split_whitespace()).filter(|mark| mark.starts_with(kind)).take(MARKS_MAX),
            );
        }
        let text: String = form_urlencoded::byte_serialize(marks.join(" ").as_bytes()).collect();
        format!("&repository={text}")
    }
}

fn path_mark(directory: &Path) -> String {
    format!("{PATH}{:08x}", crc32fast::hash(directory.as_os_str().as_encoded_bytes()))
}

/// Only the last part of the address counts, which is the same over SSH and HTTPS, and in forks and mirrors.
fn remote_mark(url: &str) -> String {
    let path = url.trim_end_matches('/').trim_end_matches(".git").trim_end_matches('/');
    let name = path.rsplit(['/', ':']).next().unwrap_or_default().to_lowercase();
    format!("{REMOTE}{:08x}", crc32fast::hash(name.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remote_is_the_same_by_any_protocol() {
        let mark = remote_mark("git@example.com:team/Shop.git");
        assert_eq!(mark, remote_mark("https://ci:token@example.com/team/shop/"));
        assert_ne!(mark, remote_mark("git@example.com:team/blog.git"));
    }
}
