//! Requests as handlers see them, with their bodies, pages and preconditions.

pub(crate) mod cost;
pub(crate) mod credentials;
pub(crate) mod etag;
pub(crate) mod paging;
pub(crate) mod release;
pub(crate) mod request;
