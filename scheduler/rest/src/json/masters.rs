//! The JSON of Gantry's own `GET /v2/masters`. Unknown values are `null`.

use std::collections::BTreeMap;

use diagnosis::measured::master_status::{self, MasterStatus, role_name};
use serde_json::{Value, json};
use spec::ids::KeyId;
use spec::protocol::Fence;
use state::State;

/// Builds the whole document. `certificates` are the days left of certificates, by key.
pub(crate) fn masters_json(
    state: &State,
    term: u64,
    known: &[MasterStatus],
    certificates: &BTreeMap<KeyId, u64>,
) -> Value {
    let days = |status: &MasterStatus| certificates.get(state.trust.master_keys.get(&status.id)?);
    json!({
        "clusterId": state.cluster_id.to_string(),
        "epoch": Fence { term, index: 0 }.epoch(),
        "term": term,
        "masters": known.iter().map(|status| master_json(status, days(status))).collect::<Vec<_>>(),
    })
}

fn master_json(status: &MasterStatus, certificate_days: Option<&u64>) -> Value {
    let info = status.info.as_ref();
    json!({
        "id": status.id.0,
        "name": info.map(|info| &info.name),
        "http": info.map(|info| &info.http),
        "rpc": info.map(|info| info.rpc.to_string()),
        "dns": info.map(|info| info.dns.to_string()),
        "version": info.map(|info| &info.version),
        "role": role_name(status.role),
        "leader": status.leader,
        "reachable": status.reachable,
        "noAnswer": status.no_answer(),
        "behind": status.behind,
        "diskBytes": status.disk.map(|disk| disk.total_bytes),
        "diskFreeBytes": status.disk.map(|disk| disk.free_bytes),
        "diskProblem": disk_problem(status),
        "certificateDaysLeft": certificate_days,
    })
}

/// Returns what is wrong with the disk of a master.
fn disk_problem(status: &MasterStatus) -> Option<String> {
    let full = status.disk.as_ref().and_then(master_status::shortage);
    let slow = status.commit_time.and_then(master_status::slowness);
    full.into_iter().chain(slow).reduce(|full, slow| format!("{full}; {slow}"))
}
