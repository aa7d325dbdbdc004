//! Hands each effect of the core to the file of its subject, and each event back to the core.

use spec::task::runtime::RuntimeKind;

use super::master_connection::MasterConnection;
use super::operations::AgentEvent;
use super::sandbox_collector::SandboxChange;
use super::{AgentError, AgentLoop, logs};
use crate::core::Effect;
use crate::core::checks::probe_spec::probe_specs;
use crate::launch::batch;
use crate::monitoring::usage;
use crate::task::task_key::task_key;

impl AgentLoop {
    /// Carries out all effects in order, and begins to write what has changed.
    pub(super) fn perform(&mut self, effects: Vec<Effect>) -> Result<(), AgentError> {
        effects.into_iter().try_for_each(|effect| self.perform_one(effect))?;
        self.write()
    }

    fn perform_one(&mut self, effect: Effect) -> Result<(), AgentError> {
        match effect {
            Effect::SaveCheckpoint(checkpoint) => {
                self.unsaved.insert(checkpoint.task.clone(), Some(checkpoint));
            }
            Effect::DeleteCheckpoint(task) => {
                self.operations.forget(&task);
                self.archiver.iter().for_each(|archiver| archiver.forget(&task));
                // Agents that share a directory have none.
                if !self.disk.saves_in_memory() {
                    self.unsaved.insert(task, None);
                }
            }
            Effect::Fetch(request) => self.fetch_task(request),
            Effect::Start(request) => self.start_task(request),
            Effect::Restart { task, host_ports } => self.restart_task(task, host_ports),
            Effect::CancelLaunch(task) => self.operations.cancel_launch(&task),
            Effect::AwaitExit { task, runtime } => {
                if let Some(runtime) = self.registry.get(runtime) {
                    self.archive_output(&task, &runtime, true);
                    let is_batch =
                        self.core.whole_definition(&task).is_some_and(|app| batch::is_batch(&task, app));
                    let app = self
                        .core
                        .whole_definition(&task)
                        .filter(|app| crate::saving::saves_files(&task, app));
                    let saver = app.map(|app| (app, self.snapshots())).and_then(|(app, snapshots)| {
                        self.operations.savers.add(&task, app, &runtime, snapshots, &self.trees)
                    });
                    self.operations.await_exit(runtime, task, is_batch.then(|| self.disk.clone()), saver);
                }
            }
            Effect::Signal { task, runtime, signal } => {
                if let Some(runtime) = self.registry.get(runtime) {
                    if signal == crate::task::Signal::Kill && self.conditions.conditions().is_disk_dead {
                        self.operations.kill_directly(&*runtime, task.clone());
                    }
                    let word = self.core.stop_cause(&task).filter(|_| signal != crate::task::Signal::Kill);
                    let cause = word.map(|word| super::stop_cause::StopCause {
                        word: word.to_owned(),
                        sandboxes: self.disk.sandboxes().clone(),
                    });
                    self.operations.signal(runtime, task, signal, cause);
                }
            }
            Effect::Remove { task, runtime } => self.remove(task, runtime),
            Effect::StartChecks(target) => {
                if let Some(runtime) = self.registry.get(target.runtime) {
                    self.operations.start_checks(
                        &runtime,
                        &target.task,
                        probe_specs(&target, self.options.ip),
                    );
                    if target.runtime == RuntimeKind::Docker && target.app.heeds_image_check() {
                        self.operations.follow_image_check(runtime, target.task);
                    }
                }
            }
            Effect::StopChecks(task) => self.operations.stop_checks(&task),
            Effect::KeepSandbox { task, ended_at, app_has_left, has_failed } => {
                let sandbox = task_key(&task);
                self.tell_collector(SandboxChange::Ended { sandbox, ended_at, app_has_left });
                if has_failed && task.run().is_some() {
                    self.tell_collector(SandboxChange::Failed { sandbox: task_key(&task) });
                }
            }
            Effect::RemoveVolumes(volumes) => {
                let (disk, events) = (self.disk.clone(), self.operations.events());
                let socket = self.options.docker_socket.clone();
                self.operations.spawn(async move {
                    let removing = system::tasks::spawn_blocking(move || {
                        disk.volumes().remove(volumes, socket.as_deref())
                    });
                    if let Ok(removed) = removing.await {
                        let _ = events.send(AgentEvent::VolumesRemoved(removed)).await;
                    }
                });
            }
            Effect::Connect(attempt) => {
                self.connection =
                    Some(MasterConnection::open(attempt, self.shared.clone(), self.contact.clone()))
            }
            Effect::Disconnect { master, reason } => self.disconnect(master, &reason),
            Effect::FindLeader(masters) => self.find_leader(masters),
            Effect::Stop(reason) => {
                return Err(AgentError::Refused { reason, dir: self.options.data_dir.clone() });
            }
        }
        Ok(())
    }

