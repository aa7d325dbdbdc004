//! `clusterctl requests`: what the load balancer has served, on all machines.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use api::{RequestDetails, RequestEntry, RequestSummary, duration_text};
use base::time::Timestamp;
use client::MasterClient;
use futures_util::StreamExt;
use serde_json::Value;
use tokio::time::sleep;

use crate::args::Output;
use crate::args::requests::RequestsArgs;
use crate::lookups::ids::url_segment;
use crate::output::listing::Listing;
use crate::output::requests::{local_time, request_heads, request_line};
use crate::output::table::{table, text};
use crate::output::terminal::{self, printable};

const TAIL: u32 = 50;
/// After an interruption, the search begins this long before the last request that was printed: other machines may have been later.
const OVERLAP_MILLIS: u64 = 5_000;
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);
const ANSWER_BYTES_MAX: usize = 64 << 20;
const INCOMPLETE: &str = "the output is incomplete; the messages above say what is missing";

/// Runs `requests`.
pub async fn run(master: &MasterClient, output: Output, args: &RequestsArgs) -> anyhow::Result<()> {
    let filter = query(args, args.since.clone(), None);
    if let Some(id) = &args.id {
        let answer = fetch(master, &format!("/v1/requests/{}?{filter}", url_segment(id.trim()))).await?;
        Listing::of(output, answer, |details: RequestDetails| detail_lines(&details))?.print()
    } else if args.summary {
        let answer = fetch(master, &format!("/v1/request-summary?{filter}")).await?;
        let RequestSummary { gaps, .. } = serde_json::from_value(answer.clone())?;
        Listing::of(output, answer, |summary: RequestSummary| summary_lines(&summary))?.print()?;
        gaps.iter().for_each(|gap| terminal::print_error(gap));
        ensure!(gaps.is_empty(), INCOMPLETE);
        Ok(())
    } else {
        list(master, output, args).await
    }
}

/// Gets an answer for which agents search their archives, which may take long.
async fn fetch(master: &MasterClient, path: &str) -> anyhow::Result<Value> {
    Ok(master.download(path).await?.into_json(ANSWER_BYTES_MAX).await?)
}

fn query(args: &RequestsArgs, since: Option<String>, tail: Option<u32>) -> String {
    let options = [
        ("path", args.app.clone()),
        ("at", args.at.clone()),
        ("since", since),
        ("until", args.until.clone()),
        ("errors", args.errors.then(|| "true".to_owned())),
        ("status", args.status.clone()),
        ("slowerThan", args.slower_than.map(|time| time.as_millis().to_string())),
        ("tail", tail.map(|tail| tail.to_string())),
        ("follow", args.follow.then(|| "true".to_owned())),
    ];
    let given = options.into_iter().filter_map(|(key, value)| Some((key, value?)));
    form_urlencoded::Serializer::new(String::new()).extend_pairs(given).finish()
}

async fn list(master: &MasterClient, output: Output, args: &RequestsArgs) -> anyhow::Result<()> {
    let has_beginning = args.at.is_some() || args.since.is_some();
    let tail = args.tail.or((!has_beginning).then_some(TAIL));
    let mut printer = Printer { output, follows: args.follow, ..Printer::default() };
    let mut filter = query(args, args.since.clone(), tail);
    let began = master.now();
    loop {
        let mut lines = master.download(&format!("/v1/requests?{filter}")).await?.into_lines().boxed();
        while let Some(line) = lines.next().await {
            match line {
                Err(_) if args.follow => break,
                line => printer.print(&line.context("the search broke off")?)?,
            }
        }
        if !args.follow {
            return printer.finish(args);
        }
        sleep(RECONNECT_PAUSE).await;
        let since = printer.recent.first().map_or(began, |(time, _)| *time);
        filter = query(args, Some(since.to_string()), None);
    }
}

#[derive(Default)]
struct Printer {
    output: Output,
    follows: bool,
    /// The requests of the last moments, which a new connection sends again.
    recent: BTreeSet<(Timestamp, String)>,
    has_requests: bool,
    has_gaps: bool,
    /// The id of the last error that a task was asked for.
    failed: Option<String>,
}

