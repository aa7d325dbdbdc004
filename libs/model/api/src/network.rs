//! The cluster network and its service addresses.

use crate::Keyword;

described_objects! {
    /// The cluster network.
    pub struct NetworkStatus {
        pub enabled: bool,
        /// Whether it is enabled when an app first needs it, as in `clusterctl dev`.
        pub on_demand: bool,
        /// The range of all its addresses. Absent unless it is enabled, like `port`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub pool: Option<String>,
        /// The UDP port of the tunnels between machines.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub port: Option<u16>,
        pub machines: Vec<NetworkMachineInfo>,
        pub addresses: Vec<NetworkAddressInfo>,
    }

    /// An agent that takes part in the cluster network, or fails to.
    #[schemars(rename = "NetworkMachine")]
    pub struct NetworkMachineInfo {
        /// The id of the agent.
        pub agent: String,
        pub host: String,
        /// The addresses of its containers.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub subnet: Option<String>,
        /// Whether the agent is connected, and has set up the network.
        pub ready: bool,
        /// Where its WireGuard runs. Absent while it has no tunnel, as on a single machine.
        #[schemars(extend("enum" = ["kernel", "userspace"]))]
        #[serde(skip_serializing_if = "Option::is_none")]
        pub tunnel: Option<Keyword>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub problem: Option<String>,
    }

    /// The lasting address of an app on the cluster network, or that of a `VIP_n` label.
    #[schemars(rename = "NetworkAddress")]
    pub struct NetworkAddressInfo {
        /// The id of the app, or the DNS name of the service address.
        pub name: String,
        pub address: String,
        /// The names of an app within its top-level group.
        pub short_names: Vec<String>,
        /// The segments that an app is limited to.
        #[serde(default)]
        pub segments: Vec<String>,
        /// The other top-level groups that may connect to an app; `*` stands for all.
        #[serde(default)]
        pub reachable_from: Vec<String>,
        /// Those of a service address that have a task, such as `5432/tcp`. The address of an app has all ports.
        pub ports: Vec<String>,
        /// Number of tasks that get its connections.
        pub backend_count: usize,
    }

    /// The settings of the cluster network.
    pub struct NetworkChange {
        /// The range of its addresses, with a prefix length from 8 to 20. By default one that no machine has a route to.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub pool: Option<String>,
        /// The UDP port of the tunnels; 51830 by default.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub port: Option<u16>,
    }

    /// The result of a test of the tunnels.
    pub struct NetworkCheck {
        /// Number of machines, each of which has tested all others.
        pub machines: usize,
        /// Empty if all of them reach each other.
        pub problems: Vec<String>,
    }
}
