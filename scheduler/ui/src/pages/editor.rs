//! The editors of apps and jobs: the definition itself, in JSON or YAML. Only a new app has a short form as well, since a form would
//! lose the fields that it does not know.
//! While the person types, the script asks the REST API what the document would change (`/v1/plan`, or a dry run for a group),
//! and shows the answer or what is wrong.

use std::iter;
use std::sync::Arc;

use base::ids::{AppId, GroupId, JobId};
use maud::{Markup, html};
use serde_json::{Value, json};
use state::State;
use views::documents::definitions::{definition_by_rollback, entity_tag, job_tag};
use views::lookup::StateContext;

use super::app::{document, pretty};
use crate::context::{PageContext, Viewer};
use crate::parts::heading::{Masthead, tabs};
use crate::parts::layout::Page;
use crate::parts::short_document::shortened;
use crate::route::segment;

/// What a new app may begin with, by its name in the query and on the page.
const CONTAINER: &str = "container";
const COMMAND: &str = "command";

/// An editor with the document that it begins with.
struct Editor {
    title: String,
    /// `app` or `job`. The script sends the document where these are taken.
    kind: &'static str,
    /// The app or job that is edited, and the tag of its present definition. The script replaces
    /// neither another definition nor another app or job unasked.
    edited: Option<(String, Option<String>)>,
    document: Value,
    /// The `clusterctl` command that sends the document.
    command: &'static str,
    help: Markup,
    tabs: Markup,
    /// The fields of the short form, if that writes the document.
    form: Option<Markup>,
}

/// Returns the editor of an app, with what a rollback to the `version` in the query would deploy; without an id that of a new
/// one, in the `group` in the query, or in that of the client's token.
pub(super) fn app_page(context: &PageContext<'_>, path: Option<&str>) -> Page {
    let (mut others, mut ways, mut form) = (html! {}, html! {}, None);
    let (title, edited, document) = match path {
        None => {
            let mut agents = context.state.agents.values();
            let default =
                if agents.any(|agent| agent.info.runtimes.docker.is_none()) { CONTAINER } else { COMMAND };
            let is_form =
                context.query.get("as") != Some("document") && context.query.get("example").is_none();
            let example = context.query.get("example").unwrap_or(default);
            let other = if example == CONTAINER { COMMAND } else { CONTAINER };
            let url = format!("/ui/new-app?{}", context.query.with("example", Some(other)));
            others = html! {
                " Start from " a href=(url) { "a " (other) } ". " a href="/docs/projects" { "From Docker Compose" } "."
            };
            let group = context.query.get("group").unwrap_or(context.principal.token_group.as_str());
            let document = new_app(context.state, group, example == CONTAINER);
            let [form_url, document_url] = [None, Some("document")].map(|way| {
                let query = context.query.get("group").map(|group| format!("group={}", segment(&group)));
                let query: Vec<String> =
                    query.into_iter().chain(way.map(|way| format!("as={way}"))).collect();
                format!("/ui/new-app{}{}", if query.is_empty() { "" } else { "?" }, query.join("&"))
            });
            form = is_form.then(|| short_form(document["id"].as_str().unwrap_or_default(), &document_url));
            ways = tabs([("Form", form_url, is_form), ("JSON or YAML", document_url, !is_form)]);
            ("New app".to_owned(), None, document)
        }
        Some(path) => {
            let entry = AppId::parse(path).ok().and_then(|id| context.state.app(&id).map(Arc::clone));
            let Some(entry) = entry else { return Page::missing(&format!("The app {path}")) };
            let id = &entry.app.id;
            let rules = StateContext {
                state: context.state,
                features: context.features,
                keeps_instances: false,
                keeps_extensions: false,
                takes_pods: true,
            };
            let (title, app) = match context.query.get("version") {
                None => (format!("Edit {id}"), entry.app.clone()),
                Some(version) => {
                    let earlier = version.parse().ok().and_then(|version| entry.definition_at(version));
                    let Some(earlier) = earlier else {
                        return Page::missing(&format!("The version {version} of {id}"));
                    };
                    let app = definition_by_rollback(&entry, earlier.clone(), rules);
                    (format!("Edit {id} from version {version}"), app)
                }
            };
            let edited = Some((id.to_string(), entity_tag(context.state, id.as_str())));
            // The app gets back the service ports that it had, in their order. So the document has to name them only if tasks listen
            // there, or if the removal of one would give its number to the next. It always names the number of tasks: without it
            // the app would keep the one that it has.
            let names_ports = app.require_ports || app.ports().len() > 1;
            let read = |document: &Value| {
                let app = spec::app::create(document, &rules).ok()?;
                let app = if names_ports { Arc::new(app) } else { context.state.with_service_ports(app)? };
                let instances = [&document["instances"], &document["scaling"]["instances"]];
                Some(((!app.per_agent).then(|| instances.map(Value::clone)), app))
            };
            let mut document = shortened(document(context, &app), read);
            // The page of an app suggests these.
            for name in ["cpus", "mem"].into_iter().filter(|_| !app.is_pod()) {
                if let Some(amount) = context.query.get(name).and_then(|text| text.parse().ok()) {
                    document[name] = Value::Number(amount);
                }
            }
            (title, edited, document)
        }
    };
    let editor = Editor {
        title,
        kind: "app",
        edited,
        document,
        command: "clusterctl deploy FILE",
        help: html! {
            "An app, " a href="/docs/pods" { "a pod" } ", an array of them, or " a href="/docs/groups" { "a group" } ", in JSON or YAML. "
            a href="/docs/apps" { "App reference" } "." (others)
        },
        tabs: ways,
        form,
    };
    editor.page(context.principal)
}

