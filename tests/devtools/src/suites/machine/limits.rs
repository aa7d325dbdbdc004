//! Checks the limits, usage and CPU weights of a process and a container, those of `busy.yaml`, under cgroup v2.

use anyhow::{Context, bail, ensure};
use harness::VirtualMachine;

use super::{copy_fixture, query};

/// The apps, with the CPU weights that follow from their `cpus`.
const WEIGHTS: [(&str, u32); 2] = [("process", 20), ("container", 60)];
const MEMORY_MAX: u64 = 64 << 20;
const MEMORY_HELD: u64 = 20_000_000;

pub(super) fn deploy(machine: &VirtualMachine) -> anyhow::Result<()> {
    copy_fixture(machine, "busy.yaml")?;
    machine.run("clusterctl deploy busy.yaml")?;
    WEIGHTS.iter().try_for_each(|(app, _)| VirtualMachine::wait_until(app, || cgroup(machine, app)).map(drop))
}

/// Checks what the kernel is told, how it divides the processor, and what the cluster reports.
pub(super) fn check(machine: &VirtualMachine) -> anyhow::Result<()> {
    signal_tasks(machine, "CONT")?;
    // systemd then applies its own idea of the control groups again.
    machine.run("systemctl daemon-reload")?;
    for (app, weight) in WEIGHTS {
        VirtualMachine::wait_until(&format!("the limits of the {app}"), || {
            let found =
                machine.run(&format!("cd {}; cat cpu.weight cpu.max memory.max", cgroup(machine, app)?))?;
            ensure!(found == format!("{weight}\n90000 100000\n{MEMORY_MAX}\n"), "they are {found:?}");
            Ok(())
        })?;
        VirtualMachine::wait_until(&format!("the usage of the {app}"), || check_usage(machine, app))?;
    }
    let counters = format!(
        "awk '/^usage_usec/ {{ print $2 }}' {}/cpu.stat {}/cpu.stat",
        cgroup(machine, "process")?,
        cgroup(machine, "container")?
    );
    let printed = machine.run(&format!("{counters}; sleep 15; {counters}"))?;
    let micros = printed.lines().map(str::parse).collect::<Result<Vec<f64>, _>>()?;
    let [process_before, container_before, process, container] = micros[..] else { bail!("{printed}") };
    let ratio = (container - container_before) / (process - process_before);
    ensure!(
        (2.25..4.0).contains(&ratio),
        "with three times the `cpus`, the container got {ratio:.2} times the time"
    );
    // An emulated machine has no time to spare for them during the other steps.
    signal_tasks(machine, "STOP")
}

fn signal_tasks(machine: &VirtualMachine, signal: &str) -> anyhow::Result<()> {
    machine.run(&format!("kill -{signal} $(pgrep --full '^busybox awk .* busy-')")).map(drop)
}

fn check_usage(machine: &VirtualMachine, app: &str) -> anyhow::Result<()> {
    let status = query(machine, &format!("status /busy/{app}"))?;
    let used = &status["tasks"][0]["used"];
    let is_plausible = used["cpus"].as_f64().is_some_and(|cpus| (0.02..1.0).contains(&cpus))
        && used["memBytes"].as_u64().is_some_and(|bytes| (MEMORY_HELD..2 * MEMORY_HELD).contains(&bytes));
    ensure!(is_plausible, "it is {used}");
    Ok(())
}

/// Returns the directory of the control group of an app's task.
fn cgroup(machine: &VirtualMachine, app: &str) -> anyhow::Result<String> {
    let line = machine.run(&format!("cat /proc/$(pgrep --full '^busybox awk .* busy-{app}$')/cgroup"))?;
    let name =
        line.trim().strip_prefix("0::").with_context(|| format!("not a group of cgroup v2: {line}"))?;
    Ok(format!("/sys/fs/cgroup{name}"))
}

/// Removes the apps, and waits until their control groups are gone.
pub(super) fn remove(machine: &VirtualMachine) -> anyhow::Result<()> {
    for (app, _) in WEIGHTS {
        let group = cgroup(machine, app)?;
        machine.run(&format!("clusterctl remove /busy/{app}"))?;
        VirtualMachine::wait_until("the removal of a group", || machine.run(&format!("test ! -e {group}")))?;
    }
    Ok(())
}

/// Checks that a process and a container that exceed their memory are killed, with that as the reason.
pub(super) fn check_memory_kills(machine: &VirtualMachine) -> anyhow::Result<()> {
    for image in ["", "--image notes"] {
        let printed = machine.run(&format!(
            r#"! clusterctl run --cpus 0.1 --mem 32 {image} -- busybox awk 'BEGIN {{ held = sprintf("%200000000s", "") }}' 2>&1"#
        ))?;
        ensure!(
            printed.to_lowercase().contains("memory"),
            "the run has failed for another reason: {printed}"
        );
    }
    Ok(())
}
