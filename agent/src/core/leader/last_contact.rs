//! Remembers when the agent last had a leader, for tasks that end some time after that (`stopAfterSeconds`). Pure: times are
//! passed in as time since the start of the machine. This time goes on while the machine sleeps, and a restarted agent can
//! continue with it.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use spec::protocol::SESSION_TIMEOUT_MILLIS;
use spec::time::Timestamp;

/// The last contact with a leader. The connection records it, and the agent loop reads it.
///
/// The contact is the time at which the agent sent a message that the leader has answered. It is not the time of the answer,
/// which may have been on its way for long. So the contact is never later than the moment from which the leader counts.
#[derive(Debug)]
pub struct LeaderContact(Mutex<ContactTimes>);

#[derive(Debug)]
struct ContactTimes {
    /// When the oldest message was sent that has had no answer.
    asked_at: Option<Duration>,
    /// When the last message was sent that the leader has answered; `None` if the machine was started anew since.
    last: Option<Duration>,
}

impl LeaderContact {
    /// Continues from the last contact; `None` if the machine was started anew since.
    pub fn new(last: Option<Duration>) -> Self {
        Self(Mutex::new(ContactTimes { asked_at: None, last }))
    }

    fn lock(&self) -> MutexGuard<'_, ContactTimes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the first message of a connection.
    pub fn on_connected(&self, now: Duration) {
        self.lock().asked_at = Some(now);
    }

    /// Records a further message.
    pub fn on_send(&self, now: Duration) {
        self.lock().asked_at.get_or_insert(now);
    }

    /// Records a message of the leader, from its welcome on.
    pub fn on_receive(&self) {
        let mut times = self.lock();
        times.last = times.asked_at.take().or(times.last);
    }

    /// Returns the time of the last contact.
    pub fn last(&self) -> Option<Duration> {
        self.lock().last
    }

    /// Returns the time since which the agent has had no leader, as its clock shows it; `None` while it has one. `now` and
    /// `clock` are the present time.
    pub fn isolated_since(&self, now: Duration, clock: Timestamp) -> Option<Timestamp> {
        let Some(last) = self.last() else { return Some(Timestamp::default()) };
        let silence = u64::try_from(now.saturating_sub(last).as_millis()).unwrap_or(u64::MAX);
        (silence > SESSION_TIMEOUT_MILLIS)
            .then(|| Timestamp::from_millis(clock.millis().saturating_sub(silence)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLOCK: Timestamp = Timestamp::from_millis(1_000_000);

    fn isolated_since(contact: &LeaderContact, seconds: u64) -> Option<u64> {
        contact.isolated_since(Duration::from_secs(seconds), CLOCK).map(Timestamp::millis)
    }

    #[test]
    fn an_agent_is_isolated_since_it_sent_the_last_message_that_was_answered() {
        let contact = LeaderContact::new(Some(Duration::from_secs(100)));
        assert_eq!((isolated_since(&contact, 110), isolated_since(&contact, 130)), (None, Some(970_000)));
        contact.on_connected(Duration::from_secs(131));
        assert_eq!(isolated_since(&contact, 132), Some(968_000), "no leader has answered");
        contact.on_receive();
        assert_eq!(isolated_since(&contact, 132), None);
        // An answer that was on its way for a minute, while nothing else arrived.
        contact.on_send(Duration::from_secs(140));
        contact.on_send(Duration::from_secs(142));
        contact.on_receive();
        assert_eq!(
            (contact.last(), isolated_since(&contact, 200)),
            (Some(Duration::from_secs(140)), Some(940_000))
        );
        contact.on_receive();
        assert_eq!(contact.last(), Some(Duration::from_secs(140)), "it answers nothing");
    }

    #[test]
    fn an_agent_whose_machine_was_restarted_is_isolated_until_a_leader_answers() {
        let contact = LeaderContact::new(None);
        assert_eq!(isolated_since(&contact, 5), Some(0));
        contact.on_connected(Duration::from_secs(6));
        contact.on_receive();
        assert_eq!(isolated_since(&contact, 7), None);
    }
}
