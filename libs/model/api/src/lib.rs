//! The requests and answers of the REST API. Masters write these types, clients read them, and the schemas of the OpenAPI
//! document are derived from them, with the doc comments as descriptions.
//!
//! Keys are written in the order of the fields. Marathon's clients fail on keys that they do not know, so on Marathon's and
//! Metronome's routes an *extension* is only there with `?extensions=true`.
//!
//! A client may be older or newer than its master. So a missing key reads as its default, an unknown one is ignored, and ids
//! and keywords are not checked. For the same reason the definition of an app is a type parameter: masters pass a reference to
//! theirs, and clients take plain JSON, or a struct with the fields that they need.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]
#![allow(missing_docs, reason = "a field such as `id` needs no description")]

/// Declares structs that are written as JSON objects and read leniently.
macro_rules! objects {
    ($($object:item)*) => {$(
        #[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        $object
    )*};
}

/// Declares `objects!` that the OpenAPI document describes.
macro_rules! described_objects {
    ($($object:item)*) => {objects! {$(
        #[derive(schemars::JsonSchema)]
        // The defaults stand in for keys that other releases lack; they say nothing about this one.
        #[schemars(!default)]
        $object
    )*}};
}

mod access;
mod accounting;
mod agents;
mod alerts;
mod apps;
mod backups;
mod deployments;
mod errors;
mod events;
mod firewall;
pub mod host_lists;
mod images;
mod ingress;
mod jobs;
pub mod limits;
mod load;
mod logs;
mod machines;
mod masters;
mod network;
mod outcomes;
mod plans;
mod pods;
mod projects;
mod queue;
mod releases;
mod requests;
mod shares;
mod states;
mod status;
mod tasks;
mod trees;
mod volumes;

pub use access::*;
pub use accounting::*;
pub use agents::*;
pub use alerts::*;
pub use apps::*;
pub use backups::*;
pub use deployments::*;
pub use errors::*;
pub use events::*;
pub use firewall::*;
pub use images::*;
pub use ingress::*;
pub use jobs::*;
pub use load::*;
pub use logs::*;
pub use machines::*;
pub use masters::*;
pub use network::*;
pub use outcomes::*;
pub use plans::*;
pub use pods::*;
pub use projects::*;
pub use queue::*;
pub use releases::*;
pub use requests::*;
pub use shares::*;
pub use states::*;
pub use status::*;
pub use tasks::*;
pub use trees::*;
pub use volumes::*;

/// One of a few fixed words, such as `TASK_RUNNING`. Later releases may add others.
pub type Keyword = std::borrow::Cow<'static, str>;

/// The `User-Agent` of Gantry's own client. Unlike others that read tasks or events, it sends no traffic to tasks.
pub const OWN_CLIENT: &str = "clusterctl";
