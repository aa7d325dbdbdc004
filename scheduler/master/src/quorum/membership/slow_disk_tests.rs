//! Leaders whose disks are slow or hang: the membership plan runs on real logs, with disks in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::ids::{AgentId, MasterId};
use consensus::RaftHandle;
use consensus::testing::{DiskGate, PATIENCE, TestNetwork, leader, start_member, wait_status};
use diagnosis::measured::master_status;
use state::{Command, Outcome};
use tokio_util::sync::CancellationToken;

use super::{Membership, fixture, hung_disk, rules, service};
use crate::context::MasterContext;
use crate::context::options::MasterOptions;
use crate::replication::proposer;
use crate::replication::state_machine::StateMachine;

const TICK: Duration = Duration::from_millis(40);
const SLOW: Duration = Duration::from_millis(150);

struct ClusterMember {
    cluster: Arc<MasterContext>,
    log: RaftHandle<StateMachine>,
    disk: DiskGate,
}

/// Three masters without REST, agents and connections between masters.
struct SlowDiskCluster {
    network: TestNetwork<StateMachine>,
    members: BTreeMap<u64, ClusterMember>,
    shutdown: CancellationToken,
    acknowledged: BTreeSet<AgentId>,
}

impl SlowDiskCluster {
    fn start() -> Self {
        let (network, shutdown) = (TestNetwork::default(), CancellationToken::new());
        let member = |id: u64| {
            let name = format!("m{id}");
            let (cluster, receivers) = MasterContext::new(MasterOptions::on_free_ports(&name));
            let (log, disk) = start_member(id, StateMachine::new(cluster.clone()), TICK, &network);
            tokio::spawn(proposer::run(receivers.commands, cluster.clone(), log.clone(), shutdown.clone()));
            let membership = Membership::new(cluster.clone(), log.clone(), fixture::info(&name));
            let stop = shutdown.clone();
            let serving = async move {
                tokio::join!(
                    service::maintain(&membership),
                    hung_disk::check_disk(&membership, Path::new("disk"))
                )
            };
            tokio::spawn(async move { stop.run_until_cancelled(serving).await });
            (id, ClusterMember { cluster, log, disk })
        };
        let members = (1..=3).map(member).collect();
        Self { network, members, shutdown, acknowledged: BTreeSet::new() }
    }

    async fn leader(&self) -> u64 {
        leader(self.members.values().map(|member| &member.log)).await
    }

    /// Makes one small change through the current leader. Then each master knows how long all disks take for a commit.
    async fn write(&mut self) {
        let deadline = Instant::now() + PATIENCE;
        while Instant::now() < deadline {
            let cluster = &self.members[&self.leader().await].cluster;
            let info = state::testing::fixture::info("a", "");
            if let Ok(outcome) = cluster.propose(Command::RegisterAgent { id: None, info }).await {
                let Outcome::Registered { id } = outcome else { panic!("{outcome:?}") };
                assert!(self.acknowledged.insert(id), "the same id was given twice");
                self.exchange_commit_times();
                return;
            }
        }
        panic!("no master accepts a change");
    }

    /// Does what masters do every few seconds over their connections.
    fn exchange_commit_times(&self) {
        let time = |(id, member): (&u64, &ClusterMember)| {
            Some((MasterId(*id), member.log.status().borrow().commit_time?))
        };
        let times: BTreeMap<_, _> = self.members.iter().filter_map(time).collect();
        self.members.values().for_each(|member| member.cluster.disks.set_commit_times(times.clone()));
    }

