//! Applies changes of groups. First the request is resolved: which apps it puts, scales, restores and removes, and
//! which groups it sets and removes. Then the change is prepared and carried out like any change of apps (`deploy`),
//! with the groups that exist after it ([`complete`]).
//!
//! A change sets whole groups. Those that it does not name but that contain something that it changes are set too,
//! because they get its version.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use base::ids::{AppId, DeploymentId, GroupId};
use base::time::Timestamp;
use mutants::Mutant;
use spec::app::App;
use spec::app::group::GroupDefinition;

use super::dependencies::TargetApps;
use super::deploy_checks::same_identifier;
use super::deploy_plan::ChangedApp;
use crate::apply::{ApplyContext, shared};
use crate::model::apps::definition_changes::ChangeKind;
use crate::model::{
    Deploy, Group, GroupCommand, GroupDeploy, GroupOriginals, GroupRefusal, GroupRequest, Outcome, PutApp,
    RefusalReason, ReleaseParts, State, groups_around, scaled_instances,
};
use crate::past::OldRule;

/// The groups that a change sets or (`None`) removes. A group in which something is left is not removed.
pub(in crate::apply) type GroupEdits = BTreeMap<GroupId, Option<Arc<Group>>>;

/// A change of which every app and group is known.
pub(in crate::apply) struct ResolvedDeploy {
    pub(in crate::apply) deploy: Deploy,
    pub(in crate::apply) groups: GroupEdits,
    /// The group that the event names.
    pub(in crate::apply) event_group: GroupId,
    /// The apply set that the change defines: its name, and the apps and groups in it.
    pub(in crate::apply) apply_set: Option<(Arc<str>, Vec<Arc<str>>)>,
    /// The deployment that the change reverts. It does not go on, also if an app has the restored definition already and tasks
    /// of other definitions are left. `None` while a master is of 0.2, which does not replace these.
    pub(in crate::apply) reverts: Option<DeploymentId>,
    /// Whether the apps go back to earlier definitions.
    pub(in crate::apply) is_rollback: bool,
}

impl From<Deploy> for ResolvedDeploy {
    /// A change of a single app is one of its group, any other one of the root, as in Marathon.
    fn from(deploy: Deploy) -> Self {
        let put = deploy.put.iter().map(|put| &put.app.0.id);
        let mut apps = put.chain(&deploy.remove).chain(&deploy.restart);
        let event_group = match (apps.next(), apps.next()) {
            (Some(app), None) if deploy.kill.is_empty() => GroupId::of_app(app),
            _ => GroupId::root(),
        };
        Self {
            deploy,
            groups: GroupEdits::new(),
            event_group,
            apply_set: None,
            reverts: None,
            is_rollback: false,
        }
    }
}

impl ApplyContext<'_> {
    pub(in crate::apply) fn apply_group_command(
        &mut self,
        command: GroupCommand,
    ) -> Result<Outcome, RefusalReason> {
        match command {
            GroupCommand::CountDown { group, seen, seconds, removal } => {
                self.count_down(group, seen, seconds, removal)
            }
            GroupCommand::SetLifetime { group, lifetime, renewal } => {
                let expiry = self.state.expiry_after(&group, lifetime, renewal)?;
                self.state.set_expiry(group, expiry);
                Ok(Outcome::Done)
            }
            GroupCommand::Deploy(change)
                if change.release.is_some() || change.parts != ReleaseParts::default() =>
            {
                self.deploy_release(*change)
            }
            GroupCommand::Deploy(change) => {
                let token_group = self.token_group();
                let keeping =
                    change.deploy.restart.iter().filter(|_| change.request == GroupRequest::KeepImages);
                let before: Vec<_> = keeping.filter_map(|id| self.state.app(id).cloned()).collect();
                let outcome = self.deploy(change.deploy.id, |state| resolve(state, *change, &token_group))?;
                before.iter().for_each(|entry| self.state.keep_image_of(entry));
                Ok(outcome)
            }
            GroupCommand::EnforceRole { group, enforce_role } => self.enforce_role(&group, enforce_role),
        }
    }

    /// Sets `enforce_role`. The root keeps its version, so the old value is kept for the versions before.
    fn enforce_role(&mut self, id: &GroupId, enforce_role: bool) -> Result<Outcome, RefusalReason> {
        if !id.is_top_level() {
            return Err(GroupRefusal::NotTopLevel(id.clone()).into());
        }
        let group = self.state.groups.get(id).cloned().ok_or_else(|| GroupRefusal::NoGroup(id.clone()))?;
        if group.enforce_role == enforce_role {
            return Ok(Outcome::Done);
        }
        let latest = self.state.root_changes.back_mut().map(Arc::make_mut);
        if let Some(latest) = latest.filter(|latest| latest.groups.iter().all(|(other, _)| other != id)) {
            let original = (id.clone(), Some(group.clone()));
            latest.groups = latest.groups.iter().cloned().chain([original]).collect();
        }
        self.state.groups.insert(id.clone(), Arc::new(Group { enforce_role, ..Group::clone(&group) }));
        Ok(Outcome::Done)
    }

    /// Stores the groups of a change that was accepted.
    pub(in crate::apply) fn put_groups(&mut self, groups: GroupEdits) {
        for (id, group) in groups {
            match group {
                Some(group) => drop(self.state.groups.insert(id, group)),
                None => {
                    self.state.groups.remove(&id);
                    if !id.is_root() {
                        self.state.leave_repository_with_volumes(&id);
                        self.state.group_releases.remove(&id);
                    }
                    self.state.apply_sets.remove(id.as_str());
                }
            }
        }
    }
}

