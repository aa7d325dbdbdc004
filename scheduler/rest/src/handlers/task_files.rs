//! `/v1/files/{taskId}?path=PATH`: relays tar archives between a client and the agent of a task.

use std::io;

use axum::http::StatusCode;
use base::ids::AgentId;
use transfer::{AgentCall, TaskPath, TransferBody, TransferError};

use crate::context::ApiContext;
use crate::handlers::{logs, results};
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// Sends a file or a directory of a running task, or of an ended one: from the store if it was saved, or else from its sandbox.
pub(crate) async fn download(api: &ApiContext, request: &ApiRequest, task: &str) -> ApiResult {
    let is_checkpoint = request.query.flag("checkpoint", false);
    let saved = match request.query.get("container") {
        Some(_) => None,
        None => results::read(api, &asked_path(api, request, task)?, is_checkpoint).await,
    };
    let from_sandbox = async {
        let (agent, at) = locate(api, request, task)?;
        ApiResult::Ok(
            api.cluster
                .unrestricted()
                .call_agent(&agent, &AgentCall::ReadFiles(at), TransferBody::default())
                .await?,
        )
    };
    // The output in a sandbox is rotated, so it cannot stand in for the saved one.
    let is_output = request.query.get("path").and_then(spec::wire::LogFile::from_name).is_some();
    let archive = match saved {
        Some(Err(error)) if !is_checkpoint && !is_output && !matches!(error, TransferError::NotFound(_)) => {
            from_sandbox.await.map_err(|_| error)?
        }
        Some(saved) => saved?,
        None if is_checkpoint => return Err(ApiError::not_found("The task has no such checkpoint")),
        None => from_sandbox.await?,
    };
    let end = api.stream_end(request);
    let archive = archive.until(async move {
        end.await;
        io::Error::other("this master has ended the transfer")
    });
    Ok(response::download("application/x-tar", archive))
}

/// Unpacks the body in a directory of a running task.
pub(crate) async fn upload(api: &ApiContext, request: &ApiRequest, task: &str) -> ApiResult {
    let (agent, at) = locate(api, request, task)?;
    api.cluster.record_change().await;
    api.cluster.unrestricted().call_agent(&agent, &AgentCall::WriteFiles(at), request.take_upload()).await?;
    Ok(response::plain(StatusCode::NO_CONTENT, ""))
}

/// Has an anonymous Docker volume of a task set aside when the task ends.
pub(crate) async fn keep(api: &ApiContext, request: &ApiRequest, task: &str) -> ApiResult {
    let (agent, at) = locate(api, request, task)?;
    let name = request.query.get("name").filter(|name| spec::app::SharedVolume::is_name(name));
    let name = name.ok_or_else(|| ApiError::unprocessable("name must be the name of a volume"))?;
    api.cluster.record_change().await;
    let call = AgentCall::KeepVolume(at, name.to_owned());
    api.cluster.unrestricted().call_agent(&agent, &call, TransferBody::default()).await?;
    Ok(response::plain(StatusCode::NO_CONTENT, ""))
}

fn locate(api: &ApiContext, request: &ApiRequest, task: &str) -> ApiResult<(AgentId, TaskPath)> {
    let at = asked_path(api, request, task)?;
    Ok((logs::agent_of(&api.cluster.state(), &at.task.of_container(0), request.query.get("agent"))?, at))
}

fn asked_path(api: &ApiContext, request: &ApiRequest, task: &str) -> ApiResult<TaskPath> {
    let state = api.cluster.state();
    let task = logs::asked_container(&state, task, &request.query)?;
    let path = request.query.get("path").filter(|path| !path.is_empty() && !path.contains('\0'));
    let path =
        path.ok_or_else(|| ApiError::unprocessable("path must name a file or a directory of the task"))?;
    Ok(TaskPath { task, path: path.to_owned() })
}
