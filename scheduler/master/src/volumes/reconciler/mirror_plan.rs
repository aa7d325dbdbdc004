//! Decides where mirrors go, which ones the leader keeps up to date, and when it fails over. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::AgentId;
use base::time::Timestamp;
use mutants::Mutant;
use spec::app::App;
use spec::task::volumes::VolumeKey;
use state::agent_condition::ObservedConditions;
use state::{
    FailoverGround, MirrorSetting, MirrorStep, Presence, State, Volume, VolumeClaim, VolumeCommand,
    VolumeCopy, VolumeStep,
};

/// After a power cut, machines boot at different speeds. For so long after its own start, a leader waits for a source that has had
/// no snapshot since, because a failover would give up writes that are on an intact disk.
const COLD_START_SECONDS: u64 = 180;
/// That wait ends this long before the mirror is too old for a failover.
const COLD_START_MARGIN_SECONDS: u64 = 15;

/// What is to be done now.
#[derive(Debug, Default)]
pub struct MirrorWork {
    /// They are repeated until the state has changed.
    pub commands: Vec<VolumeCommand>,
    /// The mirrors to keep up to date, by the key of their first claim.
    pub jobs: BTreeMap<VolumeKey, MirrorJob>,
    /// Those whose tasks have been stopped. A snapshot follows at once, which has their last writes.
    pub at_rest: BTreeSet<VolumeKey>,
}

/// The snapshots of one set of volumes. The leader starts them anew when any of this changes.
#[derive(Clone, Debug, PartialEq)]
pub struct MirrorJob {
    /// The key of each claim, with its copy in use.
    pub sources: BTreeMap<VolumeKey, VolumeCopy>,
    /// The mirror.
    pub target: VolumeCopy,
    /// The interval and the longest pause.
    pub setting: MirrorSetting,
    /// The apps whose images the mirror's agent should have, so that a failover does not wait for them.
    pub standby: Vec<Arc<App>>,
}

impl MirrorJob {
    /// Returns the claims, unless one has left its source.
    pub fn claims(&self, state: &State) -> Option<Vec<VolumeClaim>> {
        let claims = self
            .sources
            .iter()
            .map(|(key, copy)| state.volumes.get(key).filter(|claim| claim.current_copy() == *copy));
        claims.map(|claim| Some(VolumeClaim::clone(claim?))).collect()
    }

    /// Returns the command that records the end of a snapshot; `None` if the job is outdated.
    pub fn command(&self, state: &State, step: MirrorStep) -> Option<VolumeCommand> {
        Some(VolumeCommand {
            volume: self.claims(state)?.first()?.key(),
            id: 0,
            step: VolumeStep::Mirror(step),
        })
    }
}

/// Decides about one volume after the other.
pub(super) struct MirrorPlanner<'a> {
    state: &'a State,
    agents: &'a ObservedConditions,
    /// The number of mirrored claims on each agent, once a new mirror has needed that.
    load: Option<BTreeMap<AgentId, usize>>,
}

/// Returns what is to be done about all volumes. `seed` gives new copies and transfers their numbers.
pub fn due(state: &State, agents: &ObservedConditions, now: Timestamp, seed: u64) -> MirrorWork {
    let mut rng = fastrand::Rng::with_seed(seed);
    let (mut planner, mut work) = (MirrorPlanner::new(state, agents), MirrorWork::default());
    for set in state.mirror_sets() {
        let (volume, id) = (set.first().key(), rng.u64(1..));
        match planner.step(&set, now, id) {
            Some(step) => work.commands.push(VolumeCommand { volume, id, step: VolumeStep::Mirror(step) }),
            None => {
                let Some(job) = planner.job(&set) else { continue };
                work.at_rest.extend(set.is_at_rest().then(|| volume.clone()));
                work.jobs.insert(volume, job);
            }
        }
    }
    work
}

impl<'a> MirrorPlanner<'a> {
    pub(super) fn new(state: &'a State, agents: &'a ObservedConditions) -> Self {
        Self { state, agents, load: None }
    }

    fn is_lost(&self, agent: &AgentId) -> bool {
        self.state.agents.get(agent).is_none_or(|agent| agent.presence == Presence::Lost)
    }

    fn answers(&self, agent: &AgentId) -> bool {
        !self.is_lost(agent)
            && self.agents.of_agents().get(agent).is_none_or(|found| !found.is_silent_or_disconnected())
    }

    fn works(&self, agent: &AgentId) -> bool {
        self.answers(agent) && !self.agents.is_disk_dead(agent)
    }

    /// Returns the change of a mirror that is due. `number` is for a new copy.
    pub(super) fn step(&mut self, set: &Volume<'_>, now: Timestamp, number: u64) -> Option<MirrorStep> {
        // While the source is away, the mirror may be the only copy, and stays as it is.
        if !self.works(&set.first().agent) {
            return self.failover(set, now).map(MirrorStep::FailOver);
        }
        if set.claims.iter().any(|claim| claim.transfer_target().is_some()) {
            return None;
        }
        let Some(setting) = set.setting() else {
            // The volumes of a project that is down keep their mirror.
            return set.apps().next().map(|_| MirrorStep::Disable);
        };
        let target = self.target(set, &setting, number)?;
        set.mirrors()
            .any(|mirror| mirror.target.as_ref() != Some(&target))
            .then_some(MirrorStep::Assign(target))
    }

