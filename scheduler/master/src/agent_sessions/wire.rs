//! Frames the messages of an agent's connection: after the magic bytes, which `rpc` has read, they are
//! length-delimited `postcard`. A leader has thousands of these connections, nearly all of them idle, so
//! buffers are released after each message.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use diagnosis::measured::usage::{UsageReport, UsageUpdate};
use identity::NodeStream;
use identity::stream::{ReadHalf, WriteHalf};
use spec::wire::{AgentMessage, Assignments, FRAME_BYTES_MAX, MasterMessage, SESSION_TIMEOUT_MILLIS};
use tokio::time::{Instant, timeout_at};

use super::assignments;
use crate::transport::frames::{FrameBudget, LimitedFrameReader};

/// Time for the agent to read the messages in the buffer.
const WRITE_TIMEOUT: Duration = Duration::from_millis(SESSION_TIMEOUT_MILLIS);
/// Time for the peer to identify itself.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Size of the read buffer of an idle connection. A heartbeat and a task report fit.
const IDLE_BYTES: usize = 1024;
/// Waiting messages are joined up to this size before they are sent.
const BUFFER_BYTES: usize = 8 * 1024;

/// The reading half of a connection.
pub(super) struct AgentReader {
    frames: LimitedFrameReader<ReadHalf>,
}

/// The writing half of a connection, with the messages to send.
pub(super) struct AgentWriter {
    stream: WriteHalf,
    buffer: BytesMut,
    /// Time of the first message in the buffer.
    since: Instant,
}

/// Splits a connection, whose magic bytes have been read, into a reader and a writer. Messages count for `address`.
pub(super) fn open(
    stream: NodeStream,
    address: IpAddr,
    budget: FrameBudget,
) -> io::Result<(AgentReader, AgentWriter)> {
    stream.tcp().set_nodelay(true)?;
    let (reader, stream) = stream.into_split();
    let writer = AgentWriter { stream, buffer: BytesMut::new(), since: Instant::now() };
    let frames = LimitedFrameReader::new(reader, address, budget, IDLE_BYTES, FRAME_BYTES_MAX);
    Ok((AgentReader { frames }, writer))
}

/// A message from an agent.
#[derive(Debug, PartialEq)]
pub enum AgentFrame {
    /// Any message except [`AgentMessage::Usage`] and [`AgentMessage::UsageChanges`].
    Message(AgentMessage),
    /// Resource use of the agent's machine and its tasks.
    Usage(UsageUpdate),
}

/// Variant index of [`AgentMessage::Usage`] in its encoding.
const USAGE_NUMBER: u32 = 2;
/// Variant index of [`AgentMessage::UsageChanges`] in its encoding.
const USAGE_CHANGES_NUMBER: u32 = 8;

impl AgentFrame {
    /// Decodes a message.
    pub fn decode(frame: &[u8]) -> Result<Self, postcard::Error> {
        match postcard::take_from_bytes(frame)? {
            (USAGE_NUMBER, usage) => {
                UsageReport::read(usage).map(|report| Self::Usage(UsageUpdate::Full(report)))
            }
            (USAGE_CHANGES_NUMBER, usage) => {
                UsageReport::read(usage).map(|report| Self::Usage(UsageUpdate::Changes(report)))
            }
            _ => AgentMessage::decode(frame).map(Self::Message),
        }
    }
}

impl AgentReader {
    /// Exempts the agent's further messages from the limit for each address.
    pub(super) fn exempt_from_address_limit(&mut self) {
        self.frames.exempt_from_address_limit();
    }

    /// Returns the size of the last message. The memory of a large one counts until the next one is read.
    pub(super) fn last_bytes(&self) -> usize {
        self.frames.last_bytes()
    }

    /// Reads the next message; `None` when the agent has closed the connection.
    pub(super) async fn read(&mut self) -> io::Result<Option<AgentFrame>> {
        let Some(frame) = self.frames.next().await? else { return Ok(None) };
        let message = AgentFrame::decode(&frame).map(Some).map_err(|error| {
            io::Error::new(io::ErrorKind::InvalidData, format!("unreadable message: {error}"))
        });
        self.frames.shrink_buffer(IDLE_BYTES);
        message
    }
}

impl AgentWriter {
    /// Returns whether more messages should be added to the buffer before it is sent.
    pub(super) fn has_room(&self) -> bool {
        self.buffer.len() < BUFFER_BYTES
    }

