//! Decides from a seed which faults happen and when, before the cluster starts. It does no I/O.
//!
//! Two tracks run side by side, one for masters and one for agents. Within a track each fault ends before the
//! next one starts, so at most one master is missing at a time, except when all are killed at once. Each
//! track draws its faults from a shuffled deck, so that every kind of fault occurs regularly.

use std::fmt;
use std::time::Duration;

use fastrand::Rng;

/// The master that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MasterChoice {
    /// The master that leads when the fault starts.
    Leader,
    /// The master with this number, counted from 0.
    Number(u8),
}

/// A fault of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The master is killed with SIGKILL and restarted at the end.
    KillMaster(MasterChoice),
    /// The master is stopped with SIGSTOP and continues at the end.
    StopMaster(MasterChoice),
    /// All masters are killed at once and restarted at the end.
    KillAllMasters,
    /// The master is disconnected from all nodes; clients still reach it.
    IsolateMaster(MasterChoice),
    /// Packets from the master reach no node.
    DropSent(MasterChoice),
    /// Packets from other nodes do not reach the master.
    DropReceived(MasterChoice),
    /// The master and the last agent are disconnected from all other nodes.
    Split(MasterChoice),
    /// Packets from the master are delayed.
    SlowMaster(MasterChoice),
    /// Leadership is transferred to another master through the API.
    Transfer,
    /// The master loses its disk and joins again.
    ReplaceMaster(MasterChoice),
    /// The agent is killed with SIGKILL; its tasks keep running.
    KillAgent(u8),
    /// The agent is stopped with SIGSTOP; its tasks keep running.
    StopAgent(u8),
    /// The agent and all its tasks are killed at once.
    PowerOff(u8),
    /// The agent is disconnected from all nodes.
    IsolateAgent(u8),
}

/// A fault with its start and duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FaultStep {
    /// Time since the start of the script.
    pub at: Duration,
    /// Time until the fault ends.
    pub lasts: Duration,
    /// The fault.
    pub fault: Fault,
}

/// Returns the script of a seed. The first agent gets no faults, because its tasks show how faults of masters
/// affect tasks.
pub fn script(seed: u64, length: Duration, masters: u8, agents: u8) -> Vec<FaultStep> {
    let mut rng = Rng::with_seed(seed);
    let mut steps = track(&mut rng.fork(), length, |rng| master_deck(rng, masters));
    replace_once(&mut rng, &mut steps, masters);
    if agents > 1 {
        steps.extend(track(&mut rng.fork(), length, |rng| agent_deck(rng, agents)));
    }
    steps.sort_by_key(|step| step.at);
    steps
}

/// Returns consecutive steps with a pause after each, until the time is over.
fn track(rng: &mut Rng, length: Duration, deck: impl Fn(&mut Rng) -> Vec<Fault>) -> Vec<FaultStep> {
    let mut steps: Vec<FaultStep> = Vec::new();
    let mut left = Vec::new();
    loop {
        let earliest = steps.last().map_or(Duration::from_secs(2), |last| last.at + last.lasts);
        let at = earliest + Duration::from_millis(rng.u64(1000..4000));
        if left.is_empty() {
            left = deck(rng);
        }
        let Some(fault) = left.pop() else { return steps };
        let lasts = Duration::from_millis(rng.u64(fault.length()));
        if at + lasts > length {
            return steps;
        }
        steps.push(FaultStep { at, lasts, fault });
    }
}

/// Chooses a master. Every second choice is the leader, whose faults have the most effect.
fn choose_master(rng: &mut Rng, masters: u8) -> MasterChoice {
    if rng.bool() { MasterChoice::Leader } else { MasterChoice::Number(rng.u8(0..masters)) }
}

fn master_deck(rng: &mut Rng, masters: u8) -> Vec<Fault> {
    let mut deck = vec![
        Fault::KillMaster(MasterChoice::Leader),
        Fault::KillMaster(choose_master(rng, masters)),
        Fault::StopMaster(MasterChoice::Leader),
        Fault::StopMaster(choose_master(rng, masters)),
        Fault::KillAllMasters,
        Fault::IsolateMaster(MasterChoice::Leader),
        Fault::IsolateMaster(choose_master(rng, masters)),
        Fault::DropSent(choose_master(rng, masters)),
        Fault::DropReceived(choose_master(rng, masters)),
        Fault::Split(choose_master(rng, masters)),
        Fault::SlowMaster(choose_master(rng, masters)),
        Fault::Transfer,
    ];
    // A single master has no other master to transfer leadership to.
    deck.retain(|fault| masters > 1 || !matches!(fault, Fault::Transfer));
    rng.shuffle(&mut deck);
    deck
}

fn agent_deck(rng: &mut Rng, agents: u8) -> Vec<Fault> {
    let mut deck: Vec<Fault> = (1..agents)
        .flat_map(|agent| {
            [Fault::KillAgent, Fault::StopAgent, Fault::PowerOff, Fault::IsolateAgent]
                .map(|fault| fault(agent))
        })
        .collect();
    rng.shuffle(&mut deck);
    deck
}

