//! The time before each line of a log, as the Docker Engine and agents write it.

use base::time::Timestamp;

/// Nanoseconds in a millisecond.
pub const NANOS_PER_MILLI: u64 = 1_000_000;
/// Longest time at the beginning of a line, with the space after it.
const TIME_BYTES_MAX: usize = 40;

/// Parses the time at the beginning of a line: nanoseconds since the Unix epoch, and the length of the text with the space after
/// it. `None` if the line begins with something else.
pub fn parse_line_time(line: &[u8]) -> Option<(u64, usize)> {
    let length = line.iter().take(TIME_BYTES_MAX).position(|byte| *byte == b' ')?;
    let text = std::str::from_utf8(&line[..length]).ok()?;
    let time: Timestamp = text.parse().ok()?;
    // `Timestamp` ends with the milliseconds.
    let digits =
        text.split_once('.').map_or("", |(_, rest)| rest).bytes().map(|digit| digit.wrapping_sub(b'0'));
    let finer = digits.take_while(|digit| *digit < 10).chain(std::iter::repeat(0)).skip(3).take(6);
    let nanos = finer.fold(0, |nanos, digit| nanos * 10 + u64::from(digit));
    Some((time.millis().checked_mul(NANOS_PER_MILLI)? + nanos, length + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_parsed_to_the_nanosecond() {
        for (line, expected) in [
            ("2020-01-01T00:00:00.123456789Z text", Some((1_577_836_800_123_456_789, 31))),
            ("2020-01-01T00:00:00Z text", Some((1_577_836_800_000_000_000, 21))),
            ("2020-01-01T01:00:00.5+01:00 text", Some((1_577_836_800_500_000_000, 28))),
            ("text without a time", None),
            ("", None),
        ] {
            assert_eq!(parse_line_time(line.as_bytes()), expected, "{line}");
        }
    }
}
