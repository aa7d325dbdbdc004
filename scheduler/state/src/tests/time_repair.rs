//! Setting the time of the state back.

use base::ids::GroupId;
use keys::AccessToken;

use super::*;
use crate::invariants::{broken_invariants, times_in};
use crate::testing::fixture::job;

const DAY: u64 = 86_400_000;

fn set_back(test: &mut TestState, to: u64) {
    assert_eq!(test.run(Command::SetTimeBack { to: Timestamp::from_millis(to) }), Outcome::Done);
    test.at = to;
}

#[test]
fn no_time_of_a_cluster_stays_in_the_future_and_no_task_is_replaced() {
    let mut test = levels::history(FeatureLevel::NEWEST);
    let summaries = |state: &State| state.apps.values().map(|entry| entry.task_summary).collect::<Vec<_>>();
    let (before, to) = (test.state.clone(), Timestamp::from_millis(1_000));
    set_back(&mut test, to.millis());
    assert_eq!((test.state.now, &test.events[..]), (to, &[Event::TimeSetBack][..]));
    assert_eq!(broken_invariants(&test.state), [""; 0]);
    let assigned =
        |state: &State| state.tasks.values().map(|task| task.assigned_staged_at()).collect::<Vec<_>>();
    assert_eq!(assigned(&test.state), assigned(&before));
    assert_eq!(State::restore(test.state.snapshot()).as_ref(), Ok(&test.state));
    assert_eq!(summaries(&test.state), summaries(&before));
    assert_eq!(test.state.dependency_progress, before.dependency_progress);
    assert_eq!(times_in(&test.state).filter(|(_, time)| *time > to).collect::<Vec<_>>(), []);
}

#[test]
fn earlier_times_stay_and_versions_and_schedules_go_on_from_the_new_time() {
    let mut test = TestState::new(1);
    test.settle(vec![app("/old", json!({}))]);
    let (old, right) = (test.entry("/old").clone(), test.at + 60_000);
    test.advance(400 * DAY);
    ["first", "second"].into_iter().for_each(|cmd| test.settle(vec![app("/new", json!({"cmd": cmd}))]));
    let nightly = job("nightly", json!({"schedules": [{"id": "s", "cron": "0 3 * * *"}]}), json!({}));
    test.run_job(JobCommand::Create { job: nightly.clone() });
    let missed = MissedStarts::at(Timestamp::from_millis(test.at + 1));
    set_back(&mut test, right);
    assert_eq!(*test.entry("/old"), old);
    let commands: Vec<_> = test.entry("/new").versions.iter().map(|app| app.cmd.as_deref()).collect();
    assert_eq!(commands, [Some("first"), Some("second")]);
    assert_eq!(test.state.group_versions(&GroupId::root())[0], Timestamp::from_millis(right));
    // A decision from before the repair.
    test.run_job(JobCommand::Miss { job: nightly.id.clone(), starts: missed });
    test.advance(DAY);
    let start =
        JobCommand::Start { job: nightly.id.clone(), planned_for: Some(Timestamp::from_millis(test.at)) };
    assert!(matches!(test.run_job(start), Outcome::RunStarted { .. }));
    assert_eq!(test.state.next_version(), Timestamp::from_millis(test.at));
}

#[test]
fn tokens_keep_their_lifetime_and_local_certificates_from_the_future_are_issued_again() {
    let mut test = TestState::new(0);
    let right = test.at;
    for name in ["before", "ahead"] {
        let now = Timestamp::from_millis(test.at);
        let (expires_at, chain) = (now.plus_millis(500 * DAY), "chain".to_owned());
        let (hash, role, group) = (AccessToken::generate().hash(), AccessRole::View, GroupId::root());
        let token = AccessTokenRecord {
            hash,
            role,
            group,
            created_at: now,
            expires_at: Some(expires_at),
            unix_user: None,
        };
        test.run(Command::Access(AccessCommand::AddToken { name: name.into(), token }));
        let source = CertificateSource::Local;
        let certificate =
            ServerCertificate { source, chain, sealed_key: vec![1], obtained_at: now, expires_at };
        test.run(Command::Certificates(CertificateCommand::Store { host: name.into(), certificate }));
        test.at = right + 400 * DAY;
    }
    set_back(&mut test, right);
    let expiries: Vec<_> = test.state.access.tokens.values().map(|token| token.expires_at).collect();
    assert_eq!(expiries, [Some(Timestamp::from_millis(right + 500 * DAY)); 2]);
    let needs = ["before", "ahead"].map(|host| CertificateNeed {
        host: host.to_owned(),
        app: id("/web"),
        secret: None,
    });
    let work = test.state.certificate_work(&needs, test.state.now);
    assert_eq!(work, [("ahead".into(), CertificateWork::Issue)]);
}

#[test]
fn the_time_is_not_set_forward() {
    let mut test = TestState::new(1);
    let now = test.at;
    set_back(&mut test, now + DAY);
    assert_eq!((test.state.now.millis(), test.events.len()), (now, 0));
}
