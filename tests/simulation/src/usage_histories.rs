//! I64: each submitter is charged exactly what their tasks have reserved in the days of a report.
//!
//! Like [`volume_histories`](crate::volume_histories), this runs on one state, since it takes a year. Leaders start from snapshots.

use std::collections::BTreeMap;

use base::ids::{GroupId, TaskId};
use base::time::Timestamp;
use serde_json::json;
use spec::wire::TaskState;
use state::limits::USAGE_DAYS_MAX;
use state::testing::cluster::TestState;
use state::testing::fixture::job;
use state::testing::runs::job_id;
use state::{Command, JobCommand, Outcome, Requester, RunPlacement, State};

const DAY_MILLIS: u64 = 86_400_000;

/// A task with one CPU.
struct Span {
    task: TaskId,
    submitter: &'static str,
    from: u64,
    to: Option<u64>,
}

/// Runs the history of a seed.
pub(crate) fn run(seed: u64) -> Result<(), String> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut cluster = TestState::with_jobs([job("lab.work", json!({}), json!({}))]);
    let mut spans: Vec<Span> = Vec::new();
    for _ in 0..40 {
        cluster.advance(rng.u64(1..20 * DAY_MILLIS));
        match spans.iter_mut().filter(|span| span.to.is_none()).nth(rng.usize(..5)) {
            Some(span) => {
                cluster.report_state(&span.task, TaskState::Failed);
                span.to = Some(cluster.at);
            }
            None => spans.push(start(&mut cluster, if rng.bool() { "ann" } else { "bob" })?),
        }
        if rng.u8(..8) == 0 {
            cluster.state = State::restore(cluster.state.snapshot()).map_err(|error| error.to_string())?;
        }
        let days = rng.u32(1..=USAGE_DAYS_MAX);
        let since = (cluster.at / DAY_MILLIS).saturating_sub(u64::from(days) - 1) * DAY_MILLIS;
        let mut expected = BTreeMap::<&str, u64>::new();
        for span in &spans {
            *expected.entry(span.submitter).or_default() +=
                1000 * span.to.unwrap_or(cluster.at).saturating_sub(span.from.max(since));
        }
        expected.retain(|_, micros| *micros > 0);
        let (_, sums) = cluster.state.usage_in(days, Timestamp::from_millis(cluster.at));
        let charged = BTreeMap::from_iter(sums.iter().map(|((_, name), time)| (&**name, time.cpu_micros)));
        if charged != expected {
            return Err(format!("{charged:?} are charged for {days} days, not {expected:?}"));
        }
    }
    crate::replay::check(State::default(), &mut cluster)
}

fn start(cluster: &mut TestState, submitter: &'static str) -> Result<Span, String> {
    let by = Requester {
        name: submitter.into(),
        group: GroupId::root(),
        address: None,
        request: String::new(),
        wipes: false,
        overrides_protection: false,
        codes_refusal: false,
    };
    let start = Command::Job(JobCommand::Start { job: job_id("lab.work"), planned_for: None });
    let Outcome::RunStarted { id } = cluster.run(start.requested_by(by)) else {
        return Err("a run was refused".to_owned());
    };
    let place = RunPlacement {
        run: id.clone(),
        agent: cluster.agent(0),
        host_ports: Vec::new(),
        devices: Vec::new(),
    };
    cluster.run_job(JobCommand::Place(vec![place]));
    Ok(Span { task: cluster.state.runs[&id].task_id(0), submitter, from: cluster.at, to: None })
}
