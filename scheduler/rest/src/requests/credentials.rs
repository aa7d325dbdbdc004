//! Reads the access token in the headers of a request.

use axum::http::{HeaderMap, HeaderValue, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use identity::{AccessToken, TokenHash};

const HOW_TO_CONNECT: &str = "For curl and other clients, `clusterctl env` prints the address, the CA's file and a token: run it \
                              where you have a context, or as root on a master";

/// Why a client is not known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AuthenticationError {
    #[error("This cluster requires TLS: use https://. {}", HOW_TO_CONNECT)]
    NoTls,
    #[error(
        "This cluster requires an access token: `clusterctl login` saves yours, and the web UI asks for it. {}",
        HOW_TO_CONNECT
    )]
    NoToken,
    #[error(
        "This access token is not known, was revoked or has expired. `clusterctl login --forget` and `unset \
         CLUSTERCTL_TOKEN` remove it. {}",
        HOW_TO_CONNECT
    )]
    InvalidToken,
    #[error(
        "The header Authorization has none of the forms that are known here: `Bearer TOKEN`, `token=TOKEN`, or HTTP basic \
         authentication with the token as the password. {}",
        HOW_TO_CONNECT
    )]
    UnknownForm,
    #[error(
        "Another user of this machine has started this cluster. They can give you an access token with `clusterctl tokens create \
         deploy`, which you put into CLUSTERCTL_TOKEN"
    )]
    OtherUser,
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

/// Returns the name of the cookie in which a browser keeps its token. Browsers send a cookie to all ports of a host, and clusters
/// that are reached through tunnels differ only in their ports.
pub(crate) fn cookie_name(headers: &HeaderMap) -> String {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    match host.and_then(|host| host.rsplit_once(':')?.1.parse::<u16>().ok()) {
        Some(port) => format!("gantry_token_{port}"),
        None => "gantry_token".to_owned(),
    }
}

/// Moves the token of a browser from its cookie to the header `Authorization`, where it is read and passed on to the leader like
/// that of any client.
pub(crate) fn adopt_cookie(headers: &mut HeaderMap) {
    if !headers.contains_key(header::COOKIE) {
        return;
    }
    let name = cookie_name(headers);
    // The cookies of other programs on this host need not be ASCII.
    let lists = headers.get_all(header::COOKIE).iter();
    let mut cookies = lists.flat_map(|list| list.as_bytes().split(|byte| *byte == b';'));
    let token =
        cookies.find_map(|cookie| cookie.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"="));
    if let Some(value) = token.and_then(|token| HeaderValue::from_bytes(&[b"Bearer ", token].concat()).ok()) {
        headers.insert(header::AUTHORIZATION, value);
    }
    headers.remove(header::COOKIE);
}

/// Returns the token in the credentials of HTTP basic authentication.
fn password(credentials: &str) -> Option<AccessToken> {
    let decoded = STANDARD.decode(credentials.trim()).ok()?;
    let (user, password) = std::str::from_utf8(&decoded).ok()?.split_once(':')?;
    if password.is_empty() { user } else { password }.parse().ok()
}
