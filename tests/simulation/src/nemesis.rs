//! Fault injection. Faults are drawn one after another, and each ends by itself. At the end of the phase with
//! faults, all of them are ended.

use base::ids::AgentId;
use consensus::store::DiskFault;
use spec::wire::MachineConditions;
use state::MasterInfo;

use crate::agent::ContainerFaults;
use crate::cluster::SimCluster;
use crate::event_bus::SimEvent;
use crate::network::{Endpoint, LinkQuality};
use crate::queue::Millis;

/// A scheduled action: the end of a fault, or a later step of one.
#[derive(Clone, Debug)]
pub enum NemesisAction {
    /// These links work again.
    HealLinks(Vec<(Endpoint, Endpoint)>),
    /// The network loses nothing and has low latency again.
    HealNetwork,
    /// This master's disk is fast again.
    RestoreDiskSpeed(u64),
    /// The containers of this machine have no more faults.
    HealContainers(usize),
    /// This machine takes new tasks again.
    HealMachine(usize),
    /// The disk of this machine answers again.
    HealAgentDisk(usize),
    /// The agent of this machine reports that the disk does not answer.
    ReportAgentDisk(usize),
    /// Kill this master.
    KillMaster(u64),
    /// Take an image of this master's disk.
    TakeDiskImage(u64),
    /// Set a master back to the image of its disk, if the group can survive it.
    RestoreDiskImage,
}

/// Number of reads and the time between them, in milliseconds, by an onlooker while there may be two leaders.
const ONLOOKER_READS: u64 = 40;
const ONLOOKER_READ_MILLIS: u64 = 40;
/// While the network is bad, an onlooker sends this many requests to each master in a burst, with this time between two
/// bursts. The bursts are shorter than most delays, so that their entries arrive in another order.
const BURST_READS: u64 = 8;
const BURST_INTERVAL_MILLIS: usize = 600;
/// How long a leader is cut off before its disk is set back. The others need about half of it to elect a new
/// leader.
const ISOLATED_MILLIS: Millis = 1_500;

/// An agent reports that its disk does not answer when the disk has hung for this long.
const DISK_REPORT_MILLIS: Millis = 15_000;

/// Maximum duration of a write to a fast disk.
pub const FAST_DISK_MILLIS: u64 = 2;

impl SimCluster {
    /// Injects a random fault and schedules the next one.
    pub fn inject_fault(&mut self) {
        if self.faults_ended_at.is_some() {
            return;
        }
        let pause = self.bus.between(100, 3_500);
        self.bus.after(pause, SimEvent::Nemesis);
        self.disturb_time();
        // In the other runs, more releases get to their end.
        if self.plan.clients > 0 && self.seed % 3 == 1 {
            self.machines.iter_mut().for_each(|machine| machine.sicken_containers(&mut self.bus));
        }
        let choice = self.bus.rng.u32(0..134);
        if self.membership_faults.is_paused() && !(53..81).contains(&choice) {
            return;
        }
        match choice {
            0..14 => self.kill_master(),
            14..24 => self.fail_next_write(),
            24..30 => self.slow_disk(),
            30..42 => self.partition_master(),
            42..50 => self.degrade_network(),
            50..53 => self.set_clock(),
            53..59 => self.kill_agent(),
            59..64 => self.kill_machine(),
            64..67 => self.break_stream(),
            67..69 => self.repeat_assignments(),
            69..79 => self.disturb_containers(),
            79..81 => self.hang_agent_disk(),
            81..91 => self.partition_agent(),
            91..94 => self.kill_all_masters(),
            94..97 => self.add_master(),
            97..101 => self.remove_master(),
            101..105 => self.lose_disk(),
            105..109 => self.transfer_leadership(),
            109..115 => self.restore_old_disk(),
            115..118 => self.pause_master(),
            118..122 => self.isolate_leader(),
            122..126 => self.isolate_and_restore_leader(),
            126..130 => self.impair_machine(),
            _ => self.fail_majority_writes(),
        }
    }

    fn some_master(&mut self) -> u64 {
        let ids: Vec<u64> = self.masters.keys().copied().collect();
        ids[self.bus.rng.usize(0..ids.len())]
    }

    fn some_machine(&mut self) -> usize {
        self.bus.rng.usize(0..self.machines.len())
    }

    pub(crate) fn record_fault(&mut self, name: &'static str, on: Endpoint) {
        self.bus.stats.count_fault(name);
        self.bus.record("!", format_args!("{name}: {on}"));
    }

