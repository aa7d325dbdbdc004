//! Says what to write instead in a document that was refused, where the errors of its fields do not say that
//! ([`error_words`](crate::explain::error_words)): for fields and values as other programs have them, and for refusals of the whole
//! document. [`explain`] puts both together.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use crate::app::pod::is_pod_document;
use crate::explain::error_words::in_words;
use crate::limits::{CONTAINERS_MAX, ROLES_MAX, VOLUMES_MAX};
use crate::validation::other_names::OTHER_APP_NAMES;
use crate::validation::violation::{OTHER_ERRORS_MESSAGE, Violation};

/// Names that other programs have for fields of `run` and of the roles of a job, and what is written here.
const OTHER_RUN_NAMES: [(&str, &str); 5] = [
    ("image", "`\"docker\": {\"image\": ...}`"),
    ("command", "`cmd`"),
    ("environment", "`env`"),
    ("memory", "`mem`"),
    ("container", "`docker` and `volumes` without `container`"),
];
/// The same for the containers of a pod, and the sidecars and init containers of a job.
const OTHER_CONTAINER_NAMES: [(&str, &str); 5] = [
    ("cmd", "`\"exec\": {\"command\": {\"shell\": ...}}`"),
    ("command", "`\"exec\": {\"command\": {\"argv\": [...]}}`"),
    ("args", "`\"exec\": {\"command\": {\"argv\": [...]}}`"),
    ("env", "`environment`"),
    ("ports", "`endpoints`"),
];
/// Number of hints for one document.
const HINTS_MAX: usize = 5;
/// Number of other errors that are explained. People mend these first.
const ERRORS_MAX: usize = 50;
/// Longer hints are left out: they repeat a long text of the document, and masters send them.
const HINT_BYTES_MAX: usize = 2_000;

/// How a port of a container is published.
const PORT_MAPPING: &str = "a port of a container is written with numbers: `\"container\": {\"portMappings\": \
                            [{\"containerPort\": 80, \"hostPort\": 8000}]}`";
/// Parts of errors, and what a person can do: the path of a field, what is wrong with it, or the refusal of an app whose persistent
/// volumes differ from before, also if it had none.
const REFUSALS: [(&str, &str); 15] = [
    ("App Update must have app id set", "each app needs an id: write `\"id\": \"/hello\"`"),
    (
        "Persistent volumes can not be changed",
        "an app keeps those that it was created with, or none. Only their `size` can change, with `clusterctl`, the web UI or \
         `?extensions=true`. For other volumes copy data that you need, remove the app, and deploy it again",
    ),
    (
        "Services with persistent volumes configured may not change",
        "`clusterctl`, the web UI and `?extensions=true` change `cpus`, `mem` and `disk` in place. For other changes the page \
         /docs/volumes#copy-data-to-a-new-app of each master says how to copy the data to a new app",
    ),
    (
        "/networks",
        "`networks` has one of `[{\"mode\": \"container/bridge\"}]` for Docker's bridge, `[{\"mode\": \"host\"}]` for the network \
         of the machine, and `[{\"mode\": \"container\", \"name\": ...}]` for another network of Docker",
    ),
    (
        "Feature secrets is not enabled",
        "the cluster has no secrets yet: `clusterctl secrets put NAME` saves the first one. Where the cluster has no CA, \
         `clusterctl ca init` comes before that",
    ),
    (
        "Can not read cron expression",
        "`cron` has minute, hour, day of the month, month and day of the week: `0 3 * * *` is every day at 3:00, and \
         `*/10 * * * *` every 10 minutes",
    ),
    (
        "Health check port indices must address",
        "ports are counted from 0: `\"portIndex\": 0` is the first one of the app",
    ),
    ("Ports must be unique.", "one port for TCP and UDP is one definition with `\"protocol\": \"udp,tcp\"`"),
    (
        "acceptedResourceRoles can only contain",
        "leave out `acceptedResourceRoles` to run on any ordinary agent. To reserve agents for a role such as slave_public, start \
         them with `--role slave_public`, and the masters with `--mesos-role slave_public`",
    ),
    (
        ", expected one of: [",
        "leave out `role`, or make it the default by starting the masters with `--mesos-role ROLE`",
    ),
    (
        "GPU resources only work with the Mesos",
        "set `\"type\": \"MESOS\"` in `container`; Docker still runs the image",
    ),
    // Marathon's message has Marathon's spelling of the flag.
    ("Feature gpu_resources is not enabled", "here the masters' flag is `--enable-features gpu_resources`"),
    (
        "Feature external_volumes is not enabled",
        "here the masters' flag is `--enable-features external_volumes`",
    ),
    ("/containerPort", PORT_MAPPING),
    ("/ports(", PORT_MAPPING),
];

