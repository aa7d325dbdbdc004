//! The schedules of a job.

use axum::http::StatusCode;
use bytes::Bytes;
use spec::job;
use spec::job::Schedule;
use state::{JobCommand, JobRefusal};
use system::clock::now;
use views::json::job::{schedule_info, schedules};

use super::jobs::{change, find, job_id, read};
use crate::context::ApiContext;
use crate::requests::request::ApiRequest;
use crate::responses::error::ApiResult;
use crate::responses::response;

/// `GET /v1/jobs/{id}/schedules`.
pub(crate) fn list_schedules(api: &ApiContext, id: &str) -> ApiResult {
    Ok(response::ok(&schedules(&find(&api.cluster.state(), &job_id(id)?)?.job, now())))
}

pub(crate) fn get_schedule(api: &ApiContext, job: &str, schedule: &str) -> ApiResult {
    let state = api.cluster.state();
    let found = find(&state, &job_id(job)?)?.job.schedules.iter().find(|other| other.id == schedule);
    let found = found.ok_or_else(|| JobRefusal::NoSchedule(schedule.to_owned()))?;
    Ok(response::ok(&schedule_info(found, now())))
}

/// `POST /v1/jobs/{id}/schedules`.
pub(crate) async fn add_schedule(
    api: &ApiContext,
    request: &ApiRequest,
    body: &Bytes,
    id: &str,
) -> ApiResult {
    let (job, schedule) = (job_id(id)?, read(request, body, job::create_schedule)?);
    let response = response::json(StatusCode::CREATED, &schedule_info(&schedule, now()));
    change(api, request, JobCommand::AddSchedule { job: job.clone(), schedule }, &job)
        .await
        .map(|()| response)
}

/// `PUT /v1/jobs/{job}/schedules/{schedule}`.
pub(crate) async fn put_schedule(
    api: &ApiContext,
    request: &ApiRequest,
    body: &Bytes,
    job: &str,
    schedule: &str,
) -> ApiResult {
    let document = read(request, body, job::create_schedule)?;
    let (job, schedule) = (job_id(job)?, Schedule { id: schedule.to_owned(), ..document });
    let response = response::ok(&schedule_info(&schedule, now()));
    change(api, request, JobCommand::SetSchedule { job: job.clone(), schedule }, &job)
        .await
        .map(|()| response)
}

/// `DELETE /v1/jobs/{job}/schedules/{schedule}`.
pub(crate) async fn remove_schedule(
    api: &ApiContext,
    request: &ApiRequest,
    job: &str,
    schedule: &str,
) -> ApiResult {
    let job = job_id(job)?;
    let command = JobCommand::RemoveSchedule { job: job.clone(), schedule: schedule.to_owned() };
    change(api, request, command, &job).await?;
    Ok(response::plain(StatusCode::OK, ""))
}
