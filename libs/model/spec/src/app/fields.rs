//! Describes each field of an app for people and programs: `docs/fields.md` and `GET /v2/openapi.json`. Tests compare the
//! list with what the parser accepts.

use serde_json::{Value, json};

use super::table::PLAIN_FIELDS;
use crate::validation::features::Features;
use crate::validation::field::FieldKind::{AnyOf, Choice, Flag, Integer, Number, Object, Text, Time};
use crate::validation::field::{self, Field, FieldKind};

const HTTP_SCHEMES: &[&str] = &["HTTP", "HTTPS"];
const PORT_PROTOCOLS: &[&str] = &["tcp", "udp", "udp,tcp"];

/// What a field of the table holds.
#[derive(Clone, Copy)]
pub(super) enum FieldShape {
    One(FieldKind),
    List(FieldKind),
    /// An object with any keys, and the meaning of its values.
    Map(FieldKind, &'static str),
}

/// The description of a row of the table.
pub(super) struct PlainField {
    /// The paths of the field, of the elements of a list, and of the values of a map.
    pub(super) paths: [&'static str; 3],
    pub(super) meaning: &'static str,
    /// Its shape and the path of the description before it; `None` if it is among [`OTHER_FIELDS`].
    pub(super) place: Option<(FieldShape, &'static str)>,
}

/// All fields of an app.
pub const FIELDS: &[Field] = &{
    let (mut all, mut count, mut n) = ([OTHER_FIELDS[0]; COUNT], 0, 0);
    while n < OTHER_FIELDS.len() {
        count = append(&mut all, count, OTHER_FIELDS[n]);
        n += 1;
    }
    assert!(count == COUNT, "a row of the table is shown after a path that does not exist");
    all
};

const COUNT: usize = {
    let (mut count, mut n) = (OTHER_FIELDS.len(), 0);
    while n < PLAIN_FIELDS.len() {
        count += match PLAIN_FIELDS[n].place {
            None => 0,
            Some((FieldShape::Map(..), _)) => 2,
            Some(_) => 1,
        };
        n += 1;
    }
    count
};

/// Writes a field at the position `count`, and then the fields of the table that follow it. Returns the next position.
const fn append(all: &mut [Field], count: usize, field: Field) -> usize {
    all[count] = field;
    let (mut count, mut n) = (count + 1, 0);
    while n < PLAIN_FIELDS.len() {
        let PlainField { paths: [path, elements, values], meaning, place } = PLAIN_FIELDS[n];
        if let Some((shape, after)) = place
            && after.eq_ignore_ascii_case(field.0)
        {
            let meaning = meaning.trim_ascii();
            count = match shape {
                FieldShape::One(kind) => append(all, count, Field(path, kind, meaning)),
                FieldShape::List(kind) => append(all, count, Field(elements, kind, meaning)),
                FieldShape::Map(kind, value) => {
                    all[count] = Field(path, Object, meaning);
                    append(all, count + 1, Field(values, kind, value))
                }
            };
        }
        n += 1;
    }
    count
}

/// The fields that the table does not describe: objects with their own fields, and what only documents have.
const OTHER_FIELDS: &[Field] = &[
    // What runs.
    Field("id", Text, "Required. The name, a path such as `/shop/web`; apps below `/shop` form a group."),
    Field("env", Object, "Environment variables."),
    Field("env.*", AnyOf(&["string", "object"]), "The value, or the name of an entry of `secrets`."),
    Field("env.*.secret", Text, "The name of an entry of `secrets`."),
    Field("secrets", Object, "Secrets of the cluster that `env` and volumes refer to."),
    Field("secrets.*.source", Text, "The name of the secret in the cluster."),
    Field(
        "secretFiles",
        Object,
        "The permissions of a container's secrets, by their `containerPath`. Marathon does not have this field.",
    ),
    Field("secretFiles.*.mode", Text, "In octal; 0444 without it."),
    Field("secretFiles.*.uid", Integer, "The file's owner, in place of the container's user."),
    Field("secretFiles.*.gid", Integer, "The file's group, in place of the container's."),
    Field(
        "files[]",
        Object,
        "Local files and directories of which each task gets a copy. Marathon does not have this field.",
    ),
    Field(
        "files[].source",
        Text,
        "The local path, relative to the definition. `clusterctl` uploads it, and sends `tree` in its place.",
    ),
    Field("files[].content", Text, "The text of a file, in place of `source`. `clusterctl` uploads it."),
    Field("files[].mode", Text, "The permissions of `content` in octal digits; `0644` without it."),
    Field("files[].tree", Text, "The id of the upload, which is a hash of its content."),
    Field(
        "files[].target",
        Text,
        "Required. The path in the task. A relative one is in the sandbox; an absolute one needs an image.",
    ),
    Field("files[].readOnly", Flag, "Whether the task may only read its copy."),
    Field(
        "sharedVolumes[]",
        Object,
        "Volumes that belong to the app's group and outlive its apps. All apps that mount one run on its machine. Marathon does not have this field.",
    ),
    Field(
        "sharedVolumes[].name",
        Text,
        "Required. The name of the volume in the group, or the id of another group's, such as `/library/media`.",
    ),
    Field("sharedVolumes[].target", Text, "Required. The absolute path in the container."),
    Field("sharedVolumes[].readOnly", Flag, "Whether the task may only read it."),
    Field(
        "sharedVolumes[].subPath",
        Text,
        "The part of the volume that is mounted; all of it without this field.",
    ),
    Field(
        "sharedVolumes[].perInstance",
        Flag,
        "Each instance of an `indexed` app has its own data in the volume.",
    ),
    Field("sharedVolumes[].noCopy", Flag, "An empty volume does not get what the image has at `target`."),
    Field(
        "sharedVolumes[].source",
        Text,
        "A local directory with which a new volume begins. `clusterctl` uploads it, and sends `tree` in its place.",
    ),
    Field("sharedVolumes[].tree", Text, "The id of that upload."),
    Field("fetch[]", Object, "Files to download into the task's directory before the start."),
    Field(
        "fetch[].uri",
        Text,
        "Required. The address of the file, or an absolute path on the agent's machine.",
    ),
    Field("fetch[].extract", Flag, "Unpacks an archive."),
    Field("fetch[].executable", Flag, "Makes the file executable."),
    Field("fetch[].cache", Flag, "Stored, without an effect."),
    Field("fetch[].destPath", Text, "The name of the file in the task's directory."),
    Field(
        "fetch[].sha256",
        Text,
        "The checksum that the file must have, or the task does not start. Marathon does not have this field.",
    ),
    Field("executorResources", Object, "Resources of a custom executor. Stored, without an effect."),
    Field("executorResources.cpus", Number, "Cores."),
    Field("executorResources.mem", Number, "Memory in MiB."),
    Field("executorResources.disk", Number, "Disk in MiB."),
    Field(
        "mirror",
        Object,
        "Keeps a copy of the volumes on another machine. Changing it restarts no task. Marathon does not have this field.",
    ),
    Field("mirror.everySeconds", Integer, "Time between two snapshots; 60 without it."),
    Field("mirror.maxPauseMillis", Integer, "How long a snapshot may freeze the tasks; 2,000 without it."),
    Field(
        "failover",
        Object,
        "Starts the app from its mirror when its machine stops responding. It implies `mirror`. Marathon does not have this field.",
    ),
    Field("failover.leaseSeconds", Integer, "Tasks stop after this time without a leader; 20 without it."),
    Field("failover.maxAgeSeconds", Integer, "An older mirror waits for a person; 300 without it."),
    // How much, and where.
    Field(
        "autoscale",
        Object,
        "Lets the leader set `instances` by the load. It needs at least one target. Changing it restarts no task. Marathon does not have this field.",
    ),
    Field("autoscale.min", Integer, "Required. The fewest instances, at least 1."),
    Field("autoscale.max", Integer, "Required. The most instances."),
    Field("autoscale.cpuPercent", Integer, "The CPU that each instance should use, in percent of `cpus`."),
    Field("autoscale.memPercent", Integer, "The memory that each instance should use, in percent of `mem`."),
    Field(
        "autoscale.requestsPerSecond",
        Integer,
        "The requests that each instance should get from the load balancer.",
    ),
    Field("hooks", Object, "Commands that run in the container. Marathon does not have this field."),
    Field(
        "hooks.postStart[]",
        Object,
        "Commands that run after each start, one after the other. The task fails if one does.",
    ),
    Field("hooks.postStart[].args[]", Text, "Required. The program and its arguments."),
    Field("hooks.postStart[].user", Text, "The user, in place of the container's."),
    Field("hooks.postStart[].workingDir", Text, "The directory, in place of the container's."),
    Field("hooks.postStart[].env.*", Text, "Further variables."),
    Field(
        "hooks.preStop[]",
        Object,
        "Commands that run before the stop signal, within `taskKillGracePeriodSeconds`.",
    ),
    Field("hooks.preStop[].args[]", Text, "Required. The program and its arguments."),
    Field("hooks.preStop[].user", Text, "The user, in place of the container's."),
    Field("hooks.preStop[].workingDir", Text, "The directory, in place of the container's."),
    Field("hooks.preStop[].env.*", Text, "Further variables."),
    Field(
        "schedule",
        Object,
        "Runs one task at these times, and none in between. Marathon does not have this field.",
    ),
    Field(
        "schedule.cron",
        Text,
        "Required. Minute, hour, day of the month, month and day of the week, as in a crontab.",
    ),
    Field("schedule.timezone", Text, "Such as `Europe/Berlin`; `UTC` without it."),
    Field(
        "primaryCheck",
        Object,
        "Only the task that has last begun to pass it gets the app's traffic. Marathon does not have this field.",
    ),
    Field(
        "primaryCheck.protocol",
        Choice(&["HTTP", "HTTPS", "TCP", "COMMAND", "MESOS_HTTP", "MESOS_HTTPS", "MESOS_TCP"]),
        "As for a health check; `COMMAND` if there is a command, and otherwise `HTTP`.",
    ),
    Field("primaryCheck.path", Text, "What HTTP asks for; a status from 200 to 399 passes."),
    Field("primaryCheck.command.value", Text, "The command of `COMMAND`, which runs in the task."),
    Field("primaryCheck.command.argv[]", Text, "In place of `value`: a program with its arguments."),
    Field("primaryCheck.portIndex", Integer, "Which of the task's ports is asked; the first without it."),
    Field("primaryCheck.port", Integer, "The port by its number, in place of `portIndex`."),
    Field("primaryCheck.intervalSeconds", Integer, "Time between two checks; 1 without it."),
    Field("primaryCheck.timeoutSeconds", Integer, "Time after which a check has failed; 5 without it."),
    Field(
        "restart",
        Object,
        "What follows when a task exits by itself; without this field it is always started again. Marathon does not have this field.",
    ),
    Field(
        "restart.policy",
        Choice(&["NEVER", "ON_FAILURE"]),
        "Required. `ON_FAILURE` starts the task again unless it has exited with 0.",
    ),
    Field(
        "restart.attempts",
        Integer,
        "Most restarts for each instance with `ON_FAILURE`; no limit without it.",
    ),
    Field("resourceLimits", Object, "Lets a task use more than is reserved for it."),
    Field("resourceLimits.cpus", AnyOf(&["number", "string"]), "Cores, or `unlimited`."),
    Field("resourceLimits.mem", AnyOf(&["number", "string"]), "Memory in MiB, or `unlimited`."),
    Field(
        "constraints[][]",
        Text,
        "Which agents take the tasks: lists of an attribute, an operator (`UNIQUE`, `CLUSTER`, `GROUP_BY`, `LIKE`, `UNLIKE`, `MAX_PER`, `IS`) and its value.",
    ),
    // Containers.
    Field("container", Object, "The container in which the tasks run."),
    Field("container.type", Choice(&["DOCKER", "MESOS"]), "`DOCKER` runs an image with the Docker Engine."),
    Field("container.docker", Object, "The image and its options."),
    Field("container.docker.image", Text, "Required. The image."),
    Field(
        "container.docker.forcePullImage",
        Flag,
        "Asks the registry for a newer image for each new version, even if the machine has one.",
    ),
    Field("container.docker.privileged", Flag, "Gives the container all rights on the machine."),
    Field("container.docker.parameters[]", Object, "Options of `docker run`."),
    Field("container.docker.parameters[].key", Text, "Required. The name of the option, without dashes."),
    Field("container.docker.parameters[].value", Text, "Required. Its value."),
    Field("container.docker.pullConfig", Object, "The login of the registry, with `MESOS`."),
    Field("container.docker.pullConfig.secret", Text, "Required. The name of an entry of `secrets`."),
    Field(
        "container.docker.network",
        Choice(&["BRIDGE", "HOST", "NONE", "USER"]),
        "Deprecated: use `networks`.",
    ),
    Field("container.docker.portMappings[]", Object, "Deprecated: use `container.portMappings`."),
    Field("container.portMappings[]", Object, "Ports of a container with a network of its own."),
    Field(
        "container.portMappings[].containerPort",
        Integer,
        "The port inside the container; 0 is the same as `hostPort`.",
    ),
    Field("container.portMappings[].hostPort", Integer, "The port of the machine; 0 is any free one."),
    Field(
        "container.portMappings[].servicePort",
        Integer,
        "A port for load balancers, the same for all tasks; 0 assigns one.",
    ),
    Field("container.portMappings[].protocol", Choice(PORT_PROTOCOLS), "The protocol."),
    Field("container.portMappings[].name", Text, "The name of the port, also in DNS."),
    Field("container.portMappings[].labels.*", Text, "Texts of your own."),
    Field("container.portMappings[].networkNames[]", Text, "Stored, without an effect."),
    Field(
        "container.volumes[]",
        Object,
        "Directories of the container. A volume has `hostPath`, `persistent`, `external` or `secret`.",
    ),
    Field("container.volumes[].containerPath", Text, "Required. The path in the container."),
    Field("container.volumes[].hostPath", Text, "A directory of the machine."),
    Field(
        "container.volumes[].mode",
        Choice(&["RO", "RW"]),
        "Whether the task may only read, or also write.",
    ),
    Field("container.volumes[].secret", Text, "The name of an entry of `secrets`."),
    Field("container.volumes[].persistent", Object, "A volume whose files outlive the task."),
    Field("container.volumes[].persistent.size", Integer, "Required. Its size in MiB."),
    Field("container.volumes[].persistent.maxSize", Integer, "Its largest size in MiB, for `mount`."),
    Field("container.volumes[].persistent.type", Choice(&["root", "path", "mount"]), "The kind of disk."),
    Field("container.volumes[].persistent.profileName", Text, "The profile of the disk."),
    Field("container.volumes[].persistent.constraints[][]", Text, "Which disks are suitable."),
    Field("container.volumes[].external", Object, "A volume of an external storage system."),
    Field("container.volumes[].external.name", Text, "The name of the volume."),
    Field("container.volumes[].external.provider", Text, "`dvdi` or `csi`."),
    Field("container.volumes[].external.size", Integer, "Its size in GiB."),
    Field("container.volumes[].external.shared", Flag, "Whether several tasks may use it."),
    Field("container.volumes[].external.options", Object, "Options of the provider."),
    Field("container.linuxInfo", Object, "Settings of `MESOS` containers."),
    Field("container.linuxInfo.seccomp", Object, "The filter of system calls."),
    Field("container.linuxInfo.seccomp.profileName", Text, "The profile."),
    Field("container.linuxInfo.seccomp.unconfined", Flag, "Whether there is no filter."),
    Field("container.linuxInfo.ipcInfo", Object, "Shared memory."),
    Field(
        "container.linuxInfo.ipcInfo.mode",
        Choice(&["PRIVATE", "SHARE_PARENT"]),
        "Required. Whose shared memory it is: that of the task, or of the machine.",
    ),
    Field("container.linuxInfo.ipcInfo.shmSize", Integer, "The size of `/dev/shm` in MiB."),
    // Network and ports.
    Field("networks[]", Object, "The network of the tasks; without one it is that of the machine."),
    Field(
        "networks[].mode",
        Choice(&["container", "container/bridge", "host"]),
        "`host` is the network of the machine, `container/bridge` one of the container's own behind Docker's bridge, `container` the Docker network of this `name`.",
    ),
    Field("networks[].name", Text, "The name of the network."),
    Field(
        "networks[].labels.*",
        Text,
        "Texts of your own. On the cluster network, those that begin with `GANTRY_` set aliases and segments.",
    ),
    Field(
        "portDefinitions[]",
        Object,
        "With the network of the machine: the ports that each task gets, as `$PORT0`, `$PORT1` and so on. One without this field.",
    ),
    Field(
        "portDefinitions[].port",
        Integer,
        "A port for load balancers, or with `requirePorts` the port of the machine; 0 assigns one.",
    ),
    Field("portDefinitions[].protocol", Choice(PORT_PROTOCOLS), "The protocol."),
    Field("portDefinitions[].name", Text, "The name of the port, also in DNS."),
    Field("portDefinitions[].labels.*", Text, "Texts of your own."),
    Field(
        "routes[]",
        Object,
        "Addresses at which the built-in load balancer serves the tasks, each with one of `host`, `tcpPort` and `udpPort`. Changing them restarts no task. Marathon does not have this field.",
    ),
    Field(
        "routes[].host",
        Text,
        "The host name of the requests, such as `shop.example.com` or `*.example.com`.",
    ),
    Field(
        "routes[].path",
        Text,
        "The prefix of their paths: `/api` matches `/api/x`, but not `/apiary`. The longest one wins.",
    ),
    Field(
        "routes[].port",
        AnyOf(&["string", "integer"]),
        "The port of the tasks that gets the traffic, by its name or its index; the first one without it.",
    ),
    Field("routes[].stripPrefix", Flag, "Removes `path` from requests."),
    Field("routes[].httpOnly", Flag, "Serves plain HTTP only, without a certificate or a redirect to HTTPS."),
    Field("routes[].sticky", Flag, "Keeps each client on one task, with a cookie."),
    Field("routes[].http2", Flag, "The tasks speak HTTP/2 without TLS, as gRPC servers do."),
    Field("routes[].timeoutSeconds", Integer, "How long a task may take to begin its response."),
    Field(
        "routes[].certificate",
        Text,
        "The name of a secret of the cluster with your own certificate chain and its key, in PEM format.",
    ),
    Field(
        "routes[].redirect",
        Text,
        "Redirects to this host or URL, with the path and query of the request.",
    ),
    Field("routes[].temporaryRedirect", Flag, "Redirects with 302 and 307 instead of 301 and 308."),
    Field("routes[].allow[]", Text, "The addresses and networks that are served. Others get 403."),
    Field("routes[].rateLimit", Object, "Limits each client on each ingress. Further requests get 429."),
    Field("routes[].rateLimit.requests", Integer, "The average number in each period."),
    Field("routes[].rateLimit.seconds", Integer, "The period; 1 without it."),
    Field("routes[].rateLimit.burst", Integer, "How many may come at once; `requests` without it."),
    Field("routes[].basicAuth", Object, "Asks for a password."),
    Field("routes[].basicAuth.secret", Text, "The name of a secret of the cluster with an htpasswd file."),
    Field("routes[].basicAuth.users", Text, "The text of such a file, instead of `secret`."),
    Field("routes[].basicAuth.realm", Text, "The name under which browsers remember the password."),
    Field("routes[].basicAuth.userHeader", Text, "The header in which tasks get the user's name."),
    Field("routes[].forwardAuth", Object, "Asks a service about each request."),
    Field(
        "routes[].forwardAuth.url",
        Text,
        "Its URL. A host without a dot is an app of the same top-level group.",
    ),
    Field("routes[].forwardAuth.copyHeaders[]", Text, "The headers of its response that tasks get."),
    Field("routes[].requestHeaders.*", Text, "Sets a header of requests; an empty value removes it."),
    Field("routes[].responseHeaders.*", Text, "The same for the responses of tasks."),
    Field("routes[].maxBodyBytes", Integer, "Requests with a larger body get 413."),
    Field("routes[].compress", Flag, "Compresses responses with gzip."),
    Field("routes[].https", Flag, "The tasks speak HTTPS. Their certificates are not verified."),
    Field(
        "routes[].proxyProtocol",
        Flag,
        "With `tcpPort`: passes the client's address by the PROXY protocol.",
    ),
    Field("routes[].tcpPort", Integer, "A port of the load balancer whose TCP connections are forwarded."),
    Field("routes[].udpPort", Integer, "A port of the load balancer whose UDP datagrams are forwarded."),
    Field(
        "routes[].publish",
        Choice(&["all", "loopback"]),
        "Every agent listens on `tcpPort` or `udpPort`, also without `--ingress`: on all its addresses, or on 127.0.0.1.",
    ),
    // Checks.
    Field("healthChecks[]", Object, "Checks that say whether a task works. One that fails them is replaced."),
    Field(
        "healthChecks[].protocol",
        Choice(&["HTTP", "HTTPS", "TCP", "COMMAND", "MESOS_HTTP", "MESOS_HTTPS", "MESOS_TCP"]),
        "How the task is checked.",
    ),
    Field(
        "healthChecks[].path",
        Text,
        "What HTTP asks for, `/` without it; a status from 200 to 399 is healthy.",
    ),
    Field("healthChecks[].command.value", Text, "The command of `COMMAND`, which runs in the task."),
    Field(
        "healthChecks[].command.argv[]",
        Text,
        "In place of `value`: a program with its arguments, which needs no shell. Marathon does not have this field.",
    ),
    Field("healthChecks[].portIndex", Integer, "Which of the task's ports is asked, from 0."),
    Field(
        "healthChecks[].port",
        Integer,
        "The port by its number, in place of `portIndex`. Behind Docker's bridge it is one of the machine, except for `MESOS_*`.",
    ),
    Field(
        "healthChecks[].delaySeconds",
        Integer,
        "Time from the start of the task to the first `COMMAND` or `MESOS_*` check. The others begin with the task.",
    ),
    Field("healthChecks[].intervalSeconds", Integer, "Time between two checks."),
    Field("healthChecks[].timeoutSeconds", Integer, "Time that an answer may take."),
    Field(
        "healthChecks[].gracePeriodSeconds",
        Integer,
        "Time after the start in which failures do not count, unless the task was healthy before.",
    ),
    Field(
        "healthChecks[].maxConsecutiveFailures",
        Integer,
        "The task is replaced after one failure more than this, and never with 0. `COMMAND` and `MESOS_*` replace it after so \
         many, with 0 after the first.",
    ),
    Field("healthChecks[].ignoreHttp1xx", Flag, "Ignores answers with a status from 100 to 199."),
    Field(
        "healthChecks[].ipProtocol",
        Choice(&["IPv4", "IPv6"]),
        "The kind of address, for the checks of Mesos.",
    ),
    Field(
        "readinessChecks[]",
        Object,
        "Checks that are asked during deployments only: a new task takes over when it is ready.",
    ),
    Field("readinessChecks[].name", Text, "The name of the check."),
    Field("readinessChecks[].protocol", Choice(HTTP_SCHEMES), "How the task is asked."),
    Field("readinessChecks[].path", Text, "What is asked for."),
    Field("readinessChecks[].portName", Text, "The name of the port that is asked."),
    Field("readinessChecks[].intervalSeconds", Integer, "Time between two checks."),
    Field("readinessChecks[].timeoutSeconds", Integer, "Time that an answer may take."),
    Field(
        "readinessChecks[].httpStatusCodesForReady[]",
        Integer,
        "Statuses that mean ready; 200 without it.",
    ),
    Field(
        "readinessChecks[].preserveLastResponse",
        Flag,
        "Keeps the last answer, which `embed=readiness` shows.",
    ),
    Field("check", Object, "A check that ends no task. Stored, without an effect."),
    Field("check.http", Object, "A request."),
    Field("check.http.portIndex", Integer, "Which of the task's ports is asked."),
    Field("check.http.port", Integer, "The port by its number."),
    Field("check.http.path", Text, "What is asked for."),
    Field("check.http.scheme", Choice(HTTP_SCHEMES), "How the task is asked."),
    Field("check.tcp", Object, "A connection."),
    Field("check.tcp.portIndex", Integer, "Which of the task's ports is asked."),
    Field("check.tcp.port", Integer, "The port by its number."),
    Field("check.exec", Object, "A command."),
    Field("check.exec.command", Object, "Required. `shell`, or `argv`."),
    Field("check.exec.command.shell", Text, "A command for the shell."),
    Field("check.exec.command.argv[]", Text, "A program with its arguments."),
    Field("check.intervalSeconds", Integer, "Time between two checks."),
    Field("check.timeoutSeconds", Integer, "Time that an answer may take."),
    Field("check.delaySeconds", Integer, "Time from the start of the task to the first check."),
    // Changes and failures.
    Field("upgradeStrategy", Object, "How old tasks are replaced by new ones."),
    Field(
        "upgradeStrategy.minimumHealthCapacity",
        Number,
        "Share of the instances that stays healthy meanwhile, from 0 to 1.",
    ),
    Field(
        "upgradeStrategy.maximumOverCapacity",
        Number,
        "Share of additional tasks that may run meanwhile, from 0 to 1.",
    ),
    Field(
        "upgradeStrategy.minHealthySeconds",
        Integer,
        "Time that a new task has to run well before it takes over; 5 without it. Marathon does not have this field.",
    ),
    Field(
        "upgradeStrategy.autoRevert",
        Flag,
        "Rolls back by itself when a new task fails. Marathon does not have this field.",
    ),
    Field(
        "upgradeStrategy.canary",
        Integer,
        "Number of new tasks that run beside the old ones until they are promoted. Marathon does not have this field.",
    ),
    Field(
        "upgradeStrategy.canarySeconds",
        Integer,
        "Promotes canaries that have run well for this time. Marathon does not have this field.",
    ),
    Field(
        "upgradeStrategy.imageHealthCheck",
        Flag,
        "Without `healthChecks`, new tasks have to pass their image's `HEALTHCHECK` if the old ones did. With `true` they always have to, with `false` never. Marathon does not have this field.",
    ),
    Field(
        "unreachableStrategy",
        AnyOf(&["object", "string"]),
        "What happens to the tasks of a lost agent; `disabled` leaves them as they are. That is the default of apps with `indexed` or with persistent volumes.",
    ),
    Field("unreachableStrategy.inactiveAfterSeconds", Integer, "Time after which they are replaced."),
    Field("unreachableStrategy.expungeAfterSeconds", Integer, "Time after which they are forgotten."),
    Field(
        "unreachableStrategy.stopAfterSeconds",
        Integer,
        "Time without a leader after which their agent ends them, so that they have ended when others take their places; never without it, or with 0. Marathon does not have this field.",
    ),
    Field("residency", Object, "Deprecated, without an effect."),
    Field("residency.relaunchEscalationTimeoutSeconds", Integer, ""),
    Field("residency.taskLostBehavior", Choice(&["WAIT_FOREVER", "RELAUNCH_AFTER_TIMEOUT"]), ""),
    // Versions.
    Field("version", Time, "The time of the last change. In an update: the version to roll back to."),
    Field("versionInfo", Object, "Set by the masters."),
    Field("versionInfo.lastScalingAt", Time, "The time of the last change of any field."),
    Field(
        "versionInfo.lastConfigChangeAt",
        Time,
        "The time of the last change of a field other than `instances`.",
    ),
    // Deprecated fields.
    Field("ports[]", Integer, "Deprecated: use `portDefinitions`."),
    Field("uris[]", Text, "Deprecated: use `fetch`."),
    Field("ipAddress", Object, "Deprecated: use `networks`."),
];

/// Objects and fields that are not recommended in place of others: they have no effect, or are deprecated.
const NOT_RECOMMENDED: [&str; 2] = ["check.", "container.docker.network"];

/// Returns where an app has a field of this name.
pub(super) fn place_of(name: &str) -> Option<&'static str> {
    let paths = FIELDS.iter().map(|Field(path, ..)| *path);
    let is_recommended = |path: &&str| !NOT_RECOMMENDED.iter().any(|other| path.starts_with(other));
    field::place_of(name, paths.filter(is_recommended))
}

/// Apps whose fields show the defaults of all fields that they do not name themselves.
const EXAMPLES: &[&str] = &[
    r#"{"id": "/a", "cmd": "true", "healthChecks": [{}], "fetch": [{"uri": "http://a/b"}],
        "portDefinitions": [{"name": "http-api"}], "readinessChecks": [{}]}"#,
    r#"{"id": "/a", "networks": [{"mode": "container/bridge"}],
        "container": {"docker": {"image": "a"}, "portMappings": [{"containerPort": 80}]}}"#,
];

