//! Knows who leads, and sends requests there.

pub(crate) mod leader_proxy;
pub(crate) mod leader_watch;
