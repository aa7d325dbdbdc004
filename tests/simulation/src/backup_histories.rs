//! I58: a cluster prunes only its own backups and never the last of a subject, and after its loss no task starts without its data.
//! The last backup before a wipe is kept and reported for two days.
//! A volume stays excluded from backups after its apps are removed. Connected volumes return as of one instant, and a rehearsal starts
//! and saves nothing. A host path counts as backed up only if the last backup has read it.
//!
//! These histories run on one state, as those of volumes do. Rounds succeed or fail while days pass, and the cluster is lost and
//! comes back from its last saved state. The state, the plan and the retention rule are the product's.

use std::collections::BTreeMap;

use base::ids::DeploymentId;
use serde_json::json;
use spec::backups::{BackupSnapshot, BackupSubject, RECENT_SECONDS, Retention};
use spec::task::host_paths::HostPathObstacle;
use spec::task::volumes::VolumeKey;
use spec::wire::{AgentInfo, TaskState};
use state::testing::cluster::{TestState, info_with_disk, resident, with_cache, with_host_path};
use state::{
    BackupCommand, BackupResult, BackupSettings, Command, HostPathNote, State, VolumeCommand, VolumeStep,
    VolumeTransferKind,
};

const STEPS: usize = 150;
const REPOSITORY: &str = "repository";

struct BackupHistory {
    rng: fastrand::Rng,
    cluster: TestState,
    snapshots: Vec<BackupSnapshot>,
    saved: Option<State>,
    /// The state before any volume had a backup. Only the plan of the recovery then keeps their agents from being forgotten.
    earliest: State,
    /// The state from which the log goes on.
    restored: State,
    epoch: u32,
    has_check_failed: bool,
    /// The subjects of which this cluster has saved data, each with the first empty backup since.
    wiped_at: BTreeMap<BackupSubject, Option<base::time::Timestamp>>,
}

/// Runs the history of a seed.
pub(crate) fn run(seed: u64) -> Result<(), String> {
    let rng = fastrand::Rng::with_seed(seed);
    let mut history = BackupHistory {
        rng,
        cluster: TestState::new(0),
        snapshots: Vec::new(),
        saved: None,
        earliest: State::default(),
        restored: State::default(),
        epoch: 0,
        has_check_failed: false,
        wiped_at: BTreeMap::new(),
    };
    history.join();
    history.cluster.run_app(resident(json!({"instances": 2})));
    let volumes: Vec<_> = history.cluster.state.volumes.keys().cloned().collect();
    let [last, daily, weekly, monthly] = [(); 4].map(|()| history.rng.u32(..3));
    let retention = Retention { last, daily, weekly, monthly };
    let settings = BackupSettings { repository: REPOSITORY.into(), retention, ..BackupSettings::default() };
    history.cluster.run(Command::Backup(BackupCommand::Enable(Box::new(settings))));
    history.earliest = State::restore(history.cluster.state.snapshot()).map_err(|error| error.to_string())?;
    let pause_max = if history.rng.bool() { 40_000_000 } else { 4_000_000 };
    for step in 0..STEPS {
        history.cluster.advance(history.rng.u64(1..pause_max));
        match history.rng.u32(..100) {
            0..10 => drop(history.cluster.run(Command::Backup(BackupCommand::BeginRound))),
            10..70 => history.take_step(retention)?,
            70..73 => history.lose_cluster()?,
            _ => history.recover(),
        }
        if !history.cluster.state.volumes.keys().eq(&volumes) {
            return Err(format!(
                "in step {step} of the backup history, an instance has lost its volume and starts empty"
            ));
        }
    }
    history.change_exclusions()?;
    history.link_host_path()?;
    history.turn_off_and_on()?;
    crate::replay::check(history.restored.clone(), &mut history.cluster)?;
    history.rehearse()
}

impl BackupHistory {
    /// While backups are off nothing is due, whatever is asked for, and the last backup of each volume stays known.
    fn turn_off_and_on(&mut self) -> Result<(), String> {
        let Some(before) = self.cluster.state.backups.clone() else { return Ok(()) };
        let off = BackupSettings { is_off: true, schedule: "0 3 * * *".into(), ..before.settings.clone() };
        self.cluster.run(Command::Backup(BackupCommand::Enable(Box::new(off))));
        self.cluster.run(Command::Backup(BackupCommand::Run { name: "/".into() }));

        let state = State::restore(self.cluster.state.snapshot()).map_err(|error| error.to_string())?;
        let after = state.backups.as_ref().ok_or("backups that are off have lost their repository")?;
        if after.round_after(state.now).is_some() || !state.due_backups(state.now).is_empty() {
            return Err("backups go on although they are off".to_owned());
        }
        if before.records.iter().any(|(it, record)| after.record(it).succeeded_at != record.succeeded_at) {
            return Err("backups that are off have forgotten their last success".to_owned());
        }
        self.cluster.run(Command::Backup(BackupCommand::Enable(Box::new(before.settings.clone()))));
        Ok(())
    }

