//! Ids, time, limits and the encoding of records: what every layer needs, with no knowledge of definitions. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod backoff;
pub mod backup_file;
pub mod fence;
pub mod freshness;
pub mod hex;
pub mod ids;
pub mod limits;
pub mod past_time;
pub mod random;
pub mod releases;
mod schemas;
pub mod tagged;
pub mod time;
