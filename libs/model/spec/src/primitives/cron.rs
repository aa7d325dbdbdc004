//! Metronome's cron dialect (metronome.md section 4): five fields and an optional year, in a time zone.
//!
//! - A day must match both the day of the month and the weekday, as in Metronome. `Cron::with_days_of_crontab` gives cron's rule.
//! - Changes of the clock are handled as cron does. A fixed time, such as 02:30, comes once on each day: at the end of the gap if the
//!   clock skips it, and the first time if the clock shows it twice. An interval, which has `*` in its minute or hour, is due whenever
//!   the clock shows a time that matches.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use base::time::Timestamp;
use jiff::civil::Date;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone, TimeZoneDatabase};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::limits::CRON_BYTES_MAX;

/// Zones that Java does not know by these names, and Metronome so refuses.
const UNKNOWN_TO_JAVA: [&str; 5] = ["EST", "HST", "MST", "ROC", "Factory"];

/// Returns the time zone with exactly this name, from the database that is a part of the program: all masters
/// must know the same zones.
pub fn time_zone(name: &str) -> Option<TimeZone> {
    let zone = TimeZoneDatabase::bundled().get(name).ok()?;
    (zone.iana_name() == Some(name) && !UNKNOWN_TO_JAVA.contains(&name)).then_some(zone)
}

/// A cron expression. Written in Metronome's normal form: names as numbers, single blanks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cron {
    text: String,
    /// Minutes and hours, as bits.
    minutes: u64,
    hours: u64,
    /// Days of the month, as bits, and those that depend on the month.
    days: u64,
    days_before_last: u64,
    days_near_weekday: u64,
    months: u64,
    /// Days of the week, as bits; 0 is Sunday.
    weekdays: u64,
    /// The nth of a day of the week in its month, as bits `8 * day + n`.
    nth_weekdays: u64,
    /// `None` for every year.
    years: Option<BTreeSet<i16>>,
    /// Whether it names times of the day, and no interval.
    has_fixed_times: bool,
    /// Whether neither the day of the month nor the weekday begins with `*`.
    names_both_days: bool,
    /// Whether a day that matches only one of these two fields counts.
    takes_either_day: bool,
}

/// The text is not a cron expression of this dialect, or has a date that does not exist.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Can not read cron expression \"{0}\"")]
pub struct InvalidCron(pub String);

/// The values that one field may have.
struct CronField {
    min: u32,
    max: u32,
    /// Names of the values from `first_name` on.
    names: &'static [&'static str],
    first_name: u32,
}

const fn numbers(min: u32, max: u32) -> CronField {
    CronField { min, max, names: &[], first_name: 0 }
}

const MINUTE: CronField = numbers(0, 59);
const HOUR: CronField = numbers(0, 23);
const DAY: CronField = numbers(1, 31);
const MONTH: CronField = CronField {
    names: &["JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"],
    first_name: 1,
    ..numbers(1, 12)
};
/// 0 and 7 are Sunday.
const WEEKDAY: CronField =
    CronField { names: &["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"], ..numbers(0, 7) };
const YEAR: CronField = numbers(1970, 2099);

/// One part of a field, which is a list of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CronPart {
    /// `*` or `*/STEP`.
    Every(u32),
    /// `VALUE`.
    One(u32),
    /// `FROM/STEP`, up to the largest value.
    From(u32, u32),
    /// `FROM-TO` or `FROM-TO/STEP`.
    Range(u32, u32, u32),
    /// `L` or `L-DAYS`: so many days before the last of the month. As day of the week it is Sunday.
    Last(u32),
    /// `DAYW`: the working day nearest to this day of the month.
    NearWeekday(u32),
    /// `WEEKDAY#N`: the nth of its month.
    Nth(u32, u32),
}

