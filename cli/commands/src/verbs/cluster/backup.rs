//! `clusterctl backup`: writes the state of a running cluster to a file.
//!
//! The backup is verified while it is written, and the file gets its name only when it is complete.

use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use base::backup_file::{BackupError, RecordReader};
use clap::Subcommand;
use client::{BodyStream, MasterClient};
use futures_util::StreamExt;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json as value;
use system::files::AtomicFile;
use system::shell::quote;
use tokio::sync::mpsc;

use crate::args::{BackupArgs, BackupsVerb, Output};
use crate::output::table::print_json;
use crate::output::terminal;

/// Maximum number of response chunks that wait to be written.
const BUFFERED_PARTS_MAX: usize = 4;
/// Maximum time between two chunks of the response.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Words that people guess as subcommands, and hardly mean as the name of a file.
const OTHER_VERBS: &[&str] = &[
    "ls", "status", "show", "info", "create", "start", "now", "verify", "help", "on", "off", "stop",
    "delete", "remove", "rm", "prune",
];

/// Writes a backup to the file or to standard output.
pub async fn run(master: &MasterClient, output: Output, args: BackupArgs) -> anyhow::Result<()> {
    if BackupsVerb::has_subcommand(&args.file) || OTHER_VERBS.contains(&args.file.as_str()) {
        bail!(
            "did you mean `backups`? See `clusterctl backups --help`. `backup` writes the cluster's state, with its passwords, to a \
             file. For a file of this name, write ./{}",
            args.file
        );
    }
    let place = if args.file == "-" { None } else { Some(PathBuf::from(&args.file)) };
    match &place {
        None if io::stdout().is_terminal() => {
            bail!("a backup is binary and is not written to a terminal: redirect standard output to a file")
        }
        Some(file) if file.exists() && !args.force => {
            bail!("{} exists: choose another name, or replace it with --force", file.display())
        }
        _ => {}
    }
    let answer = master.stream("/v2/backup", "application/octet-stream").await?;
    let (parts, received) = mpsc::channel(BUFFERED_PARTS_MAX);
    let target = place.clone();
    let saving = system::tasks::spawn_blocking(move || save(target.as_deref(), received));
    // If writing fails, the receiver is dropped, which ends this call; `saving` returns the reason.
    forward_body(answer, parts).await;
    let saved = saving.await.context("the thread that writes the backup panicked")??;
    report(output, place.as_deref(), &saved)
}

/// The first record of a backup, in the order in which masters encode it.
#[derive(serde::Deserialize)]
struct BackupHeader {
    cluster_id: uuid::Uuid,
    term: u64,
    index: u64,
    at: base::time::Timestamp,
    version: String,
}

/// The header and the size of a backup that was written.
struct SavedBackup {
    head: BackupHeader,
    chunk_count: u64,
    bytes: u64,
}

fn report(output: Output, place: Option<&Path>, saved: &SavedBackup) -> anyhow::Result<()> {
    let SavedBackup { head, chunk_count, bytes } = saved;
    let Some(file) = place else { return Ok(()) };
    if output == Output::Json {
        return print_json(&value!({
            "file": file, "clusterId": head.cluster_id, "term": head.term, "index": head.index,
            "at": head.at.to_string(), "version": head.version, "pieces": chunk_count, "bytes": bytes,
        }));
    }
    let file = file.display();
    terminal::print(&format!(
        "{file}: cluster {} as of {}, {bytes} bytes, checked",
        head.cluster_id, head.at
    ));
    terminal::print(&format!(
        "to begin a cluster with it: clusterctl masters restore {} --name m1 --data-dir DIR",
        quote(&file.to_string())
    ));
    Ok(())
}

async fn forward_body(mut chunks: BodyStream, parts: mpsc::Sender<io::Result<bytes::Bytes>>) {
    loop {
        let part = match tokio::time::timeout(SILENCE_MAX, chunks.next()).await {
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the master stopped sending")),
            Ok(None) => return,
            Ok(Some(part)) => part.map_err(|_| io::Error::other("the connection to the master broke")),
        };
        let last = part.is_err();
        if parts.send(part).await.is_err() || last {
            return;
        }
    }
}

/// Writes the received chunks to the file or to standard output. An incomplete backup leaves no file.
fn save(
    place: Option<&Path>,
    received: mpsc::Receiver<io::Result<bytes::Bytes>>,
) -> anyhow::Result<SavedBackup> {
    let Some(place) = place else {
        return copy_checked(ChannelReader::new(received), &mut io::stdout().lock())
            .context("cannot write to standard output");
    };
    let cannot = || format!("cannot write {}", place.display());
    let mut file = AtomicFile::new(place).with_context(cannot)?;
    let saved = copy_checked(ChannelReader::new(received), &mut file)?;
    file.commit(true).with_context(cannot)?;
    Ok(saved)
}

/// Verifies a backup to its end and writes every byte of it.
fn copy_checked(received: ChannelReader, to: &mut impl Write) -> anyhow::Result<SavedBackup> {
    let progress = progress();
    let mut copy = CopyingReader { from: received, to, bytes: 0, progress: progress.clone() };
    let (mut reader, head) = RecordReader::open(&mut copy).map_err(backup_error)?;
    let mut chunk_count = 0;
    while reader.next_chunk().map_err(backup_error)?.is_some() {
        chunk_count += 1;
    }
    copy.to.flush()?;
    progress.finish_and_clear();
    Ok(SavedBackup { head, chunk_count, bytes: copy.bytes })
}

/// Adds to an error that the master sent an invalid backup, unless reading or writing failed.
fn backup_error(error: BackupError) -> anyhow::Error {
    match error {
        BackupError::Io(error) => error.into(),
        error => anyhow::Error::from(error).context("the master sent an invalid backup"),
    }
}

fn progress() -> ProgressBar {
    let style = ProgressStyle::with_template("{spinner} {bytes} received, {bytes_per_sec}");
    ProgressBar::no_length().with_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()))
}

/// A reader that also writes every byte that it returns.
struct CopyingReader<'a, W> {
    from: ChannelReader,
    to: &'a mut W,
    bytes: u64,
    progress: ProgressBar,
}

impl<W: Write> Read for CopyingReader<'_, W> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(buffer)?;
        self.to
            .write_all(&buffer[..count])
            .map_err(|error| io::Error::new(error.kind(), format!("cannot write the backup: {error}")))?;
        self.bytes += count as u64;
        self.progress.set_position(self.bytes);
        Ok(count)
    }
}

/// A blocking reader of the response chunks, which another thread receives.
struct ChannelReader {
    parts: mpsc::Receiver<io::Result<bytes::Bytes>>,
    rest: bytes::Bytes,
}

impl ChannelReader {
    fn new(parts: mpsc::Receiver<io::Result<bytes::Bytes>>) -> Self {
        Self { parts, rest: bytes::Bytes::new() }
    }
}

impl Read for ChannelReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            match self.parts.blocking_recv() {
                None => return Ok(0),
                Some(part) => self.rest = part?,
            }
        }
        let count = self.rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&self.rest.split_to(count));
        Ok(count)
    }
}
