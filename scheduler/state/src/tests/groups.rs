//! Tests of groups: what a change of them removes, scales and restores, and which groups exist afterwards.

use base::ids::GroupId;
use proptest::prelude::*;
use spec::app::group::GroupDefinition;

use super::histories::apply_history;
use super::*;
use crate::testing::histories::history_steps;

fn group(path: &str) -> GroupId {
    GroupId::parse(path).unwrap()
}

/// Returns the definition of a group whose document has `apps` and `groups`.
fn whole(path: &str) -> GroupDefinition {
    GroupDefinition { replaces_apps: true, replaces_groups: true, ..GroupDefinition::of(group(path)) }
}

fn depending(path: &str, on: &[&str]) -> GroupDefinition {
    let dependencies = Some(on.iter().map(|path| group(path)).collect());
    GroupDefinition { dependencies, ..GroupDefinition::of(group(path)) }
}

fn small(path: &str) -> App {
    app(path, json!({"instances": 1}))
}

impl TestState {
    fn request(&mut self, put: Vec<App>, request: GroupRequest) -> Outcome {
        let (deploy, address) = (self.change(put), group("/at/this"));
        let change = GroupDeploy {
            parts: Default::default(),
            deploy,
            request,
            address,
            if_match: None,
            release: None,
        };
        self.run(Command::Group(GroupCommand::Deploy(Box::new(change))))
    }

    /// Makes a change that is accepted, completes its deployment, and checks the state.
    fn accept(&mut self, put: Vec<App>, request: GroupRequest) {
        let outcome = self.request(put, request);
        assert!(matches!(outcome, Outcome::Deployed { .. }), "{outcome:?}");
        assert_eq!(broken_invariants(&self.state), [""; 0]);
        self.complete_all();
    }

    fn refuse(&mut self, put: Vec<App>, request: GroupRequest) -> String {
        match self.request(put, request) {
            Outcome::Refused(reason) => reason.to_string(),
            other => panic!("{other:?}"),
        }
    }

    /// Returns the ids of all groups and apps.
    fn tree(&self) -> (Vec<&str>, Vec<&str>) {
        let apps = self.state.apps_below("/").map(|entry| entry.app.id.as_str());
        (self.state.groups.keys().map(GroupId::as_str).collect(), apps.collect())
    }
}

#[test]
fn a_change_keeps_the_size_of_the_definitions_that_it_has_replaced() {
    let mut test = TestState::new(0);
    test.settle(vec![small("/a"), app("/b", json!({"cmd": "long ".repeat(100)}))]);
    test.settle(vec![app("/a", json!({"cmd": "longer ".repeat(100)}))]);
    let replaced: usize = ["/a", "/b"].iter().map(|path| stored_bytes(&test.entry(path).app)).sum();
    let change = Deploy { remove: vec![id("/b")], ..test.change(vec![small("/a"), small("/c")]) };
    test.run(Command::Deploy(change));
    assert_eq!(test.state.root_changes.back().map(|change| change.bytes), Some(replaced as u64));
}

#[test]
fn a_group_stays_when_its_last_app_is_removed() {
    let mut test = TestState::with_settled(0, vec![small("/a/b/x"), small("/a/y")]);
    assert_eq!(test.tree(), (vec!["/a", "/a/b"], vec!["/a/b/x", "/a/y"]));
    test.remove("/a/b/x");
    assert_eq!(test.tree(), (vec!["/a", "/a/b"], vec!["/a/y"]));
}

#[test]
fn apps_and_groups_that_a_document_does_not_name_are_removed_where_it_has_others() {
    let mut test = TestState::new(0);
    test.settle(vec![small("/a/x"), small("/a/y"), small("/a/b/x"), small("/a/c/d/x"), small("/z")]);
    test.accept(vec![small("/a/x")], GroupRequest::Put(vec![GroupDefinition::of(group("/a"))]));
    assert_eq!(test.tree().1.len(), 5, "nothing is replaced");
    let document = vec![whole("/a"), GroupDefinition::of(group("/a/b"))];
    test.accept(vec![small("/a/x")], GroupRequest::Put(document));
    assert_eq!(test.tree(), (vec!["/a", "/a/b"], vec!["/a/b/x", "/a/x", "/z"]));
    test.accept(vec![], GroupRequest::Remove { group: group("/") });
    assert_eq!(test.tree(), (vec![], vec![]));
}

