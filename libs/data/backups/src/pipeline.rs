//! Writes blobs in order, while the next ones are fetched in large parts of packs, several at once.
//!
//! rustic's own `dump` takes a round trip for each blob, and its `restore` writes only to a directory, with no bound on its plan.

use std::collections::{HashMap, VecDeque};
use std::io::{self, Write};
use std::num::NonZeroU32;
use std::sync::{Arc, mpsc};

use aes256ctr_poly1305aes::aead::Aead;
use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Key, Nonce};
use rayon::ThreadPool;
use rustic_core::Id;
use rustic_core::repofile::MasterKey;
use zstd::bulk::Decompressor;

use crate::backend::{Backend, SMALL_READS_AT_ONCE, request_threads};
use crate::watch::damaged;

/// Their product is how far a restore reads ahead, which bounds its memory. It allows 670 MB/s at 100 ms a request.
const BATCH_BYTES: usize = 8 << 20;
const BATCHES_MAX: usize = 8;
/// Unneeded bytes between two blobs that cost less than another request.
const GAP_BYTES_MAX: u64 = 512 << 10;

/// Where a blob is stored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Blob {
    pub(crate) pack: Id,
    pub(crate) offset: u32,
    pub(crate) length: u32,
    pub(crate) uncompressed_length: Option<NonZeroU32>,
}

impl Blob {
    fn end(&self) -> u64 {
        u64::from(self.offset) + u64::from(self.length)
    }
}

/// A stretch of the output.
#[derive(Default)]
struct Batch {
    /// Each blob with the literal bytes before it.
    blobs: Vec<(Vec<u8>, Blob)>,
    tail: Vec<u8>,
    blob_bytes: usize,
}

/// Blobs that are decrypted, but still compressed.
type Fetched = io::Result<Vec<(Blob, Vec<u8>)>>;

/// Takes blobs and literal bytes. They have all reached the output only after a flush.
pub(crate) struct Pipeline<'a> {
    out: &'a mut dyn Write,
    backend: Arc<Backend>,
    key: Key,
    threads: ThreadPool,
    filling: Batch,
    fetching: VecDeque<(Batch, mpsc::Receiver<Fetched>)>,
}

impl<'a> Pipeline<'a> {
    pub(crate) fn new(backend: Arc<Backend>, key: MasterKey, out: &'a mut dyn Write) -> io::Result<Self> {
        let key = Key::from_exact_iter([key.encrypt, key.mac.k, key.mac.r].concat());
        let key = key.ok_or_else(|| damaged("its key has the wrong size"))?;
        let threads = request_threads(SMALL_READS_AT_ONCE)?;
        Ok(Self { out, backend, key, threads, filling: Batch::default(), fetching: VecDeque::new() })
    }

    pub(crate) fn write_blob(&mut self, blob: Blob) -> io::Result<()> {
        let before = std::mem::take(&mut self.filling.tail);
        // Only downloads count as progress, so a batch of zeros must not take hours to write.
        let weight = blob.length.max(blob.uncompressed_length.map_or(0, |length| length.get() / 8));
        self.filling.blob_bytes += before.capacity() + weight as usize;
        self.filling.blobs.push((before, blob));
        self.advance_if_full()
    }

    fn advance_if_full(&mut self) -> io::Result<()> {
        if self.filling.blob_bytes + self.filling.tail.len() < BATCH_BYTES {
            Ok(())
        } else {
            self.advance(BATCHES_MAX - 1)
        }
    }

    /// Starts to fetch the latest batch, and writes the oldest ones until `kept` are left.
    fn advance(&mut self, kept: usize) -> io::Result<()> {
        let batch = std::mem::take(&mut self.filling);
        let (sender, parts) = mpsc::channel();
        for part in parts_of(batch.blobs.iter().map(|(_, blob)| *blob).collect()) {
            let (sender, backend, key) = (sender.clone(), self.backend.clone(), self.key);
            self.threads.spawn(move || drop(sender.send(fetch(&backend, &key, &part))));
        }
        drop(sender);
        self.fetching.push_back((batch, parts));
        while self.fetching.len() > kept
            && let Some((batch, parts)) = self.fetching.pop_front()
        {
            let mut fetched = HashMap::new();
            for part in parts {
                fetched.extend(part?);
            }
            self.write_batch(&batch, &fetched)?;
        }
        Ok(())
    }

