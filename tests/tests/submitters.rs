//! People who share a cluster under a strict policy: their Unix users, the list of runs, their hours, and interactive runs.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, ensure};
use harness::{Daemon, ProcessCluster, RestClient, docker, wait_for};
use serde_json::{Value, json};

/// Two agents, of which the second has a GPU.
struct Lab {
    _programs: [Daemon; 3],
    cluster: ProcessCluster,
}

impl Lab {
    fn start(runtime: &str) -> anyhow::Result<Self> {
        let cluster = ProcessCluster::new()?;
        fs::set_permissions(cluster.path(""), Permissions::from_mode(0o755))?;
        fs::write(cluster.path("input"), "typed\n")?;
        let [master, first] = cluster.start(runtime)?;
        let second = cluster.agent_with("agent-2", runtime, &["--no-resolver", "--gpus=1"])?;
        cluster.wait_for_agents(2)?;
        let lab = Self { _programs: [master, first, second], cluster };
        lab.ok("", "policies set / --strict")?;
        Ok(lab)
    }

    /// Runs `clusterctl` with a token. What follows ` -- ` is one argument.
    fn expect(&self, token: &str, line: &str, code: i32) -> anyhow::Result<String> {
        let (options, script) = line.split_once(" -- ").unwrap_or((line, ""));
        let mut command = self.cluster.clusterctl(&Vec::from_iter(options.split(' ')))?;
        if !script.is_empty() {
            command.args(["--cpus=0.2", "--", script]);
        }
        if options.contains("--tty") {
            command.stdin(File::open(self.cluster.path("input"))?);
        }
        let ended = command.env("CLUSTERCTL_TOKEN", token).output()?;
        ensure!(ended.status.code() == Some(code), "{line}: {ended:?}");
        let errors = if code == 0 { Vec::new() } else { ended.stderr };
        Ok(String::from_utf8([ended.stdout, errors].concat())?.trim().to_owned())
    }

    fn ok(&self, token: &str, line: &str) -> anyhow::Result<String> {
        self.expect(token, line, 0)
    }
}

#[test]
fn runs_have_the_user_of_their_token_or_group_and_are_listed_and_charged() -> anyhow::Result<()> {
    let lab = Lab::start("process")?;
    // This account has a login shell, for which a strict policy refuses it to everybody else.
    let ann = lab.ok("", "tokens create deploy --name=ann --group=/vision --unix-user=sync")?;
    let bob = lab.ok("", "tokens create deploy --name=bob --group=/vision")?;
    let eve = lab.ok("", "tokens create deploy --name=eve --group=/nlp")?;
    lab.expect("", "tokens create deploy --unix-user=0", 1)?;
    assert_eq!(lab.ok(&ann, "run -- id -un")?, "sync");
    ensure!(lab.expect(&bob, "run --user=sync -- true", 1)?.contains("can log in"));
    let kim = lab.ok("", "tokens create deploy --name=kim --group=/audio --unix-user=7001:7001")?;
    assert_eq!(lab.ok(&kim, "run --user=7001 -- id -u")?, "7001");
    ensure!(lab.expect(&eve, "run --user=7001:7001 -- true", 1)?.contains("another access token"));
    let of_group = lab.ok(&bob, "run --constraint=hostname=agent-1 -- id -u")?;
    assert_eq!(lab.ok(&bob, "run --constraint=hostname!=agent-1 -- id -u")?, of_group);
    assert_eq!(lab.ok(&bob, "run --name=vision -- id -u")?, of_group);
    let mounting = "run --volume=/usr:in:ro -- test -d in/bin";
    let said = lab.expect(&bob, mounting, 1)?;
    ensure!(said.contains("policies set /vision --host-path"), "{said}");
    lab.ok("", "policies set /vision --host-path=/usr")?;
    lab.ok(&bob, mounting)?;
    assert_ne!(lab.ok(&eve, "run -- id -u")?, of_group);

    lab.ok(&ann, "run --detach --name=vision.a --gpus=1 --time=00:10:00 -- exec sleep 600")?;
    wait_for("the first run", || Ok(lab.ok(&bob, "runs")?.contains("ACTIVE")))?;
    lab.ok(&bob, "run --detach --name=vision.b --gpus=1 -- true")?;
    wait_for("the reason", || Ok(lab.ok(&bob, "runs")?.contains("not enough gpus")))?;
    let list = lab.ok(&bob, "runs")?.split_whitespace().collect::<Vec<_>>().join(" ");
    for part in ["ann ACTIVE", "10m 0.2 128 1 agent-2", "bob STARTING", "(agent-2: needs 1"] {
        ensure!(list.contains(part), "{part}: {list}");
    }
    assert_eq!(lab.ok(&eve, "runs --all -o json")?, "[]");

    lab.ok(&ann, "jobs remove vision.a")?;
    let report: Value = serde_json::from_str(&lab.ok(&bob, "usage --days=90 -o json")?)?;
    let [group] = &report["groups"].as_array().context("no groups")?[..] else { anyhow::bail!("{report}") };
    let first = &group["submitters"][0];
    ensure!(
        group["group"] == "/vision" && first["name"] == "ann" && first["gpuHours"].as_f64() > Some(0.0),
        "{report}"
    );
    lab.expect(&bob, "usage --days=0", 1)?;
    ensure!(lab.cluster.exchange("GET", "/ui/accounting", b"")?.body.contains(">eve<"));
    lab.cluster.request_ok(
        "POST",
        "/v2/apps",
        &json!({"id": "/model", "cmd": "true", "gpus": 1, "instances": 0}),
    )?;
    let said = lab.expect(&bob, "run --mem=32 -- exec tail /dev/zero", 137)?;
    ensure!(said.contains("Memory limit exceeded (32 MiB): raise --mem"), "{said}");
    Ok(())
}