impl fmt::Display for CronPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Every(1) => f.write_str("*"),
            Self::Every(step) => write!(f, "*/{step}"),
            Self::One(value) => write!(f, "{value}"),
            Self::From(from, step) => write!(f, "{from}/{step}"),
            Self::Range(from, to, 1) => write!(f, "{from}-{to}"),
            Self::Range(from, to, step) => write!(f, "{from}-{to}/{step}"),
            Self::Last(0) => f.write_str("L"),
            Self::Last(days) => write!(f, "L-{days}"),
            Self::NearWeekday(day) => write!(f, "{day}W"),
            Self::Nth(weekday, nth) => write!(f, "{weekday}#{nth}"),
        }
    }
}

fn number(text: &str) -> Option<u32> {
    let is_number = (1..=4).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit());
    if is_number { text.parse().ok() } else { None }
}

impl CronField {
    /// Parses a field of upper-case text.
    fn parse(&self, text: &str) -> Option<Vec<CronPart>> {
        text.split(',').map(|part| self.part(part)).collect()
    }

    fn part(&self, text: &str) -> Option<CronPart> {
        let (base, step) = match text.split_once('/') {
            Some((base, step)) => (base, Some(number(step).filter(|step| (1..=self.max).contains(step))?)),
            None => (text, None),
        };
        Some(match (base.split_once('-'), step) {
            _ if base == "*" => CronPart::Every(step.unwrap_or(1)),
            (Some((from, to)), _) => CronPart::Range(self.value(from)?, self.value(to)?, step.unwrap_or(1)),
            (None, Some(step)) => CronPart::From(self.value(base)?, step),
            (None, None) => CronPart::One(self.value(base)?),
        })
    }

    fn value(&self, text: &str) -> Option<u32> {
        let named = self.names.iter().position(|name| *name == text);
        let named = named.and_then(|at| u32::try_from(at).ok()).map(|at| at + self.first_name);
        named.or_else(|| number(text)).filter(|value| (self.min..=self.max).contains(value))
    }

    /// Returns the values of a part that do not depend on the month. After the largest value of the field a range that wraps
    /// around, such as `22-2` or `FRI-MON`, goes on with the lowest one.
    fn values(&self, part: CronPart) -> Vec<u32> {
        // Sunday has two numbers.
        let count = if self.max == WEEKDAY.max { 7 } else { self.max - self.min + 1 };
        let (from, to, step) = match part {
            CronPart::Every(step) => (self.min, self.max, step),
            CronPart::One(value) => (value, value, 1),
            CronPart::From(from, step) => (from, self.max, step),
            CronPart::Range(from, to, step) if from <= to => (from, to, step),
            CronPart::Range(from, to, step) => (from, to + count, step),
            CronPart::Last(_) | CronPart::NearWeekday(_) | CronPart::Nth(..) => return Vec::new(),
        };
        let values = (from..=to).step_by(step as usize);
        values.map(|value| if value > self.max { value - count } else { value }).collect()
    }

    fn bits(&self, parts: &[CronPart]) -> u64 {
        parts.iter().flat_map(|part| self.values(*part)).fold(0_u64, |bits, value| bits | 1 << value)
    }
}

/// Parses days of the month.
fn days(text: &str) -> Option<Vec<CronPart>> {
    let part = |text: &str| match (text.strip_prefix("L-"), text.strip_suffix('W')) {
        _ if text == "L" => Some(CronPart::Last(0)),
        (Some(before), _) => number(before).filter(|days| (1..31).contains(days)).map(CronPart::Last),
        (_, Some(day)) => number(day).filter(|day| (1..=31).contains(day)).map(CronPart::NearWeekday),
        _ => DAY.part(text),
    };
    text.split(',').map(part).collect()
}

/// Parses days of the week. A single Sunday is 0.
fn weekdays(text: &str) -> Option<Vec<CronPart>> {
    let part = |text: &str| match text.split_once('#') {
        _ if text == "L" => Some(CronPart::Last(0)),
        Some((day, nth)) => {
            let nth = number(nth).filter(|nth| (1..=5).contains(nth))?;
            Some(CronPart::Nth(WEEKDAY.value(day)? % 7, nth))
        }
        None => WEEKDAY.part(text).map(|part| match part {
            CronPart::One(day) => CronPart::One(day % 7),
            other => other,
        }),
    };
    text.split(',').map(part).collect()
}

