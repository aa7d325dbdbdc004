//! Orders apps by their dependencies in the state that a change leads to. Only apps that the changed ones
//! depend on are examined: a new cycle must contain a changed app, or an app in a group whose dependencies have
//! changed, since there was none before. So the cost grows with the change and its dependencies; that matters
//! because every master applies it while it applies nothing else.
//!
//! Dependencies can be added one small change at a time until a single app reaches millions of them. So none are
//! followed for a change that needs neither an order nor a search for cycles, and at most
//! [`DEPENDENCIES_FOLLOWED_MAX`] for any other.
//!
//! Pods depend on nothing, and nothing depends on them. They are deployed with the apps that have no dependencies.
//!
//! The steps of a deployment order only the apps that it changes. If the first deployment of an app was cancelled before its
//! step began, no step has the app any more. So the leader starts its first task only when [`State::awaited_dependency`] finds
//! nothing.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use base::ids::{AppId, GroupId, canonical_path};
use spec::app::App;

use super::deploy_checks::invalid;
use super::deploy_plan::ChangedApp;
use super::groups::GroupEdits;
use crate::limits::DEPENDENCIES_FOLLOWED_MAX;
use crate::model::{AppEntry, AppPhase, Group, RefusalReason, State, groups_around};
use crate::past::OldRule;

/// Number of apps that are examined to find the one for which another waits. A group may have many thousands, and as many may
/// depend on it. Deployments keep the order also beyond that.
const AWAITED_EXAMINED_MAX: usize = 100;
/// Number of dependencies that an app may have to wait for one of them outside of a deployment. The leader reads them again and
/// again.
const AWAITED_FOLLOWED_MAX: usize = 1_000;

/// The apps that exist after a change.
pub(in crate::apply) struct TargetApps<'a> {
    pub(in crate::apply) state: &'a State,
    /// The new definitions in order of their ids.
    pub(in crate::apply) put: Vec<&'a App>,
    removed: BTreeSet<&'a AppId>,
    /// Whether there is a new app, or one that depends on something that it did not depend on before.
    has_new_dependency: bool,
}

impl<'a> TargetApps<'a> {
    pub(in crate::apply) fn new(state: &'a State, changed: &'a [ChangedApp], removed: &'a [AppId]) -> Self {
        let mut put: Vec<&App> = changed.iter().map(|changed| &*changed.app).collect();
        put.sort_unstable_by_key(|app| app.id.as_str());
        let has_new_dependency = changed.iter().any(adds_dependency);
        Self { state, put, removed: removed.iter().collect(), has_new_dependency }
    }

    /// Returns the app with this id if the change puts it.
    pub(in crate::apply) fn put_app(&self, id: &str) -> Option<&'a App> {
        self.put.binary_search_by_key(&id, |app| app.id.as_str()).ok().map(|at| self.put[at])
    }

    pub(in crate::apply) fn app(&self, id: &str) -> Option<&'a App> {
        let kept = || {
            self.state.app_by_path(id).map(|entry| &*entry.app).filter(|app| !self.removed.contains(&app.id))
        };
        self.put_app(id).or_else(kept)
    }

    /// Returns all apps below a group.
    pub(in crate::apply) fn apps_below(&self, path: &str) -> impl Iterator<Item = &'a App> {
        let first = format!("{}/", path.trim_end_matches('/'));
        let start = self.put.partition_point(|app| app.id.as_str() < first.as_str());
        let put = self.put[start..].iter().copied().take_while(move |app| app.id.is_below(path));
        let kept = self.state.apps_below(path).map(|entry| &*entry.app);
        kept.filter(move |app| self.is_kept(&app.id)).chain(put)
    }

    /// Whether the change neither puts nor removes an app.
    pub(in crate::apply) fn is_kept(&self, app: &AppId) -> bool {
        !self.removed.contains(app) && self.put_app(app.as_str()).is_none()
    }
}

/// The dependencies between the apps that exist after a change.
pub(in crate::apply) struct DependencyGraph<'a> {
    target: &'a TargetApps<'a>,
    groups: &'a GroupEdits,
}

