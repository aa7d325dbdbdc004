//! The first state of a cluster that continues from an older state, or from one that may lack its last
//! entries. Clients and agents may know ids and indexes that were given after that state, so none of them may
//! be given again. Only instances count on from their last task in the state: agents tell two tasks with one id
//! apart by [`RunTask::staged_at`](spec::wire::RunTask::staged_at).

use std::sync::Arc;

use state::{MasterTable, State};

/// Log indexes to skip: clients of the event stream identify entries by them, so none may be given again.
const INDEXES_SKIPPED: u64 = 1 << 32;
/// Agent numbers to skip: an agent that registered after the old state comes back under its number, which no
/// other agent may have by then.
const AGENTS_SKIPPED: u64 = 1 << 20;

/// Skips the numbers that runs may have got after the old state: files are named after them.
fn skip_run_numbers(state: &mut State) {
    if state.last_run_number > 0 {
        state.last_run_number += 10_000_000;
    }
}

/// Returns the state as backups have it: without the key of the CA, encrypted as it is.
pub fn without_keys(state: &State) -> State {
    let mut state = state.clone();
    if state.trust.authority.is_some()
        && let Some(authority) = &mut Arc::make_mut(&mut state.trust).authority
    {
        authority.sealed_key.clear();
    }
    state
}

/// Returns the first state of a cluster that continues from `state` under new masters. The id of its first
/// master is [`State::last_master`] of the returned state; its log begins at the state's index.
pub fn restored_state(mut state: State) -> State {
    state.index = state.index.saturating_add(INDEXES_SKIPPED);
    state.next_agent = state.next_agent.saturating_add(AGENTS_SKIPPED);
    skip_run_numbers(&mut state);
    // The founder has id 1, even before its record is in the state.
    state.last_master = state.last_master.max(1).saturating_add(1);
    state.masters = MasterTable::default();
    state.store.doubt_all();
    state.pause_expiries();
    state.doubt_volumes();
    let trust = Arc::make_mut(&mut state.trust);
    trust.master_keys.clear();
    // A token may have been used or revoked after the backup, and a master's gives away the cluster key.
    trust.tokens.retain(|_, token| !token.is_single_use && token.role == identity::NodeRole::Agent);
    state
}

/// Returns the state of a cluster that continues with only one of its masters, `name`. Its log continues
/// where it ended.
pub(crate) fn recovered_state(mut state: State, name: &str) -> State {
    skip_run_numbers(&mut state);
    state.next_agent = state.next_agent.saturating_add(AGENTS_SKIPPED);
    state.doubt_last_entries();
    state.pause_expiries();
    let others = state.masters.values().filter(|master| master.info.name != name);
    let lost = Vec::from_iter(others.map(|master| master.info.rpc.ip()));
    state.note_lost_masters(lost);
    let named = state.masters.iter().filter(|(_, master)| master.info.name == name);
    state.masters = named.map(|(id, master)| (*id, master.clone())).collect();
    let masters = &state.masters;
    Arc::make_mut(&mut state.trust).master_keys.retain(|id, _| masters.contains_key(id));
    state
}
