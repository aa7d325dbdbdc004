//! Why a task cannot be placed, as data: what one agent lacks, and what all of them do. A client that sees one group gets a
//! reason with some fields cleared ([`PlacementReason::hide_outside`]), and the text is made last.

use std::fmt::{self, Display};
use std::sync::Arc;

use base::ids::{GroupId, RunId};
use serde::{Deserialize, Serialize};
use spec::primitives::resources::Resources;
use spec::wire::AgentInfo;
use state::agent_condition::{ClosedReason, TaskHolder};
use state::feasibility::{Reason, Requirement, RequirementKind};

/// Maximum number of ports and of ranges that a reason names.
pub(super) const NAMED_MAX: usize = 5;

/// Why a task cannot be placed. Other masters get it as text, which all versions read; the leader has hidden what their client
/// may not see.
#[derive(Clone, Debug, PartialEq, thiserror::Error, Serialize, Deserialize)]
#[serde(into = "String", from = "String")]
#[allow(missing_docs)]
pub enum PlacementReason {
    #[error("no agent is connected")]
    NoAgent,
    /// Everything that one agent lacks.
    #[error("{}", joined(.0, "; "))]
    Lacks(Arc<[AgentLack]>),
    #[error("{}", joined(.0, ", "))]
    Declined(Vec<DeclinedAgents>),
    #[error("needs places for {0} instances at once: {1}")]
    Gang(usize, Box<Self>),
    #[error("no agent can take a new one, even without the old one: {0}")]
    WithoutOldTask(Box<Self>),
    #[error("run {0} has to end first")]
    AfterRun(RunId),
    /// The first of the runs that its request has named, unless that is hidden.
    #[error("it depends on {}", .0.as_ref().map_or_else(|| "another run".to_owned(), |run| format!("run {run}")))]
    Awaits(Option<RunId>),
    #[error("{0}")]
    OverMaximum(OverMaximum),
    /// The number of tasks that have to stop.
    #[error("{} evicted task{} must stop first", .0, if *.0 == 1 { "" } else { "s" })]
    AwaitsVictims(usize),
    /// What the leader has sent, or what an agent has answered to a pre-pull.
    #[error("{0}")]
    Told(String),
    /// An elastic run works below its maximum: why it finds no more room, or `None` if it only waits to see whether room stays free.
    #[error("{}", .0.as_ref().map_or_else(|| "room is free".to_owned(), ToString::to_string))]
    BelowMaximum(Option<Box<Self>>),
    /// Slow indexes of an array get no backup task.
    #[error("{0}")]
    NoBackupTask(Box<Self>),
}

impl PlacementReason {
    /// Clears what a client of this group may not see: apps and runs outside of it, and what agents report of their machines.
    pub fn hide_outside(&mut self, group: &GroupId) {
        match self {
            Self::Lacks(lacks) => Arc::make_mut(lacks).iter_mut().for_each(|lack| lack.hide_outside(group)),
            Self::Declined(all) => {
                let examples = all.iter_mut().filter_map(|declined| declined.example.as_mut());
                examples.for_each(|(_, reason)| reason.hide_outside(group));
            }
            Self::Gang(_, reason)
            | Self::WithoutOldTask(reason)
            | Self::BelowMaximum(Some(reason))
            | Self::NoBackupTask(reason) => reason.hide_outside(group),
            Self::Awaits(run) => _ = run.take_if(|run| !group.contains(&run.job.path())),
            // The run is one of the same job, and the group encloses what waits.
            Self::NoAgent
            | Self::AfterRun(_)
            | Self::OverMaximum(_)
            | Self::AwaitsVictims(_)
            | Self::BelowMaximum(None)
            | Self::Told(_) => {}
        }
    }

    /// Whether the run goes on, and only could use more.
    pub fn is_about_spare_capacity(&self) -> bool {
        matches!(self, Self::BelowMaximum(_) | Self::NoBackupTask(_))
    }

    /// Whether agents were declined for too few CPUs or too little memory.
    pub fn lacks_cpus_or_memory(&self) -> bool {
        match self {
            Self::Declined(all) => all
                .iter()
                .any(|it| matches!(it.reason, Reason::InsufficientCpus | Reason::InsufficientMemory)),
            Self::Gang(_, reason) | Self::WithoutOldTask(reason) => reason.lacks_cpus_or_memory(),
            _ => false,
        }
    }

    /// Whether a task of an app or of a run is in the way on one agent.
    pub(super) fn names_holder(&self) -> bool {
        let has_holder = |lack: &AgentLack| match lack {
            AgentLack::Ports(ports) => ports
                .iter()
                .any(|it| matches!(it, PortLack::Taken(..) | PortLack::Kept(..) | PortLack::Listed(..))),
            lack => matches!(lack, AgentLack::RoomKept(_) | AgentLack::Held(_)),
        };
        matches!(self, Self::Lacks(lacks) if lacks.iter().any(has_holder))
    }
}

impl From<String> for PlacementReason {
    fn from(text: String) -> Self {
        Self::Told(text)
    }
}

impl From<PlacementReason> for String {
    fn from(reason: PlacementReason) -> Self {
        reason.to_string()
    }
}

