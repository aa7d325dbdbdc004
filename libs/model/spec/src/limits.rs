//! The limits of this crate. Those that ordinary use can reach also have a row in `docs/limits.md`.

// Documents. Checked when a document is read: definitions that an older release has stored stay valid.

/// Length of an app id, or of a path in `dependencies`. An id becomes part of DNS names and directory
/// names; ids that ran on Mesos had fewer than 200 bytes. 422 beyond.
pub const ID_BYTES_MAX: usize = 512;

/// Segments of such an id (`/shop/web` has 2). `GET /v2/groups` nests one object for each, and many JSON
/// parsers stop at a depth of 100. 422 beyond.
pub const ID_SEGMENTS_MAX: usize = 32;

/// Dependencies of an app. 422 beyond.
pub const DEPENDENCIES_MAX: usize = 1000;

/// Apps in the array of `PUT` or `PATCH /v2/apps`, or apps and groups in the document of a group. Every master
/// applies the change at once. 422 beyond.
pub const APPS_PER_CHANGE_MAX: usize = 5000;

/// Port definitions or port mappings of an app, and port definitions of a role. 422 beyond.
pub const PORTS_MAX: usize = 1000;

/// Entries of `routes` of an app: every ingress holds all of them. 422 beyond. Its labels can add as many again.
pub const ROUTES_MAX: usize = 100;

/// The rules of a route as JSON, and the networks that maintenance lets through: every ingress holds them. 422 beyond.
pub const ROUTE_RULES_BYTES_MAX: usize = 16 * 1024;

/// Length of the path of a route. 422 beyond.
pub(crate) const ROUTE_PATH_BYTES_MAX: usize = 1024;

/// `timeoutSeconds` of a route: a day. 422 beyond.
pub(crate) const ROUTE_TIMEOUT_SECONDS_MAX: u32 = 86_400;

/// Health checks of an app, and so of the results that agents report. 422 beyond.
pub const HEALTH_CHECKS_MAX: usize = 64;

/// Containers of a pod or of a job's instance, init containers included. Each has a number in its id, and a place in each report
/// of the task. 422 beyond.
pub(crate) const CONTAINERS_MAX: usize = 32;

/// Volumes of an app. 422 beyond.
pub const VOLUMES_MAX: usize = 64;

/// Entries of `files` of one container. Each may become a mount. 422 beyond.
pub(crate) const TASK_FILES_MAX: usize = 64;

/// Name of a pushed image: Docker allows 255 bytes for the repository and 128 for the tag. 422 beyond.
pub(crate) const PUSHED_NAME_BYTES_MAX: usize = 384;

/// Kinds of devices that an app or a role asks for, GPUs aside. 422 beyond.
pub(crate) const DEVICE_KINDS_MAX: usize = 16;

/// Length of the name of such a kind. It is a part of the name of an environment variable. 422 beyond.
pub(crate) const DEVICE_KIND_BYTES_MAX: usize = 32;

/// Levels of arrays and objects in the options of a CSI volume, the only part of a document that is
/// stored unchanged. 422 beyond.
pub const VOLUME_OPTIONS_DEPTH_MAX: usize = 16;

/// Constraints of an app. Every master has to compile their patterns. 422 beyond.
pub(crate) const CONSTRAINTS_MAX: usize = 32;

/// Length of a regular expression (LIKE, UNLIKE). 422 beyond.
pub const PATTERN_TEXT_BYTES_MAX: usize = 4096;

/// Compiled size of the regular expressions of an app: `rack-[0-9]+` has 16 KiB, `\w+` 64 KiB, and
/// `\w{1,20}`, which contains the alphabet of Unicode, 1 MiB. Every master compiles them, 64 KiB in about
/// a millisecond. 422 beyond.
pub const PATTERNS_BYTES_MAX: usize = 1 << 20;

/// Compiled size of the regular expressions of all apps in one request, each different one counted once.
/// 422 beyond.
pub(crate) const CHANGE_PATTERNS_BYTES_MAX: usize = 16 << 20;

/// Constraints of a persistent volume. 422 beyond.
pub(crate) const VOLUME_CONSTRAINTS_MAX: usize = 2;

/// Time between two snapshots of a mirror. For less than one a day, a backup is the better tool. 422 beyond.
pub(crate) const MIRROR_SECONDS_MAX: u32 = 86_400;

/// The pause that a mirror may be allowed. Clients of a task that is frozen for longer time out. 422 beyond.
pub const MIRROR_PAUSE_MILLIS_MAX: u32 = 60_000;

