//! Requirements on properties of the agent: a role, a runtime, and what constraints demand
//! (marathon.md section 2.10).

use std::borrow::Cow;
use std::sync::OnceLock;

use base::ids::AgentId;
use spec::app::{Constraint, Operator, pattern};
use spec::task::runtime::RuntimeKind;
use spec::task::template::Template;
use spec::wire::AgentInfo;

use super::{AgentView, AppTaskCounts, CountHistogram, Reason};
use crate::past;

/// One requirement, prepared to be checked against many agents.
#[derive(Clone, Debug)]
pub struct Requirement {
    /// Requirements of equal kinds are met by the same agents, except those that count tasks.
    pub kind: RequirementKind,
    /// The compiled expression of LIKE and UNLIKE, once [`Self::compile`] was called. `None` if the expression
    /// is invalid: then neither operator accepts any value.
    pattern: OnceLock<Option<pattern::Pattern>>,
}

/// What is required.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum RequirementKind {
    /// The agent's resources must be reserved for one of these roles; `*` stands for none. An empty list
    /// accepts only agents without one, as by default in DC/OS.
    Role(Vec<String>),
    /// The agent must have this runtime.
    Runtime(RuntimeKind),
    /// The agent must speak this version of the protocol.
    Protocol(u16),
    /// A constraint that depends on the agent alone.
    Attribute(Constraint),
    /// A constraint that depends on where other tasks of the app run.
    Distribution {
        /// Its position among the app's constraints.
        position: usize,
        constraint: Constraint,
        /// Number of instances that the app wants.
        instances: u32,
    },
    /// The agent must be the one that has the volumes of the instance.
    Data { agent: AgentId, hostname: String },
    /// No agent meets it: a backup, a restore or a move holds the volumes of the instance.
    HeldData,
}

/// Whether a requirement that counts tasks admits one more task on an agent, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum Feasibility {
    Yes,
    /// The requirement may admit the task once other tasks have been placed on other agents.
    NotNow,
    /// Placing more tasks on other agents will not change the result.
    Never,
}

impl From<RequirementKind> for Requirement {
    fn from(kind: RequirementKind) -> Self {
        Self { kind, pattern: OnceLock::new() }
    }
}

