//! Notification channels, silences, and the timeline.

use base::time::Timestamp;

use crate::Keyword;

described_objects! {
    /// Where notifications go, and what they leave out.
    pub struct ChannelList {
        pub channels: Vec<ChannelInfo>,
        pub silences: Vec<SilenceInfo>,
    }

    /// A notification channel. Its URL is never shown.
    #[schemars(rename = "Channel")]
    pub struct ChannelInfo {
        pub name: String,
        pub kind: Keyword,
        /// The host in its URL.
        pub server: String,
        /// The path of the group, the job or the app that it is about.
        pub subject: String,
        /// What it gets, in words.
        pub sends: String,
        /// Number of problems that it was told of, and that are not resolved.
        pub firing: usize,
        /// Why the last delivery has failed.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub failure: Option<String>,
        /// The key of a webhook's signatures; only when the channel is added.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub signing_key: Option<String>,
    }

    /// Something about which no notifications are sent for a while.
    #[schemars(rename = "Silence")]
    pub struct SilenceInfo {
        /// The path of a group, an app or a job, or the name of a machine.
        pub subject: String,
        pub expires_at: Timestamp,
    }

    /// What has happened to an app, or in a group.
    pub struct Timeline {
        /// The latest 200 events that are still known, the newest first.
        pub events: Vec<TimelineEvent>,
    }

    /// An event on a timeline.
    pub struct TimelineEvent {
        pub at: Timestamp,
        #[schemars(extend("enum" = ["release", "deployment", "scale", "autoscale", "crash", "problem", "resolved"]))]
        pub kind: Keyword,
        /// The path of the app, the job or the group.
        pub subject: String,
        pub text: String,
    }
}
