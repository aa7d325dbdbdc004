//! Published ports and domains, which both become routes.

use std::net::IpAddr;

use serde_json::{Value, json};
use spec::app::{PortSelector, Publication, RouteDefinition};

use super::definition::{PortMapping, Route};
use super::draft::{AppDraft, push_unique};
use super::setting::Setting;

const PORT: &str = "a port from 1 to 65535";

pub(super) fn read(draft: &mut AppDraft<'_>) {
    let service = draft.service.clone();
    if !draft.has_network() {
        draft.app.port_definitions = Some([]);
        service.get("expose").accept();
        service.get("ports").ignore("with this network_mode nothing is published, as under Compose");
        return ["x-routes", "x-ports"]
            .iter()
            .for_each(|key| service.get(key).refuse("it needs the project's network"));
    }
    draft.app.container.port_mappings = Some(Vec::new());
    if service.get("network_mode").text().is_some_and(|mode| mode.contains(':')) {
        service.get("expose").accept();
        let keys = ["ports", "x-routes", "x-ports"].map(|key| service.get(key));
        return keys.iter().for_each(|key| key.refuse("put it on the service whose network this one uses"));
    }
    service.get("ports").items().iter().for_each(|port| read_port(draft, port));
    // All ports are open within the project. An exposed one is what a domain leads to unless it names another.
    for exposed in service.get("expose").texts() {
        exposed.trim_end_matches("/tcp").parse().into_iter().for_each(|port| _ = declare(draft, port, "tcp"));
    }
    service.get("x-routes").items().iter().for_each(|route| read_route(draft, route));
    service.get("x-ports").items().iter().for_each(|port| read_uncloud_port(draft, port));
    // The masters read Traefik's labels, and look for their ports among those of the app.
    let labels = draft.app.labels.iter();
    let is_port = |key: &str| {
        key == "traefik.port"
            || key.starts_with("traefik.http.") && key.ends_with(".loadbalancer.server.port")
    };
    let labelled = labels.filter(|(key, _)| is_port(&key.to_ascii_lowercase()));
    let labelled: Vec<u16> = labelled.filter_map(|(_, port)| port.parse().ok()).collect();
    labelled.into_iter().for_each(|port| _ = declare(draft, port, "tcp"));
}

/// Takes back the published ports of a service that has only internal networks.
pub(super) fn unpublish(draft: &mut AppDraft<'_>) {
    draft.service.get("ports").ignore("on internal networks nothing is published, as under Compose");
    draft.app.routes.retain(|route| !matches!(route, Route::Derived(route) if route.publish.is_some()));
    mappings(draft).iter_mut().for_each(|mapping| mapping.host_port = None);
}

/// Gives the app a port of its container, and returns the name of that.
fn declare(draft: &mut AppDraft<'_>, port: u16, protocol: &str) -> String {
    let name = format!("{protocol}-{port}");
    if !mappings(draft).iter().any(|mapping| mapping.name == name) {
        mappings(draft).push(PortMapping {
            name: name.clone(),
            container_port: port,
            protocol: protocol.to_owned(),
            host_port: None,
        });
    }
    name
}

fn mappings<'d>(draft: &'d mut AppDraft<'_>) -> &'d mut Vec<PortMapping> {
    draft.app.container.port_mappings.get_or_insert_default()
}

fn read_port(draft: &mut AppDraft<'_>, port: &Setting<'_>) {
    ["name", "app_protocol", "mode"].iter().for_each(|key| port.get(key).accept());
    if port.get("mode").text().is_some_and(|mode| mode == "host") && !draft.is_global() {
        port.warn("is also open on the machines without a task, which forward it");
    }
    let text = |key| port.get(key).text().unwrap_or_default();
    let (address, published, protocol) = (text("host_ip"), text("published"), text("protocol"));
    let Some(target) = port.get("target").parsed(PORT) else { return };
    let first = published.split('-').next().unwrap_or_default();
    if first != published {
        port.warn(format!("publishes {first}, the first port of the range, for all tasks"));
    }
    publish(draft, port, &address, first, target, &protocol);
}

