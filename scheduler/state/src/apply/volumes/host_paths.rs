//! Notes whether an anchor carries its directory.

use std::sync::Arc;

use mutants::Mutant;
use spec::backups::BackupSubject;

use crate::apply::ApplyContext;
use crate::model::{BackupRecord, HostPathNote, VolumeClaim, VolumeRefusal};

impl ApplyContext<'_> {
    /// When an anchor begins or ceases to carry its directory, its last backup and snapshot are not of what it is now.
    pub(super) fn note_host_path(
        &mut self,
        mut claim: VolumeClaim,
        note: HostPathNote,
    ) -> Result<(), VolumeRefusal> {
        claim.shared_id().ok_or(VolumeRefusal::NotShared)?;
        let had_obstacle = claim.host_path_obstacle().is_some();
        let is_carried = note.obstacle.is_none();

        if claim.carries_host_path() != is_carried && !mutants::is_enabled(Mutant::KeepEmptyBackup) {
            if let Some(transfer) = &claim.copies.transfer
                && claim.switches_to_mirror()
            {
                return Err(VolumeRefusal::Busy(transfer.kind));
            }
            claim.change_mirror(self.state.now, |mirror| mirror.latest = None);
            if let Some(backups) = self.state.backups.as_mut().map(Arc::make_mut) {
                let record = backups.records.entry(BackupSubject::Volume(claim.key())).or_default();
                // The last round has passed it over.
                let requests = record.requests.max(u32::from(had_obstacle));
                *record = BackupRecord { requests, ..BackupRecord::default() };
            }
        }

        claim.copies.host_path = Some(note);
        self.replace_claim(claim);
        Ok(())
    }
}
