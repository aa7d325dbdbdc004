//! Handlers of Gantry's own `/v1/status` and `/v1/load`: how the cluster or an app is doing, and why.

use axum::response::Response;
use base::ids::Owner;
use diagnosis::measured::load_history::LoadHistory;
use diagnosis::measured::load_series::ChartRange;
use system::clock::now;
use views::json::app_status::{AppNaming, app_status};
use views::json::cluster_status::cluster_status;
use views::json::load::app_load;

use crate::context::ApiContext;
use crate::handlers::apps::app_or_404;
use crate::handlers::masters;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// `GET /v1/status`.
pub(crate) async fn cluster(api: &ApiContext) -> Response {
    let masters = masters::statuses(api).await.ok();
    let (state, measured) = (api.cluster.state(), api.cluster.measured());
    let (status, _) = cluster_status(&state, &measured, masters.as_deref(), api.exposure(&state), now());
    response::ok(&status)
}

/// `GET /v1/status/{app}`.
pub(crate) fn app(api: &ApiContext, path: &str) -> ApiResult {
    let (state, mut measured) = (api.cluster.state(), api.cluster.measured());
    let entry = app_or_404(&state, path)?;
    if measured.queue_reports.contains_key(&entry.app.id) {
        let own = Owner::App(entry.app.id.clone());
        measured.standings = api.cluster.standings(|owner| *owner == own).into();
    }
    let latest = api.events.latest(usize::MAX);
    let (whole, token_group) = (api.cluster.unrestricted().state(), api.cluster.token_group());
    let naming = AppNaming { whole: &whole, zone: &api.cluster.options().zone, token_group: &token_group };
    Ok(response::ok(&app_status(&state, entry, &measured, &latest, naming, now())))
}

/// `GET /v1/load/{app}`.
pub(crate) fn load(api: &ApiContext, request: &ApiRequest, path: &str) -> ApiResult {
    Ok(response::ok(&load_in_range(api, request, path)?))
}

/// Returns the load of an app within the `range` of a request.
pub(crate) fn load_in_range(api: &ApiContext, request: &ApiRequest, path: &str) -> ApiResult<api::AppLoad> {
    let range = request.query.get("range").map_or(Some(ChartRange::Hour), ChartRange::parse);
    let range = range.ok_or_else(|| ApiError::bad_request("range must be hour, day or week"))?;
    let (state, master) = (api.cluster.state(), api.cluster.unrestricted());
    let entry = app_or_404(&state, path)?;
    let points = master.loads.history().points_within(&entry.app.id, range);
    Ok(app_load(entry, &points, LoadHistory::steps_millis(&master.state())[range as usize], now()))
}
