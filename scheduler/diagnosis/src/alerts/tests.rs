//! Tests of what is due for a channel.

use state::testing::cluster::{TestState, info_with_disk, resident};
use state::{Command, Silence};

use super::*;
use crate::problems::no_leader;

fn of_app(name: &str, severity: Severity) -> Problem {
    Problem { severity, kind: ProblemKind::App, cause: ProblemCause::App, ..no_leader(name) }
}

fn findings(problems: &[Problem]) -> Findings {
    Findings::by_cause(&State::default(), problems, &GroupId::root(), Timestamp::default())
}

/// Returns how many alerts fire and are resolved at the last of these checks, each with its time in seconds.
fn due(known: &[Problem], checks: &[(u64, &[Problem])]) -> [usize; 2] {
    let mut timers = AlertTimers::default();
    let mut last = AlertChanges::default();
    for (at, problems) in checks {
        last = timers.due(
            &findings(problems),
            &findings(known).alerts,
            Duration::from_secs(60),
            Duration::from_secs(*at),
        );
    }
    [last.fired.len(), last.resolved.len()]
}

#[test]
fn problems_are_sent_together_when_one_has_lasted_without_a_break() {
    let all = ["/a", "/b", "/c"].map(|name| of_app(name, Severity::Warning));
    assert_eq!(due(&[], &[(0, &all), (59, &all)]), [0, 0]);
    assert_eq!(due(&[], &[(0, &all), (30, &[]), (35, &all), (60, &all)]), [0, 0]);
    assert_eq!(due(&[], &[(0, &all[..1]), (30, &all[..2]), (31, &all), (60, &all)]), [2, 0]);
    assert_eq!(due(&all, &[(0, &[]), (59, &[])]), [0, 0]);
    assert_eq!(due(&all, &[(0, &[]), (60, &all[..1])]), [0, 2]);
}

#[test]
fn the_end_of_an_outage_is_not_sent_during_the_next_one() {
    let first = [of_app("/a", Severity::Critical)];
    let next = [of_app("/b", Severity::Critical)];
    assert_eq!(due(&first, &[(0, &[]), (50, &next), (60, &next)]), [0, 0]);
    assert_eq!(due(&first, &[(0, &[]), (50, &next), (60, &next), (110, &next)]), [1, 1]);
    assert_eq!(due(&first, &[(0, &[]), (50, &next), (60, &next), (70, &[])]), [0, 1]);
}

#[test]
fn each_rollback_is_sent_at_once_and_only_once() {
    let [first, second] = [1, 2].map(|at| {
        [Problem {
            cause: ProblemCause::RolledBack,
            since: Some(Timestamp::from_millis(at)),
            ..of_app("/a", Severity::Warning)
        }]
    });
    assert_eq!(due(&[], &[(0, &first)]), [1, 0]);
    assert_eq!(due(&first, &[(0, &first), (60, &first)]), [0, 0]);
    assert_eq!(due(&first, &[(0, &second)]), [1, 0]);
}

#[test]
fn a_known_problem_is_sent_again_only_when_it_becomes_critical() {
    let [critical, warning, notice] =
        [Severity::Critical, Severity::Warning, Severity::Notice].map(|severity| [of_app("/a", severity)]);
    assert_eq!(due(&warning, &[(0, &critical), (60, &critical)]), [1, 0]);
    assert_eq!(due(&critical, &[(0, &warning), (60, &warning)]), [0, 0]);
    assert_eq!(due(&[], &[(0, &notice), (60, &notice)]), [0, 0]);
    let [before, after] =
        ["m1", "m2"].map(|leader| [Problem { cause: ProblemCause::TwoMasters, ..no_leader(leader) }]);
    assert_eq!(due(&before, &[(0, &after), (60, &after)]), [0, 0]);
}

#[test]
fn a_dead_machine_comes_with_its_master_and_the_way_to_recover_its_volumes() {
    let mut test = TestState::new(0);
    test.run(Command::RegisterAgent { id: None, info: info_with_disk() });
    let tasks = test.run_app(resident(serde_json::json!({"instances": 1})));
    let problems = [
        Problem { cause: ProblemCause::AgentSilent, agent: test.agent(0).to_string(), ..no_leader("m1") },
        Problem { cause: ProblemCause::MasterUnreachable, ..no_leader("m1") },
        of_app("/db", Severity::Warning),
    ];
    let found = Findings::by_cause(&test.state, &problems, &GroupId::root(), Timestamp::default());
    assert!(found.alerts[0].command.contains(&format!("volumes restore {}", short_task(&tasks[0]))));
    assert_eq!(found.alerts[0].affects, "its master");
    assert!(Findings::by_path(&test.state, &problems).alerts[0].summary.contains("its machine m1"));
}

#[test]
fn an_absent_receiver_of_logs_is_one_alert() {
    let all = ["m1", "m2"].map(|host| Problem { cause: ProblemCause::Logs, ..no_leader(host) });
    assert_eq!(due(&[], &[(0, &all), (60, &all)]), [1, 0]);
}

#[test]
fn a_silence_holds_back_its_group_until_it_expires_and_resolves_nothing() {
    let mut state = State::default();
    state.alerting.silences.insert("/shop".to_owned(), Silence { expires_at: Timestamp::from_millis(10) });
    let job = Problem { kind: ProblemKind::Job, ..of_app("shop.report", Severity::Warning) };
    let problems = [of_app("/shop/web", Severity::Warning), of_app("/shopping", Severity::Warning), job];
    let counts = |group, millis| {
        let found = Findings::by_cause(
            &state,
            &problems,
            &GroupId::parse(group).unwrap(),
            Timestamp::from_millis(millis),
        );
        [found.alerts.len(), found.present.len()]
    };
    assert_eq!([counts("/", 9), counts("/", 10), counts("/shop", 10)], [[1, 3], [3, 3], [2, 2]]);
}
