//! Measures what tasks use, and tells the leader.

use std::collections::HashMap;
use std::sync::Arc;

use base::ids::TaskId;
use spec::task::runtime::RuntimeKind;
use spec::wire::{AgentMessage, Usage};
use system::clock;

use super::AgentLoop;
use super::operations::AgentEvent;
use crate::core::Core;
use crate::monitoring::usage::{SentUsage, of_whole_tasks};
use crate::task::Runtime;

impl AgentLoop {
    /// Measures CPU and memory use in a separate task; the result returns as an event. That of simulated tasks is sent at
    /// once.
    pub(super) fn measure_usage(&mut self) {
        if !self.leader.is_open() {
            return;
        }
        if let Some(hollow) = self.registry.get(RuntimeKind::Hollow) {
            let task_changes = self.task_changes;
            return self.try_send_usage(|sent, core| {
                let of_part = |part: &TaskId| Some((part.clone(), hollow.constant_usage(part)?));
                let of_parts =
                    |task: &TaskId| of_whole_tasks(core.containers_of(task).filter_map(of_part).collect());
                let measure =
                    |task: &TaskId| hollow.constant_usage(task).or_else(|| Some(of_parts(task).pop()?.1));
                sent.simulated_message(clock::now(), task_changes, core.running_wholes(), measure)
            });
        }
        let runtimes = self.measured_tasks();
        let (at, meter, events) = (clock::now(), self.meter.clone(), self.operations.events());
        self.operations.spawn(async move {
            let (mut usage, mut memory_kills) = (Usage { at, ..Usage::default() }, Vec::new());
            for (runtime, tasks) in runtimes {
                usage.tasks.extend(runtime.usage(&tasks).await);
                memory_kills.extend(runtime.memory_kills(&tasks).await);
            }
            if !memory_kills.is_empty() {
                let _ = events.send(AgentEvent::MemoryKills(memory_kills)).await;
            }
            usage.machine = meter.lock().measure();
            let _ = events.send(AgentEvent::Measured(usage)).await;
        });
    }

    /// Returns the running tasks that can be measured, by runtime.
    pub(super) fn measured_tasks(&self) -> Vec<(Arc<dyn Runtime>, Vec<TaskId>)> {
        let mut running: HashMap<RuntimeKind, Vec<TaskId>> = HashMap::new();
        // A Docker Engine that does not answer would keep the measurement waiting.
        let is_measured = |kind| kind != RuntimeKind::Docker || !self.conditions.is_docker_silent();
        for (task, kind) in self.core.running().filter(|(_, kind)| is_measured(*kind)) {
            running.entry(kind).or_default().push(task.clone());
        }
        running.into_iter().filter_map(|(kind, tasks)| Some((self.registry.get(kind)?, tasks))).collect()
    }

    /// Sends usage only if the channel has room; otherwise the next measurement replaces this one.
    pub(super) fn try_send_usage(&mut self, message: impl FnOnce(&mut SentUsage, &Core) -> AgentMessage) {
        if let Some(permit) = self.try_reserve()
            && let Some(sent_usage) = self.leader.sent_usage()
        {
            permit.send(message(sent_usage, &self.core));
        }
    }
}