/// Determines the apps and groups that a change concerns in this state. `token_group` is the group that the client's token is
/// for. Apply sets of one name are kept apart by these groups.
pub(in crate::apply) fn resolve(
    state: &State,
    change: GroupDeploy,
    token_group: &GroupId,
) -> Result<ResolvedDeploy, RefusalReason> {
    let GroupDeploy { deploy, request, address, if_match, release: _, parts } = change;
    if let Some((path, version)) = if_match
        && state.version_of(&path) != Some(version)
    {
        return Err(GroupRefusal::Modified(path).into());
    }
    let is_rollback = matches!(request, GroupRequest::ReturnApps | GroupRequest::RollBack { .. });
    let mut change = ResolvedDeploy { is_rollback, ..ResolvedDeploy::from(deploy) };
    if !matches!(request, GroupRequest::Apps | GroupRequest::KeepImages | GroupRequest::ReturnApps) {
        change.event_group = address.parent().unwrap_or_else(GroupId::root);
    }
    match request {
        GroupRequest::Apps | GroupRequest::KeepImages | GroupRequest::ReturnApps => {}
        GroupRequest::Create(groups) => {
            groups.first().map_or(Ok(()), |group| check_absent(state, &group.id))?;
            change.define(state, groups);
        }
        GroupRequest::Put(groups) => change.define(state, groups),
        GroupRequest::Apply { name, prune, groups } => {
            change.define_apply_set(state, token_group, name.into(), prune, groups);
        }
        GroupRequest::Scale { group, factor } => change.scale(state, group, factor),
        GroupRequest::RollBack { group, version } => change.roll_back(state, group, version)?,
        GroupRequest::Remove { group } => {
            if !state.has_group(group.as_str()) {
                return Err(GroupRefusal::NoGroup(group).into());
            }
            change.remove(state, &group);
        }
    }
    // Only now, since a group or a set would remove an app that is not among its definitions.
    for entry in parts.repeats.iter().filter_map(|id| state.app(id)) {
        change.deploy.restart_unless_changed(entry);
    }
    Ok(change)
}

fn check_absent(state: &State, id: &GroupId) -> Result<(), GroupRefusal> {
    if state.has_group(id.as_str()) {
        return Err(GroupRefusal::GroupExists(id.clone()));
    }
    state.app_by_path(id.as_str()).map_or(Ok(()), |_| Err(GroupRefusal::AppExists(id.clone())))
}

impl ResolvedDeploy {
    /// Sets the groups of a document, and removes what it replaces.
    fn define(&mut self, state: &State, groups: Vec<GroupDefinition>) {
        let named_groups: BTreeSet<GroupId> = groups.iter().map(|group| group.id.clone()).collect();
        let named_apps: BTreeSet<AppId> = self.deploy.put.iter().map(|put| put.app.0.id.clone()).collect();
        for GroupDefinition { id, dependencies, enforce_role, replaces_apps, replaces_groups } in groups {
            if replaces_apps {
                // A document of a group cannot name pods.
                let apps = state.apps_in(id.as_str()).filter(|entry| !entry.app.is_pod());
                let apps = apps.map(|entry| &entry.app.id);
                self.deploy.remove.extend(apps.filter(|app| !named_apps.contains(*app)).cloned());
            }
            if replaces_groups {
                let others = state.groups_in(id.as_str()).filter(|group| !named_groups.contains(&group.id));
                others.for_each(|group| self.remove(state, &group.id));
            }
            let before =
                state.groups.get(&id).map_or_else(|| Group::new(id.clone()), |group| (**group).clone());
            let group = Group {
                dependencies: dependencies.unwrap_or(before.dependencies),
                enforce_role: enforce_role.unwrap_or(before.enforce_role) && id.is_top_level(),
                ..before
            };
            self.groups.insert(id, Some(group.into()));
        }
    }

