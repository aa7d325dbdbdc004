//! One pass over a copy of volumes, which sends what differs on another agent.

use base::ids::InstanceId;
use spec::task::volumes::VolumeKey;
use transfer::{AgentCall, TransferBody, TransferError, TransferResult, VolumeAction, VolumeCall};

use crate::context::Pipe;

const ANSWER_BYTES_MAX: usize = 64;

/// Makes `target` equal to `source`: exactly if `is_last`, and otherwise as far as a task that writes allows. Both agents check that
/// the instance `stopped` has no task.
pub(super) async fn copy_volumes(
    pipe: &Pipe<'_>,
    source: VolumeKey,
    target: VolumeKey,
    stopped: Option<InstanceId>,
    is_last: bool,
) -> TransferResult<()> {
    let call = |directory: &VolumeKey, action| {
        AgentCall::Volume(VolumeCall { directory: directory.clone(), stopped: stopped.clone(), action })
    };
    let pass = fastrand::u64(..);
    let compare = |source_bytes| {
        let compare = call(&target, VolumeAction::Compare { pass, source_bytes });
        pipe.run(call(&source, VolumeAction::Scan), TransferBody::default(), compare)
    };
    let needed = match compare(None).await {
        // A manifest does not show the holes within a block. Measuring reads every directory, so it waits until it matters.
        Err(TransferError::NoSpace(_)) => compare(used_bytes(pipe, &source).await?).await?,
        needed => needed?,
    };
    let (read, write) = (VolumeAction::ReadCompressed, VolumeAction::WriteCompressed { pass, is_last });
    pipe.run(call(&source, read), needed, call(&target, write)).await.map(drop)
}

async fn used_bytes(pipe: &Pipe<'_>, source: &VolumeKey) -> TransferResult<Option<u64>> {
    let keys = TransferBody::json(&[source]);
    let answer = pipe.cluster.call_naming(pipe.from, &AgentCall::MeasureVolumes, keys).await?;
    let [bytes]: [Option<u64>; 1] = answer.into_json(ANSWER_BYTES_MAX).await?;
    Ok(bytes)
}
