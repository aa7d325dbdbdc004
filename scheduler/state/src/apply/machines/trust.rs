//! Changes the CA, the join tokens and the keys of masters and agents.

use std::sync::Arc;

use base::ids::AgentId;
use keys::authority::CERTIFICATE_SECONDS;

use crate::apply::ApplyContext;
use crate::limits::JOIN_TOKENS_MAX;
use crate::model::{Outcome, RefusalReason, TrustCommand, TrustRefusal, TrustStore};

impl ApplyContext<'_> {
    pub(in crate::apply) fn apply_trust_command(
        &mut self,
        command: TrustCommand,
    ) -> Result<Outcome, RefusalReason> {
        let now = self.state.now;
        match command {
            TrustCommand::SetAuthority { authority, replaces } => {
                let current = self.state.trust.authority.as_ref().map(|current| current.key);
                // The answer to the first attempt may have been lost.
                if current == replaces {
                    self.trust_mut().authority = Some(authority);
                    // A master that was thrown out could use its own token again. And other tokens name the old CA, so new
                    // nodes would show them to it.
                    if replaces.is_some() {
                        self.trust_mut().tokens.clear();
                    }
                } else if current != Some(authority.key) {
                    return Err(TrustRefusal::AuthorityExists.into());
                }
            }
            TrustCommand::SetMasterKey { master, key } => {
                if !self.state.masters.contains_key(&master) {
                    return Err(RefusalReason::NoMaster(master));
                }
                self.trust_mut().master_keys.entry(master).or_insert(key);
            }
            TrustCommand::AddToken { id, token } => {
                let trust = self.trust_mut();
                trust.tokens.retain(|_, token| token.expires_at > now);
                if trust.tokens.len() >= JOIN_TOKENS_MAX {
                    return Err(TrustRefusal::TooManyTokens(JOIN_TOKENS_MAX).into());
                }
                trust.tokens.insert(id, token);
            }
            TrustCommand::RemoveToken { id } => {
                self.trust_mut().tokens.remove(&id).ok_or(TrustRefusal::NoToken(id))?;
            }
            TrustCommand::UseToken { id, key } => {
                let token = self.trust_mut().tokens.get_mut(&id);
                let token = token.ok_or_else(|| TrustRefusal::NoToken(id.clone()))?;
                token.check(&id, key, now)?;
                if token.is_single_use {
                    token.used_by = Some(key);
                }
            }
            TrustCommand::RevokeAgent { agent } => return self.revoke_agent(&agent),
        }
        Ok(Outcome::Done)
    }

    fn trust_mut(&mut self) -> &mut TrustStore {
        Arc::make_mut(&mut self.state.trust)
    }

    /// Refuses the key of an agent from now on. Simulated agents of one process share their key and go together. Those without
    /// tasks and data are forgotten: a stolen key may have registered thousands.
    fn revoke_agent(&mut self, id: &AgentId) -> Result<Outcome, RefusalReason> {
        let key = self.agent_mut(id)?.info.key.ok_or_else(|| TrustRefusal::NoKey(id.clone()))?;
        let (now, agents) = (self.state.now, self.state.agents.clone());
        let has = |key| agents.values().filter(move |agent| agent.info.key == Some(key));
        let revoked = &mut self.trust_mut().revoked_keys;
        // An agent whose record is there could renew its certificate at any time.
        revoked.retain(|key, until| *until > now || has(*key).next().is_some());
        revoked.insert(key, now.plus_seconds(CERTIFICATE_SECONDS));
        for agent in has(key) {
            self.mark_agent_lost(&agent.id)?;
            if self.state.owners_of_data_on(&agent.id).is_empty() {
                let _refused_while_it_has_tasks = self.forget_agent(&agent.id, &[]);
            }
        }
        Ok(Outcome::Done)
    }
}
