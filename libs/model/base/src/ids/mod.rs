//! Ids, each with a type of its own instead of a string.
//!
//! Their formats are Marathon's (marathon.md sections 2.2 and 4.3): an app id is an absolute path, an instance
//! id is `<safe path>.instance-<uuid>`, a task id adds the container and the incarnation. Job ids are
//! Metronome's (metronome.md section 3); an instance of a run is `<job>__<run>.instance-<uuid>`.

mod group;
mod tree;

use std::borrow::{Borrow, Cow};
use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use uuid::Uuid;

use crate::hex;

pub use group::GroupId;
pub use tree::{TreeId, TreeKey};

/// Why a text is not a valid id.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdError {
    /// Not a path of lower-case segments.
    #[error("'{0}' is not a valid path: segments are lower-case letters, digits, inner hyphens and dots")]
    Path(String),
    /// The path has no segment.
    #[error("Path must contain at least one path element")]
    Root,
    /// Not a task id in any of Marathon's forms.
    #[error("Invalid task id '{0}'.")]
    Task(String),
    /// Not an instance id.
    #[error("Invalid instance id '{0}'.")]
    Instance(String),
    /// Not a job id.
    #[error("Not a valid id: {0}")]
    Job(String),
    /// Not the id of a run.
    #[error("'{0}' is not the id of a run, such as report/20200101120000abcde")]
    Run(String),
    /// Not the id of a key.
    #[error("'{0}' is not the id of a key: it has 32 hexadecimal digits")]
    Key(String),
    /// Not the id of a tree.
    #[error("'{0}' is not the id of a tree: it has 64 hexadecimal digits")]
    Tree(String),
}

/// Whether a text is a canonical path segment (Marathon's `PathId`), apart from `.` and `..`: names of
/// lower-case letters, digits and inner hyphens, with dots between them.
fn is_segment(segment: &str) -> bool {
    !segment.contains('/') && has_canonical_segments(segment)
}

/// Whether [`canonical_path`] would leave the text unchanged, unless it is the root.
pub fn is_canonical(text: &str) -> bool {
    text.strip_prefix('/').is_some_and(has_canonical_segments)
}

/// Whether a text consists of canonical segments with slashes between them. Reads each byte once, because every master reads
/// every id of the log, and one document may name 80,000 dependencies.
fn has_canonical_segments(text: &str) -> bool {
    let mut before = b'/';
    for &byte in text.as_bytes() {
        let begins_name = matches!(before, b'/' | b'.');
        let is_allowed = match byte {
            b'a'..=b'z' | b'0'..=b'9' => true,
            b'-' => !begins_name,
            b'/' | b'.' => !begins_name && before != b'-',
            _ => false,
        };
        if !is_allowed {
            return false;
        }
        before = byte;
    }
    !matches!(before, b'/' | b'.' | b'-')
}

/// An absolute, canonical path with at least one segment: `/shop/web`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AppId(Arc<str>);

impl AppId {
    /// Parses a path relative to the root: empty segments and trailing slashes are dropped, `.` and `..` are
    /// resolved (`..` above the root stays at the root), a missing leading slash is added.
    pub fn parse(text: &str) -> Result<Self, IdError> {
        let path = canonical_path(text)?;
        if path == "/" { Err(IdError::Root) } else { Ok(Self(path.into())) }
    }

    /// Returns the path: `/shop/web`.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the path as a text that shares its memory with this id.
    pub fn to_shared(&self) -> Arc<str> {
        self.0.clone()
    }

    /// Returns the segments: `shop`, `web`.
    pub fn segments(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.0[1..].split('/')
    }

    /// Returns the path with underscores: `shop_web`. It is unique, since segments contain no underscore.
    pub fn safe_path(&self) -> String {
        self.0[1..].replace('/', "_")
    }

    /// Returns the name that Marathon gave to Mesos: `web.shop`.
    pub fn mesos_name(&self) -> String {
        self.segments().rev().collect::<Vec<_>>().join(".")
    }

    /// Returns the groups that contain the app, without the root: `/a` and `/a/b` for `/a/b/c`.
    pub fn groups(&self) -> impl Iterator<Item = &str> {
        self.0.match_indices('/').map(|(at, _)| &self.0[..at]).filter(|group| !group.is_empty())
    }

