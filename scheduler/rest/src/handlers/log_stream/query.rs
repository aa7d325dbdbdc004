//! The parameters of a log stream, and what they ask of an agent.

use std::collections::BTreeMap;

use base::ids::{GroupId, RunId, TaskId};
use base::time::Timestamp;
use spec::streams::log_stream::{LogCursor, LogOutput};
use spec::wire::{LogFile, OpenLog};
use state::short_task;
use system::clock::now;
use views::request::query_params::QueryParams;

use super::selection::Source;
use crate::context::ApiContext;
use crate::handlers::logs;
use crate::handlers::rights::group_id;
use crate::responses::error::{ApiError, ApiResult};

/// Tasks whose logs are read at once.
const TASKS_MAX: usize = 200;
/// Lines of each log that a page gets first, unless it names a time or searches.
const PAGE_TAIL_LINES: u32 = 200;

#[derive(Debug, thiserror::Error)]
pub(super) enum Subject {
    /// With the agent that the client has named.
    #[error("{0}")]
    Task(TaskId, Option<String>),
    #[error("{0}")]
    App(String),
    /// The apps in a group that are `visible` to the client's token and, unless it is empty, among `only`.
    #[error("{id}")]
    Group { id: GroupId, visible: GroupId, only: Vec<String> },
    #[error("{0}")]
    Run(RunId),
}

pub(super) struct LogQuery {
    pub subject: Subject,
    pub files: Vec<LogFile>,
    pub container: Option<String>,
    pub is_previous: bool,
    pub follows: bool,
    pub tail: Option<u32>,
    pub since: Option<Timestamp>,
    pub ended_since: Option<Timestamp>,
    /// Agents of earlier versions send all lines, so the client has to look, too.
    pub find: Option<String>,
    /// How far the client has each output, by its checksum; empty in its first request.
    pub cursors: BTreeMap<u32, LogCursor>,
    pub tasks_max: usize,
    pub is_page: bool,
}

/// With 400 outputs, two have the same checksum in one of 50,000 responses. That matters only if it breaks off.
fn checksum(task: &TaskId, file: LogFile) -> u32 {
    crc32fast::hash(format!("{task}/{}", file.name()).as_bytes())
}

impl LogQuery {
    pub fn of(api: &ApiContext, query: &QueryParams) -> ApiResult<Self> {
        let text = |key| query.get(key).filter(|text| !text.is_empty()).map(str::to_owned);
        let time = |key| query.get(key).map(|text| logs::since(text, now())).transpose();
        let subject = if let Some(task) = query.get("task") {
            Subject::Task(logs::asked_task(api, task)?, text("agent"))
        } else if let Some(run) = query.get("run") {
            Subject::Run(run.parse().map_err(|_| ApiError::unprocessable("run must be JOB/RUN"))?)
        } else if let Some(group) = query.get("group") {
            let only = query.get_all("app").map(str::to_owned).collect();
            Subject::Group { id: group_id(group)?, visible: api.cluster.token_group(), only }
        } else {
            Subject::App(text("app").unwrap_or_default())
        };
        let cursor = |text: &str| {
            let mut parts = text.split('/');
            let (checksum, position) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
            Some((checksum, LogCursor { position, bytes: parts.next().unwrap_or("0").parse().ok()? }))
        };
        let unknown = || ApiError::unprocessable("file must be stdout or stderr");
        let file = query.get("file").map(|name| LogFile::from_name(name).ok_or_else(unknown)).transpose()?;
        let tail = query.get("tail").map(str::parse).transpose();
        Ok(Self {
            subject,
            files: file.map_or(LogFile::ALL.to_vec(), |file| vec![file]),
            container: text("container"),
            is_previous: query.flag("previous", false),
            follows: query.flag("follow", false),
            tail: tail.map_err(|_| ApiError::unprocessable("tail must be a number of lines"))?,
            since: time("since")?,
            ended_since: time("endedSince")?,
            find: text("find"),
            cursors: query.get_all("from").filter_map(cursor).collect(),
            tasks_max: TASKS_MAX,
            is_page: false,
        })
    }

    pub(crate) fn for_page(self) -> Self {
        let tail = (self.since.is_none() && self.find.is_none()).then_some(PAGE_TAIL_LINES);
        Self {
            tail,
            follows: true,
            ended_since: self.since,
            tasks_max: ui::LOG_TASKS_MAX,
            is_page: true,
            ..self
        }
    }

    /// Returns how an output is announced and requested, and how far the client has it.
    pub fn output(
        &self,
        source: &Source,
        container: &TaskId,
        file: LogFile,
    ) -> (LogOutput, OpenLog, LogCursor) {
        let Source { task, instance, follows_failure, .. } = source.clone();
        let app = task.app().filter(|_| matches!(self.subject, Subject::Group { .. }));
        let app = app.and_then(|app| Some(format!("{} ", app.as_str().rsplit('/').next()?)));
        let name = app.unwrap_or_default() + &short_task(&task);
        let checksum = checksum(container, file);
        let cursor = self.cursors.get(&checksum).copied().unwrap_or_default();
        let request = OpenLog {
            tail_lines: self.tail.filter(|_| cursor.position == 0 && (source.has_tail || cursor.bytes > 0)),
            since: self.since,
            has_times: true,
            has_positions: true,
            marks_gaps: true,
            // A page also searches the name of the task, which it shows in each line.
            contains: self.find.clone().filter(|text| !name.contains(&text.to_lowercase())),
            ..OpenLog::new(container.clone(), file)
        };
        let name = if source.has_ended { name + " (ended)" } else { name };
        let (task, file, container) = (task.to_string(), file.name().to_owned(), source.container.clone());
        (LogOutput { task, name, file, checksum, instance, container, follows_failure }, request, cursor)
    }
}
