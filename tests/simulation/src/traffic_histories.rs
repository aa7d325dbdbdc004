//! A site whose follower's disk, ingress agents and ingress processes stall, while its tasks are replaced and crash on a machine with
//! few ports. The control loop, the feed and the [rule](base::freshness) are the product's.
//!
//! I95: while another part is current, none gives out a stopped task for longer than the stated time, and no answer of DNS outlives
//! a task that was replaced. I96: no route of any ingress leads to another app's task.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::freshness::{BEHIND_AFTER, Freshness};
use base::ids::{AgentId, MasterId, TaskId};
use base::time::Timestamp;
use dns::server::ZoneFreshness;
use feed::{Replica, RouteRow};
use master::dns_zone::next_freshness;
use master::table_feed::{FeedInput, Subscriber, TableFeed};
use planner::control::{ControlLoop, ControlSettings, NextAction};
use routes::{IngressProblem, IngressReport, RoutingTable};
use serde_json::json;
use spec::wire::{AgentInfo, MasterMessage, TaskState};
use state::testing::cluster::{TestState, id, info};
use state::testing::{fixture, master_fixture};
use state::{
    AppliedEntry, Command, Condition, Deploy, MasterInfo, Outcome, Presence, RoutingScope, State, Task,
};

const WEB: &str = "/web";
const OTHER: &str = "/other";
const STEP: Duration = Duration::from_millis(500);
const STEPS: u32 = 400;
/// The rule's time, and the two steps in which a part finds out.
const STATED_TIME: Duration = BEHIND_AFTER.saturating_add(STEP).saturating_add(STEP);
/// After this time the leader gives up on an agent, and an agent on its ingress process.
const PATIENCE: Duration = Duration::from_secs(10);

type Checked = Result<(), (&'static str, String)>;

/// What does not work for a while.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stall {
    FollowerDisk,
    Agent(usize),
    Ingress(usize),
}

struct Ingress {
    agent: AgentId,
    info: AgentInfo,
    /// `None` while its agent has no session.
    session: Option<(Subscriber, Replica<RouteRow>)>,
    /// The table that the agent has got, and the one that the process serves.
    received: RoutingTable,
    served: RoutingTable,
    freshness: Freshness,
}

/// A master that does not lead.
struct Follower {
    state: State,
    confirmed_at: Option<Instant>,
    freshness: ZoneFreshness,
}

struct Site {
    test: TestState,
    rng: fastrand::Rng,
    control: ControlLoop,
    feed: TableFeed,
    epoch: Instant,
    now: Duration,
    /// With its beginning and its end.
    stall: Option<(Stall, Duration, Duration)>,
    ingresses: Vec<Ingress>,
    follower: Follower,
    /// When the follower has last given out each task.
    named_at: BTreeMap<TaskId, Duration>,
    /// The tasks whose end the leader has delayed.
    delayed: BTreeSet<TaskId>,
    stopped_at: BTreeMap<String, Duration>,
    changes: u32,
}

/// Runs one history.
pub(super) fn run(seed: u64) -> Checked {
    let mut site = Site::new(seed);
    for _ in 0..STEPS {
        site.now += STEP;
        site.test.advance(STEP.as_millis() as u64);
        site.choose_mishaps();
        site.run_tasks()?;
        site.lead();
        site.feed_tables();
        site.serve();
        site.follow();
        site.check_ingresses()?;
        site.check_follower()?;
    }
    Ok(())
}

impl Site {
    fn new(seed: u64) -> Self {
        let mut test = TestState::new(0);
        for number in 1..=2 {
            let info = MasterInfo {
                version: MasterInfo::own_version(),
                ..master_fixture::info(&format!("m{number}"))
            };
            test.run(Command::SetMaster { id: MasterId(number), info });
        }
        let worker = AgentInfo { ports: vec![(31_000, 31_007)], ..fixture::info("worker", "") };
        test.run(Command::RegisterAgent { id: None, info: worker });
        let ingresses = [1, 2].map(|number| {
            let mut info = AgentInfo { ip: [10, 7, 0, number].into(), ..info(0) };
            info.outside.ingress = Some(([0; 4], 80).into());
            let Outcome::Registered { id: agent } =
                test.run(Command::RegisterAgent { id: None, info: info.clone() })
            else {
                panic!("an agent is refused");
            };
            let (received, served, freshness) = Default::default();
            Ingress { agent, info, session: None, received, served, freshness }
        });
        let mut site = Self {
            control: ControlLoop::new(&test.state, ControlSettings::default()),
            follower: Follower {
                state: test.state.clone(),
                confirmed_at: None,
                freshness: ZoneFreshness::Current,
            },
            test,
            rng: fastrand::Rng::with_seed(seed),
            feed: TableFeed::default(),
            epoch: Instant::now(),
            now: Duration::ZERO,
            stall: None,
            ingresses: ingresses.into(),
            named_at: BTreeMap::new(),
            delayed: BTreeSet::new(),
            stopped_at: BTreeMap::new(),
            changes: 0,
        };
        site.change(WEB);
        site
    }

