//! Clusters whose masters and agents each have a network namespace, and the checks of their health.

pub mod netns_cluster;
pub mod rest;
pub mod verify;

use std::path::Path;

use anyhow::Context;
use harness::wait_until;

use self::netns_cluster::NetnsCluster;

/// Starts a cluster and waits until it is healthy.
pub fn start_cluster(
    programs: &Path,
    scratch: &Path,
    masters: u8,
    agents: u8,
) -> anyhow::Result<NetnsCluster> {
    let mut cluster = prepare_cluster(programs, scratch, masters, agents)?;
    start_processes(&mut cluster)?;
    Ok(cluster)
}

/// Creates the nodes of a cluster without starting processes.
pub fn prepare_cluster(
    programs: &Path,
    scratch: &Path,
    masters: u8,
    agents: u8,
) -> anyhow::Result<NetnsCluster> {
    // The copy keeps a later build from replacing the program during the run.
    let clusterctl = scratch.join("clusterctl");
    std::fs::copy(programs.join("clusterctl"), &clusterctl).context("cannot copy clusterctl")?;
    NetnsCluster::new(clusterctl, scratch, masters, agents)
}

/// Starts all processes and waits until the cluster is healthy.
pub fn start_processes(cluster: &mut NetnsCluster) -> anyhow::Result<()> {
    for (index, node) in cluster.network.nodes().into_iter().enumerate() {
        cluster.start(node, index == 0)?;
        if index == 0 {
            // A joining master also asks the others, and those that have not joined yet answer late.
            wait_until("the first master", || rest::leader(cluster).context("no leader"))?;
        }
    }
    wait_until("the cluster to be healthy", || {
        cluster.check()?;
        verify::check_healthy(cluster)
    })
}

/// Copies the log of every process.
pub fn copy_logs(scratch: &Path, to: &Path) -> anyhow::Result<()> {
    for log in std::fs::read_dir(scratch)?.flatten() {
        if log.path().extension().is_some_and(|extension| extension == "log") {
            std::fs::copy(log.path(), to.join(log.file_name()))?;
        }
    }
    Ok(())
}
