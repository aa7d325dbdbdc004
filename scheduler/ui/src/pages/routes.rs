//! The page of the load balancer: routes with their backends and certificates, and the ingress machines.

use api::{IngressInfo, RouteInfo};
use base::ids::{AppId, GroupId};
use maud::{Markup, html};
use views::json::ingress::{route_list, routes_of_app};

use crate::context::PageContext;
use crate::parts::action::{Action, ActionField, FieldInput, FieldTarget, actions, buttons};
use crate::parts::elements::TableColumn::Text;
use crate::parts::elements::{TableRow, badge, empty, list_page, sentence, table, until};
use crate::parts::heading::Masthead;
use crate::parts::layout::Page;
use crate::route::segment;

/// Number of backends that are named of a route.
const BACKENDS_SHOWN: usize = 3;

/// Returns the page.
pub(super) fn page(context: &PageContext<'_>) -> Page {
    let list = route_list(context.state, &GroupId::root(), context.measured, context.now);
    let shown = list_page(&list.routes, "/ui/routes", context.query);
    let content = html! {
        (Masthead::named("Routes").with_tools(buttons(context.principal, &[begin_maintenance("")])))
        @for id in &list.maintenance {
            section data-key={ "maintenance " (id) } {
                p { (badge("orange", "maintenance")) " " (id) }
                (actions(context.principal, &[end_maintenance(id)]))
            }
        }
        section data-key="routes" {
            @if list.routes.is_empty() {
                (empty("No routes yet", html! {
                    "A route gives an app a URL. " a href="/docs/load-balancing" { "Put an app on a domain" }
                }))
            } @else {
                (route_table(context, shown.items))
                (shown.links)
                p { a href="/ui/requests" { "Requests, errors and latency" } }
            }
        }
        section data-key="ingresses" aria-labelledby="ingresses" {
            h2 #ingresses { "Ingress machines" }
            @if context.measured.ingresses.is_none() {
                p { "Unavailable without the leader." }
            } @else if list.ingresses.is_empty() {
                p { (sentence("No agent serves routes. Start one with `--ingress`.")) }
            } @else {
                (table(&[Text("Host"), Text("HTTP"), Text("HTTPS"), Text("State")], list.ingresses.iter().map(ingress_row)))
            }
        }
        section data-key="settings" {
            @let settings = views::json::ingress::ingress_settings(context.state);
            @for (name, values) in [("Trusted proxies", settings.trusted_proxies), ("PROXY protocol from", settings.proxy_protocol)] {
                @if let Some(values) = values.filter(|values| !values.is_empty()) { p { (name) ": " (values.join(", ")) } }
            }
            @if let Some(host) = &context.state.certificates.ingress.api_host { p { "Web UI and API: " (host) } }
        }
        p.command data-key="command" { code { "clusterctl routes" } }
    };
    Page::new("Routes", "app: agent:", content)
}

/// Returns the section for the page of an app; nothing if it has no routes.
pub(super) fn of_app(context: &PageContext<'_>, app: &AppId) -> Markup {
    let routes = routes_of_app(context.state, app, context.measured, context.now);
    html! {
        @if !routes.is_empty() {
            section data-key="routes" aria-labelledby="routes" {
                h2 #routes { "Routes" }
                (route_table(context, &routes))
                p { a href={ "/ui/requests?path=" (app) } { "Requests, errors and latency" } }
                (actions(context.principal, &[match context.state.maintenance_of(app) {
                    Some((id, _)) => end_maintenance(id.as_str()),
                    None => begin_maintenance(app.as_str()),
                }]))
            }
        }
    }
}

fn begin_maintenance(id: &str) -> Action {
    let field =
        |example, name, label| ActionField::new(FieldTarget::Query, FieldInput::Line(example), name, label);
    let effect = "Visitors get a page with the status 503. Tasks keep running.";
    Action::new(
        "Maintenance",
        effect,
        "PUT",
        "/v1/maintenance".to_owned(),
        "clusterctl maintenance-mode enable {id}".to_owned(),
    )
    .with(field("/shop", "id", "App or group").with_value(id))
    .with(field("203.0.113.7,10.0.0.0/8", "allow", "Allowed addresses").optional("--allow"))
}

fn end_maintenance(id: &str) -> Action {
    let url = format!("/v1/maintenance?id={id}");
    Action::new(
        "End maintenance",
        format!("Serves {id} again."),
        "DELETE",
        url,
        format!("clusterctl maintenance-mode disable {id}"),
    )
}

fn route_table(context: &PageContext<'_>, routes: &[RouteInfo]) -> Markup {
    let columns = [Text("URL"), Text("App"), Text("Backends"), Text("Certificate")];
    table(&columns, routes.iter().map(|route| route_row(context, route)))
}

/// Whether a browser can open a route.
pub(super) fn is_link(route: &RouteInfo) -> bool {
    route.url.starts_with("http") && !route.url.contains('*') && route.problem.is_none()
}

fn route_row(context: &PageContext<'_>, route: &RouteInfo) -> TableRow {
    let url = html! { @if is_link(route) { a href=(route.url) { (route.url) } } @else { (route.url) } };
    let url = html! { (url) @for rule in &route.rules { " " code { (rule) } } };
    let backends = html! {
        @if let Some(problem) = &route.problem {
            (badge("red", "not served")) " " (sentence(problem))
        } @else if let Some(target) = &route.redirect {
            "redirects to " (target)
        } @else if route.maintenance.is_some() {
            (badge("orange", "maintenance"))
        } @else if route.backend_count == 0 {
            (badge("red", "none ready"))
        } @else {
            (badge("green", &format!("{} ready", route.backend_count)))
            @for backend in route.backends.iter().take(BACKENDS_SHOWN) { " " code { (backend) } }
        }
    };
    let certificate = html! {
        @if let Some(certificate) = &route.certificate {
            (certificate.source.as_deref().unwrap_or("pending"))
            @if let Some(end) = certificate.expires_at.filter(|end| *end > context.now) {
                ", expires " (until(end, context.now))
            }
            @if let Some(problem) = &certificate.problem { p { (sentence(problem)) } }
        }
    };
    let app = html! { a href={ "/ui/app" (route.app) } { (route.app) } };
    TableRow { key: format!("{} {}", route.app, route.url), cells: vec![url, app, backends, certificate] }
}

fn ingress_row(ingress: &IngressInfo) -> TableRow {
    let address = |address: &Option<String>| html! { @if let Some(address) = address { (address) } };
    let host = html! { a href={ "/ui/agent/" (segment(&ingress.agent_id)) } { (ingress.host) } };
    let state = html! {
        @if ingress.problems.is_empty() { (badge("green", "connected")) }
        @for problem in &ingress.problems { p { (badge("orange", "warning")) " " (problem) } }
    };
    TableRow {
        key: ingress.agent_id.clone(),
        cells: vec![host, address(&ingress.http), address(&ingress.https), state],
    }
}
