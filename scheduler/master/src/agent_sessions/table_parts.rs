//! The versions of a table that the leader gives to agents, and their way through one session. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::sync::Arc;

use serde::Serialize;
use spec::wire::RoutesPart;

/// The size of a part. Assignments and heartbeats are sent between two parts.
const PART_BYTES: usize = 256 * 1024;

/// One version of a table, as JSON.
#[derive(Clone, Default)]
pub(super) struct EncodedTable {
    /// 0 until there is a table.
    pub(super) version: u64,
    json: Arc<Vec<u8>>,
}

impl EncodedTable {
    /// Becomes the next version.
    pub(super) fn replace(&mut self, table: &impl Serialize) {
        self.version += 1;
        self.json =
            Arc::new(serde_json::to_vec(table).expect("the keys of its maps can be written as strings"));
    }
}

/// The last report of an agent that has asked for a table, and the table that its session is sending.
#[derive(Default)]
pub(super) struct TableSubscription<R> {
    pub(super) report: Arc<R>,
    version: u64,
    /// The table and how much of it was sent, until all of it is.
    sending: Option<(Arc<Vec<u8>>, usize)>,
}

/// Leaves out the table, which may have private keys.
impl<R> std::fmt::Debug for TableSubscription<R> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("TableSubscription").field("version", &self.version).finish_non_exhaustive()
    }
}

impl<R> TableSubscription<R> {
    /// Begins to send the latest table if the agent lacks it. One that is under way is finished first, or a slow agent would
    /// never get any while tables keep changing. Returns whether the agent is getting the latest one, or has it.
    pub(super) fn offer(&mut self, latest: &EncodedTable) -> bool {
        if self.version < latest.version && self.sending.is_none() {
            (self.version, self.sending) = (latest.version, Some((latest.json.clone(), 0)));
        }
        self.version == latest.version
    }

    pub(super) fn has_part(&self) -> bool {
        self.sending.is_some()
    }

    pub(super) fn next_part(&mut self) -> Option<RoutesPart> {
        let (json, from) = self.sending.take()?;
        let to = json.len().min(from + PART_BYTES);
        let part =
            RoutesPart { version: self.version, json: json[from..to].to_vec(), is_last: to == json.len() };
        self.sending = (!part.is_last).then_some((json, to));
        Some(part)
    }
}
