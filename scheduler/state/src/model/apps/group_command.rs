//! The commands that change groups, and why they are refused.
//!
//! A request says what is to be there. The apps and groups that have to be removed, scaled or restored for it are
//! determined when the command is applied, so nothing that changes meanwhile is missed, and a change of very many
//! apps is a short log entry.

#![allow(missing_docs, reason = "the fields of commands say what they are")]

use base::ids::{DeploymentId, GroupId};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use spec::app::group::GroupDefinition;

use crate::model::{Deploy, GroupExpiry, GuardedLoss, Lifetime, ReleaseParts, ReleaseRequest};

/// One change of groups.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum GroupCommand {
    /// Changes groups and the apps in them, with one deployment.
    Deploy(Box<GroupDeploy>),
    /// Sets whether the apps of a top-level group must have its name as their role. The root keeps its version.
    EnforceRole { group: GroupId, enforce_role: bool },
    /// Takes `seconds` off the expiry of a group, if that is still as `seen`. When none are left, the deployment `removal` removes
    /// the group, and its data is deleted.
    CountDown { group: GroupId, seen: GroupExpiry, seconds: u32, removal: DeploymentId },
    /// Sets the lifetime of a top-level group, which need not exist yet.
    SetLifetime { group: GroupId, lifetime: Lifetime, renewal: DeploymentId },
}

/// A change of groups and apps, carried out by one deployment.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupDeploy {
    /// The changes that are already known of single apps. `request` adds others.
    pub deploy: Deploy,
    /// What is to happen to groups.
    pub request: GroupRequest,
    /// The group to which the request was sent.
    pub address: GroupId,
    /// The app or group that the client has read, and the version that it had then ([`crate::model::State::version_of`]). If it has
    /// another one, the change is refused, and not computed again as for [`crate::model::PutApp::expect`].
    pub if_match: Option<(String, Timestamp)>,
    /// What the groups record of the change, if it is a release.
    pub release: Option<ReleaseRequest>,
    /// What changes together with the apps.
    pub parts: ReleaseParts,
}

base::tagged_fields!(GroupDeploy {
    1 deploy;
    2 request;
    3 address;
    4 if_match = None;
    5 release = None;
    6 parts = ReleaseParts::default();
});
base::serde_as_tagged_fields!(GroupDeploy);

/// What a client wants of groups.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum GroupRequest {
    /// Nothing: only apps change.
    Apps,
    /// Create the first of these groups, with the others in it.
    Create(Vec<GroupDefinition>),
    /// Create or change these groups.
    Put(Vec<GroupDefinition>),
    /// As `Put`, and remember under `name` that the groups and the apps of the change belong together. With `prune`
    /// those are removed that an earlier change of this name has made and that this one does not contain.
    Apply { name: String, prune: bool, groups: Vec<GroupDefinition> },
    /// Multiply the instances of all apps in the group, rounded up.
    Scale { group: GroupId, factor: f64 },
    /// Return the group and everything in it to how it was in a version of the root.
    RollBack { group: GroupId, version: Timestamp },
    /// Remove the group with everything in it. The root stays, and is empty.
    Remove { group: GroupId },
    /// As `Apps`, and restarted apps keep their images even if the tags have moved.
    KeepImages,
    /// Like `Apps`, for definitions that the apps have had before. Their volumes keep their mirrors.
    ReturnApps,
}

/// Why a change of groups was refused, in Marathon's words where it has them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum GroupRefusal {
    #[error("Group {0} is already created. Use PUT to change this group.")]
    GroupExists(GroupId),
    #[error("An app with the path {0} already exists.")]
    AppExists(GroupId),
    #[error("Group '{0}' does not exist")]
    NoGroup(GroupId),
    #[error("Path needs to be top-level")]
    NotTopLevel(GroupId),
    #[error("Group {group} not available in version {version}")]
    NoVersion { group: GroupId, version: Timestamp },
    #[error("'{0}' has changed since you have read it: read it again, and repeat your change")]
    Modified(String),
    #[error("Only a whole top-level group can expire, so all apps of the change must be in the same one")]
    NotOneGroup,
    #[error(
        "The group {0} has apps, jobs or volumes that were not created to expire, and they would be deleted: choose another name, or remove them first"
    )]
    Permanent(GroupId),
    #[error("There are {0} groups that expire already")]
    TooManyExpiries(usize),
    #[error(
        "The group {group} is protected, and this would {loss}. Nothing was changed. To do it anyway, add --override-protection"
    )]
    Protected { group: GroupId, loss: GuardedLoss },
    #[error("A group cannot both expire and be protected, and {0} would")]
    ProtectedExpiry(GroupId),
    #[error(
        "The rollback would serve {0} without its password. Nothing was changed. To do it anyway, add --override-protection"
    )]
    OpensRoute(String),
    #[error("The group {0} has no release {1}")]
    NoRelease(GroupId, u64),
}
