//! An allow list, a password and two headers, in the configuration of each proxy.

use serde_json::{Value, json};

/// For `ann:secret`.
pub(super) const AUTHORIZATION: &str = "Authorization: Basic YW5uOnNlY3JldA==";
const BCRYPT: &str = "$2b$10$abcdefghijklmnopqrstuuqflPDzB6gcMhKa1rZqKiun2YGL5sa2u";
/// Traefik caches no passwords, so it gets the cheapest hash.
const SHA_1: &str = "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=";
const ALLOWED: [&str; 2] = ["10.0.0.0/8", "127.0.0.1/32"];

pub(super) fn gantry() -> Box<routes::RouteRules> {
    Box::new(routes::RouteRules {
        allow: ALLOWED.into_iter().map(routes::parse_network).collect(),
        basic_auth: Some(routes::BasicAuth { users: format!("ann:{BCRYPT}"), ..Default::default() }),
        request_headers: [("x-stage".to_owned(), "test".to_owned())].into(),
        response_headers: [("x-frame-options".to_owned(), "deny".to_owned())].into(),
        ..Default::default()
    })
}

/// Returns the routes that come before that of the backend.
pub(super) fn caddy() -> [Value; 2] {
    let basic = json!({"accounts": [{"username": "ann", "password": BCRYPT}], "hash_cache": {}});
    [
        json!({"match": [{"not": [{"remote_ip": {"ranges": ALLOWED}}]}], "handle": [{"handler": "static_response", "status_code": 403}]}),
        json!({"handle": [{"handler": "authentication", "providers": {"http_basic": basic}},
            {"handler": "headers", "request": {"set": {"X-Stage": ["test"]}}, "response": {"set": {"X-Frame-Options": ["deny"]}}}]}),
    ]
}

/// Returns middlewares, of which `rules` applies the others.
pub(super) fn traefik() -> Value {
    json!({
        "rules": {"chain": {"middlewares": ["allow", "password", "headers"]}},
        "allow": {"ipAllowList": {"sourceRange": ALLOWED}},
        "password": {"basicAuth": {"users": [format!("ann:{SHA_1}")]}},
        "headers": {"headers": {"customRequestHeaders": {"X-Stage": "test"}, "customResponseHeaders": {"X-Frame-Options": "deny"}}},
    })
}
