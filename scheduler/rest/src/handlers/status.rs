//! Handlers of Gantry's own `/v1/status`: how the cluster or an app is doing, and why.

use axum::response::Response;
use system::clock::now;
use views::json::cluster_status::ClusterStatus;

use crate::context::ApiContext;
use crate::handlers::apps::app_or_404;
use crate::handlers::masters;
use crate::json::app_status::AppStatus;
use crate::responses::error::ApiResult;
use crate::responses::response;

/// `GET /v1/status`.
pub(crate) async fn cluster(api: &ApiContext) -> Response {
    let masters = masters::statuses(api).await.ok();
    let (state, measured) = (api.cluster.state(), api.cluster.measured());
    response::ok(&ClusterStatus::of(&state, &measured, masters.as_deref(), api.exposure(&state), now()))
}

/// `GET /v1/status/{app}`.
pub(crate) fn app(api: &ApiContext, path: &str) -> ApiResult {
    let (state, measured) = (api.cluster.state(), api.cluster.measured());
    let entry = app_or_404(&state, path)?;
    let latest = api.events.latest(usize::MAX);
    Ok(response::ok(&AppStatus::of(&state, entry, &measured, &latest, &api.cluster, now())))
}
