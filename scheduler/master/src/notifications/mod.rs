//! Sends notifications and pings, and records problems for the timeline. Each channel has a task of its own on the leader, so
//! one that hangs delays no other. [`diagnosis::alerts`] decides what is due.

mod channel_worker;
mod delivery;
mod email;
mod message;
mod requests;
mod smtp;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base::ids::{AppId, GroupId};
use base::time::Timestamp;
use diagnosis::alerts::AlertTimers;
use state::{ActionKind, AlertCommand, Command, Event, INCIDENT_DELAY_SECONDS, RunOutcome, State};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::context::MasterContext;
use crate::context::notifier::NewsKind;
use channel_worker::ChannelWorker;
pub use delivery::{guess_kind, send_test, set_url, signing_key};

/// Pause between two looks for work. Slack accepts one message a second.
const TICK: Duration = Duration::from_secs(1);

/// Apps whose deployment is done, with its version. That of a new app is done as soon as its tasks run, if only for a moment.
type Unproven = BTreeMap<AppId, (Timestamp, NewsKind)>;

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
    let mut unproven = Unproven::new();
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
                entry.events.iter().for_each(|event| announce(cluster, event, &mut unproven));
            },
            _ = ticks.tick() => for (app, kind) in take_proven(&mut unproven, &cluster.state(), system::clock::now()) {
                cluster.notifier.announce(app.to_string(), kind, None);
            },
        }
    }
}

/// Takes the releases that `deploy` would call a success, and forgets those that were replaced.
fn take_proven(unproven: &mut Unproven, state: &State, now: Timestamp) -> Vec<(AppId, NewsKind)> {
    let mut proven = Vec::new();
    unproven.retain(|app, (version, kind)| {
        let current = state.app(app).filter(|entry| {
            // Scaling keeps a release, but to suspend an app proves nothing.
            let changed_at =
                if entry.app.instances == 0 { entry.app.version } else { entry.app.config_version() };
            !entry.is_removed && changed_at <= *version
        });
        let is_proven = current.is_some_and(|entry| state.is_proven(entry, now));
        proven.extend(is_proven.then(|| (app.clone(), *kind)));
        current.is_some() && !is_proven
    });
    proven
}

fn announce(cluster: &MasterContext, event: &Event, unproven: &mut Unproven) {
    match event {
        Event::DeploymentDone { deployment } => {
            let state = cluster.state();
            for action in deployment.actions() {
                let releases = state.releases_of_group(&GroupId::of_app(&action.app));
                let release = releases.iter().rfind(|release| release.version == deployment.version);
                let goes_back =
                    release.is_some_and(|release| release.returns_to.is_some() || release.is_automatic());
                let kind = if goes_back || deployment.reverts.is_some() {
                    NewsKind::RolledBack
                } else {
                    NewsKind::Released
                };
                if matches!(action.kind, ActionKind::StartApplication | ActionKind::RestartApplication) {
                    unproven.insert(action.app.clone(), (deployment.version, kind));
                }
            }
        }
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
        if check.at <= seen || !cluster.state().feature_level().since_0_5() {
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
