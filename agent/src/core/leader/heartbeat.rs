//! Decides when the agent sends a heartbeat and when it leaves a master that does not answer. Pure: times are
//! passed in as monotonic time since the process started.

use std::time::Duration;

use spec::wire::{
    AGENT_HEARTBEAT_MILLIS, AgentMessage, LEADER_HEARTBEAT_MILLIS, MasterMessage, SESSION_TIMEOUT_MILLIS,
};

/// Time without a message from the leader after which the other masters are asked whether there is a later
/// leader. The agent leaves its leader only if there is one, or after [`SILENCE_MAX`].
const ASK_OTHERS_AFTER: Duration = Duration::from_millis(3 * LEADER_HEARTBEAT_MILLIS);
/// Shortest time for an answer before the other masters are asked: a delayed agent has sent its own heartbeat
/// late.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(LEADER_HEARTBEAT_MILLIS);
/// Time without a message after which the agent leaves its leader.
const SILENCE_MAX: Duration = Duration::from_millis(SESSION_TIMEOUT_MILLIS);
/// Time without a message between a master's first message and its welcome. The master replicates the
/// registration meanwhile and sends heartbeats.
const WELCOME_TIMEOUT: Duration = Duration::from_millis(3 * LEADER_HEARTBEAT_MILLIS);
/// Grid of the heartbeats of all agents in one process, in milliseconds. Process and leader then wake up once
/// for many agents.
const GRID_MILLIS: u64 = 50;

/// The heartbeat state of one connection.
#[derive(Debug)]
pub struct Heartbeat {
    sent: Duration,
    received: Duration,
    /// When the oldest message was sent that has had no answer.
    unanswered_since: Option<Duration>,
    /// When the other masters were last asked since the last message of the connected master.
    others_asked_at: Option<Duration>,
    /// Longest time without a message before the welcome; `None` after the welcome.
    welcome_timeout: Option<Duration>,
    /// Measured usage. It is not urgent: it replaces the next heartbeat or is sent with the next message.
    pending_usage: Option<AgentMessage>,
}

/// What the connection has to do now.
#[derive(Debug, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "it is returned and never stored")]
pub enum HeartbeatAction {
    /// Send this message: a heartbeat, or measured usage in its place.
    Send(AgentMessage),
    /// Ask the other masters whether there is a leader of a later term.
    AskOthers,
    /// Close the connection, because nothing was received for this long.
    Close(Duration),
}

impl Heartbeat {
    /// Starts the heartbeats of a connection on which the agent sends its first message now. The first answer
    /// may take `timeout`.
    pub fn new(now: Duration, timeout: Duration) -> Self {
        Self {
            sent: now,
            received: now,
            unanswered_since: None,
            others_asked_at: None,
            welcome_timeout: Some(timeout),
            pending_usage: None,
        }
    }

    /// Takes the next message of the agent and returns what to send now, in order.
    pub fn on_send(&mut self, message: AgentMessage, now: Duration) -> [Option<AgentMessage>; 2] {
        let messages = match message {
            AgentMessage::Usage(_) | AgentMessage::UsageChanges(_) => {
                [self.pending_usage.replace(message), None]
            }
            _ => [self.pending_usage.take(), Some(message)],
        };
        if messages.iter().any(Option::is_some) {
            self.note_sent(now);
        }
        messages
    }

    fn note_sent(&mut self, now: Duration) {
        self.sent = now;
        self.unanswered_since.get_or_insert(now);
    }

    /// Records a message from the master.
    pub fn on_receive(&mut self, message: &MasterMessage, now: Duration) {
        (self.received, self.unanswered_since, self.others_asked_at) = (now, None, None);
        let is_open = self.welcome_timeout.is_none() || matches!(message, MasterMessage::Welcome(_));
        self.welcome_timeout = (!is_open).then_some(WELCOME_TIMEOUT);
    }

    /// When [`Self::on_tick`] has to be called, unless a message is sent or received before.
    pub fn next_due(&self) -> Duration {
        let next = self.send_at().min(self.close_at());
        self.ask_at().map_or(next, |at| next.min(at))
    }

