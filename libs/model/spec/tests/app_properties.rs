//! Properties of reading app documents: no input panics, and an accepted document is stable: showing it,
//! storing it, posting it again and updating it without fields does not change it.

use std::sync::LazyLock;

use gantry_spec::app::{AppUpdate, JsonApp, StoredApp, create, update};
use gantry_spec::features::{FEATURE_NAMES, Features};
use gantry_spec::{App, Violations};
use proptest::prelude::*;
use serde_json::{Map, Value, json};

/// Every app of the conformance suite, valid and invalid, as the seeds of mutation.
static DOCUMENTS: LazyLock<Vec<Value>> = LazyLock::new(|| {
    crate::conformance::cases().into_iter().map(|(_, document)| document).chain(extended()).collect()
});

/// The valid ones among them.
static VALID: LazyLock<Vec<Value>> = LazyLock::new(|| {
    DOCUMENTS.iter().filter(|document| create(document, &features("prod")).is_ok()).cloned().collect()
});

/// Returns documents with every field that Marathon does not have. An app with `indexed` has no canaries.
fn extended() -> [Value; 2] {
    let strategy = json!({"autoRevert": true, "canary": 1, "canarySeconds": 60, "minHealthySeconds": 10});
    [
        json!({"id": "/extended", "cmd": "sleep 1", "taskKillDelaySeconds": 2, "upgradeStrategy": strategy}),
        json!({"id": "/indexed", "cmd": "sleep 1", "devices": {"fpga": 1}, "indexed": true,
            "unreachableStrategy": {"stopAfterSeconds": 60}}),
    ]
}

/// The names of all fields in the documents, so that random objects resemble apps.
static FIELDS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let mut names = Vec::new();
    DOCUMENTS.iter().for_each(|document| collect_names(document, &mut names));
    names.sort();
    names.dedup();
    names
});

fn collect_names(value: &Value, names: &mut Vec<String>) {
    match value {
        Value::Object(fields) => fields.iter().for_each(|(name, field)| {
            names.push(name.clone());
            collect_names(field, names);
        }),
        Value::Array(items) => items.iter().for_each(|item| collect_names(item, names)),
        _ => {}
    }
}

fn features(role: &str) -> Features {
    Features {
        enabled: FEATURE_NAMES.iter().map(|name| (*name).to_owned()).collect(),
        default_role: role.to_owned(),
        ..Features::default()
    }
}

fn leaf() -> impl Strategy<Value = Value> {
    prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        (0..70_000u32).prop_map(Value::from),
        (-1.0e6..1.0e6f64).prop_map(|number| json!(number)),
        any::<f64>().prop_map(|number| json!(number)),
        "\\PC{0,12}".prop_map(Value::from),
        "[a-z0-9/.-]{0,12}".prop_map(Value::from),
        prop::sample::select(vec![
            "disabled",
            "DOCKER",
            "mesos",
            "HOST",
            "host",
            "container",
            "RW",
            "udp,tcp",
            "COMMAND",
            "MESOS_TCP",
            "csi",
            "dvdi",
            "UNIQUE",
            "like",
            "hostname",
            "(",
            "*",
            "/",
            "..",
            "unlimited",
            "v1",
        ])
        .prop_map(Value::from),
    ]
}

fn json_value() -> impl Strategy<Value = Value> {
    leaf().prop_recursive(4, 48, 6, |inner| {
        let name = prop_oneof![8 => prop::sample::select(&**FIELDS), 1 => "\\PC{0,6}"];
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..5).prop_map(Value::from),
            prop::collection::vec((name, inner), 0..7)
                .prop_map(|fields| Value::Object(fields.into_iter().collect::<Map<_, _>>())),
        ]
    })
}

/// Makes one change: follows `turns` down the tree, then replaces the value there by `with`.
fn mutate(value: &mut Value, turns: &[prop::sample::Index], with: Value) {
    let Some((turn, rest)) = turns.split_first() else {
        *value = with;
        return;
    };
    match value {
        Value::Array(items) if !items.is_empty() => {
            let n = turn.index(items.len());
            mutate(&mut items[n], rest, with);
        }
        Value::Object(fields) if !fields.is_empty() => {
            let n = turn.index(fields.len());
            let field = fields.values_mut().nth(n).expect("n is below the length");
            mutate(field, rest, with);
        }
        _ => *value = with,
    }
}