/// The maximum of a quota that leaves no room for more tasks.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("over the quota of {group}: needs {needed} {unit}, {left} left of a maximum of {maximum}")]
pub struct OverMaximum {
    /// The group that has the quota.
    pub group: GroupId,
    unit: &'static str,
    needed: ShownAmount,
    left: ShownAmount,
    maximum: ShownAmount,
}

impl OverMaximum {
    /// Names the first resource of which more is `needed` than is `left`.
    pub(crate) fn of(group: &GroupId, needed: &Resources, left: &Resources, maximum: &Resources) -> Self {
        let shown = |it: &Resources| {
            let [mem, disk, gpus] = [it.mem_mib, it.disk_mib, it.gpus].map(ShownAmount::Whole);
            [ShownAmount::Cores(it.cpus_milli), mem, disk, gpus]
        };
        let [needed, left, maximum] = [needed, left, maximum].map(shown);
        let kind = needed.iter().zip(&left).position(|(needed, left)| needed > left).unwrap_or(0);
        let unit = ["cpus", "MiB memory", "MiB disk", "gpus"][kind];
        Self { group: group.clone(), unit, needed: needed[kind], left: left[kind], maximum: maximum[kind] }
    }
}

/// The agents that have the same first reason against them: `not enough cpus on 2 of 3 agents (n2: needs 4.0 cpus, 1.5 free)`.
#[derive(Clone, Debug, PartialEq)]
pub struct DeclinedAgents {
    pub(super) reason: Reason,
    /// To Marathon's clients a missing runtime is a constraint. Here it is a reason of its own.
    pub(super) lacks_runtime: bool,
    pub(super) count: u64,
    /// Number of agents that were checked.
    pub(super) all: u64,
    /// The host name of one of them, and what it lacks.
    pub(super) example: Option<(String, PlacementReason)>,
}

impl Display for DeclinedAgents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.lacks_runtime { "runtime missing" } else { self.reason.text() })?;
        match self.all {
            1 => f.write_str(" on the only agent")?,
            all => write!(f, " on {} of {all} agents", self.count)?,
        }
        self.example.iter().try_for_each(|(host, lacks)| write!(f, " ({host}: {lacks})"))
    }
}

/// One thing that keeps a task from an agent.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[allow(missing_docs)]
pub enum AgentLack {
    #[error("{}", Requirement::from(.0.clone()).unmet_text(.1))]
    Unmet(RequirementKind, Arc<AgentInfo>),
    #[error("the agent has a task of the app already (perAgent)")]
    HasInstance,
    #[error("{0}")]
    Closed(ClosedReason),
    #[error("the agent has its maximum of {0} tasks (--max-tasks-per-agent)")]
    TasksMax(u32),
    #[error("asks for 1 CPU (which is also the default of `cpus`), {}", .0.found())]
    DefaultCpus(AmountLack),
    #[error("{0}")]
    Amount(AmountLack),
    #[error("{}", joined(.0, ", "))]
    Devices(Vec<AmountLack>),
    #[error("the app asks for port {0} twice with the same protocol")]
    PortTwice(u16),
    #[error("{}", joined(.0, ", "))]
    Ports(Vec<PortLack>),
    #[error("needs {needed} port{}, {free} free (--ports)", if *.needed == 1 { "" } else { "s" })]
    PortCount { needed: u64, free: u64 },
    #[error("its room is kept for {0}, which is being restarted")]
    RoomKept(TaskHolder),
    #[error("its capacity is held for {0}, which is ahead in the queue")]
    Held(TaskHolder),
    #[error("its free ports may still get the traffic of other tasks{BEHIND}")]
    ListedPorts,
}

/// Why a former backend keeps its port.
const BEHIND: &str =
    ", from a machine that is behind (`clusterctl status` names it; start its agent, or declare it off)";

impl AgentLack {
    fn hide_outside(&mut self, group: &GroupId) {
        match self {
            Self::Closed(reason) => reason.hide_outside(group),
            Self::RoomKept(holder) | Self::Held(holder) => holder.hide_outside(group),
            Self::Ports(ports) => ports.iter_mut().for_each(|port| match port {
                PortLack::Taken(_, holder) | PortLack::Kept(_, holder) | PortLack::Listed(_, holder) => {
                    holder.hide_outside(group)
                }
                PortLack::Planned(_) | PortLack::NotAllowed { .. } => {}
            }),
            // No wildcard: a new variant has to say whether it names something of others.
            Self::Unmet(..)
            | Self::HasInstance
            | Self::TasksMax(_)
            | Self::DefaultCpus(_)
            | Self::Amount(_)
            | Self::Devices(_)
            | Self::PortTwice(_)
            | Self::ListedPorts
            | Self::PortCount { .. } => {}
        }
    }
}

