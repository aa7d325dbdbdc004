//! Tests of the advice about copies of volumes that are set aside.

use diagnosis::measured::volume_copies::set_aside_copies;
use diagnosis::problems::ProblemCause;
use serde_json::json;
use spec::wire::volume_copies::{CopyContent, CopyLabel, StoredCopy, VolumeInventory};
use state::agent_condition::ObservedConditions;
use state::testing::fixture::app_id;

use super::*;
use crate::convergence::MINUTE;
use crate::problems::found_beside;
use crate::volumes::resident;

/// Masters refuse to fetch, use or delete a copy whose agent is lost.
#[test]
fn a_copy_on_a_lost_machine_asks_for_no_decision() {
    for loses_copy in [true, false] {
        let mut cluster = TestCluster::new(2, 1);
        cluster.deploy(vec![resident(json!({}))]);
        cluster.assert_settles_within(MINUTE, &app_id("/db"), 1);
        let claim = cluster.state.volumes.values().next().unwrap().clone();
        let other = cluster.state.agents.keys().find(|id| **id != claim.agent).unwrap().clone();
        let listing = |number, is_superseded| {
            let key = claim.directory(number);
            let copy = StoredCopy {
                directory: key.directory_name(),
                label: CopyLabel { key: Some(key), is_superseded, ..CopyLabel::default() },
                content: Some(CopyContent { bytes: 1, written_at: cluster.now }),
                ..StoredCopy::default()
            };
            Arc::new(VolumeInventory { copies: vec![copy], ..VolumeInventory::default() })
        };
        let inventories = BTreeMap::from([
            (claim.agent.clone(), listing(claim.copies.number, false)),
            (other.clone(), listing(7, true)),
        ]);
        let advice = |cluster: &TestCluster| {
            let copies = set_aside_copies(&cluster.state, &inventories);
            assert_eq!(copies.len(), 1);
            let found = found_beside(cluster, false, &ObservedConditions::default(), &copies);
            Vec::from_iter(
                found
                    .iter()
                    .filter(|it| it.cause == ProblemCause::CopySetAside)
                    .map(|it| it.reason.to_string()),
            )
        };
        assert!(advice(&cluster)[0].contains("clusterctl volumes backup copy-"));
        let id = if loses_copy { other } else { claim.agent.clone() };
        cluster.apply(vec![Command::MarkAgentLost { id }]);
        match &advice(&cluster)[..] {
            [] => assert!(loses_copy),
            [offer] => assert!(!loses_copy && offer.contains("clusterctl volumes use copy-"), "{offer}"),
            more => panic!("{more:?}"),
        }
    }
}
