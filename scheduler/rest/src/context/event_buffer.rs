//! Keeps the latest applied entries for event streams. Every master does, because any of them may be the next
//! leader.
//!
//! Each stream reads the shared buffer from a position of its own, so a stream takes little memory by itself. A
//! client that reconnects with `Last-Event-ID` continues at the entry after that id. A stream whose position has
//! been dropped from the buffer is closed.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Weak};

use base::ids::{AppId, GroupId};
use bytes::Bytes;
use master::context::MasterContext;
use parking_lot::Mutex;
use spec::app::App;
use spec::primitives::lru::LruCache;
use state::{AppliedEntry, Event};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{OnceCell, watch};
use views::request::embed::FieldSet;

use crate::context::counters::MetricCounters;
use crate::json::event::{self, EventFormat, SseEvent};
use crate::limits::{EVENTS_KEPT_BYTES_MAX, EVENTS_KEPT_MAX};

/// Number of events of a log entry that are converted at once. An entry can have thousands, and a stream whose client does
/// not read needs only the first ones.
pub(crate) const BATCH_EVENTS: usize = 64;
/// Maximum size of the JSON of definitions that is kept for further streams. The largest take about 1 MiB.
const DEFINITIONS_BYTES_MAX: usize = 16 << 20;

/// An item of the buffer, which is sent to all streams.
#[derive(Debug)]
pub(crate) enum Item {
    /// The events of one log entry.
    Entry(Entry),
    /// An event of the API itself. A client that resumes gets only those since it reconnected.
    Api(ApiEvent),
}

impl Item {
    /// Returns the number of events.
    pub fn events(&self) -> usize {
        match self {
            Self::Entry(entry) => entry.applied.events.len(),
            Self::Api(_) => 1,
        }
    }
}

/// An event of the API itself.
#[derive(Debug)]
pub(crate) struct ApiEvent {
    /// The app that it is about; `None` for the whole cluster.
    app: Option<AppId>,
    event: SseEvent,
}

impl ApiEvent {
    /// Returns the event if it is about something in the group.
    pub fn visible_in(&self, group: &GroupId) -> Option<&SseEvent> {
        let is_visible = self.app.as_ref().map_or(group.is_root(), |app| group.contains(app.as_str()));
        is_visible.then_some(&self.event)
    }
}

/// A log entry.
#[derive(Debug)]
pub(crate) struct Entry {
    pub applied: Arc<AppliedEntry>,
    converted: Mutex<ConvertedBatches>,
}

/// The events of an entry in Marathon's format, as far as streams have needed them: by the group that their clients see, the
/// [`EventFormat::index`], and the number of the batch. Batches without events are left out. A batch that is being converted is
/// there already, so that other streams wait for it.
type ConvertedBatches = BTreeMap<(GroupId, usize, usize), Arc<OnceCell<Arc<[SseEvent]>>>>;

impl Entry {
    /// Returns the number of batches in which [`EventBuffer::convert`] returns the events.
    pub fn batches(&self) -> usize {
        self.applied.events.len().div_ceil(BATCH_EVENTS)
    }
}

/// Where a new stream begins to read.
#[derive(Debug)]
pub(crate) struct Start {
    /// Position of the next item to send.
    pub position: u64,
    /// Events of the API before this position are not sent to this stream.
    pub api_from: u64,
    /// If entries after the client's `Last-Event-ID` are missing: that id, and the index of the last missing
    /// one.
    pub forgotten: Option<(u64, u64)>,
    /// The range of positions in the buffer.
    pub kept: watch::Receiver<Range<u64>>,
}

/// The event buffer of one master.
#[derive(Debug)]
pub(crate) struct EventBuffer {
    kept: Mutex<Kept>,
    positions: watch::Sender<Range<u64>>,
    definitions: Mutex<SentDefinitions>,
}

/// The JSON of definitions that streams have sent, by the address of the definition and the [`FieldSet`]. No other definition
/// has this address while there is a reference.
type SentDefinitions = LruCache<(usize, usize), (Weak<App>, Bytes), DEFINITIONS_BYTES_MAX>;

/// The latest items, each with its size in bytes.
#[derive(Debug, Default)]
struct Kept {
    items: VecDeque<(Arc<Item>, usize)>,
    /// Position of the first item in the buffer.
    first: u64,
    /// Number of events and bytes of all items.
    events: usize,
    bytes: usize,
    /// All entries with events after this log index are in the buffer.
    complete_after: u64,
    /// Log index of the last entry that was added, with or without events.
    tip: u64,
}

