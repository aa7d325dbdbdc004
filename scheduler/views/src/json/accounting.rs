//! The report of CPU and GPU hours.

use api::{GroupHours, SubmitterHours, USAGE_DAYS_DEFAULT, UsageReport};
use base::ids::GroupId;
use base::time::Timestamp;
use state::State;
use state::limits::USAGE_DAYS_MAX;

use crate::request::query_params::QueryParams;

const HOUR_MILLIS: f64 = 3_600_000.0;

/// Returns the report for the `days` and the `group` of a query, or what is wrong with these.
pub fn usage_report(state: &State, query: &QueryParams, now: Timestamp) -> Result<UsageReport, String> {
    let days = query.get("days").map_or(Some(USAGE_DAYS_DEFAULT), |days| days.parse().ok());
    let days = days.filter(|days| (1..=USAGE_DAYS_MAX).contains(days));
    let days = days.ok_or_else(|| format!("days: give a number from 1 to {USAGE_DAYS_MAX}"))?;
    let within = GroupId::parse(query.get("group").unwrap_or("/")).map_err(|error| error.to_string())?;
    let (since, sums) = state.usage_in(days, now);
    let sums: Vec<_> = sums.into_iter().filter(|((group, _), _)| within.contains(group.as_str())).collect();
    let groups = sums.chunk_by(|((one, _), _), ((other, _), _)| one == other).map(|accounts| {
        let ((group, _), _) = &accounts[0];
        let submitters = Vec::from_iter(accounts.iter().map(|((_, name), time)| SubmitterHours {
            name: name.to_string(),
            cpu_hours: time.cpu_micros as f64 / 1000.0 / HOUR_MILLIS,
            gpu_hours: time.gpu_millis as f64 / HOUR_MILLIS,
        }));
        GroupHours {
            group: group.to_string(),
            cpu_hours: submitters.iter().map(|submitter| submitter.cpu_hours).sum(),
            gpu_hours: submitters.iter().map(|submitter| submitter.gpu_hours).sum(),
            submitters,
        }
    });
    Ok(UsageReport { since, groups: groups.collect() })
}
