//! Decodes text files as editors and shells save them, on Windows too.

use super::SourceError;

/// Returns the text of a file in UTF-8 or UTF-16, without its byte order mark and with `\n` at the end of each line.
/// PowerShell's `>` writes UTF-16.
pub fn decode(bytes: &[u8]) -> Result<String, SourceError> {
    let text = match bytes {
        [0xff, 0xfe, ..] | [1..=255, 0, ..] => from_utf16(bytes, u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=255, ..] => from_utf16(bytes, u16::from_be_bytes),
        _ => match std::str::from_utf8(bytes) {
            Ok(text) => Ok(text.to_owned()),
            Err(error) => Err(unreadable_after(&String::from_utf8_lossy(&bytes[..error.valid_up_to()]))),
        },
    }?;
    // The YAML parser would take NUL for the end of the text.
    if let Some((before, _)) = text.split_once('\0') {
        return Err(unreadable_after(before));
    }
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n"))
}

/// Like [`decode`], but what cannot be decoded is read as UTF-8 with replacement characters.
pub fn decode_lossy(bytes: &[u8]) -> String {
    decode(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into_owned())
}

fn from_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, SourceError> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let mut text = String::new();
    for character in char::decode_utf16(pairs.iter().copied().map(unit)) {
        let character = character.map_err(|_| unreadable_after(&text))?;
        text.push(character);
    }
    if rest.is_empty() { Ok(text) } else { Err(unreadable_after(&text)) }
}

fn unreadable_after(text: &str) -> SourceError {
    SourceError::new(
        text.matches('\n').count() + 1,
        "the encoding is neither UTF-8 nor UTF-16: save the file as UTF-8",
    )
}
