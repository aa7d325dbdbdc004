//! The limits of this crate. Those that ordinary use can reach also have a row in `docs/limits.md`.

// Documents. Checked when a document is read: definitions that an older release has stored stay valid.

/// Elements of an array of apps that change an app which an earlier element has changed. Each of them copies and checks the
/// whole definition of the app, which may be a thousand times as long as the element. 422 beyond.
pub(crate) const REPEATED_APPS_MAX: usize = 100;

/// Bytes of the name under which `clusterctl apply` remembers what it has made. 422 beyond.
pub(crate) const APPLY_NAME_BYTES_MAX: usize = 4 << 10;

/// Steps of a deployment: one for each level of dependencies among the changed apps, and two more. Each
/// step sends the whole change to event clients. 422 beyond.
pub(crate) const DEPLOYMENT_STEPS_MAX: usize = 50;

/// An error page or a maintenance page, which is enough for styles and a small logo. 422 beyond.
pub(crate) const INGRESS_PAGE_BYTES_MAX: usize = 64 * 1024;

/// Bytes of the policy of a group. 422 beyond.
pub(crate) const POLICY_BYTES_MAX: usize = 16 << 10;

/// Items of one page of a list (`limit`). The others are on the next page.
pub(crate) const PAGE_ITEMS_MAX: usize = 10_000;

/// Earlier values of a secret that are recognized, at 16 bytes each.
pub(crate) const EARLIER_SECRETS_MAX: usize = 100;

/// Jobs that depend on one job. The end of a run may start all of them, with one log entry. 422 for a job beyond.
pub(crate) const JOB_DEPENDENTS_MAX: usize = 1000;

// The REST API.

/// Connections that a master serves at once. Beyond, the connection that has waited for its client for
/// longest is closed; 503 if all of them wait for the master.
pub(crate) const HTTP_CONNECTIONS_MAX: usize = 4096;

/// The limit above, for one client address. All loopback addresses count as one, and so does an IPv6 /64.
/// Connections on which another master proxies requests do not count.
pub(crate) const HTTP_CONNECTIONS_PER_ADDRESS_MAX: usize = 2048;

/// Bytes of the request line and the headers. 431 beyond.
pub(crate) const HTTP_HEAD_BYTES_MAX: usize = 64 << 10;

/// Parameters in the query of a request. Decoded, each takes forty times the two bytes that it can have, until the body of
/// the request has arrived. 400 beyond.
pub(crate) const HTTP_PARAMETERS_MAX: usize = 1000;

/// Time for which a client may read nothing of a response that waits for it. The connection is closed
/// after it (nginx's `send_timeout`).
pub(crate) const HTTP_WRITE_SECONDS_MAX: u64 = 60;

/// Time for a response that is generated while it is sent: lists and backups. It keeps a copy of the
/// whole state in memory. The connection is closed after it.
pub(crate) const RESPONSE_SECONDS_MAX: u64 = 600;

/// Seconds for which one request waits for the outcome of a change or of a run. 422 beyond.
pub(crate) const OUTCOME_WAIT_SECONDS_MAX: u32 = 86_400;

/// Such requests that wait at one master. 503 beyond.
pub(crate) const OUTCOME_WAITS_MAX: usize = 4096;

/// The limit above, for one client address.
pub(crate) const OUTCOME_WAITS_PER_ADDRESS_MAX: usize = 2048;

/// Event streams of a master. Every event is sent to each. 503 beyond.
pub(crate) const EVENT_STREAMS_MAX: usize = 1024;

/// The limit above, for one client address.
pub(crate) const EVENT_STREAMS_PER_ADDRESS_MAX: usize = 256;

/// Logs that one client address reads or follows at once. 503 beyond.
pub(crate) const LOG_STREAMS_PER_ADDRESS_MAX: usize = 1024;

/// Uploads and downloads of files, images and volumes at once, through one master. Each holds about a megabyte of buffers.
/// 503 beyond.
pub(crate) const TRANSFERS_MAX: usize = 128;

/// The limit above, for one client address.
pub(crate) const TRANSFERS_PER_ADDRESS_MAX: usize = 32;

/// Commands that clients run in tasks at once (`clusterctl exec`), through one master. 503 beyond.
pub(crate) const EXEC_SESSIONS_MAX: usize = 256;

/// Large responses that are being sent at once. Beyond, the connection whose client has not read for
/// longest is closed; 503 if all clients read, but not in answer to a change.
pub(crate) const LARGE_RESPONSES_MAX: usize = 1024;

/// The limit above, for one client address.
pub(crate) const LARGE_RESPONSES_PER_ADDRESS_MAX: usize = 512;

