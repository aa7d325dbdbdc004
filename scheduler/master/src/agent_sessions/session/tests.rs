//! Tests of the master's side of a session with an agent.

use std::sync::Arc;

use base::ids::KeyId;
use base::time::Timestamp;
use serde_json::json;
use spec::wire::{AgentInfo, TaskState, VERSION, VERSION_MIN};
use state::limits::AGENTS_PER_KEY_MAX;
use state::testing::fixture;
use state::{CommandEntry, MasterEntry, SecretRecord};
use uuid::Uuid;

use super::*;

const TERM: u64 = 3;

/// Returns the description of the agent `a` as a leader records it.
fn recorded_info() -> AgentInfo {
    AgentInfo { recorded_protocol: spec::wire::VERSION, ..fixture::info("a", "") }
}

/// A leader with one agent, `a`, that has a task.
struct TestLeader {
    state: State,
    leadership: Leadership,
    own: MasterInfo,
    task: TaskId,
    now: Instant,
}

impl TestLeader {
    fn new() -> Self {
        let mut state = fixture::cluster(&[("a", "")]);
        (state.cluster_id, state.index) = (Uuid::from_u128(1), 40);
        Arc::make_mut(state.agents.get_mut(&AgentId::new("a")).unwrap()).info = Arc::new(recorded_info());
        let app = fixture::add_app(&mut state, fixture::app("/web", json!({})));
        let task = fixture::add_task(&mut state, &app, &AgentId::new("a"), &[]);
        let leadership = Leadership { term: TERM, leading: true, ..Leadership::default() };
        let own = state::testing::master_fixture::info("m1");
        Self { state, leadership, own, task, now: Instant::now() }
    }

    fn view(&self) -> MasterView<'_> {
        let Self { state, leadership, own, .. } = self;
        let raft_group = Some(Uuid::from_u128(2));
        MasterView { state, leadership, raft_group, own, dns_domain: "mesos" }
    }

    fn open(&self, first: AgentMessage) -> AgentSession {
        AgentSession::open(first, ([192, 0, 2, 9], 1).into(), &self.view(), self.now)
    }

    /// Opens a session of `a` up to the request to connect it. Its hello has one report with this sequence number.
    fn welcomed(&self, seq: u64) -> AgentSession {
        let mut session = self.open(hello(Some("a"), vec![self.report(seq, TaskState::Running)]));
        assert!(matches!(session.next_request(), Some(SessionRequest::AwaitEarlierSession { .. })));
        session.on_earlier_session(Ok(()));
        assert_eq!(session.next_request(), Some(SessionRequest::ConfirmLeadership));
        self.answer(&mut session, Ok(Outcome::Done));
        assert!(matches!(session.next_request(), Some(SessionRequest::Connect { former: None, .. })));
        session
    }

    /// Opens such a session and connects it.
    fn admitted(&self, seq: u64) -> AgentSession {
        let mut session = self.welcomed(seq);
        session.on_connected(&self.state, self.now);
        session
    }

    /// Opens a session that has sent its complete set and all other messages.
    fn established(&self) -> AgentSession {
        let mut session = self.admitted(0);
        self.sent(&mut session);
        session
    }

    fn answer(&self, session: &mut AgentSession, outcome: Result<Outcome, CommandError>) {
        session.on_outcome(outcome, &self.view(), self.now);
    }

    fn sent(&self, session: &mut AgentSession) -> Vec<MasterMessage> {
        std::iter::from_fn(|| session.next_message(&self.state, self.now)).collect()
    }

    fn report(&self, seq: u64, state: TaskState) -> TaskReport {
        TaskReport::new(self.task.clone(), seq, state, Timestamp::default())
    }

    fn change(&self, index: u64) -> Assignments {
        let fence = Fence { term: TERM, index };
        Assignments { fence, complete: false, apps: Vec::new(), to_run: Vec::new(), to_kill: Vec::new() }
    }
}

