//! Machines: an agent and a master at one address are one.

use std::net::SocketAddr;

use crate::{AgentDetails, Keyword, MasterDetails};

described_objects! {
    /// A list of machines.
    pub struct MachineList {
        pub machines: Vec<MachineInfo>,
    }

    /// A machine.
    #[schemars(rename = "Machine")]
    pub struct MachineInfo {
        /// The id of its agent, or else `master-` and that of its master.
        pub id: String,
        pub name: String,
        /// Its address in the cluster.
        pub ip: String,
        pub public_ips: Vec<String>,
        /// `master`, `agent` and `ingress`.
        pub roles: Vec<Keyword>,
        /// `down` if its agent, or else its master, does not respond.
        #[schemars(extend("enum" = ["up", "down", "cordoned", "draining", "drained"]))]
        pub state: Keyword,
        /// The address at which it was installed.
        pub ssh: Option<String>,
        /// The name of the machine whose place it has taken.
        pub replaces: Option<String>,
        /// Whether it had a master until `masters recover`, so that its successor gets one.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        pub lost_master: bool,
        /// What it is drained for.
        #[schemars(extend("enum" = ["reboot", "rebootCordoned", "removal", "replacement", null]))]
        pub unfinished: Option<Keyword>,
        /// The MiB that its tasks have reserved or, if they state none, are expected to use.
        pub expected_mem: u64,
        pub agent: Option<AgentDetails>,
        pub master: Option<MasterDetails>,
    }

    /// What to record of a machine. Keys that are left out keep their values.
    pub struct MachineChange {
        /// Such as `ssh://root@a`.
        pub ssh: Option<String>,
        pub replaces: Option<String>,
    }

    /// How far the removal of a machine is. Repeat the request until it is over.
    pub struct MachineRemoval {
        pub is_over: bool,
        pub waits_for: Option<String>,
        /// Whether all that is left is to stop its agent.
        pub needs_stop: bool,
        /// A sentence for each volume that is given up.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub given_up: Vec<String>,
    }

    /// How far the reboot of a machine is.
    pub struct RebootAnswer {
        /// In this order: `checked`, `moving`, `draining`, `stopping`, `mirroring`, `drained`, `ready`, `returned`, `sound`,
        /// `recovering`, `done`. At `ready` the client reboots the machine, and goes on once it has booted.
        pub stage: Keyword,
        /// Why the stage has not changed.
        pub waits_for: Option<String>,
        /// What has happened in this step, if it is worth telling.
        pub news: Option<String>,
        /// The body of the next request.
        pub progress: serde_json::Value,
    }

    /// What the loss of each machine would do.
    pub struct ForecastList {
        pub forecasts: Vec<MachineForecast>,
    }

    /// What the loss of one machine would do.
    pub struct MachineForecast {
        /// Its name.
        pub machine: String,
        pub effects: Vec<LossEffect>,
    }

    /// What would become of one thing.
    pub struct LossEffect {
        /// The path of an app, a job or a volume, the host of a route, or `masters`.
        pub name: String,
        #[schemars(extend("enum" = ["serves", "restarts", "failsOver", "interrupted", "doesNotFit", "down"]))]
        pub outcome: Keyword,
        /// The rest of a sentence that begins with the name.
        pub text: String,
    }
}

impl MachineList {
    /// Joins agents and masters by their addresses.
    pub fn of(agents: Vec<AgentDetails>, masters: Vec<MasterDetails>) -> Self {
        let of_agent = |agent: AgentDetails| MachineInfo {
            id: agent.id.clone(),
            name: agent.hostname.clone(),
            ip: agent.ip.clone(),
            roles: vec!["agent".into()],
            state: match &*agent.scheduling.state {
                _ if agent.presence == "lost" || agent.silent_seconds.is_some() => "down".into(),
                "eligible" | "" => "up".into(),
                _ => agent.scheduling.state.clone(),
            },
            expected_mem: agent.reserved.mem,
            agent: Some(agent),
            ..MachineInfo::default()
        };
        let mut machines = Vec::from_iter(agents.into_iter().map(of_agent));
        for master in masters {
            let address = master.rpc.as_ref().and_then(|rpc| rpc.parse::<SocketAddr>().ok());
            let (ip, is_down) =
                (address.map(|at| at.ip().to_string()).unwrap_or_default(), master.reachable == Some(false));
            // A machine that was installed again has the address of its dead predecessor.
            let hosts = machines.iter_mut().filter(|machine| machine.ip == ip && machine.master.is_none());
            let name = master.name.clone().unwrap_or_else(|| master.id.to_string());
            match hosts.min_by_key(|machine| ((machine.state == "down") != is_down, machine.name != name)) {
                Some(machine) => {
                    machine.roles.insert(0, "master".into());
                    machine.master = Some(master);
                }
                None => machines.push(MachineInfo {
                    id: format!("master-{}", master.id),
                    name,
                    ip,
                    roles: vec!["master".into()],
                    state: if is_down { "down" } else { "up" }.into(),
                    master: Some(master),
                    ..MachineInfo::default()
                }),
            }
        }
        machines.sort_by(|one, other| one.name.cmp(&other.name));
        Self { machines }
    }

    /// Returns the machines with this id, or else with this name or address.
    pub fn named(&self, name: &str) -> Vec<&MachineInfo> {
        let with_id = Vec::from_iter(self.machines.iter().filter(|machine| machine.id == name));
        let has_name =
            |it: &&MachineInfo| it.name == name || it.ip == name || it.ssh.as_deref() == Some(name);
        if with_id.is_empty() { self.machines.iter().filter(has_name).collect() } else { with_id }
    }
}
