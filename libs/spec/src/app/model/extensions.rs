//! The fields of an app that Marathon does not have. Documents may contain them like any other field, but
//! Marathon's clients fail on keys that they do not know: REST and event streams show these fields only to
//! requests with `extensions=true`.
//!
//! They say how tasks are replaced and ended. A change of them alone replaces no task. The checksums of artifacts,
//! `devices` and `indexed` are exceptions: they say what the tasks run, and with what. So is `stopAfterSeconds`: agent and
//! leader have to know the same value for a task, that of the definition from which it was started.

use std::borrow::Cow;

use super::{App, is_default};

/// Lists the fields. Each has a type whose default value means that a document does not contain the field.
macro_rules! extensions {
    ($($($field:ident).+;)*) => {
        impl App {
            /// Whether any of these fields is set.
            pub fn has_extensions(&self) -> bool {
                self.has_run_extensions() || $(!is_default(&self.$($field).+))||*
            }

            /// Whether these fields are the same in `other`.
            pub fn has_extensions_of(&self, other: &Self) -> bool {
                $(self.$($field).+ == other.$($field).+)&&*
            }

            /// Sets these fields to those of `other`.
            pub fn copy_extensions(&mut self, other: &Self) {
                $(self.$($field).+ = other.$($field).+.clone();)*
            }

            /// Returns the definition as Marathon's clients know it, without these fields.
            pub fn without_extensions(&self) -> Cow<'_, Self> {
                if !self.has_extensions() {
                    return Cow::Borrowed(self);
                }
                let mut app = self.clone();
                $(app.$($field).+ = Default::default();)*
                app.fetch.iter_mut().for_each(|artifact| artifact.sha256 = None);
                app.devices.clear();
                app.indexed = false;
                app.unreachable_strategy = app.unreachable_strategy.with_stop_after(None);
                Cow::Owned(app)
            }
        }
    };
}

extensions! {
    task_kill_delay_seconds;
    upgrade_strategy.release;
}

impl App {
    /// Whether one of the exceptions is set: `devices`, `indexed`, `stopAfterSeconds`, or the checksum of an artifact
    /// (`fetch[].sha256`).
    pub fn has_run_extensions(&self) -> bool {
        let has_checksum = || self.fetch.iter().any(|artifact| artifact.sha256.is_some());
        let is_stopped = self.unreachable_strategy.stop_after_seconds().is_some();
        !self.devices.is_empty() || self.indexed || is_stopped || has_checksum()
    }
}
