//! The rules of the file format, each as Compose 5.5.1 applies it.

use std::fs;

use serde_json::json;

use super::*;
use crate::limits::NESTING_MAX;

/// Reads a project in `/shop`. `text` is `compose.yaml`, and each line `--- NAME` begins another file.
fn read_with(text: &str, options: Options) -> ComposeResult<Project> {
    let text = format!("compose.yaml\n{text}");
    let file = |part: &str| {
        let (name, content) = part.split_once('\n').unwrap();
        (paths::cleaned(&Path::new("/shop").join(name)), content.as_bytes().to_vec())
    };
    let options = Options { directory: "/shop".into(), ..options };
    load_from_memory(&options, &text.split("\n--- ").map(file).collect(), 4 << 20)
}

fn shell(variables: &[(&str, &str)]) -> Options {
    let environment = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    Options { environment: environment.collect(), ..Options::default() }
}

fn read(text: &str) -> Project {
    read_with(text, shell(&[("HOME", "/home/ann"), ("SET", "shell"), ("EMPTY", "")])).unwrap()
}

fn refusal(text: &str) -> String {
    read_with(text, Options::default()).unwrap_err().0
}

fn with_keys(keys: &str) -> String {
    format!("services:\n  web: {{image: nginx, {keys}}}\n")
}

fn web(text: &str) -> Value {
    read(text).config["services"]["web"].take()
}

/// What becomes of one key of a service.
fn written_out(key: &str, value: &str) -> Value {
    web(&with_keys(&format!("{key}: {value}")))[key].take()
}

fn service_names(project: &Project) -> Vec<&str> {
    project.config["services"].as_object().unwrap().keys().map(String::as_str).collect()
}

#[test]
fn a_small_project_gets_its_defaults_and_loses_what_it_does_not_use() {
    let project =
        read("version: '3'\nservices: {web: {image: nginx, x-routes: [$SET]}}\nvolumes: {unused: }");
    let web = json!({"command": null, "entrypoint": null, "image": "nginx", "networks": {"default": null}});
    let networks = json!({"default": {"name": "shop_default", "ipam": {}}});
    assert_eq!(project.config, json!({"name": "shop", "networks": networks, "services": {"web": web}}));
    assert_eq!(project.extensions["web"]["x-routes"], json!(["shell"]));
    assert!(project.warnings.is_empty());
}

#[test]
fn variables_are_replaced() {
    for (written, expected) in [
        ("$SET ${SET}x $$SET $1 $", "shell shellx $SET $1 $"),
        ("${EMPTY:-a}|${EMPTY-a}|${UNSET-a}", "a||a"),
        ("${EMPTY:+a}|${EMPTY+a}|${UNSET+a}", "|a|"),
        ("${UNSET:-${ALSO:-${SET}}}!", "shell!"),
        ("${SET:-${UNSET:?never read}}${EMPTY?}", "shell"),
        ("${UNSET:-{{.Name}}}", "{{.Name}}"),
        ("$COMPOSE_PROJECT_NAME", "shop"),
    ] {
        assert_eq!(written_out("user", &format!("'{written}'")), expected, "{written}");
    }
    assert_eq!(written_out("privileged", "'${UNSET:-true}'"), true);
    assert_eq!(written_out("labels", "{$SET: a}"), json!({"$SET": "a"}));
    assert_eq!(written_out("labels", "[$SET=a]"), json!({"shell": "a"}));
    assert_eq!(
        read(&with_keys("user: a$UNSET$UNSET")).warnings,
        ["compose.yaml:2: services.web.user: the variable UNSET is not set, so it is empty"]
    );
}

#[test]
fn the_shell_beats_dot_env_and_environment_beats_env_file() {
    let keys = "user: $SET-$DOT, env_file: [a.env, b.env, {path: no.env, required: false}], \
                environment: [OWN=own, GONE, SET]";
    let files = "--- .env\nSET=dot\nDOT=dot\n--- a.env\nOWN=a\nGONE=a\nA=a\nB=a\n--- b.env\nB=$A$DOT";
    let web = web(&(with_keys(keys) + files));
    assert_eq!(web["user"], "shell-dot");
    assert_eq!(
        web["environment"],
        json!({"A": "a", "B": "adot", "GONE": null, "OWN": "own", "SET": "shell"})
    );

    let options = Options { env_files: vec!["other".into()], ..Options::default() };
    let project = read_with(&(with_keys("user: $A$B") + "--- .env\nA=1\n--- other\nB=2"), options).unwrap();
    assert_eq!(project.config["services"]["web"]["user"], "2");
}

