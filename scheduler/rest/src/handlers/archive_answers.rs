//! Reads what agents have found in their archives, and merges their answers by time.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::time::Duration;

use api::{LogEntry, RequestEntry};
use axum::response::Response;
use base::ids::AgentId;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt, TryStreamExt};
use master::context::MasterContext;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use transfer::{AgentCall, TransferBody};

use super::waiting_answer::line_of;
use crate::context::ApiContext;
use crate::requests::request::ApiRequest;
use crate::responses::response;

/// Agents that are connecting at once. Only those with matches keep their connection.
pub(super) const CALLS_MAX: usize = 64;
/// An agent that searches sends something every second, once it has archived the latest lines.
const SILENCE_MAX: Duration = Duration::from_secs(25);
const ENTRIES_PER_CHUNK: usize = 64;

/// One result of a search, or a gap.
pub(super) trait Entry: Serialize + DeserializeOwned + Send + 'static {
    /// Returns the gap for a machine that was not searched, or not to the end.
    fn missing(kind: &'static str, host: &str, cause: &dyn Display) -> Self;
    fn time(&self) -> &str;
    fn is_gap(&self) -> bool;
}

impl Entry for LogEntry {
    fn missing(kind: &'static str, host: &str, cause: &dyn Display) -> Self {
        Self::gap(kind, host, format!("lines on {host} may be missing: {cause}"))
    }

    fn time(&self) -> &str {
        &self.time
    }

    fn is_gap(&self) -> bool {
        self.gap.is_some()
    }
}

impl Entry for RequestEntry {
    fn missing(kind: &'static str, host: &str, cause: &dyn Display) -> Self {
        let text = format!("the requests that {host} has served may be missing: {cause}");
        Self { gap: Some(kind.into()), host: host.to_owned(), text, ..Self::default() }
    }

    fn time(&self) -> &str {
        &self.time
    }

    fn is_gap(&self) -> bool {
        self.gap.is_some()
    }
}

/// The lines that one agent sends.
pub(super) struct AgentLines(BoxStream<'static, io::Result<String>>);

impl AgentLines {
    pub(super) async fn ask(
        cluster: &MasterContext,
        agent: &AgentId,
        call: AgentCall,
        query: &impl Serialize,
    ) -> io::Result<Self> {
        match timeout(SILENCE_MAX, cluster.call_agent(agent, &call, TransferBody::json(query))).await {
            Ok(Ok(body)) => Ok(Self(body.into_lines().boxed())),
            Ok(Err(error)) => Err(io::Error::other(error.to_string())),
            Err(_) => Err(io::Error::other("the agent does not answer")),
        }
    }

    /// Reads the next line that is not empty as JSON.
    pub(super) async fn next<T: DeserializeOwned>(&mut self) -> io::Result<Option<T>> {
        loop {
            let silent = |_| Err(io::Error::other("the agent has stopped answering"));
            match timeout(SILENCE_MAX, self.0.try_next()).await.unwrap_or_else(silent)? {
                Some(line) if line.is_empty() => {}
                Some(line) => return Ok(Some(serde_json::from_str(&line)?)),
                None => return Ok(None),
            }
        }
    }
}

/// What is left of one agent's answer.
pub(super) struct Answer<E> {
    host: String,
    first: E,
    rest: AgentLines,
}

impl<E: Entry> Answer<E> {
    pub(super) fn missing(kind: &'static str, host: String, cause: impl Display) -> Self {
        Self { first: E::missing(kind, &host, &cause), host, rest: AgentLines(stream::empty().boxed()) }
    }

    /// Returns `None` at the end of the answer.
    pub(super) async fn read(host: String, mut rest: AgentLines) -> Option<Self> {
        match rest.next().await {
            Ok(first) => Some(Self { host, first: first?, rest }),
            Err(error) => Some(Self::missing("unreachable", host, error)),
        }
    }
}

/// The answers of all agents as one.
pub(super) struct Merge<E> {
    /// How many entries are still wanted, if the newest come first.
    tail: Option<u32>,
    /// By rank, time and arrival. The rank puts missing agents before all entries, in either direction.
    next: BTreeMap<(bool, String, usize), Answer<E>>,
    answers: usize,
}

impl<E: Entry> Merge<E> {
    pub(super) fn new(tail: Option<u32>) -> Self {
        Self { tail, next: BTreeMap::new(), answers: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.next.is_empty()
    }

    /// Adds an answer. Entries of the same time keep the order of their answers.
    pub(super) fn add(&mut self, answer: Option<Answer<E>>) {
        self.answers += 1;
        self.put(self.answers, answer);
    }

    fn put(&mut self, number: usize, answer: Option<Answer<E>>) {
        if let Some(answer) = answer {
            let time = answer.first.time().to_owned();
            self.next.insert((time.is_empty() == self.tail.is_some(), time, number), answer);
        }
    }

    async fn pop(mut self) -> Option<(E, Self)> {
        let ((.., number), Answer { host, first, rest }) = match self.tail {
            None => self.next.pop_first()?,
            Some(0) => return None,
            Some(_) => self.next.pop_last()?,
        };
        self.tail = self.tail.map(|left| left - u32::from(!first.is_gap()));
        let rest = Answer::read(host, rest).await;
        self.put(number, rest);
        Some((first, self))
    }

    pub(super) fn into_stream(self) -> impl Stream<Item = E> + Send {
        stream::unfold(self, Self::pop)
    }
}

/// Returns a response with one entry on each line. `None` is an empty line, which keeps the connection open.
pub(super) fn respond<E: Entry>(
    api: &ApiContext,
    request: &ApiRequest,
    entries: impl Stream<Item = Option<E>> + Send + 'static,
) -> Response {
    let lines = entries.map(|entry| entry.map_or(Bytes::from_static(b"\n"), |entry| line_of(&entry)));
    let chunks = lines.ready_chunks(ENTRIES_PER_CHUNK).map(|lines| Ok(Bytes::from(lines.concat())));
    let end = api.stream_end(request);
    let body = TransferBody::from_stream(chunks).until(async move {
        end.await;
        io::Error::other("this master has ended the search")
    });
    response::download("application/x-ndjson", body)
}
