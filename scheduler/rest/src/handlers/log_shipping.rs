//! `/v1/log-shipping`: checks the settings of log shipping, and stores them as a secret.

use api::{LogShippingChange, LogShippingInfo};
use axum::http::{HeaderName, HeaderValue, header};
use bytes::Bytes;
use identity::http_client::parse_url;
use log_archive::otlp::Destination;
use master::leader::log_shipping::{SECRET, settings};
use state::AccessCommand;
use system::clock;

use super::{rights, secret_values};
use crate::context::ApiContext;
use crate::requests::request::{ApiRequest, parse_json};
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

fn stored(api: &ApiContext) -> ApiResult<Option<Destination>> {
    let parsed = settings(api.cluster.unrestricted()).map(|json| serde_json::from_slice(&json));
    parsed
        .transpose()
        .map_err(|_| ApiError::conflict("The settings of log shipping cannot be read: set them again"))
}

pub(crate) fn show(api: &ApiContext) -> ApiResult {
    let shown = stored(api)?.map(|Destination { url, headers, since }| LogShippingInfo {
        host: parse_url(&url).ok().and_then(|url| url.host().map(str::to_owned)),
        headers: headers.into_keys().collect(),
        since: Some(since),
    });
    Ok(response::ok(&shown.unwrap_or_default()))
}

pub(crate) async fn enable(api: &ApiContext, request: &ApiRequest, body: &Bytes) -> ApiResult {
    let LogShippingChange { mut url, headers } = serde_json::from_value(parse_json(&request.headers, body)?)
        .map_err(|_| ApiError::unprocessable("url must be a text, and headers an object of texts"))?;
    let parsed = parse_url(&url).map_err(|error| ApiError::unprocessable(format!("url: {error}")))?;
    if parsed.path() == "/" && parsed.query().is_none() {
        url = format!("{}/v1/logs", url.trim_end_matches('/'));
    }
    let own = [
        header::HOST,
        header::CONTENT_TYPE,
        header::CONTENT_LENGTH,
        header::CONTENT_ENCODING,
        header::TRANSFER_ENCODING,
    ];
    for (name, value) in &headers {
        if !name.parse::<HeaderName>().is_ok_and(|name| !own.contains(&name))
            || value.parse::<HeaderValue>().is_err()
        {
            return Err(ApiError::unprocessable(
                "headers: one is not valid in HTTP, or is set by the agents, as Content-Type is",
            ));
        }
    }
    // A corrected URL or token still gets the lines that have waited.
    let since = stored(api).ok().flatten().map_or_else(clock::now, |known| known.since);
    let json = serde_json::to_vec(&Destination { url, headers, since }).map_err(|_| ApiError::internal())?;
    secret_values::store(api, SECRET, &json.into()).await?;
    show(api)
}

pub(crate) async fn disable(api: &ApiContext) -> ApiResult {
    if settings(api.cluster.unrestricted()).is_some() {
        rights::execute(api, AccessCommand::RemoveSecret { name: SECRET.into() }).await?;
    }
    show(api)
}
