//! The leader's part of the store. It relays uploads, has agents send each other trees, and keeps enough copies of each tree. It stores
//! no data, and remembers nothing of an upload, so the next leader can continue one.

mod agent_requests;
mod delivery;
mod holders;
mod lenders;
mod saved_files;
mod upkeep;
mod upload;

pub(crate) use agent_requests::answer;
pub use saved_files::read_saved;
pub use upkeep::run;
pub use upload::{OfferedTree, TreeUpload, offer, offer_within};
