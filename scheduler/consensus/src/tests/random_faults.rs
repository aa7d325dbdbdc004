//! Groups under random faults: messages are lost, duplicated and reordered, nodes crash and start, links are
//! cut, members are replaced, and leadership is transferred. No acknowledged entry may be lost, and in the
//! end all members agree.

use super::group::TestGroup;
use crate::store::DiskFault;
use crate::{DeliveryReport, MemberChange};

struct RandomFaults {
    group: TestGroup,
    source: fastrand::Rng,
    /// Tickets and texts of all proposals.
    sent: Vec<(u64, String)>,
    /// Id of the next new member; 0 if the members never change.
    next_member: u64,
    reads: Vec<u64>,
    changes: Vec<u64>,
}

/// What happened in a run.
#[derive(Debug, PartialEq, Eq)]
struct FaultsOutcome {
    trace: u32,
    acknowledged: usize,
    reads: usize,
    changes: usize,
}

fn run_seed(voters: u64, seed: u64, steps: usize, changing: bool) -> FaultsOutcome {
    let next_member = if changing { voters + 1 } else { 0 };
    let mut faults = RandomFaults {
        group: TestGroup::new(voters, seed),
        source: fastrand::Rng::with_seed(seed),
        sent: Vec::new(),
        next_member,
        reads: Vec::new(),
        changes: Vec::new(),
    };
    for step in 0..steps {
        faults.step(step);
    }
    faults.heal();
    faults.outcome(seed)
}

impl RandomFaults {
    fn step(&mut self, step: usize) {
        let Self { group, source, .. } = self;
        let waiting = group.messages.0.lock().len();
        let ids: Vec<u64> = group.members.keys().copied().collect();
        let id = *source.choice(&ids).unwrap();
        let leader = group.leader().unwrap_or(id);
        match source.u16(..1000) {
            0..700 if waiting > 0 => group.deliver(source.usize(..waiting)),
            700..715 if waiting > 0 => self.lose(waiting),
            715..725 if waiting > 0 => {
                let copy = group.messages.0.lock()[source.usize(..waiting)].clone();
                group.messages.0.lock().push(copy);
            }
            725..790 => {
                let text = format!("{step}");
                self.sent.push((group.propose(leader, &[&text]), text));
            }
            790..810 => self.reads.push(group.read(leader)),
            810..820 => self.change(leader, id),
            820..823 => drop(group.ask(leader, |node, ticket| node.transfer_leadership(ticket, id))),
            823..828 => {
                let fault = *source
                    .choice(&[DiskFault::Fail, DiskFault::FailAfterSync, DiskFault::FailHalfway])
                    .unwrap();
                group.members[&id].disk.inject(fault);
            }
            828..860 if group.members[&id].node.is_none() => group.start(id),
            860..864 => group.isolate(id),
            864..890 => group.cut_links.clear(),
            890..893 => group.crash(id),
            _ => group.tick(),
        }
    }

    /// Loses a message. If it is a snapshot, the transport mostly reports that.
    fn lose(&mut self, waiting: usize) {
        let envelope = self.group.messages.0.lock().remove(self.source.usize(..waiting));
        if envelope.0.has_snapshot() && self.source.u8(..4) > 0 {
            self.group.report(envelope.0.from, envelope.0.to, DeliveryReport::SnapshotLost);
        }
    }

    fn change(&mut self, leader: u64, id: u64) {
        let Some(members) = self.group.node(leader).map(|node| node.status().members) else { return };
        if self.next_member == 0 {
            return;
        }
        let change = match (members.learners.first(), members.voters.len()) {
            (Some(learner), _) if members.voters.contains(&id) => {
                MemberChange::Promote { id: *learner, replacing: Some(id) }
            }
            (Some(learner), _) => MemberChange::Promote { id: *learner, replacing: None },
            (None, 4..) => MemberChange::Remove(id),
            (None, _) => {
                self.group.join(self.next_member, &[]);
                self.next_member += 1;
                MemberChange::AddLearner(self.next_member - 1)
            }
        };
        self.changes.push(self.group.change(leader, change));
    }

    /// Ends all faults. The group must then agree and accept proposals again. Removed members are dropped.
    fn heal(&mut self) {
        let group = &mut self.group;
        group.cut_links.clear();
        for id in group.members.keys().copied().collect::<Vec<_>>() {
            group.crash(id);
            group.start(id);
        }
        group.elected();
        group.run(60);
        let leader = group.elected();
        let members = group.node(leader).unwrap().status().members;
        assert!(members.outgoing.is_empty(), "still between two configurations: {members:?}");
        group.members.retain(|id, _| members.voters.contains(id) || members.learners.contains(id));
        let last = group.propose(leader, &["last"]);
        let read = group.read(leader);
        group.run(60);
        assert!(group.answers[&last].is_ok() && group.answers[&read].is_ok());
        group.assert_equal();
    }

    fn outcome(self, seed: u64) -> FaultsOutcome {
        let Self { group, sent, reads, changes, .. } = self;
        let texts = group.texts(*group.members.keys().next().unwrap());
        let done = |ticket: &u64| group.answers.get(ticket).is_some_and(Result::is_ok);
        let acknowledged: Vec<_> = sent.iter().filter(|(ticket, _)| done(ticket)).collect();
        for (_, text) in &acknowledged {
            assert!(texts.contains(text), "seed {seed}: acknowledged {text} is lost");
        }
        FaultsOutcome {
            trace: group.trace.finalize(),
            acknowledged: acknowledged.len(),
            reads: reads.iter().filter(|ticket| done(ticket)).count(),
            changes: changes.iter().filter(|ticket| done(ticket)).count(),
        }
    }
}

/// Runs several seeds, and checks that enough was acknowledged for a loss to be noticed.
fn run_seeds(voters: u64, seeds: std::ops::Range<u64>, changing: bool) {
    let outcomes: Vec<_> = seeds.map(|seed| run_seed(voters, seed, 3000, changing)).collect();
    let sum = |part: fn(&FaultsOutcome) -> usize| outcomes.iter().map(part).sum::<usize>();
    let acknowledged = sum(|outcome| outcome.acknowledged);
    let (reads, changes) = (sum(|outcome| outcome.reads), sum(|outcome| outcome.changes));
    println!("{acknowledged} entries, {reads} reads, {changes} changes of the members");
    assert!(acknowledged > 30 * outcomes.len() && reads > outcomes.len(), "{acknowledged} {reads}");
    assert!(!changing || changes > outcomes.len(), "{changes}");
}

#[test]
fn three_lose_nothing_acknowledged_and_end_in_agreement() {
    run_seeds(3, 0..30, false);
}

#[test]
fn five_lose_nothing_acknowledged_and_end_in_agreement() {
    run_seeds(5, 100..115, false);
}

#[test]
fn members_come_and_go_and_nothing_acknowledged_is_lost() {
    run_seeds(3, 200..240, true);
}

#[test]
fn the_same_seed_gives_the_same_messages() {
    assert_eq!(run_seed(3, 77, 2000, true), run_seed(3, 77, 2000, true));
    assert_ne!(run_seed(3, 77, 2000, true).trace, run_seed(3, 78, 2000, true).trace);
}
