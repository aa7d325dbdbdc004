//! Describes what the store has of a run, and the space for more.

use api::{ResultsBudget, RunResults, SavedTaskInfo};
use base::ids::{JobId, RunId};
use state::State;

/// Lists the results and checkpoints of a run, which the masters may have forgotten otherwise.
pub fn run_results(state: &State, run: &RunId) -> RunResults {
    let failure = state.run_info(run).and_then(|info| info.save_failure.as_ref()).map(ToString::to_string);
    let mut shown = RunResults { failure, ..RunResults::default() };
    let mut most_paths = 0;
    for (_, record, files) in state.saved_of_run(run) {
        let expiry = state.expiry_of_saved(record);
        if files.is_checkpoint && files.is_previous || expiry.is_some_and(|at| at <= state.now) {
            continue;
        }
        let tasks = files
            .tasks
            .iter()
            .map(|task| SavedTaskInfo { id: files.id_of(task).to_string(), instance: task.name.clone() });
        if files.is_checkpoint {
            // An instance that has written only results lacks the first path.
            if files.paths.len() > most_paths {
                most_paths = files.paths.len();
                shown.checkpoint_path = files.paths.first().cloned();
                if shown.paths.is_empty() {
                    shown.paths = files.paths[1..].to_vec();
                }
            }
            shown.checkpoints.extend(tasks);
        } else {
            shown.paths.clone_from(&files.paths);
            shown.tasks.extend(tasks);
        }
        shown.bytes += record.bytes;
        shown.expires_at = shown.expires_at.into_iter().chain(expiry).min();
    }
    shown
}

/// Describes the space that a job shares with others. `state` is the whole state.
pub fn results_budget(state: &State, job: &JobId) -> ResultsBudget {
    let space = state.saved_space(job);

    ResultsBudget {
        group: space.group.to_string(),
        bytes: space.bytes,
        max_bytes: space.max_bytes,
        refusal: space.check(1, None).err().map(|refusal| refusal.to_string()),
        supported: true,
    }
}
