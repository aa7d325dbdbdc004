//! `clusterctl reboot`: reboots one machine after the other.
//!
//! The masters decide when a machine may go down and when it is back, and take the steps in between. The client asks them for one
//! step at a time, and does what needs SSH.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use api::{ForecastList, LossOutcome, MachineInfo, MachineState, RebootAnswer, RebootStage};
use client::{MasterClient, Method, StatusCode};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::rebalance;
use crate::args::Output;
use crate::args::remote::RebootArgs;
use crate::contexts::{self, parse_ssh};
use crate::output::question::confirm;
use crate::output::terminal;

const BOOT_ID: &str = "cat /proc/sys/kernel/random/boot_id";
const DOCKER_WORKS: &str = "timeout 20 docker version";
/// Time after a boot in which a machine has to get rid of its faults.
const SETTLE_TIME: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time between logins to a machine that boots. ufw's rate limit blocks six in 30 s.
const LOGIN_INTERVAL: Duration = Duration::from_secs(7);
/// Time after which a wait says what it is for. It doubles each time.
const FIRST_REPORT: Duration = Duration::from_secs(15);

/// A machine to reboot, and how far it is.
struct Reboot<'a> {
    master: &'a MasterClient,
    args: &'a RebootArgs,
    machine: &'a MachineInfo,
    ssh: String,
    /// What the masters need to go on.
    progress: Value,
}

/// Reboots the machines. One that an earlier run has left unfinished comes first, and the leader's last.
pub async fn run(master: &MasterClient, output: Output, args: &RebootArgs) -> anyhow::Result<ExitCode> {
    let context = contexts::ACTIVE.get().filter(|context| !context.machines.is_empty());
    let context = context
        .context("reboot needs a context with SSH addresses: clusterctl contexts add NAME ssh://HOST")?;
    let list = contexts::machine_list(master).await?;

    let chosen = choose(&list.machines, &contexts::follow(context, &list)?.machines, &args.machines)?;
    let mut reboots = Vec::from_iter(chosen.into_iter().map(|(machine, ssh)| Reboot {
        master,
        args,
        machine,
        ssh,
        progress: json!({}),
    }));
    reboots.sort_by_key(|Reboot { machine, .. }| {
        let is_unfinished = machine.unfinished.as_ref().is_some_and(|work| work.starts_with("reboot"));
        (!is_unfinished, machine.master.as_ref().is_some_and(|master| master.leader))
    });
    if let Some(first) = reboots.first_mut() {
        first.until(RebootStage::Checked, args.timeout).await.context("nothing was rebooted")?;
    }
    for reboot in &reboots {
        reboot.remote(BOOT_ID).await.context("nothing was rebooted")?;
    }

    let machines = Vec::from_iter(reboots.iter().map(|reboot| reboot.machine));
    let has_other_doors = list.machines.iter().filter(|machine| has_ingress(machine)).count() > 1;
    warn_of_outages(master, &machines).await?;
    if has_other_doors {
        warn_of_plain_dns(master, machines.iter().copied().filter(|machine| has_ingress(machine))).await?;
    }
    let names = Vec::from_iter(reboots.iter().map(|reboot| reboot.ssh.clone()));
    let question = format!(
        "Reboot {}? Volumes with a mirror move there. Other tasks with volumes stop meanwhile. [y/N]",
        names.join(", ")
    );
    ensure!(args.yes || confirm(&question).await?, "nothing was rebooted");

    for (done, reboot) in reboots.iter_mut().enumerate() {
        let pause =
            if has_other_doors && has_ingress(reboot.machine) { args.withdraw_time } else { Duration::ZERO };
        let rebooted = reboot.run(pause, done + 1 == names.len()).await;
        rebooted.with_context(|| {
            format!("halted at {} (not finished: {})", names[done], names[done..].join(" "))
        })?;
    }
    rebalance::run(master, output, args.timeout).await
}

fn has_ingress(machine: &MachineInfo) -> bool {
    machine.roles.contains(&"ingress".into())
}

/// Returns the machines with these names, or all, each with its SSH address.
fn choose<'a>(
    machines: &'a [MachineInfo],
    known: &[contexts::Machine],
    names: &[String],
) -> anyhow::Result<Vec<(&'a MachineInfo, String)>> {
    let ssh_of = |machine: &MachineInfo| {
        known.iter().find(|own| machine.ip.parse() == Ok(own.ip)).map(|own| own.ssh.clone())
    };
    let has_name = |machine: &MachineInfo, name: &String| {
        let is_address = |ssh: String| ssh == *name || parse_ssh(&ssh).is_ok_and(|ssh| ssh.host() == name);
        machine.name == *name || machine.ip == *name || ssh_of(machine).is_some_and(is_address)
    };
    let missing = |name: &str| {
        format!("the context has no machine {name}; `clusterctl contexts add NAME ssh://HOST` adds one")
    };
    if let Some(name) = names.iter().find(|name| !machines.iter().any(|machine| has_name(machine, name))) {
        bail!(missing(name));
    }

    // A machine that was installed again has the address of a dead one.
    let is_former = |old: &MachineInfo| {
        old.state() == MachineState::Down
            && machines.iter().any(|new| new.ip == old.ip && new.state() != MachineState::Down)
    };
    let named = machines
        .iter()
        .filter(|machine| names.is_empty() || names.iter().any(|name| has_name(machine, name)));
    let chosen = named.filter(|machine| !is_former(machine));
    chosen.map(|machine| Ok((machine, ssh_of(machine).with_context(|| missing(&machine.name))?))).collect()
}

