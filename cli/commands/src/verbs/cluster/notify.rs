//! `clusterctl notify`: notification channels and silences.

use anyhow::{Context, ensure};
use api::{ChannelInfo, ChannelList};
use base::time::Timestamp;
use client::{MasterClient, Method};

use crate::args::Output;
use crate::args::notify::{ChannelArgs, NotifyVerb};
use crate::lookups::ids::url_segment;
use crate::output::listing::Listing;
use crate::output::table::{in_one_unit, print_done, table};
use crate::output::terminal;

/// Runs a verb below `alerts`.
pub async fn run(master: &MasterClient, output: Output, verb: NotifyVerb) -> anyhow::Result<()> {
    let list = master.get("/v1/channels").await?;
    let silence = |subject: &str| format!("/v1/silences?subject={}", url_segment(subject));
    let (method, path, done) = match verb {
        NotifyVerb::Add(args) => return add(master, output, *args).await,
        NotifyVerb::List => return Listing::of(output, list, |list| lines(list, master.now()))?.print(),
        NotifyVerb::Test { name } => {
            (Method::POST, channel_path(&name)? + "/test", format!("{name} has accepted a test message"))
        }
        NotifyVerb::Remove { name } => {
            (Method::DELETE, channel_path(&name)?, format!("channel {name} is removed"))
        }
        NotifyVerb::Silence { subject, length } => {
            let done = format!("{subject} is silenced for {}", in_one_unit(length.as_secs() * 1000));
            (Method::POST, format!("{}&seconds={}", silence(&subject), length.as_secs()), done)
        }
        NotifyVerb::Unsilence { subject } => {
            (Method::DELETE, silence(&subject), format!("the silence of {subject} has ended"))
        }
    };
    master.execute(method, &path, None).await?;
    print_done(output, &done)
}

/// A URL must not get into the path, which the audit log keeps.
fn channel_path(name: &str) -> anyhow::Result<String> {
    ensure!(
        !name.is_empty() && !name.contains('/'),
        "give the name of the channel, which `clusterctl alerts list` shows"
    );
    Ok(format!("/v1/channels/{}", url_segment(name)))
}

async fn add(master: &MasterClient, output: Output, args: ChannelArgs) -> anyhow::Result<()> {
    let url = match args.url {
        Some(url) => url.into_bytes(),
        None => terminal::read_hidden("URL: ").context("cannot read the URL")?,
    };
    let (kind, subject) = match (args.job, args.backups) {
        (Some(job), _) => (Some("job".to_owned()), Some(job)),
        (_, Some(app)) => (Some("backups".to_owned()), Some(app)),
        _ => (args.kind, args.group),
    };
    let mut path = format!(
        "/v1/channels?seconds={}&releases={}&runs={}",
        args.after.as_secs(),
        args.releases,
        args.runs
    );
    for (key, value) in [("kind", kind), ("subject", subject), ("name", args.name)] {
        path.extend(value.map(|value| format!("&{key}={}", url_segment(&value))));
    }
    let added = master.call_with_bytes(Method::POST, &path, url).await?;
    let describe = |ChannelInfo { name, kind, sends, signing_key, .. }| {
        let done = format!("channel {name} ({kind}) gets {sends}; `clusterctl alerts test {name}` tries it");
        [done]
            .into_iter()
            .chain(signing_key.map(|key| format!("its signing key is shown only this once: {key}")))
            .collect()
    };
    Listing::of(output, added, describe)?.print()
}

fn lines(list: ChannelList, now: Timestamp) -> Vec<String> {
    let mut channels = table(&["NAME", "KIND", "SERVER", "FOR", "FIRING", "SENDS"]);
    for ChannelInfo { name, kind, server, subject, sends, firing, failure, .. } in list.channels {
        channels.add_row([name, kind.into_owned(), server, subject, firing.to_string(), sends]);
        if let Some(failure) = failure {
            channels.add_note(&format!("the last delivery has failed: {failure}"));
        }
    }
    let mut lines =
        channels.lines(&[4], "no channels that your token may see; `clusterctl alerts add URL` adds one");
    for silence in list.silences {
        lines.push(format!(
            "{} is silenced for {}",
            silence.subject,
            in_one_unit(silence.expires_at.millis_since(now))
        ));
    }
    lines
}
