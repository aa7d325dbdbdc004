//! Reports each automatic rollback until the next release: the cluster then runs something else than what people have deployed.

use base::ids::GroupId;
use base::time::Timestamp;
use state::{GroupRelease, State};

use super::{Problem, ProblemCause, ProblemKind, Severity};
use crate::reasons::ProblemReason;

/// For so long a channel hears of a rollback although a release has followed, in case it or the leader was away.
const NEWS_MILLIS: u64 = 600_000;

/// Returns a problem for each rollback that no release has followed.
pub fn standing_rollbacks(state: &State) -> impl Iterator<Item = Problem> {
    state.standing_rollbacks().into_iter().map(|(group, rollback)| problem(state, group, rollback))
}

/// Returns the recent rollbacks that are no problem any more.
pub(crate) fn overtaken_rollbacks(state: &State, now: Timestamp) -> Vec<Problem> {
    let mut recent = state.automatic_rollbacks(|_, release| now.millis_since(release.version) < NEWS_MILLIS);
    if !recent.is_empty() {
        let standing = state.standing_rollbacks();
        recent.retain(|(_, release)| standing.iter().all(|(_, other)| other.version != release.version));
    }
    recent.into_iter().map(|(group, rollback)| problem(state, group, rollback)).collect()
}

fn problem(state: &State, group: &GroupId, rollback: &GroupRelease) -> Problem {
    let reason = ProblemReason::RolledBack {
        what: what_was_rolled_back(state, group, rollback),
        why: rollback.explanation(),
    };

    // The releases of the root are those of apps that have nothing to do with each other.
    let app = rollback.definitions().find(|app| app.version == rollback.version);
    let name = match app {
        Some(app) if group.is_root() => app.id.to_string(),
        _ => group.to_string(),
    };
    let problem =
        Problem::new(Severity::Warning, ProblemKind::Deployment, name, ProblemCause::RolledBack, reason);
    Problem { since: Some(rollback.version), ..problem }
}

fn what_was_rolled_back(state: &State, group: &GroupId, rollback: &GroupRelease) -> String {
    let releases = state.releases_of_group(group);
    // Scalings may have come between.
    let bad = releases.iter().rfind(|release| release.number < rollback.number && release.replaces_tasks());
    match (bad, rollback.returns_to) {
        (Some(bad), Some(_)) => bad.title(),
        _ => "its last change".to_owned(),
    }
}
