//! `GET /ui/log-stream?app=ID` or `?task=ID&agent=ID`: the logs of all tasks of an app, or of one task, in one response
//! that follows them. A browser opens six connections to a host, so it cannot have one for each log. `container=NAME` selects
//! another container than the main one. `?group=ID` follows all apps of a group.
//!
//! Each frame is its length (4 bytes), the number of an output (2 bytes), and a payload. A payload is a frame of
//! [`spec::streams::log_frame`] as the agent has sent it; or `s` with JSON that says which output of which task has the number; or
//! `w` with the reason why the log is interrupted, until the next frame of another kind; or `x` with the reason why there is
//! no log. Numbers have the highest byte first. A client that was cut off repeats its request with `from=CHECKSUM/POSITION`
//! for each output, with the checksum that came with its number.
//!
//! With `find=TEXT` the agents search all that they have of the time, and send lines with the text. `f` says that this was done,
//! and that the log is followed from there. Agents of earlier versions send all lines, so the client has to look, too.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{StatusCode, header};
use base::ids::{AgentId, AppId, GroupId, TaskId};
use base::time::Timestamp;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use master::context::StreamSource;
use serde_json::json;
use spec::streams::log_frame::{LogFrame, LogFrameReader};
use spec::wire::{LogFile, OpenLog, StreamError};
use state::{AppliedEntry, Condition, Presence, State, short_task};
use system::clock::now;
use system::connection_limits::UnreadBytes;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use ui::LOG_TASKS_MAX;
use views::lookup::{agent_hostname, container_id};
use views::request::query_params::QueryParams;

use crate::admission::client_limits::LogCounter;
use crate::context::ApiContext;
use crate::handlers::apps::app_or_404;
use crate::handlers::logs;
use crate::handlers::rights::group_id;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// Lines of each log that are sent first, unless the request names a time.
const TAIL_LINES: u32 = 200;
/// Interval at which an app is searched for new tasks, and pause before a log that broke off is opened again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Number of agents that are asked for the log of a task that the masters have forgotten.
const AGENTS_ASKED_MAX: usize = 200;
/// Time that each of them has for its answer.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of ended tasks of an app whose logs are sent. A page that continues names the outputs of the last 25.
const ENDED_TASKS_MAX: usize = 20;
/// Time within which the tasks of an app end together, for example when it is suspended.
const ENDED_TOGETHER_MILLIS: u64 = 60_000;
/// Frames of all logs together that wait for the client. Each log has further parts, which count as unread bytes.
const FRAMES_MAX: usize = 2;

/// Whose logs are sent.
enum LogSubject {
    Task(TaskId, AgentId),
    App(AppId),
    /// The apps in a group, as far as they are `visible` to the client's token.
    Group {
        id: GroupId,
        visible: GroupId,
    },
}

impl LogSubject {
    fn apps<'s>(&'s self, state: &'s State) -> Vec<&'s AppId> {
        match self {
            Self::Task(..) => Vec::new(),
            Self::App(app) => vec![app],
            Self::Group { id, visible } => {
                let apps = state.apps_below(id.as_str()).map(|entry| &entry.app.id);
                apps.filter(|app| visible.contains(app.as_str())).take(LOG_TASKS_MAX).collect()
            }
        }
    }
}

/// Which part of the logs is sent.
struct LogSelection {
    files: Vec<LogFile>,
    container: Option<String>,
    since: Option<Timestamp>,
    /// Whether the lines are of several apps, and so have to name them.
    names_apps: bool,
    /// The text that is searched.
    find: Option<String>,
    /// Positions up to which the client has each log, by [`output_checksum`]; empty in its first request.
    positions: BTreeMap<u32, u64>,
}

/// Returns what stands for an output in the address of a request. With the ids of 50 tasks the address would be longer than the
/// 8 kB that proxies allow. A page names at most 150 outputs: in one of 380,000 pages, two of them have the same checksum.
fn output_checksum(task: &TaskId, file: LogFile) -> u32 {
    crc32fast::hash(format!("{task}/{}", file.name()).as_bytes())
}

