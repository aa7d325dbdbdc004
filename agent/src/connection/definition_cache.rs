//! Shares app definitions among all agents and tasks of one process. Every message with a task contains the
//! task's definition, and most of them are equal, so each is parsed and kept once, for as long as a task uses
//! it.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use spec::app::App;

/// Number of entries below which unused definitions are not removed.
const CLEANUP_ENTRIES_MIN: usize = 64;

/// The shared definitions by their JSON text.
#[derive(Debug, Default)]
pub(crate) struct DefinitionCache(Mutex<CachedApps>);

#[derive(Debug, Default)]
struct CachedApps {
    by_json: HashMap<Box<[u8]>, Weak<App>>,
    /// Number of entries in use after the last removal of unused ones.
    in_use: usize,
}

impl DefinitionCache {
    /// Returns the definition for this JSON text, parsing it only if it is not cached.
    pub(crate) fn get_or_parse(&self, json: &[u8]) -> Result<Arc<App>, serde_json::Error> {
        if let Some(app) = self.cached().get(json) {
            return Ok(app);
        }
        // Parsed without the lock, so that other agents can parse other definitions.
        let app = App::from_json(json)?;
        Ok(self.cached().put(json.into(), app))
    }

    /// Returns the cached definition that equals `app`, or caches `app`.
    pub(crate) fn intern(&self, app: Arc<App>) -> Arc<App> {
        match serde_json::to_vec(&app) {
            Ok(json) => self.cached().put(json.into(), app),
            Err(_) => app,
        }
    }

    fn cached(&self) -> MutexGuard<'_, CachedApps> {
        self.0.lock()
    }
}

impl CachedApps {
    fn get(&self, json: &[u8]) -> Option<Arc<App>> {
        self.by_json.get(json).and_then(Weak::upgrade)
    }

    /// Adds a definition, unless an equal one is cached; returns the cached one.
    fn put(&mut self, json: Box<[u8]>, app: Arc<App>) -> Arc<App> {
        if let Some(known) = self.get(&json) {
            return known;
        }
        if self.by_json.len() >= CLEANUP_ENTRIES_MIN.max(2 * self.in_use) {
            self.by_json.retain(|_, app| app.strong_count() > 0);
            self.by_json.shrink_to(CLEANUP_ENTRIES_MIN);
            self.in_use = self.by_json.len();
        }
        self.by_json.insert(json, Arc::downgrade(&app));
        app
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::launch::environment::tests::app;

    fn of(cmd: usize) -> Vec<u8> {
        serde_json::to_vec(&app(json!({"cmd": cmd.to_string()}))).unwrap()
    }

    #[test]
    fn equal_definitions_share_one_allocation() {
        let definitions = DefinitionCache::default();
        let [one, again, other] = [1, 1, 2].map(|n| definitions.get_or_parse(&of(n)).unwrap());
        assert!(Arc::ptr_eq(&one, &again));
        assert_eq!((one.cmd.as_deref(), other.cmd.as_deref()), (Some("1"), Some("2")));
        let kept = definitions.intern(Arc::new(App::clone(&one)));
        assert!(Arc::ptr_eq(&one, &kept), "what was read elsewhere is the same one");
        assert!(definitions.get_or_parse(b"{}").is_err());
    }

    #[test]
    fn unused_definitions_are_dropped() {
        let definitions = DefinitionCache::default();
        let read = |n| definitions.get_or_parse(&of(n)).unwrap();
        let used: Vec<_> = (0..9).map(read).collect();
        for n in 0..999 {
            assert_eq!(read(n).cmd, Some(n.to_string()));
        }
        let known = definitions.cached().by_json.len();
        assert!(known <= CLEANUP_ENTRIES_MIN, "{known}");
        assert!(used.iter().enumerate().all(|(n, app)| Arc::ptr_eq(app, &read(n))));
    }

    #[test]
    fn definitions_in_use_are_kept() {
        let definitions = DefinitionCache::default();
        let read = |n| definitions.get_or_parse(&of(n)).unwrap();
        let used: Vec<_> = (0..5 * CLEANUP_ENTRIES_MIN).map(read).collect();
        assert!(used.iter().enumerate().all(|(n, app)| Arc::ptr_eq(app, &read(n))));
    }
}
