//! The one rule by which an agent deletes the data of a volume.
//!
//! Data goes only if a person has named it, if no task has ever had it, or if the leader knows of a complete copy and the agent's own
//! label agrees. Everything else is set aside.

use spec::wire::volume_copies::{CopyLabel, ReleaseGround};

use crate::mutants::{self, Mutant};

/// What becomes of a copy that the leader has released.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyFate {
    /// Its data is deleted.
    Deleted,
    /// It stays, and is listed.
    SetAside,
    /// The same, and no task may start with it any more.
    Superseded,
}

/// Decides about a copy that no task uses now. `may_have_writes` is false if it is empty, or if no task has started with it since
/// the agent created it.
pub fn fate(ground: ReleaseGround, label: &CopyLabel, may_have_writes: bool) -> CopyFate {
    match ground {
        ReleaseGround::Requested => CopyFate::Deleted,
        // The store has the files that a task has not changed.
        ReleaseGround::Redundant if label.writes.as_ref().is_some_and(|writes| writes.paths.is_empty()) => {
            CopyFate::Deleted
        }
        // Even an empty one may be mounted in its task.
        _ if label.writes.is_some() => CopyFate::SetAside,
        ReleaseGround::Redundant if label.is_superseded || label.is_incomplete || label.is_mirror => {
            CopyFate::Deleted
        }
        ReleaseGround::Unclaimed if !may_have_writes || mutants::is_enabled(Mutant::DeleteUnclaimed) => {
            CopyFate::Deleted
        }
        ReleaseGround::Superseded => CopyFate::Superseded,
        ReleaseGround::Redundant | ReleaseGround::Unclaimed => CopyFate::SetAside,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_person_deletes_a_copy_that_the_agent_knows_nothing_about() {
        use ReleaseGround::{Redundant, Requested, Superseded, Unclaimed};
        for ground in [Requested, Redundant, Superseded, Unclaimed] {
            let is_deleted = fate(ground, &CopyLabel::default(), true) == CopyFate::Deleted;
            assert_eq!(is_deleted, ground == Requested, "{ground:?}");
        }
    }
}
