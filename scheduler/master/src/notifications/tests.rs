//! Tests of URLs and of the form of messages. Nothing is sent.

use std::sync::Arc;

use base::time::Timestamp;
use identity::ClusterKey;
use proptest::prelude::*;
use serde_json::Value;
use state::testing::cluster::{TestState, app, id};
use state::{Alert, Channel, ChannelKind};

use super::email::{escape_login, greeting_name};
use super::message::{Envelope, Message};
use super::requests::request;
use super::{NewsKind, ReleaseNews, guess_kind, set_url};

#[test]
fn a_release_is_announced_once_when_its_tasks_have_served_and_again_when_it_fails() {
    let mut test = TestState::new(1);
    test.deploy(vec![app("/web", serde_json::json!({"instances": 1}))]);
    let deployment = test.state.deployment_of(&id("/web")).unwrap().clone();
    test.start_task("/web", 0, 31_000);
    let mut releases = ReleaseNews::default();
    releases.follow(&test.state, &deployment);

    let mut due = |test: &TestState, millis: u64| {
        let news =
            releases.take_due(&test.state, &Default::default(), Timestamp::from_millis(test.at + millis));
        Vec::from_iter(news.iter().map(|news| news.kind))
    };
    assert_eq!(
        [4_999, 5_000, 6_000].map(|millis| due(&test, millis)),
        [vec![], vec![NewsKind::Released], vec![]]
    );

    let (version, symptom) = (deployment.version, state::Symptom::Crashes);
    let failure =
        state::ReleaseFailure { version, app: id("/web"), symptom, cause: String::new(), at: version };
    test.run(state::Command::RecordFailure(failure.into()));
    assert_eq!([7_000, 8_000].map(|millis| due(&test, millis)), [vec![NewsKind::ReleaseFailed], vec![]]);
}

#[test]
fn the_news_of_a_failover_has_the_lost_period() {
    let notifier = crate::context::notifier::Notifier::default();
    let mut inbox = notifier.news.subscribe();
    let period = [1_000, 9_000].map(Timestamp::from_millis);
    notifier.announce_failover("/shop/data".to_owned(), Some(period));
    let message = &Message { news: vec![inbox.try_recv().unwrap()], ..Message::default() };
    let channel = &Channel::default();
    let text = Envelope {
        message,
        channel,
        cluster: "c",
        sender: "c",
        master_url: "",
        is_url_inner: false,
        now: period[1],
    }
    .text(1000, str::to_owned);
    let expected =
        format!("/shop/data has failed over to its mirror. Writes between {} and {}", period[0], period[1]);
    assert!(text.contains(&expected), "{text}");
}

#[test]
fn a_bad_url_is_refused_without_being_repeated() {
    let mail = "from=a@example.com&to=b@example.com";
    for (url, reason) in [
        ("SECRET".to_owned(), "expected"),
        ("https://ann:SECRET/x@example.com".to_owned(), "%2F"),
        ("file:///SECRET".to_owned(), "https://"),
        ("https://example.com/SECRET\r\nHost: a".to_owned(), "spaces"),
        ("https://:SECRET@ntfy.example.com".to_owned(), "topic"),
        ("smtp://ann:SECRET@example.com?from=a@example.com".to_owned(), "to=ADDRESS"),
        (format!("smtp://ann:SECRET@example.com?{mail}&tls=none"), "only sent with TLS"),
        (format!("smtp://example.com?{mail}%0D%0ABcc:SECRET@example.com"), "e-mail addresses"),
    ] {
        let mut channel = Channel { kind: guess_kind(&url), ..Channel::default() };
        let error = set_url(&mut channel, &url, &ClusterKey::generate()).unwrap_err();
        assert!(error.contains(reason) && !error.contains("SECRET"), "{url}: {error}");
    }
}

#[test]
fn the_greeting_of_a_mail_is_a_full_name() {
    for (machine, name) in [
        ("m1.example.net", "m1.example.net"),
        ("m1", "m1.example.com"),
        ("localhost.localdomain", "example.com"),
        ("(none)", "example.com"),
    ] {
        assert_eq!(greeting_name(machine, "example.com"), name);
    }
}

proptest! {
    #[test]
    fn an_smtp_password_is_read_as_it_was_pasted(password in "[0-9]{0,2}[/#?@:]?[!-$&-~ü]{1,20}") {
        let text = format!("smtp://ops@example.com:{password}@mail.test:26?from=a@example.com&to=b@example.com");
        let mut channel = Channel { kind: guess_kind(&text), ..Channel::default() };
        set_url(&mut channel, &text, &ClusterKey::generate()).unwrap();
        prop_assert_eq!(channel.server, "mail.test");
        let url = url::Url::parse(&escape_login(&text)).unwrap();
        let read = percent_encoding::percent_decode_str(url.password().unwrap()).decode_utf8_lossy();
        prop_assert_eq!(read, password);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn any_names_and_reasons_stay_text_within_the_limits(text in "(```|<!here>|@all|\r\nBcc: a|=\\?|&|é|\\PC){0,300}", count in 1..50_usize) {
        let alert = Arc::new(Alert { subject: text.clone(), reason: text.clone(), affects: text, ..Alert::default() });
        let mut message = Message::default();
        message.changes.fired = vec![alert; count];
        let build = |kind| {
            let channel = &Channel { kind, ..Channel::default() };
            let envelope = Envelope { message: &message, channel, cluster: "c", sender: "c", master_url: "https://m", is_url_inner: false, now: Timestamp::default() };
            request("https://example.com/a", envelope, "").unwrap()
        };
        for (kind, key, limit, forbidden) in [
            (ChannelKind::Slack, "text", 4000, "<"),
            (ChannelKind::Mattermost, "text", 4000, "@all"),
            (ChannelKind::Discord, "content", 2000, "\nBcc"),
        ] {
            let body: Value = serde_json::from_slice(build(kind).body()).unwrap();
            let text = body[key].as_str().unwrap();
            prop_assert!(text.len() <= limit && text.matches('`').count() == 6 && !text.contains(forbidden), "{text}");
            let left_out = count - text.matches("\n[c] warning").count();
            prop_assert!(left_out == 0 || text.contains(&format!("\nand {left_out} more\n")), "{text}");
        }
        let push = build(ChannelKind::Ntfy);
        prop_assert!(push.body().len() < 4096 && !push.headers()["title"].as_bytes().contains(&b'='));
    }
}