/// Returns the editor of a job; without an id that of a new one.
pub(super) fn job_page(context: &PageContext<'_>, id: Option<&str>) -> Page {
    let (title, edited, document) = match id {
        None => ("New job".to_owned(), None, new_job(&context.principal.token_group)),
        Some(name) => {
            let entry = JobId::parse(name).ok().and_then(|id| context.state.job(&id).map(Arc::clone));
            let Some(entry) = entry else { return Page::missing(&format!("The job {name}")) };
            let id = entry.job.id.to_string();
            let edited = Some((id.clone(), Some(job_tag(&entry.job))));
            let read = |document: &Value| Some(spec::job::create(document).ok()?.with_stop_time());
            (
                format!("Edit {id}"),
                edited,
                shortened(context.principal.visible_job(&entry, context.whole), read),
            )
        }
    };
    let editor = Editor {
        title,
        kind: "job",
        edited,
        document,
        command: "clusterctl jobs save FILE",
        help: html! { "A job with its schedules, in JSON or YAML. " a href="/docs/fields#job" { "Job reference" } "." },
        tabs: html! {},
        form: None,
    };
    editor.page(context.principal)
}

/// Returns an app that works as it stands, with an id that is free: a container with a port, or a command.
fn new_app(state: &State, group: &str, is_container: bool) -> Value {
    let first = format!("{}/hello", group.trim_end_matches('/'));
    let is_taken = |id: &String| AppId::parse(id).is_ok_and(|id| state.apps.contains_key(&id));
    let others = (2..).map(|number: u32| format!("{first}-{number}"));
    let id = iter::once(first.clone()).chain(others).find(|id| !is_taken(id));
    if !is_container {
        let cmd = "while true; do date; sleep 1; done";
        return json!({"id": id, "cmd": cmd, "cpus": 0.1, "mem": 32, "instances": 1});
    }
    json!({
        "id": id,
        "container": {"docker": {"image": "nginx:1.27"}, "portMappings": [{"containerPort": 80}]},
        "networks": [{"mode": "container/bridge"}],
        "healthChecks": [{"path": "/"}],
        "cpus": 0.1,
        "mem": 64,
        "instances": 1,
    })
}

