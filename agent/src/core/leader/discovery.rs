//! Chooses the master to try next, with the delay and timeout of that attempt, and detects when all masters
//! refuse the agent. Pure.
//!
//! Masters are tried in rounds, each once per round: the configured ones and those learned from the cluster.
//! A master that is not the leader names the leader, which is then tried next. The first round has no delay
//! and short timeouts; both grow from round to round.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use base::backoff::Backoff;
use spec::wire::MASTERS_MAX;

/// Delay before the second round and the later ones.
const PAUSES: Backoff = Backoff::from_millis(100, 5_000);
/// Time for a master to accept a connection, and again to send its first message. It grows, because masters may be busy.
const TIMEOUTS: Backoff = Backoff::from_secs(1, 8);
/// A session that lasted at least this long was successful: the next search begins without a delay.
const STABLE_SESSION_MIN: Duration = Duration::from_secs(10);
/// Maximum number of masters tried in one round, in case masters keep naming new leaders.
const TRIES_MAX: usize = 4 * MASTERS_MAX;

/// The next master to try, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectAttempt {
    /// The address of the master.
    pub master: SocketAddr,
    /// Delay before connecting.
    pub pause: Duration,
    /// Longest time without an answer.
    pub timeout: Duration,
}

/// The state of the search for the leader, including what earlier searches learned.
#[derive(Debug)]
pub(crate) struct LeaderDiscovery {
    /// Masters from the command line; always tried.
    configured: Vec<SocketAddr>,
    /// Masters that the leader sent.
    learned: Vec<SocketAddr>,
    /// Rounds without success so far.
    failed_rounds: u32,
    /// Masters still to be tried in this round, the next one first.
    untried: VecDeque<SocketAddr>,
    tried: BTreeSet<SocketAddr>,
    /// Masters that refused the agent in this round, with their reasons.
    refusals: BTreeMap<SocketAddr, String>,
    /// The leaders that masters named in this round; `None` for masters without a useful answer.
    named_leaders: BTreeMap<SocketAddr, Option<SocketAddr>>,
    /// The leader whose session was lost, and its term.
    lost_leader: Option<(SocketAddr, u64)>,
}

impl LeaderDiscovery {
    /// Creates a search with the masters of the command line, at least one, and those learned earlier.
    pub fn new(configured: Vec<SocketAddr>, learned: Vec<SocketAddr>) -> Self {
        let mut discovery = Self {
            configured,
            learned,
            failed_rounds: 0,
            untried: VecDeque::new(),
            tried: BTreeSet::new(),
            refusals: BTreeMap::new(),
            named_leaders: BTreeMap::new(),
            lost_leader: None,
        };
        discovery.begin_round();
        discovery
    }

    /// Replaces the learned masters.
    pub fn learn(&mut self, masters: &[SocketAddr]) {
        self.learned = masters[..masters.len().min(MASTERS_MAX)].to_vec();
    }

    /// Masters that the leader sent.
    pub fn learned(&self) -> &[SocketAddr] {
        &self.learned
    }

    /// All known masters without duplicates.
    pub fn masters(&self) -> Vec<SocketAddr> {
        let mut seen = BTreeSet::new();
        self.configured.iter().chain(&self.learned).copied().filter(|master| seen.insert(*master)).collect()
    }

    /// The next attempt. `random` (0 to 1) spreads the delays of agents that lost the same leader.
    pub fn next(&mut self, random: f64) -> ConnectAttempt {
        let mut pause = Duration::ZERO;
        if self.untried.is_empty() {
            self.failed_rounds = self.failed_rounds.saturating_add(1);
            self.begin_round();
        }
        if self.tried.is_empty() {
            pause = round_pause(self.failed_rounds, random);
        }
        // There is always at least one configured master.
        let master = self.untried.pop_front().unwrap_or(self.configured[0]);
        self.tried.insert(master);
        ConnectAttempt { master, pause, timeout: answer_timeout(self.failed_rounds) }
    }

    fn begin_round(&mut self) {
        self.tried.clear();
        self.refusals.clear();
        self.named_leaders.clear();
        let (lost, known) = (self.lost_leader.map(|(master, _)| master), self.masters());
        // Other masters go on to name the lost leader, and are ignored. So it is tried here, also if the agent knows it only
        // from them.
        let unlisted = lost.filter(|lost| !known.contains(lost));
        // The leader that was just lost is tried last.
        let (last, first): (Vec<_>, Vec<_>) = known
            .into_iter()
            .chain(unlisted)
            .partition(|master| Some(*master) == lost && self.failed_rounds == 0);
        self.untried = first.into_iter().chain(last).collect();
    }

    /// Records that a master could not be reached or gave no useful answer.
    pub(crate) fn on_failure(&mut self, master: SocketAddr) {
        self.named_leaders.insert(master, None);
    }

