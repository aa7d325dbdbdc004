//! Agents and masters, and the keys by which they belong to the cluster.
//!
//! A machine is the agent and the master that have one address. The state adds only what neither knows: its SSH address, and an
//! unfinished reboot or removal (`model/machines/records.rs`). `DELETE /v1/machines/ID` takes the next step of a removal, which
//! follows from the state alone (`changes/machine_removal.rs`), so the client just repeats it and does what needs SSH.
//!
//! `diagnosis::forecast` takes an agent out of a copy of the state, and runs the real placement. Estimates of memory are in the
//! state, and each agent's record has their sum beyond its reservations. They change only scores, never whether a task fits
//! (`memory_estimates.rs`). The leader records which ingresses get visitors (`front_door.rs`), so that a new leader keeps the
//! same primary.

pub(crate) mod agent;
pub(crate) mod master;
pub(super) mod records;
pub(crate) mod trust;
