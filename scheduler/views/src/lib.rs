//! What a client sees of the state, for the REST API and the web UI alike. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod documents;
pub mod json;
pub mod limits;
pub mod lookup;
pub mod request;
