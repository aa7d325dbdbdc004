//! Tests of commands in tasks: the WebSocket of a client, through the leader and through another master.

use api::limits::{EXEC_MESSAGE_BYTES_MAX, EXEC_SESSIONS_PER_ADDRESS_MAX};
use axum::http::header;
use futures_util::{SinkExt, StreamExt};
use master::context::{StreamPart, StreamSource};
use serde_json::json;
use spec::wire::exec::{ExecMessage, ExecResult, TerminalSize};
use spec::wire::{LogFile, OpenExec, StreamError, TaskState};
use state::Command;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::client::ClientRequestBuilder;
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_tungstenite::{WebSocketStream, client_async};

use super::leader_proxy::served;
use super::{TestMaster, accept, follows, soon};

/// A client, or the status and the body of the answer that refused it.
type Connected = Result<WebSocketStream<TcpStream>, (u16, String)>;

/// Opens a WebSocket at a master, with an additional header.
fn connect(
    master: &TestMaster,
    path: &str,
    header: Option<(&'static str, &'static str)>,
) -> impl Future<Output = Connected> + use<> {
    let address = master.cluster.options.advertised_http.clone();
    let request = ClientRequestBuilder::new(format!("ws://{address}{path}").parse().unwrap());
    let request = header.into_iter().fold(request, |request, (name, value)| request.with_header(name, value));
    async move {
        match soon(client_async(request, TcpStream::connect(address).await.unwrap())).await {
            Ok((socket, _)) => Ok(socket),
            Err(Error::Http(answer)) => {
                let body = answer.body().clone().unwrap_or_default();
                Err((answer.status().as_u16(), String::from_utf8(body).unwrap()))
            }
            Err(error) => panic!("{error}"),
        }
    }
}

/// Accepts the next command in place of the task's agent.
async fn next_command(
    master: &mut TestMaster,
) -> (OpenExec, mpsc::Receiver<Vec<u8>>, mpsc::Sender<StreamPart>) {
    let (_, source, parts) = accept(soon(master.streams.recv()).await.unwrap());
    let StreamSource::Exec(request, messages) = source else { panic!("{source:?}") };
    (request, messages, parts)
}

async fn next_message(socket: &mut WebSocketStream<TcpStream>) -> ExecMessage {
    loop {
        if let Message::Binary(message) = soon(socket.next()).await.unwrap().unwrap() {
            return ExecMessage::decode(&message).unwrap();
        }
    }
}

/// Starts a leader with a running task, and returns the path of its commands.
async fn leader_with_task() -> (TestMaster, String) {
    let mut leader = served(1).await;
    leader.app("/a", json!({})).await;
    let task = leader.task("/a", 1, TaskState::Running).await;
    (leader, format!("/v1/exec/{task}"))
}

async fn follower_of(leader: &TestMaster) -> TestMaster {
    let follower = served(0).await;
    follower.cluster.set_leadership(follows(1, Some(&leader.cluster.options.advertised_http)));
    follower
}

#[tokio::test]
async fn a_command_runs_through_any_master() {
    let (mut leader, path) = leader_with_task().await;
    let follower = follower_of(&leader).await;
    let path = format!("{path}?command=sh&command=a+b&tty=true&width=80&height=24&stdin=true");
    for through_follower in [false, true] {
        let master = if through_follower { &follower } else { &leader };
        let connecting = tokio::spawn(connect(master, &path, None));
        let (request, mut messages, parts) = next_command(&mut leader).await;
        assert_eq!(request.command, ["sh", "a b"]);
        assert_eq!(request.terminal, Some(TerminalSize { width: 80, height: 24 }));
        assert!(request.has_input);
        let mut socket = connecting.await.unwrap().unwrap();
        let input = ExecMessage::Input(b"ls\n".to_vec()).encode();
        socket.send(Message::Binary(input.clone().into())).await.unwrap();
        assert_eq!(soon(messages.recv()).await, Some(input));
        for message in [
            ExecMessage::Output(LogFile::Stdout, b"file\n".to_vec()),
            ExecMessage::Result(ExecResult::exited(3)),
        ] {
            parts.send(Ok(message.encode())).await.unwrap();
            assert_eq!(next_message(&mut socket).await, message);
        }
        // Input that the agent does not read any more does not disturb the end of the connection.
        socket.send(Message::Binary(vec![0; 1000].into())).await.unwrap();
        drop((parts, messages));
        while let Some(message) = soon(socket.next()).await {
            assert!(matches!(message, Ok(Message::Close(_) | Message::Ping(_))), "{message:?}");
        }
    }
}