    /// Kills a master, in half of the cases the leader.
    fn kill_master(&mut self) {
        let leader = self
            .masters
            .values()
            .find(|master| master.process.as_ref().is_some_and(|process| process.leadership().leading));
        let leader = leader.map(|master| master.id);
        let id = match leader.filter(|_| self.bus.rng.bool()) {
            Some(leader) => leader,
            None => self.some_master(),
        };
        self.record_fault("master killed", Endpoint::Master(id));
        self.kill(id, 100);
    }

    /// Kills a master and restarts it after at least `least_millis`.
    fn kill(&mut self, id: u64, least_millis: u64) {
        let pause = self.bus.between(least_millis, 9_000);
        if let Some(master) = self.masters.get_mut(&id) {
            master.crash(&mut self.bus, "killed");
        }
        self.bus.after(pause, SimEvent::StartMaster(id));
    }

    /// Cuts the power of all masters at once.
    fn kill_all_masters(&mut self) {
        self.record_fault("all masters killed", Endpoint::Master(0));
        for id in self.masters.keys().copied().collect::<Vec<_>>() {
            let pause = self.bus.between(100, 6_000);
            if let Some(master) = self.masters.get_mut(&id) {
                master.crash(&mut self.bus, "power cut");
            }
            self.bus.after(pause, SimEvent::StartMaster(id));
        }
    }

    /// Makes the next write of a master fail: nothing of it is on disk; or all of it is and the process ends
    /// before it learns so; or, if the write contains a snapshot from the leader, only the first of its two
    /// parts is on disk. With a probability of 30 %, all other masters are affected instead.
    fn fail_next_write(&mut self) {
        let id = self.some_master();
        let (fault, name) = match self.bus.rng.u8(0..3) {
            0 => (DiskFault::Fail, "write torn"),
            1 => (DiskFault::FailAfterSync, "write unconfirmed"),
            _ => (DiskFault::FailHalfway, "snapshot half written"),
        };
        let several = self.bus.chance(300);
        self.record_fault(name, Endpoint::Master(id));
        for master in self.masters.values_mut().filter(|master| (master.id == id) != several) {
            master.inject_disk_fault(fault);
        }
    }

    /// Leaves the leader connected to just a majority, makes the next write of each of these followers fail,
    /// and soon kills the leader. Anything that a follower acknowledged before it was on its disk is then
    /// lost.
    fn fail_majority_writes(&mut self) {
        let Some(leader) = self.leader().map(|process| process.id()) else { return };
        self.record_fault("majority writes torn", Endpoint::Master(leader));
        let mut others: Vec<u64> = self.masters.keys().copied().filter(|id| *id != leader).collect();
        self.bus.rng.shuffle(&mut others);
        let cut = others.split_off(self.masters.len() / 2);
        self.cut_links(
            cut.into_iter()
                .flat_map(|id| both_directions(Endpoint::Master(leader), Endpoint::Master(id)))
                .collect(),
        );
        for id in others {
            if let Some(master) = self.masters.get_mut(&id) {
                master.inject_disk_fault(DiskFault::Fail);
            }
        }
        let millis = self.bus.between(20, 400);
        self.bus.after(millis, SimEvent::Fault(NemesisAction::KillMaster(leader)));
    }

    fn slow_disk(&mut self) {
        let id = self.some_master();
        self.record_fault("slow disk", Endpoint::Master(id));
        let slow = self.bus.between(30, 700);
        if let Some(master) = self.masters.get_mut(&id) {
            master.write_millis_max = slow;
        }
        let millis = self.bus.between(500, 8_000);
        self.bus.after(millis, SimEvent::Fault(NemesisAction::RestoreDiskSpeed(id)));
    }

    /// Cuts the links between one master and some or all of the others, in both directions or one.
    fn partition_master(&mut self) {
        let id = self.some_master();
        let one_way = self.bus.chance(400);
        let all = self.bus.rng.bool();
        let mut links = Vec::new();
        for other in self.masters.keys().copied().filter(|other| *other != id).collect::<Vec<_>>() {
            if all || self.bus.rng.bool() {
                links.extend(self.links(Endpoint::Master(id), Endpoint::Master(other), one_way));
            }
        }
        if self.bus.chance(300) {
            for agent in 0..self.machines.len() {
                links.extend(self.links(Endpoint::Master(id), Endpoint::Agent(agent), false));
            }
        }
        self.record_fault(
            if one_way { "master cut off one way" } else { "master cut off" },
            Endpoint::Master(id),
        );
        self.cut_links(links);
    }

