//! Changes permissions, and checks clients' commands against them.

pub(super) mod client_commands;
mod group_limits;
pub(super) mod permissions;
mod policy_checks;
pub(super) mod protection;
mod token_scope;