/// Returns a document of the suite with fields of another one merged into it, then changed at some places.
fn mutant() -> impl Strategy<Value = Value> {
    let document = || prop_oneof![prop::sample::select(&**DOCUMENTS), prop::sample::select(&**VALID)];
    let change = (prop::collection::vec(any::<prop::sample::Index>(), 1..5), json_value());
    let borrowed = prop::collection::vec(any::<prop::sample::Index>(), 0..4);
    (document(), document(), borrowed, prop::collection::vec(change, 0..3)).prop_map(
        |(mut document, donor, borrowed, changes)| {
            let fields: Vec<(&String, &Value)> = donor.as_object().unwrap().iter().collect();
            for index in borrowed {
                let (name, field) = fields[index.index(fields.len())];
                document[name] = field.clone();
            }
            for (turns, with) in changes {
                mutate(&mut document, &turns, with);
            }
            document
        },
    )
}

fn assert_stable(app: &App, features: &Features) {
    let shown = serde_json::to_value(app).unwrap();
    assert_eq!(&serde_json::from_value::<App>(shown.clone()).unwrap(), app, "read back");
    let (document, stored) = (JsonApp(app.clone().into()), StoredApp(app.clone().into()));
    let bytes = postcard::to_stdvec(&stored).unwrap();
    assert_eq!(postcard::from_bytes::<StoredApp>(&bytes).unwrap(), stored, "stored");
    let bytes = postcard::to_stdvec(&document).unwrap();
    assert_eq!(postcard::from_bytes::<JsonApp>(&bytes).unwrap(), document, "sent");
    assert_eq!(postcard::from_bytes::<StoredApp>(&bytes).unwrap(), stored, "stored as JSON");
    if !has_old_network_name(app) {
        let again =
            create(&shown, features).unwrap_or_else(|error| panic!("posting again: {error}\n{shown}"));
        assert_eq!(&again, app, "posted again");
    }
    let same = AppUpdate::Define(Box::new(app.clone()));
    assert_eq!(update(app, &json!({}), features), Ok(same), "nothing updated");
    assert!(!app.without_extensions().has_extensions(), "shown to Marathon's clients");
}

/// Whether a network has a name that only the deprecated `ipAddress` may give it, as in Marathon.
fn has_old_network_name(app: &App) -> bool {
    let named = json!({"id": "/a", "cmd": "sleep 1", "networks": app.networks});
    create(&named, &Features::default()).is_err_and(|violations| violations.malformed)
}

fn assert_has_reason(violations: &Violations) {
    assert!(!violations.list.is_empty(), "refused without a reason");
    assert!(violations.list.iter().all(|violation| violation.path.starts_with('/')), "{violations}");
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2000,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_json_is_accepted_or_refused_with_a_reason(document in json_value()) {
        let features = features("*");
        if let Err(violations) = create(&document, &features) {
            assert_has_reason(&violations);
        }
        let app = create(&json!({"id": "/a", "cmd": "sleep 1"}), &features).unwrap();
        if let Err(violations) = update(&app, &document, &features) {
            assert_has_reason(&violations);
        }
    }

    #[test]
    fn an_accepted_app_is_accepted_again_unchanged(document in mutant(), role in prop::sample::select(vec!["*", "prod"])) {
        let features = features(role);
        match create(&document, &features) {
            Ok(app) => assert_stable(&app, &features),
            Err(violations) => assert_has_reason(&violations),
        }
    }

    #[test]
    fn an_updated_app_is_accepted_again_unchanged(first in mutant(), second in mutant()) {
        let features = features("prod");
        let Ok(app) = create(&first, &features) else { return Ok(()) };
        match update(&app, &second, &features) {
            Ok(AppUpdate::Define(updated)) => {
                prop_assert_eq!(&updated.id, &app.id);
                assert_stable(&updated, &features);
            }
            Ok(AppUpdate::Rollback(_)) => prop_assert!(second.get("version").is_some()),
            Err(violations) => assert_has_reason(&violations),
        }
    }
}

/// The properties above are only meaningful if a good part of the mutants is accepted.
#[test]
fn mutants_are_often_accepted() {
    use proptest::strategy::ValueTree;
    use proptest::test_runner::TestRunner;
    let mut runner = TestRunner::deterministic();
    let features = features("prod");
    let accepted = (0..500).filter(|_| {
        let document = mutant().new_tree(&mut runner).unwrap().current();
        create(&document, &features).is_ok()
    });
    let accepted = accepted.count();
    assert!((50..450).contains(&accepted), "{accepted} of 500");
}
