//! Answers the calls that bring a mirror to a new snapshot, on its source and on its target.
//!
//! A snapshot travels as a line of JSON, and then the manifest, the moved files and the new blocks of each volume that has changed. In the compact
//! form, a manifest is its difference from the last one, a block may be only its changed pages, and all but the line is one zstd frame.

use std::io::{self, BufRead, Read, Write};
use std::time::{Duration, Instant};

use base::ids::TreeId;
use base::limits::MANIFEST_BYTES_MAX;
use blobs::moves::FileMove;
use blobs::{Baseline, Capture, Scan, Tree, edits};
use serde::{Deserialize, Serialize};
use spec::task::volumes::VolumeKey;
use std::sync::Arc;
use transfer::{MirrorCall, MirrorRequest, SnapshotReceipt, TransferBody, TransferError, TransferResult};

use super::Volumes;
use super::mirrors::SentManifest;
use super::snapshots::{Pause, Snapshots, try_again};
use super::transfer_calls::{COMPRESSION_LEVEL, KeptProgress, blocking};

/// Snapshots trust the times of files, and a mirror trusts its disk. This often, both sides read everything again, and the next
/// snapshot repairs what differs. That delays it by the time to read the volume twice.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(7 * 86_400);

#[derive(Serialize, Deserialize)]
struct SnapshotHead {
    receipt: SnapshotReceipt,
    volumes: Vec<VolumeHead>,
    /// Whether a zstd frame with changes follows.
    is_compact: bool,
}

#[derive(Serialize, Deserialize)]
struct VolumeHead {
    baseline: TreeId,
    /// 0 if the volume equals the baseline.
    manifest_bytes: usize,
    /// Whether a list of moved files follows the manifest.
    #[serde(default)]
    has_moves: bool,
}

/// What a snapshot sends of a volume that has changed.
struct VolumeChanges {
    manifest: Vec<u8>,
    moves: Vec<FileMove>,
    /// The mirror after those moves.
    base: Arc<Baseline>,
    new: Arc<Baseline>,
    staged: Scan,
}

impl VolumeChanges {
    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self.manifest)?;
        if !self.moves.is_empty() {
            out.write_all(&edits::encode(&self.moves)?)?;
        }
        blobs::send_changes(&self.base, &self.new, &self.staged, out)
    }
}

/// Answers a call. `is_in_use`: a task that has to have ended for it may still run.
pub(crate) async fn answer(
    snapshots: Snapshots,
    call: MirrorCall,
    is_in_use: bool,
    body: TransferBody,
) -> TransferResult {
    if is_in_use {
        return Err(TransferError::Unavailable("the task of the volume has not stopped".to_owned()));
    }
    let disk = snapshots.disk.clone();
    let keep = |key: &VolumeKey| KeptProgress::of(snapshots.disk.volumes(), key);
    Ok(match call {
        MirrorCall::Open(key) => {
            let _kept = keep(&key);
            let open = move || {
                disk.volumes().doubt_content(&key, COMPARISON_INTERVAL);
                disk.volumes().open_mirror(&key)
            };
            TransferBody::json(&blocking(open).await?)
        }
        MirrorCall::Baseline(key) => {
            let _kept = keep(&key);
            let id = move || {
                disk.volumes().doubt_content(&key, COMPARISON_INTERVAL);
                Ok(disk.volumes().baseline(&key)?.map(|baseline| baseline.tree.id()))
            };
            TransferBody::json(&blocking(id).await?)
        }
        MirrorCall::Manifest(key) => {
            blocking(move || Ok(disk.volumes().mirrored_tree(&key)?.encode())).await?.into()
        }
        MirrorCall::SetBaseline(key) => {
            let _kept = keep(&key);
            let manifest = body.into_bytes(MANIFEST_BYTES_MAX).await?;
            blocking(move || disk.volumes().find_baseline(&key, Tree::decode(&manifest)?)).await?;
            TransferBody::default()
        }
        MirrorCall::Send(request) => {
            TransferBody::written_by(move |out| send(&snapshots, &request, out)).started().await?
        }
        MirrorCall::Receive(keys) => {
            TransferBody::json(&body.read_by(move |input| receive(disk.volumes(), &keys, input)).await?)
        }
        MirrorCall::Reuse { mirror, earlier } => {
            blocking(move || disk.volumes().reuse_for_mirror(&mirror, &earlier)).await?;
            TransferBody::default()
        }
        MirrorCall::Promote(key) => {
            blocking(move || disk.volumes().promote(&key)).await?;
            TransferBody::default()
        }
    })
}

