//! `GET /v1/jobs/{job}/runs/{run}/outcome`: a run and why it waits. With `wait` it is a [`waiting_answer`] that ends with the run.
//!
//! A run changes only with the log, so a request sleeps until the next entry. The reason of a wait is in the leader's memory instead, and
//! is looked up at growing intervals. All requests together rest for [`REST_FACTOR`] times as long as they work, so a thousand clients
//! hear of a change later than one does, and take no more of the master's time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use api::{QueuedRun, RunDetails, RunOutcome, RunPhase};
use base::ids::{Owner, RunId};
use bytes::Bytes;
use diagnosis::waits::RunWaits;
use tokio::time::{Instant, sleep, timeout_at};
use views::request::embed::FieldSet;

use super::jobs;
use super::waiting_answer::{self, Awaited, Lines, line_of, wait_of};
use crate::context::ApiContext;
use crate::requests::request::ApiRequest;
use crate::responses::error::ApiResult;
use crate::responses::response;

const REST_FACTOR: u32 = 4;
/// Longest rest for the sake of other requests. A look may have taken long only because the machine was busy.
const SHARED_REST_MAX: Duration = Duration::from_secs(1);
/// After every four lines a request rests a millisecond longer, up to this: an array changes all the time.
const LINE_REST_MAX: Duration = Duration::from_millis(100);
/// The first interval between two lookups of the reason. It doubles up to the second.
const REASON_PAUSE_MIN: Duration = Duration::from_millis(50);
const REASON_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The requests that wait in this process.
static WAITING: AtomicU32 = AtomicU32::new(0);

pub(crate) fn get(api: &Arc<ApiContext>, request: &ApiRequest, job: &str, run: &str) -> ApiResult {
    let wait = wait_of(request)?;
    let run = AwaitedRun::of(api, request, job, run)?;

    // An unknown run gets an error, and no stream.
    let details = run.details()?;
    if wait.is_zero() {
        return Ok(response::ok(&RunOutcome { run: details, waiting: run.reason() }));
    }
    Ok(waiting_answer::respond(api, request, wait, run))
}

/// Returns the answer for a client whose leader has died while it waited: the run as this master knows it.
pub(crate) fn unfinished(api: &Arc<ApiContext>, request: &ApiRequest, job: &str, run: &str) -> Option<Bytes> {
    let run = AwaitedRun::of(api, request, job, run).ok()?.details().ok()?;
    Some(line_of(&RunOutcome { run, waiting: None }))
}

struct AwaitedRun {
    api: Arc<ApiContext>,
    id: RunId,
    fields: FieldSet,
    with_dependents: bool,
}

impl AwaitedRun {
    fn of(api: &Arc<ApiContext>, request: &ApiRequest, job: &str, run: &str) -> ApiResult<Self> {
        Ok(Self {
            api: api.clone(),
            id: super::job_runs::run_id(&jobs::job_id(job)?, run)?,
            fields: if request.query.hides_values {
                FieldSet::ExtendedWithoutValues
            } else {
                FieldSet::Extended
            },
            with_dependents: request.query.flag("dependents", false),
        })
    }

    fn details(&self) -> ApiResult<RunDetails> {
        super::job_runs::shown_run(&self.api, &self.id, self.fields, self.with_dependents)
    }

    fn reason(&self) -> Option<QueuedRun> {
        let cluster = &self.api.cluster;
        let (state, waiting_runs, agents) =
            (cluster.state(), cluster.waiting_runs(), cluster.observed_conditions());
        let reason = RunWaits::of(&state, &waiting_runs, &agents).reason(state.runs.get(&self.id)?)?;
        let standings = cluster.standings(|owner| matches!(owner, Owner::Run(id) if **id == self.id));
        Some(super::job_runs::queued_run(&self.id, Some(reason), standings.of_run(&self.id)))
    }
}

fn is_over(run: &RunDetails) -> bool {
    let mut dependents = run.dependents.iter().flatten();
    run.completed_at.is_some()
        && dependents.all(|part| !matches!(part.status(), RunPhase::Waiting | RunPhase::Active))
}

/// Whether a task of the run may lack a place.
fn may_wait(run: &RunDetails) -> bool {
    let lacks_instances =
        run.instances.as_ref().is_some_and(|all| all.running + (all.succeeded as usize) < all.total as usize);
    run.completed_at.is_none()
        && (lacks_instances || run.tasks.iter().all(|task| task.completed_at.is_some()))
}

/// Returns for how long a request rests after this much work.
fn rest_after(work: Duration, requests: u32) -> Duration {
    let own = work * REST_FACTOR;
    own.max((own * requests).min(SHARED_REST_MAX))
}

/// Counts a request in [`WAITING`] until it is dropped.
struct Counted;

impl Counted {
    fn new() -> Self {
        WAITING.fetch_add(1, Ordering::Relaxed);
        Self
    }

    fn requests(&self) -> u32 {
        WAITING.load(Ordering::Relaxed)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        WAITING.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Awaited for AwaitedRun {
    type Look = RunDetails;

    async fn until_final(&self, lines: &mut Lines) -> Option<RunDetails> {
        let counted = Counted::new();
        let mut waiting = None;
        let mut reason_pause = REASON_PAUSE_MIN;
        let mut reason_at = Instant::now() + reason_pause;
        let mut lines_sent = 0_u64;
        loop {
            let mut applied = self.api.cluster.unrestricted().subscribe();
            let began = Instant::now();
            let run = self.details().ok()?;
            if is_over(&run) {
                return Some(run);
            }
            let mut work = began.elapsed();

            let may_wait = may_wait(&run);
            if !may_wait {
                waiting = None;
            } else if began >= reason_at {
                waiting = self.reason();
                reason_pause = (2 * reason_pause).min(REASON_PAUSE_MAX);
                reason_at = began + reason_pause.max(began.elapsed() * REST_FACTOR * counted.requests());
            }

            let writing = Instant::now();
            let line = lines.line_for(&RunOutcome { run, waiting: waiting.clone() });
            work += writing.elapsed();
            lines_sent += u64::from(lines.offer(line).await?);

            let rest = rest_after(work, counted.requests())
                .max(Duration::from_millis(lines_sent / 4).min(LINE_REST_MAX));
            // Timers are no finer than that.
            if rest >= Duration::from_millis(1) {
                sleep(rest).await;
            }
            let due = if may_wait { reason_at.min(lines.heartbeat_at()) } else { lines.heartbeat_at() };
            let _entry_or_due = timeout_at(due, applied.recv()).await;
        }
    }

    async fn last_line(&self, last: Option<RunDetails>) -> Bytes {
        match last.map_or_else(|| self.details(), Ok) {
            Ok(run) => line_of(&RunOutcome { run, waiting: self.reason() }),
            // Its job was removed meanwhile.
            Err(_) => {
                line_of(&serde_json::json!({"message": format!("The run {} no longer exists", self.id)}))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_requests_share_the_time_of_one() {
        let rest = |micros, requests| rest_after(Duration::from_micros(micros), requests).as_millis();
        assert_eq!(
            [rest(50, 1), rest(50, 1_000), rest(5_000, 1_000), rest(500_000, 2)],
            [0, 200, 1_000, 2_000]
        );
    }
}
