//! What request handlers work with: the cluster, the event buffer, the metric counters and the limits.

mod answered_versions;
pub(crate) mod counters;
pub(crate) mod event_buffer;

use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::HeaderValue;
use master::context::{CommandError, MasterContext};
use spec::validation::features::Features;
use state::State;
use system::clock::now;
use tokio_util::sync::CancellationToken;
use views::json::cluster_status::Exposure;
use views::lookup::StateContext;
use views::request::principal::Principal;

use crate::access::allowed_hosts::AllowedHosts;
use crate::access::{RefusalRecorder, RestrictedCluster};
use crate::admission::client_limits::ClientLimits;
use crate::admission::fair_queue::{FairQueue, FairQueueLimits};
use crate::context::counters::MetricCounters;
use crate::context::event_buffer::EventBuffer;
use crate::leader::leader_proxy::LeaderProxy;
use crate::leader::leader_watch::LeaderWatch;
use crate::limits::{LARGE_DOCUMENTS_MAX, LONG_REQUESTS_WAITING_MAX, SMALL_DOCUMENTS_MAX};
use crate::requests::request::ApiRequest;
use crate::responses::compression::Compressor;
use crate::responses::error::{ApiError, ApiResult};
use crate::transport::client_proof::ClientProof;

/// Time for the leader to confirm with a majority that it still leads. Without a majority it fails much
/// earlier.
const READ_BARRIER_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which a stream looks whether the access token of its client is still valid.
const TOKEN_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What the handler of a request works with. It also has the fields of [`SharedContext`].
#[derive(Clone, Debug)]
pub(crate) struct ApiContext {
    /// Proposes commands and reads the replicated state in the name of a client.
    pub cluster: RestrictedCluster,
    shared: Arc<SharedContext>,
}

/// Dependencies that all request handlers share.
#[derive(Debug)]
pub(crate) struct SharedContext {
    /// The latest events, for event streams.
    pub events: Arc<EventBuffer>,
    /// Counters for `/metrics`, and the time when they were zero.
    pub counters: Arc<MetricCounters>,
    pub started: Instant,
    /// Knows the current leader and how long a request may wait for one.
    pub leader_watch: Arc<LeaderWatch>,
    /// Sends requests to the leader.
    pub leader_proxy: Arc<LeaderProxy>,
    /// Limits the streams and large bodies that clients hold open.
    pub client_limits: Arc<ClientLimits>,
    /// Compresses large responses.
    pub compressor: Arc<Compressor>,
    /// The URL of this master, for the header of its responses while it leads. `None` if no header can hold it.
    pub own_url: Option<HeaderValue>,
    /// The host names that requests may be sent to.
    pub allowed_hosts: Arc<AllowedHosts>,
    /// Requests that take long wait here for a free slot.
    pub fair_queue: Arc<FairQueue>,
    /// Documents wait here before they are decoded, and keep their slot until the response is made.
    pub large_documents: Arc<FairQueue>,
    /// The same for those that are not large, so that they do not wait for large ones.
    pub small_documents: Arc<FairQueue>,
    /// The options of this master that affect documents, with secrets enabled.
    pub features_with_secrets: Arc<Features>,
    /// Records refused requests.
    pub refusals: Arc<RefusalRecorder>,
    /// Locked while a policy or a quota is changed or the first CA is created: each follows from what is there.
    pub access_changes: Arc<tokio::sync::Mutex<()>>,
    /// The apps whose stopped containers a release has yet to start.
    pub starting: Arc<parking_lot::Mutex<std::collections::BTreeSet<base::ids::AppId>>>,
    /// The versions of the latest changes.
    pub answered_versions: Arc<answered_versions::AnsweredVersions>,
    /// Cancelled when the master shuts down, which ends every open stream.
    pub shutdown: CancellationToken,
}

/// Creates a queue for documents, of which a master works on this number at once.
fn document_queue(at_once: usize) -> Arc<FairQueue> {
    FairQueue::new(FairQueueLimits { at_once, pause_factor: 0, waiting_max: LONG_REQUESTS_WAITING_MAX })
}

/// Returns how many requests that take long are handled at once: half as many as there are processors. The other half is left to
/// the replicated log, the sessions of agents and short requests. There are at least two slots, also with fewer than four
/// processors, so that a single long request does not hold up all others.
pub(crate) fn request_queue_limits() -> FairQueueLimits {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    FairQueueLimits {
        at_once: (processors / 2).max(2),
        pause_factor: 0,
        waiting_max: LONG_REQUESTS_WAITING_MAX,
    }
}

