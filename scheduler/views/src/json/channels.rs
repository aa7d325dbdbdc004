//! Notification channels and silences.

use api::{ChannelInfo, ChannelList, SilenceInfo};
use base::time::Timestamp;
use state::{Channel, ChannelKind, State};

/// Lists the channels, and the silences that have not expired.
pub fn channel_list(state: &State, now: Timestamp) -> ChannelList {
    let silences = state.alerting.silences.iter().filter(|(_, silence)| silence.expires_at > now);
    ChannelList {
        channels: state.alerting.channels.iter().map(|(name, channel)| channel_info(name, channel)).collect(),
        silences: silences
            .map(|(subject, silence)| SilenceInfo {
                subject: subject.clone(),
                expires_at: silence.expires_at,
            })
            .collect(),
    }
}

/// Describes a channel without its secrets.
pub fn channel_info(name: &str, channel: &Channel) -> ChannelInfo {
    let releases = if channel.sends_releases { ", releases" } else { "" };
    let runs = if channel.sends_runs { ", finished jobs" } else { "" };
    ChannelInfo {
        name: name.to_owned(),
        kind: channel.kind.name().into(),
        server: channel.server.clone(),
        subject: channel.subject.clone(),
        sends: match channel.kind {
            ChannelKind::Heartbeat => format!("a ping every {} s", channel.seconds),
            ChannelKind::JobPing | ChannelKind::BackupPing => "a ping after each success".to_owned(),
            _ => format!("problems after {} s{releases}{runs}", channel.seconds),
        },
        firing: channel.firing.len(),
        failure: channel.failure.clone(),
        signing_key: None,
    }
}
