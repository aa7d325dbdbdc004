//! Tells the operator's hook job which ingresses are ready, while this master leads.
//!
//! Each run gets the whole set. One that was given up on a silent machine may still finish late, so the job is repeated when a machine
//! returns, after an election, and every ten minutes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base::backoff::Backoff;
use base::ids::{AgentId, JobId, RunId};
use futures_util::future::join_all;
use hyper::Request;
use identity::http_client::{Client, ClientSettings};
use planner::front_door::{FrontDoor, hook_variables};
use state::agent_condition::ObservedConditions;
use state::{Agent, Command, JobCommand, MachineCommand, Outcome, RunOutcome, RunRequest, State, StopReason};
use system::clock::now;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};
use transfer::TransferBody;

use crate::context::MasterContext;
use crate::limits::HOOK_JOB_SECONDS_MAX;

const INTERVAL: Duration = Duration::from_millis(250);
/// Time for an ingress to say whether it is ready. A lost SYN is repeated after a second.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);
const REPEAT_AFTER: Duration = Duration::from_secs(600);
/// The pause after the first failure, which doubles with each further one.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Runs until `shutdown`.
pub async fn run(cluster: Arc<MasterContext>, shutdown: CancellationToken) {
    let mut leaderships = cluster.watch_leadership();
    let driving = async {
        while let Ok(term) = leaderships.wait_for(|it| it.leading).await.map(|it| it.term) {
            tokio::select! {
                () = lead(&cluster) => {}
                _ = leaderships.wait_for(|it| !it.leading || it.term != term) => {}
            }
        }
    };
    shutdown.run_until_cancelled(driving).await;
}

async fn lead(cluster: &MasterContext) {
    let (mut door, mut hook) = (FrontDoor::default(), HookRuns::default());
    loop {
        sleep(INTERVAL).await;
        let state = cluster.state();
        let Some(job) = &state.certificates.ingress.hook_job else {
            hook = HookRuns::default();
            continue;
        };
        let agents = cluster.observed_conditions();
        if agents.is_leader_cut_off(&state) {
            continue;
        }
        let down =
            join_all(state.ingress_agents().map(|agent| async {
                is_down(cluster, &state, &agents, agent).await.then(|| agent.id.clone())
            }));
        let down = down.await.into_iter().flatten().collect::<BTreeSet<_>>();
        let open = door.choose(&state, &down, cluster.elapsed());
        if open == *state.machines.open_doors
            || cluster.propose(Command::Machine(MachineCommand::OpenDoors(open))).await.is_ok()
        {
            hook.advance(cluster, job).await;
        }
    }
}

/// An ingress outlives its agent, so one that has visitors keeps them for as long as it says that it is ready.
async fn is_down(cluster: &MasterContext, state: &State, agents: &ObservedConditions, agent: &Agent) -> bool {
    let is_heard = agents.of_agents().get(&agent.id).is_none_or(|it| !it.is_silent_or_disconnected());
    let serves =
        cluster.ingresses.load().get(&agent.id).is_some_and(|it| it.version > 0 && !it.listeners.is_empty());
    match agent.info.ingress_address() {
        _ if is_heard && serves => false,
        Some(address) if state.machines.open_doors.contains(&agent.id) => {
            timeout(PROBE_TIMEOUT, is_ready(address)).await != Ok(true)
        }
        _ => true,
    }
}

async fn is_ready(ingress: SocketAddr) -> bool {
    let client = Client::new(ClientSettings { proxies: Default::default(), ..ClientSettings::default() });
    let url = format!("http://{ingress}{}", routes::READINESS_PATH);
    let Ok(request) = Request::get(url).body(TransferBody::default()) else { return false };
    client.open(request).await.is_ok_and(|answer| answer.status().is_success())
}

#[derive(Default)]
struct HookRuns {
    /// What the last run was started with.
    told: Option<(JobId, BTreeMap<String, String>)>,
    /// That run, until its end was seen.
    run: Option<RunId>,
    due_at: Duration,
    failures: u32,
    /// The silent agents on which a run was given up.
    abandoned: BTreeSet<AgentId>,
}

impl HookRuns {
    async fn advance(&mut self, cluster: &MasterContext, job: &JobId) {
        let (state, agents, elapsed) = (cluster.state(), cluster.observed_conditions(), cluster.elapsed());
        let Some(env) = hook_variables(&state).filter(|_| state.job(job).is_some()) else { return };
        let is_away =
            |agent: &AgentId| agents.of_agents().get(agent).is_some_and(|it| it.is_silent_or_disconnected());
        if self.abandoned.extract_if(.., |agent| !is_away(agent)).count() > 0 {
            self.due_at = elapsed;
        }
        for run in state.runs_of(job) {
            let silent =
                state.tasks_of_run(&run.info.id).map(|task| &task.agent).find(|agent| is_away(agent));
            let is_late = run.info.created_at.plus_seconds(HOOK_JOB_SECONDS_MAX) < now();
            if run.stop.is_none() && (is_late || silent.is_some()) {
                let reason = if is_late { StopReason::TooLong } else { StopReason::Requested };
                let _repeated = cluster
                    .propose(Command::Job(JobCommand::Stop { run: run.info.id.clone(), reason }))
                    .await;
            }
            let Some(agent) = silent else { return };
            self.abandoned.insert(agent.clone());
            if self.run.take_if(|own| *own == run.info.id).is_some() {
                self.due_at = elapsed;
            }
        }
        if let Some(run) = self.run.take() {
            let ended = state.job(job).and_then(|job| job.ended_run(&run));
            let has_succeeded = ended.is_some_and(|ended| ended.outcome == RunOutcome::Succeeded);
            self.pause(has_succeeded, elapsed);
        }
        let told = Some((job.clone(), env.clone()));
        if told == self.told && elapsed < self.due_at {
            return;
        }
        self.told = told;
        let addresses = env.values().next().cloned();
        match cluster.propose(Command::Job(RunRequest { env, ..RunRequest::of(job.clone()) }.into())).await {
            Ok(Outcome::RunStarted { id }) => {
                info!(%job, addresses, "the hook job is told the ready ingresses");
                self.run = Some(id);
            }
            outcome => {
                warn!(%job, ?outcome, "the hook job has not started");
                self.pause(false, elapsed);
            }
        }
    }

    fn pause(&mut self, has_succeeded: bool, elapsed: Duration) {
        let retry = Backoff::new(RETRY_AFTER, REPEAT_AFTER).after(self.failures);
        self.due_at = elapsed + if has_succeeded { REPEAT_AFTER } else { retry };
        self.failures = if has_succeeded { 0 } else { self.failures + 1 };
    }
}