/// The key of a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum DependencyKey<'a> {
    /// An app, or a group that stands for every app below it. A path that does not exist is a group without apps.
    Path(Cow<'a, str>),
    /// What a group and the groups around it depend on. All apps in it depend on this node.
    Inherited(&'a str),
}

impl<'a> DependencyGraph<'a> {
    pub(in crate::apply) fn new(target: &'a TargetApps<'a>, groups: &'a GroupEdits) -> Self {
        Self { target, groups }
    }

    /// Returns the height of every changed app: 1 plus the height of the highest app that it depends on. The map is
    /// empty if the apps need no order. Refuses a cycle, and apps that depend on too many others.
    pub(in crate::apply) fn heights(&self) -> Result<BTreeMap<&'a str, usize>, RefusalReason> {
        let (put, changed) = (&self.target.put, self.changed_groups());
        let is_limited = !self.target.state.follows(OldRule::UnlimitedDependencies);
        if is_limited && changed.is_empty() && put.len() == 1 && !self.target.has_new_dependency {
            return Ok(BTreeMap::new());
        }
        let mut inherited = InheritedOf::new(self);
        let depends =
            |app: &&'a App| !app.dependencies.is_empty() || inherited.find(app.id.as_str()).is_some();
        if changed.is_empty() && !put.iter().any(depends) {
            return Ok(BTreeMap::new());
        }
        let followed_max = if is_limited { DEPENDENCIES_FOLLOWED_MAX } else { usize::MAX };
        let nodes = self.reachable(&changed, followed_max).ok_or_else(too_many_dependencies)?;
        let heights = heights(&nodes).ok_or_else(cyclic)?;
        Ok(put
            .iter()
            .map(|app| app.id.as_str())
            .zip(heights.into_iter().map(|height| height.max(1)))
            .collect())
    }

    /// Returns the groups that have other dependencies than before.
    fn changed_groups(&self) -> Vec<&'a GroupId> {
        let before =
            |group: &Group| self.target.state.groups.get(&group.id).map(|before| &before.dependencies);
        let dependent = self.groups.values().flatten().filter(|group| !group.dependencies.is_empty());
        dependent.filter(|group| before(group) != Some(&group.dependencies)).map(|group| &group.id).collect()
    }

    /// Returns the changed apps in order, then the groups `changed`, then everything that they depend on; `None` if these are
    /// more than `left` dependencies, where each app of a group counts as one.
    fn reachable(&self, changed: &[&'a GroupId], mut left: usize) -> Option<Vec<DependencyNode>> {
        let mut inherited = InheritedOf::new(self);
        let apps = self.target.put.iter().map(|app| app.id.as_str());
        let starts = apps.chain(changed.iter().map(|group| group.as_str()));
        let mut keys: Vec<DependencyKey<'a>> =
            starts.map(|path| DependencyKey::Path(Cow::Borrowed(path))).collect();
        // Only searched, so that the order of the hash map has no effect.
        let mut numbers: HashMap<DependencyKey<'a>, usize> = keys.iter().cloned().zip(0..).collect();
        let mut nodes: Vec<DependencyNode> = Vec::new();
        while let Some(key) = keys.get(nodes.len()).cloned() {
            let (mut node, dependencies) = match key {
                DependencyKey::Path(path) => self.node(&path, &mut inherited, &mut left)?,
                DependencyKey::Inherited(group) => {
                    (DependencyNode::default(), self.inherited_by(group, &mut left)?)
                }
            };
            for on in dependencies {
                let next = keys.len();
                node.dependencies.push(*numbers.entry(on).or_insert_with_key(|on| {
                    keys.push(on.clone());
                    next
                }));
            }
            nodes.push(node);
        }
        Some(nodes)
    }

    /// Returns an app and its dependencies, or a group and the apps below it that have dependencies themselves.
    /// Subtracts what it has read from `left`, and returns `None` if that is not enough.
    fn node(
        &self,
        path: &str,
        inherited: &mut InheritedOf<'_, 'a>,
        left: &mut usize,
    ) -> Option<(DependencyNode, Vec<DependencyKey<'a>>)> {
        if let Some(app) = self.target.app(path) {
            if app.is_pod() {
                return Some((DependencyNode::default(), Vec::new()));
            }
            *left = left.checked_sub(app.dependencies.len())?;
            let named = app.dependencies.iter().filter_map(|path| canonical_path(path).ok());
            let named = named.map(DependencyKey::Path);
            let inherited = inherited.find(app.id.as_str()).map(DependencyKey::Inherited);
            let has_own_step =
                app.dependency_conditions.is_none() || app.dependencies.is_empty() || inherited.is_some();
            let node = DependencyNode { has_own_step, ..DependencyNode::default() };
            return Some((node, named.chain(inherited).collect()));
        }
        let (mut node, mut dependent) = (DependencyNode::default(), Vec::new());
        for app in self.target.apps_below(path).filter(|app| !app.is_pod()) {
            *left = left.checked_sub(1)?;
            if app.dependencies.is_empty() && inherited.find(app.id.as_str()).is_none() {
                node.leaf_height = 1;
            } else {
                dependent.push(DependencyKey::Path(Cow::Borrowed(app.id.as_str())));
            }
        }
        Some((node, dependent))
    }

    /// Returns what the apps in `group` depend on because of it and the groups around it. A group can depend on
    /// groups only: the id of an app has no effect (marathon.md section 2c). Counts them as [`Self::node`] does.
    fn inherited_by(&self, group: &'a str, left: &mut usize) -> Option<Vec<DependencyKey<'a>>> {
        *left = left.checked_sub(self.dependencies_of(group).len())?;
        let own = self.dependencies_of(group).iter().filter(|on| self.target.app(on.as_str()).is_none());
        let own = own.map(|on| DependencyKey::Path(Cow::Borrowed(on.as_str())));
        Some(own.chain(self.dependent_group(group).map(DependencyKey::Inherited)).collect())
    }

    /// Returns the apps and groups that an app depends on, itself or because of the groups around it; `None` if they are more
    /// than [`AWAITED_FOLLOWED_MAX`].
    fn direct(&self, app: &str) -> Option<Vec<Cow<'a, str>>> {
        let mut left = AWAITED_FOLLOWED_MAX;
        let (_, mut keys) = self.node(app, &mut InheritedOf::new(self), &mut left)?;
        let mut paths = Vec::new();
        while let Some(key) = keys.pop() {
            match key {
                DependencyKey::Path(path) => paths.push(path),
                DependencyKey::Inherited(group) => keys.extend(self.inherited_by(group, &mut left)?),
            }
        }
        Some(paths)
    }

    fn dependencies_of(&self, group: &str) -> &'a [GroupId] {
        match self.groups.get(group) {
            Some(edited) => edited.as_ref().map_or(&[][..], |group| &group.dependencies[..]),
            None => self.target.state.groups.get(group).map_or(&[][..], |group| &group.dependencies[..]),
        }
    }

    /// Returns the innermost group around a path that has dependencies.
    fn dependent_group(&self, path: &'a str) -> Option<&'a str> {
        let root = (path != "/").then_some("/");
        let around = root.into_iter().chain(groups_around(path));
        around.filter(|group| !self.dependencies_of(group).is_empty()).last()
    }
}

