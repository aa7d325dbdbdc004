//! `cargo xtask bench ui`: the web UI of a large cluster. Measures time and size of its pages on the leader and on another
//! master, and with a browser (`tests/ui/measure.mjs`) when the first page is painted and what an idle tab costs.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::ensure;
use client::{Method, RestConnection};
use devtools::clients::ui_test;
use harness::cargo;
use serde_json::json;

use super::app_clients::app_id;
use super::processes::ClusterProcesses;
use super::{MillionArgs, watch};
use crate::servers::gantry::GantryServers;
use crate::servers::server_group::ServerKind;
use crate::{Percentiles, measured_programs};

/// Largest page in bytes, uncompressed.
const PAGE_BYTES_MAX: usize = 1_000_000;
/// Largest first page in bytes, uncompressed, with the files that it loads.
const FIRST_PAGE_BYTES_MAX: usize = 100_000;
/// Longest median time of a page.
const PAGE_TIME_MAX: Duration = Duration::from_secs(1);
/// Time for pending work to finish before the measurement.
const SETTLE_TIME: Duration = Duration::from_secs(10);

/// Options of `cargo xtask bench ui`.
#[derive(clap::Args)]
#[command(mut_arg("agents", |arg| arg.default_value("500")))]
#[command(mut_arg("instances", |arg| arg.default_value("10")))]
pub struct UiArgs {
    #[command(flatten)]
    size: MillionArgs,
    /// Number of requests for each page.
    #[arg(long, default_value_t = 20)]
    requests: usize,
    /// Duration of the measurement of an idle tab in seconds, once without the tab and once with it.
    #[arg(long, default_value_t = 60)]
    idle: u64,
    /// Measure only the masters, without a browser.
    #[arg(long)]
    no_browser: bool,
}

/// Runs the benchmark. Fails if a page is too large or takes too long.
pub async fn run(options: &UiArgs) -> anyhow::Result<()> {
    let (dir, programs, size) = (cargo::scratch_dir("bench-ui")?, measured_programs(), &options.size);
    if !options.no_browser {
        ui_test::install()?;
    }
    println!(
        "{} tasks of {} apps, {} agents, {} masters",
        size.tasks(),
        size.apps,
        size.agents,
        size.masters
    );
    let masters = GantryServers::new(&programs, &dir, size.masters)?;
    let processes = ClusterProcesses::start(masters, &programs, &dir, size).await?;
    let leader = processes.leader().await?;
    watch::wait_for_agents(leader, size.agents, size.patience()).await?;
    super::start(size, &processes, leader).await?;
    tokio::time::sleep(SETTLE_TIME).await;

    let leader = processes.leader_number().await?;
    let mut members: Vec<(usize, u32)> = processes.masters.processes().collect();
    members.sort_by_key(|(number, _)| *number != leader);
    let (mut browsed, mut faults) = (Vec::new(), Vec::new());
    for (name, (number, pid)) in ["the leader", "another master"].into_iter().zip(members) {
        let address = processes.masters.kind.address(number);
        faults.extend(measure_pages(name, address, options).await?);
        browsed.push(json!({"name": name, "url": format!("http://{address}"), "pid": pid}));
    }
    if !options.no_browser {
        let script = json!({"masters": browsed, "idleSeconds": options.idle});
        faults.extend(ui_test::run_script("measure.mjs", script).err().map(|error| format!("{error:#}")));
    }
    ensure!(faults.is_empty(), "too large or too slow:\n{}", faults.join("\n"));
    println!("all pages are within their limits of size and time");
    Ok(())
}

/// Measures and prints each page of a master. Returns what is wrong.
async fn measure_pages(name: &str, master: SocketAddr, options: &UiArgs) -> anyhow::Result<Vec<String>> {
    let mut rest = RestConnection::open(master).await?;
    let app = format!("/ui/app{}", app_id(options.size.apps / 2));
    let lists = ["/ui", "/ui/apps", "/ui/apps?group=/bench", "/ui/apps?q=app-001", "/ui/agents", "/ui/queue"];
    let charts = format!("/ui/usage?app={}", app_id(options.size.apps / 2));
    let others =
        [app.as_str(), &charts, "/ui/map?by=rack", "/ui/quotas", "/ui/secrets", "/ui/masters", "/ui/events"];
    let mut faults = Vec::new();
    for path in lists.into_iter().chain(others) {
        let (mut times, mut page) = (Vec::new(), String::new());
        for _ in 0..options.requests {
            let began = Instant::now();
            page = get(&mut rest, path).await?;
            times.push(began.elapsed());
        }
        let (bytes, Percentiles { p50, max, .. }) = (page.len(), Percentiles::of(times));
        let [median, longest] = [p50, max].map(|time| time.as_secs_f64() * 1e3);
        println!("{name}: GET {path}: p50 {median:.1} ms, longest {longest:.1} ms, {bytes} bytes");
        if bytes > PAGE_BYTES_MAX || p50 > PAGE_TIME_MAX {
            faults.push(format!("{name}: {path}: {bytes} bytes, {median:.0} ms"));
        }
        if path == "/ui" {
            let mut first = bytes;
            for file in loaded_files(&page).collect::<BTreeSet<_>>() {
                first += get(&mut rest, file).await?.len();
            }
            println!("{name}: the first page has {first} bytes with its files");
            if first > FIRST_PAGE_BYTES_MAX {
                faults.push(format!("{name}: the first page has {first} bytes with its files"));
            }
        }
    }
    Ok(faults)
}

async fn get(rest: &mut RestConnection, path: &str) -> anyhow::Result<String> {
    let (status, body) = rest.send(Method::GET, path, String::new()).await?;
    ensure!(status.is_success(), "GET {path}: {status}");
    Ok(String::from_utf8(body.to_vec())?)
}

/// Returns the addresses of the files that a page loads.
fn loaded_files(page: &str) -> impl Iterator<Item = &str> {
    page.split('"').filter(|part| part.starts_with("/ui/assets/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_a_page_are_found() {
        let page =
            r#"<link href="/ui/assets/1/ui.css"><script src="/ui/assets/1/ui.js"></script><a href="/ui">"#;
        assert_eq!(loaded_files(page).collect::<Vec<_>>(), ["/ui/assets/1/ui.css", "/ui/assets/1/ui.js"]);
    }
}
