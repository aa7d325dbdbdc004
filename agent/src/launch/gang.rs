//! Connects an instance of a gang with the others: the variables that say where they are, and what its framework expects. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use spec::app::App;
use spec::job::Framework;
use spec::job::InstanceIdentity;
use spec::wire::GangPeers;

/// The script that runs `$GANTRY_COMMAND` as a program of MPI.
const MPI_SCRIPT: &str = concat!(include_str!("open_mpi.sh"), include_str!("mpi.sh"));

/// An instance of a run with roles, on this machine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GangMember<'a> {
    pub identity: &'a InstanceIdentity,
    pub peers: &'a GangPeers,
    pub app: &'a App,
    /// The address of the agent.
    pub ip: IpAddr,
    /// The network interface with that address. Frameworks would else take the first one, or that of the host name.
    pub interface: Option<&'a str>,
}

type GangVariables = Vec<(&'static str, String)>;

impl GangMember<'_> {
    /// Adds the variables that the definition does not set itself.
    pub(crate) fn add_variables(&self, env: &mut BTreeMap<String, String>) {
        let mut variables = GangVariables::new();
        if !self.peers.hosts.is_empty() {
            let hosts = self.peers.hosts.iter().map(|ip| ip.map(|ip| ip.to_string()).unwrap_or_default());
            variables.push(("GANTRY_HOSTS", hosts.collect::<Vec<_>>().join(",")));
        }
        if let Some(main) = self.peers.main {
            variables.push(("GANTRY_MAIN_HOST", main.ip().to_string()));
            variables.push(("GANTRY_MAIN_PORT", main.port().to_string()));
            variables.extend(match self.peers.framework {
                Some(Framework::Pytorch) => self.pytorch(main),
                Some(Framework::Mpi) => self.mpi(),
                Some(Framework::PsLite) => self.ps_lite(main),
                None => Vec::new(),
            });
        }
        for (name, value) in variables {
            env.entry(name.to_owned()).or_insert(value);
        }
    }

    /// Returns the definition to launch, if the framework has to start the command.
    pub(crate) fn wrapped_definition(&self) -> Option<App> {
        let wrapped = || App { cmd: Some(MPI_SCRIPT.to_owned()), args: Vec::new(), ..self.app.clone() };
        (self.peers.framework == Some(Framework::Mpi)).then(wrapped)
    }

    /// `env://` reads the plain names. `torchrun` reads its options from `PET_*`, and sets the plain names for its processes.
    fn pytorch(&self, main: SocketAddr) -> GangVariables {
        let (rank, size) = (self.identity.rank.to_string(), self.identity.size.to_string());
        let (host, port) = (main.ip().to_string(), main.port().to_string());
        let processes = self.app.gpus.max(1);
        // PyTorch would start a thread for each core of the machine.
        let threads = (self.app.resources().cpus_milli / 1000 / u64::from(processes)).max(1);
        let mut variables = vec![
            ("RANK", rank.clone()),
            ("WORLD_SIZE", size.clone()),
            // An instance sees only its own GPUs.
            ("LOCAL_RANK", "0".to_owned()),
            ("LOCAL_WORLD_SIZE", "1".to_owned()),
            // Without it, Lightning takes every instance for the first one.
            ("NODE_RANK", rank.clone()),
            ("MASTER_ADDR", host.clone()),
            ("MASTER_PORT", port.clone()),
            ("PET_NODE_RANK", rank),
            ("PET_NNODES", size),
            ("PET_NPROC_PER_NODE", processes.to_string()),
            ("PET_MASTER_ADDR", host),
            ("PET_MASTER_PORT", port),
            ("PET_LOCAL_ADDR", self.ip.to_string()),
            ("OMP_NUM_THREADS", threads.to_string()),
        ];
        variables.extend(self.interface_as(&["GLOO_SOCKET_IFNAME", "TP_SOCKET_IFNAME"]));
        // Without `=`, NCCL takes the name as a prefix.
        variables.extend(self.interface.map(|name| ("NCCL_SOCKET_IFNAME", format!("={name}"))));
        variables
    }

    /// MPICH is built with one of three transports: its own sockets, UCX or libfabric.
    fn mpi(&self) -> GangVariables {
        let command = self.app.cmd.clone().unwrap_or_else(|| {
            self.app.args.iter().map(|argument| system::shell::quote(argument)).collect::<Vec<_>>().join(" ")
        });
        let mut variables =
            vec![("GANTRY_COMMAND", command), ("MPIR_CVAR_CH3_INTERFACE_HOSTNAME", self.ip.to_string())];
        variables.extend(self.interface_as(&[
            "OMPI_MCA_btl_tcp_if_include",
            "OMPI_MCA_oob_tcp_if_include",
            "PRTE_MCA_prte_if_include",
        ]));
        variables.extend(self.interface_as(&["UCX_NET_DEVICES", "FI_TCP_IFACE", "FI_SOCKETS_IFACE"]));
        variables
    }

    /// Servers and workers listen at `PORT`, which every task with a port has.
    fn ps_lite(&self, main: SocketAddr) -> GangVariables {
        let size_of_role = |role: usize| self.peers.role_sizes.get(role).copied().unwrap_or(0).to_string();
        let mut variables = vec![
            ("DMLC_ROLE", self.identity.role.to_string()),
            ("DMLC_PS_ROOT_URI", main.ip().to_string()),
            ("DMLC_PS_ROOT_PORT", main.port().to_string()),
            ("DMLC_NUM_SERVER", size_of_role(1)),
            ("DMLC_NUM_WORKER", size_of_role(2)),
            ("DMLC_NODE_HOST", self.ip.to_string()),
        ];
        variables.extend(self.interface_as(&["DMLC_INTERFACE"]));
        variables
    }

    fn interface_as(&self, names: &[&'static str]) -> GangVariables {
        names.iter().filter_map(|name| Some((*name, self.interface?.to_owned()))).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::launch::environment::tests::app;

    /// Returns the variables of the last of four instances, whose definition sets `MASTER_PORT`, and whether it is wrapped.
    fn launch(framework: Option<Framework>) -> (BTreeMap<String, String>, bool) {
        let (first, own) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        let identity =
            InstanceIdentity { role: "worker".into(), index: 1, count: 2, rank: 3, size: 4, attempt: 1 };
        let (main, hosts) =
            (Some(SocketAddr::new(first, 31_000)), vec![Some(first), None, Some(own), Some(own)]);
        let peers = GangPeers { main, hosts, role_sizes: vec![1, 1, 2], framework };
        let args = ["mpirun", "./a.out", "it's", ""].map(str::to_owned).to_vec();
        let app = App { cmd: None, args, ..App::clone(&app(json!({}))) };
        let member =
            GangMember { identity: &identity, peers: &peers, app: &app, ip: own, interface: Some("eth1") };
        let mut env = BTreeMap::from([("MASTER_PORT".to_owned(), "own".to_owned())]);
        member.add_variables(&mut env);
        (env, member.wrapped_definition().is_some())
    }

    #[test]
    fn every_gang_gets_the_addresses() {
        let (env, is_wrapped) = launch(None);
        let values: Vec<_> = env.values().collect();
        assert_eq!(values, ["10.0.0.1,,10.0.0.2,10.0.0.2", "10.0.0.1", "31000", "own"]);
        assert!(!is_wrapped);
    }

    #[test]
    fn a_framework_gets_its_variables_unless_the_definition_sets_them() {
        for (framework, name, value) in [
            (Framework::Pytorch, "RANK", "3"),
            (Framework::Pytorch, "NODE_RANK", "3"),
            (Framework::Pytorch, "MASTER_PORT", "own"),
            (Framework::Pytorch, "PET_MASTER_PORT", "31000"),
            (Framework::Pytorch, "GLOO_SOCKET_IFNAME", "eth1"),
            (Framework::Mpi, "GANTRY_COMMAND", r#"mpirun ./a.out "it's" ''"#),
            (Framework::PsLite, "DMLC_NUM_WORKER", "2"),
            (Framework::PsLite, "DMLC_NODE_HOST", "10.0.0.2"),
        ] {
            let (env, is_wrapped) = launch(Some(framework));
            assert_eq!((env[name].as_str(), is_wrapped), (value, framework == Framework::Mpi), "{name}");
        }
    }
}
