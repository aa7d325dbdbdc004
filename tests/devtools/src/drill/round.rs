//! One round: an action and a mishap overlap, the operator follows advice until all is well, and the rules are checked.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use harness::wait_until;

use super::laptop::{items, now, pause, text};
use super::operator::{Operator, advice_on_copy, gist};
use super::plan::Plan;
use super::recovery;
use super::restores::LiveRows;
use super::rules::{self, Finding, Period, RESOURCES, Rule};
use super::steps::{BACKUP, Effect, Ending, Line, RELEASE, SECOND_USER, line};
use super::team::{Cast, Team, filled};
use super::witnesses::{Witnesses, database};

/// How long mishaps last: less than a lease, more than one, and more than the masters wait for an agent.
const MISHAP_SECONDS: [u64; 4] = [8, 45, 45, 135];

/// An installed cluster, from round to round.
pub(super) struct Site<'a> {
    witnesses: &'a Witnesses<'a>,
    team: Team<'a>,
    seed: u64,
    checkpoint: (String, u64),
    pub resources: Vec<[u64; RESOURCES.len()]>,
}

impl<'a> Site<'a> {
    pub fn install(witnesses: &'a Witnesses<'a>, program: &str, seed: u64) -> anyhow::Result<Self> {
        let team = Team::install(witnesses, program, seed)?;
        let checkpoint = wait_until("the new cluster to settle", || {
            pause(2)?;
            let wrong = witnesses.unsettled();
            ensure!(wrong.is_empty(), "{wrong:?}");
            witnesses.checkpoint()
        })?;
        Ok(Self { witnesses, team, seed, checkpoint, resources: Vec::new() })
    }

    /// Returns whether the cluster is fit for another round.
    pub fn play(&mut self, plan: &Plan) -> anyhow::Result<bool> {
        let (witnesses, members) = (self.witnesses, self.members()?);
        let names = &witnesses.laptop.machines.names;
        let spare = names.iter().find(|name| !members.contains(name)).context("no machine is spare")?;
        let it = &*members[plan.target];
        let cast = [
            ("{it}", it),
            ("{other}", &members[(plan.target + 1) % 3]),
            ("{db}", &members[0]),
            ("{not-db}", &members[plan.target.max(1)]),
            ("{spare}", spare),
        ];
        witnesses.laptop.act("cp -rT ~/.config ~/colleague-settings")?;
        self.team.fill_spool(!plan.has_empty_spool)?;
        // Long enough for the mirror to meet the spool, and to be newer than the last backup.
        pause(if plan.has_empty_spool { 25 } else { 10 })?;
        let mut left = plan.action.map_or(Vec::new(), |it| it.lines.to_vec());
        if let Err(finding) = self.overlap(plan, &mut left, &cast)?
            && plan.mishap.is_none()
            && advice_on_copy(&finding.1).is_none()
        {
            witnesses.report(finding);
            return Ok(false);
        }

        let mut then = plan.action.map_or(&[][..], |action| action.then).to_vec();
        let mut has_lost_checkpoint = false;
        if plan.mishap.is_some_and(|mishap| mishap.end == Ending::Recovery) {
            let losses = recovery::follow(witnesses.laptop, "rent")?;
            let periods = losses.writes_since.into_iter().map(|from| Period(from, now()));
            witnesses.records().announced_losses.extend(periods);
            has_lost_checkpoint = losses.has_checkpoint;
            left.retain(|line| line.effect != Effect::Machines);
            then.retain(|line| line.effect != Effect::Machines);
        }

        let is_fatal = plan.mishap.is_some_and(|mishap| mishap.end == Ending::Replacement);
        let mut operator = Operator { witnesses, broken: is_fatal.then_some(it), tried: BTreeSet::new() };
        let is_fit = self.recover(&mut operator, left, &then, &cast)?;
        let snapshot =
            "for verb in status agents masters volumes tasks backups; do clusterctl $verb || true; done 2>&1";
        witnesses.laptop.log("commands.log", &witnesses.laptop.ask(snapshot).unwrap_or_default());
        let checked = self.check_writes();
        if !is_fit {
            return Ok(false);
        }
        checked.context("the shop does not list its orders")?;
        witnesses.report(witnesses.unrecorded_request());
        let is_training = self.check_training(has_lost_checkpoint);
        let members = self.members()?;
        self.resources.push(witnesses.resources(&members)?);
        let growth = rules::growth(&self.resources);
        witnesses.report(growth.clone());
        if let Some(gone) = names.iter().find(|name| *name != spare && !members.contains(name)) {
            witnesses.laptop.act(&format!("rent {gone}"))?;
        }
        Ok(is_training && growth.is_none())
    }

    /// Returns the machines of the cluster: the database's, its mirror's, and the third.
    fn members(&self) -> anyhow::Result<Vec<String>> {
        wait_until("three agents", || {
            let agents = self.witnesses.laptop.json("agents");
            let mut names = Vec::from_iter(items(&agents).map(|agent| text(&agent["hostname"]).to_owned()));
            ensure!(names.len() == 3, "{names:?}");
            let volume = database(&self.witnesses.records().volumes).clone();
            names.sort_by_key(|name| (volume["host"] != *name, volume["mirror"]["host"] != *name));
            Ok(names)
        })
    }