    /// Records which leader a master named, and tries that one next. The answer is outdated if its term is
    /// lower than `obeyed`, the highest term that the agent has obeyed, or if it names the lost leader in the
    /// term of its loss.
    pub(crate) fn on_redirect(
        &mut self,
        master: SocketAddr,
        leader: Option<SocketAddr>,
        term: u64,
        obeyed: u64,
    ) {
        self.named_leaders.insert(master, leader);
        let is_lost =
            |leader| self.lost_leader.is_some_and(|(lost, lost_term)| lost == leader && term <= lost_term);
        let Some(leader) = leader.filter(|leader| term >= obeyed && !is_lost(*leader)) else { return };
        self.try_next(leader);
    }

    /// Tries this master next, unless it was already tried in this round.
    fn try_next(&mut self, leader: SocketAddr) {
        if !self.tried.contains(&leader) && self.tried.len() < TRIES_MAX {
            self.untried.retain(|master| *master != leader);
            self.untried.push_front(leader);
        }
    }

    /// Records that a master refused the agent. The search ends only if the others agree, because that master
    /// may belong to a cluster that was restored elsewhere since.
    pub fn on_refusal(&mut self, master: SocketAddr, reason: String) {
        self.refusals.insert(master, reason);
    }

    /// The reason to give up: every master was asked, and each either refused the agent or named a leader
    /// that did.
    pub(crate) fn refused_by_all(&self) -> Option<&String> {
        let named_refusing =
            |named: &Option<SocketAddr>| named.is_some_and(|leader| self.refusals.contains_key(&leader));
        let all = self.untried.is_empty() && self.named_leaders.values().all(named_refusing);
        self.refusals.values().next().filter(|_| all)
    }

    /// Starts a new search after the session with the leader of `term` ended. There is no delay if the
    /// session `lasted` long enough; sessions that end again and again are followed by growing delays.
    pub(crate) fn on_session_lost(&mut self, leader: SocketAddr, term: u64, lasted: Duration) {
        self.failed_rounds =
            if lasted >= STABLE_SESSION_MIN { 0 } else { self.failed_rounds.saturating_add(1) };
        self.lost_leader = Some((leader, term));
        self.begin_round();
    }

    /// Tries the same master again at once, for a new registration.
    pub(crate) fn retry_master(&mut self, master: SocketAddr) {
        self.failed_rounds = 0;
        self.begin_round();
        self.try_next(master);
    }

    /// Starts a new search with the leader of a later term.
    pub(crate) fn on_leader_changed(&mut self, from: SocketAddr, term: u64, to: SocketAddr) {
        self.on_session_lost(from, term, STABLE_SESSION_MIN);
        self.try_next(to);
    }
}

fn round_pause(round: u32, random: f64) -> Duration {
    if round == 0 {
        return Duration::ZERO;
    }
    PAUSES.after(round - 1).mul_f64(0.5 + random.clamp(0.0, 1.0) / 2.0)
}

