//! Renews the agent's lease, for tasks that end some time after the last renewal (`stopAfterSeconds`). Pure: times are
//! passed in as time since the start of the machine. This time goes on while the machine sleeps, and a restarted agent can
//! continue with it.

use std::time::Duration;

use base::time::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use spec::app::UnreachableStrategy;
use spec::wire::{AGENT_HEARTBEAT_MILLIS, AgentMessage, MasterMessage};

/// Time after a request for renewal from which the next one goes with any message. Heartbeats alone would not do, since other
/// messages postpone them.
const RENEW_AFTER: Duration = Duration::from_millis(AGENT_HEARTBEAT_MILLIS / 2);
/// Time without a renewal after which the agent counts as isolated: half of the shortest lease, so that its timer is set early
/// enough.
const ISOLATED_AFTER_MILLIS: u64 = UnreachableStrategy::STOP_AFTER_SECONDS_MIN as u64 * 1000 / 2;

/// The last contact with a leader. The connection records it, and the agent loop reads it.
///
/// The contact is the time at which the agent sent a message that the leader has answered: its registration, or a request for
/// renewal, whose time the answer repeats. So the contact is never later than the moment at which the leader received that
/// message, however long either was on its way.
#[derive(Debug)]
pub struct LeaderContact(Mutex<ContactTimes>);

#[derive(Debug)]
struct ContactTimes {
    /// When the last connection was opened.
    connected_at: Duration,
    /// When the last request for renewal was sent, or the registration.
    asked_at: Duration,
    /// When the last message was sent that the leader has answered; `None` if that is not known.
    last: Option<Duration>,
}

fn whole_millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl LeaderContact {
    /// Continues from the last contact; `None` if it is not known, or the machine was started anew since.
    pub fn new(last: Option<Duration>) -> Self {
        Self(Mutex::new(ContactTimes { connected_at: Duration::ZERO, asked_at: Duration::ZERO, last }))
    }

    fn lock(&self) -> MutexGuard<'_, ContactTimes> {
        self.0.lock()
    }

    /// Records the first message of a connection.
    pub fn on_connected(&self, now: Duration) {
        let mut times = self.lock();
        (times.connected_at, times.asked_at) = (now, now);
    }

    /// Returns what to send for these further messages. A request for renewal takes the place of a heartbeat, and precedes other
    /// messages when it is due.
    pub fn on_send(&self, messages: [Option<AgentMessage>; 2], now: Duration) -> [Option<AgentMessage>; 3] {
        let is_heartbeat = |message: &AgentMessage| matches!(message, AgentMessage::Heartbeat);
        let mut times = self.lock();
        let is_due = now.saturating_sub(times.asked_at) >= RENEW_AFTER;
        let renews = messages.iter().flatten().any(|message| is_due || is_heartbeat(message));
        if renews {
            times.asked_at = now;
        }
        let [first, second] = messages.map(|message| message.filter(|message| !is_heartbeat(message)));
        [renews.then(|| AgentMessage::Renew { sent_millis: whole_millis(now) }), first, second]
    }

    /// Records a message of a master.
    pub fn on_receive(&self, message: &MasterMessage) {
        let mut times = self.lock();
        times.last = match message {
            MasterMessage::Welcome(_) => Some(times.connected_at),
            MasterMessage::Renewed { sent_millis } => {
                Some(Duration::from_millis(*sent_millis).min(times.asked_at))
            }
            _ => times.last,
        };
    }

    /// Returns the time of the last contact.
    pub fn last(&self) -> Option<Duration> {
        self.lock().last
    }

    /// Returns the time since which the agent has had no leader, as its clock shows it; `None` while it has one. `now` and
    /// `clock` are the present time.
    pub fn isolated_since(&self, now: Duration, clock: Timestamp) -> Option<Timestamp> {
        let Some(last) = self.last() else { return Some(Timestamp::default()) };
        let silence = whole_millis(now.saturating_sub(last));
        (silence > ISOLATED_AFTER_MILLIS)
            .then(|| Timestamp::from_millis(clock.millis().saturating_sub(silence)))
    }
}

#[cfg(test)]
mod tests {
    use base::ids::AgentId;
    use spec::wire::{Fence, VERSION, Welcome};
    use uuid::Uuid;

    use super::*;

    const CLOCK: Timestamp = Timestamp::from_millis(1_000_000);

    fn isolated_since(contact: &LeaderContact, seconds: u64) -> Option<u64> {
        contact.isolated_since(Duration::from_secs(seconds), CLOCK).map(Timestamp::millis)
    }

    fn welcome() -> MasterMessage {
        MasterMessage::Welcome(Welcome {
            protocol: VERSION,
            agent_id: AgentId::new("c-S1"),
            cluster_id: Uuid::nil(),
            fence: Fence::default(),
            dns: Vec::new(),
            dns_domain: "mesos".to_owned(),
            raft_group: None,
        })
    }

    fn send(contact: &LeaderContact, message: AgentMessage, millis: u64) -> Vec<AgentMessage> {
        contact.on_send([None, Some(message)], Duration::from_millis(millis)).into_iter().flatten().collect()
    }

    #[test]
    fn an_agent_is_isolated_since_it_sent_the_last_message_that_was_answered() {
        let contact = LeaderContact::new(Some(Duration::from_secs(100)));
        assert_eq!((isolated_since(&contact, 105), isolated_since(&contact, 130)), (None, Some(970_000)));
        contact.on_connected(Duration::from_secs(131));
        assert_eq!(isolated_since(&contact, 132), Some(968_000), "no leader has answered");
        contact.on_receive(&welcome());
        assert_eq!(isolated_since(&contact, 132), None);
        // An answer that was on its way for a minute, while nothing else arrived.
        send(&contact, AgentMessage::Heartbeat, 140_000);
        send(&contact, AgentMessage::Heartbeat, 142_000);
        contact.on_receive(&MasterMessage::Renewed { sent_millis: 140_000 });
        assert_eq!(
            (contact.last(), isolated_since(&contact, 200)),
            (Some(Duration::from_secs(140)), Some(940_000))
        );
        contact.on_receive(&MasterMessage::Heartbeat);
        assert_eq!(contact.last(), Some(Duration::from_secs(140)), "the leader may not hear the agent");
    }

    #[test]
    fn a_busy_agent_asks_for_a_renewal_once_a_second() {
        let contact = LeaderContact::new(None);
        let (reports, renew) =
            (AgentMessage::Reports(Vec::new()), |sent_millis| AgentMessage::Renew { sent_millis });
        assert_eq!(send(&contact, AgentMessage::Heartbeat, 2_000), [renew(2_000)]);
        assert_eq!(send(&contact, reports.clone(), 2_999), std::slice::from_ref(&reports));
        assert_eq!(send(&contact, reports.clone(), 3_000), [renew(3_000), reports]);
        assert_eq!(contact.on_send([None, None], Duration::from_secs(9)), [None, None, None]);
    }

    #[test]
    fn an_agent_whose_machine_was_restarted_is_isolated_until_a_leader_answers() {
        let contact = LeaderContact::new(None);
        assert_eq!(isolated_since(&contact, 5), Some(0));
        contact.on_connected(Duration::from_secs(6));
        contact.on_receive(&welcome());
        assert_eq!(isolated_since(&contact, 7), None);
    }
}
