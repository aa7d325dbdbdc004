//! Tests of the indexes in which changes look for other apps.

use base::ids::GroupId;
use proptest::prelude::*;

use super::external_volumes::using;
use super::*;
use crate::model::access::group_use::use_of_app;

/// Returns ids of which many share their DNS name: it has dashes in place of dots and slashes, and lacks long runs of dashes.
fn any_id() -> impl Strategy<Value = String> {
    let long = format!("a{}b", "-".repeat(62));
    let segments = ["a", "b", "ab", "a-b", "b.a", long.as_str()].map(str::to_owned).to_vec();
    prop::collection::vec(prop::sample::select(segments), 1..4).prop_map(|segments| segments.join("/"))
}

fn any_app() -> impl Strategy<Value = App> {
    let fields = prop::sample::select(vec![
        json!({"instances": 0}),
        json!({"instances": 2, "mem": 64, "resourceLimits": {"mem": 128}}),
        json!({"instances": 3, "cpus": 1e300, "resourceLimits": {"mem": "unlimited"}}),
    ]);
    let volume = prop::sample::select(vec![None, Some("one"), Some("two")]);
    (any_id(), fields, volume).prop_map(|(path, fields, volume)| {
        let container = volume.and_then(|volume| using(&path, volume, false).container);
        App { container, ..app(&path, fields) }
    })
}

/// Returns what [`State::apps_with_one_name`] does, from a search of all apps.
fn found_among_all<'a>(state: &'a State, apps: &'a [AppId]) -> Vec<(String, &'a AppId, &'a AppId)> {
    let name = |app: &AppId| spec::dns::names::host_names(app).next().unwrap();
    let others = state.apps.values().filter(|entry| !entry.is_removed).map(|entry| &entry.app.id);
    let shared = others.filter_map(|other| {
        let app = apps.iter().rev().find(|app| name(app) == name(other))?;
        (app != other).then(|| (name(other), app, other))
    });
    shared.collect()
}

/// Adds up what the apps of a group use.
fn sum_of_all(state: &State, group: &str) -> (u64, Resources) {
    let uses = state.apps_below(group).map(|entry| use_of_app(&entry.app));
    uses.fold(Default::default(), |(tasks, used): (u64, Resources), (more_tasks, more)| {
        (tasks.saturating_add(more_tasks), used.plus(&more))
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn indexes_say_what_a_search_of_all_apps_finds(
        changes in prop::collection::vec((any_app(), prop::bool::weighted(0.3)), 1..30),
    ) {
        let mut test = TestState::new(0);
        for (app, is_removed) in &changes {
            let change = match is_removed {
                true => Deploy { remove: vec![app.id.clone()], ..test.change(vec![]) },
                false => test.change(vec![app.clone()]),
            };
            // Some are refused: the app does not exist, its id is that of a group, or another app has its volume.
            test.run(Command::Deploy(Deploy { force: true, ..change }));
            let (state, changed) = (&test.state, std::slice::from_ref(&app.id));
            prop_assert_eq!(broken_invariants(state), [""; 0]);
            prop_assert_eq!(state.apps_with_one_name(changed), found_among_all(state, changed));
            for group in state.groups.keys().map(GroupId::as_str).chain(["/"]) {
                let sums = state.group_use.get(group).map(GroupUse::total);
                prop_assert_eq!(sums.unwrap_or_default(), sum_of_all(state, group));
            }
        }
        let all: Vec<AppId> = changes.into_iter().map(|(app, _)| app.id).collect();
        prop_assert_eq!(test.state.apps_with_one_name(&all), found_among_all(&test.state, &all));
    }
}
