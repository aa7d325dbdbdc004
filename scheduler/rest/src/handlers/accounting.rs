//! Handlers of Gantry's own `/v1/runs` and `/v1/accounting`: who runs what, and who has reserved how much.

use axum::response::Response;
use system::clock::now;
use views::json::accounting::usage_report;
use views::json::run_list::all_runs;

use crate::context::ApiContext;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::{json_stream, response};

/// `GET /v1/runs`.
pub(crate) fn runs(api: &ApiContext, request: &ApiRequest) -> Response {
    let state = api.cluster.state();
    let mut runs = all_runs(&state, request.query.flag("ended", false));
    if let Some(numbers) = request.query.get("numbers") {
        let numbers: std::collections::BTreeSet<u64> = numbers.split(',').flat_map(str::parse).collect();
        runs.retain(|run| numbers.range(run.info().numbers()).next().is_some());
    }
    if let Some(name) = request.query.get("submitter") {
        runs.retain(|run| *run.info().submitter.name == *name);
    }
    json_stream::respond(json_stream::list(runs.into_iter().map(move |run| run.summary(&state))))
}

/// `GET /v1/accounting`.
pub(crate) fn usage(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let report = usage_report(&api.cluster.state(), &request.query, now());
    Ok(response::ok(&report.map_err(ApiError::unprocessable)?))
}
