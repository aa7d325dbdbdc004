//! Applies a change that a client has asked for, and records it in the audit log. `token_scope`, `policy_checks` and `group_limits`
//! judge it.
//!
//! All of this happens when a change is applied, and not before, since only then is it known what it changes.

use spec::app::message_without_values;

use crate::apply::ApplyContext;
use crate::model::{AuditEntry, ClientCommand, Outcome};

impl ApplyContext<'_> {
    /// Applies a change that a client has asked for, and records it. A change that has to be computed again is not recorded,
    /// because the client has no answer yet.
    pub(in crate::apply) fn apply_client_command(&mut self, request: ClientCommand) -> Outcome {
        let ClientCommand { by, command } = request;
        let subjects = command.subjects();
        let outer = self.requester.replace(by);
        let outcome = match self.check_command(&command) {
            Ok(()) => self.apply_command(command),
            Err(refusal) => Outcome::Refused(refusal),
        };
        let by = std::mem::replace(&mut self.requester, outer);
        let refusal = match &outcome {
            Outcome::Refused(refusal) if refusal.needs_new_attempt() => return outcome,
            Outcome::Refused(refusal) => Some(refusal),
            _ => None,
        };
        if let Some(by) = by {
            let refusal_code = refusal.filter(|_| by.codes_refusal).map(|refusal| refusal.code().to_owned());
            let wording = refusal.map(|refusal| message_without_values(&refusal.to_string()));
            let entry =
                AuditEntry { at: self.state.now, subjects, refusal_code, ..AuditEntry::new(by, wording) };
            self.state.access.audit.push_change(entry);
        }
        outcome
    }
}