/// Returns the fields from which `form.js` writes a document. `editor_url` leads to where that can be changed further.
fn short_form(id: &str, editor_url: &str) -> Markup {
    let line = |name: &str, value: &str, example: &str| {
        html! {
            input type="text" name=(name) value=(value) placeholder=(example) required[!value.is_empty()] autocomplete="off"
                autocapitalize="off" spellcheck="false";
        }
    };
    html! {
        div.fields {
            label.half { "Name" (line("app", id, "/shop/web")) }
            label.half { "Image" (line("image", "", "nginx:1.27")) }
            label { "Command" (line("cmd", "", "the image's default")) }
            label.half { "Port in the container" input type="number" name="port" min="1" max="65535" placeholder="none"; }
            label.half { "Domain" (line("domain", "", "shop.example.com")) }
            label {
                "Variables"
                textarea name="variables" rows="3" placeholder="NAME=value, one per line" autocapitalize="off"
                    spellcheck="false" {}
            }
            label.third { "CPUs" input type="number" name="cpus" min="0" step="any" value="0.1" required; }
            label.third { "Memory, MiB" input type="number" name="mem" min="1" value="128" required; }
            label.third { "Instances" input type="number" name="instances" min="0" value="1" required; }
        }
        p.quiet {
            "Without an image the command runs as a process, and finds its port in " code { "$PORT" } ". For HTTP health checks, "
            "volumes and secrets, " a href=(editor_url) data-continue { "continue in JSON" } "."
        }
    }
}

fn new_job(group: &GroupId) -> Value {
    // The jobs of the group `/shop` have ids like `shop.report`.
    let path = format!("{}/report", group.as_str().trim_end_matches('/'));
    let id = path.trim_start_matches('/').replace('/', ".");
    let schedule = json!({"id": "daily", "cron": "0 3 * * *", "timezone": "UTC", "enabled": true});
    json!({"id": id, "run": {"cmd": "date", "cpus": 0.1, "mem": 32, "disk": 0}, "schedules": [schedule]})
}

impl Editor {
    fn page(&self, principal: Viewer<'_>) -> Page {
        let refusal = principal.refusal("PUT", if self.kind == "app" { "/v2/apps" } else { "/v1/jobs" });
        let document = html! {
            textarea #document name="document" aria-label="Definition" spellcheck="false" autocomplete="off" wrap="off"
                readonly[refusal.is_some() || self.form.is_some()] {
                // Browsers drop a line break at the beginning.
                "\n" (pretty(&self.document))
            }
        };
        let content = html! {
            (Masthead { below: self.tabs.clone(), ..Masthead::named(&self.title) })
            @if let Some(reason) = &refusal {
                p.notice data-key="refused" { "You cannot validate or deploy definitions: " (reason) "." }
            }
            // The masters refuse the plan, too, and record that. So the script leaves the document alone.
            form.editor.columns data-key="editor" data-own data-editor=[refusal.is_none().then_some(self.kind)]
                data-edited=[self.edited.as_ref().map(|(id, _)| id)]
                data-tag=[self.edited.as_ref().and_then(|(_, tag)| tag.as_ref())] {
                div.card {
                    @if let Some(form) = &self.form {
                        (form)
                        details { summary { "Generated definition" } (document) }
                    } @else {
                        (document)
                        p.quiet { (self.help) }
                    }
                }
                div.card {
                    div.row {
                        h2 { "Plan" }
                        // It is in view at once, however long the plan is.
                        div.tools { button.primary type="submit" disabled { @if self.kind == "app" { "Deploy" } @else { "Save" } } }
                    }
                    p.notice.warning role="status" {}
                    div.plan role="status" aria-live="polite" {}
                    p.command { "CLI: " code { (self.command) } }
                }
            }
        };
        let files: &[&str] = if self.form.is_some() { &["form.js", "editor.js"] } else { &["editor.js"] };
        // An editor must not change under the hands of the person who types.
        Page::new(self.title.as_str(), "", content).loading(files)
    }
}