    fn run(&mut self, command: Command) {
        if let Command::DelayKill { tasks } = &command {
            self.delayed.extend(tasks.iter().cloned());
        }
        let previous_index = self.test.state.index;
        self.test.run(command);
        let (index, events) = (self.test.state.index, self.test.events.clone());
        self.control.on_applied(&AppliedEntry { index, previous_index, at: self.test.state.now, events });
    }

    /// Gives an app another command.
    fn change(&mut self, app: &str) {
        self.changes += 1;
        let mut fields = json!({"cmd": format!("serve {}", self.changes), "instances": 2,
            "upgradeStrategy": {"maximumOverCapacity": 0.5, "minimumHealthCapacity": 1, "minHealthySeconds": 0},
            "portDefinitions": [{"port": 0, "protocol": "tcp", "name": "http", "labels": {}}]});
        if app == WEB {
            fields["routes"] = json!([{"host": "shop.example", "port": "http"}]);
        }
        let deploy = Deploy { force: true, ..self.test.change(vec![fixture::app(app, fields)]) };
        self.run(Command::Deploy(deploy));
    }

    fn choose_mishaps(&mut self) {
        self.stall.take_if(|(.., end)| *end <= self.now);
        if self.stall.is_none() && self.now > PATIENCE && self.rng.u8(..6) == 0 {
            let ingress = self.rng.usize(..self.ingresses.len());
            let stall =
                [Stall::FollowerDisk, Stall::Agent(ingress), Stall::Ingress(ingress)][self.rng.usize(..3)];
            self.stall = Some((stall, self.now, self.now + STEP * self.rng.u32(1..90)));
        }
        match self.rng.u8(..24) {
            0 => self.change(WEB),
            1 | 2 => self.change(OTHER),
            _ => {}
        }
    }

    /// Returns for how long something has stalled, if it does.
    fn stalled_for(&self, what: Stall) -> Option<Duration> {
        self.stall.filter(|(stall, ..)| *stall == what).map(|(_, began, _)| self.now - began)
    }

    fn run_tasks(&mut self) -> Checked {
        for task in Vec::from_iter(self.test.state.tasks.values().cloned()) {
            let state = match task.condition {
                _ if !task.keeps_running() => TaskState::Killed,
                Condition::Provisioned => TaskState::Running,
                Condition::Running if self.rng.u16(..300) == 0 => TaskState::Failed,
                _ => continue,
            };
            if state != TaskState::Running {
                self.stopped_at.insert(task.id.to_string(), self.now);
            }
            if state == TaskState::Killed {
                self.check_no_answer_outlives(&task)?;
            }
            let reports = vec![self.test.task_report(&task.id, task.seq + 1, state)];
            self.run(Command::Report { agent: task.agent.clone(), complete: false, reports });
        }
        Ok(())
    }

    fn lead(&mut self) {
        let now = Timestamp::from_millis(self.test.at);
        while let NextAction::Propose(commands) = self.control.decide(&self.test.state, now, self.rng.u64(..))
        {
            for command in commands {
                self.run(command);
                self.control.on_outcome(true);
            }
        }
    }

    /// Ends and begins the sessions of agents, and runs one round of the feed.
    fn feed_tables(&mut self) {
        for number in 0..self.ingresses.len() {
            self.keep_session(number);
        }
        let sessions =
            self.ingresses.iter().filter_map(|it| Some((it.agent.clone(), it.session.as_ref()?.0.clone())));
        let round = self.feed.round(&FeedInput {
            state: Arc::new(self.test.state.clone()),
            subscribers: &Vec::from_iter(sessions),
            scope: RoutingScope::Declared,
            is_network_on_demand: false,
            certify: &|_| {},
            has_key: true,
        });
        let sessions =
            self.ingresses.iter_mut().filter_map(|it| Some((it.session.as_mut()?, &mut it.received)));
        for (((subscriber, replica), received), updates) in sessions.zip(round.updates) {
            subscriber.send(updates);
            while let Some(MasterMessage::Routes(part)) = subscriber.next_message() {
                *received = replica.receive(&part).expect("it is readable").expect("it has one part").whole();
            }
        }
        self.control.on_ingress_backends(Arc::new(round.backends));
        round.release.into_iter().for_each(|release| self.run(release));
    }

    fn keep_session(&mut self, number: usize) {
        let Ingress { agent, info, .. } = &self.ingresses[number];
        let is_lost = self.test.state.agents[agent].presence == Presence::Lost;
        let (lose, register) = (
            Command::MarkAgentLost { id: agent.clone() },
            Command::RegisterAgent { id: Some(agent.clone()), info: info.clone() },
        );
        match self.stalled_for(Stall::Agent(number)) {
            Some(time) => {
                self.ingresses[number].session = None;
                if time >= PATIENCE && !is_lost {
                    self.run(lose);
                }
            }
            None if self.ingresses[number].session.is_none() => {
                self.run(register);
                let mut subscriber = Subscriber::default();
                subscriber.ingress = Some(Arc::default());
                self.ingresses[number].session = Some((subscriber, Replica::default()));
            }
            None => {}
        }
    }

