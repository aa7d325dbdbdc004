//! The records of the store: a header, and one record for each tree and each tag.

use std::sync::Arc;

use base::ids::TreeKey;
use serde::{Deserialize, Serialize};

use crate::model::{ImageTag, PushedImage, TreeRecord, TreeStore};

/// One record. The header comes first, with the number of the others; none is written if there are none.
#[derive(Serialize, Deserialize)]
pub(super) enum StoreRecord {
    Header(usize),
    Tree(TreeKey, Arc<TreeRecord>),
    Image(ImageTag, Arc<PushedImage>),
}

/// Returns the number of records after the header.
pub(super) fn count(store: &TreeStore) -> usize {
    store.trees.len() + store.images.len()
}

/// Returns all records, created on demand.
pub(super) fn records(store: &TreeStore) -> impl Iterator<Item = StoreRecord> + Send + use<> {
    let header = Some(count(store)).filter(|count| *count > 0).map(StoreRecord::Header);
    let TreeStore { trees, images } = store.clone();
    let trees = trees.into_iter().map(|(key, record)| StoreRecord::Tree(key, record));
    header
        .into_iter()
        .chain(trees)
        .chain(images.into_iter().map(|(tag, image)| StoreRecord::Image(tag, image)))
}

/// Adds what a record contains. A header returns the number of records that follow it.
pub(super) fn restore(store: &mut TreeStore, record: StoreRecord) -> Option<usize> {
    match record {
        StoreRecord::Header(count) => return Some(count),
        StoreRecord::Tree(key, record) => drop(store.trees.insert(key, record)),
        StoreRecord::Image(tag, image) => drop(store.images.insert(tag, image)),
    }
    None
}
