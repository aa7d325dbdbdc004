//! Tests of external volumes that only one app may use.

use base::ids::GroupId;

use super::*;

pub(super) fn using(path: &str, volume: &str, shared: bool) -> App {
    let external = json!({
        "name": volume, "provider": "dvdi", "options": {"dvdi/driver": "rexray"}, "shared": shared,
    });
    let volume = json!({"containerPath": "/data", "mode": "RW", "external": external});
    app(path, json!({"instances": 0, "container": {"type": "DOCKER", "volumes": [volume]}}))
}

fn conflict(volume: &str, app: &str, others: &str) -> String {
    format!("Volume name '{volume}' in {app} conflicts with volume(s) of same name in app(s): {others}")
}

/// Returns why a change was refused; nothing if it was accepted.
fn errors(outcome: Outcome) -> Vec<String> {
    match outcome {
        Outcome::Refused(RefusalReason::Invalid(violations)) => {
            violations.list.into_iter().map(|one| one.message).collect()
        }
        Outcome::Deployed { .. } => Vec::new(),
        other => panic!("{other:?}"),
    }
}

/// Returns a cluster in which masters of 0.2 have accepted two apps with the volume `old`.
fn with_old_apps() -> TestState {
    let mut test = TestState::new(0);
    let mut master = crate::testing::master_fixture::entry(1, "m1");
    master.info.version = "0.2.0".to_owned();
    test.state.masters.insert(master.id, master.into());
    test.settle(vec![using("/a", "old", false)]);
    test.settle(vec![using("/b", "old", false)]);
    test.state.masters.remove(&MasterId(1));
    test
}

#[test]
fn an_app_does_not_get_the_volume_of_another_one() {
    let (c, d) = (using("/c", "new", false), using("/d", "new", false));
    for (put, remove, expected) in [
        (vec![using("/c", "old", false)], vec![], vec![conflict("old", "/c", "/a, /b")]),
        (vec![using("/c", "old", false)], vec!["/a"], vec![conflict("old", "/c", "/b")]),
        (vec![c.clone(), d.clone()], vec![], vec![conflict("new", "/c", "/d"), conflict("new", "/d", "/c")]),
        (vec![using("/c", "old", false), using("/a", "new", false)], vec!["/b"], vec![]),
        (vec![using("/c", "old", true)], vec![], vec![]),
        // It had this volume before.
        (vec![App { cmd: None, ..using("/a", "old", false) }], vec![], vec![]),
    ] {
        let mut test = with_old_apps();
        let remove = remove.into_iter().map(id).collect();
        let change = Deploy { remove, ..test.change(put) };
        assert_eq!(errors(test.run(Command::Deploy(change))), expected);
    }
    // Each of two changes at the same moment was planned without the other.
    let mut test = with_old_apps();
    let changes = [test.change(vec![c]), test.change(vec![d])].map(Command::Deploy);
    let [first, second] = changes.map(|change| errors(test.run(change)));
    assert_eq!((first, second), (Vec::new(), vec![conflict("new", "/d", "/c")]));
}

/// Otherwise a change of 5,000 apps would be refused with 25 million names, on every master.
#[test]
fn a_refusal_names_only_some_of_very_many_conflicts() {
    let mut test = TestState::new(0);
    let change = test.change((0..500).map(|n| using(&format!("/a{n}"), "data", false)).collect());
    let errors = errors(test.run(Command::Deploy(change)));
    let names: usize = errors.iter().map(|error| error.split(", ").count()).sum();
    assert_eq!((errors.len(), names), (10, 2_000));
}

#[test]
fn a_client_does_not_learn_which_app_outside_of_its_group_has_the_volume() {
    let mut test = with_old_apps();
    let command = Command::Deploy(test.change(vec![using("/shop/c", "old", false)]));
    assert_eq!(errors(test.requested("/shop", command)), [conflict("old", "/shop/c", "another, another")]);
}

#[test]
fn a_group_does_not_return_to_a_volume_that_another_app_has_got() {
    let mut test = TestState::with_settled(0, vec![using("/g/x", "data", false)]);
    let version = test.state.root_version;
    test.settle(vec![using("/g/x", "other", false)]);
    test.settle(vec![using("/y", "data", false)]);
    let (deploy, group) = (test.change(vec![]), GroupId::parse("/g").unwrap());
    let request = GroupRequest::RollBack { group: group.clone(), version };
    let change = GroupDeploy {
        parts: Default::default(),
        deploy,
        request,
        address: group,
        if_match: None,
        release: None,
    };
    let outcome = test.run(Command::Group(GroupCommand::Deploy(Box::new(change))));
    assert_eq!(errors(outcome), [conflict("data", "/g/x", "/y")]);
}
