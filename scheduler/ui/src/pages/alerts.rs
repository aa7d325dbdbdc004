//! The page of notification channels and silences.

use api::{ChannelInfo, SilenceInfo};
use maud::html;
use views::json::channels::channel_list;

use crate::context::PageContext;
use crate::parts::action::FieldInput::{Choice, Line};
use crate::parts::action::{Action, ActionField, FieldInput, FieldTarget, buttons};
use crate::parts::elements::TableColumn::Text;
use crate::parts::elements::{TableRow, badge, empty, table, until};
use crate::parts::heading::Masthead;
use crate::parts::layout::Page;
use crate::route::segment;

const KINDS: [(&str, &str); 9] = [
    ("", "automatic"),
    ("slack", "Slack"),
    ("mattermost", "Mattermost"),
    ("discord", "Discord"),
    ("ntfy", "ntfy"),
    ("email", "E-mail"),
    ("alertmanager", "Alertmanager"),
    ("webhook", "Signed webhook"),
    ("heartbeat", "Heartbeat (dead man's switch)"),
];
/// Lengths of silences, in seconds.
const LENGTHS: [(&str, &str); 4] =
    [("3600", "an hour"), ("28800", "8 hours"), ("86400", "a day"), ("604800", "a week")];

pub(super) fn page(context: &PageContext<'_>) -> Page {
    let list = channel_list(context.state, context.now);
    let columns = ["Name", "Kind", "Server", "Scope", "Sends", "State", "Actions"].map(Text);
    let content = html! {
        (Masthead::named("Alerts").with_tools(buttons(context.principal, &[new_silence(), new_channel()])))
        section data-key="channels" {
            @if list.channels.is_empty() {
                (empty("No channels yet", html! { "Get notified when something breaks. " a href="/docs/monitoring#alerts" { "Alerts" } }))
            } @else {
                (table(&columns, list.channels.iter().map(|channel| channel_row(context, channel))))
            }
        }
        @if !list.silences.is_empty() {
            section data-key="silences" {
                h2 { "Silences" }
                (table(&["Scope", "Expires", "Actions"].map(Text), list.silences.iter().map(|silence| silence_row(context, silence))))
            }
        }
    };
    Page::new("Alerts", "master:", content)
}

fn field(input: FieldInput, name: &'static str, label: &str) -> ActionField {
    ActionField::new(FieldTarget::Query, input, name, label)
}

fn new_channel() -> Action {
    let effect = "Sends problems that last a minute. The URL is never shown again.";
    Action::new("New channel", effect, "POST", "/v1/channels".to_owned(), "clusterctl alerts add".to_owned())
        .with(ActionField::new(FieldTarget::Text, Line("https://..."), "url", "URL"))
        .with(field(Choice(&KINDS), "kind", "Kind").optional("--kind"))
        .with(field(Line("its kind"), "name", "Name").optional("--name"))
        .with(field(Line("all groups"), "subject", "Limit to group").optional("--group"))
        .main()
}

fn new_silence() -> Action {
    let command = "clusterctl alerts silence {subject} --for {seconds}".to_owned();
    Action::new("Silence", "Mutes new notifications.", "POST", "/v1/silences".to_owned(), command)
        .with(field(Line("/shop"), "subject", "App, job, group or machine"))
        .with(field(Choice(&LENGTHS), "seconds", "For").with_value("3600"))
}

fn channel_row(context: &PageContext<'_>, channel: &ChannelInfo) -> TableRow {
    let ChannelInfo { name, kind, server, subject, sends, .. } = channel;
    let url = format!("/v1/channels/{name}");
    let test = Action::new(
        "Test",
        "Sends a test message.",
        "POST",
        format!("{url}/test"),
        format!("clusterctl alerts test {name}"),
    );
    let removal = Action::removal(
        "Remove",
        "Stops all notifications to this channel.",
        url,
        "clusterctl alerts remove",
        name,
        None,
    );
    let mut cells = Vec::from([name.as_str(), kind, server, subject, sends].map(|text| html! { (text) }));
    cells.push(match &channel.failure {
        Some(failure) => html! { (badge("red", "failing")) " " (failure) },
        None => html! {
            (channel.firing) " firing"
            @for alert in context.state.alerting.channels.get(name).into_iter().flat_map(|own| &own.firing).take(10) {
                div { a href=(alert.page) { (alert.subject) } ": " (alert.summary) }
            }
        },
    });
    cells.push(html! { div.actions { (buttons(context.principal, &[test, removal])) } });
    TableRow { key: name.clone(), cells }
}

fn silence_row(context: &PageContext<'_>, SilenceInfo { subject, expires_at }: &SilenceInfo) -> TableRow {
    let url = format!("/v1/silences?subject={}", segment(subject));
    let end = Action::new(
        "End",
        "Ongoing problems are sent again.",
        "DELETE",
        url,
        format!("clusterctl alerts unsilence {subject}"),
    );
    TableRow {
        key: subject.clone(),
        cells: vec![html! { (subject) }, until(*expires_at, context.now), end.render(context.principal)],
    }
}
