//! Passes raft's log lines on as `tracing` events.

use std::fmt::{Arguments, Write as _};

use slog::{Drain, KV, Key, Level, Logger, Never, OwnedKVList, Record};

/// Returns the logger that raft's constructors take.
pub(crate) fn logger() -> Logger {
    Logger::root(TracingDrain, slog::o!())
}

struct TracingDrain;

impl Drain for TracingDrain {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _: &OwnedKVList) -> Result<(), Never> {
        let text = || {
            let mut formatted = KeyValueText(record.msg().to_string());
            match record.kv().serialize(record, &mut formatted) {
                Ok(()) => formatted.0,
                Err(error) => format!("{} ({error})", formatted.0),
            }
        };
        match record.level() {
            Level::Critical | Level::Error => tracing::error!(target: "raft", "{}", text()),
            Level::Warning => tracing::warn!(target: "raft", "{}", text()),
            // raft logs each ignored vote at this level, which is a detail to an operator.
            Level::Info | Level::Debug => tracing::debug!(target: "raft", "{}", text()),
            Level::Trace => tracing::trace!(target: "raft", "{}", text()),
        }
        Ok(())
    }
}

/// The text of a message, followed by ` key=value` for each pair.
struct KeyValueText(String);

impl slog::Serializer for KeyValueText {
    fn emit_arguments(&mut self, key: Key, value: &Arguments<'_>) -> slog::Result {
        Ok(write!(self.0, " {key}={value}")?)
    }
}
