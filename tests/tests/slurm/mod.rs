//! Slurm's commands: their output beside that of Debian's Slurm, and the workflow tools that call them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use gantry_tests::in_namespace;
use gantry_tests::machines::SeparateMachines;
use harness::cargo::{self, check_exit, output_of, run_command};
use harness::python::{PythonEnv, interpreter_of};
use harness::{ProcessCluster, RestClient, packages, programs_dir, wait_until};
use serde_json::Value;

/// Scripts, each with what it prints under Debian's Slurm.
const CALLS: [&str; 2] = [include_str!("calls.sh"), include_str!("calls.txt")];
const SCRIPTS: [&str; 2] = [include_str!("scripts.sh"), include_str!("scripts.txt")];
const QUESTIONS: [&str; 2] = [include_str!("questions.sh"), include_str!("questions.txt")];
const MPICH: [packages::PackagedProgram; 1] = [("mpirun.mpich", "mpich")];
const DEBIAN_PACKAGES: &str = "slurm-client slurmctld slurmd slurmdbd slurm-wlm-basic-plugins slurm-wlm-mysql-plugin munge libmunge2 \
    mariadb-server-core mariadb-client-core libmariadb3 liburing2 libpmem1 libnuma1 libndctl6 libdaxctl1 libhwloc15";
const TOOLS: PythonEnv = PythonEnv {
    name: "slurm",
    packages: &[
        "submitit==1.5.4",
        "dask-jobqueue==0.9.0",
        "snakemake==9.27.2",
        "snakemake-executor-plugin-cluster-generic==1.0.9",
    ],
    probe: "import submitit, dask_jobqueue, snakemake_executor_plugin_cluster_generic",
};
const MORE_TOOLS: PythonEnv = PythonEnv {
    name: "slurm-more",
    packages: &[
        "snakemake==9.27.2",
        "snakemake-executor-plugin-slurm==2.8.0",
        "snakemake-executor-plugin-slurm-jobstep==0.6.1",
        "hydra-core==1.3.8",
        "hydra-submitit-launcher==1.2.0",
        "submitit==1.5.4",
        "jupyterhub==6.1.1",
        "jupyterlab==4.7.0",
        "batchspawner==1.3.0",
        "parsl==2026.12.14",
        "ray==2.61.0",
    ],
    probe: "import importlib.metadata as it; [it.version(name) for name in ['ray', 'parsl', 'jupyterlab', 'batchspawner']]",
};

/// Runs a script on the site of `debian_slurm.sh`, and returns its output.
fn on_gantry(script: &str) -> anyhow::Result<String> {
    let mut cluster = ProcessCluster::new()?;
    cluster.agent_args.extend(["--cpus=4", "--mem=4096"].map(str::to_owned));
    let _master = cluster.master()?;
    let _first = cluster.agent_with("node1", "process", &["--no-resolver", "--gpus=0"])?;
    let _second = cluster.agent_with(
        "node2",
        "process",
        &["--no-resolver", "--gpus=2", "--attributes=features:fast;gpu:a100"],
    )?;
    cluster.wait_for_agents(2)?;
    let names = "policies set / --partition lab=* --partition gpu=node2 --partition default=lab --qos high=1";
    run_command(cluster.clusterctl(&[])?.args(names.split(' ')))?;
    run_command(cluster.clusterctl(&["slurm", "link"])?.arg(cluster.path("bin")))?;
    let path = format!("{}:{}:/usr/bin:/bin", cluster.path("bin").display(), programs_dir()?.display());
    let mut bash = Command::new("bash");
    bash.args(["-c", script]).current_dir(cluster.dir.path()).env_clear().env("PATH", path);
    let output = bash.env("CLUSTERCTL_MASTER", format!("http://{}", cluster.http())).output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    check_exit(output.status, &text)?;
    Ok(text)
}

fn assert_transcript(text: &str, transcript: &str) {
    text.lines().zip(transcript.lines()).for_each(|(line, expected)| assert_eq!(line, expected, "{text}"));
    assert_eq!(text, transcript);
}

#[test]
fn gantry_prints_the_transcript() -> anyhow::Result<()> {
    assert_transcript(&on_gantry(CALLS[0])?, CALLS[1]);
    Ok(())
}

#[test]
fn batch_scripts_do_what_they_do_under_slurm() -> anyhow::Result<()> {
    packages::ensure_programs(&MPICH)?;
    assert_transcript(&on_gantry(SCRIPTS[0])?, SCRIPTS[1]);
    Ok(())
}

#[test]
fn daily_questions_get_slurms_answers() -> anyhow::Result<()> {
    assert_transcript(&on_gantry(QUESTIONS[0])?, QUESTIONS[1]);
    Ok(())
}

