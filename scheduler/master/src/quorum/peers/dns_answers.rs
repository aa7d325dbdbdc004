//! Asks every master which of its DNS answers clients may still have.

use std::time::Duration;

use base::ids::AppId;
use dns::RecentAnswers;
use futures_util::future::join_all;

use super::Peers;
use super::connection::REPLY_TIMEOUT;
use super::wire::{PeerReply, PeerRequest};

/// What one master has answered lately.
pub(crate) struct MasterAnswers {
    pub(super) answers: RecentAnswers,
    /// Each master has its own setting.
    pub(super) ttl_seconds: u32,
}

impl MasterAnswers {
    /// Returns for how long, from `since` ago, a client could use an answer with tasks of this app.
    pub(crate) fn cached_for(&self, app: &AppId, since: Duration) -> Duration {
        let ttl = Duration::from_secs(self.ttl_seconds.into());
        self.answers.age_of(app).map_or(Duration::ZERO, |age| (since + ttl).saturating_sub(age))
    }
}

impl Peers {
    /// Returns the answers of all masters. `None` if one of them does not reply, or has not applied the log up to `index`: it may
    /// still give out tasks that have left.
    pub(crate) async fn dns_answers(&self, index: u64) -> Option<Vec<MasterAnswers>> {
        let asking = self.other_masters().into_iter().map(|id| async move {
            let address = self.address(id, 0)?;
            match self.request(address, Some(id), PeerRequest::DnsAnswers(index), REPLY_TIMEOUT).await {
                Ok(PeerReply::DnsAnswers(answers, ttl_seconds)) => {
                    Some(MasterAnswers { answers, ttl_seconds })
                }
                _ => None,
            }
        });
        join_all(asking).await.into_iter().chain([self.own_dns_answers(index)]).collect()
    }

    pub(super) fn own_dns_answers(&self, index: u64) -> Option<MasterAnswers> {
        if self.cluster.state().index < index {
            return None;
        }
        let (asked, ttl_seconds) = (self.cluster.asked_names.get()?, self.cluster.options.zone.ttl);
        if self.cluster.has_event_followers() {
            asked.note_any();
        }
        // An answer matters until it has expired, and for the second that a request may take after that.
        let answers = asked.recent(Duration::from_secs(u64::from(ttl_seconds) + 1));
        Some(MasterAnswers { answers, ttl_seconds })
    }
}
