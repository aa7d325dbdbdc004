//! I69: a release changes the app, the secret, the image and the job of a project together or not at all, a rollback brings all of
//! them back, and a definition keeps the secret that it was released with. I70: a protected group loses no password unless the
//! request says so. I71: a scheduled app has at most one task, and no planned time starts it twice.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::ids::{AppId, GroupId, JobId, TreeId, TreeKey};
use base::time::Timestamp;
use serde_json::json;
use spec::app::{App, Secret};
use spec::job::JobDependency;
use state::testing::cluster::app;
use state::{
    AccessCommand, Command, Deploy, GroupDeploy, GroupRequest, ImageTag, Outcome, PushedImage, ReleaseNote,
    ReleaseParts, ReleaseRequest, Requester, SECRETS_LABEL, SecretRecord, State, StoreCommand,
};

use super::{Checked, Workload, World, by_person, require};

const WEB: &str = "/project/web";
const NIGHTLY: &str = "/project/nightly";
const KEY: &str = "project/key";

/// Each release has a mark, which all its parts carry.
#[derive(Default)]
pub(super) struct Project {
    last_mark: u8,
    live: Option<u8>,
    /// The marks of the releases, by their numbers.
    released: BTreeMap<u64, u8>,
}

fn group() -> GroupId {
    GroupId::parse("/project").expect("a path")
}

fn tag() -> ImageTag {
    ImageTag { group: group(), name: "web:latest".into() }
}

fn mark_of(app: &App) -> Option<u8> {
    app.labels.get(SECRETS_LABEL)?.parse().ok()
}

fn marks(state: &State) -> [Option<u8>; 4] {
    [
        state.app_by_path(WEB).and_then(|entry| mark_of(&entry.app)),
        state.access.secrets.get(KEY).map(|secret| secret.sealed[0]),
        state.store.images.get(&tag()).map(|image| image.tree.0[0]),
        state.jobs.get("project.report").and_then(|entry| entry.job.run.cmd.as_ref()?.parse().ok()),
    ]
}

impl Workload for Project {
    fn step(&mut self, world: &mut World<'_>) -> Checked {
        match world.rng.u32(..100) {
            0..12 => self.release(world)?,
            12..18 => self.roll_back(world)?,
            18..22 if self.live.is_some() => open_route(world)?,
            22..30 => repeat_start(world)?,
            _ => {}
        }
        let (state, expected) = (world.state(), [self.live; 4]);
        require(marks(&state) == expected, "I69", || {
            format!("the parts are {:?}, not {expected:?}", marks(&state))
        })?;
        let runs = AppId::parse(NIGHTLY).map_or(0, |id| state.tasks_of(&id).count());
        require(runs <= 1, "I71", || format!("{runs} runs overlap"))
    }

    fn settle(&mut self, world: &mut World<'_>) -> Checked {
        let remove = Vec::from_iter(world.state().app_by_path(NIGHTLY).map(|entry| entry.app.id.clone()));
        let removal = Deploy { remove, force: true, ..world.change(Vec::new()) };
        world.run(Command::Deploy(removal)).map(drop)
    }
}

impl Project {
    fn send(&mut self, world: &mut World<'_>, change: GroupDeploy, mark: u8) -> Checked<bool> {
        let outcome = world.run(by_person(change))?;
        let is_accepted = matches!(outcome, Outcome::Deployed { .. });
        if let Some(last) = world.state().releases_of_group(&group()).last().filter(|_| is_accepted) {
            self.live = Some(mark);
            self.released.insert(last.number, mark);
        }
        Ok(is_accepted)
    }

