//! A notification, and its words. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use base::time::Timestamp;
use diagnosis::alerts::one_line;
use state::{Alert, AlertChanges, Channel};

use crate::context::notifier::{News, NewsKind};

const TITLE_CHARS_MAX: usize = 150;
const PAGE_BYTES_MAX: usize = 150;
/// Room for the line that counts what is left out.
const LAST_LINE_BYTES: usize = 30;

/// All that a channel is told at once.
#[derive(Debug, Default)]
pub(super) struct Message {
    pub changes: AlertChanges,
    pub news: Vec<News>,
    /// Number of further news.
    pub left_out: usize,
}

impl Message {
    pub(super) fn is_test(&self) -> bool {
        self.news.iter().any(|news| matches!(news.kind, NewsKind::Test))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.news.is_empty()
    }
}

/// A message with its receiver and its sender.
#[derive(Clone, Copy)]
pub(super) struct Envelope<'a> {
    pub message: &'a Message,
    pub channel: &'a Channel,
    /// For programs, which may tell alerts apart by it.
    pub cluster: &'a str,
    /// Names the cluster for people, even if it has no label.
    pub sender: &'a str,
    pub master_url: &'a str,
    /// Whether that address is only on the cluster's network.
    pub is_url_inner: bool,
    pub now: Timestamp,
}

pub(super) fn severity(alert: &Alert) -> &'static str {
    if alert.is_critical { "critical" } else { "warning" }
}

impl Envelope<'_> {
    /// A repetition has the same id, also from another leader, unless it has other items. Each test has a new one, since
    /// mailboxes hide repetitions.
    pub(super) fn id(self) -> String {
        let Self { message, channel, .. } = self;
        let keys: Vec<_> = message.changes.all().map(|alert| &alert.key).collect();
        let time = if message.is_test() { self.now.millis().to_string() } else { String::new() };
        let items = crc32fast::hash(format!("{keys:?}{:?}{time}", message.news).as_bytes());
        format!("{:x}-{}-{items:x}", channel.id, channel.delivered + 1)
    }

    /// Returns a line for each item, the fired alerts first.
    fn headlines(self) -> Vec<String> {
        let Message { changes, news, .. } = self.message;
        // For a group, a dead machine is over once its apps run elsewhere.
        let scope = if self.channel.subject == "/" {
            String::new()
        } else {
            format!(" for {}", self.channel.subject)
        };
        let fired = changes
            .fired
            .iter()
            .map(|alert| format!("{}: {}: {}", severity(alert), alert.subject, alert.summary));
        let resolved = changes
            .resolved
            .iter()
            .map(|alert| format!("resolved{scope}: {}: {}", alert.subject, alert.summary));
        let with = |text: String, detail: &Option<String>| match detail {
            Some(detail) => format!("{text}: {detail}"),
            None => text,
        };
        let news = news.iter().map(|News { subject, kind, run, lost_period, detail }| match kind {
            NewsKind::Released => with(format!("{subject} was released"), detail),
            NewsKind::RolledBack => with(format!("{subject} was rolled back"), detail),
            NewsKind::ReleaseFailed => with(format!("a release of {subject} has failed"), detail),
            NewsKind::RunSucceeded => format!("job {subject} has succeeded"),
            NewsKind::RunFailed => {
                let cause = run
                    .as_ref()
                    .map(|run| format!(": {}. Next: clusterctl logs {}", run.reason(), run.info.id));
                format!("job {subject} has failed{}", cause.unwrap_or_default())
            }
            NewsKind::RunStopped => format!("job {subject} was stopped"),
            NewsKind::BackedUp => format!("{subject} was backed up"),
            NewsKind::FailedOver => {
                let loss = lost_period.map(|[from, to]| {
                    format!(
                        ". Writes between {from} and {to} may exist only on its former machine. Next: start that again, and \
                         `clusterctl volumes` lists its copy. If it is gone for good, `clusterctl status` shows how to replace it"
                    )
                });
                format!("{subject} has failed over to its mirror{}", loss.unwrap_or_default())
            }
            NewsKind::Test => format!("test of the channel {subject}"),
        });
        fired.chain(resolved).chain(news).map(|line| one_line(&format!("[{}] {line}", self.sender))).collect()
    }

    /// Returns a title for a header. It has no `=`, with which an encoded word (RFC 2047) could hide other characters.
    pub(super) fn title(self) -> String {
        let lines = self.headlines();
        let first = lines.first().map_or("", String::as_str).chars().take(TITLE_CHARS_MAX);
        let first: String = first.filter(|c| *c != '=').collect();
        if lines.len() > 1 { format!("{first} (and {} more)", lines.len() - 1) } else { first }
    }

    /// Returns the text, in at most `limit` bytes after `escape`. The first item comes whole, and headlines before other details.
    pub(super) fn text(self, limit: usize, escape: impl Fn(&str) -> String) -> String {
        let headlines = self.headlines();
        let mut room = limit.saturating_sub(LAST_LINE_BYTES);
        let mut fit = |line: &str| {
            let line = escape(line) + "\n";
            room = room.checked_sub(line.len())?;
            Some(line)
        };
        let details = |position: usize| {
            let alert = self.message.changes.fired.get(position);
            let parts = alert.into_iter().flat_map(|alert| {
                [("Cause", &alert.reason), ("Affects", &alert.affects), ("Next", &alert.command)]
            });
            parts
                .filter(|(_, text)| !text.is_empty())
                .map(|(label, text)| format!("  {label}: {}", one_line(text)))
        };
        let first = headlines.first().cloned().into_iter().chain(details(0));
        let mut text: String = first.filter_map(|line| fit(&line)).collect();
        let others: Vec<String> = headlines.iter().skip(1).map_while(|line| fit(line)).collect();
        for (position, headline) in (1..).zip(&others) {
            text.push_str(headline);
            text.extend(details(position).map_while(|line| fit(&line)));
        }
        match headlines.len().saturating_sub(1 + others.len()) + self.message.left_out {
            0 => text.trim_end().to_owned(),
            more => format!("{text}and {more} more"),
        }
    }

    /// Returns the last line of a message for people.
    pub(super) fn footer(self) -> String {
        if self.is_url_inner { "The web UI has more: clusterctl ui".to_owned() } else { self.link() }
    }

    /// Returns the page of the only alert, or else the overview.
    pub(super) fn link(self) -> String {
        match Vec::from_iter(self.message.changes.all())[..] {
            [only] if only.page.len() <= PAGE_BYTES_MAX => self.link_of(only),
            _ => format!("{}/ui", self.master_url),
        }
    }

    pub(super) fn link_of(self, alert: &Alert) -> String {
        format!("{}{}", self.master_url, alert.page)
    }
}
