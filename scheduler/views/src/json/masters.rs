//! The JSON of Gantry's own `GET /v2/masters`. Unknown values are `null`.

use std::collections::BTreeMap;

use api::{MasterDetails, MasterList};
use base::ids::KeyId;
use diagnosis::measured::master_status::{self, MasterStatus};
use spec::wire::Fence;
use state::State;

/// Builds the whole document. `certificates` are the days left of certificates, by key.
pub fn master_list(
    state: &State,
    term: u64,
    known: &[MasterStatus],
    certificates: &BTreeMap<KeyId, u64>,
) -> MasterList {
    let days = |status: &MasterStatus| certificates.get(state.trust.master_keys.get(&status.id)?).copied();
    MasterList {
        cluster_id: state.cluster_id.to_string(),
        epoch: Fence { term, index: 0 }.epoch(),
        term,
        masters: known.iter().map(|status| master_details(status, days(status))).collect(),
    }
}

pub(super) fn master_details(status: &MasterStatus, certificate_days_left: Option<u64>) -> MasterDetails {
    let info = status.info.as_ref();
    MasterDetails {
        id: status.id.0,
        name: info.map(|info| info.name.clone()),
        http: info.map(|info| info.http.clone()),
        rpc: info.map(|info| info.rpc.to_string()),
        dns: info.map(|info| info.dns.to_string()),
        version: info.map(|info| info.version.clone()),
        role: status.role.name().into(),
        leader: status.leader,
        reachable: status.reachable,
        no_answer: status.no_answer().map(str::to_owned),
        behind: status.behind,
        disk_bytes: status.disk.map(|disk| disk.total_bytes),
        disk_free_bytes: status.disk.map(|disk| disk.free_bytes),
        disk_problem: disk_problem(status),
        certificate_days_left,
    }
}

/// Returns what is wrong with the disk of a master.
fn disk_problem(status: &MasterStatus) -> Option<String> {
    let full = status.disk.as_ref().and_then(master_status::shortage);
    let slow = status.commit_time.and_then(master_status::slowness);
    full.into_iter().chain(slow).reduce(|full, slow| format!("{full}; {slow}"))
}
