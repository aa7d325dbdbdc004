//! `GET /v1/outcome/{path}`: the verdict on a change of the apps at a path.
//!
//! With `wait` it is a [`waiting_answer`]. Only its last line is explained, since that takes the agents' logs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api::{FailureInfo, OutcomeInfo, OutcomePhase};
use base::ids::{AgentId, AppId, GroupId, TaskId};
use base::time::Timestamp;
use bytes::Bytes;
use diagnosis::outcome::{Change, Ending, Patience};
use futures_util::future::join_all;
use master::context::StreamSource;
use spec::wire::{LogFile, OpenLog};
use state::State;
use system::clock::now;
use tokio::time::{Instant, sleep, timeout};
use views::json::measured_agents::MeasuredAgents;
use views::json::outcome::{Inquiry, explain, outcome_info};

use super::waiting_answer::{self, Awaited, Lines, line_of, number, wait_of};
use super::{apps, logs, served_requests};
use crate::context::ApiContext;
use crate::limits::OUTCOME_WAIT_SECONDS_MAX;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// An outcome also changes with time alone, so it is derived again after this pause if the log stands still.
const TICK: Duration = Duration::from_millis(100);
/// Least pause between two derivations. For a large change it is four times as long as one takes.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// Versions run ahead of the time of their log entries while many changes arrive at once.
const VERSION_LEAD_MILLIS: u64 = 60_000;

/// Of each output of a failed task: how many lines are shown, how much of each, and how long its agent is waited for.
const LOG_LINES: u32 = 15;
const LINE_CHARS_MAX: usize = 500;
const LOG_BYTES_MAX: usize = 1 << 20;
const LOG_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) async fn get(api: &Arc<ApiContext>, request: &ApiRequest, path: &str) -> ApiResult {
    let defaults = Patience::default();
    let patience = Patience {
        failures_max: number(request, "maxFailures", u32::MAX)?.unwrap_or(defaults.failures_max),
        visitors_millis: 1000
            * u64::from(number(request, "visitors", OUTCOME_WAIT_SECONDS_MAX)?.unwrap_or(0)),
    };
    let wait = wait_of(request)?;
    let mut change = change_of(&api.cluster.state(), request, path)?;
    let apps = [&change.apps[..], &change.removed].concat();
    change.is_unknown = !api.cluster.unrestricted().state().knows_version(change.version, &apps)
        && !api.answered_versions.contains(change.version);
    let judge = Judge { api: api.clone(), change, patience };
    if wait.is_zero() {
        return Ok(response::ok(&judge.explained(judge.look().await).await));
    }
    Ok(waiting_answer::respond(api, request, wait, judge))
}

/// Returns the answer for a client whose leader has died while it waited. Only a leader can say more.
pub(crate) fn unfinished(api: &ApiContext, request: &ApiRequest, path: &str) -> Bytes {
    let change = change_of(&api.cluster.state(), request, path).unwrap_or_default();
    line_of(&OutcomeInfo {
        version: change.version,
        phase: "running".into(),
        result: "deploying".into(),
        message: "the leader has changed; ask again".to_owned(),
        ..OutcomeInfo::default()
    })
}

fn change_of(state: &State, request: &ApiRequest, path: &str) -> ApiResult<Change> {
    let version = request.query.get("version").map(apps::parse_version).transpose()?;
    let ids = |name: &str| -> ApiResult<Vec<AppId>> {
        request.query.get_all(name).map(|id| AppId::parse(id).map_err(|_| ApiError::no_app(id))).collect()
    };
    let apps = ids("app")?;
    let removed = ids("removed")?;

    match version {
        Some(version) if !apps.is_empty() || !removed.is_empty() => {
            let project =
                GroupId::parse(path).ok().filter(|group| state.project_name(group.as_str()).is_some());
            Ok(Change { version, apps, removed, project, is_unknown: false })
        }
        None if !apps.is_empty() || !removed.is_empty() => {
            Err(ApiError::unprocessable("app and removed need a version"))
        }
        _ => {
            let change = Change::at(state, path, version)
                .filter(|change| !change.apps.is_empty() || !change.removed.is_empty());
            change.ok_or_else(|| {
                ApiError::not_found(format!("There is no app at {path}, or it had none at that version"))
            })
        }
    }
}

struct Judge {
    api: Arc<ApiContext>,
    change: Change,
    patience: Patience,
}