impl LogSelection {
    fn of(query: &QueryParams) -> ApiResult<Self> {
        let position = |text: &str| {
            let (checksum, position) = text.split_once('/')?;
            Some((checksum.parse().ok()?, position.parse().ok()?))
        };
        let unknown = || ApiError::unprocessable("file must be stdout or stderr");
        let files = match query.get("file") {
            Some(name) => vec![LogFile::from_name(name).ok_or_else(unknown)?],
            None => LogFile::ALL.to_vec(),
        };
        Ok(Self {
            files,
            names_apps: query.get("group").is_some(),
            container: query.get("container").filter(|name| !name.is_empty()).map(str::to_owned),
            since: query.get("since").map(|text| logs::since(text, now())).transpose()?,
            find: query.get("find").filter(|text| !text.is_empty()).map(str::to_owned),
            positions: query.get_all("from").filter_map(position).collect(),
        })
    }

    /// Whether the client may lack long logs, if there are so many tasks when the response begins. A client that continues has
    /// the logs of all, unless there was no room for them.
    fn lacks_earlier_logs(&self, tasks: usize) -> bool {
        self.positions.is_empty() || tasks > LOG_TASKS_MAX
    }

    /// Returns what the page shows before each line of a task.
    fn name_of(&self, task: &TaskId) -> String {
        let short = short_task(&task.of_container(0));
        match task.app().filter(|_| self.names_apps).and_then(|app| app.as_str().rsplit('/').next()) {
            Some(app) => format!("{app} {short}"),
            None => short,
        }
    }

    /// Returns the request for a log. One that the client does not know is sent from its beginning or, if it may be long
    /// (`is_earlier`), from its last lines.
    fn request(&self, task: &TaskId, file: LogFile, is_earlier: bool) -> OpenLog {
        let after = self.positions.get(&output_checksum(task, file)).copied();
        let has_tail = is_earlier && self.find.is_none() && self.since.is_none() && after.is_none();
        // The page also searches the name of the task, which it shows in each line.
        let name = self.name_of(task);
        OpenLog {
            tail_lines: has_tail.then_some(TAIL_LINES),
            // A search ends with what is there, so that the client learns when that is.
            follow: self.find.is_none(),
            since: self.since,
            has_times: true,
            has_positions: true,
            marks_gaps: true,
            after,
            contains: self.find.clone().filter(|text| !name.contains(&text.to_lowercase())),
            ..OpenLog::new(task.clone(), file)
        }
    }
}

/// Opens the stream.
pub(crate) async fn stream(api: &Arc<ApiContext>, request: &ApiRequest) -> ApiResult {
    let state = api.cluster.state();
    let unread = api.client_limits.unread_bytes(request, &state);
    let selection = LogSelection::of(&request.query)?;
    let subject = match request.query.get("task") {
        Some(text) => {
            let (task, named) = (logs::asked_task(api, text)?, request.query.get("agent"));
            let container = logs::container_of(&state, &task, selection.container.as_deref())?;
            let agent = match logs::agent_of(&state, &task, named) {
                // The page names the agent if it knows it.
                Err(error) if named.is_none() => {
                    let _permit = api.client_limits.admit_log_search(request, &state)?;
                    find_agent(api, &container, &unread).await.ok_or(error)?
                }
                known => known?,
            };
            LogSubject::Task(task, agent)
        }
        None if selection.names_apps => {
            let id = group_id(request.query.get("group").unwrap_or_default())?;
            if !state.has_group(id.as_str()) {
                return Err(ApiError::not_found(format!("The group {id} does not exist")));
            }
            LogSubject::Group { id, visible: api.cluster.token_group() }
        }
        None => {
            let entry = app_or_404(&state, request.query.get("app").unwrap_or_default())?;
            LogSubject::App(entry.app.id.clone())
        }
    };
    let counter = api.client_limits.log_counter(request, &state);
    let (frames, queue) = mpsc::channel(FRAMES_MAX);
    let sender = Arc::new(LogSender { api: Arc::clone(api), counter, unread, frames });
    let following = AbortOnDropHandle::new(system::tasks::spawn(follow(sender, subject, selection)));
    let frames = stream::unfold((queue, following), |(mut queue, following)| async move {
        let frame: Bytes = queue.recv().await?;
        Some((Ok::<_, Infallible>(frame), (queue, following)))
    });
    let frames = frames.take_until(api.stream_end(request));
    let response = response::plain(StatusCode::OK, Body::from_stream(frames.boxed()));
    Ok(response::with_header(response, header::CONTENT_TYPE, "application/octet-stream"))
}

