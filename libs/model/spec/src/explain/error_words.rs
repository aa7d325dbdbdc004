//! Says in words what is wrong with a field of a document that was refused: what the field holds, from the lists of fields that
//! the documentation has, with an example. The errors themselves have the codes of Marathon and the texts of Metronome, since
//! their clients depend on them.

use std::collections::VecDeque;
use std::slice;
use std::sync::LazyLock;

use serde_json::Value;

use crate::validation::violation::most_similar;
use crate::{app, job};

/// Marathon's errors that do not depend on the field.
const CODES: [(&str, &str); 9] = [
    ("error.min", "is too small"),
    ("error.max", "is too large"),
    ("error.minLength", "is too short"),
    ("error.maxLength", "is too long"),
    ("error.pattern", "has characters that are not allowed here"),
    ("error.path.missing", "is missing"),
    ("error.expected.jsarray", "has to be a list"),
    ("error.expected.jsobject", "has to be an object"),
    ("must not be an empty string", "`cmd` needs more than one character"),
];
/// The amounts of apps and pods, whose minimum is 0. Marathon's `error.min` does not include the bound.
const AMOUNTS: [&str; 5] = ["cpus", "mem", "disk", "gpus", "instances"];
/// The bounds of Marathon's other fields, which its errors do not include either.
const BOUNDS: [(&[&str], &str); 4] = [
    (&["port", "ports", "containerPort", "hostPort", "servicePort"], "from 0 to 65535"),
    (&["minimumHealthCapacity", "maximumOverCapacity"], "from 0 to 1"),
    (&["httpStatusCodesForReady"], "from 100 to 999"),
    (&["backoffFactor"], "at least 1"),
];
/// Number of fields that are named because an object does not have them.
const FIELDS_NAMED_MAX: usize = 10;

/// The fields of one kind of document.
struct KnownFields {
    /// The JSON Schema of the document.
    schema: Value,
    /// Examples of fields that only this kind has, or has with other values.
    examples: &'static [(&'static str, &'static str)],
}

static APP: LazyLock<KnownFields> =
    LazyLock::new(|| KnownFields { schema: app::fields::json_schema(), examples: APP_EXAMPLES });
static JOB: LazyLock<KnownFields> =
    LazyLock::new(|| KnownFields { schema: job::fields::json_schema(), examples: JOB_EXAMPLES });

