//! The documents of groups (marathon.md section 1.4): a tree of groups and apps, or a request to scale all apps of a
//! group or to return it to an earlier version.
//!
//! The document says what is to be there. What has to be removed for that depends on what exists, so it is
//! determined when the change is applied.

use std::collections::BTreeMap;

use base::ids::GroupId;
use base::time::Timestamp;
use serde_json::Value;

use super::context::DocumentContext;
use super::model::App;
use super::pattern::PatternSet;
use super::read::group::{RawGroup, group, unknown_fields_of_group};
use super::{invalid, validate};
use crate::limits::{APPS_PER_CHANGE_MAX, DEPENDENCIES_MAX, ID_BYTES_MAX};
use crate::validation::features::Features;
use crate::validation::violation::{OTHER_ERRORS_MESSAGE, Violation, Violations};

/// The change that a document requests.
#[derive(Clone, Debug, PartialEq)]
pub enum GroupUpdate {
    /// Return the group to how it was in this version of the root.
    RollBack(Timestamp),
    /// Multiply the number of instances of all apps in the group.
    Scale(f64),
    /// Create and change groups and apps.
    Define(GroupTree),
}

/// The groups and apps that a document defines.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct GroupTree {
    /// The groups, each before those inside it.
    pub groups: Vec<GroupDefinition>,
    /// The apps of all these groups.
    pub apps: Vec<App>,
}

/// Most misleading fields that are looked for. Each becomes a header of the response.
const MISLEADING_FIELDS_MAX: usize = 16;

/// What a document says of one group. Log entries contain it, so new fields get the next tag ([`base::tagged`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupDefinition {
    /// The group.
    pub id: GroupId,
    /// The groups and apps that all apps of the group depend on; `None` if they stay as they are.
    pub dependencies: Option<Vec<GroupId>>,
    /// Whether all apps of the group must have its name as their role; `None` if that stays as it is.
    pub enforce_role: Option<bool>,
    /// Whether apps that are directly in the group, and that the document does not name, are removed.
    pub replaces_apps: bool,
    /// Whether groups that are directly in the group, and that the document does not name, are removed.
    pub replaces_groups: bool,
}

base::tagged_fields!(GroupDefinition {
    1 id;
    2 dependencies = None;
    3 enforce_role = None;
    4 replaces_apps = false;
    5 replaces_groups = false;
});
base::serde_as_tagged_fields!(GroupDefinition);

impl GroupDefinition {
    /// Returns the definition of a group of which nothing changes but that it exists.
    pub fn of(id: GroupId) -> Self {
        Self { id, dependencies: None, enforce_role: None, replaces_apps: false, replaces_groups: false }
    }
}

/// What happens to what exists and is not named by a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unnamed {
    /// As in Marathon: where a group has `apps` or `groups`, others are removed; `enforceRole` gets its default.
    Replaced,
    /// All of it stays.
    Kept,
}

/// A document whose shape was checked.
#[derive(Clone, Debug)]
pub struct GroupDocument(RawGroup);

/// Returns the fields of a document that have no effect, as [`super::unknown_fields`] does for apps.
pub fn unknown_fields(document: &Value) -> Vec<Violation> {
    unknown_fields_of_group(document)
}

/// Returns the fields of the apps in a document that do something else than they seem to, as [`super::misleading_fields`]
/// does. Their paths begin with the id of the app, relative to the group of the document.
pub fn misleading_fields(document: &Value) -> Vec<Violation> {
    let elements = |field: &str| document.get(field).and_then(Value::as_array).into_iter().flatten();
    let below = |element: &Value| {
        // An id may be a whole path, which ends with the name in this group.
        let id = element.get("id").and_then(Value::as_str).unwrap_or("?").trim_end_matches('/');
        let name = id.rsplit('/').next().unwrap_or(id);
        // The document is not checked yet, and each field inside gets the name.
        let name = name[..name.floor_char_boundary(ID_BYTES_MAX)].to_owned();
        move |found: Violation| Violation::new(format!("/{name}{}", found.path), found.message)
    };
    let apps =
        elements("apps").flat_map(|app| super::misleading_fields(app, || None).into_iter().map(below(app)));
    let groups = elements("groups").flat_map(|group| misleading_fields(group).into_iter().map(below(group)));
    let message = "has no effect in the document of a group: `clusterctl` takes pods in \"apps\"";
    let pods = elements("pods").next().map(|_| Violation::new("/pods", message));
    pods.into_iter().chain(apps).chain(groups).take(MISLEADING_FIELDS_MAX).collect()
}

/// Whether a document describes a group, and not an app: it has a field that only groups have, or none that only apps
/// have.
pub fn is_group(document: &Value) -> bool {
    const ONLY_GROUPS: [&str; 4] = ["apps", "groups", "enforceRole", "scaleBy"];
    const BOTH: [&str; 4] = ["id", "dependencies", "pods", "version"];
    let Some(fields) = document.as_object() else { return false };
    let has = |names: &[&str]| fields.keys().any(|name| names.contains(&name.as_str()));
    has(&ONLY_GROUPS) || fields.keys().all(|name| BOTH.contains(&name.as_str()))
}

