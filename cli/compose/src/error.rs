//! Why a project cannot be read.

/// Why a project cannot be read. The text names the file, the line and the key, where there are any.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ComposeError(pub(crate) String);

pub(crate) type ComposeResult<T = ()> = Result<T, ComposeError>;

/// Cuts a user's text to a length that fits a message.
pub(crate) fn excerpt(text: &str) -> String {
    match text.char_indices().nth(120) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

/// Returns `; did you mean "x"?` if one of the `known` words is close to `word`.
pub(crate) fn suggestion<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    let word = excerpt(word).to_lowercase();
    let distances = known.into_iter().map(|other| (strsim::osa_distance(&word, &excerpt(other)), other));
    match distances.min() {
        Some((distance, other)) if distance <= word.len().div_ceil(4) && distance < word.len() => {
            format!("; did you mean {other:?}?")
        }
        _ => String::new(),
    }
}
