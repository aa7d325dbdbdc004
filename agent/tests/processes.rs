//! Tests of the agent with real processes. A program of their own: it also serves as the shim, whose memory a test measures, and
//! the code of Docker's client would count as well.

mod common;
mod process;