    /// Whether this app is below the group `path` (canonical, `/` for the root), at any depth.
    pub fn is_below(&self, path: &str) -> bool {
        is_below(&self.0, path)
    }
}

/// Whether a path, which is not the root, is below the group `group`. Both are canonical.
fn is_below(path: &str, group: &str) -> bool {
    group == "/" || path.strip_prefix(group).is_some_and(|rest| rest.starts_with('/'))
}

/// An id has the same order as its text, so that maps can be searched by text.
impl Borrow<str> for AppId {
    fn borrow(&self) -> &str {
        &self.0
    }
}

/// Converts a path to its canonical form, relative to the root: `a//b/../c/` becomes `/a/c`; `/` is the root. Most paths have
/// that form, and are not copied.
pub fn canonical_path(text: &str) -> Result<Cow<'_, str>, IdError> {
    if is_canonical(text) {
        return Ok(Cow::Borrowed(text));
    }
    let mut segments: Vec<&str> = Vec::new();
    for segment in text.split('/') {
        match segment {
            "" | "." => {}
            ".." => {
                segments.pop();
            }
            _ if is_segment(segment) => segments.push(segment),
            _ => return Err(IdError::Path(text.to_owned())),
        }
    }
    Ok(Cow::Owned(format!("/{}", segments.join("/"))))
}

impl FromStr for AppId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        Self::parse(text)
    }
}

/// Shows and serializes ids as their texts.
macro_rules! written_as_text {
    ($($id:ty),+) => {$(
        impl fmt::Display for $id {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl fmt::Debug for $id {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl Serialize for $id {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }
    )+};
}

written_as_text!(AppId, JobId, GroupId, AgentId);

/// The object that an instance belongs to. Each kind of owner has an id space of its own.
///
/// Binary formats contain an owner as a text that determines its kind: that of an app is its path and begins
/// with a slash, that of a run begins with `run:`. Readers refuse a text of an unknown kind, so a new kind needs
/// no new format.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Owner {
    /// An app.
    App(AppId),
    /// A run of a job. Behind a pointer, so that the ids of a million tasks of apps stay small.
    Run(Arc<RunId>),
}

/// Begins the text of an owner that is a run.
const RUN_PREFIX: &str = "run:";

impl Owner {
    /// Returns the place of the app or of the job among the groups.
    pub fn path(&self) -> String {
        match self {
            Self::App(app) => app.to_string(),
            Self::Run(run) => run.job.path(),
        }
    }
}

/// Apps come before runs. Each search for a task compares many ids, and most of those of one app share their text.
impl Ord for Owner {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::App(one), Self::App(other)) if Arc::ptr_eq(&one.0, &other.0) => Ordering::Equal,
            (Self::App(one), Self::App(other)) => one.cmp(other),
            (Self::App(_), Self::Run(_)) => Ordering::Less,
            (Self::Run(_), Self::App(_)) => Ordering::Greater,
            (Self::Run(one), Self::Run(other)) => one.cmp(other),
        }
    }
}

impl PartialOrd for Owner {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// As messages name it: `/shop/web`, `run prod.report/NAME`.
impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::App(app) => fmt::Display::fmt(app, f),
            Self::Run(run) => write!(f, "run {run}"),
        }
    }
}

impl From<AppId> for Owner {
    fn from(app: AppId) -> Self {
        Self::App(app)
    }
}

impl From<RunId> for Owner {
    fn from(run: RunId) -> Self {
        Self::Run(run.into())
    }
}

impl Serialize for Owner {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::App(app) => app.serialize(serializer),
            Self::Run(run) => serializer.collect_str(&format_args!("{RUN_PREFIX}{run}")),
        }
    }
}

impl<'de> Deserialize<'de> for Owner {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(OwnerVisitor)
    }
}

/// Parses an owner from borrowed text without a copy.
struct OwnerVisitor;

