//! Options of `token`, `login`, `policy`, `secret` and `audit`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use serde_json::Value;

use super::duration;

#[derive(Debug, Subcommand)]
pub enum TokenVerb {
    /// Create a token. It is shown once.
    #[command(
        after_help = "Example:\n  clusterctl tokens create agent --ttl 1h\n  clusterctl tokens create deploy --name \
                            ann --group /shop"
    )]
    Create(CreateTokenArgs),
    /// List the tokens that are still valid.
    #[command(after_help = "Example:\n  clusterctl tokens list")]
    List,
    /// Rotate a join token. The old one is revoked immediately.
    #[command(after_help = "Example:\n  clusterctl tokens rotate 1a2b3c4d")]
    Rotate {
        /// Id of the token, as `clusterctl tokens list` shows it.
        id: String,
    },
    /// Revoke a token. Machines that have joined with it stay.
    #[command(after_help = "Example:\n  clusterctl tokens revoke ann")]
    Revoke {
        /// Name or id of the token, as `clusterctl tokens list` shows it.
        #[arg(value_name = "NAME|ID")]
        token: String,
    },
    /// Reject requests without an access token from now on, in a cluster that accepts them.
    #[command(
        after_help = "Example:\n  clusterctl tokens create admin --name ann\n  clusterctl login\n  clusterctl \
                            tokens require\n\nClusters with TLS require tokens anyway."
    )]
    Require {
        /// Accept requests without an access token again.
        #[arg(long)]
        off: bool,
    },
}

#[derive(Debug, Args)]
pub struct CreateTokenArgs {
    /// Who may use the token, and for what.
    pub role: TokenRole,
    /// Name of the user or script, which the audit log shows. [default: the role and some digits]
    #[arg(long)]
    pub name: Option<String>,
    /// Group that the token is restricted to, or a pattern of top-level groups such as '/shop-pr-*'. [default: /]
    #[arg(long)]
    pub group: Option<String>,
    /// Run the commands of its jobs as this user of the agents' machines: a name or `UID[:GID]`.
    #[arg(long, value_name = "USER")]
    pub unix_user: Option<String>,
    /// Let any number of machines join with a master token, each as a master and an agent, as `clusterctl join` needs.
    #[arg(long)]
    pub reusable: bool,
    /// Time after which the token expires; 1h with --reusable. [default: 24h for machines; other tokens end when they are revoked]
    #[arg(long, value_parser = duration, value_name = "TIME")]
    pub ttl: Option<Duration>,
}

/// Who may use a token, and for what.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum TokenRole {
    /// Join token for one master.
    Master,
    /// Join token for any number of agents.
    Agent,
    /// View apps, jobs and logs, but not the values of environment variables.
    View,
    /// Also change apps and jobs, and run commands in tasks.
    Deploy,
    /// Also drain agents, remove masters and make backups.
    Operate,
    /// All permissions.
    Admin,
}

impl TokenRole {
    /// Returns whether machines join with the token.
    pub(crate) fn is_for_machines(self) -> bool {
        matches!(self, Self::Master | Self::Agent)
    }

