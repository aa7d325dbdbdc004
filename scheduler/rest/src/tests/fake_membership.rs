//! A fake of the membership service that returns the masters and errors that a test sets.

use std::sync::Arc;
use std::time::Duration;

use base::ids::MasterId;
use diagnosis::measured::master_status::{LogStats, MasterRole, MasterStatus};
use master::context::{CommandError, MasterContext, MembershipError, RaftRequest};
use parking_lot::Mutex;
use state::MasterInfo;
use system::disk_space::DiskSpace;
use tokio::sync::mpsc;

#[derive(Default)]
pub(crate) struct FakeMembership {
    /// The masters that exist.
    pub(crate) known: Mutex<Vec<MasterStatus>>,
    /// The error of all changes, if set.
    pub(crate) refusal: Mutex<Option<MembershipError>>,
    /// The changes that were requested.
    pub(crate) asked: Mutex<Vec<String>>,
    /// The error of all commands and reads, if set.
    pub(crate) failure: Mutex<Option<CommandError>>,
}

impl FakeMembership {
    pub(crate) fn fails(&self) -> Option<CommandError> {
        self.failure.lock().clone()
    }

    pub(crate) fn fail(&self, with: Option<CommandError>) {
        *self.failure.lock() = with;
    }

    fn changed(&self, asked: String) -> Result<(), MembershipError> {
        self.asked.lock().push(asked);
        self.refusal.lock().clone().map_or(Ok(()), Err)
    }

    pub(crate) async fn serve(
        self: Arc<Self>,
        cluster: Arc<MasterContext>,
        mut requests: mpsc::Receiver<RaftRequest>,
    ) {
        while let Some(request) = requests.recv().await {
            match request {
                RaftRequest::ReadBarrier(answer) => {
                    let leading = cluster.watch_leadership().borrow().leading;
                    let failed = self.fails().or((!leading).then_some(CommandError::NotLeader));
                    let _ = answer.send(failed.map_or(Ok(()), Err));
                }
                RaftRequest::List(answer) => {
                    let _ = answer.send(Ok(self.known.lock().clone()));
                }
                RaftRequest::Remove { id, answer } => {
                    let _ = answer.send(self.changed(format!("remove {id}")));
                }
                RaftRequest::Transfer { to, answer } => {
                    let to = to.map_or("anyone".to_owned(), |to| to.to_string());
                    let _ = answer.send(self.changed(format!("transfer to {to}")));
                }
            }
        }
    }
}

/// Returns the status of the master `id` with this name. Master 1 leads.
pub(crate) fn master(id: u64, name: &str) -> MasterStatus {
    let address = |port: u16| ([127, 0, 0, id as u8], port).into();
    let info = MasterInfo {
        name: name.to_owned(),
        http: format!("127.0.0.{id}:8080"),
        rpc: address(5050),
        dns: address(53),
        version: "0.1.0".to_owned(),
    };
    let (role, leader) = (MasterRole::Voter, id == 1);
    MasterStatus {
        id: MasterId(id),
        info: Some(info),
        role,
        leader,
        reachable: Some(true),
        is_of_other_cluster: false,
        cannot_proxy: false,
        clock_offset_millis: None,
        behind: Some(id - 1),
        disk: Some(DiskSpace { total_bytes: 40 << 30, free_bytes: 30 << 30, ..DiskSpace::default() }),
        commit_time: Some(Duration::from_millis(5)),
        log_stats: leader.then(|| LogStats {
            commits: 8,
            commit_time: Duration::from_millis(1_250),
            snapshots: 2,
            longest_snapshot_step: Duration::from_millis(3),
            longest_during_snapshot: Duration::from_millis(12),
            longest: Duration::from_millis(15),
        }),
    }
}
