//! Keeps the URL of a channel secret, and makes one attempt to deliver a message to it.

use std::time::Duration;

use diagnosis::alerts::one_line;
use identity::{ClusterKey, http_client};
use spec::primitives::cluster_label::cluster_name;
use state::{AlertCommand, Channel, ChannelKind, Command};
use system::clock::now;
use url::Url;

use super::email::{MailServer, escape_login};
use super::message::{Envelope, Message};
use super::requests::request;
use crate::context::MasterContext;
use crate::context::notifier::{News, NewsKind};

/// A receiver that confirms later gets the message again. RFC 5321 gives a mail server ten minutes.
const MAIL_TIMEOUT: Duration = Duration::from_secs(600);
const HTTP_TIMEOUT: Duration = Duration::from_secs(60);
/// `clusterctl` waits 30 s for the result of a test.
const SHORT_TIMEOUT: Duration = Duration::from_secs(25);
const URL_BYTES_MAX: usize = 2048;
const URL_PURPOSE: &str = "notification channel";

/// Why a message was not accepted. The text never has the URL, nor a response's body, which may repeat it.
#[derive(Debug)]
pub(super) struct DeliveryError {
    pub text: String,
    pub retry_after: Duration,
}

impl<E: ToString> From<E> for DeliveryError {
    fn from(error: E) -> Self {
        Self { text: one_line(&error.to_string()), retry_after: Duration::ZERO }
    }
}

/// Returns the kind of channel that a URL looks like.
pub fn guess_kind(url: &str) -> ChannelKind {
    let Ok(url) = Url::parse(&escape_login(url)) else { return ChannelKind::Webhook };
    match url.host_str().unwrap_or_default() {
        _ if url.scheme().starts_with("smtp") => ChannelKind::Email,
        "hooks.slack.com" => ChannelKind::Slack,
        "discord.com" | "discordapp.com" => ChannelKind::Discord,
        host if host.starts_with("ntfy.") => ChannelKind::Ntfy,
        _ if url.path().ends_with("/api/v2/alerts") => ChannelKind::Alertmanager,
        _ => ChannelKind::Webhook,
    }
}

/// Checks that a URL suits a channel, and stores it there encrypted.
pub fn set_url(channel: &mut Channel, text: &str, key: &ClusterKey) -> Result<(), String> {
    if text.len() > URL_BYTES_MAX || text.contains(char::is_whitespace) {
        return Err(format!("it must have no spaces and at most {URL_BYTES_MAX} bytes"));
    }
    let mut url = Url::parse(&escape_login(text)).map_err(|error| {
        let hint =
            if text.contains('@') { ". In a password, write / as %2F, ? as %3F and # as %23" } else { "" };
        format!("{error}; expected https://HOST/PATH or smtp://HOST{hint}")
    })?;
    match (channel.kind, url.path()) {
        (ChannelKind::Ntfy, "/") => return Err("it lacks the topic".to_owned()),
        (ChannelKind::Alertmanager, "/") => url.set_path("/api/v2/alerts"),
        _ => {}
    }
    match channel.kind {
        ChannelKind::Email => drop(MailServer::at(&url).map_err(|error| error.to_string())?),
        _ => drop(http_client::parse_url(url.as_str()).map_err(|error| error.to_string())?),
    }
    channel.server = url.host_str().unwrap_or_default().to_owned();
    channel.sealed_url = key.seal(URL_PURPOSE, url.as_str().as_bytes());
    Ok(())
}

/// Returns the key of a webhook's signatures. It is derived, so that it need not be stored.
pub fn signing_key(channel: &Channel, key: &ClusterKey) -> String {
    base::hex::encode(&key.fingerprint("webhook", &channel.id.to_be_bytes()))
}

/// Sends a test message at once.
pub async fn send_test(cluster: &MasterContext, name: &str, channel: &Channel) -> Result<(), String> {
    let news = vec![News::new(name.to_owned(), NewsKind::Test)];
    match deliver(cluster, name, channel, &Message { news, ..Message::default() }).await {
        Ok(None) => Ok(()),
        Ok(Some(text)) | Err(DeliveryError { text, .. }) => Err(text),
    }
}

/// Sends a message, and records for `status` whether the channel works. If only some of its recipients have got it, this returns why:
/// another attempt would not help.
pub(super) async fn deliver(
    cluster: &MasterContext,
    name: &str,
    channel: &Channel,
    message: &Message,
) -> Result<Option<String>, DeliveryError> {
    let result = attempt(cluster, channel, message).await;
    let failure = match &result {
        Ok(shortfall) => shortfall.clone(),
        Err(error) => Some(error.text.clone()),
    };
    if failure != channel.failure {
        // If this is lost, the next attempt finds the same difference.
        let _ = cluster
            .propose(Command::Alert(AlertCommand::SetFailure {
                name: name.to_owned(),
                id: channel.id,
                failure,
            }))
            .await;
    }
    result
}

/// Whether people may be able to open this address of a master: it is a name, a public address, or on their own machine.
fn is_outer(address: &str) -> bool {
    address
        .parse()
        .map_or(true, |at: std::net::SocketAddr| at.ip().is_loopback() || spec::wire::is_public_ip(at.ip()))
}

async fn attempt(
    cluster: &MasterContext,
    channel: &Channel,
    message: &Message,
) -> Result<Option<String>, DeliveryError> {
    let key = cluster.tls.cluster_key().ok_or("the leader does not have the cluster key")?;
    let url =
        key.open(URL_PURPOSE, &channel.sealed_url).ok_or("its URL was encrypted with another cluster key")?;
    let url = String::from_utf8(url)?;
    let state = cluster.state();
    let api_host = state.certificates.ingress.api_host.clone();
    let label = cluster.options.label.as_ref().map(|label| &*label.text);
    // A machine's name would mislead once that machine is dead.
    let unlabelled =
        format!("Gantry on {}", api_host.clone().unwrap_or_else(|| cluster_name(state.cluster_id)));
    drop(state);
    let envelope = Envelope {
        message,
        channel,
        cluster: label.unwrap_or("Gantry"),
        sender: label.unwrap_or(&unlabelled),
        master_url: &api_host
            .as_ref()
            .map_or_else(|| cluster.options.advertised_url(), |host| format!("https://{host}")),
        is_url_inner: api_host.is_none() && !is_outer(&cluster.options.advertised_http),
        now: now(),
    };
    let limit = match channel.kind {
        _ if message.is_test() => SHORT_TIMEOUT,
        ChannelKind::Email => MAIL_TIMEOUT,
        // The next one is due soon, and a repetition does no harm.
        ChannelKind::Heartbeat => SHORT_TIMEOUT,
        _ => HTTP_TIMEOUT,
    };
    if channel.kind == ChannelKind::Email {
        let server = MailServer::at(&url.parse()?)?;
        let sent = tokio::time::timeout(limit, server.send(envelope)).await;
        return Ok(sent.map_err(|_| http_client::no_answer(limit))??.map(|text| one_line(&text)));
    }
    let response = http_client::send(request(&url, envelope, &signing_key(channel, &key))?, limit).await?;
    if response.status().is_success() {
        return Ok(None);
    }
    let retry_after = http_client::retry_after(response.headers()).unwrap_or_default();
    Err(DeliveryError { text: format!("{} answered {}", channel.server, response.status()), retry_after })
}