impl serde::de::Visitor<'_> for OwnerVisitor {
    type Value = Owner;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the id of an app or of a run")
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Owner, E> {
        match text.strip_prefix(RUN_PREFIX) {
            Some(run) => run.parse::<RunId>().map(Owner::from).map_err(E::custom),
            None => AppId::parse(text).map(Owner::App).map_err(E::custom),
        }
    }
}

/// The id of a job: names of lower-case letters, digits and inner hyphens, joined by dots.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobId(Arc<str>);

impl JobId {
    /// Parses an id. It has the grammar of a path segment.
    pub fn parse(text: &str) -> Result<Self, IdError> {
        if is_segment(text) { Ok(Self(text.into())) } else { Err(IdError::Job(text.to_owned())) }
    }

    /// Returns the id: `prod.report`.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the place of the job among the groups: `/prod/report` for `prod.report`.
    pub fn path(&self) -> String {
        format!("/{}", self.0.replace('.', "/"))
    }
}

impl Borrow<str> for JobId {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl<'de> Deserialize<'de> for JobId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

/// The id of a run: the job, and a name that no other run of the job has. Written as `prod.report/NAME`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RunId {
    /// The job.
    pub job: JobId,
    name: Arc<str>,
}

/// Longest name of a run in bytes; those of this release have 19, or 20 if the run is attached.
pub const RUN_NAME_BYTES_MAX: usize = 32;
/// What the name of an attached run has after the usual 19 characters.
pub const ATTACHED_SUFFIX: &str = "a";

impl RunId {
    /// Creates the id of a run with this name: lower-case letters and digits.
    pub fn new(job: JobId, name: &str) -> Result<Self, IdError> {
        let is_valid = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
        if (1..=RUN_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_valid) {
            Ok(Self { job, name: name.into() })
        } else {
            Err(IdError::Run(format!("{job}/{name}")))
        }
    }

    /// Whether `clusterctl run` reads the output of this run, so that its tasks spool it (`spec::streams::run_output`). This is part of
    /// the name, since every component has the name with each task id.
    pub fn is_attached(&self) -> bool {
        self.name.get(19..) == Some(ATTACHED_SUFFIX)
    }

    /// Returns the lowest id that a run of the job can have.
    pub fn lowest(job: JobId) -> Self {
        Self { job, name: "0".into() }
    }

    /// Returns the name of the run within its job, which is Metronome's id of the run.
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl fmt::Display for RunId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.job, self.name)
    }
}

impl fmt::Debug for RunId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for RunId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let (job, name) = text.split_once('/').ok_or_else(|| IdError::Run(text.to_owned()))?;
        Self::new(JobId::parse(job)?, name)
    }
}

impl Serialize for RunId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for RunId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// One of the instances that an owner wants; it keeps its id when its task is replaced.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct InstanceId {
    /// The owner of the instance.
    pub owner: Owner,
    /// Distinguishes the instances of the owner.
    pub uuid: Uuid,
}

/// One run of an instance. `incarnation` begins at 1 and counts the starts of the instance.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TaskId {
    /// The instance.
    pub instance: InstanceId,
    /// The number of times that the instance has been started.
    pub incarnation: u32,
}

/// The highest bits of an incarnation number a container of the task. An instance would have to restart every second for two
/// years to reach them.
const CONTAINER_SHIFT: u32 = 26;

impl TaskId {
    /// The highest number of a container.
    pub const CONTAINER_MAX: u8 = 63;

    /// Returns the id under which the agent runs a container of this task, and serves its logs and commands. Containers are numbered
    /// from 1, and 0 is the task as a whole. The replicated state has only whole tasks.
    pub fn of_container(&self, number: u8) -> Self {
        let own = self.incarnation & ((1 << CONTAINER_SHIFT) - 1);
        Self { instance: self.instance.clone(), incarnation: own | u32::from(number) << CONTAINER_SHIFT }
    }

    /// Returns the number of the container; 0 for a whole task.
    pub fn container(&self) -> u8 {
        (self.incarnation >> CONTAINER_SHIFT) as u8
    }

    /// Returns the text by which Marathon names a container of a pod. Parsing it gives the whole task.
    pub fn with_container_name(&self, name: &str) -> String {
        format!("{}.{name}.{}", self.instance, self.of_container(0).incarnation)
    }