impl EventBuffer {
    /// Creates a buffer that follows the log from now on, and counts the events for `/metrics`.
    pub fn watching(cluster: &MasterContext, counters: Arc<MetricCounters>) -> Arc<Self> {
        let mut applied = cluster.subscribe();
        let now = cluster.state().index;
        let kept = Kept { complete_after: now, tip: now, ..Kept::default() };
        let (kept, positions) = (Mutex::new(kept), watch::Sender::new(0..0));
        let buffer = Arc::new(Self { kept, positions, definitions: Mutex::default() });
        let weak = Arc::downgrade(&buffer);
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                loop {
                    let received = applied.recv().await;
                    let Some(buffer) = weak.upgrade() else { return };
                    match received {
                        Ok(entry) => {
                            counters.count_events(&entry);
                            buffer.change(|kept| kept.hear(entry));
                        }
                        // The next entry shows the gap.
                        Err(RecvError::Lagged(missed)) => {
                            tracing::debug!(missed, "event buffer fell behind the log")
                        }
                        Err(RecvError::Closed) => return,
                    }
                }
            });
        }
        buffer
    }

    fn change(&self, change: impl FnOnce(&mut Kept)) {
        let mut kept = self.kept.lock();
        change(&mut kept);
        let now = kept.first..kept.end();
        self.positions.send_if_modified(|positions| {
            let has_changed = *positions != now;
            *positions = now;
            has_changed
        });
    }

    /// Returns whether there are event streams.
    pub(crate) fn has_streams(&self) -> bool {
        self.positions.receiver_count() > 0
    }

    /// Adds an event of the API itself about an app, or about the whole cluster, if there are event streams.
    pub fn announce(&self, app: Option<&App>, event: impl FnOnce() -> SseEvent) {
        if self.has_streams() {
            let event = ApiEvent { app: app.map(|app| app.id.clone()), event: event() };
            let bytes = event.event.memory_bytes() + app.map_or(0, App::memory_bytes);
            self.change(|kept| kept.push(Item::Api(event), bytes));
        }
    }

    /// Starts a stream after the entry `last`, or at the end of the buffer. `applied` is the index of the
    /// last entry that this master has applied.
    pub fn start(&self, last: Option<u64>, applied: u64) -> Start {
        let kept = self.kept.lock();
        let (position, forgotten) = last
            .map_or((kept.end(), None), |last| (kept.after(last, applied), kept.forgotten(last, applied)));
        Start { position, api_from: kept.end(), forgotten, kept: self.positions.subscribe() }
    }

    /// Returns the item at a position, if it is still in the buffer.
    pub fn get(&self, position: u64) -> Option<Arc<Item>> {
        let kept = self.kept.lock();
        let (item, _) = kept.items.get(usize::try_from(position.checked_sub(kept.first)?).ok()?)?;
        Some(Arc::clone(item))
    }

    /// Returns the latest entries with events, the newest first: at most `count`.
    pub fn latest(&self, count: usize) -> Vec<Arc<AppliedEntry>> {
        let kept = self.kept.lock();
        let applied = kept.items.iter().rev().filter_map(|(item, _)| match &**item {
            Item::Entry(entry) => Some(Arc::clone(&entry.applied)),
            Item::Api(_) => None,
        });
        applied.take(count).collect()
    }

    /// Returns the entries with events from a time on, the newest first.
    pub fn since(&self, time: base::time::Timestamp) -> Vec<Arc<AppliedEntry>> {
        let kept = self.kept.lock();
        let applied = kept.items.iter().rev().filter_map(|(item, _)| match &**item {
            Item::Entry(entry) => Some(&entry.applied),
            Item::Api(_) => None,
        });
        applied.take_while(|entry| entry.at >= time).cloned().collect()
    }

    /// Whether the buffer has heard of the log entry with this index. It does a moment after the state shows it.
    pub(crate) fn has_heard(&self, index: u64) -> bool {
        self.kept.lock().tip >= index
    }

    /// Returns a batch of the events of the entry at `position` in Marathon's format, as far as clients of `group` see them:
    /// see [`event::sse_events`]. The first stream that needs these events converts them for all streams whose clients see the
    /// same. All streams hear of an entry at the same moment, so the others wait for the result.
    pub async fn convert(
        &self,
        position: u64,
        entry: &Entry,
        batch: usize,
        group: &GroupId,
        format: EventFormat,
        cluster: &MasterContext,
    ) -> Arc<[SseEvent]> {
        let key = (group.clone(), format.index(), batch);
        let converted = Arc::clone(entry.converted.lock().entry(key.clone()).or_default());
        let events = converted.get_or_init(|| async {
            let (state, at) = (cluster.state(), entry.applied.at);
            let visible = entry.applied.events.iter().skip(batch * BATCH_EVENTS).take(BATCH_EVENTS);
            let visible = visible.filter_map(|event| event.visible_in(group));
            let events: Arc<[SseEvent]> =
                visible.flat_map(|event| event::sse_events(&event, at, &state, format)).collect();
            let bytes = events.iter().map(SseEvent::memory_bytes).sum();
            self.change(|kept| kept.grow(position, bytes));
            events
        });
        let events = Arc::clone(events.await);
        if events.is_empty() {
            entry.converted.lock().remove(&key);
        }
        events
    }

    /// Returns the JSON of a definition. Streams that send it at about the same time share it.
    pub fn definition(&self, app: &Arc<App>, fields: FieldSet) -> Bytes {
        let key = (Arc::as_ptr(app).addr(), fields as usize);
        if let Some((_, json)) = self.definitions.lock().get(&key) {
            return json.clone();
        }
        let json = serde_json::to_vec(&fields.app(app)).expect("every definition can be written as JSON");
        let json = Bytes::from(json);
        let sent = (Arc::downgrade(app), json.clone());
        self.definitions.lock().insert(key, sent, size_of::<App>() + json.len());
        json
    }
}