#[test]
fn jobs_have_a_record_a_limit_and_a_reason_for_their_end() -> anyhow::Result<()> {
    on_gantry(include_str!("research_day.sh")).map(drop)
}

#[test]
fn debians_slurm_prints_the_transcript() -> anyhow::Result<()> {
    // Unpacked and not installed, so that no daemon starts and no other test finds its `sbatch`.
    let root = cargo::root().join("target/xtask/debian-slurm");
    for package in DEBIAN_PACKAGES.split_whitespace() {
        packages::ensure_unpacked(package, &root, &root.join(format!("usr/share/doc/{package}/copyright")))?;
    }
    packages::ensure_programs(&MPICH)?;
    for [script, transcript] in [CALLS, SCRIPTS, QUESTIONS] {
        let scratch = tempfile::tempdir()?;
        let mut command = Command::new("unshare");
        command.args([
            "--pid",
            "--net",
            "--uts",
            "--kill-child",
            "--mount-proc",
            "bash",
            "-c",
            include_str!("debian_slurm.sh"),
            "bash",
        ]);
        let output = command
            .arg(&root)
            .args(["bash", "-c", script])
            .env("LC_ALL", "C")
            .current_dir(&scratch)
            .output()?;
        assert_transcript(&String::from_utf8([output.stdout, output.stderr].concat())?, transcript);
    }
    Ok(())
}

#[test]
fn a_job_is_warned_and_requeued_and_unsupported_options_submit_nothing() -> anyhow::Result<()> {
    on_gantry(include_str!("lifecycle.sh")).map(drop)
}

#[test]
fn srun_passes_its_input_on_and_run_does_not_take_it_for_empty() -> anyhow::Result<()> {
    on_gantry(include_str!("input.sh")).map(drop)
}

/// Runs a command on the socket of the first master, until it succeeds.
fn administer(cluster: &SeparateMachines, line: &str) -> anyhow::Result<String> {
    wait_until(line, || {
        let mut command = cluster.machines[0].command(programs_dir()?.join("clusterctl"));
        command.args(line.split(' ')).env("CLUSTERCTL_MASTER", "unix:/run/disk/master/rest.sock");
        Ok(output_of(&mut command)?.trim().to_owned())
    })
}

fn ask(cluster: &SeparateMachines, line: &str, key: &str) -> anyhow::Result<String> {
    let answer: Value = serde_json::from_str(&administer(cluster, &format!("-o json {line}"))?)?;
    Ok(answer[key].as_str().with_context(|| answer.to_string())?.to_owned())
}

fn start_with_tls(scratch: &Path) -> anyhow::Result<SeparateMachines> {
    let mut cluster = SeparateMachines::new(scratch)?;
    cluster.master_args = vec!["--tls=require".to_owned()];
    for index in 0..3 {
        if index > 0 {
            cluster.master_args =
                vec![format!("--token={}", ask(&cluster, "tokens create master", "token")?)];
        }
        cluster.start_master(index)?;
        cluster.agent_args = vec![
            format!("--token={}", ask(&cluster, "tokens create agent", "token")?),
            "--gpus=1".to_owned(),
        ];
        cluster.start_agent(index)?;
    }
    cluster.master_args = vec!["--tls=require".to_owned()];
    Ok(cluster)
}

/// Waits for three voters, and returns the machine of their leader.
fn leader(cluster: &SeparateMachines) -> anyhow::Result<usize> {
    wait_until("three voters", || {
        let answer: Value = serde_json::from_str(&administer(cluster, "-o json masters")?)?;
        let masters = answer["masters"].as_array().context("no masters")?;
        ensure!(masters.iter().filter(|master| master["role"] == "voter").count() == 3, "{answer}");
        let leader =
            masters.iter().find(|master| master["leader"] == true).with_context(|| answer.to_string())?;
        cluster.machines.iter().position(|machine| leader["name"] == machine.name).context("no machine")
    })
}

#[test]
fn workflow_tools_finish_despite_a_failure_a_cancellation_and_a_change_of_leader() -> anyhow::Result<()> {
    as_user(&TOOLS, include_str!("workflows.py"))
}

#[test]
fn torchrun_and_submitit_train_on_two_machines() -> anyhow::Result<()> {
    harness::python::torch_interpreter()?;
    as_user(&TOOLS, include_str!("training.py"))
}

#[test]
fn research_tools_run_unchanged() -> anyhow::Result<()> {
    as_user(&MORE_TOOLS, include_str!("tools.py"))
}

#[test]
fn research_needs_a_shell_a_notebook_and_an_editor() -> anyhow::Result<()> {
    packages::ensure_programs(&[("ssh", "openssh-client")])?;
    // Unpacked and not installed, so that no daemon starts.
    let root = sshd_root();
    for (package, file) in
        [("openssh-server", "usr/sbin/sshd"), ("libwrap0", "usr/share/doc/libwrap0/copyright")]
    {
        packages::ensure_unpacked(package, &root, &root.join(file))?;
    }
    as_user(&MORE_TOOLS, include_str!("interactive.py"))
}

