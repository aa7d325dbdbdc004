//! Explains the cluster to people: why work waits, which problems there are, and what a change would collide with. It
//! proposes no commands. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod alerts;
pub mod app_address;
pub mod changes;
pub mod forecast;
pub mod image_volumes;
pub mod limits;
pub mod measured;
pub mod outcome;
pub mod pipeline;
pub mod problems;
pub mod reasons;
pub mod right_sizing;
pub mod waits;
