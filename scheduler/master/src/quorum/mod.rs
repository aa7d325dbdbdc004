//! The other masters: who they are, the connections to them, and how well they are.
//!
//! The life of a master:
//!
//! 1. A master bootstraps a cluster or asks to join one. The leader gives it an id that is never reused, and adds it as a
//!    learner.
//! 2. It receives a snapshot and then entries, and becomes a voter when it has caught up. If it has the name of a dead master, it
//!    takes that seat in the same configuration change.
//! 3. A follower that hears nothing for 10 to 20 ticks of 40 ms holds a pre-vote, and only then an election.
//! 4. A new leader applies all earlier entries, waits for agents to reconnect, and examines everything once.
//! 5. On an orderly shutdown, a leader hands over first.

pub mod disk_reports;
pub mod leader_probe;
pub mod load_copies;
pub mod membership;
pub mod peers;