#[tokio::test]
async fn the_agent_learns_that_the_client_has_left() {
    let (mut leader, path) = leader_with_task().await;
    let follower = follower_of(&leader).await;
    for through_follower in [false, true] {
        let master = if through_follower { &follower } else { &leader };
        let connecting = tokio::spawn(connect(master, &format!("{path}?command=cat"), None));
        let (_, _messages, parts) = next_command(&mut leader).await;
        drop(connecting.await.unwrap().unwrap());
        soon(parts.closed()).await;
    }
    // A message that is too long ends the session as well.
    let connecting = tokio::spawn(connect(&leader, &format!("{path}?command=cat&stdin=true"), None));
    let (_, _messages, parts) = next_command(&mut leader).await;
    let mut socket = connecting.await.unwrap().unwrap();
    let _ = socket.send(Message::Binary(vec![0; EXEC_MESSAGE_BYTES_MAX + 1].into())).await;
    soon(parts.closed()).await;
}

#[tokio::test]
async fn a_command_ends_when_the_token_of_its_client_is_revoked() {
    let (mut leader, path) = leader_with_task().await;
    let created = leader.post("/v1/tokens?role=deploy&name=ann", json!(null)).await.expect(201);
    let token: &'static str = format!("Bearer {}", created["token"].as_str().unwrap()).leak();
    let header = Some(("Authorization", token));
    let connecting = tokio::spawn(connect(&leader, &format!("{path}?command=cat"), header));
    let (_, _messages, parts) = next_command(&mut leader).await;
    let _socket = connecting.await.unwrap().unwrap();
    assert_eq!(leader.delete("/v1/tokens/ann").await.status, 204);
    soon(parts.closed()).await;
}

#[tokio::test]
async fn a_client_gets_the_reason_when_the_agent_disconnects() {
    let (mut leader, path) = leader_with_task().await;
    let connecting = tokio::spawn(connect(&leader, &format!("{path}?command=cat"), None));
    let (_, _messages, parts) = next_command(&mut leader).await;
    parts.send(Err(StreamError::Unavailable("the session has ended".to_owned()))).await.unwrap();
    let mut socket = connecting.await.unwrap().unwrap();
    let result = ExecMessage::Result(ExecResult::failed("the session has ended"));
    assert_eq!(next_message(&mut socket).await, result);
}

#[tokio::test]
async fn a_web_page_of_another_site_runs_no_command() {
    let (mut leader, path) = leader_with_task().await;
    let path = format!("{path}?command=ls");
    let (status, body) = connect(&leader, &path, Some(("Origin", "http://evil.example"))).await.unwrap_err();
    assert!(status == 403 && body.contains("another site"), "{status} {body}");
    let request = axum::http::Request::builder().uri(&path).header(header::HOST, "evil.example");
    leader.send(request.body(axum::body::Body::empty()).unwrap()).await.expect(421);
    assert!(leader.streams.try_recv().is_err(), "no agent was asked");
}

#[tokio::test]
async fn a_command_that_cannot_run_is_refused_before_the_upgrade() {
    let (mut leader, path) = leader_with_task().await;
    let other = "/v1/exec/a.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.1?command=ls";
    for (path, status, text) in [
        (other.to_owned(), 404, "does not exist"),
        ("/v1/exec/a?command=ls".to_owned(), 404, "does not exist"),
        (path.clone(), 422, "command must name a program"),
        (format!("{path}?command=ls&tty=true&width=x"), 422, "width must be a number"),
    ] {
        let refused = connect(&leader, &path, None).await.unwrap_err();
        assert!(refused.0 == status && refused.1.contains(text), "{path}: {refused:?}");
    }
    let path = format!("{path}?command=ls");
    let plain = leader.get(&path).await.expect(400);
    assert!(plain["message"].as_str().unwrap().contains("WebSocket"), "{plain}");
    for (error, status) in [
        (StreamError::Unavailable("no session".to_owned()), 503),
        (StreamError::Unsupported("no times".to_owned()), 422),
    ] {
        let connecting = tokio::spawn(connect(&leader, &path, None));
        let request = soon(leader.streams.recv()).await.unwrap();
        request.answer.send(Err(error.clone())).unwrap();
        let refused = connecting.await.unwrap().unwrap_err();
        assert!(refused.0 == status && refused.1.contains(&error.to_string()), "{refused:?}");
    }
    leader.propose(Command::MarkAgentLost { id: leader.agent(1) }).await;
    assert_eq!(connect(&leader, &path, None).await.unwrap_err().0, 503);
}

#[tokio::test]
async fn commands_of_one_address_are_limited() {
    let (mut leader, path) = leader_with_task().await;
    let path = format!("{path}?command=cat");
    let mut open = Vec::new();
    for _ in 0..EXEC_SESSIONS_PER_ADDRESS_MAX {
        let connecting = tokio::spawn(connect(&leader, &path, None));
        let command = next_command(&mut leader).await;
        open.push((connecting.await.unwrap().unwrap(), command));
    }
    let (status, body) = connect(&leader, &path, None).await.unwrap_err();
    assert!(status == 503 && body.contains("Too many commands in tasks"), "{status} {body}");
    let (socket, (_, _messages, parts)) = open.pop().unwrap();
    drop(socket);
    soon(parts.closed()).await;
    let connecting = tokio::spawn(connect(&leader, &path, None));
    next_command(&mut leader).await;
    connecting.await.unwrap().unwrap();
}