/// Whether Metronome refuses the combination because it has no date. It looks only at fields of one part, at the
/// first value of days, also of a range that wraps around, and at all but the last value of months. Masters of earlier
/// levels refuse the same, and could not read a log entry with another job.
fn is_impossible(days: &[CronPart], months: &[CronPart]) -> bool {
    const LONGEST: [u32; 12] = [31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
    let ([day], [month]) = (days, months) else { return false };
    let (CronPart::One(first_day) | CronPart::Range(first_day, ..)) = *day else { return false };
    let mut months = match *month {
        CronPart::One(month) => month..month + 1,
        CronPart::Range(from, to, _) => from..to,
        _ => return false,
    };
    !months.is_empty() && months.all(|month| first_day > LONGEST[month as usize - 1])
}

impl InvalidCron {
    /// Says which field or limit is at fault in an expression that was refused.
    pub fn reason_for(text: &str) -> String {
        if text.len() > CRON_BYTES_MAX {
            return format!("it is longer than {CRON_BYTES_MAX} bytes");
        }
        let upper = text.to_ascii_uppercase();
        let fields = Vec::from_iter(upper.split_whitespace());
        if !(5..=6).contains(&fields.len()) {
            return format!("it has {} fields", fields.len());
        }

        let kinds = [
            ("minute", MINUTE),
            ("hour", HOUR),
            ("day", DAY),
            ("month", MONTH),
            ("weekday", WEEKDAY),
            ("year", YEAR),
        ];
        for (field, (name, kind)) in fields.iter().zip(kinds) {
            let parts = match name {
                "day" => days(field),
                "weekday" => weekdays(field),
                _ => kind.parse(field),
            };
            if parts.is_none() {
                let CronField { min, max, .. } = kind;
                return format!(
                    "the {name} is {field}, but its values go from {min} to {max}, and its steps up to {max}"
                );
            }
        }
        format!("the month {} has no day {}", fields[3], fields[2])
    }
}

impl FromStr for Cron {
    type Err = InvalidCron;

    fn from_str(text: &str) -> Result<Self, InvalidCron> {
        let short: String = text.chars().take(CRON_BYTES_MAX).collect();
        let cron = if text.len() <= CRON_BYTES_MAX { parse(&text.to_ascii_uppercase()) } else { None };
        cron.ok_or(InvalidCron(short))
    }
}

fn parse(text: &str) -> Option<Cron> {
    let fields: Vec<&str> = text.split_whitespace().collect();
    let (minute, hour, day, month, weekday, year) = match fields[..] {
        [minute, hour, day, month, weekday] => (minute, hour, day, month, weekday, None),
        [minute, hour, day, month, weekday, year] => (minute, hour, day, month, weekday, Some(year)),
        _ => return None,
    };
    let (minutes, hours) = (MINUTE.parse(minute)?, HOUR.parse(hour)?);
    let (days, months, weekdays) = (days(day)?, MONTH.parse(month)?, weekdays(weekday)?);
    let years = year.map(|year| YEAR.parse(year)).map_or(Some(None), |years| years.map(Some))?;
    if is_impossible(&days, &months) {
        return None;
    }
    let field = |parts: &Vec<CronPart>| parts.iter().map(CronPart::to_string).collect::<Vec<_>>().join(",");
    let shown = [&minutes, &hours, &days, &months, &weekdays].into_iter().chain(&years).map(field);
    let of_kind = |parts: &[CronPart], bit: fn(CronPart) -> Option<u32>| {
        parts.iter().filter_map(|part| bit(*part)).fold(0_u64, |bits, bit| bits | 1 << bit)
    };
    let last = |part: CronPart| if let CronPart::Last(days) = part { Some(days) } else { None };
    let has_star = |parts: &[CronPart]| matches!(parts.first(), Some(CronPart::Every(_)));
    let is_every_hour = HOUR.bits(&hours).count_ones() == 24;
    Some(Cron {
        has_fixed_times: !has_star(&minutes) && !has_star(&hours) && !is_every_hour,
        names_both_days: !has_star(&days) && !has_star(&weekdays),
        takes_either_day: false,
        text: shown.collect::<Vec<_>>().join(" "),
        minutes: MINUTE.bits(&minutes),
        hours: HOUR.bits(&hours),
        days: DAY.bits(&days),
        days_before_last: of_kind(&days, last),
        days_near_weekday: of_kind(&days, |part| match part {
            CronPart::NearWeekday(day) => Some(day),
            _ => None,
        }),
        months: MONTH.bits(&months),
        weekdays: weekdays
            .iter()
            .flat_map(|part| WEEKDAY.values(*part))
            .fold(0_u64, |bits, day| bits | 1 << (day % 7))
            | of_kind(&weekdays, last),
        nth_weekdays: of_kind(&weekdays, |part| match part {
            CronPart::Nth(day, nth) => Some(8 * day + nth),
            _ => None,
        }),
        years: years.filter(|parts| !parts.contains(&CronPart::Every(1))).map(|parts| {
            parts.iter().flat_map(|part| YEAR.values(*part)).filter_map(|year| year.try_into().ok()).collect()
        }),
    })
}

/// Returns the positions of the set bits.
fn set_bits(bits: u64) -> impl Iterator<Item = u32> {
    (0..u64::BITS).filter(move |at| bits >> at & 1 == 1)
}

/// Returns when the clock first reaches a local time, which is in seconds as if the zone were UTC.
fn first_instant(local: i64, zone: &TimeZone) -> Option<jiff::Timestamp> {
    let shown =
        zone.to_ambiguous_timestamp(Offset::UTC.to_datetime(jiff::Timestamp::from_second(local).ok()?));
    let earlier = shown.earlier().ok()?;
    match shown.offset() {
        AmbiguousOffset::Gap { .. } => Some(zone.following(earlier).next()?.timestamp()),
        AmbiguousOffset::Unambiguous { .. } | AmbiguousOffset::Fold { .. } => Some(earlier),
    }
}

impl Cron {
    /// Whether Metronome and cron disagree about its days, because it names both a day of the month and a weekday.
    pub fn names_both_days(&self) -> bool {
        self.names_both_days
    }

    /// Returns the expression as a crontab reads it: if it names both a day of the month and a weekday, either is enough.
    #[must_use]
    pub(crate) fn with_days_of_crontab(&self) -> Self {
        Self { takes_either_day: self.names_both_days, ..self.clone() }
    }

    /// Returns the first time after `after` at which a run is due; `None` if there is none up to the year 2099.
    pub fn next_run(&self, after: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        if self.has_fixed_times {
            self.next_fixed_time(after, zone)
        } else {
            self.next_shown_time(after, zone)
        }
    }

    fn next_fixed_time(&self, after: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let after = jiff::Timestamp::from_second(i64::try_from(after.millis() / 1000).ok()?).ok()?;
        let mut local = after.as_second() + i64::from(zone.to_offset(after).seconds());
        loop {
            local = self.next_local(local + 1)?;
            let due = first_instant(local, zone)?;
            // While the clock repeats an hour, its times have come already.
            if due > after {
                return Some(Timestamp::from_millis(u64::try_from(due.as_millisecond()).ok()?));
            }
        }
    }

    fn next_shown_time(&self, after: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        // Seconds since the epoch. Between two transitions of the zone, local time is this plus a constant.
        let mut from = i64::try_from(after.millis() / 1000).ok()? + 1;
        loop {
            let start = jiff::Timestamp::from_second(from).ok()?;
            let offset = i64::from(zone.to_offset(start).seconds());
            let transition = zone.following(start).find(|transition| transition.timestamp() > start);
            let transition = transition.map(|next| (next.timestamp().as_second(), next.offset().seconds()));
            let local = from + offset;
            match (self.next_local(local), transition) {
                (Some(found), Some((end, _))) if found - offset >= end => from = end,
                (Some(found), _) => {
                    let seconds = u64::try_from(found - offset).ok()?;
                    return Some(Timestamp::from_millis(seconds * 1000));
                }
                // The clock is set back, and shows times that match once more.
                (None, Some((end, next_offset))) if end + i64::from(next_offset) < local => from = end,
                (None, _) => return None,
            }
        }
    }

    /// Returns the last time after `after` and up to `until` at which a run was due.
    pub fn latest_run(&self, after: Timestamp, until: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        const MINUTE_MILLIS: u64 = 60_000;
        let next = |after| self.next_run(after, zone).filter(|at| *at <= until);
        // No run is due after `end`. Runs are due at whole minutes.
        let (mut latest, mut end) = (next(after)?, until);
        while end.millis_since(latest) >= MINUTE_MILLIS {
            let middle = latest.plus_millis(end.millis_since(latest) / 2);
            match next(middle) {
                Some(later) => latest = later,
                None => end = middle,
            }
        }
        Some(latest)
    }

    /// Returns the first matching local time at or after `from`. Local times are counted in seconds, as if the
    /// zone were UTC.
    fn next_local(&self, from: i64) -> Option<i64> {
        let start = from.checked_add(59)?.div_euclid(60) * 60;
        let start = Offset::UTC.to_datetime(jiff::Timestamp::from_second(start).ok()?);
        let today = self.next_time(u32::try_from(start.hour()).ok()?, u32::try_from(start.minute()).ok()?);
        let first_time = (self.hours.trailing_zeros(), self.minutes.trailing_zeros());
        let (mut year, mut month) = (start.year(), start.month());
        let mut first_day = u32::try_from(start.day()).ok()? + u32::from(today.is_none());
        while u32::try_from(year).is_ok_and(|year| year <= YEAR.max) {
            let is_in_year = self.years.as_ref().is_none_or(|years| years.contains(&year));
            let matches = is_in_year && self.months >> month & 1 == 1;
            let days = if matches { self.days_in(Date::new(year, month, 1).ok()?) } else { 0 };
            let day = (days >> first_day << first_day).trailing_zeros();
            if day < u64::BITS {
                let date = Date::new(year, month, i8::try_from(day).ok()?).ok()?;
                let (hour, minute) = today.filter(|_| date == start.date()).unwrap_or(first_time);
                let time = date.at(i8::try_from(hour).ok()?, i8::try_from(minute).ok()?, 0, 0);
                return Offset::UTC.to_timestamp(time).ok().map(|time| time.as_second());
            }
            first_day = 1;
            (year, month) = if month == 12 { (year + 1, 1) } else { (year, month + 1) };
        }
        None
    }

    /// Returns the first matching time of day at or after this one.
    fn next_time(&self, hour: u32, minute: u32) -> Option<(u32, u32)> {
        let minutes = self.minutes >> minute << minute;
        if self.hours >> hour & 1 == 1 && minutes != 0 {
            return Some((hour, minutes.trailing_zeros()));
        }
        let later = self.hours >> (hour + 1) << (hour + 1);
        (later != 0).then(|| (later.trailing_zeros(), self.minutes.trailing_zeros()))
    }

    /// Returns the matching days of the month that begins with `first`, as bits.
    fn days_in(&self, first: Date) -> u64 {
        let length = u32::try_from(first.days_in_month()).unwrap_or_default();
        let first_weekday = u32::try_from(first.weekday().to_sunday_zero_offset()).unwrap_or_default();
        let weekday = |day: u32| (first_weekday + day - 1) % 7;
        let near = |day: u32| match weekday(day) {
            0 if day == length => day - 2,
            0 => day + 1,
            6 if day == 1 => day + 2,
            6 => day - 1,
            _ => day,
        };
        let from_end = set_bits(self.days_before_last).filter(|before| *before < length);
        let near_weekday = set_bits(self.days_near_weekday).filter(|day| *day <= length);
        let varying = from_end.map(|before| length - before).chain(near_weekday.map(near));
        let days = varying.fold(self.days, |days, day| days | 1 << day);
        let is_wanted = |day: &u32| {
            let nth = 8 * weekday(*day) + (*day - 1) / 7 + 1;
            let has_date = days >> day & 1 == 1;
            let has_weekday = self.weekdays >> weekday(*day) & 1 == 1 || self.nth_weekdays >> nth & 1 == 1;
            if self.takes_either_day { has_date || has_weekday } else { has_date && has_weekday }
        };
        (1..=length).filter(is_wanted).fold(0_u64, |days, day| days | 1 << day)
    }
}

impl fmt::Display for Cron {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Serialize for Cron {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text)
    }
}

