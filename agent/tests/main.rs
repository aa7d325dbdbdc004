//! Tests of the agent with real processes and containers.

mod agent_loop;
mod common;
mod docker;
mod process;
