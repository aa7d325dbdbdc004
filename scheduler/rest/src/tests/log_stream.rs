//! Tests of `/v1/log-stream`: whose logs it sends, in which order, and what it says of those that are missing.

use axum::body::Body;
use axum::http::Request;
use futures_util::StreamExt;
use master::context::StreamPart;
use serde_json::json;
use spec::streams::log_frame::LogFrame;
use spec::streams::log_stream::StreamFrame;
use spec::wire::{LogFile, OpenLog, StreamError, TaskState};
use state::Command;
use tower::ServiceExt;

use super::{TestMaster, soon};

const MINUTE: &str = "2020-01-01T00:00:0";

/// A whole log, whose lines begin with `@`, a second and `Z`.
fn log(text: &str) -> Vec<StreamPart> {
    vec![
        Ok(LogFrame::Data { position: 9, data: text.replace('@', MINUTE).into() }.encode()),
        Ok(LogFrame::End.encode()),
    ]
}

/// Plays the agents, and describes the response.
async fn read(
    master: &mut TestMaster,
    query: &str,
    mut agent: impl FnMut(OpenLog) -> Vec<StreamPart>,
) -> String {
    let request = Request::builder().uri(format!("/v1/log-stream?{query}")).body(Body::empty()).unwrap();
    let response = master.routes.clone().oneshot(request);
    let describe = |frame: Result<bytes::Bytes, _>| match StreamFrame::decode(&mut &frame.unwrap()[..])
        .unwrap()
        .unwrap()
        .1
    {
        StreamFrame::Log(LogFrame::Data { position, data }) => {
            format!("{}<{position}>", String::from_utf8(data).unwrap().replace(MINUTE, "@"))
        }
        StreamFrame::Output(_) | StreamFrame::Log(LogFrame::End) | StreamFrame::CaughtUp => String::new(),
        other => format!("{other:?}"),
    };
    let mut reading = tokio::spawn(async move {
        response.await.unwrap().into_body().into_data_stream().map(describe).collect().await
    });
    loop {
        tokio::select! {
            text = &mut reading => return text.unwrap(),
            (_, request, parts) = master.next_log() => {
                let answer = agent(request);
                tokio::spawn(async move {
                    for part in answer {
                        let _ = parts.send(part).await;
                    }
                });
            }
        }
    }
}

async fn with_task() -> (TestMaster, base::ids::TaskId) {
    let mut master = TestMaster::new(1).await;
    master.app("/web", json!({"instances": 2})).await;
    let task = master.task("/web", 1, TaskState::Running).await;
    (master, task)
}

#[tokio::test]
async fn lines_of_all_tasks_and_outputs_are_merged_by_time() {
    let (mut master, first) = with_task().await;
    master.task("/web", 1, TaskState::Running).await;
    let merged = read(&mut master, "group=/", |request| match (request.task == first, request.file) {
        (true, LogFile::Stdout) => log("@1Z a\n@4Z d\nno time\n@2Z set back\n"),
        (true, LogFile::Stderr) => log("@1Z b\n@5Z e"),
        (false, LogFile::Stdout) => log("@3Z c\n"),
        (false, LogFile::Stderr) => vec![Ok(LogFrame::End.encode())],
    });
    assert_eq!(merged.await, "@1Z a\n<0>@1Z b\n<0>@3Z c\n<9>@4Z d\nno time\n@2Z set back\n<9>@5Z e<9>");
}

