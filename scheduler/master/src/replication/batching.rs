//! Decides which commands share a log entry. Pure: the sender of a command travels with it as a value of any
//! type.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::time::Duration;

use consensus::{MAX_ENTRY_BYTES, ProposeError};
use mutants::Mutant;
use state::{Command, ENTRY_OVERHEAD_BYTES, EncodedCommands, FeatureLevel};

use crate::context::CommandError;

/// Maximum number of entries in flight.
pub const IN_FLIGHT_MAX: usize = 16;
/// Time after which the outcome of an uncommitted entry is unknown.
pub const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of commands in one entry: enough to make fsync cheap.
pub(crate) const BATCH_COMMANDS_MAX: usize = 256;
/// Maximum number of tasks that the commands of one entry concern. Nothing else is applied meanwhile, so this
/// keeps applying an entry below about 10 ms. A single command may concern more.
const BATCH_TASKS_MAX: usize = 1_000;
/// Maximum number of bytes of encoded commands in one entry. A single command may be larger.
const BATCH_BYTES_MAX: usize = 512 * 1024;
/// The size of the largest command that an entry holds.
pub const COMMAND_BYTES_MAX: usize = MAX_ENTRY_BYTES - ENTRY_OVERHEAD_BYTES;

/// Commands chosen for the next log entry, with their senders.
#[derive(Debug)]
pub struct CommandBatch<T> {
    /// The commands that the entry contains, in order.
    pub accepted: Vec<T>,
    /// Commands that are too large for any entry, or that not all masters know, each with its error.
    pub refused: Vec<(T, CommandError)>,
    /// The accepted commands, encoded for the entry.
    pub encoded: EncodedCommands,
}

/// Takes waiting commands until the entry is full; the first one that does not fit goes to `held` for the
/// next entry. All masters read `level`: commands that need a higher level are refused.
pub fn fill_entry<T>(
    first: T,
    mut more: impl FnMut() -> Option<T>,
    held: &mut Option<T>,
    level: FeatureLevel,
    command: impl Fn(&T) -> &Command,
) -> CommandBatch<T> {
    let mut batch =
        CommandBatch { accepted: Vec::new(), refused: Vec::new(), encoded: EncodedCommands::new(level) };
    let mut next = Some(first);
    let mut tasks = 0;
    while let Some(item) = next {
        let before = batch.encoded.savepoint();
        batch.encoded.push(command(&item));
        let bytes = batch.encoded.bytes() - before.bytes();
        let tasks_after = tasks + command(&item).tasks();
        let fits = batch.encoded.bytes() <= BATCH_BYTES_MAX && tasks_after <= BATCH_TASKS_MAX;
        if let Some(error) = rejection(command(&item), bytes, level) {
            batch.encoded.roll_back_to(before);
            batch.refused.push((item, error));
        } else if batch.accepted.is_empty() || fits {
            batch.accepted.push(item);
            tasks = tasks_after;
        } else {
            batch.encoded.roll_back_to(before);
            *held = Some(item);
            break;
        }
        next = if batch.accepted.len() < BATCH_COMMANDS_MAX { more() } else { None };
    }
    batch
}

/// Returns the error of a command that no entry can hold.
fn rejection(command: &Command, bytes: usize, level: FeatureLevel) -> Option<CommandError> {
    let needed = command.feature_level();
    if needed > level {
        return Some(CommandError::Upgrading { needed, level });
    }
    (bytes > COMMAND_BYTES_MAX).then_some(CommandError::TooLarge { bytes, limit: COMMAND_BYTES_MAX })
}

