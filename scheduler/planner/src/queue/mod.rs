//! The fair queue: decides in which order apps and runs get places, and what those do that find none. Pure.
//!
//! The order is: the higher priority; services before runs; the share group that is furthest below its guarantee, then the one
//! with the lowest dominant share; the submitter who holds the least, then the one whose last turn is longest ago; the oldest.
//! Best-effort runs come last. Work that does not fit evicts other work if it may,
//! and otherwise holds the room that is free soonest. Work over the maximum of a quota does the same within its group.
//!
//! `waiting` has what waits, each in a `line`, and `priorities` follows the definitions. `pass` gives the lines their turns,
//! and `room` finds victims or a `hold` for one that does not fit. `quotas` keeps room under maxima. `view` is what people are told.

mod backfill;
mod hold;
mod line;
mod pass;
mod priorities;
mod quotas;
mod room;
mod turns;
mod view;
mod waiting;

pub(crate) use line::LineShape;
pub(crate) use pass::{PassSettings, QueuePass, QueueTurn, TurnResult};
pub(crate) use quotas::KeptShares;
pub use view::{QueueStanding, QueueView, WAIT_BOUNDS_SECONDS, WaitTimes};
pub use waiting::PlacementQueue;
pub(crate) use waiting::QueueArrival;
