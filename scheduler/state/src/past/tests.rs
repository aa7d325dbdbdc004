//! Shows for each old rule that a log needs it. `fixtures/old-rules` has, for a rule, entries in the format of the last release that
//! followed it, and a snapshot of the state that they lead to. `scripts` writes the logs of the others.

use std::cell::Cell;
use std::path::Path;

use base::ids::MasterId;
use strum::IntoEnumIterator;

use super::OldRule;
use super::scripts::{cluster_for, of_version};
use crate::testing::master_fixture;
use crate::{Command, CommandEntry, FeatureLevel, MasterInfo, State, broken_invariants};

thread_local! {
    pub(super) static SWITCHED_OFF: Cell<Option<OldRule>> = const { Cell::new(None) };
}

fn replay(log: &[CommandEntry], switched_off: Option<OldRule>) -> State {
    SWITCHED_OFF.set(switched_off);
    let mut state = State::default();
    for entry in log {
        state.apply(state.index + 1, entry.clone());
    }
    SWITCHED_OFF.set(None);
    state
}

/// Returns a log that needs the rule, and the state that it leads to.
fn log_for(rule: OldRule) -> (Vec<CommandEntry>, State) {
    if let Some(test) = cluster_for(rule) {
        return (test.log, test.state);
    }
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../fixtures/old-rules/{rule:?}.bin"));
    let bytes = std::fs::read(file).unwrap_or_else(|error| panic!("{rule:?}: {error}"));
    let (entries, snapshot): (Vec<Vec<u8>>, Vec<u8>) = postcard::from_bytes(&bytes).unwrap();
    let log = entries.iter().map(|entry| CommandEntry::decode(entry).unwrap()).collect();
    (log, State::restore([snapshot]).unwrap())
}

#[test]
fn a_log_leads_to_its_state_only_by_the_old_rule() {
    let mut needless = Vec::new();
    for rule in OldRule::iter() {
        let (log, state) = log_for(rule);
        assert!(replay(&log, None) == state, "{rule:?} is not what it was");
        if replay(&log, Some(rule)) == state {
            needless.push(rule);
        }
    }
    assert_eq!(needless, [], "no log needs these rules");
}

#[test]
fn an_old_state_is_written_whole_and_rises_with_the_first_entry() {
    for rule in OldRule::iter() {
        let (_, mut state) = log_for(rule);
        assert!(State::restore(state.snapshot()).unwrap() == state, "{rule:?}");

        let raise = CommandEntry { at: state.now, seed: 1, commands: state.raise_old_masters() };
        state.apply(state.index + 1, raise);
        assert_eq!((state.feature_level(), state.raise_old_masters()), (FeatureLevel::OLDEST, Vec::new()));
        assert_eq!(broken_invariants(&state), [""; 0], "{rule:?}");
        assert!(State::restore(state.snapshot()).unwrap() == state, "{rule:?}");
    }
}

#[test]
fn the_level_does_not_fall_for_a_master_that_returns_with_an_older_program() {
    let mut test = of_version(&MasterInfo::own_version());
    let info = MasterInfo { version: "0.7.0+level.19".to_owned(), ..master_fixture::info("m1") };
    test.run(Command::SetMaster { id: MasterId(1), info });
    assert_eq!(test.state.feature_level(), FeatureLevel::NEWEST);
}

#[test]
fn no_rule_is_added_to_the_past() {
    assert!(OldRule::iter().count() <= 47, "new behaviour enters `apply` as a new command or field");
}
