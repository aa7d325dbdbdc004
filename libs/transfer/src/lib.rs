//! Streams of bulk data between clients, the leader and agents.
//!
//! A [`TransferBody`] carries bytes in constant memory. Agents listen on no port, so for each call in either direction
//! ([`AgentCall`], [`LeaderCall`]) the agent opens a further connection to the leader, a [`tunnel`]. Heartbeats therefore never
//! wait behind data, and nothing stays open between calls.

mod body;
mod calls;
mod error;
mod patience;
mod store_calls;
pub mod tunnel;
mod volume_calls;

pub use body::TransferBody;
pub use calls::*;
pub use error::{TransferError, TransferResult};
pub use patience::Patience;
pub use store_calls::{StoreCall, StoreRequest, TreePart, TreeSources};
pub use volume_calls::{CopyAction, CopyCall, SyncStep, VolumeAction, VolumeCall};