/// Returns the JSON Schema of an app, with the defaults.
pub fn json_schema() -> Value {
    let mut schema = field::json_schema(FIELDS);
    schema["required"] = json!(["id"]);
    for document in EXAMPLES.iter().filter_map(|text| serde_json::from_str::<Value>(text).ok()) {
        if let Ok(app) = super::create(&document, &Features::default()) {
            let mut shown = json!(app);
            shown["version"].take();
            field::add_defaults(&mut schema, Some(&document), &shown);
        }
    }
    schema
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::{create, unknown_fields};
    use crate::validation::violation::Violations;

    /// The fields without which the parser takes a volume for one of another kind.
    const VOLUMES: &[(&str, &str)] = &[
        (
            "container.volumes[].persistent",
            r#"{"containerPath": "a", "mode": "RO", "persistent": {"size": 1}}"#,
        ),
        ("container.volumes[].external", r#"{"containerPath": "a", "mode": "RO"}"#),
        ("container.volumes[].secret", r#"{"containerPath": "a"}"#),
    ];

    /// Adds the fields of `more` that a value does not have.
    fn complete(value: &mut Value, more: &Value) {
        let (Value::Object(fields), Value::Object(more)) = (value, more) else { return };
        for (name, value) in more {
            complete(fields.entry(name.as_str()).or_insert_with(|| value.clone()), value);
        }
    }

    /// Returns a document with the field of the path, and as few others as possible.
    fn document_with(path: &str, value: &Value) -> Value {
        let mut document = path.rsplit('.').fold(value.clone(), |inner, step| {
            let value = (0..step.matches("[]").count()).fold(inner, |inner, _| json!([inner]));
            [(step.trim_end_matches("[]"), value)].into_iter().collect()
        });
        complete(&mut document, &json!({"id": "/a"}));
        if let Some((_, more)) = VOLUMES.iter().find(|(kind, _)| path.starts_with(kind)) {
            complete(&mut document["container"]["volumes"][0], &serde_json::from_str(more).unwrap());
        }
        document
    }

    /// Whether the parser refuses this value of a field because of its type.
    fn is_wrong(path: &str, value: &Value) -> bool {
        let at = format!("/{}", path.replace("[]", "(0)").replace('.', "/"));
        let refused = create(&document_with(path, value), &Features::default()).err();
        let malformed = refused.filter(|violations: &Violations| violations.malformed);
        let list = malformed.map(|violations| violations.list).unwrap_or_default();
        let is_type = |message: &str| message.contains("expected") || message.contains("unknown.enum");
        list.iter().any(|violation| violation.path == at && is_type(&violation.message))
    }

    #[test]
    fn the_parser_knows_each_field_and_its_values() {
        for Field(path, kind, _) in FIELDS {
            let values = match kind {
                Text => vec![json!("a")],
                Time => vec![json!("2020-01-01T00:00:00.000Z")],
                Integer | Number => vec![json!(1)],
                Flag => vec![json!(true)],
                Object => vec![json!({})],
                Choice(texts) => texts.iter().map(|text| json!(text)).collect(),
                AnyOf(_) => vec![json!("unlimited"), json!({})],
                FieldKind::Schema(name) => panic!("{path} refers to {name}"),
            };
            for value in &values {
                assert!(unknown_fields(&document_with(path, value)).is_empty(), "{path}");
                assert!(matches!(kind, AnyOf(_)) || !is_wrong(path, value), "{path} cannot be {value}");
            }
            // These accept anything: the parser does not read them, or takes a wrong type for the default.
            let is_free = path.starts_with("versionInfo")
                || *path == "schedule"
                || path.ends_with("seccomp.unconfined")
                || matches!(kind, AnyOf(_));
            assert!(is_free || is_wrong(path, &json!([[]])), "{path} can be a list of lists");
        }
    }

    #[test]
    fn a_field_in_the_wrong_object_has_one_right_place() {
        for (name, place) in [
            ("portMappings", Some("container.portMappings")),
            ("hostport", Some("container.portMappings[].hostPort")),
            ("image", Some("container.docker.image")),
            ("cpus", Some("cpus")),
            ("constraints", Some("constraints")),
            ("network", None),
            ("command", None),
            // Several objects have one.
            ("name", None),
            ("*", None),
        ] {
            assert_eq!(place_of(name), place, "{name}");
        }
    }

    #[test]
    fn defaults_are_those_of_an_app_that_does_not_name_the_field() {
        for text in EXAMPLES {
            create(&serde_json::from_str(text).unwrap(), &Features::default()).unwrap();
        }
        let mut schema = json_schema();
        for (path, default) in [
            ("cpus", json!(1)),
            ("instances", json!(1)),
            ("upgradeStrategy.maximumOverCapacity", json!(1)),
            ("healthChecks[].intervalSeconds", json!(60)),
            ("container.type", json!("DOCKER")),
            ("container.portMappings[].protocol", json!("tcp")),
        ] {
            assert_eq!(field::schema_at(&mut schema, path)["default"], default, "{path}");
        }
        assert_eq!(field::schema_at(&mut schema, "id").get("default"), None);
    }
}
