//! The fuzz target for documents of groups.

use std::sync::LazyLock;

use base::ids::{DeploymentId, GroupId};
use spec::app::group::{self, GroupDocument, GroupUpdate, Unnamed};
use spec::validation::features::Features;
use state::{
    Command, Deploy, GroupCommand, GroupDeploy, GroupRequest, Outcome, PutApp, State, broken_invariants,
};
use uuid::Uuid;

use crate::{cluster, documents};

/// Sends each document to a small cluster, as `PUT /v2/groups` does. The groups must stay valid, and a return to the
/// first version must remove all apps.
pub(crate) fn group(input: &[u8]) {
    static EMPTY: LazyLock<State> = LazyLock::new(cluster::empty);
    let (mut state, root) = (EMPTY.clone(), GroupId::root());
    for document in documents::values(input).take(8) {
        group::unknown_fields(&document);
        let Ok(document) = GroupDocument::parse(&document) else { continue };
        let Ok(target) = document.target(&root) else { continue };
        let Ok(update) = document.resolve(&target, Unnamed::Replaced, &Features::default()) else { continue };
        change(&mut state, target, update);
        let broken = broken_invariants(&state);
        assert!(broken.is_empty(), "{broken:?}");
    }
    let versions = state.group_versions(&root);
    if versions.last() == Some(&EMPTY.root_version) {
        let outcomes = change(&mut state, root, GroupUpdate::RollBack(EMPTY.root_version));
        assert!(matches!(outcomes[..], [Outcome::Deployed { .. }]), "{outcomes:?}");
        assert!(state.apps.values().all(|entry| entry.is_removed) && state.groups.is_empty());
    }
}

fn change(state: &mut State, group: GroupId, update: GroupUpdate) -> Vec<Outcome> {
    let id = DeploymentId(Uuid::from_u128(state.index.into()));
    let mut deploy = Deploy { force: true, ..Deploy::new(id) };
    let request = match update {
        GroupUpdate::Define(tree) => {
            deploy.put.extend(tree.apps.into_iter().map(|app| PutApp::replacing_current(state, app)));
            GroupRequest::Put(tree.groups)
        }
        GroupUpdate::Scale(factor) => GroupRequest::Scale { group, factor },
        GroupUpdate::RollBack(version) => GroupRequest::RollBack { group, version },
    };
    let change = GroupDeploy {
        parts: Default::default(),
        deploy,
        request,
        address: GroupId::root(),
        if_match: None,
        release: None,
    };
    cluster::apply(state, vec![Command::Group(GroupCommand::Deploy(Box::new(change)))])
}

/// Returns documents of groups, and some that change each other's groups.
pub(crate) fn examples() -> Vec<Vec<u8>> {
    let mut all = crate::documents::conformance_documents("group");
    let one_after_another = r#"{"id": "/a", "apps": [{"id": "x", "cmd": "sleep 1"}], "dependencies": ["/b"]}
        {"id": "/b", "groups": [{"id": "c", "apps": [{"id": "y", "cmd": "sleep 1", "instances": 3}]}]}
        {"id": "/a", "apps": []} {"scaleBy": 1.5} {"id": "/b", "groups": []}"#;
    all.push(one_after_another.into());
    all
}