/// Returns what a document is that was refused as an app, and where it belongs, if it is a group or a job.
pub fn of_other_kind(document: &Value) -> Option<&'static str> {
    if ["cmd", "args", "container"].into_iter().any(|field| !document[field].is_null()) {
        return None;
    }
    if document["run"].is_object() {
        return Some(
            "This is a job. The web UI takes it under \"New job\", and so does `clusterctl jobs save FILE`",
        );
    }
    (document["apps"].is_array() || document["groups"].is_array()).then_some(
        "This is a group. `clusterctl deploy FILE` and \"New app\" in the web UI take it with its id, such as \
         `\"id\": \"/shop\"`",
    )
}

/// What to write instead of a part of a document.
struct Hint {
    /// The path of the app; empty for a job, and for an app alone.
    app: String,
    /// The path of the part in it, whose errors say less than the hint. Empty if they may have another reason.
    part: String,
    text: String,
}

impl Hint {
    fn new(part: impl Into<String>, text: impl Into<String>) -> Self {
        Self { app: String::new(), part: part.into(), text: text.into() }
    }

    /// Returns the path of its part if an error with this path is there.
    fn place<'p>(&self, path: &'p str) -> Option<&'p str> {
        if self.part.is_empty() { None } else { beginning(path, &format!("{}{}", self.app, self.part)) }
    }
}

/// Returns what is wrong with an app, a group, an array or a job that was refused, one error a line. Those that say what to write
/// instead come first. `refusal` is the body of the masters' answer.
pub fn explain(document: &Value, refusal: &Value) -> Vec<String> {
    let (message, errors) = (refusal["message"].as_str().unwrap_or_default(), errors_of(refusal));
    let mut hints = Vec::new();
    add_hints(document, "", &mut hints);
    hints.truncate(HINTS_MAX);
    hints.retain(|hint| hint.text.len() <= HINT_BYTES_MAX);
    // The masters name the errors of one app, and others may have the same.
    let (mut lines, mut of_others) = (Vec::new(), Vec::new());
    for hint in &hints {
        let is_of_app = || errors.iter().any(|error| beginning(&error.path, &hint.app).is_some());
        match errors.iter().find_map(|error| hint.place(&error.path)) {
            Some(place) => lines.push(format!("{place}: {}", hint.text)),
            None if errors.is_empty() || is_of_app() => lines.push(hint.text.clone()),
            None => of_others.push(hint.text.clone()),
        }
    }
    let is_explained = |error: &Violation| hints.iter().any(|hint| hint.place(&error.path).is_some());
    for error in errors.iter().filter(|error| !is_explained(error)).take(ERRORS_MAX) {
        // A policy that forbids something says itself which command allows it.
        // Nor do the ways out for the ports of an app fit the endpoints of a pod.
        let is_open = !error.message.contains("`clusterctl ") && !error.path.contains("/endpoints(");
        let is_meant = |text: &str| is_open && (error.path.contains(text) || error.message.contains(text));
        let refusals = REFUSALS.iter().filter(|(text, _)| is_meant(text));
        let line = in_words(&error.path, &error.message);
        lines.push(refusals.fold(line, |line, (_, way_out)| with_way_out(&line, way_out)));
    }
    let refusals = REFUSALS.iter().filter(|(text, _)| message.contains(text));
    lines.extend(refusals.map(|(_, way_out)| (*way_out).to_owned()));
    lines.extend(of_others);
    let mut seen = BTreeSet::new();
    lines.retain(|line| seen.insert(line.clone()));
    lines
}

/// Adds to an error what a person can do. Many of Marathon's are whole sentences, after which another one begins.
fn with_way_out(error: &str, way_out: &str) -> String {
    match error.ends_with(['.', '!']) {
        true => format!("{error} {}{}", way_out[..1].to_ascii_uppercase(), &way_out[1..]),
        false => format!("{error}; {way_out}"),
    }
}

