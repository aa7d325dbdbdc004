//! Handlers of `/v2/deployments`: list, revert and stop running deployments, and continue those that a failure
//! has stopped.

use std::sync::Arc;

use axum::http::StatusCode;
use base::ids::DeploymentId;
use state::{Command, Deployment, Outcome};
use system::clock::now;
use uuid::Uuid;
use views::json::deployment::deployment_info;
use views::request::embed::FieldSet;

use crate::context::ApiContext;
use crate::handlers::changes;
use crate::requests::paging::{self, RequestedPage};
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::json_stream;
use crate::responses::response::{self, AcceptedDeployment};

/// `GET /v2/deployments`.
pub(crate) fn list(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let (state, reports, now) = (api.cluster.state(), api.cluster.queue_reports(), now());
    let agents = api.cluster.observed_conditions();
    let (page, fields) =
        (RequestedPage::of(request, |text| text.parse::<DeploymentId>().ok())?, FieldSet::of(&request.query));
    let (running, last) = page.select(state.deployments.values().cloned(), |deployment| deployment.id);
    let standings = fields.extension(|| api.cluster.standings_of_apps()).unwrap_or_default();
    let to_json = move |deployment: Arc<Deployment>| {
        deployment_info(&state, &deployment, &reports, &standings, &agents, fields, now)
    };
    let response = json_stream::respond(json_stream::list(running.into_iter().map(to_json)));
    Ok(paging::with_next_page(response, request, last))
}

fn parse_id(id: &str) -> ApiResult<DeploymentId> {
    id.parse().map_err(|_| ApiError::not_found(format!("DeploymentPlan {id} does not exist")))
}

/// `POST /v2/deployments/{id}/retry`: continues a deployment that a failure has stopped.
pub(crate) async fn retry(api: &ApiContext, id: &str) -> ApiResult {
    let id = parse_id(id)?;
    let version = api.cluster.state().deployments.get(&id).map(|deployment| deployment.version);
    changes::execute(api, Command::RetryDeployment { id }).await?;
    let version = version.unwrap_or_default();
    Ok(response::deployment(StatusCode::OK, AcceptedDeployment::new(id, version)))
}

/// `DELETE /v2/deployments/{id}`: reverts the deployment with a new one, or with `force` stops it and leaves
/// the apps as they are.
pub(crate) async fn cancel(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult {
    let id = parse_id(id)?;
    if request.query.flag("force", false) {
        changes::execute(api, Command::CancelDeployment { id }).await?;
        return Ok(response::plain(StatusCode::ACCEPTED, ""));
    }
    let revert = api.cluster.state().command_to_revert(id, DeploymentId(Uuid::new_v4()));
    changes::check_step_count(&api.cluster.unrestricted().state(), &revert)?;
    match changes::propose(api, revert).await? {
        Outcome::Deployed { id, version } => {
            Ok(response::deployment(StatusCode::OK, AcceptedDeployment::new(id, version)))
        }
        Outcome::Refused(refusal) => Err(refusal.into()),
        Outcome::Done
        | Outcome::Registered { .. }
        | Outcome::MasterAdded { .. }
        | Outcome::RunStarted { .. } => Err(ApiError::internal()),
    }
}
