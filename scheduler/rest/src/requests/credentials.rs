//! Reads the access token in the headers of a request.

use axum::http::{HeaderMap, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use identity::{AccessToken, TokenHash};

/// How a person without a token creates one. Without TLS the leader cannot know that a request which another master proxies
/// has come through a socket, so only its own socket helps.
const HOW_TO_CREATE: &str = "On the machine of the leading master, `clusterctl --master unix:SOCKET token \
                             create admin` creates one, with the path of its --socket. Masters without TLS \
                             have a socket only if they are started with that option";

/// Why a client is not known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AuthenticationError {
    #[error("This cluster requires TLS: use https://")]
    NoTls,
    #[error(
        "This cluster requires an access token: `clusterctl login` saves yours, and browsers take it as the password, with any \
         name. {}",
        HOW_TO_CREATE
    )]
    NoToken,
    #[error(
        "This access token is not known, was revoked or has expired. `clusterctl login --forget` and `unset \
         CLUSTERCTL_TOKEN` remove it. {}",
        HOW_TO_CREATE
    )]
    InvalidToken,
    #[error(
        "The header Authorization has none of the forms that are known here: `Bearer TOKEN`, `token=TOKEN`, or HTTP basic \
         authentication with the token as the password"
    )]
    UnknownForm,
}

/// Returns the hash of the access token in the headers of a request; `None` if they have no credentials. The form `token=` is
/// that of DC/OS, whose clients know no other. Clients that know no password send the token as the name of the user.
pub(crate) fn token_hash(headers: &HeaderMap) -> Option<Result<TokenHash, AuthenticationError>> {
    let text = headers.get(header::AUTHORIZATION)?.to_str().unwrap_or_default().trim();
    let after = |scheme: &str| {
        let (start, value) = text.split_at_checked(scheme.len())?;
        start.eq_ignore_ascii_case(scheme).then_some(value)
    };
    let token = if let Some(value) = after("bearer ").or_else(|| after("token=")) {
        value.parse().ok()
    } else if let Some(value) = after("basic ") {
        password(value)
    } else {
        return Some(Err(AuthenticationError::UnknownForm));
    };
    Some(token.map(|token| token.hash()).ok_or(AuthenticationError::InvalidToken))
}

/// Returns the token in the credentials of HTTP basic authentication.
fn password(credentials: &str) -> Option<AccessToken> {
    let decoded = STANDARD.decode(credentials.trim()).ok()?;
    let (user, password) = std::str::from_utf8(&decoded).ok()?.split_once(':')?;
    if password.is_empty() { user } else { password }.parse().ok()
}
