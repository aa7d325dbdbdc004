//! Cross-origin requests. A browser first sends a preflight, which never has credentials.

use hyper::Method;
use hyper::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, HeaderMap, HeaderValue, ORIGIN, VARY,
};
use hyper::http::request::Parts;

use super::LiveRules;

pub(crate) fn is_preflight(head: &Parts) -> bool {
    head.method == Method::OPTIONS
        && head.headers.contains_key(ORIGIN)
        && head.headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD)
}

impl LiveRules {
    /// Adds the headers of the rule to the response for a page at `origin`.
    pub(crate) fn add_cors(&self, headers: &mut HeaderMap, origin: Option<&HeaderValue>, is_preflight: bool) {
        for (name, value) in &self.cors {
            if name == ACCESS_CONTROL_ALLOW_ORIGIN {
                let mut listed = value.to_str().unwrap_or_default().split(',').map(str::trim);
                let allowed =
                    listed.find(|listed| *listed == "*" || origin.is_some_and(|origin| origin == listed));
                if let Some(allowed) = allowed.and_then(|allowed| allowed.parse().ok()) {
                    headers.insert(name, allowed);
                }
                headers.append(VARY, HeaderValue::from_static("Origin"));
            } else if is_preflight
                || name == ACCESS_CONTROL_ALLOW_CREDENTIALS
                || name == ACCESS_CONTROL_EXPOSE_HEADERS
            {
                headers.insert(name, value.clone());
            }
        }
    }
}
