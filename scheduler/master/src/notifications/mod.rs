//! Sends notifications and pings, and records problems for the timeline. Each channel has a task of its own on the leader, so
//! one that hangs delays no other. [`diagnosis::alerts`] decides what is due.
//!
//! The state has the alerts that each channel has accepted (`model/alerts.rs`). A channel's task sends the lasting difference
//! between these and the current problems (`diagnosis::alerts`), and then records it. So problems need no queue, and a new kind
//! needs no code here. A group's problems are computed from the state that its tokens see.

mod channel_worker;
mod delivery;
mod email;
mod message;
mod releases;
mod requests;
mod smtp;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use diagnosis::alerts::AlertTimers;
use state::{AlertCommand, Command, Event, INCIDENT_DELAY_SECONDS, RunOutcome};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::context::MasterContext;
use crate::context::notifier::NewsKind;
use channel_worker::ChannelWorker;
pub use delivery::{guess_kind, send_test, set_url, signing_key};
use releases::ReleaseNews;

/// Pause between two looks for work. Slack accepts one message a second.
const TICK: Duration = Duration::from_secs(1);

/// Runs until `shutdown`.
pub async fn run(cluster: Arc<MasterContext>, shutdown: CancellationToken) {
    let lead = |_| async {
        tokio::join!(follow_log(&cluster), record_incidents(&cluster));
    };
    cluster.in_each_led_term(&shutdown, lead).await;
}

/// Keeps a worker for each channel, and announces the events of the log to them.
async fn follow_log(cluster: &Arc<MasterContext>) {
    let mut entries = cluster.subscribe();
    let mut workers = BTreeMap::new();
    let mut channels = imbl::OrdMap::new();
    let mut releases = ReleaseNews::default();
    let mut ticks = tokio::time::interval(TICK);
    loop {
        let current = cluster.state().alerting.channels.clone();
        if !current.ptr_eq(&channels) && !cluster.state().is_rehearsal() {
            channels = current;
            workers.retain(|id, _| channels.values().any(|channel| channel.id == *id));
            for (name, channel) in &channels {
                let work = || ChannelWorker::new(cluster.clone(), name.clone()).run(channel.id);
                workers
                    .entry(channel.id)
                    .or_insert_with(|| AbortOnDropHandle::new(system::tasks::spawn(work())));
            }
        }
        tokio::select! {
            entry = entries.recv() => if let Ok(entry) = entry && !workers.is_empty() {
                entry.events.iter().for_each(|event| announce(cluster, event, &mut releases));
            },
            _ = ticks.tick() => for news in releases.take_due(&cluster.state(), &cluster.loads.trials.load(), system::clock::now()) {
                cluster.notifier.send(news);
            },
        }
    }
}

fn announce(cluster: &MasterContext, event: &Event, releases: &mut ReleaseNews) {
    match event {
        Event::DeploymentDone { deployment } => releases.follow(&cluster.state(), deployment),
        Event::RunEnded { run } => {
            let kind = match run.outcome {
                RunOutcome::Succeeded => NewsKind::RunSucceeded,
                RunOutcome::Failed => NewsKind::RunFailed,
                RunOutcome::Stopped(_) => NewsKind::RunStopped,
            };
            cluster.notifier.announce(run.info.id.job.path(), kind, Some(run.clone()));
        }
        _ => {}
    }
}

async fn record_incidents(cluster: &MasterContext) {
    let mut timers = AlertTimers::default();
    let mut seen = cluster.elapsed();
    loop {
        sleep(TICK).await;
        let check = cluster.notifier.check.load_full();
        if check.at <= seen {
            continue;
        }
        seen = check.at;
        let incidents = cluster.state().alerting.incidents.clone();
        let open: Vec<_> = incidents
            .values()
            .flat_map(|own| own.iter())
            .filter(|one| one.ended_at.is_none())
            .map(|one| one.alert.clone())
            .collect();
        let changes =
            timers.due(&check.for_timeline, &open, Duration::from_secs(INCIDENT_DELAY_SECONDS), check.at);
        if !changes.is_empty() {
            // What is not recorded is due again after the next check.
            let _ = cluster.propose(Command::Alert(AlertCommand::Record(changes))).await;
        }
    }
}
