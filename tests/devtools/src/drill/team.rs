//! The people who run the shop: they install the cluster, type the commands of steps, and remember what those have promised.

use anyhow::Context;
use base::time::Timestamp;

use super::laptop::{now, pause};
use super::operator::{gist, time_after};
use super::rules::{self, Finding, Period, Release, Rule};
use super::steps::{Effect, Line, RELEASE, Secrets};
use super::witnesses::{ALERTS_ADDRESS, Witnesses};

/// The values of the placeholders in steps.
pub(super) type Cast<'a> = [(&'a str, &'a str)];

pub(super) fn filled(command: &str, cast: &Cast<'_>) -> String {
    cast.iter().fold(command.to_owned(), |text, (name, value)| text.replace(name, value))
}

pub(super) struct Team<'a> {
    witnesses: &'a Witnesses<'a>,
    /// What the usual checkout has.
    checkout: Release,
    /// The releases that may be the current one, and those that a rollback may return to.
    current: Vec<Release>,
    previous: Vec<Release>,
    /// When the last successful backup ran.
    backup: Period,
    /// The writes that a restore has promised to undo.
    pub undone: Option<Period>,
}

impl<'a> Team<'a> {
    /// Installs `program` on new machines as the README does, and starts the load. With an odd seed, failovers are left to people.
    pub fn install(witnesses: &'a Witnesses<'a>, program: &str, seed: u64) -> anyhow::Result<Self> {
        let act = |command: &str| witnesses.laptop.act(command).with_context(|| command.to_owned());
        act(&format!(
            "rm -rf ~/.config/gantry key; ln -sf {program} ~/bin/clusterctl; printf '%s\\n' DB_PASSWORD=drill FAILOVER={} >.env",
            seed.is_multiple_of(2)
        ))?;
        for (index, name) in witnesses.laptop.machines.names.iter().enumerate() {
            act(&format!("rent {name} {}", ["ext4", "xfs"][(index + seed as usize / 2) % 2]))?;
        }
        act("clusterctl init ssh://root@m1 ssh://root@m2 ssh://root@m3")?;
        act("clusterctl policies set /shop --host-path /srv/ledger")?;
        let mut team = Self {
            witnesses,
            checkout: Release::default(),
            current: Vec::new(),
            previous: Vec::new(),
            backup: Period(now(), now()),
            undone: None,
        };
        team.run(&RELEASE, &[])?;
        witnesses.records().is_open = true;
        team.fill_spool(true)?;
        act(&format!(
            "clusterctl backups enable s3:http://198.51.100.1:9000/backups/{}",
            now().millis_since(Timestamp::default())
        ))?;
        act(&format!("clusterctl alerts add http://{ALERTS_ADDRESS}/ --after 15s"))?;
        act(
            "clusterctl policies set /sw2vworker --host-path /mnt/dcos; clusterctl deploy --push --detach ~/sw2vscheduler.json",
        )?;
        act("for role in server worker; do clusterctl deploy --push --detach ~/sw2v$role.json; done")?;
        act(
            "clusterctl run --detach --name train --cpus 0.1 --retries 100 --checkpoint ckpt --checkpoint-interval 10s -- \"$(cat ~/train.sh)\"",
        )?;
        Ok(team)
    }

    pub fn fill_spool(&self, is_filled: bool) -> anyhow::Result<()> {
        let command = if is_filled { "cp /shop.py" } else { "rm -f" };
        let command = format!("clusterctl compose exec -T worker {command} /spool/mail");
        self.witnesses.laptop.act(&format!("{command} || {{ sleep 3; {command}; }}")).map(drop)
    }

    /// Runs lines until one fails. That one and the rest stay in the list.
    pub fn run_all(&mut self, lines: &mut Vec<Line>, cast: &Cast<'_>) -> Result<(), Finding> {
        while let Some(line) = lines.first() {
            self.run(line, cast).map_err(|error| {
                Finding(Rule::Advice, format!("`{}` fails: {}", filled(line.command, cast), gist(&error)))
            })?;
            lines.remove(0);
        }
        Ok(())
    }

    fn run(&mut self, line: &Line, cast: &Cast<'_>) -> anyhow::Result<()> {
        let (witnesses, began) = (self.witnesses, now());
        let release = self.prepare(line.effect);
        let versions = format!("{} {} {}", release.code, release.key, release.password);
        let command = filled(line.command, cast).replace("{versions}", &versions);
        let result = witnesses.laptop.act(&command);
        let printed = result.as_ref().map_or_else(ToString::to_string, Clone::clone);
        if line.effect == Effect::Up {
            let from = time_after(&printed, "Writes between ");
            witnesses.records().announced_losses.extend(from.map(|from| Period(from, now())));
        }
        let is_done = line.done_before.is_some_and(|refusal| printed.contains(&filled(refusal, cast)));
        let result = if is_done { Ok(printed) } else { result };
        match (line.effect, result.is_ok()) {
            (Effect::Release(_), true) => self.previous = std::mem::replace(&mut self.current, vec![release]),
            (Effect::Release(_), false) => self.current.push(release),
            (Effect::Rollback, true) => {
                let password = self.checkout.password;
                self.current = self.previous.iter().map(|release| Release { password, ..*release }).collect();
            }
            (Effect::Up, true) => self.current = vec![release],
            (Effect::Backup, true) => self.backup = Period(began, now()),
            (Effect::Restore, is_done) => {
                witnesses.records().announced_losses.push(Period(self.backup.0, now()));
                self.undone = is_done.then_some(Period(self.backup.1, began.plus_seconds(3)));
            }
            _ => {}
        }
        if result.is_ok() {
            witnesses.records().is_open = line.effect != Effect::Down;
            let proof = filled(if line.must_fail { "false" } else { line.proof }, cast);
            if witnesses.laptop.ask(&proof).is_err() {
                witnesses.report(Finding(
                    Rule::Commands,
                    format!("`{command}` exits with 0, but `{proof}` fails"),
                ));
            }
        }
        if line.must_fail { Ok(()) } else { result.map(drop) }
    }

    /// Notes what a command changes even if it fails, and returns the release that it would deploy.
    fn prepare(&mut self, effect: Effect) -> Release {
        match effect {
            Effect::Release(secrets) => {
                self.checkout.code += 1;
                let code = self.checkout.code;
                match secrets {
                    Secrets::New => self.checkout = Release { code, key: code, password: code },
                    Secrets::Foreign => return Release { key: code, ..self.checkout },
                    Secrets::Unchanged => {}
                }
            }
            Effect::Rollback => self.allow_rollback(),
            Effect::Down => self.witnesses.records().is_open = false,
            _ => {}
        }
        self.checkout
    }

    pub fn allow_rollback(&mut self) {
        self.current.extend(&self.previous);
    }

    /// Returns whether the current release is live. The worker takes a few seconds to report itself.
    pub fn check_release(&self) -> anyhow::Result<bool> {
        let mut wrong = None;
        for _ in 0..4 {
            wrong = match self.witnesses.live(&self.current, self.checkout.password) {
                Ok(live) => rules::wrong_release(&live, &self.current)
                    .or_else(|| rules::wrong_words(self.witnesses.told())),
                Err(_) => Some(Finding(Rule::Commands, "no release answers".to_owned())),
            };
            if wrong.is_none() {
                return Ok(true);
            }
            pause(3)?;
        }
        self.witnesses.report(wrong);
        Ok(false)
    }
}