#[test]
fn a_colleague_who_uses_the_same_name_changes_neither_a_rerun_nor_what_a_run_has_asked_for()
-> anyhow::Result<()> {
    let lab = Lab::start("process")?;
    let ann = lab.ok("", "tokens create deploy --name=ann --group=/vision")?;
    let bob = lab.ok("", "tokens create deploy --name=bob --group=/vision")?;
    let hers = "run --name=vision.sweep --array=0-1 --mem=40 --time=00:10:00";
    lab.expect(&ann, &format!("{hers} -- exit $GANTRY_INDEX"), 1)?;
    lab.expect(&bob, "run --name=vision.sweep --array=0-1 --mem=50 -- exit 1", 1)?;

    let runs: Vec<Value> = serde_json::from_str(&lab.ok(&ann, "runs --all -o json")?)?;
    let asked_for = runs.iter().map(|run| json!([run["submitter"], run["mem"], run["timeLimitSeconds"]]));
    assert_eq!(Value::from_iter(asked_for), json!([["ann", 40, 600], ["bob", 50, null]]));

    let said = lab.expect(&ann, "run --job=vision.sweep --failed", 1)?;
    ensure!(said.contains("changed by bob after your last run"), "{said}");
    lab.ok(&ann, &format!("{hers} --failed -- test $GANTRY_INDEX = 1"))?;

    // The saved job is hers again, and Bob runs it only if he says so.
    let said = lab.expect(&bob, "run --job=vision.sweep", 1)?;
    let (_, advice) = said.split_once("as it is now: clusterctl ").context(said.clone())?;
    ensure!(said.contains("changed by ann") && lab.ok(&bob, advice)?.contains("vision.sweep/"), "{said}");
    Ok(())
}

#[test]
fn colleagues_run_side_by_side_under_one_name_and_cannot_enter_or_end_each_others_runs() -> anyhow::Result<()>
{
    let lab = Lab::start("process")?;
    let ann = lab.ok("", "tokens create deploy --name=ann --group=/lab")?;
    let bob = lab.ok("", "tokens create deploy --name=bob --group=/lab")?;
    let operator = lab.ok("", "tokens create operate")?;
    let train = "run --detach --name=lab.train --instances=1:2 -- exec sleep 600";
    let hers = lab.ok(&ann, train)?;
    let his = lab.ok(&bob, train)?;
    wait_for("both runs", || Ok(lab.ok(&bob, "runs")?.matches("ACTIVE").count() == 2))?;

    let run = lab.cluster.get(&format!("/v1/jobs/{}", hers.replace('/', "/runs/")))?;
    let task = run["tasks"][0]["id"].as_str().context("no task")?;
    let enter = |token: &str| {
        let mut exec = lab.cluster.clusterctl(&["exec", task, "--", "true"])?;
        anyhow::Ok(exec.env("CLUSTERCTL_TOKEN", token).output()?.status.success())
    };
    assert_eq!([enter(&ann)?, enter(&operator)?, enter(&bob)?], [true, true, false]);
    for line in [format!("stop {hers}"), "jobs remove lab.train".to_owned()] {
        let said = lab.expect(&bob, &line, 1)?;
        ensure!(said.contains("belongs to ann"), "{line}: {said}");
    }
    lab.ok(&bob, &format!("stop {his}"))?;
    lab.ok(&operator, &format!("stop {hers}")).map(drop)
}

#[test]
fn an_interactive_run_has_a_terminal_and_ends_with_its_command() -> anyhow::Result<()> {
    let image = gantry_tests::TestImage::named("interactive");
    docker::create_image_of_programs(
        &image.0,
        &["/bin/sh", "/bin/cat", "/bin/sleep", "/usr/bin/id"].map(Into::into),
    )?;
    let lab = Lab::start("auto")?;
    for options in [String::new(), format!(" --image={}", image.0)] {
        let line = format!(
            "run --tty --user=4321{options} -- test -t 0 && read word && echo $word by $(id -u); exit 7"
        );
        let said = lab.expect("", &line, 7)?;
        ensure!(said.contains("typed by 4321"), "{said}");
    }
    assert_eq!(lab.ok("", "runs -o json")?, "[]");
    Ok(())
}
