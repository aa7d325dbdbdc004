//! The only place where a program reads the machine's clock. Decisions get the time as an argument.
//!
//! The time in commands never goes back (`apply` ensures that), so if the machine's clock were set back by an
//! hour, every timer would stop for an hour. This clock continues instead: it returns wall time if that is
//! ahead, else the last time plus most of the time that has passed. So it goes a little slower until wall time has caught up:
//! otherwise jobs would run at the wrong hour for good after one start with a wrong clock. It still jumps forward when the
//! machine's clock is corrected, or when the machine has slept. So durations are measured with `Instant`, and code that compares
//! the time with one that was stored earlier asks a [`JumpDetector`] first.
//!
//! A master also compares its machine's clock with those of the other masters ([`compare_with`]), and follows a large jump only once
//! they share it. Otherwise one wrong clock would carry the cluster's time into the future, from where only [`set_back`] returns it.

use std::cell::Cell;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use base::limits::CLOCK_DIFFERENCE_SECONDS_MAX;
use base::time::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use rustix::time::ClockId;

/// The last time that was returned, and the `Instant` at which it was.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    seen: Instant,
    at: Timestamp,
}

/// How far the machine's clock is believed.
#[derive(Clone, Copy, Debug)]
enum WallTrust {
    /// Fully, until it is first compared with others.
    Unchecked,
    /// Fully, since there is none to compare it with.
    Alone,
    /// Unless it jumps ahead of this time, which others have shared at that instant.
    Shared(Instant, Timestamp),
}

/// The clock of a process.
#[derive(Debug)]
struct ProcessClock {
    clock: Option<Clock>,
    trust: WallTrust,
}

static CLOCK: Mutex<ProcessClock> = Mutex::new(ProcessClock { clock: None, trust: WallTrust::Unchecked });

/// While the time is ahead of the machine's clock, it passes more slowly by one part in this many: after ten hours it has made up
/// for one. Timers end later by the same share.
const SLOWDOWN: u64 = 10;

impl Clock {
    /// Creates a clock at `instant`, when the machine's clock shows `wall`.
    pub fn new(instant: Instant, wall: Timestamp) -> Self {
        Self { seen: instant, at: wall }
    }

    /// Returns the time at `instant`, when the machine's clock shows `wall`; never earlier than an earlier
    /// result.
    pub fn read(&mut self, instant: Instant, wall: Timestamp) -> Timestamp {
        let passed = instant.saturating_duration_since(self.seen).as_millis();
        let passed = u64::try_from(passed).unwrap_or(u64::MAX);
        let now = self.at.plus_millis(passed - passed / SLOWDOWN);
        if wall > now {
            *self = Self { seen: instant, at: wall };
        }
        now.max(wall)
    }
}

impl ProcessClock {
    fn lock() -> MutexGuard<'static, Self> {
        CLOCK.lock()
    }

    /// Returns `wall`, or the time without its jump.
    fn believed(&self, instant: Instant, wall: Timestamp) -> Timestamp {
        let WallTrust::Shared(seen, shared) = self.trust else { return wall };
        let passed = instant.saturating_duration_since(seen).as_millis();
        let expected = shared.plus_millis(u64::try_from(passed).unwrap_or(u64::MAX));
        if wall > expected.plus_seconds(CLOCK_DIFFERENCE_SECONDS_MAX) { expected } else { wall }
    }

    fn read(&mut self, instant: Instant, wall: Timestamp, least: Timestamp) -> Timestamp {
        let wall = self.believed(instant, wall).max(least);
        self.clock.get_or_insert(Clock::new(instant, wall)).read(instant, wall)
    }

    fn compare(&mut self, instant: Instant, wall: Timestamp, others: &[Timestamp], least: Timestamp) {
        if others.is_empty() {
            self.trust = WallTrust::Alone;
            return;
        }
        let mut times = [others, &[wall]].concat();
        times.sort_unstable();
        let of_majority = times[(times.len() - 1) / 2];
        let shared = match self.trust {
            _ if wall <= of_majority.plus_seconds(CLOCK_DIFFERENCE_SECONDS_MAX) => wall,
            // The process has started with the wrong time.
            WallTrust::Unchecked => {
                self.clock = Some(Clock::new(instant, of_majority.max(least)));
                of_majority
            }
            // The others may be the ones that are wrong.
            WallTrust::Alone | WallTrust::Shared(..) => self.believed(instant, wall).max(of_majority),
        };
        self.trust = WallTrust::Shared(instant, shared);
    }

    fn set_back(&mut self, instant: Instant, to: Timestamp) {
        self.clock = Some(Clock::new(instant, to));
        if let WallTrust::Shared(..) = self.trust {
            self.trust = WallTrust::Shared(instant, to);
        }
    }
}

