//! The requests that the load balancer has served: the traffic of each route, the last requests, and one with its task's lines.
//!
//! Only the agents have them. So the page is a frame with a filter, and its script keeps loading the rest from the leader
//! (`/ui/request-list`).

use api::{RequestDetails, RequestEntry, RequestSummary, RouteTraffic};
use maud::{Markup, html};
use views::request::query_params::QueryParams;

use crate::parts::elements::TableColumn::{Number, Text};
use crate::parts::elements::{TableRow, badge, sentence, table};
use crate::parts::heading::Masthead;
use crate::parts::layout::Page;
use crate::route::segment;

/// The number of requests in the list.
pub const REQUESTS_SHOWN: u32 = 100;

const FILTERS: [(&str, &str, &str); 6] = [
    ("path", "App or group", "/shop"),
    ("at", "Around (UTC)", "14:05"),
    ("since", "Or since", "such as 2h"),
    ("status", "Status", "504 or 4xx"),
    ("slowerThan", "Slower than (ms)", "1000"),
    ("id", "Id", "X-Request-Id"),
];

/// Returns the frame.
pub(super) fn page(query: &QueryParams) -> Page {
    let url = format!("/ui/request-list?{}", query.with("page", None).trim_start_matches('?'));
    let content = html! {
        (Masthead { crumb: html! { a href="/ui/routes" { "Routes" } }, ..Masthead::named("Requests") })
        form.filter data-key="filter" action="/ui/requests" {
            @for (name, label, example) in FILTERS {
                label { (label) " " input type="search" name=(name) placeholder=(example) value=[query.get(name)]; }
            }
            label { input type="checkbox" name="errors" value="true" checked[query.flag("errors", false)]; " Only errors" }
            button type="submit" { "Show" }
        }
        div data-key=(url) data-own data-load=(url) { p.quiet { "Asking the ingress machines..." } }
        p.command data-key="command" { code { "clusterctl requests" } }
    };
    Page::new("Requests", "", content)
}

/// Returns the traffic of the routes, and the last requests, which come oldest first.
pub fn request_list(summary: &RequestSummary, entries: &[RequestEntry]) -> String {
    let (gaps, requests): (Vec<_>, Vec<_>) = entries.iter().rev().partition(|entry| entry.gap.is_some());
    let mut gaps = Vec::from_iter(gaps.into_iter().map(|gap| &gap.text).chain(&summary.gaps));
    gaps.sort();
    gaps.dedup();
    let columns = [
        Text("Route"),
        Text("App"),
        Number("Requests"),
        Number("Per second"),
        Number("Errors"),
        Number("Median"),
        Number("95%"),
        Number("99%"),
    ];
    let content = html! {
        (gap_notes(gaps))
        section aria-labelledby="traffic" {
            h2 #traffic { "Traffic" }
            p.quiet { "From " (clock_time(&summary.since.to_string())) " to " (clock_time(&summary.until.to_string())) " UTC" }
            @if summary.routes.is_empty() { p { "No route has had a request." } }
            @else { (table(&columns, summary.routes.iter().map(route_row))) }
        }
        section aria-labelledby="last" {
            h2 #last { "Last requests" }
            @if requests.is_empty() { p { "No request matches." } } @else { (request_table(requests)) }
        }
    };
    content.into_string()
}

/// Returns one request with the lines of its task.
pub fn request_details(details: &RequestDetails) -> String {
    let request = &details.request;
    let content = html! {
        (gap_notes(&details.gaps))
        section aria-label="Request" {
            (request_table([request].into_iter().chain(&details.others)))
            p { "From " (request.client) " through " (request.host) ", with " (request.bytes) " bytes in the response." }
        }
        @if let Some(task) = &request.task {
            section.log aria-labelledby="lines" {
                h2 #lines { "Output of " a href={ "/ui/task/" (segment(task)) } { "its task" } }
                @if details.lines.is_empty() { p { "It wrote nothing at that time." } }
                @else {
                    pre tabindex="0" { @for line in &details.lines { (clock_time(&line.time)) " " (line.text) "\n" } }
                }
            }
        }
    };
    content.into_string()
}

/// Says why there is nothing to show.
pub fn request_refusal(reason: &str) -> String {
    html! { p role="alert" { (sentence(reason)) } }.into_string()
}

fn gap_notes<'a>(gaps: impl IntoIterator<Item = &'a String>) -> Markup {
    html! { @for gap in gaps { p { (badge("orange", "gap")) " " (gap) } } }
}

/// Shortens a time in RFC 3339 to whole seconds.
fn clock_time(time: &str) -> String {
    time.split(['.', 'Z']).next().unwrap_or_default().replace('T', " ")
}

fn duration(millis: f64) -> Markup {
    html! { (api::duration_text(millis)) }
}

fn route_row(route: &RouteTraffic) -> TableRow {
    let (name, app) = (route.route.as_deref().unwrap_or("no route"), route.app.as_deref().unwrap_or("/"));
    let errors = html! {
        @if route.errors > 0 { a href={ "/ui/requests?errors=true&path=" (segment(&app)) } { (route.errors) } } @else { "0" }
    };
    let cells = vec![
        html! { (name) },
        html! { @if let Some(app) = &route.app { a href={ "/ui/app" (app) } { (app) } } },
        html! { (route.requests) },
        html! { (format!("{:.2}", route.per_second)) },
        errors,
        duration(route.median_millis),
        duration(route.p95_millis),
        duration(route.p99_millis),
    ];
    TableRow { key: format!("{app} {name}"), cells }
}

fn request_table<'a>(requests: impl IntoIterator<Item = &'a RequestEntry>) -> Markup {
    let row = |request: &RequestEntry| {
        let status = request.status.to_string();
        let cells = vec![
            html! { a href={ "/ui/requests?id=" (segment(&request.id)) } { (clock_time(&request.time)) } },
            html! { @if request.is_error() { (badge("red", &status)) } @else { (status) } },
            duration(request.duration_millis),
            html! {
                (request.method) " " (request.domain) (request.path)
                @if let Some(error) = &request.error { br; span.quiet { (error) } }
            },
            html! { (request.app.as_deref().unwrap_or_default()) },
            html! { @if let Some(release) = request.release { (release) } },
        ];
        TableRow { key: format!("{} {}", request.time, request.id), cells }
    };
    let columns = [
        Text("Time (UTC)"),
        Text("Status"),
        Number("Duration"),
        Text("Request"),
        Text("App"),
        Number("Release"),
    ];
    table(&columns, requests.into_iter().map(row))
}

#[cfg(test)]
mod tests {
    use api::RequestLine;

    use super::*;

    #[test]
    fn text_of_visitors_and_tasks_stays_text() {
        let request =
            RequestEntry { path: "/<b>".into(), task: Some("t".into()), status: 500, ..Default::default() };
        let lines = vec![RequestLine { text: "<script>".into(), ..Default::default() }];
        let list = request_list(&RequestSummary::default(), std::slice::from_ref(&request));
        let one = request_details(&RequestDetails { request, lines, ..Default::default() });
        assert!(list.contains("/&lt;b&gt;") && one.contains("&lt;script&gt;"), "{list} {one}");
    }
}