fn hello(agent: Option<&str>, tasks: Vec<TaskReport>) -> AgentMessage {
    let (agent_id, info) = (agent.map(AgentId::new), fixture::info("a", ""));
    let (protocol, fence) = (VERSION, Fence::default());
    let hello = Hello {
        protocol,
        agent_id,
        cluster_id: None,
        fence,
        info,
        tasks,
        raft_group: None,
        conditions: Default::default(),
        copied_dir: None,
    };
    AgentMessage::Hello(Box::new(hello))
}

/// Returns the sequence numbers in the command that the session wants to propose.
fn proposed(session: &mut AgentSession) -> Vec<u64> {
    match session.next_request() {
        Some(SessionRequest::Propose { command, .. }) => match *command {
            Command::Report { reports, .. } => reports.iter().map(|report| report.seq).collect(),
            other => panic!("no reports: {other:?}"),
        },
        other => panic!("no command: {other:?}"),
    }
}

#[test]
fn a_new_agent_gets_an_id_and_the_complete_set() {
    let mut master = TestLeader::new();
    let mut session = master.open(hello(None, vec![]));
    assert_eq!(master.sent(&mut session), [MasterMessage::Heartbeat]);
    assert_eq!(session.next_request(), Some(SessionRequest::ConfirmLeadership));
    master.answer(&mut session, Ok(Outcome::Done));
    let Some(SessionRequest::Propose { command, after: Duration::ZERO }) = session.next_request() else {
        panic!("it is not registered")
    };
    let batch = CommandEntry { at: Timestamp::default(), seed: 1, commands: vec![*command] };
    let (mut outcomes, _) = master.state.apply(41, batch);
    master.answer(&mut session, Ok(outcomes.remove(0)));
    let Some(SessionRequest::Connect { agent, .. }) = session.next_request() else { panic!("no id") };
    session.on_connected(&master.state, master.now);
    let messages = master.sent(&mut session);
    let [MasterMessage::Welcome(welcome), MasterMessage::Assignments(complete)] = &messages[..] else {
        panic!("{messages:?}")
    };
    let fence = Fence { term: TERM, index: 41 };
    assert_eq!(
        (&welcome.agent_id, welcome.fence, complete.fence, complete.complete),
        (&agent, fence, fence, true)
    );
}

#[test]
fn the_complete_set_is_sent_after_the_reports_of_the_hello() {
    let mut master = TestLeader::new();
    let mut session = master.admitted(7);
    assert_eq!(proposed(&mut session), [7]);
    assert!(matches!(&master.sent(&mut session)[..], [MasterMessage::Welcome(_)]));
    [41, 43].into_iter().for_each(|index| session.on_change(master.change(index)));
    // The command timed out and is proposed again.
    master.answer(&mut session, Err(CommandError::OutcomeUnknown));
    assert!(matches!(session.next_request(), Some(SessionRequest::Propose { after: RETRY_PAUSE, .. })));
    master.state.index = 42;
    master.answer(&mut session, Ok(Outcome::Done));
    let messages = master.sent(&mut session);
    let [
        MasterMessage::Assignments(complete),
        MasterMessage::Assignments(change),
        MasterMessage::Acknowledged { seq: 7 },
    ] = &messages[..]
    else {
        panic!("{messages:?}")
    };
    assert_eq!((complete.fence.index, complete.to_run.len(), change.fence.index), (42, 1, 43));
}

/// The connection reads the state before it passes that to the session. An entry may be applied in between.
#[test]
fn a_change_that_comes_while_the_session_is_being_connected_reaches_the_agent() {
    let master = TestLeader::new();
    let mut session = master.welcomed(0);
    [40, 41].into_iter().for_each(|index| session.on_change(master.change(index)));
    session.on_connected(&master.state, master.now);
    let sent = master.sent(&mut session).into_iter().filter_map(|message| match message {
        MasterMessage::Assignments(assignments) => Some((assignments.complete, assignments.fence.index)),
        _ => None,
    });
    assert_eq!(sent.collect::<Vec<_>>(), [(true, 40), (false, 41)]);
}

