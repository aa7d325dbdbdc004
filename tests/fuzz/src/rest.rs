//! Fuzz target for the REST API: a sequence of requests with any method, path, headers and body. If they have
//! changed the state, all lists are read afterwards.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::body::Body;
use axum::http::{Request, header};
use http_body_util::BodyExt;
use master::context::options::MasterOptions;
use master::context::{Leadership, MasterContext, PendingCommand, RaftRequest, Receivers};
use parking_lot::Mutex;
use rest::RequestHandler;
use state::State;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::Receiver;
use tokio::time::timeout;
use tower::ServiceExt;

use crate::cluster;

/// Separates two requests.
const SEPARATOR: &str = "\n\x1e\n";

/// Time for which the body of a response is read. Streams of logs do not end.
const BODY_TIME_MAX: Duration = Duration::from_millis(100);

/// Paths that are read after a change.
const READS: [&str; 8] = [
    "/v2/apps?embed=apps.tasks&embed=apps.deployments&embed=apps.counts&embed=apps.lastTaskFailure&embed=apps.taskStats",
    "/v2/groups?embed=group.groups&embed=group.apps&embed=group.apps.tasks",
    "/v2/tasks",
    "/v2/deployments",
    "/v2/queue?embed=lastUnusedOffers",
    "/v2/info",
    "/v2/agents",
    "/metrics",
];

struct FuzzedMaster {
    runtime: Runtime,
    cluster: Arc<MasterContext>,
    routes: RequestHandler,
    initial_state: State,
}

static FUZZED_MASTER: LazyLock<Mutex<FuzzedMaster>> = LazyLock::new(|| Mutex::new(FuzzedMaster::new()));

impl FuzzedMaster {
    fn new() -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        let (cluster, Receivers { commands, streams, raft_requests }) =
            MasterContext::new(MasterOptions::on_free_ports("m1"));
        let leader_http = Some(cluster.options.advertised_http.clone());
        cluster.set_leadership(Leadership { term: 1, leading: true, leader_http, ..Leadership::default() });
        runtime.spawn(apply_commands(cluster.clone(), commands));
        runtime.spawn(answer_membership(raft_requests));
        // There are no agents that could return a log.
        drop(streams);
        let routes = runtime.block_on(async { rest::router(cluster.clone()) });
        Self { runtime, cluster, routes, initial_state: cluster::with_running_apps() }
    }

    fn run(&self, requests: &str) {
        self.cluster.replace_state(self.initial_state.clone());
        for request in requests.split(SEPARATOR).take(8) {
            let Some(request) = read(request) else { continue };
            self.answer(request);
        }
        if self.cluster.state().index != self.initial_state.index {
            for path in READS {
                self.answer(
                    Request::get(path)
                        .header(header::HOST, "localhost")
                        .body(Body::empty())
                        .expect("a request"),
                );
            }
        }
    }

    fn answer(&self, request: Request<Body>) {
        self.runtime.block_on(async {
            let response = self.routes.clone().oneshot(request).await.expect("it always responds");
            let kind = response.headers().get(header::CONTENT_TYPE).map(|kind| kind.as_bytes().to_vec());
            // An event stream sends nothing that is of interest here.
            if !kind.is_some_and(|kind| kind.starts_with(b"text/event-stream")) {
                let _ = timeout(BODY_TIME_MAX, response.into_body().collect()).await;
            }
        });
    }
}

/// Replaces the replicated log: applies each command at once.
async fn apply_commands(cluster: Arc<MasterContext>, mut commands: Receiver<PendingCommand>) {
    while let Some(PendingCommand { command, outcome_sender }) = commands.recv().await {
        let mut state = State::clone(&cluster.state());
        let outcome = cluster::apply(&mut state, vec![command]).pop().expect("one command, one outcome");
        cluster.replace_state(state);
        let _ = outcome_sender.send(Ok(outcome));
    }
}

