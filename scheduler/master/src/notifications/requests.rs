//! The HTTP request that each kind of channel expects. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::sync::Arc;

use bytes::Bytes;
use hyper::Request;
use hyper::header::CONTENT_TYPE;
use ring::hmac;
use serde_json::{Value, json};
use state::{Alert, ChannelKind};

use super::message::{Envelope, severity};

/// Slack splits longer texts, and ntfy turns one of 4,096 bytes into an attachment.
const TEXT_BYTES_MAX: usize = 4000;
const DISCORD_BYTES_MAX: usize = 2000;
/// Discord's flag against previews of links.
const SUPPRESS_EMBEDS: u32 = 4;

pub(super) fn request(
    url: &str,
    envelope: Envelope<'_>,
    signing_key: &str,
) -> Result<Request<Bytes>, hyper::http::Error> {
    let mut post = Request::post(url).header(CONTENT_TYPE, "application/json");
    let body = match envelope.channel.kind {
        ChannelKind::Slack => {
            let escape = |line: &str| line.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
            json!({"text": code_block(envelope, TEXT_BYTES_MAX, escape), "unfurl_links": false})
        }
        ChannelKind::Mattermost => {
            // It translates Slack's `<!channel>` and `<URL|text>` before it looks for code blocks.
            let escape = |line: &str| line.replace('<', "\u{2039}").replace('@', "@\u{200b}");
            json!({"text": code_block(envelope, TEXT_BYTES_MAX, escape)})
        }
        ChannelKind::Discord => {
            let content = code_block(envelope, DISCORD_BYTES_MAX, str::to_owned);
            json!({"content": content, "allowed_mentions": {"parse": []}, "flags": SUPPRESS_EMBEDS})
        }
        ChannelKind::Alertmanager => alertmanager(envelope),
        ChannelKind::Webhook => {
            let body = webhook(envelope);
            let time = envelope.now.millis() / 1000;
            let key = hmac::Key::new(hmac::HMAC_SHA256, signing_key.as_bytes());
            let signature = base::hex::encode(hmac::sign(&key, format!("{time}.{body}").as_bytes()).as_ref());
            post = post.header("Gantry-Timestamp", time).header("Gantry-Signature", signature);
            body
        }
        ChannelKind::Ntfy => {
            let is_critical = envelope.message.changes.fired.iter().any(|alert| alert.is_critical);
            return Request::post(url)
                .header("Title", envelope.title())
                .header("Priority", if is_critical { "high" } else { "default" })
                .header("Click", envelope.link())
                .body(envelope.text(TEXT_BYTES_MAX, str::to_owned).into());
        }
        _ => return Request::get(url).body(Bytes::new()),
    };
    post.body(body.to_string().into())
}

/// Chats interpret no markup in a code block, and without backticks nothing ends it early.
fn code_block(envelope: Envelope<'_>, limit: usize, escape: impl Fn(&str) -> String) -> String {
    let framed = |text: &str| format!("```\n{text}\n```\n{}", envelope.footer());
    framed(&envelope.text(limit.saturating_sub(framed("").len()), |line| escape(&line.replace('`', "'"))))
}

/// Returns all alerts of the channel. Labels are the identity of an alert, so one that becomes critical ends and begins anew.
fn alertmanager(envelope: Envelope<'_>) -> Value {
    let changes = &envelope.message.changes;
    let item = |alert: &Alert, has_ended: bool| {
        let mut item = json!({
            "labels": {"alertname": alert.cause, "cluster": envelope.cluster, "subject": alert.subject, "severity": severity(alert)},
            "annotations": {"summary": alert.summary, "description": alert.reason, "affects": alert.affects, "command": alert.command},
            "generatorURL": envelope.link_of(alert),
        });
        if has_ended {
            item["endsAt"] = json!(envelope.now);
        }
        item
    };
    let known = envelope
        .channel
        .firing
        .iter()
        .map(|alert| item(alert, changes.all().any(|changed| changed.key == alert.key)));
    // Its only news are tests.
    let tests = envelope.message.news.iter().map(|news| {
        item(
            &Alert {
                cause: "Test".to_owned(),
                subject: news.subject.clone(),
                summary: envelope.title(),
                ..Alert::default()
            },
            false,
        )
    });
    known.chain(changes.fired.iter().map(|alert| item(alert, false))).chain(tests).collect()
}

fn webhook(envelope: Envelope<'_>) -> Value {
    let message = envelope.message;
    let item = |alert: &Arc<Alert>| {
        json!({
            "key": alert.key, "severity": severity(alert), "subject": alert.subject, "summary": alert.summary,
            "reason": alert.reason, "affects": alert.affects, "command": alert.command, "url": envelope.link_of(alert),
        })
    };
    json!({
        "version": 1,
        "id": envelope.id(),
        "cluster": envelope.cluster,
        "text": envelope.text(TEXT_BYTES_MAX, str::to_owned),
        "firing": Value::from_iter(message.changes.fired.iter().map(item)),
        "resolved": Value::from_iter(message.changes.resolved.iter().map(item)),
        "events": Value::from_iter(message.news.iter().map(|news| json!({"kind": news.kind, "subject": news.subject}))),
    })
}
