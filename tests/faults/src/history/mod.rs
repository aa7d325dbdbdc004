//! Checks whether a recorded history is linearizable: whether one order explains all responses, in which each
//! operation takes effect at one instant between its call and its response. It does no I/O except for history
//! files; `faults` records the histories.
//!
//! Each app is a register of its own. Linearizability is local, so each app is checked alone.

mod file;
mod register;
mod search;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

pub use file::{read, write};
pub use register::{Call, CallOutcome, FIELD_COUNT, RegisterField, RegisterFields, RegisterState};

/// One operation of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// Number of the client.
    pub client: u32,
    /// Id of the app.
    pub key: String,
    /// The requested operation.
    pub call: Call,
    /// The outcome, as far as the client knows it.
    pub outcome: CallOutcome,
    /// Time before the request was sent, in microseconds since the recording began.
    pub invoked: u64,
    /// Time after the response arrived; meaningless if the outcome is unknown.
    pub returned: u64,
}

impl Operation {
    /// Returns the latest time at which the operation can have taken effect.
    fn deadline(&self) -> u64 {
        if self.outcome == CallOutcome::Unknown { u64::MAX } else { self.returned }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |micros: u64| format!("{:.6}", std::time::Duration::from_micros(micros).as_secs_f64());
        let end = if self.outcome == CallOutcome::Unknown { "?".to_owned() } else { seconds(self.returned) };
        write!(
            f,
            "[{} .. {end}] client {} {} {} -> {}",
            seconds(self.invoked),
            self.client,
            self.key,
            self.call,
            self.outcome
        )
    }
}

/// The reason why an app's history is not linearizable, or not known to be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HistoryViolation {
    /// No order explains the responses about this app.
    NotLinearizable {
        /// Id of the app.
        key: String,
        /// State of the app after the longest order that was found.
        state: RegisterState,
        /// The operations of which one would have to come next, and none can.
        stuck: Vec<Operation>,
    },
    /// The search exceeded its limit, because too many operations of this app overlap.
    Undecided {
        /// Id of the app.
        key: String,
    },
}

impl fmt::Display for HistoryViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Undecided { key } => write!(f, "{key}: too many overlapping operations to decide"),
            Self::NotLinearizable { key, state, stuck } => {
                let state = register::describe(state);
                write!(
                    f,
                    "{key} is not linearizable: after the longest order found it is {state}, and then"
                )?;
                stuck.iter().try_for_each(|operation| write!(f, "\n  {operation}"))
            }
        }
    }
}

/// Checks every app of a history and returns the violations.
pub fn check(history: &[Operation]) -> Vec<HistoryViolation> {
    let mut keys: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    for operation in history {
        keys.entry(&operation.key).or_default().push(operation);
    }
    keys.into_iter().filter_map(|(key, operations)| search::check(key, &operations).err()).collect()
}
