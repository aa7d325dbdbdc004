//! Streams of bulk data between clients, the leader and agents.
//!
//! A [`TransferBody`] carries bytes in constant memory. The leader connects to no agent, so for each call in either direction
//! ([`AgentCall`], [`LeaderCall`]) the agent opens a further connection to the leader, a [`tunnel`]. Heartbeats therefore never
//! wait behind data, and nothing stays open between calls. A [`PeerCall`] lets data flow from one agent to another.
//!
//! A tunnel is admitted by the key of the session, carries one HTTP request at a time, and ends with the session. The leader
//! keeps each agent's last tunnel for 75 seconds, for its next call. The calls are in `calls`, which `agent_loop/agent_calls.rs`
//! and `agent_sessions/leader_calls.rs` answer. A REST operation with `Cost::Transfer` streams both bodies, also through a
//! follower.

mod backup_calls;
mod body;
mod calls;
mod error;
mod flow;
mod host_path_calls;
pub mod limits;
mod mirror_calls;
mod patience;
mod store_calls;
pub mod tunnel;
mod volume_calls;

pub use backup_calls::{BackupAction, BackupCall, BackupProgress, ClusterParts};
pub use body::TransferBody;
pub use calls::*;
pub use error::{TransferError, TransferResult};
pub use flow::{BandwidthLimit, stalled};
pub use host_path_calls::{HostPathAction, HostPathCall};
pub use mirror_calls::*;
pub use patience::Patience;
pub use store_calls::{SaveRequest, StoreCall, StoreRequest, TreePart, TreeSources};
pub use volume_calls::{CopyAction, CopyCall, SyncStep, VolumeAction, VolumeCall};