    /// Passes an event to the core and carries out the resulting effects.
    pub(super) async fn on_event(&mut self, event: AgentEvent) -> Result<(), AgentError> {
        self.events_since_report += 1;
        self.task_changes += u64::from(event.changes_tasks());
        let now = self.now();
        let effects = match event {
            AgentEvent::Fetched(task) => {
                self.operations.launch_step_ended(&task);
                self.core.fetched(&task, now)
            }
            AgentEvent::Started(observed) => self.on_started(observed, now),
            AgentEvent::LaunchFailed(task, error) => self.on_launch_failed(task, error, now),
            AgentEvent::LaunchCancelled(task) => {
                self.operations.launch_step_ended(&task);
                self.core.launch_cancelled(&task, now)
            }
            AgentEvent::LaunchSlow => {
                self.update_conditions(|conditions| conditions.on_slow_launch(now));
                return Ok(());
            }
            AgentEvent::MachineChecked(mut check) => {
                self.is_checking = false;
                check.docker = check.docker.or_else(|| self.registry.absent_docker().map(str::to_owned));
                self.on_machine_check(&check);
                self.leader.kill_without_disk(&mut self.core, now)
            }
            AgentEvent::DiskUserFound(user) => {
                self.update_conditions(|conditions| conditions.on_disk_user(&user));
                return Ok(());
            }
            AgentEvent::Progress(task, message) => self.core.progress(&task, &message, now),
            AgentEvent::Exited(task, exit) => {
                self.unguard_task(&task);
                self.archiver.iter().for_each(|archiver| archiver.set_running(&task, false));
                let exit = if self.conditions.is_disk_full() { logs::with_full_disk(exit) } else { exit };
                self.core.exited(&task, &exit, now)
            }
            AgentEvent::Vanished(task) => {
                self.unguard_task(&task);
                self.core.vanished(&task, now)
            }
            AgentEvent::Removed(task) => {
                self.unguard_task(&task);
                self.core.removed(&task, now)
            }
            AgentEvent::RemoveFailed(task) => self.core.remove_failed(&task, now),
            AgentEvent::Probed(task, key, result) => self.core.probed(&task, &key, &result, now),
            AgentEvent::DiskWaited(wait) => {
                self.on_disk_wait(wait);
                self.leader.kill_without_disk(&mut self.core, now)
            }
            AgentEvent::IdentitySaved(saved) => {
                self.is_saving = false;
                let error = saved.as_ref().err().map(ToString::to_string);
                self.update_conditions(|conditions| conditions.on_identity_written(error));
                match saved {
                    Ok(identity) => {
                        self.resolver.learn(&identity).await;
                        self.leader.on_saved(*identity, &mut self.core, now)
                    }
                    // `perform` tries again, with what has changed since.
                    Err(_) => Vec::new(),
                }
            }
            AgentEvent::CheckpointsSaved(tasks) => {
                for task in tasks {
                    // What has changed meanwhile is in the next write.
                    if !self.unsaved.contains_key(&task) {
                        let effects = self.core.saved(&task, now);
                        self.perform(effects)?;
                    }
                }
                self.is_writing = false;
                Vec::new()
            }
            AgentEvent::DiskLimitExceeded(task, reason) => self.core.disk_limit_exceeded(&task, &reason, now),
            AgentEvent::Paused(tasks) => self.on_paused(tasks, now),
            AgentEvent::ImageChecked(task, health) => self.core.image_checked(&task, health, now),
            AgentEvent::MemoryKills(counts) => {
                let kills = |(task, count)| self.core.memory_kills(&task, count, now);
                counts.into_iter().flat_map(kills).collect()
            }
            AgentEvent::RuntimeAvailable { runtime, found, bridge } => {
                self.resolver.add_bridge(bridge).await;
                self.on_listed(runtime, found).await
            }
            AgentEvent::LeaderFound { leader, term } => self.leader.on_leader(leader, term),
            AgentEvent::Measured(mut usage) => {
                usage.tasks = usage::of_whole_tasks(usage.tasks);
                self.usage_history.add(&usage);
                self.try_send_usage(|sent, _| sent.changes_message(usage));
                return Ok(());
            }
            AgentEvent::MemoryMeasured(memory) => {
                self.on_memory_measured();
                self.core.memory_measured(&memory, now)
            }
            AgentEvent::UsersAsked(query) => self.on_users_query(query),
            AgentEvent::Called(call) => self.on_call(*call, now),
            AgentEvent::TaskStreamEnded(stream) => {
                self.task_streams.remove(&stream);
                return Ok(());
            }
            AgentEvent::VolumesRemoved(volumes) => {
                self.leader.on_volumes_removed(volumes);
                return Ok(());
            }
        };
        self.perform(effects)
    }
}
