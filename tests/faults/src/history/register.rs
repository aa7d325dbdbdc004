//! Models an app as a register: it is absent, or has three fields that are set one at a time. It does no I/O.

use std::fmt;

/// Number of fields of a register.
pub const FIELD_COUNT: usize = 3;

/// A field of a register.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RegisterField {
    /// A label of the app.
    Label,
    /// An environment variable of the app.
    Variable,
    /// The number of instances.
    Instances,
}

impl RegisterField {
    /// All fields, in the order of [`RegisterFields`].
    pub const ALL: [Self; FIELD_COUNT] = [Self::Label, Self::Variable, Self::Instances];
}

/// The values of the fields, in the order of [`RegisterField`].
pub type RegisterFields = [u64; FIELD_COUNT];

/// The state of a register; `None` when the app does not exist.
pub type RegisterState = Option<RegisterFields>;

/// An operation that a client requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Call {
    /// Creates the app.
    Create(RegisterFields),
    /// Sets one field of an existing app; the others stay.
    Set(RegisterField, u64),
    /// Deletes the app.
    Delete,
    /// Reads all fields.
    Read,
}

/// The outcome of an operation, as the client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CallOutcome {
    /// A write was acknowledged.
    Done,
    /// A create was refused, because the app exists.
    Exists,
    /// A set, delete or read was refused, because the app does not exist.
    Absent,
    /// A read returned these values.
    Found(RegisterFields),
    /// The operation certainly had no effect: it was refused before it was accepted.
    Failed,
    /// There was no response, or one that leaves the outcome open. The operation may take effect at any later
    /// time, or never.
    Unknown,
}

/// Returns the state after the operation, or `None` when it cannot take effect in this state with this
/// outcome.
pub(super) fn apply_call(state: RegisterState, call: Call, outcome: CallOutcome) -> Option<RegisterState> {
    match (outcome, call, state) {
        (CallOutcome::Failed, _, _) => Some(state),
        (CallOutcome::Done | CallOutcome::Unknown, Call::Create(fields), None) => Some(Some(fields)),
        (CallOutcome::Done | CallOutcome::Unknown, Call::Set(field, value), Some(mut fields)) => {
            fields[field as usize] = value;
            Some(Some(fields))
        }
        (CallOutcome::Done | CallOutcome::Unknown, Call::Delete, Some(_)) => Some(None),
        (CallOutcome::Exists, Call::Create(_), Some(_)) => Some(state),
        (CallOutcome::Absent, Call::Set(..) | Call::Delete | Call::Read, None) => Some(state),
        (CallOutcome::Found(seen), Call::Read, Some(fields)) if seen == fields => Some(state),
        _ => None,
    }
}

/// Formats a state for an error message.
pub(super) fn describe(state: &RegisterState) -> String {
    state.map_or_else(|| "absent".to_owned(), |fields| format!("{fields:?}"))
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Create(fields) => write!(f, "create {fields:?}"),
            Self::Set(field, value) => write!(f, "set {field:?} to {value}"),
            Self::Delete => write!(f, "delete"),
            Self::Read => write!(f, "read"),
        }
    }
}

impl fmt::Display for CallOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => write!(f, "done"),
            Self::Exists => write!(f, "exists"),
            Self::Absent => write!(f, "absent"),
            Self::Found(fields) => write!(f, "{fields:?}"),
            Self::Failed => write!(f, "failed"),
            Self::Unknown => write!(f, "unknown"),
        }
    }
}