fn sshd_root() -> PathBuf {
    cargo::root().join("target/xtask/sshd")
}

/// Mounts the shared file system, with a home for `nobody`. It has the programs too, since that user may not enter the checkout.
const SHARED_FILES: &str = r#"mount -t tmpfs shared /mnt; cd /mnt; mkdir bin lib share ssh
    touch bin/clusterctl; mount --bind "$0" bin/clusterctl; bin/clusterctl slurm link bin
    mount --bind "$1/lib/python3.11/site-packages" lib; [ ! -d "$1/share" ] || mount --bind "$1/share" share
    for script in $(grep -lI '^#!.*python' "$1"/bin/*); do sed '1s|.*|#!/usr/bin/python3|' "$script" >"bin/${script##*/}"; done
    [ ! -d "$2" ] || mount --bind "$2" ssh
    echo '#!/bin/sh\nLD_LIBRARY_PATH=$(echo /mnt/ssh/usr/lib/*-gnu) exec /mnt/ssh/usr/sbin/sshd "$@"' >sshd; chmod -R +x bin sshd
    install -d -m 700 -o nobody home
    sed -E 's|^(nobody(:[^:]*){4}):.*|\1:/mnt/home:/bin/bash|' /etc/passwd >passwd; mount --bind passwd /etc/passwd
    sed 's/^shadow:.*/shadow: files/' /etc/nsswitch.conf >nsswitch; mount --bind nsswitch /etc/nsswitch.conf
    cp /etc/hosts hosts; mount --bind hosts /etc/hosts"#;

/// Runs a Python program as a user of three machines with a shared home.
fn as_user(tools: &PythonEnv, program: &str) -> anyhow::Result<()> {
    let environment = interpreter_of(tools)?.with_file_name("..");
    in_namespace(|scratch| {
        let mut mounts = Command::new("sh");
        mounts.args(["-ec", SHARED_FILES]).arg(programs_dir()?.join("clusterctl"));
        run_command(mounts.arg(&environment).arg(sshd_root()))?;
        fs::write("/mnt/workflows.py", program)?;
        let mut cluster = start_with_tls(scratch)?;
        let hosts = cluster
            .machines
            .iter()
            .fold("127.0.0.1 localhost\n".to_owned(), |all, it| format!("{all}{} {}\n", it.ip, it.name));
        fs::write("/mnt/hosts", hosts)?;
        leader(&cluster)?;
        administer(&cluster, "policies set / --strict")?;
        // Fewer than the workflows submit in all.
        administer(&cluster, "policies set /lab --max-tasks 10")?;
        let token =
            ask(&cluster, "tokens create deploy --name ann --group /lab --unix-user nobody", "token")?;
        let masters: Vec<_> =
            cluster.machines.iter().map(|machine| format!("https://{}", machine.addresses().http)).collect();
        let script = format!(
            "cd; clusterctl ca trust {} --fingerprint {}; python3 /mnt/workflows.py {} || {{ tail -n 20 *.out */*.err; exit 1; }}",
            masters[0],
            ask(&cluster, "ca show", "fingerprint")?,
            cluster.client.ip
        );
        let mut user = cluster.client.command("setpriv");
        user.args(["--reuid=nobody", "--regid=nogroup", "--clear-groups", "sh", "-ec", &script]).env_clear();
        user.envs([
            ("HOME", "/mnt/home"),
            ("TMPDIR", "/mnt/home"),
            ("PATH", "/mnt/bin:/usr/bin:/bin"),
            ("PYTHONPATH", "/mnt/lib"),
        ]);
        user.env("COLLEAGUE", ask(&cluster, "tokens create deploy --name bob --group /lab", "token")?);
        let mut workflows =
            user.env("CLUSTERCTL_MASTER", masters.join(",")).env("CLUSTERCTL_TOKEN", token).spawn()?;
        let request = Path::new("/mnt/home/kill-leader");
        while workflows.try_wait()?.is_none() {
            if request.exists() {
                let killed = leader(&cluster)?;
                cluster.machines[killed].master = None;
                fs::remove_file(request)?;
                // Only a leader answers this.
                wait_until("another leader", || {
                    let mut command = cluster.machines[(killed + 1) % 3].command("/mnt/bin/squeue");
                    output_of(command.env("CLUSTERCTL_MASTER", "unix:/run/disk/master/rest.sock"))
                })?;
                cluster.start_master(killed)?;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        ensure!(workflows.wait()?.success(), "a workflow has failed");
        Ok(())
    })
}
