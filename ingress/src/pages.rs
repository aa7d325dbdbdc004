//! The responses of the ingress itself. Visitors see them, so they say nothing about the cluster.

use std::collections::BTreeMap;

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Either, Full};
use hyper::body::Incoming;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderName, HeaderValue, LOCATION};
use hyper::{Method, Response, StatusCode};
use routes::PageKind;

use crate::headers::OwnAnswer;

const PAGE: &str = "<!doctype html>
<html lang=en><meta charset=utf-8><meta name=viewport content='width=device-width,initial-scale=1'>
<title>{{status}} {{title}}</title>
<style>html{color-scheme:light dark;font:18px/1.5 system-ui,sans-serif}main{max-width:30em;margin:25vh auto 0;padding:0 1em}</style>
<main><h1>{{title}}</h1><p>{{text}}</p><small>Status {{status}}, request {{id}}</small></main></html>
";

pub type BodyError = Box<dyn std::error::Error + Send + Sync>;

/// The content of a response: that of a backend as it is, or what the ingress makes.
pub type ResponseContent = Either<Incoming, UnsyncBoxBody<Bytes, BodyError>>;

/// Why a request gets a page instead of a backend's response.
pub struct Refusal {
    pub answer: OwnAnswer,
    pub kind: PageKind,
    header: Option<Box<(HeaderName, HeaderValue)>>,
}

impl From<OwnAnswer> for Refusal {
    fn from(answer: OwnAnswer) -> Self {
        Self { answer, kind: PageKind::Error, header: None }
    }
}

impl Refusal {
    pub fn with_header(answer: OwnAnswer, kind: PageKind, name: HeaderName, value: HeaderValue) -> Self {
        Self { answer, kind, header: Some((name, value).into()) }
    }

    /// Returns the page of `app`, or of the innermost group that has one.
    pub fn page(
        self,
        pages: &BTreeMap<String, String>,
        app: &str,
        request_id: &str,
        bodiless: bool,
    ) -> Response<ResponseContent> {
        let OwnAnswer(status, cause) = self.answer;
        let title = status.canonical_reason().unwrap_or_default();
        let (title, text) = match self.kind {
            PageKind::Maintenance => ("Down for maintenance", "This site will be back soon."),
            PageKind::Error if status.is_server_error() => (title, "Please try again in a moment."),
            PageKind::Error => (title, cause.trim_end()),
        };
        let mut ids = std::iter::successors(Some(app), |id| Some(id.rsplit_once('/')?.0));
        let template = ids.find_map(|id| pages.get(&self.kind.key(id))).map_or(PAGE, String::as_str);
        let html = template
            .replace("{{status}}", status.as_str())
            .replace("{{id}}", request_id)
            .replace("{{title}}", title)
            .replace("{{text}}", text);
        let mut response = plain(status, if bodiless { Bytes::new() } else { html.into() });
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        headers.extend(self.header.map(|header| *header));
        response
    }
}

pub fn plain(status: StatusCode, text: Bytes) -> Response<ResponseContent> {
    let mut response = Response::new(Either::Right(Full::new(text).map_err(Into::into).boxed_unsync()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response
}

pub fn redirect(method: &Method, location: String, is_temporary: bool) -> Response<ResponseContent> {
    // After 301 and 302, clients turn other methods into GET.
    let status = match (method.is_safe(), is_temporary) {
        (true, false) => StatusCode::MOVED_PERMANENTLY,
        (true, true) => StatusCode::FOUND,
        (false, false) => StatusCode::PERMANENT_REDIRECT,
        (false, true) => StatusCode::TEMPORARY_REDIRECT,
    };
    let mut response = plain(status, Bytes::new());
    if let Ok(location) = location.try_into() {
        response.headers_mut().insert(LOCATION, location);
    }
    response
}
