//! Checks whether an agent that connects belongs to this cluster and speaks a supported version. A refusal
//! says what the operator has to do.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use spec::app::check_role;
use spec::app::devices::check_devices;
use spec::limits::AGENT_ADDRESSES_MAX;
use spec::wire::{AgentInfo, Fence, FenceCheck, Hello, VERSION, VERSION_MIN, check_attributes};
use state::{FeatureLevel, State};
use uuid::Uuid;

/// Maximum length of a host name or version; DNS allows no longer names.
const NAME_BYTES_MAX: usize = 255;
/// Maximum length of the reason for a missing runtime.
const REASON_BYTES_MAX: usize = 4096;
/// Maximum number of port ranges.
const PORT_RANGES_MAX: usize = 1024;

/// Why an agent is not admitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AdmissionError {
    /// An operator has to resolve the problem. The agent gets this text, and stops if it was not accepted since it started.
    Refused(String),
    /// This master has been replaced as the leader and does not know it yet. The connection is closed, and
    /// the agent looks for the new leader.
    Deposed,
}

/// Returns why an agent is not admitted to `cluster` by the leader with the fence `leader`, or `None` if it
/// is. `raft_group` is the id of the leader's group of masters.
pub(crate) fn admission_error(
    hello: &Hello,
    cluster: Uuid,
    raft_group: Option<Uuid>,
    leader: Fence,
) -> Option<AdmissionError> {
    if hello.protocol < VERSION_MIN {
        return refused(base::releases::too_old("this agent"));
    }
    if hello.protocol > VERSION {
        return refused(format!(
            "the agent speaks protocol {}, this master {VERSION_MIN} to {VERSION}: upgrade the masters first",
            hello.protocol
        ));
    }
    if let Some(other_cluster) = hello.cluster_id.filter(|other_cluster| *other_cluster != cluster) {
        return refused(format!(
            "the agent belongs to cluster {other_cluster}, this is cluster {cluster}: give it another --data-dir, or \
             point it at its own masters"
        ));
    }
    let obeyed = hello.fence;
    // The terms and log indexes of two groups do not say which of the groups is newer.
    let is_other_group = hello.raft_group.zip(raft_group).is_some_and(|(obeyed, own)| obeyed != own);
    if is_other_group && obeyed.epoch() == leader.epoch() {
        return refused(format!(
            "the agent has obeyed other masters, which began epoch {} too: the cluster was restored or recovered \
             twice. If the others run, stop one of the two clusters for good. {}",
            leader.epoch(),
            later_epoch_advice(obeyed)
        ));
    }
    match leader.check(obeyed) {
        FenceCheck::Current => {
            let error = info_error(&hello.info)?;
            refused(format!("the agent's description is invalid: {error}"))
        }
        FenceCheck::StaleTerm => Some(AdmissionError::Deposed),
        FenceCheck::LogRolledBack => refused(format!(
            "the agent has obeyed a leader of term {} at log index {}, this leader is of term {} and only at index \
             {}: the log was set back, for example by an old copy of a data directory. To go back to an earlier \
             state, restore a backup with `clusterctl masters restore FILE --name NAME --data-dir DIR`",
            obeyed.term, obeyed.index, leader.term, leader.index
        )),
        FenceCheck::StaleEpoch => refused(format!(
            "the agent has obeyed epoch {} of the cluster, this master is of epoch {}: the cluster was restored or \
             recovered meanwhile. If it goes on without this master, stop this master and empty its --data-dir. If only \
             this agent has followed another master, revoke it: `clusterctl agents revoke HOST`. {}",
            obeyed.epoch(),
            leader.epoch(),
            later_epoch_advice(obeyed)
        )),
    }
}

/// Says how agents that have obeyed such a leader are made to obey this one.
fn later_epoch_advice(obeyed: Fence) -> String {
    format!(
        "To go on with this master, stop all masters and begin a later epoch with it: clusterctl masters recover --name NAME \
         --data-dir DIR --epoch {}",
        obeyed.epoch() + 1
    )
}

/// Makes an agent's description what masters of `level` read in the log. If it loses something that matters, returns the level at
/// which the agent has to register again.
pub(crate) fn describe_for(hello: &mut Hello, level: FeatureLevel) -> Option<FeatureLevel> {
    if level.reads_newest() {
        hello.info.recorded_protocol = hello.protocol;
        return None;
    }
    hello.info.recorded_protocol = 0;
    hello.info.outside.source_ip.take().map(|_| FeatureLevel::NEWEST)
}

