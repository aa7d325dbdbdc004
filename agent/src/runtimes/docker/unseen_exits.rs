//! Tells whether containers that ended while no agent watched may have been stopped with the Engine or the machine.
//!
//! That is the usual order of a shutdown: first the agent stops, then the Engine, which asks its containers to end. A job that
//! obeys exits with 0, and the Engine does not record who had asked. So such an exit counts as the task's own only if the Engine
//! that saw it still runs.

use bollard::query_parameters::EventsOptionsBuilder;
use futures_util::{StreamExt, TryStreamExt};
use system::clock::{now, since_boot};

use super::engine::EngineTraits;
use super::transport::STOPPED_CODES;
use crate::task::{Exit, ObservedTask, RunStatus};

/// The Engine keeps its last 256 events, in memory only. While it has far fewer, it has all since its start.
const COMPLETE_EVENTS_MAX: usize = 200;

/// Sets [`Exit::engine_stopped`] for tasks that had ended when they were listed.
pub(super) async fn mark(api: &bollard::Docker, engine: EngineTraits, tasks: &mut [ObservedTask]) {
    let exits = tasks.iter_mut().filter_map(|task| match &mut task.status {
        RunStatus::Exited(exit) => Some((&task.handle, exit)),
        RunStatus::Created | RunStatus::Running => None,
    });
    mark_exits(api, engine, exits.collect()).await;
}

/// Does the same for exits with the ids of their containers.
pub(super) async fn mark_exits(
    api: &bollard::Docker,
    engine: EngineTraits,
    mut suspects: Vec<(&String, &mut Exit)>,
) {
    suspects.retain(|(_, exit)| exit.code.is_some_and(|code| STOPPED_CODES.contains(&i64::from(code))));
    let seen = match suspects.is_empty() || engine.keeps_containers {
        true => None,
        false => seen_since_start(api).await,
    };
    for (id, exit) in suspects {
        let is_before_boot =
            exit.at.is_some_and(|at| u128::from(now().millis_since(at)) > since_boot().as_millis());
        exit.engine_stopped = is_before_boot || seen.as_ref().is_some_and(|seen| !seen.contains(id));
    }
}

/// Returns the ids of everything that the Engine has had an event for since its start; `None` if it may have forgotten some.
async fn seen_since_start(api: &bollard::Docker) -> Option<Vec<String>> {
    let millis = now().millis();
    let until = format!("{}.{:03}", millis / 1000, millis % 1000);
    let options = EventsOptionsBuilder::default().since("1").until(&until).build();
    let events: Vec<_> = api.events(Some(options)).take(COMPLETE_EVENTS_MAX).try_collect().await.ok()?;
    let is_complete = events.len() < COMPLETE_EVENTS_MAX;
    is_complete.then(|| events.into_iter().filter_map(|event| event.actor?.id).collect())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use serde_json::json;

    use crate::runtimes::docker::{DockerRuntime, fake_engine};
    use crate::task::Runtime;

    #[tokio::test]
    async fn an_exit_before_the_engine_came_back_is_not_the_tasks_own() {
        for (seen, expected) in [("other", true), ("ours", false)] {
            let (dir, is_back) = (tempfile::tempdir().unwrap(), AtomicBool::new(false));
            let socket = fake_engine::serve(dir.path(), move |request| {
                if request.contains("/wait") && !is_back.swap(true, Ordering::Relaxed) {
                    return (503, "{}".to_owned());
                }
                let any = json!({"ApiVersion": "1.41", "StatusCode": 0, "Actor": {"ID": seen}, "Id": "ours",
                    "State": {"Status": "exited", "ExitCode": 0, "StartedAt": "2020-01-01T00:00:00Z"}});
                (200, format!("{any}\n"))
            });
            let docker = DockerRuntime::connect(Some(socket), "owner").await.unwrap();
            let task = "web.instance-0f4a3c5e-8d5c-11f0-a3d4-0242ac110002._app.1".parse().unwrap();
            let exit = docker.wait(&task).await.unwrap();
            assert_eq!((exit.code, exit.engine_stopped), (Some(0), expected));
        }
    }
}
