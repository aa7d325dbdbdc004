//! Detects resolvers that send questions back to this server, directly or through others.
//!
//! It works like CoreDNS' plugin `loop`, but only after a resolver has not answered: the resolver is asked
//! for a random name below the one that it did not answer. If that question arrives here, there is a loop.
//! The result is only logged; `in_flight` bounds what is sent.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::net::client::secure_random;
use crate::wire::packet;

/// Shortest time between two probes of a resolver that fails again and again.
const PROBE_AGAIN: Duration = Duration::from_secs(60);

/// The last probe of each resolver.
#[derive(Debug, Default)]
pub(crate) struct LoopDetector(Mutex<HashMap<SocketAddr, LoopProbe>>);

#[derive(Debug)]
struct LoopProbe {
    label: String,
    sent: Instant,
    came_back: bool,
}

impl LoopDetector {
    /// Returns the question that shows whether `resolver`, which did not answer `query`, forwards to this
    /// server; `None` when that is known, or was tested lately.
    pub(crate) fn probe(&self, resolver: SocketAddr, query: &[u8], now: Instant) -> Option<Vec<u8>> {
        let mut probes = self.0.lock();
        let settled = |probe: &LoopProbe| probe.came_back || now < probe.sent + PROBE_AGAIN;
        if probes.get(&resolver).is_some_and(settled) {
            return None;
        }
        let label = format!("loop-{:016x}", secure_random());
        let question = packet::query_below(query, label.as_bytes())?;
        probes.insert(resolver, LoopProbe { label, sent: now, came_back: false });
        Some(question)
    }

    /// Returns the resolver to which this question was sent as a probe, if it is one.
    pub(crate) fn probed_resolver(&self, query: &[u8]) -> Option<SocketAddr> {
        let label = packet::first_label(query)?;
        let mut probes = self.0.lock();
        let sent = |probe: &LoopProbe| label.eq_ignore_ascii_case(probe.label.as_bytes());
        let (resolver, probe) = probes.iter_mut().find(|(_, probe)| sent(probe))?;
        probe.came_back = true;
        Some(*resolver)
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::RecordType;

    use super::*;
    use crate::testing::query;

    #[test]
    fn loop_probes_are_recognised_and_not_repeated_soon() {
        let (detector, start) = (LoopDetector::default(), Instant::now());
        let (one, two) = (([10, 0, 0, 1], 53).into(), ([10, 0, 0, 2], 53).into());
        let unanswered = query("example.org.", RecordType::A, None);
        let probe = detector.probe(one, &unanswered, start).unwrap();
        let name = packet::read(&probe).unwrap().name.to_string();
        assert!(name.starts_with("loop-") && name.ends_with(".example.org."), "{name}");
        assert!(detector.probe(one, &unanswered, start + PROBE_AGAIN / 2).is_none());
        assert!(detector.probe(two, &unanswered, start).is_some(), "each resolver has its own probe");
        assert_eq!((detector.probed_resolver(&unanswered), detector.probed_resolver(b"")), (None, None));
        let again = detector.probe(one, &unanswered, start + PROBE_AGAIN).unwrap();
        assert_eq!(detector.probed_resolver(&probe), None);
        assert_eq!(detector.probed_resolver(&query(&name.to_uppercase(), RecordType::A, None)), None);
        assert_eq!(detector.probed_resolver(&again.to_ascii_uppercase()), Some(one));
        assert!(detector.probe(one, &unanswered, start + 3 * PROBE_AGAIN).is_none(), "the loop is known");
    }

    #[test]
    fn a_name_that_is_too_long_is_not_probed() {
        let long = ["x".repeat(60).as_str(); 4].join(".");
        let unanswered = query(&format!("{long}."), RecordType::A, None);
        assert!(
            LoopDetector::default().probe(([10, 0, 0, 1], 53).into(), &unanswered, Instant::now()).is_none()
        );
    }
}