    /// Cuts the leader off from the other masters only. For a while there may be two leaders, and an onlooker
    /// reads from all masters.
    fn isolate_leader(&mut self) {
        let Some((id, links)) = self.links_of_leader() else { return };
        self.record_fault("leader cut off", Endpoint::Master(id));
        self.cut_links(links);
        self.schedule_reads(ONLOOKER_READ_MILLIS);
    }

    /// Cuts the leader off and takes an image of its disk while it holds entries that will never be
    /// committed. Soon after it has followed its successor, it is set back to this image.
    fn isolate_and_restore_leader(&mut self) {
        let Some((id, links)) = self.links_of_leader() else { return };
        self.record_fault("leader cut off and imaged", Endpoint::Master(id));
        self.cut_links_for(links, ISOLATED_MILLIS);
        // The old leader writes more than its successor, so that its log is longer.
        self.schedule_reads_from(id, ONLOOKER_READ_MILLIS / 4);
        self.bus.after(ISOLATED_MILLIS / 3, SimEvent::Fault(NemesisAction::TakeDiskImage(id)));
        let following = self.bus.between(50, 500);
        self.bus.after(ISOLATED_MILLIS + following, SimEvent::Fault(NemesisAction::RestoreDiskImage));
    }

    /// Returns the leader and its links to the other masters.
    fn links_of_leader(&mut self) -> Option<(u64, Vec<(Endpoint, Endpoint)>)> {
        let id = self.leader()?.id();
        let others = self.masters.keys().filter(|other| **other != id);
        Some((
            id,
            others
                .flat_map(|other| both_directions(Endpoint::Master(id), Endpoint::Master(*other)))
                .collect(),
        ))
    }

    fn schedule_reads(&mut self, millis: u64) {
        for id in self.masters.keys().copied().collect::<Vec<_>>() {
            self.schedule_reads_from(id, millis);
        }
    }

    fn schedule_reads_from(&mut self, id: u64, millis: u64) {
        (0..ONLOOKER_READS).for_each(|step| self.bus.after(millis * step, SimEvent::OnlookerRead(id)));
    }

    /// Suspends a master; what arrives meanwhile is then handled together.
    fn pause_master(&mut self) {
        let id = self.some_master();
        self.record_fault("master hangs", Endpoint::Master(id));
        let millis = self.bus.between(50, 2_500);
        if let Some(process) = self.masters.get_mut(&id).and_then(|master| master.process.as_mut()) {
            process.pause(millis, &mut self.bus);
        }
    }

    /// Restarts an agent with other ports or fewer resources, just as a task is placed on it.
    pub fn shrink_agent(&mut self, agent: &AgentId) {
        let machine = self.machines.iter_mut().find(|machine| machine.id() == Some(agent));
        let Some(machine) = machine.filter(|_| self.faults_ended_at.is_none()) else { return };
        self.bus.stats.count_fault("agent comes back smaller");
        machine.crash(1, &mut self.bus);
        machine.change_offer(&mut self.bus);
    }

    fn links(&mut self, one: Endpoint, other: Endpoint, one_way: bool) -> Vec<(Endpoint, Endpoint)> {
        match (one_way, self.bus.rng.bool()) {
            (false, _) => both_directions(one, other).to_vec(),
            (true, true) => vec![(one, other)],
            (true, false) => vec![(other, one)],
        }
    }

    fn cut_links(&mut self, links: Vec<(Endpoint, Endpoint)>) {
        let millis = self.bus.between(200, 9_000);
        self.cut_links_for(links, millis);
    }

    fn cut_links_for(&mut self, links: Vec<(Endpoint, Endpoint)>, millis: Millis) {
        self.bus.network.cut_links.extend(links.iter().copied());
        self.bus.after(millis, SimEvent::Fault(NemesisAction::HealLinks(links)));
    }

    /// Cuts an agent off from some or all masters, perhaps for so long that it is declared lost.
    fn partition_agent(&mut self) {
        let agent = self.some_machine();
        let one_way = self.bus.chance(300);
        let all = self.bus.chance(700);
        let mut links = Vec::new();
        for master in self.masters.keys().copied().collect::<Vec<_>>() {
            if all || self.bus.rng.bool() {
                links.extend(self.links(Endpoint::Agent(agent), Endpoint::Master(master), one_way));
            }
        }
        // Long enough for the agent to end tasks by itself, and for the masters to replace them.
        let is_long = all && !one_way && self.bus.chance(40);
        let name = match one_way {
            true => "agent cut off one way",
            false if is_long => "agent cut off for long",
            false => "agent cut off",
        };
        self.record_fault(name, Endpoint::Agent(agent));
        self.bus.network.cut_links.extend(links.iter().copied());
        if is_long {
            self.bus.network.lasting_cuts.extend(links.iter().copied());
        }
        let millis = if is_long { self.bus.between(35_000, 85_000) } else { self.bus.between(500, 20_000) };
        self.bus.after(millis, SimEvent::Fault(NemesisAction::HealLinks(links)));
    }