#[test]
fn an_app_takes_the_place_of_an_empty_group_and_of_no_other() {
    let mut test = TestState::new(0);
    for path in ["/some/nested/path", "/some/nested/path2"] {
        test.accept(vec![], GroupRequest::Create(vec![whole(path)]));
    }
    test.settle(vec![small("/some/nested")]);
    assert_eq!(test.tree(), (vec!["/some"], vec!["/some/nested"]));
    assert_eq!(broken_invariants(&test.state), [""; 0]);
    // Within one change the empty group gives way too, also when the document is sent again.
    let both = || GroupRequest::Put(vec![whole("/b"), whole("/b/x"), whole("/b/x/y")]);
    for _ in 0..2 {
        test.accept(vec![small("/b/x")], both());
        assert_eq!(test.tree().0, ["/b", "/some"]);
    }
    let same = "Groups and Applications may not have the same identifier.";
    assert!(matches!(test.deploy(vec![small("/b")]), Outcome::Refused(RefusalReason::Invalid(_))));
    for path in ["/b/x", "/b/x/y"] {
        assert!(test.refuse(vec![], GroupRequest::Put(vec![whole(path)])).contains(same), "{path}");
    }
    let taken = test.refuse(vec![], GroupRequest::Create(vec![whole("/b/x")]));
    assert_eq!(taken, "An app with the path /b/x already exists.");
    let taken = test.refuse(vec![], GroupRequest::Create(vec![whole("/b")]));
    assert_eq!(taken, "Group /b is already created. Use PUT to change this group.");
}

#[test]
fn scaling_rounds_up_and_keeps_what_is_at_zero() {
    let mut test = TestState::new(0);
    test.settle(vec![
        app("/g/x", json!({"instances": 3})),
        app("/g/y", json!({"instances": 0})),
        small("/z"),
    ]);
    let instances = |test: &TestState| ["/g/x", "/g/y", "/z"].map(|path| test.entry(path).app.instances);
    test.accept(vec![], GroupRequest::Scale { group: group("/g"), factor: 1.5 });
    assert_eq!(instances(&test), [5, 0, 1]);
    test.accept(vec![], GroupRequest::Scale { group: group("/g"), factor: 1e300 });
    assert_eq!(instances(&test), [i32::MAX as u32, 0, 1]);
    test.accept(vec![], GroupRequest::Scale { group: group("/"), factor: 0.0 });
    assert_eq!(instances(&test), [0, 0, 0]);
}

#[test]
fn a_group_returns_to_an_earlier_version_and_leaves_others_alone() {
    let mut test = TestState::new(0);
    test.accept(vec![app("/g/x", json!({"cmd": "old"}))], GroupRequest::Put(vec![depending("/g", &["/z"])]));
    let version = test.state.root_version;
    test.settle(vec![app("/g/x", json!({"cmd": "new"})), small("/g/h/y"), small("/z/a")]);
    test.accept(vec![], GroupRequest::Put(vec![depending("/g", &[])]));
    assert_eq!(test.state.group_versions(&group("/z")).len(), 2, "it did not exist before");
    assert_eq!(test.state.group_versions(&group("/g")).len(), 3);
    test.accept(vec![], GroupRequest::RollBack { group: group("/g"), version });
    assert_eq!(test.tree(), (vec!["/g", "/z"], vec!["/g/x", "/z/a"]));
    assert_eq!(test.entry("/g/x").app.cmd.as_deref(), Some("old"));
    assert_eq!(test.state.groups["/g"].dependencies, [group("/z")]);
    let unknown = GroupRequest::RollBack { group: group("/g"), version: Timestamp::from_millis(7) };
    assert!(test.refuse(vec![], unknown).starts_with("Group /g not available in version"));
    // The root exists also in the versions before it had properties.
    test.accept(vec![], GroupRequest::Put(vec![depending("/", &["/nowhere"])]));
    assert_eq!(test.state.group_versions(&group("/")).last(), Some(&Timestamp::default()));
}

#[test]
fn the_enforced_role_changes_without_a_new_version() {
    let mut test = TestState::new(0);
    test.accept(vec![small("/g/h/x")], GroupRequest::Put(vec![whole("/g")]));
    let (first, enforce) = (test.state.root_version, |path: &str, enforce_role| {
        Command::Group(GroupCommand::EnforceRole { group: group(path), enforce_role })
    });
    test.settle(vec![small("/z")]);
    let version = test.state.root_version;
    assert_eq!(test.run(enforce("/g", true)), Outcome::Done);
    assert!(test.state.groups["/g"].enforce_role && test.state.root_version == version);
    assert!(matches!(test.run(enforce("/g/h", true)), Outcome::Refused(_)));
    assert!(matches!(test.run(enforce("/x", true)), Outcome::Refused(_)));
    let before = test.state.at_version(first).unwrap();
    assert!(!before.groups["/g"].enforce_role && before.app_by_path("/z").is_none());
}