/// Returns why an agent may not use its id, if it has proved another key than the one that is known for this id; or why it is not
/// accepted, if there are too many agents with its key already.
pub(crate) fn key_error(hello: &Hello, state: &State) -> Option<String> {
    let id = hello.agent_id.as_ref();
    let known = id.and_then(|id| state.agents.get(id)?.info.key);
    if let (Some(id), Some(known), Some(key)) = (id, known, hello.info.key)
        && key != known
    {
        return Some(format!(
            "agent {id} has another key than this one: was its certificate removed or replaced? Start this one with \
             an empty --data-dir"
        ));
    }
    state.check_agents_of_key(id, &hello.info).err().map(|refusal| refusal.to_string())
}

fn refused(reason: String) -> Option<AdmissionError> {
    Some(AdmissionError::Refused(reason))
}

/// Validates the agent's description, which becomes a part of the replicated state.
fn info_error(info: &AgentInfo) -> Option<String> {
    let AgentInfo { hostname, attributes, ports, fixed_ports, runtimes, version, role, devices, .. } = info;
    if hostname.is_empty() || hostname.len() > NAME_BYTES_MAX {
        return Some(format!("a host name has 1 to {NAME_BYTES_MAX} bytes, not {}", hostname.len()));
    }
    let reasons = [&runtimes.docker, &runtimes.process];
    let long = reasons.iter().any(|reason| reason.as_ref().is_some_and(|text| text.len() > REASON_BYTES_MAX));
    if long || version.len() > NAME_BYTES_MAX || role.len() > NAME_BYTES_MAX {
        return Some("its version, its role or the reason for a missing runtime is too long".to_owned());
    }
    if info.architectures.join(",").len() > NAME_BYTES_MAX {
        return Some(format!("the list of its architectures has more than {NAME_BYTES_MAX} bytes"));
    }
    if info.outside.public_ips.len() + info.outside.other_ips.len() > AGENT_ADDRESSES_MAX {
        return Some(format!("it has more than {AGENT_ADDRESSES_MAX} addresses"));
    }
    if let Some(error) = check_role(info.role_name()).err() {
        return Some(error);
    }
    let attributes_error = check_attributes(attributes).and_then(|()| check_devices(devices)).err();
    attributes_error.or_else(|| ports_error(ports)).or_else(|| ports_error(fixed_ports))
}

fn ports_error(ports: &[(u16, u16)]) -> Option<String> {
    if ports.len() > PORT_RANGES_MAX {
        return Some(format!("it has {} port ranges, more than {PORT_RANGES_MAX}", ports.len()));
    }
    let has_invalid_range = ports.iter().any(|(from, to)| from > to || *from == 0);
    let has_overlap = ports.windows(2).any(|pair| pair[0].1 >= pair[1].0);
    (has_invalid_range || has_overlap)
        .then(|| "its port ranges are empty, out of order, or overlap".to_owned())
}

#[cfg(test)]
mod tests {
    use spec::app::devices::{Device, GPU};
    use state::Command;
    use state::testing::fixture;

    use super::*;

    const CLUSTER: Uuid = Uuid::from_u128(1);
    const GROUP: Uuid = Uuid::from_u128(2);
    const EPOCH: u64 = 1 << 32;
    const HERE: Fence = Fence { term: EPOCH + 3, index: 100 };

    fn hello(change: impl FnOnce(&mut Hello)) -> Option<AdmissionError> {
        let info = fixture::info("a", "rack=r1");
        let (agent_id, cluster_id) = (None, Some(CLUSTER));
        let (tasks, raft_group) = (Vec::new(), Some(GROUP));
        let mut hello = Hello {
            protocol: VERSION,
            agent_id,
            cluster_id,
            fence: HERE,
            info,
            tasks,
            raft_group,
            conditions: Default::default(),
            copied_dir: None,
        };
        change(&mut hello);
        admission_error(&hello, CLUSTER, Some(GROUP), HERE)
    }

    fn gpu() -> Device {
        Device { kind: GPU.to_owned(), id: "GPU-1".into(), model: String::new() }
    }

    #[test]
    fn an_agent_of_this_cluster_is_admitted() {
        assert_eq!(hello(|_| {}), None);
        assert_eq!(hello(|hello| hello.cluster_id = None), None);
        for protocol in [VERSION_MIN, VERSION] {
            assert_eq!(hello(|hello| hello.protocol = protocol), None);
        }
    }

    fn hello_of(protocol: u16, version: &str) -> Hello {
        let info = AgentInfo { version: version.to_owned(), ..fixture::info("a", "") };
        let (tasks, raft_group) = (Vec::new(), None);
        Hello {
            protocol,
            agent_id: None,
            cluster_id: None,
            fence: HERE,
            info,
            tasks,
            raft_group,
            conditions: Default::default(),
            copied_dir: None,
        }
    }

