//! Encodes messages as the contents of frames. Records are [tagged fields](base::tagged), of which each side ignores those that it
//! does not know. Everything else is written as serde does.

use base::tagged::{Error, UnknownFields, put, put_record, put_records, take, take_record, take_records};
use serde::{Deserialize, Serialize};

use super::{
    AgentMessage, Assignments, Hello, MachineConditions, MasterMessage, OpenExec, OpenLog, VERSION_MIN,
    Welcome,
};

/// Enum indexes of the messages that contain records.
const HELLO: u32 = 0;
const REPORTS: u32 = 1;
const CONDITIONS: u32 = 9;
const WELCOME: u32 = 0;
const ASSIGNMENTS: u32 = 2;
const OPEN_LOG: u32 = 5;
const OPEN_EXEC: u32 = 10;

/// An agent without a name and without tasks, where serde expects [`Hello::info`] and [`Hello::tasks`]. So serde reads the hello of
/// every release, far enough to turn it away.
const PLACEHOLDER: [u8; 17] = [0; 17];

impl AgentMessage {
    /// Encodes the message.
    pub fn encode(&self) -> Result<Vec<u8>, Error> {
        let mut out = Vec::new();
        match self {
            Self::Hello(hello) if hello.protocol >= VERSION_MIN => hello.put(&mut out)?,
            Self::Reports(reports) => {
                put(&REPORTS, &mut out)?;
                put_records(reports, &mut out)?;
            }
            Self::Conditions(conditions) => {
                put(&CONDITIONS, &mut out)?;
                put_record(conditions, &mut out)?;
            }
            _ => put(self, &mut out)?,
        }
        Ok(out)
    }

    /// Decodes a message.
    pub fn decode(frame: &[u8]) -> Result<Self, Error> {
        let mut rest = frame;
        match take(&mut rest)? {
            HELLO if take::<u16>(&mut &*rest)? >= VERSION_MIN => {
                Hello::take(rest).map(|hello| Self::Hello(Box::new(hello)))
            }
            REPORTS => take_records(&mut rest, UnknownFields::Ignore).map(Self::Reports),
            CONDITIONS => take_record(&mut rest, UnknownFields::Ignore).map(Self::Conditions),
            _ => postcard::from_bytes(frame),
        }
    }
}

impl Hello {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), Error> {
        let Self { protocol, agent_id, cluster_id, fence, info, tasks, raft_group, conditions, copied_dir } =
            self;
        put(&(HELLO, protocol, agent_id, cluster_id, fence, PLACEHOLDER), out)?;
        put_record(info, out)?;
        put_records(tasks, out)?;
        put(raft_group, out)?;
        if *conditions != MachineConditions::default() || copied_dir.is_some() {
            put_record(conditions, out)?;
        }
        if copied_dir.is_some() { put(copied_dir, out) } else { Ok(()) }
    }

    fn take(mut rest: &[u8]) -> Result<Self, Error> {
        let (protocol, agent_id, cluster_id, fence) = take(&mut rest)?;
        let _: [u8; PLACEHOLDER.len()] = take(&mut rest)?;
        let info = take_record(&mut rest, UnknownFields::Ignore)?;
        let tasks = take_records(&mut rest, UnknownFields::Ignore)?;
        let raft_group = take(&mut rest)?;
        let conditions = if rest.is_empty() {
            MachineConditions::default()
        } else {
            take_record(&mut rest, UnknownFields::Ignore)?
        };
        let copied_dir = if rest.is_empty() { None } else { take(&mut rest)? };
        Ok(Self { protocol, agent_id, cluster_id, fence, info, tasks, raft_group, conditions, copied_dir })
    }
}

impl<D> MasterMessage<D> {
    /// Encodes the message.
    pub fn encode(&self) -> Result<Vec<u8>, Error>
    where
        D: Serialize,
    {
        let mut out = Vec::new();
        match self {
            Self::Welcome(welcome) => {
                put(self, &mut out)?;
                put(&welcome.raft_group, &mut out)?;
            }
            Self::Assignments(Assignments { fence, complete, apps, to_run, to_kill }) => {
                put(&(ASSIGNMENTS, fence, complete, apps), &mut out)?;
                put_records(to_kill, &mut out)?;
                put_records(to_run, &mut out)?;
            }
            Self::OpenLog(request) => {
                put(&OPEN_LOG, &mut out)?;
                put_record(request, &mut out)?;
            }
            Self::OpenExec(request) => {
                put(&OPEN_EXEC, &mut out)?;
                put_record(request, &mut out)?;
            }
            _ => put(self, &mut out)?,
        }
        Ok(out)
    }

    /// Decodes a message.
    pub fn decode<'de>(frame: &'de [u8]) -> Result<Self, Error>
    where
        D: Deserialize<'de>,
    {
        let mut rest = frame;
        match take(&mut rest)? {
            WELCOME => {
                let welcome: Welcome = take(&mut rest)?;
                Ok(Self::Welcome(Welcome { raft_group: take(&mut rest)?, ..welcome }))
            }
            ASSIGNMENTS => {
                let (fence, complete, apps) = take(&mut rest)?;
                let to_kill = take_records(&mut rest, UnknownFields::Ignore)?;
                let to_run = take_records(&mut rest, UnknownFields::Ignore)?;
                Ok(Self::Assignments(Assignments { fence, complete, apps, to_run, to_kill }))
            }
            OPEN_LOG => take_record::<OpenLog>(&mut rest, UnknownFields::Ignore).map(Self::OpenLog),
            OPEN_EXEC => take_record::<OpenExec>(&mut rest, UnknownFields::Ignore).map(Self::OpenExec),
            _ => postcard::from_bytes(frame),
        }
    }
}
