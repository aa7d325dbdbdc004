//! Tests of streams of tasks, which an agent sends through the master to a reader: logs and exec sessions.

use base::ids::TaskId;
use master::context::{StreamPart, StreamSource};
use scheduler::master::Master;
use spec::app::JsonApp;
use spec::wire::{
    AgentMessage, Hello, INPUT_WINDOW, LogFile, MasterMessage, OpenExec, OpenLog, PrePull, STREAM_WINDOW,
    StreamError,
};
use tokio::sync::mpsc;

use crate::agent_sessions::NEVER;
use crate::agent_sessions::test_agent::{RESPONSE_TIMEOUT, TestAgent, deploy, hello, master};

type Reader = mpsc::Receiver<StreamPart>;

fn log_of(task: &TaskId) -> StreamSource {
    let log = OpenLog::new(task.clone(), LogFile::Stderr);
    StreamSource::Log(OpenLog { tail_lines: Some(5), follow: true, ..log })
}

async fn open(master: &Master, agent: &TestAgent, source: StreamSource) -> Result<Reader, StreamError> {
    master.cluster().open_task_stream(agent.welcome.agent_id.clone(), source, None).await
}

async fn next_part(reader: &mut Reader) -> Option<StreamPart> {
    tokio::time::timeout(RESPONSE_TIMEOUT, reader.recv()).await.expect("the next part arrives")
}

/// Returns an agent with a task.
async fn agent_with_task(master: &Master, hello: Hello) -> (TestAgent, TaskId) {
    let (mut agent, _) = TestAgent::join_complete(master, hello).await;
    deploy(master.cluster(), 1).await;
    let task = agent.next_assignments().await.to_run[0].task.clone();
    (agent, task)
}

/// Returns an agent with a task, and the request for the task's log as it arrives at the agent.
async fn open_first_log(master: &Master) -> (TestAgent, TaskId, Reader, OpenLog) {
    let (mut agent, task) = agent_with_task(master, hello()).await;
    let reader = open(master, &agent, log_of(&task)).await.unwrap();
    let request = next_log_request(&mut agent).await;
    (agent, task, reader, request)
}

async fn next_log_request(agent: &mut TestAgent) -> OpenLog {
    loop {
        if let MasterMessage::OpenLog(request) = agent.next().await {
            return request;
        }
    }
}

#[tokio::test]
async fn a_slow_reader_delays_only_its_own_log() {
    let (_dir, master) = master(NEVER).await;
    let (mut agent, task, mut reader, first) = open_first_log(&master).await;
    assert_eq!(
        (&first.task, first.file, first.tail_lines, first.follow),
        (&task, LogFile::Stderr, Some(5), true)
    );
    for n in 0..STREAM_WINDOW {
        agent.send(AgentMessage::StreamData { stream: first.stream, data: vec![n as u8] }).await;
    }
    // The first reader has read nothing. Another log and its end must arrive all the same.
    let mut other = open(&master, &agent, log_of(&task)).await.unwrap();
    let second = next_log_request(&mut agent).await;
    assert_ne!(second.stream, first.stream);
    agent.send(AgentMessage::StreamData { stream: second.stream, data: b"x".to_vec() }).await;
    let error = StreamError::Unavailable("no disk".to_owned());
    agent.send(AgentMessage::StreamFailed { stream: second.stream, error: error.clone() }).await;
    assert_eq!(next_part(&mut other).await, Some(Ok(b"x".to_vec())));
    assert_eq!(next_part(&mut other).await, Some(Err(error)));
    assert_eq!(next_part(&mut other).await, None);
    // The master requests exactly as many further parts as were read.
    for n in 0..STREAM_WINDOW {
        assert_eq!(next_part(&mut reader).await, Some(Ok(vec![n as u8])));
    }
    let mut requested = 0;
    while requested < STREAM_WINDOW {
        if let MasterMessage::MoreParts { stream, parts } = agent.next().await {
            assert_eq!(stream, first.stream);
            requested += parts;
        }
    }
    assert_eq!(requested, STREAM_WINDOW);
    agent.send(AgentMessage::StreamEnd { stream: first.stream, error: None }).await;
    assert_eq!(next_part(&mut reader).await, None);
    master.stop().await;
}

