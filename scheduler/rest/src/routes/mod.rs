//! Declares the routes. [`table`] has each path with its permission, and each of its methods with consistency, cost,
//! preconditions, handler and description. [`matching`] finds the operation of a request there, and [`description`] makes the
//! OpenAPI document of it. The constructors take all that decides how a request is treated, so nothing of it can be left out.

pub(crate) mod description;
mod matching;
mod parameters;
pub(crate) mod table;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::access::RoutePermission;
use crate::context::ApiContext;
use crate::requests::cost::Cost;
use crate::requests::request::ApiRequest;
use crate::responses::error::ApiResult;
use description::{OperationDescription, Topic};
pub use matching::refusal;
pub(crate) use matching::{RouteMatch, parse};

/// A resource. In its path, `{name}` stands for a [`matching::PathParameter`].
#[derive(Debug)]
pub(crate) struct Route {
    pub topic: Topic,
    pub path: &'static str,
    /// It also applies to methods that the resource does not have.
    pub permission: RoutePermission,
    pub operations: &'static [ApiOperation],
    /// Further paths of the same resource.
    aliases: &'static [&'static str],
    pub hosts: HostCheck,
    /// Whether a method that the resource does not have gets Metronome's 404, and not a 405.
    pub is_of_metronome: bool,
    /// Whether a read is refused if its client does not accept JSON.
    pub is_json_only: bool,
}

/// Which clients have to use a host name of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HostCheck {
    All,
    Browsers,
    Nobody,
}

/// One method of a route.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ApiOperation {
    /// `GET` stands for `HEAD` as well, and [`ANY_METHOD`] for all.
    pub method: &'static str,
    /// What the id in the path has to end with; the handler gets the id without it. Marathon does not reserve such names, so for
    /// other methods they are a part of the id.
    pub suffix: &'static str,
    pub consistency: Consistency,
    pub cost: Cost,
    /// What the handler honours. A change that asks for another precondition is refused.
    pub preconditions: &'static [Precondition],
    pub handler: OperationHandler,
    description: OperationDescription,
}

const ANY_METHOD: &str = "*";

/// Which master answers, and from which state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Consistency {
    /// The master that is asked, also while there is no leader: the answer concerns it alone.
    Local,
    /// The master that is asked, from its copy of the state. A page should be there also while a majority is not.
    OwnCopy,
    /// The leader, without a read barrier: the answer comes from its memory or from agents.
    Leader,
    /// Like `Leader`, but other masters redirect the client if they can.
    Redirected,
    /// The leader, after a read barrier. For reads, and for changes that may answer from the state without proposing a command,
    /// for example because something does not exist. With `stale=true`, the master that is asked answers a read.
    Barrier,
    /// Like `Barrier`, also with `stale=true`: only the leader has the sessions of the agents.
    LeaderBarrier,
    /// The leader, without a read barrier. Only for changes that are checked when they are applied, or use a read barrier
    /// themselves before they answer without a proposal (`changes::deploy`).
    Log,
}

/// What a client can ask of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Precondition {
    /// `If-Match`: it changes only the version that the client has read.
    IfMatch,
    /// `If-None-Match: *`: it replaces nothing. No `POST` does, so that need not say it.
    IfNoneMatch,
    /// `dryRun=true`: it changes nothing.
    DryRun,
}

/// Returns the future that makes a response. All work is done in the future, since only that is queued and measured.
pub(crate) type OperationHandler = for<'a> fn(HandlerCall<'a>) -> BoxFuture<'a, ApiResult>;

/// What a handler is called with.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HandlerCall<'a> {
    /// The context with the rights of the client.
    pub api: &'a Arc<ApiContext>,
    pub request: &'a ApiRequest,
    pub body: &'a Bytes,
    /// The first parameter of the path, which is not validated; `/` if there is none.
    pub id: &'a str,
    /// The second one.
    pub item: &'a str,
}

impl Route {
    const fn new(
        topic: Topic,
        path: &'static str,
        permission: RoutePermission,
        operations: &'static [ApiOperation],
    ) -> Self {
        let (aliases, hosts) = (&[], HostCheck::All);
        Self {
            topic,
            path,
            permission,
            operations,
            aliases,
            hosts,
            is_of_metronome: false,
            is_json_only: false,
        }
    }

    const fn also_at(self, aliases: &'static [&'static str]) -> Self {
        Self { aliases, ..self }
    }

    const fn checks_hosts_of(self, hosts: HostCheck) -> Self {
        Self { hosts, ..self }
    }

    const fn of_metronome(self) -> Self {
        Self { is_of_metronome: true, ..self }
    }

    const fn json_only(self) -> Self {
        Self { is_json_only: true, ..self }
    }
}

impl ApiOperation {
    const fn with_suffix(self, suffix: &'static str) -> Self {
        Self { suffix, ..self }
    }
}

/// Declares the operation for `GET` and `HEAD`.
const fn read(
    consistency: Consistency,
    cost: Cost,
    summary: &'static str,
    handler: OperationHandler,
) -> ApiOperation {
    change("GET", consistency, cost, &[], summary, handler)
}

/// Declares the operation for another method.
const fn change(
    method: &'static str,
    consistency: Consistency,
    cost: Cost,
    preconditions: &'static [Precondition],
    summary: &'static str,
    handler: OperationHandler,
) -> ApiOperation {
    let description = OperationDescription::new(summary);
    ApiOperation { method, suffix: "", consistency, cost, preconditions, handler, description }
}
