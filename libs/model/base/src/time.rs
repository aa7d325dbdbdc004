//! Points in time in Marathon's format. This module never reads a clock.

use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

use jiff::fmt::rfc2822::{DateTimeParser, DateTimePrinter};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Milliseconds since the Unix epoch, UTC. Written as `2020-01-01T00:00:00.123Z`, always with three
/// millisecond digits, as Marathon's `Timestamp` is (marathon.md section 0).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(
    /// One more than the milliseconds. So an optional time takes no more memory than a time: masters and agents keep several for
    /// each task.
    NonZeroU64,
);

/// How all times are written that are too late for `jiff`, which ends a day before the end of the year 9999.
pub(crate) const LATEST_TEXT: &str = "9999-12-31T23:59:59.999Z";
/// The milliseconds of that text.
const LATEST_MILLIS: u64 = 253_402_300_799_999;

/// The text is not an ISO 8601 date-time with an offset.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("Invalid timestamp provided '{0}'. Expecting ISO-8601 datetime string.")]
pub struct InvalidTimestamp(pub String);

impl Timestamp {
    /// Creates a time from milliseconds since the Unix epoch. [`u64::MAX`] becomes one less.
    pub const fn from_millis(millis: u64) -> Self {
        Self(NonZeroU64::MIN.saturating_add(millis))
    }

    /// Returns the milliseconds since the Unix epoch.
    pub const fn millis(self) -> u64 {
        self.0.get() - 1
    }

    /// Returns this time plus `millis`, saturating.
    pub const fn plus_millis(self, millis: u64) -> Self {
        Self(self.0.saturating_add(millis))
    }

    /// Returns this time plus `seconds`, saturating.
    pub const fn plus_seconds(self, seconds: u64) -> Self {
        self.plus_millis(seconds.saturating_mul(1000))
    }

    /// Returns the milliseconds from `earlier` to this time; 0 when `earlier` is later.
    pub const fn millis_since(self, earlier: Self) -> u64 {
        self.0.get().saturating_sub(earlier.0.get())
    }

    /// Formats the time for an HTTP header, in seconds: `Wed, 01 Jan 2020 00:00:00 GMT`. `None` if it is too
    /// late for that.
    pub fn to_http_date(self) -> Option<String> {
        DateTimePrinter::new().timestamp_to_rfc9110_string(&self.to_jiff()?).ok()
    }

    /// Returns the time as `jiff` has it; `None` after the year 9999.
    pub fn to_jiff(self) -> Option<jiff::Timestamp> {
        jiff::Timestamp::from_millisecond(i64::try_from(self.millis()).ok()?).ok()
    }

    /// Parses the time of an HTTP header.
    pub fn from_http_date(text: &str) -> Option<Self> {
        let time = DateTimeParser::new().parse_timestamp(text).ok()?;
        u64::try_from(time.as_millisecond()).ok().map(Self::from_millis)
    }
}

impl Default for Timestamp {
    fn default() -> Self {
        Self::from_millis(0)
    }
}

impl fmt::Debug for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Timestamp").field(&self.millis()).finish()
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(time) = self.to_jiff() else {
            return f.write_str(LATEST_TEXT);
        };
        write!(f, "{time:.3}")
    }
}

impl FromStr for Timestamp {
    type Err = InvalidTimestamp;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == LATEST_TEXT {
            return Ok(Self::from_millis(LATEST_MILLIS));
        }
        text.parse::<jiff::Timestamp>()
            .ok()
            .and_then(|time| u64::try_from(time.as_millisecond()).ok())
            .map(Self::from_millis)
            .ok_or_else(|| InvalidTimestamp(text.to_owned()))
    }
}

impl Serialize for Timestamp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.collect_str(self)
        } else {
            serializer.serialize_u64(self.millis())
        }
    }
}

impl<'de> Deserialize<'de> for Timestamp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
        } else {
            u64::deserialize(deserializer).map(Self::from_millis)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_three_millisecond_digits() {
        assert_eq!(Timestamp::from_millis(1_577_836_800_000).to_string(), "2020-01-01T00:00:00.000Z");
        assert_eq!(Timestamp::from_millis(1_577_836_800_123).to_string(), "2020-01-01T00:00:00.123Z");
        assert_eq!(Timestamp::from_millis(u64::MAX).to_string(), "9999-12-31T23:59:59.999Z");
    }

    #[test]
    fn the_text_of_each_time_can_be_read() {
        for millis in [0, LATEST_MILLIS - 2 * 86_400_000, LATEST_MILLIS - 1, LATEST_MILLIS, u64::MAX] {
            let text = Timestamp::from_millis(millis).to_string();
            assert_eq!(text.parse::<Timestamp>().map(|time| time.to_string()), Ok(text), "{millis}");
        }
    }

    #[test]
    fn http_headers_have_seconds() {
        let text = Timestamp::from_millis(1_577_836_800_999).to_http_date().unwrap();
        assert_eq!(text, "Wed, 01 Jan 2020 00:00:00 GMT");
        assert_eq!(Timestamp::from_http_date(&text), Some(Timestamp::from_millis(1_577_836_800_000)));
        assert_eq!(
            (Timestamp::from_http_date("today"), Timestamp::from_millis(u64::MAX).to_http_date()),
            (None, None)
        );
    }

    #[test]
    fn an_optional_time_takes_no_more_memory_than_a_time() {
        assert_eq!(size_of::<Option<Timestamp>>(), size_of::<u64>());
        for millis in [0, 1, u64::MAX - 1] {
            assert_eq!(Timestamp::from_millis(millis).millis(), millis);
        }
        assert_eq!(Timestamp::default().millis_since(Timestamp::from_millis(1)), 0);
    }

    #[test]
    fn reads_any_offset() {
        let time: Timestamp = "2020-01-01T01:00:00.5+01:00".parse().unwrap();
        assert_eq!(time.millis(), 1_577_836_800_500);
        assert!("yesterday".parse::<Timestamp>().is_err());
        assert!("2020-01-01".parse::<Timestamp>().is_err());
    }
}
