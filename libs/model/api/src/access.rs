//! What machines, people and programs may do: the CA, tokens, policies, secrets, and the audit log.

use std::collections::BTreeMap;

use base::time::Timestamp;

use crate::Keyword;

/// The roles of access tokens.
pub const ACCESS_ROLES: &[&str] = &["view", "deploy", "operate", "admin"];

described_objects! {
    /// The CA of the cluster.
    #[schemars(rename = "Authority")]
    pub struct AuthorityInfo {
        /// The id of its key, by which people and tokens know it.
        pub fingerprint: String,
        /// Its certificate in the format PEM.
        pub certificate: String,
        /// That of the CA before it, while some masters still have certificates of that one.
        pub previous_certificate: Option<String>,
    }

    /// All join tokens, without their secrets.
    pub struct JoinTokenList {
        pub tokens: Vec<JoinTokenInfo>,
    }

    /// A join token.
    #[schemars(inline)]
    pub struct JoinTokenInfo {
        pub id: String,
        /// Who may join with it.
        #[schemars(extend("enum" = ["master", "agent"]))]
        pub role: Keyword,
        pub expires_at: Timestamp,
        /// Whether one machine alone may join with it.
        pub single_use: bool,
        /// Whether that machine has joined.
        pub used: bool,
    }

    /// A join token that was just created.
    pub struct NewJoinToken {
        pub id: String,
        /// Who may join with it.
        #[schemars(extend("enum" = ["master", "agent"]))]
        pub role: Keyword,
        /// The time for which it is valid.
        pub seconds: u64,
        /// The token, which is not shown again.
        pub token: String,
    }

    /// Who sends a request.
    #[schemars(rename = "Caller")]
    pub struct CallerInfo {
        /// The name of the access token, or `no token`.
        pub name: String,
        /// What its holder may do.
        #[schemars(extend("enum" = ACCESS_ROLES))]
        pub role: Keyword,
        /// The group that its holder sees and changes.
        pub group: String,
        /// The Unix user of the commands that it submits, if it is bound to one.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub unix_user: Option<String>,
    }

    /// All access tokens, without their secrets.
    pub struct AccessTokenList {
        /// Whether requests without a token are refused.
        pub required: bool,
        pub tokens: Vec<AccessTokenInfo>,
    }

    /// An access token.
    #[schemars(inline)]
    pub struct AccessTokenInfo {
        #[serde(flatten)]
        pub holder: CallerInfo,
        pub created_at: Timestamp,
        /// When it ends, if it does.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub expires_at: Option<Timestamp>,
    }

    /// An access token that was just created.
    pub struct NewAccessToken {
        #[serde(flatten)]
        pub holder: CallerInfo,
        /// When it ends, if it does.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub expires_at: Option<Timestamp>,
        /// The token, which is not shown again.
        pub token: String,
    }

    /// What the apps and jobs of a group may do. A field that is absent leaves its decision to the group around it.
    #[schemars(rename = "Policy")]
    pub struct PolicyInfo {
        /// Whether commands without an image may run as root, and containers may fetch files of the machine as root.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub allow_root: Option<bool>,
        /// Whether containers may be privileged.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub allow_privileged: Option<bool>,
        /// Whether they may use the PID, IPC and UTS namespaces of the machine.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub allow_host_namespaces: Option<bool>,
        /// Directories of the machine that may be volumes, with what is in them.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub host_paths: Option<Vec<String>>,
        /// Parameters of Docker that are allowed besides the harmless ones.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub docker_parameters: Option<Vec<String>>,
        /// Images that are allowed: names, or beginnings that end in `*`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub images: Option<Vec<String>>,
        /// Addresses that may be fetched, written like images.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub fetch: Option<Vec<String>>,
        /// Docker networks that containers may join, written like images.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub networks: Option<Vec<String>>,
        /// Ports of the ingresses that routes may take: `5432`, `10000-10100` or `*`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub route_ports: Option<Vec<String>>,
        /// Other top-level groups whose containers may connect to those of this group on the cluster network, or `*`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub reachable_from: Option<Vec<String>>,
        /// The shared volumes of other groups that its apps may mount, or `*`. Without a list they may if all host paths are allowed.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub volumes: Option<Vec<String>>,
        /// Slurm's partitions, such as `gpu=node[1-4]`, `fast=ATTRIBUTE:VALUE` or `all=*`. An added one replaces that of its name, and `NAME=` removes it.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub partitions: Option<Vec<String>>,
        /// The priorities of Slurm's `--qos`, such as `urgent=10` or `short=queue:1`, likewise.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub qos: Option<Vec<String>>,
        /// The highest `priority` of its apps, pods and jobs.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub max_priority: Option<i32>,
        /// MiB that the results and checkpoints of its jobs may take.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub max_results: Option<u64>,
        /// The `maxRunSeconds` of runs whose jobs have none.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub default_run_seconds: Option<u32>,
        /// The highest `maxRunSeconds` of its runs.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub max_run_seconds: Option<u32>,
        /// Most tasks of all apps and jobs of the group.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub max_tasks: Option<u64>,
        /// Most CPUs of these tasks.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub max_cpus: Option<f64>,
        /// Most memory of these tasks, in MiB.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub max_mem: Option<f64>,
        /// Most disk space of these tasks, in MiB.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub max_disk: Option<f64>,
        /// Most GPUs of these tasks.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub max_gpus: Option<u32>,
    }

    /// The policies that concern a group.
    pub struct Policies {
        pub group: String,
        /// What applies in the group. Limits hold for each group by itself.
        pub effective: PolicyInfo,
        /// The policies of the groups around it and in it.
        pub policies: BTreeMap<String, PolicyInfo>,
    }

    /// All secrets, without their values.
    pub struct SecretList {
        pub secrets: Vec<SecretInfo>,
    }

    /// A secret.
    #[schemars(inline)]
    pub struct SecretInfo {
        pub name: String,
        /// When its value has changed.
        pub changed_at: Timestamp,
    }

    /// Entries of the audit log.
    #[schemars(rename = "AuditLog")]
    pub struct AuditPage {
        pub entries: Vec<AuditRecord>,
        /// The number of the latest entry.
        pub last_number: u64,
    }

    /// A change, or the refusal of a request.
    #[schemars(inline)]
    pub struct AuditRecord {
        /// Grows by one with each entry.
        pub number: u64,
        pub at: Timestamp,
        /// The name of the access token, or what else the client has proved.
        pub by: String,
        /// The address of the client.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub address: Option<String>,
        /// Method and path.
        pub request: String,
        /// What it was about, as far as the path does not say so.
        pub subjects: Vec<String>,
        /// Why it was refused; absent if it was not.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub refusal: Option<String>,
        /// The kind of a refused change, such as `other-group`. It stays the same when the text is reworded.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub refusal_code: Option<String>,
        /// Number of further refusals at that time that are not recorded.
        pub left_out: u64,
    }
}
