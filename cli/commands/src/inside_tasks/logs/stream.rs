//! Prints a response of `/v1/log-stream`, and continues one that breaks off at the same bytes, through another master.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::time::Instant;

use anyhow::{Context, bail};
use base::ids::TaskId;
use base::time::Timestamp;
use client::{BodyStream, MasterClient, StatusCode};
use futures_util::StreamExt;
use spec::streams::log_frame::LogFrame;
use spec::streams::log_stream::{LogCursor, LogOutput, StreamFrame};
use spec::streams::log_time::parse_line_time;

use super::log_lines::{LineFormat, is_error, print_note, take_lines, write_all};
use super::log_tasks::LogTask;
use super::{ProjectLog, RESUME_MAX, RESUME_PAUSE, Subject};
use crate::args::{LogFile, LogsArgs, Output};
use crate::inside_tasks::containers::{self, OutlineContainer};

/// A line as it is printed, and whether it goes to standard error.
type Text = (Vec<u8>, bool);
type RankedTexts = VecDeque<(usize, Text)>;

/// An output of a task, and how far it was received.
#[derive(Default)]
struct Log {
    announced: LogOutput,
    cursor: LogCursor,
    /// The last line, until it is complete.
    line: Vec<u8>,
    is_within_line: bool,

    has_lines: bool,
    has_ended: bool,
}

pub(super) struct LogPrinter<'a> {
    master: &'a MasterClient,
    output: Output,
    args: &'a LogsArgs,
    subject: Subject,
    project: Option<ProjectLog>,
    /// Those to choose from, until the choice was printed.
    containers: Vec<OutlineContainer>,
    begun: Timestamp,
    logs: Vec<Log>,
    /// The places in `logs`, by the numbers of the present response.
    numbered: BTreeMap<u16, usize>,
    /// Names of the tasks. If there are several, each line begins with one.
    names: Vec<String>,
    /// `--tail` counts both outputs together, so the last lines of each task wait, with their ranks, until all have come.
    tails: Option<(BTreeMap<String, RankedTexts>, usize)>,
    unwritten: Vec<Text>,
    told: BTreeSet<String>,
    /// The numbers of the outputs that are interrupted; 0 stands for the response.
    broken: BTreeSet<u16>,
    failure: Option<String>,
}

impl<'a> LogPrinter<'a> {
    pub fn new(
        master: &'a MasterClient,
        output: Output,
        args: &'a LogsArgs,
        subject: Subject,
        project: Option<ProjectLog>,
        containers: Vec<OutlineContainer>,
    ) -> Self {
        let (logs, numbered, names, unwritten, told, broken, failure) = Default::default();
        let (begun, tails) = (master.now(), args.tail.map(|_| Default::default()));
        Self {
            master,
            output,
            args,
            subject,
            project,
            containers,
            begun,
            logs,
            numbered,
            names,
            tails,
            unwritten,
            told,
            broken,
            failure,
        }
    }

    pub(crate) fn has_printed_stdout(&self) -> bool {
        self.logs.iter().any(|log| log.has_lines && log.announced.file == LogFile::Stdout.name())
    }

    pub async fn run(&mut self) -> anyhow::Result<()> {
        let (master, id) = (self.master, &self.args.id);
        if self.args.follow {
            master.discover_masters().await;
        }
        let mut broken_at = None::<Instant>;
        loop {
            let is_complete = match master.stream(&self.path(), "*/*").await {
                Ok(chunks) => {
                    broken_at = None;
                    self.print_response(chunks).await?
                }

                // It was removed meanwhile.
                Err(error)
                    if error.has_status(StatusCode::NOT_FOUND)
                        && broken_at.is_some()
                        && self.follows_tasks() =>
                {
                    true
                }
                Err(error) if broken_at.is_none_or(|at| at.elapsed() > RESUME_MAX) => {
                    return Err(error.into());
                }
                Err(_) => false,
            };
            if is_complete {
                break;
            }
            broken_at.get_or_insert_with(Instant::now);
            self.set_broken(0, Some("a master has gone, or too much output waits for you")).await?;
            self.broken = [0].into();
            self.numbered.clear();
            if let Some(tails) = &mut self.tails {
                (*tails, self.logs) = Default::default();
            }
            tokio::time::sleep(RESUME_PAUSE).await;
            master.fail_over();
        }
        if let Some(failure) = self.failure.take() {
            bail!(failure);
        }
        let is_silent =
            |task: &String| self.logs.iter().all(|log| log.announced.task != *task || !log.has_lines);
        let is_looping =
            self.logs.iter().any(|log| log.announced.follows_failure && is_silent(&log.announced.task));
        if is_looping && !self.args.follow && !self.args.previous {
            print_note(format!("a task of {id} was started again after a failure. The output of the failed one: clusterctl logs --previous {id}")).await;
        }
        Ok(())
    }

