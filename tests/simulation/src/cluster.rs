//! [`SimCluster`] is the whole simulated cluster. It runs the event loop and routes each event to the master,
//! agent or client concerned.

use std::collections::{BTreeMap, BTreeSet};

use agent::core::leader::discovery::ConnectAttempt;
use base::ids::{AgentId, AppId};
use consensus::DeliveryReport;
use raft::eraftpb::{Message, MessageType};
use spec::wire::AgentMessage;
use state::State;

use crate::agent::{AgentMachine, AgentProcessEvent};
use crate::checks::convergence;
use crate::checks::sharing::{self, UnmetSharing};
use crate::client::{ClientAction, SimClient, SimReply, SimRequest};
use crate::event_bus::{Envelope, EventBus, SimEvent, StartNumber};
use crate::master::{MasterEvent, SimMaster, first_version, new_disk};
use crate::membership_faults::MembershipFaults;
use crate::network::{Direction, Endpoint, Frame};
use crate::queue::{Millis, millis};
use crate::tenants;

/// Maximum time from the last fault until the cluster has converged. It covers a launch that hangs until its
/// deadline, the launch delay of the replacement, an agent whose loss is declared late because of the limit per
/// minute, and runs with roles that wait for one another.
pub const RECOVERY_MILLIS_MAX: Millis = 240_000;
/// Maximum time until a full cluster is at rest. Beyond the recovery it covers evictions that follow one another: work that was
/// evicted waits a minute before it evicts other work, and so may that in turn.
const REST_MILLIS_MAX: Millis = 2 * RECOVERY_MILLIS_MAX;
/// Number of successive checks, one per second, that must find the cluster converged.
const CONVERGED_CHECKS: u32 = 5;
/// Maximum number of times that the apps or the quotas of the tenants are asked to go. Twice is enough unless a request is lost.
const CLEARINGS_MAX: u32 = 10;
/// Maximum length of the event queue. A longer queue means that events create more events without end.
const EVENTS_MAX: usize = 50_000;

/// The size of a run, drawn from its seed.
#[derive(Clone, Copy, Debug)]
pub struct SimPlan {
    /// Number of masters: 1, 3 or 5.
    pub masters: u64,
    /// Number of machines with an agent.
    pub agents: usize,
    /// Number of clients.
    pub clients: usize,
    /// Number of further clients, which fill the cluster ([`tenants`]).
    pub tenants: usize,
    /// Duration of the phase with faults.
    pub faulty_millis: Millis,
}

impl SimPlan {
    /// Draws the plan of a seed.
    pub fn of(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed ^ 0x5eed);
        let masters = [3, 3, 3, 3, 3, 3, 3, 5, 5, 1][rng.usize(0..10)];
        let (agents, clients) = (rng.usize(3..=8), rng.usize(1..=3));
        Self {
            masters,
            agents,
            clients,
            tenants: tenants::count(seed),
            faulty_millis: rng.u64(20_000..60_000),
        }
    }

    /// Returns a plan without clients. The workloads say when the faults end.
    pub(crate) fn for_workloads(seed: u64) -> Self {
        Self { masters: 3, agents: 3 + seed as usize % 2, clients: 0, tenants: 0, faulty_millis: Millis::MAX }
    }
}

/// A simulated cluster.
pub struct SimCluster {
    /// What all parts of the run share.
    pub bus: EventBus,
    /// Masters by member id.
    pub masters: BTreeMap<u64, SimMaster>,
    /// Machines with agents.
    pub machines: Vec<AgentMachine>,
    /// Clients.
    pub clients: Vec<SimClient>,
    /// When the phase with faults ended, if it has.
    pub faults_ended_at: Option<Millis>,
    /// Masters that join, leave or start from an old disk.
    pub membership_faults: MembershipFaults,
    /// The seed of the run.
    pub seed: u64,
    converged_checks: u32,
    /// Number of successive checks that have found the work of the tenants at rest.
    rest_checks: u32,
    /// When the apps or the quotas of the tenants were last asked to go.
    cleared_at: Millis,
    /// How often they were.
    clearings: u32,
    pub(crate) plan: SimPlan,
}

impl SimCluster {
    /// Returns the cluster that the seed describes, with its first events scheduled.
    pub fn new(seed: u64, keep_trace: bool) -> Self {
        Self::with_plan(seed, SimPlan::of(seed), EventBus::new(seed, keep_trace))
    }

    /// Replaces the cluster by a new one. The trace and the counts go on.
    pub(crate) fn begin_anew(&mut self, plan: SimPlan) {
        let mut bus = EventBus::new(self.seed, false);
        std::mem::swap(&mut bus.trace, &mut self.bus.trace);
        std::mem::swap(&mut bus.stats, &mut self.bus.stats);
        *self = Self::with_plan(self.seed, plan, bus);
    }

