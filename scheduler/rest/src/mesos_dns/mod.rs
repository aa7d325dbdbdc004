//! The HTTP API of Mesos-DNS (mesos-dns.md section 7), on a port of its own: what DNS answers, as JSON, to
//! the clients that DNS answers. `/v1/watch/{service}` is Gantry's own. All of it is also served below `/mesos_dns`.

mod name_answers;
mod name_lists;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{Method, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use dns::server::MasterNames;
use dns::{ListedService, Zone, list_names, names};
use futures_util::{StreamExt, stream};
use master::context::MasterContext;
use master::context::options::MesosDnsOptions;
use master::dns_zone;
use percent_encoding::percent_decode_str;
use serde::Serialize;
use serde_json::{Map, Value, json};
use state::{State, Task};
use system::connection_limits::{ConnectionLimits, ConnectionSlot};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use views::lookup;

use self::name_answers::{NameAnswers, NameQuestion, NoAnswer};
use self::name_lists::NameLists;
use crate::access::allowed_hosts::AllowedHosts;
use crate::admission::client_limits::ClientLimits;
use crate::admission::fair_queue::{FairQueue, FairQueueLimits, WorkKind};
use crate::limits::{
    DNS_HTTP_CONNECTIONS_MAX, DNS_HTTP_CONNECTIONS_PER_ADDRESS_MAX, DNS_LOOKUPS_WAITING_PER_ADDRESS_MAX,
};
use crate::requests::request::ApiRequest;
use crate::responses::error::ApiError;
use crate::responses::json_stream::{self, JsonParts};
use crate::responses::response;
use crate::transport::request_handler::RequestHandler;
use crate::transport::server;

/// Limits on the connections to this port.
const CONNECTION_LIMITS: ConnectionLimits = ConnectionLimits {
    total: DNS_HTTP_CONNECTIONS_MAX,
    per_address: DNS_HTTP_CONNECTIONS_PER_ADDRESS_MAX,
    ..server::CONNECTION_LIMITS
};

/// Every client may ask, so lookups and lists use at most 1/5 of one processor.
pub(crate) const LOOKUP_QUEUE: FairQueueLimits =
    FairQueueLimits { at_once: 1, pause_factor: 4, waiting_max: DNS_LOOKUPS_WAITING_PER_ADDRESS_MAX };

/// Shortest time between two events of a watch. Changes of a busy cluster come many times a second.
const WATCH_PAUSE: Duration = Duration::from_millis(100);

/// Time without events after which a comment is sent, so that neither side takes the connection for dead.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

/// What the requests share.
#[derive(Debug)]
struct MesosDnsApi {
    names: MasterNames,
    /// Changes with each new version of the names.
    versions: watch::Receiver<u64>,
    options: MesosDnsOptions,
    cluster: Arc<MasterContext>,
    allowed_hosts: AllowedHosts,
    answers: Arc<NameAnswers>,
    lists: NameLists,
    /// Limits on what clients do not read. Those of REST count for themselves.
    limits: ClientLimits,
    shutdown: CancellationToken,
}

impl MesosDnsApi {
    fn new(
        options: MesosDnsOptions,
        cluster: Arc<MasterContext>,
        names: MasterNames,
        versions: watch::Receiver<u64>,
        shutdown: CancellationToken,
    ) -> Arc<Self> {
        let queue = FairQueue::new(LOOKUP_QUEUE);
        Arc::new(Self {
            answers: NameAnswers::new(names.zone.clone(), queue.clone()),
            names,
            versions,
            options,
            cluster,
            allowed_hosts: AllowedHosts::default(),
            lists: NameLists::new(queue),
            limits: ClientLimits::default(),
            shutdown,
        })
    }
}

/// Serves the API on `listener` until `shutdown`.
pub async fn serve(
    listener: TcpListener,
    options: MesosDnsOptions,
    cluster: Arc<MasterContext>,
    names: MasterNames,
    versions: watch::Receiver<u64>,
    shutdown: CancellationToken,
) -> std::io::Result<()> {
    let api = MesosDnsApi::new(options, cluster.clone(), names, versions, shutdown.clone());
    let handler = RequestHandler::new(move |request| handle(api.clone(), request));
    server::serve(listener, handler, cluster, CONNECTION_LIMITS, shutdown).await
}

async fn handle(api: Arc<MesosDnsApi>, request: Request) -> Response {
    let (request, _) = ApiRequest::new(request);
    if let Err(refused) = api.allowed_hosts.check(&request, &api.cluster) {
        return refused.into_response();
    }
    if !matches!(request.method, Method::GET | Method::HEAD) {
        return response::plain(StatusCode::METHOD_NOT_ALLOWED, "405: Method Not Allowed");
    }
    let path = percent_decode_str(&request.path).decode_utf8_lossy().into_owned();
    let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    // DC/OS has the API at this address, and its command line uses it there.
    let segments = segments.strip_prefix(&["mesos_dns"]).unwrap_or(&segments);
    let ["v1", ref route @ ..] = *segments else { return unknown() };
    if let ["version"] = route {
        return indented(&json!({
            "Service": "Mesos-DNS", "URL": "https://github.com/mesosphere/mesos-dns",
            "Version": env!("CARGO_PKG_VERSION"),
        }));
    }
    let Some(zone) = api.names.current_zone() else { return refuse(NoAnswer::Leaderless) };
    api.names.zone.asked().note_any();
    match *route {
        ["config"] => indented(&config(&api, &zone, &api.names.upstream.resolvers().await)),
        [kind @ ("hosts" | "services"), name] => {
            // The client may have to wait, and an old zone can take much memory.
            drop(zone);
            let name = name.to_owned();
            let question =
                if kind == "hosts" { NameQuestion::Hosts(name) } else { NameQuestion::Services(name) };
            answer_question(&api, &request, question).await
        }
        ["hosts", _, "ports"] => response::plain(StatusCode::NOT_IMPLEMENTED, "To be implemented..."),
        ["watch", service] if zone.lacks_leader(service) => refuse(NoAnswer::Leaderless),
        ["watch", service] => watch_service(&api, &request, service),
        ["axfr"] if api.options.can_list => api.lists.respond(request.client, all_records(&zone)).await,
        ["enumerate"] if api.options.can_list => {
            let tasks = records_by_task(&Zone::new(zone.settings().clone()), &api.cluster.state());
            api.lists.respond(request.client, tasks).await
        }
        _ => unknown(),
    }
}

/// Responds with an indented document.
fn indented(document: &impl Serialize) -> Response {
    json_stream::respond(json_stream::indented(json_stream::value(document)))
}

/// Responds with 503 to a client that gets no names now.
fn refuse(reason: NoAnswer) -> Response {
    let message = match reason {
        NoAnswer::Busy => "Too many lookups of your address wait for their turn. Try again later",
        NoAnswer::Leaderless => "This master has no leader. Ask another one, or try again",
    };
    response::json(StatusCode::SERVICE_UNAVAILABLE, &json!({"message": message}))
}

/// Responds with the records of a name, or with 503 if there is no answer now or the client does not read.
async fn answer_question(api: &MesosDnsApi, request: &ApiRequest, question: NameQuestion) -> Response {
    let found = match api.answers.answer(request.client.clone(), WorkKind::Request, question).await {
        Ok(records) => response::plain(StatusCode::OK, records),
        Err(reason) => return refuse(reason),
    };
    let found = response::with_header(found, header::CONTENT_TYPE, "application/json");
    let counted = api.limits.admit_response(request, &api.cluster.state(), found, None);
    counted.unwrap_or_else(ApiError::into_response)
}

fn unknown() -> Response {
    response::plain(StatusCode::NOT_FOUND, "404: Page Not Found")
}

/// Returns the settings under the names of Mesos-DNS. Those that Gantry does not have are shown with its
/// defaults. `resolvers` answer names outside of the cluster.
fn config(api: &MesosDnsApi, zone: &Zone, resolvers: &[SocketAddr]) -> Map<String, Value> {
    let options = &api.cluster.options;
    let settings = zone.settings();
    let texts = |addresses: &[SocketAddr]| addresses.iter().map(ToString::to_string).collect::<Vec<_>>();
    let zones = options.forwarding.zones.iter();
    let zones = zones.map(|zone| (zone.domain.clone(), texts(&zone.resolvers.0).into()));
    let masters =
        api.cluster.state().masters.values().map(|master| master.info.http.clone()).collect::<Vec<_>>();
    let all = [
        ("RefreshSeconds", json!(0)),
        ("Port", json!(options.dns.port())),
        ("Timeout", json!(5)),
        ("StateTimeoutSeconds", json!(300)),
        ("ZkDetectionTimeout", json!(30)),
        ("HttpPort", json!(api.options.http.port())),
        ("TTL", json!(settings.ttl)),
        ("SRVRecordDefaultWeight", json!(1)),
        ("SOASerial", json!(zone.serial())),
        ("SOARefresh", json!(60)),
        ("SOARetry", json!(600)),
        ("SOAExpire", json!(86_400)),
        ("SOAMinttl", json!(settings.negative_ttl)),
        ("SOAMname", json!(format!("ns1.{}.", settings.domain))),
        ("SOARname", json!(format!("root.ns1.{}.", settings.domain))),
        ("Masters", json!(masters)),
        ("ZoneResolvers", Value::Object(zones.collect())),
        ("Resolvers", json!(texts(resolvers))),
        ("IPSources", json!(["netinfo", "mesos", "host"])),
        ("Zk", json!("")),
        ("Domain", json!(settings.domain)),
        ("File", json!("")),
        ("Listener", json!(options.dns.ip())),
        ("HTTPListener", json!(api.options.http.ip())),
        ("RecurseOn", json!(true)),
        ("DnsOn", json!(true)),
        ("HttpOn", json!(true)),
        ("ExternalOn", json!(!resolvers.is_empty())),
        ("EnforceRFC952", json!(false)),
        ("SetTruncateBit", json!(true)),
        ("EnumerationOn", json!(api.options.can_list)),
        ("MesosHTTPSOn", json!(false)),
        ("CACertFile", json!("")),
        ("CertFile", json!("")),
        ("KeyFile", json!("")),
        ("MesosCredentials", json!({"Principal": "", "Secret": ""})),
        ("IAMConfigFile", json!("")),
        ("MesosAuthentication", json!("")),
    ];
    all.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

/// Lists all records by type and name (`/v1/axfr`).
fn all_records(zone: &Arc<Zone>) -> JsonParts {
    let (settings, serial) = (zone.settings(), zone.serial());
    let (ttl, domain) = (settings.ttl, &settings.domain);
    // A domain has letters, digits, dots and dashes only.
    let start = format!(
        "{{\"TTL\":{ttl},\"Serial\":{serial},\"RefreshSeconds\":0,\"Mname\":\"ns1.{domain}.\",\
         \"Rname\":\"root.ns1.{domain}.\",\"Domain\":\"{domain}\",\"Records\":{{\"As\":"
    );
    let addresses = |is_v4: bool| {
        let texts = move |zone: &Zone, name: &str| {
            let found = zone.addresses_of(name).into_iter().filter(|ip| ip.is_ipv4() == is_v4);
            found.map(|ip| ip.to_string()).collect()
        };
        records_by_name(
            zone,
            move |zone, name| if name.starts_with('_') { Vec::new() } else { texts(zone, name) },
        )
    };
    let services = records_by_name(zone, service_targets);
    let parts = std::iter::once(Ok(start.into_bytes())).chain(addresses(true));
    let parts = parts.chain(json_stream::raw(",\"AAAAs\":")).chain(addresses(false));
    Box::new(parts.chain(json_stream::raw(",\"SRVs\":")).chain(services).chain(json_stream::raw("}}")))
}

/// Returns the host and the port of each service of a name.
fn service_targets(zone: &Zone, name: &str) -> Vec<String> {
    // Names of hosts have no services, but maybe many addresses, which would be looked up.
    let found = if name.starts_with('_') { zone.services_of(name) } else { Vec::new() };
    let targets =
        |ListedService { host, ports, .. }| ports.into_iter().map(move |port| format!("{host}:{port}"));
    found.into_iter().flat_map(targets).collect()
}

/// Makes an object with the records of each name that has any.
fn records_by_name(
    zone: &Arc<Zone>,
    records: impl Fn(&Zone, &str) -> Vec<String> + Send + 'static,
) -> JsonParts {
    let (owner, mut is_first) = (zone.clone(), true);
    let entries = list_names(zone.clone()).map(move |name| {
        let records = records(&owner, &name);
        if records.is_empty() {
            // An empty part: the slot can be freed after it.
            return Ok(Vec::new());
        }
        let comma = if std::mem::take(&mut is_first) { "" } else { "," };
        Ok(format!("{comma}{}:{}", json!(name), json!(records)).into_bytes())
    });
    Box::new(json_stream::raw("{").chain(entries).chain(json_stream::raw("}")))
}

/// Lists the tasks of each framework with the records that each of them causes (`/v1/enumerate`).
fn records_by_task(empty: &Zone, state: &Arc<State>) -> JsonParts {
    let framework = |name: &'static str, is_of_app: bool| -> JsonParts {
        let (empty, all) = (empty.clone(), state.clone());
        let tasks =
            lookup::tasks(state.clone(), None).filter(move |task| task.id.app().is_some() == is_of_app);
        let tasks = tasks.filter_map(move |task| {
            let zone = Arc::new(dns_zone::records::zone_of_task(&empty, &all, &task)?);
            let (name, id) = (name_of(&task), task.id.to_string());
            Some(json_stream::value(&json!({"name": name, "id": id, "records": records_of(&zone)})))
        });
        let parts = json_stream::raw("{\"tasks\":").chain(json_stream::array(tasks));
        Box::new(
            parts
                .chain(json_stream::raw(",\"name\":\""))
                .chain(json_stream::raw(name))
                .chain(json_stream::raw("\"}")),
        )
    };
    let frameworks = [framework(names::MARATHON, true), framework(names::METRONOME, false)];
    json_stream::object("frameworks", json_stream::array(frameworks.into_iter()))
}

/// Returns the name of a task in Mesos.
fn name_of(task: &Task) -> String {
    let of_run = || {
        let run = task.id.run()?;
        Some(format!("{}.{}", run.name(), names::reversed_labels(run.job.as_str())))
    };
    task.id.app().map(base::ids::AppId::mesos_name).or_else(of_run).unwrap_or_default()
}

fn records_of(zone: &Arc<Zone>) -> Vec<Value> {
    let record = |name: &str, host: String, kind: &str| json!({"name": name, "host": host, "rtype": kind});
    let of_name = |name: String| -> Vec<Value> {
        if name.starts_with('_') {
            let targets = service_targets(zone, &name).into_iter();
            return targets.map(|target| record(&name, target, "SRV")).collect();
        }
        let addresses = zone.addresses_of(&name).into_iter();
        addresses.map(|ip| record(&name, ip.to_string(), if ip.is_ipv4() { "A" } else { "AAAA" })).collect()
    };
    list_names(zone.clone()).flat_map(of_name).collect()
}

/// A watch of a service.
struct ServiceWatch {
    versions: watch::Receiver<u64>,
    /// The last answer. Watches of the same name share it.
    last: Option<Bytes>,
    /// Counts the event that the client has not taken yet.
    unread: Option<ConnectionSlot>,
}

/// Sends the services of a name as a server-sent event, now and after each change, until the names of this master are old, or the
/// name is one of the leader and none is known.
fn watch_service(api: &Arc<MesosDnsApi>, request: &ApiRequest, name: &str) -> Response {
    let (client, question) = (request.client.clone(), NameQuestion::WatchedServices(name.to_owned()));
    let unread = api.limits.unread_bytes(request, &api.cluster.state());
    let names = api.names.clone();
    let (api, first) =
        (api.clone(), ServiceWatch { versions: api.versions.clone(), last: None, unread: None });
    let events = stream::unfold(first, move |mut watch| {
        let (api, question, unread) = (api.clone(), question.clone(), unread.clone());
        let client = client.clone();
        async move {
            drop(watch.unread.take());
            let heartbeat = Instant::now() + HEARTBEAT_INTERVAL;
            loop {
                watch.versions.mark_unchanged();
                let answer = api.answers.answer(client.clone(), WorkKind::Part, question.clone()).await;
                if matches!(answer, Err(NoAnswer::Leaderless)) {
                    return None;
                }
                if let Ok(services) = answer {
                    let is_new = watch.last.as_ref() != Some(&services);
                    // Also if both are equal, so that all watches of the name hold the same memory.
                    watch.last = Some(services.clone());
                    if is_new {
                        // The watch ends if too much waits for clients that do not read.
                        watch.unread = Some(unread.admit(services.len())?);
                        let start = Bytes::from_static(b"event: services\ndata: ");
                        let event = vec![start, services, Bytes::from_static(b"\n\n")];
                        return Some((event, watch));
                    }
                }
                tokio::select! {
                    biased;
                    () = api.shutdown.cancelled() => return None,
                    () = sleep_until(heartbeat) => {
                        return Some((vec![Bytes::from_static(b":\n\n")], watch));
                    }
                    changed = watch.versions.changed() => if changed.is_err() { return None },
                }
                sleep(WATCH_PAUSE).await;
            }
        }
    });
    // The client then asks another master.
    let events = events.take_until(async move { names.wait_until_old().await });
    let parts = events.flat_map(stream::iter).map(Ok::<Bytes, Infallible>);
    let response = response::plain(StatusCode::OK, Body::from_stream(parts.boxed()));
    response::with_header(response, header::CONTENT_TYPE, "text/event-stream;charset=utf-8")
}

#[cfg(test)]
mod tests {
    use axum::body::BodyDataStream;
    use dns::limits::DNS_LEADERLESS_SECONDS_MAX;
    use dns::server::ZoneFreshness;
    use dns::{SharedZone, Upstream, ZoneSettings};
    use http_body_util::BodyExt;
    use master::context::options::MasterOptions;

