//! `GET /v1/requests` and its relatives: the [records of the requests](routes::requests) that ingresses have served.
//!
//! The agents of all ingresses search their archives, and the leader merges their answers by time. To follow, it asks each of them
//! every second for what it has archived since its last answer. So an agent that was away delivers what its ingress has served meanwhile.

mod details;
mod query;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use api::{RequestEntry, RequestSummary};
use base::ids::{AgentId, AppId};
use base::time::Timestamp;
use futures_util::future::join_all;
use futures_util::{Stream, StreamExt, stream};
use log_archive::{RequestCounts, RequestQuery, nanos};
use master::context::MasterContext;
use spec::streams::log_time::NANOS_PER_MILLI;
use state::{Agent, Presence, State};
use system::clock::now;
use tokio::time::sleep;
use transfer::AgentCall;

pub(crate) use self::details::{details, failed_by, show};
pub(crate) use self::query::parse;
use super::archive_answers::{self, AgentLines, Answer, Entry, Merge};
use super::log_search;
use crate::context::ApiContext;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
/// The time that a summary covers unless it is given a beginning.
const SUMMARY_NANOS: u64 = 300_000 * NANOS_PER_MILLI;
/// The first protocol whose agents record requests.
const RECORDING_PROTOCOL: u16 = 13;

pub(crate) async fn list(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let query = parse(api, &request.query)?;
    let follows = request.query.flag("follow", false);
    if follows && query.until.is_some() {
        return Err(ApiError::unprocessable("follow needs a search without an end: leave out until and at"));
    }
    let cluster = api.cluster.unrestricted().clone();
    let mut reader = Reader::new(cluster.clone(), query);
    let found = reader.next_round().await;
    if found.is_empty() {
        check_existence(api, &reader.query)?;
    }

    let first = if reader.query.tail.is_some() {
        stream::iter(oldest_first(found).await).boxed()
    } else {
        found.into_stream().boxed()
    };
    let later = if follows { reader.follow().boxed() } else { stream::empty().boxed() };
    let entries = first.map(Some).chain(later).map(move |entry| Some(with_release(&cluster.state(), entry?)));
    Ok(archive_answers::respond(api, request, entries))
}

pub(crate) async fn show_summary(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let query = parse(api, &request.query)?;
    let summary = summary(api.cluster.unrestricted(), query.clone()).await;
    if summary.routes.is_empty() && summary.gaps.is_empty() {
        check_existence(api, &query)?;
    }
    Ok(response::ok(&summary))
}

/// Refuses a search that has found nothing if its path may be a typo.
fn check_existence(api: &ApiContext, query: &RequestQuery) -> ApiResult<()> {
    let (state, own) = (api.cluster.unrestricted().state(), api.cluster.token_group());
    if query.paths.iter().any(|path| path.is_root() || *path == own || log_search::exists(&state, path)) {
        return Ok(());
    }
    let path = &query.paths[0];
    Err(ApiError::not_found(format!("no app or group {path} exists, and no archive has such requests of it")))
}

/// Returns the last requests that a query with a `tail` finds, the oldest first.
pub(crate) async fn last_requests(cluster: &Arc<MasterContext>, query: RequestQuery) -> Vec<RequestEntry> {
    let found = oldest_first(Reader::new(cluster.clone(), query).next_round().await).await;
    let state = cluster.state();
    found.into_iter().map(|entry| with_release(&state, entry)).collect()
}

/// Counts the requests of each route.
pub(crate) async fn summary(cluster: &MasterContext, mut query: RequestQuery) -> RequestSummary {
    let until = query.until.unwrap_or(u64::MAX).min(nanos(now()));
    if query.since == 0 {
        query.since = until.saturating_sub(SUMMARY_NANOS);
    }
    query.tail = None;
    let agents = recording_agents(&cluster.state(), &query);
    let counting = agents.iter().map(async |agent| {
        let counts = match obstacle(agent) {
            Some((_, cause)) => Err(io::Error::other(cause)),
            None => first_line(cluster, &agent.id, AgentCall::CountRequests, &query).await,
        };
        (&agent.info.hostname, counts)
    });
    let mut sum = RequestCounts::default();
    for (host, counts) in join_all(counting).await {
        match counts {
            Ok((counts, _)) => sum.add(counts),
            Err(error) => sum.gaps.push(RequestEntry::missing("unreachable", host, &error).text),
        }
    }
    let [since, until] = [query.since, until].map(|time| Timestamp::from_millis(time / NANOS_PER_MILLI));
    let seconds = until.millis_since(since).max(1) as f64 / 1e3;
    RequestSummary { since, until, routes: sum.traffic(seconds), gaps: sum.gaps }
}

