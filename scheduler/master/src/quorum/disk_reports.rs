//! Measures this master's disk and asks the other masters for their reports: the space that each has left (a new leader has to
//! know why the last one has ended), how long its disk takes for a commit, what its clock shows, what time it is for the
//! leader, and whether it reaches the leader's REST API.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base::ids::MasterId;
use diagnosis::measured::master_status::{MasterRole, MasterStatus, is_full};
use system::clock::{self, JumpDetector};
use system::disk_space::DiskSpace;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::context::MasterContext;
use crate::quorum::peers::Peers;
use crate::quorum::peers::wire::DiskReport;

/// Time between two measurements. A disk can fill up within seconds, and while the disk of the leader is slow, every change is
/// slow until the leader knows a master with a faster one. A measurement is cheap: one system call, and a short connection to
/// each other master.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Measures the disk of `data_dir`, and asks for those of the other masters, until `shutdown`.
pub async fn run(
    cluster: Arc<MasterContext>,
    peers: Arc<Peers>,
    data_dir: PathBuf,
    shutdown: CancellationToken,
) {
    tokio::select! {
        () = shutdown.cancelled() => {}
        () = measure(&cluster, &peers, &data_dir) => {}
    }
}

async fn measure(cluster: &MasterContext, peers: &Peers, data_dir: &Path) {
    cluster.clocks.is_unchecked.send_replace(true);
    let mut leaderships = cluster.watch_leadership();
    loop {
        let dir = data_dir.to_owned();
        // A disk that hangs must not hold up a thread of the runtime.
        let own = system::tasks::spawn_blocking(move || DiskSpace::of(&dir)).await;
        let own = own.ok().and_then(Result::ok).map(|space| (peers.own_id(), space));
        let publish = |answers| {
            let (state, before) = (cluster.state(), cluster.disks.spaces());
            let all = with_last_answers(answers, &before, |id| state.masters.contains_key(id));
            cluster.disks.spaces.store(Arc::new(all.into_iter().chain(own).collect()));
        };
        // Other masters may ask for the space of this disk while this master waits for their answers.
        publish(BTreeMap::new());
        let own_time = peers.commit_time().map(|time| (peers.own_id(), time));
        let asked_at = Instant::now();
        let has_led = leaderships.borrow_and_update().leading;
        let reports = peers.disk_reports().await;
        let is_compared = compare_clocks(cluster, peers, asked_at, &reports);
        // A leader whose peers do not say their time has to go on with its own.
        if is_compared || has_led {
            cluster.clocks.is_unchecked.send_replace(false);
        }
        if let Some(clock) = leader_clock(asked_at, &reports) {
            cluster.leader_clock.store(Some(Arc::new(clock)));
        }
        let blocked = reports.iter().filter(|(_, report)| report.cannot_proxy);
        cluster.leader_probes.set_failed_masters(blocked.map(|(id, _)| *id).collect());
        let times = reports.iter().filter_map(|(id, report)| Some((*id, report.commit_time?)));
        cluster.disks.set_commit_times(times.chain(own_time).collect());
        publish(reports.into_iter().map(|(id, report)| (id, report.space)).collect());
        let is_leading = cluster.current_leadership().leading;
        let masters = if is_leading { cluster.masters().await.unwrap_or_default() } else { Vec::new() };
        cluster.disks.set_scarce(indispensable_with_full_disk(&masters));
        let is_unchecked = *cluster.clocks.is_unchecked.borrow();
        tokio::select! {
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
            Ok(()) = leaderships.changed(), if is_unchecked => {}
        }
    }
}

