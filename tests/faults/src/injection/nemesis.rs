//! Carries out the faults of the script on processes and their network, and ends them again.

use std::collections::BTreeMap;

use anyhow::Context;

use super::script::{Fault, MasterChoice};
use crate::cluster::netns_cluster::{NetnsCluster, Role};
use crate::cluster::rest;
use crate::machines::network::NetworkNode;

/// The faults that are active now.
#[derive(Default)]
pub struct Nemesis {
    /// The affected nodes and the cut links of each active step, by the number of the step.
    active: BTreeMap<usize, ActiveFault>,
}

#[derive(Default)]
struct ActiveFault {
    targets: Vec<NetworkNode>,
    cuts: Vec<(NetworkNode, Vec<NetworkNode>)>,
}

impl Nemesis {
    /// Starts a fault and returns its description.
    pub fn begin(&mut self, cluster: &mut NetnsCluster, step: usize, fault: Fault) -> anyhow::Result<String> {
        let mut active = ActiveFault::default();
        if let Some(node) = target_node(cluster, fault) {
            active.targets.push(node);
        }
        let names = |cluster: &NetnsCluster, nodes: &[NetworkNode]| {
            nodes.iter().map(|node| cluster.network.name(*node).to_owned()).collect::<Vec<_>>().join(", ")
        };
        match fault {
            Fault::KillAllMasters => active.targets = cluster.nodes(Role::Master),
            Fault::Transfer => return transfer(cluster),
            _ => {}
        }
        active.cuts = cuts(cluster, fault, &active.targets);
        for node in &active.targets {
            apply_fault(cluster, fault, *node)?;
        }
        for (from, to) in &active.cuts {
            cluster.network.cut(*from, to)?;
        }
        let words = format!("{fault} ({})", names(cluster, &active.targets));
        self.active.insert(step, active);
        Ok(words)
    }

    /// Ends a fault.
    pub fn end(&mut self, cluster: &mut NetnsCluster, step: usize, fault: Fault) -> anyhow::Result<()> {
        let Some(ended) = self.active.remove(&step) else { return Ok(()) };
        for (from, to) in &ended.cuts {
            // A link that another step has cut as well stays cut.
            let still_cut = |to: &NetworkNode| {
                let mut cuts = self.active.values().flat_map(|active| &active.cuts);
                cuts.any(|(other, others)| other == from && others.contains(to))
            };
            let healed: Vec<NetworkNode> = to.iter().copied().filter(|to| !still_cut(to)).collect();
            cluster.network.heal(*from, &healed)?;
        }
        for node in ended.targets {
            match fault {
                Fault::StopMaster(_) | Fault::StopAgent(_) => cluster.process(node).signal(libc::SIGCONT),
                Fault::SlowMaster(_) => cluster.network.remove_delay(node)?,
                _ => cluster.start(node, false)?,
            }
        }
        Ok(())
    }
}

/// Returns the node that a fault affects.
fn target_node(cluster: &NetnsCluster, fault: Fault) -> Option<NetworkNode> {
    let masters = cluster.nodes(Role::Master);
    let agents = cluster.nodes(Role::Agent);
    match fault {
        Fault::KillAllMasters | Fault::Transfer => None,
        Fault::KillMaster(pick)
        | Fault::StopMaster(pick)
        | Fault::IsolateMaster(pick)
        | Fault::DropSent(pick)
        | Fault::DropReceived(pick)
        | Fault::Split(pick)
        | Fault::SlowMaster(pick)
        | Fault::ReplaceMaster(pick) => match pick {
            // Without a leader the first master is chosen.
            MasterChoice::Leader => rest::leader(cluster).or(masters.first().copied()),
            MasterChoice::Number(place) => masters.get(usize::from(place)).copied(),
        },
        Fault::KillAgent(agent)
        | Fault::StopAgent(agent)
        | Fault::PowerOff(agent)
        | Fault::IsolateAgent(agent) => agents.get(usize::from(agent)).copied(),
    }
}

/// Returns the links that a fault cuts: each sender with its receivers.
fn cuts(
    cluster: &NetnsCluster,
    fault: Fault,
    targets: &[NetworkNode],
) -> Vec<(NetworkNode, Vec<NetworkNode>)> {
    let Some(node) = targets.first().copied() else { return Vec::new() };
    let rest = |of: &[NetworkNode]| -> Vec<NetworkNode> {
        cluster.network.nodes().into_iter().filter(|other| !of.contains(other)).collect()
    };
    let others = rest(&[node]);
    let outgoing = || vec![(node, others.clone())];
    let incoming = || others.iter().map(|other| (*other, vec![node])).collect::<Vec<_>>();
    match fault {
        Fault::DropSent(_) => outgoing(),
        Fault::DropReceived(_) => incoming(),
        Fault::IsolateMaster(_) | Fault::IsolateAgent(_) => [outgoing(), incoming()].concat(),
        Fault::Split(_) => {
            // The first agent stays with the majority, so that its tasks show the effect on the cluster.
            let last = cluster.nodes(Role::Agent).into_iter().skip(1).next_back();
            let minority: Vec<NetworkNode> = [Some(node), last].into_iter().flatten().collect();
            let majority = rest(&minority);
            let minority_to_majority = minority.iter().map(|from| (*from, majority.clone()));
            minority_to_majority.chain(majority.iter().map(|from| (*from, minority.clone()))).collect()
        }
        _ => Vec::new(),
    }
}

fn apply_fault(cluster: &mut NetnsCluster, fault: Fault, node: NetworkNode) -> anyhow::Result<()> {
    match fault {
        Fault::KillMaster(_) | Fault::KillAllMasters | Fault::KillAgent(_) => cluster.process(node).kill(),
        Fault::StopMaster(_) | Fault::StopAgent(_) => {
            cluster.process(node).signal(libc::SIGSTOP);
            Ok(())
        }
        Fault::SlowMaster(_) => cluster.network.add_delay(node),
        Fault::ReplaceMaster(_) => cluster.process(node).lose_disk(),
        Fault::PowerOff(_) => cluster.power_off(node),
        _ => Ok(()),
    }
}

/// Requests a leadership transfer. It is not an error if there is no leader.
fn transfer(cluster: &NetnsCluster) -> anyhow::Result<String> {
    let https = cluster.http_addresses();
    let address = rest::leader(cluster).and_then(|node| https.get(usize::from(node.0))).or(https.first());
    let answer =
        rest::call(*address.context("no masters")?, "DELETE", "/v2/leader", &serde_json::Value::Null);
    Ok(match answer {
        Ok((status, _)) => format!("transfer leadership (answered {status})"),
        Err(_) => "transfer leadership (no answer)".to_owned(),
    })
}
