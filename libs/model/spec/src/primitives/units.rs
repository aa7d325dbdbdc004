//! Parses booleans, and numbers with units, as people write them.

use jiff::{Span, SpanTotal, Unit};

/// Parses `true`, `yes`, `on`, `1` and their opposites, in any case.
pub fn parse_flag(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// Parses a size such as `512`, `512M`, `2G` or `1.5GiB`, in MiB. All units are powers of 1024, as in Docker.
pub fn parse_mebibytes(text: &str) -> Option<f64> {
    let (number, unit) = split_unit(text)?;
    let power = match unit.to_ascii_lowercase().as_str() {
        "b" => -2,
        "k" | "kb" | "ki" | "kib" => -1,
        "" | "m" | "mb" | "mi" | "mib" => 0,
        "g" | "gb" | "gi" | "gib" => 1,
        "t" | "tb" | "ti" | "tib" => 2,
        _ => return None,
    };
    Some(number * 1024_f64.powi(power))
}

/// Parses a duration such as `90`, `500ms`, `1.5m` or `1h30m`, in seconds. Files and options share this grammar.
pub fn parse_seconds(text: &str) -> Option<f64> {
    // The library would read `1,000s` as one second.
    if text.contains(',') {
        return None;
    }
    let span: Span = match split_unit(text) {
        Some((seconds, "" | "s")) => return Some(seconds),
        // The library takes no fraction of a day, and no number like `.5`.
        Some((days, "d")) => return Some(days * 86_400.0),
        Some((number, unit)) => format!("{number}{unit}").parse().ok()?,
        None => text.trim().parse().ok()?,
    };
    span.total(SpanTotal::from(Unit::Second).days_are_24_hours()).ok()
}

/// Parses a number of CPUs, or of thousandths as Kubernetes writes them: `500m`.
pub(crate) fn parse_cpus(text: &str) -> Option<f64> {
    match split_unit(text)? {
        (number, "") => Some(number),
        (number, "m") => Some(number / 1000.0),
        _ => None,
    }
}

/// Parses a decimal number without a unit.
pub(crate) fn parse_number(text: &str) -> Option<f64> {
    text.trim().parse().ok().filter(|number: &f64| number.is_finite())
}

fn split_unit(text: &str) -> Option<(f64, &str)> {
    let text = text.trim();
    let (number, unit) = text.split_at(text.trim_end_matches(|c: char| c.is_ascii_alphabetic()).len());
    Some((parse_number(number)?, unit))
}
