//! Finds the apps and runs whose rows in the tables of agents may differ between two states.
//!
//! The states share what has not changed, so comparing their maps costs as much as reading the events between them. Unlike
//! events, it cannot lag, and covers policies, certificates and addresses.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{AppId, Owner};
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use mutants::Mutant;

use crate::model::traffic::route_owners::top_level_group;
use crate::{AddressName, Agent, RoutingScope, State};

/// What has to be derived again.
#[derive(Debug, Default)]
pub struct TableChanges {
    /// The apps and runs.
    pub owners: BTreeSet<Owner>,
    /// Whether [`State::network_update`] may have another result.
    pub concerns_addresses: bool,
    /// Whether [`State::network_machines`] may have another result, other than by the tasks of absent machines.
    pub concerns_machines: bool,
    /// Whether [`State::firewall_table`] may have another result.
    pub concerns_firewall: bool,
}

/// Returns the keys whose values differ between two versions of a map, at the cost of the differences.
pub fn changed_keys<'a, K: Ord, V: PartialEq>(
    before: &'a OrdMap<K, V>,
    now: &'a OrdMap<K, V>,
) -> impl Iterator<Item = &'a K> {
    before.diff(now).map(|change| match change {
        DiffItem::Add(key, _) | DiffItem::Remove(key, _) | DiffItem::Update { new: (key, _), .. } => key,
    })
}

impl State {
    /// Returns what has changed since an earlier state.
    pub fn table_changes(&self, before: &Self, scope: RoutingScope) -> TableChanges {
        let mut owners = BTreeSet::new();
        let definition = |state: &Self, app| state.app(app).map(|entry| Arc::as_ptr(&entry.app));
        let apps = changed_keys(&before.apps, &self.apps);
        owners.extend(
            apps.filter(|app| definition(before, *app) != definition(self, *app)).cloned().map(Owner::App),
        );
        let asked = |state: &Self, id: &AppId| {
            let app = &state.app(id)?.app;
            let replicas = AddressName::of_replicas(app).next().map(|_| (app.instances, app.members));
            Some((Vec::from_iter(AddressName::of(app)), replicas))
        };
        let mut concerns_machines = before.network != self.network || before.trust != self.trust;
        let mut concerns_addresses = concerns_machines
            || owners
                .iter()
                .any(|owner| matches!(owner, Owner::App(id) if asked(before, id) != asked(self, id)));
        owners.extend(changed_keys(&before.tasks, &self.tasks).map(|task| task.instance.owner.clone()));
        let has_other_openings = before.access.openings != self.access.openings;
        let mut concerns_firewall = concerns_machines
            || before.masters != self.masters
            || has_other_openings && !mutants::is_enabled(Mutant::StaleOpenings);
        for id in changed_keys(&before.agents, &self.agents) {
            let is_silent = |agent: &Agent| agent.names_withdrawn && !mutants::is_enabled(Mutant::StaleRows);
            let read = |state: &Self| {
                state.agents.get(id).map(|agent| (agent.info.clone(), agent.presence, is_silent(agent)))
            };
            if read(before) != read(self) {
                (concerns_addresses, concerns_machines, concerns_firewall) = (true, true, true);
                owners.extend(self.tasks_on(id).map(|task| task.id.instance.owner.clone()));
            }
        }
        let settings = |state: &Self| state.network.as_ref().map(|network| network.settings);
        if settings(before) != settings(self) || before.access.policies != self.access.policies {
            owners.extend(self.apps.keys().cloned().map(Owner::App));
            owners.extend(self.tasks.keys().map(|task| task.instance.owner.clone()));
        }
        if let (Some(earlier), Some(network)) = (&before.network, &self.network)
            && earlier.addresses != network.addresses
        {
            let names: BTreeSet<_> = changed_keys(&earlier.addresses, &network.addresses).collect();
            let named = self.definitions().filter(|app| {
                AddressName::of(app).chain(AddressName::of_replicas(app)).any(|name| names.contains(&name))
            });
            owners.extend(named.map(|app| Owner::App(app.id.clone())));
        }
        // One app's route can take the place of another's.
        let hosts: BTreeSet<&str> =
            changed_keys(&before.certificates.hosts, &self.certificates.hosts).map(|host| &**host).collect();
        // A change of its segments is enough to take an app out of a Traefik's reach.
        let is_left = |state: &Self, app| {
            state.app(app).is_some_and(|entry| state.leaves_labels_to_traefik(&entry.app))
        };
        let concerns_all = changed_keys(&before.apps, &self.apps)
            .any(|app| is_left(before, app) != is_left(self, app))
            || before.masters != self.masters
            || before.certificates.ingress != self.certificates.ingress;
        if concerns_all || !hosts.is_empty() || !before.routing.ptr_eq(&self.routing) {
            concerns_machines = true;
            let affected = self.routing.affected(&before.routing, hosts.iter().copied());
            let affected = affected.filter(|_| !concerns_all && scope == RoutingScope::Declared);
            for app in affected.unwrap_or_else(|| self.routed_apps(scope)) {
                let routes = self.routes_of(app, scope);
                let mut served = routes.iter().filter_map(|status| status.route.address.host());
                if served.any(|host| {
                    hosts.contains(host) || hosts.contains(crate::model::wildcard_of(host).as_str())
                }) || routes != before.routes_of(app, scope)
                {
                    owners.insert(Owner::App(app.clone()));
                }
            }
        }
        if before.ingress_pages != self.ingress_pages && !mutants::is_enabled(Mutant::StaleMaintenance) {
            let apps = self.routed_apps(scope).into_iter();
            let changed = apps.filter(|app| before.maintenance_of(app) != self.maintenance_of(app));
            owners.extend(changed.cloned().map(Owner::App));
        }
        // Rules read secrets, and the tasks of an authentication service in their top-level group.
        let secrets: BTreeSet<&str> =
            changed_keys(&before.access.secrets, &self.access.secrets).map(|name| &**name).collect();
        let apps =
            owners.iter().filter_map(|owner| if let Owner::App(app) = owner { Some(app) } else { None });
        let groups: BTreeSet<String> = apps.map(|app| top_level_group(app).to_owned()).collect();
        for app in self.routing.with_logins.iter().filter(|_| !secrets.is_empty() || !groups.is_empty()) {
            if self.routing.routes_of(app).iter().filter_map(|route| route.options.rules.as_ref()).any(
                |rules| {
                    rules.secret().is_some_and(|name| secrets.contains(name.trim_start_matches('/')))
                        || rules.forward_auth.is_some() && groups.contains(top_level_group(app))
                },
            ) {
                owners.insert(Owner::App(app.clone()));
            }
        }
        TableChanges { owners, concerns_addresses, concerns_machines, concerns_firewall }
    }
}