#[test]
fn a_task_is_assigned_with_its_policy_or_not_at_all() {
    let mut master = TestLeader::new();
    let strict = state::GroupPolicy { policy: spec::policy::Policy::strict(), ..Default::default() };
    master.state.access.policies.insert(base::ids::GroupId::root(), Arc::new(strict));
    let mut later = master.state.clone();
    let app = fixture::add_app(&mut later, fixture::app("/new", json!({})));
    let task = fixture::add_task(&mut later, &app, &AgentId::new("a"), &[]);
    fixture::update_task(&mut later, &task, |task| task.started_at = None);
    let change = assignments::definitions(&later, &AgentId::new("a"), master.change(41).fence, &[task]);
    for (state, expected) in [(&master.state, vec![]), (&later, vec![Some(false)])] {
        let mut session = master.established();
        session.on_change(change.clone());
        let Some(MasterMessage::Assignments(sent)) = session.next_message(state, master.now) else {
            panic!("no assignments")
        };
        let allow_root = sent.to_run.iter().map(|task| task.rights.as_ref()?.policy.allow_root);
        assert_eq!(Vec::from_iter(allow_root), expected);
    }
}

#[test]
fn waiting_reports_share_a_command_and_too_many_pause_reading() {
    let master = TestLeader::new();
    let mut session = master.established();
    for seq in 1..=9 {
        assert!(session.is_reading());
        session.on_message(AgentMessage::Reports(vec![master.report(seq, TaskState::Running)]), master.now);
    }
    assert!(!session.is_reading());
    assert_eq!(proposed(&mut session), [1]);
    assert_eq!(session.next_request(), None, "one at a time");
    master.answer(&mut session, Ok(Outcome::Done));
    assert!(session.is_reading());
    assert_eq!(proposed(&mut session), [2, 3, 4, 5, 6, 7, 8, 9]);
}

#[test]
fn nothing_is_read_until_the_reports_of_large_messages_are_applied() {
    // The second message is large, or both together are.
    for sizes in [[1, SMALL_FRAME_BYTES + 1], [SMALL_FRAME_BYTES / 2 + 1; 2]] {
        let mut master = TestLeader::new();
        let mut session = master.established();
        for (seq, bytes) in (1..).zip(sizes) {
            assert!(session.is_reading());
            session.count_message(bytes);
            let report = master.report(seq, TaskState::Running);
            session.on_message(AgentMessage::Reports(vec![report]), master.now);
        }
        master.now += 2 * SILENCE_MAX;
        for seq in [1, 2] {
            assert!(!session.is_reading());
            assert_eq!(proposed(&mut session), [seq]);
            master.answer(&mut session, Ok(Outcome::Done));
        }
        assert!(session.is_reading());
        assert_eq!(session.silence(master.now), None, "nothing could be read yet");
    }
}

/// The log takes long, for example because the disk hangs. The agent goes on sending.
#[test]
fn an_agent_whose_messages_are_not_read_is_not_silent() {
    let mut master = TestLeader::new();
    let mut session = master.established();
    for seq in 1..=9 {
        session.on_message(AgentMessage::Reports(vec![master.report(seq, TaskState::Running)]), master.now);
    }
    master.now += 2 * SILENCE_MAX;
    session.on_tick(master.now);
    assert_eq!((session.ended(), session.silence(master.now)), (None, None));
    master.answer(&mut session, Ok(Outcome::Done));
    assert!(session.is_reading());
    session.on_tick(master.now);
    assert_eq!((session.ended(), session.silence(master.now)), (None, None), "nothing could be read yet");
    master.now += SILENCE_MAX;
    session.on_tick(master.now);
    assert_eq!(session.ended(), Some(&SessionEnd::HeartbeatTimeout));
}

