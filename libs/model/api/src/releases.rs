//! The releases of groups, their expiry, and the secrets that a release brings along.

use std::collections::BTreeMap;

use base::time::Timestamp;
use serde_json::Value;

use crate::{ChangePlan, GroupPlan};

/// The header, with the value `true`, that lets a request touch what is protected.
pub const OVERRIDE_PROTECTION: &str = "x-gantry-override-protection";

described_objects! {
    /// The releases of a group.
    pub struct ReleaseList {
        pub group: String,
        /// The newest first.
        pub releases: Vec<GroupReleaseInfo>,
        /// The groups that expire, of this one and those in and around it.
        pub expiries: Vec<ExpiryInfo>,
        /// The protected group that this one is, or is in.
        pub protected: Option<String>,
        /// Whether all masters take `PUT /v1/release`.
        pub takes_releases: bool,
        /// Whether a release may have `start`.
        pub starts_services: bool,
        /// What the last release from a client had as its parameter `notices`.
        pub notices: String,
        /// The last value of the parameter `repository`. The group's volumes keep it when the group is removed.
        pub repository: String,
    }

    /// Who has made a release, from what, and why.
    #[schemars(inline)]
    pub struct ReleaseOrigin {
        pub number: u64,
        /// The name of the access token, or what else the client has proved.
        pub by: String,
        /// The login name, as the client has given it.
        pub user: Option<String>,
        pub commit: Option<String>,
        /// Whether the working tree differed from the commit.
        pub dirty: bool,
        pub message: Option<String>,
    }

    /// A release of a group.
    #[schemars(inline)]
    pub struct GroupReleaseInfo {
        #[serde(flatten)]
        pub origin: ReleaseOrigin,
        /// Its time, and the version of the apps that it has changed.
        pub version: Timestamp,
        /// The apps that it has created or changed.
        pub changed: Vec<String>,
        /// The apps of the release before that it lacks.
        pub removed: Vec<String>,
        /// Whether it is the latest release with the present definitions.
        pub current: bool,
        /// Whether one of the versions that it has made has failed.
        pub failed: bool,
        /// Whether a later release has gone back to one before it.
        pub rolled_back: bool,
        /// Whether it is a change of a project that came without `release`, as from `scale` or `curl`.
        pub implicit: bool,
    }

    /// A group that is removed with its data after a while.
    #[schemars(inline)]
    pub struct ExpiryInfo {
        pub group: String,
        /// The earliest time of the removal; `null` after a restore, until the expiry is renewed.
        pub expires_at: Option<Timestamp>,
    }

    /// An accepted rollback of a group.
    pub struct GroupRollback {
        pub version: Timestamp,
        pub deployment_id: String,
        /// The number of the release to which the group returns.
        pub release: u64,
        /// The apps of that release.
        pub apps: Vec<String>,
        /// The apps that were added since, and are removed.
        pub removed: Vec<String>,
    }

    /// All that a release changes.
    pub struct ReleaseDocument {
        /// Whole definitions of apps. With `name` they may also be groups.
        pub apps: Vec<Value>,
        /// Each comes after the jobs that it depends on.
        pub jobs: Vec<Value>,
        /// The ids of the apps to remove.
        pub remove: Vec<String>,
        /// With this key, an app's tasks are replaced whenever one of its secrets has changed.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub secrets: Option<Vec<ReleasedSecret>>,
        pub images: Vec<ReleasedImage>,
        /// The ids of the apps whose stopped containers start again, in the order of their dependencies.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub start: Vec<String>,
    }

    /// The value of a secret in a release.
    #[schemars(inline)]
    pub struct ReleasedSecret {
        pub name: String,
        /// In base64.
        pub value: String,
        /// The age of the value. It is outdated if `PUT /v1/secrets` has saved another one since.
        pub age_millis: Option<u64>,
        /// Takes the value even if it is outdated. Otherwise the release is refused then.
        pub force: bool,
    }

    /// An uploaded image that gets its name with a release.
    #[schemars(inline)]
    pub struct ReleasedImage {
        pub name: String,
        pub group: String,
        pub tree: String,
        pub image_id: String,
        pub content_id: Option<String>,
    }

    /// What a release or a rollback would do.
    pub struct ReleasePlan {
        #[serde(flatten)]
        pub plan: ChangePlan,
        #[schemars(with = "Vec<Value>")]
        pub groups: Vec<GroupPlan>,
        /// The number of the release to which a rollback would return.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub release: Option<u64>,
        #[serde(flatten)]
        pub effects: ReleaseEffects,
    }

    /// What would change besides the fields of apps.
    #[schemars(inline)]
    pub struct ReleaseEffects {
        pub created_secrets: Vec<String>,
        pub changed_secrets: Vec<String>,
        /// Those for which the cluster has a newer value, so that the release would be refused.
        pub outdated_secrets: Vec<String>,
        /// The names that would stand for another image.
        pub changed_images: Vec<String>,
        pub changed_jobs: Vec<String>,
        pub removed_jobs: Vec<String>,
        pub added_routes: Vec<String>,
        pub removed_routes: Vec<String>,
        /// The routes whose passwords a rollback keeps, although its release had none.
        pub kept_passwords: Vec<String>,
        /// The apps with data whose tasks would be replaced.
        pub restarted_with_data: Vec<String>,
        /// A warning for each app that would have fewer members.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub fewer_members: Vec<String>,
        /// The apps with members that would be removed.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub removed_members: Vec<String>,
    }

    /// The variables of a group, by their names. `db.env:USER` is one for the env file `db.env`.
    pub struct VariableList {
        pub variables: BTreeMap<String, String>,
    }

    /// A change of the variables of a group.
    pub struct VariableChanges {
        pub set: BTreeMap<String, String>,
        pub unset: Vec<String>,
    }

    /// What has become of a value that was offered for a secret. If all are false, the secret had that value already.
    pub struct SecretOutcome {
        pub created: bool,
        pub changed: bool,
        /// Whether the secret keeps a newer value.
        pub outdated: bool,
    }
}

impl ReleaseOrigin {
    /// Returns who has made it: `ann (shop-ci)`.
    pub fn author(&self) -> String {
        match self.user.as_ref().filter(|user| **user != self.by) {
            Some(user) => format!("{user} ({})", self.by),
            None => self.by.clone(),
        }
    }

    /// Returns the commit as `git describe --always --dirty` does.
    pub fn short_commit(&self) -> Option<String> {
        Some(format!("{:.10}{}", self.commit.as_ref()?, if self.dirty { "-dirty" } else { "" }))
    }
}

impl GroupReleaseInfo {
    /// Returns the names of the changed and removed apps within their `group`. A change that the next `up` would undo is marked.
    pub fn changes(&self, group: &str) -> String {
        let name = |id: &String| id.strip_prefix(group).unwrap_or(id).trim_start_matches('/').to_owned();
        let removed = self.removed.iter().map(|id| format!("{} (removed)", name(id)));
        let names = self.changed.iter().map(name).chain(removed).collect::<Vec<_>>().join(", ");
        if self.implicit { format!("{names} (not from a file)") } else { names }
    }
}