    fn release(&mut self, world: &mut World<'_>) -> Checked {
        self.last_mark += 1;
        let (mark, tree) = (self.last_mark, TreeId([self.last_mark; 32]));
        world.run(Command::Store(StoreCommand::Add {
            key: TreeKey { group: group(), tree },
            bytes: 1,
            holders: Vec::new(),
        }))?;
        let run =
            json!({"cpus": 0.1, "mem": 32, "disk": 0, "cmd": mark.to_string(), "docker": {"image": "web"}});
        let mut job = spec::job::create(&json!({"id": "project.report", "run": run})).expect("a job");
        // Its last part gets one release in four refused.
        job.dependencies.extend(
            JobId::parse("missing").ok().filter(|_| world.rng.u8(..4) == 0).map(|id| JobDependency { id }),
        );
        let state = world.state();
        let mut web = app(WEB, json!({"instances": 0, "labels": {SECRETS_LABEL: mark.to_string()}}));
        web.secrets.insert("key".into(), Secret { source: KEY.into() });
        let nightly = app(
            NIGHTLY,
            json!({"cmd": format!("report {}", mark / 3), "instances": 1, "schedule": {"cron": "* * * * *", "timezone": "UTC"}}),
        );
        let change = GroupDeploy {
            deploy: Deploy { force: true, ..world.change(vec![web, nightly]) },
            request: GroupRequest::Apps,
            address: group(),
            if_match: None,
            release: Some(ReleaseRequest::default()),
            parts: ReleaseParts {
                secrets: vec![(KEY.into(), SecretRecord { sealed: vec![mark], ..SecretRecord::default() })],
                images: vec![(
                    tag(),
                    PushedImage { tree, image_id: "1".into(), pushed_at: state.now, content_id: None },
                )],
                jobs: vec![Arc::new(job)],
                ..ReleaseParts::default()
            },
        };
        if !self.send(world, change, mark)? {
            return Ok(());
        }
        let state = world.state();
        let before = state.app_by_path(WEB).and_then(|entry| entry.versions.iter().rev().nth(1));
        let got = before.map(|app| state.access.secrets[KEY].value_for(app).0[0]);
        require(got == before.and_then(|app| mark_of(app)), "I69", || {
            format!("the release before {mark} gets the secret {got:?}")
        })
    }

    fn roll_back(&mut self, world: &mut World<'_>) -> Checked {
        let (state, id) = (world.state(), world.change(Vec::new()).id);
        let Some(release) = world.rng.choice(state.releases_of_group(&group())) else { return Ok(()) };
        let change = state
            .rollback_to(&group(), release, id, ReleaseNote::default(), true)
            .expect("the group is small");
        self.send(world, change, self.released[&release.number]).map(drop)
    }
}

/// Restricts a route in a protected group, and asks to lift that.
fn open_route(world: &mut World<'_>) -> Checked {
    let site = |route| app("/guarded/site", json!({"instances": 0, "routes": [route]}));
    let closed = world.change(vec![site(json!({"host": "guarded.test", "allow": ["10.0.0.0/8"]}))]);
    let group = GroupId::parse("/guarded").expect("a path");
    world.run(Command::Access(AccessCommand::SetProtection { group: group.clone(), is_protected: true }))?;
    if !matches!(world.run(Command::Deploy(closed))?, Outcome::Deployed { .. }) {
        return Ok(());
    }
    let (overrides_protection, request) = (world.rng.bool(), String::new());
    let by = Requester {
        name: "ann".into(),
        group,
        address: None,
        request,
        wipes: false,
        overrides_protection,
        codes_refusal: false,
    };
    let open = Command::Deploy(world.change(vec![site(json!({"host": "guarded.test"}))]));
    let is_open = matches!(world.run(open.requested_by(by))?, Outcome::Deployed { .. });
    require(overrides_protection || !is_open, "I70", || "a protected route is opened".to_owned())
}

/// The command of an earlier leader arrives late.
fn repeat_start(world: &mut World<'_>) -> Checked {
    let planned_until = Timestamp::from_millis(1);
    world.run(Command::StartScheduled { app: AppId::parse(NIGHTLY).expect("a path"), planned_until })?;
    let is_repeated =
        world.state().app_by_path(NIGHTLY).is_some_and(|entry| entry.runs().planned_until == planned_until);
    require(!is_repeated, "I71", || "a past time has started a run".to_owned())
}