impl GroupDocument {
    /// Parses a document.
    pub fn parse(document: &Value) -> Result<Self, Violations> {
        group(document).map(Self)
    }

    /// Returns the group that the document is about: the one that its `id` names in the group `address`, or that
    /// group itself.
    pub fn target(&self, address: &GroupId) -> Result<GroupId, Violations> {
        let id = self.0.id.as_deref().unwrap_or_default();
        let target = address.join(id).map_err(|error| invalid("/id", error.to_string()))?;
        Violations::check(validate::group_id("/", target.as_str()))?;
        Ok(target)
    }

    /// Normalises and validates the document for the group `target`.
    pub fn resolve(
        &self,
        target: &GroupId,
        unnamed: Unnamed,
        context: &dyn DocumentContext,
    ) -> Result<GroupUpdate, Violations> {
        let count = count(&self.0);
        if count > APPS_PER_CHANGE_MAX {
            let message = "apps and groups can be changed by one request: split the request";
            return Err(invalid("/", format!("at most {APPS_PER_CHANGE_MAX} {message}")));
        }
        let with_roles = EnforcedRoles { context, enforcing: enforcing_groups(&self.0, target, unnamed) };
        let mut resolver = Resolver {
            context: &with_roles,
            before: context,
            unnamed,
            changes_apps: changes_apps(&self.0),
            patterns: PatternSet::default(),
            tree: GroupTree::default(),
            found: Vec::new(),
        };
        resolver.add(&self.0, target, "")?;
        Violations::check(resolver.found)?;
        Ok(match (self.0.version, self.0.scale_by) {
            (Some(version), _) => GroupUpdate::RollBack(version),
            (None, Some(factor)) => GroupUpdate::Scale(factor),
            (None, None) => GroupUpdate::Define(resolver.tree),
        })
    }
}

/// Returns the number of apps and groups of a document.
fn count(group: &RawGroup) -> usize {
    let nested: usize = group.groups.iter().flatten().map(count).sum();
    1 + group.apps.as_ref().map_or(0, Vec::len) + nested
}

/// Whether a document changes apps, whatever they are.
fn changes_apps(group: &RawGroup) -> bool {
    let is_request = group.version.is_some() || group.scale_by.is_some();
    is_request || group.apps.is_some() || group.groups.iter().flatten().any(changes_apps)
}

/// Returns the top-level groups of a document, and whether they enforce their role from now on.
fn enforcing_groups(group: &RawGroup, target: &GroupId, unnamed: Unnamed) -> BTreeMap<GroupId, bool> {
    let nested = group.groups.iter().flatten();
    let nested = nested.filter_map(|group| Some((target.join(group.id.as_deref()?).ok()?, group)));
    let all = std::iter::once((target.clone(), group)).chain(nested);
    let top_level = all.filter(|(id, _)| id.is_top_level());
    top_level.filter_map(|(id, group)| Some((id, enforced(group, unnamed)?))).collect()
}

/// Returns whether a top-level group enforces its role from now on; `None` if that stays as it is.
fn enforced(group: &RawGroup, unnamed: Unnamed) -> Option<bool> {
    group.enforce_role.or((unnamed == Unnamed::Replaced).then_some(false))
}

/// The cluster as documents find it, with the roles that they enforce.
pub struct EnforcedRoles<'a> {
    context: &'a dyn DocumentContext,
    enforcing: BTreeMap<GroupId, bool>,
}

impl<'a> EnforcedRoles<'a> {
    /// Adds the roles that the groups among `documents` enforce, so that apps in other documents get them too. Invalid
    /// documents enforce none; what is wrong with them is found when they are resolved.
    pub fn of_all(documents: &[Value], context: &'a dyn DocumentContext) -> Self {
        let groups = documents.iter().filter(|document| is_group(document));
        let enforcing = groups.filter_map(|document| {
            let group = GroupDocument::parse(document).ok()?;
            let target = group.target(&GroupId::root()).ok()?;
            Some(enforcing_groups(&group.0, &target, Unnamed::Kept))
        });
        Self { context, enforcing: enforcing.flatten().collect() }
    }
}

impl DocumentContext for EnforcedRoles<'_> {
    fn features(&self) -> &Features {
        self.context.features()
    }

    fn app(&self, id: &str) -> Option<&App> {
        self.context.app(id)
    }

    fn enforces_role(&self, group: &str) -> Option<bool> {
        self.enforcing.get(group).copied().or_else(|| self.context.enforces_role(group))
    }

    fn keeps_instances(&self) -> bool {
        self.context.keeps_instances()
    }

    fn keeps_extensions(&self) -> bool {
        self.context.keeps_extensions()
    }

    fn pushed_image(&self, id: &str, name: &str) -> Option<base::ids::TreeId> {
        self.context.pushed_image(id, name)
    }

    fn takes_pods(&self) -> bool {
        self.context.takes_pods()
    }
}

/// Collects the groups and apps of a document and what is wrong with their places in it.
struct Resolver<'a> {
    context: &'a dyn DocumentContext,
    /// The cluster without the document.
    before: &'a dyn DocumentContext,
    unnamed: Unnamed,
    changes_apps: bool,
    patterns: PatternSet,
    tree: GroupTree,
    found: Vec<Violation>,
}

