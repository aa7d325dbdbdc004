//! Operator tasks on a cluster of three masters, through the command line and on real processes: changes,
//! logs and events while the leader is killed, leadership transfer, removal and replacement of masters, and
//! recovery from one surviving master. The test runs in namespaces of its own and needs root.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use faults::netns_cluster::{NetnsCluster, Role};
use faults::{namespace, rest, start_cluster, verify};
use gantry_tests::in_namespace;
use harness::{Daemon, programs_dir, wait_until};
use serde_json::Value;

/// Runs `clusterctl` against all masters.
struct OperatorCli {
    clusterctl: PathBuf,
    masters: String,
    scratch: PathBuf,
}

impl OperatorCli {
    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.clusterctl);
        command.args(args).env("CLUSTERCTL_MASTER", &self.masters).env("NO_COLOR", "1").stdin(Stdio::null());
        command
    }

    /// Runs a command. Returns its exit code, and its output and error output in one text.
    fn run(&self, args: &[&str]) -> anyhow::Result<(Option<i32>, String)> {
        let output = self.command(args).output()?;
        let text = [output.stdout, output.stderr].concat();
        Ok((output.status.code(), String::from_utf8_lossy(&text).into_owned()))
    }

    /// Runs a command that must end with this exit code and print this text.
    fn expect_exit(&self, args: &[&str], code: i32, text: &str) -> anyhow::Result<()> {
        let (exit_code, output) = self.run(args)?;
        ensure!(
            exit_code == Some(code) && output.contains(text),
            "{args:?} ends with {exit_code:?}: {output}"
        );
        Ok(())
    }

    /// Starts a command in the background whose output goes to a file of this name.
    fn start(&self, args: &[&str], name: &str) -> anyhow::Result<BackgroundVerb> {
        let path = self.scratch.join(name);
        Ok(BackgroundVerb { _daemon: Daemon::start(&mut self.command(args), &path)?, path })
    }

    fn masters(&self) -> anyhow::Result<Vec<Value>> {
        let output = self.command(&["masters", "--output", "json"]).output()?;
        let listed: Value = serde_json::from_slice(&output.stdout).context("no list of masters")?;
        Ok(rest::list(&listed, "masters")?.to_vec())
    }
}

/// A command that runs in the background until it is dropped, and the file with its output.
struct BackgroundVerb {
    _daemon: Daemon,
    path: PathBuf,
}

impl BackgroundVerb {
    fn wait_for(&self, words: &str) -> anyhow::Result<()> {
        wait_until(words, || {
            let text = std::fs::read_to_string(&self.path)?;
            ensure!(text.contains(words), "{words:?} is not in {text}");
            Ok(())
        })
    }
}

fn document(scratch: &Path, name: &str, cmd: &str) -> anyhow::Result<String> {
    let path = scratch.join(format!("{name}.json"));
    let id = format!("/{}/{name}", namespace::APP_GROUP);
    let app = serde_json::json!({"id": id, "cmd": cmd, "cpus": 0.01, "mem": 16, "instances": 2});
    std::fs::write(&path, app.to_string())?;
    Ok(path.to_string_lossy().into_owned())
}

#[test]
fn an_operator_manages_three_masters() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = start_cluster(&programs_dir()?, scratch, 3, 2)?;
        let urls: Vec<String> =
            cluster.http_addresses().iter().map(|http| format!("http://{http}")).collect();
        let operator = OperatorCli {
            clusterctl: programs_dir()?.join("clusterctl"),
            masters: urls.join(","),
            scratch: scratch.to_owned(),
        };
        let steady = format!("/{}/steady", namespace::APP_GROUP);
        operator.expect_exit(
            &["deploy", &document(scratch, "steady", "exec sleep 1000000")?],
            0,
            "is complete",
        )?;
        let before = verify::steady_tasks(cluster.http_addresses()[0], &steady)?;
        the_leader_dies(&mut cluster, &operator, scratch)?;
        masters_come_and_go(&mut cluster, &operator)?;
        one_survives(&mut cluster, &operator)?;
        wait_until("the same tasks as before", || {
            ensure!(
                verify::steady_tasks(cluster.http_addresses()[0], &steady)? == before,
                "tasks were restarted"
            );
            Ok(())
        })
    })
}