/// Returns the current time; never earlier than an earlier result, unless the clock was set back.
pub fn now() -> Timestamp {
    not_before(Timestamp::default())
}

/// Returns the current time, which is never earlier than `least` from now on. `least` is the latest time in
/// the replicated state, set by another leader or before a restart.
pub fn not_before(least: Timestamp) -> Timestamp {
    let (seen, wall) = (Instant::now(), wall());
    ProcessClock::lock().read(seen, wall, least)
}

/// Compares the machine's clock with what those of other machines show now. Until the next call, the time does not follow it far
/// beyond what a majority of all has reached. If it was ahead from the start, the time goes back, but not before `least`.
pub fn compare_with(others: &[Timestamp], least: Timestamp) {
    let (seen, wall) = (Instant::now(), wall());
    ProcessClock::lock().compare(seen, wall, others, least);
}

/// Forgets that the time has been later than `to`, because that of the replicated state was set back.
pub fn set_back(to: Timestamp) {
    ProcessClock::lock().set_back(Instant::now(), to);
}

/// Returns the time since the start of the machine. It is the same for all processes, goes on while the machine sleeps, and
/// does not change when the clock is set.
pub fn since_boot() -> Duration {
    time_of(cfg_select! {
        target_os = "linux" => ClockId::Boottime,
        _ => ClockId::Monotonic,
    })
}

/// Returns for how long the calling thread has had a processor. The time in which it waits, or other threads have the
/// processor, does not count.
pub fn thread_time() -> Duration {
    time_of(ClockId::ThreadCPUTime)
}

/// Longest time after which [`thread_time_at`] uses a reading again.
const READING_AGE_MAX: Duration = Duration::from_micros(250);

thread_local! {
    /// The last reading of [`thread_time_at`] on this thread, and when it was made.
    static READING: Cell<Option<(Instant, Duration)>> = const { Cell::new(None) };
}

/// Returns what [`thread_time`] is at `now`, the current time, or up to 0.25 ms more. The kernel is only asked if its last answer
/// is older than 0.25 ms, because the system call takes more than a microsecond. Until then the thread counts as if it had always
/// had a processor.
pub fn thread_time_at(now: Instant) -> Duration {
    if let Some((at, time)) = READING.get() {
        let passed = now.saturating_duration_since(at);
        if passed <= READING_AGE_MAX {
            return time + passed;
        }
    }
    let time = thread_time();
    READING.set(Some((now, time)));
    time
}

fn time_of(clock: ClockId) -> Duration {
    let time = rustix::time::clock_gettime(clock);
    Duration::new(u64::try_from(time.tv_sec).unwrap_or(0), u32::try_from(time.tv_nsec).unwrap_or(0))
}