/// Copies of volumes that an agent lists. With the longest ids they fill half a frame.
pub const VOLUME_COPIES_LISTED_MAX: usize = 5_000;

/// Time without progress after which a step of the scheduled backups fails. The other steps wait for it.
pub const BACKUP_STALL_SECONDS: u64 = 3600;

/// Roles of a job. Every master derives a definition from each. 422 beyond.
pub(crate) const ROLES_MAX: usize = 64;

/// Bytes of a job, multiplied by the number of its roles: each role has all that the job has, in the memory of every
/// master. 422 beyond.
pub(crate) const JOB_ROLES_BYTES_MAX: usize = 2 << 20;

/// Instances of all roles of a job. One log entry takes the places of all. 422 beyond.
pub(crate) const JOB_INSTANCES_MAX: u32 = 10_000;

/// Indexes of a job array. If all of them fail, the run's record takes about 200 KiB. 422 beyond.
pub(crate) const ARRAY_INDEXES_MAX: u32 = 1_000_000;

/// Ranges and single numbers in which these are written. They are searched for each task. 422 beyond.
pub(crate) const ARRAY_RANGES_MAX: usize = 1_000;

/// Indexes of a run that have a task or wait for a retry. The leader reads its tasks whenever one ends. Others wait.
pub const ARRAY_PARALLEL_MAX: u32 = 10_000;

/// Indexes that one task runs. The start of a task is then about a hundredth of the cost of theirs. 422 beyond.
pub const ARRAY_BATCH_MAX: u32 = 1_000;

/// Time after which such a task starts no further index, so that other work gets its turn. Other tasks take the rest.
pub const ARRAY_BATCH_SECONDS_MAX: u32 = 10;

/// Bytes of a line of an array, which becomes a variable. Linux allows 128 KiB for one. 422 beyond.
pub(crate) const ARRAY_LINE_BYTES_MAX: usize = 32 << 10;

/// Instances of a gang that are told all addresses (`GANTRY_HOSTS`). Each gets the list, so the cost grows with the square.
pub const GANG_HOSTS_MAX: u32 = 256;

/// Ports of all instances of a job. They are in the same log entry. 422 beyond.
pub(crate) const JOB_PORTS_MAX: u64 = 50_000;

/// Time between the notice of a planned end and SIGTERM. The drain of a machine waits for it. 422 beyond.
pub const NOTICE_SECONDS_MAX: u32 = 3600;

/// Longest time for which room has to stay free before an elastic run grows into it. 422 beyond.
pub(crate) const GROW_AFTER_SECONDS_MAX: u32 = 86_400;

/// Time without a leader after which an agent ends a task (`stopAfterSeconds`). The leader waits for longer before
/// another task takes its place, and allows for clocks that differ by some seconds after a day. 422 beyond.
pub(crate) const STOP_AFTER_SECONDS_MAX: u32 = 86_400;

/// A command, an argument, or a variable with its name. Linux takes 131,072 bytes. 422 beyond.
pub(crate) const ARGUMENT_BYTES_MAX: usize = 131_000;

/// The command and all variables of a container. Linux takes 2 MiB, and the agent adds variables. 422 beyond.
pub(crate) const ARGUMENTS_BYTES_MAX: usize = 1536 << 10;

/// Labels of an app, a pod or a job. 422 beyond.
pub(crate) const LABELS_MAX: usize = 10_000;

/// Length of a cron expression. 422 beyond.
pub(crate) const CRON_BYTES_MAX: usize = 256;

/// Bytes of the value of a secret. 422 beyond.
pub const SECRET_BYTES_MAX: usize = 64 << 10;

/// Levels of arrays and objects in a request's body, the limit of `serde_json`. 400 beyond.
pub(crate) const JSON_DEPTH_MAX: usize = 127;

/// Size of all that the aliases of a YAML text repeat, with 8 bytes for each value. A few lines of aliases can stand for gigabytes,
/// and no request holds more than half of this. The file is rejected beyond.
pub(crate) const ALIAS_BYTES_MAX: usize = 2 << 20;

// The replicated state. `apply` checks these limits, so a release that changes one refuses commands that
// other masters accept: each change needs a format of its own.

/// Bytes of the message of a release, and of its user and its commit. 422 beyond.
pub const RELEASE_TEXT_BYTES_MAX: usize = 500;

/// Latest failures of tasks that are kept of an app, each with a message of at most 4 KiB.
pub const FAILURES_MAX: usize = 10;

