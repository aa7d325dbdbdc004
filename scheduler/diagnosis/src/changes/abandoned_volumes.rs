//! Decides whether a person has agreed to lose the volumes that stay behind on a machine, and says what that costs. Pure.
//!
//! [`State::empty_start`] has the rule. `--wipe` gives up what has no other copy, and `--start-empty` the volumes that it names.

use base::ids::AgentId;
use state::{EmptyStart, Presence, State, Task, Volume, VolumeClaim, WayBack, short_task};

use crate::measured::volume_copies::SetAsideCopy;
use crate::reasons::{Recovery, with_override};

/// What a person has said about the volumes of a machine that leaves, and what the leader knows besides the state.
#[derive(Clone, Copy, Debug, Default)]
pub struct Abandonment<'a> {
    /// The command so far, which a refusal repeats with further options.
    pub command: &'a str,
    /// Whether volumes without another copy may be given up.
    pub wipes: bool,
    /// The ids of apps, jobs and shared volumes that are to start empty in any case.
    pub start_empty: &'a [String],
    /// The copies that agents have set aside.
    pub set_aside: &'a [SetAsideCopy],
}

/// The loss of one claim's data.
pub(crate) struct Loss {
    /// What `--start-empty` calls it.
    pub(crate) name: String,
    pub(crate) kind: EmptyStart,
    /// A sentence about what it costs.
    pub(crate) cost: String,
}