/// Replaces the membership service of a cluster with a single master.
async fn answer_membership(mut requests: Receiver<RaftRequest>) {
    while let Some(request) = requests.recv().await {
        match request {
            RaftRequest::ReadBarrier(answer) => drop(answer.send(Ok(()))),
            RaftRequest::List(answer) => drop(answer.send(Ok(Vec::new()))),
            RaftRequest::Remove { answer, .. } | RaftRequest::Transfer { answer, .. } => {
                drop(answer.send(Ok(())));
            }
        }
    }
}

/// Parses a request: `METHOD PATH`, header lines, an empty line and the body. Returns `None` if HTTP could
/// not transmit it.
fn read(text: &str) -> Option<Request<Body>> {
    let (head, body) = text.split_once("\n\n").unwrap_or((text, ""));
    let mut lines = head.split('\n');
    let (method, path) = lines.next()?.split_once(' ')?;
    let mut request = Request::builder().method(method).uri(path);
    for line in lines {
        let (name, value) = line.split_once(": ")?;
        request = request.header(name, value);
    }
    request.body(Body::from(body.to_owned())).ok()
}

pub(crate) fn requests(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else { return };
    FUZZED_MASTER.lock().run(text);
}

pub(crate) fn examples() -> Vec<Vec<u8>> {
    let head = "Host: localhost\nContent-Type: application/json";
    let post = |document: &str| format!("POST /v2/apps?force=true\n{head}\n\n{document}");
    let put = format!("PUT /v2/apps/web?partialUpdate=true\n{head}\n\n{{\"instances\": 2}}");
    let all = format!("PUT /v2/apps\n{head}\n\n[{}]", cluster::EXAMPLE_APPS.join(","));
    let get = |path: &str| format!("GET {path}\nHost: localhost\nAccept: application/json");
    let delete = |path: &str| format!("DELETE {path}\nHost: localhost\nOrigin: http://localhost");
    let reads = READS.map(get).join(SEPARATOR);
    let paths = [
        "/v2/apps/web",
        "/v2/apps?label=tier==web&id=w&cmd=s",
        "/v2/groups/shop/prod",
        "/v2/apps/shop/*",
        "/v2/apps/web/versions",
        "/v2/apps/web/tasks",
        "/ping",
        "/v2/leader",
        "/v2/masters",
        "/v2/events",
        "/v1/jobs?embed=activeRuns,history",
        "/v1/queue",
        "/v1/quotas",
        "/v1/status",
        "/v1/status/web",
        "/v1/tasks/1111",
        "/ui/apps?group=/shop&sort=name",
        "/ui/app/web",
        "/ui/jobs",
        "/ui/queue",
        "/ui/agents",
        "/ui/machines",
        "/ui/events",
        "/ui/changes",
        "/ui/log-stream?app=/web&find=x&from=1/7",
        "/v1/log-stream?group=/&app=/web&tail=1&from=1/7/2",
    ];
    let removals = [
        "/v2/apps/web",
        "/v2/groups/shop?force=true",
        "/v2/apps/web/tasks?scale=true&host=node-1",
        "/v2/leader",
    ];
    let kill = format!("POST /v2/tasks/delete?wipe=true\n{head}\n\n{{\"ids\": [\"web.1\"]}}");
    let restart = format!("POST /v2/apps/web/restart?force=true\n{head}\n\n");
    let job = r#"{"id": "report", "run": {"cpus": 1, "mem": 32, "disk": 0, "cmd": "date"}}"#;
    let start = format!("POST /v1/jobs\n{head}\n\n{job}{SEPARATOR}POST /v1/jobs/report/runs\n{head}\n\n");
    let plan = format!("POST /v1/plan\n{head}\n\n{}", cluster::EXAMPLE_APPS[0]);
    let amounts = r#"{"guarantee": {"cpus": 1, "gpus": null}, "maximum": {"cpus": 2, "mem": 512}}"#;
    let quota = format!("PATCH /v1/quotas/shop\n{head}\n\n{amounts}{SEPARATOR}{}", get("/v1/quotas/shop"));
    let texts = cluster::EXAMPLE_APPS
        .iter()
        .map(|document| post(&document.replace("/web", "/web2")))
        .chain([put, all, reads, kill, restart, start, plan, quota]);
    let texts = texts.chain(paths.map(get)).chain(removals.map(delete));
    texts.map(String::into_bytes).collect()
}