#[test]
fn an_acknowledgement_is_delayed_until_the_next_message() {
    let mut master = TestLeader::new();
    for (state, delay) in
        [(TaskState::Running, ACKNOWLEDGE_AFTER), (TaskState::Failed, ACKNOWLEDGE_ENDINGS_AFTER)]
    {
        let mut session = master.established();
        session.on_message(AgentMessage::Reports(vec![master.report(1, state)]), master.now);
        proposed(&mut session);
        master.answer(&mut session, Ok(Outcome::Done));
        assert_eq!(
            (master.sent(&mut session), session.acknowledgement_due()),
            (vec![], Some(master.now + delay))
        );
        master.now += delay;
        assert_eq!(master.sent(&mut session), [MasterMessage::Acknowledged { seq: 1 }]);
        session.on_message(AgentMessage::Reports(vec![master.report(2, state)]), master.now);
        master.answer(&mut session, Ok(Outcome::Done));
        // It also answers the heartbeat.
        session.on_message(AgentMessage::Heartbeat, master.now);
        assert_eq!(master.sent(&mut session), [MasterMessage::Acknowledged { seq: 2 }]);
        assert_eq!(session.acknowledgement_due(), None);
    }
}

#[test]
fn requested_definitions_have_the_fence_of_the_last_assignments() {
    let mut master = TestLeader::new();
    let mut session = master.established();
    session.on_change(master.change(50));
    session.on_message(AgentMessage::MissingDefinitions(vec![master.task.clone()]), master.now);
    master.state.index = 60;
    let messages = master.sent(&mut session);
    let [MasterMessage::Assignments(change), MasterMessage::Assignments(definitions)] = &messages[..] else {
        panic!("{messages:?}")
    };
    assert_eq!((change.fence, definitions.apps.len()), (definitions.fence, 1));
}

/// The secrets of all tasks on an agent may be larger than the largest message, and than the memory of the leader.
#[test]
fn tasks_with_large_secrets_come_in_several_messages() {
    let mut master = TestLeader::new();
    let document = json!({"secrets": {"s": {"source": "key"}}});
    let app = fixture::add_app(&mut master.state, fixture::app("/keys", document));
    for port in 31_000..31_005 {
        let task = fixture::add_task(&mut master.state, &app, &AgentId::new("a"), &[port]);
        fixture::update_task(&mut master.state, &task, |task| task.started_at = None);
    }
    let sealed = SecretRecord { sealed: vec![7; 600 << 10], ..Default::default() };
    master.state.access.secrets.insert("key".into(), Arc::new(sealed));
    let mut session = master.admitted(1);
    assert_eq!(proposed(&mut session), [1]);
    master.answer(&mut session, Ok(Outcome::Done));
    let (mut with_rights, mut names) = (BTreeSet::new(), None);
    for message in master.sent(&mut session) {
        let MasterMessage::Assignments(part) = message else { continue };
        assert!(names.is_none(), "the complete set comes last");
        let secret = part.to_run.iter().filter(|assignment| assignment.rights.is_some());
        let secret: Vec<TaskId> = secret.map(|assignment| assignment.task.clone()).collect();
        assert!(secret.len() <= 1, "{} secrets in one message", secret.len());
        with_rights.extend(secret);
        names = part.complete.then_some(part.to_run.len());
    }
    assert_eq!((with_rights.len(), names), (5, Some(6)));
    assert!(!session.has_message());
}

#[test]
fn a_follower_redirects_agents_of_newer_protocol_versions() {
    let mut master = TestLeader::new();
    let redirect = |term| MasterMessage::NotLeader { leader: None, term };
    let mut asked = master.open(AgentMessage::FindLeader);
    let own = MasterMessage::NotLeader { leader: Some(master.own.rpc), term: TERM };
    assert_eq!(master.sent(&mut asked), [own]);
    let mut deposed = master.established();
    let mut late = master.open(hello(None, vec![]));
    master.leadership = Leadership { term: TERM + 1, ..Leadership::default() };
    deposed.on_leadership(&master.leadership);
    assert_eq!(master.sent(&mut deposed), []);
    assert_eq!(deposed.ended(), Some(&CommandError::NotLeader.into()));
    master.answer(&mut late, Err(CommandError::NotLeader));
    assert_eq!(master.sent(&mut late), [redirect(TERM + 1)]);
    for (protocol, messages) in [(VERSION, vec![redirect(TERM + 1)]), (VERSION_MIN, vec![redirect(TERM + 1)])]
    {
        let AgentMessage::Hello(mut hello) = hello(None, vec![]) else { panic!("not an opening") };
        hello.protocol = protocol;
        let mut session = master.open(AgentMessage::Hello(hello));
        assert_eq!(master.sent(&mut session), messages);
        assert_eq!(session.ended(), Some(&SessionEnd::Redirected));
    }
}

