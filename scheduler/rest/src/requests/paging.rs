//! Divides lists into pages. With `limit` a list ends after that many items, and the header `Link` leads to the next
//! ones: the same address with a `cursor`, the id of the last item. Items that are added or removed meanwhile
//! neither repeat nor hide others.

use std::fmt::Display;

use axum::http::header;
use axum::response::Response;
use form_urlencoded::Serializer;

use crate::limits::PAGE_ITEMS_MAX;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// The part of a list that a request asks for.
pub(crate) struct RequestedPage<K> {
    limit: Option<usize>,
    /// Id of the last item of the page before.
    pub after: Option<K>,
}

impl<K: Ord + Display> RequestedPage<K> {
    /// Reads the parameters. `parse` reads the id of an item.
    pub fn of(request: &ApiRequest, parse: impl FnOnce(&str) -> Option<K>) -> ApiResult<Self> {
        let invalid = |name: &str, text: &str, expected: &str| {
            ApiError::bad_request(format!("{name}={text}: give {expected}"))
        };
        let limit = request.query.get("limit").map(|text| {
            let limit = text.parse().ok().filter(|limit| *limit > 0);
            limit.ok_or_else(|| invalid("limit", text, "a number from 1 on"))
        });
        let after = request.query.get("cursor").map(|text| {
            parse(text)
                .ok_or_else(|| invalid("cursor", text, "the one in the Link header of the page before"))
        });
        Ok(Self { limit: limit.transpose()?, after: after.transpose()? })
    }

    /// Whether the request asks for the whole list.
    pub(crate) fn is_whole_list(&self) -> bool {
        self.limit.is_none() && self.after.is_none()
    }

    /// Returns the items of the page, and the id of the last one if others follow. `items` are in the order of their
    /// ids.
    pub fn select<T>(self, items: impl Iterator<Item = T>, id: impl Fn(&T) -> K) -> (Vec<T>, Option<K>) {
        let Self { limit, after } = self;
        let mut rest = items.skip_while(|item| after.as_ref().is_some_and(|after| id(item) <= *after));
        let Some(limit) = limit else { return (rest.collect(), None) };
        let page: Vec<T> = rest.by_ref().take(limit.min(PAGE_ITEMS_MAX)).collect();
        let last = rest.next().and(page.last()).map(&id);
        (page, last)
    }
}

/// Adds the address of the next page, if there is one.
pub(crate) fn with_next_page(
    response: Response,
    request: &ApiRequest,
    last: Option<impl Display>,
) -> Response {
    let Some(last) = last else { return response };
    let mut query = Serializer::new(String::new());
    for (name, value) in request.query.iter().filter(|(name, _)| *name != "cursor") {
        query.append_pair(name, value);
    }
    let query = query.append_pair("cursor", &last.to_string()).finish();
    response::with_header(response, header::LINK, &format!("<{}?{query}>; rel=\"next\"", request.path))
}
