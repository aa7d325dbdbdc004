//! Remembers when this master last answered for the shared names of each app. An old task need not wait for caches that nobody has.
//!
//! Names are not kept. Each has one of a few thousand slots, which holds the time of the last answer, so a query costs one comparison.
//! Names that share a slot only make a task wait longer. A master that has just started cannot know what it answered before, so all
//! slots begin with the time of the start.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use base::ids::AppId;
use serde::{Deserialize, Serialize};

use crate::zone::name_slots::{NameSlot, slots_of_app};

/// The unit of the times. They are rounded up, and 32 bits last for thirteen years.
const TICK_MILLIS: u64 = 100;

/// The times of the last answers, in ticks since the start.
#[derive(Debug)]
pub struct AskedNames {
    began: Instant,
    slots: Box<[AtomicU32]>,
    /// The last answer that may have had any name.
    any: AtomicU32,
}

/// The answers of a master that may still be cached, each with its age in ticks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentAnswers {
    /// Sorted by slot.
    slots: Vec<(u16, u32)>,
    any: Option<u32>,
}

impl AskedNames {
    pub(crate) fn new() -> Self {
        let slots = std::iter::repeat_with(AtomicU32::default).take(NameSlot::COUNT).collect();
        Self { began: Instant::now(), slots, any: AtomicU32::default() }
    }

    pub(crate) fn now(&self) -> u32 {
        ticks(self.began.elapsed())
    }

    pub(crate) fn note(&self, slot: NameSlot, now: u32) {
        // Threads that answer for the same name mostly only read.
        if let Some(last) = self.slots.get(usize::from(slot.0))
            && last.load(Ordering::Relaxed) < now
        {
            last.fetch_max(now, Ordering::Relaxed);
        }
    }

    /// Records an answer that counts for all names, such as one of the HTTP API.
    pub fn note_any(&self) {
        self.any.fetch_max(self.now(), Ordering::Relaxed);
    }

    /// Returns the answers that are at most this old.
    pub fn recent(&self, ttl: Duration) -> RecentAnswers {
        self.recent_at(self.now(), ticks(ttl))
    }

    fn recent_at(&self, now: u32, ttl: u32) -> RecentAnswers {
        // `now` is rounded up, so one tick less is never too old.
        let age = |last: &AtomicU32| {
            let age = now.saturating_sub(last.load(Ordering::Relaxed)).saturating_sub(1);
            (age <= ttl).then_some(age)
        };
        let slots = (0..).zip(&self.slots).filter_map(|(slot, last)| Some((slot, age(last)?)));
        RecentAnswers { slots: slots.collect(), any: age(&self.any) }
    }
}

fn ticks(time: Duration) -> u32 {
    u32::try_from(time.as_millis().div_ceil(TICK_MILLIS.into())).unwrap_or(u32::MAX)
}

impl RecentAnswers {
    /// Returns how long ago a client last got the tasks of an app. `None` if that was not recently.
    pub fn age_of(&self, app: &AppId) -> Option<Duration> {
        let ages = slots_of_app(app).filter_map(|slot| {
            let at = self.slots.binary_search_by_key(&slot.0, |(slot, _)| *slot).ok()?;
            Some(self.slots[at].1)
        });
        let age = ages.chain(self.any).min()?;
        Some(Duration::from_millis(u64::from(age) * TICK_MILLIS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::zone::{Zone, ZoneSettings, fqdn};

    fn age_after_asking(name: &str, app: &str) -> Option<Duration> {
        let asked = AskedNames::new();
        asked.note(Zone::new(ZoneSettings::default()).slot_of(&fqdn(name).unwrap()), 100);
        asked.recent_at(121, 50).age_of(&AppId::parse(app).unwrap())
    }

    #[test]
    fn every_shared_name_of_an_app_counts_and_no_other() {
        for name in [
            "web-shop.marathon.mesos",
            "WEB.shop.marathon.mesos",
            "web-shop.marathon.slave.mesos",
            "_web-shop._tcp.marathon.mesos",
            "_http._web.shop._udp.marathon.mesos",
            "web.shop.app.mesos",
        ] {
            assert_eq!(age_after_asking(name, "/shop/web"), Some(Duration::from_secs(2)), "{name}");
            assert_eq!(age_after_asking(name, "/shop/db"), None, "{name}");
        }
        assert_eq!(age_after_asking("leader.mesos", "/leader"), None);
    }

    #[test]
    fn all_names_count_as_answered_at_the_start_until_the_ttl_is_over() {
        let (asked, app) = (AskedNames::new(), AppId::parse("/web").unwrap());
        assert_eq!(asked.recent_at(51, 50).age_of(&app), Some(Duration::from_secs(5)));
        assert_eq!(asked.recent_at(52, 50), RecentAnswers::default());
    }
}
