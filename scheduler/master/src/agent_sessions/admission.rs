//! Checks whether an agent that connects belongs to this cluster and speaks a supported version. A refusal
//! says what the operator has to do.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use spec::app::check_role;
use spec::app::devices::check_devices;
use spec::limits::AGENT_ADDRESSES_MAX;
use spec::wire::{
    AgentInfo, Fence, FenceCheck, Hello, OutsideAccess, VERSION, VERSION_0_2, VERSION_0_3, VERSION_MIN,
    check_attributes,
};
use state::feasibility::{OLD_PROTOCOL, RUNS_SINCE, speaks};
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
pub enum AdmissionError {
    /// An operator has to resolve the problem. The agent gets this text, and stops if it was not accepted since it started.
    Refused(String),
    /// This master has been replaced as the leader and does not know it yet. The connection is closed, and
    /// the agent looks for the new leader.
    Deposed,
}

/// Returns why an agent is not admitted to `cluster` by the leader with the fence `leader`, or `None` if it
/// is. `raft_group` is the id of the leader's group of masters.
pub fn admission_error(
    hello: &Hello,
    cluster: Uuid,
    raft_group: Option<Uuid>,
    leader: Fence,
) -> Option<AdmissionError> {
    if !(VERSION_MIN..=VERSION).contains(&hello.protocol) {
        return refused(format!(
            "the agent speaks protocol {}, this master {VERSION_MIN} to {VERSION}: upgrade the older of the two, \
             masters first",
            hello.protocol
        ));
    }
    if (VERSION_0_2 + 1..VERSION_0_3).contains(&hello.protocol) {
        return refused(format!(
            "the agent speaks protocol {} of a development build before 0.3.0: upgrade it to 0.3.0 or later, which keeps its tasks",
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

/// Adds the protocol of an agent to its version if the protocol is older than that of this master, unless the release is one
/// before 0.3. Placement knows only the version, and an agent that is sent a message which it cannot read loses its session
/// each time.
pub fn add_older_protocol(hello: &mut Hello) {
    let version = &hello.info.version;
    if hello.protocol < VERSION && speaks(version, RUNS_SINCE) && !version.contains(OLD_PROTOCOL) {
        hello.info.version.push_str(&format!("{OLD_PROTOCOL}{}", hello.protocol));
    }
}

/// Removes from an agent's description what masters of `level` could not read in the log. If there was anything, returns the level
/// at which the agent has to register again.
pub fn limit_to_level(hello: &mut Hello, level: FeatureLevel) -> Option<FeatureLevel> {
    if level.since_0_7() {
        return None;
    }
    let latest = std::mem::take(&mut hello.info.outside.is_name_unknown).then_some(FeatureLevel::LEVEL_19);
    if level.since_0_6() {
        return latest;
    }
    let has_outside = std::mem::take(&mut hello.info.outside) != OutsideAccess::default();
    let latest = has_outside.then_some(FeatureLevel::LEVEL_18).or(latest);
    if level.since_0_5() {
        return latest;
    }
    let has_architectures = !std::mem::take(&mut hello.info.architectures).is_empty();
    let later = has_architectures.then_some(FeatureLevel::LEVEL_17).or(latest);
    if level.since_0_3() {
        return later;
    }
    let AgentInfo { fixed_ports, role, devices, key, .. } = &mut hello.info;
    let is_limited = !fixed_ports.is_empty() || !role.is_empty() || !devices.is_empty() || key.is_some();
    (*fixed_ports, *role, *devices, *key) = Default::default();
    is_limited.then_some(FeatureLevel::LEVEL_15).or(later)
}

/// Returns why an agent may not use its id, if it has proved another key than the one that is known for this id; or why it is not
/// accepted, if there are too many agents with its key already.
pub fn key_error(hello: &Hello, state: &State) -> Option<String> {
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
    use state::feasibility::{JOB_VOLUMES_SINCE, ROLES_SINCE};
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
        for protocol in [VERSION_MIN, VERSION_0_2, VERSION_0_3] {
            assert_eq!(hello(|hello| hello.protocol = protocol), None);
        }
    }

    #[test]
    fn the_version_of_an_agent_says_which_tasks_it_can_run() {
        for (protocol, version, expected) in [
            (VERSION, "0.8.0", "0.8.0"),
            (spec::wire::VERSION_0_7, "0.7.0", "0.7.0+protocol.12"),
            (spec::wire::VERSION_0_6, "0.6.0", "0.6.0+protocol.11"),
            (spec::wire::VERSION_0_5, "0.5.0", "0.5.0+protocol.10"),
            (spec::wire::VERSION_0_4, "0.4.0", "0.4.0+protocol.9"),
            (VERSION_0_3, "0.3.0", "0.3.0+protocol.8"),
            (VERSION_0_2, "0.2.0", "0.2.0"),
        ] {
            let mut hello = hello_of(protocol, version);
            for _ in 0..2 {
                add_older_protocol(&mut hello);
                assert_eq!(hello.info.version, expected);
            }
            for required in [RUNS_SINCE, ROLES_SINCE, JOB_VOLUMES_SINCE] {
                assert_eq!(speaks(expected, required), protocol >= VERSION_0_3);
            }
        }
    }

    /// `speaks` cannot derive newer protocols from the release, so the leader has to add every one that is older than its own.
    #[test]
    fn placement_knows_which_protocol_an_agent_speaks() {
        for spoken in VERSION_MIN..=VERSION {
            let mut hello = hello_of(spoken, env!("CARGO_PKG_VERSION"));
            add_older_protocol(&mut hello);
            for required in VERSION_MIN..=VERSION {
                let version = &hello.info.version;
                assert_eq!(
                    speaks(version, required),
                    spoken >= required,
                    "{version} and protocol {required}"
                );
            }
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
    fn fields_that_older_masters_do_not_read_stay_out_of_the_log() {
        for (level, ports, role, expected) in [
            (FeatureLevel::STORED_APPS, 0, "", Some(FeatureLevel::LEVEL_15)),
            (FeatureLevel::LEVEL_15, 1, "public", Some(FeatureLevel::LEVEL_17)),
            (FeatureLevel::LEVEL_16, 1, "public", Some(FeatureLevel::LEVEL_17)),
            (FeatureLevel::LEVEL_17, 1, "public", Some(FeatureLevel::LEVEL_18)),
            (FeatureLevel::LEVEL_18, 1, "public", Some(FeatureLevel::LEVEL_19)),
            (FeatureLevel::LEVEL_19, 1, "public", None),
        ] {
            let mut hello = hello_of(VERSION, "0.3.0");
            (hello.info.fixed_ports, hello.info.role) = (vec![(80, 80)], "public".to_owned());
            hello.info.devices = vec![gpu()];
            hello.info.architectures = vec!["amd64".to_owned()];
            (hello.info.outside.has_firewall, hello.info.outside.is_name_unknown) = (true, true);
            let awaited = limit_to_level(&mut hello, level);
            let info = hello.info;
            assert_eq!((awaited, info.fixed_ports.len(), info.role.as_str()), (expected, ports, role));
            assert_eq!(info.devices.len(), usize::from(level.since_0_3()));
            assert_eq!(info.architectures.len(), usize::from(level.since_0_5()));
            let command = Command::RegisterAgent { id: None, info };
            assert!(command.feature_level() <= level);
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
        let cases: [(HelloChange, &str); 19] = [
            (|hello| hello.protocol = 5, "upgrade it to 0.3.0"),
            (|hello| hello.protocol = 7, "upgrade it to 0.3.0"),
            (|hello| hello.protocol = VERSION + 1, "upgrade"),
            (|hello| hello.protocol = VERSION_MIN - 1, "upgrade"),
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
