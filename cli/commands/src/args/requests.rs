//! Options of `requests`.

use std::time::Duration;

use base::time::Timestamp;
use clap::Args;
use jiff::Zoned;
use jiff::civil::{DateTime, Time};

#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  clusterctl requests --at 14:05 --errors
  clusterctl requests --id 3f2a9c1e-7b4d-4e0a-9c55-0d1e2f3a4b5c
  clusterctl requests /shop --slower-than 2s --follow
  clusterctl requests --summary --since 1h")]
pub struct RequestsArgs {
    /// Only the requests of this app or group.
    pub app: Option<String>,
    /// Show the request with this X-Request-Id, and what its task wrote at that time.
    #[arg(long, conflicts_with_all = ["follow", "summary", "errors", "status", "slower_than", "tail"])]
    pub id: Option<String>,
    /// From five minutes before this time until five minutes after it: 14:05, "2027-01-31 14:05" or 2h. Times are local.
    #[arg(long, value_name = "TIME", value_parser = moment, conflicts_with_all = ["since", "until", "follow"])]
    pub at: Option<String>,
    /// From this time on.
    #[arg(long, value_name = "TIME", value_parser = moment)]
    pub since: Option<String>,
    /// Until this time.
    #[arg(long, value_name = "TIME", value_parser = moment, conflicts_with = "follow")]
    pub until: Option<String>,
    /// Only those with a status of 500 or above, or whose response broke off.
    #[arg(long)]
    pub errors: bool,
    /// Only this status, or a class such as 4xx.
    #[arg(long)]
    pub status: Option<String>,
    /// Only those that took at least this long.
    #[arg(long, value_name = "DURATION", value_parser = super::duration)]
    pub slower_than: Option<Duration>,
    /// Only so many of the last ones. [default: 50, or all with --at or --since]
    #[arg(long, short = 'n', value_name = "COUNT")]
    pub tail: Option<u32>,
    /// Also print new requests, until Ctrl-C.
    #[arg(long, short)]
    pub follow: bool,
    /// Show the rate, the errors and the latency of each route, by default of the last five minutes.
    #[arg(long, conflicts_with_all = ["follow", "tail"])]
    pub summary: bool,
}

/// Converts a time to what the REST API takes.
fn moment(text: &str) -> Result<String, String> {
    let text = text.trim();
    if let Some(time) = local_time(text, &Zoned::now()) {
        return Ok(time.to_string());
    }
    // Elsewhere a number alone means seconds, but here 14.05 and 1405 are rather meant as times.
    let is_number = text.parse::<f64>().is_ok();
    match super::since(text) {
        Ok(seconds) if !is_number && seconds.parse::<u64>().is_ok() => Ok(format!("{seconds}s")),
        Ok(time) if !is_number => Ok(time),
        _ => Err("write a time like 14:05 or \"2027-01-31 14:05\", or an age like 2h".to_owned()),
    }
}

/// Reads a time without an offset. One without a day is the last such time, give or take the minutes by which people's clocks differ.
fn local_time(text: &str, now: &Zoned) -> Option<Timestamp> {
    if text.parse::<jiff::Timestamp>().is_ok() || !text.contains([':', '-']) {
        return None;
    }
    let time = match text.parse::<DateTime>() {
        Ok(time) => time,
        Err(_) => {
            let has_short_hour = text.find(':') == Some(1);
            let time: Time = format!("{}{text}", if has_short_hour { "0" } else { "" }).parse().ok()?;
            let today = now.date().to_datetime(time);
            let is_ahead = today.duration_since(now.datetime()).as_mins() > 5;
            if is_ahead { today.yesterday().ok()? } else { today }
        }
    };
    let millis = now.time_zone().to_timestamp(time).ok()?.as_millisecond();
    Some(Timestamp::from_millis(millis.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_without_a_unit_is_no_moment() {
        assert_eq!(
            ["14.05", "1405", "2m"].map(|text| moment(text).ok()),
            [None, None, Some("120s".to_owned())]
        );
    }

    #[test]
    fn a_time_of_day_is_the_last_one_on_the_local_clock() {
        let now: Zoned = "2027-01-10T09:30+01:00[Europe/Berlin]".parse().unwrap();
        for (text, expected) in [
            ("9:05", Some("2027-01-10T08:05:00.000Z")),
            ("09:32:10", Some("2027-01-10T08:32:10.000Z")),
            ("14:05", Some("2027-01-09T13:05:00.000Z")),
            ("2026-07-01 14:05", Some("2026-07-01T12:05:00.000Z")),
            ("2027-01-08", Some("2027-01-07T23:00:00.000Z")),
            ("2027-01-08T14:05:00Z", None),
            ("2027-01-08T14:05:00+09:00", None),
            ("1405", None),
            ("25:00", None),
        ] {
            assert_eq!(local_time(text, &now).map(|time| time.to_string()).as_deref(), expected, "{text}");
        }
    }
}