impl State {
    /// Returns an app that has to run before the first task of this one starts; `None` if there is none. `None` also if this
    /// app has had a task, since then it runs whatever becomes of its dependencies, and while a deployment changes it, since
    /// the steps of that have the order.
    pub fn awaited_dependency(&self, entry: &AppEntry) -> Option<&Arc<AppEntry>> {
        if !entry.has_never_started() || self.deployment_of(&entry.app.id).is_some() {
            return None;
        }
        if entry.app.dependency_conditions.is_some() {
            return self.unmet_dependency(entry);
        }
        let (target, groups) = (TargetApps::new(self, &[], &[]), GroupEdits::new());
        let paths = DependencyGraph::new(&target, &groups).direct(entry.app.id.as_str())?;
        let apps =
            paths.iter().flat_map(|path| self.app_by_path(path).into_iter().chain(self.apps_below(path)));
        apps.take(AWAITED_EXAMINED_MAX)
            .find(|dependency| !dependency.app.is_pod() && self.is_awaited(dependency))
    }

    /// Whether others have to wait for the app: it has never had all its tasks, or none of them serves now.
    fn is_awaited(&self, dependency: &AppEntry) -> bool {
        if dependency.app.run_to_completion {
            return dependency.awaits_completion();
        }
        if dependency.stable_version.is_none()
            && let AppPhase::Paused(deployment) = self.phase(&dependency.app.id)
            && deployment.is_stopped()
        {
            // It starts nothing before a person decides.
            return false;
        }
        let (serving, wanted) =
            (self.serving_now(dependency), self.effective_definition(dependency).instances as usize);
        let serving = serving + dependency.finished().succeeded as usize;
        serving < wanted && (serving == 0 || dependency.stable_version.is_none())
    }
}

