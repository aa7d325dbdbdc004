//! Runs that wait: why, and where they stand in the queue.

use std::time::{Duration, Instant};

use api::{QueuedRun, StandingInfo};
use base::time::Timestamp;
use client::MasterClient;
use spec::task::agent_text::without_counts;

use super::run_watch::RunWatch;
use crate::inside_tasks::logs::log_tasks::has_started;
use crate::output::standing::with_standing;
use crate::output::terminal;

/// Least time between two lines about a run that is in line. Behind a backlog its position changes with every run that ends.
const STANDING_INTERVAL: Duration = Duration::from_secs(10);

/// Returns why a run waits, and where it stands.
pub(crate) fn wait_text(run: &QueuedRun, now: Timestamp) -> String {
    with_standing(run.reason.as_deref().unwrap_or_default(), run.standing.as_ref(), now)
}

/// Decides what to tell a person who waits for a run, so that nothing is repeated.
#[derive(Default)]
pub(crate) struct WaitNotes {
    /// Whether the job has what the options of `clusterctl run` say, and not a file.
    is_command: bool,
    reason: String,
    standing: Option<StandingInfo>,
    told_at: Option<Instant>,
}

impl WaitNotes {
    /// Returns what is new about a run without tasks.
    pub(super) async fn next(
        &mut self,
        master: &MasterClient,
        watch: &RunWatch<'_>,
    ) -> anyhow::Result<Option<String>> {
        let id = watch.id;
        let Some(queued) = watch.waiting().await? else { return Ok(None) };
        let reason = queued.reason.as_deref().unwrap_or_default();
        let reason = format!("{id} waiting: {reason}{}", room_hint(self.is_command, &queued));
        let note = with_standing(&reason, queued.standing.as_ref(), master.now());
        Ok(self.is_due(&reason, queued.standing, Instant::now()).then_some(note))
    }

    /// Whether this has to be told now. If so, it counts as told.
    fn is_due(&mut self, reason: &str, standing: Option<StandingInfo>, now: Instant) -> bool {
        let is_recent = self.told_at.is_some_and(|at| now < at + STANDING_INTERVAL);
        let is_in_line =
            |standing: &Option<StandingInfo>| standing.as_ref().is_some_and(|one| one.position.is_some());
        let has_only_moved = is_in_line(&self.standing) && is_in_line(&standing);
        if (self.reason == reason && self.standing == standing) || (has_only_moved && is_recent) {
            return false;
        }
        (self.reason, self.standing, self.told_at) = (reason.to_owned(), standing, Some(now));
        true
    }
}

/// Names the options of a command that waits since no agent has as much left as it asks for.
fn room_hint(is_command: bool, run: &QueuedRun) -> &'static str {
    if is_command && run.lacks_resources == Some(true) {
        "; `--cpus` and `--mem` let it ask for less"
    } else {
        ""
    }
}

/// Waits until a task of a run has started, and prints why none has yet: no agent takes it, or its image is pulled.
/// `is_command`: the job has what the options of `clusterctl run` say, and not a file.
pub(super) async fn wait_for_start(
    master: &MasterClient,
    is_command: bool,
    watch: &mut RunWatch<'_>,
) -> anyhow::Result<()> {
    let mut notes = WaitNotes { is_command, ..WaitNotes::default() };
    loop {
        let tasks = &watch.run.tasks;
        if tasks.iter().any(|task| has_started(task) || task.eviction.is_some()) || watch.has_ended() {
            return Ok(());
        }
        let note = if tasks.is_empty() {
            notes.next(master, watch).await?
        } else {
            let progress = tasks.iter().find_map(|task| task.message.as_deref());
            let note = progress.map(|progress| format!("{}: {}", watch.id, without_counts(progress)));
            note.filter(|note| notes.is_due(note, None, Instant::now()))
        };
        note.as_deref().into_iter().for_each(terminal::print_error);
        watch.advance().await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::typed;

    #[test]
    fn a_command_that_finds_no_room_is_told_how_to_ask_for_less() {
        let reason = "not enough cpus on the only agent (n1: needs 1.0 cpus, 0.84 free)";
        assert!(
            room_hint(true, &typed!({"reason": "other words", "lacksResources": true})).contains("--cpus")
        );
        for (is_command, reason) in [(false, reason), (true, "no agent is connected")] {
            assert_eq!(room_hint(is_command, &typed!({"reason": reason})), "", "{reason}");
        }
    }

    #[test]
    fn a_run_that_moves_up_the_queue_says_so_at_intervals() {
        let (mut notes, start) = (WaitNotes::default(), Instant::now());
        let mut is_due = |reason: &str, position: Option<u64>, seconds: u64| {
            let standing = StandingInfo { position, ..StandingInfo::default() };
            notes.is_due(reason, Some(standing), start + Duration::from_secs(seconds))
        };
        assert!(is_due("full", Some(9), 0));
        assert!(!is_due("full", Some(8), 1));
        assert!(is_due("full", Some(7), 10));
        assert!(!is_due("full", Some(7), 30), "nothing has changed");
        assert!(is_due("over the maximum", None, 31));
        assert!(is_due("full", Some(1), 32));
    }
}
