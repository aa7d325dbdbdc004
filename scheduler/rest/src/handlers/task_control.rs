//! `POST /v1/control/{taskId}`: has an agent stop, start or signal the container of a task.

use axum::http::StatusCode;
use base::ids::TaskId;
use bytes::Bytes;
use spec::wire::TaskControl;
use transfer::{AgentCall, TransferBody};

use crate::context::ApiContext;
use crate::requests::request::{self, ApiRequest};
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

pub(crate) async fn control(api: &ApiContext, request: &ApiRequest, id: &str, body: &Bytes) -> ApiResult {
    let task = id.parse().ok().and_then(|id: TaskId| api.cluster.state().tasks.get(&id).cloned());
    let task = task.ok_or_else(|| ApiError::no_task(id))?;
    let control = serde_json::from_value(request::parse_json(&request.headers, body)?)
        .map_err(|error| ApiError::unprocessable(error.to_string()))?;
    // Docker takes an empty name for SIGKILL.
    if matches!(&control, TaskControl::Signal { signal } if !(1..=16).contains(&signal.len())) {
        return Err(ApiError::unprocessable("signal must be a name such as SIGHUP, or a number"));
    }
    if !task.app.restart_in_place {
        return Err(ApiError::conflict(format!("Task '{id}' was started without restartInPlace")));
    }
    // Other signals make servers reload their files.
    let stops = match &control {
        TaskControl::Signal { signal } => {
            !matches!(signal.trim_start_matches("SIG"), "HUP" | "USR1" | "USR2")
        }
        control => *control != TaskControl::Start,
    };
    if stops && task.app.serves_data() {
        api.cluster.guard(task.app.id.as_str(), state::GuardedLoss::Service)?;
    }
    api.cluster.record_change().await;
    let call = AgentCall::Control(task.id.clone(), control);
    api.cluster.unrestricted().call_agent(&task.agent, &call, TransferBody::default()).await?;
    Ok(response::plain(StatusCode::NO_CONTENT, ""))
}