impl<'de> Deserialize<'de> for Cron {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    #[test]
    fn expressions_of_other_dialects_are_refused() {
        for wrong in [
            "",
            "* * * *",
            "* * * * * * *",
            "60 * * * *",
            "*/60 * * * *",
            "-1 * * * *",
            "+1 * * * *",
            "1- * * * *",
            "1,, * * * *",
            "0 0 5L * *",
            "0 0 * * 5L",
            "0 0 * * 5#6",
            "0 0 * * H",
            "0 0 32W * *",
            "0 0 1 JANUARY *",
            "0 0 31-2 4 *",
        ] {
            assert!(wrong.parse::<Cron>().is_err(), "{wrong}");
        }
        let long = format!("{} * * * *", vec!["1"; 200].join(","));
        assert_eq!(long.parse::<Cron>().unwrap_err().0.len(), CRON_BYTES_MAX);
    }

    #[test]
    fn a_range_that_wraps_around_goes_on_with_the_lowest_value() {
        for (wrapped, listed) in [
            ("50-10/5 * * * *", "50,55,0,5,10 * * * *"),
            ("0 22-2 * * *", "0 22,23,0,1,2 * * *"),
            ("0 0 31-2 5 *", "0 0 31,1,2 5 *"),
            ("0 0 1 NOV-FEB *", "0 0 1 11,12,1,2 *"),
            ("0 0 * * FRI-MON", "0 0 * * 5,6,0,1"),
        ] {
            let [wrapped, listed] = [wrapped, listed].map(|text| text.parse::<Cron>().unwrap());
            assert_eq!(Cron { text: listed.text.clone(), ..wrapped.clone() }, listed, "{wrapped}");
        }
    }

