//! Tests that settled tasks need not be examined: the decisions must be the same as if every task was treated
//! as unsettled.

use std::collections::BTreeSet;

use gantry_planner::control::actions::AppActions;
use gantry_planner::control::app_view::{AppView, SettledCounts};
use gantry_planner::control::decide;
use gantry_planner::placement::PlacementPolicy;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use serde_json::json;
use state::testing::fixture::*;
use state::testing::histories::{history_steps, states};

use super::*;

/// How often the compared states had what makes a difference.
#[derive(Debug, Default)]
struct Coverage {
    resting: usize,
    resting_outdated: usize,
    ended: usize,
    ended_at_rest: usize,
    due: usize,
    done: usize,
}

/// Checks all apps, including removed ones for which a deployment still has an action.
pub(super) fn assert_settled_ignored(state: &State, now: Timestamp) {
    assert_same(state, now, &mut Coverage::default());
}

fn assert_same(state: &State, now: Timestamp, coverage: &mut Coverage) {
    let running_actions = state.deployments.values().flat_map(|deployment| deployment.current_actions());
    let apps: BTreeSet<_> = state.apps.keys().chain(running_actions.map(|action| &action.app)).collect();
    let agents: BTreeSet<AgentId> = state.agents.keys().cloned().collect();
    for app in apps {
        let view =
            || AppView { resources_wanted_on: Some(&agents), ..AppView::of(state, app, now, &SETTINGS) };
        let all_tasks = state.tasks_of(app).collect();
        let decided = decide(&view());
        let expected = decide(&AppView { unsettled: all_tasks, settled: SettledCounts::default(), ..view() });
        assert_eq!(decided, expected, "{app}");
        coverage.note(state, &view(), &decided);
    }
}

const SETTINGS: ControlSettings = ControlSettings {
    launch_timeout_millis: 100_000,
    placement: PlacementPolicy::Spread,
    tasks_per_agent: 500,
    dns_ttl_seconds: 5,
    agent_timeout_millis: 75_000,
};

impl Coverage {
    fn note(&mut self, state: &State, view: &AppView<'_>, actions: &AppActions) {
        self.resting += view.settled.count;
        self.resting_outdated += view.settled.outdated;
        // Only the end of settled tasks is delayed.
        self.ended += actions.decommission.len() + actions.delay_kill.len();
        self.ended_at_rest += actions.delay_kill.len();
        self.ended_at_rest +=
            actions.decommission.iter().filter(|(id, _)| state.tasks[id].is_settled()).count();
        self.due += usize::from(actions.due.is_some());
        self.done += usize::from(actions.is_done);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    /// Checks the states of random histories, at different times. The histories do not follow the decisions
    /// of the loop.
    #[test]
    fn settled_tasks_do_not_change_the_decision(steps in prop::collection::vec(history_steps(), 1..120), later in 0..400_000u64) {
        for state in states(&steps) {
            for millis in [0, later] {
                assert_settled_ignored(&state, state.now.plus_millis(millis));
            }
        }
    }
}

/// The histories must contain settled tasks; else the property test proves little.
#[test]
fn random_histories_contain_settled_tasks() {
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let mut coverage = Coverage::default();
    for _ in 0..100 {
        let steps = prop::collection::vec(history_steps(), 120).new_tree(&mut runner).unwrap().current();
        states(&steps).iter().for_each(|state| assert_same(state, state.now, &mut coverage));
    }
    let Coverage { resting, resting_outdated, ended, ended_at_rest, due, done } = coverage;
    let reached = [resting, resting_outdated, ended, ended_at_rest, due, done];
    assert!(reached.iter().all(|count| *count > 100), "{reached:?}");
}

/// `unsettled_tasks` looks single tasks up or scans all, depending on their number; both must give the same
/// result.
#[test]
fn unsettled_tasks_are_found_by_lookup_and_by_scan() {
    for (count, odd) in [(1, 0), (1, 1), (40, 0), (40, 2), (40, 3), (40, 40)] {
        let mut state = cluster(&[("a", "")]);
        let agent = state.agents.keys().next().expect("an agent").clone();
        let [app, other_app] = ["/x", "/y"].map(|id| add_app(&mut state, app(id, json!({}))));
        let ids: Vec<_> = (0..count).map(|_| add_task(&mut state, &app, &agent, &[])).collect();
        let other_task = add_task(&mut state, &other_app, &agent, &[]);
        update_task(&mut state, &other_task, |task| task.condition = Condition::Staging);
        let unsettled: BTreeSet<_> = ids.iter().take(odd).cloned().collect();
        for id in &unsettled {
            update_task(&mut state, id, |task| task.condition = Condition::Staging);
        }
        let found = state.unsettled_tasks(&app.id).into_iter().map(|task| &task.id);
        assert!(found.eq(&unsettled), "{odd} of {count}");
        unsettled
            .iter()
            .for_each(|id| update_task(&mut state, id, |task| task.condition = Condition::Running));
        assert!(state.unsettled_tasks(&app.id).is_empty());
    }
}
