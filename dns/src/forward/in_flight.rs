//! Joins equal questions that are being forwarded, so that each is sent once and all clients get its answer.
//!
//! This also bounds a forwarding loop: a question that comes back to this server finds itself here, and
//! nothing more is sent.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{Shared, WeakShared};
use parking_lot::Mutex;

type PendingAnswer = Pin<Box<dyn Future<Output = Arc<[u8]>> + Send>>;

/// The answer to a question, available once it has arrived.
pub(crate) type SharedAnswer = Shared<PendingAnswer>;

/// The questions that are being forwarded, by key.
#[derive(Default)]
pub(crate) struct InFlight(Mutex<HashMap<Vec<u8>, WeakShared<PendingAnswer>>>);

/// Removes a question from the table when it is answered, or when no client waits for it any more.
struct InFlightEntry {
    table: Arc<InFlight>,
    key: Vec<u8>,
}

impl Drop for InFlightEntry {
    fn drop(&mut self) {
        self.table.0.lock().remove(&self.key);
    }
}

impl InFlight {
    /// Returns the answer to the question with this key: that of an equal question in flight, else what `ask`
    /// returns.
    pub(crate) fn join(
        self: &Arc<Self>,
        key: Vec<u8>,
        ask: impl Future<Output = Vec<u8>> + Send + 'static,
    ) -> SharedAnswer {
        let mut table = self.0.lock();
        if let Some(answer) = table.get(&key).and_then(WeakShared::upgrade) {
            return answer;
        }
        let entry = InFlightEntry { table: self.clone(), key: key.clone() };
        let asking = async move {
            let _entry = entry;
            Arc::from(ask.await)
        };
        let answer = asking.boxed().shared();
        table.extend(answer.downgrade().map(|weak| (key, weak)));
        answer
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn equal_questions_are_asked_once() {
        let (table, sent) = (Arc::new(InFlight::default()), Arc::new(AtomicUsize::new(0)));
        let (answer, answered) = oneshot::channel::<Vec<u8>>();
        let count = sent.clone();
        let first = table.join(b"a".to_vec(), async move {
            count.fetch_add(1, Ordering::SeqCst);
            answered.await.unwrap()
        });
        let second = table.join(b"a".to_vec(), async { unreachable!("the question is in flight") });
        let other = table.join(b"b".to_vec(), async { b"other".to_vec() });
        answer.send(b"one".to_vec()).unwrap();
        assert_eq!((&*second.await, &*first.await, &*other.await), (&b"one"[..], &b"one"[..], &b"other"[..]));
        assert_eq!(sent.load(Ordering::SeqCst), 1);
        assert!(table.0.lock().is_empty());
        assert_eq!(&*table.join(b"a".to_vec(), async { b"new".to_vec() }).await, b"new");
    }

    #[tokio::test]
    async fn a_shared_query_continues_when_one_client_leaves() {
        let table = Arc::new(InFlight::default());
        let (answer, answered) = oneshot::channel::<Vec<u8>>();
        let first = table.join(b"a".to_vec(), async move { answered.await.unwrap() });
        let second = table.join(b"a".to_vec(), async { unreachable!("the question is in flight") });
        drop(first);
        answer.send(b"one".to_vec()).unwrap();
        assert_eq!(&*second.await, b"one");
        drop(table.join(b"a".to_vec(), std::future::pending()));
        assert!(table.0.lock().is_empty(), "no client waits for it");
    }
}