    fn follows_tasks(&self) -> bool {
        self.args.follow && self.subject != Subject::Task
    }

    /// Whether it is the output of a run, which is read as a whole. That of a service has no end, and its beginning is soon rotated.
    fn is_of_run(&self) -> bool {
        self.subject == Subject::Run || self.args.id.parse::<TaskId>().is_ok_and(|task| task.run().is_some())
    }

    fn path(&self) -> String {
        let (args, continues) = (self.args, !self.logs.is_empty());
        // Masters would count seconds back from each request.
        let before = |seconds: u64| {
            Timestamp::from_millis(self.begun.millis().saturating_sub(seconds.saturating_mul(1000)))
                .to_string()
        };
        let (since, tail) = match args.tail {
            // Only new lines were wanted, and those that were written during the interruption are new.
            Some(0) if continues => (Some(before(0)), None),
            tail => {
                (args.since.as_ref().map(|since| since.parse().map_or_else(|_| since.clone(), before)), tail)
            }
        };
        let key = match self.subject {
            Subject::Task => "task",
            Subject::Run => "run",
            Subject::App => "app",
            Subject::Group => "group",
        };
        let options = [
            (key, Some(args.id.clone())),
            ("container", args.container.clone()),
            ("file", args.file.map(|file| file.name().to_owned())),
            ("tail", tail.map(|lines| lines.to_string())),
            ("since", since),
            ("follow", args.follow.then(|| "true".to_owned())),
            ("previous", args.previous.then(|| "true".to_owned())),
            ("endedSince", (continues && args.follow).then(|| before(0))),
        ];
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.extend_pairs(options.into_iter().filter_map(|(key, value)| Some((key, value?))));
        let apps =
            self.project.iter().flat_map(|project| project.names.keys()).filter(|id| id.starts_with('/'));
        query.extend_pairs(apps.map(|app| ("app", app)));
        for Log { announced, cursor, .. } in self.logs.iter().filter(|log| !log.has_ended) {
            query
                .append_pair("from", &format!("{}/{}/{}", announced.checksum, cursor.position, cursor.bytes));
        }
        format!("/v1/log-stream?{}", query.finish())
    }

    /// Returns whether it has come to its end, and was not cut off.
    async fn print_response(&mut self, mut chunks: BodyStream) -> anyhow::Result<bool> {
        self.set_broken(0, None).await?;
        let mut received = Vec::new();
        while let Some(Ok(chunk)) = chunks.next().await {
            received.extend_from_slice(&chunk);
            let mut rest = &received[..];
            while let Some(frame) = StreamFrame::decode(&mut rest)? {
                match frame {
                    (0, StreamFrame::Log(LogFrame::End)) => return self.flush().await.map(|()| true),
                    (0, StreamFrame::CaughtUp) => self.catch_up().await?,
                    // Both outputs of a task, and a response that continues, say the same.
                    (_, StreamFrame::Note(note)) if note.is_empty() || !self.told.insert(note.clone()) => {}
                    (_, StreamFrame::Note(note)) => self.note(note).await?,
                    (number, StreamFrame::Output(output)) => self.add_output(number, *output),
                    (number, frame) => self.take(number, frame).await?,
                }
            }
            received = rest.to_vec();
            self.flush().await?;
        }
        Ok(false)
    }

    fn add_output(&mut self, number: u16, announced: LogOutput) {
        if self.args.container.is_none() {
            containers::print_choice(&mem::take(&mut self.containers), announced.container.as_deref());
        }
        let name = self.name(&announced);
        if !self.names.contains(&name) {
            self.names.push(name);
        }
        let known = self
            .logs
            .iter()
            .position(|log| (&log.announced.task, &log.announced.file) == (&announced.task, &announced.file));
        self.numbered.insert(number, known.unwrap_or(self.logs.len()));
        self.logs.extend(known.is_none().then(|| Log { announced, ..Log::default() }));
    }

    fn name(&self, output: &LogOutput) -> String {
        task_of(output)
            .name_in(self.subject == Subject::Group, self.project.as_ref().map(|project| &project.names))
    }

    async fn catch_up(&mut self) -> anyhow::Result<()> {
        let tails = self.tails.take().into_iter().flat_map(|(tails, _)| tails.into_values().flatten());
        self.unwritten.extend(tails.collect::<BTreeMap<_, _>>().into_values());
        let listed = self.numbered.values().copied().collect::<BTreeSet<_>>();
        for place in 0..self.logs.len() {
            if !listed.contains(&place) && !self.logs[place].has_ended {
                let name = self.name(&self.logs[place].announced);
                self.end(
                    place,
                    Some(format!("the last lines of {name} may be missing: it has ended meanwhile")),
                )
                .await?;
            }
        }
        Ok(())
    }

