//! What `scontrol show` prints of machines, partitions and the configuration: those of Slurm's keys that mean something here.

use anyhow::Context;
use api::AgentDetails;

use crate::hosts::{compress, expand, sort_key};
use crate::launch::GRACE_SECONDS;
use crate::reports::{LocalClock, size_text};
use crate::sinfo::{gres, outage, state};
use crate::site::Site;
use crate::values::duration;

/// Describes the machines of a list, or all of them.
pub fn nodes(site: &Site, list: Option<&str>) -> anyhow::Result<String> {
    let mut machines = Vec::from_iter(site.agents.iter().flatten());
    machines.sort_by_key(|agent| sort_key(&agent.hostname));
    if let Some(list) = list {
        let find = |name: &String| {
            let found = machines.iter().copied().find(|agent| agent.hostname == *name);
            found.with_context(|| format!("Node {name} not found"))
        };
        machines = expand(list)?.iter().map(find).collect::<anyhow::Result<_>>()?;
    }
    Ok(machines.into_iter().map(|agent| node(site, agent)).collect())
}

fn node(site: &Site, agent: &AgentDetails) -> String {
    let AgentDetails { hostname, ip, capacity, reserved, free, .. } = agent;
    let (cpus, taken_cpus) = (capacity.cpus.floor(), reserved.cpus.ceil());
    let features = agent.attributes.get("features").map_or("(null)", String::as_str);
    let mut partitions = site.partition_names();
    partitions.retain(|name| site.machines_of(name).iter().any(|other| other.id == agent.id));
    let state = match state(agent)[1] {
        "down*" => "DOWN+NOT_RESPONDING".to_owned(),
        "draining" => "MIXED+DRAIN".to_owned(),
        "drained" => "IDLE+DRAIN".to_owned(),
        other => other.to_uppercase(),
    };
    let taken = match agent.task_count {
        0 => String::new(),
        _ => format!("cpu={taken_cpus},mem={}{}", size_text(reserved.mem), gpus_item(reserved.gpus)),
    };

    let mut lines = vec![
        format!("NodeName={hostname} CoresPerSocket=1"),
        format!("CPUAlloc={taken_cpus} CPUEfctv={cpus} CPUTot={cpus}"),
        format!("AvailableFeatures={features}"),
        format!("ActiveFeatures={features}"),
        format!("Gres={}", gres(agent)),
        format!("NodeAddr={ip} NodeHostName={hostname}"),
        format!("RealMemory={} AllocMem={} FreeMem={} Sockets={cpus}", capacity.mem, reserved.mem, free.mem),
        format!("State={state} ThreadsPerCore=1"),
        format!("Partitions={}", partitions.join(",")),
        format!(
            "CfgTRES=cpu={cpus},mem={},billing={cpus}{}",
            size_text(capacity.mem),
            gpus_item(capacity.gpus)
        ),
        format!("AllocTRES={taken}"),
    ];
    lines.extend(outage(agent).map(|reason| format!("Reason={reason}")));
    lines.join("\n   ") + "\n\n"
}

fn gpus_item(gpus: u64) -> String {
    if gpus == 0 { String::new() } else { format!(",gres/gpu={gpus}") }
}

/// Describes the partition with this name, or all of them.
pub fn partitions(site: &Site, name: Option<&str>) -> anyhow::Result<String> {
    let names = site.partition_names();
    if let Some(name) = name {
        anyhow::ensure!(names.contains(&name), "Partition {name} not found");
    }
    let shown = names.iter().filter(|known| name.is_none_or(|name| name == **known));
    Ok(shown.map(|name| partition(site, name, *name == names[0])).collect())
}

fn partition(site: &Site, name: &str, is_default: bool) -> String {
    let mut machines = site.machines_of(name);
    machines.sort_by_key(|agent| sort_key(&agent.hostname));
    let sum = |amount: fn(&AgentDetails) -> u64| machines.iter().map(|agent| amount(agent)).sum::<u64>();
    let (cpus, mem) = (sum(|agent| agent.capacity.cpus as u64), size_text(sum(|agent| agent.capacity.mem)));
    let (count, gpus) = (machines.len(), gpus_item(sum(|agent| agent.capacity.gpus)));
    let default_time =
        site.policy.default_run_seconds.map_or("NONE".into(), |time| duration(Some(time.into()), false));
    let max_time = duration(site.policy.max_run_seconds.map(u64::from), false);

    let lines = [
        format!("PartitionName={name}"),
        "AllowGroups=ALL AllowAccounts=ALL AllowQos=ALL".to_owned(),
        format!("Default={}", if is_default { "YES" } else { "NO" }),
        format!("DefaultTime={default_time}"),
        format!("MaxNodes=UNLIMITED MaxTime={max_time} MinNodes=0 MaxCPUsPerNode=UNLIMITED"),
        format!("Nodes={}", compress(machines.iter().map(|agent| &*agent.hostname))),
        format!("State=UP TotalCPUs={cpus} TotalNodes={count}"),
        "DefMemPerNode=UNLIMITED MaxMemPerNode=UNLIMITED".to_owned(),
        format!("TRES=cpu={cpus},mem={mem},node={count},billing={cpus}{gpus}"),
    ];
    lines.join("\n   ") + "\n\n"
}

/// Lists the settings that tools ask for. They are the same in every cluster.
pub fn config(clock: LocalClock) -> String {
    let settings = [
        ("AccountingStorageType", "accounting_storage/slurmdbd".to_owned()),
        ("ClusterName", "gantry".to_owned()),
        ("DefMemPerCPU", crate::shape::MEM_PER_CPU_DEFAULT.to_string()),
        ("KillWait", format!("{GRACE_SECONDS} sec")),
        ("MaxArraySize", (crate::values::INDEXES_MAX + 1).to_string()),
        ("MinJobAge", "300 sec".to_owned()),
        ("SLURM_VERSION", crate::VERSION.to_owned()),
    ];
    let lines = settings.map(|(name, value)| format!("{name:<23} = {value}\n")).concat();
    format!("Configuration data as of {}\n{lines}", clock.show(Some(clock.now), ""))
}