/// Compares the clock of this machine with those in the answers to a question of the time `asked_at`. Returns false if there are
/// other masters, and none has answered.
fn compare_clocks(
    cluster: &MasterContext,
    peers: &Peers,
    asked_at: Instant,
    reports: &BTreeMap<MasterId, DiskReport>,
) -> bool {
    let readings =
        reports.iter().filter_map(|(id, report)| Some((*id, (report.machine_time?, asked_at.into_std()))));
    let own = (peers.own_id(), (clock::wall(), std::time::Instant::now()));
    cluster.clocks.set(readings.chain([own]).collect());
    if reports.is_empty() && !peers.other_masters().is_empty() {
        return false;
    }
    let others: Vec<_> = reports.keys().filter_map(|id| cluster.clocks.time_of(*id)).collect();
    clock::compare_with(&others, cluster.state().now);
    true
}

/// Returns the clock of the leader, if it has answered a question of the time `asked_at`. This copy is fast by the time that the
/// answer took, so that no time in the state is later than what it shows.
fn leader_clock(asked_at: Instant, reports: &BTreeMap<MasterId, DiskReport>) -> Option<JumpDetector> {
    let time = reports.values().find_map(|report| report.cluster_time)?;
    Some(JumpDetector::new(asked_at.into_std(), time))
}

/// Adds the last answers of masters that do not answer now. A full disk may be why such a master has ended.
fn with_last_answers(
    mut answers: BTreeMap<MasterId, DiskSpace>,
    before: &BTreeMap<MasterId, DiskSpace>,
    is_known: impl Fn(&MasterId) -> bool,
) -> BTreeMap<MasterId, DiskSpace> {
    for (id, space) in before.iter().filter(|(id, _)| is_known(id)) {
        answers.entry(*id).or_insert(*space);
    }
    answers
}

/// Returns the names of the masters whose disks are nearly full, if the others that can be reached are no majority.
fn indispensable_with_full_disk(masters: &[MasterStatus]) -> Option<String> {
    let is_full = |master: &MasterStatus| master.disk.as_ref().is_some_and(is_full);
    let voters: Vec<_> = masters.iter().filter(|master| master.role == MasterRole::Voter).collect();
    let (full, others): (Vec<&MasterStatus>, Vec<&MasterStatus>) =
        voters.iter().copied().partition(|master| is_full(master));
    let remaining = others.iter().filter(|master| master.reachable != Some(false)).count();
    let is_majority = 2 * remaining > voters.len();
    let names = full.iter().map(|master| master.name()).collect::<Vec<_>>().join(", ");
    (!names.is_empty() && !is_majority).then_some(names)
}

#[cfg(test)]
mod tests {
    use base::time::Timestamp;
    use consensus::testing::{TestNetwork, start_member};
    use diagnosis::measured::master_status::shortage;
    use state::testing::master_fixture::info;

    use super::*;
    use crate::context::options::MasterOptions;
    use crate::quorum::membership::Membership;
    use crate::quorum::peers::PeerTransport;
    use crate::replication::state_machine::StateMachine;

    const MIB: u64 = 1 << 20;

    fn with_free(id: u64, free_mib: u64) -> MasterStatus {
        let disk = DiskSpace { total_bytes: 1000 * MIB, free_bytes: free_mib * MIB, ..DiskSpace::default() };
        MasterStatus {
            id: MasterId(id),
            info: Some(info(&format!("m{id}"))),
            role: MasterRole::Voter,
            leader: id == 1,
            reachable: Some(true),
            is_of_other_cluster: false,
            cannot_proxy: false,
            clock_offset_millis: None,
            behind: Some(0),
            disk: Some(disk),
            commit_time: None,
            log_stats: None,
        }
    }

    fn scarce(free_mib: &[u64]) -> Option<String> {
        let masters: Vec<_> = (1..).zip(free_mib).map(|(id, free)| with_free(id, *free)).collect();
        indispensable_with_full_disk(&masters)
    }

    #[test]
    fn nothing_is_added_if_the_masters_with_full_disks_are_needed_for_a_majority() {
        assert_eq!(scarce(&[50]), None);
        assert_eq!(scarce(&[49]).as_deref(), Some("m1"));
        assert_eq!(scarce(&[500, 49]).as_deref(), Some("m2"));
        assert_eq!(scarce(&[49, 500, 500]), None, "the others go on");
        assert_eq!(scarce(&[49, 500, 49]).as_deref(), Some("m1, m3"));
        assert_eq!(scarce(&[]), None);
    }

