//! Judges a change that gives an app other data, or takes protection from its data. Such a change often comes from an old checkout,
//! whose author does not think of volumes, so it is refused unless the request overrides that. A rollback has to work in an emergency:
//! it leaves mirrors on, and says what else it changes. Pure.

use std::sync::Arc;

use spec::app::{App, SharedVolume};
use state::{PutApp, State, VolumeClaim};

use crate::image_volumes::ADDED_PREFIX;

/// Returns why these new definitions are refused, unless they are a rollback or their author insists. `state` is the one before the
/// change.
pub fn refusal(state: &State, put: &[PutApp]) -> Option<String> {
    for new in put.iter().map(|put| &put.app.0) {
        let Some(old) = with_data(state, new) else { continue };
        let id = &new.id;
        if let Some(left) = left_volumes(state, old, new).into_iter().find(|left| left.starts_empty) {
            let SharedVolume { name, target, .. } = left.mount;
            return Some(format!(
                "{id} would start with an empty {target}, because its new definition lacks the volume {} that has its data. To keep \
                 the data, mount that there: `\"sharedVolumes\": [{{\"name\": \"{name}\", \"target\": \"{target}\"}}]`, or in Compose \
                 `{name}:{target}`",
                left.id
            ));
        }
        if let Some(volume) = dropped_mirror(state, put, old, new) {
            return Some(format!(
                "{volume} would no longer be mirrored, because the new definition of {id} lacks `mirror` (`x-mirror`)"
            ));
        }
        if old.failover.is_some() && new.failover.is_none() {
            return Some(format!(
                "{id} would no longer fail over automatically, because its new definition lacks `failover` (`x-failover`)"
            ));
        }
    }
    None
}

/// Returns the warnings for new definitions that are accepted. `state` is the one before the change.
pub fn of_change(state: &State, put: &[PutApp], is_rollback: bool) -> Vec<String> {
    let mut warnings = Vec::new();
    for new in put.iter().map(|put| &put.app.0) {
        for warning in fresh_starts(state, new) {
            // Several apps may mount one volume.
            if !warnings.contains(&warning) {
                warnings.push(warning);
            }
        }
        let Some(old) = with_data(state, new) else { continue };
        let id = &new.id;
        warnings.extend(fewer_members(old, new));
        for left in left_volumes(state, old, new) {
            if is_rollback || !left.starts_empty {
                warnings.push(format!(
                    "{id} gets other data at {}. Its present data stays in {}: to go on with it, deploy that name again",
                    left.mount.target, left.id
                ));
            }
        }
        if is_rollback && old.failover.is_some() && new.failover.is_none() {
            warnings.push(format!("{id} no longer fails over automatically, as it did not then"));
        }
        if is_rollback && let Some(name) = dropped_mirror(state, put, old, new) {
            warnings.push(format!(
                "{name} stays mirrored, although {id} had no mirror then; `clusterctl volumes mirror {name} --off` ends that"
            ));
        }
    }
    warnings
}

/// Returns the definition that `new` replaces, if that has volumes.
fn with_data<'a>(state: &'a State, new: &App) -> Option<&'a Arc<App>> {
    state.app(&new.id).map(|entry| &entry.app).filter(|old| old.has_local_data())
}

/// Returns the name of a volume for whose mirror only `old` has asked.
fn dropped_mirror(state: &State, put: &[PutApp], old: &App, new: &App) -> Option<String> {
    let asks = |app: &App| app.mirror.is_some() || app.failover.is_some();
    if !asks(old) || asks(new) {
        return None;
    }
    let still_asks =
        |app: &Arc<App>| asks(put.iter().map(|put| &put.app.0).find(|put| put.id == app.id).unwrap_or(app));
    let is_dropped = |claim: &&Arc<VolumeClaim>| {
        let volume = state.volume(claim);
        volume.mirrors().all(|mirror| mirror.setting.is_none()) && !volume.apps().any(still_asks)
    };
    let mut claims = state.shared_claims(old).chain(state.volume_claims(&old.id));
    claims.find(is_dropped).map(|claim| claim.path().to_string())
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

/// A volume with data that an app no longer has at its path.
struct LeftVolume<'a> {
    id: String,
    mount: &'a SharedVolume,
    /// Whether the app has written there, and now gets nothing.
    starts_empty: bool,
}

/// Returns the mounts that get another volume, as when a volume is renamed. One that gets none counts only if `volumes use` has added
/// it, since the author of the definition has then not removed it.
fn left_volumes<'a>(state: &State, old: &'a App, new: &App) -> Vec<LeftVolume<'a>> {
    let has_data = |id: &str| state.shared_claim(id).is_some_and(|claim| claim.has_data);
    let mut left = Vec::new();
    for mount in &old.shared_volumes {
        let id = old.shared_volume_id(&mount.name);
        if !has_data(&id) {
            continue;
        }
        match new.shared_volumes.iter().find(|next| next.target == mount.target) {
            Some(next) if next.per_instance || new.shared_volume_id(&next.name) == id => {}
            Some(next) => {
                let is_filled = next.tree.is_some() || has_data(&new.shared_volume_id(&next.name));
                left.push(LeftVolume { id, mount, starts_empty: !mount.read_only && !is_filled });
            }
            None if mount.name.starts_with(ADDED_PREFIX) && !new.mounts_volume(&id) => {
                left.push(LeftVolume { id, mount, starts_empty: true });
            }
            None => {}
        }
    }
    left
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
    fn other_data_and_less_protection_are_refused_and_named_in_a_rollback() {
        let mut test = TestState::new(0);
        test.run(Command::RegisterAgent {
            id: None,
            info: AgentInfo { version: "0.6.0".into(), ..info_with_disk() },
        });
        test.deploy(vec![database("data", "failover")]);
        test.start_task("/shop/db", 0, 31_000);
        for (volume, protection, refused, of_rollback) in [
            ("data", "failover", None, &[][..]),
            ("store", "failover", Some("an empty /data"), &["stays in /shop/data"]),
            ("data", "mirror", Some("no longer fail over"), &["no longer fails over"]),
            (
                "data",
                "",
                Some("no longer be mirrored"),
                &["no longer fails over", "/shop/data stays mirrored"],
            ),
        ] {
            let put = [PutApp::replacing_current(&test.state, database(volume, protection))];
            let reason = refusal(&test.state, &put);
            assert_eq!(reason.is_some(), refused.is_some(), "{reason:?}");
            assert!(reason.unwrap_or_default().contains(refused.unwrap_or_default()), "{refused:?}");
            assert!(of_change(&test.state, &put, false).is_empty());
            let warnings = of_change(&test.state, &put, true);
            assert_eq!(warnings.len(), of_rollback.len(), "{warnings:?}");
            assert!(
                warnings.iter().zip(of_rollback).all(|(warning, part)| warning.contains(part)),
                "{warnings:?}"
            );
        }
    }
}