    use super::*;

    /// The API of a master that has a leader.
    struct TestApi {
        api: Arc<MesosDnsApi>,
        freshness: watch::Sender<ZoneFreshness>,
        versions: watch::Sender<u64>,
    }

    impl TestApi {
        fn new() -> Self {
            let mut zone = Zone::new(ZoneSettings::default());
            zone.set_masters(Some(([10, 0, 0, 1], 8080).into()), Vec::new());
            let (freshness, observed) = watch::channel(ZoneFreshness::Current);
            let (zone, upstream) = (SharedZone::new(zone), Upstream::none());
            let names = MasterNames { zone, freshness: observed, serve_stale: false, upstream };
            let options = MesosDnsOptions { http: ([127, 0, 0, 1], 8123).into(), can_list: true };
            let (cluster, _receivers) = MasterContext::new(MasterOptions::on_free_ports("m1"));
            let (versions, stop) = (watch::Sender::default(), CancellationToken::new());
            let api = MesosDnsApi::new(options, cluster, names, versions.subscribe(), stop);
            Self { api, freshness, versions }
        }

        async fn get(&self, path: &str) -> Body {
            let mut request = Request::new(Body::empty());
            *request.uri_mut() = path.parse().unwrap();
            handle(self.api.clone(), request).await.into_body()
        }

