//! What people and programs may do: access tokens, the policies and quotas of groups, and secrets.

#![allow(missing_docs, reason = "the fields of commands say what they are")]

use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;

use base::ids::{GroupId, Owner};
use base::time::Timestamp;
use imbl::{OrdMap, OrdSet};
use keys::TokenHash;
use serde::{Deserialize, Serialize};
use spec::policy::{GroupLimits, Policy};
use spec::quota::Quota;
use spec::task::registry::{login_secret, registry_of, registry_of_secret};
use spec::wire::firewall::Opening;

use crate::model::{AuditLog, FormerSecret, State};
use crate::past::OldRule;

/// The access tokens, policies, secrets and the audit log.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Access {
    /// Whether the REST API refuses clients without a token.
    pub requires_tokens: bool,
    /// The access tokens, by name.
    pub tokens: OrdMap<Arc<str>, Arc<AccessTokenRecord>>,
    /// The policies of groups. A group can have one before it exists.
    pub policies: OrdMap<GroupId, Arc<GroupPolicy>>,
    /// The quotas of groups. A group can have one before it exists.
    pub quotas: OrdMap<GroupId, Quota>,
    /// The secrets, by name.
    pub secrets: OrdMap<Arc<str>, Arc<SecretRecord>>,
    /// The groups whose data, passwords and mirrors only a request that says so may touch. A group can be one before it exists.
    pub protected: OrdSet<GroupId>,
    /// The exceptions from the rule that outsiders reach only what is published.
    pub openings: OrdSet<Opening>,
    pub audit: AuditLog,
}

impl Access {
    /// Returns what a new cluster begins with that serves other machines.
    pub fn strict() -> Self {
        let root = GroupPolicy { policy: Policy::strict(), limits: GroupLimits::default() };
        let policies = OrdMap::unit(GroupId::root(), Arc::new(root));
        Self { requires_tokens: true, policies, ..Self::default() }
    }

    /// Returns the token with this hash and its name, if it has not expired.
    pub fn token(&self, hash: TokenHash, now: Timestamp) -> Option<(&Arc<str>, &AccessTokenRecord)> {
        let (name, token) = self.tokens.iter().find(|(_, token)| token.hash == hash)?;
        token.is_valid(now).then_some((name, &**token))
    }

    /// Returns the names of the administrators' tokens that have not expired.
    pub fn administrators(&self, now: Timestamp) -> impl Iterator<Item = &Arc<str>> {
        let tokens = self.tokens.iter();
        tokens
            .filter(move |(_, token)| token.role == AccessRole::Admin && token.is_valid(now))
            .map(|(name, _)| name)
    }

    /// Returns the policy that applies in a group.
    pub fn policy_in(&self, group: &GroupId) -> Policy {
        if self.policies.is_empty() {
            return Policy::default();
        }
        let policies = group.enclosing().filter_map(|group| self.policies.get(&group));
        policies.fold(Policy::default(), |policy, outer| policy.within(&outer.policy))
    }
}

/// What the holder of an access token may do. Each role includes those before it.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::IntoStaticStr,
)]
#[strum(serialize_all = "lowercase")]
pub enum AccessRole {
    /// Read everything except the values of variables.
    View,
    /// Change apps, jobs and groups, run commands in tasks, and set secrets.
    Deploy,
    /// Change agents and masters, save backups, and read the audit log.
    Operate,
    /// Change access tokens, policies, and who belongs to the cluster.
    Admin,
}

impl AccessRole {
    /// All roles, in order.
    pub const ALL: [Self; 4] = [Self::View, Self::Deploy, Self::Operate, Self::Admin];

    /// Returns the name on the command line and in the REST API.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

impl FromStr for AccessRole {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let role = Self::ALL.into_iter().find(|role| role.name() == text);
        role.ok_or_else(|| format!("'{text}' is not a role: use view, deploy, operate or admin"))
    }
}

/// What the masters keep of an access token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessTokenRecord {
    pub hash: TokenHash,
    pub role: AccessRole,
    /// The token is for this group and everything in it.
    pub group: GroupId,
    pub created_at: Timestamp,
    /// `None` if the token does not expire.
    pub expires_at: Option<Timestamp>,
    /// The user as whom the commands of its runs are executed: a name or `UID[:GID]`.
    pub unix_user: Option<Arc<str>>,
}

base::tagged_fields!(AccessTokenRecord {
    1 hash;
    2 role;
    3 group = GroupId::root();
    4 created_at;
    5 expires_at = None;
    6 unix_user = None;
});

impl AccessTokenRecord {
    pub fn is_valid(&self, now: Timestamp) -> bool {
        self.expires_at.is_none_or(|end| end > now)
    }
}

/// The policy of a group, and what everything in it may use together.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct GroupPolicy {
    pub policy: Policy,
    pub limits: GroupLimits,
}