    /// Returns whether everything was sent.
    pub(super) fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Adds a message to the buffer. Assignments that are too large for one message are split into several.
    pub(super) fn put(&mut self, message: MasterMessage) -> io::Result<()> {
        let invalid = |reason: String| io::Error::new(io::ErrorKind::InvalidData, reason);
        let frame = message.encode().map_err(|error| invalid(error.to_string()))?;
        match message {
            MasterMessage::Assignments(large) if frame.len() > FRAME_BYTES_MAX && is_divisible(&large) => {
                let mut parts = assignments::split(large).into_iter().map(MasterMessage::Assignments);
                return parts.try_for_each(|part| self.put(part));
            }
            _ => {}
        }
        let length = u32::try_from(frame.len()).ok().filter(|_| frame.len() <= FRAME_BYTES_MAX);
        let length =
            length.ok_or_else(|| invalid(format!("a message of {} bytes is too large", frame.len())))?;
        if self.buffer.is_empty() {
            self.since = Instant::now();
        }
        self.buffer.reserve(4 + frame.len());
        self.buffer.put_u32(length);
        self.buffer.put_slice(&frame);
        Ok(())
    }

    /// Sends as much as the connection takes without waiting.
    pub(super) fn send(&mut self) -> io::Result<()> {
        while !self.buffer.is_empty() {
            match self.stream.try_write(&self.buffer) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(sent) => self.buffer.advance(sent),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        self.buffer = BytesMut::new();
        Ok(())
    }

    /// Waits until the connection takes more data. Fails if the agent has not read the buffer within
    /// [`WRITE_TIMEOUT`], even if it still sends messages.
    pub(super) async fn writable(&self) -> io::Result<()> {
        let writable = timeout_at(self.since + WRITE_TIMEOUT, self.stream.writable()).await;
        writable.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "the agent does not read"))?
    }
}

/// Returns whether assignments can be split. Changes can be halved until one task is left; the complete set
/// is split once, into changes and task ids.
fn is_divisible(assignments: &Assignments) -> bool {
    if assignments.complete {
        !assignments.apps.is_empty()
            || assignments.to_run.iter().any(|assignment| assignment.rights.is_some())
    } else {
        assignments.to_run.len().max(assignments.to_kill.len()) > 1
    }
}

#[cfg(test)]
mod tests {
    use base::ids::TaskId;
    use spec::wire::{Fence, ResourceUsage, RunTask, TaskRights, Usage};

    use super::*;

    /// An agent that connects while many launches wait knows their definitions, but not their rights.
    #[test]
    fn a_complete_set_with_rights_is_split_once() {
        let task: TaskId = "web.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.1".parse().unwrap();
        let rights = Some(Box::new(TaskRights::default()));
        let to_run = vec![RunTask { rights, ..RunTask::new(task, RunTask::DEFINITION_KNOWN, Vec::new()) }];
        let all = Assignments {
            fence: Fence::default(),
            complete: true,
            apps: Vec::new(),
            to_run,
            to_kill: Vec::new(),
        };
        assert!(is_divisible(&all));
        let parts = assignments::split(all);
        assert_eq!(parts.iter().map(|part| part.complete).collect::<Vec<_>>(), [false, true]);
        assert!(!parts.iter().any(is_divisible));
    }

    #[test]
    fn usage_messages_are_decoded_apart_from_others() {
        let machine = ResourceUsage { cpus_milli: 7, mem_bytes: 8 };
        let usage = Usage { machine, ..Usage::default() };
        let decode = |message: &AgentMessage| AgentFrame::decode(&message.encode().unwrap()).unwrap();
        let report = UsageReport::from(&usage);
        assert_eq!(
            decode(&AgentMessage::Usage(usage.clone())),
            AgentFrame::Usage(UsageUpdate::Full(report.clone()))
        );
        assert_eq!(
            decode(&AgentMessage::UsageChanges(usage)),
            AgentFrame::Usage(UsageUpdate::Changes(report))
        );
        for message in [AgentMessage::Heartbeat, AgentMessage::FindLeader, AgentMessage::Reports(Vec::new())]
        {
            assert_eq!(decode(&message), AgentFrame::Message(message));
        }
        assert!(AgentFrame::decode(&[]).is_err() && AgentFrame::decode(&[USAGE_NUMBER as u8]).is_err());
    }
}