    #[test]
    fn masters_that_are_lost_already_count_as_well() {
        let lost = |id| MasterStatus { reachable: Some(false), ..with_free(id, 500) };
        let mut masters = vec![with_free(1, 500), with_free(2, 49), lost(3)];
        assert_eq!(indispensable_with_full_disk(&masters).as_deref(), Some("m2"));
        masters[1] = with_free(2, 500);
        assert_eq!(indispensable_with_full_disk(&masters), None);
        // An earlier version does not say how much space its disk has.
        let silent = MasterStatus { disk: None, ..with_free(3, 0) };
        assert_eq!(indispensable_with_full_disk(&[with_free(1, 500), with_free(2, 49), silent]), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_of_the_free_space_is_known_within_seconds() {
        let (cluster, _) = MasterContext::new(MasterOptions::on_free_ports("m1"));
        let (machine, network) = (StateMachine::new(cluster.clone()), TestNetwork::default());
        let (log, _) = start_member(1, machine, Duration::from_millis(100), &network);
        let membership = Membership::new(cluster.clone(), log.clone(), info("m1"));
        let (transport, shutdown) = (PeerTransport::new().0, CancellationToken::new());
        let peers = Peers::new(cluster.clone(), log, membership, transport, Vec::new(), shutdown.clone());
        let scratch = tempfile::tempdir().unwrap();
        let data_dir = scratch.path().join("m1");
        tokio::spawn(run(cluster.clone(), peers, data_dir.clone(), shutdown));
        // The first measurement finds no directory.
        tokio::time::sleep(Duration::from_secs(1)).await;
        std::fs::create_dir(&data_dir).unwrap();
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert!(cluster.disks.spaces().contains_key(&MasterId(1)));
        network.close();
    }

    #[test]
    fn the_disk_of_a_master_that_has_ended_is_still_known() {
        let spaces = |free: &[(u64, u64)]| -> BTreeMap<MasterId, DiskSpace> {
            free.iter()
                .map(|(id, free_mib)| (MasterId(*id), with_free(*id, *free_mib).disk.unwrap()))
                .collect()
        };
        let before = spaces(&[(1, 500), (2, 0), (3, 400)]);
        let merged = with_last_answers(spaces(&[(1, 300)]), &before, |id| *id != MasterId(3));
        assert_eq!(merged, spaces(&[(1, 300), (2, 0)]), "the third one was removed");
    }

    /// Otherwise all delays and deadlines would be over at the election.
    #[test]
    fn a_master_knows_by_how_much_its_clock_is_ahead_of_that_of_the_leader() {
        let report = |millis: Option<u64>| DiskReport {
            space: DiskSpace::default(),
            commit_time: None,
            cluster_time: millis.map(Timestamp::from_millis),
            cannot_proxy: false,
            machine_time: None,
        };
        let (asked_at, follower) = (Instant::now(), (MasterId(1), report(None)));
        assert!(leader_clock(asked_at, &[follower].into()).is_none());
        let reports = [follower, (MasterId(2), report(Some(1_000)))].into();
        for (now, ahead) in [(601_000 + 5_000, 600_000), (1_000 + 5_000, 0), (2_000, 0)] {
            let mut clock = leader_clock(asked_at, &reports).unwrap();
            let elected_at = asked_at.into_std() + Duration::from_secs(5);
            assert_eq!(clock.observe(elected_at, Timestamp::from_millis(now)), ahead);
        }
    }

    #[test]
    fn a_shortage_is_reported_before_anything_is_refused() {
        let text = |free_mib| shortage(&with_free(1, free_mib).disk.unwrap());
        assert_eq!(text(100), None);
        assert_eq!(text(99).as_deref(), Some("its disk is nearly full: 99 of 1000 MiB available"));
    }
}