    /// Leaves the lines of the action that have not succeeded, and returns why. The times depend only on the seed and the plan.
    fn overlap(
        &mut self,
        plan: &Plan,
        lines: &mut Vec<Line>,
        cast: &Cast<'_>,
    ) -> anyhow::Result<Result<(), Finding>> {
        let mut rng =
            fastrand::Rng::with_seed(self.seed ^ plan.to_string().bytes().map(u64::from).sum::<u64>());
        let (delay, seconds) = (rng.u64(..16), MISHAP_SECONDS[rng.usize(..MISHAP_SECONDS.len())]);
        let (laptop, mut result) = (self.witnesses.laptop, Ok(()));
        // A machine may be in the middle of a reboot.
        let insist = |command| {
            wait_until(command, || laptop.act(&filled(command, cast)).inspect_err(|_| drop(pause(2))))
        };
        std::thread::scope(|scope| {
            scope.spawn(|| pause(4).map(|()| result = self.team.run_all(lines, cast)));
            let Some(mishap) = plan.mishap else { return anyhow::Ok(()) };
            pause(delay)?;
            insist(mishap.begin)?;
            match mishap.end {
                Ending::Command(end) => pause(seconds).and_then(|()| insist(end)).map(drop),
                // The damage takes a moment to show.
                _ => pause(15),
            }
        })?;
        self.witnesses.records().streak = 0;
        Ok(result)
    }

    /// First the shop has to serve again. Then people replace a broken machine, and finish what they were doing.
    fn recover(
        &mut self,
        operator: &mut Operator<'_>,
        mut left: Vec<Line>,
        then: &[Line],
        cast: &Cast<'_>,
    ) -> anyhow::Result<bool> {
        let witnesses = self.witnesses;
        let passes = |findings: Vec<Finding>| {
            findings.iter().for_each(|finding| witnesses.report(finding.clone()));
            findings.is_empty()
        };
        let (mut then, is_fatal) = (then.to_vec(), operator.broken.is_some());
        if !witnesses.records().is_open {
            let _may_need_advice = self.team.run_all(&mut left, cast);
        }
        let is_serving = passes(operator.work_until(|| witnesses.outage())?);
        if is_fatal {
            [&mut left, &mut then]
                .into_iter()
                .for_each(|lines| lines.retain(|it| it.effect != Effect::Machines));
            left.splice(..0, [line("machine {it} off; replace {it} {spare}", Effect::Machines)]);
            then.push(SECOND_USER);
        }
        if !is_serving && (is_fatal || then.is_empty()) {
            return Ok(false);
        }
        if operator
            .tried
            .iter()
            .any(|command| command.contains("rollback") || command.contains(" deployments "))
        {
            self.team.allow_rollback();
        }
        let mut is_release_live = true;
        for (index, mut lines) in [left, then].into_iter().enumerate() {
            if index > 0 && lines.is_empty() {
                break;
            }
            // Nobody chooses a backup while `status` still has advice.
            if index > 0 && lines.iter().any(|line| line.effect == Effect::Restore) {
                operator.work_until(|| witnesses.unsettled())?;
            }
            if self.team.run_all(&mut lines, cast).is_err() {
                operator.work_until(|| witnesses.unsettled())?;
                while let Err(finding) = self.team.run_all(&mut lines, cast) {
                    if !operator.clear_copy(&finding.1)? {
                        witnesses.report(finding);
                        return Ok(false);
                    }
                }
            }
            is_release_live = self.team.check_release()?;
        }
        // A new release keeps a wrong one from being found again in each round.
        let mut last = if is_release_live { vec![] } else { vec![RELEASE] };
        if !passes(operator.work_until(|| witnesses.unsettled())?) {
            return Ok(false);
        }
        let backed_up = self.team.run_all(&mut last, cast).and_then(|()| self.back_up(cast));
        Ok(passes(Vec::from_iter(backed_up.err().map(|it| Finding(Rule::Settling, it.1)))))
    }

    /// Makes a backup, and checks that it has the rows that were there before.
    fn back_up(&mut self, cast: &Cast<'_>) -> Result<(), Finding> {
        let before = wait_until("the shop's rows", || LiveRows::read(self.witnesses))
            .map_err(|error| Finding(Rule::Settling, gist(&error)))?;
        self.team.run_all(&mut vec![BACKUP], cast)?;
        before.check_backup(self.witnesses);
        Ok(())
    }

    fn check_writes(&mut self) -> anyhow::Result<()> {
        let witnesses = self.witnesses;
        let acknowledged = witnesses.records().acknowledged.clone();
        let stored = witnesses.stored_orders()?;
        let announced = std::mem::take(&mut witnesses.records().announced_losses);
        witnesses.report(rules::lost_writes(&acknowledged, &stored, &announced));
        if self.team.undone.take().is_some_and(|undone| stored.range(undone.0..undone.1).next().is_some()) {
            witnesses.report(Finding(
                Rule::Commands,
                "the restored data has orders from after its backup".to_owned(),
            ));
        }
        let kept = acknowledged.iter().filter(|write| stored.contains(&write.0)).copied();
        println!("  {} orders, {} lost", acknowledged.len(), acknowledged.len() - kept.clone().count());
        witnesses.records().acknowledged.splice(..acknowledged.len(), kept);
        Ok(())
    }

    /// Returns whether the training goes on.
    fn check_training(&mut self, is_loss_announced: bool) -> bool {
        let (witnesses, mut first) = (self.witnesses, None);
        let advanced = wait_until("a new checkpoint", || {
            pause(2)?;
            let found = witnesses.checkpoint()?;
            ensure!(*first.get_or_insert(found.1) != found.1, "it stays at step {}", found.1);
            Ok(found)
        });
        match &advanced {
            Ok(found) => {
                let before = std::mem::replace(&mut self.checkpoint, found.clone());
                let is_lost = !is_loss_announced && (found.0 != before.0 || found.1 < before.1);
                witnesses.report(is_lost.then(|| {
                    Finding(Rule::Writes, format!("the checkpoint {before:?} has become {found:?}"))
                }));
            }
            Err(error) => witnesses
                .report(Finding(Rule::Settling, format!("the training has stopped: {}", gist(error)))),
        }
        advanced.is_ok()
    }
}