/// Returns the errors of a refusal, with whole paths if they are those of one app among others. Marathon says of a volume of any
/// kind that it lacks the `hostPath`, which only the last kind has.
fn errors_of(refusal: &Value) -> Vec<Violation> {
    let fields = refusal["details"].as_array().into_iter().flatten();
    let errors = fields.flat_map(|field| {
        let path = field["path"].as_str().unwrap_or("/");
        let errors = field["errors"].as_array().into_iter().flatten().filter_map(Value::as_str);
        errors.map(move |error| Violation::new(path, error))
    });
    let (apps, mut errors): (Vec<Violation>, Vec<Violation>) =
        errors.partition(|error| error.message == OTHER_ERRORS_MESSAGE);
    if let Some(app) = apps.first() {
        errors.iter_mut().for_each(|error| error.path = path_in(&app.path, &error.path));
    }
    let is_of_other_kind = |error: &Violation| {
        error.message.starts_with("'hostPath' is undefined")
            && ["persistent", "external", "secret"]
                .iter()
                .any(|kind| error.message.contains(&format!("\"{kind}\":")))
    };
    errors.retain(|error| !is_of_other_kind(error));
    errors
}

/// Puts the path of an app before that of an error in it. Both may begin with the id of the same group.
fn path_in(app: &str, path: &str) -> String {
    let same = app.split('/').zip(path.split('/')).take_while(|(one, other)| one == other).count();
    let rest: Vec<&str> = path.split('/').skip(same).collect();
    format!("{app}/{}", rest.join("/")).trim_end_matches('/').to_owned()
}

/// Returns the beginning of a path up to this place, if the path leads there or further.
fn beginning<'p>(path: &'p str, place: &str) -> Option<&'p str> {
    let (part, rest) = path.split_at(path.find(place)? + place.len());
    (rest.is_empty() || rest.starts_with(['/', '('])).then_some(part)
}

/// Returns why a text is not JSON, with what to write in place of a line break.
pub fn syntax_error(error: &serde_json::Error) -> String {
    let reason = error.to_string();
    match reason.split_once(" found while parsing a string") {
        Some((found, place)) if found.starts_with("control character") => format!(
            "a text has a line break or another control character (write \\n for a line break, and \\t for a tab){place}"
        ),
        _ => reason,
    }
}

/// Adds the hints for an app or a job, or for all apps of an array or a group. `at` is its path.
fn add_hints(document: &Value, at: &str, hints: &mut Vec<Hint>) {
    for (name, list) in [("", document), ("apps", &document["apps"]), ("groups", &document["groups"])] {
        let list = list.as_array().map_or(&[][..], Vec::as_slice);
        for (n, part) in list.iter().enumerate() {
            if hints.len() >= HINTS_MAX {
                return;
            }
            let at = match name {
                // The errors of a single app do not name it.
                "" if list.len() == 1 => String::new(),
                "" => format!("/{}", part["id"].as_str().unwrap_or_default().trim_matches('/')),
                _ => format!("{at}/{name}({n})"),
            };
            add_hints(part, &at, hints);
        }
    }
    let others = hints.len();
    if document["run"].is_object() {
        if let Some(path) = document["id"].as_str().filter(|id| id.contains('/')) {
            let names: Vec<&str> = path.split('/').filter(|name| !name.is_empty()).collect();
            let id = names.join(".");
            let text = format!("the id of a job has dots in place of slashes: write `\"id\": \"{id}\"`");
            hints.push(Hint::new("/id", text));
        }
        let roles = document["roles"].as_array().into_iter().flatten().enumerate();
        let roles = roles.map(|(n, role)| (format!("/roles/{n}"), role));
        for (at, part) in std::iter::once(("/run".to_owned(), &document["run"])).chain(roles).take(ROLES_MAX)
        {
            add_field_hints(part, &at, &OTHER_RUN_NAMES, hints);
            add_volume_hints(&part["volumes"], &at, hints);
            add_container_hints(part, &at, hints);
        }
    } else if is_pod_document(document) {
        add_variable_hints(document, "", "environment", hints);
        add_container_hints(document, "", hints);
    } else {
        add_field_hints(document, "", &OTHER_APP_NAMES, hints);
        add_secret_hint(document, hints);
        let container = &document["container"];
        if !container["image"].is_null() {
            let text = "in place of `container.image` write `\"container\": {\"docker\": {\"image\": ...}}`";
            hints.push(Hint::new("", text));
        }
        add_volume_hints(&container["volumes"], "/container", hints);
        let checks = document["healthChecks"].as_array().into_iter().flatten().enumerate();
        for (n, check) in checks.filter(|(_, check)| check["command"].is_string()).take(HINTS_MAX) {
            let text = format!("write the command as `\"command\": {{\"value\": {}}}`", check["command"]);
            hints.push(Hint::new(format!("/healthChecks({n})/command"), text));
        }
        // Marathon takes a container without a type for one of Docker's, which needs an image.
        let has_volumes = container["volumes"].as_array().is_some_and(|volumes| !volumes.is_empty());
        if container["type"].is_null() && container["docker"].is_null() && has_volumes {
            let text = "for volumes without an image write `\"container\": {\"type\": \"MESOS\", \"volumes\": [...]}`";
            hints.push(Hint::new("", text));
        }
    }
    hints[others..].iter_mut().for_each(|hint| at.clone_into(&mut hint.app));
}

