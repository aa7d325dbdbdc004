//! Looks at the shop, the cluster and the machines, for the rules to judge.

use std::collections::BTreeSet;

use anyhow::Context;
use harness::wait_until;

use super::laptop::{items, text};
use super::rules::{Finding, Live, RESOURCES, Release, Rule, Told, is_about_rollback};
use super::witnesses::Witnesses;

/// So many visitors in a row have very likely met every ingress and every task.
const STREAK_MIN: usize = 12;
/// Three times the interval in the Compose file.
const MIRROR_AGE_MAX_SECONDS: u64 = 30;

impl Witnesses<'_> {
    pub fn outage(&self) -> Vec<Finding> {
        let fails = self.records().streak < STREAK_MIN;
        Vec::from_iter(
            fails.then(|| Finding(Rule::Advice, "visitors still fail after the advice".to_owned())),
        )
    }

    /// Returns all that keeps the cluster from being well.
    pub fn unsettled(&self) -> Vec<Finding> {
        let mut found = self.outage();
        if !found.is_empty() {
            return found;
        }
        let mut lacks = |text: String| found.push(Finding(Rule::Settling, text));
        for (pattern, count) in
            [("clusterctl master", 3), ("/word2vec", 6), ("python3 -u /shop.py worker", 1)]
        {
            let script = format!("pgrep -cf '^[^ ]*{pattern}'");
            // The laptop sees the processes of all machines. A shell's child has its name for a moment, so more prove nothing.
            let running = self.laptop.ask(&script).map_or(0, |count| count.trim().parse().unwrap_or(0));
            if running < count {
                lacks(format!("{running} of {count} processes `{pattern}` run"));
            }
        }
        let records = self.records();
        let mirrored = items(&records.volumes).filter(|volume| {
            let age = volume["mirror"]["ageSeconds"].as_u64();
            volume["mirror"]["host"] != volume["host"] && age.is_some_and(|age| age <= MIRROR_AGE_MAX_SECONDS)
        });
        if mirrored.count() < 5 {
            lacks("not every volume has a current mirror".to_owned());
        }
        // A problem is right while anything is wrong, and an alert while there is a problem.
        if found.is_empty() {
            let stays = |it: &serde_json::Value| {
                format!("all is well, but a problem stays: {}: {}", text(&it["name"]), text(&it["reason"]))
            };
            found.extend(records.problems().map(|it| Finding(Rule::Alerts, stays(it))));
        }
        if found.is_empty() {
            let stays =
                |it: &serde_json::Value| format!("an alert is not resolved: {}", text(&it["summary"]));
            // One that began as an outage goes on while the crashes are recalled.
            let has_problem = |alert: &&serde_json::Value| {
                items(&records.status["problems"])
                    .any(|it| it["severity"] != "notice" && it["name"] == alert["subject"])
            };
            found.extend(
                records
                    .alerts
                    .values()
                    .filter(|it| !has_problem(it) && !is_about_rollback(&it["summary"]))
                    .map(|it| Finding(Rule::Alerts, stays(it))),
            );
        }
        found
    }

    /// Tries the passwords of the `possible` releases, the `latest` one, and a wrong one.
    pub fn live(&self, possible: &[Release], latest: u32) -> anyhow::Result<Live> {
        let answers = self.laptop.ask("for _ in 1 2 3 4 5 6 7 8; do visit /versions -f -w ''; echo; done")?;
        let opens =
            |version: &u32| self.laptop.ask(&format!("visit /admin -f -u ann:password-{version}")).is_ok();
        let versions = BTreeSet::from_iter(possible.iter().map(|it| it.password).chain([0, latest]));
        Ok(Live {
            parts: answers.lines().map(str::to_owned).collect(),
            passwords: versions.into_iter().filter(opens).collect(),
        })
    }

    /// Looks up a new request by the id that its visitor got.
    pub fn unrecorded_request(&self) -> Option<Finding> {
        let script = "clusterctl requests --id $(visit /versions -o /dev/null -w '%header{x-request-id}') | grep '^task '";
        let found = wait_until("the record", || self.laptop.ask(script));
        found.err().map(|error| Finding(Rule::Commands, format!("a request cannot be found: {error:#}")))
    }

    pub fn told(&self) -> Told {
        let releases = self.laptop.json("releases list /shop");
        let status = self.laptop.json("status");
        Told {
            is_rolled_back: releases["releases"][0]["by"] == "auto-revert",
            in_status: items(&status["problems"]).any(|problem| is_about_rollback(&problem["reason"])),
            in_alerts: self.records().alerts.values().any(|alert| is_about_rollback(&alert["summary"])),
        }
    }

    /// Returns the name and the number of steps in the training's checkpoint.
    pub fn checkpoint(&self) -> anyhow::Result<(String, u64)> {
        let script = "cd $(mktemp -dp ~); clusterctl collect train --checkpoint --to . >&2; find -name state | xargs cat";
        let state = self.laptop.ask(script)?;
        let (name, step) = state.trim().split_once(' ').context("the checkpoint is empty")?;
        Ok((name.to_owned(), step.parse()?))
    }

    pub fn resources(&self, members: &[String]) -> anyhow::Result<[u64; RESOURCES.len()]> {
        let mut sums = [0; RESOURCES.len()];
        for name in members {
            let printed = self.laptop.ask(&format!("machine {name} run \"$(cat ~/use.sh)\""))?;
            for (sum, number) in sums.iter_mut().zip(printed.split_whitespace()) {
                *sum += number.parse::<u64>()?;
            }
        }
        Ok(sums)
    }
}
