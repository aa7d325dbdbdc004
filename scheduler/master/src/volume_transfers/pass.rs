//! One pass over a copy of volumes, which sends what differs on another agent.

use base::ids::InstanceId;
use spec::task::volumes::VolumeKey;
use transfer::{AgentCall, TransferBody, TransferResult, VolumeAction, VolumeCall};

use crate::context::Pipe;

/// Makes `target` equal to `source`: exactly if `is_last`, and otherwise as far as a task that writes allows. Both agents check that
/// the instance `stopped` has no task.
pub(crate) async fn copy_volumes(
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
    let compare = call(&target, VolumeAction::Compare { pass });
    let needed = pipe.run(call(&source, VolumeAction::Scan), TransferBody::default(), compare).await?;
    let write = call(&target, VolumeAction::WriteBlocks { pass, is_last });
    pipe.run(call(&source, VolumeAction::ReadBlocks), needed, write).await.map(drop)
}