impl Requirement {
    /// Returns the requirements of a template, in the order of the reasons.
    pub fn all_of<'a>(template: impl Into<Template<'a>>) -> Vec<Self> {
        let template = template.into();
        let role = RequirementKind::Role(template.accepted_roles().to_vec());
        let constraints = template.constraints().iter().cloned().enumerate().map(|(position, constraint)| {
            if super::task_counts::counts_tasks(&constraint) {
                RequirementKind::Distribution { position, constraint, instances: template.instances() }
            } else {
                RequirementKind::Attribute(constraint)
            }
        });
        let newest = template.has_newest_fields().then_some(spec::wire::VERSION);
        let protocol = newest.or_else(|| past::protocol_for(template)).map(RequirementKind::Protocol);
        let kinds = std::iter::once(role).chain(template.runtimes().map(RequirementKind::Runtime));
        kinds.chain(protocol).chain(constraints).map(Self::from).collect()
    }

    /// Returns what an instance with volumes requires besides.
    pub(crate) fn data_on(agent: &AgentId, hostname: &str) -> Self {
        let kind = RequirementKind::Data { agent: agent.clone(), hostname: hostname.to_owned() };
        Self { kind, pattern: OnceLock::new() }
    }

    /// Returns the reason for which an agent that does not meet it is declined.
    pub fn reason(&self) -> Reason {
        match self.kind {
            RequirementKind::Role(_) => Reason::UnfulfilledRole,
            RequirementKind::Data { .. } | RequirementKind::HeldData => {
                Reason::NoCorrespondingReservationFound
            }
            _ => Reason::UnfulfilledConstraint,
        }
    }

    /// Returns the position of the constraint in the app and its field, if the requirement counts the tasks
    /// for each value of that field.
    pub fn counted(&self) -> Option<(usize, &str)> {
        match &self.kind {
            RequirementKind::Distribution { position, constraint, .. } => {
                Some((*position, &constraint.field))
            }
            _ => None,
        }
    }

    /// Whether the agent must have a runtime.
    pub fn is_runtime(&self) -> bool {
        matches!(self.kind, RequirementKind::Runtime(_))
    }

    /// Whether the requirement spreads tasks evenly (GROUP_BY).
    pub fn spreads(&self) -> bool {
        matches!(&self.kind, RequirementKind::Distribution { constraint, .. } if constraint.operator == Operator::GroupBy)
    }

    /// Returns the value of the agent's properties that the requirement checks. For a runtime that is the reason why it
    /// is missing.
    pub fn value_on<'a>(&self, info: &'a AgentInfo) -> Option<Cow<'a, str>> {
        match &self.kind {
            RequirementKind::Role(_) => Some(Cow::Borrowed(info.role_name())),
            RequirementKind::Runtime(kind) => info.runtimes.reason_against(*kind).map(Cow::Borrowed),
            RequirementKind::Protocol(_) => Some(Cow::Owned(info.protocol().to_string())),
            RequirementKind::Data { .. } | RequirementKind::HeldData => None,
            RequirementKind::Attribute(constraint) => self
                .named_address(constraint, info)
                .map(Cow::Owned)
                .or_else(|| field_value(info, &constraint.field)),
            RequirementKind::Distribution { constraint, .. } => field_value(info, &constraint.field),
        }
    }

    /// Returns the agent's address if that is the `host` of its tasks, and a constraint on the host name matches it. Marathon's clients
    /// take such a value from a task.
    fn named_address(&self, constraint: &Constraint, info: &AgentInfo) -> Option<String> {
        if !info.outside.is_name_unknown || !matches!(constraint.field.as_str(), "hostname" | "@hostname") {
            return None;
        }
        let (address, wanted) = (info.ip.to_string(), constraint.value.as_deref());
        let is_named = match constraint.operator {
            Operator::Like | Operator::Unlike => self.matches(wanted, &address) == Some(true),
            _ => wanted == Some(&address),
        };
        is_named.then_some(address)
    }

    /// Prepares the requirement to be checked against many agents. Otherwise single results are taken from
    /// the cache of `pattern`.
    pub fn compile(&self) {
        if let RequirementKind::Attribute(constraint) = &self.kind
            && matches!(constraint.operator, Operator::Like | Operator::Unlike)
        {
            self.pattern.get_or_init(|| pattern::compile(constraint.value.as_deref()?).ok());
        }
    }

    /// Whether the expression of LIKE or UNLIKE matches; `None` if it is invalid.
    fn matches(&self, text: Option<&str>, value: &str) -> Option<bool> {
        match self.pattern.get() {
            Some(pattern) => pattern.as_ref().map(|pattern| pattern.is_match(value)),
            None => pattern::is_match(text?, value),
        }
    }

    /// Whether the agent meets the requirement, given the counts of the app's tasks.
    pub(super) fn is_met(&self, agent: &AgentView<'_>, counts: &AppTaskCounts) -> bool {
        if let RequirementKind::Data { agent: wanted, .. } = &self.kind {
            return agent.id == wanted;
        }
        let value = self.value_on(agent.info);
        let Some((position, _)) = self.counted() else {
            return self.is_met_by(value.as_deref());
        };
        let counts = counts.at(position);
        self.feasibility(value.map(|value| counts.of(&value)), counts.histogram()) == Feasibility::Yes
    }

    /// Whether an agent with this value meets the requirement, if it does not count tasks. An agent without
    /// the attribute only meets UNLIKE.
    pub fn is_met_by(&self, value: Option<&str>) -> bool {
        match (&self.kind, value) {
            (RequirementKind::Role(roles), Some(role)) if roles.is_empty() => role == "*",
            (RequirementKind::Role(roles), Some(role)) => roles.iter().any(|accepted| accepted == role),
            (RequirementKind::Runtime(_), why_not) => why_not.is_none(),
            (RequirementKind::Protocol(protocol), Some(spoken)) => {
                spoken.parse().is_ok_and(|spoken: u16| spoken >= *protocol)
            }
            (RequirementKind::Attribute(constraint), Some(value)) => {
                let wanted = constraint.value.as_deref();
                match constraint.operator {
                    Operator::Like => self.matches(wanted, value) == Some(true),
                    Operator::Unlike => self.matches(wanted, value) == Some(false),
                    _ => value == scalar(wanted.unwrap_or_default()),
                }
            }
            (RequirementKind::Attribute(constraint), None) => constraint.operator == Operator::Unlike,
            _ => false,
        }
    }

    /// Decides whether a requirement that counts tasks admits one more. `count` is the number of the app's
    /// tasks on agents with the same value (`None` if the agent lacks the attribute), and `all` has the
    /// counts of all values.
    pub fn feasibility(&self, count: Option<u32>, all: &CountHistogram) -> Feasibility {
        let (RequirementKind::Distribution { constraint, instances, .. }, Some(count)) = (&self.kind, count)
        else {
            return Feasibility::Never;
        };
        let number = constraint.value.as_deref().and_then(|text| text.parse::<u32>().ok()).unwrap_or(0);
        let is_met = match constraint.operator {
            Operator::Unique => count == 0,
            Operator::MaxPer => count < number,
            // As in Marathon 1.11: evenly over this number of groups.
            Operator::GroupBy if number > 0 => admits_group(count, all, number, *instances),
            // Evenly over the existing groups, as up to Marathon 1.10 (1.11 divides by zero): a new group is
            // always admitted, a used one if no used one has fewer tasks.
            Operator::GroupBy if count <= all.lowest() => true,
            Operator::GroupBy => return Feasibility::NotNow,
            // CLUSTER without a value: the value of the first task.
            _ => all.is_empty() || count > 0,
        };
        if is_met { Feasibility::Yes } else { Feasibility::Never }
    }

    /// Describes why an agent does not meet the requirement: `constraint rack IS r1 against r2`.
    pub fn unmet_text(&self, info: &AgentInfo) -> String {
        let value = self.value_on(info);
        match &self.kind {
            RequirementKind::Role(roles) if info.role.is_empty() => {
                format!("the app accepts only agents of role {}, and this one has none", roles.join(" or "))
            }
            RequirementKind::Role(_) => {
                let role = &info.role;
                format!(
                    "this agent takes no jobs, and only apps that name its role {role} in acceptedResourceRoles"
                )
            }
            RequirementKind::Runtime(runtime) => {
                let name = if *runtime == RuntimeKind::Docker { "Docker" } else { "process runtime" };
                format!("no {name} on this agent: {}", value.unwrap_or_default())
            }
            RequirementKind::Protocol(_) => format!("this agent has version {}: upgrade it", info.version),
            RequirementKind::Data { hostname, .. } if hostname.is_empty() => {
                "the task belongs on another machine, such as that of the apps with sharesMachine".to_owned()
            }
            RequirementKind::Data { hostname, .. } => format!("the data of this instance is on {hostname}"),
            RequirementKind::HeldData => "the volumes of this instance are being copied".to_owned(),
            RequirementKind::Attribute(constraint) | RequirementKind::Distribution { constraint, .. } => {
                let words = [constraint.field.as_str(), constraint.operator.name()];
                let words: Vec<_> = words.into_iter().chain(constraint.value.as_deref()).collect();
                let found = value.map_or("but the agent has no such attribute".to_owned(), |value| {
                    format!("against {value}{}", self.distribution_text())
                });
                format!("constraint {} {found}", words.join(" "))
            }
        }
    }

    /// Says which tasks keep another one away from an agent, if the requirement counts tasks.
    fn distribution_text(&self) -> &'static str {
        let RequirementKind::Distribution { constraint, .. } = &self.kind else { return "" };
        match constraint.operator {
            Operator::Unique => ", where the app has a task",
            Operator::MaxPer => ", where the app has that many tasks",
            Operator::GroupBy if constraint.value.is_some() => ", where the app has its share of tasks",
            Operator::GroupBy => ", where the app has more tasks than elsewhere",
            _ => ", while the app has its tasks elsewhere",
        }
    }
}

