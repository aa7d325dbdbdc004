//! Applies a change that a client has asked for, and records it in the audit log. `token_scope`, `policy_checks` and `group_limits`
//! judge it.
//!
//! All of this happens when a change is applied, and not before, since only then is it known what it changes.

use std::sync::Arc;

use base::ids::AppId;
use spec::app::{App, message_without_values};

use crate::apply::ApplyContext;
use crate::model::{
    AuditEntry, ClientCommand, Command, Event, GroupCommand, KeptVersion, Outcome, Requester,
};

impl ApplyContext<'_> {
    /// Applies a change that a client has asked for, and records it. A change that has to be computed again is not recorded,
    /// because the client has no answer yet.
    pub(in crate::apply) fn apply_client_command(&mut self, request: ClientCommand) -> Outcome {
        let ClientCommand { by, command } = request;
        let subjects = command.subjects();
        let single =
            single_app(&command).map(|id| (id.clone(), self.state.app(id).map(|entry| entry.app.clone())));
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
            if let (Some((id, before)), Outcome::Deployed { .. }) = (single, &outcome) {
                self.announce_request(&by, id, before);
            }
            let refusal_code = refusal.filter(|_| by.codes_refusal).map(|refusal| refusal.code().to_owned());
            let wording = refusal.map(|refusal| message_without_values(&refusal.to_string()));
            let entry =
                AuditEntry { at: self.state.now, subjects, refusal_code, ..AuditEntry::new(by, wording) };
            self.state.access.audit.push_change(entry);
        }
        outcome
    }

    /// Tells who has changed an app. Every master has this event, so a client that resumes its stream elsewhere misses none.
    fn announce_request(&mut self, by: &Requester, id: AppId, before: Option<Arc<App>>) {
        let created = before.is_none();
        let stored = self.state.app(&id).map(|entry| entry.versions.kept_version_of(&entry.app));
        if let Some(definition) = stored.or_else(|| before.map(KeptVersion::from)) {
            self.emit(Event::AppRequested {
                id,
                definition,
                created,
                request: by.request.clone(),
                client: by.address,
            });
        }
    }
}

/// Returns the app that a command puts or removes, if there is just one.
fn single_app(command: &Command) -> Option<&AppId> {
    let Command::Group(GroupCommand::Deploy(change)) = command else { return None };
    match (&change.deploy.put[..], &change.deploy.remove[..]) {
        ([put], []) => Some(&put.app.0.id),
        ([], [removed]) => Some(removed),
        _ => None,
    }
}
