//! Says what an upgrade to the [`FIREWALL_LEVEL`] closes or refuses in a cluster, and how to allow it.
//!
//! The masters that run before the upgrade know none of these rules, so the client applies them to what those masters list.
//!
//! [`FIREWALL_LEVEL`]: super::upgrade_plan::FIREWALL_LEVEL

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use api::{AccessTokenInfo, AgentDetails, PolicyInfo, TaskInfo};
use base::ids::{GroupId, JobId, TaskId};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use spec::app::App;
use spec::app::cluster_network::top_level_group;
use spec::app::routing::AppRouting;
use spec::policy::ALL;
use spec::wire::firewall::HostPortAccess;
use spec::wire::is_public_ip;

use super::layout::Facts;
use super::machine::Machine;

/// What a cluster runs, and who uses it.
pub(crate) struct Inventory {
    apps: Vec<Arc<App>>,
    tasks: Vec<TaskInfo>,
    jobs: Vec<ListedJob>,
    tokens: Vec<AccessTokenInfo>,
    policies: BTreeMap<String, PolicyInfo>,
}

#[derive(Deserialize)]
struct ListedJob {
    id: JobId,
    #[serde(default)]
    priority: i32,
}

fn listed<T: DeserializeOwned>(master: &Machine, verb: &[&str], pointer: &str) -> anyhow::Result<T> {
    let mut answer: Value = client::from_json(&master.clusterctl(&[&["-o", "json"], verb].concat())?)?;
    Ok(serde_json::from_value(answer.pointer_mut(pointer).map(Value::take).unwrap_or_default())?)
}

fn joined<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(", ")
}

/// Returns a heading, its findings and their remedy. Without findings it returns nothing.
fn section(heading: &str, findings: Vec<String>, remedy: Option<&str>) -> Vec<String> {
    if findings.is_empty() {
        return findings;
    }
    let indented = findings.iter().map(String::as_str).chain(remedy).map(|line| format!("  {line}"));
    std::iter::once(heading.to_owned()).chain(indented).collect()
}

impl Inventory {
    pub fn ask(master: &Machine) -> anyhow::Result<Self> {
        let apps: Vec<Value> = listed(master, &["apps"], "")?;
        Ok(Self {
            apps: apps.iter().map(App::from_value).collect::<Result<_, _>>()?,
            tasks: listed(master, &["tasks"], "")?,
            jobs: listed(master, &["jobs"], "")?,
            tokens: listed(master, &["tokens", "list"], "/access")?,
            policies: listed(master, &["policies", "list"], "/policies")?,
        })
    }

    /// Returns the lines of the notice; none if nothing changes for this cluster.
    pub fn notice(&self, agents: &[AgentDetails], machines: &[&Facts]) -> Vec<String> {
        [
            section(
                "Clients with public addresses will no longer reach:",
                self.closed_ports(agents, machines),
                Some("To keep a network in, or a port open to all, add --allow NETWORK or --allow PORT to this command."),
            ),
            section(
                "Apps on the host network will no longer reach other groups on the cluster network. If they have to:",
                self.separated_groups(),
                None,
            ),
            section("These groups will no longer evict the work of others. If they may:", self.confined_groups(), None),
            section(
                "These routes have a login, so HTTP will redirect to HTTPS:",
                self.redirected_routes(),
                Some("To keep plain HTTP, deploy them with httpOnly first."),
            ),
            section(
                "These tokens will no longer enter, stop or read each other's runs:",
                self.colleagues(),
                Some("For somebody who has to: clusterctl tokens create operate"),
            ),
        ]
        .concat()
    }

