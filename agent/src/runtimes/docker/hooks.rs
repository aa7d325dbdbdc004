//! Runs the `hooks` of an app in its container: after each start, and before the stop signal.
//!
//! They are kept in a label of the container, so a restart in place and a later agent find them without the definition.

use std::collections::HashMap;

use base::ids::TaskId;
use bollard::models::ContainerCreateBody;
use bollard::query_parameters::KillContainerOptionsBuilder;
use futures_util::TryStreamExt;
use spec::app::{App, Hook, Hooks};
use spec::wire::OpenExec;
use spec::wire::exec::ExecOptions;

use super::container::{InspectedContainer, parse_inspected};
use super::transport::ExecTransport;
use super::{DockerRuntime, container_name, exec};
use crate::task::{ExecOutput, RunStatus, Runtime, RuntimeError, Signal};

const LABEL: &str = "gantry.hooks";
/// So many of a hook's last bytes explain its failure.
const SHOWN_BYTES: usize = 300;

pub(super) fn mark(app: &App, body: &mut ContainerCreateBody) {
    if let Some(hooks) = &app.hooks {
        body.labels.get_or_insert_default().insert(LABEL.to_owned(), serde_json::json!(hooks).to_string());
    }
}

pub(super) fn in_labels(labels: Option<&HashMap<String, String>>) -> Hooks {
    labels.and_then(|labels| serde_json::from_str(labels.get(LABEL)?).ok()).unwrap_or_default()
}

impl DockerRuntime {
    /// Kills the container if a hook fails. If the container has ended first, its own exit says more.
    pub(super) async fn run_post_start(&self, task: &TaskId) -> Result<(), RuntimeError> {
        for hook in &self.inspect(task).await?.hooks.post_start {
            if let Err(reason) = self.hook_runner(task).run(hook).await
                && self.inspect(task).await?.status == RunStatus::Running
            {
                self.signal(task, Signal::Kill).await?;
                self.wait(task).await?;
                return Err(RuntimeError::HookFailed(reason));
            }
        }
        Ok(())
    }

    /// Runs the hooks and then sends the signal, in the background: the kill at the end of the grace period must not wait for them.
    pub(super) fn stop_after_hooks(&self, task: &TaskId, container: InspectedContainer, signal: String) {
        let runner = self.hook_runner(task);
        system::tasks::spawn(async move {
            for hook in &container.hooks.pre_stop {
                if let Err(reason) = runner.run(hook).await {
                    tracing::warn!(task = %runner.task, reason, "a preStop hook has failed");
                }
            }
            // It may have been killed and started again meanwhile.
            let now = runner.transport.version.inspect(&container.id).await.map(parse_inspected);
            if now.is_ok_and(|now| now.started_at == container.started_at) {
                let options = KillContainerOptionsBuilder::default().signal(&signal).build();
                let _may_have_ended = runner.api.kill_container(&container.id, Some(options)).await;
            }
        });
    }

    fn hook_runner(&self, task: &TaskId) -> HookRunner {
        HookRunner { api: self.api.clone(), transport: self.exec_transport.clone(), task: task.clone() }
    }
}

struct HookRunner {
    api: bollard::Docker,
    transport: ExecTransport,
    task: TaskId,
}

impl HookRunner {
    /// The error completes the sentence "the hook ...".
    async fn run(&self, hook: &Hook) -> Result<(), String> {
        let Self { api, transport, task } = self;
        let options = ExecOptions {
            user: hook.user.clone(),
            workdir: hook.working_dir.clone(),
            env: hook.env.iter().map(|(name, value)| format!("{name}={value}")).collect(),
            ..ExecOptions::default()
        };
        let request = OpenExec {
            stream: 0,
            task: task.clone(),
            command: hook.args.clone(),
            terminal: None,
            has_input: false,
            options: Some(Box::new(options)),
        };
        let not_run = |error: RuntimeError| format!("could not be run: {error}");
        let mut session =
            exec::open(api, transport, &container_name(task), &request).await.map_err(not_run)?;

        let mut last = Vec::new();
        while let Some(output) = session.output.try_next().await.map_err(not_run)? {
            match output {
                ExecOutput::Data(_, bytes) => {
                    last.extend_from_slice(&bytes);
                    last.drain(..last.len().saturating_sub(SHOWN_BYTES));
                }
                ExecOutput::Exited(0) => return Ok(()),
                ExecOutput::Exited(code) => {
                    return Err(format!(
                        "exited with status {code}: {}",
                        String::from_utf8_lossy(last.trim_ascii())
                    ));
                }
            }
        }
        Err("ended without a status".to_owned())
    }
}
