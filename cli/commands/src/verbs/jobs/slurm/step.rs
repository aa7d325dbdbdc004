//! `srun` within a job: waits for its share of the job's machines, starts its tasks, and relays their streams and its signals.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{FutureExt, SinkExt, StreamExt};
use slurm::launch::{GRACE_SECONDS, OutputFiles, file_name};
use slurm::options::SubmitOptions;
use slurm::step::{StepShare, StepTask, lay_out, tasks_of};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{broadcast, mpsc};
use tokio::time::{Instant, sleep, sleep_until};

use super::in_job::{OwnJob, command, enter, open_output};
use super::nodes::{Allocation, ERRORS, EXIT, INPUT, Link, NOT_STARTED, OUTPUT, SIGNAL, message};
use crate::host::text_file;
use crate::output::terminal;

/// Its length is the number of steps so far, and its lock is held while one takes its share.
const COUNTER_FILE: &str = "steps";
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Also the longest line that is kept in one piece.
const PART_BYTES: usize = 32 << 10;
/// How far the input of one task may be ahead of another's.
const INPUT_PARTS_MAX: usize = 256;
/// Time for the supervisor to notice a lost machine, so that the job is requeued before its script fails.
const LOST_PAUSE: Duration = Duration::from_secs(3);

pub async fn run(job: &OwnJob, options: &SubmitOptions) -> anyhow::Result<ExitCode> {
    options.check_srun(Some(&job.variables))?;
    let allocation = Allocation::of(job)?;
    let options = &if options.pty { for_terminal(options, &allocation)? } else { options.clone() };
    let programs = options.multi_prog.then(|| text_file::read(&options.command[0])).transpose()?;
    let (id, shares) = take_shares(job, options, &allocation).await?;
    let tasks = tasks_of(options, &job.variables, &allocation.nodes, id, &shares, programs.as_deref())?;
    enter(options.chdir.as_deref().unwrap_or("."))?;
    let reader = options.input.as_ref().and_then(|rank| rank.parse::<usize>().ok());
    let input = options.input.as_deref().filter(|name| *name != "all" && reader.is_none());
    let input = input.map(|name| if name == "none" { "/dev/null" } else { name });
    let mut alone = match &tasks[..] {
        [task] if task.node == allocation.own && !options.label && options.time.is_none() => {
            command(&task.words, &task.variables, &options.into(), input)?
        }
        // There is no PMI here. `mpirun` brings its own, and starts that through `srun`.
        [_, _, ..] if !options.multi_prog && is_linked_with_mpi(&options.command[0]) => {
            let hosts = Vec::from_iter(tasks.iter().map(|task| &*allocation.nodes[task.node].name)).join(",");
            let words = ["mpirun", "-n", &tasks.len().to_string(), "-host", &hosts].map(str::to_owned);
            let mut mpirun =
                command(&[&words, &options.command[..]].concat(), &job.variables, &options.into(), input)?;
            mpirun
                .envs(options.exported(&job.variables))
                .envs([("SLURM_OVERLAP", "1"), ("OMPI_MCA_hwloc_base_binding_policy", "none")]);
            mpirun
        }
        _ => {
            let input = match input {
                Some(name) => {
                    let names = tasks.iter().map(|task| file_name(name, &task.variables));
                    let names = names.collect::<anyhow::Result<Vec<_>>>()?;
                    let open =
                        |name: &String| File::open(name).with_context(|| format!("cannot read {name}"));
                    names
                        .iter()
                        .map(|name| Ok(spread(open(name)?, 1, None).remove(0)))
                        .collect::<anyhow::Result<_>>()?
                }
                None => spread(io::stdin(), tasks.len(), reader),
            };
            return relay(options, &allocation, tasks, input).await;
        }
    };
    let error = alone.env("SLURM_TASK_PID", std::process::id().to_string()).exec();
    terminal::print_error(&format!("cannot run {}: {error}", alone.get_program().display()));
    Ok(NOT_STARTED.into())
}

