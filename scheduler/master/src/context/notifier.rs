//! What the parts of a leader hand to its notification channels.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use base::ids::GroupId;
use base::time::Timestamp;
use diagnosis::alerts::Findings;
use state::EndedRun;
use tokio::sync::broadcast;

/// News that a channel may lag behind while a delivery takes its time.
const NEWS_BACKLOG: usize = 4096;

/// The input of the channels. Nothing here waits for them.
#[derive(Debug)]
pub struct Notifier {
    pub(crate) check: ArcSwap<ProblemCheck>,
    pub(crate) news: broadcast::Sender<News>,
}

/// The latest check for problems.
#[derive(Debug, Default)]
pub(crate) struct ProblemCheck {
    /// When it began, by [`MasterContext::elapsed`](super::MasterContext::elapsed).
    pub at: Duration,
    /// For each group with a channel.
    pub by_group: BTreeMap<GroupId, Findings>,
    pub for_timeline: Findings,
}

/// Something that has happened to the app, the job or the volume with the path `subject`, and that needs no all-clear.
#[derive(Clone, Debug)]
pub(crate) struct News {
    pub subject: String,
    pub kind: NewsKind,
    /// The run that has ended.
    pub run: Option<Arc<EndedRun>>,
    /// The writes that a failover has left behind.
    pub lost_period: Option<[Timestamp; 2]>,
    /// Which release it is, and why it has failed.
    pub detail: Option<String>,
}

impl News {
    pub(crate) fn new(subject: String, kind: NewsKind) -> Self {
        Self { subject, kind, run: None, lost_period: None, detail: None }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum NewsKind {
    Released,
    RolledBack,
    ReleaseFailed,
    RunSucceeded,
    RunFailed,
    RunStopped,
    BackedUp,
    FailedOver,
    Test,
}

impl Default for Notifier {
    fn default() -> Self {
        Self { check: ArcSwap::default(), news: broadcast::channel(NEWS_BACKLOG).0 }
    }
}

impl Notifier {
    /// Has the ping URLs requested that watch the backups of this path.
    pub(crate) fn backup_succeeded(&self, path: &str) {
        self.announce(path.to_owned(), NewsKind::BackedUp, None);
    }

    pub(crate) fn announce(&self, subject: String, kind: NewsKind, run: Option<Arc<EndedRun>>) {
        self.send(News { run, ..News::new(subject, kind) });
    }

    pub(crate) fn announce_failover(&self, subject: String, lost_period: Option<[Timestamp; 2]>) {
        self.send(News { lost_period, ..News::new(subject, NewsKind::FailedOver) });
    }

    pub(crate) fn send(&self, news: News) {
        let _no_channel = self.news.send(news);
    }
}
