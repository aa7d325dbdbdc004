//! An operator after the loss of two machines. They run `status`, and then paste what each command prints as the next step.

use anyhow::{Context, bail};
use base::time::Timestamp;

use super::laptop::{Laptop, items, text};
use super::operator::{announced_loss, gist};

/// More steps than this lead in a circle.
const STEPS_MAX: usize = 12;

/// What the steps have said that they cost.
#[derive(Debug, Default)]
pub(super) struct Losses {
    /// The times from which writes are lost.
    pub writes_since: Vec<Timestamp>,
    pub has_checkpoint: bool,
}

/// Follows the steps to their end.
///
/// `rent` is the command that gets a new machine, whose name follows it.
pub(super) fn follow(laptop: &Laptop, rent: &str) -> anyhow::Result<Losses> {
    let refusal = laptop.act("! clusterctl status")?;
    let mut advice =
        refusal.split_once("gone for good").context("`status` does not say how to recover")?.1.to_owned();
    let mut losses = Losses::default();

    for _ in 0..STEPS_MAX {
        advice = Vec::from_iter(advice.split_whitespace()).join(" ");
        laptop.log("commands.log", &format!("ADVICE {advice}"));
        losses.writes_since.extend(announced_loss(&advice));
        let mut command = advice.split('`').nth(1).context("the step has no command")?.to_owned();
        if command.contains("ssh://HOST") {
            let new = unused_machine(laptop)?;
            laptop.act(&format!("{rent} {new}"))?;
            command = command.replace("ssh://HOST", &format!("ssh://root@{new}"));
        }

        let printed = match laptop.paste(&command) {
            Ok(printed) => printed,
            Err(error) => bail!("the advice `{command}` fails: {}", gist(&error)),
        };
        losses.has_checkpoint |= printed.contains("a checkpoint of the run");
        match printed.rsplit_once("Next: ") {
            Some((_, next)) => advice = next.to_owned(),
            None => return Ok(losses),
        }
    }
    bail!("the recovery has more than {STEPS_MAX} steps")
}

fn unused_machine(laptop: &Laptop) -> anyhow::Result<&String> {
    let agents = laptop.json("agents");
    let is_unused = |name: &&String| items(&agents).all(|agent| text(&agent["hostname"]) != *name);
    laptop.machines.names.iter().find(is_unused).context("no machine is spare")
}