/// An outcome, with what it was derived from.
struct Look {
    outcome: OutcomeInfo,
    state: Arc<State>,
    measured: MeasuredAgents,
}

impl Awaited for Judge {
    type Look = Look;

    async fn until_final(&self, lines: &mut Lines) -> Option<Look> {
        loop {
            let mut applied = self.api.cluster.unrestricted().subscribe();
            let began = Instant::now();
            let look = self.look().await;
            if look.outcome.phase() != OutcomePhase::Running {
                return Some(look);
            }

            let line = lines.line_for(&look.outcome);
            let pause = PAUSE_MIN.max(4 * began.elapsed());
            drop(look);
            lines.offer(line).await?;

            sleep(pause).await;
            let _entry_or_tick = timeout(TICK, applied.recv()).await;
        }
    }

    async fn last_line(&self, last: Option<Look>) -> Bytes {
        let last = match last {
            Some(last) => last,
            None => self.look().await,
        };
        line_of(&self.explained(last).await)
    }
}

impl Judge {
    async fn look(&self) -> Look {
        let api = &self.api;
        // A start is taken off this list after the state shows it, so the list is read first.
        let starting: BTreeSet<AppId> = api.starting.lock().clone();
        let state = api.cluster.state();
        let heard = async {
            while !api.events.has_heard(state.index) {
                sleep(Duration::from_millis(2)).await;
            }
        };
        let _lost_after_a_snapshot = timeout(TICK, heard).await;

        let mut entries = api
            .events
            .since(Timestamp::from_millis(self.change.version.millis().saturating_sub(VERSION_LEAD_MILLIS)));
        entries.retain(|entry| entry.index <= state.index);
        let ending = Ending::find(&entries, &self.change);
        let measured =
            MeasuredAgents { standings: api.cluster.standings_of_apps().into(), ..api.cluster.measured() };

        let inquiry = Inquiry {
            change: &self.change,
            patience: self.patience,
            measured: &measured,
            ending: ending.as_ref(),
            starting: &starting,
        };
        Look { outcome: outcome_info(&state, inquiry, now()), state, measured }
    }

    async fn explained(&self, look: Look) -> OutcomeInfo {
        let Look { mut outcome, state, measured } = look;
        explain(&state, &mut outcome, &measured, now());

        let logs = outcome.reasons.iter().map(async |reasons| match &reasons.failure {
            Some(failure) => self.last_lines(&state, failure).await,
            None => Vec::new(),
        });
        let logs = join_all(logs).await;
        for (reasons, log) in outcome.reasons.iter_mut().zip(logs) {
            if let Some(failure) = outcome.failure.as_mut().filter(|failure| failure.app == reasons.app) {
                failure.last_lines.clone_from(&log);
            }
            reasons.log = log;
        }
        if let Some(failure) = &mut outcome.failure {
            failure.requests =
                served_requests::failed_by(self.api.cluster.unrestricted(), &failure.app, outcome.version)
                    .await;
        }
        outcome
    }

    /// Returns the end of a failed task's output; nothing if its agent no longer has it, or does not answer.
    async fn last_lines(&self, state: &State, failure: &FailureInfo) -> Vec<String> {
        let task = failure.task_id.parse::<TaskId>().ok();
        let Some(task) =
            task.and_then(|task| logs::container_of(state, &task, failure.container.as_deref()).ok())
        else {
            return Vec::new();
        };

        let outputs = LogFile::ALL.map(async |file| {
            let log = OpenLog { tail_lines: Some(LOG_LINES), ..OpenLog::new(task.clone(), file) };
            let text = timeout(LOG_TIMEOUT, self.read(AgentId::new(&*failure.agent_id), log)).await;
            let text = text.ok().flatten().unwrap_or_default();
            Vec::from_iter(
                String::from_utf8_lossy(&text)
                    .lines()
                    .map(|line| format!("{}: {}", file.name(), shortened(line))),
            )
        });
        join_all(outputs).await.concat()
    }

    async fn read(&self, agent: AgentId, log: OpenLog) -> Option<Vec<u8>> {
        let mut parts = self.api.cluster.open_task_stream(agent, StreamSource::Log(log), None).await.ok()?;
        let mut text = Vec::new();
        while text.len() < LOG_BYTES_MAX
            && let Some(part) = parts.recv().await
        {
            text.extend(part.ok()?);
        }
        Some(text)
    }
}

fn shortened(line: &str) -> String {
    match line.char_indices().nth(LINE_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &line[..end]),
        None => line.to_owned(),
    }
}
