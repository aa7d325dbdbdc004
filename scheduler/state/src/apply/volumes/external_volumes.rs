//! Checks that no two apps use one external volume which its driver attaches to one machine at a time. Marathon checks that
//! for all apps with each change. Here the change must give an app such a volume, since earlier levels accepted any.

use std::collections::BTreeMap;

use base::ids::{AppId, GroupId};
use spec::{Violation, Violations};

use crate::apply::apps::dependencies::TargetApps;
use crate::apply::apps::deploy_plan::ChangedApp;
use crate::model::RefusalReason;
use crate::model::apps::app_indexes::exclusive_volumes;
use crate::past::OldRule;

/// Most conflicts that a refusal names. Each app of a change may conflict with all others, and all of them would take gigabytes
/// on every master. The audit log keeps less than this, so it is the same on masters of releases that name all.
const CONFLICTS_NAMED_MAX: usize = 10;
/// Most other apps that are named for each of them.
const USERS_NAMED_MAX: usize = 200;

/// Refuses a change that gives an app the volume of another one. Apps outside of `token_group` are not named: the client
/// does not see them.
pub(in crate::apply) fn check(
    target: &TargetApps<'_>,
    changed: &[ChangedApp],
    token_group: &GroupId,
) -> Result<(), RefusalReason> {
    if target.state.follows(OldRule::UncheckedNames) {
        return Ok(());
    }
    let mut added: Vec<(&str, &AppId)> = Vec::new();
    for one in changed {
        let before = || one.original().into_iter().flat_map(exclusive_volumes);
        let new = exclusive_volumes(&one.app).filter(|name| !before().any(|other| other == *name));
        added.extend(new.map(|name| (name, &one.app.id)));
    }
    if added.is_empty() {
        return Ok(());
    }
    let mut users: BTreeMap<&str, Vec<&AppId>> = BTreeMap::new();
    for &(name, _) in &added {
        let others = target.state.apps_by_volume.get(name);
        users.entry(name).or_insert_with(|| others.filter(|app| target.is_kept(app)).collect());
    }
    for app in &target.put {
        for name in exclusive_volumes(app) {
            if let Some(users) = users.get_mut(name) {
                users.push(&app.id);
            }
        }
    }
    let mut found = Vec::new();
    for (name, id) in added {
        let others = users.get(name).into_iter().flatten().filter(|other| **other != id);
        let named =
            others.map(|other| if token_group.contains(other.as_str()) { other.as_str() } else { "another" });
        let others = named.take(USERS_NAMED_MAX).collect::<Vec<_>>().join(", ");
        if !others.is_empty() {
            let message = format!(
                "Volume name '{name}' in {id} conflicts with volume(s) of same name in app(s): {others}"
            );
            found.push(Violation::new("/container/volumes", message));
            if found.len() == CONFLICTS_NAMED_MAX {
                break;
            }
        }
    }
    Violations::check(found).map_err(RefusalReason::Invalid)
}
