//! Tests of how starts, signals and checks meet a freeze.

use futures_util::FutureExt;

use super::*;
use crate::core::tests::task;
use crate::runtimes::cgroup::CgroupLimits;

#[tokio::test]
async fn starts_and_snapshots_of_one_volume_exclude_each_other() {
    let freezer = Freezer::default();
    let [own, other] = ["/db", "/web"].map(|owner| [VolumeKey::first_of(owner)]);
    let starting = freezer.admit_start(&own).await;
    assert!(freezer.block_starts(&own).now_or_never().is_none());
    drop(starting);
    let _snapshot = freezer.block_starts(&own).await;
    assert!(freezer.admit_start(&own).now_or_never().is_none());
    assert!(freezer.admit_start(&other).now_or_never().is_some());
}

#[tokio::test]
async fn a_frozen_task_is_not_checked_and_is_thawed_for_a_signal() {
    let data = tempfile::tempdir().unwrap();
    let cgroup = Cgroup::new(format!("gantry/freezer-test-{}", std::process::id()));
    cgroup.create(&CgroupLimits::NONE).expect("run the tests as root");
    let shim =
        ShimCommand { program: "sh".into(), args: vec!["-c".into(), "echo ready".into()], env: Vec::new() };
    let freezer = Arc::new(Freezer::default());
    let tasks = TaskGroups::from([(task(1), cgroup.clone())]);
    let freeze = freezer.freeze(&tasks, Duration::from_secs(60), data.path(), &shim).unwrap();
    let [mut own, other] = [1, 2].map(|number| Box::pin(freezer.clone().suspending(task(number), async {})));
    assert!(own.as_mut().now_or_never().is_none() && other.now_or_never().is_some());

    freezer.interrupt(&task(2));
    assert!(cgroup.is_set_frozen());
    freezer.interrupt(&task(1));
    assert!(!cgroup.is_set_frozen());
    drop(freeze);
    assert!(own.now_or_never().is_some() && freezer.was_frozen(&task(1), Duration::MAX));
    cgroup.remove();
}