    #[test]
    fn a_working_day_near_a_weekend_stays_in_its_month() {
        let zone = TimeZone::UTC;
        // June 2024 begins with a Saturday and ends with a Sunday.
        for (cron, expected) in [
            ("0 0 1W * *", "2024-06-03T00:00:00Z"),
            ("0 0 30W * *", "2024-06-28T00:00:00Z"),
            ("0 0 15W * *", "2024-06-14T00:00:00Z"),
            ("0 0 16W * *", "2024-06-17T00:00:00Z"),
        ] {
            let cron: Cron = cron.parse().unwrap();
            assert_eq!(cron.next_run(at("2024-05-31T12:00:00Z"), &zone), Some(at(expected)), "{cron}");
        }
    }

    #[test]
    fn the_latest_run_is_the_one_that_no_other_follows() {
        let zone = time_zone("Europe/Berlin").unwrap();
        for cron in ["* * * * *", "*/7 3-5 * * *", "30 2 * * *", "0 0 1 * *", "0 0 29 2 *"] {
            let cron: Cron = cron.parse().unwrap();
            for until in ["2024-03-31T02:30:00Z", "2024-10-27T01:00:00Z", "2024-12-01T09:59:59.999Z"].map(at)
            {
                let after = at("2024-02-28T10:30:00Z");
                let latest = cron.latest_run(after, until, &zone);
                assert!(latest.is_some_and(|latest| latest <= until && latest > after), "{cron} {until}");
                assert!(
                    cron.next_run(latest.unwrap(), &zone).is_none_or(|next| next > until),
                    "{cron} {until}"
                );
                assert_eq!(cron.latest_run(latest.unwrap(), until, &zone), None);
            }
        }
    }

