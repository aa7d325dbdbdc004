//! Applies the steps of backups, restores and moves of volumes.

use std::sync::Arc;

use base::ids::{AgentId, TaskId};

use crate::apply::ApplyContext;
use crate::apply::tasks::reports::truncated;
use crate::limits::{FORMER_VOLUME_COPIES_MAX, PREVIOUS_VOLUME_COPIES_MAX};
use crate::model::{
    FormerCopy, Goal, KillReason, Outcome, RefusalReason, Task, VolumeClaim, VolumeCommand, VolumeCopy,
    VolumeRefusal, VolumeStep, VolumeTransfer, VolumeTransferKind,
};
use crate::past::OldRule;

impl ApplyContext<'_> {
    pub(in crate::apply) fn apply_volume_command(
        &mut self,
        command: VolumeCommand,
    ) -> Result<Outcome, RefusalReason> {
        let VolumeCommand { volume, id, step } = command;
        if let VolumeStep::Create { on } = &step {
            self.create_shared_volume(&volume, on)?;
            return Ok(Outcome::Done);
        }
        let mut claim = VolumeClaim::clone(self.state.volumes.get(&volume).ok_or(VolumeRefusal::NoVolume)?);
        let transfer = claim.copies.transfer.clone().filter(|it| it.id == id).ok_or(VolumeRefusal::Ended);
        match step {
            VolumeStep::Create { .. } => {}
            VolumeStep::Mirror(step) => self.apply_mirror_step(&claim, id, step)?,
            VolumeStep::Begin { kind, to } => {
                let claims = self.state.transferred_together(&claim, kind).into_iter();
                let begun = claims.map(|claim| self.with_transfer(claim, id, kind, to.clone()));
                begun.collect::<Result<Vec<_>, _>>()?.into_iter().for_each(|claim| self.replace_claim(claim));
            }
            VolumeStep::Hold => {
                if transfer?.kind.reads_data() {
                    self.state.check_budget(&claim)?;
                }
                for (claim, transfer) in self.checked_parts(&claim)? {
                    self.hold_volumes(claim, transfer)?;
                }
            }
            VolumeStep::Switch => {
                transfer?.target.ok_or(VolumeRefusal::Ended)?;
                let parts = self.checked_parts(&claim)?;
                if !parts.iter().all(|(claim, _)| self.state.is_at_rest(claim)) {
                    return Err(VolumeRefusal::InUse.into());
                }
                for (claim, transfer) in parts {
                    self.finish_transfer(claim.clone(), &transfer)?;
                    self.release_doubtful_volumes(&claim);
                }
            }
            VolumeStep::End { failure } => {
                transfer?;
                for mut claim in self.state.in_same_transfer(&claim) {
                    self.end_transfer(&mut claim, failure.as_deref());
                    self.replace_claim(claim);
                }
            }
            VolumeStep::NoteHostPath(note) => self.note_host_path(claim, note)?,
            VolumeStep::Delete => self.delete_shared_volume(&claim)?,
            VolumeStep::DismissFailure => {
                claim.copies.is_failure_dismissed = true;
                self.replace_claim(claim);
            }
            VolumeStep::DeletePrevious => {
                let is_healthy = self.state.has_working_tasks(&claim, Task::is_serving);
                if is_healthy && claim.copies.number == id && claim.copies.transfer.is_none() {
                    for copy in std::mem::take(&mut claim.copies.previous) {
                        self.leave_copy(&claim, &copy);
                    }
                    self.replace_claim(claim);
                }
            }
        }
        Ok(Outcome::Done)
    }

    /// Returns the claims of a transfer if it can go on for all of them, so that a step changes all or none.
    fn checked_parts(
        &self,
        claim: &VolumeClaim,
    ) -> Result<Vec<(VolumeClaim, VolumeTransfer)>, VolumeRefusal> {
        let checked = self.state.in_same_transfer(claim).into_iter().map(|claim| {
            let transfer = claim.copies.transfer.clone().ok_or(VolumeRefusal::Ended)?;
            self.state.check_transfer(&claim, &transfer).map(|()| (claim, transfer))
        });
        checked.collect()
    }

    fn with_transfer(
        &self,
        mut claim: VolumeClaim,
        id: u64,
        kind: VolumeTransferKind,
        to: Option<AgentId>,
    ) -> Result<VolumeClaim, VolumeRefusal> {
        if let Some(other) = &claim.copies.transfer {
            return Err(VolumeRefusal::Busy(other.kind));
        }
        // A repeated command must not make a copy that exists the target.
        if id == 0 || id == claim.copies.number || claim.copies.previous.iter().any(|copy| copy.number == id)
        {
            return Err(VolumeRefusal::Ended);
        }
        let target = match kind {
            VolumeTransferKind::Backup => None,
            VolumeTransferKind::Revert => {
                Some(claim.copies.previous.last().ok_or(VolumeRefusal::NoPrevious)?.clone())
            }
            VolumeTransferKind::Move | VolumeTransferKind::Restore => {
                let agent = to.unwrap_or_else(|| claim.agent.clone());
                let has_own = |app| {
                    self.state.per_agent.contains_key(app)
                        && self.state.agents_with_claims(app).contains(&agent)
                };
                if kind == VolumeTransferKind::Move && claim.task.app().is_some_and(has_own) {
                    return Err(VolumeRefusal::OnePerAgent);
                }
                let mirror = self
                    .state
                    .mirror_for_move(&claim)
                    .filter(|copy| kind.reads_data() && copy.agent == agent);
                mirror.or(Some(VolumeCopy { agent, number: id }))
            }
            // It begins with a step of its own.
            VolumeTransferKind::Failover => return Err(VolumeRefusal::Ended),
        };
        let transfer = VolumeTransfer { id, kind, began_at: self.state.now, target, is_held: false };
        self.state.check_transfer(&claim, &transfer)?;
        if kind == VolumeTransferKind::Move {
            self.state.check_budget(&claim)?;
        }
        if transfer.target.is_some() {
            self.check_no_run(&claim)?;
        }
        (claim.copies.transfer, claim.copies.failure) = (Some(transfer), None);
        claim.copies.is_failure_dismissed = false;
        Ok(claim)
    }

    /// A run would count the end of its task as a failure, or start all of its instances again.
    pub(super) fn check_no_run(&self, claim: &VolumeClaim) -> Result<(), VolumeRefusal> {
        let task = self.state.tasks.get(&claim.task).filter(|task| !task.is_unreachable());
        if claim.job_key.is_some() && task.is_some() { Err(VolumeRefusal::UsedByRun) } else { Ok(()) }
    }

    pub(super) fn hold_volumes(
        &mut self,
        mut claim: VolumeClaim,
        transfer: VolumeTransfer,
    ) -> Result<(), VolumeRefusal> {
        self.check_no_run(&claim)?;
        let is_wanted = |task: &&Arc<Task>| task.goal == Goal::Running && task.id.run().is_none();
        let tasks = self.state.tasks_with_volumes(&claim).into_iter().filter(is_wanted);
        let stopped: Vec<TaskId> = tasks.map(|task| task.id.clone()).collect();
        if !stopped.is_empty() {
            claim.copies.stopped_incarnation = Some(claim.task.incarnation);
        }
        claim.copies.transfer = Some(VolumeTransfer { is_held: true, ..transfer });
        self.replace_claim(claim);
        stopped.iter().for_each(|task| self.set_goal(task, Goal::Restarting, KillReason::VolumesHeld));
        Ok(())
    }

    fn finish_transfer(
        &mut self,
        claim: VolumeClaim,
        transfer: &VolumeTransfer,
    ) -> Result<(), VolumeRefusal> {
        let target = transfer.target.clone().ok_or(VolumeRefusal::Ended)?;
        // A task on a lost agent is given up. If the agent returns, it is told to kill the task.
        let tasks: Vec<TaskId> =
            self.state.tasks_with_volumes(&claim).iter().map(|task| task.id.clone()).collect();
        self.expunge(&tasks);
        let claim = self.state.volumes.get(&claim.key()).cloned().ok_or(VolumeRefusal::NoVolume)?;
        let mut claim = Arc::unwrap_or_clone(claim);
        // A volume that is filled before its first task has nothing to go back to.
        let keeps_empty = match claim.shared_id() {
            Some(_) => OldRule::SharedVolumesMoveAlone,
            None => OldRule::UnconfirmedMeansEmpty,
        };
        if claim.has_data || self.state.follows(keeps_empty) {
            claim.copies.previous.push(claim.current_copy());
        }
        let source = self.state.agents.get(&claim.agent);
        let is_exact = transfer.kind == VolumeTransferKind::Move
            && source.is_some_and(|agent| !agent.follows(OldRule::InexactCopies));
        if transfer.kind == VolumeTransferKind::Failover {
            let mirror = &mut claim.copies.mirror;
            mirror.lost_period = mirror.latest.as_ref().map(|latest| [latest.taken_at, self.state.now]);
        }
        self.use_copy(&mut claim, target, is_exact);
        if claim.copies.previous.len() > PREVIOUS_VOLUME_COPIES_MAX {
            // The oldest is the last one with which a task was healthy.
            let dropped = claim.copies.previous.remove(1);
            self.leave_copy(&claim, &dropped);
        }
        claim.copies.transfer = None;
        if transfer.kind == VolumeTransferKind::Revert {
            // It often goes back to an agent that is being drained.
            claim.copies.stopped_incarnation = Some(claim.task.incarnation);
        }
        self.replace_claim(claim);
        Ok(())
    }

    /// Has the next task use another copy. What its agent cannot reserve now, that task waits for. `is_exact`: it has all that
    /// the current one has.
    fn use_copy(&self, claim: &mut VolumeClaim, copy: VolumeCopy, is_exact: bool) {
        if !self.state.follows(OldRule::LeftCopiesAreDeleted) {
            // The next snapshot would overwrite what may be the last copy of the data from before.
            let replaces_data = !is_exact && !mutants::is_enabled(mutants::Mutant::OverwriteMirror);
            if replaces_data || claim.copies.mirror.copies().any(|mirror| mirror.agent == copy.agent) {
                claim.leave_mirror(self.state.now);
            }
            let left = FormerCopy { copy: claim.current_copy(), left_at: self.state.now, is_replaced: true };
            let former = &mut claim.copies.former;
            former.push(left);
            former.retain(|former| former.copy != copy);
            former.iter_mut().for_each(|former| former.is_replaced &= is_exact);
            former.drain(..former.len().saturating_sub(FORMER_VOLUME_COPIES_MAX));
        }
        claim.copies.previous.retain(|previous| *previous != copy);
        if let Some(agent) = self.state.agents.get(&copy.agent).filter(|agent| agent.id != claim.agent) {
            claim.reserved = claim.reserved.zip(&agent.free(), u64::min);
        }
        (claim.agent, claim.copies.number, claim.has_data) = (copy.agent, copy.number, true);
    }

    /// Takes the transfer out of a claim that is stored afterwards.
    fn end_transfer(&mut self, claim: &mut VolumeClaim, failure: Option<&str>) {
        if claim.is_held() && claim.switches_to_mirror() {
            // Its agent may have promoted it, and then takes no more snapshots for it.
            claim.change_mirror(self.state.now, |mirror| mirror.target = None);
        }
        let Some(transfer) = claim.copies.transfer.take() else { return };
        claim.copies.failed_at = self.state.now;
        claim.copies.failure =
            failure.map(|why| truncated(&format!("The {} failed: {why}", transfer.kind.name())));
        if let Some(target) = transfer.target.filter(|target| !claim.copies.previous.contains(target)) {
            self.leave_copy(claim, &target);
        }
    }

    /// Follows the end of a copy's use. It stays on its agent, which sets it aside.
    pub(super) fn leave_copy(&mut self, claim: &VolumeClaim, copy: &VolumeCopy) {
        if self.state.follows(OldRule::LeftCopiesAreDeleted) {
            self.delete_copy(claim, copy);
        }
    }

    /// Has the agent of a copy delete it.
    pub(super) fn delete_copy(&mut self, claim: &VolumeClaim, copy: &VolumeCopy) {
        self.state
            .released_volumes
            .entry(copy.agent.clone())
            .or_default()
            .insert(claim.directory(copy.number));
    }

    /// Forgets the copies of a claim that are on an agent. If tasks use one of them, they go back to a previous copy. If there is
    /// none, the claim is removed.
    pub(super) fn forget_copies_on(&mut self, mut claim: VolumeClaim, agent: &AgentId) {
        if claim.agent == *agent || claim.transfer_target().is_some_and(|target| target.agent == *agent) {
            self.end_transfer(&mut claim, Some("its agent was removed"));
        }
        claim.copies.previous.retain(|copy| copy.agent != *agent);
        claim.copies.mirror.target.take_if(|copy| copy.agent == *agent);
        claim.copies.mirror.latest.take_if(|latest| latest.copy.agent == *agent);
        if claim.agent == *agent {
            let Some(previous) = claim.copies.previous.last().cloned() else {
                return drop(self.state.remove_claim(&claim.key()));
            };
            self.use_copy(&mut claim, previous, false);
        }
        self.replace_claim(claim);
    }

    pub(super) fn replace_claim(&mut self, claim: VolumeClaim) {
        self.state.remove_claim(&claim.key());
        self.state.insert_claim(claim);
    }
}
