//! `clusterctl events`: prints one line for each event. When the connection to a master breaks, the stream continues at another one
//! after the last printed event.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use client::MasterClient;

use crate::args::Output;
use crate::lookups::events::EventReader;
use crate::output::terminal;

/// A stream that ended sooner than this is followed by a pause of the same length.
const STABLE_AFTER: Duration = Duration::from_secs(1);

/// Prints events until it is interrupted or no master answers.
pub async fn run(master: &MasterClient, output: Output, types: &[String]) -> anyhow::Result<()> {
    let mut path = "/v2/events?ids=true".to_owned();
    for kind in types {
        let _ = write!(path, "&event_type={kind}");
    }
    let mut reader = EventReader::new(output);
    let mut resuming = false;
    loop {
        let headers: Vec<_> = reader.last_id.iter().map(|last| ("Last-Event-ID", last.clone())).collect();
        let answer = master.stream_with(&path, "text/event-stream", &headers).await?;
        if resuming {
            terminal::print_error(&format!("the event stream continues at {}", master.base_url()));
            if reader.last_id.is_none() {
                terminal::print_error("events that happened meanwhile are not shown");
            }
        }
        master.discover_masters().await;
        let (since, from) = (Instant::now(), master.base_url());
        let error = reader.read(answer).await?;
        terminal::print_error(&format!("the event stream of {from} ended ({error}); trying the next master"));
        if since.elapsed() < STABLE_AFTER {
            tokio::time::sleep(STABLE_AFTER).await;
        }
        master.fail_over();
        resuming = true;
    }
}
