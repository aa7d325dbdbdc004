//! A run that is interrupted and continues, beside what it would have done undisturbed.

use std::fs;

use anyhow::{Context, ensure};
use harness::{ProcessCluster, RestClient, wait_for};

use super::{expect, words};

/// Keeps a log open, and on SIGTERM takes longer to save than other tasks have. Each attempt checks what the one before has left.
const TRAINER: &str = r#"
describe() { find ckpt/kept -printf '%p %y %m %n %T@ %l\n' | sort; }
if [ -e ckpt ]; then describe | cmp - ckpt/description || exit 9; else
    mkdir -p ckpt/kept/empty out; cd ckpt/kept; echo a > a; ln a hard; ln -s a soft; mkfifo pipe; chmod 640 a; touch -d 2020-01-01 a; cd ../..
    describe > ckpt/description; echo 0 > ckpt/step
fi
exec 3>> ckpt/events
step=$(($(cat ckpt/step) + 1))
echo $step | tee out/part-$step >> out/all
[ $step -lt 3 ] || exit 0
trap 'sleep 4; echo $step > ckpt/step; exit 143' TERM
echo "step $step"
while :; do echo loss >&3; sleep 0.1; done
"#;

#[test]
fn a_run_keeps_all_its_work_through_an_eviction_and_a_stop() -> anyhow::Result<()> {
    let mut cluster = ProcessCluster::new()?;
    cluster.agent_args.extend(["--gc-disk-headroom=0", "--cpus=1"].map(str::to_owned));
    let _programs = cluster.start("process")?;
    let run = |code, line: &str| expect(cluster.clusterctl(&words(line))?, cluster.dir.path(), code);
    let read = |path: &str| fs::read_to_string(cluster.path(path)).context(path.to_owned());
    let wait_for_output =
        |job: &str, text: &str| wait_for(text, || Ok(run(0, &format!("logs {job}"))?.contains(text)));
    fs::create_dir(cluster.path("code"))?;
    fs::write(cluster.path("code/train.sh"), TRAINER)?;
    run(
        0,
        "run --detach --name night --workdir code --checkpoint ckpt --checkpoint-interval 1s --collect out -- ! bash train.sh && true",
    )?;
    wait_for_output("night", "step 1")?;
    wait_for("a checkpoint beside the open log", || {
        run(0, "collect night --checkpoint --to early").and(read("early/out/all")).map(|all| all == "1\n")
    })?;
    ensure!(run(1, "run --job night --resume")?.contains("has not ended"));
    run(0, "run --priority 1 -- true")?;
    wait_for_output("night", "step 2")?;
    run(0, "stop night")?;
    ensure!(run(143, "attach night")?.contains("clusterctl run --job night --resume"));
    run(1, "collect night --to stopped")?;
    assert_eq!(read("stopped/stdout.attempt-1")? + &read("stopped/stdout")?, "step 1\nstep 2\n");
    run(0, "run --job night --resume")?;
    run(0, "collect night")?;
    assert_eq!((read("out/all")?, fs::read_dir(cluster.path("out"))?.count()), ("1\n2\n3\n".to_owned(), 4));

    let pausing =
        "cat c/model c/optimizer && exit; mkdir c; echo 1 | tee c/model c/optimizer >/dev/null; touch c/done
        until [ -e train.sh ]; do sleep 0.1; done; echo 2 > c/model; echo between; sleep 600";
    run(0, &format!("run --detach --name marked --checkpoint c --checkpoint-marker c/done -- ! {pausing}"))?;
    wait_for("a checkpoint", || run(0, "collect marked --checkpoint --to early").map(|_| true))?;
    run(0, "cp code/train.sh marked:")?;
    wait_for_output("marked", "between")?;
    run(0, "run --priority 1 -- true")?;
    run(0, "attach marked")?;
    run(0, "collect marked --to last")?;
    assert_eq!([read("last/stdout")?, read("last/c/model")?], ["1\n1\n", "1\n"]);

    // The fourth attempt starts without the only checkpoint, and fails too.
    run(
        0,
        "run --detach --name broken --checkpoint c --collect parts -- ! mkdir parts; [ $GANTRY_ATTEMPT = 1 ] && mkdir c && echo 1 | tee c/step parts/1; exit 3",
    )?;
    run(3, "attach broken")?;
    run(1, "collect broken")?;
    assert_eq!(read("parts/1")?, "1\n");

    let steps =
        "--collect out --collect-to steps -- ! mkdir -p c; echo x >> c/n; cp c/n out; [ $(wc -l < out) = 2 ]";
    let said = run(1, &format!("run --name mistyped --retries 0 --checkpoint d {steps}"))?;
    ensure!(said.contains("nothing was saved from d"), "{said}");
    let said = run(1, &format!("run --name pasted --retries 0 --checkpoint c {steps}"))?;
    let advice =
        said.lines().find_map(|line| line.split_once("its checkpoint: clusterctl ")).context(said.clone())?;
    run(0, advice.1)?;
    assert_eq!(read("steps/out")?, "x\nx\n");

    // A forgotten --resume strands nothing, and a run's variables pass on with its checkpoint.
    run(
        1,
        "run --name rates --retries 0 --checkpoint c -- ! mkdir -p c; echo r$RATE >> c/n; cat c/n; exit 1",
    )?;
    run(1, "run --job rates --env RATE=7")?;
    let said = run(1, "run --job rates")?;
    let earlier = said.split_whitespace().find(|word| word.starts_with("--resume=")).context(said.clone())?;
    ensure!(run(1, &format!("run --job rates {earlier}"))?.contains("r7\nr7\n"));
    ensure!(run(1, &format!("run --job rates {earlier}"))?.contains("has taken it over"));
    ensure!(run(1, "run --job rates --resume --env RATE=8")?.contains("r7\nr7\nr8\n"));

    // The printed command continues with the files and the command of its own run, and a new command replaces them.
    let fit = |rate: &str, options: &str| {
        fs::write(cluster.path("code/rate"), rate)?;
        run(
            1,
            &format!(
                "run --name fit --retries 0 --workdir code --checkpoint c{options} -- ! mkdir -p c; echo {rate}=$(cat rate) >> c/n; cat c/n; exit 1"
            ),
        )
    };
    let said = fit("fast", "")?;
    fit("slow", "")?;
    let advice =
        said.lines().find_map(|line| line.split_once("its checkpoint: clusterctl ")).context(said.clone())?;
    ensure!(run(1, advice.1)?.contains("fast=fast\nfast=fast\n"));
    ensure!(fit("new", " --resume")?.contains("fast=fast\nfast=fast\nnew=new\n"));

    // A success keeps its checkpoint beside its results, and a run stays listed while it has results.
    let said = run(
        0,
        "run --checkpoint c --collect out --collect-to kept -- ! mkdir c; echo last > c/n; touch out",
    )?;
    let advice =
        said.lines().find_map(|line| line.split_once("checkpoint: clusterctl ")).context(said.clone())?;
    run(0, &format!("{} --to kept", advice.1))?;
    assert_eq!(read("kept/c/n")?, "last\n");
    let first = run(0, "run --name many --keep 1h --no-wait -- echo first")?;
    run(0, "attach many")?;
    for _ in 0..21 {
        run(0, "run --job many")?;
    }
    ensure!(
        run(0, "runs many")?.contains(first.trim())
            && run(0, &format!("logs {}", first.trim()))?.contains("first")
    );
    Ok(())
}

