//! An operator who knows nothing about Gantry, and pastes the commands that it prints.

use std::collections::BTreeSet;

use base::time::Timestamp;

use super::laptop::{items, now, pause, text};
use super::rules::{Finding, Period, Rule, SILENCE_MAX_MILLIS};
use super::witnesses::{Witnesses, current_problems};

/// Advice that goes on beyond this leads in a circle.
const WORK_SECONDS_MAX: u64 = 300;

/// Returns the commands in a text, except for `status`, which the operator reads anyway, and those that need a new machine.
fn commands(advice: &str) -> impl Iterator<Item = &str> {
    advice
        .split('`')
        .skip(1)
        .step_by(2)
        .filter(|code| code.starts_with("clusterctl ") && !code.starts_with("clusterctl status"))
        .filter(|code| !code.contains("ssh://HOST"))
}

/// Returns the time from which a piece of advice says that writes will be lost.
pub(super) fn announced_loss(advice: &str) -> Option<Timestamp> {
    time_after(advice, "writes since ")
}

pub(super) fn time_after(text: &str, words: &str) -> Option<Timestamp> {
    text.split_once(words)?.1.split_inclusive('Z').next()?.parse().ok()
}

/// Returns the advice of a command that has rightly refused to give up a copy of a volume.
pub(super) fn advice_on_copy(refusal: &str) -> Option<&str> {
    Some(refusal.split_once("writes that exist nowhere else. ")?.1)
}

/// Returns the end of an error, which has its reason.
pub(super) fn gist(error: &anyhow::Error) -> String {
    let text = error.to_string();
    let from = text.rfind("error").or_else(|| text.trim_end().rfind('\n')).unwrap_or(0);
    Vec::from_iter(text[from..].split_whitespace().take(80)).join(" ")
}

pub(super) struct Operator<'a> {
    pub witnesses: &'a Witnesses<'a>,
    /// The machine that is beyond repair, which they switch off when they are told to.
    pub broken: Option<&'a str>,
    pub tried: BTreeSet<String>,
}

impl Operator<'_> {
    /// Follows advice until `wrong` finds nothing. Returns what it still finds when the advice has run out, or has failed during an outage.
    pub fn work_until(&mut self, wrong: impl Fn() -> Vec<Finding>) -> anyhow::Result<Vec<Finding>> {
        let (began, mut acted_at) = (now(), None);
        loop {
            pause(2)?;
            let findings = wrong();
            if findings.is_empty() || now() > began.plus_seconds(WORK_SECONDS_MAX) {
                return Ok(findings);
            }
            // While visitors fail, advice is drastic, and each command more so than the last.
            let is_serving = self.witnesses.records().streak > 0;
            let patience_seconds = match (acted_at, is_serving) {
                (None, false) => 60,
                (None, true) => 30,
                (Some(_), false) => 25,
                (Some(_), true) => 0,
            };
            let waited_millis = now().millis_since(acted_at.unwrap_or(began));
            if waited_millis < patience_seconds * 1000 {
                continue;
            }
            if let Some((command, advice)) = self.next_advice() {
                if !self.follow(command, &advice)? && !is_serving {
                    return Ok(wrong());
                }
                acted_at = Some(now());
            } else if waited_millis > SILENCE_MAX_MILLIS + 10_000 {
                return Ok(findings);
            }
        }
    }

    /// Reads the alerts and `status` from the top. If visitors fail and those have nothing new, reads the pages that they refer to.
    fn next_advice(&self) -> Option<(String, String)> {
        // What the witnesses have seen last may be from the middle of the previous command.
        let status = self.witnesses.laptop.json("status");
        let (problems, is_serving) = {
            let records = self.witnesses.records();
            let alerts = records.alerts.values().filter(|_| records.streak == 0 && self.tried.is_empty());
            // As in their messages, the critical ones come first.
            let mut alerts = Vec::from_iter(alerts);
            alerts.sort_by_key(|alert| alert["severity"] != "critical");
            (Vec::from_iter(alerts.into_iter().chain(current_problems(&status)).cloned()), records.streak > 0)
        };
        let pages = problems
            .iter()
            .filter(|_| !is_serving)
            .filter_map(|it| self.witnesses.laptop.ask(&format!("{} || true", it["command"].as_str()?)).ok());
        let reasons = problems.iter().flat_map(|it| [&it["reason"]].into_iter().chain(items(&it["affects"])));
        reasons.map(|reason| text(reason).to_owned()).chain(pages).find_map(|advice| {
            let command = commands(&advice).find(|command| !self.tried.contains(*command))?.to_owned();
            Some((command, advice))
        })
    }

    /// Saves and deletes a copy that has stopped a command, as the refusal advises. Returns whether that is done.
    pub fn clear_copy(&mut self, refusal: &str) -> anyhow::Result<bool> {
        let Some(advice) = advice_on_copy(refusal) else {
            return Ok(false);
        };
        for command in commands(advice) {
            if self.tried.contains(command) || !self.follow(command.to_owned(), advice)? {
                return Ok(false);
            }
        }
        Ok(commands(advice).next().is_some())
    }

    /// Returns whether the command was accepted.
    fn follow(&mut self, command: String, advice: &str) -> anyhow::Result<bool> {
        let laptop = self.witnesses.laptop;
        laptop.log("commands.log", &format!("ADVICE {advice}"));
        if let Some(machine) = self.broken.take_if(|_| advice.contains(" off")) {
            laptop.act(&format!("machine {machine} off"))?;
        }
        let result = laptop.paste(&command);
        if let Err(error) = &result {
            self.witnesses
                .report(Finding(Rule::Advice, format!("the advice `{command}` fails: {}", gist(error))));
        }
        self.witnesses
            .records()
            .announced_losses
            .extend(announced_loss(advice).map(|from| Period(from, now())));
        self.tried.insert(command);
        Ok(result.is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_yields_its_commands_in_order_and_the_loss_that_it_announces() {
        let advice = "`clusterctl a && clusterctl b` drops the writes since 1970-01-01T00:00:01.500Z. Set `x`, or run `clusterctl c`";
        assert_eq!(Vec::from_iter(commands(advice)), ["clusterctl a && clusterctl b", "clusterctl c"]);
        assert_eq!(announced_loss(advice), Some(Timestamp::from_millis(1500)));
        assert_eq!(announced_loss("`clusterctl kill --wipe` goes on without the data"), None);
    }
}