#[test]
fn an_agent_registers_again_when_the_last_master_can_read_its_description() {
    let mut master = TestLeader::new();
    let older = state::testing::master_fixture::info("m2");
    let older = MasterInfo { version: "0.7.0+level.19".to_owned(), ..older };
    Arc::make_mut(master.state.agents.get_mut(&AgentId::new("a")).unwrap()).info =
        Arc::new(fixture::info("a", ""));
    let set_master = |state: &mut State, info: MasterInfo| {
        let entry = MasterEntry { info, ..state::testing::master_fixture::entry(2, "m2") };
        state.masters.insert(entry.id, Arc::new(entry));
        (master_addresses::masters_message(state).unwrap(), state.feature_level())
    };
    let (masters, level) = set_master(&mut master.state, older.clone());
    let AgentMessage::Hello(mut behind_nat) = hello(Some("a"), vec![]) else { panic!("no hello") };
    behind_nat.info.outside.source_ip = Some([192, 0, 2, 9].into());
    let mut sessions = [AgentMessage::Hello(behind_nat), hello(Some("a"), vec![])].map(|first| {
        let mut session = master.open(first);
        session.next_request();
        session.on_earlier_session(Ok(()));
        session.next_request();
        master.answer(&mut session, Ok(Outcome::Done));
        let Some(SessionRequest::Connect { .. }) = session.next_request() else { panic!("it is known") };
        session.on_connected(&master.state, master.now);
        session.on_masters(&masters, level);
        assert_eq!(session.ended(), None);
        session
    });
    let (masters, level) =
        set_master(&mut master.state, MasterInfo { version: MasterInfo::own_version(), ..older });
    sessions.iter_mut().for_each(|session| session.on_masters(&masters, level));
    assert_eq!(sessions.map(|session| session.ended().cloned()), [Some(SessionEnd::LevelRaised), None]);
}

#[test]
fn a_session_ends_for_a_reason() {
    let mut master = TestLeader::new();
    assert_eq!(master.open(AgentMessage::Heartbeat).ended(), Some(&SessionEnd::UnexpectedMessage));
    let ended = |mut session: AgentSession, end: &dyn Fn(&mut AgentSession)| {
        end(&mut session);
        session.ended().cloned()
    };
    let refusal = RefusalReason::NoAgent(AgentId::new("a"));
    let refused = |session: &mut AgentSession| {
        master.answer(session, Ok(Outcome::Refused(refusal.clone())));
    };
    assert_eq!(ended(master.established(), &refused), Some(SessionEnd::ReportRejected(refusal.clone())));
    let hello_again = |session: &mut AgentSession| session.on_message(hello(None, vec![]), master.now);
    assert_eq!(ended(master.established(), &hello_again), Some(SessionEnd::UnexpectedMessage));
    let flood = |session: &mut AgentSession| {
        (0..2_000).for_each(|index| session.on_change(master.change(100 + index)))
    };
    assert_eq!(ended(master.established(), &flood), Some(SessionEnd::Overloaded));
    assert_eq!(ended(master.admitted(7), &flood), Some(SessionEnd::Overloaded));
    let session = master.admitted(7);
    let agent = master.state.agents.get_mut(&AgentId::new("a")).unwrap();
    Arc::make_mut(agent).presence = Presence::Lost;
    let taken = |session: &mut AgentSession| master.answer(session, Ok(Outcome::Done));
    assert_eq!(ended(session, &taken), Some(SessionEnd::AgentLost));
}