/// Whether the app is new, so that it may be the first one with the dependencies of its group, or depends on something
/// that it did not depend on before.
fn adds_dependency(changed: &ChangedApp) -> bool {
    let Some(original) = changed.original() else { return true };
    if changed.app.dependencies == original.dependencies {
        return false;
    }
    let before: BTreeSet<&String> = original.dependencies.iter().collect();
    !changed.app.dependencies.iter().all(|path| before.contains(path))
}

fn cyclic() -> RefusalReason {
    invalid("Dependency graph has cyclic dependencies.")
}

fn too_many_dependencies() -> RefusalReason {
    invalid(format!(
        "The apps of this change have more than {DEPENDENCIES_FOLLOWED_MAX} dependencies, with those of the apps that \
         they depend on: change fewer apps at once, or remove dependencies"
    ))
}

/// Finds the group whose dependencies an app inherits. Apps are asked for in their order, so most are in the same group
/// as the one before.
struct InheritedOf<'g, 'a> {
    graph: &'g DependencyGraph<'a>,
    last: Option<(&'a str, Option<&'a str>)>,
}

impl<'g, 'a> InheritedOf<'g, 'a> {
    fn new(graph: &'g DependencyGraph<'a>) -> Self {
        Self { graph, last: None }
    }

    fn find(&mut self, app: &'a str) -> Option<&'a str> {
        let parent = &app[..app.rfind('/').unwrap_or_default()];
        match self.last {
            Some((last, found)) if last == parent => found,
            _ => {
                let found = self.graph.dependent_group(app);
                self.last = Some((parent, found));
                found
            }
        }
    }
}

/// A node of the dependency graph.
#[derive(Clone, Debug, Default)]
struct DependencyNode {
    /// Whether it is an app that comes a step after its dependencies.
    has_own_step: bool,
    /// Numbers of the nodes that this one depends on.
    dependencies: Vec<usize>,
    /// Height of the apps in a group that have no dependencies: 1 if there are any. They get no nodes, since
    /// a large group has many.
    leaf_height: usize,
}

/// Returns the height of each node, starting with those that depend on nothing; `None` if there is a cycle.
fn heights(nodes: &[DependencyNode]) -> Option<Vec<usize>> {
    let mut dependents = vec![Vec::new(); nodes.len()];
    for (number, node) in nodes.iter().enumerate() {
        node.dependencies.iter().for_each(|on| dependents[*on].push(number));
    }
    let mut unresolved: Vec<usize> = nodes.iter().map(|node| node.dependencies.len()).collect();
    let mut ready: Vec<usize> = (0..nodes.len()).filter(|number| unresolved[*number] == 0).collect();
    let mut heights: Vec<usize> = nodes.iter().map(|node| node.leaf_height).collect();
    let mut resolved = 0;
    while let Some(number) = ready.pop() {
        resolved += 1;
        heights[number] += usize::from(nodes[number].has_own_step);
        for &dependent in &dependents[number] {
            heights[dependent] = heights[dependent].max(heights[number]);
            unresolved[dependent] -= 1;
            if unresolved[dependent] == 0 {
                ready.push(dependent);
            }
        }
    }
    (resolved == nodes.len()).then_some(heights)
}
