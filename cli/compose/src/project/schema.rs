//! The keys of the Compose specification, in the order in which Compose prints them. Checking, merging and printing all
//! follow from this table.

use KeyShape::{
    Always, Anything, Bytes, Choice, Command, Context, Dictionary, Duration, Flag, Integer, Kept, List, Mode,
    Named, Nullable, Number, Object, Path, Ports, Replaced, Required, Scalar, Sequence, Short, Text, Ulimit,
};

use super::short;
use super::tree::ComposeItem;
use crate::error::ComposeResult;

pub(super) type KeyTable = &'static [(&'static str, KeyShape)];

/// What a key takes.
#[derive(Clone, Copy)]
pub(super) enum KeyShape {
    Text,
    /// A string, number or boolean, which becomes a string.
    Scalar,
    Choice(&'static [&'static str]),
    /// A path on this machine, which becomes absolute.
    Path,
    /// A path, or the address of a build context.
    Context,
    Flag,
    Integer,
    Number,
    Bytes,
    Duration,
    /// The permissions of a file.
    Mode,
    /// A list of words, or a string that is split into them.
    Command,
    /// One number, or a soft and a hard one.
    Ulimit,
    /// A list of ports, in which a range stands for many.
    Ports,
    /// The value of an `x-` key.
    Anything,
    /// A map with known keys.
    Object(KeyTable),
    /// A map with the names of services, volumes and the like as keys.
    Named(&'static KeyShape),
    /// A map with any keys. A key without a value replaces an earlier value.
    Dictionary(&'static KeyShape),
    /// A list in which an entry replaces an earlier one that has the same values under these keys, or that is equal.
    List(&'static KeyShape, &'static [&'static str]),
    /// A list that may repeat itself.
    Sequence(&'static KeyShape),
    /// The function writes out a short form first.
    Short(fn(ComposeItem) -> ComposeResult<ComposeItem>, &'static KeyShape),
    Required(&'static KeyShape),
    Nullable(&'static KeyShape),
    /// Printed also when it is zero, false or empty.
    Kept(&'static KeyShape),
    /// An object that is printed also when it is missing.
    Always(&'static KeyShape),
    /// Replaces an earlier value instead of adding to it.
    Replaced(&'static KeyShape),
}

impl KeyShape {
    /// The shape that this one qualifies.
    pub fn inner(&self) -> Option<&'static Self> {
        match *self {
            Short(_, inner)
            | Required(inner)
            | Nullable(inner)
            | Kept(inner)
            | Always(inner)
            | Replaced(inner) => Some(inner),
            _ => None,
        }
    }

    /// This shape, and those that it qualifies.
    pub fn layers(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |shape| shape.inner())
    }

    /// The shape without its qualifiers.
    pub fn bare(&self) -> &Self {
        self.layers().last().unwrap_or(self)
    }

    /// The shape of the value under `key`, if this is the shape of a map that may have the key.
    pub fn of_key(&self, key: &str) -> Option<&'static Self> {
        match *self.bare() {
            Object(_) if key.starts_with("x-") => Some(&Anything),
            Object(keys) => keys.iter().find(|(name, _)| *name == key).map(|(_, shape)| shape),
            Named(shape) | Dictionary(shape) => Some(shape),
            Anything => Some(&Anything),
            _ => None,
        }
    }
}

const TEXTS: KeyShape = List(&Text, &[]);
const TEXT_OR_TEXTS: KeyShape = Short(short::listed, &TEXTS);
const PATHS: KeyShape = Short(short::listed, &List(&Path, &[]));
const OPTIONS: KeyShape = Dictionary(&Scalar);
const LABELS: KeyShape = Short(short::assignments, &OPTIONS);
const ENVIRONMENT: KeyShape = Short(short::environment, &Dictionary(&Nullable(&Scalar)));
const COMMAND: KeyShape = Replaced(&Nullable(&Kept(&Command)));
const EXTRA_HOSTS: KeyShape = Short(short::extra_hosts, &TEXTS);
const ULIMITS: KeyShape = Dictionary(&Replaced(&Ulimit));
pub(super) const SOFT_AND_HARD: KeyShape =
    Object(&[("soft", Required(&Integer)), ("hard", Required(&Integer))]);
pub(super) const PORT_IDENTITY: &[&str] = &["host_ip", "published", "target", "protocol"];

/// A whole file.
pub(super) const PROJECT: KeyShape = Object(&[
    ("version", Scalar),
    ("include", INCLUDES),
    ("name", Text),
    ("services", Always(&Named(&SERVICE))),
    ("networks", Named(&Nullable(&Short(short::external, &NETWORK)))),
    ("volumes", Named(&Nullable(&Short(short::external, &VOLUME)))),
    ("secrets", Named(&Short(short::external, &SECRET))),
    ("configs", Named(&Short(short::external, &CONFIG))),
    ("models", Named(&MODEL)),
]);

/// The sections whose entries services refer to by name.
pub(super) const RESOURCES: [&str; 5] = ["networks", "volumes", "secrets", "configs", "models"];

const INCLUDES: KeyShape = Sequence(&Short(
    short::path,
    &Object(&[("path", Required(&PATHS)), ("env_file", PATHS), ("project_directory", Path)]),
));

pub(super) const SERVICE: KeyShape = Object(&[
    ("profiles", TEXTS),
    ("annotations", LABELS),
    ("attach", Kept(&Flag)),
    ("build", Short(short::build, &BUILD)),
    ("develop", Nullable(&Object(&[("watch", Sequence(&WATCH))]))),
    ("blkio_config", BLOCK_IO),
    ("cap_add", TEXTS),
    ("cap_drop", TEXTS),
    ("cgroup_parent", Text),
    ("cgroup", Choice(&["host", "private"])),
    ("cpu_count", Integer),
    ("cpu_percent", Number),
    ("cpu_period", Integer),
    ("cpu_quota", Integer),
    ("cpu_rt_period", Integer),
    ("cpu_rt_runtime", Integer),
    ("cpus", Number),
    ("cpuset", Text),
    ("cpu_shares", Integer),
    ("command", COMMAND),
    ("configs", GRANTS),
    ("container_name", Text),
    ("credential_spec", Object(&[("config", Text), ("file", Text), ("registry", Text)])),
    ("depends_on", Short(short::dependencies, &Named(&DEPENDENCY))),
    ("deploy", Nullable(&DEPLOY)),
    ("device_cgroup_rules", TEXTS),
    ("devices", List(&Short(short::device, &DEVICE), &["target"])),
    ("dns", TEXT_OR_TEXTS),
    ("dns_opt", TEXTS),
    ("dns_search", TEXT_OR_TEXTS),
    ("domainname", Text),
    ("entrypoint", COMMAND),
    ("provider", Object(&[("type", Required(&Text)), ("options", Dictionary(&Anything))])),
    ("environment", ENVIRONMENT),
    ("env_file", Short(short::listed, &List(&Short(short::path, &ENV_FILE), &["path"]))),
    ("expose", List(&Scalar, &[])),
    ("extends", Short(short::extends, &Object(&[("service", Required(&Text)), ("file", Path)]))),
    ("external_links", TEXTS),
    ("extra_hosts", EXTRA_HOSTS),
    ("group_add", List(&Scalar, &[])),
    ("gpus", Short(short::gpus, &DEVICE_REQUESTS)),
    ("hostname", Text),
    ("healthcheck", HEALTH_CHECK),
    ("image", Text),
    ("init", Kept(&Flag)),
    ("ipc", Text),
    ("isolation", Text),
    ("labels", LABELS),
    ("label_file", PATHS),
    ("links", TEXTS),
    ("logging", Object(&[("driver", Text), ("options", OPTIONS)])),
    ("mem_limit", Bytes),
    ("mem_reservation", Bytes),
    ("memswap_limit", Bytes),
    ("mem_swappiness", Bytes),
    ("mac_address", Text),
    (
        "models",
        Short(short::names, &Named(&Nullable(&Object(&[("endpoint_var", Text), ("model_var", Text)])))),
    ),
    ("network_mode", Text),
    ("networks", Short(short::names, &Named(&Nullable(&ATTACHMENT)))),
    ("oom_kill_disable", Flag),
    ("oom_score_adj", Integer),
    ("pid", Nullable(&Text)),
    ("pids_limit", Integer),
    ("platform", Text),
    ("ports", Ports),
    ("privileged", Flag),
    ("pull_policy", Text),
    ("pull_refresh_after", Text),
    ("read_only", Flag),
    ("restart", Text),
    ("runtime", Text),
    ("scale", Kept(&Integer)),
    ("secrets", GRANTS),
    ("security_opt", TEXTS),
    ("shm_size", Bytes),
    ("stdin_open", Flag),
    ("stop_grace_period", Kept(&Duration)),
    ("stop_signal", Text),
    ("storage_opt", OPTIONS),
    ("sysctls", LABELS),
    ("tmpfs", TEXT_OR_TEXTS),
    ("tty", Flag),
    ("ulimits", ULIMITS),
    ("use_api_socket", Flag),
    ("user", Text),
    ("userns_mode", Text),
    ("uts", Text),
    ("volumes", List(&Short(short::mount, &MOUNT), &["target"])),
    ("volumes_from", TEXTS),
    ("working_dir", Text),
    ("pre_start", Sequence(&PRE_START)),
    ("post_start", Sequence(&HOOK)),
    ("pre_stop", Sequence(&HOOK)),
]);

const BUILD: KeyShape = Object(&[
    ("context", Context),
    ("dockerfile", Text),
    ("dockerfile_inline", Text),
    ("entitlements", TEXTS),
    ("args", ENVIRONMENT),
    ("provenance", Scalar),
    ("sbom", Scalar),
    ("ssh", Short(short::assignments, &Dictionary(&Nullable(&Path)))),
    ("labels", LABELS),
    ("cache_from", TEXTS),
    ("cache_to", TEXTS),
    ("no_cache", Flag),
    ("no_cache_filter", TEXT_OR_TEXTS),
    ("additional_contexts", Short(short::assignments, &Dictionary(&Context))),
    ("pull", Flag),
    ("extra_hosts", EXTRA_HOSTS),
    ("isolation", Text),
    ("network", Text),
    ("target", Text),
    ("secrets", GRANTS),
    ("shm_size", Bytes),
    ("tags", TEXTS),
    ("ulimits", ULIMITS),
    ("platforms", TEXTS),
    ("privileged", Flag),
]);

const WATCH: KeyShape = Object(&[
    ("path", Required(&Path)),
    ("action", Required(&Choice(&["rebuild", "sync", "restart", "sync+restart", "sync+exec"]))),
    ("target", Text),
    ("exec", Always(&HOOK)),
    ("include", TEXT_OR_TEXTS),
    ("ignore", TEXT_OR_TEXTS),
    ("initial_sync", Flag),
]);

const RATES: KeyShape = List(&Object(&[("path", Text), ("rate", Bytes)]), &["path"]);
const BLOCK_IO: KeyShape = Object(&[
    ("weight", Integer),
    ("weight_device", List(&Object(&[("path", Text), ("weight", Integer)]), &["path"])),
    ("device_read_bps", RATES),
    ("device_read_iops", RATES),
    ("device_write_bps", RATES),
    ("device_write_iops", RATES),
]);

/// The secrets or configs of a service.
const GRANTS: KeyShape = List(
    &Short(
        short::source,
        &Object(&[
            ("source", Required(&Text)),
            ("target", Text),
            ("uid", Text),
            ("gid", Text),
            ("mode", Mode),
        ]),
    ),
    &["target"],
);

const DEPENDENCY: KeyShape = Object(&[
    (
        "condition",
        Required(&Choice(&["service_started", "service_healthy", "service_completed_successfully"])),
    ),
    ("restart", Flag),
    ("required", Kept(&Flag)),
]);

const DEPLOY: KeyShape = Object(&[
    ("mode", Text),
    ("replicas", Kept(&Integer)),
    ("labels", LABELS),
    ("update_config", UPDATE),
    ("rollback_config", UPDATE),
    ("resources", Always(&Object(&[("limits", LIMITS), ("reservations", RESERVATIONS)]))),
    ("restart_policy", RESTART_POLICY),
    ("placement", Always(&PLACEMENT)),
    ("endpoint_mode", Text),
]);

const UPDATE: KeyShape = Object(&[
    ("parallelism", Kept(&Integer)),
    ("delay", Duration),
    ("failure_action", Text),
    ("monitor", Duration),
    ("max_failure_ratio", Number),
    ("order", Choice(&["start-first", "stop-first"])),
]);

const LIMITS: KeyShape = Object(&[("cpus", Number), ("memory", Bytes), ("pids", Integer)]);
const RESERVATIONS: KeyShape = Object(&[
    ("cpus", Number),
    ("memory", Bytes),
    ("devices", DEVICE_REQUESTS),
    (
        "generic_resources",
        Sequence(&Object(&[(
            "discrete_resource_spec",
            Object(&[("kind", Text), ("value", Kept(&Integer))]),
        )])),
    ),
]);

const DEVICE_REQUESTS: KeyShape = Sequence(&Object(&[
    ("capabilities", TEXTS),
    ("driver", Text),
    ("count", Short(short::device_count, &Integer)),
    ("device_ids", TEXTS),
    ("options", LABELS),
]));

const RESTART_POLICY: KeyShape = Object(&[
    ("condition", Text),
    ("delay", Kept(&Duration)),
    ("max_attempts", Kept(&Integer)),
    ("window", Kept(&Duration)),
]);

const PLACEMENT: KeyShape = Object(&[
    ("constraints", TEXTS),
    ("preferences", List(&Object(&[("spread", Text)]), &["spread"])),
    ("max_replicas_per_node", Integer),
]);

const DEVICE: KeyShape =
    Object(&[("source", Required(&Text)), ("target", Required(&Text)), ("permissions", Text)]);
const ENV_FILE: KeyShape =
    Object(&[("path", Required(&Path)), ("required", Flag), ("format", Choice(&["raw"]))]);

const HEALTH_CHECK: KeyShape = Object(&[
    ("test", Replaced(&Short(short::health_test, &Sequence(&Text)))),
    ("timeout", Kept(&Duration)),
    ("interval", Kept(&Duration)),
    ("retries", Kept(&Integer)),
    ("start_period", Kept(&Duration)),
    ("start_interval", Kept(&Duration)),
    ("disable", Flag),
]);

/// How a service joins a network.
const ATTACHMENT: KeyShape = Object(&[
    ("aliases", TEXTS),
    ("driver_opts", OPTIONS),
    ("gw_priority", Integer),
    ("interface_name", Text),
    ("ipv4_address", Text),
    ("ipv6_address", Text),
    ("link_local_ips", TEXTS),
    ("mac_address", Text),
    ("priority", Integer),
]);

pub(super) const PORT: KeyShape = Object(&[
    ("name", Text),
    ("mode", Text),
    ("host_ip", Text),
    ("target", Required(&Integer)),
    ("published", Scalar),
    ("protocol", Text),
    ("app_protocol", Text),
]);

const MOUNT: KeyShape = Object(&[
    ("type", Required(&Choice(&["bind", "volume", "tmpfs", "cluster", "npipe", "image"]))),
    ("source", Text),
    ("target", Required(&Text)),
    ("read_only", Flag),
    ("consistency", Text),
    (
        "bind",
        Object(&[
            ("selinux", Choice(&["z", "Z"])),
            ("propagation", Text),
            ("create_host_path", Kept(&Flag)),
            ("recursive", Choice(&["enabled", "disabled", "writable", "readonly"])),
        ]),
    ),
    ("volume", Object(&[("labels", LABELS), ("nocopy", Flag), ("subpath", Text)])),
    ("tmpfs", Object(&[("size", Bytes), ("mode", Integer)])),
    ("image", Object(&[("subpath", Text)])),
]);

const HOOK: KeyShape = Object(&[
    ("command", Required(&Kept(&Command))),
    ("user", Text),
    ("privileged", Flag),
    ("working_dir", Text),
    ("environment", ENVIRONMENT),
]);

const PRE_START: KeyShape = Object(&[
    ("command", Nullable(&Command)),
    ("image", Text),
    ("user", Text),
    ("privileged", Flag),
    ("working_dir", Text),
    ("environment", ENVIRONMENT),
    ("per_replica", Flag),
]);

const ADDRESS_POOL: KeyShape =
    Object(&[("subnet", Text), ("gateway", Text), ("ip_range", Text), ("aux_addresses", OPTIONS)]);

const NETWORK: KeyShape = Object(&[
    ("name", Text),
    ("driver", Text),
    ("driver_opts", OPTIONS),
    (
        "ipam",
        Always(&Object(&[
            ("driver", Text),
            ("config", List(&ADDRESS_POOL, &["subnet"])),
            ("options", OPTIONS),
        ])),
    ),
    ("external", Flag),
    ("internal", Flag),
    ("attachable", Flag),
    ("labels", LABELS),
    ("enable_ipv4", Kept(&Flag)),
    ("enable_ipv6", Kept(&Flag)),
]);

const VOLUME: KeyShape = Object(&[
    ("name", Text),
    ("driver", Text),
    ("driver_opts", OPTIONS),
    ("external", Flag),
    ("labels", LABELS),
]);

const SECRET: KeyShape = Object(&[
    ("name", Text),
    ("file", Path),
    ("environment", Text),
    ("external", Flag),
    ("labels", LABELS),
    ("driver", Text),
    ("driver_opts", OPTIONS),
    ("template_driver", Text),
]);

const CONFIG: KeyShape = Object(&[
    ("name", Text),
    ("file", Path),
    ("environment", Text),
    ("content", Text),
    ("external", Flag),
    ("labels", LABELS),
    ("template_driver", Text),
]);

const MODEL: KeyShape = Object(&[
    ("name", Text),
    ("model", Required(&Text)),
    ("context_size", Integer),
    ("runtime_flags", Sequence(&Text)),
]);
