//! I48: a rollback gives a group exactly the apps that it had after that release. I49: a group expires only if it was created to,
//! only after its time has really passed, and then completely.
//!
//! Lifetimes are counted on a clock of their own, which runs faster than the cluster's. Their commands arrive late or twice.

use std::collections::BTreeMap;

use base::ids::GroupId;
use serde_json::json;
use state::testing::cluster::app;
use state::{
    AccessCommand, Command, Deploy, GroupDeploy, GroupExpiry, GroupRequest, Lifetime, Outcome,
    ReleaseRequest, SecretRecord, State,
};

use super::{Checked, Workload, World, by_person, require};

const GROUP: &str = "/preview";

/// The commands of the apps, by their ids.
type Commands = BTreeMap<String, Option<String>>;

#[derive(Default)]
pub(super) struct Releases {
    /// The real time.
    seconds: u64,
    /// The real time from which the user expects the group to be gone.
    deadline: Option<u64>,
    /// What the leader of a term has seen, and since when.
    seen: Option<(u64, GroupExpiry, u64)>,
    proposed: Vec<Command>,
    released: BTreeMap<u64, Commands>,
}

fn group() -> GroupId {
    GroupId::parse(GROUP).expect("a path")
}

fn commands(state: &State) -> Commands {
    state.apps_below(GROUP).map(|entry| (entry.app.id.to_string(), entry.app.cmd.clone())).collect()
}

impl Workload for Releases {
    fn step(&mut self, world: &mut World<'_>) -> Checked {
        self.seconds += world.rng.u64(..200);
        match world.rng.u32(..100) {
            0..25 => self.deploy(world),
            25..35 => self.roll_back(world),
            35..40 => {
                let deploy = world.change(Vec::new());
                self.change(world, deploy, GroupRequest::Remove { group: group() }, None).map(drop)
            }
            _ => self.count_down(world),
        }
    }
}

impl Releases {
    fn change(
        &mut self,
        world: &mut World<'_>,
        deploy: Deploy,
        request: GroupRequest,
        release: Option<ReleaseRequest>,
    ) -> Checked<bool> {
        let is_release = release.is_some();
        let change = GroupDeploy {
            parts: Default::default(),
            deploy,
            request,
            address: group(),
            if_match: None,
            release,
        };
        let is_accepted = matches!(world.run(by_person(change))?, Outcome::Deployed { .. });
        let state = world.state();
        if let Some(last) = state.releases_of_group(&group()).last().filter(|_| is_accepted && is_release) {
            self.released.insert(last.number, commands(&state));
        }
        Ok(is_accepted)
    }

    fn deploy(&mut self, world: &mut World<'_>) -> Checked {
        let lifetime = match world.rng.u32(..10) {
            0..6 => Some(Lifetime::Seconds(world.rng.u32(1..700))),
            6 => Some(Lifetime::Unlimited),
            _ => None,
        };
        let release = (lifetime.is_some() || world.rng.bool())
            .then(|| ReleaseRequest { lifetime, ..Default::default() });
        let fields = json!({"cmd": format!("serve {}", world.rng.u32(..4)), "instances": 0});
        let app = app(&format!("{GROUP}/s{}", world.rng.u32(..3)), fields);
        let (deploy, state) = (world.change(vec![app]), world.state());
        let is_new = commands(&state).is_empty();
        let may_expire = is_new || state.expiries.contains_key(GROUP);
        if !self.change(world, deploy, GroupRequest::Apps, release)? {
            return Ok(());
        }
        let secret =
            SecretRecord { sealed: world.rng.u64(..).to_le_bytes().into(), ..SecretRecord::default() };
        world.run(Command::Access(AccessCommand::PutSecret { name: "preview/key".into(), secret }))?;
        match lifetime {
            Some(Lifetime::Seconds(seconds)) => self.deadline = Some(self.seconds + u64::from(seconds)),
            None if !is_new => {}
            _ => self.deadline = None,
        }
        require(may_expire || !matches!(lifetime, Some(Lifetime::Seconds(_))), "I49", || {
            "a permanent group has got an expiry".to_owned()
        })
    }

    fn roll_back(&mut self, world: &mut World<'_>) -> Checked {
        let state = world.state();
        let Some(release) = world.rng.choice(state.releases_of_group(&group())) else { return Ok(()) };
        let expected = self.released[&release.number].clone();
        let (put, remove) = state.return_to(&group(), release).expect("the group is small");
        let deploy = Deploy { put, remove, ..world.change(Vec::new()) };
        let is_accepted =
            self.change(world, deploy, GroupRequest::ReturnApps, Some(ReleaseRequest::default()))?;
        let found = commands(&world.state());
        // A repair of the time may have changed the versions that it expects.
        require(!is_accepted || found == expected, "I48", || {
            format!("release {} had {expected:?}, and comes back as {found:?}", release.number)
        })
    }

    fn count_down(&mut self, world: &mut World<'_>) -> Checked {
        let now = world.state().expiries.get(GROUP).map(|expiry| (world.term, *expiry, self.seconds));
        self.seen = now.map(|now| self.seen.filter(|seen| (seen.0, seen.1) == (now.0, now.1)).unwrap_or(now));
        let removal = world.change(Vec::new()).id;
        self.proposed.extend(
            self.seen.and_then(|(_, seen, since)| seen.count_down(&group(), self.seconds - since, removal)),
        );
        let Some(command) = world.rng.choice(self.proposed.iter().rev().take(2)).cloned() else {
            return Ok(());
        };
        if world.run(command)? == Outcome::Done {
            return Ok(());
        }
        let (state, deadline) = (world.state(), self.deadline.take());
        require(deadline.is_some_and(|deadline| deadline <= self.seconds), "I49", || {
            format!("the group is removed at {} s, and was to stay until {deadline:?}", self.seconds)
        })?;
        let is_left = state.has_group(GROUP)
            || state.access.secrets.contains_key("preview/key")
            || state.group_releases.contains_key(GROUP);
        require(!is_left, "I49", || "something is left of a group that has expired".to_owned())
    }
}
