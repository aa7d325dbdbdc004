//! The commands that change tokens, policies and secrets, and why they are refused.

#![allow(missing_docs, reason = "the fields of commands say what they are")]

use std::sync::Arc;

use base::ids::{AppId, GroupId, TaskId};
use serde::{Deserialize, Serialize};
use spec::limits::ID_BYTES_MAX;
use spec::quota::Quota;
use spec::wire::firewall::Opening;

use crate::model::{
    AccessTokenRecord, AuditEntry, Command, Deploy, GroupCommand, GroupPolicy, JobCommand, PutApp, Requester,
    SecretRecord,
};

/// One change of what people and programs may do.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[allow(
    clippy::large_enum_variant,
    reason = "these commands are rare, and the types of their fields are public"
)]
pub enum AccessCommand {
    /// Adds an access token.
    AddToken { name: Arc<str>, token: AccessTokenRecord },
    /// Removes an access token.
    RemoveToken { name: Arc<str> },
    /// Sets whether the REST API refuses clients without a token.
    RequireTokens { required: bool },
    /// Sets the policy of a group, or removes it.
    SetPolicy { group: GroupId, policy: Option<GroupPolicy> },
    /// Adds or replaces a secret.
    PutSecret { name: Arc<str>, secret: SecretRecord },
    /// Removes a secret.
    RemoveSecret { name: Arc<str> },
    /// Records changes that were made without a command, and requests that were refused before they became a change. The
    /// state gives the entries their numbers and times.
    Record { changes: Vec<AuditEntry>, refusals: Vec<AuditEntry> },
    /// Sets the quota of a group, or removes it. No task is ended for that.
    SetQuota { group: GroupId, quota: Option<Quota> },
    /// Protects a group, or ends that.
    SetProtection { group: GroupId, is_protected: bool },
    /// Lists a network or a port for the firewall, or takes it off the list.
    SetOpening { opening: Opening, is_open: bool },
}

/// Why a change was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum AccessRefusal {
    #[error(
        "There is a token '{0}' already: choose another --name, or revoke it with `clusterctl tokens revoke {0}`"
    )]
    TokenExists(Arc<str>),
    #[error("There is no token '{0}': `clusterctl tokens list` shows all")]
    NoToken(Arc<str>),
    #[error("There are {0} access tokens already: revoke some with `clusterctl tokens revoke NAME`")]
    TooManyTokens(usize),
    #[error("Only tokens of the group / can have the role {0}")]
    OnlyForRoot(&'static str),
    #[error(
        "No administrator has a token yet, and all would be locked out: `clusterctl tokens create admin` creates one"
    )]
    NoAdministrator,
    #[error("The group {0} has no policy")]
    NoPolicy(GroupId),
    #[error("There are {0} policies already")]
    TooManyPolicies(usize),
    #[error("The group {0} has no quota: `clusterctl quotas list` shows all")]
    NoQuota(GroupId),
    #[error("There are {0} quotas already")]
    TooManyQuotas(usize),
    #[error("There is no secret '{0}': `clusterctl secrets list` shows all")]
    NoSecret(Arc<str>),
    #[error(
        "'{0}' is no name of a secret: use a name such as DB_PASSWORD, or shop/DB_PASSWORD for the group /shop"
    )]
    InvalidSecret(Arc<str>),
    #[error("There are {0} secrets already: remove some with `clusterctl secrets remove NAME`")]
    TooManySecrets(usize),
    #[error(
        "{0} is not among the entries that an administrator has allowed. To close a published port, take it out of its app"
    )]
    NoOpening(Opening),
    #[error("The firewall has {0} entries already: list wider networks")]
    TooManyOpenings(usize),
    #[error("The token '{name}' is for the group {group}, and this would change {subject}")]
    OtherGroup { name: Arc<str>, group: GroupId, subject: String },
}

/// A change that a client of the REST API has asked for.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClientCommand {
    /// Who has asked for it.
    pub by: Requester,
    /// The change, which is no [`Command::FromClient`] itself.
    pub command: Command,
}

/// Number of subjects that an entry of the audit log names.
const SUBJECTS_MAX: usize = 20;
/// Bytes of these subjects together: all masters keep the log in memory. An id has half of that at most.
const SUBJECT_BYTES_MAX: usize = 2 * ID_BYTES_MAX;

impl Command {
    /// Returns the change as one that a client has asked for.
    pub fn requested_by(self, by: Requester) -> Self {
        Self::FromClient(Box::new(ClientCommand { by, command: self }))
    }

    /// Returns the change itself, without the client that has asked for it.
    pub fn change(&self) -> &Self {
        if let Self::FromClient(request) = self { &request.command } else { self }
    }

    /// Returns the definitions in a change of apps or groups. A group that is scaled or returns to an earlier version changes
    /// apps that are not among them.
    pub fn put_apps(&self) -> &[PutApp] {
        match self.change() {
            Self::Deploy(deploy) => &deploy.put,
            Self::Group(GroupCommand::Deploy(change)) => &change.deploy.put,
            _ => &[],
        }
    }

    /// Returns the client that has asked for the change, if one has.
    pub(crate) fn requester(&self) -> Option<&Requester> {
        if let Self::FromClient(request) = self { Some(&request.by) } else { None }
    }

    /// Returns what the command is about, as far as the path of a request may not say so: ids without values.
    pub(crate) fn subjects(&self) -> Vec<Arc<str>> {
        let task = |id: &TaskId| Arc::<str>::from(id.to_string());
        let apps = |deploy: &Deploy| -> Vec<Arc<str>> {
            let put = deploy.put.iter().map(|put| &put.app.0.id);
            let apps = put.chain(&deploy.remove).chain(&deploy.restart).map(AppId::to_shared);
            within_limits(apps.chain(deploy.kill.iter().map(task)))
        };
        match self {
            Self::Deploy(deploy) => apps(deploy),
            Self::Group(GroupCommand::Deploy(change)) => {
                let secrets = change.parts.secrets.iter().map(|(name, _)| name.clone());
                let jobs = change.parts.jobs.iter().map(|job| job.id.as_str().into());
                within_limits(secrets.chain(apps(&change.deploy)).chain(jobs))
            }
            Self::KillTasks { tasks, .. } => within_limits(tasks.iter().map(task)),
            Self::Volume(command) => vec![command.volume.to_string().into()],
            Self::Job(JobCommand::Create { job }) => vec![job.id.as_str().into()],
            Self::Access(AccessCommand::AddToken { name, .. }) => vec![name.clone()],
            Self::Access(AccessCommand::SetOpening { opening, .. }) => vec![opening.to_string().into()],
            Self::Alert(
                crate::model::AlertCommand::AddChannel { name, .. }
                | crate::model::AlertCommand::Silence { subject: name, .. },
            ) => vec![name.as_str().into()],
            _ => Vec::new(),
        }
    }
}

/// Returns as many of these subjects as an entry of the audit log names.
fn within_limits(subjects: impl Iterator<Item = Arc<str>>) -> Vec<Arc<str>> {
    let mut bytes = 0;
    let is_short = |subject: &Arc<str>| {
        bytes += subject.len();
        bytes <= SUBJECT_BYTES_MAX
    };
    // The log keeps thousands of these lists, mostly with one subject, and `collect` would reserve memory for four.
    let mut named = Vec::with_capacity(subjects.size_hint().0.min(SUBJECTS_MAX));
    named.extend(subjects.take(SUBJECTS_MAX).take_while(is_short));
    named
}
