//! States, ports and amounts as tables show them.

use api::{TaskPhase, UsageInfo};
use base::time::Timestamp;

use crate::args::{GREEN, RED, YELLOW};
use crate::output::table::{paint, text};

/// Number of ports of a task that tables name.
const PORTS_NAMED_MAX: usize = 3;

/// Formats the state of a task, with what is unusual about it.
pub fn state(state: &str, is_outdated: bool, silent_seconds: Option<u64>) -> String {
    let silence = silent_seconds.filter(|_| TaskPhase::of(state) != TaskPhase::Unreachable);
    let style = match TaskPhase::of(state) {
        TaskPhase::Running if !is_outdated && silence.is_none() => GREEN,
        TaskPhase::Unreachable => RED,
        _ => YELLOW,
    };
    let silence = silence.map_or_else(String::new, |seconds| format!(", agent silent {seconds}s"));
    let suffix = if is_outdated { ", old" } else { "" };
    paint(style, &format!("{}{suffix}{silence}", state.strip_prefix("TASK_").unwrap_or(state)))
}

/// Formats what follows the state of a task with a `primaryCheck`.
pub fn role(is_primary: Option<bool>) -> &'static str {
    is_primary.map_or("", |is_primary| if is_primary { ", primary" } else { ", standby" })
}

/// Returns the note for a task whose app has no primary; empty for any other.
pub(crate) fn primary_note(failure: Option<&str>) -> String {
    failure.map(|failure| format!("its primary check fails: {failure}")).unwrap_or_default()
}

/// Lists the first ports of a task on its machine, and how many others it has.
pub fn ports(ports: &[u16]) -> String {
    let mut named: Vec<String> = ports.iter().take(PORTS_NAMED_MAX).map(u16::to_string).collect();
    if ports.len() > named.len() {
        named.push(format!("+{}", ports.len() - named.len()));
    }
    if named.is_empty() { "-".to_owned() } else { named.join(",") }
}

/// Says how the runs of an app with a schedule stand.
pub(crate) fn scheduled_state(runs: &api::ScheduledRunsInfo, now: Timestamp) -> String {
    let age = crate::output::table::age;
    let present = match (runs.due_since, runs.next_at) {
        (Some(since), _) => format!("running for {}", age(since, now)),
        (None, Some(next)) => format!("next run in {}", age(now, next)),
        (None, None) => "not scheduled".to_owned(),
    };
    match runs.ended_at {
        Some(end) if runs.failed => {
            format!("{present}, {}", paint(RED, &format!("last run failed {} ago", age(end, now))))
        }
        Some(end) => format!("{present}, last run succeeded {} ago", age(end, now)),
        None => present,
    }
}

/// Formats the used memory in MiB.
pub fn mebibytes(used: Option<UsageInfo>) -> String {
    text(used.map(|used| used.mem_bytes >> 20))
}