#[test]
fn apps_start_in_the_order_of_the_dependencies_of_their_groups() {
    let mut test = TestState::new(0);
    let groups = vec![depending("/web", &["/db"]), GroupDefinition::of(group("/db"))];
    test.request(vec![small("/web/a/x"), small("/db/y"), small("/z")], GroupRequest::Put(groups));
    let deployment = test.state.deployments.values().next().unwrap();
    let scaled: Vec<Vec<&str>> = deployment.steps[1..]
        .iter()
        .map(|step| step.actions.iter().map(|action| action.app.as_str()).collect())
        .collect();
    assert_eq!(scaled, [vec!["/db/y", "/z"], vec!["/web/a/x"]]);
}

#[test]
fn a_cycle_between_groups_is_refused_also_if_no_app_changes() {
    let cyclic = "Dependency graph has cyclic dependencies.";
    let mut test = TestState::new(0);
    test.accept(vec![small("/a/x"), small("/b/y")], GroupRequest::Put(vec![depending("/a", &["/b"])]));
    for wrong in [depending("/b", &["/a"]), depending("/b", &["/b"]), depending("/b", &["/"])] {
        assert!(test.refuse(vec![], GroupRequest::Put(vec![wrong])).contains(cyclic));
    }
    // A group cannot depend on an app, and names that fit nothing are harmless.
    test.accept(vec![], GroupRequest::Put(vec![depending("/b", &["/a/x", "/nowhere"])]));
    assert!(matches!(
        test.deploy(vec![app("/b/y", json!({"dependencies": ["/a"]}))]),
        Outcome::Refused(RefusalReason::Invalid(_))
    ));
}

#[test]
fn a_token_reverts_no_change_of_other_groups() {
    let mut test = TestState::with_settled(0, vec![small("/shop/web"), small("/db/main")]);
    let change = vec![app("/shop/web", json!({"cmd": "new"}))];
    test.request(change, GroupRequest::Put(vec![depending("/db", &["/other"])]));
    let running = *test.state.deployments.keys().next().unwrap();
    for (path, is_refused) in [("/shop", true), ("/", false)] {
        let by = Requester {
            name: "ann".into(),
            group: group(path),
            address: None,
            request: String::new(),
            wipes: false,
            overrides_protection: false,
            codes_refusal: false,
        };
        let command = Command::RevertDeployment { id: running, deployment: deployment(50) };
        let outcome = test.run(Command::FromClient(Box::new(ClientCommand { by, command })));
        assert_eq!(matches!(outcome, Outcome::Refused(_)), is_refused, "{path} {outcome:?}");
    }
}

#[test]
fn an_apply_removes_only_what_an_earlier_one_of_its_name_has_made() {
    let mut test = TestState::new(0);
    let apply = |name: &str, prune, paths: &[&str]| GroupRequest::Apply {
        name: name.to_owned(),
        prune,
        groups: paths.iter().map(|path| GroupDefinition::of(group(path))).collect(),
    };
    test.settle(vec![small("/g/mine")]);
    test.accept(vec![small("/g/x"), small("/g/y")], apply("one", true, &["/g/empty"]));
    test.accept(vec![small("/h/x")], apply("two", true, &[]));
    test.accept(vec![small("/g/x")], apply("one", false, &[]));
    assert_eq!(test.tree().1, ["/g/mine", "/g/x", "/g/y", "/h/x"]);
    test.accept(vec![small("/g/x")], apply("one", true, &[]));
    assert_eq!(test.tree(), (vec!["/g", "/h"], vec!["/g/mine", "/g/x", "/h/x"]));
    // What was removed and created again by another client does not belong to the apply.
    test.remove("/g/x");
    test.complete_all();
    test.settle(vec![small("/g/x")]);
    test.accept(vec![], apply("one", true, &[]));
    assert_eq!(test.tree().1, ["/g/mine", "/g/x", "/h/x"]);
}

#[test]
fn a_change_of_another_version_than_the_expected_one_is_refused() {
    let mut test = TestState::with_settled(0, vec![small("/g/x")]);
    let version = test.state.version_of("/g/x");
    assert_eq!(version, test.state.version_of("/g"));
    test.advance(1);
    test.settle(vec![small("/g/y")]);
    for (path, is_accepted) in [("/g", false), ("/g/x", true)] {
        let deploy = Deploy { remove: vec![id("/g/x")], ..test.change(vec![]) };
        let if_match = version.map(|version| (path.to_owned(), version));
        let change = GroupDeploy {
            parts: Default::default(),
            deploy,
            request: GroupRequest::Apps,
            address: group("/"),
            if_match,
            release: None,
        };
        let outcome = test.run(Command::Group(GroupCommand::Deploy(Box::new(change))));
        assert_eq!(matches!(outcome, Outcome::Deployed { .. }), is_accepted, "{path}: {outcome:?}");
    }
}

