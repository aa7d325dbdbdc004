//! Runs the health and readiness checks of tasks.

use std::sync::Arc;

use base::ids::TaskId;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::task::AbortOnDropHandle;

use super::operations::{AgentEvent, Operations};
use crate::core::checks::ProbeResult;
use crate::core::checks::probe_spec::ProbeSpec;
use crate::probes::{image_health, prober};
use crate::storage::volumes::freezer::Freezer;
use crate::task::Runtime;

impl Operations {
    pub(super) fn start_checks(&mut self, runtime: &Arc<dyn Runtime>, task: &TaskId, specs: Vec<ProbeSpec>) {
        let limit = self.probe_limits.entry(runtime.kind());
        let limit = limit.or_insert_with(|| Arc::new(Semaphore::new(prober::PROBES_MAX))).clone();
        // Without a neighbour, the program that answers may well be one that the task only controls.
        let may_have_neighbour = specs.iter().any(|spec| spec.shared_port.is_some());
        let has_neighbour = may_have_neighbour
            && self.checks.keys().any(|other| other != task && other.instance.owner == task.instance.owner);
        let checks = specs.into_iter().map(|mut spec| {
            if !has_neighbour {
                spec.shared_port = None;
            }
            let checking = run_check(
                spec,
                task.clone(),
                runtime.clone(),
                limit.clone(),
                self.freezer.clone(),
                self.events(),
            );
            AbortOnDropHandle::new(system::tasks::spawn(
                self.freezer.clone().suspending(task.clone(), Box::pin(checking)),
            ))
        });
        let checks = checks.collect();
        self.checks.insert(task.clone(), checks);
    }

    /// Follows the `HEALTHCHECK` of a task's image until the other checks of the task are stopped.
    pub(super) fn follow_image_check(&mut self, runtime: Arc<dyn Runtime>, task: TaskId) {
        let (events, checks) = (self.events.clone(), self.checks.entry(task.clone()).or_default());
        checks.push(AbortOnDropHandle::new(system::tasks::spawn(async move {
            let report =
                |health| async { drop(events.send(AgentEvent::ImageChecked(task.clone(), health)).await) };
            image_health::follow(&*runtime, &task, report).await;
        })));
    }

    pub(super) fn stop_checks(&mut self, task: &TaskId) {
        self.checks.remove(task);
    }
}

/// Probes a task, and reports the results. A failure that a freeze may have caused counts only if it happens again.
async fn run_check(
    spec: ProbeSpec,
    task: TaskId,
    runtime: Arc<dyn Runtime>,
    limit: Arc<Semaphore>,
    freezer: Arc<Freezer>,
    events: mpsc::Sender<AgentEvent>,
) {
    let report = |key, result| async {
        let result = match result {
            ProbeResult::Failed(..) if freezer.was_frozen(&task, spec.timeout) => {
                Box::pin(prober::probe(&spec, &task, &*runtime)).await
            }
            result => result,
        };
        events.send(AgentEvent::Probed(task.clone(), key, result)).await.is_ok()
    };
    prober::run(spec.clone(), task.clone(), runtime.clone(), limit, report).await;
}
