//! Parses `routes`.

use base::limits::ROUTE_TIMEOUT_SECONDS_MAX;

use super::grammar::*;
use super::json::JsonNode;
use crate::app::model::{PortSelector, Publication, RouteDefinition};

const PUBLICATIONS: &[(&str, Publication)] =
    &[("all", Publication::All), ("loopback", Publication::Loopback)];

pub(in crate::app) fn routes(node: JsonNode<'_>) -> Option<Vec<RouteDefinition>> {
    node.list(route)
}

fn route(node: JsonNode<'_>) -> Option<RouteDefinition> {
    let route = node.object()?;
    route.describes("a route");
    let flag = |name| route.optional(name, JsonNode::flag) == Some(true);
    let listened = |name| route.optional(name, |node| u16::try_from(node.int(1, 65_535)?).ok());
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
        timeout_seconds: route.optional("timeoutSeconds", |node| node.int(1, ROUTE_TIMEOUT_SECONDS_MAX)),
        certificate: route.optional("certificate", short_text),
    })
}

fn selector(node: JsonNode<'_>) -> Option<PortSelector> {
    match node.value().is_string() {
        true => short_text(node).map(PortSelector::Name),
        false => port(node).map(PortSelector::Index),
    }
}
