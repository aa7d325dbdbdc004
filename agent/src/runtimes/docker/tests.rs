//! Tests of the Docker runtime with an Engine that is not well.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use serde_json::json;
use spec::app::TASK_LABEL;

use super::*;
use crate::core::tests::task;
use crate::task::{Exit, RunStatus, Runtime};

/// What the Engine answers to the first questions.
const VERSION: &str = r#"{"ApiVersion": "1.41"}"#;

/// Docker 29 refuses requests of versions before 1.44.
#[tokio::test]
async fn an_engine_of_another_release_gets_requests_of_a_version_that_it_takes() {
    let dir = tempfile::tempdir().unwrap();
    let was_replaced = Arc::new(AtomicBool::new(false));
    let shared = was_replaced.clone();
    let socket = fake_engine::serve(dir.path(), move |request| match shared.load(Ordering::SeqCst) {
        false => (200, VERSION.to_owned()),
        true if request.contains("/v1.41/") => {
            (400, r#"{"message": "client version is too old"}"#.to_owned())
        }
        true => (200, r#"{"ApiVersion": "1.52"}"#.to_owned()),
    });
    let docker = DockerRuntime::connect(Some(socket), "owner").await.unwrap();
    was_replaced.store(true, Ordering::SeqCst);
    assert!(docker.api.info().await.is_err());
    docker.check().await.unwrap();
    docker.api.info().await.unwrap();
}

#[tokio::test]
async fn a_container_that_docker_cannot_inspect_does_not_hide_the_others() {
    let dir = tempfile::tempdir().unwrap();
    let listed = |n, state: &str, status: &str| {
        let id = task(n).to_string();
        json!({"Id": id, "State": state, "Status": status, "Labels": {TASK_LABEL: id}})
    };
    let list = json!([
        listed(1, "running", "Up 2 hours"),
        listed(2, "exited", "Exited (3) 5 minutes ago"),
        listed(3, "created", "Created"),
    ]);
    let socket = fake_engine::serve(dir.path(), move |request| {
        if request.contains("/containers/json") {
            (200, list.to_string())
        } else if request.contains(&container_name(&task(1))) {
            (200, r#"{"State": {"Status": "running"}}"#.to_owned())
        } else if request.contains("/containers/") {
            (500, r#"{"message": "RWLayer of container is unexpectedly nil"}"#.to_owned())
        } else {
            (200, VERSION.to_owned())
        }
    });
    let docker = DockerRuntime::connect(Some(socket), "owner").await.unwrap();
    let observed = docker.list().await.unwrap().into_iter().map(|observed| (observed.task, observed.status));
    let exit = Exit { code: Some(3), ..Exit::default() };
    let expected =
        [(task(1), RunStatus::Running), (task(2), RunStatus::Exited(exit)), (task(3), RunStatus::Created)];
    assert_eq!(observed.collect::<HashMap<_, _>>(), HashMap::from(expected));
}

/// The earlier removal may fail, for example because the container does not end.
#[tokio::test]
async fn a_container_that_docker_is_removing_already_is_removed_when_that_has_ended() {
    let (dir, requests) = (tempfile::tempdir().unwrap(), Arc::new(AtomicU32::new(0)));
    let counted = requests.clone();
    let socket = fake_engine::serve(dir.path(), move |request| {
        if !request.starts_with("delete ") {
            return (200, VERSION.to_owned());
        }
        match counted.fetch_add(1, Ordering::SeqCst) {
            0 => (409, r#"{"message": "removal of container is already in progress"}"#.to_owned()),
            _ => (204, String::new()),
        }
    });
    let docker = DockerRuntime::connect(Some(socket), "owner").await.unwrap();
    docker.remove(&task(1)).await.unwrap();
    assert_eq!(requests.load(Ordering::SeqCst), 2);
}