    /// Returns the name that the REST API has for the role.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

#[derive(Debug, Args)]
pub struct LoginArgs {
    /// Log out: delete the saved token for these masters.
    #[arg(long)]
    pub forget: bool,
}

#[derive(Debug, Subcommand)]
pub enum PolicyVerb {
    /// Show the policies that apply in a group, and those of the groups in it.
    #[command(after_help = "Example:\n  clusterctl policies show /shop")]
    #[command(visible_alias = "list")]
    Show {
        /// Group, for example /shop.
        #[arg(default_value = "/")]
        group: String,
    },
    /// Change the policy of a group. Settings that it omits are inherited from parent groups.
    #[command(after_help = "\
Example:
  clusterctl policies set /shop --host-path /srv/shop --max-priority 10

Apps that run stay as they are until they are changed. To allow in a new cluster what Marathon allows:
  clusterctl policies set / --root yes --privileged yes --host-namespaces yes --host-path '*' \\
      --docker-parameter '*'")]
    Set(Box<PolicyArgs>),
    /// Remove the policy of a group. The policies of its parent groups apply there from now on.
    #[command(after_help = "Example:\n  clusterctl policies remove /shop")]
    Remove {
        /// Group, for example /shop.
        group: String,
    },
}

#[derive(Debug, Args)]
pub struct PolicyArgs {
    /// Group, for example /shop, or a pattern of top-level groups such as '/shop-pr-*'.
    pub group: String,
    /// Begin with the policy of a new cluster, which rejects anything that gives a task privileges on its machine.
    #[arg(long)]
    pub strict: bool,
    /// Whether commands without an image may run as root, and containers may fetch files of the machine as root.
    #[arg(long, value_parser = yes_or_no, value_name = "yes|no")]
    pub root: Option<Value>,
    /// Whether containers may be privileged.
    #[arg(long, value_parser = yes_or_no, value_name = "yes|no")]
    pub privileged: Option<Value>,
    /// Whether containers may use the PID, IPC and UTS namespaces of the host. The host network is always allowed.
    #[arg(long, value_parser = yes_or_no, value_name = "yes|no")]
    pub host_namespaces: Option<Value>,
    /// Allow mounting this host directory and anything under it; * allows all. May be repeated, like the next five options.
    #[arg(long, value_name = "DIR")]
    pub host_path: Vec<String>,
    /// Allow this parameter of Docker, for example `cap-add`; * allows all.
    #[arg(long, value_name = "KEY")]
    pub docker_parameter: Vec<String>,
    /// Add an image to the allowlist; others are rejected. `registry.example/shop/*` matches a prefix.
    #[arg(long, value_name = "NAME")]
    pub image: Vec<String>,
    /// Add a URI to the allowlist for `fetch`; others are rejected. `https://files.example/*` matches a prefix.
    #[arg(long, value_name = "URI")]
    pub fetch: Vec<String>,
    /// Add a Docker network to the allowlist; others are rejected. `shop-*` matches a prefix. The host network and Docker's bridge are always allowed.
    #[arg(long, value_name = "NAME")]
    pub network: Vec<String>,
    /// Allow routes to take this TCP or UDP port on the ingress machines, or a range such as 10000-10100; * allows all.
    #[arg(long, value_name = "PORT")]
    pub route_port: Vec<String>,
    /// Let the containers of this top-level group connect to the group's containers on the cluster network; * allows all.
    #[arg(long, value_name = "GROUP")]
    pub reachable_from: Vec<String>,
    /// Allow this shared volume of another group, such as /library/media; * allows all.
    #[arg(long, value_name = "VOLUME")]
    pub volume: Vec<String>,
    /// Define a partition for sbatch: `gpu=node[1-4]`, `fast=ATTRIBUTE:VALUE` or `all=*`. `default` is that of jobs without one. NAME= removes it.
    #[arg(long, value_name = "NAME=MACHINES")]
    pub partition: Vec<String>,
    /// Define a --qos of sbatch. short=queue:1 only moves its jobs ahead in the queue; urgent=10 is a priority, which also evicts. NAME=
    /// removes it.
    #[arg(long, value_name = "NAME=PRIORITY")]
    pub qos: Vec<String>,
    /// Replace the lists of these options instead of adding to them. '' is an empty list.
    #[arg(long)]
    pub replace: bool,
    /// Highest `priority` that apps, pods and jobs in the group may have; `none` removes the limit.
    #[arg(long, value_parser = maximum_priority, allow_negative_numbers = true, value_name = "N")]
    pub max_priority: Option<Value>,
    /// Space for the results and checkpoints of its jobs, in MiB or with a unit; `none` restores the default.
    #[arg(long, value_parser = maximum_size, value_name = "MIB")]
    pub max_results: Option<Value>,
    /// Time limit of runs that have none, such as 4h; `none` removes it.
    #[arg(long, value_parser = time_or_none, value_name = "DURATION")]
    pub default_time: Option<Value>,
    /// Highest time limit that a run may have, such as 2d; `none` removes it.
    #[arg(long, value_parser = time_or_none, value_name = "DURATION")]
    pub max_time: Option<Value>,
    /// Maximum number of instances of all apps and jobs in the group together; `none` removes the limit. Definitions that exceed
    /// this or the next four limits are rejected. To queue work instead, use `clusterctl quotas set`.
    #[arg(long, value_parser = maximum, value_name = "N")]
    pub max_tasks: Option<Value>,
    /// Maximum CPUs of these instances.
    #[arg(long, value_parser = maximum, value_name = "N")]
    pub max_cpus: Option<Value>,
    /// Maximum memory of these instances, in MiB.
    #[arg(long, value_parser = maximum_size, value_name = "MIB")]
    pub max_mem: Option<Value>,
    /// Maximum disk space of these instances, in MiB.
    #[arg(long, value_parser = maximum_size, value_name = "MIB")]
    pub max_disk: Option<Value>,
    /// Maximum GPUs of these instances.
    #[arg(long, value_parser = maximum, value_name = "N")]
    pub max_gpus: Option<Value>,
}

#[derive(Debug, Subcommand)]
pub enum SecretVerb {
    /// Create or replace a secret. Tasks get the new value when they next start.
    #[command(
        after_help = "Example:\n  clusterctl secrets put shop/DB_PASSWORD\n  clusterctl secrets put shop/tls.key \
                            key.pem\n\nIt asks for the value, or reads a file or standard input to its end, with the \
                            last line break."
    )]
    Put {
        /// Name. With the prefix shop/, only apps and jobs in the group /shop can use it.
        name: String,
        /// File with the value.
        file: Option<PathBuf>,
    },
    /// List the names of secrets.
    #[command(after_help = "Example:\n  clusterctl secrets list")]
    List,
    /// Remove a secret. Tasks that have it keep it.
    #[command(after_help = "Example:\n  clusterctl secrets remove shop/DB_PASSWORD")]
    Remove {
        /// Name.
        name: String,
    },
}

