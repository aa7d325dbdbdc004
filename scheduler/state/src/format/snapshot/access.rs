//! The records of access tokens, policies, quotas, secrets and the audit log: a header, and one record for each of them.

use std::iter;
use std::sync::Arc;

use base::ids::GroupId;
use serde::{Deserialize, Serialize};
use spec::quota::Quota;
use spec::wire::firewall::Opening;

use crate::model::{Access, AccessTokenRecord, AuditEntry, GroupPolicy, SecretRecord};

/// One record. The header comes first; none is written if there is nothing.
#[derive(Serialize, Deserialize)]
pub(super) enum AccessRecord {
    Header { requires_tokens: bool, records: u64 },
    Token(Arc<str>, Arc<AccessTokenRecord>),
    Policy(GroupId, Arc<GroupPolicy>),
    Secret(Arc<str>, Arc<SecretRecord>),
    Change(AuditEntry),
    Refusal(AuditEntry),
    Quota(GroupId, Quota),
    Protected(GroupId),
    Opening(Opening),
}

/// Returns all records, created on demand.
pub(super) fn access_records(access: Access) -> impl Iterator<Item = AccessRecord> + Send + use<> {
    let (requires_tokens, records) = (access.requires_tokens, count(&access));
    let header = (access != Access::default()).then_some(AccessRecord::Header { requires_tokens, records });
    let Access { requires_tokens: _, tokens, policies, quotas, secrets, protected, openings, audit } = access;
    let quotas = quotas.into_iter().map(|(group, quota)| AccessRecord::Quota(group, quota));
    let tokens = tokens.into_iter().map(|(name, token)| AccessRecord::Token(name, token));
    let policies = policies.into_iter().map(|(group, policy)| AccessRecord::Policy(group, policy));
    let secrets = secrets.into_iter().map(|(name, secret)| AccessRecord::Secret(name, secret));
    let changes = iter::once_with(move || audit.changes.after(0)).flatten().map(AccessRecord::Change);
    let refusals = iter::once_with(move || audit.refusals.after(0)).flatten().map(AccessRecord::Refusal);
    header
        .into_iter()
        .chain(tokens)
        .chain(policies)
        .chain(quotas)
        .chain(secrets)
        .chain(protected.into_iter().map(AccessRecord::Protected))
        .chain(openings.into_iter().map(AccessRecord::Opening))
        .chain(changes)
        .chain(refusals)
}

/// Returns the number of records besides the header.
pub(super) fn count(access: &Access) -> u64 {
    let Access { requires_tokens: _, tokens, policies, quotas, secrets, protected, openings, audit } = access;
    let audited = audit.changes.len() + audit.refusals.len();
    let settings = policies.len() + quotas.len() + protected.len() + openings.len();
    (tokens.len() + secrets.len() + settings + audited) as u64
}

/// Adds what a record contains. A header returns the number of records that follow it.
pub(super) fn restore(access: &mut Access, record: AccessRecord) -> Option<u64> {
    match record {
        AccessRecord::Header { requires_tokens, records } => {
            access.requires_tokens = requires_tokens;
            return Some(records);
        }
        AccessRecord::Token(name, token) => drop(access.tokens.insert(name, token)),
        AccessRecord::Policy(group, policy) => drop(access.policies.insert(group, policy)),
        AccessRecord::Quota(group, quota) => drop(access.quotas.insert(group, quota)),
        AccessRecord::Secret(name, secret) => drop(access.secrets.insert(name, secret)),
        AccessRecord::Protected(group) => drop(access.protected.insert(group)),
        AccessRecord::Opening(opening) => drop(access.openings.insert(opening)),
        AccessRecord::Change(entry) => access.audit.changes.push(&entry, usize::MAX),
        AccessRecord::Refusal(entry) => access.audit.refusals.push(&entry, usize::MAX),
    }
    None
}