    fn with_plan(seed: u64, plan: SimPlan, mut bus: EventBus) -> Self {
        let version = if plan.clients > 0 { first_version(seed) } else { state::MasterInfo::own_version() };
        let voters: Vec<u64> = (1..=plan.masters).collect();
        let versions = voters.iter().map(|id| (*id, version.clone())).collect();
        let master = |id: &u64| {
            let mut master = SimMaster::new(*id, *id, new_disk(&versions), seed);
            master.version = version.clone();
            (*id, master)
        };
        let client = |number| SimClient::new(number, voters.clone(), &mut bus.rng);
        let all_clients = 0..plan.clients + plan.tenants;
        let mut clients: Vec<SimClient> = all_clients.clone().map(client).collect();
        clients[plan.clients..].iter_mut().for_each(|client| client.is_tenant = true);
        let mut cluster = Self {
            bus,
            masters: voters.iter().map(master).collect(),
            machines: (0..plan.agents).map(AgentMachine::new).collect(),
            clients,
            faults_ended_at: None,
            membership_faults: MembershipFaults::new(plan.masters),
            seed,
            converged_checks: 0,
            rest_checks: 0,
            cleared_at: 0,
            clearings: 0,
            plan,
        };
        cluster.bus.record("!", format_args!("seed {seed}: {plan:?}"));
        voters.iter().for_each(|id| cluster.bus.after(0, SimEvent::StartMaster(*id)));
        (0..plan.agents).for_each(|number| cluster.bus.after(10, SimEvent::BootAgent(number)));
        all_clients.for_each(|number| cluster.bus.after(2_500, SimEvent::ClientAct(number)));
        if plan.clients > 0 {
            cluster.bus.after(4_000, SimEvent::Nemesis);
        }
        cluster.bus.after(1_000, SimEvent::CheckAll);
        cluster
    }

    /// Runs until an invariant fails or the cluster has converged.
    pub fn run(&mut self) {
        while !self.has_ended() {
            self.step();
        }
        self.bus.stats.virtual_millis += self.bus.now;
        self.bus.stats.events = self.bus.trace.event_count();
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.bus.checks.failure().is_some() || self.converged_checks >= CONVERGED_CHECKS
    }

    /// Handles the next event.
    pub fn step(&mut self) {
        let Some((at, event)) = self.bus.queue.pop() else {
            return self.bus.checks.fail(self.bus.now, "I13", "the event queue is empty".to_owned());
        };
        self.bus.now = at;
        self.handle(event);
    }

    fn handle(&mut self, event: SimEvent) {
        let bus = &mut self.bus;
        match event {
            SimEvent::Master { master, start, event } => self.handle_master(master, start, event),
            SimEvent::Raft(envelope) => self.deliver(*envelope),
            SimEvent::Undelivered(message) => self.undelivered(&message),
            SimEvent::StartMaster(id) => self.start_master(id),
            SimEvent::StartOldDisk(id) => self.start_old_disk(id),
            SimEvent::RequestJoin(request) => self.request_join(request),
            SimEvent::Joined { request, master } => self.on_joined(request, master),
            SimEvent::RequestRemoval { master, start, until } => self.request_removal(master, start, until),
            SimEvent::AgentProcess { agent, start, event } => {
                if self.machines[agent].is_running(start) {
                    self.machines[agent].on_process_event(event, bus);
                }
            }
            SimEvent::Container { agent, boot, task, event } => {
                if self.machines[agent].is_on(boot) {
                    self.machines[agent].on_container_event(&task, event, bus);
                }
            }
            SimEvent::Heartbeat { agent, conn } => self.machines[agent].heartbeat(conn, bus),
            SimEvent::StartAgent { agent, boot } => self.start_agent(agent, boot),
            SimEvent::BootAgent(agent) => self.machines[agent].boot(bus),
            // Workloads expect their apps as they have left them.
            SimEvent::ShrinkAgent(_) | SimEvent::ScaleToZero { .. } if self.clients.is_empty() => {}
            SimEvent::ShrinkAgent(agent) => self.shrink_agent(&agent),
            SimEvent::ConnectArrived { agent, start, attempt } => self.dial(agent, start, attempt),
            SimEvent::Connected { agent, start, conn, attempt } => {
                if self.machines[agent].is_running(start) {
                    self.machines[agent].connected(conn, attempt, bus);
                } else {
                    bus.send_to_master(conn, Frame::Closed);
                }
            }
            SimEvent::FindLeader { agent, start, master } => {
                if let Some(conn) = self.open((agent, start), master) {
                    self.bus.send_to_master(conn, Frame::Message(AgentMessage::FindLeader));
                }
            }
            SimEvent::FramesArrive { conn, direction: Direction::ToMaster } => self.stream_up(conn),
            SimEvent::FramesArrive { conn, direction: Direction::ToAgent } => self.stream_down(conn),
            SimEvent::ClientAct(client) => self.clients[client].send_next(bus),
            SimEvent::Request { master, request } => {
                if let Some(process) =
                    self.masters.get_mut(&master).and_then(|master| master.process.as_mut())
                {
                    process.request(*request, bus);
                }
            }
            SimEvent::Reply { client, number, reply } => self.reply(client, number, reply),
            SimEvent::ClientTimeout { client, mark } => self.clients[client].on_timeout(mark, bus),
            SimEvent::OnlookerRead(id) => self.read_as_onlooker(id),
            SimEvent::ScaleToZero { master, app } => {
                self.send_as_onlooker(master, vec![ClientAction::Scale(app, 0)])
            }
            SimEvent::Fault(action) => self.end_fault(action),
            SimEvent::Nemesis => self.inject_fault(),
            SimEvent::CheckAll => self.check_progress(),
        }
    }