/// Adds the hints for fields with the names of other programs, for commands and variables that are lists as in Docker Compose,
/// and for variables that are no texts. `at` is the path of a part of a job, and empty for an app.
fn add_field_hints(part: &Value, at: &str, other_names: &[(&str, &str)], hints: &mut Vec<Hint>) {
    add_name_hints(part, other_names, hints);
    if part["cmd"].is_array() {
        let text = format!("`cmd` is a text for a shell; write a list as `\"args\": {}`", part["cmd"]);
        hints.push(Hint::new(format!("{at}/cmd"), text));
    }
    add_variable_hints(part, at, "env", hints);
}

/// Adds the hints for the containers of a pod, or of the part of a job at `at`.
fn add_container_hints(part: &Value, at: &str, hints: &mut Vec<Hint>) {
    for list in ["initContainers", "containers", "sidecars"] {
        for (n, container) in part[list].as_array().into_iter().flatten().enumerate().take(CONTAINERS_MAX) {
            let at = format!("{at}/{list}({n})");
            add_name_hints(container, &OTHER_CONTAINER_NAMES, hints);
            add_variable_hints(container, &at, "environment", hints);
            if let image @ Value::String(_) = &container["image"] {
                let text =
                    format!("write the image as `\"image\": {{\"kind\": \"DOCKER\", \"id\": {image}}}`");
                hints.push(Hint::new(format!("{at}/image"), text));
            }
        }
    }
}

fn add_name_hints(part: &Value, other_names: &[(&str, &str)], hints: &mut Vec<Hint>) {
    for (other, ours) in other_names.iter().filter(|(other, _)| !part[*other].is_null()) {
        hints.push(Hint::new("", format!("in place of `{other}` write {ours}")));
    }
}

/// Adds the hints for the variables, which are in the field `env`.
fn add_variable_hints(part: &Value, at: &str, env: &str, hints: &mut Vec<Hint>) {
    let texts = part[env].as_array().into_iter().flatten().filter_map(Value::as_str);
    let pairs = texts.map(|text| text.split_once('=').unwrap_or((text, "")));
    let variables: Map<String, Value> = pairs.map(|(name, value)| (name.to_owned(), value.into())).collect();
    if !variables.is_empty() {
        let text = format!("variables are an object: write `\"{env}\": {}`", Value::Object(variables));
        hints.push(Hint::new(format!("{at}/{env}"), text));
    }
    let variables = part[env].as_object().into_iter().flatten();
    let wrong = variables.filter(|(_, value)| value.is_number() || value.is_boolean());
    for (variable, value) in wrong.take(HINTS_MAX) {
        let text = format!("the value of a variable is a text: write `\"{variable}\": \"{value}\"`");
        hints.push(Hint::new(format!("{at}/{env}/{variable}"), text));
    }
    let variables = part[env].as_object().into_iter().flatten();
    for (variable, _) in variables.filter(|(_, value)| value.is_null()).take(HINTS_MAX) {
        let text = format!(
            "`{variable}` has no value: write `\"\"` for an empty one; to remove the variable `{variable}`, leave it out of `{env}`"
        );
        hints.push(Hint::new(format!("{at}/{env}/{variable}"), text));
    }
}

