//! Encodes a [`CommandEntry`] as a log entry: the number of its format, then each command as `postcard`
//! writes it. The format is the [`FeatureLevel`] at which the entry was written, and old formats stay readable.

use std::collections::BTreeMap;

use base::ids::AgentId;
use base::tagged::{Error, UnknownFields, put, put_record, put_records, take, take_record, take_records};
use base::time::Timestamp;
use spec::wire::TaskReport;

use crate::model::{ClientCommand, Command, CommandEntry, FeatureLevel, Requester};
use crate::past::UnreleasedLevel;

/// Upper bound for the bytes of an entry besides its commands.
pub const ENTRY_OVERHEAD_BYTES: usize = 64;

/// Maximum size of all entries in [`DecodedEntries`], in bytes. A single entry may be larger.
const DECODED_BYTES_MAX: usize = 1 << 20;

const PLACE: u32 = 6;
const REGISTER_AGENT: u32 = 11;
const REPORT: u32 = 14;
const FROM_CLIENT: u32 = 29;

/// The reason why a log entry cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandEntryError {
    /// The entry was written by a newer version.
    #[error("log entry has format {0}, this version knows up to {newest}: upgrade this master", newest = FeatureLevel::NEWEST)]
    Format(u8),
    /// The entry was written by a development build.
    #[error(transparent)]
    Unreleased(#[from] UnreleasedLevel),
    /// The bytes are not those of a valid entry.
    #[error("log entry is damaged: {0}")]
    Damaged(String),
}

/// The encoded commands of a log entry. The proposer encodes each command once, to measure its size, and the
/// log entry reuses the bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedCommands {
    level: FeatureLevel,
    bytes: Vec<u8>,
    count: usize,
}

/// A state of [`EncodedCommands`] that [`EncodedCommands::roll_back_to`] restores.
#[derive(Clone, Copy, Debug)]
pub struct Savepoint {
    bytes: usize,
    count: usize,
}

impl Savepoint {
    /// Returns the size of the commands at that time, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl EncodedCommands {
    /// Creates an empty list, to be read by masters of `level`.
    pub fn new(level: FeatureLevel) -> Self {
        Self { level: level.written(), bytes: Vec::new(), count: 0 }
    }

    /// Adds a command.
    pub fn push(&mut self, command: &Command) {
        encode_command(command, self.level, &mut self.bytes)
            .expect("commands hold nothing that postcard or JSON cannot write");
        self.count += 1;
    }

    /// Returns the current state, for [`Self::roll_back_to`].
    pub fn savepoint(&self) -> Savepoint {
        Savepoint { bytes: self.bytes.len(), count: self.count }
    }

    /// Removes all commands that were added since the savepoint.
    pub fn roll_back_to(&mut self, savepoint: Savepoint) {
        self.bytes.truncate(savepoint.bytes);
        self.count = savepoint.count;
    }

    /// Returns the size of the commands in bytes, without the header of the entry.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the log entry with these commands: the same bytes as [`CommandEntry::encode`] yields.
    pub fn to_log_entry(&self, at: Timestamp, seed: u64) -> Vec<u8> {
        let mut entry = Vec::with_capacity(self.bytes.len() + ENTRY_OVERHEAD_BYTES);
        entry.push(self.level.number());
        put(&(at, seed, self.count), &mut entry).expect("three numbers");
        entry.extend_from_slice(&self.bytes);
        entry
    }
}

/// Appends a command: its number, then its fields in order.
fn encode_command(command: &Command, level: FeatureLevel, out: &mut Vec<u8>) -> Result<(), Error> {
    match command {
        Command::Place(placements) => {
            put(&PLACE, out)?;
            put_records(placements, out)
        }
        Command::RegisterAgent { id, info } => {
            put(&(REGISTER_AGENT, id), out)?;
            put_record(info, out)
        }
        Command::Report { agent, complete, reports } => {
            put(&(REPORT, agent, complete), out)?;
            if level.reads_newest() {
                return put_records(reports, out);
            }
            let readable = |report: &TaskReport| TaskReport { is_cut_short: false, ..report.clone() };
            put_records(&Vec::from_iter(reports.iter().map(readable)), out)
        }
        Command::FromClient(request) => {
            put(&(FROM_CLIENT, &request.by), out)?;
            encode_command(&request.command, level, out)
        }
        _ => put(command, out),
    }
}

/// Reads the next command of an entry of that format.
fn decode_command(rest: &mut &[u8], format: FeatureLevel) -> Result<Command, Error> {
    let number = |rest: &[u8]| take::<u32>(&mut &*rest);
    if number(rest)? != FROM_CLIENT {
        return decode_plain_command(rest, format);
    }
    let (_, by): (u32, Requester) = take(rest)?;
    // Such commands within one another could be nested deeper than the stack allows.
    if number(rest)? == FROM_CLIENT {
        return Err(Error::DeserializeBadEncoding);
    }
    let command = decode_plain_command(rest, format)?;
    Ok(Command::FromClient(Box::new(ClientCommand { by, command })))
}

