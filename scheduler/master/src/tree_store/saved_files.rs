//! Gives the results and checkpoints that agents have saved a second copy, records them, and reads them for clients.

use base::ids::{AgentId, TaskId, TreeKey};
use spec::job::index_name;
use state::{
    Command, Outcome, SaveTree, SavedFiles, SavedTask, State, StoreCommand, StoreRefusal, TreeRecord,
};
use transfer::{SaveRequest, StoreCall, TaskPath, TransferBody, TransferError, TransferResult};

use super::delivery::deliver;
use super::holders;
use crate::context::MasterContext;

/// Answers [`Save`](transfer::StoreRequest::Save). The agent is the first holder.
pub(super) async fn save(cluster: &MasterContext, agent: &AgentId, request: SaveRequest) -> TransferResult {
    cluster.read_barrier().await.map_err(|error| TransferError::Unavailable(error.to_string()))?;
    let state = cluster.state();
    if state.store.trees.contains_key(&request.key) {
        return Ok(TransferBody::default());
    }
    let mut save = describe(&state, agent, request).ok_or_else(|| refused(&StoreRefusal::TaskGone))?;
    let replaced = state.check_save(&save).map_err(|reason| refused(&reason))?;
    let obsolete =
        replaced.filter(|_| save.files.is_checkpoint).map(|(key, record, _)| (key.clone(), record.clone()));
    let has_safe_one = save.files.is_checkpoint
        && state
            .saved_of_run(&save.files.run)
            .iter()
            .any(|(_, record, files)| files.is_checkpoint && record.holders.len() > 1);
    let others = other_holders(cluster, &state, &save.key, agent);
    drop(state);
    let (own, copied) = tokio::join!(
        holders::hold(cluster, agent, &save.key, Vec::new()),
        copy(cluster, &save.key, agent, others)
    );
    own?;
    match copied {
        Ok(other) => save.holders.extend(other),
        // A single copy would be lost with the task's machine, so it is no substitute for two.
        Err(error) if has_safe_one => {
            return Err(error);
        }
        // Upkeep adds the second copy when it can.
        Err(_) => {}
    }
    commit(cluster, StoreCommand::Save(Box::new(save))).await?;
    if let Some((key, record)) = obsolete {
        for holder in record.keepers() {
            let _cached_longer_otherwise =
                holders::call(cluster, holder, &key, StoreCall::Expire, TransferBody::default()).await;
        }
    }
    Ok(TransferBody::default())
}

/// Returns the command for those tasks of a request that the agent still has.
fn describe(state: &State, agent: &AgentId, request: SaveRequest) -> Option<SaveTree> {
    let SaveRequest { key, bytes, tasks, paths, is_checkpoint, extends, is_doubtful } = request;

    let run = state.runs.get(tasks.first()?.run()?).filter(|run| run.job.id.path() == key.group.as_str())?;
    let describe_task = |id: &TaskId| {
        let task = state.tasks.get(id).filter(|task| task.agent == *agent)?;
        let name = task
            .identity
            .as_ref()
            .map(|identity| identity.name())
            .or_else(|| run.info.index_of(id).map(index_name));
        Some(SavedTask { instance: id.instance.uuid, attempt: id.incarnation, name })
    };
    let tasks = tasks.iter().filter_map(describe_task).collect();
    let keep_seconds = run.job.results.clone().unwrap_or_default().keep_seconds;
    let files = SavedFiles {
        run: run.info.id.clone(),
        is_checkpoint,
        paths,
        keep_seconds,
        tasks,
        generation: 0,
        is_previous: false,
    };
    Some(SaveTree { key, bytes, holders: vec![agent.clone()], files, extends, is_doubtful })
}

/// Returns the candidates for the second copy, those on other machines first.
fn other_holders(cluster: &MasterContext, state: &State, key: &TreeKey, first: &AgentId) -> Vec<AgentId> {
    let address = |id: &AgentId| state.agents.get(id).map(|agent| agent.info.ip);
    let mut others = state.holder_candidates(key, cluster.observed_conditions().of_agents());
    others.retain(|id| id != first);
    others.sort_by_key(|id| address(id) == address(first));
    others
}

/// Returns the first of the candidates that has taken a copy; `None` if there are none.
async fn copy(
    cluster: &MasterContext,
    key: &TreeKey,
    from: &AgentId,
    candidates: Vec<AgentId>,
) -> TransferResult<Option<AgentId>> {
    let mut copied = Ok(None);
    for to in candidates {
        let holding = async {
            deliver(cluster, key, &to, std::slice::from_ref(from), Some(from), TransferBody::default())
                .await?;
            holders::hold(cluster, &to, key, Vec::new()).await
        };
        copied = holding.await.map(|_| Some(to));
        if copied.is_ok() {
            break;
        }
    }
    copied
}

pub(super) async fn commit(cluster: &MasterContext, command: StoreCommand) -> TransferResult {
    match cluster.propose(Command::Store(command)).await {
        Ok(Outcome::Refused(reason)) => Err(refused(&reason)),
        Ok(_) => Ok(TransferBody::default()),
        Err(error) => Err(TransferError::Unavailable(error.to_string())),
    }
}

fn refused(reason: &impl ToString) -> TransferError {
    TransferError::Refused(reason.to_string())
}

/// Returns a tar archive of what a tree has at a path of a task, from the first holder that can send it.
pub async fn read_saved(
    cluster: &MasterContext,
    key: &TreeKey,
    record: &TreeRecord,
    at: &TaskPath,
) -> TransferResult {
    let mut answer = Err(TransferError::Unavailable("no agent has an intact copy".to_owned()));
    for holder in record.keepers().filter(|holder| cluster.state().agents.contains_key(*holder)) {
        answer =
            holders::call(cluster, holder, key, StoreCall::Pack(at.clone()), TransferBody::default()).await;
        if matches!(answer, Ok(_) | Err(TransferError::NotFound(_))) {
            break;
        }
    }
    answer
}