#[test]
fn a_session_sends_a_heartbeat_after_2_s_and_ends_after_10_s() {
    let master = TestLeader::new();
    let millis = Duration::from_millis;
    for (heard, silence, expected) in [
        (0, 2_199, Ok(0)),
        (0, 2_200, Ok(1)),
        (0, 9_999, Ok(1)),
        (0, 10_000, Err(SessionEnd::HeartbeatTimeout)),
        (9_000, 10_000, Ok(1)),
    ] {
        let (mut session, now) = (master.established(), master.now + millis(silence));
        session.on_received(master.now + millis(heard));
        session.on_tick(now);
        let beats = std::iter::from_fn(|| session.next_message(&master.state, now)).count();
        assert_eq!(
            session.ended().map_or(Ok(beats), |reason| Err(reason.clone())),
            expected,
            "{heard}, {silence}"
        );
    }
    assert!(IDLE_HEARTBEAT_AFTER + TICK < millis(3 * LEADER_HEARTBEAT_MILLIS));
    assert_eq!(OPENING_HEARTBEAT_AFTER + TICK, millis(LEADER_HEARTBEAT_MILLIS));
    assert!(millis(AGENT_HEARTBEAT_MILLIS) < IDLE_HEARTBEAT_AFTER && ALIVE_WITHIN < EARLIER_SESSION_WAIT);
}

#[test]
fn a_new_connection_is_a_duplicate_while_the_old_one_is_active() {
    let master = TestLeader::new();
    let mut session = master.established();
    let mut judge = |silence| session.on_new_connection(master.now + Duration::from_millis(silence));
    for silence in [0, 100, 2_500] {
        assert!(matches!(judge(silence), Err(SessionEnd::DuplicateAgent(_))));
    }
    assert!(matches!(judge(2_500), Err(SessionEnd::IdInUse(reason)) if reason.contains("copied")));
    assert_eq!(judge(2_501), Ok(()));
}

#[test]
fn an_agent_id_belongs_to_the_key_that_has_registered_it() {
    let mut master = TestLeader::new();
    let (own, other) = (KeyId([1; 16]), KeyId([2; 16]));
    let agent = Arc::make_mut(master.state.agents.get_mut(&AgentId::new("a")).unwrap());
    agent.info = Arc::new(AgentInfo { key: Some(own), ..recorded_info() });
    let with_key = |key| {
        let AgentMessage::Hello(mut hello) = hello(Some("a"), vec![]) else { panic!("no hello") };
        hello.info.key = key;
        AgentMessage::Hello(hello)
    };
    let refused = master.open(with_key(Some(other)));
    assert!(matches!(refused.ended(), Some(SessionEnd::Refused(reason)) if reason.contains("another key")));
    // A master without keys proves none. The agent keeps the one that is known.
    for presented in [Some(own), None] {
        let mut session = master.open(with_key(presented));
        assert!(matches!(session.next_request(), Some(SessionRequest::AwaitEarlierSession { .. })));
        session.on_earlier_session(Ok(()));
        session.next_request();
        master.answer(&mut session, Ok(Outcome::Done));
        let next = session.next_request();
        assert!(matches!(next, Some(SessionRequest::Connect { .. })), "nothing has changed: {next:?}");
    }
}

#[test]
fn one_key_registers_a_limited_number_of_agents() {
    let mut master = TestLeader::new();
    let (own, other) = (KeyId([1; 16]), KeyId([2; 16]));
    let agent = Arc::make_mut(master.state.agents.get_mut(&AgentId::new("a")).unwrap());
    agent.info = Arc::new(AgentInfo { key: Some(own), ..fixture::info("a", "") });
    let agent = Arc::new(agent.clone());
    let is_refused = |master: &TestLeader, id: Option<&str>, key: KeyId| {
        let AgentMessage::Hello(mut hello) = hello(id, vec![]) else { panic!("no hello") };
        hello.info.key = Some(key);
        let session = master.open(AgentMessage::Hello(hello));
        matches!(session.ended(), Some(SessionEnd::Refused(reason)) if reason.contains("agents remove"))
    };
    for n in 2..AGENTS_PER_KEY_MAX {
        master.state.agents.insert(AgentId::new(format!("a{n}")), agent.clone());
    }
    assert!(!is_refused(&master, None, own));
    master.state.agents.insert(AgentId::new("last"), agent);
    // An id that is not known would be replaced by a new one.
    let refused = [(None, own), (Some("gone"), own), (Some("a"), own), (None, other)]
        .map(|(id, key)| is_refused(&master, id, key));
    assert_eq!(refused, [true, true, false, false]);
}
