//! The replicated state as `consensus` sees it: entries are commands, snapshots are chunks.
//! Publishes what was applied to the other parts of the master; makes no decisions.

use std::sync::Arc;

use base::ids::MasterId;
use base::time::Timestamp;
use consensus::{ChunkReader, RaftLeadership, RaftStateMachine, SnapshotSource};
use state::{Access, AppliedEntry, DecodedEntries, Event, Outcome, State};
use system::clock;
use tracing::{info, warn};

use crate::context::{Leadership, MasterContext};

/// Shortest time between two log lines about dropped placements.
const DROPPED_LOG_MILLIS: u64 = 10_000;

/// The state, and the changes that have not been published yet.
#[derive(Debug)]
pub struct StateMachine {
    state: State,
    unpublished: Vec<AppliedEntry>,
    decoded: DecodedEntries,
    leadership: RaftLeadership,
    /// The leader that the last log line about it names.
    logged_leader: Option<u64>,
    dropped: DroppedPlacements,
    /// Whether the feature level has risen since [`RaftStateMachine::take_snapshot_request`].
    has_level_risen: bool,
    cluster: Arc<MasterContext>,
}

/// Dropped placements since the last log line, and the time of that line.
#[derive(Debug, Default)]
struct DroppedPlacements {
    count: usize,
    logged_at: Timestamp,
}

impl StateMachine {
    /// Creates an empty state that is published to `cluster`.
    pub fn new(cluster: Arc<MasterContext>) -> Self {
        Self {
            state: State::default(),
            unpublished: Vec::new(),
            decoded: DecodedEntries::default(),
            leadership: RaftLeadership::default(),
            logged_leader: None,
            dropped: DroppedPlacements::default(),
            has_level_risen: false,
            cluster,
        }
    }

    /// Creates the first state of a new cluster. A cluster that serves other machines begins with nothing allowed.
    pub fn founding(cluster: Arc<MasterContext>) -> Self {
        let access = if cluster.tls.is_required() { Access::strict() } else { Access::default() };
        Self { state: State { access, ..State::default() }, ..Self::new(cluster) }
    }
}

impl DroppedPlacements {
    /// Logs how many placements were dropped since the last line, with one of them as an example, unless that
    /// line is less than [`DROPPED_LOG_MILLIS`] old.
    fn record(&mut self, applied: &AppliedEntry) {
        let mut dropped = applied.events.iter().filter_map(|event| match event {
            Event::PlacementDropped { owner, reason } => Some((owner, reason)),
            _ => None,
        });
        let Some((owner, reason)) = dropped.next() else { return };
        self.count += 1 + dropped.count();
        if applied.at.millis_since(self.logged_at) >= DROPPED_LOG_MILLIS {
            let owner = owner.to_string();
            warn!(
                count = self.count,
                owner,
                ?reason,
                "placements dropped: no longer valid when they were applied"
            );
            *self = Self { count: 0, logged_at: applied.at };
        }
    }
}

impl StateMachine {
    /// Publishes the leader, with its address if the state knows it.
    fn publish_leadership(&self) {
        let RaftLeadership { term, leader, leading } = self.leadership;
        let mut leadership = Leadership { term, leading, leader: leader.map(MasterId), leader_http: None };
        let own = self.cluster.options.master_info();
        leadership.leader_http = leadership.leader_info(&self.state, &own).map(|leader| leader.http.clone());
        self.cluster.set_leadership(leadership);
    }

    /// Logs another leader as soon as its name is known: a master that has just joined gets it with the state.
    fn log_leader(&mut self) {
        let RaftLeadership { term, leader, .. } = self.leadership;
        let is_named = |leader: u64| self.state.masters.contains_key(&MasterId(leader));
        match leader {
            _ if leader == self.logged_leader => return,
            Some(leader) if is_named(leader) => {
                info!(term, leader = self.state.master_name(leader), "leader elected");
            }
            Some(_) => return,
            None => info!(term, "leader lost"),
        }
        self.logged_leader = leader;
    }
}