#[derive(Debug, Args)]
pub struct AuditArgs {
    /// Keep printing new entries.
    #[arg(long, short)]
    pub follow: bool,
    /// Start this many entries before the end.
    #[arg(long, short = 'n', value_name = "N", default_value_t = 100)]
    pub tail: u64,
}

fn yes_or_no(text: &str) -> Result<Value, String> {
    spec::reader::parse_flag(text).map(Value::from).ok_or_else(|| "use yes or no".to_owned())
}

/// Parses the limit of priorities, which may be negative; `none` is null.
fn maximum_priority(text: &str) -> Result<Value, String> {
    let priority = text.parse::<i32>().ok().map(Value::from).or((text == "none").then_some(Value::Null));
    priority.ok_or_else(|| format!("`{text}` is neither a priority, such as 10, nor `none`"))
}

/// Parses a limit in MiB, or with a unit.
pub(super) fn maximum_size(text: &str) -> Result<Value, String> {
    maximum(&spec::reader::parse_mebibytes(text).map_or_else(|| text.to_owned(), |size| size.to_string()))
}

fn time_or_none(text: &str) -> Result<Value, String> {
    if text == "none" { Ok(Value::Null) } else { super::run::time_limit(text).map(Value::from) }
}

/// Parses a limit; `none` is null.
pub(super) fn maximum(text: &str) -> Result<Value, String> {
    if text == "none" {
        return Ok(Value::Null);
    }
    let fraction = || text.parse::<f64>().ok().filter(|number| *number >= 0.0).map(Value::from);
    let number = text.parse::<u64>().map(Value::from).ok().or_else(fraction);
    number.filter(Value::is_number).ok_or_else(|| format!("`{text}` is neither a number nor `none`"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn limits_are_numbers_or_none() {
        assert_eq!(maximum("8"), Ok(json!(8)));
        assert_eq!(maximum("0.5"), Ok(json!(0.5)));
        assert_eq!(maximum("none"), Ok(Value::Null));
        for wrong in ["", "-1", "all", "NaN", "inf"] {
            assert!(maximum(wrong).is_err(), "{wrong}");
        }
    }
}
