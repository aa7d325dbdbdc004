//! Changes permissions, and checks clients' commands against them.

pub(super) mod client_commands;
pub(super) mod permissions;
pub(super) mod protection;
