//! A problem as people read it: whole sentences with ages instead of timestamps, and the button that ends it, with what that costs.

use base::ids::{AgentId, AppId, GroupId};
use base::time::Timestamp;
use diagnosis::measured::volume_copies::SetAsideCopy;
use diagnosis::problems::{Problem, ProblemKind};
use diagnosis::reasons::{ProblemReason, RecoverySource};
use maud::{Markup, html};

use super::agents::{agent_actions, sentence_with_links};
use super::{app, backups, recoveries, releases};
use crate::context::PageContext;
use crate::parts::action::{Action, buttons};
use crate::parts::elements::age_text;

/// Turns a reason, which follows a name in a terminal, into sentences. Commands stay as they are.
fn in_sentences(subject: &str, reason: &str, now: Timestamp) -> String {
    let with_ages = |text: &str| {
        text.split_inclusive(' ').fold(String::new(), |said, word| {
            let (time, rest) = word.split_at(word.find('Z').map_or(0, |end| end + 1));
            let Ok(at) = time.parse::<Timestamp>() else { return said + word };
            let span = age_text(now.millis().abs_diff(at.millis()) / 1000);
            match (
                said.strip_suffix(" writes since "),
                said.strip_suffix(" at "),
                said.strip_suffix(" is of "),
            ) {
                (_, before, _) if at > now => {
                    format!("{} in {span}{rest}", before.unwrap_or(said.trim_end()))
                }
                (Some(before), ..) => format!("{before} writes of the last {span}{rest}"),
                (.., Some(before)) => format!("{before} is {span} old{rest}"),
                (_, before, _) => format!("{} {span} ago{rest}", before.unwrap_or(said.trim_end())),
            }
        })
    };
    let parts = reason
        .split('`')
        .enumerate()
        .map(|(place, part)| if place % 2 == 0 { with_ages(part) } else { part.to_owned() });
    let text = Vec::from_iter(parts).join("`");
    let text = text.strip_prefix("it ").map_or(text.clone(), |rest| format!("{subject} {rest}"));
    let sentence = |text: &str| {
        let (mut text, first) =
            (format!("{}.", text.trim_end_matches('.')), text.split(' ').next().unwrap_or_default());
        // Names such as `node-1` keep their case.
        if first.bytes().all(|letter| letter.is_ascii_lowercase()) {
            text[..1].make_ascii_uppercase();
        }
        text
    };
    Vec::from_iter(text.split("; to do: ").map(sentence)).join(" ")
}

pub(super) fn explanation(context: &PageContext<'_>, problem: &Problem) -> Markup {
    let kind = if problem.kind == ProblemKind::Agent { "machine" } else { problem.kind.name() };
    let text = in_sentences(&format!("{kind} {}", problem.name), &problem.text(context.state), context.now);
    sentence_with_links(context.state, &text, &problem.reason.commands())
}

/// Returns all ways on for the volume of an offered copy, if that copy is the first of them.
fn of_offered_copy(context: &PageContext<'_>, copy: &SetAsideCopy) -> Option<Markup> {
    let claim = context.state.volumes.get(copy.volume.as_ref()?)?;
    let ways = recoveries::ways_of(context, claim);
    if ways.first()?.origin != RecoverySource::Copy {
        return None;
    }
    Some(recoveries::buttons(context, claim, &ways))
}

pub(super) fn remedy(context: &PageContext<'_>, problem: &Problem) -> Option<Markup> {
    let offer = |actions: Vec<Action>| {
        Some(html! { (buttons(context.principal, &actions)) span { (actions.first()?.effect) } })
    };
    let content = match &problem.reason {
        ProblemReason::Mirror(reason) => return recoveries::of_task(context, &reason.recovery()?.volume),
        ProblemReason::ErrorsSinceChange { target, .. } if *target == problem.name => {
            html! { a.button.primary href={ "/ui/app" (target) "?tab=versions" } { "Choose a version to roll back to" } }
        }
        ProblemReason::ErrorsSinceChange { target, .. } => {
            let group = GroupId::parse(target).ok()?;
            let release = context.state.previous_release(&group, context.now)?;
            html! { (releases::rollback(context, "Roll back", &group, release)) span { "Release " (release.number) " runs again. Data stays as it is." } }
        }
        ProblemReason::BackupFailed { name, .. } => {
            offer(vec![backups::action("Back up again", "Tasks are frozen briefly.", "run", Some(name))])?
        }
        ProblemReason::CopyOffered { copy, .. } => {
            let copy = context.measured.set_aside.iter().find(|known| known.id() == *copy)?;
            if let Some(ways) = of_offered_copy(context, copy) {
                return Some(ways);
            }
            offer(vec![super::volumes::use_copy(context, copy)])?
        }
        _ if problem.kind == ProblemKind::Deployment => {
            let deployment = context
                .state
                .deployment_of(&AppId::parse(&problem.name).ok()?)
                .filter(|it| it.is_stopped())?;
            offer(app::deployment_actions(context, deployment))?
        }
        // What deletes data is left to the machine's own page.
        reason => {
            let advised = Vec::from_iter(
                reason.commands().iter().map(ToString::to_string).filter(|it| !it.ends_with("--wipe")),
            );
            let agent = context
                .state
                .agents
                .get(&AgentId::new(problem.agent.as_str()))
                .filter(|_| !advised.is_empty())?;
            let mut actions = agent_actions(context, agent);
            actions.retain(|it| {
                advised.iter().any(|advised| it.command.split(" --deadline").next() == Some(advised))
            });
            offer(actions)?
        }
    };
    Some(html! { div.actions.remedy data-key="remedy" { (content) } })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_become_sentences_with_ages_and_keep_their_commands() {
        let (at, now) = ("2020-01-01T00:00:00.000Z", "2020-01-01T00:00:41Z".parse().unwrap());
        for (reason, expected) in [
            ("it has not responded; to do: check its power", "Machine a has not responded. Check its power."),
            (
                "`x --at @` drops the writes since @. Zero",
                "`x --at @` drops the writes of the last 41 s. Zero.",
            ),
            ("its copy, written at @, is of @", "Its copy, written 41 s ago, is 41 s old."),
            ("n-1 tries at 2020-01-01T00:05:41Z", "n-1 tries in 5 min."),
            ("", "."),
        ] {
            assert_eq!(in_sentences("machine a", &reason.replace('@', at), now), expected.replace('@', at));
        }
    }
}