impl RaftStateMachine for StateMachine {
    /// One outcome for each command; empty when the entry could not be read.
    type Output = Vec<Outcome>;

    fn apply(&mut self, index: u64, entry: &[u8]) -> Result<Vec<Outcome>, String> {
        let entry = self.decoded.take(index, entry).map_err(|error| error.to_string())?;
        let level = self.state.feature_level();
        let (outcomes, applied) = self.state.apply(index, entry);
        self.has_level_risen |= self.state.feature_level() > level;
        if applied.events.contains(&Event::TimeSetBack) {
            clock::set_back(self.state.now);
            self.dropped = DroppedPlacements::default();
            info!(to = %self.state.now, "the time of the cluster was set back");
        }
        if self.leadership.leading {
            self.dropped.record(&applied);
        }
        self.unpublished.push(applied);
        Ok(outcomes)
    }

    fn check_entry(&mut self, index: u64, entry: &[u8]) -> Result<(), String> {
        self.decoded.check(index, entry).map_err(|error| error.to_string())
    }

    fn after_apply(&mut self) {
        let moved = |applied: &AppliedEntry| {
            applied.events.iter().any(|event| matches!(event, Event::MastersChanged))
        };
        let moved = self.unpublished.iter().any(moved);
        // Readers compare the times in the state with the clock, which may be behind that of the leader.
        clock::not_before(self.state.now);
        self.cluster.publish(self.state.clone(), self.unpublished.drain(..));
        if moved {
            self.log_leader();
            self.publish_leadership();
        }
    }

    /// After a snapshot, no entry of a lower level is replayed again.
    fn take_snapshot_request(&mut self) -> bool {
        std::mem::take(&mut self.has_level_risen)
    }

    fn freeze(&self) -> Box<dyn SnapshotSource> {
        Box::new(FrozenState(self.state.clone()))
    }

    fn restore(&mut self, _index: u64, chunks: ChunkReader<'_>) -> Result<(), String> {
        let before = self.state.now;
        self.state = State::restore(chunks).map_err(|error| error.to_string())?;
        if self.state.now < before {
            clock::set_back(self.state.now);
        }
        self.unpublished.clear();
        clock::not_before(self.state.now);
        self.cluster.replace_state(self.state.clone());
        self.log_leader();
        self.publish_leadership();
        Ok(())
    }

    fn check_snapshot(chunks: ChunkReader<'_>) -> Result<(), String> {
        State::restore(chunks).map(drop).map_err(|error| error.to_string())
    }

    fn member_name(&self, id: u64) -> String {
        self.state.master_name(id)
    }

    fn leadership_changed(&mut self, leadership: RaftLeadership) {
        self.leadership = leadership;
        if leadership.leading {
            info!(term = leadership.term, "this master leads");
            self.logged_leader = leadership.leader;
        }
        self.log_leader();
        self.publish_leadership();
    }
}

/// A copy of the state that is written into a snapshot.
pub(crate) struct FrozenState(pub State);

impl SnapshotSource for FrozenState {
    fn chunks(self: Box<Self>) -> Box<dyn Iterator<Item = Vec<u8>>> {
        Box::new(self.0.snapshot())
    }
}

#[cfg(test)]
mod tests {
    use state::testing::master_fixture;
    use state::{Command, CommandEntry};

    use super::*;
    use crate::context::options::MasterOptions;

    fn options() -> MasterOptions {
        MasterOptions { advertised_http: "own:80".to_owned(), ..MasterOptions::on_free_ports("m1") }
    }

    #[test]
    fn the_clock_is_never_behind_the_state() {
        let (cluster, _receivers) = MasterContext::new(options());
        let mut machine = StateMachine::new(cluster.clone());
        // The clock of the master that wrote the entry is ahead by a day.
        let at = clock::now().plus_seconds(86_400);
        let batch = CommandEntry { at, seed: 0, commands: Vec::new() };
        machine.apply(1, &batch.encode(state::FeatureLevel::NEWEST)).unwrap();
        machine.after_apply();
        assert!(clock::now() >= at);
        let later = at.plus_seconds(86_400);
        let mut snapshot = State { now: later, ..cluster.state().as_ref().clone() }.snapshot();
        machine.restore(2, &mut snapshot).unwrap();
        assert!(clock::now() >= later);
    }