    async fn take(&mut self, number: u16, frame: StreamFrame) -> anyhow::Result<()> {
        let place = *self.numbered.get(&number).context("the log is not readable")?;
        match frame {
            _ if self.logs[place].has_ended => return Ok(()),
            StreamFrame::Interrupted(reason) => return self.set_broken(number, Some(&reason)).await,
            StreamFrame::Missing(_) => drop(self.broken.remove(&number)),
            _ => self.set_broken(number, None).await?,
        }
        let log = &mut self.logs[place];
        match frame {
            StreamFrame::Log(LogFrame::Data { position, data }) => {
                log.cursor.advance(position, data.len());
                let lines = take_lines(&mut log.line, &data);
                self.add_lines(place, &lines);
            }
            StreamFrame::Log(LogFrame::Gap) => {
                let (line, file) = (mem::take(&mut log.line), log.announced.file.clone());
                if log.is_within_line || !line.is_empty() {
                    self.add_lines(place, &[&line[..], b"\n"].concat());
                }
                let name = self.name(&self.logs[place].announced);
                self.note(format!(
                    "{name}: a part of {file} is missing here, because the log was rotated or damaged"
                ))
                .await?;
                let wants_all = self.is_of_run() && self.args.tail.is_none() && self.args.since.is_none();
                if wants_all || self.logs[place].has_lines && !self.args.follow {
                    self.failure.get_or_insert_with(|| format!("the log of {name} lacks a part"));
                }
            }
            StreamFrame::Log(LogFrame::End) => self.end(place, None).await?,
            StreamFrame::Missing(reason) => self.end(place, Some(reason)).await?,

            _ => {}
        }
        Ok(())
    }

    async fn end(&mut self, place: usize, failure: Option<String>) -> anyhow::Result<()> {
        self.logs[place].has_ended = true;
        let line = mem::take(&mut self.logs[place].line);
        self.add_lines(place, &line);
        match failure.filter(|failure| self.told.insert(failure.clone())) {
            Some(failure) if self.follows_tasks() && !self.is_of_run() || self.failure.is_some() => {
                self.note(failure).await?
            }
            Some(failure) => self.failure = Some(failure),
            None => {}
        }
        Ok(())
    }

    fn add_lines(&mut self, place: usize, lines: &[u8]) {
        let name = self.name(&self.logs[place].announced);
        let log = &mut self.logs[place];
        let (task, keeps_file) =
            (task_of(&log.announced), self.project.is_none() || self.output != Output::Table);
        let file = LogFile::from_name(&log.announced.file).filter(|_| keeps_file).unwrap_or(LogFile::Stdout);
        let mut format = LineFormat::new(self.output, &task, file);
        // Other instances of a run may start later.
        if self
            .project
            .as_ref()
            .map_or(self.names.len() > 1 || task.instance.is_some(), |project| project.has_prefix)
        {
            format = format.with_name(&name, self.names.iter().position(|known| *known == name).unwrap_or(0));
        }
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            let is_within_line = mem::replace(&mut log.is_within_line, !line.ends_with(b"\n"));
            let time = parse_line_time(line).filter(|_| !(is_within_line || self.args.timestamps));
            let mut text = (Vec::new(), is_error(self.output, file));
            format.add_line(&line[time.map_or(0, |(_, length)| length)..], &mut text.0);
            log.has_lines = true;
            match (&mut self.tails, self.unwritten.last_mut()) {
                (Some((tails, rank)), _) => {
                    let tail = tails.entry(task.id.clone()).or_default();
                    *rank += 1;
                    tail.push_back((*rank, text));
                    tail.drain(..tail.len().saturating_sub(self.args.tail.unwrap_or(0) as usize));
                }
                (None, Some(last)) if last.1 == text.1 => last.0.extend(text.0),
                (None, _) => self.unwritten.push(text),
            }
        }
    }

    /// Prints one message when outputs break, and one when all go on.
    async fn set_broken(&mut self, number: u16, reason: Option<&str>) -> anyhow::Result<()> {
        let id = &self.args.id;
        match reason {
            Some(reason) if self.broken.insert(number) && self.broken.len() == 1 => {
                self.note(format!("the log of {id} broke off: {reason}; trying to continue it")).await
            }
            None if self.broken.remove(&number) && self.broken.is_empty() => {
                self.note(format!("the log of {id} goes on")).await
            }
            _ => Ok(()),
        }
    }

    async fn note(&mut self, note: String) -> anyhow::Result<()> {
        self.flush().await?;
        print_note(note).await;
        Ok(())
    }

    async fn flush(&mut self) -> anyhow::Result<()> {
        if self.unwritten.is_empty() { Ok(()) } else { write_all(mem::take(&mut self.unwritten)).await }
    }
}

fn task_of(output: &LogOutput) -> LogTask {
    let mut task = LogTask::new(output.task.clone(), None);
    task.instance.clone_from(&output.instance);
    task
}