impl Kept {
    /// Returns the position after the last item.
    fn end(&self) -> u64 {
        self.first + self.items.len() as u64
    }

    fn hear(&mut self, entry: Arc<AppliedEntry>) {
        if entry.index <= self.tip {
            return;
        }
        if entry.previous_index != self.tip {
            // Entries are missing. Skipping one position closes all streams.
            let first = self.end() + 1;
            *self = Self { first, complete_after: entry.previous_index, ..Self::default() };
        }
        self.tip = entry.index;
        if !entry.events.is_empty() {
            let bytes = entry.events.iter().map(definition_bytes).sum();
            let entry = Entry { applied: entry, converted: Mutex::default() };
            self.push(Item::Entry(entry), bytes);
        }
    }

    fn push(&mut self, item: Item, bytes: usize) {
        self.events += item.events();
        self.items.push_back((Arc::new(item), bytes));
        self.bytes += bytes;
        self.trim(self.end() - 1);
    }

    /// Adds to the size of an item that is being sent.
    fn grow(&mut self, position: u64, bytes: usize) {
        let index = position.checked_sub(self.first).and_then(|index| usize::try_from(index).ok());
        if let Some((_, item_bytes)) = index.and_then(|index| self.items.get_mut(index)) {
            *item_bytes += bytes;
            self.bytes += bytes;
            self.trim(position);
        }
    }

    /// Drops the oldest items until the limits hold, but no item at `end` or after it.
    fn trim(&mut self, end: u64) {
        while self.first < end && (self.events > EVENTS_KEPT_MAX || self.bytes > EVENTS_KEPT_BYTES_MAX) {
            let Some((item, bytes)) = self.items.pop_front() else { return };
            self.first += 1;
            self.bytes -= bytes;
            self.events -= item.events();
            if let Item::Entry(entry) = &*item {
                self.complete_after = entry.applied.index;
            }
        }
    }

    /// Returns the position of the first entry after `last`.
    fn after(&self, last: u64, applied: u64) -> u64 {
        // An index that this log has not reached belongs to another log and does not say what the client has.
        let is_next =
            |item: &Item| matches!(item, Item::Entry(entry) if entry.applied.index > last && last <= applied);
        let skipped = self.items.iter().take_while(|(item, _)| !is_next(item)).count();
        self.first + skipped as u64
    }

    /// Returns `last` and the index of the last missing entry, if entries after `last` are missing.
    fn forgotten(&self, last: u64, applied: u64) -> Option<(u64, u64)> {
        let up_to = if last > applied { applied } else { self.complete_after };
        (last > applied || last < self.complete_after).then_some((last, up_to))
    }
}

