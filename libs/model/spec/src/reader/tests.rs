//! Tests of the reader, from bytes to JSON.

use serde_json::{Value, json};

use super::*;
use crate::limits::JSON_DEPTH_MAX;
use crate::validation::features::Features;

const APP_JSON: &str = r#"// The shop.
{
  "id": "/shop/web", /* inline */
  "cmd": "echo 'a # b' // True", # as in a shell
  "cpus": "0.5",
  "mem": "512M",
  "instances": 3.0,
  "requirePorts": True,
  "env": {"CITY": "Köln",},
}
"#;
const APP_YAML: &str = "# The shop.
id: /shop/web
cmd: \"echo 'a # b' // True\"
cpus: 500m
mem: 0.5G  # was 256M
instances: '3'
requirePorts: Yes
env:
  CITY: Köln
";
const JOB_YAML: &str = "id: 007
run:
  cmd: true
  cpus: 1
  mem: 2Gi
  disk: 0
  restart: {policy: ON_FAILURE, attempts: 3.0}
  maxRunSeconds: 2h
  volumes:
    - {containerPath: 2024, mode: RW, persistent: {size: 1G}}
schedules:
  - {id: nightly, cron: 0 3 * * *, enabled: off}
";

fn read(bytes: &[u8], file: &str) -> Result<Value, SourceError> {
    to_json(&parse(&decode(bytes)?, file)?)
}

fn value(text: &str) -> Value {
    read(text.as_bytes(), "-").unwrap_or_else(|error| panic!("{error}: {text}"))
}

fn error(text: &str) -> String {
    read(text.as_bytes(), "-").expect_err(text).to_string()
}

/// Returns a text as editors and shells save it.
fn saved_forms(text: &str) -> Vec<Vec<u8>> {
    let marked = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    vec![
        text.into(),
        text.trim_end().into(),
        text.replace('\n', "\r").into(),
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        marked.into(),
    ]
}

#[test]
fn a_definition_means_the_same_in_each_syntax_and_encoding() {
    let app = json!({"id": "/shop/web", "cmd": "echo 'a # b' // True", "cpus": 0.5, "mem": 512, "instances": 3,
        "requirePorts": true, "env": {"CITY": "Köln"}});
    crate::app::create(&app, &Features::default()).unwrap();
    let volume = json!({"containerPath": "2024", "mode": "RW", "persistent": {"size": 1024}});
    let run = json!({"cmd": "true", "cpus": 1, "mem": 2048, "disk": 0, "maxRunSeconds": 7200, "volumes": [volume],
        "restart": {"policy": "ON_FAILURE", "attempts": 3}});
    let job = json!({"id": "007", "run": run, "schedules": [{"id": "nightly", "cron": "0 3 * * *", "enabled": false}]});
    let job_json = job.to_string().replace("\"attempts\":3", "\"attempts\":3.0");
    for (text, file, expected) in [
        (APP_JSON, "a.json", &app),
        (APP_YAML, "a.YML", &app),
        (JOB_YAML, "j.yaml", &job),
        (job_json.as_str(), "j.json", &job),
    ] {
        for bytes in saved_forms(text) {
            assert_eq!(read(&bytes, file).as_ref(), Ok(expected), "{bytes:?}");
            assert_eq!(read(&bytes, "-").as_ref(), Ok(expected), "{bytes:?}");
        }
    }
}

#[test]
fn strict_json_is_read_unchanged() {
    let text = r#"{"id": "/a", "cmd": "a\tb\u00e9\ud83d\ude00\/", "cpus": 0.1, "mem": 32.0, "disk": 1e3, "user": null,
        "env": {"mem": "2G", "A": 1}, "labels": {"x-a": "yes"}, "other": [true, "1", 18446744073709551615]}"#;
    assert_eq!(value(text), text.parse::<Value>().unwrap());
}

#[test]
fn plain_yaml_stays_text_where_its_field_is_a_string() {
    let text = "{id: g, enforceRole: yes, apps: [{id: 007, env: {V: 1.10, X: no, mem: 2G, T: 12:30}, args: [-p, 080],
        constraints: [[rack, MAX_PER, 2]], resourceLimits: {cpus: unlimited, mem: 1g},
        container: {docker: {image: 1e3, portMappings: [{containerPort: '80', name: 1}]}}}]}";
    let docker = json!({"image": "1e3", "portMappings": [{"containerPort": 80, "name": "1"}]});
    let app = json!({"id": "007", "env": {"V": "1.10", "X": "no", "mem": "2G", "T": "12:30"}, "args": ["-p", "080"],
        "constraints": [["rack", "MAX_PER", "2"]], "resourceLimits": {"cpus": "unlimited", "mem": 1024},
        "container": {"docker": docker}});
    assert_eq!(value(text), json!({"id": "g", "enforceRole": true, "apps": [app]}));
}

#[test]
fn sizes_are_converted_to_the_unit_of_their_field() {
    for (size, mebibytes) in [("512", 512), ("512m", 512), ("1.5 GiB", 1536), ("2GB", 2048), ("1048576b", 1)]
    {
        assert_eq!(value(&format!("mem: {size}"))["mem"], mebibytes, "{size}");
    }
    let external = |size: &str| format!("container: {{volumes: [{{external: {{size: {size}}}}}]}}");
    for (size, gibibytes) in [("2", 2), ("2048M", 2), ("1T", 1024)] {
        assert_eq!(
            value(&external(size))["container"]["volumes"][0]["external"]["size"],
            gibibytes,
            "{size}"
        );
    }
    assert!(error(&external("512M")).contains("a whole number of GiB"));
}

