//! The identity of an instance that has a number.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::app::App;

/// Which instance of a job with roles, or of an app whose instances have numbers, a task is. The environment of the task
/// contains it. It is a fixed structure: a further field would be one of [`RunTask`](crate::wire::RunTask).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceIdentity {
    /// The name of the role; that of the app, without its group.
    pub role: Arc<str>,
    /// The number of the instance within its role, from 0. In the replicated state no two tasks have it at the same time.
    pub index: u32,
    /// The number of instances of the role.
    pub count: u32,
    /// The number of the instance among those of all roles, from 0.
    pub rank: u32,
    /// The number of instances of all roles.
    pub size: u32,
    /// How often the instance has been started, from 1. If a failure restarts the whole job, it is the same for all.
    pub attempt: u32,
}

impl InstanceIdentity {
    /// Returns the identity of an instance of an app; `None` if its instances have no numbers.
    pub fn of_app(app: &App, index: u32, attempt: u32) -> Option<Self> {
        let (role, count) = (app.id.segments().next_back()?.into(), app.instances);
        app.indexed.then_some(Self { role, index, count, rank: index, size: count, attempt })
    }

    /// Returns the name of the instance within its job, which is the first label of its DNS name: `worker-2`.
    pub fn name(&self) -> String {
        format!("{}-{}", self.role, self.index)
    }
}