fn decode_plain_command(rest: &mut &[u8], format: FeatureLevel) -> Result<Command, Error> {
    if format.is_untagged() {
        return take(rest);
    }
    let start = *rest;
    match take(rest)? {
        PLACE => take_records(rest, UnknownFields::Refuse).map(Command::Place),
        REGISTER_AGENT => {
            let id: Option<AgentId> = take(rest)?;
            Ok(Command::RegisterAgent { id, info: take_record(rest, UnknownFields::Refuse)? })
        }
        REPORT => {
            let (agent, complete) = take(rest)?;
            let reports = take_records(rest, UnknownFields::Refuse)?;
            Ok(Command::Report { agent, complete, reports })
        }
        _ => {
            *rest = start;
            take(rest)
        }
    }
}

impl CommandEntry {
    /// Encodes it as masters of `level` read it.
    pub fn encode(&self, level: FeatureLevel) -> Vec<u8> {
        let mut commands = EncodedCommands::new(level);
        self.commands.iter().for_each(|command| commands.push(command));
        commands.to_log_entry(self.at, self.seed)
    }

    /// Decodes an entry that [`CommandEntry::encode`] of this or an earlier version wrote.
    pub fn decode(bytes: &[u8]) -> Result<Self, CommandEntryError> {
        let damaged = |why: &dyn ToString| CommandEntryError::Damaged(why.to_string());
        let Some((&number, mut rest)) = bytes.split_first() else {
            return Err(damaged(&"the entry is empty"));
        };
        let format =
            FeatureLevel::from_number(number.into()).ok_or(CommandEntryError::Format(number))?.released()?;
        let entry = Self::take(&mut rest, format).map_err(|error| damaged(&error))?;
        if rest.is_empty() {
            Ok(entry)
        } else {
            Err(damaged(&format!("{} bytes after the last command", rest.len())))
        }
    }

    fn take(rest: &mut &[u8], format: FeatureLevel) -> Result<Self, Error> {
        let (at, seed, count): (_, _, usize) = take(rest)?;
        let commands = (0..count).map(|_| decode_command(rest, format)).collect::<Result<_, _>>()?;
        Ok(Self { at, seed, commands })
    }
}

/// Entries that were decoded to check them before this master took them into its log. They are not decoded again when they
/// are applied.
#[derive(Debug, Default)]
pub struct DecodedEntries {
    /// By index in the log, with their encoded form.
    entries: BTreeMap<u64, (Vec<u8>, CommandEntry)>,
    /// Size of the encoded entries.
    bytes: usize,
}

impl DecodedEntries {
    /// Decodes an entry, and keeps it until it is applied if there is room.
    pub fn check(&mut self, index: u64, bytes: &[u8]) -> Result<(), CommandEntryError> {
        let entry = CommandEntry::decode(bytes)?;
        // The same entry has come twice, or another one replaces it.
        if let Some((known, _)) = self.entries.remove(&index) {
            self.bytes -= known.len();
        }
        if self.entries.is_empty() || self.bytes + bytes.len() <= DECODED_BYTES_MAX {
            self.bytes += bytes.len();
            self.entries.insert(index, (bytes.to_vec(), entry));
        }
        Ok(())
    }

    /// Returns the entry that is applied now. Those with lower indexes are dropped; later ones stay, also if there was no room
    /// for this one.
    pub fn take(&mut self, index: u64, bytes: &[u8]) -> Result<CommandEntry, CommandEntryError> {
        while let Some(first) = self.entries.first_entry().filter(|first| *first.key() <= index) {
            let (at, (known, entry)) = first.remove_entry();
            self.bytes -= known.len();
            // Another leader may have replaced the entry.
            if at == index && known == bytes {
                return Ok(entry);
            }
        }
        CommandEntry::decode(bytes)
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_checked_entry_is_decoded_once_also_after_one_that_was_not_kept() {
        let encoded = |seed| {
            let entry = CommandEntry { at: Timestamp::default(), seed, commands: Vec::new() };
            entry.encode(FeatureLevel::NEWEST)
        };
        let mut decoded = DecodedEntries::default();
        // The first entry comes twice, and another leader replaces the second one.
        for (index, seed) in [(1, 1), (1, 1), (2, 2), (2, 3), (4, 4), (5, 5)] {
            decoded.check(index, &encoded(seed)).unwrap();
        }
        assert_eq!((decoded.take(1, &encoded(1)).unwrap().seed, decoded.entries.len()), (1, 3));
        assert_eq!((decoded.take(2, &encoded(3)).unwrap().seed, decoded.entries.len()), (3, 2));
        // The third one was not checked, and the fourth one is not the one that was.
        assert_eq!((decoded.take(3, &encoded(6)).unwrap().seed, decoded.entries.len()), (6, 2));
        assert_eq!((decoded.take(4, &encoded(7)).unwrap().seed, decoded.entries.len()), (7, 1));
        assert_eq!((decoded.take(5, &encoded(5)).unwrap().seed, decoded.bytes), (5, 0));
        assert!(decoded.check(6, &[255]).is_err() && decoded.take(6, &[255]).is_err());
    }

    #[test]
    fn the_size_of_checked_entries_is_bounded() {
        // Each command takes 18 bytes, so two such entries are too much.
        let commands = vec![Command::Bootstrap { cluster_id: Uuid::nil() }; DECODED_BYTES_MAX / 30];
        let large = CommandEntry { at: Timestamp::default(), seed: 0, commands }.encode(FeatureLevel::NEWEST);
        let mut decoded = DecodedEntries::default();
        (0..3).for_each(|index| decoded.check(index, &large).unwrap());
        assert_eq!((decoded.entries.len(), decoded.bytes), (1, large.len()));
    }
}