fn send(snapshots: &Snapshots, request: &MirrorRequest, out: &mut dyn Write) -> io::Result<()> {
    let volumes = snapshots.disk.volumes();
    let called_at = Instant::now();
    let keys: Vec<VolumeKey> = request.volumes.iter().map(|volume| volume.source.clone()).collect();
    let baseline =
        |key| volumes.baseline(key)?.ok_or_else(|| try_again("the agent has lost track of the mirror"));
    let baselines = keys.iter().map(baseline).collect::<io::Result<Vec<_>>>()?;

    let (mut captures, mut all_moves, mut staging_dirs) = (Vec::new(), Vec::new(), Vec::new());
    for (key, old) in keys.iter().zip(&baselines) {
        let mut moves = Vec::new();
        let (capture, staging) = volumes.begin_capture(key, |source, staging| {
            let capture;
            (capture, moves) = Capture::with_moves(source, staging, old.clone())?;
            Ok(capture)
        })?;
        captures.push(capture);
        all_moves.push(moves);
        staging_dirs.push(staging);
    }

    let pause = match captures.iter().all(Capture::is_unchanged) {
        true => Pause { began_at: called_at, length: Duration::ZERO, strain: None },
        false => snapshots.capture(&keys, &mut captures, Duration::from_millis(request.pause_millis_max))?,
    };
    keys.iter().take(1).for_each(|key| volumes.note_strain(key, false, pause.strain));
    let receipt = SnapshotReceipt {
        delay_millis: (pause.began_at - called_at).as_millis() as u64,
        pause_millis: pause.length.as_micros().div_ceil(1000) as u64,
        bytes: 0,
    };
    let mut head = SnapshotHead { receipt, volumes: Vec::new(), is_compact: false };
    let mut changes = Vec::new();
    for (((key, old), capture), moves) in keys.iter().zip(baselines).zip(captures).zip(all_moves) {
        let base = capture.baseline().unwrap_or_else(|| old.clone());
        let ((new, staged), old_manifest) = (capture.into_blocks()?, old.tree.encode());
        let manifest = match new.tree == old.tree {
            true => Vec::new(),
            false => SentManifest::difference(&old_manifest, &new.tree.encode())?,
        };
        head.is_compact |= !manifest.is_empty();
        head.volumes.push(VolumeHead {
            baseline: Tree::id_of(&old_manifest),
            manifest_bytes: manifest.len(),
            has_moves: !manifest.is_empty() && !moves.is_empty(),
        });

        // If the mirror does not get it, the leader finds that the two differ.
        let new = volumes.set_baseline(key, new);
        if !manifest.is_empty() {
            changes.push(VolumeChanges { manifest, moves, base, new, staged });
        }
    }

    writeln!(out, "{}", serde_json::to_string(&head)?)?;
    if changes.is_empty() {
        return out.flush();
    }
    let mut encoder = zstd::Encoder::new(out, COMPRESSION_LEVEL)?;
    changes.iter().try_for_each(|volume| volume.write(&mut encoder))?;
    encoder.finish()?.flush()
}

fn receive(volumes: &Volumes, keys: &[VolumeKey], input: &mut dyn BufRead) -> io::Result<SnapshotReceipt> {
    let mut line = Vec::new();
    input.take(MANIFEST_BYTES_MAX as u64).read_until(b'\n', &mut line)?;
    let head: SnapshotHead = serde_json::from_slice(&line)?;
    if head.volumes.len() != keys.len() {
        return Err(io::Error::other("the snapshot is of other volumes"));
    }
    let (mut journal, mut counted) = (volumes.begin_journal()?, input.take(u64::MAX));
    let mut changes: Box<dyn Read> = match head.is_compact {
        true => Box::new(zstd::Decoder::with_buffer(&mut counted)?),
        false => Box::new(&mut counted),
    };
    for (key, volume) in keys.iter().zip(&head.volumes) {
        let mut bytes = vec![0; volume.manifest_bytes.min(MANIFEST_BYTES_MAX)];
        changes.read_exact(&mut bytes)?;
        let moves = if volume.has_moves { edits::decode(&mut changes)? } else { Vec::new() };
        journal.add(
            key,
            volume.baseline,
            SentManifest { bytes, is_difference: head.is_compact },
            moves,
            &mut changes,
        )?;
    }
    io::copy(&mut changes, &mut io::sink())?;
    drop(changes);
    journal.commit().map(|()| SnapshotReceipt { bytes: u64::MAX - counted.limit(), ..head.receipt })
}
