//! The leader's part of the store. It relays uploads to agents and trees between them, and keeps enough copies of each tree. It stores
//! no data, and remembers nothing of an upload, so the next leader can continue one.

mod agent_requests;
mod holders;
mod lenders;
mod upkeep;
mod upload;

pub(crate) use agent_requests::answer;
pub use upkeep::run;
pub use upload::{OfferedTree, TreeUpload, offer, offer_within};