    /// Removes a group with everything in it.
    pub(in crate::apply) fn remove(&mut self, state: &State, group: &GroupId) {
        self.deploy.remove.extend(state.apps_below(group.as_str()).map(|entry| entry.app.id.clone()));
        self.groups.extend(state.groups_below(group.as_str()).map(|group| (group.id.clone(), None)));
        self.groups.insert(group.clone(), None);
    }

    /// Sets the apps and groups of the apply set `name`. With `prune` those are removed that were in it before. Both leave out
    /// what is not in `token_group`.
    fn define_apply_set(
        &mut self,
        state: &State,
        token_group: &GroupId,
        name: Arc<str>,
        prune: bool,
        groups: Vec<GroupDefinition>,
    ) {
        let apps = self.deploy.put.iter().map(|put| put.app.0.id.as_str());
        let members = apps.chain(groups.iter().map(|group| group.id.as_str()));
        let members: BTreeSet<Arc<str>> =
            members.filter(|path| token_group.contains(path)).map(Arc::from).collect();
        self.define(state, groups);
        let earlier = state.apply_sets.iter().filter(|(_, owner)| prune && **owner == name);
        for (path, _) in earlier.filter(|(path, _)| token_group.contains(path) && !members.contains(*path)) {
            match state.app_by_path(path) {
                Some(entry) => self.deploy.remove.push(entry.app.id.clone()),
                None => self.groups.extend(GroupId::parse(path).ok().map(|group| (group, None))),
            }
        }
        self.apply_set = Some((name, members.into_iter().collect()));
    }

    /// Multiplies the instances of all apps in a group. As in Marathon, pods keep theirs, and a group that does not exist is created.
    fn scale(&mut self, state: &State, group: GroupId, factor: f64) {
        for entry in state.apps_below(group.as_str()) {
            let instances = scaled_instances(entry.app.instances, factor);
            if instances != entry.app.instances && !entry.app.is_pod() && !entry.app.per_agent {
                let app = App { instances, ..App::clone(&entry.app) };
                self.deploy.put.push(PutApp::replacing_current(state, app));
            }
        }
        if !state.has_group(group.as_str()) {
            self.groups.insert(group.clone(), Some(Group::new(group).into()));
        }
    }

    fn roll_back(&mut self, state: &State, group: GroupId, version: Timestamp) -> Result<(), GroupRefusal> {
        if !state.group_versions(&group).contains(&version) {
            return Err(GroupRefusal::NoVersion { group, version });
        }
        let former = state.former_tree(version).unwrap_or_default();
        for (id, before) in former.apps.into_iter().filter(|(id, _)| id.is_below(group.as_str())) {
            match (before, state.app(&id)) {
                (Some(before), _) => {
                    self.deploy.put.push(PutApp::replacing_current(state, before.app().clone()));
                }
                (None, Some(_)) if !mutants::is_enabled(Mutant::KeepAdded) => self.deploy.remove.push(id),
                (None, _) => {}
            }
        }
        self.restore(former.groups.into_iter().filter(|(id, _)| *id == group || id.is_below(group.as_str())));
        Ok(())
    }

    /// Sets groups to what they were.
    pub(in crate::apply) fn restore(
        &mut self,
        originals: impl Iterator<Item = (GroupId, Option<Arc<Group>>)>,
    ) {
        self.groups.extend(originals);
    }
}

