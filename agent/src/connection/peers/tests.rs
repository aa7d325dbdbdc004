//! Tests of what a grant admits.

use identity::NodeKey;

use super::*;
use crate::options::AgentOptions;

#[tokio::test]
async fn a_grant_serves_its_target_once_and_only_while_the_leader_upholds_it() {
    let dir = tempfile::tempdir().unwrap();
    let options = AgentOptions::new(Vec::new(), dir.path().to_owned(), Ipv4Addr::LOCALHOST.into());
    let peers = Peers::new(Arc::new(MasterDialer::open(&options).unwrap()), BandwidthLimit::new(0));
    let taken = TcpListener::bind((options.ip, 0)).await.unwrap();
    peers.listen(taken.local_addr().unwrap(), CancellationToken::new()).await;
    let address = SocketAddr::new(options.ip, *peers.port.get().unwrap());
    let grant = |ticket: u8, target| peers.clone().grant([ticket; 16], target, b"data".to_vec().into());
    let pull = async |ticket: u8| peers.pull([ticket; 16], address, None).await?.into_bytes(4).await;

    let reports = grant(1, None);
    assert!(pull(9).await.is_err(), "another ticket");
    assert_eq!(pull(1).await.unwrap(), b"data");
    assert!(pull(1).await.is_err(), "a used ticket");
    assert!(
        reports
            .into_bytes(1000)
            .await
            .unwrap()
            .starts_with(&[number(address.port().into()), number(4)].concat())
    );

    let _reports = grant(2, Some(NodeKey::generate().id()));
    assert!(pull(2).await.is_err(), "without the target's key");

    let reports = peers.clone().grant([3; 16], None, prefixed(0, stream::pending()));
    let begun = peers.pull([3; 16], address, None).await.unwrap();
    drop(reports);
    assert_eq!(begun.into_bytes(100).await.unwrap_err().kind(), ErrorKind::ConnectionAborted);
}
