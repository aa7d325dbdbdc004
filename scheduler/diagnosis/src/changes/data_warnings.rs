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
        for warning in fresh_starts(state, new) {
            // Several apps may mount one volume.
            if !warnings.contains(&warning) {
                warnings.push(warning);
            }
        }
        let Some(old) = state.app(&new.id).map(|entry| &entry.app).filter(|old| old.has_local_data()) else {
            continue;
        };
        warnings.extend(fewer_members(old, new));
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

/// Describes the volumes that an app gets empty, although earlier ones of the same name have backups.
fn fresh_starts(state: &State, app: &App) -> Vec<String> {
    let Some(backups) = &state.backups else { return Vec::new() };
    let mut names = app.shared_volume_ids();
    names.retain(|id| state.shared_claim(id).is_none_or(|claim| !claim.has_data));
    if app.has_persistent_volumes() && state.volume_claims(&app.id).next().is_none() {
        names.insert(app.id.to_string());
    }

    let warning = |name: String| {
        let at = backups.last_backup_named(&name)?;
        let remedy = if app.members && name == app.id.as_str() {
            format!("`clusterctl backups list {name}` shows all")
        } else {
            format!("To go on with that, run `clusterctl backups restore {name}` before the next backup")
        };
        Some(format!(
            "{name} starts empty, but an earlier volume of this name has a backup from {at}. {remedy}"
        ))
    };
    names.into_iter().filter_map(warning).collect()
}

/// Returns the warning for a change that leaves an app with fewer members. Only their database knows how many it needs.
pub fn fewer_members(old: &App, new: &App) -> Option<String> {
    let is_fewer = old.members && new.members && (1..old.instances).contains(&new.instances);
    is_fewer.then(|| {
        format!(
            "{} goes from {} to {} members. Unless its database has been told so, it still counts the others, and stops without a \
             majority of them. Their volumes stay, so going back to {1} undoes this",
            new.id, old.instances, new.instances
        )
    })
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