/// Returns the options of `srun --pty` as those of one task on this machine, which inherits the terminal.
fn for_terminal(options: &SubmitOptions, allocation: &Allocation) -> anyhow::Result<SubmitOptions> {
    let own = &allocation.nodes[allocation.own].name;
    let named = slurm::hosts::expand(options.nodelist.as_deref().unwrap_or(own))?;
    anyhow::ensure!(
        named.contains(own),
        "srun --pty works only on {own}, where it is called. For another machine of the job: clusterctl exec TASK bash"
    );
    let one = SubmitOptions {
        ntasks: Some(1),
        nodes: None,
        ntasks_per_node: None,
        label: false,
        time: None,
        ..options.clone()
    };
    Ok(SubmitOptions { nodelist: Some(own.clone()), overlap: true, ..one })
}

fn is_linked_with_mpi(program: &str) -> bool {
    let script = r#"ldd "$(command -v "$0")" | grep -Eq 'libmpi(ch)?\.so'"#;
    Command::new("/bin/sh").args(["-c", script, program]).output().is_ok_and(|output| output.status.success())
}

/// Returns the id and the shares of this step, which it has until its process ends.
async fn take_shares(
    job: &OwnJob,
    options: &SubmitOptions,
    allocation: &Allocation,
) -> anyhow::Result<(u64, Vec<StepShare>)> {
    let counter = File::options().create(true).append(true).open(job.directory.join(COUNTER_FILE))?;
    loop {
        counter.lock()?;
        let others =
            job.steps(rustix::process::getsid(None)?).filter(|(step, _)| *step != rustix::process::getpid());
        let taken = others
            .filter_map(|(_, file)| serde_json::from_slice::<Vec<StepShare>>(&fs::read(file).ok()?).ok());
        if let Some(shares) =
            lay_out(options, &job.variables, &allocation.nodes, &Vec::from_iter(taken.flatten()))?
        {
            fs::write(job.directory.join(std::process::id().to_string()), serde_json::to_vec(&shares)?)?;
            let id = counter.metadata()?.len();
            counter.set_len(id + 1)?;
            return Ok((id, shares));
        }
        counter.unlock()?;
        sleep(RETRY_PAUSE).await;
    }
}

/// Copies an input to `count` tasks, or `only` to one of them.
fn spread(
    mut input: impl Read + Send + 'static,
    count: usize,
    only: Option<usize>,
) -> Vec<mpsc::Receiver<Bytes>> {
    let (senders, receivers): (Vec<_>, Vec<_>) = (0..count).map(|_| mpsc::channel(INPUT_PARTS_MAX)).unzip();
    let mut senders = Vec::from_iter(
        senders.into_iter().enumerate().filter(|(rank, _)| only.is_none_or(|only| only == *rank)),
    );
    std::thread::spawn(move || {
        let mut buffer = vec![0; PART_BYTES];
        while !senders.is_empty()
            && let Ok(length @ 1..) = input.read(&mut buffer)
        {
            let part = message(INPUT, &buffer[..length]);
            senders.retain(|(_, sender)| sender.blocking_send(part.clone()).is_ok());
        }
    });
    receivers
}

