//! The parameters that select requests.

use std::ops::RangeInclusive;

use base::past_time;
use base::time::Timestamp;
use log_archive::{RequestQuery, nanos};
use routes::requests::is_request_id;
use spec::streams::log_time::NANOS_PER_MILLI;
use system::clock;
use views::request::query_params::QueryParams;

use crate::context::ApiContext;
use crate::handlers::log_search::{check_paths, optional};
use crate::handlers::rights;
use crate::limits::REQUESTS_TAIL_MAX;
use crate::responses::error::{ApiError, ApiResult};

/// How far from `at` requests are found. People remember a time to a few minutes.
const AROUND_NANOS: u64 = 300_000 * NANOS_PER_MILLI;

/// Reads the parameters, of which an empty one counts as missing, as a form sends it. Without a path, the search is for all that the
/// client may see.
pub(crate) fn parse(api: &ApiContext, params: &QueryParams) -> ApiResult<RequestQuery> {
    let mut given = form_urlencoded::Serializer::new(String::new());
    given.extend_pairs(
        params.iter().map(|(key, value)| (key, value.trim())).filter(|(_, value)| !value.is_empty()),
    );
    let params = &QueryParams::parse(&given.finish());

    let mut paths: Vec<_> = params.get_all("path").map(rights::group_id).collect::<ApiResult<_>>()?;
    check_paths(api, &paths)?;
    if paths.is_empty() {
        paths.push(api.cluster.token_group());
    }
    let (since, until) = times(params)?;
    let tail = |text: &str| text.parse().ok().filter(|tail| *tail <= REQUESTS_TAIL_MAX);
    let id = |text: &str| is_request_id(text.as_bytes()).then(|| text.to_owned());
    let millis = optional(params, "slowerThan", "a number of milliseconds", |text| text.parse::<u64>().ok())?;
    Ok(RequestQuery {
        paths,
        since,
        until,
        tail: optional(params, "tail", &format!("a number up to {REQUESTS_TAIL_MAX}"), tail)?,
        id: optional(params, "id", "the X-Request-Id of a response", id)?,
        statuses: optional(params, "status", "a status such as 504, or a class such as 4xx", statuses)?,
        errors_only: params.flag("errors", false),
        micros_min: millis.unwrap_or(0).saturating_mul(1000),
        ..RequestQuery::default()
    })
}

fn times(params: &QueryParams) -> ApiResult<(u64, Option<u64>)> {
    let now = clock::now();
    let time = |key| {
        let expected = "a time in UTC like 14:05 or 2020-01-01T00:00:00Z, or an age like 2h";
        optional(params, key, expected, |text| moment(text, now).map(nanos))
    };
    match (time("at")?, time("since")?, time("until")?) {
        (Some(at), None, None) => {
            Ok((at.saturating_sub(AROUND_NANOS), Some(at.saturating_add(AROUND_NANOS))))
        }
        (Some(_), ..) => Err(ApiError::unprocessable("at takes the place of since and until")),
        (None, Some(since), Some(until)) if until <= since => {
            Err(ApiError::unprocessable("until must be later than since"))
        }
        (None, since, until) => Ok((since.unwrap_or(0), until)),
    }
}

/// Reads a time of day as the last such time, or else a time or an age. A number alone could be meant as either.
fn moment(text: &str, now: Timestamp) -> Option<Timestamp> {
    if text.parse::<f64>().is_ok() {
        return None;
    }
    let at_day_of =
        |day: Timestamp| past_time::parse(&format!("{} {text}", &day.to_string()[..10]), now).ok();
    match at_day_of(now) {
        Some(today) if nanos(today) <= nanos(now) + AROUND_NANOS => Some(today),
        Some(_) => at_day_of(past_time::parse("1d", now).ok()?),
        None => past_time::parse(text, now).ok(),
    }
}

fn statuses(text: &str) -> Option<RangeInclusive<u16>> {
    let text = text.to_ascii_lowercase();
    let range = match text.strip_suffix("xx") {
        Some(class) => format!("{class}00").parse().ok()?..=format!("{class}99").parse().ok()?,
        None => text.parse().ok()?..=text.parse().ok()?,
    };
    (100..1000).contains(range.start()).then_some(range)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_a_time_of_day_a_time_or_an_age() {
        let now: Timestamp = "2027-01-10T09:30:00Z".parse().unwrap();
        for (text, expected) in [
            ("09:05", Some("2027-01-10T09:05:00Z")),
            ("14:05", Some("2027-01-09T14:05:00Z")),
            ("2027-01-03 14:05", Some("2027-01-03T14:05:00Z")),
            ("120s", Some("2027-01-10T09:28:00Z")),
            ("14.05", None),
            ("1405", None),
        ] {
            assert_eq!(moment(text, now), expected.map(|time| time.parse().unwrap()), "{text}");
        }
    }

    #[test]
    fn a_status_is_a_number_or_a_class() {
        assert_eq!(["504", "4xx", "5XX"].map(statuses), [Some(504..=504), Some(400..=499), Some(500..=599)]);
        assert_eq!(["xx", "50", "50x", "12xx", "error"].map(statuses), [None, None, None, None, None]);
    }
}
