//! Admits commands to the replicated log. Their size is only known once a handler has computed them.

use std::sync::Arc;
use std::time::Duration;

use master::context::{CommandError, MasterContext};
use master::replication::batching::COMMAND_BYTES_MAX;
use spec::app::App;
use state::{Command, Deploy, Deployment, GroupCommand, GroupRequest, Outcome, PutApp, Requester, State};
use tokio::time::{Instant, timeout_at};

use super::fair_queue::{FairQueue, FairQueueLimits, QueueClient, WorkKind};
use crate::limits::LARGE_CHANGES_WAITING_MAX;
use crate::requests::request::SMALL_BYTES_MAX;

/// Large changes that are in the replicated log at once. All other changes, and all reads that the leader confirms, wait for
/// those before them.
const LARGE_CHANGES: FairQueueLimits =
    FairQueueLimits { at_once: 2, pause_factor: 0, waiting_max: LARGE_CHANGES_WAITING_MAX };

/// Number of apps from which a change counts as large, however short its command is.
const MANY_APPS: usize = 100;

/// Time that a large change has left for the replicated log when it gets a slot.
const LOG_TIME_MIN: Duration = Duration::from_secs(3);

/// The queue in which large changes wait for a free slot.
#[derive(Clone, Debug)]
pub(crate) struct LargeChanges(Arc<FairQueue>);

impl Default for LargeChanges {
    fn default() -> Self {
        Self(FairQueue::new(LARGE_CHANGES))
    }
}

impl LargeChanges {
    /// Proposes the command of a client, and waits for its outcome until `deadline`. A large command first waits for
    /// a free slot. A command that is far too large for the log is refused at once: short definitions that change many large apps
    /// could otherwise fill the memory while they wait, and hold up all changes while they are encoded. While disks of masters are
    /// nearly full, a large command is only accepted if it scales or removes something: the log would fill them.
    pub async fn propose(
        &self,
        master: &Arc<MasterContext>,
        command: Command,
        by: Option<&Requester>,
        deadline: Instant,
    ) -> Result<Outcome, CommandError> {
        let large = large_bytes(&command);
        // The log leaves out defaults, so it may hold a command that is a little larger here.
        if let Some(bytes) = large.filter(|bytes| *bytes > 4 * COMMAND_BYTES_MAX) {
            return Err(CommandError::TooLarge { bytes, limit: COMMAND_BYTES_MAX });
        }
        if large.is_some()
            && let Some(masters) = master.disks.scarce()
            && !only_scales(&master.state(), &command)
        {
            return Err(CommandError::DiskScarce { masters });
        }
        let is_large = large.is_some() || changes_many_apps(&master.state(), &command);
        let by = by.filter(|_| is_large);
        let Some((by, address)) = by.and_then(|by| Some((by, by.address?))) else {
            let proposed = timeout_at(deadline, master.propose(command)).await;
            return proposed.unwrap_or(Err(CommandError::OutcomeUnknown));
        };
        let client = QueueClient::new(address, Some(by.name.clone()));
        // Nothing is in the log before the change has a slot, so the client may try again.
        let slot = self.0.acquire(&client, WorkKind::Request);
        let slot =
            timeout_at(deadline - LOG_TIME_MIN, slot).await.ok().flatten().ok_or(CommandError::Busy)?;
        let master = master.clone();
        // A task of its own, since the command is in the log also if its client has gone.
        let proposed = system::tasks::spawn(slot.wait_for(async move { master.propose(command).await }));
        let proposed = timeout_at(deadline, proposed).await.ok().and_then(Result::ok);
        proposed.unwrap_or(Err(CommandError::OutcomeUnknown))
    }
}

/// Returns the encoded size of a command that takes long to replicate and to apply, because it has large definitions or names
/// many tasks; `None` for all others.
fn large_bytes(command: &Command) -> Option<usize> {
    // Most changes are of one app with a short definition. Its size in memory is found sooner than that of the command.
    if let Command::Group(GroupCommand::Deploy(change)) = command.change()
        && change.request == GroupRequest::Apps
        && change.parts == state::ReleaseParts::default()
        && let Deploy { put, remove, restart, kill, .. } = &change.deploy
        && let [PutApp { app, .. }] = &put[..]
        && remove.len() + restart.len() + kill.len() == 0
        && app.0.memory_bytes() < SMALL_BYTES_MAX / 2
    {
        return None;
    }
    command.size().filter(|bytes| *bytes > SMALL_BYTES_MAX)
}

/// Whether a command writes no definition, policy or secret, apart from those of apps that get another number of instances.
fn only_scales(state: &State, command: &Command) -> bool {
    let is_scaled = |put: &PutApp| {
        let Some(entry) = state.app(&put.app.0.id) else { return false };
        let App { version, version_info, instances, .. } = *entry.app;
        instances != put.app.0.instances
            && App { version, version_info, instances, ..App::clone(&put.app.0) } == *entry.app
    };
    !matches!(command.change(), Command::Access(_)) && command.put_apps().iter().all(is_scaled)
}

