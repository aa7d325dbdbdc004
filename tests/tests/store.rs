//! Tests of the cluster's store: what uploads send, and that their copies outlast failures.

use std::cell::{Cell, RefCell};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use base::ids::{GroupId, TreeKey};
use blobs::{BlockStore, ScanMode};
use client::MasterClient;
use gantry_tests::in_namespace;
use gantry_tests::machines::SeparateMachines;
use harness::{Daemon, ProcessCluster, RestClient, wait_for};

const MIB: u64 = 1 << 20;
const AGENTS: [&str; 3] = ["agent-1", "agent-2", "agent-3"];

fn write_files(dir: &Path, count: u64) -> anyhow::Result<()> {
    fs::create_dir_all(dir)?;
    let mut content = vec![0; MIB as usize];
    for number in 0..count {
        fastrand::Rng::with_seed(number).fill(&mut content);
        fs::write(dir.join(number.to_string()), &content)?;
    }
    Ok(())
}

fn new_cluster(files: u64) -> anyhow::Result<ProcessCluster> {
    let mut cluster = ProcessCluster::new()?;
    cluster.agent_args.push("--gc-disk-headroom=0".to_owned());
    write_files(&cluster.path("files"), files)?;
    Ok(cluster)
}

fn start_agents(cluster: &ProcessCluster) -> anyhow::Result<Vec<Daemon>> {
    let agents = AGENTS.iter().map(|name| cluster.agent(name, "process")).collect();
    cluster.wait_for_agents(AGENTS.len())?;
    // An upload avoids an agent that the leader does not count as answering yet, and the next one would go elsewhere.
    wait_for("all agents to answer", || Ok(cluster.get("/v1/status")?["agents"]["up"] == AGENTS.len()))
        .and(agents)
}

/// Uploads the cluster's `files`. Returns the tree, and the bytes that the last round had to send.
fn upload(cluster: &ProcessCluster, group: &str, on_sent: impl Fn(u64)) -> anyhow::Result<(TreeKey, u64)> {
    let scan = Arc::new(blobs::scan(&cluster.path("files"), ScanMode::Plain)?);
    let (group, to_send) = (GroupId::parse(group)?, Cell::new(0));
    let progress = |sent: u64, total: u64| {
        to_send.set(total);
        on_sent(sent);
    };
    let client = MasterClient::new(vec![cluster.at.http.into()], drop);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let stored = runtime.block_on(client.upload(&group, scan, &progress))?;
    Ok((TreeKey { group, tree: stored.id.parse()? }, to_send.get()))
}

/// Returns the positions of the agents that have an intact copy on disk.
fn copies(cluster: &ProcessCluster, key: &TreeKey) -> Vec<usize> {
    let has_copy = |at: &usize| {
        let tree = BlockStore::new(cluster.path(AGENTS[*at]).join("store"), 0.0).open(key);
        tree.ok().flatten().is_some_and(|tree| tree.missing_blocks().is_ok_and(|missing| missing.is_empty()))
    };
    (0..AGENTS.len()).filter(has_copy).collect()
}

/// Returns the files of the blocks that an agent has for its only group, in order.
fn block_files(cluster: &ProcessCluster, agent: usize) -> anyhow::Result<Vec<PathBuf>> {
    let group = fs::read_dir(cluster.path(AGENTS[agent]).join("store"))?.next().context("no group")??.path();
    let mut files: Vec<PathBuf> =
        fs::read_dir(group.join("blocks"))?.flatten().map(|file| file.path()).collect();
    files.sort();
    Ok(files)
}

#[test]
fn an_upload_is_on_two_agents_and_the_next_one_sends_only_what_related_groups_lack() -> anyhow::Result<()> {
    let cluster = new_cluster(4)?;
    let (_master, _agents) = (cluster.master()?, start_agents(&cluster)?);
    let (first, sent) = upload(&cluster, "/shop", drop)?;
    assert_eq!((copies(&cluster, &first).len(), sent / MIB), (2, 4));

    fs::write(cluster.path("files/0"), "changed")?;
    let (second, sent) = upload(&cluster, "/shop", drop)?;
    assert!((1..100).contains(&sent), "{sent}");
    assert_eq!(copies(&cluster, &second), copies(&cluster, &first));
    // Only related groups lend their blocks.
    assert_eq!(upload(&cluster, "/shop/lab", drop)?.1, 0);
    fs::write(cluster.path("files/0"), "changed again")?;
    assert_eq!(upload(&cluster, "/blog", drop)?.1 / MIB, 3);
    Ok(())
}

#[test]
fn an_upload_continues_after_the_master_and_a_holder_are_killed() -> anyhow::Result<()> {
    let cluster = new_cluster(4)?;
    let (master, agents) = (RefCell::new(cluster.master()?), RefCell::new(start_agents(&cluster)?));
    let killed = Cell::new(None);
    // The first report comes between the offer and the blocks.
    let (key, _) = upload(&cluster, "/", |_| {
        if killed.get().is_none() {
            let holder = AGENTS.iter().position(|name| cluster.path(name).join("store").exists()).unwrap();
            killed.set(Some(holder));
            agents.borrow_mut()[holder].kill().unwrap();
            master.borrow_mut().kill().unwrap();
            *master.borrow_mut() = cluster.master().unwrap();
        }
    })?;
    let others: Vec<usize> = (0..AGENTS.len()).filter(|at| Some(*at) != killed.get()).collect();
    assert_eq!(copies(&cluster, &key), others);
    Ok(())
}

#[test]
fn a_lost_holder_is_replaced() -> anyhow::Result<()> {
    let mut cluster = new_cluster(2)?;
    cluster.master_args.push("--agent-timeout=5s".to_owned());
    let (_master, mut agents) = (cluster.master()?, start_agents(&cluster)?);
    let (key, _) = upload(&cluster, "/", drop)?;
    agents[copies(&cluster, &key)[0]].kill()?;
    wait_for("a copy on the third agent", || Ok(copies(&cluster, &key).len() == 3))
}

#[test]
fn a_drain_waits_for_a_new_copy_that_is_made_of_two_damaged_ones() -> anyhow::Result<()> {
    let cluster = new_cluster(2)?;
    let (_master, _agents) = (cluster.master()?, start_agents(&cluster)?);
    let (key, _) = upload(&cluster, "/", drop)?;
    let holders = copies(&cluster, &key);
    for (block, holder) in holders.iter().enumerate() {
        fs::write(&block_files(&cluster, *holder)?[block], "damaged")?;
    }
    assert!(copies(&cluster, &key).is_empty());
    let drained = cluster.clusterctl(&["agents", "drain", AGENTS[holders[0]]])?.output()?;
    assert!(drained.status.success(), "{drained:?}");
    let others: Vec<usize> = (0..AGENTS.len()).filter(|at| *at != holders[0]).collect();
    assert_eq!(copies(&cluster, &key), others);
    Ok(())
}

#[test]
fn an_upload_for_which_only_one_disk_has_room_is_refused_with_the_reason() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        cluster.machines[..2].iter().try_for_each(|machine| machine.limit_agent_disk("64m"))?;
        cluster.start()?;
        write_files(&scratch.join("large"), 70)?;
        let refused = cluster.clusterctl(&["run", "--workdir", "large", "--", "true"])?.output()?;
        let said = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success() && said.contains("on m1: the disk has no room"), "{said}");
        Ok(())
    })
}