    /// The action that is due, the most urgent one first.
    pub fn on_tick(&mut self, now: Duration) -> Option<HeartbeatAction> {
        if now >= self.close_at() {
            return Some(HeartbeatAction::Close(now.saturating_sub(self.received)));
        }
        if self.ask_at().is_some_and(|at| at <= now) {
            self.others_asked_at = Some(now);
            return Some(HeartbeatAction::AskOthers);
        }
        (now >= self.send_at()).then(|| {
            self.note_sent(now);
            HeartbeatAction::Send(self.pending_usage.take().unwrap_or(AgentMessage::Heartbeat))
        })
    }

    fn send_at(&self) -> Duration {
        on_grid(self.sent + Duration::from_millis(AGENT_HEARTBEAT_MILLIS))
    }

    fn close_at(&self) -> Duration {
        self.received + self.welcome_timeout.unwrap_or(SILENCE_MAX)
    }

    fn ask_at(&self) -> Option<Duration> {
        let unanswered_since = self.unanswered_since.filter(|_| self.welcome_timeout.is_none())?;
        let at = (self.received + ASK_OTHERS_AFTER).max(unanswered_since + ANSWER_TIMEOUT);
        Some(self.others_asked_at.map_or(at, |before| at.max(before + ASK_OTHERS_AFTER)))
    }
}

/// The latest point of the grid that is not after `at`.
pub(crate) fn on_grid(at: Duration) -> Duration {
    let millis = u64::try_from(at.as_millis()).unwrap_or(u64::MAX);
    Duration::from_millis(millis - millis % GRID_MILLIS)
}

#[cfg(test)]
mod tests {
    use base::ids::AgentId;
    use spec::wire::{Fence, Usage, VERSION, Welcome};
    use uuid::Uuid;

    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    fn at(millis: u32) -> Duration {
        millis * MILLI
    }