    #[test]
    fn an_unreadable_entry_or_snapshot_is_refused() {
        let state = State::default();
        assert_eq!(StateMachine::check_snapshot(&mut state.snapshot()), Ok(()));
        assert!(StateMachine::check_snapshot(&mut std::iter::once(b"GSNP".to_vec())).is_err());
        let batch = CommandEntry { at: base::time::Timestamp::default(), seed: 0, commands: Vec::new() };
        let mut entry = batch.encode(state::FeatureLevel::NEWEST);
        let (cluster, _receivers) = MasterContext::new(options());
        let mut machine = StateMachine::new(cluster);
        assert_eq!(machine.check_entry(1, &entry), Ok(()));
        entry[0] = 255;
        let refused = machine.check_entry(1, &entry).unwrap_err();
        assert!(refused.contains("format 255") && refused.contains("upgrade this master"), "{refused}");
    }

    #[test]
    fn a_master_does_not_lead_while_its_leadership_is_suspended() {
        let (cluster, _receivers) = MasterContext::new(options());
        let mut machine = StateMachine::new(cluster.clone());
        let mut report = |term: u64, leading: bool| {
            let leader = leading.then_some(1);
            machine.leadership_changed(RaftLeadership { term, leader, leading });
            cluster.current_leadership()
        };
        assert!(report(4, true).leading);
        cluster.suspend_leadership(true);
        assert_eq!(cluster.current_leadership(), Leadership { term: 4, ..Leadership::default() });
        assert_eq!(report(5, false), Leadership { term: 5, ..Leadership::default() });
        assert_eq!(report(6, true), Leadership { term: 6, ..Leadership::default() });
        cluster.suspend_leadership(false);
        assert!(cluster.current_leadership().leading);
    }

    #[test]
    fn the_leaders_address_may_be_applied_after_its_election() {
        let (cluster, _receivers) = MasterContext::new(options());
        let mut machine = StateMachine::new(cluster.clone());
        let leader = || cluster.watch_leadership().borrow().leader_http.clone();
        let set = |machine: &mut StateMachine, index, http: &str| {
            let info = state::MasterInfo { http: http.to_owned(), ..master_fixture::info("m2") };
            let commands = vec![Command::SetMaster { id: MasterId(2), info }];
            let batch = CommandEntry { at: base::time::Timestamp::default(), seed: 0, commands };
            machine.apply(index, &batch.encode(state::FeatureLevel::NEWEST)).unwrap();
            machine.after_apply();
        };
        machine.leadership_changed(RaftLeadership { term: 3, leader: Some(2), leading: false });
        assert_eq!((leader(), machine.logged_leader), (None, None), "its name is not known yet");
        set(&mut machine, 1, "m2:80");
        assert_eq!((leader().as_deref(), machine.logged_leader), (Some("m2:80"), Some(2)));
        set(&mut machine, 2, "m2:81");
        assert_eq!(leader().as_deref(), Some("m2:81"));
        machine.leadership_changed(RaftLeadership { term: 4, leader: Some(1), leading: true });
        assert_eq!(leader().as_deref(), Some("own:80"));
        machine.leadership_changed(RaftLeadership { term: 5, leader: None, leading: false });
        assert_eq!(leader(), None);
        machine.leadership_changed(RaftLeadership { term: 6, leader: Some(2), leading: false });
        assert_eq!(leader().as_deref(), Some("m2:81"));
        // A snapshot contains addresses as well.
        let mut chunks = machine.freeze().chunks();
        let (other, _receivers) = MasterContext::new(options());
        let mut machine = StateMachine::new(other.clone());
        machine.leadership_changed(RaftLeadership { term: 6, leader: Some(2), leading: false });
        machine.restore(2, &mut chunks).unwrap();
        assert_eq!(other.watch_leadership().borrow().leader_http.as_deref(), Some("m2:81"));
    }
}
