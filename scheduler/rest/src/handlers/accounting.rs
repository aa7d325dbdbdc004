//! Handlers of Gantry's own `/v1/runs` and `/v1/accounting`: who runs what, and who has reserved how much.

use std::collections::BTreeMap;

use api::RunSummary;
use system::clock::now;
use views::json::accounting::usage_report;
use views::json::run_list::{RunSearch, recorded_summary};
use views::request::embed::FieldSet;

use super::jobs;
use crate::context::ApiContext;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::{json_stream, response};

/// `GET /v1/runs`.
pub(crate) fn runs(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let query = &request.query;
    let since = query.get("since").map(str::parse).transpose();
    let search = RunSearch {
        with_ended: query.flag("ended", false),
        since: since.map_err(|_| {
            ApiError::bad_request("since: write a time such as 2030-01-31T08:00:00Z".to_owned())
        })?,
        numbers: query.get("numbers").map(|numbers| numbers.split(',').flat_map(str::parse).collect()),
        job: query.get("job").map(jobs::job_id).transpose()?,
        description: query.get("description").map(str::to_owned),
        submitter: query.get("submitter").map(str::to_owned),
    };
    let state = api.cluster.state();
    let (recorded, runs) = search.find(&state);

    let mut waiting = BTreeMap::new();
    if query.flag("waits", false) {
        waiting.extend(super::job_runs::queued_runs(api, FieldSet::Extended));
    }
    let recorded = recorded.into_iter().map(|record| recorded_summary(record.read()));
    let runs = runs
        .into_iter()
        .map(move |run| RunSummary { waiting: waiting.remove(&run.info().id), ..run.summary(&state) });
    Ok(json_stream::respond(json_stream::list(recorded.chain(runs))))
}

/// `GET /v1/accounting`.
pub(crate) fn usage(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let report = usage_report(&api.cluster.state(), &request.query, now());
    Ok(response::ok(&report.map_err(ApiError::unprocessable)?))
}
