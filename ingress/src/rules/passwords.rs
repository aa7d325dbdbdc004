//! Basic authentication. Hashes are slow by design, so they run beside the workers, and a right password is hashed only once.

use std::collections::{BTreeMap, HashMap};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue, WWW_AUTHENTICATE};
use parking_lot::RwLock;
use routes::htpasswd::{self, PasswordHash};
use routes::{BasicAuth, PageKind};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::crypt;
use crate::headers::OwnAnswer;
use crate::limits::AUTH_TIMEOUT;
use crate::pages::Refusal;

const WRONG: OwnAnswer = OwnAnswer(StatusCode::UNAUTHORIZED, "This site needs a user name and a password.");
const NO_USERS: OwnAnswer =
    OwnAnswer(StatusCode::SERVICE_UNAVAILABLE, "The route's passwords cannot be read.");
const BUSY: OwnAnswer = OwnAnswer(StatusCode::SERVICE_UNAVAILABLE, "Too many passwords wait to be checked.");
/// The time of a hash grows with the password. `htpasswd` takes 255 bytes.
const CREDENTIALS_BYTES_MAX: usize = 512;

/// One hash at a time, so that guessing takes at most one core.
static HASHER: Mutex<()> = Mutex::const_new(());

pub struct Passwords {
    users: BTreeMap<String, PasswordHash>,
    challenge: HeaderValue,
    user_header: Option<HeaderName>,
    /// The users by the values of `Authorization` that were right.
    accepted: RwLock<HashMap<HeaderValue, HeaderValue>>,
    /// Only one request of a route waits for the hasher, so guessing here does not lock out the users of other routes.
    turn: Mutex<()>,
    pub problem: Option<String>,
}

impl Passwords {
    pub fn new(auth: &BasicAuth) -> Self {
        let users: BTreeMap<_, _> =
            htpasswd::parse(&auth.users).flatten().map(|(name, hash)| (name.into(), hash)).collect();
        let secret = auth.secret.as_deref().unwrap_or_default();
        let problem = match htpasswd::parse(&auth.users).find_map(Result::err) {
            Some(line) => Some(format!("line {line} of the secret {secret} is not {}", htpasswd::FORM)),
            None => users.is_empty().then(|| format!("the secret {secret} is missing, or has no users")),
        };
        let challenge = format!("Basic realm=\"{}\"", auth.realm.as_deref().unwrap_or("Restricted"));
        Self {
            users,
            challenge: challenge.try_into().unwrap_or(HeaderValue::from_static("Basic")),
            user_header: auth.user_header.as_ref().and_then(|name| name.parse().ok()),
            accepted: RwLock::default(),
            turn: Mutex::default(),
            problem,
        }
    }

    /// Returns whether the request's password has been right before, and then adds the name of its user.
    pub(crate) fn recognize(&self, headers: &mut HeaderMap) -> bool {
        let mut values = headers.get_all(AUTHORIZATION).iter();
        // A backend might believe a second one.
        let only = values.next().filter(|_| values.next().is_none());
        let accepted = self.accepted.read();
        let Some(user) = only.and_then(|value| accepted.get(value)) else { return false };
        if let Some(name) = &self.user_header {
            headers.insert(name, user.clone());
        }
        true
    }

    /// Checks a password that was not recognized.
    pub async fn check(&self, headers: &mut HeaderMap) -> Result<(), Refusal> {
        let any = self.users.values().next().ok_or(NO_USERS)?;
        let wrong = || Refusal::with_header(WRONG, PageKind::Error, WWW_AUTHENTICATE, self.challenge.clone());
        let (name, password) = headers.get(AUTHORIZATION).and_then(credentials).ok_or_else(wrong)?;
        let _turn = timeout(AUTH_TIMEOUT, self.turn.lock()).await.or(Err(BUSY))?;
        // A browser sends several requests at once.
        if self.recognize(headers) {
            return Ok(());
        }
        let hasher = HASHER.lock().await;
        // An unknown name takes as long as a known one.
        let hash = self.users.get(&name).unwrap_or(any).clone();
        let verified = spawn_blocking(move || {
            let _until_done = hasher;
            crypt::verify(&password, &hash)
        });
        if verified.await.unwrap_or(false) && self.users.contains_key(&name) {
            let user = HeaderValue::try_from(name).or(Err(WRONG))?;
            // A clone would keep the connection's whole buffer.
            let value = HeaderValue::from_bytes(headers[AUTHORIZATION].as_bytes()).or(Err(WRONG))?;
            let mut accepted = self.accepted.write();
            // The same password can be written in many ways.
            if accepted.len() >= 4 * self.users.len() {
                accepted.clear();
            }
            accepted.insert(value, user);
        }
        if self.recognize(headers) { Ok(()) } else { Err(wrong()) }
    }
}

fn credentials(value: &HeaderValue) -> Option<(String, Vec<u8>)> {
    let text = value.to_str().ok().filter(|text| text.len() <= CREDENTIALS_BYTES_MAX)?;
    let (_, encoded) = text.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok()?;
    let (name, rest) = decoded.split_at(decoded.iter().position(|byte| *byte == b':')?);
    Some((str::from_utf8(name).ok()?.to_owned(), rest[1..].to_vec()))
}