    /// Brings a project up and down, with and without the exclusion of its volume.
    fn change_exclusions(&mut self) -> Result<(), String> {
        let (volume, on) = (VolumeKey::first_of_shared("/shop/cache"), self.cluster.agent(0));
        self.cluster.run(Command::Volume(VolumeCommand { volume, id: 0, step: VolumeStep::Create { on } }));
        let mut is_excluded = false;
        for _ in 0..10 {
            if self.rng.bool() {
                is_excluded = self.rng.bool();
                self.cluster.deploy(vec![with_cache(is_excluded)]);
            } else {
                self.cluster.remove("/shop/web");
            }
            self.cluster.complete_all();
            let state = State::restore(self.cluster.state.snapshot()).map_err(|error| error.to_string())?;
            if state.shared_claim("/shop/cache").map(|claim| state.is_excluded_from_backups(claim))
                != Some(is_excluded)
            {
                return Err(format!("the exclusion of a volume from backups is no longer {is_excluded}"));
            }
        }
        Ok(())
    }

    /// Backs up an anchor, as earlier releases did too, while its directory gains and loses an obstacle.
    fn link_host_path(&mut self) -> Result<(), String> {
        const ANCHOR: &str = "/site/host.srv--db";
        let (volume, on) = (VolumeKey::first_of_shared(ANCHOR), self.cluster.agent(0));
        self.cluster.deploy(vec![with_host_path("any")]);
        self.cluster.run(Command::Volume(VolumeCommand { volume, id: 0, step: VolumeStep::Create { on } }));
        let volume = self.cluster.state.shared_claim(ANCHOR).ok_or("the anchor is missing")?.key();
        let subject = BackupSubject::Volume(volume.clone());

        let (mut is_linked, mut has_read) = (false, false);
        for _ in 0..10 {
            if self.rng.bool() {
                is_linked = self.rng.bool();
                has_read &= is_linked;
                let obstacle = if is_linked { None } else { Some(HostPathObstacle::NetworkShare) };
                let step = VolumeStep::NoteHostPath(HostPathNote { path: "/srv/db".into(), obstacle });
                self.cluster.run(Command::Volume(VolumeCommand { volume: volume.clone(), id: 0, step }));
            } else {
                has_read = is_linked;
                let result =
                    BackupResult::Succeeded { began_at: self.cluster.state.now, bytes: is_linked.into() };
                let (repository, subject) = (REPOSITORY.into(), subject.clone());
                self.cluster.run(Command::Backup(BackupCommand::Finish {
                    repository,
                    subject,
                    served: 1,
                    result,
                }));
            }

            let state = State::restore(self.cluster.state.snapshot()).map_err(|error| error.to_string())?;
            let best = state.volume(&state.volumes[&volume]).best_replica(None);
            if best.is_some() != has_read {
                return Err(format!(
                    "a host path has the backup {best:?}, and the last has read it: {has_read}"
                ));
            }
        }
        self.cluster.remove("/site/db");
        self.cluster.complete_all();
        Ok(())
    }

    /// Saves two connected volumes in rounds that may end after the first, and restores the cluster as a rehearsal.
    fn rehearse(&mut self) -> Result<(), String> {
        let document = json!({"id": "/bank/db", "container": {"docker": {"image": "bank"}},
            "sharedVolumes": [{"name": "data", "target": "/data"}, {"name": "wal", "target": "/wal"}]});
        self.cluster.settle(vec![
            spec::app::create(&document, &spec::validation::features::Features::default())
                .expect("it is valid"),
        ]);
        let claims = ["/bank/data", "/bank/wal"].map(|id| {
            let (volume, step) =
                (VolumeKey::first_of_shared(id), VolumeStep::Create { on: self.cluster.agent(0) });
            self.cluster.run(Command::Volume(VolumeCommand { volume, id: 0, step }));
            self.cluster.state.shared_claim(id).expect("it was created").clone()
        });
        let mut last_whole = None;
        for round in 0..4 {
            self.cluster.advance(1_000);
            let at = base::time::Timestamp::from_millis(self.cluster.at);
            let saved = if round > 0 && self.rng.bool() { &claims[..1] } else { &claims[..] };
            last_whole = (saved.len() == claims.len()).then_some(at).or(last_whole);
            self.snapshots.extend(saved.iter().map(|claim| BackupSnapshot {
                id: String::new(),
                subject: BackupSubject::Volume(claim.key()),
                origin: String::new(),
                at,
                bytes: 0,
                saved_at: None,
                misdated: None,
            }));
        }
        let state = &mut self.cluster.state;
        state.begin_recovery(String::new(), None);
        state.begin_rehearsal(DeploymentId(Default::default())).map_err(|reason| reason.to_string())?;
        self.cluster.state = State::restore(state.snapshot()).map_err(|error| error.to_string())?;
        self.cluster.run(Command::Backup(BackupCommand::BeginRound));
        let state = &self.cluster.state;
        let instants =
            claims.map(|claim| Some(state.backup_after_loss(&claim, &self.snapshots, u64::MAX)?.at));
        if instants != [last_whole; 2] {
            return Err(format!("connected volumes return as of {instants:?} instead of {last_whole:?}"));
        }
        let is_running = state.apps.values().any(|entry| !entry.is_removed && entry.app.instances > 0);
        match is_running || !state.due_backups(state.now).is_empty() {
            true => Err("a rehearsal starts an app or writes a backup".to_owned()),
            false => Ok(()),
        }
    }