    fn failover(&self, set: &Volume<'_>, now: Timestamp) -> Option<FailoverGround> {
        let (source, policy, snapshot) = (&set.first().agent, set.failover()?, set.snapshot().ok()?);
        let mut transfers = set.claims.iter().filter_map(|claim| claim.copies.transfer.as_ref());
        let is_possible = transfers.all(|transfer| transfer.kind.reads_data())
            && set.check_leases().is_ok()
            && set.check_automatic(now).is_ok()
            && self.works(&snapshot.copy.agent);
        if self.agents.is_disk_dead(source) && !mutants::is_enabled(Mutant::IgnoreDeadDisk) {
            // As for a person, the tasks are killed, and the switch waits until their agent has reported that.
            return is_possible.then_some(FailoverGround::Request);
        }
        let (uptime, age) = (self.agents.uptime().as_secs(), now.millis_since(snapshot.taken_at) / 1000);
        let may_be_booting = !mutants::is_enabled(Mutant::HastyFailover)
            && uptime < COLD_START_SECONDS.min(age)
            && age + COLD_START_MARGIN_SECONDS < u64::from(policy.max_age_seconds);
        let is_gone =
            self.is_lost(source) || self.agents.silent_seconds(source) >= Some(policy.lease_seconds.into());
        (is_possible && is_gone && !may_be_booting && set.tasks().next().is_none())
            .then_some(FailoverGround::Policy)
    }

    /// Returns the copy that all volumes of a set are to be mirrored to. A mirror stays through a restart of its machine.
    fn target(&mut self, set: &Volume<'_>, setting: &MirrorSetting, number: u64) -> Option<VolumeCopy> {
        let is_allowed = |id: &AgentId| {
            self.state.agents.get(id).is_some_and(|agent| set.can_be_on(agent))
                && !self.agents.is_disk_dead(id)
        };
        let named = setting.to.as_ref().filter(|id| is_allowed(id) && self.answers(id));
        let known = set.mirrors().filter_map(|mirror| mirror.target.as_ref()).find(|copy| {
            is_allowed(&copy.agent)
                && named.is_none_or(|id| *id == copy.agent)
                && set.claims.iter().all(|claim| claim.can_mirror_to(copy))
        });
        if known.is_some() {
            return known.cloned();
        }
        let mut load = self.load.clone().unwrap_or_else(|| {
            let mut load = BTreeMap::new();
            let targets = self.state.volumes.values().filter_map(|claim| claim.copies.mirror.target.as_ref());
            targets.for_each(|target| *load.entry(target.agent.clone()).or_default() += 1);
            load
        });
        let usable =
            self.state.agents.values().filter(|agent| self.answers(&agent.id) && is_allowed(&agent.id));
        let (fit, mib, replicas) = (set.fit(), set.expected_mib(), set.first().replicas());
        let best = usable.min_by_key(|agent| {
            let has_bad_disk = self.agents.machine(&agent.id).is_some_and(|machine| machine.disk.is_some());
            let is_unfit = (fit(agent).is_err(), agent.spare_mib() < mib);
            // The blocks of an earlier copy need not be sent.
            let is_new = replicas.iter().flat_map(|replica| &replica.copy).all(|copy| copy.agent != agent.id);
            (
                named != Some(&agent.id),
                has_bad_disk,
                is_unfit,
                is_new,
                load.get(&agent.id).copied(),
                Reverse(agent.spare_mib()),
            )
        });
        let best = best.map(|agent| agent.id.clone());
        best.iter().for_each(|agent| *load.entry(agent.clone()).or_default() += set.claims.len());
        self.load = Some(load);
        Some(VolumeCopy { agent: best?, number })
    }

    /// Returns the snapshots that a volume can get now.
    pub(super) fn job(&self, set: &Volume<'_>) -> Option<MirrorJob> {
        let is_down = set.apps().next().is_none() && set.is_at_rest();
        let setting = set.setting().or_else(|| is_down.then(MirrorSetting::default))?;
        let target = set.first().copies.mirror.target.clone()?;
        let is_ready =
            |claim: &VolumeClaim| !claim.is_held() && claim.copies.mirror.target.as_ref() == Some(&target);
        (self.works(&set.first().agent) && self.works(&target.agent) && set.claims.iter().all(is_ready)).then(
            || MirrorJob {
                sources: set.claims.iter().map(|claim| (claim.key(), claim.current_copy())).collect(),
                standby: set
                    .apps()
                    .filter(|app| {
                        app.images().next().is_some()
                            && (app.failover.is_some() || !mutants::is_enabled(Mutant::PullOnlyForFailover))
                    })
                    .cloned()
                    .collect(),
                target,
                setting,
            },
        )
    }
}

#[cfg(test)]
mod tests;
