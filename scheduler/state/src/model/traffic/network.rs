//! The cluster network: its settings, the subnets of machines, and the addresses of apps and services.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use base::ids::{AgentId, AppId, Owner, TaskId};
use imbl::OrdMap;
use mutants::Mutant;
use serde::{Deserialize, Serialize};
use spec::app::App;
use spec::app::cluster_network::top_level_group;
use spec::wire::network::{Ipv4Net, NetworkSettings, TunnelKey};

use crate::limits::NETWORK_ADDRESSES_MAX;
use crate::model::{Condition, Goal, State};

/// The cluster network while it is enabled.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClusterNetwork {
    /// What the operator has chosen.
    pub settings: NetworkSettings,
    /// The agents that have a subnet. A lost one keeps it, since it may only be cut off from the masters.
    #[serde(deserialize_with = "crate::model::stored_map::deserialize")]
    pub members: OrdMap<AgentId, NetworkMember>,
    /// The addresses of apps and services.
    #[serde(deserialize_with = "crate::model::stored_map::deserialize")]
    pub addresses: OrdMap<AddressName, AssignedAddress>,
    /// The address that was assigned last. The next one follows it, so that a client which has cached an old address reaches
    /// nothing rather than another app.
    pub last_address: Ipv4Addr,
}

/// What an agent has in the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkMember {
    /// The addresses of its containers.
    pub subnet: Ipv4Net,
    /// The key of its tunnel.
    pub key: TunnelKey,
}

/// What has an address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AddressName {
    /// An app on the network.
    App(AppId),
    /// A name in `VIP_n` labels, or the id of an app and the number of a replica. Only the latter has slashes.
    Service(String),
}

/// An address, which lasts as long as a definition asks for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignedAddress {
    /// The address.
    pub address: Ipv4Addr,
    /// The top-level group that has asked first. Only its tasks get the connections.
    pub group: String,
}

/// One change of the network.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum NetworkCommand {
    /// Enables the network. If it is enabled, only the port can change.
    Enable(NetworkSettings),
    /// Disables it, unless containers are on it.
    Disable,
    /// Assigns and releases subnets and addresses.
    Update(NetworkUpdate),
}

/// The differences between what is assigned and what agents and definitions ask for.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NetworkUpdate {
    /// Agents that need a subnet, or have a new key.
    pub joined: Vec<(AgentId, TunnelKey)>,
    /// Agents that lose their subnets.
    pub left: Vec<AgentId>,
    /// Names that need an address, with their top-level groups.
    pub added: Vec<(AddressName, String)>,
    /// Names that lose their addresses, before others are added.
    pub removed: Vec<AddressName>,
}

/// Why a change of the network was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum NetworkRefusal {
    /// It has this pool.
    #[error(
        "The cluster network is enabled with the pool {0}. To change the pool, run `clusterctl network disable` first"
    )]
    OtherPool(Ipv4Net),
    /// This app or job has a container on it.
    #[error("{0} has a container on the cluster network: remove it, or move it to another network first")]
    InUse(String),
}

/// Entries of each list of an update, which bounds its size.
const UPDATE_ENTRIES_MAX: usize = 500;
/// Replicas of an app that get lasting addresses. Their records fit into a DNS answer of 512 bytes.
const REPLICA_ADDRESSES_MAX: u32 = 16;

impl AddressName {
    /// Returns the names that the replicas of an app can have addresses for.
    pub(crate) fn of_replicas(app: &App) -> impl Iterator<Item = Self> + use<'_> {
        let is_named = app.members && app.cluster_network().is_some() || app.replica_name().is_some();
        let count = if is_named { REPLICA_ADDRESSES_MAX } else { 0 };
        (1..=count).map(|number| Self::Service(format!("{}/{number}", app.id)))
    }

    /// Returns the names that a definition asks addresses for.
    pub fn of(app: &App) -> impl Iterator<Item = Self> + use<> {
        let own = app.cluster_network().map(|_| Self::App(app.id.clone()));
        own.into_iter().chain(app.service_labels().into_iter().map(|label| Self::Service(label.name)))
    }
}

impl ClusterNetwork {
    pub(crate) fn new(settings: NetworkSettings) -> Self {
        let last_address = settings.services().network();
        Self { settings, members: OrdMap::new(), addresses: OrdMap::new(), last_address }
    }

    /// Returns how many more addresses can be assigned.
    pub fn free_addresses(&self) -> usize {
        let in_range = (1_usize << (32 - self.settings.services().prefix_len())) - 2;
        in_range.min(NETWORK_ADDRESSES_MAX).saturating_sub(self.addresses.len())
    }

    /// Returns the address of a name, unless another top-level group than that of the app has it.
    pub fn address_for(&self, app: &AppId, name: &AddressName) -> Option<Ipv4Addr> {
        Some(self.addresses.get(name).filter(|it| it.group == top_level_group(app))?.address)
    }

