//! What responses are made of: errors, headers, and JSON that is made while it is sent.

pub(crate) mod compression;
pub(crate) mod error;
pub(crate) mod json_stream;
pub(crate) mod query;
pub(crate) mod response;
