//! The releases of groups, their expiry, and the secrets that a release brings along.

use base::time::Timestamp;

described_objects! {
    /// The releases of a group.
    pub struct ReleaseList {
        pub group: String,
        /// The newest first.
        pub releases: Vec<GroupReleaseInfo>,
        /// The groups that expire, of this one and those in and around it.
        pub expiries: Vec<ExpiryInfo>,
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
    /// Returns the names of the changed and removed apps within their `group`.
    pub fn changes(&self, group: &str) -> String {
        let name = |id: &String| id.strip_prefix(group).unwrap_or(id).trim_start_matches('/').to_owned();
        let removed = self.removed.iter().map(|id| format!("{} (removed)", name(id)));
        self.changed.iter().map(name).chain(removed).collect::<Vec<_>>().join(", ")
    }
}
