//! The feature level of the cluster: the newest format of log entries and snapshots that every master reads.
//! A release can have several levels, because clusters also run builds from between two releases.
//! Each master announces its level as a part of its version (`0.3.0+level.4`), since masters of releases
//! before feature levels keep the version too. During an upgrade the leader writes what the oldest master
//! reads, and refuses commands that this master does not know.
//!
//! Whatever differs between levels is a rule with a name, in the list `rules!`. Other files ask for the rule, and do not
//! compare levels with a constant.

use std::fmt;

use mutants::Mutant;

use super::{
    AccessCommand, Command, Deploy, GroupCommand, JobCommand, KillReason, MasterInfo, RefusalReason, State,
};

/// A format of log entries and snapshots. A master that reads one reads all before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeatureLevel(u8);

impl FeatureLevel {
    /// The first format, for clusters of a single master.
    pub const ONE_MASTER: Self = Self(1);
    /// Adds the commands for several masters: version 0.1.
    pub const SEVERAL_MASTERS: Self = Self(2);
    /// Writes definitions as tagged fields ([`spec::app::StoredApp`]): version 0.2.
    pub const STORED_APPS: Self = Self(3);
    /// Writes placements, reports, agents and tasks as tagged fields ([`spec::tagged`]): version 0.3.
    pub const TAGGED_RECORDS: Self = Self(4);
    /// Adds releases that are watched, jobs, drained agents, and fields that Marathon does not have.
    pub const RELEASES: Self = Self(5);
    /// Adds groups of apps as things of their own, jobs with several roles, claims of persistent volumes, certain devices for
    /// tasks, and the CA, tokens, policies and secrets.
    pub const GROUPS: Self = Self(6);
    /// Adds persistent volumes of jobs, and tasks that end without a leader (`stopAfterSeconds`).
    pub const LEVEL_7: Self = Self(7);
    /// Judges definitions by how long their tasks have run, and not by when their end was reported.
    pub const LEVEL_8: Self = Self(8);
    /// Keeps releases from going back to definitions that have never worked, in further cases.
    pub const LEVEL_9: Self = Self(9);
    /// Lets a deployment that a forced change cancels go on with the apps that the change leaves alone, and keeps apps from
    /// going back to definitions that have failed.
    pub const LEVEL_10: Self = Self(10);
    /// Keeps apps from going back to definitions that never had all their tasks, and from losing tasks when they go back.
    pub const LEVEL_11: Self = Self(11);
    /// Keeps a client from pushing all entries of others out of the audit log, new failures from seeming old, the agents of a
    /// stolen key from taking all memory, apps without `disk` out of groups that limit it, separate outages of an app apart,
    /// deleted apps out of names that others have got, and tasks that take long to end from keeping others away.
    pub const LEVEL_12: Self = Self(12);
    /// Adds the Docker networks that the policy of a group allows; keeps tasks that take long to end after a scale-down from
    /// holding up others, one bad agent from stopping releases, and containers from changing mounts.
    pub const LEVEL_13: Self = Self(13);
    /// Lets apps with persistent volumes change `disk` where their group limits it.
    pub const LEVEL_14: Self = Self(14);
    /// Applies the policy and the limits of a group to an app or a job with its id, counts persistent volumes in limits, and ends
    /// join tokens with their CA.
    pub const LEVEL_15: Self = Self(15);
    /// All that version 0.4 adds.
    pub const LEVEL_16: Self = Self(16);
    /// The newest level that this version reads.
    pub const NEWEST: Self = Self::LEVEL_16;

    /// Returns the level with this number, if this version reads it.
    pub(crate) fn from_number(number: u16) -> Option<Self> {
        let level = u8::try_from(number).ok().map(Self)?;
        (Self::ONE_MASTER..=Self::NEWEST).contains(&level).then_some(level)
    }

    /// Returns the number that log entries and snapshots begin with.
    pub fn number(self) -> u8 {
        self.0
    }

    /// Returns the level that a master announces with its version. Releases before 0.3 announce none; their
    /// level follows from the version number.
    fn announced(version: &str) -> Self {
        if let Some(level) = version.split_once(ANNOUNCED).and_then(|(_, level)| level.parse().ok()) {
            return Self(level);
        }
        let mut numbers = version.split('.').map(str::parse);
        match (numbers.next(), numbers.next()) {
            (Some(Ok(major)), Some(Ok(minor))) if (major, minor) >= (0, 2) => Self::STORED_APPS,
            _ => Self::SEVERAL_MASTERS,
        }
    }
}