    /// Makes the network lose, duplicate, delay and reorder messages.
    fn degrade_network(&mut self) {
        self.record_fault("bad network", Endpoint::Master(0));
        let (loss, doubled) = (self.bus.rng.u32(0..300), self.bus.rng.u32(0..200));
        self.bus.network.link_quality =
            LinkQuality { loss, duplicated: doubled, delay_max: self.bus.between(10, 600) };
        let millis = self.bus.between(500, 7_000);
        self.bus.after(millis, SimEvent::Fault(NemesisAction::HealNetwork));
        // Messages that arrive in another order only matter while there are writes, and a cluster whose agents are cut
        // off has few of its own.
        let masters: Vec<u64> = self.masters.keys().copied().collect();
        for start in (0..millis).step_by(BURST_INTERVAL_MILLIS) {
            for id in &masters {
                (0..BURST_READS).for_each(|step| {
                    self.bus.after(start + step * ONLOOKER_READ_MILLIS / 4, SimEvent::OnlookerRead(*id))
                });
            }
        }
    }

    fn set_clock(&mut self) {
        let id = self.some_master();
        self.record_fault("clock set", Endpoint::Master(id));
        let far = i64::try_from(self.bus.between(500, 120_000)).unwrap_or(0);
        let offset = if self.bus.rng.bool() { far } else { -far };
        if let Some(master) = self.masters.get_mut(&id) {
            master.set_clock(offset);
        }
    }

    fn kill_agent(&mut self) {
        let agent = self.some_machine();
        self.record_fault("agent killed", Endpoint::Agent(agent));
        let millis = self.bus.between(50, 5_000);
        self.machines[agent].crash(millis, &mut self.bus);
        if self.bus.chance(500) {
            self.bus.stats.count_fault("agent comes back smaller");
            self.machines[agent].change_offer(&mut self.bus);
        }
    }

    /// Cuts the power of a machine with all its tasks. In 20 % of the cases its disk is lost, too.
    fn kill_machine(&mut self) {
        let agent = self.some_machine();
        let replaced = self.bus.chance(200);
        self.record_fault(if replaced { "machine replaced" } else { "machine died" }, Endpoint::Agent(agent));
        self.machines[agent].lose_power(replaced, &mut self.bus);
        let millis = self.bus.between(500, 20_000);
        self.bus.after(millis, SimEvent::BootAgent(agent));
    }

    /// Breaks a connection of an agent; frames in transit are lost.
    fn break_stream(&mut self) {
        let conns: Vec<u64> = self.bus.network.conns.keys().copied().collect();
        if conns.is_empty() {
            return;
        }
        let conn = conns[self.bus.rng.usize(0..conns.len())];
        let agent = self.bus.network.conns.get(&conn).map_or(0, |connection| connection.agent.0);
        self.record_fault("stream broken", Endpoint::Agent(agent));
        self.break_connection(conn);
    }

    /// Delivers assignments of an earlier time to an agent again.
    fn repeat_assignments(&mut self) {
        let agent = self.some_machine();
        self.record_fault("old assignments repeated", Endpoint::Agent(agent));
        self.machines[agent].repeat_oldest_assignments(&mut self.bus);
    }

    fn disturb_containers(&mut self) {
        let agent = self.some_machine();
        self.record_fault("container faults", Endpoint::Agent(agent));
        self.machines.iter_mut().for_each(|machine| machine.begin_crash_loops(&mut self.bus));
        let mut maybe = |max| if self.bus.rng.bool() { self.bus.rng.u32(0..max) } else { 0 };
        self.machines[agent].container_faults = ContainerFaults {
            fail: maybe(500),
            hang: maybe(400),
            stubborn: maybe(1000),
            crash: maybe(600),
            unhealthy: maybe(900),
            stuck: maybe(500),
        };
        let millis = self.bus.between(2_000, 15_000);
        self.bus.after(millis, SimEvent::Fault(NemesisAction::HealContainers(agent)));
    }