/// Highest `priority`; the lowest is its negative. That leaves room for any scheme of classes.
pub const PRIORITY_MAX: u32 = 1_000_000;

/// Names and values of the variables that a request adds to one run. Each of the job's active runs may have its own. 422.
pub(crate) const RUN_PARAMETERS_BYTES_MAX: usize = 64 * 1024;

/// Ended attempts that are kept of a run with roles, which has many instances.
pub const GANG_ATTEMPTS_KEPT_MAX: usize = 100;

/// The same for an array. Successes go first, as long as failures are no more than half.
pub const ARRAY_ATTEMPTS_KEPT_MAX: usize = 500;

/// Output of one task that waits on its agent's disk for `clusterctl run`. Then the task's writes block, as with a pipe.
pub const OUTPUT_SPOOL_BYTES_MAX: u64 = 64 << 20;

/// Each amount of a quota, in cores, MiB or GPUs: more than any cluster has, and little enough to be added up. 422 beyond.
pub(crate) const QUOTA_AMOUNT_MAX: u64 = 1_000_000_000_000;

/// Addresses that an agent reports besides `--ip`. The others are left out.
pub const AGENT_ADDRESSES_MAX: usize = 64;

/// Instances of an app with `members` or `primaryCheck`. A quorum has three to seven, and each member takes an address.
pub const MEMBERS_MAX: u32 = 16;

/// Bytes of the log files that the Docker parameter `log-opt` lets a container keep: ten of 10 MB, as Nomad keeps by
/// default. They are outside of its sandbox, so its `disk` does not count them. 422 beyond, unless the policy of the
/// group lists the parameter.
pub(crate) const DOCKER_LOG_BYTES_MAX: u64 = 100 << 20;

/// Number of these files. The time of a rotation grows with it. 422 beyond, as above.
pub(crate) const DOCKER_LOG_FILES_MAX: u64 = 100;

/// Bytes of a log that wait in the memory of the Docker Engine (`max-buffer-size`), which no limit of the container
/// counts. 422 beyond, as above.
pub(crate) const DOCKER_LOG_BUFFER_BYTES_MAX: u64 = 32 << 20;

/// Time for which a container can delay the end of the Docker Engine, and with it that of the machine
/// (`stop-timeout`). 422 beyond, as above.
pub(crate) const DOCKER_STOP_SECONDS_MAX: u64 = 300;

// The REST API.

/// Logs that are read or followed at once. `clusterctl logs` reads two of each task of an app. 503
/// beyond. An agent sends as many, so that one client cannot take all logs of an agent from the others.
pub const LOG_STREAMS_MAX: usize = 2048;

// Agents and masters (`--rpc`).

/// Attributes of an agent. Every master keeps them, and `GET /v2/agents` shows them. An agent with more
/// does not start.
pub(crate) const AGENT_ATTRIBUTES_MAX: usize = 256;

/// Bytes of the name or the value of an attribute.
pub(crate) const AGENT_ATTRIBUTE_BYTES_MAX: usize = 1 << 10;

/// Bytes of the names and values of an agent's attributes together. The agent does not start beyond.
pub(crate) const AGENT_ATTRIBUTES_BYTES_MAX: usize = 64 << 10;

/// Devices of an agent, GPUs included. Every master keeps them. An agent with more `--devices` does not start; more GPUs are not offered.
pub const AGENT_DEVICES_MAX: usize = 256;

/// Bytes of one frame between an agent and a master. The connection is closed beyond.
pub const FRAME_BYTES_MAX: usize = 8 << 20;

// Trees: the directories, files and images in the cluster's store, and volumes that move.

/// Entries in `results.paths`. Each tree's record repeats them.
pub(crate) const RESULT_PATHS_MAX: usize = 32;

/// `results.keepSeconds`. The store is no archive.
pub(crate) const RESULT_SECONDS_MAX: u32 = 366 * 86_400;

// Files that an agent fetches for a task. The task fails beyond each of these limits.

/// Time to receive one file, and again to unpack it.
pub const FETCH_SECONDS_MAX: u64 = 3600;

/// Time without data from the server or to the disk.
pub const FETCH_SILENCE_SECONDS_MAX: u64 = 60;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_may_be_as_deep_as_the_page_says() {
        let is_read = |depth: usize| {
            let text = format!("{}{}", "[".repeat(depth), "]".repeat(depth));
            serde_json::from_str::<serde_json::Value>(&text).is_ok()
        };
        assert!(is_read(JSON_DEPTH_MAX) && !is_read(JSON_DEPTH_MAX + 1));
    }
}
