//! Formats where an app or a run stands in the queue.

use api::StandingInfo;
use base::time::Timestamp;

use super::table::time_until;

/// Returns the position, what is missing, who holds it, and the estimated start; empty if none is known.
pub(crate) fn standing_line(standing: Option<&StandingInfo>, now: Timestamp) -> String {
    let Some(standing) = standing else { return String::new() };
    match standing.estimated_start {
        Some(at) => format!("{standing}; estimated start {}", time_until(Some(at), now)),
        None => standing.to_string(),
    }
}

/// Returns the reason for a wait, followed by the standing if there is one.
pub(crate) fn with_standing(reason: &str, standing: Option<&StandingInfo>, now: Timestamp) -> String {
    match standing_line(standing, now).as_str() {
        "" => reason.to_owned(),
        line => format!("{reason} ({line})"),
    }
}
