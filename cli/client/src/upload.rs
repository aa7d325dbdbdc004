//! Uploads a tree to the cluster's store. Each round offers the manifest, sends what the holders lack and commits, so a round after a
//! failure resumes the one before.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use api::{StoredTree, TreeOffer};
use base::ids::GroupId;
use blobs::{BLOCK_REF_BYTES, BlockRef, BlockSource, Scan, Tree};
use bytes::Bytes;
use hyper::{Method, StatusCode};
use tokio::time::{sleep, timeout};
use transfer::TransferBody;
use url::form_urlencoded::Serializer;

use crate::errors::ClientError;
use crate::failover::MasterClient;

/// Rounds in a row that may fail without bringing the upload forward.
const FAILED_ROUNDS_MAX: u32 = 6;
const ROUND_PAUSE: Duration = Duration::from_secs(1);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

impl MasterClient {
    /// Uploads a tree for the apps and jobs in `group`, or in the group of the token if that lies inside it. Returns when two agents
    /// have it on disk. `progress` gets the bytes that were sent and those to send, both since the latest resumption.
    pub async fn upload(
        &self,
        group: &GroupId,
        scan: Arc<Scan>,
        progress: &dyn Fn(u64, u64),
    ) -> Result<StoredTree, ClientError> {
        scan.tree.check_storable().map_err(|error| ClientError::Unsent(error.to_string()))?;
        let manifest = Bytes::from(scan.tree.encode());
        let path = format!("/v1/trees/{}", Tree::id_of(&manifest));
        let offer_path = format!("{path}/manifest?{}", query(group.as_str(), &[]));
        let (mut fewest_missing, mut failures) = (usize::MAX, 0);
        loop {
            let offer =
                self.transfer_json::<TreeOffer>(Method::PUT, &offer_path, || manifest.clone().into()).await;
            let (error, may_resume) = match offer {
                Ok(offer) => {
                    if offer.missing.len() < fewest_missing {
                        (fewest_missing, failures) = (offer.missing.len(), 0);
                    }
                    let error = match self.complete_upload(&path, &offer, &scan, progress).await {
                        Ok(stored) => return Ok(stored),
                        Err(error) => error,
                    };
                    let may_resume = is_temporary(&error) || error.has_status(StatusCode::CONFLICT);
                    (error, may_resume)
                }
                Err(error) => {
                    // The request itself has waited for a leader. Only an upload that has begun is worth a longer wait.
                    let has_begun = failures > 0 || matches!(error, ClientError::OutcomeUnknown(_));
                    let may_resume = has_begun && is_temporary(&error);
                    (error, may_resume)
                }
            };
            failures += 1;
            if !may_resume || failures >= FAILED_ROUNDS_MAX {
                return Err(error);
            }
            sleep(ROUND_PAUSE).await;
        }
    }

    async fn complete_upload(
        &self,
        path: &str,
        offer: &TreeOffer,
        scan: &Arc<Scan>,
        progress: &dyn Fn(u64, u64),
    ) -> Result<StoredTree, ClientError> {
        let (query, all) = (query(&offer.group, &offer.holders), scan.tree.distinct_blocks());
        let missing: Arc<[BlockRef]> =
            offer.missing.iter().filter_map(|at| all.get(*at as usize).copied()).collect();
        let total = missing.iter().map(|block| u64::from(block.bytes) + BLOCK_REF_BYTES as u64).sum();
        progress(0, total);
        if !missing.is_empty() {
            let sent = Arc::new(AtomicU64::new(0));
            let body = || {
                let (missing, mut source, sent) =
                    (missing.clone(), UnchangedFiles(scan.clone()), sent.clone());
                sent.store(0, Ordering::Relaxed);
                let body = TransferBody::written_by(move |out| {
                    blobs::send_blocks(&missing, &mut source, out).map(drop)
                });
                body.counted(move |bytes| {
                    sent.fetch_add(bytes, Ordering::Relaxed);
                })
            };
            let blocks_path = format!("{path}/blocks?{query}");
            let mut sending = pin!(self.transfer(Method::POST, &blocks_path, body));
            loop {
                let ended = timeout(PROGRESS_INTERVAL, &mut sending).await;
                progress(sent.load(Ordering::Relaxed), total);
                if let Ok(result) = ended {
                    result?;
                    break;
                }
            }
        }
        self.transfer_json(Method::POST, &format!("{path}/commit?{query}"), TransferBody::default).await
    }
}

fn query(group: &str, holders: &[String]) -> String {
    let holders = holders.iter().map(|holder| ("holder", holder));
    Serializer::new(String::new()).append_pair("group", group).extend_pairs(holders).finish()
}

/// Whether a request may succeed when it is sent again.
fn is_temporary(error: &ClientError) -> bool {
    match error {
        ClientError::NoLeader(_) | ClientError::Unavailable(_) | ClientError::OutcomeUnknown(_) => true,
        ClientError::Refused(refused) => matches!(refused.status.as_u16(), 502..=504),
        _ => false,
    }
}

/// The blocks of a scan. One that has changed ends the upload, since no further round would have it.
struct UnchangedFiles(Arc<Scan>);

impl BlockSource for UnchangedFiles {
    fn read_block(&mut self, block: BlockRef) -> io::Result<Option<Vec<u8>>> {
        if let Some(data) = (&*self.0).read_block(block)? {
            return Ok(Some(data));
        }
        let changed = self.0.tree.entries().iter().find(|entry| entry.blocks().any(|other| other == block));
        let name = changed.map(|entry| entry.path.display().to_string()).filter(|name| !name.is_empty());
        let name = name.unwrap_or_else(|| "the file".to_owned());
        Err(io::Error::other(format!(
            "{name} has changed during the upload; try again when nothing writes to it"
        )))
    }
}