/// Finds the agent that has the log of a task which has ended. Masters forget such tasks, and agents keep the logs for a while.
async fn find_agent(api: &Arc<ApiContext>, task: &TaskId, unread: &UnreadBytes) -> Option<AgentId> {
    let state = api.cluster.unrestricted().state();
    let connected = state.agents.values().filter(|agent| agent.presence == Presence::NotLost);
    let mut asked = JoinSet::new();
    for agent in connected.take(AGENTS_ASKED_MAX) {
        asked.spawn(with_log(Arc::clone(api), agent.id.clone(), task.clone(), unread.clone()));
    }
    drop(state);
    while let Some(answer) = asked.join_next().await {
        if let Ok(Some(agent)) = answer {
            return Some(agent);
        }
    }
    None
}

/// Returns the agent if it has the log of the task.
async fn with_log(
    api: Arc<ApiContext>,
    agent: AgentId,
    task: TaskId,
    unread: UnreadBytes,
) -> Option<AgentId> {
    let log = OpenLog { tail_lines: Some(0), ..OpenLog::new(task, LogFile::Stdout) };
    let answer = async {
        let source = StreamSource::Log(log);
        let mut parts = api.cluster.open_task_stream(agent.clone(), source, Some(unread)).await.ok()?;
        // An empty log may have no part.
        parts.recv().await.transpose().ok()
    };
    let answered = timeout(SEARCH_TIMEOUT, answer).await;
    answered.ok().flatten().map(|_| agent)
}

/// Returns the tasks of an app that have been started, with their agents.
fn started_tasks(state: &State, app: &AppId) -> Vec<(TaskId, AgentId)> {
    let is_started =
        |condition| !matches!(condition, Condition::Provisioned | Condition::Staging | Condition::Starting);
    let tasks = state.tasks_of(app).filter(|task| is_started(task.condition) || task.restarts().is_some());
    tasks.map(|task| (task.id.clone(), task.agent.clone())).collect()
}

/// Returns the ended tasks of an app whose logs are sent, with their agents, the oldest first: those that have ended `since` a
/// time or, if the app has no `present` task, the last one of each instance.
fn ended_tasks(
    state: &State,
    latest: &[Arc<AppliedEntry>],
    app: &AppId,
    since: Option<Timestamp>,
    present: usize,
) -> Vec<(TaskId, AgentId)> {
    let Some(entry) = state.app(app) else { return Vec::new() };
    let (ended, mut instances) = (state.ended_tasks(entry, latest), BTreeSet::new());
    let Some(last) = ended.first() else { return Vec::new() };
    let sent = ended.iter().filter(|end| match since {
        Some(since) => end.at >= since,
        None => {
            present == 0
                && last.at.millis_since(end.at) < ENDED_TOGETHER_MILLIS
                && instances.insert(&end.id.instance)
        }
    });
    let count = ENDED_TASKS_MAX.min(LOG_TASKS_MAX.saturating_sub(present));
    let mut sent: Vec<_> = sent.take(count).map(|end| (end.id.clone(), end.agent.clone())).collect();
    sent.reverse();
    sent
}

