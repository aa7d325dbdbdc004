//! The table of all routes and their operations.

mod accounting;
mod administration;
mod archived_logs;
mod backups;
mod cluster;
mod data;
mod maintenance;
mod notifications;
mod served_requests;
mod web;
mod workloads;

use spec::job;
use spec::validation::field::Field;
use spec::validation::field::FieldKind::{Choice, Flag, Integer, Text};
use state::AccessRole::{Admin, Deploy, Operate, View};
use state::{AccessCommand, AccessRole, SchedulingChange, TrustCommand};
use ui::PageRoute;

use super::Consistency::{Barrier, Leader, LeaderBarrier, Local, Log, OwnCopy, Redirected};
use super::Precondition::{DryRun, IfMatch, IfNoneMatch};
use super::description::Topic::{
    Agents, Apps, Certificates, Deployments, Groups, Jobs, Masters, Network, Other, Pods, Rights, Routes,
    Status, Tasks, Uploads, Volumes, WebUi,
};
use super::parameters::{
    COMMIT, CONTAINER, CURSOR, DIRTY, DRY_RUN, EMBED_APP, EMBED_GROUP, EMBED_HOOK_JOB, EMBED_JOB,
    EMBED_TASKS, EXPIRES, EXTENSIONS, FORCE, HOLDER, HOST, JOB_EXTENSIONS, KEEP_INSTANCES,
    KEEP_INSTANCES_OF_APP, LIMIT, LOGIN_GROUP, OF_STABLE, PARTIAL, RELEASE, SCALE, STALE, STRICT, TO_RELEASE,
    TREE_GROUP, USER, WIPE, WIPE_REMOVED,
};
use super::{ANY_METHOD, HostCheck, Route, change, description, read, refusal};
use crate::access::RoutePermission::{Anyone, Needs};
use crate::access::Subject::{Cluster, Job, Path, Task, Visible};
use crate::access::{Right, RoutePermission, Subject};
use crate::handlers::{
    agents, apply_set, apps, deployments, docs, events, exec, groups, images, ingress, job_runs,
    job_schedules, jobs, logs, masters, metrics, network, outcomes, pods, projects, queue, quotas,
    registry_logins, rejections, release_change, releases, rights, secret_values, shared_volumes, status,
    task_files, tasks, trees, trust, variables, volume_copies, volumes,
};
use crate::requests::cost::Cost::{
    Constant, EventStream, LogStream, Long, Measured, Outcome, Plan, Search, Session, Transfer, Waiting,
};
use crate::responses::error::ApiError;
use crate::responses::response;
use crate::{openapi, pages};

const VISIBLE: RoutePermission = Needs { read: Right(View, Visible), change: Right(Deploy, Visible) };
const OF_APP: RoutePermission = Needs { read: Right(View, Path), change: Right(Deploy, Path) };
const OF_TASK: RoutePermission = Needs { read: Right(View, Task), change: Right(Deploy, Task) };
const OF_JOB: RoutePermission = Needs { read: Right(View, Job), change: Right(Deploy, Job) };
/// In the groups around its own group, a token sees only what is in its own.
const OF_GROUP: RoutePermission = Needs { read: Right(View, Visible), change: Right(Deploy, Path) };
const OF_MACHINES: RoutePermission = Needs { read: Right(View, Visible), change: Right(Operate, Cluster) };
const OF_SCHEDULING: RoutePermission = Needs { read: Right(View, Cluster), change: Right(Operate, Cluster) };
const OF_SETTINGS: RoutePermission = Needs { read: Right(View, Visible), change: Right(Admin, Cluster) };
const ADMINISTRATORS: RoutePermission = always(Admin, Cluster);

const fn always(role: AccessRole, subject: Subject) -> RoutePermission {
    Needs { read: Right(role, subject), change: Right(role, subject) }
}

/// The route of paths that no other one has.
#[rustfmt::skip]
pub(crate) static UNKNOWN: Route = Route::new(Other, "/{rest}", VISIBLE, &[
    change(ANY_METHOD, Local, Constant, &[IfMatch, IfNoneMatch, DryRun], "Says that there is no such route.",
        |_| Box::pin(async { Err(ApiError::unknown_route()) })),
]);

/// All routes. The first one whose path matches is taken, but paths that end with any number of segments come last.
pub(crate) fn all_routes() -> impl Iterator<Item = &'static Route> {
    [
        workloads::ROUTES,
        accounting::ROUTES,
        archived_logs::ROUTES,
        served_requests::ROUTES,
        cluster::ROUTES,
        notifications::ROUTES,
        maintenance::ROUTES,
        data::ROUTES,
        backups::ROUTES,
        administration::ROUTES,
        web::ROUTES,
    ]
    .into_iter()
    .flatten()
}
