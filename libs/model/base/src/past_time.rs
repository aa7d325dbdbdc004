//! Reads a time in the past as people write it. The masters and `clusterctl` accept the same spellings.

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::Offset;
use jiff::{Span, SpanRelativeTo};

use crate::time::Timestamp;

/// The text is none of the spellings that [`parse`] reads.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("use a time such as 2026-01-31T12:00:00Z, a day such as 2026-01-31, or 2d for two days ago")]
pub struct InvalidPastTime;

/// Reads a time, a day or an age. A time without an offset is in UTC. A day stands for its end, so that "as of" a day includes it.
pub fn parse(text: &str, now: Timestamp) -> Result<Timestamp, InvalidPastTime> {
    let text = text.trim();
    if let Ok(time) = text.parse() {
        return Ok(time);
    }
    if let Ok(day) = text.parse::<Date>() {
        let has_time = text.contains(['T', 't', ' ']);
        let time = if has_time { text.parse().ok() } else { Some(day.to_datetime(Time::MAX)) };
        return time.and_then(in_utc).ok_or(InvalidPastTime);
    }
    let age_millis = age_millis(text).ok_or(InvalidPastTime)?;
    Ok(Timestamp::from_millis(now.millis().saturating_sub(age_millis)))
}

fn in_utc(time: DateTime) -> Option<Timestamp> {
    let millis = Offset::UTC.to_timestamp(time).ok()?.as_millisecond();
    u64::try_from(millis).ok().map(Timestamp::from_millis)
}

/// A number without a unit counts seconds.
fn age_millis(text: &str) -> Option<u64> {
    if let Ok(seconds) = text.parse::<u64>() {
        return seconds.checked_mul(1000);
    }
    let span = text.parse::<Span>().ok()?.abs();
    let age = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    u64::try_from(age.as_millis()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_a_day_and_an_age_are_read_and_nothing_else() {
        let now = "2026-01-31T12:00:00Z".parse().unwrap();
        for (text, expected) in [
            ("2026-01-08T03:00:00+02:00", "2026-01-08T01:00:00.000Z"),
            ("2026-01-08 03:15", "2026-01-08T03:15:00.000Z"),
            ("2026-01-08", "2026-01-08T23:59:59.999Z"),
            ("20260108", "2026-01-08T23:59:59.999Z"),
            (" 2d ", "2026-01-29T12:00:00.000Z"),
            ("1h 30m ago", "2026-01-31T10:30:00.000Z"),
            ("1500ms", "2026-01-31T11:59:58.500Z"),
            ("90", "2026-01-31T11:58:30.000Z"),
        ] {
            assert_eq!(parse(text, now).unwrap().to_string(), expected, "{text}");
        }
        for wrong in ["", "yesterday", "2026-02-30", "2x"] {
            assert_eq!(parse(wrong, now), Err(InvalidPastTime), "{wrong}");
        }
    }
}
