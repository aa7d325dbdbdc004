//! The masters, and what one of them says about itself (marathon.md section 1.8).

use serde_json::{Map, Value};

use crate::Keyword;

described_objects! {
    /// The masters of a cluster.
    pub struct MasterList {
        pub cluster_id: String,
        pub epoch: u64,
        pub term: u64,
        pub masters: Vec<MasterDetails>,
    }

    /// A master. What is not known of it is `null`.
    #[schemars(rename = "Master")]
    pub struct MasterDetails {
        pub id: u64,
        pub name: Option<String>,
        pub http: Option<String>,
        pub rpc: Option<String>,
        pub dns: Option<String>,
        pub version: Option<String>,
        #[schemars(extend("enum" = ["voter", "learner", "outside"]))]
        pub role: Keyword,
        pub leader: bool,
        /// `null` if the master that is asked does not lead.
        pub reachable: Option<bool>,
        /// Why the leader does not reach it, if that is known, and what to do.
        pub no_answer: Option<String>,
        /// Log entries that it lacks.
        pub behind: Option<u64>,
        /// Size of the disk with its data, when the master last answered.
        pub disk_bytes: Option<u64>,
        /// What is free of it.
        pub disk_free_bytes: Option<u64>,
        /// That the disk is nearly full, or how slow it is.
        pub disk_problem: Option<String>,
        /// Days until its certificate ends; `null` without TLS.
        pub certificate_days_left: Option<u64>,
    }

    /// The leading master.
    #[schemars(rename = "Leader")]
    pub struct LeaderInfo {
        /// The address of its REST API.
        pub leader: String,
    }

    /// A master, as Marathon describes itself. Settings that Gantry does not have are `null`.
    #[schemars(rename = "Info")]
    pub struct ServerInfo {
        pub name: String,
        /// The release of Marathon that the API is compatible with.
        pub version: String,
        /// The release of Gantry.
        pub buildref: String,
        /// Whether this master leads.
        pub elected: bool,
        pub leader: Option<String>,
        pub framework_id: String,
        #[serde(rename = "marathon_config")]
        pub marathon_config: ServerConfig,
        #[serde(rename = "zookeeper_config")]
        pub zookeeper_config: ServerConfig,
        #[serde(rename = "http_config")]
        pub http_config: ServerConfig,
    }

    /// Settings of a master under the names that they have in Marathon.
    #[schemars(rename = "Config")]
    pub struct ServerConfig {
        #[serde(flatten)]
        pub settings: Map<String, Value>,
    }

    /// What a master logs.
    pub struct LogLevels {
        /// The level, such as `INFO`.
        #[serde(rename = "ROOT")]
        pub root: String,
    }

    /// Marathon's plugins.
    pub struct Plugins {
        /// Always empty.
        pub plugins: [(); 0],
    }

    /// Says that something was done.
    #[schemars(rename = "Message")]
    pub struct Confirmation {
        /// What was done.
        pub message: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub details: Option<Vec<String>>,
    }
}