/// Returns whether a command, which may be short, changes many apps: those of a group, or of a deployment that it ends.
fn changes_many_apps(state: &State, command: &Command) -> bool {
    let is_large = |deployment: Option<&Arc<Deployment>>| {
        deployment.is_some_and(|deployment| deployment.originals.len() >= MANY_APPS)
    };
    match command.change() {
        Command::Group(GroupCommand::Deploy(change)) => {
            let group = match &change.request {
                GroupRequest::Scale { group, .. }
                | GroupRequest::RollBack { group, .. }
                | GroupRequest::Remove { group } => Some(group),
                GroupRequest::Put(groups) => groups.first().map(|group| &group.id),
                GroupRequest::Apps
                | GroupRequest::KeepImages
                | GroupRequest::ReturnApps
                | GroupRequest::Create(_)
                | GroupRequest::Apply { .. } => None,
            };
            let Deploy { force, put, remove, restart, .. } = &change.deploy;
            let mut apps = put.iter().map(|put| &put.app.0.id).chain(remove).chain(restart);
            group.is_some_and(|group| state.apps_below(group.as_str()).nth(MANY_APPS - 1).is_some())
                || *force && apps.any(|app| is_large(state.deployment_of(app)))
        }
        Command::CancelDeployment { id }
        | Command::RevertDeployment { id, .. }
        | Command::TakeBackDeployment { id, .. } => is_large(state.deployments.get(id)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::Request;
    use base::ids::{AgentId, AppId, DeploymentId, GroupId};
    use serde_json::json;
    use spec::app::StoredApp;
    use spec::validation::features::Features;
    use state::testing::fixture;
    use state::{Expect, GroupDeploy};
    use uuid::Uuid;
    use views::request::principal::Principal;

    use super::*;
    use crate::access::RestrictedCluster;
    use crate::requests::request::ApiRequest;
    use crate::tests::{options, others_wait, soon};

    #[test]
    fn a_change_is_large_if_it_has_a_long_definition_or_many_ids() {
        let change = |cmd_bytes: usize, removed: usize| {
            let document = json!({"id": "/a", "cmd": "x".repeat(cmd_bytes)});
            let app = spec::app::create(&document, &Features::default()).unwrap();
            let put = vec![PutApp { app: StoredApp(Arc::new(app)), expect: Expect::Absent }];
            let remove = vec![AppId::parse("/b").unwrap(); removed];
            Command::Deploy(Deploy { put, remove, ..Deploy::new(DeploymentId(Uuid::nil())) })
        };
        for (cmd_bytes, removed, expected) in [
            (10, 0, false),
            (SMALL_BYTES_MAX / 4, 0, false),
            (SMALL_BYTES_MAX - 500, 0, false),
            (SMALL_BYTES_MAX, 0, true),
            (10, SMALL_BYTES_MAX, true),
        ] {
            assert_eq!(large_bytes(&change(cmd_bytes, removed)).is_some(), expected, "{cmd_bytes} {removed}");
        }
    }

    #[test]
    fn a_short_change_of_a_group_with_many_apps_is_large() {
        let mut state = State::default();
        let many = (0..MANY_APPS).map(|number| format!("/many/a{number}"));
        for path in many.chain(["/few/a".to_owned()]) {
            fixture::add_app(&mut state, fixture::app(&path, json!({})));
        }
        for (path, expected) in [("/many", true), ("/few", false), ("/", true)] {
            let group = GroupId::parse(path).unwrap();
            let request = GroupRequest::Remove { group: group.clone() };
            let deploy = Deploy::new(DeploymentId(Uuid::nil()));
            let change = GroupDeploy {
                parts: Default::default(),
                deploy,
                request,
                address: group,
                if_match: None,
                release: None,
            };
            let command = Command::Group(GroupCommand::Deploy(Box::new(change)));
            assert_eq!(changes_many_apps(&state, &command), expected, "{path}");
        }
    }

    #[tokio::test]
    async fn a_large_change_waits_until_others_are_applied_and_a_small_one_does_not() {
        let (master, mut receivers) = MasterContext::new(options());
        let (request, _) = ApiRequest::new(Request::new(Body::empty()));
        let cluster = RestrictedCluster::own(master).of(&Principal::local(), &request);
        let command = |size: usize| Command::ForgetAgent { id: AgentId::new("x".repeat(size)) };
        let propose = |size: usize| {
            let (cluster, command) = (cluster.clone(), command(size));
            let deadline = Instant::now() + Duration::from_secs(60);
            tokio::spawn(async move { cluster.propose(command, deadline).await })
        };
        let _waiting: Vec<_> = (0..=LARGE_CHANGES.at_once).map(|_| propose(SMALL_BYTES_MAX)).collect();
        let mut in_log = Vec::new();
        for _ in 0..LARGE_CHANGES.at_once {
            in_log.push(soon(receivers.commands.recv()).await.unwrap());
        }
        others_wait().await;
        assert!(receivers.commands.try_recv().is_err());
        let late = cluster.propose(command(SMALL_BYTES_MAX), Instant::now()).await;
        assert_eq!(late, Err(CommandError::Busy), "it is not in the log, so the client may try again");
        let _small = propose(1);
        assert_eq!(large_bytes(&soon(receivers.commands.recv()).await.unwrap().command), None);
        in_log.pop().unwrap().outcome_sender.send(Ok(Outcome::Done)).unwrap();
        assert!(large_bytes(&soon(receivers.commands.recv()).await.unwrap().command).is_some());
    }

    #[tokio::test]
    async fn a_change_that_no_log_entry_holds_is_refused_before_it_waits() {
        let (master, mut receivers) = MasterContext::new(options());
        let (request, _) = ApiRequest::new(Request::new(Body::empty()));
        let cluster = RestrictedCluster::own(master).of(&Principal::local(), &request);
        let command = Command::ForgetAgent { id: AgentId::new("x".repeat(4 * COMMAND_BYTES_MAX)) };
        let refused = cluster.propose(command, Instant::now()).await;
        assert!(matches!(refused, Err(CommandError::TooLarge { .. })), "{refused:?}");
        assert!(receivers.commands.try_recv().is_err());
    }
}