#[tokio::test]
async fn an_output_continues_within_a_part_for_its_client_and_for_its_agent() {
    let (mut master, task) = with_task().await;
    let query = format!(
        "app=/web&file=stdout&tail=1&from={}/5/2",
        crc32fast::hash(format!("{task}/stdout").as_bytes())
    );
    let mut answers =
        vec![log("abcdef"), vec![Ok(LogFrame::Data { position: 5, data: b"abcd".into() }.encode())]];
    let text = read(&mut master, &query, |request| {
        assert_eq!((request.after, request.tail_lines), (Some(5), None));
        answers.pop().unwrap()
    });
    assert_eq!(text.await, r#"cd<5>Interrupted("the log was cut off")ef<9>"#);
}

#[tokio::test]
async fn an_app_without_a_log_says_why() {
    let (mut master, task) = with_task().await;
    master.report(&task, TaskState::Failed).await;
    let text = read(&mut master, "app=/web", |_| vec![Err(StreamError::NotFound(String::new()))]).await;
    assert!(text.contains("which ended") && text.contains(" has no output: "), "{text}");
    master.app("/new", json!({})).await;
    assert!(master.get("/v1/log-stream?app=/new").await.text.contains("has no tasks"));
    master.task("/new", 1, TaskState::Staging).await;
    assert!(master.get("/v1/log-stream?app=/new").await.text.contains("have not started yet"));
    master.propose(Command::MarkAgentLost { id: master.agent(1) }).await;
    assert!(master.get(&format!("/v1/log-stream?task={task}")).await.text.contains("Agent node-1 is lost"));
}

#[tokio::test]
async fn the_output_of_all_tasks_that_fail_together_is_followed() {
    let mut master = TestMaster::new(1).await;
    master.app("/web", json!({"instances": 3})).await;
    let request =
        Request::builder().uri("/v1/log-stream?app=/web&file=stdout&follow=true").body(Body::empty());
    let response = master.routes.clone().oneshot(request.unwrap()).await.unwrap();
    tokio::spawn(response.into_body().into_data_stream().count());
    let mut tasks = std::collections::BTreeSet::new();
    for _ in 0..3 {
        tasks.insert(master.task("/web", 1, TaskState::Staging).await);
    }
    for task in &tasks {
        master.report(task, TaskState::Failed).await;
    }
    while !tasks.is_empty() {
        tasks.remove(&soon(master.next_log()).await.1.task);
    }
}

#[tokio::test]
async fn a_run_has_its_earlier_attempts_and_does_not_wait_for_a_lost_agent() {
    let run = json!({"cmd": "true", "cpus": 0.1, "mem": 32, "disk": 0, "restart": {"policy": "ON_FAILURE"}});
    let mut master = TestMaster::with_jobs(&[json!({"id": "a", "run": run})]).await;
    master.post("/v1/jobs/a/runs", json!({})).await.expect(201);
    let first = master.place_run().await;
    master.report(&first, TaskState::Failed).await;
    master.place_run().await;
    let query = format!("run={}&file=stdout", first.run().unwrap());
    let agent = |request: OpenLog| log(&format!("@{}Z ", request.task.incarnation));
    assert_eq!(read(&mut master, &query, agent).await, "@1Z <9>@2Z <9>");
    assert_eq!(read(&mut master, &format!("{query}&previous=true"), agent).await, "@1Z <9>");
    master.propose(Command::MarkAgentLost { id: master.agent(1) }).await;
    let text = read(&mut master, &query, |_| Vec::new()).await;
    assert!(
        text.contains(r#"Note("the output of an earlier attempt"#) && text.matches("Missing(").count() == 1,
        "{text}"
    );
}

#[tokio::test]
async fn the_previous_output_of_a_run_is_that_of_an_attempt_that_has_run() {
    let run = json!({"cmd": "true", "cpus": 0.1, "mem": 32, "disk": 0, "restart": {"policy": "ON_FAILURE"}});
    let mut master = TestMaster::with_jobs(&[json!({"id": "a", "run": run})]).await;
    master.post("/v1/jobs/a/runs", json!({})).await.expect(201);
    for _ in 0..2 {
        let task = master.place_run().await;
        master.report(&task, TaskState::Failed).await;
    }
    let query = format!("run={}&file=stdout&previous=true", master.place_run().await.run().unwrap());
    let agent = |request: OpenLog| match request.task.incarnation {
        1 => log("@1Z first"),
        _ => vec![Err(StreamError::NotFound(String::new()))],
    };
    let text = read(&mut master, &query, agent).await;
    assert!(text.contains("this is the output of task 1") && text.ends_with("@1Z first<9>"), "{text}");
}
