//! Every limit that users, clients, agents or operators can reach, in one list. `docs/limits.md` contains the
//! same list with the effect of each limit; a test compares the two. Limits inside one module stay there.
//!
//! The end of a name is its unit: `_BYTES_MAX`, `_SECONDS_MAX`, `_MILLIS_MAX`, otherwise it is a count. "422
//! beyond" means that a request above the limit is refused with that status.

/// Declares the constants and the list of them.
macro_rules! limits {
    ($($(#[$doc:meta])* $name:ident: $kind:ty = $value:expr;)*) => {
        $($(#[$doc])* pub const $name: $kind = $value;)*

        /// Returns the names and values of all limits.
        fn all() -> Vec<(&'static str, String)> {
            vec![$((stringify!($name), $name.to_string())),*]
        }
    };
}

limits! {
    // Documents. Checked when a document is read: definitions that an older release has stored stay valid.

    /// Length of an app id, or of a path in `dependencies`. An id becomes part of DNS names and directory
    /// names; ids that ran on Mesos had fewer than 200 bytes. 422 beyond.
    ID_BYTES_MAX: usize = 512;
    /// Segments of such an id (`/shop/web` has 2). `GET /v2/groups` nests one object for each, and many JSON
    /// parsers stop at a depth of 100. 422 beyond.
    ID_SEGMENTS_MAX: usize = 32;
    /// Dependencies of an app. 422 beyond.
    DEPENDENCIES_MAX: usize = 1000;
    /// Apps in the array of `PUT` or `PATCH /v2/apps`, or apps and groups in the document of a group. Every master
    /// applies the change at once. 422 beyond.
    APPS_PER_CHANGE_MAX: usize = 5000;
    /// Elements of such an array that change an app which an earlier element has changed. Each of them copies and checks the
    /// whole definition of the app, which may be a thousand times as long as the element. 422 beyond.
    REPEATED_APPS_MAX: usize = 100;
    /// Bytes of the name under which `clusterctl apply` remembers what it has made. 422 beyond.
    APPLY_NAME_BYTES_MAX: usize = 4 << 10;
    /// Steps of a deployment: one for each level of dependencies among the changed apps, and two more. Each
    /// step sends the whole change to event clients. 422 beyond.
    DEPLOYMENT_STEPS_MAX: usize = 50;
    /// Port definitions or port mappings of an app, and port definitions of a role. 422 beyond.
    PORTS_MAX: usize = 1000;
    /// Entries of `routes` of an app: every ingress holds all of them. 422 beyond. Its labels can add as many again.
    ROUTES_MAX: usize = 100;
    /// The rules of a route as JSON, and the networks that maintenance lets through: every ingress holds them. 422 beyond.
    ROUTE_RULES_BYTES_MAX: usize = 16 * 1024;
    /// An error page or a maintenance page, which is enough for styles and a small logo. 422 beyond.
    INGRESS_PAGE_BYTES_MAX: usize = 64 * 1024;
    /// Error pages, and apps and groups under maintenance: all masters and ingresses hold them. 422 beyond.
    INGRESS_PAGES_MAX: usize = 256;
    /// Length of the path of a route. 422 beyond.
    ROUTE_PATH_BYTES_MAX: usize = 1024;
    /// `timeoutSeconds` of a route: a day. 422 beyond.
    ROUTE_TIMEOUT_SECONDS_MAX: u32 = 86_400;
    /// Health checks of an app, and so of the results that agents report. 422 beyond.
    HEALTH_CHECKS_MAX: usize = 64;
    /// Containers of a pod or of a job's instance, init containers included. Each has a number in its id, and a place in each report
    /// of the task. 422 beyond.
    CONTAINERS_MAX: usize = 32;
    /// Volumes of an app. 422 beyond.
    VOLUMES_MAX: usize = 64;
    /// Entries of `files` of one container. Each may become a mount. 422 beyond.
    TASK_FILES_MAX: usize = 64;
    /// Name of a pushed image: Docker allows 255 bytes for the repository and 128 for the tag. 422 beyond.
    PUSHED_NAME_BYTES_MAX: usize = 384;
    /// Kinds of devices that an app or a role asks for, GPUs aside. 422 beyond.
    DEVICE_KINDS_MAX: usize = 16;
    /// Length of the name of such a kind. It is a part of the name of an environment variable. 422 beyond.
    DEVICE_KIND_BYTES_MAX: usize = 32;
    /// Levels of arrays and objects in the options of a CSI volume, the only part of a document that is
    /// stored unchanged. 422 beyond.
    VOLUME_OPTIONS_DEPTH_MAX: usize = 16;
    /// Constraints of an app. Every master has to compile their patterns. 422 beyond.
    CONSTRAINTS_MAX: usize = 32;
    /// Length of a regular expression (LIKE, UNLIKE). 422 beyond.
    PATTERN_TEXT_BYTES_MAX: usize = 4096;
    /// Compiled size of the regular expressions of an app: `rack-[0-9]+` has 16 KiB, `\w+` 64 KiB, and
    /// `\w{1,20}`, which contains the alphabet of Unicode, 1 MiB. Every master compiles them, 64 KiB in about
    /// a millisecond. 422 beyond.
    PATTERNS_BYTES_MAX: usize = 1 << 20;
    /// Compiled size of the regular expressions of all apps in one request, each different one counted once.
    /// 422 beyond.
    CHANGE_PATTERNS_BYTES_MAX: usize = 16 << 20;
    /// Constraints of a persistent volume. 422 beyond.
    VOLUME_CONSTRAINTS_MAX: usize = 2;
    /// Copies of a volume from before moves and restores that are kept while its task has not been healthy. Each takes disk space.
    /// Beyond it the second oldest is set aside. `apply` uses this limit, so another value needs a new feature level.
    PREVIOUS_VOLUME_COPIES_MAX: usize = 4;
    /// Former copies of a volume that the state remembers. An older one that still exists waits for a person. `apply` uses this
    /// limit, so another value needs a new feature level.
    FORMER_VOLUME_COPIES_MAX: usize = 16;
    /// Time between two snapshots of a mirror. For less than one a day, a backup is the better tool. 422 beyond.
    MIRROR_SECONDS_MAX: u32 = 86_400;
    /// The pause that a mirror may be allowed. Clients of a task that is frozen for longer time out. 422 beyond.
    MIRROR_PAUSE_MILLIS_MAX: u32 = 60_000;
    /// Seconds for which the source of a move is kept. A night is time enough to notice that something is wrong with the target.
    REPLACED_COPY_SECONDS: u64 = 86_400;
    /// Copies of volumes that an agent lists. With the longest ids they fill half a frame.
    VOLUME_COPIES_LISTED_MAX: usize = 5_000;
    /// Groups, apps and volumes for which `clusterctl volumes mirror` remembers its options.
    MIRROR_DEFAULTS_MAX: usize = 10_000;
    /// Seconds for which a transfer may send nothing while its task is stopped. The last pass of a move also gets twice the time of
    /// the pass before it, since it reads the same files.
    HELD_STALL_SECONDS: u64 = 60;
    /// The same while the task runs. An agent sends nothing while it hashes a volume, which takes hours for some terabytes.
    TRANSFER_STALL_SECONDS: u64 = 21_600;
    /// Time without progress after which a step of the scheduled backups fails. The other steps wait for it.
    BACKUP_STALL_SECONDS: u64 = 3600;
    /// How long one request to a bucket is retried, as in restic. It is well below the time above.
    BUCKET_RETRY_SECONDS: u64 = 900;
    /// The certificates of a bucket's CA. A system's whole bundle fits, and so does the header that takes them to an agent.
    BUCKET_CA_BYTES_MAX: usize = 256 << 10;
    /// Roles of a job. Every master derives a definition from each. 422 beyond.
    ROLES_MAX: usize = 64;
    /// Bytes of a job, multiplied by the number of its roles: each role has all that the job has, in the memory of every
    /// master. 422 beyond.
    JOB_ROLES_BYTES_MAX: usize = 2 << 20;
    /// Instances of all roles of a job. One log entry takes the places of all. 422 beyond.
    JOB_INSTANCES_MAX: u32 = 10_000;
    /// Indexes of a job array. If all of them fail, the run's record takes about 200 KiB. 422 beyond.
    ARRAY_INDEXES_MAX: u32 = 1_000_000;
    /// Ranges and single numbers in which these are written. They are searched for each task. 422 beyond.
    ARRAY_RANGES_MAX: usize = 1_000;
    /// Indexes of a run that have a task or wait for a retry. The leader reads its tasks whenever one ends. Others wait.
    ARRAY_PARALLEL_MAX: u32 = 10_000;
    /// Indexes that one task runs. The start of a task is then about a hundredth of the cost of theirs. 422 beyond.
    ARRAY_BATCH_MAX: u32 = 1_000;
    /// Time after which such a task starts no further index, so that other work gets its turn. Other tasks take the rest.
    ARRAY_BATCH_SECONDS_MAX: u32 = 10;
    /// Bytes of a line of an array, which becomes a variable. Linux allows 128 KiB for one. 422 beyond.
    ARRAY_LINE_BYTES_MAX: usize = 32 << 10;
    /// Instances of a gang that are told all addresses (`GANTRY_HOSTS`). Each gets the list, so the cost grows with the square.
    GANG_HOSTS_MAX: u32 = 256;
    /// Ports of all instances of a job. They are in the same log entry. 422 beyond.
    JOB_PORTS_MAX: u64 = 50_000;
    /// Time between the notice of a planned end and SIGTERM. The drain of a machine waits for it. 422 beyond.
    NOTICE_SECONDS_MAX: u32 = 3600;
    /// Time without a leader after which an agent ends a task (`stopAfterSeconds`). The leader waits for longer before
    /// another task takes its place, and allows for clocks that differ by some seconds after a day. 422 beyond.
    STOP_AFTER_SECONDS_MAX: u32 = 86_400;
    /// Length of a cron expression. 422 beyond.
    CRON_BYTES_MAX: usize = 256;
    /// Bytes of the value of a secret. 422 beyond.
    SECRET_BYTES_MAX: usize = 64 << 10;
    /// Secrets of an app or a job, once the cluster has secrets. All of them fit in one frame to the agent. 422 beyond.
    TASK_SECRETS_MAX: usize = 100;
    /// Bytes of the policy of a group. 422 beyond.
    POLICY_BYTES_MAX: usize = 16 << 10;
    /// Bytes of a request's body. 413 beyond.
    BODY_BYTES_MAX: usize = 1 << 20;
    /// Levels of arrays and objects in a request's body, the limit of `serde_json`. 400 beyond.
    JSON_DEPTH_MAX: usize = 127;
    /// Size of a definition or settings file. A definition is sent without its spaces and comments, which may be most of it.
    TEXT_FILE_BYTES_MAX: usize = 16 << 20;
    /// Size of all that the aliases of a YAML text repeat, with 8 bytes for each value. A few lines of aliases can stand for
    /// gigabytes, and no request holds more than half of this.
    ALIAS_BYTES_MAX: usize = 2 << 20;
    /// Bytes of one entry of the replicated log. 413 beyond.
    ENTRY_BYTES_MAX: usize = 1 << 20;

    // The replicated state. `apply` checks these limits, so a release that changes one refuses commands that
    // other masters accept: each change needs a format of its own.

    /// Running deployments beyond which no app is created: 403. Changes of existing apps are always accepted;
    /// each deployment holds the lock of an app, so their number is bounded by that of the apps.
    DEPLOYMENTS_MAX: usize = 100;
    /// Dependencies that masters follow for one change, to find cycles and the order of its steps: those of the
    /// changed apps, of the apps that they depend on, and so on. Each app of a group on which another one depends
    /// counts as one. None are followed if a single app changes and gets no new dependency. The same limit holds for
    /// a job that gets new dependencies. 422 beyond.
    DEPENDENCIES_FOLLOWED_MAX: usize = 100_000;
    /// Old definitions that are kept of an app, beside those that tasks still run (Marathon's
    /// `--zk_max_versions`).
    VERSIONS_MAX: usize = 50;
    /// Bytes from which the number of old definitions is derived: this divided by the size of the new
    /// definition, from 1 to `VERSIONS_MAX`. Together they take at most five times this, since smaller
    /// definitions may follow large ones.
    VERSIONS_BYTES_MAX: usize = 4 << 20;
    /// Items of one page of a list (`limit`). The others are on the next page.
    PAGE_ITEMS_MAX: usize = 10_000;
    /// Versions of the groups that are kept, the current one included (Marathon's `--zk_max_versions`). Each change
    /// anywhere in the cluster adds one.
    GROUP_VERSIONS_MAX: usize = 50;
    /// Bytes of the definitions that are kept for these versions because they were replaced. Beyond, fewer versions
    /// are kept, but always the one before the current one.
    GROUP_VERSIONS_BYTES_MAX: usize = 32 << 20;
    /// Releases that are kept of a group. Each keeps its images and files on two agents.
    RELEASES_MAX: usize = 20;
    /// Bytes of the definitions in a release, as many as a request may have. A larger one is listed, but cannot be restored.
    RELEASE_BYTES_MAX: usize = 1 << 20;
    /// Bytes of the releases of all groups, which every snapshot has. Beyond, the group with the most loses its oldest.
    ALL_RELEASES_BYTES_MAX: usize = 32 << 20;
    /// Bytes of the message of a release, and of its user and its commit. 422 beyond.
    RELEASE_TEXT_BYTES_MAX: usize = 500;
    /// Groups that expire. Each costs a log entry every five minutes. 409 beyond.
    EXPIRING_GROUPS_MAX: usize = 1000;
    /// Earlier values of a secret that are recognized, at 16 bytes each.
    EARLIER_SECRETS_MAX: usize = 100;
    /// Latest failures of tasks that are kept of an app, each with a message of at most 4 KiB.
    FAILURES_MAX: usize = 10;
    /// Latest evictions that are kept of an app or a run.
    EVICTIONS_KEPT_MAX: usize = 10;
    /// Highest `priority`; the lowest is its negative. That leaves room for any scheme of classes.
    PRIORITY_MAX: u32 = 1_000_000;
    /// Active runs of a job. Beyond, a run that a client starts is refused with 409, and a scheduled one is left
    /// out.
    JOB_RUNS_MAX: usize = 1000;
    /// Jobs that depend on one job. The end of a run may start all of them, with one log entry. 422 for a job beyond.
    JOB_DEPENDENTS_MAX: usize = 1000;
    /// Names and values of the variables that a request adds to one run. Each of the job's active runs may have its own. 422.
    RUN_PARAMETERS_BYTES_MAX: usize = 64 * 1024;
    /// Ended runs that are kept of a job: as many successful ones, and as many others.
    RUNS_KEPT_MAX: usize = 20;
    /// Ended attempts that are kept of a run. The oldest goes first.
    ATTEMPTS_KEPT_MAX: usize = 20;
    /// The same for a run with roles, which has many instances.
    GANG_ATTEMPTS_KEPT_MAX: usize = 100;
    /// The same for an array. Successes go first, as long as failures are no more than half.
    ARRAY_ATTEMPTS_KEPT_MAX: usize = 500;
    /// Output of one task that waits on its agent's disk for `clusterctl run`. Then the task's writes block, as with a pipe.
    OUTPUT_SPOOL_BYTES_MAX: u64 = 64 << 20;
    /// Time for which a task with a full spool waits without a sign of `clusterctl run`; long enough to restart masters and
    /// agents. Then the task continues, and its further output only goes to its log.
    OUTPUT_READER_SECONDS_MAX: u64 = 600;
    /// Masters of a cluster. Further ones are refused when they join.
    MASTERS_MAX: usize = 16;
    /// Difference between the clocks of masters, or lead of the cluster's time over them. A master ignores a larger jump of its own
    /// clock, and `status` names the difference. The cluster's time makes up for a smaller one within ten minutes.
    CLOCK_DIFFERENCE_SECONDS_MAX: u64 = 60;
    /// Join tokens that have not expired. 409 beyond.
    JOIN_TOKENS_MAX: usize = 1000;
    /// Access tokens that have not expired. Each request with a token compares it with all. 409 beyond.
    ACCESS_TOKENS_MAX: usize = 1000;
    /// Notification channels, ping URLs included. The leader checks the problems of each group that has one. 409 beyond.
    CHANNELS_MAX: usize = 100;
    /// Silences that have not expired. 409 beyond.
    SILENCES_MAX: usize = 1000;
    /// Unresolved alerts of a channel, and apps and jobs with problems on their timeline. Both are in the replicated state.
    ALERTS_MAX: usize = 1000;
    /// Groups with a policy. 409 beyond.
    GROUP_POLICIES_MAX: usize = 1000;
    /// Groups with a quota. Each pass of the queue may read all. 409 beyond.
    QUOTAS_MAX: usize = 10_000;
    /// Days that a report of CPU and GPU hours covers: a quarter, and a week to ask for it. 422 beyond.
    USAGE_DAYS_MAX: u32 = 100;
    /// Pairs of a group and a person with CPU and GPU hours, of a few KiB each. Further ones are added up as `(others)`.
    USAGE_ACCOUNTS_MAX: usize = 5_000;
    /// Each amount of a quota, in cores, MiB or GPUs: more than any cluster has, and little enough to be added up.
    QUOTA_AMOUNT_MAX: u64 = 1_000_000_000_000;
    /// Secrets. 409 beyond.
    SECRETS_MAX: usize = 1000;
    /// Hosts with a certificate. Every ingress gets all of them, a few KiB each. Further hosts have no HTTPS.
    CERTIFICATES_MAX: usize = 2000;
    /// Bytes of a certificate chain in PEM, and of the CAs of an ACME directory. Usual chains have 3 to 6 KiB.
    CERTIFICATE_CHAIN_BYTES_MAX: usize = 16 << 10;
    /// Bytes of the email address, of a URL or of an error message of an ACME authority.
    ACME_TEXT_BYTES_MAX: usize = 1024;
    /// Entries of a list of networks in the settings of the ingresses, or of DNS zones for ACME. CloudFront has about 200 networks.
    INGRESS_LIST_MAX: usize = 512;
    /// Time for a run of the job that answers a DNS-01 challenge. Slow providers take several minutes to publish a record.
    DNS_JOB_SECONDS_MAX: u64 = 900;
    /// Time for a run of the job that is told the ready ingresses. The next change waits for it.
    HOOK_JOB_SECONDS_MAX: u64 = 120;
    /// Addresses that an agent reports besides `--ip`.
    AGENT_ADDRESSES_MAX: usize = 64;
    /// Tasks on a machine whose loss `status` and a drain forecast. `machines forecast` takes any number.
    FORECAST_TASKS_MAX: usize = 2_000;
    /// Instances of an app with `members` or `primaryCheck`. A quorum has three to seven, and each member takes an address.
    MEMBERS_MAX: u32 = 16;
    /// Machines that an agent pings in one round, to keep new connections away from silent ones.
    WATCHED_MACHINES_MAX: usize = 256;
    /// Bytes of the log files that the Docker parameter `log-opt` lets a container keep: ten of 10 MB, as Nomad keeps by
    /// default. They are outside of its sandbox, so its `disk` does not count them. 422 beyond, unless the policy of the
    /// group lists the parameter.
    DOCKER_LOG_BYTES_MAX: u64 = 100 << 20;
    /// Number of these files. The time of a rotation grows with it.
    DOCKER_LOG_FILES_MAX: u64 = 100;
    /// Bytes of a log that wait in the memory of the Docker Engine (`max-buffer-size`), which no limit of the container
    /// counts. 422 beyond, as above.
    DOCKER_LOG_BUFFER_BYTES_MAX: u64 = 32 << 20;
    /// Time for which a container can delay the end of the Docker Engine, and with it that of the machine
    /// (`stop-timeout`). 422 beyond, as above.
    DOCKER_STOP_SECONDS_MAX: u64 = 300;
    /// Changes that the audit log keeps. The oldest goes first; if a client has half of them, the oldest of its own.
    AUDIT_CHANGES_MAX: usize = 10_000;
    /// Refused requests that the audit log keeps. The oldest goes first, as above.
    AUDIT_REFUSALS_MAX: usize = 1000;

    // Placement. Only the leader checks this limit; `apply` does not use it.

    /// Tasks on one agent, unless `--max-tasks-per-agent` is given; simulated agents have no limit. Further
    /// tasks wait with that reason, and running ones are never killed because of it. A Linux bridge connects
    /// 1,023 containers, and Kubernetes recommends at most 110 pods on a node.
    AGENT_TASKS_MAX: u32 = 500;

    // The REST API.

    /// Connections that a master serves at once. Beyond, the connection that has waited for its client for
    /// longest is closed; 503 if all of them wait for the master.
    HTTP_CONNECTIONS_MAX: usize = 4096;
    /// The limit above, for one client address. All loopback addresses count as one, and so does an IPv6 /64.
    /// Connections on which another master proxies requests do not count.
    HTTP_CONNECTIONS_PER_ADDRESS_MAX: usize = 2048;
    /// Bytes of the request line and the headers. 431 beyond.
    HTTP_HEAD_BYTES_MAX: usize = 64 << 10;
    /// Parameters in the query of a request. Decoded, each takes forty times the two bytes that it can have, until the body of
    /// the request has arrived. 400 beyond.
    HTTP_PARAMETERS_MAX: usize = 1000;
    /// Time for which a client may read nothing of a response that waits for it. The connection is closed
    /// after it (nginx's `send_timeout`).
    HTTP_WRITE_SECONDS_MAX: u64 = 60;
    /// Time for a response that is generated while it is sent: lists and backups. It keeps a copy of the
    /// whole state in memory. The connection is closed after it.
    RESPONSE_SECONDS_MAX: u64 = 600;
    /// Event streams of a master. Every event is sent to each. 503 beyond.
    EVENT_STREAMS_MAX: usize = 1024;
    /// The limit above, for one client address.
    EVENT_STREAMS_PER_ADDRESS_MAX: usize = 256;
    /// Logs that are read or followed at once. `clusterctl logs` reads two of each task of an app. 503
    /// beyond. An agent sends as many, so that one client cannot take all logs of an agent from the others.
    LOG_STREAMS_MAX: usize = 2048;
    /// The limit above, for one client address.
    LOG_STREAMS_PER_ADDRESS_MAX: usize = 1024;
    /// Uploads and downloads of files, images and volumes at once, through one master. Each holds about a megabyte of buffers.
    /// 503 beyond.
    TRANSFERS_MAX: usize = 128;
    /// The limit above, for one client address.
    TRANSFERS_PER_ADDRESS_MAX: usize = 32;
    /// Commands that clients run in tasks at once (`clusterctl exec`), through one master. 503 beyond.
    EXEC_SESSIONS_MAX: usize = 256;
    /// The limit above, for one client address.
    EXEC_SESSIONS_PER_ADDRESS_MAX: usize = 64;
    /// Commands that clients run at once in the tasks of one agent. Further ones fail.
    AGENT_EXEC_SESSIONS_MAX: usize = 128;
    /// Bytes of one WebSocket message to such a command. The connection is closed beyond.
    EXEC_MESSAGE_BYTES_MAX: usize = 32 << 10;
    /// Time for which such a command may have neither input nor output. It is killed after it, as in
    /// Kubernetes (`--streaming-connection-idle-timeout`).
    EXEC_IDLE_SECONDS_MAX: u64 = 14_400;
    /// Size up to which the body of a request or a response does not count as large.
    SMALL_BODY_BYTES_MAX: usize = 64 << 10;
    /// Large responses that are being sent at once. Beyond, the connection whose client has not read for
    /// longest is closed; 503 if all clients read, but not in answer to a change.
    LARGE_RESPONSES_MAX: usize = 1024;
    /// The limit above, for one client address.
    LARGE_RESPONSES_PER_ADDRESS_MAX: usize = 512;
    /// Bytes that wait in a master until clients read them: large responses that are made as a whole before they are sent
    /// (pages of the web UI, metrics, the audit log, what a change would do), and what agents have sent of logs and of
    /// commands in tasks. Lists are made while they are sent. Beyond, as above; a log or a command ends with an error.
    UNREAD_BYTES_MAX: usize = 256 << 20;
    /// The limit above, for one client address.
    UNREAD_PER_ADDRESS_BYTES_MAX: usize = 128 << 20;
    /// Bytes of the fields that a change would change, in the answer that says so (`POST /v1/plan`, `dryRun=true`). A short
    /// request can name thousands of apps with large definitions. 422 beyond.
    PLAN_BYTES_MAX: usize = 32 << 20;
    /// Large responses that are compressed at once. Further ones are sent uncompressed.
    COMPRESSED_RESPONSES_MAX: usize = 16;
    /// Requests with a large body that are being received or processed at once. Beyond, as for large
    /// responses.
    LARGE_BODIES_MAX: usize = 128;
    /// The limit above, for one client address.
    LARGE_BODIES_PER_ADDRESS_MAX: usize = 64;
    /// Documents of more than 16 KiB that a master works on at once, until the response to each is made. Decoded, a document
    /// takes up to a hundred times its size: one of 1 MiB takes 100 MiB. Further ones wait as bytes. 503 after 3 seconds.
    LARGE_DOCUMENTS_MAX: usize = 4;
    /// The same for documents of more than 1 KiB and at most 16 KiB, which take 200 MiB together.
    SMALL_DOCUMENTS_MAX: usize = 128;
    /// Time for the headers of a request. The connection is closed after it.
    HTTP_HEADER_SECONDS_MAX: u64 = 15;
    /// Time for the body of a request. 400 after it.
    BODY_SECONDS_MAX: u64 = 30;
    /// Requests of one client that wait for their turn, because they or others of the client take long. A client is an address
    /// with an access token. All clients behind a proxy may be one, and send hundreds of short requests at once. 503 beyond, and
    /// after 3 seconds.
    LONG_REQUESTS_WAITING_MAX: usize = 1024;
    /// Changes of one client that wait for their turn, because they are large or concern many apps. Each takes memory. 503
    /// beyond, and after 5 seconds.
    LARGE_CHANGES_WAITING_MAX: usize = 64;
    /// Requests that a master forwards to the leader at once. 503 beyond.
    FORWARDED_MAX: usize = 1024;
    /// Latest events that a master keeps for its streams and for clients that reconnect. A stream that is
    /// further behind is closed (Marathon's `--event_stream_max_outstanding_messages`).
    EVENTS_KEPT_MAX: usize = 8192;
    /// Bytes of these events: the definitions in them, and their text once a stream needs it. The latest
    /// event is always kept.
    EVENTS_KEPT_BYTES_MAX: usize = 64 << 20;
    /// Apps with metrics of their own. Each has about 20 series, and Prometheus keeps all of them in memory.
    METRICS_APPS_MAX: usize = 1000;
    /// Agents with metrics of their own, each with about 12 series.
    METRICS_AGENTS_MAX: usize = 1000;
    /// Tasks of a cluster whose metrics contain the use of each app: every scrape adds up that of all tasks.
    METRICS_USAGE_TASKS_MAX: usize = 100_000;

    // Agents and masters (`--rpc`).

    /// Connections of agents at once. Further ones are closed.
    AGENT_CONNECTIONS_MAX: usize = 16_384;
    /// Agents with one key. A machine with simulated agents has many, and any other one. Every master keeps all agents
    /// until a person removes them, so a stolen key must not add more and more. A further one is refused, and stops.
    AGENTS_PER_KEY_MAX: usize = 4_096;
    /// Bytes of what these agents say of themselves: 4 KiB for each of so many, while one agent can have 250 KiB. A further one
    /// is refused, and so is one that says more than before.
    AGENTS_PER_KEY_BYTES_MAX: usize = 16 << 20;
    /// Connections of masters at once, apart from those of agents, which must not lock them out. Further ones
    /// are closed.
    MASTER_CONNECTIONS_MAX: usize = 256;
    /// Connections whose client has not identified itself yet. Beyond, the connection that has been silent
    /// for longest is closed.
    OPENING_CONNECTIONS_MAX: usize = 1024;
    /// The limit above, for one client address. Connections of admitted agents and masters do not count.
    OPENING_CONNECTIONS_PER_ADDRESS_MAX: usize = 512;
    /// Attributes of an agent. Every master keeps them, and `GET /v2/agents` shows them. An agent with more
    /// does not start.
    AGENT_ATTRIBUTES_MAX: usize = 256;
    /// Bytes of the name or the value of an attribute.
    AGENT_ATTRIBUTE_BYTES_MAX: usize = 1 << 10;
    /// Bytes of the names and values of an agent's attributes together.
    AGENT_ATTRIBUTES_BYTES_MAX: usize = 64 << 10;
    /// Devices of an agent, GPUs included. Every master keeps them. An agent with more `--devices` does not start; more GPUs are not offered.
    AGENT_DEVICES_MAX: usize = 256;
    /// Bytes of one frame between an agent and a master. The connection is closed beyond.
    FRAME_BYTES_MAX: usize = 8 << 20;
    /// Bytes of all frames that a master is receiving from agents, or whose reports wait for the replicated log, those below
    /// 4 KiB aside, of which an agent can have 8 KiB. Further frames wait, and the connection of one that takes longer than a
    /// second to arrive may be closed for them. Frames of other masters have a budget of the same size, which agents cannot use
    /// up.
    FRAMES_BYTES_MAX: usize = 256 << 20;
    /// What the agents with one key, or one client address, can have of one half of the limit above; the other half is for
    /// frames beyond that. Agents without a key and masters have no such limit after they were admitted: one machine may have
    /// a thousand agents.
    FRAMES_PER_ADDRESS_BYTES_MAX: usize = 16 << 20;

    // DNS.

    /// TCP connections of one DNS server. Beyond, the connection that has waited longest, for its client or for
    /// a resolver outside of the cluster, is closed.
    DNS_CONNECTIONS_MAX: usize = 256;
    /// The limit above, for one client address.
    DNS_CONNECTIONS_PER_ADDRESS_MAX: usize = 128;
    /// Bytes of answers that wait until clients of these connections read them. Answers about a large app have 64 KiB each.
    /// Beyond, the connection whose answers have waited for longest is closed.
    DNS_UNREAD_BYTES_MAX: usize = 64 << 20;
    /// The limit above, for one client address.
    DNS_UNREAD_PER_ADDRESS_BYTES_MAX: usize = 32 << 20;
    /// Answers of more than eight times the size of their question that the clients of one network (/24, or /56 of IPv6) get by
    /// UDP in a second, if they are outside of the cluster: their addresses may be forged. Beyond, answers are truncated to the
    /// size of their question, so that clients ask again over TCP. Resolvers that serve many clients need fewer, since they keep
    /// answers, and 200 are only 2 Mbit/s.
    DNS_LARGE_ANSWERS_PER_NETWORK_MAX: u32 = 200;
    /// DNS queries about names of the cluster that wait for a master. Beyond, one of the client address that has the most gets
    /// the last answer again, or SERVFAIL.
    DNS_WAITING_MAX: usize = 512;
    /// DNS queries about names outside of the cluster that wait for a resolver. Beyond, one of the client address that has the
    /// most gets SERVFAIL. Each has a socket, and some systems let an agent open only 1,024 files. A dead resolver delays each by
    /// two seconds, so this allows 192 queries a second.
    DNS_FORWARDS_MAX: usize = 384;
    /// Datagrams that wait at one socket because their clients have used up their share of its thread. They take at most 4 MiB.
    DNS_DEFERRED_MAX: usize = 1024;
    /// Memory for the answers about existing names that the resolver of an agent keeps for the time without a master: some
    /// 15,000. Beyond, the client addresses that have asked for the most lose some. Masters and agents keep as many about names
    /// outside of the cluster.
    DNS_KEPT_ANSWERS_BYTES_MAX: usize = 8 << 20;
    /// Time for which a question that no other server has answered is not forwarded again. It gets SERVFAIL
    /// at once meanwhile.
    DNS_FAILURE_SECONDS_MAX: u32 = 5;
    /// Time without a leader after which a master answers questions about the cluster with SERVFAIL, because
    /// its names may be old.
    DNS_LEADERLESS_SECONDS_MAX: u64 = 5;
    /// Connections to the HTTP API of Mesos-DNS; each watch of a service has one. Beyond, the connection that
    /// has waited for its client for longest is closed; 503 if all of them wait for the master.
    DNS_HTTP_CONNECTIONS_MAX: usize = 1024;
    /// The limit above, for one client address.
    DNS_HTTP_CONNECTIONS_PER_ADDRESS_MAX: usize = 512;
    /// Lists of all names (`/v1/axfr`, `/v1/enumerate`) that this API sends at once. Each keeps a copy of the whole state in
    /// memory. Beyond, the connection whose client has not read for longest is closed; 503 if all clients read.
    DNS_LISTS_MAX: usize = 16;
    /// The limit above, for one client address.
    DNS_LISTS_PER_ADDRESS_MAX: usize = 1;
    /// Time in which a client has to read 64 KiB of such a list. The connection is closed after it.
    DNS_LIST_READ_SECONDS_MAX: u64 = 10;
    /// Lookups of one client address that wait for their turn in this API. Those whose answer is known need none. More would
    /// wait for longer than clients do. 503 beyond.
    DNS_LOOKUPS_WAITING_PER_ADDRESS_MAX: usize = 64;

    // The cluster network.
    /// Apps on the cluster network and names of service addresses together. Every agent gets all of them with each change. Further
    /// ones get no address, and a warning says so.
    NETWORK_ADDRESSES_MAX: usize = 20_000;

    // Tasks of one agent.

    /// Tasks that an agent has, including those that wait for their launch. Further ones fail.
    AGENT_TASKS_HELD_MAX: usize = 20_000;
    /// Launches at once; others wait, and have nothing yet that a kill would have to undo. More would only
    /// wait for each other inside Docker. Simulated launches are not limited.
    LAUNCHES_MAX: usize = 48;
    /// Launches of one app at once. Lower, so that one app does not delay the others.
    LAUNCHES_PER_APP_MAX: usize = 32;
    /// Tasks whose artifacts and images are fetched at once, apart from the launches above; others wait. It
    /// is above the default number of tasks on an agent (`AGENT_TASKS_MAX`), so slow servers cannot use all
    /// of it.
    FETCHES_MAX: usize = 512;
    /// The limit above, for one app.
    FETCHES_PER_APP_MAX: usize = 32;

    // Trees: the directories, files and images in the cluster's store, and volumes that move.

    /// Bytes of a block, the unit in which files are compared, sent and stored. Tree ids depend on it.
    BLOCK_BYTES_MAX: usize = 1 << 20;
    /// Files, directories and links of a tree. Both ends of a transfer keep their list in memory.
    TREE_ENTRIES_MAX: usize = 1_000_000;
    /// Bytes of that list: about 100 for each file, and 32 for each MiB of data.
    MANIFEST_BYTES_MAX: usize = 128 << 20;
    /// Bytes of the files of an uploaded tree, enough for images with machine learning frameworks. 422 beyond.
    TREE_BYTES_MAX: u64 = 64 << 30;
    /// Trees in the store. Each has a record in the replicated state. 409 beyond.
    TREES_MAX: usize = 40_000;
    /// Those of them with the results and checkpoints of one group, so that it can still upload. Small results share a tree.
    RESULT_TREES_MAX: usize = 10_000;
    /// Their size, unless a policy sets `maxResults`: room for a few checkpoints of a large model.
    RESULT_BYTES_MAX: u64 = 100 << 30;
    /// Entries in `results.paths`. Each tree's record repeats them.
    RESULT_PATHS_MAX: usize = 32;
    /// `results.keepSeconds`. The store is no archive.
    RESULT_SECONDS_MAX: u32 = 366 * 86_400;
    /// Tags of pushed images. 409 beyond.
    PUSHED_IMAGES_MAX: usize = 10_000;
    /// Time for which an uploaded tree is kept although nothing refers to it, so that the definition can follow the upload.
    UNUSED_TREE_SECONDS_MAX: u64 = 3600;
    /// Time for which an agent with enough disk space keeps a tree that it neither holds nor uses. It saves transfers, and a
    /// restored backup of that age finds its files.
    CACHED_TREE_SECONDS_MAX: u64 = 2 * 86_400;

    // Tar archives: those of volumes, pushed images, fetched files and `clusterctl cp`.

    /// Bytes of the long names and pax records of one entry, which are kept in memory. An extended attribute has up to 64 KiB.
    ARCHIVE_HEADER_BYTES_MAX: u64 = 1 << 20;
    /// Ranges of data in a sparse file of an archive. Each takes 16 bytes of memory.
    SPARSE_RANGES_MAX: usize = 1_000_000;
    /// Nested directories in the archive of a volume. Each is open meanwhile, and some systems allow only 1,024 files.
    VOLUME_LEVELS_MAX: usize = 128;

    // Files that an agent fetches for a task. The task fails beyond each of these limits.

    /// Bytes of one fetched file.
    FETCH_BYTES_MAX: u64 = 8 << 30;
    /// Time to receive one file, and again to unpack it.
    FETCH_SECONDS_MAX: u64 = 3600;
    /// Time without data from the server or to the disk.
    FETCH_SILENCE_SECONDS_MAX: u64 = 60;
    /// Bytes that an archive unpacks to.
    ARCHIVE_BYTES_MAX: u64 = 16 << 30;
    /// Entries of an archive.
    ARCHIVE_ENTRIES_MAX: usize = 1_000_000;
    /// Parts of a path in an archive. Agents measure the disk use of sandboxes down to 128 levels.
    ARCHIVE_LEVELS_MAX: usize = 100;
    /// Archives that an agent unpacks at once among the `.xz` files that need more than 10 MiB of memory, and up to 130. Others
    /// wait, and do not fail.
    LARGE_XZ_FILES_MAX: usize = 4;
}

/// Returns the value of a limit as `docs/limits.md` shows it: `1 MiB`, `30 s`, `10,000`.
pub fn shown_value(name: &str) -> Option<String> {
    let value = all().into_iter().find_map(|(known, value)| (known == name).then_some(value))?;
    Some(with_unit(name, value.parse().ok()?))
}

/// Adds the unit that the end of the name says.
fn with_unit(name: &str, value: u64) -> String {
    if name.ends_with("_BYTES_MAX") {
        let units = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
        let unit = units.into_iter().find(|(size, _)| value.is_multiple_of(*size));
        let (size, unit) = unit.unwrap_or((1, "bytes"));
        return format!("{} {unit}", grouped(value / size));
    }
    let units = [("_SECONDS_MAX", " s"), ("_MILLIS_MAX", " ms")];
    let unit = units.into_iter().find(|(end, _)| name.ends_with(end));
    format!("{}{}", grouped(value), unit.map_or("", |(_, unit)| unit))
}

fn grouped(number: u64) -> String {
    match (number / 1000, number % 1000) {
        (0, rest) => rest.to_string(),
        (thousands, rest) => format!("{},{rest:03}", grouped(thousands)),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const PAGE: &str = include_str!("../../../../docs/limits.md");

    /// Returns the rows of the page's tables: `| what <!-- CONSTANT --> | limit | at the limit |`.
    fn rows() -> BTreeMap<&'static str, &'static str> {
        let cells = |line: &'static str| line.trim_matches('|').split('|').map(str::trim).collect::<Vec<_>>();
        let lines = PAGE.lines().filter(|line| line.starts_with("| ")).map(cells);
        let named =
            lines.filter_map(|cells| Some((cells[0].split_once("<!-- ")?.1.strip_suffix(" -->")?, cells[1])));
        named.collect()
    }

    #[test]
    fn the_page_names_every_limit_with_its_value() {
        let rows = rows();
        for (name, _) in all() {
            let expected = shown_value(name).unwrap();
            assert_eq!(
                rows.get(name),
                Some(&&*expected),
                "{name}: `docs/limits.md` must have a row with this limit"
            );
        }
        let known: Vec<&str> = all().into_iter().map(|(name, _)| name).collect();
        let unknown: Vec<_> = rows.keys().filter(|name| !known.contains(name)).collect();
        assert!(unknown.is_empty(), "`docs/limits.md` names limits that `spec::limits` lacks: {unknown:?}");
    }

    #[test]
    fn json_may_be_as_deep_as_the_page_says() {
        let is_read = |depth: usize| {
            let text = format!("{}{}", "[".repeat(depth), "]".repeat(depth));
            serde_json::from_str::<serde_json::Value>(&text).is_ok()
        };
        assert!(is_read(JSON_DEPTH_MAX) && !is_read(JSON_DEPTH_MAX + 1));
    }

    #[test]
    fn limits_are_written_with_their_unit() {
        for (name, value, text) in [
            ("A_BYTES_MAX", 1_048_576, "1 MiB"),
            ("A_BYTES_MAX", 1232, "1,232 bytes"),
            ("A_SECONDS_MAX", 3600, "3,600 s"),
            ("A_MAX", 1_000_007, "1,000,007"),
        ] {
            assert_eq!(with_unit(name, value), text);
        }
    }
}