impl Resolver<'_> {
    /// Adds the group `id`, which is at the path `at` of the document, and everything in it. An invalid app ends it, as
    /// in Marathon; all other errors are collected.
    fn add(&mut self, raw: &RawGroup, id: &GroupId, at: &str) -> Result<(), Violations> {
        let dependencies = self.dependencies(raw, id, at);
        self.check_alone(raw, at);
        self.check_role(raw, id, at);
        let replaces = self.unnamed == Unnamed::Replaced;
        self.tree.groups.push(GroupDefinition {
            id: id.clone(),
            dependencies,
            enforce_role: enforced(raw, self.unnamed).filter(|_| id.is_top_level()),
            replaces_apps: replaces && raw.apps.is_some(),
            replaces_groups: replaces && raw.groups.is_some(),
        });
        for (n, raw) in raw.apps.iter().flatten().enumerate() {
            let at = format!("{at}/apps({n})");
            let app = super::define(raw.clone(), id.as_str(), self.context).map_err(|mut violations| {
                violations.list.push(Violation::new(&at, OTHER_ERRORS_MESSAGE));
                violations
            })?;
            if raw.constraints.is_some() {
                self.patterns.add(&app);
                self.patterns.check_size().map_err(|message| invalid("/", message))?;
            }
            self.check_child(GroupId::of_app(&app.id) == *id, id, &at);
            self.tree.apps.push(app);
        }
        for (n, raw) in raw.groups.iter().flatten().enumerate() {
            let at = format!("{at}/groups({n})");
            let nested = id.join(raw.id.as_deref().unwrap_or_default());
            let nested = nested.map_err(|error| invalid(format!("{at}/id"), error.to_string()))?;
            self.found.extend(validate::group_id(&format!("{at}/id"), nested.as_str()));
            self.check_child(nested.parent().as_ref() == Some(id), id, &at);
            // The ids and errors of everything inside would repeat it.
            if nested.as_str().len() > ID_BYTES_MAX {
                continue;
            }
            self.add(raw, &nested, &at)?;
        }
        Ok(())
    }

    /// Returns the dependencies as absolute ids.
    fn dependencies(&mut self, raw: &RawGroup, id: &GroupId, at: &str) -> Option<Vec<GroupId>> {
        let (given, at) = (raw.dependencies.as_deref()?, format!("{at}/dependencies"));
        // They are refused, and absolute they could take far more memory than the document.
        if given.len() > DEPENDENCIES_MAX {
            self.found.extend(validate::group_dependencies(&at, given));
            return None;
        }
        let absolute = |path: &String| id.join(path).map_or_else(|_| path.clone(), |id| id.to_string());
        let paths: Vec<String> = given.iter().map(absolute).collect();
        self.found.extend(validate::group_dependencies(&at, &paths));
        let mut ids: Vec<GroupId> = paths.iter().filter_map(|path| GroupId::parse(path).ok()).collect();
        ids.sort();
        ids.dedup();
        Some(ids)
    }

    fn check_child(&mut self, is_child: bool, group: &GroupId, at: &str) {
        if !is_child {
            let message = format!("Identifier is not child of '{group}'");
            self.found.push(Violation::new(format!("{at}/id"), message));
        }
    }

    /// Checks that `version` and `scaleBy` have no other fields beside them.
    fn check_alone(&mut self, raw: &RawGroup, at: &str) {
        let version = RawGroup { version: raw.version, ..RawGroup::default() };
        let scale_by = RawGroup { scale_by: raw.scale_by, ..RawGroup::default() };
        for (is_given, alone, name) in
            [(raw.version.is_some(), version, "version"), (raw.scale_by.is_some(), scale_by, "scaleBy")]
        {
            if is_given && *raw != alone {
                let message = "not allowed in conjunction with other properties.";
                self.found.push(Violation::new(format!("{at}/{name}"), message));
            }
        }
    }

    /// Checks `enforceRole`. Apps and the role that they must have cannot change together. A document without an `id`
    /// is not checked, as in Marathon.
    fn check_role(&mut self, raw: &RawGroup, id: &GroupId, at: &str) {
        let at = format!("{at}/enforceRole");
        if !id.is_root() && !id.is_top_level() {
            if raw.enforce_role == Some(true) {
                let message = "enforceRole can only be set for top-level groups, and";
                self.found.push(Violation::new(at, format!("{message} {id} is not top-level")));
            }
            return;
        }
        let (before, after) = (self.before.enforces_role(id.as_str()), enforced(raw, self.unnamed));
        let changes = before.zip(after).is_some_and(|(before, after)| before != after);
        if changes && self.changes_apps && raw.id.is_some() && id.is_top_level() {
            let message = "enforceRole cannot be modified in a request that adds, removes or modifies services; \
                           please make these changes in separate requests.";
            self.found.push(Violation::new(&at, message));
            if raw.enforce_role.is_none() {
                let hint =
                    "the group enforces its role, and a document without this field ends that: write `true`";
                self.found.push(Violation::new(at, hint));
            }
        }
    }
}
