//! `clusterctl runs` without an id, and `clusterctl usage`: who runs what, and who has reserved how much.

use std::collections::BTreeSet;

use api::{RunDetails, RunPhase, RunSummary, UsageReport};
use base::time::Timestamp;
use client::MasterClient;
use serde_json::Value;

use super::waiting::wait_text;
use super::{array, cpu_time, painted_status, peak_memory};
use crate::args::Output;
use crate::args::accounting::{RunsArgs, UsageArgs};
use crate::lookups::ids::url_segment;
use crate::lookups::jobs::{run_title, waiting_runs};
use crate::output::listing::{Listing, parse};
use crate::output::table::{age, in_one_unit, table, text};

async fn read(master: &MasterClient, path: &str) -> anyhow::Result<Value> {
    Ok(master.get(path).await?)
}

/// Lists the runs of all jobs, unless the arguments name a job or a run.
pub async fn runs(master: &MasterClient, output: Output, args: &RunsArgs) -> anyhow::Result<Listing> {
    if let Some(id) = &args.id {
        return super::runs(master, output, id).await;
    }
    let with_ended = args.all || args.since.is_some();
    let mut path = format!("/v1/runs?ended={with_ended}");
    if let Some(seconds) = args.since {
        let since = system::clock::now().millis().saturating_sub(u64::from(seconds) * 1000);
        path += &format!("&since={}", Timestamp::from_millis(since));
    }
    path.extend(args.submitter.iter().map(|name| format!("&submitter={}", url_segment(name))));
    let answer = read(master, &path).await?;
    if output == Output::Json {
        return Ok(Listing::Json(answer));
    }
    let waits = waiting_runs(master).await?;
    let now = master.now();
    let mut rows = table(&[
        "RUN",
        "SUBMITTER",
        "STATUS",
        "TIME",
        "LIMIT",
        "CPUS",
        "MEM",
        "GPUS",
        "AGENTS",
        "CPU TIME",
        "MAX MEM",
    ]);
    for summary in parse::<Vec<RunSummary>>(&answer)? {
        let RunSummary { run, cpus, mem, gpus, time_limit_seconds, started_at, description, .. } = summary;
        let id = format!("{}/{}", run.job_id, run.id);
        let wait = waits.get(&id).map(|run| wait_text(run, now));
        rows.add_row([
            id,
            text(run.submitter.as_ref()),
            painted_status(&run.status),
            age(started_at, run.completed_at.map_or(now, |at| at.0)),
            text(time_limit_seconds.map(|seconds| in_one_unit(u64::from(seconds) * 1000))),
            cpus.to_string(),
            mem.to_string(),
            gpus.to_string(),
            hosts(&run),
            cpu_time(run.used),
            peak_memory(run.used),
        ]);
        rows.add_note(&run_title(run.number, description.as_deref()));
        rows.add_note(&run.array.as_ref().map(array::summary).unwrap_or_default());
        rows.add_note(
            &wait
                .or(run.reason.filter(|_| RunPhase::of(&run.status) != RunPhase::Success))
                .unwrap_or_default(),
        );
    }
    let empty =
        if with_ended { "there are no runs" } else { "no run is active; --all also lists ended ones" };
    Ok(Listing::Lines(rows.lines(&[3, 4, 5, 6, 7, 9, 10], empty)))
}

/// Names the first machine of a run, and counts the others.
fn hosts(run: &RunDetails) -> String {
    let tasks = run.tasks.iter().filter(|task| task.completed_at.is_none() || run.completed_at.is_some());
    let hosts: BTreeSet<&String> = tasks.filter_map(|task| task.host.as_ref()).collect();
    match hosts.len() {
        0 | 1 => text(hosts.first()),
        count => format!("{} +{}", text(hosts.first()), count - 1),
    }
}

/// Lists the CPU and GPU hours.
pub async fn usage(master: &MasterClient, output: Output, args: &UsageArgs) -> anyhow::Result<Listing> {
    let path = format!("/v1/accounting?days={}&group={}", args.days, url_segment(&args.group));
    Listing::of(output, read(master, &path).await?, |report: UsageReport| {
        let mut rows = table(&["GROUP", "SUBMITTER", "CPU HOURS", "GPU HOURS"]);
        for group in &report.groups {
            for (name, [cpus, gpus]) in group.rows() {
                rows.add_row([group.group.clone(), name.to_owned(), cpus, gpus]);
            }
        }
        let mut lines = rows.lines(&[2, 3], "nothing has run");
        lines.push(format!("since {:.10} (UTC)", report.since.to_string()));
        lines
    })
}
