//! The results and checkpoints of runs in the store.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read};

use axum::http::StatusCode;
use base::ids::GroupId;
use futures_util::{StreamExt, stream};
use master::tree_store::read_saved;
use spec::job::saved_files::sandbox_path;
use spec::streams::log_frame::{LogFrame, PART_BYTES_MAX};
use spec::wire::{LogFile, OpenLog};
use state::{Command, SavedFiles, StoreCommand};
use transfer::{TaskPath, TransferBody, TransferError, TransferResult};
use views::json::results::{results_budget, run_results};

use crate::context::ApiContext;
use crate::handlers::changes;
use crate::handlers::job_runs::run_id;
use crate::handlers::jobs::job_id;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// `GET /v1/jobs/{jobId}/results`.
pub(crate) fn budget(api: &ApiContext, job: &str) -> ApiResult {
    Ok(response::ok(&results_budget(&api.cluster.unrestricted().state(), &job_id(job)?)))
}

/// `GET /v1/jobs/{jobId}/runs/{runId}/results`.
pub(crate) fn list(api: &ApiContext, job: &str, run: &str) -> ApiResult {
    let (state, run) = (api.cluster.state(), run_id(&job_id(job)?, run)?);
    let empty_checkpoint = state.empty_checkpoint(&run, system::clock::now()).map(str::to_owned);
    Ok(response::ok(&api::RunResults { empty_checkpoint, ..run_results(&state, &run) }))
}

/// `DELETE /v1/jobs/{jobId}/runs/{runId}/results`.
pub(crate) async fn delete(api: &ApiContext, request: &ApiRequest, job: &str, run: &str) -> ApiResult {
    let run = run_id(&job_id(job)?, run)?;
    super::run_owners::check_ending(api, request, &run)?;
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
            && !(is_checkpoint && files.is_previous)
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

/// Reads the saved output of a task, for when its agent cannot be asked. All lines have the time of its end.
pub(super) async fn read_log(api: &ApiContext, log: &OpenLog) -> Option<TransferBody> {
    if log.since.is_some() || log.is_spool || log.after.is_some() {
        return None;
    }
    let at = TaskPath { task: log.task.clone(), path: log.file.name().to_owned() };
    let (tail, has_frames) = (log.tail_lines, log.has_positions);
    let state = api.cluster.state();
    let attempt = state
        .run_info(log.task.run()?)
        .and_then(|run| run.attempts.iter().find(|it| run.task_of(it) == log.task));
    let time = if log.has_times {
        format!("{} ", attempt.map_or(state.now, |it| it.ended_at))
    } else {
        String::new()
    };
    let archive = match read(api, &at, false).await? {
        Err(TransferError::NotFound(_)) => TransferBody::default(),
        archive => archive.ok()?,
    };
    let (sender, mut parts) = tokio::sync::mpsc::channel(16);
    let reading = system::tasks::spawn(archive.read_by(move |archive| {
        let write = |bytes: Vec<u8>| {
            sender.blocking_send(Ok(bytes.into())).map_err(|_| io::ErrorKind::BrokenPipe.into())
        };
        let send = |data: &[u8]| -> io::Result<()> {
            write(if has_frames {
                LogFrame::Data { position: 0, data: data.to_vec() }.encode()
            } else {
                data.to_vec()
            })
        };
        send(&[])?;
        let (mut held, mut lines, mut has_ended_line) = (VecDeque::<Vec<u8>>::new(), 0, true);
        for file in tar::Archive::new(archive).entries()? {
            let (mut file, mut part) = (BufReader::new(file?), Vec::new());
            while (&mut file).take((PART_BYTES_MAX - time.len()) as u64).read_until(b'\n', &mut part)? > 0 {
                let begins_line = std::mem::replace(&mut has_ended_line, part.ends_with(b"\n"));
                let part =
                    [if begins_line { time.as_bytes() } else { &[] }, &std::mem::take(&mut part)].concat();
                let Some(tail) = tail else {
                    send(&part)?;
                    continue;
                };
                lines += u64::from(held.back().is_none_or(|last| last.ends_with(b"\n")));
                held.push_back(part);
                while lines > u64::from(tail) {
                    lines -= u64::from(held.pop_front().is_none_or(|first| first.ends_with(b"\n")));
                }
            }
        }
        held.iter().try_for_each(|part| send(part))?;
        if has_frames { write(LogFrame::End.encode()) } else { Ok(()) }
    }));
    let end = stream::once(async { reading.await?.map(|()| bytes::Bytes::new()) });
    Some(TransferBody::from_stream(stream::poll_fn(move |context| parts.poll_recv(context)).chain(end)))
}
