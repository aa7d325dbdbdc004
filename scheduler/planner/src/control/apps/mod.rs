//! Brings each app to the definition and the number of tasks that it wants.
//!
//! # A rolling update from start to end
//!
//! Say that `/web` has two tasks of version 1, and somebody deploys version 2 with the default strategy.
//!
//! | Step | Who | Where |
//! |---|---|---|
//! | The request becomes one planned command | REST | `rest`: `handlers/changes` |
//! | Version 2 is stored, and a deployment with a *release* of `/web` locks the app | `apply` | `state`: `apply/apps/deploy.rs` |
//! | Two new tasks fit beside the old ones, so they are placed | control | `rolling_update`, `successors` |
//! | They pass their checks and open their ports, so they get half of the requests | agents | `state`: `derived/routing_table.rs` |
//! | Each is *watched* for five seconds, and longer while its errors are in doubt | control | `releases`, `visitors` |
//! | For each that has passed, an old one leaves DNS and the load balancer, and ends once it is drained | control | `rolling_update`, `kill_delay` |
//! | Version 2 is *stable*, and the deployment ends with the last old task | `apply` | `state`: `apply/apps/releases.rs` |
//! | The waiting client is told that it has succeeded | any request | `diagnosis`: `outcome` |
//!
//! If a watched task crashes, or fails requests that the old ones serve, the deployment *stops* instead. The old tasks stay, and
//! missing ones start from version 1 (`releases::keep_tasks`), until a person or `autoRevert` decides. [`crate::bad_releases`] has
//! the rule, also for what shows only later. Each pass derives its step from the state, so a new leader simply goes on.

#[doc(hidden)]
pub mod app_view;
pub(super) mod members;
pub(super) mod per_agent;
pub(super) mod releases;
pub(super) mod rolling_update;
pub(super) mod scale;
pub(super) mod scheduled;
#[doc(hidden)]
pub mod successors;
pub(super) mod visitors;
