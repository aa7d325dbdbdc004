//! What clients with public addresses reach.

described_objects! {
    /// What clients with public addresses reach.
    pub struct FirewallStatus {
        /// False during an upgrade from 0.7, which closes nothing before its last step.
        pub enabled: bool,
        /// The networks that reach all ports and DNS, beside private ones and the cluster's machines.
        pub networks: Vec<String>,
        /// The ports that everybody reaches.
        pub ports: Vec<OpenPortInfo>,
    }

    /// A port that everybody reaches.
    #[schemars(rename = "OpenPort")]
    pub struct OpenPortInfo {
        /// Its number, or a range such as `10000-10100`. `HTTP` stands for the HTTP and HTTPS ports of the load balancer.
        pub port: String,
        /// The id of the app or job behind it, or what else listens there.
        pub target: String,
        /// Why it is open.
        #[schemars(extend("enum" = ["route", "published", "fixed", "allowed", "gantry"]))]
        pub reason: crate::Keyword,
        /// The host names of the machines on which it is open. Empty for all.
        pub machines: Vec<String>,
    }

    /// An entry for the firewall.
    pub struct FirewallChange {
        /// An address, a network such as `203.0.113.0/24`, a port, or a range such as `10000-10100`.
        pub entry: String,
    }
}