    fn write_batch(&mut self, batch: &Batch, fetched: &HashMap<Blob, Vec<u8>>) -> io::Result<()> {
        // The guard keeps the output's errors from passing for damage.
        let mut write = |bytes: &[u8]| self.backend.watch.guard(|| self.out.write_all(bytes));
        let (mut decompressor, mut buffer) = (Decompressor::new()?, Vec::new());
        for (before, blob) in &batch.blobs {
            write(before)?;
            let mut content = fetched.get(blob).ok_or_else(|| io::Error::other("a download has failed"))?;
            if let Some(length) = blob.uncompressed_length.map(|length| length.get() as usize) {
                buffer.clear();
                buffer.try_reserve(length)?;
                if decompressor.decompress_to_buffer(content, &mut buffer).ok() != Some(length) {
                    return Err(damaged(&format!("a blob in pack {} cannot be decompressed", blob.pack)));
                }
                content = &buffer;
            }
            write(content)?;
        }
        write(&batch.tail)
    }
}

impl Write for Pipeline<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.filling.tail.extend_from_slice(bytes);
        self.advance_if_full().map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.advance(0)
    }
}

/// Groups blobs into those that one request reads.
fn parts_of(mut blobs: Vec<Blob>) -> Vec<Vec<Blob>> {
    blobs.sort();
    blobs.dedup();
    let mut parts: Vec<Vec<Blob>> = Vec::new();
    for blob in blobs {
        let is_near = |part: &&mut Vec<Blob>| {
            part[0].pack == blob.pack
                && u64::from(blob.offset) <= part[part.len() - 1].end() + GAP_BYTES_MAX
                && (blob.offset - part[0].offset) as usize <= BATCH_BYTES
        };
        match parts.last_mut().filter(is_near) {
            Some(part) => part.push(blob),
            None => parts.push(vec![blob]),
        }
    }
    parts
}

fn fetch(backend: &Backend, key: &Key, part: &[Blob]) -> Fetched {
    let Blob { pack, offset: start, .. } = part[0];
    let end = part.iter().map(Blob::end).max().unwrap_or_default();
    let bytes = backend.watch.explain(backend.read_pack(&pack, start.into()..end))?;
    let cipher = Aes256CtrPoly1305Aes::new(key);
    let decrypt = |blob: &Blob| {
        let stored = bytes.get((blob.offset - start) as usize..)?.get(..blob.length as usize)?;
        let (nonce, sealed) = stored.split_first_chunk::<16>()?;
        Some((*blob, cipher.decrypt(&Nonce::from(*nonce), sealed).ok()?))
    };
    let blobs = part.iter().map(decrypt).collect::<Option<_>>();
    blobs.ok_or_else(|| damaged(&format!("a blob in pack {pack} cannot be decrypted")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbors_in_a_pack_share_a_request_of_bounded_size() {
        let sizes = |blobs: &[(Id, u32)]| {
            let blob = |&(pack, at): &(Id, u32)| Blob {
                pack,
                offset: at << 20,
                length: 900 << 10,
                uncompressed_length: None,
            };
            parts_of(blobs.iter().map(blob).collect()).iter().map(Vec::len).collect::<Vec<_>>()
        };
        let [one, other] = [[1; 32], [2; 32]].map(Id::new);
        assert_eq!(sizes(&[(one, 1), (other, 4), (one, 0), (one, 1), (one, 3)]), [2, 1, 1]);
        assert_eq!(sizes(&Vec::from_iter((0..20).map(|at| (one, at)))), [9, 9, 2]);
    }
}