    fn millis(at: Duration) -> u32 {
        u32::try_from(at.as_millis()).unwrap()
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

    /// A session that a leader accepted at this time.
    fn open(millis: u32) -> Heartbeat {
        let mut heartbeat = Heartbeat::new(at(millis), MILLI);
        heartbeat.on_receive(&welcome(), at(millis));
        heartbeat
    }

    /// All actions until `end`, with their times; the leader answers a heartbeat after `answer` milliseconds.
    fn history(begin: u32, end: u32, answer: impl Fn(u32) -> Option<u32>) -> Vec<(u32, HeartbeatAction)> {
        let (mut heartbeat, mut done, mut answer_at) = (open(begin), Vec::new(), None);
        loop {
            let next = millis(heartbeat.next_due());
            let now = next.min(answer_at.unwrap_or(next));
            if now > end || matches!(done.last(), Some((_, HeartbeatAction::Close(_)))) {
                return done;
            }
            if answer_at == Some(now) {
                answer_at = None;
                heartbeat.on_receive(&MasterMessage::Heartbeat, at(now));
                continue;
            }
            let due = heartbeat.on_tick(at(now)).expect("nothing is due before its time");
            if matches!(due, HeartbeatAction::Send(_)) {
                answer_at = answer_at.or(answer(now).map(|after| now + after));
            }
            done.push((now, due));
        }
    }

    fn sends(times: &[u32]) -> Vec<(u32, HeartbeatAction)> {
        times.iter().map(|millis| (*millis, HeartbeatAction::Send(AgentMessage::Heartbeat))).collect()
    }

    #[test]
    fn heartbeats_are_sent_every_2_s_at_aligned_times() {
        assert_eq!(history(63, 7_000, |_| Some(1)), sends(&[2_050, 4_050, 6_050]));
        assert_eq!(history(63, 7_000, |_| Some(900)), sends(&[2_050, 4_050, 6_050]));
        assert_eq!(history(0, 4_100, |_| Some(1)), sends(&[2_000, 4_000]));
    }

    #[test]
    fn silence_of_3_s_asks_other_masters_and_of_10_s_ends_the_session() {
        let kinds = |history: Vec<(u32, HeartbeatAction)>| -> Vec<(u32, char)> {
            let kind = |due| match due {
                HeartbeatAction::Send(_) => 's',
                HeartbeatAction::AskOthers => 'a',
                HeartbeatAction::Close(silence) => {
                    assert_eq!(silence, SILENCE_MAX);
                    'c'
                }
            };
            history.into_iter().map(|(millis, due)| (millis, kind(due))).collect()
        };
        let silent = [(2, 's'), (3, 'a'), (4, 's'), (6, 'a'), (6, 's'), (8, 's'), (9, 'a'), (10, 'c')];
        let silent = silent.map(|(seconds, kind)| (seconds * 1_000, kind));
        assert_eq!(kinds(history(0, 20_000, |_| None)), silent);
        // The leader stops answering after one answer: the times count from there.
        let after = kinds(history(0, 20_000, |millis| (millis < 3_000).then_some(500)));
        assert_eq!(after[1..3], [(4_000, 's'), (5_500, 'a')]);
        assert_eq!(after.last(), Some(&(12_500, 'c')));
    }

    #[test]
    fn an_agent_that_was_held_up_gives_the_leader_time_to_answer() {
        let mut heartbeat = open(0);
        assert_eq!(heartbeat.on_tick(at(4_500)), Some(HeartbeatAction::Send(AgentMessage::Heartbeat)));
        assert_eq!(heartbeat.on_tick(at(5_499)), None);
        assert_eq!(heartbeat.on_tick(at(5_500)), Some(HeartbeatAction::AskOthers));
        heartbeat.on_receive(&MasterMessage::Heartbeat, at(5_600));
        assert_eq!(heartbeat.next_due(), at(6_500));
    }

    #[test]
    fn other_messages_postpone_a_heartbeat_and_do_not_hide_silence() {
        let mut heartbeat = open(0);
        for millis in (500..3_000).step_by(500) {
            heartbeat.on_send(AgentMessage::Reports(Vec::new()), at(millis));
            assert_eq!(heartbeat.on_tick(at(millis + 400)), None);
        }
        assert_eq!(heartbeat.on_tick(at(3_000)), Some(HeartbeatAction::AskOthers));
    }

    #[test]
    fn a_master_has_little_time_for_its_first_message_and_more_for_its_welcome() {
        let mut heartbeat = Heartbeat::new(at(0), at(1_000));
        assert_eq!(heartbeat.on_tick(at(999)), None);
        assert_eq!(heartbeat.on_tick(at(1_000)), Some(HeartbeatAction::Close(at(1_000))));
        heartbeat.on_receive(&MasterMessage::Heartbeat, at(500));
        assert_eq!(heartbeat.on_tick(at(3_499)), Some(HeartbeatAction::Send(AgentMessage::Heartbeat)));
        assert_eq!(heartbeat.on_tick(at(3_500)), Some(HeartbeatAction::Close(at(3_000))));
    }

    #[test]
    fn measured_use_replaces_a_heartbeat_or_is_sent_with_the_next_message() {
        let usage = || AgentMessage::Usage(Usage::default());
        let mut heartbeat = open(0);
        assert_eq!(heartbeat.on_send(usage(), at(100)), [None, None]);
        assert_eq!(heartbeat.on_tick(at(2_000)), Some(HeartbeatAction::Send(usage())));
        assert_eq!(heartbeat.on_send(usage(), at(2_100)), [None, None]);
        assert_eq!(heartbeat.on_send(usage(), at(2_200)), [Some(usage()), None], "one waits at most");
        let explain = || AgentMessage::MissingDefinitions(Vec::new());
        assert_eq!(heartbeat.on_send(explain(), at(2_300)), [Some(usage()), Some(explain())]);
        heartbeat.on_receive(&MasterMessage::Heartbeat, at(2_301));
        assert_eq!(heartbeat.on_tick(at(4_300)), Some(HeartbeatAction::Send(AgentMessage::Heartbeat)));
    }
}