/// Sends the logs until all have ended and no new ones can follow, or until this master stops leading.
async fn follow(sender: Arc<LogSender>, subject: LogSubject, selection: LogSelection) {
    let mut leadership = sender.api.leader_watch.watch_leadership();
    let (mut logs, mut known, mut number) = (JoinSet::new(), BTreeSet::new(), 0_u16);
    let (mut is_first, mut earlier) = (true, BTreeSet::new());
    loop {
        // Not the state as the client sees it, which would be computed each time.
        let state = sender.api.cluster.unrestricted().state();
        let apps = subject.apps(&state);
        let (mut tasks, is_complete) = match &subject {
            LogSubject::Task(task, agent) => (vec![(task.clone(), agent.clone())], true),
            LogSubject::App(app) => (Vec::new(), state.app(app).is_none()),
            LogSubject::Group { .. } => (Vec::new(), apps.is_empty()),
        };
        let latest = if is_first { sender.api.events.latest(usize::MAX) } else { Vec::new() };
        for app in apps {
            let started = started_tasks(&state, app);
            // An app has no tasks while it is suspended, and between two starts of one that fails.
            if is_first {
                tasks.extend(ended_tasks(&state, &latest, app, selection.since, started.len()));
            }
            tasks.extend(started);
        }
        // Agents have deleted some logs of earlier times.
        let says_why = is_complete || selection.since.is_none();
        if is_first && selection.lacks_earlier_logs(tasks.len()) {
            // Some may find room only when others have ended. Their whole logs would hold up the new lines.
            earlier.extend(tasks.iter().map(|(task, _)| task.clone()));
        }
        // Tasks that have ended make room for new ones.
        while logs.try_join_next().is_some() {}
        for (task, agent) in tasks {
            if logs.len() >= LOG_TASKS_MAX * selection.files.len() || !known.insert(task.clone()) {
                continue;
            }
            // Another version of the pod may have other containers.
            let Ok(container) = container_id(&state, &task, selection.container.as_deref()) else { continue };
            for (position, file) in selection.files.iter().enumerate() {
                // Numbers of logs that ended long ago are used again.
                number = number.wrapping_add(1);
                let request = selection.request(&container, *file, earlier.contains(&task));
                let says_why = says_why && position == 0;
                let name = selection.name_of(&task);
                logs.spawn(Arc::clone(&sender).send_log(number, name, agent.clone(), request, says_why));
            }
        }
        drop(state);
        is_first = false;
        if is_complete && logs.is_empty() {
            return;
        }
        tokio::select! {
            _ = leadership.wait_for(|now| !now.leading) => return,
            () = sleep(RETRY_PAUSE) => {}
        }
    }
}

/// Sends the logs of one response.
struct LogSender {
    api: Arc<ApiContext>,
    counter: LogCounter,
    unread: UnreadBytes,
    frames: mpsc::Sender<Bytes>,
}

impl LogSender {
    async fn send(&self, number: u16, payload: &[u8]) -> Result<(), StreamError> {
        let length = u32::try_from(payload.len()).unwrap_or(u32::MAX).to_be_bytes();
        let frame = [&length[..], &number.to_be_bytes()[..], payload].concat();
        let closed = |_| StreamError::NotFound("the client has left".to_owned());
        self.frames.send(frame.into()).await.map_err(closed)
    }

    /// Sends a log to its end. If its agent loses the leader, the log continues when the agent is back. `says_why`: whether it
    /// sends the reason if there is no log, which the outputs of a task have in common.
    async fn send_log(
        self: Arc<Self>,
        number: u16,
        name: String,
        agent: AgentId,
        mut request: OpenLog,
        says_why: bool,
    ) {
        let (task, checksum) = (&request.task.of_container(0), output_checksum(&request.task, request.file));
        let is_present = self.api.cluster.unrestricted().state().tasks.contains_key(task);
        let name = format!("{name}{}", if is_present { "" } else { " (ended)" });
        let output = json!({"task": task, "name": name, "file": request.file.name(), "checksum": checksum});
        if self.send(number, format!("s{output}").as_bytes()).await.is_err() {
            return;
        }
        let Some(_slot) = self.counter.admit() else {
            let _ = self.send(number, b"xToo many logs are read at once; close one and try again").await;
            return;
        };
        loop {
            match self.forward(number, &agent, &mut request).await {
                Ok(()) if !request.follow => {
                    request.follow = true;
                    if self.send(number, b"f").await.is_err() {
                        return;
                    }
                }
                Ok(()) => return,
                Err(StreamError::Unavailable(reason)) => {
                    let (kind, reason) = self.interruption(task, &agent, reason);
                    let sent = self.send(number, format!("{kind}{reason}").as_bytes()).await;
                    if sent.is_err() || kind == 'x' {
                        return;
                    }
                    sleep(RETRY_PAUSE).await;
                }
                Err(error) => {
                    let frame =
                        if says_why { format!("x{error}").into_bytes() } else { LogFrame::End.encode() };
                    let _ = self.send(number, &frame).await;
                    return;
                }
            }
        }
    }