    fn reply(&mut self, client: usize, number: u64, reply: SimReply) {
        match (self.clients.get_mut(client), reply) {
            (Some(client), reply) => client.on_reply(number, reply, &mut self.bus),
            // A reply to the onlooker carries the lowest index that the read must see as its number.
            (None, SimReply::StateAt(index)) => {
                self.bus.stats.reads += 1;
                self.bus.checks.check_read(self.bus.now, client, number, index);
            }
            (None, _) => {}
        }
    }

    /// Sends a no-op write and a read to this master as an onlooker, whether the master leads or not.
    fn read_as_onlooker(&mut self, id: u64) {
        self.send_as_onlooker(
            id,
            vec![ClientAction::ResetDelay(AppId::parse("/nothing").expect("a path")), ClientAction::Read],
        );
    }

    /// Sends these requests to a master as an onlooker.
    fn send_as_onlooker(&mut self, id: u64, actions: Vec<ClientAction>) {
        let (client, floor) = (self.clients.len(), self.bus.checks.min_read_index());
        let process = self.masters.get_mut(&id).and_then(|master| master.process.as_mut());
        if let Some(process) = process.filter(|_| self.faults_ended_at.is_none()) {
            for what in actions {
                process
                    .request(SimRequest { client, number: floor, what, force: true, floor }, &mut self.bus);
            }
        }
    }

    fn start_master(&mut self, id: u64) {
        if let Some(master) = self.masters.get_mut(&id).filter(|_| self.membership_faults.may_start(id)) {
            master.start(&mut self.bus);
        }
    }

    fn start_agent(&mut self, agent: usize, boot: StartNumber) {
        if self.machines[agent].boots == boot {
            let masters: Vec<u64> = self.masters.keys().copied().collect();
            self.machines[agent].start(&masters, &mut self.bus);
        }
    }

    fn handle_master(&mut self, id: u64, start: StartNumber, event: MasterEvent) {
        let bus = &mut self.bus;
        let Some(master) = self.masters.get_mut(&id) else { return };
        let Some(process) = master.current_process(start) else { return };
        match event {
            MasterEvent::Tick => master.tick(bus),
            MasterEvent::HandleInputs => master.handle_inputs(bus),
            MasterEvent::CommandOutcomes(answers) => process.deliver_outcomes(answers, bus),
            MasterEvent::ExpireProposals => process.expire_proposals(bus),
            MasterEvent::RunControlLoop => process.control_due(bus),
            MasterEvent::ProposeDecision { term, commands } => process.propose_decision(term, commands, bus),
            MasterEvent::PrePullAnswer { term, request, answer } => {
                process.on_pre_pull_answer(term, &request, answer, bus);
            }
            MasterEvent::CheckMembership => process.check_membership(bus),
            MasterEvent::CheckAgents => process.check_agents(bus),
            MasterEvent::SnapshotWritten => process.snapshot_written(bus),
            MasterEvent::SessionDue { conn } => process.run_session(conn, bus),
            MasterEvent::SessionRequest { conn, request } => process.session_request(conn, request, bus),
        }
    }

    fn with_process(
        &mut self,
        id: u64,
        start: u64,
        act: impl FnOnce(&mut crate::master::MasterProcess, &mut EventBus),
    ) {
        if let Some(process) = self.masters.get_mut(&id).and_then(|master| master.current_process(start)) {
            act(process, &mut self.bus);
        }
    }