    /// Returns the first runs after a time, as day and time in UTC.
    fn runs(cron: &Cron, zone: &str, after: &str, count: usize) -> Vec<String> {
        let next = |after: &Timestamp| cron.next_run(*after, &time_zone(zone).unwrap());
        let runs = std::iter::successors(next(&at(after)), next).take(count);
        runs.map(|run| run.to_string()[5..16].to_owned()).collect()
    }

    #[test]
    fn a_fixed_time_comes_once_on_the_days_when_the_clock_changes() {
        let (berlin, spring, autumn) = ("Europe/Berlin", "2027-03-27T12:00:00Z", "2027-10-30T12:00:00Z");
        for (cron, zone, after, expected) in [
            ("30 2 * * *", berlin, spring, ["03-28T01:00", "03-29T00:30", "03-30T00:30"]),
            ("30 2 * * *", berlin, "2027-03-28T00:59:59.999Z", ["03-28T01:00", "03-29T00:30", "03-30T00:30"]),
            ("0 2 * * *", berlin, spring, ["03-28T01:00", "03-29T00:00", "03-30T00:00"]),
            ("0,30 2,3 * * *", berlin, spring, ["03-28T01:00", "03-28T01:30", "03-29T00:00"]),
            ("30 2 * * *", berlin, autumn, ["10-31T00:30", "11-01T01:30", "11-02T01:30"]),
            ("30 2 * * *", berlin, "2027-10-31T01:10:00Z", ["11-01T01:30", "11-02T01:30", "11-03T01:30"]),
            // Midnight is skipped, and half an hour is repeated.
            (
                "0 0 * * *",
                "America/Santiago",
                "2027-09-04T12:00:00Z",
                ["09-05T04:00", "09-06T03:00", "09-07T03:00"],
            ),
            (
                "45 1 * * *",
                "Australia/Lord_Howe",
                "2027-04-03T00:00:00Z",
                ["04-03T14:45", "04-04T15:15", "04-05T15:15"],
            ),
        ] {
            assert_eq!(runs(&cron.parse().unwrap(), zone, after, 3), expected, "{cron} {zone} {after}");
        }
    }

