//! The leader's loop, which begins rounds on schedule and takes their steps.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base::ids::{AgentId, GroupId};
use spec::backups::BackupSubject;
use state::{BackupCommand, BackupResult, Backups, Command, Condition, State};
use system::clock;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use transfer::{BackupAction, ClusterParts, TransferError, TransferResult};

use super::lost_cluster;
use super::repository::{KEYS_PURPOSE, RemoteRepository, cluster_keys, refused, workers};
use crate::backup::{self, BackupHeader};
use crate::context::MasterContext;

const INTERVAL: Duration = Duration::from_millis(250);
/// How long a new leader waits for all agents to connect.
const RECONNECT_TIME: Duration = Duration::from_secs(10);

/// Runs until `shutdown`.
pub async fn run(cluster: Arc<MasterContext>, shutdown: CancellationToken) {
    let cluster = &cluster;
    let work = |term| async move {
        cluster.conditions_known(term).await;
        tokio::join!(run_rounds(cluster), lost_cluster::run(cluster));
    };
    cluster.in_each_led_term(&shutdown, work).await;
}

async fn run_rounds(cluster: &Arc<MasterContext>) {
    let elected_at = Instant::now();
    loop {
        sleep(INTERVAL).await;
        let Some(backups) = cluster.state().backups.clone() else { continue };
        let able = || cluster.state().agents.values().filter(|agent| agent.can_back_up()).count();
        if elected_at.elapsed() < RECONNECT_TIME && workers(cluster).unwrap_or_default().len() < able() {
            continue;
        }
        if backups.round_after(backups.scheduled_at).is_some_and(|at| at <= clock::now()) {
            let _still_due = cluster.propose(Command::Backup(BackupCommand::BeginRound)).await;
        }
        // The list is fixed, so that frequent requests for one volume cannot starve the other steps.
        let steps = cluster.state().due_backups(clock::now());
        let round = async {
            for step in steps {
                if !take_step(cluster, &step).await && step == [BackupSubject::Check] {
                    break;
                }
            }
        };
        let changed = async {
            while cluster.state().backups.as_ref().is_some_and(|now| now.settings == backups.settings) {
                sleep(INTERVAL).await;
            }
        };
        tokio::select! {
            () = round => {}
            () = changed => {}
        }
    }
}

/// Returns whether the step has succeeded.
async fn take_step(cluster: &Arc<MasterContext>, subjects: &[BackupSubject]) -> bool {
    let Some(backups) = cluster.state().backups.clone() else { return false };
    let began_at = clock::now();
    let attempt = async {
        let repository = RemoteRepository::of(cluster, &backups.settings)?;
        let (agent, action, body) = prepare(&repository, &backups, subjects).await?;
        repository.follow::<Vec<u64>>(&agent, action, body, &cluster.volumes.backup_bytes).await
    };
    let sizes = attempt.await;
    cluster.volumes.backup_bytes.store(0, Ordering::Relaxed);
    for (at, subject) in subjects.iter().cloned().enumerate() {
        let result = match &sizes {
            Ok(sizes) => {
                BackupResult::Succeeded { began_at, bytes: sizes.get(at).copied().unwrap_or_default() }
            }
            Err(error) => BackupResult::Failed {
                reason: error.to_string(),
                is_damage: matches!(error, TransferError::Conflict(_)),
            },
        };
        let served = backups.record(&subject).requests;
        let finish = BackupCommand::Finish {
            repository: backups.settings.repository.clone(),
            subject,
            served,
            result,
        };
        // Without its record the step would be repeated, and freeze tasks each time.
        while cluster.propose(Command::Backup(finish.clone())).await.is_err() {
            sleep(INTERVAL).await;
        }
    }
    fully_saved(&cluster.state(), subjects).iter().for_each(|name| cluster.notifier.backup_succeeded(name));
    sizes.is_ok()
}

/// Returns the owners of these subjects, and the apps that mount them, if none of their backups waits or has failed.
fn fully_saved(state: &State, subjects: &[BackupSubject]) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for subject in subjects.iter().filter(|subject| **subject <= BackupSubject::Cluster) {
        names.insert(subject.name().to_owned());
        if let Some(claim) = state.shared_claim(subject.name()) {
            names.extend(state.apps_sharing(claim).iter().map(|entry| entry.app.id.to_string()));
        }
    }
    let is_saved = |subject: &BackupSubject| {
        let record = state.backups.as_ref().map(|backups| backups.record(subject));
        record.is_some_and(|record| {
            record.failure.is_none() && (record.requests == 0 || *subject > BackupSubject::Cluster)
        })
    };
    names.retain(|name| state.named_backup_subjects(name, &GroupId::root()).iter().all(is_saved));
    names
}

/// Returns the call of a step, with its agent and its body.
async fn prepare(
    repository: &RemoteRepository,
    backups: &Backups,
    subjects: &[BackupSubject],
) -> TransferResult<(AgentId, BackupAction, Vec<u8>)> {
    let state = repository.cluster.state();
    Ok(match subjects {
        [BackupSubject::Dump(app)] => {
            let command = state.app(app).and_then(|entry| entry.app.backup_dump.clone());
            let running = state.tasks_of(app).filter(|task| task.condition == Condition::Running);
            let task = running.min_by_key(|task| {
                (!task.is_serving(), task.identity.as_ref().map(|identity| identity.index))
            });
            let (task, command) = task.zip(command).ok_or_else(|| refused("the app has no running task"))?;
            (
                task.agent.clone(),
                BackupAction::SaveDump { app: app.clone(), task: task.id.clone() },
                command.into_bytes(),
            )
        }
        [BackupSubject::Cluster] => (
            repository.reaching_worker().await?,
            BackupAction::SaveCluster,
            cluster_body(repository, state).await?,
        ),
        [BackupSubject::Check] => (
            repository.reaching_worker().await?,
            BackupAction::Check { reads_all: backups.reads_all },
            Vec::new(),
        ),
        [BackupSubject::Prune] => {
            (repository.reaching_worker().await?, BackupAction::Prune(backups.settings.retention), Vec::new())
        }
        _ => {
            let claims = subjects.iter().map(|subject| match subject {
                BackupSubject::Volume(key) => state.volumes.get(key),
                _ => None,
            });
            let claims: Vec<_> =
                claims.collect::<Option<_>>().ok_or_else(|| refused("a volume was removed"))?;
            let volumes =
                claims.iter().map(|claim| (claim.key(), claim.directory(claim.copies.number))).collect();
            let pause_millis_max = backups.settings.pause_millis_max;
            (claims[0].agent.clone(), BackupAction::SaveVolumes { volumes, pause_millis_max }, Vec::new())
        }
    })
}

async fn cluster_body(repository: &RemoteRepository, state: Arc<State>) -> TransferResult<Vec<u8>> {
    let keys = postcard::to_stdvec(&cluster_keys(&repository.cluster)?).map_err(refused)?;
    let sealed_keys = repository.secrets.password_key.seal(KEYS_PURPOSE, &keys);
    // Results and checkpoints are replaced while a backup reads them.
    let uploads = state.store.trees.iter().filter(|(_, record)| record.saved.is_none());
    let parts = ClusterParts { sealed_keys, uploads: uploads.map(|(key, _)| key.clone()).collect() };
    let header = BackupHeader::of(&state, repository.cluster.current_leadership().term, clock::now());
    let encoding = tokio::task::spawn_blocking(move || {
        let mut body = format!("{}\n", serde_json::json!(parts)).into_bytes();
        backup::write(&header, backup::without_keys(&state).snapshot()).for_each(|part| body.extend(part));
        body
    });
    encoding.await.map_err(refused)
}
