//! Answers the calls that bring a mirror to a new snapshot, on its source and on its target.
//!
//! A snapshot travels as a line of JSON, and then the manifest and the new blocks of each volume that has changed.

use std::io::{self, BufRead, Read, Write};
use std::time::{Duration, Instant};

use base::ids::TreeId;
use base::limits::MANIFEST_BYTES_MAX;
use blobs::{Capture, Tree};
use serde::{Deserialize, Serialize};
use spec::task::volumes::VolumeKey;
use transfer::{MirrorCall, MirrorRequest, SnapshotReceipt, TransferBody, TransferError, TransferResult};

use super::{Pause, Snapshots, try_again};
use crate::storage::volume_calls::{KeptProgress, blocking};
use crate::storage::volumes::Volumes;

#[derive(Serialize, Deserialize)]
struct SnapshotHead {
    receipt: SnapshotReceipt,
    volumes: Vec<VolumeHead>,
}

#[derive(Serialize, Deserialize)]
struct VolumeHead {
    baseline: TreeId,
    /// 0 if the volume equals the baseline.
    manifest_bytes: usize,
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
            TransferBody::json(&blocking(move || disk.volumes().open_mirror(&key)).await?)
        }
        MirrorCall::Baseline(key) => {
            let _kept = keep(&key);
            let id = move || Ok(disk.volumes().baseline(&key)?.map(|baseline| baseline.tree.id()));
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
    let begun = keys.iter().zip(&baselines).map(|(key, old)| volumes.begin_capture(key, Some(old.clone())));
    let (mut captures, _staging): (Vec<_>, Vec<_>) = begun.collect::<io::Result<_>>()?;
    let pause = match captures.iter().all(Capture::is_unchanged) {
        true => Pause { began_at: called_at, length: Duration::ZERO },
        false => snapshots.capture(&keys, &mut captures, Duration::from_millis(request.pause_millis_max))?,
    };
    let receipt = SnapshotReceipt {
        delay_millis: (pause.began_at - called_at).as_millis() as u64,
        pause_millis: pause.length.as_micros().div_ceil(1000) as u64,
        bytes: 0,
    };
    let mut head = SnapshotHead { receipt, volumes: Vec::new() };
    let mut changes = Vec::new();
    for ((key, old), capture) in keys.iter().zip(baselines).zip(captures) {
        let (new, source) = capture.into_blocks()?;
        let manifest = if new.tree == old.tree { Vec::new() } else { new.tree.encode() };
        let blocks = blobs::needed_blocks(&new.tree, Some(&old.tree));
        head.receipt.bytes +=
            manifest.len() as u64 + blocks.iter().map(|block| u64::from(block.bytes)).sum::<u64>();
        head.volumes.push(VolumeHead { baseline: old.tree.id(), manifest_bytes: manifest.len() });
        changes.push((manifest, blocks, source));
        // If the mirror does not get it, the leader finds that the two differ.
        volumes.set_baseline(key, new);
    }
    writeln!(out, "{}", serde_json::to_string(&head)?)?;
    for (manifest, blocks, source) in changes {
        out.write_all(&manifest)?;
        blobs::send_blocks(&blocks, &mut &source, &mut *out)?;
    }
    Ok(())
}

fn receive(volumes: &Volumes, keys: &[VolumeKey], input: &mut dyn BufRead) -> io::Result<SnapshotReceipt> {
    let mut line = Vec::new();
    input.take(MANIFEST_BYTES_MAX as u64).read_until(b'\n', &mut line)?;
    let head: SnapshotHead = serde_json::from_slice(&line)?;
    if head.volumes.len() != keys.len() {
        return Err(io::Error::other("the snapshot is of other volumes"));
    }
    let mut journal = volumes.begin_journal()?;
    for (key, volume) in keys.iter().zip(&head.volumes) {
        let mut manifest = vec![0; volume.manifest_bytes.min(MANIFEST_BYTES_MAX)];
        input.read_exact(&mut manifest)?;
        journal.add(key, volume.baseline, &manifest, input)?;
    }
    io::copy(input, &mut io::sink())?;
    journal.commit().map(|()| head.receipt)
}