/// Runs the tasks, and returns the highest exit code.
async fn relay(
    options: &SubmitOptions,
    allocation: &Allocation,
    tasks: Vec<StepTask>,
    inputs: Vec<mpsc::Receiver<Bytes>>,
) -> anyhow::Result<ExitCode> {
    let mut received = stream::SelectAll::new();
    for number in [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGUSR1, libc::SIGUSR2, libc::SIGTERM] {
        let mut signals = signal(SignalKind::from_raw(number))?;
        received.push(stream::poll_fn(move |context| signals.poll_recv(context)).map(move |()| number));
    }
    let (signals, files, count) = (broadcast::Sender::new(16), OutputFiles::from(options), tasks.len());
    let mut running = FuturesUnordered::new();
    for (rank, (mut task, input)) in tasks.into_iter().zip(inputs).enumerate() {
        if count > 1 {
            // MPICH would run each task as a world of its own. This makes it fail, with the remedy in its message.
            task.variables.insert("PMI_PORT".to_owned(), "start-this-with-mpirun.invalid:1".to_owned());
        }
        let label =
            if options.label { format!("{rank:0$}: ", (count - 1).to_string().len()) } else { String::new() };
        let lines = |pattern: Option<&String>, own: &dyn AsFd| {
            let file = match pattern {
                Some(pattern) => open_output(pattern, &task.variables, files.appends)?,
                None => own.as_fd().try_clone_to_owned()?.into(),
            };
            anyhow::Ok(Lines {
                file,
                label: label.clone(),
                is_buffered: options.label || !options.unbuffered,
                rest: Vec::new(),
            })
        };
        let streams = [
            lines(files.output.as_ref(), &io::stdout())?,
            lines(files.error.as_ref().or(files.output.as_ref()), &io::stderr())?,
        ];
        let (link, node) = (allocation.start(&task).await?, &allocation.nodes[task.node].name);
        running.push(follow(link, input, streams, signals.subscribe()).map(move |code| (node, rank, code)));
    }
    let after = |seconds: u32| Instant::now() + Duration::from_secs(seconds.into());
    let within = |limit: Option<u32>| after(limit.filter(|seconds| *seconds > 0).unwrap_or(u32::MAX));
    let ends_together = options
        .kill_on_bad_exit
        .map_or(std::env::var("SLURM_KILL_BAD_EXIT").is_ok_and(|it| it != "0"), |it| it > 0);
    let (mut highest, mut end_at, mut next_signal) = (0, within(options.time), libc::SIGTERM);
    loop {
        tokio::select! {
            Some(number) = received.next() => drop(signals.send(number)),
            () = sleep_until(end_at) => {
                _ = signals.send(next_signal);
                (end_at, next_signal) = (after(GRACE_SECONDS), libc::SIGKILL);
            }
            ended = running.next() => {
                let Some((node, rank, code)) = ended else { return Ok(highest.into()) };
                let code = code.with_context(|| format!("task {rank} on {node}"))?;
                if code != 0 {
                    terminal::print_error(&format!("srun: error: {node}: task {rank}: Exited with exit code {code}"));
                }
                if next_signal == libc::SIGTERM {
                    end_at = end_at.min(if code != 0 && ends_together { Instant::now() } else { within(options.linger) });
                }
                highest = highest.max(code);
            }
        }
    }
}

async fn follow(
    mut link: Link,
    mut input: mpsc::Receiver<Bytes>,
    mut streams: [Lines; 2],
    mut signals: broadcast::Receiver<i32>,
) -> anyhow::Result<u8> {
    let mut takes_input = true;
    loop {
        // A broken connection shows when it is read.
        tokio::select! {
            Ok(number) = signals.recv() => drop(link.send(message(SIGNAL, &[number as u8])).await),
            part = input.recv(), if takes_input => {
                takes_input = false;
                _ = link.send(part.unwrap_or_else(|| message(INPUT, &[]))).await;
            }
            received = link.next() => match received.and_then(Result::ok).as_deref() {
                Some([INPUT]) => takes_input = true,
                Some([kind @ (OUTPUT | ERRORS), part @ ..]) => streams[usize::from(*kind == ERRORS)].write(part)?,
                Some([EXIT, code]) => return Ok(streams.iter_mut().try_for_each(|stream| stream.write(&[])).map(|()| *code)?),
                _ => break,
            },
        }
    }
    sleep(LOST_PAUSE).await;
    anyhow::bail!("the connection to its machine is lost")
}

/// An output of one task. It is written in whole lines, so that those of several tasks don't mix.
struct Lines {
    file: File,
    label: String,
    is_buffered: bool,
    rest: Vec<u8>,
}

impl Lines {
    /// An empty part is the end.
    fn write(&mut self, part: &[u8]) -> io::Result<()> {
        self.rest.extend(part);
        let whole = self.rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        let waits = self.is_buffered && !part.is_empty() && self.rest.len() - whole < PART_BYTES;
        let rest = self.rest.split_off(if waits { whole } else { self.rest.len() });
        let ready = std::mem::replace(&mut self.rest, rest);
        let lines = ready.split_inclusive(|byte| *byte == b'\n').flat_map(|line| {
            let end = if self.label.is_empty() || line.ends_with(b"\n") { "" } else { "\n" };
            [self.label.as_bytes(), line, end.as_bytes()]
        });
        self.file.write_all(&Vec::from_iter(lines).concat())
    }
}
