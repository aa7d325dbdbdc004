//! I48: a rollback gives a group exactly the apps that it had after that release. I49: a group expires only if it was created to,
//! only after its time has really passed, and then completely.
//!
//! Like [`volume_histories`](crate::volume_histories), these run on one state, since the cluster is restored from backups. Its clock
//! jumps, leaders change, and their commands arrive late or twice.

use std::collections::BTreeMap;

use base::ids::GroupId;
use base::time::Timestamp;
use serde_json::json;
use state::testing::cluster::{TestState, app};
use state::{
    AccessCommand, Command, Deploy, GroupCommand, GroupDeploy, GroupExpiry, GroupRequest, Lifetime, Outcome,
    ReleaseRequest, SecretRecord, State,
};

const STEPS: usize = 300;
const YEAR_MILLIS: u64 = 365 * 86_400_000;

/// The invariant that is broken, and how.
type Checked = Result<(), (&'static str, String)>;
/// The commands of the apps, by their ids.
type Commands = BTreeMap<String, Option<String>>;

/// Runs the history of a seed.
pub(crate) fn run(seed: u64) -> Checked {
    let mut history = ReleaseHistory {
        rng: fastrand::Rng::with_seed(seed),
        cluster: TestState::new(0),
        group: GroupId::parse("/shop").expect("a path"),
        seconds: 0,
        deadline: None,
        seen: None,
        proposed: Vec::new(),
        released: BTreeMap::new(),
        backups: Vec::new(),
    };
    (0..STEPS).try_for_each(|_| history.step())
}

struct ReleaseHistory {
    rng: fastrand::Rng,
    cluster: TestState,
    group: GroupId,
    /// The real time.
    seconds: u64,
    /// The real time from which the user expects the group to be gone.
    deadline: Option<u64>,
    /// What the leader has seen, and since when.
    seen: Option<(GroupExpiry, u64)>,
    proposed: Vec<Command>,
    released: BTreeMap<u64, Commands>,
    backups: Vec<(State, BTreeMap<u64, Commands>)>,
}

impl ReleaseHistory {
    fn step(&mut self) -> Checked {
        self.backups.push((self.cluster.state.clone(), self.released.clone()));
        let passed = self.rng.u64(..200);
        self.seconds += passed;
        self.cluster.advance(1 + passed * 1000);
        match self.rng.u32(..100) {
            0..25 => self.deploy()?,
            25..35 => self.roll_back()?,
            35..40 => {
                let deploy = self.cluster.change(Vec::new());
                self.change(deploy, GroupRequest::Remove { group: self.group.clone() }, None);
            }
            40..43 => self.cluster.advance(YEAR_MILLIS),
            43..45 => {
                self.cluster.at = 1_000_000 + self.seconds * 1000;
                self.cluster.run(Command::SetTimeBack { to: Timestamp::from_millis(self.cluster.at) });
            }
            45..48 => self.seen = None,
            48..51 => {
                let (backup, released) = self.backups[self.rng.usize(..self.backups.len())].clone();
                let backup = State::restore(backup.snapshot()).expect("a snapshot can be read");
                self.cluster.state = master::backup::restored_state(backup);
                self.released = released;
            }
            _ => self.count_down()?,
        }
        Ok(())
    }

    fn commands(&self) -> Commands {
        let apps = self.cluster.state.apps_below(self.group.as_str());
        apps.map(|entry| (entry.app.id.to_string(), entry.app.cmd.clone())).collect()
    }

    fn change(&mut self, deploy: Deploy, request: GroupRequest, release: Option<ReleaseRequest>) -> bool {
        let is_release = release.is_some();
        let deploy = Deploy { force: true, ..deploy };
        let change = GroupDeploy { deploy, request, address: self.group.clone(), if_match: None, release };
        let outcome = self.cluster.run(Command::Group(GroupCommand::Deploy(Box::new(change))));
        self.cluster.complete_all();
        let is_accepted = matches!(outcome, Outcome::Deployed { .. });
        if let Some(last) =
            self.cluster.state.releases_of_group(&self.group).last().filter(|_| is_accepted && is_release)
        {
            self.released.insert(last.number, self.commands());
        }
        is_accepted
    }

    fn deploy(&mut self) -> Checked {
        let lifetime = match self.rng.u32(..10) {
            0..6 => Some(Lifetime::Seconds(self.rng.u32(1..700))),
            6 => Some(Lifetime::Unlimited),
            _ => None,
        };
        let release = (lifetime.is_some() || self.rng.bool())
            .then(|| ReleaseRequest { lifetime, ..Default::default() });
        let fields = json!({"cmd": format!("serve {}", self.rng.u32(..4)), "instances": 0});
        let deploy = self.cluster.change(vec![app(&format!("/shop/s{}", self.rng.u32(..3)), fields)]);
        let is_new = self.commands().is_empty();
        let may_expire = is_new || self.cluster.state.expiries.contains_key(&self.group);
        if !self.change(deploy, GroupRequest::Apps, release) {
            return Ok(());
        }
        let secret =
            SecretRecord { sealed: self.rng.u64(..).to_le_bytes().into(), ..SecretRecord::default() };
        self.cluster.run(Command::Access(AccessCommand::PutSecret { name: "shop/key".into(), secret }));
        match lifetime {
            Some(Lifetime::Seconds(_)) if !may_expire => {
                return Err(("I49", "a permanent group has got an expiry".to_owned()));
            }
            Some(Lifetime::Seconds(seconds)) => self.deadline = Some(self.seconds + u64::from(seconds)),
            None if !is_new => {}
            _ => self.deadline = None,
        }
        Ok(())
    }

    fn roll_back(&mut self) -> Checked {
        let state = self.cluster.state.clone();
        let Some(release) = self.rng.choice(state.releases_of_group(&self.group)) else { return Ok(()) };
        let expected = self.released[&release.number].clone();
        let (put, remove) = state.return_to(&self.group, release).expect("the group is small");
        let deploy = Deploy { put, remove, ..self.cluster.change(Vec::new()) };
        self.change(deploy, GroupRequest::Apps, Some(ReleaseRequest::default()));
        match self.commands() {
            found if found == expected => Ok(()),
            found => Err((
                "I48",
                format!("release {} had {expected:?}, and comes back as {found:?}", release.number),
            )),
        }
    }

    fn count_down(&mut self) -> Checked {
        let expiry = self.cluster.state.expiries.get(&self.group).copied();
        self.seen = expiry
            .map(|expiry| self.seen.filter(|(seen, _)| *seen == expiry).unwrap_or((expiry, self.seconds)));
        let removal = self.cluster.change(Vec::new()).id;
        let due =
            self.seen.and_then(|(seen, since)| seen.count_down(&self.group, self.seconds - since, removal));
        self.proposed.extend(due);
        let Some(command) = self.rng.choice(self.proposed.iter().rev().take(2)).cloned() else {
            return Ok(());
        };
        if self.cluster.run(command) == Outcome::Done {
            return Ok(());
        }
        self.cluster.complete_all();
        let state = &self.cluster.state;
        match self.deadline.take() {
            deadline if deadline.is_none_or(|deadline| self.seconds < deadline) => Err((
                "I49",
                format!("the group is removed at {} s, and was to stay until {deadline:?}", self.seconds),
            )),
            _ if state.has_group("/shop")
                || !state.access.secrets.is_empty()
                || !state.group_releases.is_empty() =>
            {
                Err(("I49", "something is left of a group that has expired".to_owned()))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use mutants::Mutant;

    #[test]
    fn each_planted_bug_breaks_its_own_invariant() {
        for (mutant, expected) in [
            (Some(Mutant::PartialRelease), Some("I48")),
            (Some(Mutant::ExpireExisting), Some("I49")),
            (Some(Mutant::IgnoreRenewal), Some("I49")),
            (None, None),
        ] {
            mutants::set(mutant);
            let broken = (0..if mutant.is_some() { 5 } else { 100 }).find_map(|seed| super::run(seed).err());
            assert_eq!(broken.as_ref().map(|(invariant, _)| *invariant), expected, "{mutant:?}: {broken:?}");
        }
    }
}
