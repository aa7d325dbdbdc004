//! The documents of groups: what they define, and why they are refused (marathon.md sections 1.4 and 2c).

use std::collections::BTreeMap;

use gantry_spec::app::group::{
    GroupDocument, GroupTree, GroupUpdate, Unnamed, misleading_fields, unknown_fields,
};
use gantry_spec::app::{App, DocumentContext};
use gantry_spec::features::Features;
use gantry_spec::limits::APPS_PER_CHANGE_MAX;
use gantry_spec::{GroupId, Violations};
use serde_json::{Value, json};

/// A cluster with top-level groups, and whether they enforce their role.
struct Groups(Features, BTreeMap<&'static str, bool>);

impl DocumentContext for Groups {
    fn features(&self) -> &Features {
        &self.0
    }

    fn enforces_role(&self, group: &str) -> Option<bool> {
        self.1.get(group).copied()
    }
}

fn resolve(
    address: &str,
    document: &Value,
    groups: &[(&'static str, bool)],
) -> Result<GroupUpdate, Violations> {
    let context = Groups(Features::default(), groups.iter().copied().collect());
    let document = GroupDocument::parse(document)?;
    let target = document.target(&GroupId::parse(address).unwrap())?;
    document.resolve(&target, Unnamed::Replaced, &context)
}

fn tree(address: &str, document: &Value, groups: &[(&'static str, bool)]) -> GroupTree {
    match resolve(address, document, groups) {
        Ok(GroupUpdate::Define(tree)) => tree,
        other => panic!("{document}: {other:?}"),
    }
}

fn refusal(address: &str, document: &Value, groups: &[(&'static str, bool)]) -> Vec<(String, String)> {
    let refused = resolve(address, document, groups).expect_err("refused");
    refused.list.into_iter().map(|violation| (violation.path, violation.message)).collect()
}

fn sleeper(id: &str) -> Value {
    json!({"id": id, "cmd": "sleep 1"})
}

#[test]
fn ids_and_dependencies_are_relative_to_their_group() {
    let app = json!({"id": "web", "cmd": "sleep 1", "dependencies": ["db", "../test", "/c"]});
    let inner = json!({"id": "prod", "apps": [app], "dependencies": ["../db", "/c"]});
    let tree = tree("/shop", &json!({"id": "eu", "groups": [inner], "apps": []}), &[]);
    let ids: Vec<_> = tree.groups.iter().map(|group| group.id.as_str()).collect();
    assert_eq!(ids, ["/shop/eu", "/shop/eu/prod"]);
    let [outer, inner] = &tree.groups[..] else { panic!("two groups") };
    assert!(outer.replaces_apps && outer.replaces_groups && outer.dependencies.is_none());
    assert!(inner.replaces_apps && !inner.replaces_groups);
    assert_eq!(format!("{:?}", inner.dependencies), "Some([/c, /shop/eu/db])");
    assert_eq!(tree.apps[0].id.as_str(), "/shop/eu/prod/web");
    assert_eq!(tree.apps[0].dependencies, ["/shop/eu/prod/db", "/shop/eu/test", "/c"]);
}

#[test]
fn a_document_of_one_field_scales_or_rolls_back() {
    assert_eq!(resolve("/a", &json!({"scaleBy": 1.5}), &[]), Ok(GroupUpdate::Scale(1.5)));
    let version = "2020-01-01T00:00:00.000Z";
    let expected = GroupUpdate::RollBack(version.parse().unwrap());
    assert_eq!(resolve("/a", &json!({"version": version}), &[]), Ok(expected));
    for (document, path) in [
        (json!({"id": "/a", "version": version}), "/version"),
        (json!({"scaleBy": 2, "apps": [sleeper("x")]}), "/scaleBy"),
        (json!({"groups": [{"id": "x", "scaleBy": 2}]}), "/groups(0)/scaleBy"),
    ] {
        let message = "not allowed in conjunction with other properties.";
        assert_eq!(refusal("/a", &document, &[]), [(path.to_owned(), message.to_owned())]);
    }
}

#[test]
fn apps_and_groups_outside_of_the_group_are_refused() {
    let document = json!({"apps": [sleeper("x"), sleeper("x/y")], "groups": [{"id": "/b"}, {"id": "c", "apps":
        [sleeper("/a/d")]}]});
    let message = |group: &str| format!("Identifier is not child of '{group}'");
    assert_eq!(
        refusal("/a", &document, &[]),
        [("/apps(1)/id", "/a"), ("/groups(0)/id", "/a"), ("/groups(1)/apps(0)/id", "/a/c")]
            .map(|(path, group)| (path.to_owned(), message(group)))
    );
}

#[test]
fn an_error_in_an_app_has_the_path_in_the_app_and_names_the_app() {
    let found = refusal("/", &json!({"id": "a", "groups": [{"id": "b", "apps": [{"id": "x"}]}]}), &[]);
    assert!(found.iter().any(|(path, message)| path == "/" && message.starts_with("AppDefinition must")));
    assert!(found.iter().any(|(path, _)| path == "/groups(0)/apps(0)"));
    let malformed = GroupDocument::parse(&json!({"apps": [{"id": "x", "cpus": "1"}], "groups": [{}]}));
    let paths: Vec<_> = malformed.unwrap_err().list.into_iter().map(|violation| violation.path).collect();
    assert_eq!(paths, ["/apps(0)/cpus", "/groups(0)/id"]);
}

#[test]
fn an_enforcing_group_gives_its_apps_its_role() {
    let role = |address: &str, document: Value, groups: &[(&'static str, bool)]| {
        tree(address, &document, groups).apps[0].role.clone()
    };
    let nested = json!([{"id": "b", "apps": [sleeper("x")]}]);
    assert_eq!(role("/", json!({"id": "a", "groups": nested}), &[]), "*");
    assert_eq!(role("/", json!({"id": "a", "enforceRole": true, "groups": nested}), &[]), "a");
    // The role is that of the existing top-level group, which the document does not define.
    assert_eq!(role("/a/b", json!({"apps": [sleeper("x")]}), &[("/a", true)]), "a");
    let app = json!({"id": "x", "cmd": "sleep 1", "role": "*"});
    let message = "got *, expected one of: [a]".to_owned();
    let found = refusal("/a/b", &json!({"apps": [app]}), &[("/a", true)]);
    assert_eq!(found[0], ("/role".to_owned(), message));
}

#[test]
fn the_enforced_role_does_not_change_together_with_apps() {
    let message = "enforceRole cannot be modified in a request that adds, removes or modifies services; \
                   please make these changes in separate requests.";
    let unrelated = json!({"id": "b", "apps": [sleeper("x")]});
    let document = json!({"groups": [unrelated, {"id": "/a", "enforceRole": true}]});
    let expected = [("/groups(1)/enforceRole".to_owned(), message.to_owned())];
    assert_eq!(refusal("/", &document, &[("/a", false)]), expected);
    // Absent means false.
    let document = json!({"id": "/a", "apps": [sleeper("x")]});
    let found = refusal("/", &document, &[("/a", true)]);
    assert_eq!(found[0], ("/enforceRole".to_owned(), message.to_owned()));
    assert!(found.len() == 2 && found[1].1.ends_with("write `true`"), "{found:?}");
    assert!(resolve("/", &document, &[("/a", false)]).is_ok() && resolve("/", &document, &[]).is_ok());
    let alone = tree("/a", &json!({"enforceRole": true}), &[("/a", false)]);
    assert_eq!(alone.groups[0].enforce_role, Some(true));
    let nested = refusal("/", &json!({"id": "/a/b", "enforceRole": true}), &[]);
    let message = "enforceRole can only be set for top-level groups, and /a/b is not top-level";
    assert_eq!(nested, [("/enforceRole".to_owned(), message.to_owned())]);
}

#[test]
fn a_document_that_is_merged_replaces_nothing() {
    let document = GroupDocument::parse(&json!({"apps": [sleeper("x")], "groups": []})).unwrap();
    let target = GroupId::parse("/a").unwrap();
    let merged = document.resolve(&target, Unnamed::Kept, &Features::default());
    let Ok(GroupUpdate::Define(tree)) = merged else { panic!("{merged:?}") };
    let group = &tree.groups[0];
    assert!(!group.replaces_apps && !group.replaces_groups && group.enforce_role.is_none());
}

#[test]
fn reserved_names_and_too_many_apps_are_refused() {
    assert_eq!(refusal("/", &json!({"id": "a/versions"}), &[])[0].0, "/");
    assert_eq!(refusal("/", &json!({"groups": [{"id": "tasks"}]}), &[])[0].0, "/groups(0)/id");
    let apps: Vec<Value> = (0..APPS_PER_CHANGE_MAX).map(|n| sleeper(&format!("x{n}"))).collect();
    let found = refusal("/a", &json!({"apps": apps}), &[]);
    assert!(found[0].1.starts_with("at most"), "{found:?}");
}

/// Otherwise the errors of one request would have gigabytes.
#[test]
fn a_long_id_is_not_repeated_for_everything_in_its_group() {
    let image = json!({"id": "/elsewhere", "container": {"docker": {"image": "x"}}});
    for length in [4_000, 500_000] {
        let group = json!({"id": "x".repeat(length), "apps": vec![image.clone(); 1_000]});
        let document = json!({"groups": [group]});
        let refused = refusal("/shop", &document, &[]);
        let misleading = misleading_fields(&document).into_iter().map(|found| (found.path, found.message));
        for found in [refused, misleading.collect()] {
            let bytes: usize = found.iter().map(|(path, message)| path.len() + message.len()).sum();
            assert!((1..50_000).contains(&bytes), "{length}: {bytes} bytes");
        }
    }
}

#[test]
fn fields_that_no_group_has_are_named() {
    let document = json!({"id": "a", "pods": [], "enforceRoles": true, "apps": [{"id": "x", "instance": 2}]});
    let found: Vec<_> = unknown_fields(&document).into_iter().map(|one| (one.path, one.message)).collect();
    let expected = [
        ("/apps(0)/instance", "is not a field of an app; did you mean \"instances\"?"),
        ("/enforceRoles", "is not a field of a group; did you mean \"enforceRole\"?"),
    ];
    assert_eq!(found, expected.map(|(path, message)| (path.to_owned(), message.to_owned())));
}

/// `App` is what a group document leaves of each app, so it must be the same as that of the app's own document.
#[test]
fn an_app_in_a_group_equals_the_same_app_alone() {
    let document = json!({"id": "/a/x", "cmd": "sleep 1", "cpus": 0.5, "ports": [0, 0]});
    let alone: App = gantry_spec::app::create(&document, &Features::default()).unwrap();
    assert_eq!(tree("/a", &json!({"apps": [document]}), &[]).apps, [alone]);
}
