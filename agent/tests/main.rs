//! Tests of the agent with real containers, and of its loop.

mod agent_loop;
mod common;
mod docker;
