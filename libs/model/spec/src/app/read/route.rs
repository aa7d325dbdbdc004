//! Parses `routes`.

use routes::{BasicAuth, ForwardAuth, RateLimit, RouteRules, parse_network};
use serde_json::Value;

use super::grammar::*;
use super::json::{JsonErrors, JsonNode};
use crate::app::model::{PortSelector, Publication, RouteDefinition};
use crate::limits::ROUTE_TIMEOUT_SECONDS_MAX;
use crate::validation::violation::Violations;

const PUBLICATIONS: &[(&str, Publication)] =
    &[("all", Publication::All), ("loopback", Publication::Loopback)];

pub(in crate::app) fn routes(node: JsonNode<'_>) -> Option<Vec<RouteDefinition>> {
    node.list(route)
}

/// Parses one entry by itself.
pub(in crate::app) fn single(value: &Value) -> Result<RouteDefinition, Violations> {
    let errors = JsonErrors::default();
    let parsed = route(JsonNode::root(value, &errors));
    errors.into_result(parsed)
}

fn route(node: JsonNode<'_>) -> Option<RouteDefinition> {
    let route = node.object()?;
    route.reject_others("routes[].", "a route", resembles_protection);
    let headers = |name| route.optional(name, |node| node.map(JsonNode::text)).unwrap_or_default();
    let flag = |name| route.optional(name, JsonNode::flag) == Some(true);
    let listened = |name| route.optional(name, |node| u16::try_from(node.int_within(1, 65_535)?).ok());
    Some(RouteDefinition {
        host: route.optional("host", JsonNode::text).map(|host| host.to_ascii_lowercase()),
        path: route.optional("path", JsonNode::text),
        tcp_port: listened("tcpPort"),
        udp_port: listened("udpPort"),
        publish: route.optional("publish", |node| node.choice(PUBLICATIONS)),
        port: route.optional("port", selector).unwrap_or_default(),
        strip_prefix: flag("stripPrefix"),
        http_only: flag("httpOnly"),
        sticky: flag("sticky"),
        http2: flag("http2"),
        timeout_seconds: route
            .optional("timeoutSeconds", |node| node.int_within(1, ROUTE_TIMEOUT_SECONDS_MAX)),
        certificate: route.optional("certificate", short_text),
        proxy_protocol: flag("proxyProtocol"),
        rules: RouteRules {
            redirect: route.optional("redirect", JsonNode::text),
            temporary_redirect: flag("temporaryRedirect"),
            allow: route.optional("allow", |node| node.list(network)),
            rate_limit: route.optional("rateLimit", rate_limit),
            basic_auth: route.optional("basicAuth", basic_auth),
            forward_auth: route.optional("forwardAuth", forward_auth),
            request_headers: headers("requestHeaders"),
            response_headers: headers("responseHeaders"),
            max_body_bytes: route.optional("maxBodyBytes", JsonNode::long),
            compress: flag("compress"),
            https: flag("https"),
            ..RouteRules::default()
        },
    })
}

/// Whether an unknown key may be meant to protect its route, which would be open if the key were ignored.
fn resembles_protection(key: &str) -> bool {
    const RULES: [&str; 6] = ["allow", "basicauth", "forwardauth", "ratelimit", "maxbodybytes", "publish"];
    const PARTS: [&str; 9] =
        ["allow", "auth", "limit", "maxbody", "whitelist", "deny", "passw", "users", "middleware"];
    let key: String = key.chars().filter(char::is_ascii_alphabetic).take(64).collect();
    let key = key.to_ascii_lowercase();
    key != "author" && PARTS.iter().any(|part| key.contains(part))
        || RULES.iter().any(|rule| strsim::osa_distance(&key, rule) <= 2)
}

fn network(node: JsonNode<'_>) -> Option<ipnet::IpNet> {
    let Some(text) = node.value().as_str() else { return node.text().and(None) };
    parse_network(text).or_else(|| node.error("must be an IP address, or a network such as 10.0.0.0/8"))
}

fn rate_limit(node: JsonNode<'_>) -> Option<RateLimit> {
    let limit = node.object()?;
    limit.reject_others("routes[].rateLimit.", "a rate limit", |_| true);
    let amount = |node: JsonNode<'_>| node.int_within(1, 1_000_000);
    let seconds = limit.optional("seconds", amount).unwrap_or(1);
    let burst = limit.optional("burst", amount);
    let requests = limit.required("requests", amount)?;
    Some(RateLimit { requests, seconds, burst: burst.unwrap_or(requests) })
}

fn basic_auth(node: JsonNode<'_>) -> Option<BasicAuth> {
    let auth = node.object()?;
    auth.reject_others("routes[].basicAuth.", "basic authentication", |_| true);
    Some(BasicAuth {
        secret: auth.optional("secret", short_text),
        users: auth.optional("users", JsonNode::text).unwrap_or_default(),
        realm: auth.optional("realm", short_text),
        user_header: auth.optional("userHeader", short_text),
    })
}

fn forward_auth(node: JsonNode<'_>) -> Option<ForwardAuth> {
    let auth = node.object()?;
    auth.reject_others("routes[].forwardAuth.", "forward authentication", |_| true);
    let copy_headers = auth.optional("copyHeaders", |node| node.list(short_text)).unwrap_or_default();
    Some(ForwardAuth { url: auth.required("url", JsonNode::text)?, copy_headers })
}

fn selector(node: JsonNode<'_>) -> Option<PortSelector> {
    match node.value().is_string() {
        true => short_text(node).map(PortSelector::Name),
        false => port(node).map(PortSelector::Index),
    }
}
