//! A leader whose clock is far ahead for a while, and an operator who then repairs the cluster's time.

use crate::cluster::SimCluster;
use crate::network::Endpoint;

const AHEAD_MILLIS: i64 = 400 * 86_400_000;

impl SimCluster {
    /// Now and then takes the next of the two steps, in the runs of some seeds.
    pub(crate) fn disturb_time(&mut self) {
        if self.seed % 8 != 5 || !self.bus.chance(250) {
            return;
        }
        let Some((id, state)) = self.leader().map(|leader| (leader.id(), leader.state())) else { return };

        let is_ahead = state.now > self.bus.wall(AHEAD_MILLIS / 2);
        self.record_fault(if is_ahead { "time repaired" } else { "clock far ahead" }, Endpoint::Master(id));
        let Self { bus, masters, .. } = self;
        for master in masters.values_mut() {
            master.set_clock(if master.id == id && !is_ahead { AHEAD_MILLIS } else { 0 });
            if let Some(leader) = master.process.as_mut().filter(|process| is_ahead && process.id() == id) {
                leader.repair_time(bus);
            }
        }
    }
}
