//! The page of secrets: their names, and what uses them. A value can be set, and is never shown.

use std::collections::{BTreeMap, BTreeSet};

use maud::{Markup, html};
use spec::app::App;
use spec::task::registry::registry_of_secret;
use state::{RoutingScope, SecretRecord, State, definitions_of};

use crate::context::PageContext;
use crate::parts::action::{Action, ActionField, FieldInput, FieldTarget, actions};
use crate::parts::elements::TableColumn::Text;
use crate::parts::elements::{TableRow, age, empty, list_page, table};
use crate::parts::heading::Masthead;
use crate::parts::layout::Page;
use crate::route::{app_url, job_url};

/// Number of apps and jobs that are named of a secret.
const USERS_SHOWN: usize = 5;

/// The names and addresses of the apps and jobs that use a secret.
type SecretUsers = BTreeSet<(String, String)>;

/// Returns the page.
pub(super) fn page(context: &PageContext<'_>) -> Page {
    if let Some(reason) = context.principal.refusal("GET", "/v1/secrets") {
        return Page::refused("Secrets", &reason);
    }
    let (logins, secrets): (Vec<_>, Vec<_>) =
        context.state.access.secrets.iter().partition(|(name, _)| registry_of_secret(name).is_some());
    let (shown, users) = (list_page(&secrets, "/ui/secrets", context.query), users(context.state));
    let effect = "Saves a secret, or replaces the one with this name. With the prefix shop/, only apps and jobs in /shop can use it.";
    let command = "clusterctl secrets put {name}".to_owned();
    let name = ActionField::new(FieldTarget::Path, FieldInput::Line("shop/DB_PASSWORD"), "name", "Name");
    let new = Action::new("New secret", effect, "PUT", "/v1/secrets/".to_owned(), command);
    let content = html! {
        (Masthead::named("Secrets").with_tools(new.with(name).with(value()).main().render(context.principal)))
        @if context.whole.trust.authority.is_none() {
            p.notice.warning data-key="key" {
                "Secrets are encrypted with the key of the cluster, and this cluster has none yet. "
                code { "clusterctl ca init" } " creates one."
            }
        }
        section data-key="secrets" {
            @if secrets.is_empty() {
                (empty("No secrets yet", html! {
                    "Tasks get them as variables or files. " a href="/docs/secrets" { "How to use a secret" }
                }))
            } @else {
                @let rows = shown.items.iter().map(|(name, secret)| row(context, name, secret, users.get(&***name)));
                (table(&[Text("Name"), Text("Used by"), Text("Changed"), Text("Actions")], rows))
            }
        }
        (shown.links)
        @if !logins.is_empty() {
            section data-key="logins" {
                h2 { "Logins for registries" }
                @let rows = logins.iter().filter_map(|(name, secret)| login_row(context, name, secret));
                (table(&[Text("Registry"), Text("Group"), Text("Changed"), Text("Actions")], rows))
            }
        }
    };
    Page::new("Secrets", "app: job:", content)
}

fn value() -> ActionField {
    ActionField::new(FieldTarget::Text, FieldInput::Lines, "value", "Value")
}

/// Returns what uses each secret, by its name.
fn users(state: &State) -> BTreeMap<String, SecretUsers> {
    let mut found = BTreeMap::<String, SecretUsers>::new();
    let mut add = |name: &str, path: &str, user: (String, String)| {
        if state.secret_for(path, name).is_some() {
            found.entry(name.trim_start_matches('/').to_owned()).or_default().insert(user);
        }
    };
    for App { id, secrets, .. } in
        state.apps.values().filter(|entry| !entry.is_removed).map(|entry| &*entry.app)
    {
        secrets.values().for_each(|secret| add(&secret.source, id.as_str(), (id.to_string(), app_url(id))));
    }
    for job in state.jobs.values().map(|entry| &*entry.job) {
        for secret in definitions_of(job).iter().flat_map(|definition| definition.secrets.values()) {
            add(&secret.source, &job.id.path(), (format!("job {}", job.id), job_url(&job.id)));
        }
    }
    for (app, rules) in state.route_rules().filter(|(app, _)| state.app(app).is_some()) {
        rules.secret().into_iter().for_each(|name| add(name, app.as_str(), (app.to_string(), app_url(app))));
    }
    for need in state.certificate_needs(RoutingScope::Declared) {
        if let Some(name) = &need.secret {
            add(name, need.app.as_str(), (need.app.to_string(), app_url(&need.app)));
        }
    }
    found
}

fn row(
    context: &PageContext<'_>,
    name: &str,
    secret: &SecretRecord,
    users: Option<&SecretUsers>,
) -> TableRow {
    let (group, last) = name.split_at(name.rfind('/').map_or(0, |slash| slash + 1));
    let url = format!("/v1/secrets/{group}{}", crate::route::segment(&last));
    let effect = format!("Replaces the value of {name}. Tasks get the new one when they next start.");
    let change = Action::new("Change", effect, "PUT", url.clone(), format!("clusterctl secrets put {name}"));
    let effect = "Running tasks keep its value, but new tasks that need the secret cannot start.";
    let removal = Action::removal("Remove", effect, url, "clusterctl secrets remove", name, None);
    let cells = vec![
        html! { (name) },
        users.map_or_else(|| html! { span.quiet { "nothing" } }, user_links),
        html! { (age(secret.changed_at, context.now)) " ago" },
        actions(context.principal, &[change.with(value()), removal]),
    ];
    TableRow { key: name.to_owned(), cells }
}

fn login_row(context: &PageContext<'_>, name: &str, secret: &SecretRecord) -> Option<TableRow> {
    let (registry, group) = (registry_of_secret(name)?, state::secret_group(name)?);
    let effect =
        "Running tasks stay, but agents can no longer pull private images from this registry for the group.";
    let url = format!("/v1/registry-logins/{registry}?group={group}");
    let verb = format!("clusterctl images logout --group {group}");
    let removal = Action::removal("Remove", effect, url, &verb, &registry, None);
    let cells = vec![
        html! { (registry) },
        html! { (group) },
        html! { (age(secret.changed_at, context.now)) " ago" },
        actions(context.principal, &[removal]),
    ];
    Some(TableRow { key: name.to_owned(), cells })
}

fn user_links(users: &SecretUsers) -> Markup {
    html! {
        @for (number, (name, url)) in users.iter().take(USERS_SHOWN).enumerate() {
            @if number > 0 { ", " }
            a href=(url) { (name) }
        }
        @if users.len() > USERS_SHOWN { " and " (users.len() - USERS_SHOWN) " more" }
    }
}
