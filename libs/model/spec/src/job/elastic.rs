//! Elastic jobs: the last role has a range of instances, from `instances` to `maxInstances`.

use super::model::Job;
use super::roles::RoleSpec;
use crate::app::Volume;
use crate::limits::GROW_AFTER_SECONDS_MAX;
use crate::validation::violation::Violation;

/// `growAfterSeconds` of a role that does not name it. A restart costs a training some seconds, which is little beside this.
const GROW_AFTER_SECONDS: u32 = 60;

impl RoleSpec {
    /// Returns the largest number of instances that the role can have.
    pub fn most_instances(&self) -> u32 {
        self.max_instances.unwrap_or(0).max(self.instances)
    }

    /// Returns the time for which room has to stay free before a run grows into it.
    pub fn growth_delay_seconds(&self) -> u32 {
        self.grow_after_seconds.unwrap_or(GROW_AFTER_SECONDS)
    }
}

impl Job {
    /// Returns the role that has a range of instances.
    pub fn elastic_role(&self) -> Option<&RoleSpec> {
        self.roles.last().filter(|role| role.max_instances.is_some())
    }

    /// Whether a role has a range of instances.
    pub fn is_elastic(&self) -> bool {
        self.elastic_role().is_some()
    }

    /// Returns the largest number of instances that all roles together can have.
    pub fn most_instances(&self) -> u32 {
        self.roles.iter().map(RoleSpec::most_instances).fold(0, u32::saturating_add)
    }
}

/// Returns the first rule for ranges that a job violates.
pub(super) fn range_rules(job: &Job) -> Option<Violation> {
    job.roles.iter().enumerate().find_map(|(position, role)| {
        let (field, message) = broken_rule(job, role, position + 1 == job.roles.len())?;
        Some(Violation::new(format!("/roles({position})/{field}"), message))
    })
}

fn broken_rule(job: &Job, role: &RoleSpec, is_last: bool) -> Option<(&'static str, String)> {
    if role.grow_after_seconds.is_some() && role.max_instances.is_none() {
        return Some(("growAfterSeconds", "needs maxInstances".to_owned()));
    }
    if role.growth_delay_seconds() > GROW_AFTER_SECONDS_MAX {
        return Some(("growAfterSeconds", format!("must be at most {GROW_AFTER_SECONDS_MAX}")));
    }

    let volumes = role.volumes.as_ref().unwrap_or(&job.run.volumes);
    let message = if role.max_instances? < role.instances {
        format!("must be at least `instances`, which is {}", role.instances)
    } else if !is_last {
        "only the last role can have a range, so that the others keep their ranks: move this role to the end"
            .to_owned()
    } else if job.restarts().any(|restart| restart.is_alone()) {
        "cannot be combined with the restart scope INSTANCE, since a change of size restarts all instances"
            .to_owned()
    } else if volumes.iter().any(|volume| matches!(volume, Volume::Persistent { .. })) {
        "cannot be combined with persistent volumes in the same role, whose instances come and go: use a checkpoint".to_owned()
    } else {
        return None;
    };
    Some(("maxInstances", message))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    fn error(roles: &Value) -> String {
        let run = json!({"cpus": 1, "mem": 32, "disk": 0, "cmd": "true"});
        let created = crate::job::create(&json!({"id": "train", "run": run, "roles": roles}));
        created.err().map(|error| format!("{error:?}")).unwrap_or_default()
    }

    #[test]
    fn a_wrong_range_or_a_conflict_is_named() {
        assert_eq!(error(&json!([{"name": "a"}, {"name": "b", "instances": 2, "maxInstances": 8}])), "");
        let alone = json!({"policy": "ON_FAILURE", "scope": "INSTANCE"});
        let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
        for (roles, words) in [
            (json!([{"name": "a", "instances": 3, "maxInstances": 2}]), "at least `instances`"),
            (json!([{"name": "a", "maxInstances": 2}, {"name": "b"}]), "only the last role"),
            (json!([{"name": "a", "maxInstances": 2, "restart": alone}]), "scope INSTANCE"),
            (json!([{"name": "a", "maxInstances": 2, "volumes": [volume]}]), "persistent volumes"),
            (json!([{"name": "a", "growAfterSeconds": 5}]), "needs maxInstances"),
            (json!([{"name": "a", "maxInstances": 4_000_000}]), "instances are supported"),
        ] {
            assert!(error(&roles).contains(words), "{roles}: {}", error(&roles));
        }
    }
}
