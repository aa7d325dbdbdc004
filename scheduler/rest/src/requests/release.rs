//! The query parameters that make a change of apps a release.

use spec::limits::RELEASE_TEXT_BYTES_MAX;
use state::{Lifetime, ReleaseNote, ReleaseRequest};
use views::request::query_params::QueryParams;

/// Reads them; `None` if the query has neither `release` nor `expires`.
pub(crate) fn release_of(query: &QueryParams) -> Result<Option<ReleaseRequest>, String> {
    let lifetime = query.get("expires").map(lifetime_of).transpose()?;
    if lifetime.is_none() && query.get("release").is_none() {
        return Ok(None);
    }
    let text = |key: &str| match query.get(key).unwrap_or_default() {
        text if text.len() <= RELEASE_TEXT_BYTES_MAX && !text.contains(char::is_control) => {
            Ok(text.to_owned())
        }
        _ => Err(format!("{key}: give one line of at most {RELEASE_TEXT_BYTES_MAX} bytes")),
    };
    let is_dirty = query.flag("dirty", false);
    let note = ReleaseNote {
        user: text("user")?,
        commit: text("commit")?,
        is_dirty,
        message: text("release")?,
        notices: text("notices")?,
        repository: text("repository")?,
        ..ReleaseNote::default()
    };
    Ok(Some(ReleaseRequest { note, lifetime }))
}

pub(crate) fn lifetime_of(text: &str) -> Result<Lifetime, String> {
    match text.parse() {
        Ok(seconds @ 1..) => Ok(Lifetime::Seconds(seconds)),
        _ if text == "never" => Ok(Lifetime::Unlimited),
        _ => Err("expires: give a positive number of seconds, or never".to_owned()),
    }
}
