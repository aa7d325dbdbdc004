//! The last answers of the masters, for times in which none of them can be reached. A file has them for the next
//! process that answers in the same place: a restarted agent, or its standby process.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use parking_lot::Mutex;
use system::{clock, files};
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::forward::cache::Cache;
use crate::wire::packet;

/// Shortest time between two writes of the file.
const WRITE_PAUSE: Duration = Duration::from_secs(1);

/// Additional pause for each byte of the file, so that it takes at most 250 kB of the disk in a second.
const WRITE_PAUSE_PER_BYTE: Duration = Duration::from_micros(4);

/// The types of the records that the names of apps and tasks have.
const TASK_RECORDS: [RecordType; 3] = [RecordType::A, RecordType::AAAA, RecordType::SRV];

/// The last answer to each question. Clones share the answers.
#[derive(Clone, Debug)]
pub struct LastAnswers(Arc<LastAnswersInner>);

#[derive(Debug)]
struct LastAnswersInner {
    answers: Mutex<Cache>,
    /// Notified when an answer has changed.
    changed: Notify,
    /// Alive while no current master answers.
    outage: Mutex<Weak<()>>,
}

impl Default for LastAnswers {
    /// Returns an empty collection.
    fn default() -> Self {
        // However old an answer is, there is no other one.
        let answers = Mutex::new(Cache::new(Duration::MAX));
        Self(Arc::new(LastAnswersInner { answers, changed: Notify::new(), outage: Mutex::default() }))
    }
}

impl LastAnswers {
    /// Whether clients get answers from the past, because no current master answers.
    pub fn are_in_use(&self) -> bool {
        self.0.outage.lock().strong_count() > 0
    }

    /// Makes [`Self::are_in_use`] true until the result is dropped.
    pub(super) fn begin_use(&self) -> Arc<()> {
        let mut outage = self.0.outage.lock();
        let alive = outage.upgrade().unwrap_or_default();
        *outage = Arc::downgrade(&alive);
        alive
    }

