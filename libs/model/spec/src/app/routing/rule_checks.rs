//! Checks the rules of a route, whether they come from fields or from labels.

use routes::{AuthUrl, RouteRules, htpasswd};

use super::is_host;
use crate::limits::ROUTE_RULES_BYTES_MAX;
use crate::validation::violation::{Violation, shortened};

/// With other values, the two ends of a connection would disagree about where a message ends.
const FRAMING: [&str; 6] =
    ["connection", "content-length", "keep-alive", "te", "transfer-encoding", "upgrade"];
const NAME: &str = "must be the name of a header, and not one of the connection such as Content-Length";

/// Returns what is wrong, with paths that begin at the route.
pub(in crate::app) fn violations(rules: &RouteRules) -> Vec<Violation> {
    let mut found = Vec::new();
    let mut require = |holds: bool, path: &str, message: &str| {
        found.extend((!holds).then(|| Violation::new(path, message)));
    };
    if serde_json::to_vec(rules).map_or(0, |json| json.len()) > ROUTE_RULES_BYTES_MAX {
        return vec![Violation::new("", format!("must have at most {ROUTE_RULES_BYTES_MAX} bytes of rules"))];
    }
    if let Some(target) = &rules.redirect {
        let is_valid = is_one_host(target) || is_url(target) && !target.contains('?');
        require(is_valid, "/redirect", "must be a host such as example.com, or a URL without a query");
    }
    require(
        rules.allow.as_ref().is_none_or(|list| !list.is_empty()),
        "/allow",
        "must list at least one address",
    );
    if let Some(auth) = &rules.basic_auth {
        let has_users = htpasswd::parse(&auth.users).next().is_some();
        require(auth.secret.is_some() != has_users, "/basicAuth", "must have either secret or users");
        let message = format!("must be {}", htpasswd::FORM);
        require(htpasswd::parse(&auth.users).all(|user| user.is_ok()), "/basicAuth/users", &message);
        let is_realm = |realm: &str| is_value(realm) && !realm.contains(['"', '\\']);
        require(
            auth.realm.as_deref().is_none_or(is_realm),
            "/basicAuth/realm",
            "must be one line without quotes",
        );
        require(auth.user_header.as_deref().is_none_or(is_name), "/basicAuth/userHeader", NAME);
    }
    if let Some(auth) = &rules.forward_auth {
        require(is_url(&auth.url), "/forwardAuth/url", "must be a URL such as http://login:4180/");
        for (n, name) in auth.copy_headers.iter().enumerate() {
            require(is_name(name), &format!("/forwardAuth/copyHeaders({n})"), NAME);
        }
    }
    for (key, headers) in
        [("requestHeaders", &rules.request_headers), ("responseHeaders", &rules.response_headers)]
    {
        for (name, value) in headers {
            let path = format!("/{key}/{}", shortened(name));
            require(is_name(name), &path, NAME);
            require(is_value(value), &path, "must be one line without control characters");
        }
    }
    found
}

fn is_one_host(text: &str) -> bool {
    is_host(text) && !text.starts_with('*')
}

fn is_url(text: &str) -> bool {
    AuthUrl::parse(text).is_some_and(|url| is_one_host(url.host))
}

fn is_name(text: &str) -> bool {
    !text.is_empty()
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
        && !FRAMING.iter().any(|name| text.eq_ignore_ascii_case(name))
}

fn is_value(text: &str) -> bool {
    !text.contains(char::is_control)
}