    fn closed_ports(&self, agents: &[AgentDetails], machines: &[&Facts]) -> Vec<String> {
        let has_public_address = |machine: &Facts| machine.addresses.iter().copied().any(is_public_ip);
        let is_public = |agent: &&AgentDetails| {
            let ip = agent.ip.parse::<IpAddr>().ok();
            ip.is_some_and(is_public_ip) || machines.iter().any(|it| it.agent == ip && has_public_address(it))
        };
        let public: BTreeMap<&str, &str> =
            agents.iter().filter(is_public).map(|agent| (&*agent.id, &*agent.hostname)).collect();
        let apps: BTreeMap<&str, &App> = self.apps.iter().map(|app| (app.id.as_str(), &**app)).collect();

        let mut dynamic: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        let mut on_host_network = BTreeSet::new();
        for task in &self.tasks {
            let (Some(host), Some(app), Ok(id)) =
                (public.get(&*task.slave_id), apps.get(&*task.app_id), task.id.parse::<TaskId>())
            else {
                continue;
            };
            for port in HostPortAccess::of(&id, app, &task.ports).closed {
                dynamic.entry(&task.app_id).or_default().push(format!("{host}:{port}"));
            }
            on_host_network.extend(app.is_host_mode().then_some(&task.app_id));
        }

        let mut findings =
            Vec::from_iter(dynamic.iter().map(|(app, ports)| format!("{app} at {}", joined(ports))));
        if !on_host_network.is_empty() {
            findings.push(format!(
                "ports that these listen on without declaring them: {}",
                joined(on_host_network)
            ));
        }
        let name_servers =
            machines.iter().filter(|it| it.master_rpc.is_some_and(|rpc| is_public_ip(rpc.ip())));
        findings.extend(name_servers.map(|machine| format!("DNS on {}", machine.hostname)));
        findings
    }

    fn separated_groups(&self) -> Vec<String> {
        let groups_of = |is_wanted: fn(&App) -> bool| {
            BTreeSet::from_iter(
                self.apps.iter().filter(|app| is_wanted(app)).map(|app| top_level_group(&app.id)),
            )
        };
        let callers = groups_of(App::is_host_mode);
        let command = |group: &str| {
            let listed = self.policies.get(group).and_then(|policy| policy.reachable_from.as_deref());
            let listed = BTreeSet::from_iter(listed.unwrap_or_default().iter().map(String::as_str));
            let all = Vec::from_iter(callers.union(&listed).filter(|caller| **caller != group));
            let is_allowed = listed.contains(ALL) || all.iter().all(|caller| listed.contains(**caller));
            let options: String = all.iter().map(|caller| format!(" --reachable-from {caller}")).collect();
            (!is_allowed).then(|| format!("clusterctl policies set {group}{options}"))
        };
        groups_of(|app| app.cluster_network().is_some()).into_iter().filter_map(command).collect()
    }

    fn confined_groups(&self) -> Vec<String> {
        let of_apps = self.apps.iter().map(|app| (app.id.to_string(), app.priority));
        let work = Vec::from_iter(of_apps.chain(self.jobs.iter().map(|job| (job.id.path(), job.priority))));
        let command = |group: GroupId| {
            let has_maximum =
                |it: GroupId| self.policies.get(it.as_str()).is_some_and(|it| it.max_priority.is_some());
            let (inside, outside): (Vec<_>, Vec<_>) = work.iter().partition(|(path, _)| group.contains(path));
            let highest = inside.iter().map(|(_, priority)| *priority).max()?;
            let lowest_outside = outside.iter().map(|(_, priority)| *priority).min()?;
            (highest > lowest_outside && !group.enclosing().any(has_maximum))
                .then(|| format!("clusterctl policies set {group} --max-priority {highest}"))
        };
        self.deployers()
            .into_keys()
            .filter_map(|group| GroupId::parse(group).ok())
            .filter_map(command)
            .collect()
    }

    fn redirected_routes(&self) -> Vec<String> {
        let routes = self
            .apps
            .iter()
            .flat_map(|app| AppRouting::of(app).routes.into_iter().map(move |route| (app, route)));
        let redirected = routes.filter(|(_, route)| route.needs_https() && !route.options.redirect_to_https);
        redirected.map(|(app, route)| format!("{} of {}", route.address, app.id)).collect()
    }

    fn colleagues(&self) -> Vec<String> {
        let shared = self.deployers().into_iter().filter(|(_, names)| names.len() > 1);
        shared.map(|(group, names)| format!("{} in {group}", joined(names))).collect()
    }

    /// Returns the names of the tokens with the role `deploy`, by their groups.
    fn deployers(&self) -> BTreeMap<&str, Vec<&str>> {
        let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for holder in self.tokens.iter().map(|token| &token.holder).filter(|holder| &*holder.role == "deploy")
        {
            groups.entry(&holder.group).or_default().push(&holder.name);
        }
        groups
    }
}