/// Adds to the groups of a change all others that it affects: groups around changed apps and groups are created or get
/// its version, an empty group makes room for an app with its id, and one in which something is left stays.
pub(in crate::apply) fn complete(
    target: &TargetApps<'_>,
    changed: &[ChangedApp],
    removed: &[AppId],
    mut groups: GroupEdits,
    version: Timestamp,
) -> Result<GroupEdits, RefusalReason> {
    let state = target.state;
    let keeps_empty = !state.follows(OldRule::ImpliedGroups);
    for app in changed.iter().filter(|changed| changed.kind == ChangeKind::Created).map(|one| &one.app.id) {
        make_room(state, app, &mut groups);
    }
    // An empty group of a document gives way to an app of the document with its id, also if the app exists.
    let is_put = |path: &str| target.put_app(path).is_some();
    groups.retain(|id, group| {
        group.is_none() || !(is_put(id.as_str()) || groups_around(id.as_str()).any(is_put))
    });
    if !keeps_empty {
        let emptied = removed.iter().flat_map(|app| groups_around(app.as_str()));
        groups.extend(emptied.filter_map(|path| Some((GroupId::parse(path).ok()?, None))));
    }
    keep_used(target, &mut groups);
    let put = changed.iter().filter(|changed| changed.kind != ChangeKind::Unchanged).map(|one| &one.app.id);
    let named: Vec<GroupId> = groups.keys().cloned().collect();
    let paths = put.chain(removed).map(AppId::as_str).chain(named.iter().map(GroupId::as_str));
    for path in paths.flat_map(groups_around) {
        if groups.contains_key(path) {
            continue;
        }
        let group = match state.groups.get(path) {
            Some(group) => group.clone(),
            None => Group::new(GroupId::parse(path).map_err(|_| same_identifier(None))?).into(),
        };
        groups.insert(group.id.clone(), Some(group));
    }
    // The root always exists, and is stored only for its properties.
    if matches!(groups.get("/"), Some(Some(root)) if root.dependencies.is_empty()) {
        groups.insert(GroupId::root(), None);
    }
    for group in groups.values_mut().flatten() {
        if let Some(app) = target.app(group.id.as_str()) {
            return Err(same_identifier(Some(app)));
        }
        Arc::make_mut(group).changed_at = if keeps_empty { version } else { Timestamp::default() };
    }
    Ok(groups)
}

/// Removes the group that has the id of a new app, and those in it. They contain no apps: that was checked before.
fn make_room(state: &State, app: &AppId, groups: &mut GroupEdits) {
    let path = app.as_str();
    let mut replaced: Vec<GroupId> = edits_below(groups, path).map(|(id, _)| id.clone()).collect();
    replaced.extend(state.groups_below(path).map(|group| group.id.clone()));
    let is_group = state.groups.contains_key(path) || groups.contains_key(path);
    replaced.extend(GroupId::parse(path).ok().filter(|_| is_group));
    groups.extend(replaced.into_iter().map(|id| (id, None)));
}

/// Drops the removal of each group in which an app or another group is left.
fn keep_used(target: &TargetApps<'_>, groups: &mut GroupEdits) {
    let removed = groups.iter().filter(|(_, group)| group.is_none()).map(|(id, _)| id.clone());
    // The groups in a group come after it, and are decided before it.
    for id in removed.collect::<Vec<_>>().into_iter().rev() {
        let is_removed = |group: &Group| matches!(groups.get(&group.id), Some(None));
        let is_used = target.apps_below(id.as_str()).next().is_some()
            || edits_below(groups, id.as_str()).any(|(_, group)| group.is_some())
            || target.state.groups_below(id.as_str()).any(|group| !is_removed(group));
        if is_used && !id.is_root() {
            groups.remove(&id);
        }
    }
}

/// Returns the changes of the groups in a group.
fn edits_below<'g>(
    groups: &'g GroupEdits,
    path: &str,
) -> impl Iterator<Item = (&'g GroupId, &'g Option<Arc<Group>>)> + use<'g> {
    let prefix = format!("{}/", path.trim_end_matches('/'));
    let from = groups.range::<str, _>((Bound::Excluded(prefix.as_str()), Bound::Unbounded));
    from.take_while(move |(id, _)| id.as_str().starts_with(&prefix))
}

/// Returns the groups that differ before and after a change, apart from its version, as they were before.
pub(in crate::apply) fn originals(state: &State, groups: &GroupEdits) -> GroupOriginals {
    let same = |before: &Group, after: &Group| {
        (&before.dependencies, before.enforce_role) == (&after.dependencies, after.enforce_role)
    };
    let changed = groups.iter().filter_map(|(id, after)| {
        let before = state.groups.get(id);
        let is_same = match (before, after) {
            (Some(before), Some(after)) => same(before, after),
            (before, after) => before.is_none() && after.is_none(),
        };
        (!is_same).then(|| (id.clone(), before.cloned()))
    });
    shared(changed)
}
