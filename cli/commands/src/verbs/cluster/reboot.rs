//! `clusterctl reboot`: drains and reboots one machine after the other.
//!
//! There is no lock that could expire or be left behind. A machine goes down only while every other one answers and none is
//! drained, so a machine that has not returned also stops the next run. The cluster records which drain is a reboot's, and a run that
//! names that machine begins with it.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use api::{
    AgentDetails, AgentList, ForecastList, LossOutcome, MachineInfo, MachineState, MasterDetails, MasterList,
    OneAgent, SchedulingState, VolumeInfo,
};
use base::cold::ColdSort;
use base::ids::TaskId;
use client::{MasterClient, Method};
use serde::Deserialize;
use serde_json::Value;

use super::{rebalance, volumes};
use crate::args::Output;
use crate::args::remote::RebootArgs;
use crate::contexts::{self, Machine, parse_ssh};
use crate::output::terminal;
use crate::shared::cluster::require_0_5;
use crate::shared::listing::{parse, take_field};
use crate::shared::question::confirm;

const BOOT_ID: &str = "cat /proc/sys/kernel/random/boot_id";
const DOCKER_WORKS: &str = "timeout 20 docker version";
/// Time after a boot in which a machine has to get rid of its faults.
const SETTLE_TIME: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time between logins to a machine that boots. ufw's rate limit blocks six in 30 s.
const LOGIN_INTERVAL: Duration = Duration::from_secs(7);
/// Longest wait for the snapshots that follow the stop of tasks. They are down meanwhile.
const LAST_SNAPSHOT_TIME: Duration = Duration::from_secs(10);

/// What a reboot has to know of an app.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct AppHealth {
    id: String,
    instances: usize,
    tasks_running: usize,
    tasks_healthy: usize,
    health_checks: Vec<Value>,
    per_agent: bool,
    residency: Option<Value>,
    shared_volumes: Vec<Value>,
    constraints: Vec<Value>,
}

impl AppHealth {
    fn serving(&self) -> usize {
        if self.health_checks.is_empty() { self.tasks_running } else { self.tasks_healthy }
    }

    fn is_tied_to_machines(&self) -> bool {
        self.residency.is_some() || !self.shared_volumes.is_empty() || !self.constraints.is_empty()
    }
}

/// Reboots the machines, the leader's last.
pub async fn run(master: &MasterClient, output: Output, args: &RebootArgs) -> anyhow::Result<ExitCode> {
    let context = contexts::ACTIVE.get().filter(|context| !context.machines.is_empty());
    let context = context
        .context("reboot needs a context with SSH addresses: clusterctl contexts add NAME ssh://HOST")?;
    require_0_5(master, "reboots").await?;
    let list = contexts::machine_list(master).await?;
    let known = contexts::follow(context, &list)?.machines;
    let info = |machine: &Machine| {
        list.machines.iter().find(|it| it.ip.parse() == Ok(machine.ip) && it.state() != MachineState::Down)
    };
    let is_unfinished = |machine: &Machine| {
        info(machine).and_then(|it| it.unfinished.as_ref()).is_some_and(|work| work.starts_with("reboot"))
    };
    let AgentList { agents } = master.get("/v2/agents").await?;
    let mut machines = choose(&known, &agents, &args.machines)?;
    let unfinished = machines.iter().copied().find(|machine| is_unfinished(machine));
    let (_, masters) = whole_cluster(master, unfinished).await.context("nothing was rebooted")?;
    machines.cold_sort_by_key(|machine| (!is_unfinished(machine), leads(&masters, machine)));
    for machine in &machines {
        remote(machine, BOOT_ID).await.context("nothing was rebooted")?;
    }
    let names: Vec<_> = machines.iter().map(|machine| machine.ssh.as_str()).collect();
    let forecasts = master.get_optional::<ForecastList>("/v1/forecast").await?.unwrap_or_default().forecasts;
    for forecast in forecasts
        .iter()
        .filter(|it| machines.iter().any(|machine| info(machine).is_some_and(|own| own.name == it.machine)))
    {
        for effect in forecast.effects.iter().filter(|effect| {
            effect.name.starts_with('/')
                && matches!(effect.outcome(), LossOutcome::DoesNotFit | LossOutcome::Down)
        }) {
            terminal::print_error(&format!("without {}, {} {}", forecast.machine, effect.name, effect.text));
        }
    }
    let has_ingress = |it: &MachineInfo| it.roles.contains(&"ingress".into());
    let doors = list.machines.iter().filter(|it| has_ingress(it)).count();
    if doors > 1 {
        warn_of_plain_dns(
            master,
            machines.iter().filter_map(|machine| info(machine)).filter(|it| has_ingress(it)),
        )
        .await?;
    }
    let question = format!(
        "Reboot {}? Volumes with a mirror move there. Other tasks with volumes stop meanwhile. [y/N]",
        names.join(", ")
    );
    ensure!(args.yes || confirm(&question).await?, "nothing was rebooted");
    for (done, machine) in machines.iter().enumerate() {
        let pause = if doors > 1 && info(machine).is_some_and(has_ingress) {
            args.withdraw_time
        } else {
            Duration::ZERO
        };
        let work = info(machine).and_then(|it| it.unfinished.as_deref());
        let rebooted = reboot(master, machine, args, work, pause, done + 1 == machines.len()).await;
        rebooted.with_context(|| {
            format!("halted at {} (not finished: {})", machine.ssh, names[done..].join(" "))
        })?;
    }
    rebalance::run(master, output, args.timeout).await
}