    /// Returns the kind of the frame that says why an agent sends no log now, and the reason. For a lost agent the reason names
    /// the machine, which people know. If the state no longer has the task of a lost agent, its log ends, so that another log may
    /// take its place.
    fn interruption(&self, task: &TaskId, agent: &AgentId, reason: String) -> (char, String) {
        let state = self.api.cluster.unrestricted().state();
        let known = state.agents.get(agent).map(AsRef::as_ref);
        if known.is_some_and(|known| known.presence == Presence::NotLost) {
            return ('w', reason);
        }
        let kind = if state.tasks.contains_key(task) { 'w' } else { 'x' };
        (kind, format!("agent {} is not connected", agent_hostname(known, agent)))
    }

    /// Sends what the agent sends, and notes in the request how far that is. The end of a log is only sent if it was followed.
    async fn forward(&self, number: u16, agent: &AgentId, request: &mut OpenLog) -> Result<(), StreamError> {
        let (source, unread) = (StreamSource::Log(request.clone()), Some(self.unread.clone()));
        let mut parts = self.api.cluster.open_task_stream(agent.clone(), source, unread).await?;
        while let Some(part) = parts.recv().await {
            let part = part?;
            let mut reader = LogFrameReader::default();
            reader.push(&part);
            let frame = reader.next_frame().ok().flatten();
            // What was searched is followed next.
            if frame == Some(LogFrame::End) && !request.follow {
                return Ok(());
            }
            self.send(number, &part).await?;
            match frame {
                Some(LogFrame::End) => return Ok(()),
                // The first part has the position 0, which would lead to the beginning of the log.
                Some(LogFrame::Data { position, .. }) if position > 0 => request.after = Some(position),
                _ => {}
            }
        }
        Err(StreamError::Unavailable("the log was cut off".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_gets_the_end_first_and_continues_at_its_positions() {
        let task: TaskId = "web.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.1".parse().unwrap();
        let request = |query: &str, file, tasks| {
            let selection = LogSelection::of(&QueryParams::parse(query)).unwrap();
            let request = selection.request(&task, file, selection.lacks_earlier_logs(tasks));
            (request.tail_lines, request.after)
        };
        assert_eq!(request("", LogFile::Stdout, 1), (Some(TAIL_LINES), None));
        assert_eq!(request("since=600", LogFile::Stdout, 1), (None, None));
        let known = format!("from={}/42&from=nonsense", output_checksum(&task, LogFile::Stdout));
        let many = LOG_TASKS_MAX + 1;
        assert_eq!(request(&known, LogFile::Stdout, many), (None, Some(42)));
        assert_eq!(request(&known, LogFile::Stderr, 1), (None, None), "it is new");
        assert_eq!(request(&known, LogFile::Stderr, many), (Some(TAIL_LINES), None), "it had no room");
        assert!(LogSelection::of(&QueryParams::parse("file=x")).is_err());
        assert_eq!(LogSelection::of(&QueryParams::parse("file=stderr")).unwrap().files, [LogFile::Stderr]);
    }

    #[test]
    fn a_search_is_for_the_whole_log_and_for_the_names_of_tasks() {
        let task: TaskId = "web.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.1".parse().unwrap();
        for (find, contains) in [("Error", Some("Error")), ("67E5", None), ("", None)] {
            let selection = LogSelection::of(&QueryParams::parse(&format!("find={find}"))).unwrap();
            let request = selection.request(&task, LogFile::Stdout, true);
            assert_eq!(request.contains.as_deref(), contains);
            assert_eq!((request.tail_lines.is_some(), request.follow), (find.is_empty(), find.is_empty()));
        }
    }
}
