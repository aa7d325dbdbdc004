//! The parameters of a run: variables that its request adds to those of the job.

use std::collections::BTreeMap;

use serde_json::json;

use super::model::Job;
use super::schema::{self, Schema, SchemaField};
use crate::app::EnvValue;
use crate::limits::RUN_PARAMETERS_BYTES_MAX;
use crate::validation::violation::{Violation, Violations};

/// The variable of a run whose client has input that it does not pass on. A task that has it must not find its input empty.
pub const WITHHELD_INPUT_VARIABLE: &str = "GANTRY_INPUT_WITHHELD";

const PARAMETERS: Schema = Schema::Object(&[SchemaField::Required("env", Schema::Map(&Schema::EnvValue))]);

/// Validates the variables of a single run.
pub fn check_parameters(env: &BTreeMap<String, String>) -> Result<(), Violations> {
    let bytes: usize = env.iter().map(|(name, value)| name.len() + value.len()).sum();
    if bytes > RUN_PARAMETERS_BYTES_MAX {
        let message = format!("the variables of a run may have at most {RUN_PARAMETERS_BYTES_MAX} bytes");
        return Err(Violations::invalid(vec![Violation::new("/env", message)]));
    }
    Violations::check(schema::violations(&PARAMETERS, &json!({"env": env})))
}

impl Job {
    /// Sets variables for all instances, in place of any that `run` or a role has with the same names.
    pub fn set_parameters(&mut self, env: &BTreeMap<String, String>) {
        self.roles.iter_mut().for_each(|role| role.env.retain(|name, _| !env.contains_key(name)));
        self.run.env.extend(env.iter().map(|(name, value)| (name.clone(), EnvValue::Plain(value.clone()))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(name: &str, value: &str) -> BTreeMap<String, String> {
        BTreeMap::from([(name.to_owned(), value.to_owned())])
    }

    #[test]
    fn a_parameter_replaces_the_variables_of_run_and_of_roles() {
        let run = json!({"cpus": 1, "mem": 32, "disk": 0, "cmd": "true", "env": {"DAY": "1"}});
        let roles = json!([{"name": "a", "env": {"DAY": "2", "OWN": "kept"}}]);
        let mut job = crate::job::create(&json!({"id": "a", "run": run, "roles": roles})).unwrap();
        job.set_parameters(&one("DAY", "3"));
        assert_eq!(json!(job.roles[0].run(&job.run).env), json!({"DAY": "3", "OWN": "kept"}));
    }

    #[test]
    fn parameters_that_no_process_can_have_are_refused() {
        assert!(check_parameters(&one("DAY", "")).is_ok());
        let large = "x".repeat(RUN_PARAMETERS_BYTES_MAX);
        for wrong in [one("", "a"), one("A=B", "a"), one("A", "a\0"), one("A", &large)] {
            assert!(check_parameters(&wrong).is_err());
        }
    }
}