    /// Delivers a raft message, unless the link was cut while it was in transit.
    fn deliver(&mut self, envelope: Envelope) {
        let (from, to) = (envelope.message.from, envelope.message.to);
        let passes = self.bus.network.passes(Endpoint::Master(from), Endpoint::Master(to));
        let snapshot = !envelope.chunks.is_empty();
        match self.masters.get_mut(&to).filter(|master| passes && master.process.is_some()) {
            Some(master) => {
                master.receive(envelope, &mut self.bus);
                if snapshot {
                    self.report(from, to, DeliveryReport::SnapshotArrived);
                }
            }
            None => self.undelivered(&envelope.message),
        }
    }

    /// Tells the sender that a raft message was not delivered.
    fn undelivered(&mut self, message: &Message) {
        let snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
        let report = if snapshot { DeliveryReport::SnapshotLost } else { DeliveryReport::Unreachable };
        self.report(message.from, message.to, report);
    }

    fn report(&mut self, from: u64, to: u64, report: DeliveryReport) {
        if let Some(master) = self.masters.get_mut(&from) {
            master.report(to, report, &mut self.bus);
        }
    }

    fn dial(&mut self, agent: usize, start: u64, attempt: ConnectAttempt) {
        let master = u64::from(attempt.master.port());
        let latency = self.bus.latency();
        let passes = self.bus.network.passes(Endpoint::Master(master), Endpoint::Agent(agent));
        let conn = if passes { self.open((agent, start), master) } else { None };
        match conn {
            Some(conn) => self.bus.after(latency, SimEvent::Connected { agent, start, conn, attempt }),
            None => {
                let delay = if passes { latency } else { millis(attempt.timeout) };
                let event = AgentProcessEvent::ConnectFailed;
                self.bus.after(delay, SimEvent::AgentProcess { agent, start, event });
            }
        }
    }

    /// Opens a connection to a master, if it runs.
    fn open(&mut self, agent: (usize, u64), master: u64) -> Option<u64> {
        let process = self.masters.get_mut(&master)?.process.as_mut()?;
        let conn = self.bus.network.open(agent, (master, process.start_number()));
        process.accept(conn);
        Some(conn)
    }

    fn stream_up(&mut self, conn: u64) {
        let Some((id, start)) = self.bus.network.conns.get(&conn).map(|connection| connection.master) else {
            return;
        };
        let frames = self.bus.receive_at_master(conn);
        let closed = frames.iter().any(|frame| matches!(frame, Frame::Closed));
        self.with_process(id, start, |process, bus| process.on_frames(conn, frames, bus));
        if closed {
            self.bus.network.conns.remove(&conn);
        }
    }

    fn stream_down(&mut self, conn: u64) {
        let Some((agent, start)) = self.bus.network.conns.get(&conn).map(|connection| connection.agent)
        else {
            return;
        };
        let frames = self.bus.receive_at_agent(conn);
        let closed = frames.iter().any(|frame| matches!(frame, Frame::Closed));
        if self.machines[agent].is_running(start) {
            self.machines[agent].on_frames(conn, frames, &mut self.bus);
        }
        if closed {
            self.bus.network.conns.remove(&conn);
        }
    }

    /// Breaks a connection: both ends see it closed, and frames in transit are lost.
    pub fn break_connection(&mut self, conn: u64) {
        let Some(connection) = self.bus.network.conns.remove(&conn) else { return };
        let ((agent, agent_start), (master, master_start)) = (connection.agent, connection.master);
        self.with_process(master, master_start, |process, bus| {
            process.on_frames(conn, vec![Frame::Closed], bus)
        });
        if self.machines[agent].is_running(agent_start) {
            self.machines[agent].on_frames(conn, vec![Frame::Closed], &mut self.bus);
        }
    }

