//! The fair queue: decides in which order apps and runs get places, and what those do that find none. Pure.
//!
//! # A pass
//!
//! Whatever lacks a place waits in a *line* (`line`, `waiting`). A line is *due* when it is new, or when resources were freed since
//! its last turn. Each round of the control loop makes one *pass* (`pass`), which gives the due lines their turns in this order:
//!
//! 1. the higher priority, with best-effort runs after all others;
//! 2. runs with roles that have lost places, then services, then other runs;
//! 3. a share group below its guarantee, then the higher `queuePriority`, then the group with the lowest dominant share;
//! 4. the submitter who holds the least, then the one whose last turn is longest ago (`turns`), then the oldest line.
//!
//! In its turn a line places as much as the agents and the maxima of its groups (`quotas`) allow. If that is not all, `room` asks
//! [`crate::preemption`] for victims, and otherwise for the room that is free soonest. Either way the line gets a *hold* (`hold`): amounts
//! on certain agents that later lines have to leave, so that small tasks cannot starve a large one. A run may use held room if its time
//! limit ends before the holder can start; `backfill` decides who may hold. What is free after all turns is *spare* (`spare`), and goes to
//! elastic runs and backup tasks.
//!
//! A pass changes no replicated state. It returns commands, which `apply` checks again, since the state may have moved on. Lines and holds
//! live in the leader's memory, and a new leader rebuilds them from the state. `priorities` follows changed definitions, and `view` is
//! what people are told.
//!
//! # A worked case
//!
//! Two agents have 4 cores each. The service `web` (priority 10) has two tasks of 2 cores, one on each. The elastic run `train` (priority
//! 0, from 1 to 4 instances of 2 cores) has the rest. The run `report` (priority 0, 2 cores) waits. Now `web` is scaled to three tasks.
//!
//! 1. `web` has the first turn and finds no place. The search prices the four occupants: `web`'s own are not for sale, and either
//!    instance of `train` is enough. The pass proposes `Evict` for the younger one, and `web` holds its 2 cores.
//! 2. Both instances of `train` save and end. The victim's cores are free, but held, so `report` cannot have them even if its line is
//!    due first. The other instance keeps its place.
//! 3. In the next pass `web` takes its hold. `train` needs no turn, since it has its minimum. It finds nothing spare, and `SizeGang`
//!    starts it with one instance.
//! 4. Later `web` is scaled back. `report` has a line, and gets the freed cores. When it has ended they are spare, and once they have
//!    stayed so for `growAfterSeconds`, `GrowGang` restarts `train` with two instances.
//!
//! `tests/control/elastic.rs` plays this case. After a change here, run the simulator: I27 to I30 check maxima, victims and idle room
//! without using this code.
//!
//! # Cost
//!
//! Runs with the same requirements wait in one line, so one failed attempt decides for all of them. A search reads every task, so
//! `room` rations searches by the size of the cluster. Reservations and holds under a quota's maximum keep nothing on agents.
//! Best-effort tasks are counted apart from reservations: `reclamation.rs` derives their capacity, and the agent's
//! `core/memory_pressure.rs` evicts them.

mod backfill;
mod hold;
mod line;
mod pass;
mod priorities;
mod quotas;
mod room;
mod spare;
mod turns;
mod view;
mod waiting;

pub(crate) use line::LineShape;
pub(crate) use pass::{PassSettings, QueuePass, QueueTurn, TurnResult};
pub(crate) use quotas::KeptShares;
pub use view::{QueueStanding, QueueView, WAIT_BOUNDS_SECONDS, WaitTimes};
pub use waiting::PlacementQueue;
pub(crate) use waiting::QueueArrival;