    /// Returns the app that this task belongs to, if its owner is one.
    pub fn app(&self) -> Option<&AppId> {
        match &self.instance.owner {
            Owner::App(app) => Some(app),
            Owner::Run(_) => None,
        }
    }

    /// Returns the run that this task belongs to, if its owner is one.
    pub fn run(&self) -> Option<&RunId> {
        match &self.instance.owner {
            Owner::App(_) => None,
            Owner::Run(run) => Some(run),
        }
    }
}

/// Stands between job and run in the text of an instance id. No safe path of an app contains it.
const RUN_SEPARATOR: &str = "__";

impl fmt::Display for InstanceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.owner {
            Owner::App(app) => write!(f, "{}.instance-{}", app.safe_path(), self.uuid),
            Owner::Run(run) => write!(f, "{}{RUN_SEPARATOR}{}.instance-{}", run.job, run.name, self.uuid),
        }
    }
}

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.container() {
            0 => write!(f, "{}._app.{}", self.instance, self.incarnation),
            number => f.write_str(&self.with_container_name(&format!("_{number}"))),
        }
    }
}

impl FromStr for InstanceId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let wrong = || IdError::Instance(text.to_owned());
        let (safe, uuid) =
            text.rsplit_once(".instance-").or_else(|| text.rsplit_once(".marathon-")).ok_or_else(wrong)?;
        let owner = owner_of_safe_path(safe).ok_or_else(wrong)?;
        Ok(Self { owner, uuid: uuid.parse().map_err(|_| wrong())? })
    }
}

impl FromStr for TaskId {
    type Err = IdError;

    /// Parses `<instance>.<container>.<n>` and the older forms `<safe>.<uuid>` and `<safe>.<uuid>.<n>`.
    fn from_str(text: &str) -> Result<Self, IdError> {
        let wrong = || IdError::Task(text.to_owned());
        if let [incarnation, container, instance] = text.rsplitn(3, '.').collect::<Vec<_>>()[..]
            && let (Ok(instance), Ok(incarnation)) = (instance.parse(), incarnation.parse())
        {
            let task = Self { instance, incarnation };
            return match container.strip_prefix('_').filter(|name| *name != "app").map(str::parse) {
                None => Ok(task),
                Some(Ok(number @ 1..=Self::CONTAINER_MAX)) => Ok(task.of_container(number)),
                Some(_) => Err(wrong()),
            };
        }
        if let Ok(instance) = text.parse() {
            return Ok(Self { instance, incarnation: 1 });
        }
        let (head, last) = text.rsplit_once('.').ok_or_else(wrong)?;
        let (safe, uuid, incarnation) = match last.parse::<u32>() {
            Ok(n) if last.len() < 10 => {
                let (safe, uuid) = head.rsplit_once('.').ok_or_else(wrong)?;
                (safe, uuid, n)
            }
            _ => (head, last, 1),
        };
        let instance = InstanceId {
            owner: owner_of_safe_path(safe).ok_or_else(wrong)?,
            uuid: uuid.parse().map_err(|_| wrong())?,
        };
        Ok(Self { instance, incarnation })
    }
}

fn owner_of_safe_path(safe: &str) -> Option<Owner> {
    match safe.split_once(RUN_SEPARATOR) {
        Some((job, name)) => RunId::new(JobId::parse(job).ok()?, name).ok().map(Owner::from),
        None => AppId::parse(&safe.replace('_', "/")).ok().map(Owner::App),
    }
}

/// Returns the id that the scheduler of a cluster has towards tasks and clients of Marathon. Like each framework id of Mesos
/// it consists of the id of the cluster and a number.
pub fn framework_id(cluster: Uuid) -> String {
    format!("{cluster}-0000")
}

/// The id of an agent, which the leader assigns at its first registration and the agent keeps on disk:
/// `<cluster uuid>-S<n>`, as in Mesos.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
pub struct AgentId(Arc<str>);

impl AgentId {
    /// Wraps a text without checking it.
    pub fn new(text: impl Into<Arc<str>>) -> Self {
        Self(text.into())
    }