    /// Once a second: ends the faults when it is time, and afterwards checks whether the cluster has
    /// converged.
    fn check_progress(&mut self) {
        self.bus.after(1_000, SimEvent::CheckAll);
        self.stop_removed_masters();
        self.check_old_disk();
        let now = self.bus.now;
        self.bus.checks.check_bound(now, "the event queue", self.bus.queue.len(), EVENTS_MAX);
        for machine in &self.machines {
            self.bus.checks.check_isolated(now, machine.number, machine.containers());
        }
        self.bus.checks.check_writers(now, self.machines.iter().flat_map(AgentMachine::containers));
        // In a full cluster, an instance that has gone back to an earlier copy may wait for room for ever.
        if self.plan.clients > 0 && self.plan.tenants == 0 && self.seed.is_multiple_of(2) {
            self.transfer_volumes();
        }
        let Some(since) = self.faults_ended_at.map(|at| at.max(self.cleared_at)) else {
            self.machines.iter_mut().for_each(|machine| machine.maybe_exhaust_memory(&mut self.bus));
            if now >= self.plan.faulty_millis {
                self.end_all_faults();
            }
            return;
        };
        let existing: BTreeSet<AgentId> =
            self.machines.iter().filter_map(|machine| machine.id().cloned()).collect();
        let processes = self.masters.values_mut().filter_map(|master| master.process.as_mut());
        processes.for_each(|process| {
            process.resume_agents(&mut self.bus);
            process.release_lost_volumes(&existing, &mut self.bus);
            process.disable_schedules(&mut self.bus);
        });
        let masters: Vec<u64> = self.masters.keys().copied().collect();
        self.machines.iter_mut().for_each(|machine| machine.correct_masters(&masters, &mut self.bus));
        let states = self.masters.values().filter_map(|master| Some(master.process.as_ref()?.state()));
        let clearing = states.max_by_key(|state| state.index).map(|state| clearing_actions(&state));
        if let Some(actions) = clearing.filter(|actions| !actions.is_empty()) {
            self.converged_checks = 0;
            return self.clear_when_at_rest(actions, since);
        }
        match convergence::unmet_condition(self) {
            None => {
                if self.converged_checks == 0 {
                    self.bus.stats.converged_millis_max =
                        self.bus.stats.converged_millis_max.max(now.saturating_sub(since));
                }
                self.converged_checks += 1;
                for (id, applied) in self.applied() {
                    self.bus.checks.check_acknowledged(now, id, applied);
                }
            }
            Some(text) => {
                self.converged_checks = 0;
                if now >= since + RECOVERY_MILLIS_MAX {
                    self.bus.checks.fail(
                        now,
                        "I13",
                        format!("not converged {} s after the last fault: {text}", (now - since) / 1000),
                    );
                }
            }
        }
    }

    /// Waits until all work of the tenants runs that can (I29, I30), and then sends these requests as an operator.
    fn clear_when_at_rest(&mut self, actions: Vec<ClientAction>, since: Millis) {
        let (now, not_converged) = (self.bus.now, |text: String| UnmetSharing { invariant: "I13", text });
        let unmet =
            match (convergence::agreed_state(self), self.machines.iter().find(|it| !it.is_connected())) {
                (Err(text), _) => Some(not_converged(text)),
                (_, Some(machine)) => Some(not_converged(format!("{} has no session", machine.place()))),
                (Ok(state), None) => sharing::unmet_condition(&state),
            };
        self.rest_checks = if unmet.is_some() { 0 } else { self.rest_checks + 1 };
        if let Some(UnmetSharing { invariant, text }) = unmet.filter(|_| now >= since + REST_MILLIS_MAX) {
            self.bus.checks.fail(
                now,
                invariant,
                format!("not at rest after {} s: {text}", (now - since) / 1000),
            );
        }
        if self.rest_checks < CONVERGED_CHECKS {
            return;
        }
        if self.clearings == CLEARINGS_MAX {
            return self.bus.checks.fail(now, "I13", format!("these requests have no effect: {actions:?}"));
        }
        (self.rest_checks, self.cleared_at, self.clearings) = (0, now, self.clearings + 1);
        let client = self.clients.len();
        for process in self.masters.values_mut().filter_map(|master| master.process.as_mut()) {
            for what in actions.iter().cloned() {
                // The number is one of those whose token is for the whole cluster.
                process.request(SimRequest { client, number: 2, what, force: true, floor: 0 }, &mut self.bus);
            }
        }
    }

    fn applied(&self) -> Vec<(u64, u64)> {
        let processes =
            self.masters.values().filter_map(|master| Some((master.id, master.process.as_ref()?)));
        processes.map(|(id, process)| (id, process.state().index)).collect()
    }
}

/// Returns the next step towards a cluster in which everything fits, so that it can converge: the apps of the tenants are
/// removed, and then the quotas. In between, their runs have free machines and wait only for their maximum.
fn clearing_actions(state: &State) -> Vec<ClientAction> {
    let apps = state.apps.values().filter(|entry| !entry.is_removed && tenants::owns(entry.app.id.as_str()));
    let removals: Vec<_> = apps.map(|entry| ClientAction::Remove(entry.app.id.clone())).collect();
    if !removals.is_empty() {
        return removals;
    }
    state.quotas().keys().map(|group| ClientAction::SetQuota(group.clone(), None)).collect()
}
