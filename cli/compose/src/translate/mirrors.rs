//! `x-mirror` and `x-failover`, of a service or of the whole project.

use serde_json::Value;
use spec::app::{FailoverPolicy, MirrorPolicy};

use super::Translation;
use super::setting::Setting;
use crate::project::Project;

/// What a service asks for its volumes, which are not all known before its image is.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Protection {
    mirror: Option<MirrorPolicy>,
    failover: Option<FailoverPolicy>,
}

/// Reads the keys of a service or of the project. One that is absent has the value of `outer`.
pub(super) fn read(scope: &Setting<'_>, outer: Protection) -> Protection {
    Protection {
        mirror: policy(&scope.get("x-mirror"), outer.mirror, |policy| {
            [("everySeconds", &mut policy.every_seconds), ("maxPauseMillis", &mut policy.max_pause_millis)]
        }),
        failover: policy(&scope.get("x-failover"), outer.failover, |policy| {
            [("leaseSeconds", &mut policy.lease_seconds), ("maxAgeSeconds", &mut policy.max_age_seconds)]
        }),
    }
}

fn policy<T: Default>(
    setting: &Setting<'_>,
    outer: Option<T>,
    fields: fn(&mut T) -> [(&str, &mut u32); 2],
) -> Option<T> {
    match setting.value {
        Value::Null => return outer,
        Value::Object(_) => {}
        Value::Array(_) => setting.reject("must be true, false or a map"),
        _ => setting.parsed::<bool>("true, false or a map")?.then_some(())?,
    }
    let mut policy = outer.unwrap_or_default();
    let mut fields = fields(&mut policy);
    for (key, value) in setting.entries() {
        let number = value.text().and_then(|text| text.parse().ok());
        match fields.iter_mut().find(|(name, _)| *name == key).zip(number) {
            Some(((_, field), number)) => **field = number,
            None => value.reject(format!("must be {} or {}, with a whole number", fields[0].0, fields[1].0)),
        }
    }
    Some(policy)
}

/// Other extensions are ignored there, which would leave a volume without the protection that its file asks for.
pub(super) fn reject_on_volumes(project: &Project, root: &Setting<'_>) {
    for (name, volume) in root.get("volumes").entries() {
        for key in ["x-mirror", "x-failover"]
            .into_iter()
            .filter(|key| project.locate(&["volumes", &name, key]).is_some())
        {
            volume.get(key).reject(
                "belongs to a service, or to the top level: the volumes of a service are mirrored together",
            );
        }
    }
}

impl Translation {
    /// Sets `mirror` and `failover` of the apps that have volumes. A lease would only harm the others.
    pub fn protect_volumes(&mut self) {
        for (service, app) in &mut self.apps {
            let own = self.anonymous.get(service).filter(|_| !app.shared_volumes.is_empty());
            Protection { mirror: app.mirror, failover: app.failover } =
                own.map(|own| own.protection).unwrap_or_default();
        }
    }
}
