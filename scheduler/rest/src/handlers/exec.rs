//! `GET /v1/exec/{taskId}?command=...&tty=true&width=80&height=24&stdin=true`: runs a command in a task. The
//! answer is a WebSocket with the messages of [`spec::wire::exec`]; `command` is repeated for each argument.
//!
//! The command is killed when the client disconnects. A request runs a command, although it is a GET, so it is
//! treated as a change: other sites may not send it, and it is not repeated.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::limits::EXEC_MESSAGE_BYTES_MAX;
use axum::extract::FromRequestParts;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::http::{HeaderValue, Request, header};
use axum::response::Response;
use base::ids::{AgentId, TaskId};
use bytes::Bytes;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{Sink, SinkExt, Stream, StreamExt};
use hyper_util::rt::TokioIo;
use master::context::{Leadership, StreamPart, StreamSource};
use spec::wire::OpenExec;
use spec::wire::exec::{ExecMessage, ExecOptions, ExecResult, TerminalSize};
use state::{Presence, State};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader, copy_buf, split};
use tokio::sync::mpsc;
use tokio::time::{interval, sleep, timeout};
use views::request::query_params::QueryParams;

use crate::context::ApiContext;
use crate::handlers::logs;
use crate::leader::leader_proxy::{OLD_LEADER_TIMEOUT, leader_changed};
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};

/// Interval at which the client is asked for a sign of life.
const PING_INTERVAL: Duration = Duration::from_secs(20);
/// Time without any message of a client after which it is taken for dead.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Time for the client to read the last messages and to close the connection, if this master ends the session.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes that a follower copies at once: a whole message of a forwarded port.
const COPY_BYTES: usize = 64 << 10;

/// Starts a command on the agent of a task and connects it with the client.
pub(crate) async fn open(api: &ApiContext, request: &ApiRequest, task: &str) -> ApiResult {
    open_session(api, request, task, |id| exec_request(id, &request.query)).await
}

/// Connects the client with a port of a task. The port is in the path, so that the audit log has it.
pub(crate) async fn forward(api: &ApiContext, request: &ApiRequest, task: &str, port: &str) -> ApiResult {
    let port = port.parse().ok().filter(|port| *port != 0);
    let port = port.ok_or_else(|| ApiError::unprocessable("the port must be a number from 1 to 65535"))?;
    let options = Some(ExecOptions { port: Some(port), ..ExecOptions::default() }.into());
    let connection = |task| {
        Ok(OpenExec { stream: 0, task, command: Vec::new(), terminal: None, has_input: true, options })
    };
    open_session(api, request, task, connection).await
}

async fn open_session(
    api: &ApiContext,
    request: &ApiRequest,
    task: &str,
    command: impl FnOnce(TaskId) -> ApiResult<OpenExec>,
) -> ApiResult {
    let state = api.cluster.state();
    let id = logs::asked_container(&state, task, &request.query)?;
    let running = state.tasks.get(&id.of_container(0)).ok_or_else(|| ApiError::no_task(task))?;
    let agent = agent_unless_lost(&state, &running.agent, &running.id)?;
    let command = command(id)?;
    if command.attaches() && (!running.app.start_on_attach || running.started_at.is_some()) {
        return Err(ApiError::unprocessable("attach is for a task with startOnAttach that has not started"));
    }
    let upgrade = web_socket(request).await?;
    let permit = api.client_limits.admit_exec(request, &state)?;
    let (input, messages) = mpsc::channel(1);
    api.cluster.record_change().await;
    let (source, unread) =
        (StreamSource::Exec(command, messages), api.client_limits.unread_bytes(request, &state));
    let parts = api.cluster.open_task_stream(agent, source, Some(unread)).await?;
    let (stream_end, activity) = (api.stream_end(request), request.client.activity.clone());
    let session_end = async move {
        tokio::select! {
            () = stream_end => {}
            // The client does not read, and others need the memory.
            () = activity.closed() => {}
        }
    };
    let upgrade = upgrade.max_message_size(EXEC_MESSAGE_BYTES_MAX).max_frame_size(EXEC_MESSAGE_BYTES_MAX);
    Ok(upgrade.on_upgrade(async move |socket| {
        relay(socket, parts, input, session_end).await;
        drop(permit);
    }))
}