/// Bytes that wait in a master until clients read them: large responses that are made as a whole before they are sent
/// (pages of the web UI, metrics, the audit log, what a change would do), and what agents have sent of logs and of
/// commands in tasks. Lists are made while they are sent. Beyond, as above; a log or a command ends with an error.
pub(crate) const UNREAD_BYTES_MAX: usize = 256 << 20;

/// The limit above, for one client address.
pub(crate) const UNREAD_PER_ADDRESS_BYTES_MAX: usize = 128 << 20;

/// Large responses that are compressed at once. Further ones are sent uncompressed.
pub(crate) const COMPRESSED_RESPONSES_MAX: usize = 16;

/// Requests with a large body that are being received or processed at once. Beyond, as for large
/// responses.
pub(crate) const LARGE_BODIES_MAX: usize = 128;

/// The limit above, for one client address.
pub(crate) const LARGE_BODIES_PER_ADDRESS_MAX: usize = 64;

/// Documents of more than 16 KiB that a master works on at once, until the response to each is made. Decoded, a document
/// takes up to a hundred times its size: one of 1 MiB takes 100 MiB. Further ones wait as bytes. 503 after 3 seconds.
pub(crate) const LARGE_DOCUMENTS_MAX: usize = 4;

/// The same for documents of more than 1 KiB and at most 16 KiB, which take 200 MiB together.
pub(crate) const SMALL_DOCUMENTS_MAX: usize = 128;

/// Time for the headers of a request. The connection is closed after it.
pub(crate) const HTTP_HEADER_SECONDS_MAX: u64 = 15;

/// Time for the body of a request. 400 after it.
pub(crate) const BODY_SECONDS_MAX: u64 = 30;

/// Requests of one client that wait for their turn, because they or others of the client take long. A client is an address
/// with an access token. All clients behind a proxy may be one, and send hundreds of short requests at once. 503 beyond, and
/// after 3 seconds.
pub(crate) const LONG_REQUESTS_WAITING_MAX: usize = 1024;

/// Changes of one client that wait for their turn, because they are large or concern many apps. Each takes memory. 503
/// beyond, and after 5 seconds.
pub(crate) const LARGE_CHANGES_WAITING_MAX: usize = 64;

/// Requests that a master forwards to the leader at once. 503 beyond.
pub(crate) const FORWARDED_MAX: usize = 1024;

/// Latest events that a master keeps for its streams and for clients that reconnect. A stream that is
/// further behind is closed (Marathon's `--event_stream_max_outstanding_messages`).
pub(crate) const EVENTS_KEPT_MAX: usize = 8192;

/// Bytes of these events: the definitions in them, and their text once a stream needs it. The latest
/// event is always kept.
pub(crate) const EVENTS_KEPT_BYTES_MAX: usize = 64 << 20;

/// Apps with metrics of their own. Each has about 20 series, and Prometheus keeps all of them in memory.
pub(crate) const METRICS_APPS_MAX: usize = 1000;

/// Agents with metrics of their own, each with about 12 series.
pub(crate) const METRICS_AGENTS_MAX: usize = 1000;

/// Tasks of a cluster whose metrics contain the use of each app: every scrape adds up that of all tasks.
pub(crate) const METRICS_USAGE_TASKS_MAX: usize = 100_000;

// DNS.

/// Connections to the HTTP API of Mesos-DNS; each watch of a service has one. Beyond, the connection that
/// has waited for its client for longest is closed; 503 if all of them wait for the master.
pub(crate) const DNS_HTTP_CONNECTIONS_MAX: usize = 1024;

/// The limit above, for one client address.
pub(crate) const DNS_HTTP_CONNECTIONS_PER_ADDRESS_MAX: usize = 512;

/// Lists of all names (`/v1/axfr`, `/v1/enumerate`) that this API sends at once. Each keeps a copy of the whole state in
/// memory. Beyond, the connection whose client has not read for longest is closed; 503 if all clients read.
pub(crate) const DNS_LISTS_MAX: usize = 16;

/// The limit above, for one client address.
pub(crate) const DNS_LISTS_PER_ADDRESS_MAX: usize = 1;

/// Time in which a client has to read 64 KiB of such a list. The connection is closed after it.
pub(crate) const DNS_LIST_READ_SECONDS_MAX: u64 = 10;

/// Lookups of one client address that wait for their turn in this API. Those whose answer is known need none. More would
/// wait for longer than clients do. 503 beyond.
pub(crate) const DNS_LOOKUPS_WAITING_PER_ADDRESS_MAX: usize = 64;

/// The last requests that one search can ask for, which the leader holds to put them in order. A search from a time on has no limit.
pub(crate) const REQUESTS_TAIL_MAX: u32 = 10_000;