    #[test]
    fn an_interval_keeps_its_pace_when_the_clock_changes() {
        for cron in ["30 * * * *", "30 0-23 * * *"] {
            let found = runs(&cron.parse().unwrap(), "Europe/Berlin", "2027-10-31T00:00:00Z", 3);
            assert_eq!(found, ["10-31T00:30", "10-31T01:30", "10-31T02:30"], "{cron}");
        }
    }

    #[test]
    fn a_crontab_takes_the_day_of_the_month_or_the_weekday() {
        let first_runs = |cron: &Cron| runs(cron, "UTC", "2027-03-23T00:00:00Z", 3);
        let cron: Cron = "0 3 1 * 1".parse().unwrap();
        assert_eq!(first_runs(&cron)[0], "11-01T03:00");
        assert_eq!(first_runs(&cron.with_days_of_crontab()), ["03-29T03:00", "04-01T03:00", "04-05T03:00"]);
        for with_star in ["0 3 * * 1", "0 3 1 * *", "0 3 */2 * 1"] {
            let cron: Cron = with_star.parse().unwrap();
            assert_eq!(first_runs(&cron.with_days_of_crontab()), first_runs(&cron), "{cron}");
        }
    }

    #[test]
    fn time_zones_are_those_of_java() {
        for known in ["UTC", "Etc/GMT+5", "EST5EDT", "America/Chicago"] {
            assert!(time_zone(known).is_some(), "{known}");
        }
        for unknown in ["utc", "america/chicago", "+01:00", "Z", "PST", "EST", "Mars/Base", ""] {
            assert!(time_zone(unknown).is_none(), "{unknown}");
        }
    }

    #[test]
    fn a_refusal_names_the_field_or_the_limit() {
        for (text, part) in [
            ("*/60 * * * *", "the minute is */60"),
            ("0 0 * * 8", "the weekday is 8"),
            ("0 0 31 2 *", "the month 2 has no day 31"),
            ("0 0", "2 fields"),
            (&"1,".repeat(CRON_BYTES_MAX), "longer than"),
        ] {
            assert!(text.parse::<Cron>().is_err() && InvalidCron::reason_for(text).contains(part), "{text}");
        }
    }
}
