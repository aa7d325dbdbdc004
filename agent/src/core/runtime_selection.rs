//! Selects the runtime of an app, and rejects apps that no runtime can run. Pure.

use spec::app::{App, Container, ContainerType, PersistentVolumeType, Volume};
use spec::task::runtime::RuntimeKind;
use spec::task::runtime::Runtimes;
use spec::wire::TaskState;

/// Why an app cannot be run on this agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LaunchRejection {
    /// `Error` if no agent can run the app, `Failed` if only this one cannot.
    pub state: TaskState,
    /// The reason, for users.
    pub message: String,
}

/// Selects the runtime for `app` on an agent that offers `runtimes`.
pub(crate) fn select_runtime(app: &App, runtimes: &Runtimes) -> Result<RuntimeKind, LaunchRejection> {
    check_support(app)?;
    if runtimes.hollow {
        return Ok(RuntimeKind::Hollow);
    }
    let kind = app.runtime();
    match runtimes.reason_against(kind) {
        None => Ok(kind),
        Some(reason) => Err(LaunchRejection {
            state: TaskState::Failed,
            message: format!("this agent has no {kind} runtime: {reason}"),
        }),
    }
}

/// Selects the runtime of a whole task. One with several containers has none unless it is simulated, and is rejected if one of them
/// is.
pub(super) fn select_for_task(
    app: &App,
    runtimes: &Runtimes,
) -> Result<Option<RuntimeKind>, LaunchRejection> {
    if !app.template().is_composite() {
        return select_runtime(app, runtimes).map(Some);
    }
    for container in app.template().containers() {
        select_runtime(&container.definition(), runtimes).map_err(|LaunchRejection { state, message }| {
            LaunchRejection { state, message: format!("Container {}: {message}", container.name) }
        })?;
    }
    Ok(runtimes.hollow.then_some(RuntimeKind::Hollow))
}

/// Rejects apps that no agent can run.
fn check_support(app: &App) -> Result<(), LaunchRejection> {
    if !matches!(app.executor.as_str(), "" | "//cmd") {
        return Err(unsupported(format!("custom executors are not supported: '{}'", app.executor)));
    }
    let Some(container) = &app.container else {
        return Ok(());
    };
    if container.kind == ContainerType::Docker && container.docker.is_none() {
        return Err(unsupported("a DOCKER container needs an image".to_owned()));
    }
    check_volumes(container)
}

fn check_volumes(container: &Container) -> Result<(), LaunchRejection> {
    for volume in &container.volumes {
        let (path, reason) = match volume {
            // `rights` replaces secrets by files before the launch.
            Volume::Host { .. } | Volume::Secret { .. } => continue,
            Volume::Persistent { container_path, persistent, .. } => match persistent.kind {
                None | Some(PersistentVolumeType::Root) => continue,
                Some(_) => (
                    container_path,
                    "persistent volumes are only supported on the agent's own disk, type root",
                ),
            },
            Volume::External { container_path, external, .. } => {
                let reason = match external.provider.as_deref() {
                    Some("csi") => "external volumes of provider csi are not supported",
                    _ if container.docker.is_none() => {
                        "external volumes need an image, because Docker's volume drivers mount them"
                    }
                    _ => continue,
                };
                (container_path, reason)
            }
        };
        return Err(unsupported(format!("{reason} (containerPath '{path}')")));
    }
    Ok(())
}

fn unsupported(message: String) -> LaunchRejection {
    LaunchRejection { state: TaskState::Error, message }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::launch::environment::tests::app;

    fn container(kind: &str, image: bool, volumes: Value) -> Value {
        let mut container = json!({"type": kind, "volumes": volumes});
        if image {
            container["docker"] = json!({"image": "i", "forcePullImage": false, "privileged": false});
        }
        json!({ "container": container })
    }

    #[test]
    fn the_container_decides_on_the_runtime() {
        let all = Runtimes::default();
        let error = |part: &'static str| Err((TaskState::Error, part));
        let volume = |extra: Value| {
            let mut volume = json!({"containerPath": "data", "mode": "RW"});
            volume.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
            json!([volume])
        };
        let external = |provider: &str| json!({"external": {"name": "v", "provider": provider}});
        for (document, expected) in [
            (json!({}), Ok(RuntimeKind::Process)),
            (json!({"executor": "//cmd"}), Ok(RuntimeKind::Process)),
            (json!({"executor": "/opt/x"}), error("custom executors")),
            (container("DOCKER", true, json!([])), Ok(RuntimeKind::Docker)),
            (container("DOCKER", false, json!([])), error("needs an image")),
            (container("MESOS", false, json!([])), Ok(RuntimeKind::Process)),
            (container("MESOS", true, json!([])), Ok(RuntimeKind::Docker)),
            (container("DOCKER", true, volume(json!({"hostPath": "/x"}))), Ok(RuntimeKind::Docker)),
            (container("MESOS", false, volume(json!({"persistent": {"size": 1}}))), Ok(RuntimeKind::Process)),
            (container("DOCKER", true, volume(external("dvdi"))), Ok(RuntimeKind::Docker)),
            (container("MESOS", false, volume(external("dvdi"))), error("need an image")),
            (container("DOCKER", true, volume(external("csi"))), error("provider csi")),
            (
                container("MESOS", false, json!([{"containerPath": "s", "secret": "s"}])),
                Ok(RuntimeKind::Process),
            ),
        ] {
            let chosen = select_runtime(&app(document.clone()), &all);
            match (&chosen, expected) {
                (Ok(kind), Ok(wanted)) => assert_eq!(*kind, wanted, "{document}"),
                (Err(refusal), Err((state, part))) => {
                    assert!(refusal.state == state && refusal.message.contains(part), "{refusal:?}");
                }
                (chosen, expected) => panic!("{document}: {chosen:?}, not {expected:?}"),
            }
        }
    }

    #[test]
    fn a_runtime_that_the_agent_lacks_is_refused_with_the_reason() {
        let none =
            Runtimes { docker: Some("no socket".into()), process: Some("not Linux".into()), hollow: false };
        let refusal = select_runtime(&app(container("DOCKER", true, json!([]))), &none).unwrap_err();
        assert_eq!(refusal.state, TaskState::Failed);
        assert_eq!(refusal.message, "this agent has no docker runtime: no socket");
        assert!(select_runtime(&app(json!({})), &none).unwrap_err().message.contains("not Linux"));
        let hollow = Runtimes { hollow: true, ..none };
        assert_eq!(select_runtime(&app(json!({})), &hollow), Ok(RuntimeKind::Hollow));
        assert_eq!(
            select_runtime(&app(json!({"executor": "x"})), &hollow).unwrap_err().state,
            TaskState::Error
        );
    }
}
