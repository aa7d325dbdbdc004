//! The cluster of a command line, through its API.

use anyhow::{Context as _, bail};
use api::{MachineInfo, MachineList};
use client::{MasterClient, Method};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::args::ClientArgs;
use crate::connection::master_client;
use crate::contexts::{self, Context};
use crate::host::ssh::SshAddress;
use crate::lookups::recovery;
use crate::output::terminal;

pub struct Cluster {
    runtime: Runtime,
    master: MasterClient,
    /// As it is with `machines`.
    pub context: Option<Context>,
    pub machines: MachineList,
}

pub fn runtime() -> std::io::Result<Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// Returns the selected context, with the current machines if its cluster answers.
pub(crate) fn current_context(client: &ClientArgs) -> anyhow::Result<Option<Context>> {
    let Some(saved) = contexts::selected(client)? else { return Ok(None) };
    Ok(Cluster::connect(client, true).ok().and_then(|cluster| cluster.context).or(Some(saved)))
}

impl Cluster {
    /// Lists the machines, and has the context follow them. `is_optional`: a cluster without a leader is not waited for.
    pub fn connect(client: &ClientArgs, is_optional: bool) -> anyhow::Result<Self> {
        let (runtime, master) = (runtime()?, master_client(client)?);
        if is_optional {
            master.wait_briefly();
        }
        let machines = runtime.block_on(contexts::machine_list(&master))?;
        let context =
            contexts::selected(client)?.map(|context| contexts::follow(&context, &machines)).transpose()?;
        Ok(Self { master: master_client(client)?, runtime, context, machines })
    }

    pub fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> anyhow::Result<T> {
        Ok(self.runtime.block_on(self.master.call(method, path, body))?)
    }

    /// Prints the next step of a recovery. Returns `false` if there is none.
    pub(crate) fn announce_next_step(&self) -> bool {
        let Some(step) = self.runtime.block_on(recovery::next_step(&self.master)) else { return false };
        terminal::announce(&terminal::printable(&step));
        true
    }

    /// Returns the user's SSH address of a machine, or else the cluster's.
    pub(crate) fn ssh_of(&self, machine: &MachineInfo) -> Option<SshAddress> {
        let own = self
            .context
            .iter()
            .flat_map(|context| &context.machines)
            .find(|own| own.ip.to_string() == machine.ip);
        own.map(|own| &own.ssh).or(machine.ssh.as_ref())?.parse().ok()
    }

    /// Returns the machines with this name, id or address.
    pub fn named(&self, name: &str) -> Vec<&MachineInfo> {
        let has_ssh = |machine: &&MachineInfo| {
            self.ssh_of(machine).is_some_and(|ssh| ssh.to_string() == name || ssh.host() == name)
        };
        let named = self.machines.named(name);
        if named.is_empty() { self.machines.machines.iter().filter(has_ssh).collect() } else { named }
    }
}

/// Returns the one machine that a name stands for.
pub fn only(named: &[&MachineInfo], name: &str) -> anyhow::Result<MachineInfo> {
    if let [_, _, ..] = named {
        let ids = Vec::from_iter(named.iter().map(|machine| format!("{} ({})", machine.id, machine.state)));
        bail!("several machines are called {name}. Give the id of one: {}", ids.join(", "));
    }
    let found = named
        .first()
        .with_context(|| format!("there is no machine {name}; `clusterctl machines` lists them"))?;
    Ok(MachineInfo::clone(found))
}
