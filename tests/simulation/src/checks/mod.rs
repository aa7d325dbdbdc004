//! The invariants that are checked after every step. The checks see every log and every agent at once, which
//! no process of the cluster does. The invariants have the numbers of `docs/testing.md`.
//!
//! `log` compares replicas and guards what was acknowledged (I1, I2); `entries` checks each applied entry by
//! the states before and after it (I1, I3, I4, I6, I7, I8, I14, I17, I20, I22), `groups` what a change of a group makes of
//! the definitions (I1), `jobs` the runs of jobs (I18, I19), and `volumes` persistent volumes (I21); `decisions` checks
//! the control loop (I5, I17) and the failure detector (I24), `dns_zone` the DNS names (I11, I12) and `agents` what agents
//! do (I3, I6, I8, I9, I10, I23, I25); `convergence` returns what is still missing after the faults have ended (I13, I14, I26).
//! `sharing` checks quotas, evictions and what waits in a full cluster (I27 to I30), and `time_repairs` a time that is set back (I45).

mod agents;
pub mod convergence;
mod decisions;
mod dns_zone;
mod entries;
mod groups;
mod jobs;
mod log;
mod outcomes;
mod rollbacks;
pub mod sharing;
mod time_repairs;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use base::ids::{AppId, DeploymentId, TaskId};
use base::time::Timestamp;
use dns::Zone;
use spec::app::App;
use spec::wire::Fence;
use state::{AppliedEntry, Outcome, State};

use crate::event_bus::StartNumber;
use crate::queue::Millis;
pub use decisions::KnownAgents;
use jobs::ObservedRuns;

/// An invariant that did not hold.
#[derive(Clone, Debug)]
pub struct InvariantFailure {
    /// Virtual time of the failure.
    pub at: Millis,
    /// Number of the invariant, such as `I4`.
    pub invariant: &'static str,
    /// Description of what was observed.
    pub text: String,
}

/// The log entry at one index and its effect, as the first master applied it. What other masters have at this index is compared
/// with it.
#[derive(Debug)]
struct ReferenceEntry {
    bytes: Vec<u8>,
    outcomes: Vec<Outcome>,
    applied: AppliedEntry,
    after: State,
    /// The state as a snapshot, at the indexes at which snapshots are compared.
    snapshot: Vec<Vec<u8>>,
}

type ExpectedApps = BTreeMap<AppId, ExpectedApp>;

/// What is compared of the definition of an app or a pod.
#[derive(Clone, Debug, PartialEq)]
struct ExpectedApp {
    /// The command of its first main container.
    command: Option<String>,
    /// `None` if it runs on every agent.
    instances: Option<u32>,
    is_pod: bool,
}

impl ExpectedApp {
    fn of(app: &App) -> Self {
        let first = app.pod.as_ref().and_then(|pod| pod.containers.first()?.exec.as_ref());
        Self {
            command: app.cmd.clone().or_else(|| first.map(|exec| format!("{:?}", exec.command))),
            instances: (!app.per_agent).then_some(app.instances),
            is_pod: app.is_pod(),
        }
    }
}

/// What the invariants need to know of the past of a run.
#[derive(Debug, Default)]
pub struct Checks {
    failure: Option<InvariantFailure>,
    history: BTreeMap<u64, ReferenceEntry>,
    /// Accepted changes, with their log index and version.
    accepted: BTreeMap<DeploymentId, (u64, Timestamp)>,
    followed_changes: Vec<outcomes::FollowedChange>,
    /// Highest acknowledged index of each term.
    acknowledged: BTreeMap<u64, u64>,
    /// Highest index that a client has read.
    last_read_index: u64,
    /// Changes of which a client was told that they were not made.
    refused: BTreeSet<DeploymentId>,
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    current_leaders: BTreeMap<u64, u64>,
    /// Definitions as the accepted changes left them.
    expected: ExpectedApps,
    /// Definitions after each of the latest changes, by the version of the root.
    former: BTreeMap<Timestamp, ExpectedApps>,
    /// Tasks that were removed from the state.
    gone: BTreeSet<TaskId>,
    /// Those of them that were expunged, and may run on until their agents are back.
    expunged: BTreeSet<TaskId>,
    /// Highest fence that each agent has obeyed.
    fences: BTreeMap<usize, Fence>,
    /// Machine and boot in which each task started.
    came_up: BTreeMap<TaskId, (usize, StartNumber)>,
    /// Tasks that their agents have ended because they had no leader.
    isolated: BTreeSet<TaskId>,
    /// The tasks that were rightly ended on a dead disk.
    unfenced: BTreeSet<TaskId>,
    /// Best-effort tasks whose machines were short of memory.
    evictable: BTreeSet<TaskId>,
    runs: ObservedRuns,
    /// The command that a workload waits for, and its outcome once any master has applied it.
    pub(crate) awaited: Option<(state::Command, Option<Outcome>)>,
    /// The latest index at which all names of a zone were checked, and that zone with serial 0.
    checked_zone: Option<(u64, Zone)>,
}

impl Checks {
    /// Records a failure, unless there was one before.
    pub fn fail(&mut self, at: Millis, invariant: &'static str, text: String) {
        self.failure.get_or_insert(InvariantFailure { at, invariant, text });
    }

    /// Returns the state after the last entry that any master has applied.
    pub(crate) fn latest_state(&self) -> State {
        self.history.last_key_value().map(|(_, entry)| entry.after.clone()).unwrap_or_default()
    }

    /// Returns the first failure.
    pub fn failure(&self) -> Option<&InvariantFailure> {
        self.failure.as_ref()
    }

    pub(crate) fn require(
        &mut self,
        holds: bool,
        at: Millis,
        invariant: &'static str,
        otherwise: impl FnOnce() -> String,
    ) {
        if !holds {
            self.fail(at, invariant, otherwise());
        }
    }

    /// I15: checks that a queue or log stays within its bound.
    pub fn check_bound(&mut self, at: Millis, what: &str, count: usize, max: usize) {
        self.require(count <= max, at, "I15", || format!("{what}: {count}, more than {max}"));
    }

    /// I13: no agent is ever refused for good, since the simulation has no operator who would repair it.
    pub fn refused_agent(&mut self, at: Millis, reason: &str) {
        self.fail(at, "I13", format!("an agent is refused: {reason}"));
    }
}