/// Translates the error of a proposed batch into the error that each sender gets.
pub fn command_error(error: &ProposeError) -> CommandError {
    match error {
        ProposeError::NotLeader { .. } => CommandError::NotLeader,
        ProposeError::Busy => CommandError::Busy,
        ProposeError::Stopped => CommandError::Closed,
        ProposeError::TooLarge { bytes, limit } => CommandError::TooLarge { bytes: *bytes, limit: *limit },
        ProposeError::OutcomeUnknown if mutants::is_enabled(Mutant::DroppedIsRefused) => {
            CommandError::NotLeader
        }
        ProposeError::OutcomeUnknown | ProposeError::Empty | ProposeError::Impossible { .. } => {
            CommandError::OutcomeUnknown
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use base::ids::{AgentId, AppId, InstanceId, TaskId};
    use state::CommandEntry;
    use uuid::Uuid;

    use super::*;

    /// Returns how many commands each entry gets, and which commands were refused.
    fn entries(sizes: &[usize]) -> (Vec<usize>, Vec<usize>) {
        let command = |size: &usize| Command::ForgetAgent { id: AgentId::new("x".repeat(*size)) };
        let mut waiting: VecDeque<_> = sizes.iter().map(command).enumerate().collect();
        let (mut held, mut counts, mut refused) = (None, Vec::new(), Vec::new());
        while let Some(first) = held.take().or_else(|| waiting.pop_front()) {
            let batch =
                fill_entry(first, || waiting.pop_front(), &mut held, FeatureLevel::NEWEST, |item| &item.1);
            let entry = batch.encoded.to_log_entry(Default::default(), 7);
            let taken: Vec<_> = batch.accepted.iter().map(|item| item.1.clone()).collect();
            assert_eq!(CommandEntry::decode(&entry).unwrap().commands, taken);
            counts.push(batch.accepted.len());
            refused.extend(batch.refused.into_iter().map(|((number, _), _)| number));
        }
        (counts, refused)
    }

    #[test]
    fn entries_are_bounded_in_commands_and_bytes() {
        const KIB: usize = 1024;
        let many = vec![1; 600];
        for (sizes, counts, refused) in [
            (&[1][..], &[1][..], &[][..]),
            (&many, &[256, 256, 88], &[]),
            (&[200 * KIB, 200 * KIB, 200 * KIB, 1], &[2, 2], &[]),
            // This command is larger than a batch, but not larger than an entry.
            (&[900 * KIB, 1], &[1, 1], &[]),
            (&[1, 900 * KIB, 1], &[1, 1, 1], &[]),
            // A command that is too large is refused, and the others are not affected.
            (&[1, 2_000 * KIB, 1], &[2], &[1]),
            (&[2_000 * KIB, 1, 1], &[2], &[0]),
            (&[2_000 * KIB], &[0], &[0]),
        ] {
            assert_eq!(
                entries(sizes),
                (counts.to_vec(), refused.to_vec()),
                "{:?}",
                &sizes[..sizes.len().min(4)]
            );
        }
    }

    #[test]
    fn entries_are_bounded_in_tasks() {
        for (tasks, counts) in [
            (&[500, 500, 1, 1][..], &[2, 2][..]),
            (&[400, 400, 400, 400], &[2, 2]),
            // One command concerns more tasks than an entry should.
            (&[1, 5_000, 1], &[1, 1, 1]),
            (&[5_000, 1], &[1, 1]),
        ] {
            let instance =
                InstanceId { owner: AppId::parse("/web").unwrap().into(), uuid: Uuid::from_u128(1) };
            let task = TaskId { instance, incarnation: 1 };
            let command = |count: &usize| Command::Expunge { tasks: vec![task.clone(); *count] };
            let mut waiting: VecDeque<_> = tasks.iter().map(command).collect();
            let (mut held, mut entries) = (None, Vec::new());
            while let Some(first) = held.take().or_else(|| waiting.pop_front()) {
                let batch =
                    fill_entry(first, || waiting.pop_front(), &mut held, FeatureLevel::NEWEST, |item| item);
                entries.push(batch.accepted.len());
            }
            assert_eq!(entries, counts, "{tasks:?}");
        }
    }

    #[test]
    fn a_command_that_not_all_masters_know_is_refused() {
        let known = Command::ForgetAgent { id: AgentId::new("a") };
        let new = Command::Access(state::AccessCommand::SetOpening {
            opening: "80".parse().unwrap(),
            is_open: true,
        });
        let (needed, level) = (FeatureLevel::NEWEST, FeatureLevel::OLDEST);
        for (level, taken, refused) in
            [(level, 2, Some(CommandError::Upgrading { needed, level })), (needed, 3, None)]
        {
            let mut waiting = VecDeque::from([new.clone(), known.clone()]);
            let mut batch = fill_entry(known.clone(), || waiting.pop_front(), &mut None, level, |item| item);
            assert_eq!((batch.accepted.len(), batch.refused.pop().map(|(_, error)| error)), (taken, refused));
            let entry = batch.encoded.to_log_entry(Default::default(), 7);
            assert_eq!(
                (entry[0], CommandEntry::decode(&entry).unwrap().commands),
                (level.number(), batch.accepted)
            );
        }
    }

    #[test]
    fn the_largest_command_fits_an_entry() {
        let command = Command::ForgetAgent { id: AgentId::new("x".repeat(COMMAND_BYTES_MAX - 10)) };
        assert!(postcard::experimental::serialized_size(&command).unwrap() <= COMMAND_BYTES_MAX);
        let batch = CommandEntry {
            at: base::time::Timestamp::from_millis(u64::MAX),
            seed: u64::MAX,
            commands: vec![command],
        };
        assert!(batch.encode(FeatureLevel::NEWEST).len() <= MAX_ENTRY_BYTES);
    }
}
