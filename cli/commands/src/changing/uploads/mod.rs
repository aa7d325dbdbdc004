//! Sends what definitions need from this machine to the cluster's store: files and images.

pub mod files;
pub mod images;
mod parts;
mod platforms;

use std::cell::Cell;
use std::sync::Arc;

use anyhow::Context;
use api::StoredTree;
use base::ids::GroupId;
use blobs::Scan;
use client::MasterClient;
use indicatif::HumanBytes;

use crate::output::terminal;
use crate::output::transfer_progress::TransferProgress;

/// Uploads a tree and shows the progress. Says how much was sent, unless the cluster had all of it.
async fn upload(
    master: &MasterClient,
    group: &GroupId,
    scan: Arc<Scan>,
    name: &str,
) -> anyhow::Result<StoredTree> {
    let (bar, shown) = (TransferProgress::new(&format!("uploading {name}"), None), Cell::new(0));
    let progress = |sent: u64, total: u64| {
        bar.set_total(total);
        // A resumed upload counts from zero again.
        if sent < shown.get() {
            bar.restart();
            shown.set(0);
        }
        bar.add(sent - shown.replace(sent));
    };
    let stored = master.upload(group, scan, &progress).await;
    let sent = bar.finish();

    let stored = stored.with_context(|| format!("cannot upload {name}"))?;
    if sent > 0 {
        let (sent, all) = (HumanBytes(sent.min(stored.bytes)), HumanBytes(stored.bytes));
        terminal::print_error(&format!("uploaded {name}: sent {sent} of {all}"));
    }
    Ok(stored)
}
