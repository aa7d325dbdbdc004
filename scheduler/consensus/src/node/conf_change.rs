//! Members of the Raft group, and which conf change a membership change needs, given the members in force.
//! This module proposes nothing, and knows member ids only: names and addresses are part of the replicated
//! state.

use base::limits::MASTERS_MAX;
use protobuf::Message as _;
use raft::eraftpb::{
    ConfChange, ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState, EntryType,
};

/// The group as of the last applied entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftMembers {
    /// Members that vote.
    pub voters: Vec<u64>,
    /// Members that voted before the change in progress; empty if there is none.
    pub outgoing: Vec<u64>,
    /// Members that receive the log and do not vote.
    pub learners: Vec<u64>,
}

/// Progress of a member, as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberProgress {
    /// Id of the member.
    pub id: u64,
    /// Last entry known to be on its disk.
    pub matched: u64,
    /// Whether the leader has received a message from it within the last election timeout.
    pub active: bool,
}

/// A change of the group's members. Only one can be in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a member that does not vote yet.
    AddLearner(u64),
    /// Makes a learner a voter; `replacing` leaves the group in the same step.
    Promote {
        /// Id of the learner.
        id: u64,
        /// Id of the member that leaves, if any.
        replacing: Option<u64>,
    },
    /// Removes a member.
    Remove(u64),
}

/// How a membership change is carried out.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ConfChangePlan {
    /// The group already is as requested.
    NoChange,
    /// The change is not possible, for this reason.
    Impossible(&'static str),
    /// The conf change to propose. A change of more than one step passes through a joint configuration, which raft leaves by
    /// itself.
    Propose(ConfChangeV2),
}

pub(crate) fn plan_conf_change(change: MemberChange, now: &ConfState) -> ConfChangePlan {
    let member = |id: &u64| now.voters.contains(id) || now.learners.contains(id);
    match change {
        MemberChange::AddLearner(raft::INVALID_ID) => {
            ConfChangePlan::Impossible("0 is not an id of a member")
        }
        MemberChange::AddLearner(id) if member(&id) => ConfChangePlan::NoChange,
        MemberChange::AddLearner(id) => conf_change(&[(ConfChangeType::AddLearnerNode, id)]),
        MemberChange::Promote { id, .. } if !member(&id) => {
            ConfChangePlan::Impossible("it is no member: it must be added as a learner first")
        }
        MemberChange::Promote { id, replacing } if replacing == Some(id) => {
            ConfChangePlan::Impossible("a member cannot replace itself")
        }
        MemberChange::Promote { id, replacing } => {
            let add = Some((ConfChangeType::AddNode, id)).filter(|_| !now.voters.contains(&id));
            let remove = replacing.filter(member).map(|id| (ConfChangeType::RemoveNode, id));
            let steps: Vec<_> = add.into_iter().chain(remove).collect();
            if steps.is_empty() { ConfChangePlan::NoChange } else { conf_change(&steps) }
        }
        MemberChange::Remove(id) if !member(&id) => ConfChangePlan::NoChange,
        MemberChange::Remove(id) if now.voters == [id] => {
            ConfChangePlan::Impossible("the last voter cannot leave")
        }
        MemberChange::Remove(id) => conf_change(&[(ConfChangeType::RemoveNode, id)]),
    }
}

fn conf_change(steps: &[(ConfChangeType, u64)]) -> ConfChangePlan {
    let mut change = ConfChangeV2::default();
    for (kind, node_id) in steps {
        let mut single = ConfChangeSingle { node_id: *node_id, ..ConfChangeSingle::default() };
        single.set_change_type(*kind);
        change.mut_changes().push(single);
    }
    ConfChangePlan::Propose(change)
}

/// Reads the conf change of a log entry of this type.
pub fn decode(kind: EntryType, data: &[u8]) -> raft::Result<ConfChangeV2> {
    if kind == EntryType::EntryConfChangeV2 {
        return Ok(ConfChangeV2::parse_from_bytes(data)?);
    }
    let change = ConfChange::parse_from_bytes(data)?;
    let mut single = ConfChangeSingle { node_id: change.node_id, ..ConfChangeSingle::default() };
    single.set_change_type(change.get_change_type());
    Ok(ConfChangeV2 { changes: vec![single].into(), ..ConfChangeV2::default() })
}

/// Checks that a member could have proposed the conf change of a log entry. Whether the change is possible depends on the members
/// when the entry is applied; an impossible change has no effect.
pub fn check(kind: EntryType, data: &[u8]) -> Result<(), String> {
    let change = decode(kind, data).map_err(|error| error.to_string())?;
    // No member leaves a joint configuration that was entered in this way.
    if change.get_transition() == ConfChangeTransition::Explicit {
        return Err("it begins a membership change without an end".to_owned());
    }
    if change.changes.len() > MASTERS_MAX {
        return Err(format!("it changes {} members at once", change.changes.len()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_member_change_is_done_refused_or_proposed() {
        use ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
        let now = ConfState { voters: vec![1, 2], learners: vec![3], ..ConfState::default() };
        let promote = |id, replacing| MemberChange::Promote { id, replacing };
        for (change, expected) in [
            (MemberChange::AddLearner(0), None),
            (MemberChange::AddLearner(4), Some(vec![(AddLearnerNode, 4)])),
            (MemberChange::AddLearner(3), Some(vec![])),
            (MemberChange::AddLearner(1), Some(vec![])),
            (promote(4, None), None),
            (promote(3, Some(3)), None),
            (promote(3, None), Some(vec![(AddNode, 3)])),
            (promote(3, Some(2)), Some(vec![(AddNode, 3), (RemoveNode, 2)])),
            (promote(3, Some(9)), Some(vec![(AddNode, 3)])),
            (promote(1, Some(2)), Some(vec![(RemoveNode, 2)])),
            (promote(1, None), Some(vec![])),
            (MemberChange::Remove(9), Some(vec![])),
            (MemberChange::Remove(3), Some(vec![(RemoveNode, 3)])),
            (MemberChange::Remove(2), Some(vec![(RemoveNode, 2)])),
        ] {
            let expected = expected
                .map(|steps| if steps.is_empty() { ConfChangePlan::NoChange } else { conf_change(&steps) });
            match plan_conf_change(change, &now) {
                ConfChangePlan::Impossible(_) => assert_eq!(expected, None, "{change:?}"),
                other => assert_eq!(Some(other), expected, "{change:?}"),
            }
        }
        let data = |change: &ConfChangeV2| change.write_to_bytes().unwrap();
        for steps in [&[][..], &[(AddNode, 3)], &[(AddNode, 3), (RemoveNode, 2)]] {
            let ConfChangePlan::Propose(mut change) = conf_change(steps) else {
                panic!("nothing to propose")
            };
            assert_eq!(check(EntryType::EntryConfChangeV2, &data(&change)), Ok(()));
            change.set_transition(ConfChangeTransition::Explicit);
            assert!(check(EntryType::EntryConfChangeV2, &data(&change)).is_err());
        }
        let ConfChangePlan::Propose(many) = conf_change(&[(AddNode, 3); 17]) else {
            panic!("nothing to propose")
        };
        assert!(check(EntryType::EntryConfChangeV2, &data(&many)).is_err());
        assert!(check(EntryType::EntryConfChange, &[0xff; 9]).is_err());
        let alone = ConfState { voters: vec![1], ..ConfState::default() };
        assert!(matches!(plan_conf_change(MemberChange::Remove(1), &alone), ConfChangePlan::Impossible(_)));
    }
}
