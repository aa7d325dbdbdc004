//! Sizes, durations, numbers and command lines, read and written as Compose does.

/// Writes a number as Go's `%v` does.
pub(super) fn go_float(number: f64) -> String {
    let scientific = format!("{number:e}");
    match scientific
        .split_once('e')
        .and_then(|(digits, exponent)| Some((digits, exponent.parse::<i32>().ok()?)))
    {
        Some((digits, exponent)) if !(-4..6).contains(&exponent) => format!("{digits}e{exponent:+03}"),
        _ => number.to_string(),
    }
}

/// Splits a text after the decimal number with which it begins.
fn leading_number(text: &str) -> Option<(f64, &str)> {
    let (digits, rest) =
        text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    Some((digits.parse().ok()?, rest))
}

/// Reads a size such as `512m` or `1.5 GiB`. All units are powers of 1024.
pub(super) fn bytes(text: &str) -> Option<i64> {
    if let Ok(bytes) = text.parse() {
        return Some(bytes);
    }
    let (number, unit) = leading_number(text)?;
    let power = match unit.strip_prefix(' ').unwrap_or(unit).to_ascii_lowercase().as_bytes() {
        [] | [b'b'] => 0,
        [prefix] | [prefix, b'b'] | [prefix, b'i', b'b'] => {
            b"kmgtp".iter().position(|known| known == prefix)? + 1
        }
        _ => return None,
    };
    let bytes = number * (1u64 << (10 * power)) as f64;
    (bytes < i64::MAX as f64).then_some(bytes as i64)
}

const SECOND: u64 = 1_000_000_000;

/// Reads a duration such as `90s` or `1d12h`, and writes it as Go does: `1m30s`, `36h0m0s`.
pub(super) fn duration(text: &str) -> Option<String> {
    let mut rest = text.strip_prefix(['+', '-']).unwrap_or(text);
    let mut nanoseconds = 0u64;
    if rest != "0" {
        loop {
            let (number, tail) = leading_number(rest)?;
            let unit;
            (unit, rest) = tail.split_at(tail.find(|c: char| !c.is_alphabetic()).unwrap_or(tail.len()));
            let unit = match unit {
                "ns" => 1,
                "us" | "µs" | "μs" => 1_000,
                "ms" => 1_000_000,
                "s" => SECOND,
                "m" => 60 * SECOND,
                "h" => 3_600 * SECOND,
                "d" => 86_400 * SECOND,
                "w" => 604_800 * SECOND,
                _ => return None,
            };
            let part = (number as u64)
                .checked_mul(unit)?
                .checked_add((number.fract() * unit as f64).round() as u64)?;
            nanoseconds = nanoseconds.checked_add(part).filter(|sum| i64::try_from(*sum).is_ok())?;
            if rest.is_empty() {
                break;
            }
        }
    }
    let (minutes, seconds) = (nanoseconds / (60 * SECOND), (nanoseconds % (60 * SECOND)) as f64 / 1e9);
    let written = match nanoseconds {
        0 => return Some("0s".to_owned()),
        1..1_000 => format!("{nanoseconds}ns"),
        1_000..1_000_000 => format!("{}µs", nanoseconds as f64 / 1e3),
        1_000_000..SECOND => format!("{}ms", nanoseconds as f64 / 1e6),
        _ if minutes == 0 => format!("{seconds}s"),
        _ if minutes < 60 => format!("{minutes}m{seconds}s"),
        _ => format!("{}h{}m{seconds}s", minutes / 60, minutes % 60),
    };
    Some(if text.starts_with('-') { format!("-{written}") } else { written })
}

/// Splits a command into words, without a shell. Also returns what is lost: the command ends at an unquoted `;`, `&`, `|`,
/// `<` or `>`.
pub(super) fn words(line: &str) -> Result<(Vec<String>, &str), &'static str> {
    let (mut words, mut word) = (Vec::new(), None::<String>);
    // The character that closes the open quote, and the one that closes the open substitution, which stays as it is.
    let (mut quote, mut substitution) = (None, None);
    let mut lost = "";
    let mut characters = line.char_indices();
    while let Some((offset, mut c)) = characters.next() {
        match c {
            '\\' if quote != Some('\'') => {
                c = match characters.next().ok_or("it ends with a backslash")?.1 {
                    'n' => '\n',
                    't' => '\t',
                    other => other,
                };
            }
            _ if quote == Some(c) => {
                quote = None;
                continue;
            }
            _ if quote.is_some() => {}
            '"' | '\'' if substitution != Some(')') => {
                quote = Some(c);
                word.get_or_insert_default();
                continue;
            }
            _ if substitution == Some(c) => substitution = None,
            _ if substitution.is_some() => {}
            '`' => substitution = Some('`'),
            '(' if word.as_ref().is_some_and(|word| word.ends_with('$')) => substitution = Some(')'),
            '(' | ')' => return Err("it has a parenthesis outside of quotes"),
            ' ' | '\t' | '\r' | '\n' => {
                words.extend(word.take());
                continue;
            }
            ';' | '&' | '|' | '<' | '>' => {
                // The descriptor of `2>`.
                word.take_if(|word| c == '>' && word.starts_with(|first: char| first.is_ascii_digit()));
                lost = &line[offset..];
                break;
            }
            _ => {}
        }
        word.get_or_insert_default().push(c);
    }
    if quote.is_some() || substitution.is_some() {
        return Err("a quote or a parenthesis is not closed");
    }
    words.extend(word);
    Ok((words, lost))
}