    /// Returns the text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The id of a master: its number in the replicated group, which is never used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MasterId(pub u64);

impl fmt::Display for MasterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The id of a deployment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DeploymentId(pub Uuid);

impl fmt::Display for DeploymentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for DeploymentId {
    type Err = uuid::Error;

    fn from_str(text: &str) -> Result<Self, uuid::Error> {
        text.parse().map(Self)
    }
}

impl<'de> Deserialize<'de> for AppId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(AppIdVisitor)
    }
}

/// Parses an id from borrowed text without a copy.
struct AppIdVisitor;

impl serde::de::Visitor<'_> for AppIdVisitor {
    type Value = AppId;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the id of an app")
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<AppId, E> {
        AppId::parse(text).map_err(E::custom)
    }
}

/// Serializes as text in JSON, and as the three parts in binary formats.
macro_rules! serde_as_text_or_parts {
    ($type:ty, $parts:ty, $id:ident => $to:expr, $from:expr) => {
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if serializer.is_human_readable() {
                    serializer.collect_str(self)
                } else {
                    let $id = self;
                    $to.serialize(serializer)
                }
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                if deserializer.is_human_readable() {
                    String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
                } else {
                    let from: fn($parts) -> $type = $from;
                    <$parts>::deserialize(deserializer).map(from)
                }
            }
        }
    };
}

serde_as_text_or_parts!(InstanceId, (Owner, Uuid), id => (&id.owner, id.uuid), |(owner, uuid)| {
    InstanceId { owner, uuid }
});
serde_as_text_or_parts!(
    TaskId,
    (Owner, Uuid, u32),
    id => (&id.instance.owner, id.instance.uuid, id.incarnation),
    |(owner, uuid, incarnation)| TaskId { instance: InstanceId { owner, uuid }, incarnation }
);

/// The id of a public key of a master, an agent or a CA: the first 16 bytes of the SHA-256 of its
/// `SubjectPublicKeyInfo`. Its text is hexadecimal, as `openssl pkey -pubin -outform der | sha256sum` begins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(pub [u8; 16]);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0))
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for KeyId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let invalid = || IdError::Key(text.to_owned());
        let is_hexadecimal = text.len() == 32 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        let number = u128::from_str_radix(text, 16).ok().filter(|_| is_hexadecimal).ok_or_else(invalid)?;
        Ok(Self(number.to_be_bytes()))
    }
}

serde_as_text_or_parts!(KeyId, [u8; 16], id => id.0, KeyId);

/// Whether a name is like `..`, which clients resolve if it is a segment of an address.
pub fn is_only_dots(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte == b'.')
}

#[cfg(test)]
mod tests {
    use super::*;

    const UUID: &str = "67e55044-10b1-11ea-9a9f-362b9e155667";

    #[test]
    fn ids_of_tasks_are_small() {
        // Masters copy many of them with each task that changes.
        assert_eq!(size_of::<TaskId>(), 40);
    }

    #[test]
    fn owners_have_the_order_of_their_texts_and_apps_come_first() {
        let app = |id: &str| Owner::from(AppId::parse(id).unwrap());
        let run = |id: &str| Owner::from(id.parse::<RunId>().unwrap());
        let sorted = [app("/a"), app("/b"), run("a/20200101120000abcde"), run("b/20200101120000abcde")];
        for (one, first) in sorted.iter().enumerate() {
            for (other, second) in sorted.iter().enumerate() {
                assert_eq!(first.cmp(second), one.cmp(&other), "{first} {second}");
            }
        }
        assert_eq!(app("/a").cmp(&app("/a")), Ordering::Equal, "each has a text of its own");
    }

