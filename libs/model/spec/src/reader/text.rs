//! Decodes text files as editors and shells save them, on Windows too.

use encoding_rs::UTF_8;

use super::SourceError;

/// Returns the text of a file without its byte order mark, and with `\n` at the end of each line. It is in UTF-8, unless the mark
/// says UTF-16, as PowerShell's `>` writes it.
pub fn decode(bytes: &[u8]) -> Result<String, SourceError> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    // The YAML parser would take NUL for the end of the text.
    let is_unreadable =
        |character| character == '\0' || is_malformed && character == char::REPLACEMENT_CHARACTER;
    if let Some((before, _)) = text.split_once(is_unreadable) {
        let message =
            "the encoding is neither UTF-8 nor UTF-16 with a byte order mark: save the file as UTF-8";
        return Err(SourceError::new(before.matches('\n').count() + 1, message));
    }
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n"))
}

/// Like [`decode`], but what cannot be decoded is read as UTF-8 with replacement characters.
pub fn decode_lossy(bytes: &[u8]) -> String {
    decode(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into_owned())
}