/// Says which addresses fail for a while, unless a hook job takes them out of the public DNS.
async fn warn_of_plain_dns(
    master: &MasterClient,
    doors: impl Iterator<Item = &MachineInfo>,
) -> anyhow::Result<()> {
    let settings = master.get_optional::<api::IngressSettingsInfo>("/v1/ingress?embed=hookJob").await?;
    let has_hook = settings.and_then(|settings| settings.hook_job).is_some_and(|job| !job.is_empty());
    let addresses = Vec::from_iter(doors.map(|door| door.public_ips.first().unwrap_or(&door.ip).as_str()));

    if !has_hook && !addresses.is_empty() {
        terminal::print_error(&format!(
            "note: if plain DNS records lead to {}, visitors who get the address of a machine that reboots wait or fail. A balancer \
             or a hook job avoids that",
            addresses.join(", ")
        ));
    }
    Ok(())
}

fn choose<'a>(
    known: &'a [Machine],
    agents: &[AgentDetails],
    names: &[String],
) -> anyhow::Result<Vec<&'a Machine>> {
    let has_name = |machine: &Machine, name: &String| {
        machine.ssh == *name
            || parse_ssh(&machine.ssh).is_ok_and(|ssh| ssh.host() == name)
            || agents
                .iter()
                .any(|agent| is_on(agent, machine) && [&agent.hostname, &agent.ip].contains(&name))
    };
    let all = agents.iter().map(|agent| &agent.hostname).filter(|_| names.is_empty());
    if let Some(name) =
        names.iter().chain(all).find(|name| !known.iter().any(|machine| has_name(machine, name)))
    {
        bail!("the context has no machine {name}; `clusterctl contexts add NAME ssh://HOST` adds one");
    }
    Ok(known
        .iter()
        .filter(|machine| names.is_empty() || names.iter().any(|name| has_name(machine, name)))
        .collect())
}

fn is_on(agent: &AgentDetails, machine: &Machine) -> bool {
    agent.ip.parse() == Ok(machine.ip)
}

fn has_master(master: &MasterDetails, machine: &Machine) -> bool {
    master
        .http
        .iter()
        .chain(&master.rpc)
        .any(|text| text.parse().is_ok_and(|at: SocketAddr| at.ip() == machine.ip))
}

fn leads(masters: &[MasterDetails], machine: &Machine) -> bool {
    masters.iter().any(|master| master.leader && has_master(master, machine))
}

/// Returns the agents and masters if all of them answer, and no agent is drained but that of `own`.
async fn whole_cluster(
    master: &MasterClient,
    own: Option<&Machine>,
) -> anyhow::Result<(Vec<AgentDetails>, Vec<MasterDetails>)> {
    let AgentList { agents } = master.get("/v2/agents").await?;
    for agent in &agents {
        let host = &agent.hostname;
        ensure!(agent.is_responding(), "the agent on {host} does not answer");
        ensure!(
            !matches!(agent.scheduling.state(), SchedulingState::Draining | SchedulingState::Drained)
                || own.is_some_and(|own| is_on(agent, own)),
            "{host} is drained, perhaps by another reboot; if none runs, `clusterctl status` shows how to go on"
        );
    }
    let MasterList { masters, .. } = master.get("/v2/masters").await?;
    if let Some(away) = masters.iter().find(|master| master.reachable != Some(true)) {
        bail!("the master {} does not answer", away.name.as_deref().unwrap_or_default());
    }
    Ok((agents, masters))
}

