//! Tests of connections to a master from invalid clients and from masters of other clusters.

use gantry_tests::in_process::{TestMasters, options, setup, start_master, with_timeout};
use scheduler::master::Master;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

#[tokio::test]
async fn invalid_connections_are_closed_and_disturb_no_master() {
    let masters = TestMasters::three().await;
    let address = masters[0].cluster().options.rpc;
    let opening = [&b"GNTM"[..], &9u32.to_be_bytes(), &[1, 0, 1, 0, 99, 0, 0, 0, 0]].concat();
    let huge = [&b"GNTM"[..], &u32::MAX.to_be_bytes()].concat();
    for bytes in [&b"GNTMGNTMGNTM"[..], &opening, &huge, &[&b"GNTM"[..], &[0; 4]].concat()] {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let _ = stream.write_all(bytes).await;
        let mut response = Vec::new();
        let _ = with_timeout("the connection is closed", stream.read_to_end(&mut response)).await;
        assert!(response.is_empty(), "{bytes:?}: {response:?}");
    }
    // A master with another protocol version gets an answer that says so.
    let mut stream = TcpStream::connect(address).await.unwrap();
    let old = [&b"GNTM"[..], &4u32.to_be_bytes(), &[0, 0, 0, 0]].concat();
    stream.write_all(&old).await.unwrap();
    let mut response = Vec::new();
    with_timeout("the connection is closed", stream.read_to_end(&mut response)).await.unwrap();
    assert!(!response.is_empty());
    let leader = masters.leader().await;
    masters.store_app(leader, "/one").await;
    masters.stop().await;
}

#[tokio::test]
async fn a_master_of_another_cluster_keeps_its_own_state() {
    let masters = TestMasters::three().await;
    let dir = tempfile::tempdir().unwrap();
    let other = start_master(dir.path(), options("m1")).await;
    let cluster_id = other.cluster().state().cluster_id;
    other.stop().await;
    // The master has a log of its own, so it continues with that. The other cluster refuses it.
    let other = Master::start(setup(options("m1"), dir.path(), masters.join())).await.unwrap();
    let reason = with_timeout("the master learns that it was refused", other.failed()).await;
    assert!(reason.contains("another cluster") && reason.contains("--join"), "{reason}");
    with_timeout(
        "the master leads its own cluster",
        other.cluster().watch_leadership().wait_for(|now| now.leading),
    )
    .await
    .unwrap();
    assert_eq!(other.cluster().state().cluster_id, cluster_id);
    let list = masters.wait_for_members(|list| list.len() == 3).await;
    assert!(
        list.iter()
            .all(|master| master.info.as_ref().is_some_and(|info| info.rpc != other.cluster().options.rpc))
    );
    other.stop().await;
    masters.stop().await;
}

/// Old masters that come back refuse it as these do: they are of another group, in epoch 0.
#[tokio::test]
async fn a_recovered_master_goes_on_although_all_masters_of_its_join_refuse_it() {
    let masters = TestMasters::three().await;
    let dir = tempfile::tempdir().unwrap();
    start_master(dir.path(), options("m1")).await.stop().await;
    master::recovery::recover(dir.path(), "m1", 5).unwrap();
    let recovered = Master::start(setup(options("m1"), dir.path(), masters.join())).await.unwrap();
    // It has all refusals at once, and decides a second later.
    let reason = tokio::time::timeout(std::time::Duration::from_secs(4), recovered.failed()).await;
    assert!(reason.is_err(), "{reason:?}");
    recovered.stop().await;
    masters.stop().await;
}
