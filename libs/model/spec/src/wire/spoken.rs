//! Which protocol an agent speaks, judged by its version.

use super::{VERSION_0_3, VERSION_0_4, VERSION_0_5, VERSION_0_6, VERSION_0_7};

/// Separates the version of an agent from its protocol, as in `0.3.0+protocol.8`. The leader adds the protocol if it is older
/// than its own (`agent_sessions::admission`).
pub const OLD_PROTOCOL: &str = "+protocol.";

/// Whether an agent of this version speaks this protocol, which is one that has runs: releases before 0.3 speak none of
/// them, and 0.3 to 0.7 speak their own, which a leader of the same release has not added. Later ones speak that of the leader
/// with which they have registered, unless the version names an older one.
pub fn speaks(version: &str, protocol: u16) -> bool {
    if let Some((_, spoken)) = version.split_once(OLD_PROTOCOL) {
        return spoken.parse::<u16>().is_ok_and(|spoken| spoken >= protocol);
    }
    let mut numbers = version.split('.').map(str::parse::<u32>);
    match (numbers.next(), numbers.next()) {
        (Some(Ok(0)), Some(Ok(0..3))) => false,
        (Some(Ok(0)), Some(Ok(3))) => protocol <= VERSION_0_3,
        (Some(Ok(0)), Some(Ok(4))) => protocol <= VERSION_0_4,
        (Some(Ok(0)), Some(Ok(5))) => protocol <= VERSION_0_5,
        (Some(Ok(0)), Some(Ok(6))) => protocol <= VERSION_0_6,
        (Some(Ok(0)), Some(Ok(7))) => protocol <= VERSION_0_7,
        _ => true,
    }
}
