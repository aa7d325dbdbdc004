//! A table as a set of rows, the encoding of its updates, and an agent's copy of it.

use std::io::{self, Read};
use std::sync::Arc;

use imbl::OrdSet;
use imbl::ordset::DiffItem;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use spec::wire::RoutesPart;

/// The source of the rows that belong to no app or run.
pub const CLUSTER_SOURCE: &str = "";
/// Bounds decompression. A snapshot of a million containers is about a third of it.
const UPDATE_BYTES_MAX: u64 = 1 << 30;

/// The smallest part of a table that changes on its own.
pub trait Row: Ord + Serialize + DeserializeOwned + 'static {
    /// The table as one document.
    type Whole: Serialize + DeserializeOwned;

    /// Splits the part of a table that one app or run contributes. Rows of different sources are never equal.
    fn split(source: &str, part: Self::Whole) -> Vec<Self>;

    /// Assembles rows, which come in ascending order.
    fn join<'a>(rows: impl Iterator<Item = &'a Self>) -> Self::Whole;
}

/// One version of a table. Versions share their memory, so cloning is free, and comparing costs as much as has changed.
#[derive(Clone)]
pub struct Table<R>(pub OrdSet<Arc<R>>);

#[derive(Serialize, Deserialize)]
struct Update<R> {
    /// The version that it changes; `None` in a snapshot.
    base: Option<u64>,
    removed: Vec<R>,
    added: Vec<R>,
}

impl<R> Default for Table<R> {
    fn default() -> Self {
        Self(OrdSet::new())
    }
}

impl<R: Row> Table<R> {
    /// Splits a whole table.
    pub fn of(whole: R::Whole) -> Self {
        Self(R::split(CLUSTER_SOURCE, whole).into_iter().map(Arc::new).collect())
    }

    /// Assembles the whole table.
    pub fn whole(&self) -> R::Whole {
        R::join(self.0.iter().map(Arc::as_ref))
    }

    /// Returns the whole table as JSON, as agents save it.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(&self.whole()).expect("the keys of its maps can be written as strings")
    }

    /// Returns the rows that only one of the tables has.
    pub fn changes<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a R> {
        self.0.diff(&other.0).map(|(DiffItem::Add(row) | DiffItem::Remove(row))| &**row)
    }

    /// Encodes the difference from an earlier version, or else a snapshot.
    pub fn encode(&self, base: Option<(u64, &Self)>) -> Vec<u8> {
        let empty = Self::default();
        let mut update =
            Update { base: base.map(|(version, _)| version), removed: Vec::new(), added: Vec::new() };
        for change in base.map_or(&empty, |(_, table)| table).0.diff(&self.0) {
            match change {
                DiffItem::Add(row) => update.added.push(row),
                DiffItem::Remove(row) => update.removed.push(row),
            }
        }
        let json = serde_json::to_vec(&update).expect("the keys of its maps can be written as strings");
        zstd::bulk::compress(&json, 1).expect("the buffer has room for the worst case")
    }
}

/// An agent's copy of a table during one session.
pub struct Replica<R> {
    table: Table<R>,
    version: u64,
    /// The parts of the next update that have arrived.
    received: Vec<u8>,
}

impl<R> Default for Replica<R> {
    fn default() -> Self {
        Self { table: Table::default(), version: 0, received: Vec::new() }
    }
}

impl<R: Row + Clone> Replica<R> {
    /// Returns the version of the last complete table; 0 before the first.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the next version once its last part has arrived. After an error only a snapshot helps, which a new session brings.
    pub fn receive(&mut self, part: &RoutesPart) -> io::Result<Option<Table<R>>> {
        self.received.extend(&part.json);
        if !part.is_last {
            return Ok(None);
        }
        let bytes = std::mem::take(&mut self.received);
        self.table = self.updated(&bytes)?;
        self.version = part.version;
        Ok(Some(self.table.clone()))
    }

    fn updated(&self, compressed: &[u8]) -> io::Result<Table<R>> {
        let mut json = Vec::new();
        zstd::Decoder::with_buffer(compressed)?.take(UPDATE_BYTES_MAX).read_to_end(&mut json)?;
        let Update::<Arc<R>> { base, removed, added } = serde_json::from_slice(&json)?;
        let mut rows = if base.is_some() { self.table.0.clone() } else { OrdSet::new() };
        if base.is_some_and(|base| base != self.version) {
            return Err(io::Error::other("it is a difference from another version"));
        }
        removed.iter().for_each(|row| drop(rows.remove(row)));
        rows.extend(added);
        Ok(Table(rows))
    }
}
