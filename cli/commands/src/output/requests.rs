//! A request that the load balancer has served, as one line.

use api::{RequestEntry, duration_text};
use jiff::tz::TimeZone;

use super::table::paint;
use super::terminal::printable;
use crate::args::RED;

/// Returns the heads of the columns of [`request_line`].
pub(crate) fn request_heads() -> String {
    format!("{:19}  {:6}  {:>8}  {:36}  REQUEST", "TIME", "STATUS", "DURATION", "ID")
}

/// Returns the line of a request. The columns have fixed widths, since more lines may follow.
pub(crate) fn request_line(request: &RequestEntry) -> String {
    let status = format!("{:<6}", request.status);
    let status = if request.is_error() { paint(RED, &status) } else { status };
    let release = request.release.map(|number| format!(", release {number}")).unwrap_or_default();
    let app = request.app.as_ref().map(|app| format!(" ({app}{release})")).unwrap_or_default();
    let error = request.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
    let RequestEntry { id, method, domain, path, .. } = request;
    let rest = printable(&format!("{id:36}  {method} {domain}{path}{app}{error}"));
    let (time, duration) = (local_time(&request.time, "%F %T"), duration_text(request.duration_millis));
    format!("{time}  {status}  {duration:>8}  {rest}")
}

/// Writes a time of the REST API by this computer's clock, in a format of `strftime`.
pub(crate) fn local_time(time: &str, format: &str) -> String {
    match time.parse::<jiff::Timestamp>() {
        Ok(time) => time.to_zoned(TimeZone::system()).strftime(format).to_string(),
        Err(_) => String::new(),
    }
}