/// `work` is what an earlier run has left unfinished. Balancers get `pause` to notice each change of the ingress.
async fn reboot(
    master: &MasterClient,
    machine: &Machine,
    args: &RebootArgs,
    work: Option<&str>,
    pause: Duration,
    is_last: bool,
) -> anyhow::Result<()> {
    let say = |step: &str| terminal::print_error(&format!("{}: {step}", machine.ssh));
    let (agents, masters) = whole_cluster(master, work.map(|_| machine)).await?;
    let agent = agents.iter().find(|agent| is_on(agent, machine));
    ensure!(
        agent.is_some() || masters.iter().any(|master| has_master(master, machine)),
        "it is not in this cluster"
    );
    let schedule = async |verb: &str| match agent {
        Some(agent) => master.execute(Method::POST, &format!("/v2/agents/{}/{verb}", agent.id), None).await,
        None => Ok(()),
    };
    let was_cordoned = work == Some("rebootCordoned")
        || agent.is_some_and(|agent| agent.scheduling.state() == SchedulingState::Cordoned);
    let restore = if was_cordoned { "cordon" } else { "resume" };
    let had_docker = remote(machine, DOCKER_WORKS).await.is_ok();
    let before = apps(master).await?;
    let boot_id = remote(machine, BOOT_ID).await?;

    let prepare = async {
        if let Some(agent) = agent {
            for volume in volumes::move_to_mirrors(master, &agent.id).await? {
                say(&volume);
            }
            say("draining");
            schedule("drain?reboot=true").await?;
            let withdrawn_at = Instant::now();
            let read = async || master.get::<OneAgent>(&format!("/v2/agents/{}?embed=tasks", agent.id)).await;
            let moved = async || {
                check_moved(&read().await?.agent, &apps(master).await?, agents.len() == 1, args.force)
            };
            wait(args.timeout, POLL_INTERVAL, moved).await?;
            whole_cluster(master, Some(machine)).await?;
            schedule(if args.force { "drain?deadline=0&force=true" } else { "drain?deadline=0" }).await?;
            let stopped = async || {
                (read().await?.agent.task_count == 0).then_some(()).context("its tasks have not stopped")
            };
            wait(args.timeout, POLL_INTERVAL, stopped).await?;
            // Mirrors that could not take over get the last writes, in case the machine does not return.
            let staying = volumes::on_agent(master, &agent.id).await?;
            let mirrored = async || {
                let now = volumes::on_agent(master, &agent.id).await?;
                let is_behind = |volume: &&VolumeInfo| {
                    let taken_at = |volume: &VolumeInfo| volume.mirror.as_ref()?.taken_at;
                    let is_same = |before: &VolumeInfo| {
                        before.task_id == volume.task_id && taken_at(before) == taken_at(volume)
                    };
                    taken_at(volume).is_some() && staying.iter().any(is_same)
                };
                now.iter()
                    .find(is_behind)
                    .map_or(Ok(()), |volume| bail!("the mirror of {} is behind", volume.owner))
            };
            let _only_a_precaution = wait(LAST_SNAPSHOT_TIME, POLL_INTERVAL, mirrored).await;
            tokio::time::sleep(pause.saturating_sub(withdrawn_at.elapsed())).await;
        }
        let (_, masters) = whole_cluster(master, Some(machine)).await?;
        if masters.len() > 1 && leads(&masters, machine) {
            master.execute(Method::DELETE, "/v2/leader", None).await?;
        }
        anyhow::Ok(())
    };
    if let Err(error) = prepare.await {
        schedule(restore).await?;
        return Err(error.context("it was not rebooted"));
    }

    say("rebooting");
    // The connection may end before the command does, so only the boot id tells.
    let failure = remote(machine, "systemctl reboot").await.err().map(|error| format!(" ({error})"));
    let booted = async || {
        ensure!(
            remote(machine, BOOT_ID).await? != boot_id,
            "its boot id is unchanged{}",
            failure.as_deref().unwrap_or_default()
        );
        Ok(())
    };
    let returned = async {
        wait(args.timeout, LOGIN_INTERVAL, booted).await?;
        wait(args.timeout, POLL_INTERVAL, async || whole_cluster(master, Some(machine)).await.map(drop)).await
    };
    returned.await.context("it has not returned, and stays drained")?;

    let is_sound = async || {
        let (now, _) = whole_cluster(master, Some(machine)).await?;
        let faults = now.iter().filter(|now| is_on(now, machine)).flat_map(|now| &now.conditions);
        let mut new = faults.filter(|fault| {
            agent.is_some_and(|it| it.conditions.iter().all(|old| old.r#type != fault.r#type))
        });
        if let Some(fault) = new.next() {
            bail!("{}", fault.message);
        }
        if had_docker {
            remote(machine, DOCKER_WORKS).await.context("Docker does not work")?;
        }
        Ok(())
    };
    wait(args.timeout.min(SETTLE_TIME), POLL_INTERVAL * 4, is_sound)
        .await
        .context("it has returned with a new fault, and stays drained")?;

    // A cordon would keep out the tasks that were stopped, so it returns after them.
    schedule("resume").await?;
    let resumed_at = Instant::now();
    let recovered =
        wait(args.timeout, POLL_INTERVAL, async || check_recovered(&before, &apps(master).await?)).await;
    schedule(restore).await?;
    recovered?;
    say("back in service");
    if !is_last {
        tokio::time::sleep(pause.saturating_sub(resumed_at.elapsed())).await;
    }
    Ok(())
}

/// Succeeds when the tasks that are left on a drained agent may be stopped: their apps are tied to it, or are served elsewhere.
fn check_moved(agent: &AgentDetails, apps: &[AppHealth], is_alone: bool, force: bool) -> anyhow::Result<()> {
    let tasks = || agent.tasks.iter().flatten();
    for task in tasks() {
        let is_run = task.id.parse::<TaskId>().is_ok_and(|id| id.run().is_some());
        let app = apps.iter().find(|app| !is_run && app.id == task.app_id);
        if app.is_some_and(|app| app.per_agent) {
            continue;
        }
        let reason =
            task.stays_because.as_ref().with_context(|| format!("{} is still moving", task.app_id))?;
        let here = tasks().filter(|other| other.app_id == task.app_id).count();
        let may_stop = app.is_some_and(|app| is_alone || app.is_tied_to_machines() || app.serving() > here);
        ensure!(
            may_stop && !task.keeps_majority || force,
            "{} stays, and only --force stops it: {reason}",
            task.app_id
        );
    }
    Ok(())
}

fn check_recovered(before: &[AppHealth], now: &[AppHealth]) -> anyhow::Result<()> {
    for app in now {
        let wanted =
            before.iter().find(|old| old.id == app.id).map_or(0, AppHealth::serving).min(app.instances);
        ensure!(
            app.serving() >= wanted,
            "{0} has fewer healthy tasks than before; see `clusterctl status {0}`",
            app.id
        );
    }
    Ok(())
}

async fn apps(master: &MasterClient) -> anyhow::Result<Vec<AppHealth>> {
    Ok(parse(&take_field(master.get("/v2/apps?embed=apps.counts").await?, "apps"))?)
}

async fn remote(machine: &Machine, script: &'static str) -> anyhow::Result<String> {
    let ssh = parse_ssh(&machine.ssh)?;
    system::tasks::spawn_blocking(move || ssh.run(script, &[])).await?
}

/// Repeats a check until it succeeds, and now and then says why it does not.
async fn wait(
    timeout: Duration,
    interval: Duration,
    check: impl AsyncFn() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let started = Instant::now();
    let mut next_report = Duration::from_secs(15);
    while let Err(error) = check().await {
        let left = timeout.checked_sub(started.elapsed());
        let left = left.with_context(|| format!("after {} s, {error:#}", timeout.as_secs()))?;
        if started.elapsed() > next_report {
            terminal::print_error(&format!("waiting: {error:#}"));
            next_report *= 2;
        }
        tokio::time::sleep(interval.min(left)).await;
    }
    Ok(())
}