        async fn text(&self, path: &str) -> String {
            let body = self.get(path).await.collect().await.unwrap().to_bytes();
            String::from_utf8(body.to_vec()).unwrap()
        }

        /// Returns what a watch sends after its first event.
        async fn watch(&self) -> BodyDataStream {
            let mut parts = self.get("/v1/watch/_leader._tcp.mesos").await.into_data_stream();
            while parts.next().await.unwrap().unwrap() != "\n\n" {}
            parts
        }
    }

    /// Shell scripts search the lines: `grep '"ip"' | cut -d'"' -f4`.
    #[tokio::test]
    async fn documents_have_the_lines_of_mesos_dns() {
        let test = TestApi::new();
        let expected = "[\n  {\n   \"host\": \"leader.mesos.\",\n   \"ip\": \"10.0.0.1\"\n  }\n ]";
        for name in ["leader.mesos", "Leader.*.mesos."] {
            assert_eq!(test.text(&format!("/v1/hosts/{name}")).await, expected, "{name}");
        }
        for path in ["/v1/version", "/v1/config", "/v1/axfr", "/v1/enumerate"] {
            let text = test.text(path).await;
            assert!(text.starts_with("{\n  \"") && text.ends_with("\n }"), "{path}: {text}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_watch_gets_comments_also_while_other_names_change() {
        let test = TestApi::new();
        let mut parts = test.watch().await;
        let changes = async {
            for version in 1..=30 {
                test.versions.send_replace(version);
                sleep(Duration::from_secs(1)).await;
            }
        };
        tokio::select! {
            comment = parts.next() => assert_eq!(comment.unwrap().unwrap(), ":\n\n"),
            () = changes => panic!("there was no comment"),
        }
    }

    /// An empty answer would say that there is no such name.
    #[tokio::test(start_paused = true)]
    async fn names_of_the_leader_are_refused_and_their_watches_end_while_none_is_known() {
        let test = TestApi::new();
        let mut parts = test.watch().await;
        test.api.names.zone.update(|zone| zone.set_masters(None, Vec::new()));
        assert!(parts.next().await.is_none());
        for path in ["hosts/leader.mesos", "services/_leader._tcp.mesos", "watch/_leader._tcp.mesos"] {
            let text = test.text(&format!("/v1/{path}")).await;
            assert!(text.contains("This master has no leader"), "{path}: {text}");
        }
        assert!(!test.text("/v1/axfr").await.contains("leader"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_watch_ends_when_the_master_has_had_no_leader_for_too_long() {
        let test = TestApi::new();
        let mut parts = test.watch().await;
        let time = Duration::from_secs(DNS_LEADERLESS_SECONDS_MAX + 1);
        let since = std::time::Instant::now().checked_sub(time).unwrap();
        test.freshness.send_replace(ZoneFreshness::Unconfirmed(since));
        assert!(parts.next().await.is_none());
    }
}