    /// Lets a machine lack what new tasks need. What runs on it continues.
    fn impair_machine(&mut self) {
        let agent = self.some_machine();
        self.record_fault("machine impaired", Endpoint::Agent(agent));
        let mut maybe = |reason: &str| self.bus.rng.bool().then(|| reason.to_owned());
        let conditions = MachineConditions {
            busy_ports: Vec::new(),
            docker: maybe("Docker does not answer"),
            disk: maybe("the disk is full"),
            memory: maybe("memory is exhausted"),
            dns: None,
            firewall: None,
            limits: None,
            is_disk_silent: false,
            is_disk_dead: false,
            processes: None,
            logs: None,
            network: None,
        };
        self.machines[agent].set_conditions(conditions, &mut self.bus);
        let millis = self.bus.between(2_000, 20_000);
        self.bus.after(millis, SimEvent::Fault(NemesisAction::HealMachine(agent)));
    }

    /// Lets the disk of a machine hang. If its agent is killed meanwhile, the next one does not know what was not written.
    fn hang_agent_disk(&mut self) {
        let agent = self.some_machine();
        self.record_fault("agent disk hangs", Endpoint::Agent(agent));
        self.machines[agent].set_disk_hangs(true, &mut self.bus);
        let millis = self.bus.between(500, 20_000);
        if millis > DISK_REPORT_MILLIS {
            self.bus.after(DISK_REPORT_MILLIS, SimEvent::Fault(NemesisAction::ReportAgentDisk(agent)));
        }
        self.bus.after(millis, SimEvent::Fault(NemesisAction::HealAgentDisk(agent)));
    }

    /// Carries out a scheduled action of the nemesis.
    pub fn end_fault(&mut self, action: NemesisAction) {
        match action {
            NemesisAction::HealLinks(links) => self.bus.network.heal(&links),
            NemesisAction::HealNetwork => self.bus.network.link_quality = LinkQuality::GOOD,
            NemesisAction::RestoreDiskSpeed(master) => {
                if let Some(master) = self.masters.get_mut(&master) {
                    master.write_millis_max = FAST_DISK_MILLIS;
                }
            }
            NemesisAction::HealContainers(agent) => {
                self.machines[agent].container_faults = ContainerFaults::default()
            }
            NemesisAction::HealMachine(agent) => {
                self.machines[agent].set_conditions(MachineConditions::default(), &mut self.bus);
            }
            NemesisAction::HealAgentDisk(agent) => self.machines[agent].set_disk_hangs(false, &mut self.bus),
            NemesisAction::ReportAgentDisk(agent) => self.machines[agent].report_silent_disk(&mut self.bus),
            NemesisAction::KillMaster(master)
                if self.faults_ended_at.is_none() && !self.membership_faults.is_paused() =>
            {
                self.kill(master, 4_000);
            }
            NemesisAction::TakeDiskImage(master) if !self.membership_faults.is_paused() => {
                self.take_image(master)
            }
            NemesisAction::RestoreDiskImage
                if self.faults_ended_at.is_none() && !self.membership_faults.is_paused() =>
            {
                self.restore_old_disk()
            }
            NemesisAction::KillMaster(_)
            | NemesisAction::TakeDiskImage(_)
            | NemesisAction::RestoreDiskImage => {}
        }
    }

    /// Ends all faults and stops the clients, so that the cluster can converge.
    pub fn end_all_faults(&mut self) {
        self.bus.record("!", format_args!("all faults end"));
        self.faults_ended_at = Some(self.bus.now);
        self.bus.network.cut_links.clone_from(&self.bus.network.lasting_cuts);
        self.bus.network.link_quality = LinkQuality::GOOD;
        for master in self.masters.values_mut() {
            master.write_millis_max = FAST_DISK_MILLIS;
            if self.membership_faults.may_start(master.id) {
                if master.version != MasterInfo::own_version() {
                    // The last masters are upgraded, too. Until then no task gets what older masters do not know.
                    master.crash(&mut self.bus, "upgraded");
                }
                master.start(&mut self.bus);
            }
        }
        for machine in &mut self.machines {
            machine.container_faults = ContainerFaults::default();
            machine.set_conditions(MachineConditions::default(), &mut self.bus);
            machine.set_disk_hangs(false, &mut self.bus);
            machine.restore_offer(&mut self.bus);
            machine.boot(&mut self.bus);
        }
        self.clients.iter_mut().for_each(|client| client.done = true);
    }
}

fn both_directions(one: Endpoint, other: Endpoint) -> [(Endpoint, Endpoint); 2] {
    [(one, other), (other, one)]
}
