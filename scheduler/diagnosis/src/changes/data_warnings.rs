//! Says when a change gives an app other data, or takes protection from its data. Such a change often comes from an old checkout or
//! a rollback, whose author does not think of volumes. Pure.

use std::sync::Arc;

use spec::app::App;
use state::{PutApp, State, VolumeClaim};

/// Returns the warnings for these new definitions. `state` is the one before the change.
pub fn of_change(state: &State, put: &[PutApp], is_rollback: bool) -> Vec<String> {
    let asks = |app: &App| app.mirror.is_some() || app.failover.is_some();
    let mut warnings = Vec::new();
    for new in put.iter().map(|put| &put.app.0) {
        let Some(old) = state.app(&new.id).map(|entry| &entry.app).filter(|old| old.has_local_data()) else {
            continue;
        };
        warnings.extend(swapped_volumes(state, old, new));
        if old.failover.is_some() && new.failover.is_none() {
            warnings.push(format!(
                "{} no longer fails over automatically: its new definition lacks `failover` (`x-failover`)",
                new.id
            ));
        }
        let is_dropped = |claim: &&Arc<VolumeClaim>| {
            let still_asks = |app: &Arc<App>| {
                asks(put.iter().map(|put| &put.app.0).find(|put| put.id == app.id).unwrap_or(app))
            };
            let volume = state.volume(claim);
            volume.mirrors().all(|mirror| mirror.setting.is_none()) && !volume.apps().any(still_asks)
        };
        let mut claims =
            state.shared_claims(old).chain(state.volume_claims(&old.id)).filter(|_| asks(old) && !asks(new));
        if let Some(name) = claims.find(is_dropped).map(|claim| claim.path()) {
            warnings.push(match is_rollback {
                true => format!("{name} stays mirrored, although {} had no mirror then; `clusterctl volumes mirror {name} --off` ends that", new.id),
                false => format!("{name} is no longer mirrored: the new definition of {} lacks `mirror` (`x-mirror`)", new.id),
            });
        }
    }
    warnings
}

/// Describes the mounts that get another volume in place of one with data, as when a volume is renamed.
fn swapped_volumes<'a>(state: &'a State, old: &'a App, new: &'a App) -> impl Iterator<Item = String> + 'a {
    new.shared_volumes.iter().filter(|mount| !mount.per_instance).filter_map(move |mount| {
        let before = old.shared_volumes.iter().find(|before| before.target == mount.target && before.name != mount.name)?;
        let [left, next] = [before, mount].map(|mount| new.shared_volume_id(&mount.name));
        state.shared_claim(&left).filter(|claim| claim.has_data)?;
        Some(format!(
            "{} gets the volume {next} at {}, not its present data. That stays in {left}: to go on with it, deploy that name again",
            new.id, mount.target
        ))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use spec::validation::features::Features;
    use spec::wire::AgentInfo;
    use state::Command;
    use state::testing::cluster::{TestState, info_with_disk};

    use super::*;

    fn database(volume: &str, protection: &str) -> App {
        let mut document = json!({"id": "/shop/db", "cpus": 0.1, "mem": 32, "container": {"docker": {"image": "db"}},
            "portDefinitions": [{"port": 0}], "sharedVolumes": [{"name": volume, "target": "/data"}]});
        for field in ["mirror", "failover"] {
            document[field] = if field == protection { json!({}) } else { Value::Null };
        }
        spec::app::create(&document, &Features::default()).unwrap()
    }

    #[test]
    fn other_data_and_less_protection_are_named() {
        let mut test = TestState::new(0);
        test.run(Command::RegisterAgent {
            id: None,
            info: AgentInfo { version: "0.6.0".into(), ..info_with_disk() },
        });
        test.deploy(vec![database("data", "failover")]);
        test.start_task("/shop/db", 0, 31_000);
        for (volume, protection, is_rollback, expected) in [
            ("data", "failover", false, &[][..]),
            ("store", "failover", true, &["That stays in /shop/data"]),
            ("data", "mirror", false, &["no longer fails over"]),
            ("data", "", false, &["no longer fails over", "/shop/data is no longer mirrored"]),
            ("data", "", true, &["no longer fails over", "/shop/data stays mirrored"]),
        ] {
            let put = [PutApp::replacing_current(&test.state, database(volume, protection))];
            let warnings = of_change(&test.state, &put, is_rollback);
            assert_eq!(warnings.len(), expected.len(), "{warnings:?}");
            assert!(
                warnings.iter().zip(expected).all(|(warning, part)| warning.contains(part)),
                "{warnings:?}"
            );
        }
    }
}
