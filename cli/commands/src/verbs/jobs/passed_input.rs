//! Passes the standard input of `srun` on to its job.
//!
//! The client sends it in numbered parts, each with a command of its own that writes a file in the job's directory. The supervisor
//! feeds these files to the job in order, and empties them. An empty part is the end. A part can be sent again, so the input survives
//! a change of leader, and a client that vanishes leaves a job that waits, never one that takes the beginning for the whole.

use std::fs::{self, File};
use std::io::{self, IsTerminal, PipeReader, Read, Write, stdin};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use api::{RunSummary, TaskPhase};
use base::ids::RunId;
use client::MasterClient;
use slurm::launch::JOB_DIRECTORY;
use slurm::rows::rows_of;
use spec::wire::exec::ExecOptions;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};

use super::waiting_input::wait_for_input;
use crate::inside_tasks::exec::{Session, Streams};
use crate::inside_tasks::logs::RESUME_PAUSE;
use crate::lookups::jobs::run_path;

/// The variable of a task whose supervisor gets input.
pub(super) const INPUT_VARIABLE: &str = "GANTRY_SLURM_INPUT";
/// The directory of the parts, in that of the job.
const PARTS_DIRECTORY: &str = "input";
/// A part is sent when it has this size, or this long after its first byte.
const PART_BYTES: usize = 4 << 20;
const PART_TIME: Duration = Duration::from_millis(50);
const PIECE_BYTES: usize = 64 << 10;
/// Failures to send one part after which the job is given up. They last longer than an election.
const FAILURES_MAX: u32 = 120;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Stores a part, and waits until the one before it is used. Its arguments are the directory, the number and the length.
const STORE_PART: &str = r#"until [ -d "$MESOS_SANDBOX/$0" ]; do sleep 0.1; done; cd "$MESOS_SANDBOX/$0" || exit
cat >new.$$ && [ $(wc -c <new.$$) -eq $2 ] && { [ -e $1 ] || mv new.$$ $1; } || { rm -f new.$$; exit 1; }
rm -f new.$$; while [ -s $(($1 - 1)) ]; do sleep 0.05; done"#;

type Pieces = mpsc::Receiver<io::Result<Vec<u8>>>;

/// Sends this program's input to a run. Returns when all is sent, or the job has ended.
pub(super) async fn send(master: &MasterClient, run: &RunId) -> anyhow::Result<()> {
    let mut pieces = read_pieces();
    let mut sender = PartSender { master, run, task: None };
    for number in 0.. {
        let part = next_part(&mut pieces).await.context("it cannot be read")?;
        let is_wanted = sender.send(number, &part).await?;
        if !is_wanted || part.is_empty() {
            break;
        }
    }
    Ok(())
}

/// Reads standard input in a thread that ends with the program.
fn read_pieces() -> Pieces {
    let (sender, pieces) = mpsc::channel(PART_BYTES / PIECE_BYTES);
    std::thread::spawn(move || {
        let mut buffer = vec![0; PIECE_BYTES];
        loop {
            // Reading its terminal would suspend a program in the background.
            if !wait_for_input(None) || is_in_background() {
                std::thread::sleep(POLL_INTERVAL);
                continue;
            }
            let piece = match stdin().lock().read(&mut buffer) {
                Ok(0) => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                read => read.map(|length| buffer[..length].to_vec()),
            };
            if sender.blocking_send(piece).is_err() {
                return;
            }
        }
    });
    pieces
}

fn is_in_background() -> bool {
    stdin().is_terminal()
        && rustix::termios::tcgetpgrp(stdin()).is_ok_and(|group| group != rustix::process::getpgrp())
}

/// Returns the next part, which is empty at the end of the input.
async fn next_part(pieces: &mut Pieces) -> io::Result<Vec<u8>> {
    let mut part = pieces.recv().await.transpose()?.unwrap_or_default();
    let deadline = Instant::now() + PART_TIME;
    while part.len() < PART_BYTES
        && let Ok(Some(piece)) = timeout_at(deadline, pieces.recv()).await
    {
        part.extend(piece?);
    }
    Ok(part)
}

struct PartSender<'a> {
    master: &'a MasterClient,
    run: &'a RunId,
    /// The task on the job's first machine, while it takes parts.
    task: Option<String>,
}

impl PartSender<'_> {
    /// Returns false if the job has ended, and wants no more.
    async fn send(&mut self, number: u64, part: &[u8]) -> anyhow::Result<bool> {
        let mut failures = 0;
        loop {
            match self.send_once(number, part).await {
                Err(_) if failures < FAILURES_MAX => failures += 1,
                sent => return sent,
            }
            self.task = None;
            sleep(RESUME_PAUSE).await;
        }
    }

    async fn send_once(&mut self, number: u64, part: &[u8]) -> anyhow::Result<bool> {
        if self.task.is_none() {
            self.task = self.running_task().await?;
        }
        let Some(task) = &self.task else { return Ok(false) };
        let directory = format!("{JOB_DIRECTORY}/{PARTS_DIRECTORY}");
        let (number, length) = (number.to_string(), part.len().to_string());
        let command = ["sh", "-c", STORE_PART, &directory, &number, &length].map(str::to_owned);
        let streams = Streams { has_input: true, has_terminal: false };
        let session = Session::open(self.master, task, &command, streams, &ExecOptions::default()).await?;
        session.feed(part).await?;
        Ok(true)
    }

    /// Waits until the task of the first machine runs; `None` if the run has ended.
    async fn running_task(&self) -> anyhow::Result<Option<String>> {
        loop {
            let run = self.master.get(&run_path(self.run)).await?;
            let summary = RunSummary { run, ..RunSummary::default() };
            if summary.run.completed_at.is_some() {
                return Ok(None);
            }
            let rows = rows_of(&summary);
            if let Some(task) = rows.first().and_then(|row| row.tasks().first().copied())
                && task.status() == TaskPhase::Running
            {
                return Ok(Some(task.id.clone()));
            }
            sleep(POLL_INTERVAL * 4).await;
        }
    }
}

/// Starts to receive parts in the directory of a job, and returns the pipe from which the job reads them.
pub(super) fn receive(job_directory: &Path) -> io::Result<PipeReader> {
    let directory = job_directory.join(PARTS_DIRECTORY);
    fs::create_dir_all(&directory)?;
    let (reader, mut writer) = io::pipe()?;
    // With a reader of its own, this process gets no SIGPIPE if the job closes its input.
    let own_reader = reader.try_clone()?;
    std::thread::spawn(move || {
        let _open_until_the_end = own_reader;
        for number in 0_u64.. {
            let part = take_part(directory.join(number.to_string()));
            if part.is_empty() || writer.write_all(&part).is_err() {
                return;
            }
        }
    });
    Ok(reader)
}

/// Waits for a part, and leaves an empty file in its place, which tells a repeated transfer that it has arrived.
fn take_part(path: PathBuf) -> Vec<u8> {
    loop {
        if let Ok(part) = fs::read(&path)
            && File::create(&path).is_ok()
        {
            return part;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
