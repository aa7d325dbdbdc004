//! The id of a group: a path like that of an app, or the root.

use std::borrow::Borrow;
use std::str::FromStr;
use std::sync::{Arc, LazyLock};

use serde::{Deserialize, Deserializer};

use super::{AppId, IdError, canonical_path, is_below};

/// An absolute, canonical path: `/shop`, or `/` for the root, which contains everything. Access tokens and policies can also be
/// for a [pattern](Self::parse_pattern).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(Arc<str>);

impl GroupId {
    /// Returns the id of the root. Its text is allocated once, since every request of a client names a group, mostly this one.
    pub fn root() -> Self {
        static ROOT: LazyLock<GroupId> = LazyLock::new(|| GroupId("/".into()));
        ROOT.clone()
    }

    /// Parses a path relative to the root, as [`AppId::parse`] does.
    pub fn parse(text: &str) -> Result<Self, IdError> {
        canonical_path(text).map(|path| Self(path.into()))
    }

    /// Like [`Self::parse`], and also accepts a pattern such as `/shop-pr-*`, which contains every top-level group that begins so.
    pub fn parse_pattern(text: &str) -> Result<Self, IdError> {
        match text.strip_suffix("-*").filter(|stem| !stem.ends_with('/')).map(Self::parse) {
            Some(Ok(stem)) if stem.is_top_level() => Ok(Self(format!("{stem}-*").into())),
            _ => Self::parse(text),
        }
    }

    /// Whether this is a pattern.
    pub fn is_pattern(&self) -> bool {
        self.0.ends_with('*')
    }

    /// Returns this group, and all groups and patterns that contain it, the innermost first.
    pub fn enclosing(&self) -> impl Iterator<Item = Self> + use<> {
        std::iter::successors(Some(self.clone()), |group| {
            match group.0.trim_end_matches("-*").rsplit_once('-').filter(|_| group.is_top_level()) {
                Some((stem, _)) => Some(Self(format!("{stem}-*").into())),
                None => group.parent(),
            }
        })
    }

    /// Returns the group that `path` names in a document of this group. An absolute path means the same in each.
    pub fn join(&self, path: &str) -> Result<Self, IdError> {
        if path.starts_with('/') { Self::parse(path) } else { Self::parse(&format!("{self}/{path}")) }
    }

    /// Returns the path: `/shop/prod`.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether this is the root.
    pub fn is_root(&self) -> bool {
        &*self.0 == "/"
    }

    /// Whether the group is directly in the root.
    pub fn is_top_level(&self) -> bool {
        !self.is_root() && self.0.rfind('/') == Some(0)
    }

    /// Whether this group is in `group` (canonical, `/` for the root), at any depth.
    pub fn is_below(&self, group: &str) -> bool {
        !self.is_root() && is_below(&self.0, group)
    }

    /// Whether `path`, that of an app, a job or a group, is this one or in it.
    pub fn contains(&self, path: &str) -> bool {
        match self.0.strip_suffix('*') {
            Some(prefix) => path.starts_with(prefix),
            None => path == &*self.0 || is_below(path, &self.0),
        }
    }

    /// Returns the group that directly contains this one; `None` for the root.
    pub fn parent(&self) -> Option<Self> {
        (!self.is_root()).then(|| Self::containing(&self.0))
    }

    /// Returns the group that directly contains an app.
    pub fn of_app(app: &AppId) -> Self {
        Self::containing(app.as_str())
    }

    /// Returns the group that has the same path as an app.
    pub fn with_path_of(app: &AppId) -> Self {
        Self(app.to_shared())
    }

    fn containing(path: &str) -> Self {
        let end = path.rfind('/').unwrap_or_default();
        Self(path[..end.max(1)].into())
    }
}

/// An id has the same order as its text, so that maps can be searched by text.
impl Borrow<str> for GroupId {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl FromStr for GroupId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        Self::parse(text)
    }
}

impl<'de> Deserialize<'de> for GroupId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse_pattern(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(path: &str) -> GroupId {
        GroupId::parse(path).unwrap()
    }

    #[test]
    fn a_path_in_a_document_is_relative_to_its_group() {
        for (of, path, joined) in [
            ("/", "a", "/a"),
            ("/a", "a", "/a/a"),
            ("/a", "/a", "/a"),
            ("/a", "../b", "/b"),
            ("/a/b", "/", "/"),
            ("/a", "b//c/", "/a/b/c"),
        ] {
            assert_eq!(group(of).join(path).unwrap().as_str(), joined, "{of} {path}");
        }
        assert!(group("/").join("Bad_Group").is_err());
    }

    #[test]
    fn a_pattern_contains_the_top_level_groups_that_begin_with_it() {
        let pattern = GroupId::parse_pattern("shop-pr-*").unwrap();
        assert!(["/shop-pr-7", "/shop-pr-7/web", "/shop-pr-a-*"].iter().all(|path| pattern.contains(path)));
        assert!(
            !["/", "/shop", "/shop-pr", "/shop-prod", "/shop-*"].iter().any(|path| pattern.contains(path))
        );
        for wrong in ["*", "/-*", "/shop*", "/shop/-*", "/shop/pr-*", "/a-*-*", "/a-*/b"] {
            assert!(GroupId::parse_pattern(wrong).is_err(), "{wrong}");
        }
        assert!(GroupId::parse("/shop-pr-*").is_err());
        let enclosing: Vec<_> = group("/shop-pr-7/a-b").enclosing().map(|id| id.to_string()).collect();
        assert_eq!(enclosing, ["/shop-pr-7/a-b", "/shop-pr-7", "/shop-pr-*", "/shop-*", "/"]);
    }

    #[test]
    fn every_group_but_the_root_is_in_another() {
        let parent = |path: &str| group(path).parent().map(|parent| parent.to_string());
        assert_eq!(parent("/a/b").as_deref(), Some("/a"));
        assert_eq!(parent("/a").as_deref(), Some("/"));
        assert_eq!(parent("/"), None);
        assert_eq!(GroupId::of_app(&AppId::parse("/a").unwrap()), GroupId::root());
        assert!(
            group("/a/b").is_below("/") && group("/a/b").is_below("/a") && !group("/a/b").is_below("/a/b")
        );
        assert!(!GroupId::root().is_below("/"));
        assert!(group("/").contains("/") && group("/a").contains("/a") && group("/a").contains("/a/b/c"));
        assert!(!group("/a").contains("/ab") && !group("/a").contains("/"));
        assert_eq!(["/", "/a", "/a/b"].map(|path| group(path).is_top_level()), [false, true, false]);
    }
}