    /// Has agents pass on their tables, and ingresses that are behind ask the others.
    fn serve(&mut self) {
        for number in 0..self.ingresses.len() {
            let frozen_for = self.stalled_for(Stall::Ingress(number));
            let Ingress { session: Some((subscriber, replica)), received, served, freshness, .. } =
                &mut self.ingresses[number]
            else {
                continue;
            };
            let mut report = IngressReport { version: replica.version(), ..IngressReport::default() };
            match frozen_for {
                // The agent still waits for an answer.
                Some(time) if time < PATIENCE => continue,
                Some(_) => report.problems.push(IngressProblem::Process { error: "it hangs".to_owned() }),
                None => {
                    served.clone_from(received);
                    freshness.confirm(self.now);
                }
            }
            subscriber.ingress = Some(Arc::new(report));
        }
        let fresh = self.fresh_doors();
        for ingress in &mut self.ingresses {
            if ingress.freshness.is_behind(self.now)
                && ingress.served.doors.iter().any(|door| fresh.contains(door))
            {
                ingress.freshness.note_fresh_other(self.now);
            }
        }
    }

    /// Returns the ingresses whose processes answer.
    fn running(&self) -> impl Iterator<Item = &Ingress> {
        let numbered = self.ingresses.iter().enumerate();
        numbered
            .filter(|(number, _)| self.stalled_for(Stall::Ingress(*number)).is_none())
            .map(|(_, ingress)| ingress)
    }

    fn fresh_doors(&self) -> Vec<SocketAddr> {
        let fresh = self.running().filter(|ingress| ingress.freshness.is_fresh(self.now));
        fresh.filter_map(|ingress| ingress.info.ingress_address()).collect()
    }

    fn follow(&mut self) {
        let now = self.epoch + self.now;
        if self.stalled_for(Stall::FollowerDisk).is_none() {
            (self.follower.state, self.follower.confirmed_at) = (self.test.state.clone(), Some(now));
        }
        self.follower.freshness =
            next_freshness(self.follower.freshness, self.follower.confirmed_at, true, true, now);
    }

    fn has_stopped_long_ago(&self, task: &str) -> bool {
        self.stopped_at.get(task).is_some_and(|at| self.now > *at + STATED_TIME)
    }

    fn check_ingresses(&self) -> Checked {
        let has_current = !self.fresh_doors().is_empty();
        for ingress in self.running().filter(|ingress| has_current && !ingress.freshness.yields(self.now)) {
            let mut listed = ingress.served.routes.iter().flat_map(|route| route.tasks.values());
            if let Some(task) = listed.find(|task| self.has_stopped_long_ago(&task.id)) {
                return Err((
                    "I95",
                    format!("the ingress of {} is ready with the stopped task {}", ingress.agent, task.id),
                ));
            }
        }
        let ports = &self.test.state.agents[&self.test.agent(0)].ports;
        for backend in self.ingresses.iter().flat_map(|ingress| ingress.served.backends()) {
            if let Some(task) = ports.get(&backend.port()).filter(|task| task.app() != Some(&id(WEB))) {
                return Err(("I96", format!("the route of {WEB} leads to {task}, at {backend}")));
            }
        }
        Ok(())
    }

    fn check_follower(&mut self) -> Checked {
        if self.follower.freshness.is_behind(|| self.epoch + self.now) {
            return Ok(());
        }
        for task in self.follower.state.tasks.values().filter(|task| task.is_serving()) {
            if self.has_stopped_long_ago(&task.id.to_string()) {
                return Err(("I95", format!("a follower names the stopped task {}", task.id)));
            }
            self.named_at.insert(task.id.clone(), self.now);
        }
        Ok(())
    }

    fn check_no_answer_outlives(&self, task: &Task) -> Checked {
        let ttl = Duration::from_secs(ControlSettings::default().dns_ttl_seconds.into());
        match self.named_at.get(&task.id) {
            Some(at) if self.delayed.contains(&task.id) && self.now < *at + ttl => Err((
                "I95",
                format!("{} is killed {:?} after a follower has named it", task.id, self.now - *at),
            )),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use mutants::Mutant;

    use super::*;
    use crate::mutants::{EnabledMutant, SimMutant};

    #[test]
    fn each_stall_has_a_planted_bug_that_is_caught() {
        assert_eq!((0..10).find_map(|seed| run(seed).err()), None, "without one");
        for (mutant, invariant) in [
            (Mutant::TrustOldZone, "I95"),
            (Mutant::OutliveTask, "I95"),
            (Mutant::AskNobody, "I95"),
            (Mutant::ReuseListedPort, "I96"),
        ] {
            let _on = EnabledMutant::new(Some(SimMutant::Master(mutant)));
            let caught = (0..30).find_map(|seed| run(seed).err());
            assert_eq!(caught.map(|(invariant, _)| invariant), Some(invariant), "{mutant:?}");
        }
    }
}