impl Deref for ApiContext {
    type Target = SharedContext;

    fn deref(&self) -> &SharedContext {
        &self.shared
    }
}

impl ApiContext {
    /// Returns who can reach this master, and what it asks of them in this state.
    pub fn exposure(&self, state: &State) -> Exposure {
        let options = self.cluster.options();
        Exposure {
            is_public: options.is_public(),
            requires_tokens: options.requires_tokens(state),
            requires_tls: options.requires_tls(),
        }
    }

    /// Returns the cluster in this state, as the rules for documents see it.
    pub(crate) fn state_context<'s>(&'s self, state: &'s State) -> StateContext<'s> {
        // Secrets that the client may not see count, too, so that it reads why it cannot use one.
        let has_secrets = !state.access.secrets.is_empty()
            || !self.cluster.unrestricted().state().access.secrets.is_empty();
        let features: &Features =
            if has_secrets { &self.features_with_secrets } else { &self.cluster.options().features };
        let is_marathon = self.cluster.expects_marathon();
        StateContext {
            state,
            features,
            keeps_instances: false,
            keeps_extensions: is_marathon,
            takes_pods: !is_marathon,
        }
    }

    /// Creates a context whose counters are zero. Streams end when `shutdown` is cancelled.
    pub fn new(cluster: Arc<MasterContext>, shutdown: CancellationToken) -> Arc<Self> {
        let counters = MetricCounters::watching(&cluster);
        let mut features = cluster.options.features.clone();
        features.enabled.insert("secrets".to_owned());
        let shared = SharedContext {
            events: EventBuffer::watching(&cluster, counters.clone()),
            counters,
            started: Instant::now(),
            leader_watch: LeaderWatch::watching(&cluster),
            leader_proxy: Arc::new(LeaderProxy::new(&cluster)),
            client_limits: Arc::default(),
            compressor: Arc::default(),
            own_url: HeaderValue::try_from(cluster.options.advertised_url()).ok(),
            allowed_hosts: Arc::default(),
            fair_queue: FairQueue::new(request_queue_limits()),
            large_documents: document_queue(LARGE_DOCUMENTS_MAX),
            small_documents: document_queue(SMALL_DOCUMENTS_MAX),
            features_with_secrets: Arc::new(features),
            refusals: Arc::default(),
            access_changes: Arc::default(),
            starting: Arc::default(),
            answered_versions: Arc::default(),
            shutdown,
        };
        Arc::new(Self { cluster: RestrictedCluster::own(cluster), shared: Arc::new(shared) })
    }

    /// Returns the context of a client that sees this of the cluster.
    pub(crate) fn with_cluster(&self, cluster: RestrictedCluster) -> Self {
        Self { cluster, shared: self.shared.clone() }
    }

    /// Returns a future that resolves when a stream has to end: this master stops, the access token of the client was
    /// revoked or has expired, the client has none and needs one from now on, or it has its rights from a master that was removed.
    pub(crate) fn stream_end(&self, request: &ApiRequest) -> impl Future<Output = ()> + Send + use<> {
        let (shutdown, master) = (self.shutdown.clone(), self.cluster.unrestricted().clone());
        let (principal, proof) = (request.principal.clone(), request.client.proof);
        async move {
            let rights_ended = async {
                let Ok(principal) = principal else { return };
                let is_local = principal == Principal::local();
                if is_local && proof == ClientProof::Trusted {
                    return std::future::pending().await;
                }
                let has_rights = |state: &State| {
                    if is_local { proof.is_master(state) } else { principal.is_valid(&state.access, now()) }
                };
                while has_rights(&master.state()) {
                    tokio::time::sleep(TOKEN_CHECK_INTERVAL).await;
                }
            };
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = rights_ended => {}
            }
        }
    }

    /// Waits until this master, which leads, has applied everything that was acknowledged before the call.
    pub async fn read_barrier(&self) -> ApiResult<()> {
        let confirmed =
            tokio::time::timeout(READ_BARRIER_TIMEOUT, self.cluster.unrestricted().read_barrier()).await;
        confirmed
            .unwrap_or(Err(CommandError::ReadTimedOut))
            .map_err(|error| ApiError::read_barrier_failed(&error))
    }
}