/// Adds the hint for variables that refer to secrets which the app does not name.
fn add_secret_hint(app: &Value, hints: &mut Vec<Hint>) {
    let variables = app["env"].as_object().into_iter().flatten();
    let names: BTreeSet<&str> = variables.filter_map(|(_, value)| value["secret"].as_str()).collect();
    let undefined = names.into_iter().filter(|name| app["secrets"][*name].is_null()).map(Value::from);
    let secrets: Vec<String> = undefined.map(|name| format!("{name}: {{\"source\": {name}}}")).collect();
    if !secrets.is_empty() {
        let text = format!(
            "an app names the secrets that it gets: write `\"secrets\": {{{}}}`, where `source` is the name in `clusterctl \
             secrets list`",
            secrets.join(", ")
        );
        hints.push(Hint::new("", text));
    }
}

/// Adds the hints for the volumes of a container, or of a part of a job, with this path.
fn add_volume_hints(volumes: &Value, at: &str, hints: &mut Vec<Hint>) {
    for (n, volume) in volumes.as_array().into_iter().flatten().enumerate().take(VOLUMES_MAX) {
        let Some(path) = volume["containerPath"].as_str() else { continue };
        let (at, is_persistent) = (format!("{at}/volumes({n})"), volume["persistent"].is_object());
        if is_persistent && path.contains('/') {
            let mut parts = path.rsplit('/');
            let name = parts.find(|part| !matches!(*part, "" | "." | "..")).unwrap_or("data");
            let text = format!(
                "a persistent volume has a name, not a path: write `\"containerPath\": \"{name}\"`, and the task finds it \
                 in its sandbox. An image that needs it at {path} gets a second volume: `{{\"containerPath\": \
                 \"{path}\", \"hostPath\": \"{name}\", \"mode\": \"RW\"}}`"
            );
            hints.push(Hint::new(format!("{at}/containerPath"), text));
        }
        if volume["mode"].is_null() {
            let or_read_only = if is_persistent { "" } else { ", or `\"RO\"` to read only" };
            let text = format!("the volume `{path}` needs `\"mode\": \"RW\"`{or_read_only}");
            hints.push(Hint::new(format!("{at}/mode"), text));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::validation::other_names::{AS_PARAMETERS, WITHOUT_FIELD};

    /// Returns the hints for a document that was refused with this message.
    fn hints(document: &Value, message: &str) -> Vec<String> {
        explain(document, &json!({"message": message}))
    }

    #[test]
    fn an_error_comes_with_what_to_write_and_without_what_it_explains() {
        let documents = json!([{"id": "/db", "cmd": "x"}, {"id": "/shop/web", "cmd": "x", "env": {"N": 3}}]);
        let details = json!([
            {"path": "/env/N", "errors": ["error.expected.jsobject"]},
            {"path": "/shop/web", "errors": [OTHER_ERRORS_MESSAGE]},
        ]);
        let expected = r#"/shop/web/env/N: the value of a variable is a text: write `"N": "3"`"#;
        assert_eq!(explain(&documents, &json!({"details": details})), [expected]);

        let volume = json!({"containerPath": "/data", "persistent": {"size": 100}});
        let missing = |field: &str| format!("'{field}' is undefined on object: {volume}");
        let details = json!([
            {"path": "/container/volumes(0)/hostPath", "errors": [missing("hostPath")]},
            {"path": "/container/volumes(0)/mode", "errors": [missing("mode"), missing("mode")]},
        ]);
        let document = json!({"id": "/db", "container": {"docker": {"image": "x"}, "volumes": [volume]}});
        let lines = explain(&document, &json!({"details": details}));
        assert!(lines[0].starts_with("a persistent volume has a name, not a path"), "{lines:?}");
        let mode = r#"/container/volumes(0)/mode: the volume `/data` needs `"mode": "RW"`"#;
        assert_eq!(lines[1..], [mode]);
    }

    #[test]
    fn an_error_is_followed_by_what_to_do_on_the_same_line() {
        for (path, error, expected) in [
            (
                "/",
                "Persistent volumes can not be changed!",
                "Persistent volumes can not be changed! An app keeps",
            ),
            ("/networks(0)/mode", "wrong", "/networks(0)/mode: wrong; `networks` has one of"),
        ] {
            let refusal = json!({"details": [{"path": path, "errors": [error]}]});
            let lines = explain(&Value::Null, &refusal);
            assert!(lines.len() == 1 && lines[0].starts_with(expected), "{lines:?}");
        }
    }

    #[test]
    fn the_hint_for_a_public_role_names_both_flags_and_leads_to_a_valid_app() {
        let app = json!({"id": "/shop/web", "cmd": "serve", "acceptedResourceRoles": ["slave_public"]});
        let mut features = crate::validation::features::Features::default();
        let lines = explain(&app, &crate::app::create(&app, &features).unwrap_err().to_json());
        for way_out in
            ["leave out `acceptedResourceRoles`", "`--role slave_public`", "`--mesos-role slave_public`"]
        {
            assert!(lines[0].contains(way_out), "{lines:?}");
        }
        features.default_role = "slave_public".into();
        crate::app::create(&app, &features).unwrap();
    }

    #[test]
    fn a_line_break_in_a_text_comes_with_what_to_write_instead() {
        let reason = |text: &str| syntax_error(&serde_json::from_str::<Value>(text).unwrap_err());
        let found = reason("{\"cmd\": \"a\nb\"}");
        assert!(found.starts_with("a text has a line break") && found.contains(") at line "), "{found}");
        assert!(reason("{").starts_with("EOF while parsing"));
    }

    #[test]
    fn hints_say_what_to_write_instead() {
        let persistent = json!({"containerPath": "/var/lib/mysql/", "mode": "RW", "persistent": {"size": 1}});
        for (app, expected) in [
            (json!({"image": "nginx"}), r#"in place of `image` write `"container": {"docker""#),
            (json!({"container": {"image": "nginx"}}), r#"write `"container": {"docker": {"image""#),
            (json!({"command": "x"}), "in place of `command` write `cmd`"),
            (json!({"cmd": "x", "env": {"A": 1}}), r#"write `"A": "1"`"#),
            (json!({"cmd": "x", "env": {"A": null}}), "to remove the variable `A`"),
            (json!({"cmd": "x", "env": ["A=b=c", "D"]}), r#"write `"env": {"A":"b=c","D":""}`"#),
            (
                json!({"cmd": "x", "env": {"PASSWORD": {"secret": "db"}, "OLD": {"secret": "db"}}}),
                r#"write `"secrets": {"db": {"source": "db"}}`"#,
            ),
            (json!({"cmd": ["serve", "80"]}), r#"write a list as `"args": ["serve","80"]`"#),
            (
                json!({"cmd": "x", "healthChecks": [{"protocol": "COMMAND", "command": "curl a"}]}),
                r#"write the command as `"command": {"value": "curl a"}`"#,
            ),
            (
                json!({"container": {"volumes": [{"hostPath": "/a", "containerPath": "/b"}]}}),
                r#"the volume `/b` needs `"mode": "RW"`"#,
            ),
            (
                json!({"container": {"volumes": [{"hostPath": "/a", "containerPath": "/b", "mode": "RW"}]}}),
                r#"write `"container": {"type": "MESOS""#,
            ),
            (json!({"container": {"volumes": [persistent]}}), r#"write `"containerPath": "mysql"`"#),
            (
                json!({"container": {"volumes": [persistent]}}),
                r#"`{"containerPath": "/var/lib/mysql/", "hostPath": "mysql", "mode": "RW"}`"#,
            ),
        ] {
            for document in [json!([app]), json!({"id": "/g", "groups": [{"apps": [app]}]}), app] {
                let found = hints(&document, "");
                assert!(found.iter().any(|hint| hint.contains(expected)), "{found:?}");
            }
        }
        let secrets = json!({"db": {"source": "shop/db"}});
        let right =
            json!({"id": "/a", "cmd": "x", "env": {"PASSWORD": {"secret": "db"}}, "secrets": secrets});
        assert_eq!(hints(&right, "wrong"), [""; 0]);
        for (error, expected) in [
            ("Persistent volumes can not be changed!", "remove the app"),
            (
                "Services with persistent volumes configured may not change host ports.",
                "/docs/volumes#copy-data-to-a-new-app",
            ),
            (
                "/networks(0)/mode: error.unknown.enum.literal",
                r#"`[{"mode": "container/bridge"}]` for Docker's bridge"#,
            ),
            (
                "Feature secrets is not enabled. Enable with --enable_features secrets)",
                "`clusterctl ca init`",
            ),
            ("/ports(0): error.expected.jsnumber", r#"{"containerPort": 80, "hostPort": 8000}"#),
            (
                "/container/portMappings(0)/containerPort: error.expected.jsnumber",
                r#"{"containerPort": 80, "hostPort": 8000}"#,
            ),
            (r#"Can not read cron expression "@daily""#, "`0 3 * * *` is every day at 3:00"),
            ("/portDefinitions: Ports must be unique.", r#"`"protocol": "udp,tcp"`"#),
            ("Health check port indices must address an element of the ports array", r#"`"portIndex": 0`"#),
            ("requirement failed: App Update must have app id set", r#"write `"id": "/hello"`"#),
        ] {
            let found = hints(&right, error);
            assert!(found.len() == 1 && found[0].contains(expected), "{found:?}");
        }
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/volumes.md");
        assert!(std::fs::read_to_string(page).unwrap().contains("\n## Copy data to a new app\n"));
    }

    #[test]
    fn no_name_of_another_program_is_a_field_of_an_app() {
        for (other, _) in OTHER_APP_NAMES {
            let unknown = crate::app::unknown_fields(&json!({"id": "/a", "cmd": "x", other: "y"}));
            assert!(unknown.len() == 1 && unknown[0].is_misspelt_field(), "{other}: {unknown:?}");
        }
    }

    #[test]
    fn a_field_of_compose_that_apps_have_nothing_for_is_ignored_and_says_why() {
        for (other, instead) in WITHOUT_FIELD.into_iter().chain(AS_PARAMETERS) {
            let unknown = crate::app::unknown_fields(&json!({"id": "/a", "cmd": "x", other: "y"}));
            assert!(unknown.len() == 1 && !unknown[0].is_misspelt_field(), "{other}: {unknown:?}");
            assert!(unknown[0].message.split_once("; ").unwrap().1.contains(instead), "{other}: {unknown:?}");
        }
    }

    #[test]
    fn names_of_other_programs_inside_of_an_app_lead_to_the_field_with_their_meaning() {
        for (app, meant) in [
            (json!({"healthChecks": [{"periodSeconds": 5}]}), r#""intervalSeconds""#),
            (json!({"healthChecks": [{"initialDelaySeconds": 5}]}), r#""delaySeconds""#),
            (json!({"healthChecks": [{"failureThreshold": 5}]}), r#""maxConsecutiveFailures""#),
            (json!({"healthChecks": [{"httpGet": {"path": "/"}}]}), r#""portIndex" and "path""#),
            (json!({"container": {"volumes": [{"mountPath": "/data"}]}}), r#""containerPath""#),
            (json!({"container": {"ports": [80]}}), r#""portMappings""#),
        ] {
            let unknown = crate::app::unknown_fields(&app);
            let is_named = |field: &Violation| field.message.ends_with(&format!("did you mean {meant}?"));
            assert!(unknown.len() == 1 && is_named(&unknown[0]), "{unknown:?}");
        }
    }

    #[test]
    fn jobs_have_hints_for_their_run_and_their_roles() {
        let volume = json!({"containerPath": "/data", "mode": "RW", "persistent": {"size": 1}});
        for (part, expected) in [
            (json!({"image": "nginx"}), r#"in place of `image` write `"docker": {"image""#),
            (json!({"env": {"A": 1}}), r#"write `"A": "1"`"#),
            (json!({"volumes": [volume]}), r#"write `"containerPath": "data"`"#),
        ] {
            for job in [json!({"id": "a", "run": part}), json!({"id": "a", "run": {}, "roles": [part]})] {
                let found = hints(&job, "");
                assert!(found.len() == 1 && found[0].contains(expected), "{found:?}");
            }
        }
        let job = json!({"id": "/shop/backup", "run": {}});
        assert_eq!(hints(&job, "").len(), 1);
        assert!(hints(&job, "")[0].ends_with(r#"write `"id": "shop.backup"`"#));
    }
}