#[test]
fn env_files_have_quotes_comments_and_a_raw_format() {
    let files = "--- a\n# note\nexport A=1 # note\nB: 2#3\nC = \"x\\n\\$A $A\"\nD='$A\\n'\nE=\"one\ntwo\"\nSET\nUNSET\n\
                 --- raw\nR=\"$A\" # kept";
    assert_eq!(
        web(&(with_keys("env_file: [a, {path: raw, format: raw}]") + files))["environment"],
        json!({"A": "1", "B": "2#3", "C": "x\n$A 1", "D": "$A\\n", "E": "one\ntwo", "R": "\"$A\" # kept", "SET": "shell"})
    );
}

#[test]
fn scalars_are_typed_as_by_the_parser_of_compose() {
    assert_eq!(
        written_out("environment", "{A: yes, B: 22:22, C: 010, D: 1.10, E: True, F: !!str 010, G: 1_000}"),
        json!({"A": "yes", "B": "22:22", "C": "8", "D": "1.1", "E": "true", "F": "010", "G": "1000"})
    );
}

#[test]
fn a_merge_key_is_shallow_and_its_first_source_wins() {
    let web = web("x-a: &a {image: a, labels: {a: 1}}\nx-b: &b {image: b, user: b}\n\
                   services: {web: {<<: [*a, *b], labels: {own: 1}}}");
    assert_eq!(
        (&web["image"], &web["user"], &web["labels"]),
        (&json!("a"), &json!("b"), &json!({"own": "1"}))
    );
}

#[test]
fn brackets_and_quotes_may_be_indented_less_than_yaml_demands() {
    let web = web("services:\n  web:\n    image: a\n    command: [\n    one,\n  ]\n    user: \"a\n    b\"\n");
    assert_eq!((&web["command"], &web["user"]), (&json!(["one"]), &json!("a b")));
}

#[test]
fn ports_are_written_out() {
    let ports = written_out(
        "ports",
        "[80, 80, '[::1]:53:54/udp', '70-71:90-91', '1-9:2', {target: 3, published: 4}]",
    );
    let brief = |port: &Value| ["host_ip", "published", "target", "protocol"].map(|key| port[key].clone());
    assert_eq!(
        json!(ports.as_array().unwrap().iter().map(brief).collect::<Vec<_>>()),
        json!([
            [null, null, 80, "tcp"],
            ["::1", "53", 54, "udp"],
            [null, "70", 90, "tcp"],
            [null, "71", 91, "tcp"],
            [null, "1-9", 2, "tcp"],
            [null, "4", 3, "tcp"],
        ])
    );
}

#[test]
fn mounts_are_written_out_and_relative_ones_remembered() {
    let mounts = "volumes: ['../conf:/a/:ro,z', '~/b:/b', '/srv:/c', 'data:/d:nocopy', /e]";
    let project = read(&(with_keys(mounts) + "volumes: {data: }"));
    assert_eq!(
        project.config["services"]["web"]["volumes"],
        json!([
            {"type": "bind", "source": "/conf", "target": "/a", "read_only": true, "bind": {"selinux": "z"}},
            {"type": "bind", "source": "/home/ann/b", "target": "/b", "bind": {}},
            {"type": "bind", "source": "/srv", "target": "/c", "bind": {}},
            {"type": "volume", "source": "data", "target": "/d", "volume": {"nocopy": true}},
            {"type": "volume", "target": "/e", "volume": {}},
        ])
    );
    assert_eq!(project.config["volumes"], json!({"data": {"name": "shop_data"}}));
    assert_eq!(project.relative_sources, [PathBuf::from("/conf")].into());
}