    /// Checks that every acknowledged change is on all masters.
    async fn end(self) {
        for ClusterMember { cluster, log, .. } in self.members.values() {
            let has_all = || {
                let state = cluster.state();
                self.acknowledged.iter().all(|id| state.agents.contains_key(id))
            };
            wait_status(log, |_| has_all()).await;
        }
        self.shutdown.cancel();
        self.network.close();
        for member in self.members.into_values() {
            member.log.shutdown().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_is_slow_gives_leadership_away() {
    let mut group = SlowDiskCluster::start();
    let deadline = Instant::now() + PATIENCE;
    // Each leader's disk is slow until one leads by a transfer: on a busy machine another one may be elected
    // before.
    let (begun, mut former) = (Instant::now(), 0);
    let successor = loop {
        let leads = group.leader().await;
        if group.members[&leads].log.status().borrow().by_transfer {
            break leads;
        }
        former = leads;
        for (id, member) in &group.members {
            member.disk.slow(if *id == leads { SLOW } else { Duration::ZERO });
        }
        group.write().await;
        assert!(Instant::now() < deadline, "the leader with the slow disk still leads");
    };
    println!("leadership transferred after {:.1} s", begun.elapsed().as_secs_f64());
    let commits = group.members[&former].log.status().borrow().commit_stats.count;
    assert!(commits >= 20, "{commits} commits are too few for a mean");
    let (writes, begun) = (20, Instant::now());
    for _ in 0..writes {
        group.write().await;
    }
    println!("{writes} writes in {:.3} s", begun.elapsed().as_secs_f64());
    assert!(begun.elapsed() < SLOW * writes, "writes are still slow after the transfer");
    assert!(group.members[&successor].log.status().borrow().commit_stats.count > 0);
    group.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_not_transferred_where_all_disks_are_slow() {
    let mut group = SlowDiskCluster::start();
    group.leader().await;
    group.members.values().for_each(|member| member.disk.slow(SLOW));
    let deadline = Instant::now() + PATIENCE;
    // The leader checks its disk five times a second, so it has done so when some more changes are made.
    let mut checked = 0;
    while checked < 5 {
        group.write().await;
        let leads = group.leader().await;
        let ClusterMember { cluster, log, .. } = &group.members[&leads];
        assert!(!log.status().borrow().by_transfer, "the disk of member {leads} is no faster");
        let times = cluster.disks.commit_times();
        checked += u32::from(times.len() == 3 && times.values().all(|time| master_status::is_slow(*time)));
        assert!(Instant::now() < deadline, "the disks are not known to be slow: {times:?}");
    }
    group.end().await;
}

async fn wait_until(what: &str, is_so: impl Fn() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_so() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        tokio::time::sleep(TICK).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_hangs_does_not_lead_and_follows_when_it_answers() {
    let mut group = SlowDiskCluster::start();
    group.write().await;
    let old = group.leader().await;
    let ClusterMember { cluster: hung, log, disk } = &group.members[&old];
    disk.hang(true);
    // The log's thread waits for the disk with the first change.
    let info = state::testing::fixture::info("b", "");
    let change = hung.propose(Command::RegisterAgent { id: None, info });
    let (_outcome, ()) = tokio::join!(change, async {
        wait_until("the disk hangs", || hung.disks.hung_for().is_some()).await;
        wait_until("the leader steps down", || !hung.current_leadership().leading).await;
        let others = group.members.iter().filter(|(id, _)| **id != old);
        let new = leader(others.map(|(_, member)| &member.log)).await;
        let new = &group.members[&new].cluster;
        wait_until("another master leads", || new.current_leadership().leading).await;
        disk.hang(false);
    });
    wait_until("the master takes part again", || !hung.is_leadership_suspended()).await;
    assert_eq!(hung.disks.hung_for(), None);
    wait_status(log, |status| !status.leading).await;
    group.write().await;
    group.end().await;
}

/// The leader has heard from it a moment ago, and does not know that it hangs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_goes_to_the_next_master_if_the_first_one_hangs() {
    let mut group = SlowDiskCluster::start();
    group.write().await;
    let old = group.leader().await;
    let ClusterMember { cluster, log, .. } = &group.members[&old];
    let membership = Membership::new(cluster.clone(), log.clone(), fixture::info("m"));
    wait_status(log, |status| status.progress.iter().filter(|member| member.active).count() == 3).await;
    let hung = membership.view(|view| rules::successor(view, None, &[])).unwrap().expect("another master");
    group.members[&hung].disk.hang(true);
    assert_eq!(membership.transfer_leadership(None).await, Ok(()));
    let next = group.members.iter().find(|(id, _)| ![old, hung].contains(*id)).expect("the third master");
    wait_status(&next.1.log, |status| status.leading).await;
    group.members[&hung].disk.hang(false);
    drop(membership);
    group.end().await;
}
