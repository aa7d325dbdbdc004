//! Records refused requests in the audit log, many at once: any client can cause them, and each entry of the replicated log
//! costs every master a write.

use std::sync::Arc;
use std::time::Duration;

use master::context::MasterContext;
use parking_lot::Mutex;
use state::{AccessCommand, AuditEntry, Command};

use super::restricted_cluster::requester;
use crate::requests::request::ApiRequest;

/// Time between two commands that record refusals.
const INTERVAL: Duration = Duration::from_secs(1);
/// Refusals that are recorded in that time, up to half of them of one client. Further ones are only counted.
const RECORDED_MAX: usize = 20;

/// Collects refusals until they are recorded.
#[derive(Debug, Default)]
pub(crate) struct RefusalRecorder(Mutex<Vec<AuditEntry>>);

impl RefusalRecorder {
    /// Records that a request was refused. The leader records its own refusals; those of other masters are rare, since they
    /// send requests to the leader.
    pub fn record(self: &Arc<Self>, master: &Arc<MasterContext>, request: &ApiRequest, reason: String) {
        let state = master.state();
        if !master.current_leadership().leading {
            return;
        }
        let name =
            request.principal.as_ref().map_or_else(|_| "unknown".into(), |principal| principal.name.clone());
        let entry = AuditEntry::new(requester(name, request, &state), Some(reason));
        let mut waiting = self.0.lock();
        let own = waiting.iter_mut().filter(|other| other.by.name == entry.by.name);
        if let Some(last) = own.skip(RECORDED_MAX / 2 - 1).last() {
            last.left_out += 1;
            return;
        }
        match waiting.len() {
            0 => drop(system::tasks::spawn(self.clone().send(master.clone()))),
            RECORDED_MAX.. => return waiting[RECORDED_MAX - 1].left_out += 1,
            _ => {}
        }
        waiting.push(entry);
    }

    async fn send(self: Arc<Self>, master: Arc<MasterContext>) {
        tokio::time::sleep(INTERVAL).await;
        let refusals = std::mem::take(&mut *self.0.lock());
        let command = AccessCommand::Record { changes: Vec::new(), refusals };
        if let Err(error) = master.propose(Command::Access(command)).await {
            tracing::warn!(%error, "refused requests are missing in the audit log");
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::Request;
    use views::request::principal::Principal;

    use super::*;
    use crate::tests::{leads, options};

    #[tokio::test]
    async fn a_client_that_is_refused_often_hides_no_refusal_of_others() {
        let (master, _receivers) = MasterContext::new(options());
        master.set_leadership(leads(1, "127.0.0.1:8080"));
        let recorder = Arc::<RefusalRecorder>::default();
        let refuse = |name: &str| {
            let (mut request, _) = ApiRequest::new(Request::new(Body::empty()));
            request.set_principal(Ok(Principal { name: name.into(), ..Principal::local() }));
            recorder.record(&master, &request, "it lacks a right".to_owned());
        };
        (0..100).for_each(|_| refuse("eve"));
        refuse("ann");
        let waiting = recorder.0.lock();
        let latest: Vec<_> =
            waiting.iter().rev().map(|entry| (&*entry.by.name, entry.left_out)).take(2).collect();
        assert_eq!(latest, [("ann", 0), ("eve", 90)]);
    }
}
