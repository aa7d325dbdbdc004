//! Reads the outcome of a change from the masters. If one fails meanwhile, another one is asked, and gives the same answer.

use std::time::Duration;

use api::{OutcomeInfo, OutcomePhase};
use client::{BodyStream, ClientError, MasterClient};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{AcceptedChange, POLL_INTERVAL, ProgressView};
use crate::lookups::answer_lines::{AnswerLines, Heard};

/// Size of the ids that one request names. Masters take 64 KiB of address and headers.
const IDS_BYTES_MAX: usize = 32 * 1024;
/// Time for which one request waits.
const WAIT_SECONDS: u64 = 3600;
/// Time for the masters to explain a change that is not over.
const EXPLANATION_TIME: Duration = Duration::from_secs(5);

/// Returns the address of the outcome. A change of very many apps has several, each for some of them.
fn paths(change: &AcceptedChange, failures_max: u32) -> Vec<String> {
    let AcceptedChange { version, project, visitors, .. } = change;
    let base = format!(
        "/v1/outcome{}?version={version}&maxFailures={failures_max}&visitors={}",
        project.as_deref().unwrap_or_default(),
        visitors.as_secs()
    );

    let mut paths: Vec<String> = Vec::new();
    for app in &change.apps {
        let parameter = format!("&{}={app}", if change.removes(app) { "removed" } else { "app" });
        match paths.last_mut().filter(|path| path.len() < IDS_BYTES_MAX) {
            Some(path) => path.push_str(&parameter),
            None => paths.push(format!("{base}{parameter}")),
        }
    }
    paths
}

/// The outcome of a change without apps.
fn nothing_to_do() -> OutcomeInfo {
    let message = "the apps already have this definition, nothing to do".to_owned();
    OutcomeInfo { phase: "succeeded".into(), result: "unchanged".into(), message, ..OutcomeInfo::default() }
}

/// Reads the outcome as it is now.
pub async fn look(
    master: &MasterClient,
    change: &AcceptedChange,
    failures_max: u32,
    outcome: &mut OutcomeInfo,
) -> anyhow::Result<()> {
    *outcome = match &paths(change, failures_max)[..] {
        [] => nothing_to_do(),
        [path] => master.get(path).await?,
        _ => return Ok(()),
    };
    Ok(())
}

/// Keeps `outcome` up to date until it is final, or the time is over.
pub async fn until_final(
    master: &MasterClient,
    change: &AcceptedChange,
    failures_max: u32,
    patience: Duration,
    view: &mut impl ProgressView,
    outcome: &mut OutcomeInfo,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + patience;
    let mut best = nothing_to_do();

    for path in paths(change, failures_max) {
        // The verdict on the apps before says nothing of these.
        outcome.phase = "running".into();
        match timeout_at(deadline, follow(master, &path, view, outcome)).await {
            Ok(followed) => followed?,
            Err(_) => {
                if let Ok(Ok(explained)) = timeout(EXPLANATION_TIME, master.get(&path)).await {
                    *outcome = explained;
                }
            }
        }

        if outcome.phase() != OutcomePhase::Succeeded {
            return Ok(());
        }
        if best.result == "unchanged" {
            best = outcome.clone();
        }
    }
    *outcome = best;
    Ok(())
}

async fn follow(
    master: &MasterClient,
    path: &str,
    view: &mut impl ProgressView,
    outcome: &mut OutcomeInfo,
) -> Result<(), ClientError> {
    loop {
        let body = master.stream(&format!("{path}&wait={WAIT_SECONDS}&follow=true"), "*/*").await?;
        if read(master, body, view, outcome).await? {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Reads one answer. Returns whether it had the final outcome.
async fn read(
    master: &MasterClient,
    body: BodyStream,
    view: &mut impl ProgressView,
    outcome: &mut OutcomeInfo,
) -> Result<bool, ClientError> {
    let mut lines = AnswerLines::new(body);
    loop {
        match lines.next().await {
            Heard::Line(line) => *outcome = client::from_json(&line)?,
            Heard::Nothing => {}
            Heard::End => return Ok(false),
            Heard::Silence => {
                master.fail_over();
                return Ok(false);
            }
        }
        view.show(outcome, master.now());
        if outcome.phase() != OutcomePhase::Running {
            return Ok(true);
        }
    }
}