/// Why an agent cannot give a task a port by number.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[allow(missing_docs)]
pub enum PortLack {
    #[error("port {0} is taken by {1}")]
    Taken(u16, TaskHolder),
    #[error("port {0} goes to another new task")]
    Planned(u16),
    #[error("port {0} is kept for {1}, which is being restarted")]
    Kept(u16, TaskHolder),
    #[error("port {port} is outside of the agent's ports {} (allow it with --fixed-ports {port})", ranges_text(.allowed))]
    NotAllowed { port: u16, allowed: Vec<(u16, u16)> },
    #[error("port {0} may still get the traffic of {1}{BEHIND}")]
    Listed(u16, TaskHolder),
}

/// Formats ranges of ports as the options of agents name them: `31000-32000,33000`.
fn ranges_text(ranges: &[(u16, u16)]) -> String {
    let range = |(first, last): &(u16, u16)| match first == last {
        true => first.to_string(),
        false => format!("{first}-{last}"),
    };
    let more = (ranges.len() > NAMED_MAX).then(|| "...".to_owned());
    ranges.iter().take(NAMED_MAX).map(range).chain(more).collect::<Vec<_>>().join(",")
}

/// How much a task needs of a resource or of a kind of device, and how much an agent has.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("needs {needed} {unit}, {}", self.found())]
pub struct AmountLack {
    pub(super) unit: std::borrow::Cow<'static, str>,
    pub(super) needed: ShownAmount,
    pub(super) free: ShownAmount,
    pub(super) capacity: ShownAmount,
}

impl AmountLack {
    /// Says how much the agent has free, or how much it has at all if that is too little.
    fn found(&self) -> impl Display {
        fmt::from_fn(move |f| match self.needed > self.capacity {
            true => write!(f, "the agent has {}", self.capacity),
            false => write!(f, "{} free", self.free),
        })
    }
}

fn joined<T: Display>(parts: &[T], separator: &str) -> String {
    parts.iter().map(T::to_string).collect::<Vec<_>>().join(separator)
}

/// An amount as reasons show it.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub(super) enum ShownAmount {
    Whole(u64),
    /// Thousandths of a core, shown as `2.0`, `0.5` or `0.125`.
    Cores(u64),
}

impl Display for ShownAmount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Whole(number) => number.fmt(f),
            Self::Cores(milli) if milli % 100 == 0 => write!(f, "{}.{}", milli / 1000, milli % 1000 / 100),
            Self::Cores(milli) if milli % 10 == 0 => write!(f, "{}.{:02}", milli / 1000, milli % 1000 / 10),
            Self::Cores(milli) => write!(f, "{}.{:03}", milli / 1000, milli % 1000),
        }
    }
}

#[cfg(test)]
mod tests {
    use base::ids::{AppId, Owner};

    use super::*;

    #[test]
    fn cores_are_shown_with_one_to_three_decimals() {
        let shown =
            [0, 2_000, 500, 50, 1_250, 125, 10_001].map(|milli| ShownAmount::Cores(milli).to_string());
        assert_eq!(shown, ["0.0", "2.0", "0.5", "0.05", "1.25", "0.125", "10.001"]);
    }

    /// Returns the reason of a run that two agents have declined, before and after it is hidden from `/shop`.
    fn shown(lack: AgentLack) -> [String; 2] {
        let example = Some(("n1".to_owned(), PlacementReason::Lacks([AgentLack::PortTwice(1), lack].into())));
        let reason = Reason::InsufficientPorts;
        let declined = DeclinedAgents { reason, lacks_runtime: false, count: 1, all: 2, example };
        let whole = PlacementReason::Gang(2, Box::new(PlacementReason::Declined(vec![declined; 2])));
        let [for_root, for_shop] = ["/", "/shop"].map(|group| {
            let mut reason = whole.clone();
            reason.hide_outside(&GroupId::parse(group).unwrap());
            reason.to_string()
        });
        assert_eq!(for_root, whole.to_string());
        [for_root, for_shop]
    }

    #[test]
    fn a_reason_names_only_the_apps_and_runs_that_its_reader_sees() {
        let app = |id| Owner::from(AppId::parse(id).unwrap());
        let run = |id: &str| Owner::Run(Arc::new(id.parse().unwrap()));
        for (owner, visible) in [
            (app("/shop/web"), "/shop/web"),
            (run("shop.report/1a"), "run shop.report/1a"),
            (app("/shopping"), "another group"),
            (run("other.report/1a"), "another group"),
        ] {
            let holder = || TaskHolder::of(owner.clone());
            for lack in [
                AgentLack::Ports(vec![PortLack::Taken(1, holder()), PortLack::Kept(2, holder())]),
                AgentLack::RoomKept(holder()),
                AgentLack::Held(holder()),
            ] {
                let [whole, hidden] = shown(lack);
                assert!(whole.contains(&format!("a task of {owner}")), "{whole}");
                assert_eq!(hidden, whole.replace(&owner.to_string(), visible));
            }
        }
    }

    #[test]
    fn a_reason_leaves_out_what_agents_report_to_a_reader_of_one_group() {
        let [whole, hidden] = shown(AgentLack::Closed(ClosedReason::Report("no room (/db), b".to_owned())));
        let report = r#"it reports "no room (/db), b""#;
        assert!(whole.contains(report), "{whole}");
        assert_eq!(hidden, whole.replace(report, "it reports a problem of its machine"));
    }
}
