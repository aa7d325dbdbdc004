//! Tests of several masters in one process, with real sockets and disks: joining, removal, crashes and
//! restarts.

mod closed_port;
mod old_documents;
mod refused_masters;
mod startup;

use std::time::Duration;

use base::ids::MasterId;
use diagnosis::measured::master_status::{MasterRole, MasterStatus};
use gantry_tests::in_process::{TestMasters, with_timeout};
use master::context::{CommandError, MembershipError};
use scheduler::master::MasterStart;

#[tokio::test]
async fn three_masters_survive_the_crash_of_one() {
    let mut masters = TestMasters::three().await;
    let first = masters.leader().await;
    masters.store_app(first, "/one").await;
    for index in 0..3 {
        masters.wait_for_app(index, "/one").await;
    }
    // All masters know the address of the leader, and only the leader confirms a read.
    let http = masters[first].cluster().options.advertised_http.clone();
    for index in 0..3 {
        let mut leadership = masters[index].cluster().watch_leadership();
        let known = with_timeout(
            "the leader is known",
            leadership.wait_for(|now| now.leader_http.as_ref() == Some(&http)),
        )
        .await;
        assert!(known.is_ok());
    }
    let other = (first + 1) % 3;
    assert_eq!(masters[other].cluster().read_barrier().await, Err(CommandError::NotLeader));

    let dir = masters.crash(first);
    let second = masters.leader().await;
    assert_ne!(first, second);
    masters.store_app(second, "/two").await;
    // The old leader restarts at another address, announces it to the others, and catches up.
    masters.start(first, dir, MasterStart::Existing).await;
    masters.wait_for_app(first, "/two").await;
    let rpc = masters[first].cluster().options.rpc;
    masters
        .wait_for_members(|masters| {
            masters.iter().any(|master| master.info.as_ref().is_some_and(|info| info.rpc == rpc))
        })
        .await;
    masters.stop().await;
}

#[tokio::test]
async fn each_master_knows_how_much_space_the_disks_of_all_have_and_how_fast_they_are() {
    let masters = TestMasters::three().await;
    // The time for a commit is a mean of twenty.
    let leader = masters.leader().await;
    for number in 0..30 {
        masters.store_app(leader, &format!("/app-{number}")).await;
    }
    let is_known = |master: &MasterStatus| {
        master.disk.is_some_and(|disk| disk.total_bytes > 0) && master.commit_time.is_some()
    };
    for index in 0..3 {
        let asking = async {
            loop {
                let list = masters[index].cluster().masters().await.unwrap();
                if list.len() == 3 && list.iter().all(is_known) {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        with_timeout("the master knows all disks", asking).await;
    }
    masters.stop().await;
}

#[tokio::test]
async fn a_master_that_lost_its_disk_is_replaced_by_a_new_one_of_its_name() {
    let mut masters = TestMasters::three().await;
    let leader = masters.leader().await;
    masters.store_app(leader, &large("/one")).await;
    let lost = (leader + 1) % 3;
    let old = masters.id(lost).await;
    // While the old master runs, no other one can take its name.
    let name = masters[lost].cluster().options.name.clone();
    let refused = masters.try_start(&name, masters.join()).await.err().expect("refused").to_string();
    assert!(refused.contains("--name"), "{refused}");

    drop(masters.crash(lost));
    masters.wait_for_members(|list| list.iter().any(|master| master.reachable == Some(false))).await;
    let join = masters.join();
    masters.start(lost, tempfile::tempdir().unwrap(), join).await;
    masters.wait_for_app(lost, &large("/one")).await;
    let list = masters
        .wait_for_members(|list| {
            list.iter().filter(|master| master.role == MasterRole::Voter).count() == 3
                && list.iter().all(|master| master.id != old)
        })
        .await;
    assert_eq!(list.len(), 3, "{list:?}");
    masters.stop().await;
}

#[tokio::test]
async fn a_removed_master_stops_even_if_it_leads() {
    let mut masters = TestMasters::three().await;
    let leader = masters.leader().await;
    let cluster = masters[leader].cluster().clone();
    let unknown = MasterId(99);
    assert_eq!(cluster.remove_master(unknown).await, Err(MembershipError::Unknown(unknown)));
    // A leader that is removed first transfers the leadership. All masters must be reachable for that.
    let id = masters.id(leader).await;
    masters.wait_for_members(|list| list.iter().all(|master| master.reachable == Some(true))).await;
    assert_eq!(cluster.remove_master(id).await, Ok(()));
    let reason = with_timeout("the removed master stops", masters[leader].failed()).await;
    assert!(reason.contains("removed"), "{reason}");
    let dir = masters.crash(leader);
    let next = masters.leader().await;
    masters.store_app(next, "/after").await;
    let list = masters.wait_for_members(|list| list.len() == 2).await;
    assert!(list.iter().all(|master| master.id != id));
    // If it restarts with its old disk, it stops again.
    masters.start(leader, dir, MasterStart::Existing).await;
    let reason = with_timeout("the removed master stops again", masters[leader].failed()).await;
    assert!(reason.contains("removed"), "{reason}");
    masters.crash(leader);
    // With two voters, one that has crashed cannot be removed, since there is no majority without it.
    let remaining = masters.leader().await;
    let crashed = (0..3).find(|index| *index != leader && *index != remaining).unwrap();
    let crashed_id = masters.id(crashed).await;
    masters.crash(crashed);
    let cluster = masters[remaining].cluster().clone();
    assert!(with_timeout("the removal is refused", cluster.remove_master(crashed_id)).await.is_err());
    let mut leadership = cluster.watch_leadership();
    assert!(with_timeout("the leader steps down", leadership.wait_for(|now| !now.leading)).await.is_ok());
    masters.stop().await;
}

#[tokio::test]
async fn leadership_is_transferred_on_request_and_on_a_clean_stop() {
    let mut masters = TestMasters::three().await;
    let first = masters.leader().await;
    let cluster = masters[first].cluster().clone();
    let to = (first + 1) % 3;
    let id = masters.id(to).await;
    assert_eq!(cluster.transfer_leadership(Some(id)).await, Ok(()));
    assert_eq!(masters.leader().await, to);
    let refused = masters[to].cluster().transfer_leadership(Some(MasterId(99))).await;
    assert_eq!(refused, Err(MembershipError::Unknown(MasterId(99))));
    let term = masters[to].cluster().watch_leadership().borrow().term;
    masters.stop_one(to).await;
    let next = masters.leader().await;
    // No master had to wait for an election timeout: the transfer began the next term.
    assert_eq!(masters[next].cluster().watch_leadership().borrow().term, term + 1);
    masters.stop().await;
}

/// Returns an app id for which `TestMasters` stores apps that fill several chunks of a snapshot.
fn large(id: &str) -> String {
    format!("{id}#large")
}