/// Returns the agent of a task, unless it has been declared lost. Whether it has a session,
/// [`open_task_stream`](master::context::MasterContext::open_task_stream) finds out.
fn agent_unless_lost(state: &State, agent: &AgentId, task: &TaskId) -> ApiResult<AgentId> {
    let known = state.agents.get(agent).ok_or_else(|| ApiError::no_task(&task.to_string()))?;
    match known.presence {
        Presence::NotLost => Ok(known.id.clone()),
        Presence::Lost => Err(ApiError::agent_missing(format!(
            "Agent {} is not connected; try again when it is back",
            known.info.hostname
        ))),
    }
}

fn exec_request(task: TaskId, query: &QueryParams) -> ApiResult<OpenExec> {
    let command: Vec<String> = query.get_all("command").map(str::to_owned).collect();
    let options = ExecOptions {
        user: query.get("user").map(str::to_owned),
        workdir: query.get("workdir").map(str::to_owned),
        env: query.get_all("env").map(str::to_owned).collect(),
        detach: query.flag("detach", false),
        attach: query.flag("attach", false),
        processes: query.flag("processes", false),
        port: None,
    };
    if !options.attach && !options.processes && command.first().is_none_or(String::is_empty) {
        return Err(ApiError::unprocessable("command must name a program; repeat it for each argument"));
    }
    let size = |key| match query.get(key) {
        None => Ok(0),
        Some(value) => value.parse().map_err(|_| {
            ApiError::unprocessable(format!("{key} must be a number of characters up to {}", u16::MAX))
        }),
    };
    let terminal = TerminalSize { width: size("width")?, height: size("height")? };
    Ok(OpenExec {
        stream: 0,
        task,
        command,
        terminal: query.flag("tty", false).then_some(terminal),
        has_input: query.flag("stdin", false),
        options: (options != ExecOptions::default()).then(|| options.into()),
    })
}

/// Checks that the client asks for a WebSocket.
async fn web_socket(request: &ApiRequest) -> ApiResult<WebSocketUpgrade> {
    let (mut parts, ()) = Request::new(()).into_parts();
    parts.headers.clone_from(&request.headers);
    parts.method.clone_from(&request.method);
    if let Some(upgrade) = request.upgrade.clone() {
        parts.extensions.insert(upgrade);
    }
    let upgrade = WebSocketUpgrade::from_request_parts(&mut parts, &()).await;
    upgrade.map_err(|error| {
        ApiError::bad_request(format!("This resource is a WebSocket, and the request asks for none: {error}"))
    })
}

/// Passes messages between the client and the agent until one of them ends the session. The command is killed
/// when this returns.
async fn relay(
    socket: WebSocket,
    parts: mpsc::Receiver<StreamPart>,
    input: mpsc::Sender<Vec<u8>>,
    stream_end: impl Future<Output = ()>,
) {
    let (mut sink, mut source) = socket.split();
    let is_writing = AtomicBool::new(false);
    let has_ended = tokio::select! {
        is_client_gone = send_output(parts, &mut sink, &is_writing) => {
            if is_client_gone {
                return;
            }
            true
        }
        () = receive_input(&mut source, &input, &is_writing) => return,
        () = stream_end => false,
    };
    drop(input);
    close(sink, source, has_ended).await;
}

/// Closes the connection to a client that may not have read everything. `has_ended` is false if this master ends the session, and
/// not the command. Otherwise the client may take any time, as long as it pings: its user may look at a page of the output.
async fn close<E>(
    mut sink: impl Sink<Message> + Unpin,
    mut source: impl Stream<Item = Result<Message, E>> + Unpin,
    has_ended: bool,
) {
    // Closing a connection with unread input would discard output that is still on its way to the client.
    let until_closed = async { while let Ok(Some(Ok(_))) = timeout(SILENCE_MAX, source.next()).await {} };
    tokio::select! {
        // This only fails if the client is gone, and takes as long as it does not read.
        Err(_) = sink.close() => {}
        () = until_closed => {}
        () = sleep(CLOSE_TIMEOUT), if !has_ended => {}
    }
}

/// Sends the agent's messages, and pings. Returns whether the client is gone.
async fn send_output(
    mut parts: mpsc::Receiver<StreamPart>,
    sink: &mut SplitSink<WebSocket, Message>,
    is_writing: &AtomicBool,
) -> bool {
    let mut pings = interval(PING_INTERVAL);
    loop {
        let message = tokio::select! {
            part = parts.recv() => match part {
                Some(Ok(message)) => Message::Binary(message.into()),
                Some(Err(error)) => Message::Binary(ExecMessage::Result(ExecResult::failed(error)).encode().into()),
                None => return false,
            },
            _ = pings.tick() => Message::Ping(Bytes::new()),
        };
        is_writing.store(true, Ordering::Relaxed);
        if sink.send(message).await.is_err() {
            return true;
        }
        is_writing.store(false, Ordering::Relaxed);
    }
}

