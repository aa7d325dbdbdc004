//! The rules of a route in effect. They outlast tables, and with them the counts of clients and the checked passwords.

pub mod compression;
pub mod cors;
mod crypt;
mod forward_auth;
mod passwords;
pub mod rate_limit;
pub mod side_doors;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Instant;

use hyper::StatusCode;
use hyper::header::{HeaderMap, HeaderName, HeaderValue, RETRY_AFTER, STRICT_TRANSPORT_SECURITY};
use routes::{PageKind, RouteRules};

use self::forward_auth::AuthService;
use self::passwords::Passwords;
use self::rate_limit::RateLimiter;
use crate::headers::{OwnAnswer, remove_in_any_spelling};
use crate::pages::Refusal;

const NOT_ALLOWED: OwnAnswer = OwnAnswer(StatusCode::FORBIDDEN, "This site is not open to your address.");
const TOO_MANY: OwnAnswer = OwnAnswer(StatusCode::TOO_MANY_REQUESTS, "Please wait a moment, and try again.");

pub struct LiveRules {
    pub written: RouteRules,
    limiter: Option<RateLimiter>,
    pub passwords: Option<Passwords>,
    pub auth_service: Option<AuthService>,
    cors: Vec<(HeaderName, HeaderValue)>,
    request_headers: Vec<(HeaderName, HeaderValue)>,
    response_headers: Vec<(HeaderName, HeaderValue)>,
}

impl LiveRules {
    pub fn new(rules: &RouteRules, workers: usize) -> Self {
        let parsed = |headers: &BTreeMap<String, String>| {
            headers
                .iter()
                .filter_map(|(name, value)| Some((name.parse().ok()?, value.parse().ok()?)))
                .collect()
        };
        Self {
            limiter: rules.rate_limit.map(|limit| RateLimiter::new(limit, Instant::now())),
            passwords: rules.basic_auth.as_ref().map(Passwords::new),
            auth_service: rules.forward_auth.as_ref().map(|auth| AuthService::new(auth, workers)),
            cors: parsed(&rules.cors),
            request_headers: parsed(&rules.request_headers),
            response_headers: parsed(&rules.response_headers),
            written: rules.clone(),
        }
    }

    /// Returns what keeps rightful users out.
    pub fn problem(&self) -> Option<String> {
        let of_passwords = self.passwords.as_ref().and_then(|passwords| passwords.problem.clone());
        of_passwords.or_else(|| self.auth_service.as_ref()?.problem())
    }

    /// Applies the allow list and the rate limit.
    pub fn admit(&self, client: IpAddr) -> Result<(), Refusal> {
        if self
            .written
            .allow
            .as_ref()
            .is_some_and(|list| !list.iter().any(|network| network.contains(&client)))
        {
            return Err(NOT_ALLOWED.into());
        }
        let Some(limiter) = &self.limiter else { return Ok(()) };
        limiter.take(client, Instant::now()).map_err(|wait| {
            let seconds = wait.as_secs_f64().ceil() as u64;
            Refusal::with_header(TOO_MANY, PageKind::Error, RETRY_AFTER, seconds.into())
        })
    }

    pub(crate) fn edit_request(&self, headers: &mut HeaderMap) {
        self.request_headers.iter().for_each(|(name, _)| remove_in_any_spelling(headers, name));
        for (name, value) in self.request_headers.iter().filter(|(_, value)| !value.is_empty()) {
            headers.insert(name, value.clone());
        }
    }

    pub(crate) fn edit_response(&self, headers: &mut HeaderMap, is_https: bool) {
        for (name, value) in &self.response_headers {
            if value.is_empty() {
                headers.remove(name);
            } else if is_https || name != STRICT_TRANSPORT_SECURITY {
                headers.insert(name, value.clone());
            }
        }
    }
}
