//! Notification channels with what they were told, silences, and the past problems of apps and jobs.

#![allow(missing_docs, reason = "the fields of commands say what they are")]

use std::sync::Arc;

use base::ids::GroupId;
use base::time::Timestamp;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::limits::{CHANNELS_MAX, SILENCES_MAX};

/// Time for which a problem has to last, or to be gone, before the timeline shows that.
pub const INCIDENT_DELAY_SECONDS: u64 = 30;

/// All that the state has of notifications.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Alerting {
    pub channels: OrdMap<String, Arc<Channel>>,
    /// By [`Alert::subject`], or a group around it.
    pub silences: OrdMap<String, Silence>,
    /// The latest problems of each path, the oldest first.
    pub incidents: OrdMap<String, Arc<Vec<Incident>>>,
}

impl Alerting {
    /// Whether nothing is to be sent about a subject.
    pub fn is_silenced(&self, subject: &str, now: Timestamp) -> bool {
        let groups = subject.match_indices('/').map(|(end, _)| &subject[..end]);
        groups
            .chain(["/", subject])
            .filter_map(|name| self.silences.get(name))
            .any(|silence| silence.expires_at > now)
    }
}

/// The protocol of a channel. The last three only request their URL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChannelKind {
    Slack,
    Mattermost,
    Discord,
    Ntfy,
    Email,
    Alertmanager,
    #[default]
    Webhook,
    Heartbeat,
    JobPing,
    BackupPing,
}

impl ChannelKind {
    /// All kinds, in the order of their declaration.
    const NAMES: [(Self, &'static str); 10] = [
        (Self::Slack, "slack"),
        (Self::Mattermost, "mattermost"),
        (Self::Discord, "discord"),
        (Self::Ntfy, "ntfy"),
        (Self::Email, "email"),
        (Self::Alertmanager, "alertmanager"),
        (Self::Webhook, "webhook"),
        (Self::Heartbeat, "heartbeat"),
        (Self::JobPing, "job"),
        (Self::BackupPing, "backups"),
    ];

    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize].1
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::NAMES.into_iter().find_map(|(kind, own)| (own == name).then_some(kind))
    }

    pub fn is_ping(self) -> bool {
        matches!(self, Self::Heartbeat | Self::JobPing | Self::BackupPing)
    }
}

/// A receiver of notifications.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Channel {
    /// Tells it from earlier channels of the same name.
    pub id: u64,
    pub kind: ChannelKind,
    /// The host in the URL.
    pub server: String,
    /// The URL, encrypted with the cluster key.
    pub sealed_url: Vec<u8>,
    /// The path of its group, or of the job or the app that it pings for.
    pub subject: String,
    /// How long a problem has to last or to be gone; for a heartbeat, the interval.
    pub seconds: u32,
    pub sends_releases: bool,
    pub sends_runs: bool,
    /// Number of the last message that it has accepted.
    pub delivered: u64,
    /// The alerts that it has got, and no all-clear for.
    pub firing: Vec<Arc<Alert>>,
    /// Why the last delivery has failed.
    pub failure: Option<String>,
}

base::tagged_fields!(Channel {
    1 id;
    2 kind;
    3 server;
    4 sealed_url;
    5 subject;
    6 seconds;
    7 sends_releases = false;
    8 sends_runs = false;
    9 delivered = 0;
    10 firing = Vec::new();
    11 failure = None;
});

impl Channel {
    /// Returns the group whose problems it gets.
    pub fn group(&self) -> Option<GroupId> {
        GroupId::parse(&self.subject).ok().filter(|_| !self.kind.is_ping())
    }
}

/// A problem as it is sent. It is kept as text, since it outlasts what it names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Alert {
    /// Identifies the problem while its reason changes, also to another leader.
    pub key: String,
    /// A word for the cause, such as `AgentSilent`.
    pub cause: String,
    /// The path of an app, a job or a group, or else the name in `status`.
    pub subject: String,
    pub is_critical: bool,
    pub summary: String,
    pub reason: String,
    /// The subjects of the problems that follow from it.
    pub affects: String,
    pub command: String,
    /// The path of a page in the web UI.
    pub page: String,
}

base::tagged_fields!(Alert {
    1 key;
    2 cause;
    3 subject;
    4 is_critical = false;
    5 summary;
    6 reason;
    7 affects;
    8 command;
    9 page;
});

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silence {
    pub expires_at: Timestamp,
}

/// A problem on the timeline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incident {
    pub alert: Arc<Alert>,
    pub began_at: Timestamp,
    pub ended_at: Option<Timestamp>,
}

base::tagged_fields!(Incident {
    1 alert;
    2 began_at;
    3 ended_at = None;
});
base::serde_as_tagged_fields!(Channel, Alert, Incident);

impl Incident {
    /// Returns it for a group's token: the reason may name apps of other groups.
    pub(super) fn without_reason(&self) -> Self {
        Self { alert: Arc::new(Alert { reason: String::new(), ..Alert::clone(&self.alert) }), ..*self }
    }
}

/// Problems that have begun or become critical, and those that are over.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertChanges {
    pub fired: Vec<Arc<Alert>>,
    pub resolved: Vec<Arc<Alert>>,
}

impl AlertChanges {
    pub fn is_empty(&self) -> bool {
        self.fired.is_empty() && self.resolved.is_empty()
    }

    pub fn all(&self) -> impl Iterator<Item = &Arc<Alert>> {
        self.fired.iter().chain(&self.resolved)
    }
}

/// A change of [`Alerting`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlertCommand {
    AddChannel {
        name: String,
        channel: Arc<Channel>,
    },
    RemoveChannel {
        name: String,
    },
    /// Sets the time that a silence has left; 0 ends it.
    Silence {
        subject: String,
        seconds: u32,
    },
    /// Records that a channel has accepted a message. Ignored unless that is its next one.
    Delivered {
        name: String,
        id: u64,
        number: u64,
        changes: AlertChanges,
    },
    SetFailure {
        name: String,
        id: u64,
        failure: Option<String>,
    },
    /// Adds to the timeline.
    Record(AlertChanges),
    /// Changes nothing. Its commit proves that a majority of the masters can write.
    Heartbeat,
}

/// Why an [`AlertCommand`] was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum AlertRefusal {
    #[error("There is a channel '{0}' already: remove it, or choose another name")]
    ChannelExists(String),
    #[error("There are {CHANNELS_MAX} channels already")]
    TooManyChannels,
    #[error("There are {SILENCES_MAX} silences already")]
    TooManySilences,
}
