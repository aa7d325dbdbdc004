//! Finds long times without an accepted write, with the faults and operations of that time. It uses only the
//! history and the script.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::script::FaultStep;
use crate::history::{CallOutcome, Operation};

/// Minimum length of a reported gap. Shorter ones are normal for an election and a client that waits for it.
const GAP_MIN: Duration = Duration::from_secs(3);

/// The time between two accepted writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteGap {
    from: Duration,
    to: Duration,
    faults: Vec<FaultStep>,
    /// The operations that ended within the gap, by outcome: their number and the longest duration.
    operations: BTreeMap<&'static str, (usize, Duration)>,
}

/// Returns all long gaps in order of time.
pub fn long_gaps(history: &[Operation], script: &[FaultStep]) -> Vec<WriteGap> {
    let writes = history.iter().filter(|operation| operation.outcome == CallOutcome::Done);
    let mut ends: Vec<u64> = writes.map(|operation| operation.returned).collect();
    ends.sort_unstable();
    let pairs = ends.windows(2).map(|two| (Duration::from_micros(two[0]), Duration::from_micros(two[1])));
    pairs
        .filter(|(from, to)| *to - *from > GAP_MIN)
        .map(|(from, to)| gap(history, script, from, to))
        .collect()
}

fn gap(history: &[Operation], script: &[FaultStep], from: Duration, to: Duration) -> WriteGap {
    let faults = script.iter().filter(|step| step.at < to && step.at + step.lasts > from);
    let mut operations: BTreeMap<&'static str, (usize, Duration)> = BTreeMap::new();
    let ends = |operation: &&Operation| {
        let end = Duration::from_micros(operation.returned);
        end > from && end < to
    };
    for operation in history.iter().filter(ends) {
        let (count, longest) = operations.entry(word(operation.outcome)).or_default();
        *count += 1;
        *longest = (*longest).max(Duration::from_micros(operation.returned - operation.invoked));
    }
    WriteGap { from, to, faults: faults.copied().collect(), operations }
}

fn word(outcome: CallOutcome) -> &'static str {
    match outcome {
        CallOutcome::Failed => "surely not taken",
        CallOutcome::Unknown => "unknown",
        _ => "answered",
    }
}

impl fmt::Display for WriteGap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |time: Duration| format!("{:.1}", time.as_secs_f64());
        let length = self.to - self.from;
        write!(f, "no accepted write for {:.2} s, from {} s", length.as_secs_f64(), seconds(self.from))?;
        for FaultStep { at, lasts, fault } in &self.faults {
            write!(f, "; {fault} ({} to {} s)", seconds(*at), seconds(*at + *lasts))?;
        }
        for (word, (count, longest)) in &self.operations {
            write!(f, "; {count} {word}, the longest {} s", seconds(*longest))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Call, RegisterField};
    use crate::injection::script::{Fault, MasterChoice};

    #[test]
    fn a_write_gap_is_reported_with_its_faults_and_operations() {
        let operation = |call, outcome, invoked: u64, returned: u64| Operation {
            client: 1,
            key: "/a".to_owned(),
            call,
            outcome,
            invoked: invoked * 1000,
            returned: returned * 1000,
        };
        let write = |at| operation(Call::Set(RegisterField::Label, 1), CallOutcome::Done, at - 1, at);
        let history = [
            write(9_000),
            operation(Call::Delete, CallOutcome::Unknown, 1_500, 6_500),
            write(1_000),
            write(4_000),
            operation(Call::Read, CallOutcome::Absent, 5_000, 5_100),
            operation(Call::Read, CallOutcome::Failed, 2_000, 2_100),
        ];
        let step = |at, lasts, fault| FaultStep {
            at: Duration::from_millis(at),
            lasts: Duration::from_millis(lasts),
            fault,
        };
        let script = [
            step(0, 3_900, Fault::KillAllMasters),
            step(3_900, 2_000, Fault::StopMaster(MasterChoice::Leader)),
            step(9_000, 2_000, Fault::KillAllMasters),
        ];
        let found: Vec<String> = long_gaps(&history, &script).iter().map(ToString::to_string).collect();
        let expected = "no accepted write for 5.00 s, from 4.0 s; stop the leader (3.9 to 5.9 s); \
                        1 answered, the longest 0.1 s; 1 unknown, the longest 5.0 s";
        assert_eq!(found, [expected]);
    }
}
