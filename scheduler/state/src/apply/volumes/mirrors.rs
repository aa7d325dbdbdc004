//! Applies the changes of mirrors, and begins failovers.

use std::sync::Arc;

use mutants::Mutant;

use crate::apply::ApplyContext;
use crate::apply::tasks::reports::truncated;
use crate::limits::MIRROR_DEFAULTS_MAX;
use crate::model::{
    FailoverGround, Mirror, MirrorRefusal, MirrorSetting, MirrorStep, Task, VolumeClaim, VolumeRefusal,
    VolumeTransfer, VolumeTransferKind,
};

impl ApplyContext<'_> {
    pub(super) fn apply_mirror_step(
        &mut self,
        claim: &VolumeClaim,
        id: u64,
        step: MirrorStep,
    ) -> Result<(), VolumeRefusal> {
        if let MirrorStep::SetDefault(path, setting) = step {
            return self.set_default_mirror(path.trim_end_matches('/'), setting);
        }
        let set = self.state.volume(claim);
        let switching = set.claims.iter().find(|claim| claim.switches_to_mirror());
        let busy = switching.and_then(|claim| claim.copies.transfer.as_ref()).map(|transfer| transfer.kind);
        if let (Some(kind), MirrorStep::Disable | MirrorStep::Assign(_)) = (busy, &step) {
            return Err(VolumeRefusal::Busy(kind));
        }
        let now = self.state.now;
        let mut claims = set.claims.clone();
        for claim in &mut claims {
            match &step {
                MirrorStep::FailOver(ground) => return self.begin_failover(claim, id, ground),
                MirrorStep::Enable(setting) => {
                    let mirror = &mut claim.copies.mirror;
                    // Other options get an attempt of their own at once.
                    let before = mirror.setting.replace(setting.clone());
                    mirror.failure.take_if(|_| before.as_ref() != Some(setting));
                }
                MirrorStep::Disable => {
                    if let Some(app) = set.asking_app() {
                        return Err(MirrorRefusal::InDefinition(app.clone()).into());
                    }
                    claim.leave_mirror(now);
                    claim.copies.mirror = Mirror::default();
                }
                MirrorStep::Assign(copy) => {
                    self.state
                        .agents
                        .get(&copy.agent)
                        .filter(|_| claim.can_mirror_to(copy))
                        .ok_or(VolumeRefusal::Ended)?;
                    claim.change_mirror(now, |mirror| mirror.target = Some(copy.clone()));
                }
                MirrorStep::Record(volumes, snapshot) if volumes.contains(&claim.key()) => {
                    // A failover has chosen its copy, and a snapshot of an earlier target is of no use.
                    if claim.is_held() || claim.copies.mirror.target.as_ref() != Some(&snapshot.copy) {
                        return Err(VolumeRefusal::Ended);
                    }
                    claim.change_mirror(now, |mirror| {
                        mirror.latest.insert(snapshot.clone()).taken_at = snapshot.taken_at.min(now);
                        mirror.stray_since.take_if(|since| *since < snapshot.taken_at);
                        mirror.failure = None;
                    });
                }
                MirrorStep::Fail(why) if claim.copies.mirror.target.is_some() => {
                    claim.copies.mirror.failure = Some(truncated(why));
                }
                MirrorStep::Record(..) | MirrorStep::Fail(_) | MirrorStep::SetDefault(..) => {}
            }
        }
        claims.into_iter().for_each(|claim| self.replace_claim(claim));
        Ok(())
    }

    /// Replaces the defaults at and below a path.
    pub(in crate::apply) fn set_default_mirror(
        &mut self,
        path: &str,
        setting: Option<MirrorSetting>,
    ) -> Result<(), VolumeRefusal> {
        let defaults = &mut self.state.mirror_defaults;
        let is_within = |known: &&Arc<str>| {
            known.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let replaced = Vec::from_iter(defaults.keys().filter(is_within).cloned());
        if setting.is_some() && defaults.len() - replaced.len() >= MIRROR_DEFAULTS_MAX {
            return Err(MirrorRefusal::TooManyDefaults(MIRROR_DEFAULTS_MAX).into());
        }
        replaced.iter().for_each(|path| drop(defaults.remove(path)));
        defaults.extend(setting.map(|setting| (Arc::<str>::from(path), setting)));
        Ok(())
    }

    fn begin_failover(
        &mut self,
        claim: &VolumeClaim,
        id: u64,
        ground: &FailoverGround,
    ) -> Result<(), VolumeRefusal> {
        let set = self.state.volume(claim);
        set.snapshot()?;
        let mut ended = Vec::new();
        match ground {
            FailoverGround::Policy if set.tasks().next().is_some() => return Err(VolumeRefusal::InUse),
            FailoverGround::Policy => set.check_automatic(self.state.now)?,
            FailoverGround::Request => {}
            FailoverGround::MachineOff(tasks) => {
                ended.extend(set.tasks().map(|task| task.id.clone()).filter(|task| tasks.contains(task)));
            }
        }
        let mut begun = Vec::new();
        for mut claim in set.claims {
            // A move or a backup would wait for the machine that has failed.
            if let Some(other) = claim.copies.transfer.take().filter(|other| !other.kind.reads_data()) {
                return Err(VolumeRefusal::Busy(other.kind));
            }
            claim.copies.mirror.stray_since.take_if(|_| matches!(ground, FailoverGround::MachineOff(_)));
            let transfer = VolumeTransfer {
                id,
                kind: VolumeTransferKind::Failover,
                began_at: self.state.now,
                target: claim.copies.mirror.complete_copy().cloned(),
                is_held: true,
            };
            self.state.check_transfer(&claim, &transfer)?;
            if ended.is_empty() {
                self.check_no_run(&claim)?;
            }
            begun.push((claim.key(), transfer));
        }
        self.expire_leases(&ended);
        for (key, transfer) in begun {
            let Some(mut claim) = self.state.volumes.get(&key).map(|claim| VolumeClaim::clone(claim)) else {
                continue;
            };
            claim.copies.mirror.stray_since = None;
            claim.copies.failure = None;
            claim.copies.is_failure_dismissed = false;
            self.hold_volumes(claim, transfer)?;
        }
        Ok(())
    }

    /// Follows the removal of a task whose agent has not reported its end.
    pub(in crate::apply) fn note_stray_writer(&mut self, task: &Task) {
        if task.app.stop_after_millis().is_some() || mutants::is_enabled(Mutant::ForgetStrayWriter) {
            return;
        }
        let claims = self.state.shared_claims(&task.app).chain(self.state.claim_of(task));
        let mirrored = claims.filter(|claim| claim.copies.mirror.copies().next().is_some());
        for mut claim in mirrored.map(|claim| VolumeClaim::clone(claim)).collect::<Vec<_>>() {
            claim.copies.mirror.stray_since = Some(self.state.now);
            self.replace_claim(claim);
        }
    }
}
