//! Changes access tokens, policies, quotas and secrets.

use std::sync::Arc;

use base::ids::GroupId;
use spec::limits::ID_BYTES_MAX;
use spec::quota::{Quota, QuotaAmounts};
use spec::wire::firewall::Opening;
use spec::{Violation, Violations};

use crate::apply::ApplyContext;
use crate::limits::{ACCESS_TOKENS_MAX, GROUP_POLICIES_MAX, OPENINGS_MAX, QUOTAS_MAX, SECRETS_MAX};
use crate::model::{
    AccessCommand, AccessRefusal, AccessRole, AccessTokenRecord, AuditEntry, Event, GroupPolicy, Outcome,
    RefusalReason, SecretRecord, SharedLimit, secret_group,
};
use crate::past::OldRule;

impl ApplyContext<'_> {
    pub(in crate::apply) fn apply_access_command(
        &mut self,
        command: AccessCommand,
    ) -> Result<Outcome, RefusalReason> {
        let now = self.state.now;
        let access = &mut self.state.access;
        match command {
            AccessCommand::AddToken { name, token } => self.add_token(name, token)?,
            AccessCommand::RemoveToken { name } => {
                access.tokens.remove(&name).ok_or(AccessRefusal::NoToken(name))?;
            }
            AccessCommand::RequireTokens { required } => {
                if required && access.administrators(now).next().is_none() {
                    return Err(AccessRefusal::NoAdministrator.into());
                }
                access.requires_tokens = required;
            }
            AccessCommand::SetPolicy { group, policy } => self.set_policy(group, policy)?,
            AccessCommand::SetQuota { group, quota } => self.set_quota(group, quota)?,
            AccessCommand::SetProtection { group, is_protected } => {
                self.set_protection(group, is_protected)?
            }
            AccessCommand::SetOpening { opening, is_open } => self.set_opening(opening, is_open)?,
            AccessCommand::PutSecret { name, secret } => self.put_secret(name, secret)?,
            AccessCommand::RemoveSecret { name } => {
                access.secrets.remove(&name).ok_or(AccessRefusal::NoSecret(name))?;
            }
            AccessCommand::Record { changes, refusals } => {
                let audit = &mut access.audit;
                for entry in changes {
                    audit.push_change(AuditEntry { at: now, ..entry });
                }
                for entry in refusals {
                    audit.push_refusal(AuditEntry { at: now, ..entry });
                }
            }
        }
        Ok(Outcome::Done)
    }

    fn add_token(&mut self, name: Arc<str>, token: AccessTokenRecord) -> Result<(), AccessRefusal> {
        let now = self.state.now;
        let tokens = &mut self.state.access.tokens;
        if tokens.get(&name).is_some_and(|known| known.is_valid(now)) {
            return Err(AccessRefusal::TokenExists(name));
        }
        if token.role >= AccessRole::Operate && !token.group.is_root() {
            return Err(AccessRefusal::OnlyForRoot(token.role.name()));
        }
        if tokens.len() >= ACCESS_TOKENS_MAX {
            let valid = tokens.iter().filter(|(_, known)| known.is_valid(now));
            *tokens = valid.map(|(name, known)| (name.clone(), known.clone())).collect();
        }
        if tokens.len() >= ACCESS_TOKENS_MAX {
            return Err(AccessRefusal::TooManyTokens(ACCESS_TOKENS_MAX));
        }
        tokens.insert(name, Arc::new(AccessTokenRecord { created_at: now, ..token }));
        Ok(())
    }

    fn set_policy(&mut self, group: GroupId, policy: Option<GroupPolicy>) -> Result<(), AccessRefusal> {
        let policies = &mut self.state.access.policies;
        let Some(policy) = policy else {
            return policies.remove(&group).map(drop).ok_or(AccessRefusal::NoPolicy(group));
        };
        if !policies.contains_key(&group) && policies.len() >= GROUP_POLICIES_MAX {
            return Err(AccessRefusal::TooManyPolicies(GROUP_POLICIES_MAX));
        }
        policies.insert(group, Arc::new(policy));
        Ok(())
    }

    fn set_opening(&mut self, opening: Opening, is_open: bool) -> Result<(), AccessRefusal> {
        let openings = &mut self.state.access.openings;
        if !is_open {
            openings.remove(&opening).ok_or(AccessRefusal::NoOpening(opening))?;
        } else if openings.len() >= OPENINGS_MAX && !openings.contains(&opening) {
            return Err(AccessRefusal::TooManyOpenings(OPENINGS_MAX));
        } else {
            openings.insert(opening);
        }
        self.emit(Event::OpeningsChanged);
        Ok(())
    }

    fn set_quota(&mut self, group: GroupId, quota: Option<Quota>) -> Result<(), RefusalReason> {
        let mut found = quota.as_ref().map(Quota::violations).unwrap_or_default();
        if group.is_root() && quota.is_some_and(|quota| quota.guarantee != QuotaAmounts::default()) {
            found.push(Violation::new(
                "/guarantee",
                "the group / has the whole cluster, and can only have a maximum",
            ));
        }
        Violations::check(found).map_err(RefusalReason::Invalid)?;
        let quotas = self.state.quotas();
        match quota {
            _ if quotas.contains_key(&group) => {}
            None => return Err(AccessRefusal::NoQuota(group).into()),
            Some(_) if quotas.len() >= QUOTAS_MAX => {
                return Err(AccessRefusal::TooManyQuotas(QUOTAS_MAX).into());
            }
            Some(_) => {}
        }
        self.state.put_quota(&group, quota);
        self.emit(Event::QuotaChanged { group });
        Ok(())
    }

    fn put_secret(&mut self, name: Arc<str>, secret: SecretRecord) -> Result<(), RefusalReason> {
        let (changed_at, sharing_group) = (self.state.now, self.sharing_group());
        let keeps_time = !self.state.follows(OldRule::UnpinnedInputs);
        let secrets = &mut self.state.access.secrets;
        if name.len() > ID_BYTES_MAX || secret_group(&name).is_none() {
            return Err(AccessRefusal::InvalidSecret(name).into());
        }
        let is_new = !secrets.contains_key(&name);
        if let Some(group) = sharing_group.filter(|_| is_new) {
            let groups = secrets.keys().filter_map(|name| secret_group(name));
            let own = groups.filter(|of| group.contains(of.as_str())).count();
            SharedLimit::Secrets.check_share(&group, own, secrets.len())?;
        } else if is_new && secrets.len() >= SECRETS_MAX {
            return Err(AccessRefusal::TooManySecrets(SECRETS_MAX).into());
        }
        // Encryption never gives the same bytes twice, so these are the ones that the leader has found unchanged.
        let unchanged = secrets.get(&name).filter(|known| keeps_time && known.sealed == secret.sealed);
        let changed_at = unchanged.map_or(changed_at, |known| known.changed_at);
        secrets.insert(name, Arc::new(SecretRecord { changed_at, ..secret }));
        Ok(())
    }
}
