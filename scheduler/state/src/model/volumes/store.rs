//! The records of the cluster's store: which trees there are, which agents hold them, and the tags of pushed images. The data itself
//! is only on agents.

#![allow(missing_docs, reason = "the fields of commands say what they are")]

use std::sync::Arc;

use base::ids::{AgentId, GroupId, RunId, TreeId, TreeKey};
use base::time::Timestamp;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::model::{RefusalReason, SaveFailure, SaveTree, SavedFiles, SavedSpace, SharedLimit};

/// Number of agents that hold each tree, if there are so many.
pub(crate) const TREE_COPIES: usize = 2;

/// The uploaded trees and pushed images.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TreeStore {
    pub trees: OrdMap<TreeKey, Arc<TreeRecord>>,
    pub images: OrdMap<ImageTag, Arc<PushedImage>>,
}

/// An uploaded tree.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TreeRecord {
    /// The sum of the sizes of its files.
    pub bytes: u64,
    /// The agents that had all of it on disk at `checked_at`.
    pub holders: Vec<AgentId>,
    /// Earlier holders, while there are too few. They keep what they have, since they may come back, or have a part that others lack.
    pub former_holders: Vec<AgentId>,
    /// When it was last uploaded, tagged, or named by a new definition.
    pub used_at: Timestamp,
    /// When its holders last read it; the default if they have to do so now.
    pub checked_at: Timestamp,
    /// Set if it is no upload, but has the results or a checkpoint of a run.
    pub saved: Option<Arc<SavedFiles>>,
}

base::tagged_fields!(TreeRecord {
    1 bytes;
    2 holders = Vec::new();
    3 former_holders = Vec::new();
    4 used_at;
    5 checked_at = Timestamp::default();
    6 saved = None;
});

impl TreeRecord {
    /// Returns the agents that have to keep the tree, the holders first.
    pub fn keepers(&self) -> impl Iterator<Item = &AgentId> {
        self.holders.iter().chain(&self.former_holders)
    }
}

/// The name of a pushed image, for the apps and jobs in a group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ImageTag {
    pub group: GroupId,
    pub name: String,
}

/// What a tag means.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PushedImage {
    /// A tree of the tag's group.
    pub tree: TreeId,
    /// The id that the image had in the Docker Engine from which it was pushed.
    pub image_id: String,
    pub pushed_at: Timestamp,
    /// The hash of its configuration and layers, if the client gave one.
    pub content_id: Option<String>,
}

base::tagged_fields!(PushedImage {
    1 tree;
    2 image_id;
    3 pushed_at;
    4 content_id = None;
});

base::serde_as_tagged_fields!(TreeRecord, PushedImage);

impl TreeStore {
    /// Returns a tree for the app or job at `path`: that of the innermost group around it.
    pub fn tree_for(&self, path: &str, tree: TreeId) -> Option<(&TreeKey, &Arc<TreeRecord>)> {
        TreeKey::around(path, tree).find_map(|key| self.trees.get_key_value(&key))
    }

    /// Returns a pushed image for the app or job at `path`: that of the innermost group around it.
    pub(crate) fn image_for(&self, path: &str, name: &str) -> Option<(&ImageTag, &Arc<PushedImage>)> {
        if self.images.is_empty() {
            return None;
        }
        let mut groups = std::iter::successors(GroupId::parse(path).ok(), GroupId::parent);
        groups.find_map(|group| self.images.get_key_value(&ImageTag { group, name: name.to_owned() }))
    }

    /// Returns the tree of a tag, if it has this content and an agent holds it.
    pub fn tree_with_content(&self, tag: &ImageTag, content_id: &str) -> Option<TreeId> {
        let image = self.images.get(tag).filter(|image| image.content_id.as_deref() == Some(content_id))?;
        let record = self.trees.get(&TreeKey { group: tag.group.clone(), tree: image.tree })?;
        (!record.holders.is_empty()).then_some(image.tree)
    }

    /// Checks that a client with a token for `token_group` may add a tree.
    pub fn check_new_tree(&self, key: &TreeKey, token_group: &GroupId) -> Result<(), RefusalReason> {
        match self.trees.contains_key(key) {
            true => Ok(()),
            false => check_room(SharedLimit::Trees, token_group, self.trees.keys().map(|key| &key.group)),
        }
    }

