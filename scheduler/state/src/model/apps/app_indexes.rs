//! Indexes of the definitions of all apps. A change finds in them what its apps have in common with others. A search of all
//! apps would take longer the more there are, and a master applies nothing else meanwhile.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::ids::{AppId, GroupId};
use imbl::OrdSet;
use imbl::ordset::DiffItem;
use spec::app::{App, Volume};

use crate::model::State;

/// The apps that have each name. There is an element for each pair of both, since thousands of apps may have the same name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AppsByName(OrdSet<NamedApp>);

/// A name, and an app that has it. `None` comes before all apps, and is only looked up.
type NamedApp = (Arc<str>, Option<AppId>);

impl AppsByName {
    /// Returns the apps with this name, in order of their ids.
    pub fn get<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a AppId> + use<'a> {
        let first: NamedApp = (name.into(), None);
        let name = first.0.clone();
        let apps = self.0.range(first..).take_while(move |(other, _)| *other == name);
        apps.filter_map(|(_, app)| app.as_ref())
    }

    fn insert(&mut self, name: &str, app: &AppId) {
        self.0.insert((name.into(), Some(app.clone())));
    }

    fn remove(&mut self, name: &str, app: &AppId) {
        let named: NamedApp = (name.into(), Some(app.clone()));
        self.0.remove(&named);
    }

    /// Returns the part with the apps of a group, given what was `visible` `earlier`.
    pub(crate) fn visible_after(&self, earlier: &Self, mut visible: Self, group: &GroupId) -> Self {
        let is_inside = |app: &AppId| group.contains(app.as_str());
        for difference in earlier.0.diff(&self.0) {
            match difference {
                DiffItem::Add(named) if named.1.as_ref().is_some_and(is_inside) => {
                    visible.0.insert(named.clone());
                }
                DiffItem::Remove(named) if visible.0.contains(named) => {
                    visible.0.remove(named);
                }
                DiffItem::Add(_) | DiffItem::Remove(_) => {}
            }
        }
        visible
    }

    /// Whether both are one and the same, which is known without reading them.
    pub(crate) fn ptr_eq(&self, other: &Self) -> bool {
        self.0.ptr_eq(&other.0)
    }
}

/// Returns the DNS name that all tasks of an app share: `api-shop` for `/shop/api`. Apps that differ in it have no other
/// name in common, either ([`spec::dns::names`]).
fn dns_name(app: &AppId) -> String {
    spec::dns::names::host_names(app).next().unwrap_or_default()
}

impl State {
    /// Updates all indexes for an app that is created, changed or removed. `before` and `after` are its definitions, `None`
    /// while it does not exist.
    pub(crate) fn index_app(&mut self, before: Option<&App>, after: Option<&App>) {
        self.index_service_ports(before, after);
        self.index_volumes(before, after);
        self.index_shared_volumes(before, after);
        self.index_use(before, after);
        match (before, after) {
            (None, Some(App { id, .. })) => self.apps_by_dns_name.insert(&dns_name(id), id),
            (Some(App { id, .. }), None) => self.apps_by_dns_name.remove(&dns_name(id), id),
            // The name follows from the id, which stays.
            _ => {}
        }
    }

    fn index_volumes(&mut self, before: Option<&App>, after: Option<&App>) {
        if before.into_iter().flat_map(exclusive_volumes).eq(after.into_iter().flat_map(exclusive_volumes)) {
            return;
        }
        if let Some(app) = before {
            exclusive_volumes(app).for_each(|name| self.apps_by_volume.remove(name, &app.id));
        }
        if let Some(app) = after {
            exclusive_volumes(app).for_each(|name| self.apps_by_volume.insert(name, &app.id));
        }
    }

    fn index_shared_volumes(&mut self, before: Option<&App>, after: Option<&App>) {
        let Some(App { id: app, .. }) = before.or(after) else { return };
        let [before, after] = [before, after].map(|app| app.map(App::shared_volume_ids).unwrap_or_default());
        before.difference(&after).for_each(|id| self.apps_by_shared_volume.remove(id, app));
        after.difference(&before).for_each(|id| self.apps_by_shared_volume.insert(id, app));
    }

    /// Returns each DNS name that one of `apps` has and another app as well, with both, in order of the other apps: `/shop/api`
    /// and `/api-shop` have the name `api-shop`.
    pub fn apps_with_one_name<'a>(&'a self, apps: &'a [AppId]) -> Vec<(String, &'a AppId, &'a AppId)> {
        let names: BTreeMap<String, &AppId> = apps.iter().map(|app| (dns_name(app), app)).collect();
        let shared = names.into_iter().flat_map(|(name, app)| {
            let others = self.apps_by_dns_name.get(&name).filter(move |other| *other != app);
            others.map(move |other| (name.clone(), app, other))
        });
        let mut shared: Vec<_> = shared.collect();
        shared.sort_unstable_by_key(|(_, _, other)| *other);
        shared
    }
}

/// Returns the names of the volumes that no other app may use.
pub(crate) fn exclusive_volumes(app: &App) -> impl Iterator<Item = &str> {
    let volumes = app.container.iter().flat_map(|container| &container.volumes);
    volumes.filter_map(|volume| match volume {
        Volume::External { external, .. } if external.is_exclusive() => external.name.as_deref(),
        _ => None,
    })
}