impl Printer {
    fn print(&mut self, line: &str) -> anyhow::Result<()> {
        if line.is_empty() {
            return Ok(());
        }
        let entry: RequestEntry = serde_json::from_str(line)?;
        if entry.gap.is_some() {
            self.has_gaps = true;
            terminal::print_error(&entry.text);
        } else if self.follows && !self.is_new(&entry) {
            return Ok(());
        } else if self.output == Output::Json {
            terminal::print_json(line);
        } else {
            if !std::mem::replace(&mut self.has_requests, true) {
                terminal::print(&request_heads());
            }
            terminal::print(&request_line(&entry));
            if entry.is_error() && entry.task.is_some() {
                self.failed = Some(entry.id);
            }
        }
        Ok(())
    }

    fn is_new(&mut self, entry: &RequestEntry) -> bool {
        let time: Timestamp = entry.time.parse().unwrap_or_default();
        while self.recent.first().is_some_and(|(first, _)| first.plus_millis(OVERLAP_MILLIS) < time) {
            self.recent.pop_first();
        }
        self.recent.insert((time, format!("{} {}", entry.time, entry.id)))
    }

    fn finish(self, args: &RequestsArgs) -> anyhow::Result<()> {
        if let Some(id) = self.failed {
            terminal::print_error(&format!(
                "`clusterctl requests --id {id}` shows the last error of a task, with its output"
            ));
        } else if !self.has_requests && self.output == Output::Table {
            terminal::print_error(&format!("no request matches{}", period(args)));
        }
        ensure!(!self.has_gaps, INCOMPLETE);
        Ok(())
    }
}

/// Says how the times in the options were understood, since they may have been meant for another day or time zone.
fn period(args: &RequestsArgs) -> String {
    let mut period = String::new();
    for (word, time) in [("around", &args.at), ("since", &args.since), ("until", &args.until)] {
        if let Some(time) = time.as_ref().filter(|time| time.parse::<Timestamp>().is_ok()) {
            period += &format!(" {word} {}", local_time(time, "%F %R %Z"));
        }
    }
    period
}

fn detail_lines(RequestDetails { request, others, lines, gaps }: &RequestDetails) -> Vec<String> {
    let version = request.version.map(|version| format!("version {version}"));
    let fields = [
        ("request", Some(format!("{} {}{}", request.method, request.domain, request.path))),
        ("status", Some(format!("{} after {}", request.status, duration_text(request.duration_millis)))),
        ("cause", request.error.clone()),
        ("time", Some(local_time(&request.time, "%F %T%.3f %Z"))),
        ("client", Some(format!("{}, through {}", request.client, request.host))),
        ("route", request.route.clone()),
        ("app", request.app.clone()),
        ("release", request.release.map(|number| number.to_string()).or(version)),
        ("task", request.task.clone()),
    ];
    let mut shown = Vec::from_iter(
        fields.into_iter().filter_map(|(name, value)| Some(printable(&format!("{name:9}{}", value?)))),
    );
    if !others.is_empty() {
        shown.extend([String::new(), "Other requests with this id:".to_owned(), request_heads()]);
        shown.extend(others.iter().map(request_line));
    }
    if let Some(task) = &request.task {
        let all = format!("`clusterctl logs {task}` has all of its output");
        let heading = if lines.is_empty() {
            format!("The task wrote nothing at that time; {all}")
        } else {
            format!("The task wrote at that time ({all}):")
        };
        shown.extend([String::new(), printable(&heading)]);
        let line = |line: &api::RequestLine| {
            format!("{} {}", local_time(&line.time, "%T%.3f"), terminal::printable_log_line(&line.text))
        };
        shown.extend(lines.iter().map(line));
    }
    shown.extend(gaps.iter().map(|gap| printable(gap)));
    shown
}

fn summary_lines(summary: &RequestSummary) -> Vec<String> {
    let mut rows = table(&["ROUTE", "APP", "REQUESTS", "PER SECOND", "ERRORS", "MEDIAN", "95%", "99%"]);
    for route in &summary.routes {
        rows.add_row([
            route.route.clone().unwrap_or("(no route)".to_owned()),
            text(route.app.as_ref()),
            route.requests.to_string(),
            format!("{:.2}", route.per_second),
            route.errors.to_string(),
            duration_text(route.median_millis),
            duration_text(route.p95_millis),
            duration_text(route.p99_millis),
        ]);
    }
    let [since, until] = [summary.since, summary.until].map(|time| local_time(&time.to_string(), "%F %T"));
    [vec![format!("From {since} to {until}")], rows.lines(&[2, 3, 4, 5, 6, 7], "no route has had a request")]
        .concat()
}
