//! The results and checkpoints of runs in the store.

use axum::http::StatusCode;
use base::ids::GroupId;
use master::tree_store::read_saved;
use spec::job::saved_files::sandbox_path;
use spec::wire::LogFile;
use state::{Command, SavedFiles, StoreCommand};
use transfer::{TaskPath, TransferResult};
use views::json::results::{results_budget, run_results};

use crate::context::ApiContext;
use crate::handlers::changes;
use crate::handlers::jobs::{job_id, run_id};
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// `GET /v1/jobs/{jobId}/results`.
pub(crate) fn budget(api: &ApiContext, job: &str) -> ApiResult {
    Ok(response::ok(&results_budget(&api.cluster.unrestricted().state(), &job_id(job)?)))
}

/// `GET /v1/jobs/{jobId}/runs/{runId}/results`.
pub(crate) fn list(api: &ApiContext, job: &str, run: &str) -> ApiResult {
    Ok(response::ok(&run_results(&api.cluster.state(), &run_id(&job_id(job)?, run)?)))
}

/// `DELETE /v1/jobs/{jobId}/runs/{runId}/results`.
pub(crate) async fn delete(api: &ApiContext, job: &str, run: &str) -> ApiResult {
    let run = run_id(&job_id(job)?, run)?;
    let group = GroupId::parse(&run.job.path()).map_err(|error| ApiError::bad_request(error.to_string()))?;
    changes::execute(api, Command::Store(StoreCommand::DeleteSaved { group, run })).await?;
    Ok(response::plain(StatusCode::NO_CONTENT, ""))
}

/// Reads a path of a task from its results or its checkpoint; `None` if it is no part of what was saved.
pub(super) async fn read(api: &ApiContext, at: &TaskPath, is_checkpoint: bool) -> Option<TransferResult> {
    let path = sandbox_path(&at.path)?;
    let covers = |files: &SavedFiles| {
        let mut saved = files
            .paths
            .iter()
            .map(String::as_str)
            .chain(LogFile::ALL.map(|file| file.name()))
            .filter_map(sandbox_path);
        files.is_checkpoint == is_checkpoint
            && files
                .tasks
                .iter()
                .any(|task| task.instance == at.task.instance.uuid && task.attempt == at.task.incarnation)
            && saved.any(|saved| path.starts_with(saved))
    };
    let state = api.cluster.state();
    let (key, record, _) =
        state.saved_of_run(at.task.run()?).into_iter().find(|(.., files)| covers(files))?;
    Some(read_saved(api.cluster.unrestricted(), key, record, at).await)
}