/// Examples of objects and lists that apps and jobs have, by the name of the field. Lists have one element.
const EXAMPLES: &[(&str, &str)] = &[
    ("args", r#"["serve"]"#),
    ("devices", r#"{"fpga": 1}"#),
    ("docker", r#"{"image": "nginx:1.27"}"#),
    ("env", r#"{"MODE": "fast"}"#),
    ("files", r#"[{"source": "app.conf", "target": "conf/app.conf"}]"#),
    ("labels", r#"{"team": "shop"}"#),
    ("networks", r#"[{"mode": "container/bridge"}]"#),
    ("parameters", r#"[{"key": "shm-size", "value": "1g"}]"#),
    ("portDefinitions", r#"[{"port": 0}]"#),
    ("restart", r#"{"policy": "ON_FAILURE"}"#),
    ("secrets", r#"{"password": {"source": "db/password"}}"#),
    ("volumes", r#"[{"containerPath": "/data", "hostPath": "/srv/data", "mode": "RW"}]"#),
];
const APP_EXAMPLES: &[(&str, &str)] = &[
    ("dependencyConditions", r#"{"/db": "READY"}"#),
    (
        "pinnedImages",
        r#"{"nginx": "@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"}"#,
    ),
    ("acceptedResourceRoles", r#"["*"]"#),
    ("argv", r#"["/bin/check", "-q"]"#),
    ("backupExclude", r#"["cache"]"#),
    ("primaryCheck", r#"{"path": "/primary"}"#),
    ("schedule", r#"{"cron": "30 4 * * *", "timezone": "Europe/Berlin"}"#),
    ("hooks", r#"{"postStart": [{"args": ["./warm-up"]}]}"#),
    ("secretFiles", r#"{"/run/secrets/key": {"mode": "0400"}}"#),
    ("postStart", r#"[{"args": ["./warm-up"]}]"#),
    ("preStop", r#"[{"args": ["./flush"]}]"#),
    ("autoscale", r#"{"min": 2, "max": 10, "cpuPercent": 70}"#),
    ("constraints", r#"[["hostname", "UNIQUE"]]"#),
    ("container", r#"{"docker": {"image": "nginx:1.27"}}"#),
    ("dependencies", r#"["/shop/db"]"#),
    ("external", r#"{"name": "db", "provider": "dvdi", "options": {"dvdi/driver": "rexray"}}"#),
    ("failover", r#"{"leaseSeconds": 20, "maxAgeSeconds": 300}"#),
    ("mirror", r#"{"everySeconds": 60}"#),
    ("fetch", r#"[{"uri": "https://example.com/site.tar.gz"}]"#),
    ("healthChecks", r#"[{"path": "/"}]"#),
    ("httpStatusCodesForReady", "[200]"),
    ("ipcInfo", r#"{"mode": "PRIVATE"}"#),
    ("linuxInfo", r#"{"ipcInfo": {"mode": "PRIVATE"}}"#),
    ("options", r#"{"dvdi/driver": "rexray"}"#),
    ("persistent", r#"{"size": 100}"#),
    ("portMappings", r#"[{"containerPort": 80, "hostPort": 8000}]"#),
    ("pullConfig", r#"{"secret": "registry"}"#),
    ("readinessChecks", r#"[{"path": "/ready"}]"#),
    ("routes", r#"[{"host": "shop.example.com"}]"#),
    ("allow", r#"["10.0.0.0/8"]"#),
    ("rateLimit", r#"{"requests": 100}"#),
    ("basicAuth", r#"{"secret": "shop/USERS"}"#),
    ("forwardAuth", r#"{"url": "http://login:4180/"}"#),
    ("copyHeaders", r#"["Remote-User"]"#),
    ("requestHeaders", r#"{"X-Stage": "test"}"#),
    ("responseHeaders", r#"{"X-Frame-Options": "DENY"}"#),
    ("resourceLimits", r#"{"mem": 512}"#),
    ("seccomp", r#"{"profileName": "default"}"#),
    ("sharedVolumes", r#"[{"name": "data", "target": "/data"}]"#),
    ("unreachableStrategy", r#"{"inactiveAfterSeconds": 60, "expungeAfterSeconds": 120}"#),
    ("upgradeStrategy", r#"{"minimumHealthCapacity": 0.5, "maximumOverCapacity": 0.5}"#),
];
const JOB_EXAMPLES: &[(&str, &str)] = &[
    ("array", r#"{"indexes": "0-299"}"#),
    ("checkpoint", r#"{"path": "ckpt"}"#),
    ("results", r#"{"paths": ["out"]}"#),
    ("artifacts", r#"[{"uri": "https://example.com/site.tar.gz"}]"#),
    ("constraints", r#"[{"attribute": "rack", "operator": "IS", "value": "a"}]"#),
    ("dependencies", r#"[{"id": "prod.import"}]"#),
    ("image", r#"{"id": "nginx:1.27"}"#),
    ("initContainers", r#"[{"name": "fetch", "exec": {"command": {"shell": "./download"}}}]"#),
    ("notice", r#"{"signal": "SIGUSR1"}"#),
    ("placement", r#"{"constraints": [{"attribute": "rack", "operator": "IS", "value": "a"}]}"#),
    ("roles", r#"[{"name": "worker", "instances": 2}]"#),
    ("run", r#"{"cmd": "date", "cpus": 0.1, "mem": 32, "disk": 0}"#),
    ("schedules", r#"[{"id": "daily", "cron": "0 3 * * *"}]"#),
    ("sidecars", r#"[{"name": "upload", "exec": {"command": {"shell": "./upload"}}}]"#),
    ("ucr", r#"{"image": {"id": "nginx:1.27"}}"#),
];

/// Returns an error in words, with the `path` of its field. An error that has words already stays as it is.
pub fn in_words(path: &str, error: &str) -> String {
    // Apps write an element of a list as `volumes(0)`, jobs as `volumes/0`.
    let steps = path.split(['/', '(']).map(|step| step.trim_end_matches(')'));
    let steps: Vec<&str> = steps.filter(|step| !step.is_empty()).collect();
    let known = || {
        let is_amount = steps.last().is_some_and(|name| AMOUNTS.contains(name));
        // An executor has higher minima.
        if error == "error.min" && is_amount && !steps.contains(&"executorResources") {
            return Some("cannot be negative; use 0 or more".to_owned());
        }
        if steps.ends_with(&["healthCheck", "timeoutSeconds"]) && error.starts_with("got 20, ") {
            return Some(format!(
                "{error}; 20 is the default, so set `timeoutSeconds` to less than `intervalSeconds`"
            ));
        }
        if error == "contained in the container endpoints" {
            return Some("has to be the `name` of one of this container's `endpoints`".to_owned());
        }
        let (_, words) = CODES.iter().find(|(code, _)| *code == error)?;
        let is_bound = ["error.min", "error.max"].contains(&error);
        let name = steps.iter().rfind(|step| !is_number(step)).copied().unwrap_or_default();
        let bounds = BOUNDS
            .iter()
            .find(|(names, _)| names.contains(&name))
            .map(|(_, bounds)| format!("has to be {bounds}"));
        let expected = is_bound.then(|| bounds.or_else(|| APP.expectation(&steps))).flatten();
        Some(expected.map_or_else(|| (*words).to_owned(), |expected| format!("{words}; it {expected}")))
    };
    let unknown = unknown_fields(&steps, error);
    let is_sentence = unknown.is_some();
    let words = unknown.or_else(|| wrong_value(&steps, error)).or_else(known);
    let words = words.or_else(|| missing_field(&steps, error)).unwrap_or_else(|| error.to_owned());
    match path {
        "" if is_sentence => words,
        "" => format!("the job {words}"),
        "/" => words,
        _ => format!("{path}: {words}"),
    }
}

/// Says what a field holds if its value has another type, is none of the possible texts, or is missing in an app.
fn wrong_value(steps: &[&str], error: &str) -> Option<String> {
    if error.contains("' is undefined on object: ") {
        // The error quotes the whole object, with its variables.
        let expected = APP.expectation(steps).map(|expected| format!(", and {expected}"));
        return Some(format!("is missing{}", expected.unwrap_or_default()));
    }
    let is_of_app = error.starts_with("error.expected.") || error == "error.unknown.enum.literal";
    let is_of_job = error.starts_with("Wrong type. Expected ")
        || ["Instance is invalid enum value.", "Instance does not match any schema."].contains(&error);
    if is_of_app {
        APP.expectation(steps)
    } else if is_of_job {
        JOB.expectation(steps)
    } else {
        None
    }
}

/// Says which field an object of a job lacks.
fn missing_field(steps: &[&str], error: &str) -> Option<String> {
    let name = error.strip_prefix("Property ")?.strip_suffix(" missing.")?;
    let field: Vec<&str> = steps.iter().copied().chain([name]).collect();
    Some(format!("lacks `{name}`, which {}", JOB.expectation(&field)?))
}

/// Says which fields an object of a job does not have, and where they belong.
fn unknown_fields(steps: &[&str], error: &str) -> Option<String> {
    let names = error.strip_prefix("Additional properties are not allowed, but found properties ")?;
    let names = names.split('\'').skip(1).step_by(2).take(FIELDS_NAMED_MAX);
    let object = if steps.is_empty() { Some(&JOB.schema) } else { JOB.field(steps) };
    let fields = object.and_then(|object| object["properties"].as_object()).into_iter();
    let fields: Vec<&str> = fields.flat_map(|fields| fields.keys().map(String::as_str)).collect();
    let place = match steps.iter().rev().find(|step| !is_number(step)) {
        Some(step) => format!("`{step}`"),
        None => "a job".to_owned(),
    };
    let words = names.map(|name| {
        let advice = match (JOB.owner_of(name), most_similar(name, &fields)) {
            (Some(owner), _) if owner.is_empty() => "; write it beside `run`".to_owned(),
            (Some(owner), _) => format!("; write it into `{owner}`"),
            (None, Some(meant)) => format!(" (did you mean `{meant}`?)"),
            (None, None) => String::new(),
        };
        format!("`{name}` is not a field of {place}{advice}")
    });
    Some(words.collect::<Vec<_>>().join("; "))
}

impl KnownFields {
    /// Says what a field holds, with an example; `None` if there is no such field.
    fn expectation(&self, steps: &[&str]) -> Option<String> {
        let field = self.field(steps)?;
        if let Some(choices) = field["enum"].as_array() {
            let choices: Vec<String> = choices.iter().map(|choice| format!("`{choice}`")).collect();
            return Some(format!("has to be {}", choices.join(" or ")));
        }
        let types = field["type"].as_array().map_or(slice::from_ref(&field["type"]), Vec::as_slice);
        let types: Vec<&str> = types.iter().filter_map(Value::as_str).collect();
        let has = |names: [&str; 2]| types.iter().any(|name| names.contains(name));
        let example = match has(["array", "object"]) {
            true => self.example(steps).map(str::to_owned),
            false => field.get("default").map(Value::to_string),
        };
        let example = example.map_or_else(String::new, |example| format!(", such as `{example}`"));
        // The unit of a number is in its description.
        let meaning = field["description"].as_str().filter(|_| has(["integer", "number"]));
        let meaning = meaning.map_or_else(String::new, |text| format!(" ({})", first_sentence(text)));
        let types: Vec<&str> = types.into_iter().map(type_in_words).collect();
        Some(format!("has to be {}{example}{meaning}", types.join(" or ")))
    }

    /// Returns the schema of a field. The first steps may lead to the app: through groups, or by its id.
    fn field(&self, steps: &[&str]) -> Option<&Value> {
        let from =
            |first: usize| steps[first..].iter().try_fold(&self.schema, |place, step| inside(place, step));
        (0..steps.len()).find_map(from)
    }

    /// Returns the example of an object or a list, or of its element if the last steps are numbers.
    fn example(&self, steps: &[&str]) -> Option<&'static str> {
        let depth = steps.iter().rev().take_while(|step| is_number(step)).count();
        let name = steps.iter().nth_back(depth)?;
        let (_, example) = self.examples.iter().chain(EXAMPLES).find(|(field, _)| field == name)?;
        example.get(depth..example.len().saturating_sub(depth))
    }

    /// Returns the path of the object that has a field of this name, the nearest to the top.
    fn owner_of(&self, name: &str) -> Option<String> {
        let mut objects = VecDeque::from([(String::new(), &self.schema)]);
        while let Some((path, object)) = objects.pop_front() {
            let Some(fields) = object["properties"].as_object() else { continue };
            if fields.contains_key(name) {
                return Some(path);
            }
            let separator = if path.is_empty() { "" } else { "." };
            objects
                .extend(fields.iter().map(|(field, schema)| (format!("{path}{separator}{field}"), schema)));
        }
        None
    }
}

/// Whether a step of a path is the number of an element.
fn is_number(step: &str) -> bool {
    step.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns the schema of a field of an object, or of the elements of a list.
fn inside<'s>(place: &'s Value, step: &str) -> Option<&'s Value> {
    let named = place["properties"].get(step).or_else(|| place.get("additionalProperties"));
    named.or_else(|| place.get("items"))
}

/// Returns what a person writes for a value of this type of JSON.
fn type_in_words(name: &str) -> &'static str {
    match name {
        "array" => "a list",
        "boolean" => "`true` or `false` without quotes",
        "integer" => "a whole number without quotes",
        "number" => "a number without quotes",
        "string" => "a text",
        _ => "an object",
    }
}

fn first_sentence(text: &str) -> &str {
    let text = text.trim_start_matches("Required. ");
    text.split(". ").next().unwrap_or_default().trim_end_matches('.')
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::app::fields::FIELDS;
    use crate::validation::features::Features;
    use crate::validation::field::Field;
    use crate::validation::field::FieldKind::Object;

    #[test]
    fn errors_say_what_their_field_holds() {
        for (path, error, expected) in [
            ("/env", "error.expected.jsobject", r#"/env: has to be an object, such as `{"MODE": "fast"}`"#),
            (
                "/mem",
                "error.expected.jsnumber",
                "/mem: has to be a number without quotes, such as `128` (Memory that is reserved for each task, in MiB)",
            ),
            (
                "/shop/web/container/portMappings(0)",
                "error.expected.jsobject",
                r#"/shop/web/container/portMappings(0): has to be an object, such as `{"containerPort": 80, "hostPort": 8000}`"#,
            ),
            (
                "/apps(1)/container/volumes(0)/mode",
                "error.unknown.enum.literal",
                r#"/apps(1)/container/volumes(0)/mode: has to be `"RO"` or `"RW"`"#,
            ),
            ("/env/A", "error.expected.jsobject", "/env/A: has to be a text or an object"),
            (
                "/container/docker/image",
                "'image' is undefined on object: {}",
                "/container/docker/image: is missing, and has to be a text",
            ),
            ("/cpus", "error.min", "/cpus: cannot be negative; use 0 or more"),
            ("/instances", "error.min", "/instances: cannot be negative; use 0 or more"),
            ("/backoffFactor", "error.min", "/backoffFactor: is too small; it has to be at least 1"),
            (
                "/containers(0)/healthCheck/timeoutSeconds",
                "got 20, expected less than 2",
                "/containers(0)/healthCheck/timeoutSeconds: got 20, expected less than 2; 20 is the default, so set `timeoutSeconds` to less than `intervalSeconds`",
            ),
            (
                "/containers(0)/healthCheck/tcp/endpoint",
                "contained in the container endpoints",
                "/containers(0)/healthCheck/tcp/endpoint: has to be the `name` of one of this container's `endpoints`",
            ),
            ("/", "error.expected.jsarray", "has to be a list"),
            ("/id", "must not be root", "/id: must not be root"),
            (
                "/run/env",
                "Wrong type. Expected object, was array.",
                r#"/run/env: has to be an object, such as `{"MODE": "fast"}`"#,
            ),
            (
                "/run/restart/policy",
                "Instance is invalid enum value.",
                r#"/run/restart/policy: has to be `"NEVER"` or `"ON_FAILURE"`"#,
            ),
            ("/schedules/0", "Property cron missing.", "/schedules/0: lacks `cron`, which has to be a text"),
            (
                "",
                "Property run missing.",
                r#"the job lacks `run`, which has to be an object, such as `{"cmd": "date", "cpus": 0.1, "mem": 32, "disk": 0}`"#,
            ),
            (
                "",
                "Additional properties are not allowed, but found properties 'cmd' and 'none'.",
                "`cmd` is not a field of a job; write it into `run`; `none` is not a field of a job",
            ),
            (
                "/run",
                "Additional properties are not allowed, but found properties 'schedules'.",
                "/run: `schedules` is not a field of `run`; write it beside `run`",
            ),
            (
                "/run",
                "Additional properties are not allowed, but found properties 'cmnd'.",
                "/run: `cmnd` is not a field of `run` (did you mean `cmd`?)",
            ),
        ] {
            assert_eq!(in_words(path, error), expected);
        }
    }

    /// Returns the texts of all errors of a refused document.
    fn errors(refused: Option<crate::Violations>) -> String {
        let list = refused.map(|violations| violations.list).unwrap_or_default();
        list.into_iter().map(|violation| violation.message).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn each_object_and_list_of_an_app_has_an_example_that_the_parser_accepts() {
        let has_effect = |meaning: &str| {
            !["Deprecated", "without an effect", "Set by the masters"]
                .iter()
                .any(|text| meaning.contains(text))
        };
        for Field(path, kind, meaning) in FIELDS {
            let is_whole = matches!(kind, Object) || path.ends_with("[]") || *path == "unreachableStrategy";
            if !is_whole || !has_effect(meaning) || path.starts_with("check.") {
                continue;
            }
            let steps: Vec<&str> = path.split('.').map(|step| step.trim_end_matches("[]")).collect();
            let example = APP.example(&steps).unwrap_or_else(|| panic!("{path} has no example"));
            let example: Value = serde_json::from_str(example).unwrap();
            assert_eq!(example.is_array(), path.ends_with("[]"), "{path}");
            let (last, outer) = path.rsplit_once('.').map_or((*path, ""), |(outer, last)| (last, outer));
            let mut document = json!({ last.trim_end_matches("[]"): example });
            for step in outer.rsplit('.').filter(|step| !step.is_empty()) {
                let inner = if step.ends_with("[]") { json!([document]) } else { document };
                document = json!({ step.trim_end_matches("[]"): inner });
            }
            document["id"] = "/a".into();
            let found = errors(app::create(&document, &Features::default()).err());
            assert!(!found.contains("error."), "{path}: {found}");
        }
    }

    #[test]
    fn each_object_and_list_of_a_job_has_an_example_that_the_parser_accepts() {
        let run = json!({"cmd": "date", "cpus": 0.1, "mem": 32, "disk": 0});
        let is_whole = |field: &Value| field["type"] == "object" || field["type"] == "array";
        for place in ["", "run"] {
            let object = if place.is_empty() { &JOB.schema } else { &JOB.schema["properties"][place] };
            for (name, _) in
                object["properties"].as_object().unwrap().iter().filter(|(_, field)| is_whole(field))
            {
                let example =
                    JOB.example(&[name.as_str()]).unwrap_or_else(|| panic!("{name} has no example"));
                let example: Value = serde_json::from_str(example).unwrap();
                let mut document = json!({"id": "a", "run": run});
                let target = if place.is_empty() { &mut document } else { &mut document[place] };
                target[name.as_str()] = example;
                let found = errors(job::create(&document).err());
                assert!(!found.contains("Wrong type") && !found.contains("Instance "), "{name}: {found}");
                assert!(!found.contains("Property "), "{name}: {found}");
            }
        }
    }
}