    pub(crate) fn check_new_tag(&self, tag: &ImageTag, token_group: &GroupId) -> Result<(), RefusalReason> {
        match self.images.contains_key(tag) {
            true => Ok(()),
            false => check_room(SharedLimit::Images, token_group, self.images.keys().map(|tag| &tag.group)),
        }
    }

    /// Has the holders of all trees read them again, as after a restore: agents may have deleted trees since the backup.
    pub fn doubt_all(&mut self) {
        let doubted = |record: &TreeRecord| TreeRecord { checked_at: Timestamp::default(), ..record.clone() };
        self.trees =
            self.trees.iter().map(|(key, record)| (key.clone(), Arc::new(doubted(record)))).collect();
    }
}

/// Checks that one more record fits beside those of these `groups`.
fn check_room<'a>(
    limit: SharedLimit,
    token_group: &GroupId,
    groups: impl ExactSizeIterator<Item = &'a GroupId>,
) -> Result<(), RefusalReason> {
    let used = groups.len();
    if token_group.is_root() {
        return if used < limit.places() { Ok(()) } else { Err(StoreRefusal::Full(used).into()) };
    }
    let own = groups.filter(|group| token_group.contains(group.as_str())).count();
    Ok(limit.check_share(token_group, own, used)?)
}

/// One change of the store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum StoreCommand {
    /// Records a tree that these agents have on disk.
    Add { key: TreeKey, bytes: u64, holders: Vec<AgentId> },
    /// Records the result of a check or a repair, unless the record's `checked_at` has changed since that began.
    SetHolders { key: TreeKey, checked_at: Timestamp, holders: Vec<AgentId> },
    /// Has the holders of a tree read it again, because one of them could not send it.
    Doubt { key: TreeKey },
    /// Forgets trees that nothing refers to, each unless its `used_at` has changed since the leader found that.
    Forget { trees: Vec<(TreeKey, Timestamp)> },
    /// Lets a tag mean a tree of its group.
    TagImage { tag: ImageTag, tree: TreeId, image_id: String },
    /// Removes a tag. Its tree stays while definitions refer to it.
    RemoveImage { tag: ImageTag },
    /// Like `TagImage`, but a tag that has this content already keeps its tree while an agent holds that.
    TagContent { tag: ImageTag, tree: TreeId, image_id: String, content_id: String },
    /// Records results or a checkpoint, and forgets the tree that they replace.
    Save(Box<SaveTree>),
    /// Notes in a run that something was not saved.
    SaveFailed(Arc<SaveFailure>),
    /// Forgets the results and checkpoints of a run that has ended. `group` is that of their trees.
    DeleteSaved { group: GroupId, run: RunId },
}

impl StoreCommand {
    /// Returns the group that it changes; `None` if only the leader may send it.
    pub(crate) fn group(&self) -> Option<&GroupId> {
        match self {
            Self::Add { key, .. } => Some(&key.group),
            Self::DeleteSaved { group, .. } => Some(group),
            Self::Save(_) | Self::SaveFailed(_) => None,
            Self::TagImage { tag, .. } | Self::RemoveImage { tag } | Self::TagContent { tag, .. } => {
                Some(&tag.group)
            }
            Self::SetHolders { .. } | Self::Doubt { .. } | Self::Forget { .. } => None,
        }
    }
}

/// Why a change of the store was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum StoreRefusal {
    #[error("The group {} has no tree {}: upload it first", .0.group, .0.tree)]
    NoTree(TreeKey),
    #[error("The group {} has no pushed image '{}'", .0.group, .0.name)]
    NoImage(ImageTag),
    #[error(
        "The store has reached its limit of {0}: remove apps, jobs or pushed images that are no longer needed"
    )]
    Full(usize),
    #[error(
        "The group {} has no room for more results and checkpoints: they take {} of {} MiB, and {} of {} trees. Free some with \
         `clusterctl collect RUN --delete`, or have an administrator raise --max-results in its policy",
        .0.group, .0.bytes >> 20, .0.max_bytes >> 20, .0.trees, crate::limits::RESULT_TREES_MAX
    )]
    OverBudget(SavedSpace),
    #[error("The masters have given up the task")]
    TaskGone,
    #[error("The run {0} has not ended, so its results and checkpoints stay")]
    RunActive(RunId),
}