fn answer_timeout(round: u32) -> Duration {
    TIMEOUTS.after(round)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(n: u16) -> SocketAddr {
        ([192, 0, 2, 1], n).into()
    }

    fn search(given: &[u16], learned: &[u16]) -> LeaderDiscovery {
        let all = |list: &[u16]| list.iter().copied().map(at).collect();
        LeaderDiscovery::new(all(given), all(learned))
    }

    /// The ports of the next masters; each attempt fails.
    fn tries(search: &mut LeaderDiscovery, count: usize) -> Vec<u16> {
        let mut next = || {
            let master = search.next(1.0).master;
            search.on_failure(master);
            master.port()
        };
        (0..count).map(|_| next()).collect()
    }

    #[test]
    fn each_round_has_a_longer_pause_and_timeout() {
        let mut search = search(&[1], &[2]);
        let seen: Vec<_> = (0..18)
            .map(|_| search.next(1.0))
            .map(|next| (next.master.port(), next.pause.as_millis(), next.timeout.as_millis()))
            .collect();
        let expected = [
            (1, 0, 1000),
            (2, 0, 1000),
            (1, 100, 2000),
            (2, 0, 2000),
            (1, 200, 4000),
            (2, 0, 4000),
            (1, 400, 8000),
            (2, 0, 8000),
            (1, 800, 8000),
        ];
        assert_eq!(seen[..9], expected);
        assert_eq!(seen[16], (1, 5000, 8000));
        assert_eq!(round_pause(1, 0.0), Duration::from_millis(50), "spread");
        assert_eq!(
            (round_pause(u32::MAX, 1.0), answer_timeout(u32::MAX)),
            (round_pause(99, 1.0), answer_timeout(99))
        );
    }

    #[test]
    fn every_master_is_tried_once_a_round_however_it_is_known() {
        assert_eq!(tries(&mut search(&[1, 2], &[2, 3]), 6), [1, 2, 3, 1, 2, 3]);
        let mut search = search(&[1], &[]);
        search.learn(&[at(1), at(2)]);
        assert_eq!(tries(&mut search, 3), [1, 1, 2], "what is learned counts from the next round");
        let many: Vec<_> = (1..100).map(at).collect();
        search.learn(&many);
        assert_eq!(search.learned().len(), MASTERS_MAX);
    }

    #[test]
    fn a_redirect_is_followed_unless_its_term_is_old() {
        // The leader that master 1 names, its term, and the masters tried afterwards. The agent has obeyed
        // term 5.
        let table: [(Option<u16>, u64, &[u16]); 7] = [
            (Some(3), 5, &[3, 2]),
            (Some(3), 6, &[3, 2]),
            (Some(3), 4, &[2, 3]),
            (Some(9), 5, &[9, 2]),
            (Some(9), 4, &[2, 3]),
            (Some(1), 6, &[2, 3]),
            (None, 6, &[2, 3]),
        ];
        for (leader, term, expected) in table {
            let mut search = search(&[1, 2, 3], &[]);
            assert_eq!(search.next(0.0).master, at(1));
            search.on_redirect(at(1), leader.map(at), term, 5);
            assert_eq!(tries(&mut search, 2), expected, "{leader:?} of {term}");
        }
    }

    #[test]
    fn endless_redirects_end_at_the_maximum_of_tries() {
        let mut search = search(&[1], &[]);
        let mut asked = 0;
        while search.next(0.0).pause.is_zero() {
            asked += 1;
            search.on_redirect(at(asked), Some(at(asked + 1)), 9, 0);
        }
        assert_eq!(usize::from(asked), TRIES_MAX);
    }

    #[test]
    fn a_lost_leader_is_tried_last_and_again_only_with_a_new_term() {
        for (term, expected) in [(5, [3, 2]), (6, [2, 3])] {
            let mut search = search(&[1, 2, 3], &[]);
            search.on_session_lost(at(2), 5, STABLE_SESSION_MIN);
            assert_eq!(
                search.next(0.0),
                ConnectAttempt { master: at(1), pause: Duration::ZERO, timeout: answer_timeout(0) }
            );
            search.on_redirect(at(1), Some(at(2)), term, 5);
            assert_eq!(tries(&mut search, 2), expected, "of term {term}");
        }
        let mut search = search(&[1, 2, 3], &[]);
        search.on_session_lost(at(1), 5, STABLE_SESSION_MIN);
        assert_eq!(tries(&mut search, 6), [2, 3, 1, 1, 2, 3]);
        search.on_leader_changed(at(1), 5, at(3));
        assert_eq!(tries(&mut search, 3), [3, 2, 1]);
        search.retry_master(at(2));
        assert_eq!(search.next(1.0).master, at(2));
    }

    /// Its session may end before the agent has got the addresses of all masters.
    #[test]
    fn a_lost_leader_that_only_other_masters_name_is_tried_again() {
        let mut search = search(&[1], &[]);
        assert_eq!(search.next(0.0).master, at(1));
        search.on_redirect(at(1), Some(at(2)), 5, 0);
        assert_eq!(search.next(0.0).master, at(2));
        search.on_session_lost(at(2), 5, STABLE_SESSION_MIN);
        assert_eq!(search.next(0.0).master, at(1));
        search.on_redirect(at(1), Some(at(2)), 5, 5);
        assert_eq!(search.next(0.0).master, at(2));
    }

    #[test]
    fn short_sessions_are_followed_by_pauses_and_a_steady_one_by_none() {
        let mut search = search(&[1], &[]);
        search.next(1.0);
        for (lasted, pause) in [(0, 100), (9_999, 200), (1, 400), (10_000, 0), (0, 100)] {
            search.on_session_lost(at(1), 1, Duration::from_millis(lasted));
            assert_eq!(search.next(1.0).pause, Duration::from_millis(pause), "after {lasted} ms");
        }
    }

    #[test]
    fn the_agent_stops_when_every_master_refuses_it() {
        enum MasterAnswer {
            Refused,
            Leads(u16),
            Nothing,
        }
        use MasterAnswer::{Leads, Nothing, Refused};
        for (answers, refused) in [
            ([Refused, Refused, Refused], true),
            ([Refused, Leads(1), Leads(1)], true),
            ([Leads(3), Leads(3), Refused], true),
            ([Refused, Nothing, Leads(1)], false),
            ([Refused, Leads(2), Leads(1)], false),
            ([Nothing, Nothing, Nothing], false),
        ] {
            let mut search = search(&[1, 2, 3], &[]);
            for _ in 0..3 {
                assert_eq!(search.refused_by_all(), None, "not before every master was asked");
                let master = search.next(0.0).master;
                match answers[usize::from(master.port()) - 1] {
                    Refused => search.on_refusal(master, "why".to_owned()),
                    Leads(leader) => search.on_redirect(master, Some(at(leader)), 5, 5),
                    Nothing => search.on_failure(master),
                }
            }
            assert_eq!(search.refused_by_all().is_some(), refused);
            search.next(0.0);
            assert_eq!(search.refused_by_all(), None, "a new round");
        }
    }
}