    fn join(&mut self) {
        self.cluster.run(Command::RegisterAgent {
            id: None,
            info: AgentInfo { version: "simulated".to_owned(), ..info_with_disk() },
        });
    }

    fn take_step(&mut self, retention: Retention) -> Result<(), String> {
        let at = base::time::Timestamp::from_millis(self.cluster.at);
        let Some(subject) = self.cluster.state.due_backups(at).into_iter().flatten().next() else {
            return Ok(());
        };
        let fails = self.rng.u32(..5) == 0;
        let origin = self.epoch.to_string();
        let bytes = u64::from(self.rng.bool()) << 20;
        match subject {
            BackupSubject::Check => self.has_check_failed = fails,
            _ if fails => {}
            BackupSubject::Prune => {
                let expired = retention.expired(&self.snapshots, &origin);
                let recent = if retention.daily > 0 { RECENT_SECONDS } else { 0 };
                for gone in self
                    .snapshots
                    .extract_if(.., |snapshot| expired.contains(&snapshot.id))
                    .collect::<Vec<_>>()
                {
                    let is_replaced = self
                        .snapshots
                        .iter()
                        .any(|kept| kept.subject == gone.subject && kept.at >= gone.at.plus_seconds(recent));
                    if gone.origin != origin || !is_replaced || self.has_check_failed {
                        return Err(format!("{gone:?} was pruned in epoch {origin}"));
                    }
                }
            }
            _ => {
                if subject == BackupSubject::Cluster {
                    self.saved = Some(
                        State::restore(self.cluster.state.snapshot()).map_err(|error| error.to_string())?,
                    );
                }
                self.snapshots.push(BackupSnapshot {
                    id: at.to_string(),
                    subject: subject.clone(),
                    origin,
                    at,
                    bytes,
                    saved_at: None,
                    misdated: None,
                });
            }
        }
        let result = match fails {
            true => BackupResult::Failed { reason: "simulated".into(), is_damage: self.rng.bool() },
            false => BackupResult::Succeeded { began_at: at, bytes },
        };
        self.cluster.run(Command::Backup(BackupCommand::Finish {
            repository: REPOSITORY.into(),
            subject: subject.clone(),
            served: u32::MAX,
            result,
        }));
        if fails || subject >= BackupSubject::Cluster {
            return Ok(());
        }
        if bytes > 0 {
            self.wiped_at.insert(subject.clone(), None);
        } else if let Some(wiped_at) = self.wiped_at.get_mut(&subject) {
            wiped_at.get_or_insert(at);
        }
        let reported =
            self.cluster.state.backups.as_ref().and_then(|all| Some(all.record(&subject).shrunk?.0));
        match self
            .wiped_at
            .get(&subject)
            .map(|since| since.filter(|since| since.plus_seconds(RECENT_SECONDS) > at))
        {
            Some(wiped) if wiped != reported => {
                Err(format!("{subject:?} was wiped at {wiped:?}, but the state says {reported:?}"))
            }
            _ => Ok(()),
        }
    }

    fn lose_cluster(&mut self) -> Result<(), String> {
        let Some(mut state) = self.saved.clone() else { return Ok(()) };
        if self.epoch == 0 && self.rng.u32(..3) == 0 {
            state = self.earliest.clone();
        }
        crate::replay::check(self.restored.clone(), &mut self.cluster)?;
        state.begin_recovery(String::new(), None);
        self.cluster.state = master::backup::restored_state(state);
        self.restored = self.cluster.state.clone();
        self.epoch += 1;
        self.wiped_at.clear();
        self.join();
        Ok(())
    }

    /// Restores at most one volume, forgets what the plan allows, and starts what can start.
    fn recover(&mut self) {
        let state = self.cluster.state.clone();
        let is_saved = |key| self.snapshots.iter().any(|snapshot| snapshot.subject == key);
        if let Some(claim) = state
            .volumes
            .values()
            .find(|claim| state.awaits_backup(claim) && is_saved(BackupSubject::Volume(claim.key())))
        {
            let id = self.rng.u64(1..);
            let end = if self.rng.bool() {
                VolumeStep::Switch
            } else {
                VolumeStep::End { failure: Some("simulated".into()) }
            };
            for step in [
                VolumeStep::Begin { kind: VolumeTransferKind::Restore, to: state.agent_for_restore(claim) },
                VolumeStep::Hold,
                end,
            ] {
                self.cluster.run(Command::Volume(VolumeCommand { volume: claim.key(), id, step }));
            }
        }
        for id in self.cluster.state.recovered_agents() {
            self.cluster.run(Command::ForgetAgent { id });
        }
        let agent =
            self.cluster.state.agents.values().position(|agent| agent.can_hold_trees()).unwrap_or_default();
        for task in self.cluster.place("/db", agent, &[self.rng.u16(31_000..31_005)]) {
            self.cluster.report_state(&task, TaskState::Running);
        }
    }
}