#[tokio::test]
async fn an_agent_that_exceeds_the_log_window_loses_only_that_log() {
    let (_dir, master) = master(NEVER).await;
    let (mut agent, task, mut reader, first) = open_first_log(&master).await;
    for _ in 0..10 * STREAM_WINDOW {
        agent.send(AgentMessage::StreamData { stream: first.stream, data: vec![1] }).await;
    }
    let mut last = next_part(&mut reader).await.unwrap();
    while let Ok(data) = last {
        assert_eq!(data, [1]);
        last = next_part(&mut reader).await.expect("the log ends with an error");
    }
    assert!(last.unwrap_err().to_string().contains("more data than was requested"));
    // The session continues.
    let _reader = open(&master, &agent, log_of(&task)).await.unwrap();
    assert_eq!(next_log_request(&mut agent).await.task, task);
    master.stop().await;
}

#[tokio::test]
async fn a_log_ends_when_its_reader_or_its_agent_is_gone() {
    let (_dir, master) = master(NEVER).await;
    let (mut agent, task, reader, first) = open_first_log(&master).await;
    drop(reader);
    until_closed(&mut agent, first.stream).await;
    let mut reader = open(&master, &agent, log_of(&task)).await.unwrap();
    next_log_request(&mut agent).await;
    let id = agent.welcome.agent_id.clone();
    drop(agent);
    let error = next_part(&mut reader).await.unwrap().unwrap_err();
    assert!(matches!(&error, StreamError::Unavailable(reason) if reason.contains("session")), "{error:?}");
    // A request for a log of an agent without a session fails.
    let error = master.cluster().open_task_stream(id, log_of(&task), None).await.unwrap_err();
    assert!(
        matches!(&error, StreamError::Unavailable(reason) if reason.contains("not connected")),
        "{error:?}"
    );
    master.stop().await;
}

async fn until_closed(agent: &mut TestAgent, stream: u64) {
    let closed = MasterMessage::CloseStream { stream };
    while agent.next().await != closed {}
}

fn command_in(task: &TaskId) -> (StreamSource, mpsc::Sender<Vec<u8>>) {
    let (input, messages) = mpsc::channel(1);
    let command = vec!["cat".to_owned()];
    let request =
        OpenExec { stream: 0, task: task.clone(), command, terminal: None, has_input: true, options: None };
    (StreamSource::Exec(request, messages), input)
}

#[tokio::test]
async fn input_is_sent_as_fast_as_the_agent_allows() {
    let (_dir, master) = master(NEVER).await;
    let (mut agent, task) = agent_with_task(&master, hello()).await;
    let (source, input) = command_in(&task);
    let reader = open(&master, &agent, source).await.unwrap();
    let MasterMessage::OpenExec(request) = agent.next().await else { panic!("the command arrives") };
    assert_eq!((&request.task, request.command.as_slice()), (&task, &["cat".to_owned()][..]));
    let stream = request.stream;
    tokio::spawn(async move {
        for n in 0.. {
            if input.send(vec![n]).await.is_err() {
                return;
            }
        }
    });
    for n in 0..INPUT_WINDOW {
        assert_eq!(agent.next().await, MasterMessage::Input { stream, data: vec![n as u8] });
    }
    // A second stream shows that no further input was sent.
    let _other = open(&master, &agent, log_of(&task)).await.unwrap();
    assert!(matches!(agent.next().await, MasterMessage::OpenLog(_)));
    agent.send(AgentMessage::MoreInput { stream, parts: 1 }).await;
    assert_eq!(agent.next().await, MasterMessage::Input { stream, data: vec![INPUT_WINDOW as u8] });
    drop(reader);
    until_closed(&mut agent, stream).await;
    master.stop().await;
}

fn image_of(master: &Master, task: &TaskId) -> StreamSource {
    let app = master.cluster().state().tasks[task].app.clone();
    StreamSource::PrePull(PrePull { stream: 0, app: JsonApp(app), rights: None })
}

#[tokio::test]
async fn the_end_of_the_stream_says_whether_an_agent_has_an_image() {
    let (_dir, master) = master(NEVER).await;
    let (mut agent, task) = agent_with_task(&master, hello()).await;
    for error in [None, Some(StreamError::NotFound("manifest unknown".to_owned()))] {
        let mut reader = open(&master, &agent, image_of(&master, &task)).await.unwrap();
        let request = loop {
            if let MasterMessage::PrePull(request) = agent.next().await {
                break request;
            }
        };
        let (stream, failure) = (request.stream, error.clone());
        let end = failure.map(|error| AgentMessage::StreamFailed { stream, error });
        agent.send(end.unwrap_or(AgentMessage::StreamEnd { stream, error: None })).await;
        assert_eq!(Some(&request.app.0.id), task.app());
        assert_eq!(next_part(&mut reader).await, error.map(Err));
    }
    master.stop().await;
}
