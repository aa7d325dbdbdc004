//! Prints what is left of a recovery from a lost majority. The masters work the steps out, and list them in their status.

use api::ClusterStatus;
use client::MasterClient;

use crate::output::terminal;

/// Returns the numbered steps, as `status` ends with them.
pub(crate) fn step_lines(steps: &[String]) -> Vec<String> {
    if steps.is_empty() {
        return Vec::new();
    }
    let mut lines = vec![String::new(), "To finish the recovery:".to_owned()];
    lines.extend((1..).zip(steps).map(|(number, step)| format!("{number}. {step}")));
    lines
}

/// Returns the sentence that names the next step, during a recovery.
pub async fn next_step(master: &MasterClient) -> Option<String> {
    let status: ClusterStatus = master.get("/v1/status").await.ok()?;
    let (next, later) = status.recovery.split_first()?;
    let rest = if later.is_empty() { "" } else { ". `clusterctl status` lists the steps after that" };
    Some(format!("Next: {next}{rest}"))
}

/// Prints that sentence, after a command that may have been a step.
pub(crate) async fn print_next_step(master: &MasterClient) {
    if let Some(step) = next_step(master).await {
        terminal::print_error(&step);
    }
}
