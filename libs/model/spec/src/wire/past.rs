//! The protocol of an agent whose record is from before protocols were recorded as numbers.

use super::{AgentInfo, VERSION};

/// The protocols of 0.2 to 0.7, by their minor versions.
const RELEASES: [(u32, u16); 6] = [(2, 4), (3, 8), (4, 9), (5, 10), (6, 11), (7, 12)];

impl AgentInfo {
    /// Returns the protocol with which the agent has registered.
    pub fn protocol(&self) -> u16 {
        if self.recorded_protocol != 0 {
            return self.recorded_protocol;
        }
        // Leaders appended a protocol that was older than their own, as in `0.3.0+protocol.8`.
        if let Some((_, protocol)) = self.version.split_once("+protocol.") {
            return protocol.parse().unwrap_or(0);
        }
        let minor = self.version.strip_prefix("0.").and_then(|rest| rest.split('.').next()?.parse().ok());
        let release = RELEASES.iter().find(|(release, _)| minor.is_some_and(|minor: u32| minor <= *release));
        release.map_or(VERSION, |(_, protocol)| *protocol)
    }
}
