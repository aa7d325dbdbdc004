//! Takes one step of a round of backups, and records its result.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base::ids::{AgentId, GroupId};
use spec::backups::BackupSubject;
use state::{BackupCommand, BackupResult, Backups, Command, Condition, State, VolumeClaim};
use system::clock;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use transfer::{BackupAction, ClusterParts, TransferError, TransferResult};

use super::repository::{KEYS_PURPOSE, RemoteRepository, cluster_keys, refused};
use crate::backup::{self, BackupHeader};
use crate::context::MasterContext;
use crate::volumes::host_paths::link_host_paths;

/// Time between two attempts to record a result.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Time for an agent to look at the directories of anchors.
const LINK_TIME_MAX: Duration = Duration::from_secs(60);

pub(in crate::volumes) async fn take(
    cluster: &Arc<MasterContext>,
    subjects: &[BackupSubject],
) -> TransferResult<()> {
    let linked = link_anchors(cluster, subjects).await;
    let state = cluster.state();
    let backups = state.backups.clone().ok_or_else(|| refused("backups are off"))?;
    let is_bare = |subject: &BackupSubject| {
        claim_of(&state, subject)
            .is_some_and(|claim| state.is_bare_anchor(claim) && state.host_path_of(claim).is_some())
    };
    // A bare anchor has nothing to save. Its request is served all the same, and its result does not count as a backup.
    let (bare, saved): (Vec<_>, Vec<_>) = subjects.iter().cloned().partition(is_bare);
    let subjects = &saved[..];

    let began_at = clock::now();
    let attempt = async {
        linked?;
        if subjects.is_empty() {
            return Ok(Vec::new());
        }
        let repository = RemoteRepository::of(cluster, &backups.settings)?;
        if subjects == [BackupSubject::Prune] {
            if !backups.may_prune(clock::now(), clock::wall()) {
                info!("no backup is pruned for now, since a clock may be ahead");
                return Ok(Vec::new());
            }
            repository.store_corrected_dates().await?;
        } else if backups.has_dates_to_correct()
            && let Err(error) = repository.store_corrected_dates().await
        {
            warn!(%error, "correcting the dates of backups failed; it is tried again before the next prune");
        }

        let (agent, action, body) = prepare(&repository, &backups, subjects).await?;
        repository.follow::<Vec<u64>>(&agent, action, body, &cluster.volumes.backup_bytes).await
    };
    let sizes = attempt.await;
    cluster.volumes.backup_bytes.store(0, Ordering::Relaxed);
    for (at, subject) in subjects.iter().chain(&bare).cloned().enumerate() {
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
            sleep(RETRY_PAUSE).await;
        }
    }
    fully_saved(&cluster.state(), subjects).iter().for_each(|name| cluster.notifier.backup_succeeded(name));
    sizes.map(drop)
}

fn claim_of<'a>(state: &'a State, subject: &BackupSubject) -> Option<&'a VolumeClaim> {
    let BackupSubject::Volume(key) = subject else { return None };
    state.volumes.get(key).map(|claim| &**claim)
}

/// Links the anchors among the subjects to their directories. Those with an obstacle are no subjects, so once in each round, with the
/// cluster's own step, their agents look whether it is still there.
async fn link_anchors(cluster: &MasterContext, subjects: &[BackupSubject]) -> TransferResult<()> {
    let state = cluster.state();
    if subjects == [BackupSubject::Cluster] {
        for anchor in state.volumes_with_data().filter(|claim| claim.host_path_obstacle().is_some()) {
            let linking = link_host_paths(cluster, std::slice::from_ref(&**anchor));
            let _tried_again_in_the_next_round = timeout(LINK_TIME_MAX, linking).await;
        }
    }
    let claims = Vec::from_iter(subjects.iter().filter_map(|subject| claim_of(&state, subject)).cloned());
    let linked = timeout(LINK_TIME_MAX, link_host_paths(cluster, &claims)).await;
    linked.map_err(|_| refused("the disk with a host path does not answer"))?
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
                (
                    state.is_primary(task) != Some(true),
                    !task.is_serving(),
                    task.identity.as_ref().map(|identity| identity.index),
                )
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
    let encoding = system::tasks::spawn_blocking(move || {
        let mut body = format!("{}\n", serde_json::json!(parts)).into_bytes();
        backup::write(&header, backup::without_keys(&state).snapshot()).for_each(|part| body.extend(part));
        body
    });
    encoding.await.map_err(refused)
}
