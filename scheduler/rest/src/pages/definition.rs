//! Reads what a person has typed into an editor, so that the page understands the same syntax as `clusterctl`.

use axum::http::StatusCode;
use bytes::Bytes;
use serde_json::json;
use spec::reader::{self, SourceError};

use crate::requests::request::{self, ApiRequest};
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// `POST /ui/definition` with `{"text": ...}`: responds with the strict JSON of the text, or with 422 and the line of its error.
pub(crate) fn read(request: &ApiRequest, body: &Bytes) -> ApiResult {
    let json = request::parse_json(&request.headers, body)?;
    let text = json["text"].as_str().ok_or_else(|| ApiError::bad_request("`text` has to be a string"))?;
    let read = || -> Result<_, SourceError> {
        let source = reader::parse(&reader::decode(text.as_bytes())?, "")?;
        source.check_unique_keys()?;
        // As a string, so that the script sends on each digit as it is.
        Ok(json!({"definition": reader::to_json(&source)?.to_string()}))
    };
    Ok(match read() {
        Ok(read) => response::ok(&read),
        Err(error) => response::json(
            StatusCode::UNPROCESSABLE_ENTITY,
            &json!({"message": error.to_string(), "line": error.line}),
        ),
    })
}
