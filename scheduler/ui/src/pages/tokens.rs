//! The page of access tokens: who has one, and for what. The script shows a new one once.

use maud::html;
use state::AccessTokenRecord;

use crate::context::PageContext;
use crate::parts::action::{Action, ActionField, FieldInput, FieldTarget};
use crate::parts::elements::TableColumn::Text;
use crate::parts::elements::{TableColumn, TableRow, age, badge, empty, list_page, table, until};
use crate::parts::heading::Masthead;
use crate::parts::layout::Page;
use crate::route::segment;

const COLUMNS: [TableColumn; 6] =
    [Text("Name"), Text("Role"), Text("Group"), Text("Created"), Text("Expires"), Text("Actions")];
const ROLES: [(&str, &str); 4] = [
    ("view", "view: reads, except values of variables"),
    ("deploy", "deploy: also changes apps, jobs and secrets"),
    ("operate", "operate: also changes machines"),
    ("admin", "admin: also changes tokens and policies"),
];
/// Lifetimes in seconds.
const LIFETIMES: [(&str, &str); 4] =
    [("", "never"), ("86400", "after a day"), ("2592000", "after 30 days"), ("31536000", "after a year")];

/// Returns the page.
pub(super) fn page(context: &PageContext<'_>) -> Page {
    if let Some(reason) = context.principal.refusal("GET", "/v1/tokens") {
        return Page::refused("Tokens", &reason);
    }
    let tokens: Vec<_> = context.state.access.tokens.iter().collect();
    let shown = list_page(&tokens, "/ui/tokens", context.query);
    let content = html! {
        (Masthead::named("Tokens").with_tools(creation().render(context.principal)))
        @if !context.options.exposure.requires_tokens {
            p.notice data-key="open" {
                "This cluster also accepts requests without a token. " code { "clusterctl tokens require" } " makes tokens mandatory."
            }
        }
        section data-key="tokens" {
            @if tokens.is_empty() {
                (empty("No access tokens yet", html! {
                    "Create a separate token for each user and script. " a href="/docs/access-control" { "Roles and groups" }
                }))
            } @else {
                (table(&COLUMNS, shown.items.iter().map(|(name, token)| row(context, name, token))))
            }
        }
        (shown.links)
    };
    Page::new("Tokens", "master:", content)
}

fn creation() -> Action {
    let field = |input, name, label: &str| ActionField::new(FieldTarget::Query, input, name, label);
    let command = "clusterctl tokens create {role} --name {name}".to_owned();
    Action::new(
        "New token",
        "Creates an access token, and shows it once.",
        "POST",
        "/v1/tokens".to_owned(),
        command,
    )
    .with(field(FieldInput::Line("ann"), "name", "Name"))
    .with(field(FieldInput::Choice(&ROLES), "role", "Role").with_value("view"))
    .with(field(FieldInput::Line("all groups"), "group", "Limit to group").optional("--group"))
    .with(
        field(FieldInput::Line("the group's default"), "unixUser", "Unix user of its jobs")
            .optional("--unix-user"),
    )
    .with(field(FieldInput::Choice(&LIFETIMES), "seconds", "Expires").optional("--ttl"))
    .main()
}

fn row(context: &PageContext<'_>, name: &str, token: &AccessTokenRecord) -> TableRow {
    let is_own = context.principal.token() == Some(name);
    let effect = match is_own {
        true => "You are signed in with this token, and will be signed out.",
        false => "Requests with this token are rejected from now on.",
    };
    let url = format!("/v1/tokens/{}", segment(&name));
    let revocation = Action::removal("Revoke", effect, url, "clusterctl tokens revoke", name, None);
    let cells = vec![
        html! { (name) @if is_own { " " (badge("blue", "yours")) } },
        html! { (token.role.name()) @if let Some(user) = &token.unix_user { ", runs as " (user) } },
        html! { @if token.group.is_root() { "all" } @else { (token.group) } },
        html! { (age(token.created_at, context.now)) " ago" },
        match token.expires_at {
            None => html! { "never" },
            Some(end) if token.is_valid(context.now) => until(end, context.now),
            Some(_) => badge("grey", "expired"),
        },
        revocation.render(context.principal),
    ];
    TableRow { key: name.to_owned(), cells }
}