/// Kills the leader. Running commands must continue with another master, and miss no log line and no event.
fn the_leader_dies(cluster: &mut NetnsCluster, operator: &OperatorCli, scratch: &Path) -> anyhow::Result<()> {
    let command = "n=0; while true; do n=$((n+1)); echo line $n end; sleep 0.1; done";
    operator.expect_exit(&["deploy", &document(scratch, "talks", command)?], 0, "is complete")?;
    let app = format!("/{}/talks", namespace::APP_GROUP);
    let logs = operator.start(&["logs", "-f", &app], "logs")?;
    let events = operator.start(&["events"], "events")?;
    // What there was at the start is printed first. Only then is the log followed, so that it can break off.
    logs.wait_for("line 30 end")?;
    let printed = std::fs::read_to_string(&logs.path)?;
    let next = (30..).find(|number| !printed.contains(&format!("line {number} end"))).unwrap_or_default();
    logs.wait_for(&format!("line {} end", next + 15))?;
    events.wait_for("event_stream_attached")?;

    let leader = rest::wait_for_leader(cluster)?;
    cluster.process(leader).kill()?;
    operator.expect_exit(&["scale", &app, "3"], 0, "is complete")?;
    events.wait_for("deployment_success")?;
    logs.wait_for("goes on")?;
    let text = wait_until("the logs of the first two tasks and of the one that came later", || {
        let text = std::fs::read_to_string(&logs.path)?;
        ensure!(text.matches("line 100 end").count() == 3, "the logs of all tasks are not complete yet");
        Ok(text)
    })?;
    for number in 1..=100 {
        let count = text.matches(&format!("line {number} end")).count();
        ensure!(count == 3, "line {number} of three tasks was printed {count} times");
    }
    cluster.start(leader, false)?;
    wait_until("a healthy cluster", || verify::check_healthy(cluster))
}

fn masters_come_and_go(cluster: &mut NetnsCluster, operator: &OperatorCli) -> anyhow::Result<()> {
    for name in ["m1", "m2"] {
        // A master that has just started may need longer than a transfer may take.
        let transfer =
            || operator.expect_exit(&["masters", "transfer", name], 0, &format!("{name} leads now"));
        wait_until("the transfer", transfer)?;
    }
    operator.expect_exit(&["masters", "remove", "m9"], 1, "does not exist")?;
    // m2 leads. It transfers the leadership, is removed, and ends. With an empty disk it joins as a new
    // master.
    operator.expect_exit(&["masters", "remove", "m2"], 0, "m2 is taken out")?;
    let second = cluster.nodes(Role::Master)[1];
    let (_, output) =
        wait_until("the removed master to end", || cluster.process(second).ended().context("it still runs"))?;
    ensure!(output.contains("removed from the cluster"), "{output}");
    ensure!(operator.masters()?.len() == 2, "{:?}", operator.masters()?);
    replace(cluster, operator, second)?;
    // A crashed master need not be removed first. While it is away, no other one can be removed.
    cluster.process(second).kill()?;
    wait_until("a refusal", || operator.expect_exit(&["masters", "remove", "m3"], 1, "m2 is away"))?;
    replace(cluster, operator, second)
}

/// Starts a master with an empty disk, which replaces the old master of that name.
fn replace(
    cluster: &mut NetnsCluster,
    operator: &OperatorCli,
    node: faults::network::NetworkNode,
) -> anyhow::Result<()> {
    let before = operator.masters()?;
    cluster.process(node).lose_disk()?;
    cluster.start(node, false)?;
    // A crashed master is a voter until the new one has replaced it.
    wait_until("three voters, one of them new", || {
        let masters = operator.masters()?;
        let voters = masters.iter().filter(|master| master["role"] == "voter").count();
        let has_new = masters.iter().any(|master| before.iter().all(|old| old["id"] != master["id"]));
        ensure!(has_new && voters == 3 && masters.len() == 3, "{masters:?}");
        Ok(())
    })
}

fn one_survives(cluster: &mut NetnsCluster, operator: &OperatorCli) -> anyhow::Result<()> {
    let masters = cluster.nodes(Role::Master);
    let dir = cluster.process(masters[0]).dir.to_string_lossy().into_owned();
    let recover = ["masters", "recover", "--name", "m1", "--data-dir", &dir];
    let confirmed = [&recover[..], &["--yes"]].concat();
    operator.expect_exit(&confirmed, 1, "is in use by another process")?;
    for &node in &masters {
        cluster.process(node).kill()?;
    }
    operator.expect_exit(&["masters"], 1, "no master answers")?;
    operator.expect_exit(&recover, 1, "nothing was changed")?;
    operator.expect_exit(&confirmed, 0, "m1 is the only master")?;
    cluster.start(masters[0], true)?;
    let address = cluster.http_addresses()[0];
    wait_until("the agents to connect", || verify::check_agents_connected(cluster, address))?;
    for &node in &masters[1..] {
        cluster.process(node).lose_disk()?;
        cluster.start(node, false)?;
    }
    wait_until("a healthy cluster", || verify::check_healthy(cluster))
}
