//! Decides what should happen next: [`control`] compares what is wanted with what exists and yields commands, [`queue`]
//! orders what waits, [`placement`] chooses agents for tasks, [`preemption`] finds room for those that do not fit, [`autoscaling`] adapts
//! the instances of apps to their load, [`memory_estimates`] follows what they use, [`bad_releases`] says whether a change is bad,
//! and [`front_door`] chooses the ingresses that visitors are sent to. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod autoscaling;
pub mod bad_releases;
pub mod control;
pub mod front_door;
pub mod limits;
pub mod memory_estimates;
pub mod placement;
pub mod preemption;
pub mod queue;
pub mod rebalance;
pub mod reclamation;