/// Passes on the client's messages as fast as the agent takes them. Returns when the client is gone.
async fn receive_input(
    source: &mut SplitStream<WebSocket>,
    input: &mpsc::Sender<Vec<u8>>,
    is_writing: &AtomicBool,
) {
    loop {
        // Without a receiver the agent has ended the session, and the last output is being sent.
        let Ok(slot) = input.reserve().await else { return std::future::pending().await };
        match timeout(SILENCE_MAX, source.next()).await {
            Ok(Some(Ok(Message::Binary(message)))) => slot.send(message.into()),
            Ok(None | Some(Err(_) | Ok(Message::Close(_)))) => return,
            Ok(Some(Ok(_))) => {}
            // A client that does not read, for example because its user reads a page of the output, gets no
            // pings that it could answer.
            Err(_) if is_writing.load(Ordering::Relaxed) => {}
            Err(_) => return,
        }
    }
}

/// Connects the client with the leader, which has accepted its WebSocket.
pub(crate) fn tunnel(
    api: &ApiContext,
    request: &ApiRequest,
    mut response: Response,
    leadership: &Leadership,
) -> ApiResult {
    let permit = api.client_limits.admit_exec(request, &api.cluster.state())?;
    let client =
        request.upgrade.clone().ok_or_else(|| ApiError::bad_request("This connection cannot be upgraded"))?;
    let leader = hyper::upgrade::on(&mut response);
    let (mut changes, leadership) = (api.leader_watch.watch_leadership(), leadership.clone());
    let shutdown = api.shutdown.clone();
    system::tasks::spawn(async move {
        let Ok((client, leader)) = tokio::try_join!(client, leader) else { return };
        tokio::select! {
            () = copy_until_closed(TokioIo::new(client), TokioIo::new(leader)) => {}
            () = shutdown.cancelled() => {}
            () = async {
                leader_changed(&mut changes, &leadership).await;
                // The old leader tells the client why the command has ended, if it can.
                sleep(OLD_LEADER_TIMEOUT).await;
            } => {}
        }
        drop(permit);
    });
    let headers = response.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    Ok(response)
}

/// Copies in both directions until one side closes its connection. The other side then has [`CLOSE_TIMEOUT`], so that a
/// client which stays does not take the place of another one.
async fn copy_until_closed(client: impl AsyncRead + AsyncWrite, leader: impl AsyncRead + AsyncWrite) {
    let (mut from_client, mut to_client) = split(client);
    let (mut from_leader, mut to_leader) = split(leader);
    // An error is the end of a connection, too.
    let input = async {
        let _ = copy_buf(&mut BufReader::with_capacity(COPY_BYTES, &mut from_client), &mut to_leader).await;
        let _ = to_leader.shutdown().await;
    };
    let output = async {
        let _ = copy_buf(&mut BufReader::with_capacity(COPY_BYTES, &mut from_leader), &mut to_client).await;
        let _ = to_client.shutdown().await;
    };
    let mut input = pin!(input);
    let mut output = pin!(output);
    tokio::select! {
        () = &mut input => drop(timeout(CLOSE_TIMEOUT, output).await),
        () = &mut output => drop(timeout(CLOSE_TIMEOUT, input).await),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{sink, stream};
    use tokio::io::{AsyncReadExt, duplex};
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_that_pings_has_all_the_time_to_read_the_output_of_a_command_that_has_ended() {
        for (has_ended, time) in [(false, CLOSE_TIMEOUT), (true, 100 * PING_INTERVAL)] {
            let pings = stream::iter(0..100).then(|_| async {
                sleep(PING_INTERVAL).await;
                Ok::<_, ()>(Message::Ping(Bytes::new()))
            });
            let begun = Instant::now();
            close(sink::drain(), Box::pin(pings), has_ended).await;
            assert_eq!(begun.elapsed().as_secs(), time.as_secs());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_stays_keeps_no_connection_to_the_leader() {
        let ((client, mut client_end), (leader, mut leader_end)) = (duplex(64), duplex(64));
        leader_end.write_all(b"the end").await.unwrap();
        drop(leader_end);
        timeout(2 * CLOSE_TIMEOUT, copy_until_closed(client, leader)).await.expect("it ends");
        let mut received = String::new();
        client_end.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "the end");
    }
}
