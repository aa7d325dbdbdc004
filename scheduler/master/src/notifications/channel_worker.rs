//! Serves one channel for one term. A message is recorded after it was accepted, so a leader that dies in between causes a
//! duplicate, never a loss.

use std::sync::Arc;
use std::time::Duration;

use base::backoff::Backoff;
use diagnosis::alerts::AlertTimers;
use state::{AlertChanges, AlertCommand, Channel, ChannelKind, Command};
use system::clock::now;
use tokio::sync::broadcast::{self, error::TryRecvError};
use tokio::time::sleep;

use super::TICK;
use super::delivery::deliver;
use super::message::Message;
use crate::context::MasterContext;
use crate::context::notifier::{News, NewsKind};

/// News that wait for a channel. Further ones are only counted.
const NEWS_MAX: usize = 100;
/// Pause after a failure, unless the receiver asks for more.
const RETRIES: Backoff = Backoff::from_secs(2, 60);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(900);
/// Alertmanager resolves an alert that is not repeated, by default after five minutes.
const REFRESH: Duration = Duration::from_secs(60);

/// Times are those of [`MasterContext::elapsed`].
pub(super) struct ChannelWorker {
    cluster: Arc<MasterContext>,
    name: String,
    started_at: Duration,
    timers: AlertTimers,
    inbox: broadcast::Receiver<News>,
    next: Message,
    sent_at: Option<Duration>,
    retry_at: Duration,
    backoff: Backoff,
}

impl ChannelWorker {
    pub(super) fn new(cluster: Arc<MasterContext>, name: String) -> Self {
        Self {
            name,
            started_at: cluster.elapsed(),
            timers: AlertTimers::default(),
            inbox: cluster.notifier.news.subscribe(),
            next: Message::default(),
            sent_at: None,
            retry_at: Duration::ZERO,
            backoff: RETRIES,
            cluster,
        }
    }

    pub(super) async fn run(mut self, id: u64) {
        loop {
            sleep(TICK).await;
            let channel = self.cluster.state().alerting.channels.get(&self.name).cloned();
            let Some(channel) = channel.filter(|channel| channel.id == id) else { return };
            self.collect_news(&channel);
            self.next.changes = self.changes(&channel).unwrap_or_default();
            if self.is_due(&channel) && self.still_leads(&channel).await {
                self.send(&channel).await;
            }
        }
    }

    fn collect_news(&mut self, channel: &Channel) {
        loop {
            match self.inbox.try_recv() {
                Ok(news) if !self.wants(channel, &news) => {}
                Ok(news) if self.next.news.len() < NEWS_MAX => self.next.news.push(news),
                Ok(_) => self.next.left_out += 1,
                Err(TryRecvError::Lagged(_)) => {}
                Err(_) => return,
            }
        }
    }

    fn wants(&self, channel: &Channel, news: &News) -> bool {
        let has_opted_in = match (channel.kind, news.kind) {
            // A silence must not set off the outside alarm.
            (ChannelKind::JobPing, NewsKind::RunSucceeded)
            | (ChannelKind::BackupPing, NewsKind::BackedUp) => {
                return news.subject == channel.subject;
            }
            (_, NewsKind::Released | NewsKind::RolledBack | NewsKind::ReleaseFailed) => {
                channel.sends_releases
            }
            (_, NewsKind::RunSucceeded | NewsKind::RunFailed | NewsKind::RunStopped) => channel.sends_runs,
            (kind, NewsKind::FailedOver) => kind != ChannelKind::Alertmanager,
            (_, NewsKind::BackedUp | NewsKind::Test) => false,
        };
        has_opted_in
            && channel.group().is_some_and(|group| group.contains(&news.subject))
            && !self.cluster.state().alerting.is_silenced(&news.subject, now())
    }

    fn changes(&mut self, channel: &Channel) -> Option<AlertChanges> {
        let check = self.cluster.notifier.check.load();
        // An older check may be of an earlier term.
        let found = check.by_group.get(&channel.group()?).filter(|_| check.at >= self.started_at)?;
        Some(self.timers.due(found, &channel.firing, Duration::from_secs(channel.seconds.into()), check.at))
    }

    fn is_due(&self, channel: &Channel) -> bool {
        let time = self.cluster.elapsed();
        let has_passed = |interval| self.sent_at.is_none_or(|sent_at| sent_at + interval <= time);
        let repeats = match channel.kind {
            ChannelKind::Heartbeat => has_passed(Duration::from_secs(channel.seconds.into())),
            ChannelKind::Alertmanager => !channel.firing.is_empty() && has_passed(REFRESH),
            _ => false,
        };
        time >= self.retry_at && (repeats || !self.next.is_empty())
    }

    /// A deposed leader must not speak for the cluster. A heartbeat also vouches for the disks of a majority.
    async fn still_leads(&self, channel: &Channel) -> bool {
        match channel.kind {
            ChannelKind::Heartbeat => {
                self.cluster.propose(Command::Alert(AlertCommand::Heartbeat)).await.is_ok()
            }
            _ => self.cluster.read_barrier().await.is_ok(),
        }
    }

    async fn send(&mut self, channel: &Channel) {
        if let Err(error) = deliver(&self.cluster, &self.name, channel, &self.next).await {
            self.retry_at =
                self.cluster.elapsed() + error.retry_after.clamp(self.backoff.next_pause(), RETRY_AFTER_MAX);
            return;
        }
        self.backoff.reset();
        self.sent_at = Some(self.cluster.elapsed());
        let sent = std::mem::take(&mut self.next);
        if sent.is_empty() {
            return;
        }
        let record = AlertCommand::Delivered {
            name: self.name.clone(),
            id: channel.id,
            number: channel.delivered + 1,
            changes: sent.changes,
        };
        while self.cluster.propose(Command::Alert(record.clone())).await.is_err() {
            sleep(TICK).await;
        }
    }
}