/// Replaces one fault in the middle of the script by the loss of a master's disk. A transfer is not replaced,
/// because it takes no time in which a master could be restarted.
fn replace_once(rng: &mut Rng, steps: &mut [FaultStep], masters: u8) {
    let middle = steps.len() / 2;
    let mut later = steps.iter_mut().skip(middle);
    if masters > 1
        && let Some(step) = later.find(|step| step.fault != Fault::Transfer)
    {
        step.fault = Fault::ReplaceMaster(choose_master(rng, masters));
    }
}

impl Fault {
    /// Returns the range of the duration of the fault, in milliseconds.
    fn length(self) -> std::ops::Range<u64> {
        match self {
            Self::Transfer => 0..1,
            Self::KillMaster(_) | Self::KillAllMasters | Self::KillAgent(_) => 200..4000,
            // About every second one lasts longer than the time after which an agent counts as unreachable.
            Self::StopAgent(_) | Self::IsolateAgent(_) | Self::PowerOff(_) => 4000..16_000,
            _ => 1500..6000,
        }
    }

    /// Returns whether the fault disconnects nodes.
    pub fn is_partition(self) -> bool {
        matches!(
            self,
            Self::IsolateMaster(_)
                | Self::DropSent(_)
                | Self::DropReceived(_)
                | Self::Split(_)
                | Self::IsolateAgent(_)
        )
    }

    /// Returns whether the fault kills processes.
    pub fn is_kill(self) -> bool {
        matches!(
            self,
            Self::KillMaster(_)
                | Self::KillAllMasters
                | Self::ReplaceMaster(_)
                | Self::KillAgent(_)
                | Self::PowerOff(_)
        )
    }
}

impl fmt::Display for MasterChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leader => write!(f, "the leader"),
            Self::Number(place) => write!(f, "m{}", place + 1),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::KillMaster(pick) => write!(f, "kill {pick}"),
            Self::StopMaster(pick) => write!(f, "stop {pick}"),
            Self::KillAllMasters => write!(f, "kill all masters"),
            Self::IsolateMaster(pick) => write!(f, "isolate {pick}"),
            Self::DropSent(pick) => write!(f, "drop packets from {pick}"),
            Self::DropReceived(pick) => write!(f, "drop packets to {pick}"),
            Self::Split(pick) => write!(f, "split {pick} and the last agent from the others"),
            Self::SlowMaster(pick) => write!(f, "slow the link of {pick}"),
            Self::Transfer => write!(f, "transfer leadership"),
            Self::ReplaceMaster(pick) => write!(f, "lose the disk of {pick}"),
            Self::KillAgent(agent) => write!(f, "kill a{}", agent + 1),
            Self::StopAgent(agent) => write!(f, "stop a{}", agent + 1),
            Self::PowerOff(agent) => write!(f, "power off a{}", agent + 1),
            Self::IsolateAgent(agent) => write!(f, "isolate a{}", agent + 1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEN_MINUTES: Duration = Duration::from_secs(600);

    #[test]
    fn equal_seeds_give_equal_scripts() {
        assert_eq!(script(7, TEN_MINUTES, 3, 3), script(7, TEN_MINUTES, 3, 3));
        assert_ne!(script(7, TEN_MINUTES, 3, 3), script(8, TEN_MINUTES, 3, 3));
    }

    #[test]
    fn a_script_of_ten_minutes_has_every_fault_and_ends_in_time() {
        for seed in 0..50 {
            let steps = script(seed, TEN_MINUTES, 3, 3);
            let kinds: std::collections::BTreeSet<String> = steps
                .iter()
                .map(|step| format!("{:?}", step.fault).split('(').next().unwrap_or_default().to_owned())
                .collect();
            assert_eq!(kinds.len(), 14, "seed {seed}: {kinds:?}");
            let replaced = steps.iter().filter(|step| matches!(step.fault, Fault::ReplaceMaster(_)));
            let durations: Vec<Duration> = replaced.map(|step| step.lasts).collect();
            assert!(
                durations.len() == 1 && durations[0] >= Duration::from_millis(200),
                "seed {seed}: {durations:?}"
            );
            assert!(steps.iter().all(|step| step.at + step.lasts <= TEN_MINUTES), "seed {seed}");
            assert!(steps.is_sorted_by_key(|step| step.at), "seed {seed}");
        }
    }

    #[test]
    fn the_first_agent_is_left_alone_and_tracks_do_not_overlap() {
        let of_agent = |fault: Fault| match fault {
            Fault::KillAgent(agent)
            | Fault::StopAgent(agent)
            | Fault::PowerOff(agent)
            | Fault::IsolateAgent(agent) => Some(agent),
            _ => None,
        };
        for seed in 0..50 {
            let steps = script(seed, TEN_MINUTES, 5, 4);
            assert!(steps.iter().all(|step| of_agent(step.fault) != Some(0)));
            let (agents, masters): (Vec<_>, Vec<_>) =
                steps.into_iter().partition(|step| of_agent(step.fault).is_some());
            for track in [agents, masters] {
                assert!(track.windows(2).all(|two| two[0].at + two[0].lasts < two[1].at), "seed {seed}");
            }
        }
    }
}