#[test]
fn a_reverted_change_leaves_no_groups_behind() {
    let mut test = TestState::new(1);
    test.accept(vec![], GroupRequest::Create(vec![depending("/g", &["/z"])]));
    let before = test.state.clone();
    test.request(vec![small("/g/h/x")], GroupRequest::Put(vec![depending("/g", &[]), whole("/g/h")]));
    let reverted = test.state.deployments.values().next().unwrap().id;
    test.run(Command::RevertDeployment { id: reverted, deployment: deployment(99) });
    test.complete_all();
    let same = |state: &State| {
        state.groups.values().map(|one| (one.id.clone(), one.dependencies.clone())).collect::<Vec<_>>()
    };
    assert_eq!((same(&test.state), test.tree().1.len()), (same(&before), 0));
}

#[test]
fn events_name_the_group_of_a_single_app_or_the_one_around_the_address() {
    let mut test = TestState::new(0);
    let named = |test: &TestState| {
        test.events.iter().find_map(|event| match event {
            Event::GroupChanged { id: group, .. } => Some(group.to_string()),
            _ => None,
        })
    };
    test.deploy(vec![small("/g/x")]);
    assert_eq!(named(&test).as_deref(), Some("/g"));
    test.deploy(vec![small("/g/y"), small("/g/z")]);
    assert_eq!(named(&test).as_deref(), Some("/"));
    test.request(vec![], GroupRequest::Put(vec![whole("/at/this/new")]));
    assert_eq!(named(&test).as_deref(), Some("/at"));
}

#[test]
fn groups_are_of_format_15() {
    let mut test = TestState::new(0);
    test.accept(vec![small("/g/x")], GroupRequest::Create(vec![depending("/g", &["/z"])]));
    let version = test.state.root_version;
    let deploy = test.change(vec![small("/g/y")]);
    let requests = [
        GroupRequest::Apps,
        GroupRequest::Create(vec![whole("/h")]),
        GroupRequest::Put(vec![depending("/h", &["/z"])]),
        GroupRequest::Apply { name: "folder".to_owned(), prune: true, groups: vec![whole("/h")] },
        GroupRequest::Scale { group: group("/h"), factor: 1.5 },
        GroupRequest::RollBack { group: group("/h"), version },
        GroupRequest::Remove { group: group("/h") },
    ];
    let changes = requests.map(|request| {
        let if_match = Some(("/g".to_owned(), version));
        let change = GroupDeploy {
            parts: Default::default(),
            deploy: deploy.clone(),
            request,
            address: group("/g"),
            if_match,
            release: None,
        };
        Command::Group(GroupCommand::Deploy(Box::new(change)))
    });
    let enforce = Command::Group(GroupCommand::EnforceRole { group: group("/g"), enforce_role: true });
    let commands = changes.into_iter().chain([enforce]).collect();
    test.request(
        vec![small("/g/x"), small("/h/y")],
        GroupRequest::Apply {
            name: "folder".to_owned(),
            prune: false,
            groups: vec![depending("/h", &["/g"])],
        },
    );
    super::formats::check_format_15("groups", commands, &test.state);
}

/// Returns the apps and groups without their versions, and without the enforced role, whose changes have none.
fn visible(state: &State) -> (Vec<App>, Vec<Group>) {
    let unversioned = |app: &App| App { version: Timestamp::default(), version_info: None, ..app.clone() };
    let groups = state.groups.values().map(|group| Group {
        enforce_role: false,
        changed_at: Timestamp::default(),
        ..Group::clone(group)
    });
    (state.apps_below("/").map(|entry| unversioned(&entry.app)).collect(), groups.collect())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn a_rollback_of_the_root_undoes_any_changes(
        before in prop::collection::vec(history_steps(), 1..40),
        after in prop::collection::vec(history_steps(), 1..20),
    ) {
        let mut test = TestState::new(2);
        apply_history(&mut test, &before, TestState::command)?;
        let (expected, version) = (visible(&test.state), test.state.root_version);
        apply_history(&mut test, &after, TestState::command)?;
        let (deploy, root) = (Deploy { force: true, ..test.change(vec![]) }, group("/"));
        let request = GroupRequest::RollBack { group: root.clone(), version };
        let change = GroupDeploy { parts: Default::default(), deploy, request, address: root, if_match: None, release: None };
        let outcome = test.run(Command::Group(GroupCommand::Deploy(Box::new(change))));
        prop_assert!(matches!(outcome, Outcome::Deployed { .. }), "{outcome:?}");
        prop_assert_eq!(visible(&test.state), expected);
    }
}
