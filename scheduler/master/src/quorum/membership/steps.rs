//! Decides what a leader does next for a master that joins or leaves, until nothing is left to do. Pure.
//!
//! Each step follows from the group and the state as they are, so a new leader goes on where the last one stopped.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use base::ids::MasterId;
use consensus::MemberChange;
use state::{Command, MasterInfo};
use uuid::Uuid;

use super::plan::MembershipAction;
use super::rules;
use super::view::MembershipView;

/// What comes next for a master that joins.
#[derive(Clone, Debug, PartialEq)]
pub enum JoinStep {
    /// Take this action, then decide again.
    Take(MembershipAction),
    /// The master is a member with this id.
    Joined(u64),
}

/// Returns what comes next for a master that joins, or why it may not join. It gets an id, and the log from then on; it
/// votes once it has caught up.
pub fn join(view: &MembershipView<'_>, info: &MasterInfo, ticket: Uuid) -> Result<JoinStep, String> {
    rules::may_join(view, info, ticket)?;
    if let Some(earlier) = rules::earlier_member(view, info, ticket)
        && let Some(action) = removal(view, earlier)?
    {
        return Ok(JoinStep::Take(action));
    }
    let mut masters = view.state.masters.values();
    let action = match masters.find(|entry| entry.ticket == ticket && entry.info == *info) {
        None => MembershipAction::Propose(Box::new(Command::AddMaster { info: info.clone(), ticket })),
        Some(entry) if view.is_member(entry.id.0) => return Ok(JoinStep::Joined(entry.id.0)),
        Some(entry) => MembershipAction::ChangeMembers(MemberChange::AddLearner(entry.id.0)),
    };
    Ok(JoinStep::Take(action))
}

/// Returns what comes next to remove a master, or why it may not be removed. It leaves the group, then the state.
pub fn removal(view: &MembershipView<'_>, id: u64) -> Result<Option<MembershipAction>, String> {
    rules::may_leave(view, id)?;
    if view.is_member(id) {
        return Ok(Some(MembershipAction::ChangeMembers(MemberChange::Remove(id))));
    }
    let is_known = view.entry(id).is_some();
    Ok(is_known.then(|| MembershipAction::Propose(Box::new(Command::RemoveMaster { id: MasterId(id) }))))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use consensus::MemberProgress;
    use state::MasterEntry;

    use super::*;
    use crate::quorum::membership::fixture::{MembershipFixture, joiner};

    /// Does what the log does with an action, and returns its name.
    fn carry_out(group: &mut MembershipFixture, action: MembershipAction) -> String {
        let MembershipFixture { state, status, .. } = group;
        match action {
            MembershipAction::Propose(command) => match *command {
                Command::AddMaster { info, ticket } => {
                    state.last_master += 1;
                    let id = MasterId(state.last_master);
                    state.masters.insert(id, Arc::new(MasterEntry { id, ticket, info }));
                    format!("add {}", id.0)
                }
                Command::RemoveMaster { id } => {
                    state.masters.remove(&id).expect("it was there");
                    format!("forget {}", id.0)
                }
                other => panic!("{other:?}"),
            },
            MembershipAction::ChangeMembers(MemberChange::AddLearner(id)) => {
                status.members.learners.push(id);
                status.progress.push(MemberProgress { id, matched: 0, active: false });
                format!("learner {id}")
            }
            MembershipAction::ChangeMembers(MemberChange::Remove(id)) => {
                status.members.voters.retain(|voter| *voter != id);
                status.members.learners.retain(|learner| *learner != id);
                status.progress.retain(|member| member.id != id);
                format!("remove {id}")
            }
            other => panic!("{other:?}"),
        }
    }

    fn all_steps_of_a_join(group: &mut MembershipFixture, name: &str, ticket: u128) -> (Vec<String>, u64) {
        let mut taken = Vec::new();
        loop {
            match group.view(|view| join(view, &joiner(name), Uuid::from_u128(ticket))).unwrap() {
                JoinStep::Take(action) => taken.push(carry_out(group, action)),
                JoinStep::Joined(id) => return (taken, id),
            }
        }
    }

    #[test]
    fn a_new_master_gets_an_id_and_then_the_log() {
        let mut group = MembershipFixture::new(&[1, 2, 3], &[]);
        let (taken, id) = all_steps_of_a_join(&mut group, "m4", 99);
        assert_eq!((taken, id), (vec!["add 4".to_owned(), "learner 4".to_owned()], 4));
        let again = all_steps_of_a_join(&mut group, "m4", 99);
        assert_eq!(again, (vec![], 4), "a repeated request has the same result");
    }

    #[test]
    fn members_of_the_same_name_that_never_voted_make_room() {
        let mut group = MembershipFixture::new(&[1, 2, 3], &[4]).away(&[3, 4]);
        let (taken, id) = all_steps_of_a_join(&mut group, "m4", 99);
        assert_eq!((taken.join(", "), id), ("remove 4, forget 4, add 5, learner 5".to_owned(), 5));
        // A former voter stays until its successor votes.
        let (taken, id) = all_steps_of_a_join(&mut group, "m3", 98);
        assert_eq!((taken.join(", "), id), ("add 6, learner 6".to_owned(), 6));
    }

    #[test]
    fn a_master_leaves_the_group_before_the_state() {
        let mut group = MembershipFixture::new(&[1, 2, 3], &[]);
        let mut taken = Vec::new();
        while let Some(action) = group.view(|view| removal(view, 3)).unwrap() {
            taken.push(carry_out(&mut group, action));
        }
        assert_eq!(taken, ["remove 3", "forget 3"]);
        let group = group.away(&[2]);
        assert!(group.view(|view| removal(view, 1)).unwrap_err().contains("m2 is away"));
    }
}