async fn warn_of_outages(master: &MasterClient, machines: &[&MachineInfo]) -> anyhow::Result<()> {
    let forecasts = master.get_optional::<ForecastList>("/v1/forecast").await?.unwrap_or_default().forecasts;
    for forecast in forecasts.iter().filter(|it| machines.iter().any(|machine| machine.name == it.machine)) {
        for effect in &forecast.effects {
            if effect.name.starts_with('/')
                && matches!(effect.outcome(), LossOutcome::DoesNotFit | LossOutcome::Down)
            {
                terminal::print_error(&format!(
                    "without {}, {} {}",
                    forecast.machine, effect.name, effect.text
                ));
            }
        }
    }
    Ok(())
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

impl Reboot<'_> {
    /// Balancers get `pause` to notice each change of the ingress.
    async fn run(&mut self, pause: Duration, is_last: bool) -> anyhow::Result<()> {
        let timeout = self.args.timeout;
        let had_docker = self.remote(DOCKER_WORKS).await.is_ok();
        let boot_id = self.remote(BOOT_ID).await?;
        if let Err(error) = self.prepare(pause).await {
            self.step("&giveUp=true").await?;
            return Err(error.context("it was not rebooted"));
        }

        self.say("rebooting");
        self.boot(&boot_id).await.context("it has not returned, and stays drained")?;
        self.settle(had_docker).await.context("it has returned with a new fault, and stays drained")?;

        let resumed_at = Instant::now();
        if let Err(error) = self.until(RebootStage::Done, timeout).await {
            self.step("&giveUp=true").await?;
            return Err(error);
        }
        self.say("back in service");
        if !is_last {
            sleep(pause.saturating_sub(resumed_at.elapsed())).await;
        }
        Ok(())
    }

    async fn prepare(&mut self, pause: Duration) -> anyhow::Result<()> {
        let timeout = self.args.timeout;
        if self.machine.agent.is_some() {
            self.until(RebootStage::Draining, timeout).await?;
            self.say("draining");
        }
        let withdrawn_at = Instant::now();
        self.until(RebootStage::Drained, timeout).await?;

        sleep(pause.saturating_sub(withdrawn_at.elapsed())).await;
        self.until(RebootStage::Ready, timeout).await
    }

    async fn boot(&mut self, boot_id: &str) -> anyhow::Result<()> {
        // The connection may end before the command does, so only the boot id tells.
        let failure = self.remote("systemctl reboot").await.err().map(|error| format!(" ({error})"));
        let mut patience = Patience::new(self.args.timeout);
        loop {
            let reason = match self.remote(BOOT_ID).await {
                Ok(now) if now != boot_id => break,
                Ok(_) => format!("its boot id is unchanged{}", failure.as_deref().unwrap_or_default()),
                Err(error) => format!("{error:#}"),
            };
            patience.wait(&reason, LOGIN_INTERVAL).await?;
        }
        self.until(RebootStage::Returned, self.args.timeout).await
    }

    async fn settle(&mut self, had_docker: bool) -> anyhow::Result<()> {
        let timeout = self.args.timeout.min(SETTLE_TIME);
        let mut patience = Patience::new(timeout);
        while had_docker && let Err(error) = self.remote(DOCKER_WORKS).await {
            patience.wait(&format!("Docker does not work: {error:#}"), LOGIN_INTERVAL).await?;
        }
        self.until(RebootStage::Sound, timeout).await
    }

    /// Has the masters take steps up to a stage. Each may take `timeout`.
    async fn until(&mut self, stage: RebootStage, timeout: Duration) -> anyhow::Result<()> {
        let mut patience = Patience::new(timeout);
        loop {
            let reason = match self.step("").await {
                Ok(answer) if answer.stage() == stage => return Ok(()),
                Ok(answer) => answer.waits_for,
                Err(error) if error.has_status(StatusCode::NOT_FOUND) => {
                    return Err(anyhow::Error::new(error)
                        .context("reboots need masters of 0.7: `clusterctl upgrade` installs them"));
                }
                Err(client::ClientError::Refused(refusal)) if refusal.status.is_client_error() => {
                    bail!(refusal.message)
                }
                // The masters may be electing a leader, or the only one is still booting.
                Err(error) => Some(error.to_string()),
            };
            match reason {
                Some(reason) => patience.wait(&reason, POLL_INTERVAL).await?,
                None => patience = Patience::new(timeout),
            }
        }
    }

    async fn step(&mut self, options: &str) -> Result<RebootAnswer, client::ClientError> {
        let path = format!("/v1/machines/{}/reboot?force={}{options}", self.machine.id, self.args.force);
        let answer: RebootAnswer = self.master.call(Method::POST, &path, Some(&self.progress)).await?;
        self.progress = answer.progress.clone();
        answer.news.iter().for_each(|news| self.say(news));
        Ok(answer)
    }

    fn say(&self, step: &str) {
        terminal::print_error(&format!("{}: {step}", self.ssh));
    }

    async fn remote(&self, script: &'static str) -> anyhow::Result<String> {
        let ssh = parse_ssh(&self.ssh)?;
        system::tasks::spawn_blocking(move || ssh.run(script, &[])).await?
    }
}

/// The time that one thing may take.
struct Patience {
    began: Instant,
    timeout: Duration,
    next_report: Duration,
}

impl Patience {
    fn new(timeout: Duration) -> Self {
        Self { began: Instant::now(), timeout, next_report: FIRST_REPORT }
    }

    /// Pauses, and now and then says why. Fails once the time is over.
    async fn wait(&mut self, reason: &str, pause: Duration) -> anyhow::Result<()> {
        let left = self.timeout.checked_sub(self.began.elapsed());
        let left = left.with_context(|| format!("after {} s, {reason}", self.timeout.as_secs()))?;
        if self.began.elapsed() > self.next_report {
            terminal::print_error(&format!("waiting: {reason}"));
            self.next_report *= 2;
        }
        sleep(pause.min(left)).await;
        Ok(())
    }
}