base::tagged_fields!(GroupPolicy {
    1 policy = Policy::default();
    2 limits = GroupLimits::default();
});

/// A secret as the masters keep it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SecretRecord {
    /// The value, encrypted with the cluster key.
    pub sealed: Vec<u8>,
    /// The time of the last change.
    pub changed_at: Timestamp,
    /// Keyed hashes of the values that are out of date, the oldest first.
    pub earlier: Vec<[u8; 16]>,
    /// When a value was last stored unconditionally; 0 if none was. `None` if the value was stored before 0.5.
    pub put_at: Option<Timestamp>,
    /// The values that releases have replaced, the oldest first. A value that is stored in any other way ends them.
    pub former: Vec<FormerSecret>,
}

base::tagged_fields!(SecretRecord {
    1 sealed;
    2 changed_at;
    3 earlier = Vec::new();
    4 put_at = None;
    5 former = Vec::new();
});

/// Who has sent a request to the REST API, and what it was.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requester {
    /// Name of the access token, or what else the client has proved.
    pub name: Arc<str>,
    /// Nothing outside of this group may change.
    pub group: GroupId,
    pub address: Option<IpAddr>,
    /// Method and path.
    pub request: String,
    /// Whether the request asks to delete the data of the apps and jobs that it removes. Otherwise that is set aside.
    pub wipes: bool,
    /// Whether it may do what a protected group forbids.
    pub overrides_protection: bool,
    /// Whether the audit log gets the code of a refusal. The leader sets it once all masters store that.
    pub codes_refusal: bool,
}

base::tagged_fields!(Requester {
    1 name;
    2 group = GroupId::root();
    3 address = None;
    4 request = String::new();
    5 wipes = false;
    6 overrides_protection = false;
    7 codes_refusal = false;
});

base::serde_as_tagged_fields!(AccessTokenRecord, GroupPolicy, SecretRecord, Requester);

impl State {
    /// Returns the secret with this name if the app, job or group with that path may have it.
    pub fn secret_for(&self, path: &str, name: &str) -> Option<&Arc<SecretRecord>> {
        let name = name.trim_start_matches('/');
        let is_login = !self.follows(OldRule::LoginsAreSecrets) && registry_of_secret(name).is_some();
        let secret = self.access.secrets.get(name).filter(|_| !name.ends_with(VARIABLES) && !is_login)?;
        secret_group(name).is_some_and(|group| group.contains(path)).then_some(secret)
    }

    /// Returns the name and the record of the secret with which the app or job at `path` pulls an image: the login of the closest
    /// group that has one for the image's registry.
    pub fn login_for(&self, path: &str, image: &str) -> Option<(&Arc<str>, &Arc<SecretRecord>)> {
        if self.access.secrets.is_empty() {
            return None;
        }
        let mut groups = GroupId::parse(path).ok()?.enclosing();
        groups.find_map(|group| {
            self.access.secrets.get_key_value(login_secret(&group, registry_of(image)).as_str())
        })
    }
}

const VARIABLES: &str = "/.variables";

/// Returns the name of the secret that has the variables of a group. No task gets it.
pub fn variables_secret(group: &GroupId) -> String {
    format!("{}{VARIABLES}", &group.as_str()[1..])
}

/// Returns what the value of a secret is encrypted for, so that none can take the place of another one.
pub fn secret_purpose(name: &str) -> String {
    format!("secret {name}")
}

/// Returns the group that a secret is for: `/shop` for `shop/DB_PASSWORD`, and the root for `DB_PASSWORD`. `None` if the
/// name is not valid.
pub fn secret_group(name: &str) -> Option<GroupId> {
    let (group, last) = match name.rsplit_once('/') {
        Some((path, last)) => {
            let group = GroupId::parse(path).ok();
            (group.filter(|group| !group.is_root() && group.as_str()[1..] == *path)?, last)
        }
        None => (GroupId::root(), name),
    };
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (!last.is_empty() && last.bytes().all(is_valid)).then_some(group)
}

impl State {
    /// Returns the group outside of which the priority of an app or a run evicts nothing: the narrowest one whose tokens may
    /// change it. There is none once an administrator has given it a highest priority.
    pub fn eviction_scope(&self, owner: &Owner) -> Option<&GroupId> {
        let path = owner.path();
        let deployers = self.access.tokens.values().filter(|token| token.role == AccessRole::Deploy);
        let groups =
            deployers.map(|token| &token.group).filter(|group| !group.is_root() && group.contains(&path));
        let narrowest = groups.reduce(|one, other| if one.contains(other.as_str()) { other } else { one })?;
        let policy = GroupId::parse(&path).map(|own| self.access.policy_in(&own)).unwrap_or_default();
        policy.max_priority.is_none().then_some(narrowest)
    }
}
