//! Describes the routes of apps, and their maintenance.

use std::collections::BTreeMap;

use api::{RouteCertificateInfo, RouteInfo, RouteList};
use base::time::Timestamp;
use client::MasterClient;

use super::ids::url_segment;
use crate::args::{RED, YELLOW};
use crate::output::table::{paint, table, text, time_until};
use crate::output::terminal;

pub(crate) const NO_INGRESS: &str = "no connected agent runs an ingress; start one with --ingress. The ingress of a stopped agent keeps its last routes";

/// Number of backends that are named below a route, so that they fit one line.
const BACKENDS_SHOWN: usize = 3;

/// Number of URLs that a deployment prints, so that its result stays on the screen.
const URLS_SHOWN: usize = 20;

pub(crate) fn routes_path(id: &str) -> String {
    format!("/v1/routes?id={}", url_segment(id))
}

/// Lists the apps and groups under maintenance. The status is worth showing without them, so errors are ignored.
pub(crate) async fn maintenance_lines(master: &MasterClient) -> Vec<String> {
    let line =
        |id: &String| format!("{}: {id}; {}", paint(YELLOW, "under maintenance"), maintenance_effect(id));
    routes_now(master, "/").await.maintenance.iter().map(line).collect()
}

/// Returns no routes unless the masters respond immediately and know routes.
async fn routes_now(master: &MasterClient, id: &str) -> RouteList {
    client::from_json(&master.text_now(&routes_path(id)).await.unwrap_or_default()).unwrap_or_default()
}

fn maintenance_effect(id: &str) -> String {
    format!("visitors get 503 until `clusterctl maintenance-mode disable {id}`")
}

pub(crate) fn maintenance_note(route: &RouteInfo) -> Option<String> {
    route.maintenance.as_deref().filter(|_| route.redirect.is_none()).map(maintenance_effect)
}

/// Formats routes as a table, with their backends and problems below each.
pub(crate) fn route_lines(routes: &[RouteInfo], now: Timestamp) -> Vec<String> {
    let mut rows = table(&["URL", "APP", "BACKENDS", "CERTIFICATE"]);
    let mut unsaid = urls_by_note(routes);
    for route in routes {
        let count = route.backend_count.to_string();
        rows.add_row([
            route.url.clone(),
            route.app.clone(),
            if route.redirect.is_some() {
                "-".to_owned()
            } else if route.backend_count == 0 {
                paint(RED, &count)
            } else {
                count
            },
            text(route.certificate.as_ref().map(|certificate| certificate_cell(certificate, now))),
        ]);
        let shown = &route.backends[..route.backends.len().min(BACKENDS_SHOWN)];
        let more = if shown.len() < route.backend_count { " ..." } else { "" };
        rows.add_note(
            &route
                .redirect
                .as_ref()
                .map_or(shown.join(" ") + more, |target| format!("redirects to {target}")),
        );
        let rules = (!route.rules.is_empty()).then(|| format!("rules: {}", route.rules.join(", ")));
        rules.iter().chain(&route.problem).for_each(|note| rows.add_note(note));
        for note in shared_notes(route) {
            match unsaid.remove(&note).as_deref() {
                Some([_]) => rows.add_note(&note),
                Some([_, others @ ..]) => rows.add_note(&format!("{note} (also for {})", others.join(", "))),
                _ => {}
            }
        }
    }
    rows.lines(&[2], r#"no routes; add "routes": [{"host": "shop.example.com"}] to an app"#)
}

fn certificate_cell(certificate: &RouteCertificateInfo, now: Timestamp) -> String {
    let source = text(certificate.source.as_ref());
    match certificate.expires_at {
        None => paint(YELLOW, "pending"),
        Some(end) if end <= now => paint(RED, &format!("{source}, expired")),
        end => format!("{source}, expires {}", time_until(end, now)),
    }
}

/// Returns the notes that many routes tend to have in common, and that are therefore printed once.
fn shared_notes(route: &RouteInfo) -> impl Iterator<Item = String> {
    let certificate = route.certificate.as_ref().and_then(|certificate| certificate.problem.clone());
    maintenance_note(route).into_iter().chain(certificate)
}

fn urls_by_note(routes: &[RouteInfo]) -> BTreeMap<String, Vec<&str>> {
    let mut urls = BTreeMap::<_, Vec<_>>::new();
    for route in routes {
        shared_notes(route).for_each(|note| urls.entry(note).or_default().push(route.url.as_str()));
    }
    urls
}

/// Prints the URLs of apps that were deployed, after what keeps them from working. `apps` are absolute ids.
pub(crate) async fn print_urls(master: &MasterClient, apps: &[String]) {
    let id = if let [only] = apps { only.as_str() } else { "/" };
    // The deployment has succeeded, whether or not the masters answer now or know routes.
    let mut list = routes_now(master, id).await;
    list.routes.retain(|route| apps.contains(&route.app));
    let warn = |warning: &str| terminal::print_error(&format!("{}: {warning}", paint(YELLOW, "warning")));
    if !list.routes.is_empty() && list.ingresses.is_empty() {
        warn(NO_INGRESS);
    }
    for ingress in list.ingresses.iter().filter(|_| !list.routes.is_empty()) {
        ingress
            .problems
            .iter()
            .for_each(|problem| warn(&format!("the ingress on {} {problem}", ingress.host)));
    }
    let shown = &list.routes[..list.routes.len().min(URLS_SHOWN)];
    for route in shown {
        route.problem.iter().for_each(|problem| warn(&format!("{}: {problem}", route.app)));
    }
    for (note, urls) in urls_by_note(shown) {
        warn(&format!("{}: {note}", urls.join(", ")));
    }
    for route in shown.iter().filter(|route| route.problem.is_none()) {
        terminal::print(&format!("{} is at {}", route.app, route.url));
    }
    let is_port = |url: &str| (url.starts_with("tcp:") || url.starts_with("udp:")) && !url.contains("//127.");
    if shown.iter().any(|route| is_port(&route.url))
        && list.ingresses.len() > 1
        && list.ingresses.iter().any(|it| it.has_firewall)
    {
        terminal::print_error(
            "a firewall may block such ports on some machines; `clusterctl machines check` prints the rules that they lack",
        );
    }
    if shown.len() < list.routes.len() {
        terminal::print(&format!("and {} more in `clusterctl routes`", list.routes.len() - shown.len()));
    }
}