/// Returns what the machine's clock shows, right or wrong. It is only for comparisons of clocks.
pub fn wall() -> Timestamp {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp::from_millis(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}

/// A step forward of less than this is no jump: clocks are adjusted all the time.
const JUMP_MILLIS_MIN: u64 = 1_000;

/// Detects that the clock has jumped forward, so that no wait ends because of it.
#[derive(Clone, Copy, Debug)]
pub struct JumpDetector(Clock);

impl JumpDetector {
    /// Creates a detector at `instant`, when the clock shows `now`.
    pub fn new(instant: Instant, now: Timestamp) -> Self {
        Self(Clock::new(instant, now))
    }

    /// Returns by how many milliseconds the clock has jumped since the last call; `now` is what it shows at
    /// `instant`.
    pub fn observe(&mut self, instant: Instant, now: Timestamp) -> u64 {
        let passed = instant.saturating_duration_since(self.0.seen).as_millis();
        let expected = self.0.at.plus_millis(u64::try_from(passed).unwrap_or(u64::MAX));
        *self = Self::new(instant, now);
        Some(now.millis_since(expected)).filter(|jump| *jump >= JUMP_MILLIS_MIN).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_continues_when_the_machine_clock_is_set_back() {
        let begin = Instant::now();
        let mut clock = Clock { seen: begin, at: Timestamp::from_millis(1_000) };
        // Milliseconds passed, the machine's clock, and the expected result.
        for (passed, wall, now) in [
            (0, 1_000, 1_000),
            (10, 1_010, 1_010),
            // The machine's clock was set back by a second: the time continues, a tenth slower.
            (20, 20, 1_019),
            (510, 510, 1_460),
            // The machine's clock was set forward: the time follows.
            (530, 9_000, 9_000),
            (540, 540, 9_009),
        ] {
            let read = clock.read(begin + Duration::from_millis(passed), Timestamp::from_millis(wall));
            assert_eq!(read, Timestamp::from_millis(now), "after {passed} ms");
        }
    }

    const DAY: u64 = 86_400_000;

    /// Returns the time of a process in each step: milliseconds passed, its machine's clock, and the clocks that it is compared with.
    fn times_of(steps: &[(u64, u64, Option<&[u64]>)]) -> Vec<u64> {
        let (begin, least) = (Instant::now(), Timestamp::default());
        let mut clock = ProcessClock { clock: None, trust: WallTrust::Unchecked };
        let step = |&(passed, wall, others): &(u64, u64, Option<&[u64]>)| {
            let (instant, wall) = (begin + Duration::from_millis(passed), Timestamp::from_millis(wall));
            if let Some(others) = others {
                let others: Vec<_> = others.iter().copied().map(Timestamp::from_millis).collect();
                clock.compare(instant, wall, &others, least);
            }
            clock.read(instant, wall, least).millis()
        };
        steps.iter().map(step).collect()
    }

    #[test]
    fn a_jump_is_followed_only_when_a_majority_of_the_clocks_shares_it() {
        let times = times_of(&[
            (0, DAY, Some(&[DAY, DAY])),
            (1, 400 * DAY, None),
            (2, 400 * DAY, Some(&[DAY + 2, DAY + 2])),
            (3, 400 * DAY, Some(&[DAY + 3])),
            (4, DAY + 4, None),
            (5, 400 * DAY, Some(&[DAY + 5, 400 * DAY])),
        ]);
        assert_eq!(times, [DAY, DAY + 1, DAY + 2, DAY + 3, DAY + 4, 400 * DAY]);
        assert_eq!(
            times_of(&[(0, DAY, Some(&[])), (1, 400 * DAY, None)]),
            [DAY, 400 * DAY],
            "a single master"
        );
    }

    #[test]
    fn a_process_that_has_started_with_its_clock_ahead_takes_the_time_of_the_others() {
        let times =
            times_of(&[(0, 400 * DAY, None), (1, 400 * DAY, Some(&[DAY, DAY])), (2, 400 * DAY, None)]);
        assert_eq!(times, [400 * DAY, DAY, DAY + 1]);
    }

    #[test]
    fn another_clock_that_falls_behind_does_not_slow_the_time() {
        for first in [&[DAY][..], &[]] {
            let times =
                times_of(&[(0, DAY, Some(first)), (100, DAY + 100, Some(&[0])), (DAY, 2 * DAY, None)]);
            assert_eq!(times, [DAY, DAY + 100, 2 * DAY]);
        }
    }

    #[test]
    fn a_clock_that_was_an_hour_ahead_is_right_after_ten() {
        const HOUR: u64 = 3_600_000;
        let begin = Instant::now();
        let mut clock = Clock::new(begin, Timestamp::from_millis(HOUR));
        let ahead = |hours: u64| {
            let read =
                clock.read(begin + Duration::from_millis(hours * HOUR), Timestamp::from_millis(hours * HOUR));
            read.millis() - hours * HOUR
        };
        assert_eq!([0, 5, 10, 11].map(ahead), [HOUR, HOUR / 2, 0, 0]);
    }

    #[test]
    fn the_processor_time_of_a_thread_is_read_again_when_the_last_reading_is_old() {
        let begin = Instant::now();
        let first = thread_time_at(begin);
        assert_eq!(thread_time_at(begin + READING_AGE_MAX), first + READING_AGE_MAX);
        // The thread has not had a processor for an hour meanwhile.
        let hour = Duration::from_secs(3600);
        assert!((first..first + hour).contains(&thread_time_at(begin + hour)));
    }

    #[test]
    fn only_a_step_forward_is_a_jump() {
        let begin = Instant::now();
        let mut detector = JumpDetector::new(begin, Timestamp::from_millis(1_000));
        // Milliseconds passed, what the clock shows, and the jump.
        for (passed, now, jump) in
            [(500, 1_500, 0), (600, 1_900, 0), (700, 9_000, 7_000), (5_700, 14_000, 0), (5_800, 14_000, 0)]
        {
            let found = detector.observe(begin + Duration::from_millis(passed), Timestamp::from_millis(now));
            assert_eq!(found, jump, "after {passed} ms");
        }
    }
}
