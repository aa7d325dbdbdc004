//! Tests of who a run belongs to, and of the bounds of accounting. The simulator checks the sums.

use base::ids::GroupId;
use serde_json::json;
use spec::wire::TaskState;

use crate::limits::USAGE_ACCOUNTS_MAX;
use crate::testing::cluster::{TestState, app};
use crate::testing::fixture::job;
use crate::testing::runs::job_id;
use crate::*;

fn run_as(test: &mut TestState, name: &str, command: JobCommand) -> Submitter {
    let by = Requester {
        name: name.into(),
        group: GroupId::root(),
        address: None,
        request: String::new(),
        wipes: false,
        overrides_protection: false,
        codes_refusal: false,
    };
    match test.run(Command::Job(command).requested_by(by)) {
        Outcome::RunStarted { id } => test.state.runs[&id].info.submitter.clone(),
        _ => Submitter::default(),
    }
}

#[test]
fn a_scheduled_run_belongs_to_whoever_saved_the_job() {
    let mut test = TestState::with_jobs([]);
    test.add_master(Some(&MasterInfo::own_version()));
    let job = job("report", json!({"schedules": [{"id": "s", "cron": "* * * * *"}]}), json!({}));
    run_as(&mut test, "ann", JobCommand::Create { job });
    let due = test.state.now.plus_seconds(60);
    test.advance(60_000);
    let start = |planned_for| JobCommand::Start { job: job_id("report"), planned_for };
    assert_eq!(&*run_as(&mut test, "bob", start(Some(due))).name, "ann");
    assert_eq!(&*run_as(&mut test, "bob", start(None)).name, "bob");
}

#[test]
fn accounts_beyond_the_limit_are_added_up_until_old_ones_have_expired() {
    let (mut test, tasks) = TestState::with_running(app("/web", json!({})));
    let old = (0..USAGE_ACCOUNTS_MAX).map(|n| ((GroupId::root(), n.to_string().into()), DailyTime::new()));
    test.state.usage.extend(old.map(|(account, days): (Account, _)| (account, std::sync::Arc::new(days))));
    test.report_state(&tasks[0], TaskState::Failed);
    test.advance(86_400_000);
    test.deploy(Vec::new());
    assert_eq!(Vec::from_iter(test.state.usage.keys().map(|(_, name)| &**name)), ["(others)"]);
}