/// Returns about the size of data that may be kept in memory only by this event. Other events share data with the
/// state.
fn definition_bytes(event: &Event) -> usize {
    match event {
        Event::AppPut { bytes, .. } => *bytes,
        Event::AppRemoved { app } => app.memory_bytes(),
        Event::AppRequested { request, .. } => request.len(),
        Event::TaskChanged { message, .. } | Event::TaskEnded { message, .. } => message.len(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use base::time::Timestamp;
    use serde_json::json;
    use spec::validation::features::Features;

    use super::*;

    fn entry(after: u64, index: u64, events: Vec<Event>) -> Arc<AppliedEntry> {
        Arc::new(AppliedEntry { index, previous_index: after, at: Timestamp::default(), events })
    }

    fn gone(count: usize) -> Vec<Event> {
        vec![Event::AppGone { id: AppId::parse("/a").unwrap() }; count]
    }

    /// Returns the entries that a client gets that has seen `last`, and the gap that it is notified of.
    fn after(kept: &Kept, last: u64) -> (Vec<u64>, Option<(u64, u64)>) {
        let skipped = kept.after(last, kept.tip) - kept.first;
        let entries = kept.items.iter().skip(skipped as usize).map(|(item, _)| match &**item {
            Item::Entry(entry) => entry.applied.index,
            Item::Api(_) => 0,
        });
        (entries.collect(), kept.forgotten(last, kept.tip))
    }

    #[test]
    fn kept_events_are_sent_and_missed_ones_are_reported() {
        let mut kept = Kept { complete_after: 10, tip: 10, ..Kept::default() };
        // Entries of Raft itself are not applied: 13 follows 11.
        for (before, index, events) in [(10, 11, 1), (11, 13, 0), (13, 14, 2)] {
            kept.hear(entry(before, index, gone(events)));
        }
        for (last, entries, forgotten) in [
            (10, vec![11, 14], None),
            (11, vec![14], None),
            (12, vec![14], None),
            (14, vec![], None),
            (9, vec![11, 14], Some((9, 10))),
            (0, vec![11, 14], Some((0, 10))),
            // An index of a longer log.
            (15, vec![], Some((15, 14))),
        ] {
            assert_eq!(after(&kept, last), (entries, forgotten), "{last}");
        }
    }

    #[test]
    fn a_gap_drops_all_positions_before_it() {
        let mut kept = Kept::default();
        kept.hear(entry(0, 1, gone(1)));
        let next = kept.end();
        kept.hear(entry(7, 8, gone(1)));
        assert!(next < kept.first, "a stream that has read all is closed as well");
        assert_eq!(after(&kept, 7), (vec![8], None));
        assert_eq!(after(&kept, 1), (vec![8], Some((1, 7))));
    }

    #[test]
    fn events_are_bounded() {
        let mut kept = Kept::default();
        for index in 1..=10 {
            kept.hear(entry(index - 1, index, gone(EVENTS_KEPT_MAX / 4)));
        }
        assert_eq!((kept.events, kept.first, kept.complete_after), (EVENTS_KEPT_MAX, 6, 6));
        assert_eq!(after(&kept, 5), (vec![7, 8, 9, 10], Some((5, 6))));
        // An entry that is larger than the limit is kept until the next one.
        kept.hear(entry(10, 11, gone(EVENTS_KEPT_MAX + 1)));
        assert_eq!(after(&kept, 10), (vec![11], None));
        kept.hear(entry(11, 12, gone(1)));
        assert_eq!(after(&kept, 10), (vec![12], Some((10, 11))));
    }

    #[test]
    fn bytes_are_bounded() {
        let mut kept = Kept::default();
        for index in 1..=20 {
            kept.hear(entry(index - 1, index, gone(1)));
            kept.grow(index - 1, EVENTS_KEPT_BYTES_MAX / 10);
        }
        assert_eq!((kept.first, kept.items.len(), kept.complete_after), (10, 10, 10));
        // While an entry is sent to a stream, only the entries before it are dropped.
        kept.grow(12, EVENTS_KEPT_BYTES_MAX / 10);
        assert_eq!((kept.first, kept.complete_after), (11, 11));
        kept.grow(12, EVENTS_KEPT_BYTES_MAX);
        assert_eq!((kept.first, kept.items.len()), (12, 8));
        kept.hear(entry(20, 21, gone(1)));
        assert!(kept.first > 12 && kept.bytes <= EVENTS_KEPT_BYTES_MAX);
    }

    #[test]
    fn definitions_are_counted() {
        let document = json!({"id": "/a", "cmd": "true", "env": {"X": "x".repeat(100_000)}});
        let app = Arc::new(spec::app::create(&document, &Features::default()).unwrap());
        let mut kept = Kept::default();
        let (id, bytes) = (app.id.clone(), app.memory_bytes());
        let put = Event::AppPut { id, definition: app.into(), created: false, bytes };
        kept.hear(entry(0, 1, vec![put]));
        assert!(kept.bytes > 100_000);
    }
}
