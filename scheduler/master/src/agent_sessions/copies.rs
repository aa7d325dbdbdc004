//! The machines that have connected with a copy of an agent's data directory, for `status`. Only the leader's memory has them: the
//! copy itself knows that it must not run, and its service makes it known to each new leader. This module does no I/O.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use base::ids::AgentId;
use spec::wire::Hello;
use state::agent_condition::AgentCopy;

/// Time after its last attempt for which a copy is reported.
const REPORTED_FOR: Duration = Duration::from_secs(300);
/// Maximum number of copies of one agent.
const COPIES_MAX: usize = 8;
/// Maximum length of a path that advice quotes.
const PATH_BYTES_MAX: usize = 512;

/// Returns how a hello from `peer` is reported if it turns out to be that of a copy.
pub(super) fn describe(hello: &Hello, peer: IpAddr) -> AgentCopy {
    let is_quotable = |dir: &String| {
        dir.starts_with('/')
            && dir.len() <= PATH_BYTES_MAX
            && !dir.contains(|it: char| it.is_control() || it == '`')
    };
    let dir = hello.copied_dir.clone().filter(is_quotable);
    AgentCopy { hostname: hello.info.hostname.clone(), ip: hello.info.ip, peer, dir }
}

/// The copies of each agent, with the times of their last attempts.
#[derive(Debug, Default)]
pub(super) struct KnownCopies(BTreeMap<AgentId, Vec<(Instant, AgentCopy)>>);

impl KnownCopies {
    /// Records an attempt of a copy of `original`.
    pub(super) fn add(&mut self, original: AgentId, copy: AgentCopy, now: Instant) {
        let copies = self.0.entry(original).or_default();
        let is_same = |known: &AgentCopy| known.peer == copy.peer && known.hostname == copy.hostname;
        if let Some(known) = copies.iter_mut().find(|(_, known)| is_same(known)) {
            *known = (now, copy);
        } else if copies.len() < COPIES_MAX {
            copies.push((now, copy));
        }
    }

    /// Forgets the copies on a machine whose agent has got a session: under a new id, or in place of the original.
    pub(super) fn on_connected(&mut self, agent: &AgentId, hostname: &str, peer: IpAddr) {
        for (original, copies) in &mut self.0 {
            copies.retain(|(_, copy)| copy.peer != peer || (agent == original && copy.hostname != hostname));
        }
    }

    /// Returns the copies that have connected lately, and forgets the others.
    pub(super) fn current(&mut self, now: Instant) -> BTreeMap<AgentId, Vec<AgentCopy>> {
        self.0.retain(|_, copies| {
            copies.retain(|(at, _)| now.duration_since(*at) < REPORTED_FOR);
            !copies.is_empty()
        });
        let without_times =
            |copies: &[(Instant, AgentCopy)]| copies.iter().map(|(_, copy)| copy.clone()).collect();
        self.0.iter().map(|(original, copies)| (original.clone(), without_times(copies))).collect()
    }
}