    #[test]
    fn fields_that_the_last_release_does_not_read_stay_out_of_the_log() {
        let (oldest, newest) = (FeatureLevel::OLDEST, FeatureLevel::NEWEST);
        for (level, awaited, recorded) in [(oldest, Some(newest), 0), (newest, None, VERSION_MIN)] {
            let mut hello = hello_of(VERSION_MIN, "0.7.0");
            hello.info.set_source([198, 51, 100, 7].into());
            assert_eq!(describe_for(&mut hello, level), awaited);
            assert_eq!((hello.info.recorded_protocol, hello.info.protocol()), (recorded, VERSION_MIN));
            assert_eq!(Command::RegisterAgent { id: None, info: hello.info }.feature_level(), level);
        }
    }

    #[test]
    fn an_agent_with_a_higher_fence_is_refused_or_redirected() {
        // Term and index that the agent has obeyed, and a part of the refusal; `None` if the agent is
        // admitted, empty if the master is deposed.
        let table = [
            ((0, 0), None),
            ((3, 5_000), None),
            ((EPOCH - 1, 5_000), None),
            ((EPOCH, 0), None),
            ((EPOCH + 3, 99), None),
            ((EPOCH + 3, 100), None),
            ((EPOCH + 3, 101), Some("set back")),
            ((EPOCH + 2, 101), Some("set back")),
            ((EPOCH + 4, 1), Some("")),
            ((EPOCH + 4, 101), Some("")),
            ((2 * EPOCH, 0), Some("clusterctl masters recover --name NAME --data-dir DIR --epoch 3")),
            ((2 * EPOCH + 9, 500), Some("epoch 2")),
        ];
        for ((term, index), expected) in table {
            let result = hello(|hello| hello.fence = Fence { term, index });
            match (&result, expected) {
                (None, None) | (Some(AdmissionError::Deposed), Some("")) => {}
                (Some(AdmissionError::Refused(reason)), Some(word)) if !word.is_empty() => {
                    assert!(reason.contains(word), "{term}/{index}: {reason}");
                }
                _ => panic!("{term}/{index}: {result:?}"),
            }
        }
    }

    #[test]
    fn of_two_clusters_restored_from_one_backup_an_agent_keeps_to_the_one_that_it_obeyed() {
        // Term and index that the agent has obeyed of the other cluster, and whether it is refused here.
        for ((term, index), is_refused) in [
            ((EPOCH + 1, 5), true),
            ((EPOCH + 3, 100), true),
            ((EPOCH + 9, 900), true),
            // This cluster began the epoch after that of the other one.
            ((EPOCH - 1, 900), false),
        ] {
            let result = hello(|hello| {
                (hello.fence, hello.raft_group) = (Fence { term, index }, Some(Uuid::from_u128(3)));
            });
            match result {
                Some(AdmissionError::Refused(reason)) if is_refused => {
                    assert!(
                        reason.contains("began epoch 1 too") && reason.ends_with("--epoch 2"),
                        "{reason}"
                    );
                }
                result => assert!(result.is_none() && !is_refused, "{term}/{index}: {result:?}"),
            }
        }
    }

    #[test]
    fn an_invalid_hello_is_refused_with_its_reason() {
        type HelloChange = fn(&mut Hello);
        let cases: [(HelloChange, &str); 18] = [
            (|hello| hello.protocol = 4, "older than 0.7.0"),
            (|hello| hello.protocol = VERSION_MIN - 1, "older than 0.7.0"),
            (|hello| hello.protocol = VERSION + 1, "upgrade"),
            (|hello| hello.cluster_id = Some(Uuid::from_u128(2)), "--data-dir"),
            (|hello| hello.info.hostname.clear(), "host name"),
            (|hello| hello.info.hostname = "x".repeat(256), "host name"),
            (|hello| hello.info.version = "x".repeat(256), "too long"),
            (|hello| hello.info.runtimes.process = Some("x".repeat(5_000)), "too long"),
            (
                |hello| hello.info.attributes = (0..300).map(|n| (n.to_string(), String::new())).collect(),
                "300",
            ),
            (|hello| hello.info.attributes = [("a".to_owned(), "x".repeat(2_000))].into(), "attribute 'a'"),
            (
                |hello| hello.info.attributes = (0..70).map(|n| (n.to_string(), "x".repeat(1_000))).collect(),
                "70130 bytes",
            ),
            (|hello| hello.info.ports = vec![(2, 1)], "port ranges"),
            (|hello| hello.info.ports = vec![(1, 5), (5, 9)], "port ranges"),
            (|hello| hello.info.ports = vec![(0, 5)], "port ranges"),
            (|hello| hello.info.fixed_ports = vec![(2, 1)], "port ranges"),
            (|hello| hello.info.role = "a b".to_owned(), "space"),
            (|hello| hello.info.role = "x".repeat(256), "too long"),
            (|hello| hello.info.devices = vec![gpu(), gpu()], "given twice"),
        ];
        for (number, (change, word)) in cases.into_iter().enumerate() {
            let Some(AdmissionError::Refused(reason)) = hello(change) else { panic!("case {number}") };
            assert!(reason.contains(word), "case {number}: {reason}");
        }
    }
}
