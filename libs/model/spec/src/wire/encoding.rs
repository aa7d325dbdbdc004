//! Encodes messages as the contents of frames. Up to version 4 of the protocol records are fixed structures, as serde writes them.
//! Since version 8 they are [tagged fields](base::tagged), of which each side ignores those that it does not know,
//! and the group of masters follows a hello and a welcome. Everything else is the same in all versions.

use base::tagged::{Error, UnknownFields, put, put_record, put_records, take, take_record, take_records};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    AgentMessage, Assignments, Hello, MachineConditions, MasterMessage, OpenExec, OpenLog, VERSION_0_3,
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

/// Written where masters up to version 4 expect [`Hello::info`] and [`Hello::tasks`]: an agent without a name
/// and without tasks. So they can read the hello of a newer agent, and answer that they have to be upgraded
/// first. The hello of an agent of versions 5 to 7 is read in the same way, to refuse it.
const FOR_OLD_MASTERS: [u8; 17] = [0; 17];

impl AgentMessage {
    /// Encodes a message of an agent that speaks version `protocol`. A hello contains its own version.
    pub fn encode(&self, protocol: u16) -> Result<Vec<u8>, Error> {
        let mut out = Vec::new();
        match self {
            Self::Hello(hello) if hello.protocol >= VERSION_0_3 => hello.put(&mut out)?,
            Self::Reports(reports) if protocol >= VERSION_0_3 => {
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

    /// Decodes a message of an agent that speaks version `protocol`. A hello contains its own version.
    pub fn decode(frame: &[u8], protocol: u16) -> Result<Self, Error> {
        let mut rest = frame;
        match take(&mut rest)? {
            HELLO if take::<u16>(&mut &*rest)? >= VERSION_0_3 => {
                Hello::take(rest).map(|hello| Self::Hello(Box::new(hello)))
            }
            REPORTS if protocol >= VERSION_0_3 => {
                take_records(&mut rest, UnknownFields::Ignore).map(Self::Reports)
            }
            CONDITIONS => take_record(&mut rest, UnknownFields::Ignore).map(Self::Conditions),
            _ => postcard::from_bytes(frame),
        }
    }
}

impl Hello {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), Error> {
        let Self { protocol, agent_id, cluster_id, fence, info, tasks, raft_group, conditions, copied_dir } =
            self;
        put(&(HELLO, protocol, agent_id, cluster_id, fence, FOR_OLD_MASTERS), out)?;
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
        let _: [u8; FOR_OLD_MASTERS.len()] = take(&mut rest)?;
        let info = take_record(&mut rest, UnknownFields::Ignore)?;
        let tasks = take_records(&mut rest, UnknownFields::Ignore)?;
        let raft_group = take_group(protocol, &mut rest)?;
        let conditions = if rest.is_empty() {
            MachineConditions::default()
        } else {
            take_record(&mut rest, UnknownFields::Ignore)?
        };
        let copied_dir = if rest.is_empty() { None } else { take(&mut rest)? };
        Ok(Self { protocol, agent_id, cluster_id, fence, info, tasks, raft_group, conditions, copied_dir })
    }
}

/// Reads the group that follows a hello or a welcome.
fn take_group(protocol: u16, rest: &mut &[u8]) -> Result<Option<Uuid>, Error> {
    if protocol < VERSION_0_3 || rest.is_empty() { Ok(None) } else { take(rest) }
}

impl<D> MasterMessage<D> {
    /// Encodes a message to an agent that speaks version `protocol`.
    pub fn encode(&self, protocol: u16) -> Result<Vec<u8>, Error>
    where
        D: Serialize,
    {
        let mut out = Vec::new();
        match self {
            Self::Welcome(welcome) if protocol >= VERSION_0_3 => {
                put(self, &mut out)?;
                put(&welcome.raft_group, &mut out)?;
            }
            Self::Assignments(Assignments { fence, complete, apps, to_run, to_kill })
                if protocol >= VERSION_0_3 =>
            {
                put(&(ASSIGNMENTS, fence, complete, apps), &mut out)?;
                put_records(to_kill, &mut out)?;
                put_records(to_run, &mut out)?;
            }
            Self::OpenLog(request) if protocol >= VERSION_0_3 => {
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

    /// Decodes a message to an agent that speaks version `protocol`.
    pub fn decode<'de>(frame: &'de [u8], protocol: u16) -> Result<Self, Error>
    where
        D: Deserialize<'de>,
    {
        let mut rest = frame;
        match take(&mut rest)? {
            WELCOME => {
                let welcome: Welcome = take(&mut rest)?;
                Ok(Self::Welcome(Welcome { raft_group: take_group(protocol, &mut rest)?, ..welcome }))
            }
            ASSIGNMENTS if protocol >= VERSION_0_3 => {
                let (fence, complete, apps) = take(&mut rest)?;
                let to_kill = take_records(&mut rest, UnknownFields::Ignore)?;
                let to_run = take_records(&mut rest, UnknownFields::Ignore)?;
                Ok(Self::Assignments(Assignments { fence, complete, apps, to_run, to_kill }))
            }
            OPEN_LOG if protocol >= VERSION_0_3 => {
                take_record::<OpenLog>(&mut rest, UnknownFields::Ignore).map(Self::OpenLog)
            }
            OPEN_EXEC => take_record::<OpenExec>(&mut rest, UnknownFields::Ignore).map(Self::OpenExec),
            _ => postcard::from_bytes(frame),
        }
    }
}
