//! Rules about the agents that an app may run on: constraints and roles (marathon.md sections 2.10, 2.12 and
//! 2c.4).

use std::sync::LazyLock;

use regex::Regex;

use super::{Findings, ValidationInput};
use crate::app::model::Operator;
use crate::app::pattern::{Pattern, compile_new};
use crate::app::update::constraint_parts;
use crate::limits::{CONSTRAINTS_MAX, PATTERNS_BYTES_MAX};

static IS_VALUE: LazyLock<Regex> = LazyLock::new(|| Regex::new("^[a-zA-Z0-9_/.-]*$").expect("a constant"));

const OPERATORS: &str =
    "operator must be one of the following UNIQUE, CLUSTER, GROUP_BY, LIKE, MAX_PER, UNLIKE or IS";

pub(super) fn placement(subject: ValidationInput<'_>, found: &mut Findings) {
    role(subject, found);
    accepted_roles(subject, found);
    constraints(subject, found);
}

/// Checks new constraints. Those that the app already has were checked when they were added.
pub(super) fn constraints(subject: ValidationInput<'_>, found: &mut Findings) {
    let constraints = subject.app.constraints.as_deref().unwrap_or_default();
    let known = subject.current.map(|app| app.constraints.iter().cloned().map(constraint_parts));
    let is_kept = known.is_some_and(|known| known.eq(constraints.iter().cloned()));
    if is_kept || !found.at_most(CONSTRAINTS_MAX, constraints.len(), "/constraints", "constraints") {
        return;
    }
    let mut bytes = 0;
    for (n, parts) in constraints.iter().enumerate() {
        match constraint(parts) {
            Ok(pattern) => bytes += pattern.map_or(0, |pattern| pattern.bytes),
            Err(message) => {
                let at = format!("/constraints({n})");
                found.require(false, at.as_str(), message);
                // Old releases accepted an empty value.
                if let [field, operator, value] = &parts[..]
                    && operator.eq_ignore_ascii_case("UNIQUE")
                    && value.is_empty()
                {
                    found.require(false, at, format!("write [\"{field}\", \"UNIQUE\"]"));
                }
            }
        }
        // Compiling the remaining patterns would only take more time.
        if bytes > PATTERNS_BYTES_MAX {
            let message = format!("the patterns of an app may take {PATTERNS_BYTES_MAX} bytes compiled");
            return found.require(false, "/constraints", message);
        }
    }
}

/// Checks `[field, OPERATOR]` or `[field, OPERATOR, value]`. Returns the pattern, if there is one.
fn constraint(parts: &[String]) -> Result<Option<Pattern>, String> {
    let (field, operator, value) = match parts {
        [field, operator] => (field, operator, None),
        [field, operator, value] => (field, operator, Some(value.as_str())),
        _ => return Err("Each constraint must have either 2 or 3 fields".to_owned()),
    };
    if field.is_empty() {
        return Err("illegal constraint specification".to_owned());
    }
    let operator = Operator::from_name(&operator.to_uppercase()).ok_or(OPERATORS)?;
    match (operator, value) {
        (Operator::Like | Operator::Unlike, Some(text)) => compile_new(text).map(Some),
        _ => operator_value(operator, value).map_or(Ok(None), |message| Err(message.to_owned())),
    }
}

fn operator_value(operator: Operator, value: Option<&str>) -> Option<&'static str> {
    let is_int = |value: &str| value.parse::<i32>().is_ok();
    let (holds, message) = match operator {
        Operator::Unique => (value.is_none(), "UNIQUE does not accept a value"),
        Operator::Cluster => (true, ""),
        Operator::GroupBy => {
            (value.is_none_or(is_int), "GROUP BY must define an integer value or else no value at all")
        }
        Operator::MaxPer => (value.is_some_and(is_int), "MAX_PER requires an integer value"),
        Operator::Like | Operator::Unlike => {
            (value.is_some(), "LIKE and UNLIKE require a non-empty, regular expression value")
        }
        Operator::Is => (
            IS_VALUE.is_match(value.unwrap_or_default()),
            "IS only supports Mesos text and float values (see \
             http://mesos.apache.org/documentation/latest/attributes-resources/)",
        ),
    };
    (!holds).then_some(message)
}

/// Checks the role.
pub(super) fn role(subject: ValidationInput<'_>, found: &mut Findings) {
    let role = subject.app.role.as_deref().unwrap_or_default();
    let allowed = &subject.roles.allowed;
    if !allowed.iter().any(|known| known == role) {
        let message = format!("got {role}, expected one of: [{}]", allowed.join(", "));
        found.require(false, "/role", message);
    }
    let needs_role = subject.app.residency.is_some() && subject.features.resident_needs_role;
    if needs_role && role == "*" {
        found.require(false, "/role", format!("Resident {}s cannot have the role *", subject.noun()));
    }
}

pub(super) fn accepted_roles(subject: ValidationInput<'_>, found: &mut Findings) {
    let Some(roles) = &subject.app.accepted_resource_roles else {
        return;
    };
    let at = "/acceptedResourceRoles";
    found.require(!roles.is_empty(), at, "must not be empty");
    for (n, role) in roles.iter().enumerate() {
        for message in role_name(role) {
            found.require(false, format!("{at}({n})"), message);
        }
    }
    let own = subject.app.role.as_deref().unwrap_or_default();
    let message = match own {
        "*" => "acceptedResourceRoles can only contain *".to_owned(),
        _ => format!("acceptedResourceRoles can only contain * and {own}"),
    };
    found.require(roles.iter().all(|role| role == "*" || role == own), at, message);
    let unreserved = roles.len() == 1 && roles[0] == "*";
    let message = format!("A resident {} must have `acceptedResourceRoles = [\"*\"]`.", subject.noun());
    found.require(subject.app.residency.is_none() || unreserved, at, message);
}

/// Returns the violations of a role name.
pub(in crate::app) fn role_name(role: &str) -> Vec<String> {
    const CHARACTERS: [(char, &str); 8] = [
        ('\u{9}', r"horizontal tab (\x09)"),
        ('\u{a}', r"line feed (\x0a)"),
        ('\u{b}', r"vertical tab (\x0b)"),
        ('\u{c}', r"form feed (\x0c)"),
        ('\u{d}', r"carriage return (\x0d)"),
        (' ', r"space (\x20)"),
        ('/', r"slash (\x2f)"),
        ('\u{7f}', r"backspace (\x7f)"),
    ];
    if matches!(role, "" | "." | "..") {
        return vec![format!("A role name must not be \"{role}\".")];
    }
    let dash = role.starts_with('-').then(|| "A role name must not start with a '-'.".to_owned());
    let bad = CHARACTERS.iter().filter(|(character, _)| role.contains(*character));
    let bad = bad.map(|(_, name)| format!("A role name must not include a {name} character."));
    dash.into_iter().chain(bad).collect()
}