/// Defines a method for each rule, which returns whether the rule holds at a level: at the one under which it is listed, and
/// at all later ones. Masters of earlier levels do not know the rule. While there is one, no master follows it, because all
/// must reach the same state.
macro_rules! rules {
    ($($level:ident { $($(#[$comment:meta])+ $visible:vis fn $rule:ident;)+ })+) => {
        impl FeatureLevel {
            $($($(#[$comment])+ $visible fn $rule(self) -> bool {
                self >= Self::$level
            })+)+
        }
    };
}

rules! {
    STORED_APPS {
        /// Definitions of apps are written as tagged fields ([`spec::app::StoredApp`]), and not as JSON.
        pub(crate) fn packs_definitions;
    }

    TAGGED_RECORDS {
        /// Placements, reports, agents and tasks are written as tagged fields.
        pub(crate) fn has_tagged_records;
        /// Fewer old versions are kept of an app whose definition is large.
        pub(crate) fn limits_bytes_of_versions;
    }

    RELEASES {
        /// A log entry has the level of the cluster as its format, so that no program reads one whose rules it does not know.
        /// At earlier levels it has the lowest format that can express it.
        pub(crate) fn marks_entries;
        /// Apps and deployments in snapshots are written as tagged fields.
        pub(crate) fn has_tagged_apps;
        /// Snapshots have fields that those of earlier levels lack.
        pub(crate) fn adds_fields_to_snapshots;
        /// Deployments have releases, whose new tasks are watched, and apps have a stable definition.
        pub(crate) fn has_releases;
        /// A change that returns to the configuration of outdated tasks keeps these.
        pub(crate) fn keeps_returning_tasks;
        /// The number of deployments is limited only for changes that create apps, and those that a failure has stopped do
        /// not count.
        pub(crate) fn limits_deployments_of_new_apps;
        /// An app gets no service ports when all are in use. At earlier levels it is refused.
        pub(crate) fn accepts_apps_without_service_ports;
        /// The maximum of a launch delay counts from the end of the delay, and not from the failure. There is a shortest
        /// delay, and one after failed health checks.
        pub(crate) fn delays_launches_as_documented;
        /// Tasks that clients use leave DNS before they end.
        pub fn delays_kills;
        /// Tasks of unresponsive agents leave the names that they share with others.
        pub fn withdraws_names;
        /// Agents keep whether they are cordoned or drained, and whether the names of their tasks are withdrawn.
        pub(crate) fn keeps_status_of_agents;
        /// Agents say which ports outside of their range tasks may ask for by number.
        pub fn has_fixed_ports;
        /// A task may have the same host port once for TCP and once for UDP.
        pub(crate) fn shares_ports_between_protocols;
        /// An app keeps several failures, and not only the last one that Marathon shows.
        pub(crate) fn keeps_failures;
        /// Reports say how a task has exited.
        pub(crate) fn reports_exits;
        /// A task keeps what its agent says about its launch.
        pub(crate) fn keeps_launch_progress;
    }

    GROUPS {
        /// Groups of apps are things of their own: they have properties, stay when they are empty, and their earlier versions
        /// are kept. At earlier levels there are only those that the ids of the apps imply.
        pub fn has_groups;
        /// There are a CA, join tokens, access tokens, policies, secrets and the audit log, and changes name their client.
        pub fn has_access_control;
        /// No master joins that would take the cluster back to a lower level.
        pub(crate) fn refuses_older_masters;
        /// Snapshots have the definition of a job once for all its runs.
        pub(crate) fn shares_definitions_of_runs;
        /// Tasks of apps with persistent volumes have claims of these.
        pub(crate) fn has_volume_claims;
        /// Tasks get certain devices of their agents. At earlier levels only GPUs are counted.
        pub(crate) fn assigns_devices;
        /// Agents have a role, a key and a list of devices.
        pub fn has_roles_of_agents;
        /// The version of an agent names its protocol, if that is older than the one of the masters. At earlier levels such
        /// an agent is taken for one that knows no runs.
        pub fn names_older_protocols;
        /// A change may lead to a limited number of dependencies, and follows none if it adds none.
        pub(crate) fn limits_followed_dependencies;
        /// A definition that changes during its first deployment is stable only if a task serves by it.
        pub(crate) fn judges_first_definitions;
        /// Failures of an app are counted by kind. At earlier levels only those are counted that used up their memory.
        pub(crate) fn counts_failures_by_kind;
        /// An app counts how often its tasks were started again.
        pub(crate) fn counts_restarts;
        /// Reports and apps count the processes that were killed for memory, also those of tasks that go on.
        pub(crate) fn counts_memory_kills;
    }

    LEVEL_7 {
        /// A definition is stable only when a task of it has served for as long as new tasks are watched. At earlier levels
        /// it is enough that a task serves, or that its deployment is complete.
        pub(crate) fn judges_stable_by_service;
        /// The state has the versions of an app that were the stable one before.
        pub(crate) fn keeps_earlier_stable;
        /// New tasks are watched only if the app has a stable definition to go back to.
        pub(crate) fn watches_only_beside_stable;
        /// A release with fewer instances keeps the surplus until new tasks have served.
        pub(crate) fn keeps_surplus_tasks;
        /// A release stops if its image cannot be pulled before an old task has ended.
        pub fn stops_for_missing_images;
        /// Tasks of drained agents move also while the deployment of their app cannot go on.
        pub fn migrates_during_stops;
        /// A check without a new result keeps its last one, and a task with checks has the time at which it began to serve.
        pub(crate) fn keeps_check_results;
        /// Tasks that a silent agent has not confirmed are taken back.
        pub fn takes_back_unconfirmed_tasks;
        /// Tasks can end without a leader (`stopAfterSeconds`).
        pub(crate) fn has_stop_times;
        /// Tasks that fail together count once for the launch delay, which has the time of the first of the failures in a
        /// row.
        pub fn counts_joint_failures_once;
        /// The state has the time since which the names of a silent agent are withdrawn.
        pub(crate) fn keeps_time_of_withdrawal;
        /// No task with persistent volumes or secrets gets a place on an agent that does not know these.
        pub(crate) fn checks_protocols_of_agents;
        /// No app gets an external volume that another one has for itself.
        pub(crate) fn checks_external_volumes;
        /// An app with persistent volumes may change in any way until its first task has a place.
        pub(crate) fn frees_unplaced_apps;
        /// Volumes have data if their task has exited, also if it was never reported running.
        pub(crate) fn keeps_data_of_short_tasks;
        /// A change of an app that was removed meanwhile is computed again. At earlier levels it is refused, which the audit
        /// log records.
        pub(crate) fn computes_again_after_removals;
        /// Masters know the group that the token of a client is for: what clients apply under one name is kept apart by it,
        /// and refusals name nothing outside of it.
        pub(crate) fn has_groups_of_tokens;
        /// Policies judge Docker parameters by what their app asks for, and networks that belong to other containers.
        pub(crate) fn judges_containers;
        /// Policies judge deployments that clients revert.
        pub(crate) fn judges_reverts;
        /// Limits of groups count what releases go back to.
        pub(crate) fn counts_reverts;
        /// Limits of groups count all active runs of a job, and the memory that tasks may use. At earlier levels they count one
        /// run of each job, and the memory that tasks reserve.
        pub(crate) fn counts_actual_use;
        /// A change of a job can name the definition that it expects.
        pub fn compares_jobs;
        /// A schedule with the same times is no new one, whatever else has changed in it.
        pub(crate) fn compares_times_of_schedules;
        /// Runs of a removed job do not hold up a new job with its id.
        pub(crate) fn separates_removed_jobs;
        /// A run that was not started in time says what it has waited for.
        pub(crate) fn explains_missed_starts;
        /// Tasks of runs that were dropped start again. At earlier levels they have failed.
        pub(crate) fn restarts_dropped_tasks;
        /// An attempt says why the masters have ended its task to start it again.
        pub(crate) fn explains_restarts;
        /// A run whose end was decided before it is stopped keeps that end. At earlier levels only a run with roles that has
        /// succeeded keeps it.
        pub(crate) fn keeps_decided_ends;
    }

    LEVEL_8 {
        /// The time for which a task has served ends when the task fails. At level 7 it ends when the failure is reported,
        /// which agents do late when they were cut off.
        pub(crate) fn counts_service_until_end;
    }

    LEVEL_9 {
        /// A definition is not fully deployed while one of its tasks is being ended to start again. At earlier levels such tasks
        /// count as if they had served.
        pub(crate) fn judges_restarting_tasks;
        /// A definition whose first deployment was cancelled is stable only if a task has served by it. At earlier levels it is
        /// enough that a task had found a place.
        pub(crate) fn judges_cancelled_definitions;
        /// After a failure, apps whose step was complete also go back to their stable definition from before the deployment. At
        /// earlier levels they go back to the definition that the deployment has replaced, which may have failed.
        pub(crate) fn reverts_complete_steps_to_stable;
    }

    LEVEL_10 {
        /// The remainder of a deployment goes on as a deployment of its own when a forced change of other apps cancels it. At
        /// earlier levels the apps of the remainder keep their new definition, and their old tasks until these end.
        pub(crate) fn continues_cancelled_deployments;
        /// The revert of a deployment that no failure has stopped restores definitions that have worked. If the deployment
        /// reverts another one itself, it goes on instead. At earlier levels the definitions that the deployment has replaced
        /// are restored, also if they had failed.
        pub(crate) fn reverts_to_working_definitions;
        /// New tasks are watched also if they replace tasks that are still starting from the stable definition. At earlier levels
        /// one of the old tasks has to serve.
        pub(crate) fn watches_beside_starting_tasks;
        /// An app keeps which versions had recovered from failures when they were replaced.
        pub(crate) fn keeps_recovered_versions;
    }

    LEVEL_11 {
        /// An app keeps which version was replaced during its first deployment, before it had all its tasks. At earlier levels
        /// such a version is as good as one that was fully deployed.
        pub(crate) fn keeps_partial_versions;
        /// A client makes its jobs depend only on those that its token is for, and a refusal names no others.
        pub(crate) fn judges_dependencies_of_jobs;
        /// The audit log has no secrets of the addresses that a refusal names.
        pub(crate) fn hides_addresses_in_audit_log;
        /// A run that lacks a place keeps the instances that have started, if its job forbids a second start. At earlier levels
        /// they start again.
        pub(crate) fn keeps_started_instances;
        /// An empty group of a document gives way to an app of the document with its id, also if the app exists. At earlier
        /// levels such a document is refused when it is sent again.
        pub(crate) fn prefers_existing_apps_to_groups;
        /// A run without roles starts again without a failure when an agent without a leader has ended its task, as one with
        /// roles does. At earlier levels that is a failure.
        pub(crate) fn repeats_attempts_ended_by_agents;
        /// After a failure apps go back to the same definitions as when a person takes a deployment back before it fails: to
        /// definitions that have worked, with the number of instances that the app was scaled to. At earlier levels they go
        /// back to the stable definitions, also if the tasks of these fail.
        pub(crate) fn judges_definitions_after_failures;
        /// Clients whose tokens are for one group cannot take all of a limit that other groups share
        /// ([`super::SharedLimit`]). At earlier levels the first client to ask gets all.
        pub(crate) fn keeps_shares_for_others;
    }

    LEVEL_12 {
        /// A client that has half of the entries of the audit log pushes out its own ones, and refused requests push out no
        /// changes. At earlier levels the oldest entry always goes first, and refused changes count as changes.
        pub(crate) fn shares_audit_log;
        /// No task has ended before it was started, or placed if it never was. At earlier levels the end has the time of the
        /// agent's clock, which may be behind by hours.
        pub(crate) fn bounds_times_of_ends;
        /// Agents with one key are limited when they are registered. At earlier levels only the leader limits them, when they
        /// connect, so that many can register at the same moment.
        pub(crate) fn limits_agents_of_keys;
        /// Agents whose key is revoked are forgotten if they have neither tasks nor data. At earlier levels they stay lost until
        /// a person removes each of them.
        pub(crate) fn forgets_revoked_agents;
        /// Apps and jobs have to name `disk` where a group limits it. At earlier levels they count as if they used none.
        pub(crate) fn requires_disk_under_limits;
        /// The refusal of an app below another one names both. At earlier levels the audit log has only Marathon's message.
        pub(crate) fn names_apps_of_refused_ids;
        /// An app keeps until when a task had served again after failures. At earlier levels what fails later belongs to the same
        /// outage.
        pub(crate) fn separates_outages;
        /// The revert of a deployment is refused if it would bring an app back whose DNS name another group has got meanwhile. At
        /// earlier levels both apps answer under this name.
        pub(crate) fn judges_names_after_reverts;
        /// A release is over when only the end of old tasks is outstanding: new tasks that fail then are replaced as at other
        /// times. At earlier levels their failure stops the deployment.
        pub(crate) fn ends_releases_before_old_tasks;
        /// Missing tasks of a paused app start beside old ones that are being ended, as far as `upgradeStrategy` allows. At earlier
        /// levels they wait for the end of these.
        pub(crate) fn starts_beside_ending_tasks;
    }

    LEVEL_13 {
        /// Missing tasks of an app start beside surplus ones that are being ended, if `upgradeStrategy` allows more than
        /// `instances`. At earlier levels they wait for the end of these.
        pub(crate) fn starts_beside_surplus_tasks;
        /// A release goes on if new tasks fail on one agent only, and others are available elsewhere. At earlier levels the first
        /// failure of a new task stops it.
        pub(crate) fn tolerates_failures_on_one_agent;
        /// A `tmpfs` with options that change other mounts needs the right to be privileged, and very many log files need
        /// `log-opt` in the policy. At earlier levels only agents refuse them.
        pub(crate) fn judges_mounts_and_log_files;
    }

    LEVEL_14 {
        /// An app with persistent volumes may change `disk` where a group limits the disk, and the claim of each instance follows with
        /// its next task. At earlier levels one without `disk` cannot be changed at all there: the limit requires that field, and the
        /// resources of such an app may not change.
        pub(crate) fn lets_resident_apps_change_disk;
    }

    LEVEL_15 {
        /// The policy and the limits of the group `/shop` also hold for the app `/shop` and the job `shop`, which a token for that
        /// group may create. At earlier levels only the policy holds, and only for the job.
        pub(crate) fn judges_ids_of_groups;
        /// Limits of groups count the size of persistent volumes as disk. At earlier levels they count only `disk`.
        pub(crate) fn counts_persistent_volumes;
        /// A new CA removes all join tokens. At earlier levels they work until they expire, and lead to the new CA.
        pub(crate) fn ends_tokens_with_their_ca;
    }

    LEVEL_16 {
        /// A version of an app records the image that its first task ran, and later tasks get the same one. Releases
        /// wait for the `HEALTHCHECK` of an image.
        pub(crate) fn pins_images;
        /// Apps with persistent volumes may change their CPU, memory, disk and the size of the volumes. Their claims follow.
        pub(crate) fn resizes_resident_apps;
        /// A job records the scheduled starts that did not happen.
        pub fn counts_skipped_starts;
        /// Runs can be attached. At earlier levels a client that asks for that gets an ordinary run.
        pub fn has_attached_runs;
    }
}

/// Separates the version of the program from its level.
const ANNOUNCED: &str = "+level.";

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl MasterInfo {
    /// Returns the version that masters of this program announce, with the level that they read.
    pub fn own_version() -> String {
        format!("{}{ANNOUNCED}{}", env!("CARGO_PKG_VERSION"), FeatureLevel::NEWEST)
    }

    /// Returns the level that this master reads.
    pub fn feature_level(&self) -> FeatureLevel {
        FeatureLevel::announced(&self.version)
    }
}

impl State {
    /// Returns the newest level that all masters read, those that are down included.
    pub fn feature_level(&self) -> FeatureLevel {
        if mutants::is_enabled(Mutant::IgnoreOldMasters) {
            return FeatureLevel::NEWEST;
        }
        self.masters.feature_level()
    }

    /// Checks that a master which wants to join reads what all others read. Otherwise it would take the cluster back to
    /// a lower level.
    pub fn check_level_of(&self, info: &MasterInfo) -> Result<(), RefusalReason> {
        let (cluster, reads) = (self.feature_level(), info.feature_level());
        if reads >= cluster {
            return Ok(());
        }
        Err(RefusalReason::OldMaster { cluster, version: info.version.clone(), reads })
    }
}

impl Command {
    /// Returns the lowest level at which masters know this command. A new kind of command raises
    /// [`FeatureLevel::NEWEST`] and gets that level here; the leader refuses the command until all masters
    /// read it.
    pub fn feature_level(&self) -> FeatureLevel {
        match self {
            Command::AddMaster { .. } | Command::SetMaster { .. } | Command::RemoveMaster { .. } => {
                FeatureLevel::SEVERAL_MASTERS
            }
            Command::EndWatch { .. } | Command::RetryDeployment { .. } | Command::PromoteCanaries { .. } => {
                FeatureLevel::RELEASES
            }
            Command::Job(command) => match command {
                JobCommand::Create { job } | JobCommand::Update { job, .. }
                    if job.has_persistent_volumes() || job.run.restart.stop_after_seconds.is_some() =>
                {
                    FeatureLevel::LEVEL_7
                }
                JobCommand::Create { job } | JobCommand::Update { job, .. } if job.needs_roles() => {
                    FeatureLevel::GROUPS
                }
                JobCommand::Place(placements)
                    if placements.iter().any(|placement| !placement.devices.is_empty()) =>
                {
                    FeatureLevel::GROUPS
                }
                JobCommand::StartAttached { .. } => FeatureLevel::LEVEL_16,
                JobCommand::PlaceGang(_) | JobCommand::ContinueGang { .. } | JobCommand::EvictGang { .. } => {
                    FeatureLevel::GROUPS
                }
                JobCommand::Miss { .. } => FeatureLevel::LEVEL_16,
                _ => FeatureLevel::RELEASES,
            },
            Command::ForgetVolumes { .. } | Command::Trust(_) => FeatureLevel::GROUPS,
            Command::Access(AccessCommand::SetPolicy { policy: Some(policy), .. })
                if policy.policy.networks.is_some() =>
            {
                FeatureLevel::LEVEL_13
            }
            Command::Access(_) => FeatureLevel::GROUPS,
            Command::FromClient(request) => request.command.feature_level().max(FeatureLevel::GROUPS),
            Command::RegisterAgent { info, .. }
                if !info.role.is_empty() || info.key.is_some() || !info.devices.is_empty() =>
            {
                FeatureLevel::GROUPS
            }
            Command::RegisterAgent { info, .. } if !info.fixed_ports.is_empty() => FeatureLevel::RELEASES,
            Command::Deploy(deploy) if sets_image_check(deploy) => FeatureLevel::LEVEL_16,
            Command::Group(GroupCommand::Deploy(change)) if sets_image_check(&change.deploy) => {
                FeatureLevel::LEVEL_16
            }
            Command::Deploy(deploy) if ends_tasks_without_leader(deploy) => FeatureLevel::LEVEL_7,
            Command::Deploy(deploy) if deploy.put.iter().any(|put| put.app.0.has_run_extensions()) => {
                FeatureLevel::GROUPS
            }
            Command::Place(placements)
                if placements.iter().any(|placement| !placement.devices.is_empty()) =>
            {
                FeatureLevel::GROUPS
            }
            Command::Deploy(deploy) if deploy.put.iter().any(|put| put.app.0.has_extensions()) => {
                FeatureLevel::RELEASES
            }
            Command::DelayKill { .. }
            | Command::WithdrawNames { .. }
            | Command::SetScheduling { .. }
            | Command::KillTasks { reason: KillReason::Drained, .. }
            | Command::Decommission { reason: KillReason::Drained, .. } => FeatureLevel::RELEASES,
            Command::KillTasks { reason: KillReason::Unconfirmed, .. } => FeatureLevel::LEVEL_7,
            Command::Group(GroupCommand::Deploy(change)) if ends_tasks_without_leader(&change.deploy) => {
                FeatureLevel::LEVEL_7
            }
            Command::Group(_) => FeatureLevel::GROUPS,
            Command::ChangeJob { .. } | Command::FailRelease { .. } => FeatureLevel::LEVEL_7,
            _ => FeatureLevel::ONE_MASTER,
        }
    }
}

/// Whether one of the apps has `stopAfterSeconds`, with which masters of earlier levels do not read its definition.
fn ends_tasks_without_leader(deploy: &Deploy) -> bool {
    deploy.put.iter().any(|put| put.app.0.stop_after_millis().is_some())
}

/// Whether one of the apps has `imageHealthCheck`, which masters of earlier levels would lose.
fn sets_image_check(deploy: &Deploy) -> bool {
    deploy.put.iter().any(|put| put.app.0.upgrade_strategy.release.image_health_check.is_some())
}

#[cfg(test)]
mod tests {
    use spec::ids::MasterId;
    use spec::time::Timestamp;
    use uuid::Uuid;

    use super::*;
    use crate::model::{CommandEntry, Outcome};
    use crate::testing::master_fixture;

    #[test]
    fn the_feature_level_is_read_from_the_version() {
        for (version, level) in [
            ("0.1.0", 2),
            ("0.1.99", 2),
            ("0.2.0", 3),
            ("0.2.0-rc1", 3),
            ("0.10.3", 3),
            ("1.0.0", 3),
            ("", 2),
            ("7", 2),
            ("new", 2),
            ("0.3.0+level.4", 4),
            ("0.4.0-rc1+level.17", 17),
            ("0.3.0+level.x", 3),
        ] {
            assert_eq!(FeatureLevel::announced(version), FeatureLevel(level), "{version}");
        }
        assert_eq!(FeatureLevel::announced(&MasterInfo::own_version()), FeatureLevel::NEWEST);
    }

    #[test]
    fn the_lowest_feature_level_of_all_masters_applies() {
        let of = |versions: &[&str]| {
            let mut state = State::default();
            for (id, version) in (1..).zip(versions) {
                let mut entry = master_fixture::entry(id, "m");
                entry.info.version = (*version).to_owned();
                state.masters.insert(entry.id, entry.into());
            }
            state.feature_level()
        };
        assert_eq!(of(&[]), FeatureLevel::NEWEST);
        assert_eq!(of(&["0.3.0+level.4", "0.2.0", "0.3.0+level.4"]), FeatureLevel::STORED_APPS);
        assert_eq!(of(&["0.2.0", "0.1.0"]), FeatureLevel::SEVERAL_MASTERS);
        assert_eq!(of(&["0.9.0+level.99"]), FeatureLevel::NEWEST, "this version writes no other");
    }

    #[test]
    fn the_feature_level_rises_when_the_oldest_master_is_removed() {
        let mut state = State::default();
        for (id, version) in [(1, MasterInfo::own_version()), (2, "0.3.0+level.4".to_owned())] {
            let mut entry = master_fixture::entry(id, "m");
            entry.info.version = version;
            state.masters.insert(entry.id, entry.into());
        }
        assert_eq!(state.feature_level(), FeatureLevel::TAGGED_RECORDS);
        state.masters.remove(&MasterId(2));
        assert_eq!(state.feature_level(), FeatureLevel::NEWEST);
    }

    /// The leader checks this too, but the last old master may be upgraded before the command is applied.
    #[test]
    fn a_master_that_would_lower_the_feature_level_is_not_added() {
        for (known, joining, is_added) in [
            (Some("0.3.0+level.6"), "0.2.0", false),
            (Some("0.3.0+level.6"), "0.3.0+level.5", false),
            (Some("0.3.0+level.6"), "0.3.0+level.6", true),
            // Masters of earlier versions add it, and all must agree.
            (Some("0.3.0+level.5"), "0.2.0", true),
            (None, "0.2.0", true),
        ] {
            let mut state = State::default();
            if let Some(version) = known {
                let mut entry = master_fixture::entry(1, "m1");
                entry.info.version = version.to_owned();
                state.masters.insert(entry.id, entry.into());
            }
            let before = state.masters.clone();
            let info = MasterInfo { version: joining.to_owned(), ..master_fixture::info("m2") };
            let commands = vec![Command::AddMaster { info, ticket: Uuid::from_u128(9) }];
            let (outcomes, _) = state.apply(1, CommandEntry { at: Timestamp::default(), seed: 1, commands });
            assert_eq!(matches!(outcomes[0], Outcome::MasterAdded { .. }), is_added, "{known:?} {joining}");
            assert_eq!(state.masters != before, is_added);
        }
    }
}
