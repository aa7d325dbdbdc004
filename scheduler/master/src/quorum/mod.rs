//! The other masters: who they are, the connections to them, and how well they are.

pub mod disk_reports;
pub mod leader_probe;
pub mod load_copies;
pub mod membership;
pub mod peers;