/// Whether GROUP_BY with a number admits one more task, as in Marathon 1.11: each group gets `instances /
/// groups` tasks, and the first ones get one of the remainder each.
fn admits_group(count: u32, all: &CountHistogram, groups: u32, instances: u32) -> bool {
    let (each, remainder) = (instances / groups, u64::from(instances % groups));
    match count {
        0 => all.used() < groups as usize,
        count if count < each => true,
        count if count == each => all.used_beyond(each) < remainder,
        _ => false,
    }
}

/// Returns the agent's value for the field of a constraint: its host name, its region and zone (the
/// attributes of those names), or an attribute.
pub fn field_value<'a>(info: &'a AgentInfo, field: &str) -> Option<Cow<'a, str>> {
    match field {
        "hostname" | "@hostname" => Some(Cow::Borrowed(&info.hostname)),
        _ => info.attributes.get(field.strip_prefix('@').unwrap_or(field)).map(|text| scalar(text)),
    }
}

/// Returns the text in the form in which it is compared. Numbers are compared as Mesos writes them: rounded
/// half to even to three decimals, without trailing zeros. Other text stays as it is.
fn scalar(text: &str) -> Cow<'_, str> {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_digit() || matches!(byte, b'.' | b'-' | b'+'));
    match is_plain.then(|| text.parse::<f64>()) {
        Some(Ok(number)) if number.abs() < 1e12 => {
            Cow::Owned(((number * 1000.0).round_ties_even() / 1000.0).to_string())
        }
        _ => Cow::Borrowed(text),
    }
}