#[test]
fn each_instance_gets_its_own_results_and_the_checkpoint_of_the_first() -> anyhow::Result<()> {
    let mut cluster = ProcessCluster::new()?;
    cluster.agent_args.push("--gc-disk-headroom=0".to_owned());
    let _programs = cluster.start("process")?;
    let run = |line: &str| expect(cluster.clusterctl(&words(line))?, cluster.dir.path(), 0);
    let script = "echo $GANTRY_RANK $(cat c/steps) >> out; [ $(wc -l < out) -lt 3 ] || exit 0
        [ $GANTRY_RANK = 1 ] || { mkdir -p c; echo x >> c/steps; }; echo waits; sleep 600";
    run(&format!(
        "run --detach --name pair --instances 2 --cpus 0.1 --checkpoint c --collect out -- ! {script}"
    ))?;
    for options in [" --detach", ""] {
        wait_for("both", || Ok(run("logs pair")?.matches("waits").count() == 2))?;
        run("stop pair")?;
        harness::wait_until("the next run", || run(&format!("run --job pair --resume{options}")))?;
    }
    run("collect pair")?;
    // In the first run, the second instance may start after the first checkpoint.
    let out = fs::read_to_string(cluster.path("worker-1/out"))?;
    ensure!(out.starts_with('1') && out.ends_with("\n1 x\n1 x x\n"), "{out}");
    Ok(())
}

#[test]
fn runs_go_to_the_agents_that_have_their_300_mb() -> anyhow::Result<()> {
    let mut cluster = ProcessCluster::new()?;
    cluster.agent_args.extend(["--gc-disk-headroom=0", "--cpus=1"].map(str::to_owned));
    let mut programs = Vec::from(cluster.start("process")?);
    for number in 2..=10 {
        programs.push(cluster.agent(&format!("agent-{number}"), "process")?);
    }
    cluster.wait_for_agents(10)?;
    let run = |line: &str| expect(cluster.clusterctl(&words(line))?, cluster.dir.path(), 0);
    std::io::copy(
        &mut std::io::Read::take(fs::File::open("/dev/urandom")?, 300_000_000),
        &mut fs::File::create(cluster.path("data"))?,
    )?;
    run("run --mount data -- wc -c data")?;
    let before = cluster.transferred_bytes()?;
    for _ in 0..4 {
        ensure!(run("run --mount data -- wc -c data")?.contains("300000000 data"));
    }
    assert_eq!(cluster.transferred_bytes()?, before);
    // Three don't fit on the two holders, and don't wait for them.
    run("run --instances 3 --mount data -- true")?;
    wait_for("a transfer", || Ok(cluster.transferred_bytes()? != before))
}
