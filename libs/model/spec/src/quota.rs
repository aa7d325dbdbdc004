//! The quota of a group: what its tasks are guaranteed, and the most that they may hold.
//!
//! Unlike the limits of a policy, which refuse definitions, a quota counts the tasks that exist, and makes others wait.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::limits::QUOTA_AMOUNT_MAX;
use crate::primitives::resources::Resources;
use crate::validation::violation::{Violation, Violations};

/// The quota of a group. It is stored by position, so it cannot get more fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Quota {
    /// What the group gets if it asks for it. Others borrow what it does not use, and are evicted when it does.
    pub guarantee: QuotaAmounts,
    /// The most that its tasks may hold together. Further ones wait.
    pub maximum: QuotaAmounts,
}

/// Amounts in the units of documents. `None` is no guarantee, or no maximum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct QuotaAmounts {
    /// CPU in cores.
    pub cpus: Option<f64>,
    /// Memory in MiB.
    pub mem: Option<f64>,
    /// Disk in MiB.
    pub disk: Option<f64>,
    /// GPUs.
    pub gpus: Option<u32>,
}

impl QuotaAmounts {
    fn named(&self) -> [(&'static str, Option<f64>); 4] {
        [("cpus", self.cpus), ("mem", self.mem), ("disk", self.disk), ("gpus", self.gpus.map(f64::from))]
    }

    /// Returns the amounts, with `unset` for those that are not named.
    fn or(&self, unset: f64) -> Resources {
        let [cpus, mem, disk, gpus] = self.named().map(|(_, amount)| amount.unwrap_or(unset));
        Resources { gpus: gpus as u64, ..Resources::from_document(cpus, mem, disk, 0) }
    }
}

impl Quota {
    /// Reads and validates the document of a quota.
    pub fn create(document: &Value) -> Result<Self, Violations> {
        let invalid = |message: String| Violations::invalid(vec![Violation::new("/", message)]);
        // Serde would also take a list for a structure.
        if !document.as_object().is_some_and(|parts| parts.values().all(Value::is_object)) {
            return Err(invalid("must be an object with the objects guarantee and maximum".to_owned()));
        }
        let quota = Self::deserialize(document).map_err(|error| invalid(error.to_string()))?;
        Violations::check(quota.violations())?;
        Ok(quota)
    }

    /// Returns the rules that the quota violates.
    pub fn violations(&self) -> Vec<Violation> {
        let mut found = Vec::new();
        for ((name, guarantee), (_, maximum)) in self.guarantee.named().into_iter().zip(self.maximum.named())
        {
            for (part, amount) in [("guarantee", guarantee), ("maximum", maximum)] {
                if amount.is_some_and(|amount| !(0.0..=QUOTA_AMOUNT_MAX as f64).contains(&amount)) {
                    let message = format!("must be from 0 to {QUOTA_AMOUNT_MAX}");
                    found.push(Violation::new(format!("/{part}/{name}"), message));
                }
            }
            if let Some((_, maximum)) = guarantee.zip(maximum).filter(|(least, most)| least > most) {
                let message = format!("must not be more than the maximum, which is {maximum}");
                found.push(Violation::new(format!("/guarantee/{name}"), message));
            }
        }
        found
    }

    /// Returns the guarantee, with 0 for what it does not name.
    pub fn guaranteed(&self) -> Resources {
        self.guarantee.or(0.0)
    }

    /// Returns the maximum, with [`u64::MAX`] for what it does not name.
    pub fn allowed(&self) -> Resources {
        self.maximum.or(f64::INFINITY)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_resource_that_a_quota_does_not_name_is_neither_guaranteed_nor_limited() {
        let quota =
            Quota::create(&json!({"guarantee": {"cpus": 0.5}, "maximum": {"mem": 64, "gpus": 0}})).unwrap();
        assert_eq!(quota.guaranteed(), Resources { cpus_milli: 500, ..Resources::default() });
        assert_eq!(
            quota.allowed(),
            Resources { cpus_milli: u64::MAX, mem_mib: 64, disk_mib: u64::MAX, gpus: 0 }
        );
        assert_eq!(Quota::create(&json!(quota)), Ok(quota));
    }

    #[test]
    fn a_bad_quota_is_refused_with_the_reason() {
        for (document, reason) in [
            (json!({"guarantee": {"cpus": 3}, "maximum": {"cpus": 2}}), "more than the maximum, which is 2"),
            (json!({"maximum": {"mem": -1}}), "must be from 0"),
            (json!({"guarantee": {"disk": 1e300}}), "must be from 0"),
            (json!({"maximum": {"cpu": 1}}), "unknown field `cpu`"),
            (json!({"maximum": [1]}), "must be an object"),
        ] {
            let refusal = format!("{:?}", Quota::create(&document).unwrap_err());
            assert!(refusal.contains(reason), "{document}: {refusal}");
        }
    }
}