    pub(crate) fn update(&mut self, NetworkUpdate { joined, left, added, removed }: NetworkUpdate) {
        for agent in &left {
            self.members.remove(agent);
        }
        let taken: BTreeSet<Ipv4Net> = self.members.values().map(|member| member.subnet).collect();
        let mut free = self.settings.subnets().filter(|subnet| !taken.contains(subnet));
        for (agent, key) in joined {
            if let Some(subnet) = self.members.get(&agent).map(|it| it.subnet).or_else(|| free.next()) {
                self.members.insert(agent, NetworkMember { subnet, key });
            }
        }
        removed.iter().for_each(|name| drop(self.addresses.remove(name)));
        let taken: BTreeSet<Ipv4Addr> = self.addresses.values().map(|it| it.address).collect();
        let (all, last) = (self.settings.services().hosts(), self.last_address);
        let in_turn = all.filter(|it| *it > last).chain(all.take_while(|it| *it <= last));
        let is_free = |address: &_| !taken.contains(address) || mutants::is_enabled(Mutant::AddressTwice);
        let mut free = in_turn.filter(is_free).take(self.free_addresses());
        for (name, group) in added {
            if !self.addresses.contains_key(&name)
                && let Some(address) = free.next()
            {
                self.addresses.insert(name, AssignedAddress { address, group });
                self.last_address = address;
            }
        }
    }
}

impl State {
    /// Returns the definitions of the apps that exist.
    pub(crate) fn definitions(&self) -> impl Iterator<Item = &App> {
        self.apps.keys().filter_map(|id| self.app(id)).map(|entry| &*entry.app)
    }

    /// Whether an app or a job asks for the cluster network, for a service address, or for the resets that follow a new primary.
    pub fn needs_network(&self) -> bool {
        let runs = self.runs.keys().cloned().map(Owner::from);
        self.apps.keys().cloned().map(Owner::App).chain(runs).any(|owner| self.is_network_needed_by(&owner))
    }

    /// Like [`Self::needs_network`], for one app or run.
    pub fn is_network_needed_by(&self, owner: &Owner) -> bool {
        match owner {
            Owner::App(id) => self.app(id).is_some_and(|entry| {
                AddressName::of(&entry.app).next().is_some() || entry.app.primary_check.is_some()
            }),
            Owner::Run(id) => self.tasks_of_run(id).any(|task| task.app.cluster_network().is_some()),
        }
    }

    /// Returns the tasks of these apps that are left in the network namespace of a task that has been replaced.
    pub fn stranded_tasks_of<'a>(&self, apps: impl Iterator<Item = &'a AppId>) -> Vec<TaskId> {
        let running = |app: &AppId| -> Vec<_> {
            let tasks = self.tasks_of(app);
            tasks.filter(|task| task.goal == Goal::Running && task.condition == Condition::Running).collect()
        };
        // A command that is to run once must not be repeated.
        let apps = apps
            .filter_map(|id| Some(&self.app(id)?.app))
            .filter(|app| !app.run_to_completion && !app.start_on_attach && app.namespace_owner().is_some());
        let stranded = apps.flat_map(|app| running(&app.id)).filter(|task| {
            let owners = task.app.namespace_owner().into_iter().flat_map(|owner| running(&owner));
            owners.filter(|owner| owner.agent == task.agent).map(|owner| owner.staged_at).min()
                > task.started_at
        });
        stranded.map(|task| task.id.clone()).take(UPDATE_ENTRIES_MAX).collect()
    }

    /// Returns what the leader has to assign and to release, if anything. `keys` are those that connected agents report.
    pub fn network_update(&self, keys: &BTreeMap<AgentId, TunnelKey>) -> Option<NetworkUpdate> {
        let network = self.network.as_deref()?;
        let is_admitted = |id: &AgentId| self.agents.get(id).is_some_and(|it| !self.is_revoked(&it.info));
        let mut update = NetworkUpdate::default();
        // An agent that has registered anew brings its key along.
        let holders: BTreeMap<&TunnelKey, &AgentId> = keys.iter().map(|(agent, key)| (key, agent)).collect();
        let has_left = |(agent, member): &(&AgentId, &NetworkMember)| {
            !is_admitted(agent) || holders.get(&member.key).is_some_and(|holder| holder != agent)
        };
        let left = network.members.iter().filter(has_left).map(|(agent, _)| agent.clone());
        update.left = left.take(UPDATE_ENTRIES_MAX).collect();
        let has_room = network.settings.subnets().nth(network.members.len()).is_some();
        let is_new = |(key, agent): &(&TunnelKey, &AgentId)| {
            is_admitted(agent) && network.members.get(*agent).map_or(has_room, |member| member.key != **key)
        };
        let mut joined: Vec<_> =
            holders.into_iter().filter(is_new).map(|(key, it)| (it.clone(), *key)).collect();
        joined.sort();
        update.joined = joined.into_iter().take(UPDATE_ENTRIES_MAX).collect();

        let (mut kept, mut missing) = (BTreeSet::new(), BTreeMap::new());
        for app in self.definitions() {
            // Clients may still use the addresses of a larger scale.
            let replicas = AddressName::of_replicas(app).zip(0..).take_while(|(name, index)| {
                ((app.instances > 1 || app.members) && *index < app.instances)
                    || network.addresses.contains_key(name)
            });
            for name in AddressName::of(app).chain(replicas.map(|(name, _)| name)) {
                if network.address_for(&app.id, &name).is_some() {
                    kept.insert(name);
                } else if !network.addresses.contains_key(&name) {
                    missing.entry(name).or_insert_with(|| top_level_group(&app.id).to_owned());
                }
            }
        }
        let removed = network.addresses.keys().filter(|name| !kept.contains(name));
        update.removed = removed.take(UPDATE_ENTRIES_MAX).cloned().collect();
        update.added = missing.into_iter().take(network.free_addresses().min(UPDATE_ENTRIES_MAX)).collect();
        (update != NetworkUpdate::default()).then_some(update)
    }
}
