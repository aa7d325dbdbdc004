//! Keeps the JSON of the apps that a thread has written last: a leader sends the definition of an app to each agent that
//! gets a task of it.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::{Arc, Weak};

use super::App;

/// Maximum number of bytes that a thread keeps. With more it begins again.
const BYTES_MAX: usize = 2 << 20;

thread_local! {
    static WRITTEN: RefCell<WrittenApps> = RefCell::default();
}

#[derive(Default)]
struct WrittenApps {
    /// By the address of the app. The weak reference ensures that no other app gets the address, and that an app does not
    /// change at its address.
    apps: HashMap<usize, (Weak<App>, Vec<u8>)>,
    bytes: usize,
}

impl WrittenApps {
    fn json(&mut self, app: &Arc<App>) -> serde_json::Result<&[u8]> {
        let address = Arc::as_ptr(app).addr();
        if !self.apps.contains_key(&address) {
            let json = serde_json::to_vec(&**app)?;
            let bytes = size_of::<App>() + json.len();
            if self.bytes + bytes > BYTES_MAX {
                *self = Self::default();
            }
            self.bytes += bytes;
            self.apps.insert(address, (Arc::downgrade(app), json));
        }
        Ok(&self.apps[&address].1)
    }
}

/// Calls `read` with the JSON of an app.
pub(super) fn with_json<T>(app: &Arc<App>, read: impl FnOnce(&[u8]) -> T) -> serde_json::Result<T> {
    WRITTEN.with_borrow_mut(|written| written.json(app).map(read))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_changed_app_is_written_again_and_old_ones_are_dropped() {
        let document = json!({
            "id": "/web", "cmd": "sleep 1", "cpus": 0.1, "mem": 32, "disk": 0, "gpus": 0, "instances": 1,
            "backoffFactor": 1.15, "backoffSeconds": 1, "maxLaunchDelaySeconds": 300, "executor": "",
            "killSelection": "YOUNGEST_FIRST", "labels": {}, "networks": [{"mode": "host"}],
            "portDefinitions": [], "requirePorts": false, "role": "*",
            "unreachableStrategy": {"inactiveAfterSeconds": 0, "expungeAfterSeconds": 0},
            "upgradeStrategy": {"maximumOverCapacity": 1, "minimumHealthCapacity": 1},
            "version": "1970-01-01T00:00:01.000Z"
        });
        let mut app: Arc<App> = Arc::new(serde_json::from_value(document).unwrap());
        let mut written = WrittenApps::default();
        for seconds in 0..10_000 {
            Arc::make_mut(&mut app).backoff_seconds = seconds;
            let expected = serde_json::to_vec(&*app).unwrap();
            assert_eq!(written.json(&app).unwrap(), expected);
            assert_eq!(written.json(&app).unwrap(), expected);
            assert!(written.bytes <= BYTES_MAX);
        }
        assert!(written.apps.len() < 10_000);
    }
}
