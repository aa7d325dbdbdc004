//! The leader's part of the store. It relays uploads, has agents send each other trees, and keeps enough copies of each tree. It stores
//! no data, and remembers nothing of an upload, so the next leader can continue one.
//!
//! A *tree* is a directory, a file or an image. Its manifest lists paths, modes and the BLAKE3 hashes of 1 MiB blocks, and the
//! manifest's hash is its id (`libs/data/blobs`). The data is on agents. The state has one record for each tree and group, with
//! its two holders (`model/volumes/store.rs`). Each group has its own blocks, and no route reads an upload. Holders hard-link
//! blocks from related groups that the uploader's token covers.
//!
//! 1. The client sends the manifest. The leader offers it to agents in rendezvous order until two have room, and answers with the
//!    blocks that they lack (`tree_store/upload.rs`).
//! 2. The client sends those blocks in one stream, which the leader passes on to both.
//! 3. The client commits. Both holders verify and sync the whole tree, and only then is the record proposed.
//!
//! After any failure the client starts again at the first step. Agents check every block that they read, and treat a damaged one
//! as missing, so their store needs no recovery. They fetch missing blocks (`agent/src/trees.rs`) from the least busy holder, or
//! agent that this leader has had the tree sent to (`context/tree_sources.rs`). The leader has holders do that when one is lost,
//! drained or fails to send a block, and once a day (`derived/store_plan.rs`).
//!
//! The leader forgets trees that no kept version, release, job, run or tag names. `apply` rejects a definition with an unknown
//! tree, and changes the `used_at` of a known one, which cancels a collection that is already on its way. An agent deletes a tree
//! only if the leader has just said that it is not a holder, and nothing has used the tree recently.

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