#[test]
fn anchors_merge_keys_and_several_documents_are_resolved() {
    let text = "---
id: /a
x-small: &small {cpus: 0.1, mem: 32}
x-large: &large {mem: 1G, disk: 5}
cpus: 2
<<: [*small, *large]
env: &env {A: 1}
labels: *env
---
- id: /b
---
";
    let first = json!({"id": "/a", "cpus": 2, "mem": 32, "disk": 5, "env": {"A": "1"}, "labels": {"A": "1"}});
    assert_eq!(value(text), json!([first, {"id": "/b"}]));
    assert!(parse(text, "-").unwrap().check_unique_keys().is_ok());
}

#[test]
fn an_error_names_the_line_and_the_key() {
    for (text, line, cause) in [
        ("{\n\"id\": \"/a\"\n\"cmd\": \"x\"}", 2, "expected comma in column 11 (near the key \"id\")"),
        (
            "{\"id\": \"/a\",\n\"cmd\": \"one\ntwo\"}",
            2,
            "line break: close its quotes, or write \\n (near the key \"cmd\")",
        ),
        ("{\"id\": “/a”}", 1, "typographic quotes"),
        ("id: /a\nmem: 2 gigs\n", 2, "\"mem\" is `2 gigs`"),
        ("id: /a\nmem: 1,5G\n", 2, "\"mem\" is `1,5G`"),
        ("id: /a\ncmd: echo a: b\n", 2, "quote a value that contains \": \" (near the key \"cmd\")"),
        ("id: /a\ncmd: ! test -f x\n", 2, "quote a value that begins with !"),
        ("id: /a\nmem: {{ mem }}\n", 2, "fill in the template"),
        ("id: /a\nenv: &a {A: *a}\n", 2, "contains it"),
        ("id:\u{a0}/a\ncmd: x\n", 2, "no-break spaces"),
        ("id: /a\n<<: 3\n", 2, "takes a map"),
        ("id: /a\n\0mem: 3\n", 2, "save the file as UTF-8"),
    ] {
        let found = error(text);
        assert!(found.starts_with(&format!("line {line}: ")) && found.contains(cause), "{text}: {found}");
    }
    let latin1 = read(b"id: /a\ncmd: K\xf6ln\n", "-").unwrap_err();
    assert!(latin1.line == 2 && latin1.message.contains("save the file as UTF-8"), "{latin1}");
}

#[test]
fn aliases_and_nesting_are_bounded() {
    let mut laughs = "a0: &a0 [x, x]\n".to_owned();
    let mut deep = "a0: &a0 x\n".to_owned();
    for n in 1..200 {
        laughs += &format!("a{n}: &a{n} [*a{0}, *a{0}]\n", n - 1);
        deep += &format!("a{n}: &a{n} [*a{}]\n", n - 1);
    }
    assert!(error(&laughs).contains("the aliases expand to more than"));
    let nested = |depth: usize| "[".repeat(depth) + &"]".repeat(depth);
    assert!(value(&nested(JSON_DEPTH_MAX)).is_array());
    for text in [deep, nested(JSON_DEPTH_MAX + 1), "- ".repeat(10_000)] {
        assert!(error(&text).contains("levels deep"), "{}", error(&text));
    }
    for file in ["a.json", "a.yaml"] {
        assert!(parse(&nested(10_000), file).is_err());
    }
}

#[test]
fn a_repeated_key_is_an_error_unless_it_is_a_comment() {
    for text in ["{\"env\": {\"A\": \"1\",\n\"A\": \"2\"}}", "env: {A: 1,\n  A: 2}"] {
        let error = parse(text, "-").unwrap().check_unique_keys().unwrap_err();
        assert!(error.line == 2 && error.to_string().contains("\"A\" is written more than once"), "{error}");
    }
    let comments = r#"{"//": "a", "//": "b", "_comment": "c", "_comment": "d"}"#;
    assert!(parse(comments, "-").unwrap().check_unique_keys().is_ok());
}

#[test]
fn paths_of_the_masters_lead_to_lines() {
    let group = "id: /shop\napps:\n  - id: db\n    mem: 1\n  - id: web\n    container:\n      volumes:\n        - mode: x\n";
    for (text, path, line) in [
        (APP_JSON, "/mem", Some(6)),
        (APP_JSON, "/shop/web/env/CITY", Some(9)),
        (APP_JSON, "/disk", None),
        (group, "/apps(0)/mem", Some(4)),
        (group, "/shop/apps(1)/container/volumes(0)/mode", Some(8)),
        (group, "/shop/web/container/docker", Some(6)),
        (JOB_YAML, "/schedules/0/cron", Some(12)),
        (JOB_YAML, "/container/volumes(0)/hostPath", Some(10)),
    ] {
        assert_eq!(parse(text, "-").unwrap().line_of(path), line, "{path}");
    }
    assert_eq!(parse(group, "-").unwrap().line_of_definition("/shop/web"), Some(5));
}