    /// Reads the answers that an earlier process has written with [`Self::keep_in`]. There are none if the file
    /// cannot be read.
    pub fn read(file: &Path) -> Self {
        let last = Self::default();
        match std::fs::read(file) {
            Ok(bytes) => last.0.answers.lock().add_expired(&bytes, Instant::now(), clock::now()),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(file = %file.display(), %error, "the last DNS answers were not read")
            }
        }
        last
    }

    /// Writes all answers to the file when one has changed, at most once a second. Does not end.
    pub async fn keep_in(self, file: PathBuf) {
        loop {
            self.0.changed.notified().await;
            let bytes = self.0.answers.lock().to_bytes(Instant::now(), clock::now());
            // There are about 20 MiB at most.
            let pause = WRITE_PAUSE + WRITE_PAUSE_PER_BYTE * bytes.len() as u32;
            let path = file.clone();
            let written = spawn_blocking(move || files::write_atomic(&path, &bytes, false)).await;
            if let Err(error) = written.unwrap_or_else(|ended| Err(io::Error::other(ended))) {
                tracing::debug!(file = %file.display(), %error, "the last DNS answers were not written");
                self.0.changed.notify_one();
            }
            sleep(pause).await;
        }
    }

    /// Notes the answer of a master to this client. Those that are truncated or must not be cached are left out. Masters
    /// say NXDOMAIN only if the name has no records at all, so it replaces the answers for other types too (RFC 8020).
    pub(crate) fn put(&self, query: &[u8], reply: &[u8], client: IpAddr) {
        let mut answers = self.0.answers.lock();
        if packet::code(reply) == ResponseCode::NXDomain {
            let (mut query, mut reply) = (query.to_vec(), reply.to_vec());
            for kind in TASK_RECORDS {
                packet::set_type(&mut query, kind);
                if answers.last(&query).is_some_and(|last| packet::code(last) != ResponseCode::NXDomain) {
                    packet::rewrite_for(&mut reply, &query);
                    self.replace(&mut answers, &query, &reply, client);
                }
            }
        }
        self.replace(&mut answers, query, reply, client);
    }

    fn replace(&self, answers: &mut Cache, query: &[u8], reply: &[u8], client: IpAddr) {
        let before = answers.last(query).map(packet::data_digest);
        answers.put(query, reply, client, Instant::now());
        // Usually only the order of the records has changed.
        if answers.last(query).map(packet::data_digest) != before {
            self.0.changed.notify_one();
        }
    }

    /// Whether the last answer to a query has not expired.
    pub(crate) fn has_fresh(&self, query: &[u8]) -> bool {
        self.0.answers.lock().has_fresh(query, Instant::now())
    }

    /// Returns the time since the last answer to a query has come; `None` if there is none.
    pub(crate) fn age(&self, query: &[u8]) -> Option<Duration> {
        self.0.answers.lock().age(query, Instant::now())
    }

    /// Returns the last answer to a query, with this time to live in seconds.
    pub(crate) fn get(&self, query: &[u8], ttl: u32) -> Option<Vec<u8>> {
        self.0.answers.lock().stale(query, ttl, Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use futures_util::FutureExt;

    use super::*;
    use crate::testing::{negative_reply, query, reply};

    const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    #[test]
    fn only_another_set_of_records_is_a_change() {
        let (last, question) = (LastAnswers::default(), query("web.mesos.", RecordType::A, None));
        let (one, two) = ([10, 0, 0, 1], [10, 0, 0, 2]);
        let none = |times| negative_reply(&question, ResponseCode::NXDomain, times, times);
        for (number, (answer, is_change)) in [
            (reply(&question, [one, two], 5), true),
            (reply(&question, [two, one], 5), false),
            (reply(&question, [two], 5), true),
            (packet::truncated(&question), false),
            (none(1), true),
            (none(2), false),
            (reply(&question, [two], 5), true),
        ]
        .into_iter()
        .enumerate()
        {
            last.put(&question, &answer, CLIENT);
            assert_eq!(last.0.changed.notified().now_or_never().is_some(), is_change, "answer {number}");
        }
    }

    #[test]
    fn a_name_that_does_not_exist_has_no_last_answers_of_other_types() {
        let last = LastAnswers::default();
        let [web, other] = ["web.mesos.", "other.mesos."].map(|name| query(name, RecordType::A, None));
        for question in [&web, &other] {
            last.put(question, &reply(question, [[10, 0, 0, 1]], 5), CLIENT);
        }
        let ipv6 = query("web.mesos.", RecordType::AAAA, None);
        for code in [ResponseCode::NoError, ResponseCode::NXDomain] {
            last.put(&ipv6, &negative_reply(&ipv6, code, 5, 5), CLIENT);
            let [of_web, of_other] = [&web, &other].map(|question| last.get(question, 1).unwrap());
            assert!(packet::is_answer_to(&of_web, &web));
            assert_eq!((packet::code(&of_web), packet::code(&of_other)), (code, ResponseCode::NoError));
        }
    }

    #[tokio::test]
    async fn the_next_process_has_the_answers_of_the_last_one() {
        let dir = tempfile::tempdir().unwrap();
        let (file, question) = (dir.path().join("answers"), query("web.mesos.", RecordType::A, None));
        assert_eq!(LastAnswers::read(&file).get(&question, 1), None);
        let last = LastAnswers::default();
        let writing = tokio::spawn(last.clone().keep_in(file.clone()));
        last.put(&question, &reply(&question, [[10, 0, 0, 1]], 5), CLIENT);
        let start = Instant::now();
        while !file.exists() {
            assert!(start.elapsed().as_secs() < 10, "nothing is written");
            sleep(Duration::from_millis(5)).await;
        }
        writing.abort();
        let next = LastAnswers::read(&file);
        assert_eq!(next.get(&question, 1), last.get(&question, 1));
        assert!(next.get(&question, 1).is_some() && !next.has_fresh(&question));
    }
}
