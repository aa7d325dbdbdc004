//! The forms in which the paths of requests are compared.

use std::borrow::Cow;

/// Returns a path without empty and dot segments, and with only the escapes that it needs (RFC 3986, section 6.2.2).
pub fn normalize(path: &str) -> Cow<'_, str> {
    if !path.as_bytes().windows(2).any(|pair| matches!(pair, [b'%', _] | [b'/', b'/' | b'.'])) {
        return Cow::Borrowed(path);
    }
    let decoded = decode(path, |byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte));
    Cow::Owned(resolve(decoded.split('/')))
}

/// Returns what the most lenient backend makes of a path: it decodes `%2F`, takes `\` for `/`, and ignores case and `;parameters`.
pub fn lenient(path: &str) -> String {
    let mut decoded = String::with_capacity(path.len());
    for byte in decode(path, |byte| byte.is_ascii()).bytes() {
        match byte.is_ascii() {
            true => decoded.push(byte.to_ascii_lowercase().into()),
            false => decoded.push_str(&format!("%{byte:02x}")),
        }
    }
    resolve(decoded.split(['/', '\\']).map(|segment| segment.split(';').next().unwrap_or_default()))
}

fn decode(path: &str, is_wanted: impl Fn(u8) -> bool) -> String {
    let mut parts = path.split('%');
    let mut decoded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let digits = part.get(..2).filter(|digits| !digits.starts_with('+'));
        // A stray `%` is escaped, or it could form a new escape with what is decoded after it.
        let escaped = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok());
        match escaped.unwrap_or(b'%') {
            byte if is_wanted(byte) => decoded.push(byte.into()),
            byte => decoded.push_str(&format!("%{byte:02X}")),
        }
        decoded.push_str(if escaped.is_some() { &part[2..] } else { part });
    }
    decoded
}

fn resolve<'a>(segments: impl Iterator<Item = &'a str>) -> String {
    let mut path = String::new();
    let mut is_directory = true;
    for segment in segments {
        is_directory = matches!(segment, "" | "." | "..");
        if segment == ".." {
            path.truncate(path.rfind('/').unwrap_or(0));
        } else if !is_directory {
            path.extend(["/", segment]);
        }
    }
    path.extend(is_directory.then_some('/'));
    path
}
