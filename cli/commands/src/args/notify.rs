//! Options of `notify`.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::duration;

#[derive(Debug, Subcommand)]
pub enum NotifyVerb {
    /// Add a channel that is told of problems, or a URL that is pinged while all is well.
    #[command(after_help = "\
Example:
  clusterctl alerts add https://ntfy.example.com/ops
  clusterctl alerts add https://chat.example.com/hooks/KEY --kind mattermost --group /shop --releases
  clusterctl alerts add 'smtp://USER:PASSWORD@mail.example.com?from=gantry@example.com&to=ops@example.com'
  clusterctl alerts add https://ping.example.com/KEY --kind heartbeat")]
    Add(Box<ChannelArgs>),
    /// List channels and silences.
    #[command(after_help = "Example:\n  clusterctl alerts list")]
    List,
    /// Send a test message.
    #[command(after_help = "Example:\n  clusterctl alerts test slack")]
    Test {
        /// Name of the channel.
        name: String,
    },
    /// Remove a channel.
    #[command(after_help = "Example:\n  clusterctl alerts remove slack")]
    Remove {
        /// Name of the channel.
        name: String,
    },
    /// Hold back new notifications for a while. Problems that outlast the silence are sent then.
    #[command(after_help = "Example:\n  clusterctl alerts silence /shop --for 2h")]
    Silence {
        /// App, job, group or machine; / for everything.
        subject: String,
        /// How long, at most 30 days.
        #[arg(long = "for", default_value = "1h", value_parser = duration, value_name = "TIME")]
        length: Duration,
    },
    /// End a silence early.
    #[command(after_help = "Example:\n  clusterctl alerts unsilence /shop")]
    Unsilence {
        /// App, job, group or machine.
        subject: String,
    },
}

#[derive(Debug, Args)]
pub struct ChannelArgs {
    /// Where to send. Omit it to enter it on standard input, which keeps it out of the shell's history.
    pub url: Option<String>,
    /// Kind of channel. By default it follows from the URL, or is webhook.
    #[arg(long, value_parser = ["slack", "mattermost", "discord", "ntfy", "email", "alertmanager", "webhook", "heartbeat"])]
    pub kind: Option<String>,
    /// Name of the channel; by default its kind.
    #[arg(long)]
    pub name: Option<String>,
    /// Send only what concerns this group.
    #[arg(long)]
    pub group: Option<String>,
    /// How long a problem has to last, or to be gone, before it is sent. For a heartbeat, the time between pings.
    #[arg(long, default_value = "1m", value_parser = duration, value_name = "TIME")]
    pub after: Duration,
    /// Also send finished releases and rollbacks.
    #[arg(long)]
    pub releases: bool,
    /// Also send finished runs of jobs.
    #[arg(long)]
    pub runs: bool,
    /// Only ping the URL, after each successful run of this job.
    #[arg(long, conflicts_with_all = ["kind", "group", "after", "backups"])]
    pub job: Option<String>,
    /// Only ping the URL, after each successful backup of this app or shared volume; with /, of everything.
    #[arg(long, value_name = "APP", conflicts_with_all = ["kind", "group", "after"])]
    pub backups: Option<String>,
}