    #[test]
    fn app_ids_are_canonical() {
        for (text, canonical) in
            [("a", "/a"), ("/a//b/", "/a/b"), ("/a/../b", "/b"), ("../../x", "/x"), ("/a.b/c-d", "/a.b/c-d")]
        {
            assert_eq!(AppId::parse(text).unwrap().as_str(), canonical);
        }
        assert_eq!(AppId::parse("/"), Err(IdError::Root));
        for wrong in ["/A", "/a_b", "/-a", "/a-", "a b", "/a..b", "/..."] {
            assert!(AppId::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn segments_are_those_of_the_grammar() {
        let name = "([a-z0-9]|[a-z0-9][a-z0-9\\-]*[a-z0-9])";
        let grammar = regex::Regex::new(&format!("^({name}\\.)*{name}$")).unwrap();
        let alphabet = ['a', '9', '-', '.', '/', 'B', 'é'];
        let longer = |text: &String| alphabet.map(|letter| format!("{text}{letter}"));
        let mut texts = vec![String::new()];
        for _ in 0..5 {
            for text in &texts {
                assert_eq!(is_segment(text), grammar.is_match(text), "{text}");
                let is_path = text.split('/').all(|segment| grammar.is_match(segment));
                assert_eq!(is_canonical(&format!("/{text}")), is_path, "/{text}");
            }
            texts = texts.iter().flat_map(longer).collect();
        }
    }

    #[test]
    fn an_app_id_has_a_safe_path_a_mesos_name_and_parents() {
        let id = AppId::parse("/shop/prod/api").unwrap();
        assert_eq!(id.safe_path(), "shop_prod_api");
        assert_eq!(id.mesos_name(), "api.prod.shop");
        assert!(
            id.is_below("/shop")
                && id.is_below("/")
                && !id.is_below("/sho")
                && !id.is_below("/shop/prod/api")
        );
    }

    #[test]
    fn an_owner_of_an_unknown_kind_is_refused() {
        let bytes =
            |owner: &str| postcard::to_allocvec(&(owner, UUID.parse::<Uuid>().unwrap(), 3u32)).unwrap();
        let task = postcard::from_bytes::<TaskId>(&bytes("/shop/api")).unwrap();
        assert_eq!(task.to_string(), format!("shop_api.instance-{UUID}._app.3"));
        for unknown in ["job:/shop/api", "job:nightly:20200101"] {
            assert!(postcard::from_bytes::<TaskId>(&bytes(unknown)).is_err(), "{unknown}");
        }
    }

    #[test]
    fn task_ids_round_trip_and_old_forms_are_read() {
        let text = format!("shop_api.instance-{UUID}._app.3");
        let id: TaskId = text.parse().unwrap();
        let api = AppId::parse("/shop/api").unwrap();
        assert_eq!((id.app(), id.incarnation, id.to_string()), (Some(&api), 3, text));
        for old in
            [format!("shop_api.{UUID}"), format!("shop_api.marathon-{UUID}"), format!("shop_api.{UUID}.2")]
        {
            assert_eq!(old.parse::<TaskId>().unwrap().app(), Some(&api), "{old}");
        }
        for wrong in ["", "x", "a.b", "a.instance-x._app.1", &format!("A.instance-{UUID}._app.1")] {
            assert!(wrong.parse::<TaskId>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_task_of_a_run_is_not_taken_for_one_of_an_app() {
        let run: RunId = "prod.instance-a/20200101120000abcde".parse().unwrap();
        let instance = InstanceId { owner: run.clone().into(), uuid: UUID.parse().unwrap() };
        let task = TaskId { instance, incarnation: 2 };
        let text = format!("prod.instance-a__20200101120000abcde.instance-{UUID}._app.2");
        assert_eq!((task.to_string(), text.parse().as_ref()), (text.clone(), Ok(&task)));
        assert_eq!((task.app(), task.run()), (None, Some(&run)));
        let bytes = postcard::to_allocvec(&task).unwrap();
        assert_eq!(postcard::from_bytes(&bytes), Ok(task));
        for wrong in ["a", "a/", "A/1", "a/B", "a/b/c", "/1", &format!("a/{}", "1".repeat(33))] {
            assert!(wrong.parse::<RunId>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_key_id_has_32_hexadecimal_digits() {
        let text = "00f1a2b3c4d5e6f708192a3b4c5d6e7f";
        let id: KeyId = text.parse().unwrap();
        assert_eq!((id.to_string().as_str(), id.0[1]), (text, 0xf1));
        for wrong in ["", &text[1..], "+0f1a2b3c4d5e6f708192a3b4c5d6e7f", "x0f1a2b3c4d5e6f708192a3b4c5d6e7f"]
        {
            assert!(wrong.parse::<KeyId>().is_err(), "{wrong}");
        }
    }
}