fn publish(
    draft: &mut AppDraft<'_>,
    at: &Setting<'_>,
    address: &str,
    port: &str,
    target: u16,
    protocol: &str,
) {
    let protocol = match protocol {
        "" | "tcp" => "tcp",
        "udp" => "udp",
        _ => return at.refuse("the protocols are tcp and udp"),
    };
    let scope = match address.trim_matches(['[', ']']).parse::<IpAddr>() {
        _ if address.is_empty() => Publication::All,
        Ok(address) if address.is_unspecified() => Publication::All,
        Ok(address) if address.is_loopback() => Publication::Loopback,
        _ => return at.refuse("machines have different addresses, so write 127.0.0.1 or none"),
    };
    if scope == Publication::Loopback && !["127.0.0.1", "::1"].contains(&address.trim_matches(['[', ']'])) {
        at.warn("is published on 127.0.0.1");
    }
    let name = declare(draft, target, protocol);
    match port.parse::<u16>() {
        Ok(port @ 1..) => {
            let route = RouteDefinition {
                tcp_port: (protocol == "tcp").then_some(port),
                udp_port: (protocol == "udp").then_some(port),
                port: PortSelector::Name(name),
                publish: Some(scope),
                ..RouteDefinition::default()
            };
            push_unique(&mut draft.app.routes, Route::Derived(route.into()));
        }
        Err(_) if !port.is_empty() => at.reject(format!("must publish {PORT}")),
        _ if scope == Publication::Loopback => at.refuse("on 127.0.0.1 a published port needs a number"),
        _ => mappings(draft)
            .iter_mut()
            .filter(|mapping| mapping.name == name)
            .for_each(|mapping| mapping.host_port = Some(0)),
    }
}

/// Reads a host name, or a route whose `port` is the number of a port of the container.
fn read_route(draft: &mut AppDraft<'_>, setting: &Setting<'_>) {
    let mut route = match setting.value {
        Value::String(host) => json!({"host": host}),
        Value::Object(_) => super::extensions::typed("routes", json!([setting.value]))[0].take(),
        _ => return setting.reject("must be a host name, or a route such as {host: example.com, port: 80}"),
    };
    super::route_rules::check(setting, &mut route);
    if !route["redirect"].is_null() && route["port"].is_null() {
        return push_unique(&mut draft.app.routes, Route::Written(route));
    }
    let protocol = if route["udpPort"].is_null() { "tcp" } else { "udp" };
    let known = mappings(draft).iter().filter(|mapping| mapping.protocol == protocol);
    let known: Vec<String> = known.map(|mapping| mapping.name.clone()).collect();
    route["port"] = match (setting.get("port").parsed(PORT), &known[..]) {
        (Some(port), _) => declare(draft, port, protocol).into(),
        (None, [only]) => only.as_str().into(),
        _ => return setting.reject("needs `port`, the port on which the container listens"),
    };
    push_unique(&mut draft.app.routes, Route::Written(route));
}

/// Reads `HOST[/PATH]:PORT[/https]` or `[ADDRESS:]PORT:PORT[/udp]@host`.
fn read_uncloud_port(draft: &mut AppDraft<'_>, setting: &Setting<'_>) {
    const FORMS: &str = "must be like example.com:80/https or 127.0.0.1:5432:5432@host";
    let text = setting.text().unwrap_or_default();
    let Some((outside, inside)) = text.trim_end_matches("@host").rsplit_once(':') else {
        return setting.reject(FORMS);
    };
    let (target, protocol) = inside.split_once('/').unwrap_or((inside, ""));
    let Ok(target) = target.parse() else { return setting.reject(FORMS) };
    let (address, port) = outside.rsplit_once(':').unwrap_or(("", outside));
    if port.parse::<u16>().is_ok() {
        return publish(draft, setting, address, port, target, protocol);
    }
    if !address.is_empty() || !["", "http", "https"].contains(&protocol) {
        return setting.reject(FORMS);
    }
    let (host, path) = outside.split_at(outside.find('/').unwrap_or(outside.len()));
    let route = RouteDefinition {
        host: Some(host.to_ascii_lowercase()),
        path: (!path.is_empty()).then(|| path.to_owned()),
        port: PortSelector::Name(declare(draft, target, "tcp")),
        http_only: protocol == "http",
        ..RouteDefinition::default()
    };
    push_unique(&mut draft.app.routes, Route::Derived(route.into()));
}