impl Abandonment<'_> {
    /// Whether the person has named a volume.
    pub fn names(&self, claim: &VolumeClaim) -> bool {
        let path = claim.path();
        self.start_empty.iter().any(|name| name.trim_matches('/') == path.trim_matches('/'))
    }

    /// Fails if a name is not that of a volume on the agent. A typing error must not pass for consent.
    pub fn check_names(&self, state: &State, agent: &AgentId) -> Result<(), String> {
        for name in self.start_empty {
            let one = Self { start_empty: std::slice::from_ref(name), ..*self };
            if !state.volumes.values().any(|claim| claim.agent == *agent && one.names(claim)) {
                return Err(format!(
                    "{name} has no volume on {}, so leave out its --start-empty. `clusterctl volumes` lists them",
                    state.host_of(agent)
                ));
            }
        }
        Ok(())
    }

    /// Returns what the loss of these volumes costs, or else what the person has to do first.
    pub fn judge(
        &self,
        state: &State,
        volumes: &[Volume<'_>],
        is_gone: impl Fn(&Task) -> bool,
    ) -> Result<Vec<String>, String> {
        let (mut costs, mut remedies, mut unnamed) = (Vec::new(), Vec::new(), Vec::new());
        for volume in volumes {
            for claim in &volume.claims {
                let Some(loss) = self.loss(state, claim, &is_gone) else { continue };
                match loss.kind {
                    _ if self.names(claim) => costs.push(loss.cost),
                    EmptyStart::Needless(way_back) => {
                        let is_old_copy = way_back == WayBack::SetAside;
                        remedies.push((is_old_copy, loss.name, self.remedy(state, volume, claim, way_back)));
                    }
                    _ if self.wipes => costs.push(loss.cost),
                    _ => unnamed.push(loss),
                }
            }
        }

        // What can be saved comes first, and has the only command that can be pasted without a thought.
        remedies.sort();
        if let Some((.., remedy)) = remedies.first() {
            let together = remedies.iter().filter(|(.., other)| other == remedy);
            let names = Vec::from_iter(together.map(|(_, name, _)| name.as_str()));
            return Err(format!(
                "{} would start empty, so nothing was given up. First, {remedy}. Then repeat the command. To go on without that \
                 data, add{}",
                names.join(" and "),
                start_empty_options(names.iter().copied())
            ));
        }
        if !unnamed.is_empty() {
            return Err(format!(
                "Nothing was given up. If that machine can be started again, or other members only need time, wait for that. \
                 Otherwise run `{}{}`. Then {}",
                self.command,
                start_empty_options(unnamed.iter().map(|loss| loss.name.as_str())),
                Vec::from_iter(unnamed.iter().map(|loss| loss.cost.as_str())).join("; ")
            ));
        }
        Ok(costs)
    }

    /// Returns `None` if nothing is lost.
    pub(crate) fn loss(
        &self,
        state: &State,
        claim: &VolumeClaim,
        is_gone: impl Fn(&Task) -> bool,
    ) -> Option<Loss> {
        let kind = state.empty_start(claim, self.copy_of(state, claim).is_some(), is_gone);
        let name = claim.path();
        let subject =
            state.member_name(claim).map_or_else(|| name.clone(), |member| format!("{member} of {name}"));
        let cost = match kind {
            EmptyStart::Harmless => return None,
            EmptyStart::FromMinority => {
                let survivors =
                    state.surviving_members(claim).into_iter().filter_map(|other| state.member_name(other));
                format!(
                    "{subject} starts empty beside {}, without a healthy majority, and writes that only lost members had are gone",
                    Vec::from_iter(survivors).join(" and ")
                )
            }
            EmptyStart::LastCopy => format!("{subject} loses its data, since it has no mirror and no backup"),
            EmptyStart::Needless(WayBack::Mirror) => {
                format!("{subject} starts empty, and its mirror is set aside")
            }
            EmptyStart::Needless(WayBack::SetAside) => {
                format!("{subject} starts empty, and its other copy stays")
            }
            EmptyStart::Needless(WayBack::Backup(at)) => {
                format!("{subject} starts empty, and its backup of {at} stays")
            }
        };
        Some(Loss { name, kind, cost })
    }

    /// Returns the best copy of a volume that another machine has set aside.
    pub(crate) fn copy_of(&self, state: &State, claim: &VolumeClaim) -> Option<&SetAsideCopy> {
        let is_usable = |copy: &&SetAsideCopy| {
            let label = &copy.stored.label;
            let is_in_reach =
                state.agents.get(&copy.agent).is_some_and(|agent| agent.presence != Presence::Lost);
            copy.volume == Some(claim.key())
                && copy.agent != claim.agent
                && is_in_reach
                && !label.is_incomplete
                && label.emptied.as_ref().is_none_or(|emptied| emptied.is_whole)
        };
        // The newest come first.
        self.set_aside.iter().find(is_usable)
    }

    /// Says how a volume gets its data back, as the rest of a sentence.
    pub(crate) fn remedy(
        &self,
        state: &State,
        volume: &Volume<'_>,
        claim: &VolumeClaim,
        way_back: WayBack,
    ) -> String {
        let (task, recovery) = (short_task(&claim.task), Recovery::of(state, volume, true));
        let copy = self.copy_of(state, claim).filter(|copy| copy.is_offered || recovery.is_none());
        let other = state.target_for_claim(claim, |agent| agent.can_hold_trees()).map(|agent| &agent.id);

        let text = match (copy, recovery, way_back) {
            (Some(copy), ..) if copy.is_offered || way_back == WayBack::SetAside => {
                format!(
                    "`clusterctl volumes use {}` goes on with the copy on {}",
                    copy.id(),
                    state.host_of(&copy.agent)
                )
            }
            (_, Some(recovery), _) if !state.is_of_member(claim) => recovery.to_string(),
            (.., WayBack::Backup(at)) if let Some(to) = other => format!(
                "`clusterctl backups restore {task} --into {task} --to {to}` restores the last backup, without the writes since {at}"
            ),
            (.., WayBack::Backup(_)) => {
                "add a machine that has room to restore its backup: `clusterctl join ssh://HOST`".to_owned()
            }
            _ => format!(
                "start the machine that has its mirror, and run `clusterctl volumes failover {task} --machine-is-off`"
            ),
        };
        with_override(state, &claim.path(), text)
    }
}

/// Returns the options that name these volumes, each after a space.
pub(crate) fn start_empty_options<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names = std::collections::BTreeSet::from_iter(names);
    names.into_iter().map(|name| format!(" --start-empty {name}")).collect()
}