#[test]
fn other_short_forms_are_written_out() {
    for (key, written, expected) in [
        ("build", "app", json!({"context": "/shop/app", "dockerfile": "Dockerfile"})),
        ("command", r#"'a "b c" d\ e'"#, json!(["a", "b c", "d e"])),
        ("entrypoint", "''", json!([])),
        (
            "healthcheck",
            "{test: a b, interval: 90s}",
            json!({"test": ["CMD-SHELL", "a b"], "interval": "1m30s"}),
        ),
        ("mem_limit", "1.5k", json!("1536")),
        ("dns", "192.0.2.1", json!(["192.0.2.1"])),
        ("extra_hosts", "['b:192.0.2.1', 'a=[::1]']", json!(["a=::1", "b=192.0.2.1"])),
        ("devices", "[/dev/a]", json!([{"source": "/dev/a", "target": "/dev/a", "permissions": "rwm"}])),
        (
            "develop",
            "{watch: [{path: a, action: rebuild}]}",
            json!({"watch": [{"path": "/shop/a", "action": "rebuild", "exec": {"command": null}}]}),
        ),
    ] {
        assert_eq!(written_out(key, written), expected, "{key}");
    }
}

#[test]
fn a_command_ends_at_an_operator_with_a_warning() {
    let project = read(&with_keys("command: migrate && serve"));
    assert_eq!(project.config["services"]["web"]["command"], json!(["migrate"]));
    assert!(project.warnings[0].contains("services.web.command: the command ends at the first &"));
}

#[test]
fn links_and_shared_namespaces_imply_dependencies() {
    let others = "  a: {image: a}\n  b: {image: b}\n  c: {image: c}";
    let web = web(&(with_keys("links: ['a:x'], network_mode: 'service:b', volumes_from: ['c:ro']") + others));
    let restarting = json!({"condition": "service_started", "restart": true, "required": true});
    let plain = json!({"condition": "service_started", "required": true});
    assert_eq!(web["depends_on"], json!({"a": restarting, "b": restarting, "c": plain}));
}

const OVERRIDDEN: &str = "services:
  web: {image: a, command: [a], ports: [1], volumes: ['/a:/x'], environment: [A=1, B=1], user: a, dns: [a]}
  gone: {image: a}
--- compose.override.yaml
services:
  web: {command: [b], ports: [2], volumes: ['/b:/x'], environment: {B: 2}, user: !reset null, dns: !override [b]}
  gone: !reset null";

#[test]
fn an_override_file_is_merged() {
    let project = read(OVERRIDDEN);
    let web = &project.config["services"]["web"];
    assert_eq!(service_names(&project), ["web"]);
    assert_eq!((&web["command"], &web["dns"], web.get("user")), (&json!(["b"]), &json!(["b"]), None));
    assert_eq!(web["environment"], json!({"A": "1", "B": "2"}));
    assert_eq!((&web["ports"][0]["target"], &web["ports"][1]["target"]), (&json!(1), &json!(2)));
    assert_eq!(web["volumes"], json!([{"type": "bind", "source": "/b", "target": "/x", "bind": {}}]));
    assert_eq!(project.locate(&["services", "web", "image"]).unwrap(), "compose.yaml:2");
    assert_eq!(project.locate(&["services", "web", "ports", "1"]).unwrap(), "compose.override.yaml:2");
    assert_eq!(project.locate(&["services", "web", "user"]), None);
}

#[test]
fn named_files_disable_the_override_file_and_paths_start_at_the_first() {
    let options = Options { files: vec!["compose.yaml".into()], ..Options::default() };
    assert_eq!(service_names(&read_with(OVERRIDDEN, options).unwrap()), ["gone", "web"]);
    let files = "--- .env\nCOMPOSE_FILE=compose.yaml:sub/b.yaml\n--- sub/b.yaml\nservices: {web: {build: .}}";
    assert_eq!(web(&(with_keys("") + files))["build"]["context"], "/shop");
}

#[test]
fn extends_resolves_paths_in_the_file_of_the_base() {
    let web = web("services:
  web: {extends: middle, environment: [C=3]}
  middle: {extends: {file: sub/base.yaml, service: base}, environment: [B=2]}
--- sub/base.yaml
services: {base: {build: ., environment: [A=1, B=1]}}");
    assert_eq!(web["build"]["context"], "/shop/sub");
    assert_eq!(web["environment"], json!({"A": "1", "B": "2", "C": "3"}));
}

#[test]
fn an_included_project_has_its_own_directory_and_variables() {
    let project = read(
        "include: [sub/db.yaml]\nservices: {web: {image: a$OWN, depends_on: [db]}}
--- sub/.env\nOWN=own\nSET=own
--- sub/db.yaml\nservices: {db: {image: $OWN-$SET, build: .}}",
    );
    let services = &project.config["services"];
    assert_eq!((&services["web"]["image"], &services["db"]["image"]), (&json!("a"), &json!("own-shell")));
    assert_eq!(services["db"]["build"]["context"], "/shop/sub");
}

#[test]
fn profiles_come_from_the_flag_or_else_the_variable() {
    let text = with_keys("") + "  a: {image: a, profiles: [one]}\n  b: {image: b, profiles: [two]}";
    let disabled = |flags: &[&str], variable| {
        let profiles = flags.iter().map(|flag| (*flag).to_owned()).collect();
        read_with(&text, Options { profiles, ..shell(&[("COMPOSE_PROFILES", variable)]) }).unwrap().disabled
    };
    assert_eq!(disabled(&[], ""), ["a", "b"]);
    assert_eq!(disabled(&[], "one,other"), ["b"]);
    assert_eq!(disabled(&["two"], "one"), ["a"]);
    assert!(disabled(&["*"], "").is_empty());
    assert!(read(&with_keys("profiles: ['', one]")).disabled.is_empty());
}

#[test]
fn the_name_comes_from_the_flag_the_variable_the_file_or_the_directory() {
    let text = with_keys("") + "name: My.App";
    let variable = shell(&[("COMPOSE_PROJECT_NAME", "variable")]);
    let flag = |name: &str| Options { project_name: Some(name.to_owned()), ..variable.clone() };
    assert_eq!(read_with(&text, flag("flag")).unwrap().name, "flag");
    assert_eq!(read_with(&text, variable.clone()).unwrap().name, "variable");
    assert_eq!((read(&text).name, read(&with_keys("")).name), ("myapp".to_owned(), "shop".to_owned()));
    assert!(read_with(&text, flag("A b")).unwrap_err().0.contains("is not a project name"));
}

#[test]
fn a_mistake_in_a_service_is_named_with_file_line_and_key() {
    for (keys, expected) in [
        ("enviroment: []", "enviroment: unknown key; did you mean \"environment\"?"),
        ("user: 1000", "user: expected a string, found a number; put it in quotes"),
        ("user: '${A:?set it}'", "user: the variable A needs a value: set it"),
        ("environment: {A: 'pass${word'}", "environment.A: \"${...\" cannot be interpolated"),
        ("user: '${A/x/y}'", "user: \"${A/x/y}\" cannot be interpolated"),
        ("ports: [80, 70000]", "ports[1]: \"70000\" is not a port"),
        ("ports: ", "ports: the key has no value"),
        ("mem_limit: much", "mem_limit: expected a size"),
        ("command: 'a \"b'", "command: the command cannot be split into words"),
        (
            "volumes: ['data/x:/x']",
            "volumes[0]: \"data/x\" is not defined in the top-level volumes; a relative",
        ),
        ("networks: [back]", "networks[0]: \"back\" is not defined in the top-level networks"),
        ("secrets: [key]", "secrets[0]: \"key\" is not defined in the top-level secrets"),
        ("depends_on: [wbe]", "depends_on[0]: there is no service \"wbe\"; did you mean \"web\"?"),
        ("depends_on: [web]", "depends_on[0]: the services depend on each other: web -> web"),
        ("extends: web", "extends: the services extend each other: web -> web"),
        ("env_file: no.env", "env_file: cannot read no.env: there is no such file"),
        ("healthcheck: {test: [curl]}", "healthcheck.test: the list has to begin with CMD"),
        ("container_name: one, scale: 2", "container_name: several replicas cannot have one name"),
    ] {
        let message = refusal(&with_keys(keys));
        assert!(message.starts_with(&format!("compose.yaml:2: services.web.{expected}")), "{message}");
    }
}

#[test]
fn other_mistakes_are_named_with_their_places() {
    for (text, expected) in [
        ("# nothing", "compose.yaml is empty"),
        (
            "web: {image: a}",
            "compose.yaml:1: web: unknown key; a service belongs directly under the key services",
        ),
        ("services:\n  web: {user: a}", "compose.yaml:2: services.web: a service needs an image or a build"),
        ("services:\n  a: {}\n  a: {}", "compose.yaml:3: services: the key \"a\" is already in line 2"),
        ("services:\n\tweb: {}", "indent with spaces, not tabs"),
        (
            "services: {}\n--- .env\nA=1\nB=\"x",
            ".env:2: B: the quote at the start of the value is not closed",
        ),
        ("include: [a]\n--- a\ninclude: [compose.yaml]", "a:1: include[0]: compose.yaml includes itself"),
        ("services: {a: {image: a, depends_on: [b]}, b: {image: b, profiles: [p]}}", "add --profile p"),
    ] {
        assert!(refusal(text).contains(expected), "{}", refusal(text));
    }
}

#[test]
fn input_is_bounded() {
    let aliases: String = (0..28).map(|n| format!("x-{}: &a{0} [*a{n}, *a{n}]\n", n + 1)).collect();
    let variables = "A=$A$A\n".repeat(60);
    let ranges: String = (1..99).map(|n| format!("'192.0.2.{n}::1-65535',")).collect();
    for text in [
        format!("x-0: &a0 a\n{aliases}"),
        format!("services: {{}}\n--- .env\nA=a\n{variables}"),
        with_keys(&format!("ports: [{ranges}]")),
    ] {
        assert!(refusal(&text).contains("expands to more than 4 MiB"), "{}", refusal(&text));
    }
    let deep = 2 * NESTING_MAX;
    for value in ["[".repeat(deep) + &"]".repeat(deep), "${A:-".repeat(deep) + &"}".repeat(deep)] {
        assert!(refusal(&format!("x-a: {value}")).contains("nested more than 32 deep"));
    }
    assert!(refusal(&"#".repeat(FILE_BYTES_MAX + 1)).contains("1 MiB"));
}

#[test]
fn no_cut_or_stray_character_makes_the_reader_panic_or_lose_the_place() {
    let text = "x-é: &a {user: \"é\n b\"}\nservices:\n  web:\n    <<: *a\n    image: ${A:-é}\n    ports: [\n  1-2:3-4]\n    \
                volumes: ['./é:/é:ro']\n    command: a 'é'\n    shm_size: 1k\n    stop_grace_period: 1m\n";
    read(text);
    for (offset, _) in text.char_indices().skip(1) {
        let (before, after) = text.split_at(offset);
        let strays = "é\t\n\"'[{$:#\\".chars().map(|stray| format!("{before}{stray}{after}"));
        for changed in strays.chain([before.to_owned()]) {
            if let Err(error) = read_with(&changed, Options::default()) {
                assert!(error.0.starts_with("compose.yaml"), "{changed}: {error}");
            }
        }
    }
}

#[test]
fn a_printed_project_reads_as_the_same_project() {
    let values =
        r#"{A: "$$a", B: "yes", C: "010", D: "a: b #c", E: " a\nb\n\n", F: "", G: "\t<é>", H: null}"#;
    let project = read(&with_keys(&format!("environment: {values}, ports: ['22:22'], command: []")));
    assert!(project.to_json().contains(r#""A": "$$a""#));
    assert!(project.to_yaml().starts_with("name: shop\nservices:\n  web:\n"));
    assert_eq!(read(&project.to_yaml()).config, project.config);
    assert_eq!(read(&project.to_json()).config, project.config);
}

#[test]
fn files_are_found_above_the_directory_and_read_as_windows_saves_them() {
    let root = tempfile::tempdir().unwrap();
    let options = Options { directory: root.path().join("sub"), ..Options::default() };
    fs::create_dir(&options.directory).unwrap();
    let text = "\u{feff}name: shop\r\nservices:\r\n  web:\r\n    image: $IMAGE\r\n";
    let encodings: [fn(&str) -> Vec<u8>; 2] =
        [|text| text.into(), |text| text.encode_utf16().flat_map(u16::to_le_bytes).collect()];
    for encode in encodings {
        fs::write(root.path().join("docker-compose.yml"), encode(text)).unwrap();
        fs::write(root.path().join(".env"), encode("\u{feff}IMAGE=café\r\n")).unwrap();
        let project = load(&options).unwrap();
        assert_eq!(project.config["services"]["web"]["image"], "café");
        assert_eq!(project.directory, root.path());
        assert_eq!(project_name(&options).unwrap(), "shop");
    }
}

#[test]
fn a_compose_file_is_told_from_a_definition() {
    let root = tempfile::tempdir().unwrap();
    for (name, text, expected) in [
        ("stack.yml", "services: {}", true),
        ("broken.yml", "services:\n  a: [", true),
        ("compose.yaml", "", true),
        ("app.yml", "id: /web\ncmd: serve", false),
        ("app.json", r#"{"id": "/web", "services": []}"#, false),
    ] {
        fs::write(root.path().join(name), text).unwrap();
        assert_eq!(is_compose_file(&root.path().join(name)), expected, "{name}");
    }
}