async fn oldest_first(newest_first: Merge<RequestEntry>) -> Vec<RequestEntry> {
    let mut entries: Vec<_> = newest_first.into_stream().collect().await;
    entries.reverse();
    entries
}

fn with_release(state: &State, mut entry: RequestEntry) -> RequestEntry {
    if let Some(app) = entry.app.as_ref().and_then(|app| AppId::parse(app).ok()) {
        let release =
            state.releases_around(&app).iter().find(|release| Some(release.version) == entry.version);
        entry.release = release.map(|release| release.number);
    }
    entry
}

/// Returns the agents that run an ingress, without those whose machines were off all the time that is searched.
fn recording_agents(state: &State, query: &RequestQuery) -> Vec<Arc<Agent>> {
    let was_off = |agent: &Agent| state.is_known_off(&agent.id) && nanos(agent.presence_since) < query.since;
    let agents =
        state.agents.values().filter(|agent| agent.info.outside.ingress.is_some() && !was_off(agent));
    agents.cloned().collect()
}

/// Returns why an agent can't be asked, as the kind and the cause of a gap.
fn obstacle(agent: &Agent) -> Option<(&'static str, &'static str)> {
    if agent.presence == Presence::Lost {
        Some(("unreachable", "the agent is lost"))
    } else if agent.info.protocol() < RECORDING_PROTOCOL {
        Some(("outdated", "it records none until it is upgraded"))
    } else {
        None
    }
}

/// Calls an agent, and returns the first line of its answer and the rest.
async fn first_line<T: serde::de::DeserializeOwned>(
    cluster: &MasterContext,
    agent: &AgentId,
    call: AgentCall,
    query: &RequestQuery,
) -> io::Result<(T, AgentLines)> {
    let mut lines = AgentLines::ask(cluster, agent, call, query).await?;
    let first = lines.next().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok((first, lines))
}

/// Asks all agents once, or again and again.
struct Reader {
    cluster: Arc<MasterContext>,
    query: RequestQuery,
    /// Where each agent continues. One that has not answered yet begins at [`RequestQuery::after`].
    positions: BTreeMap<AgentId, u64>,
    /// The agents of which the client was told that they are missing.
    missing: BTreeSet<AgentId>,
    began: u64,
}

impl Reader {
    fn new(cluster: Arc<MasterContext>, query: RequestQuery) -> Self {
        Self { cluster, query, positions: BTreeMap::new(), missing: BTreeSet::new(), began: nanos(now()) }
    }

    async fn next_round(&mut self) -> Merge<RequestEntry> {
        let agents = recording_agents(&self.cluster.state(), &self.query);
        let answers = join_all(agents.iter().map(|agent| self.ask(agent))).await;
        let mut merge = Merge::new(self.query.tail);
        for (agent, answer) in agents.iter().zip(answers) {
            match answer {
                Ok((position, answer)) => {
                    self.positions.insert(agent.id.clone(), position);
                    self.missing.remove(&agent.id);
                    merge.add(answer);
                }
                Err(gap) if self.missing.insert(agent.id.clone()) => merge.add(Some(*gap)),
                Err(_) => {}
            }
        }
        merge
    }

    /// Returns the position after which an agent continues, and its answer; or else a gap.
    async fn ask(
        &self,
        agent: &Agent,
    ) -> Result<(u64, Option<Answer<RequestEntry>>), Box<Answer<RequestEntry>>> {
        let host = agent.info.hostname.clone();
        if let Some((kind, cause)) = obstacle(agent) {
            return Err(Answer::missing(kind, host, cause).into());
        }
        let after = self.positions.get(&agent.id).copied().or(self.query.after);
        let query = RequestQuery { after, ..self.query.clone() };
        match first_line(&self.cluster, &agent.id, AgentCall::SearchRequests, &query).await {
            Ok((position, lines)) => Ok((position, Answer::read(host, lines).await)),
            Err(error) => Err(Answer::missing("unreachable", host, error).into()),
        }
    }

    /// Returns what is archived from now on, until another master leads. `None` ends each round.
    fn follow(mut self) -> impl Stream<Item = Option<RequestEntry>> + Send {
        (self.query.tail, self.query.after) = (None, Some(self.began));
        let rounds = stream::unfold(self, async |mut reader| {
            sleep(FOLLOW_INTERVAL).await;
            if !reader.cluster.current_leadership().leading {
                return None;
            }
            Some((reader.next_round().await, reader))
        });
        rounds.flat_map(|round| round.into_stream().map(Some).chain(stream::iter([None])))
    }
}
