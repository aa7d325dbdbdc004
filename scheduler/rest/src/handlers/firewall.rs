//! Handlers of Gantry's own `/v1/firewall`: what outsiders reach, and the exceptions that an administrator makes.

use api::FirewallChange;
use axum::response::Response;
use bytes::Bytes;
use state::{AccessCommand, Command};
use views::json::firewall::firewall_status;

use crate::context::ApiContext;
use crate::handlers::changes;
use crate::requests::request::{self, ApiRequest};
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// `GET /v1/firewall`.
pub(crate) fn show(api: &ApiContext) -> Response {
    response::ok(&firewall_status(&api.cluster.state()))
}

/// `POST /v1/firewall/allow` and `POST /v1/firewall/remove`.
pub(crate) async fn change(api: &ApiContext, request: &ApiRequest, body: &Bytes, is_open: bool) -> ApiResult {
    let invalid = |reason| ApiError::unprocessable(format!("The firewall was not changed: {reason}"));
    let FirewallChange { entry } = serde_json::from_value(request::parse_json(&request.headers, body)?)
        .map_err(|error| invalid(error.to_string()))?;
    let opening = entry.trim().parse().map_err(invalid)?;
    changes::execute(api, Command::Access(AccessCommand::SetOpening { opening, is_open })).await?;
    Ok(show(api))
}
