//! What a valid document says without the effect that its author probably expects. Marathon accepts it silently.

use serde_json::Value;

use super::context::AppRoles;
use super::model::{App, ContainerType, DockerParameter, HostPort, NetworkMode};
use super::raw::RawApp;
use super::{normalize, read, update};
use crate::limits::{HEALTH_CHECKS_MAX, VOLUMES_MAX};
use crate::validation::features::Features;
use crate::validation::violation::Violation;

/// Returns the fields of a definition or update that do something else than they seem to, with what to write instead.
/// `current` is the app that the document updates, if there is one.
pub(super) fn misleading_fields<'a>(
    document: &Value,
    current: impl FnOnce() -> Option<&'a App>,
) -> Vec<Violation> {
    if read::pod::is_pod_document(document) {
        return container_port_without_network(document)
            .into_iter()
            .chain(process_in_network(document))
            .collect();
    }
    let container = &document["container"];
    let has_port_number = elements(&document["healthChecks"]).iter().any(|check| !check["port"].is_null());
    let has_user = !document["user"].is_null();
    let may_mislead = has_port_number || has_user;
    if container.is_null() && !may_mislead {
        return Vec::new();
    }
    let mut found = lost_data(document);
    // Most documents with a container name a network and ports for it, and need not be read once more.
    let has_network = elements(&document["networks"]).iter().any(|network| network["mode"] != "host");
    if has_network && container["portMappings"].is_array() && !may_mislead {
        return found;
    }
    let Some(app) = unchecked_definition(document, current()) else { return found };
    let without_effect = if app.is_host_mode() { mappings_without_effect(document) } else { Vec::new() };
    found.extend(match without_effect.is_empty() {
        true => misleading_ports(&app),
        false => without_effect,
    });
    found.extend(user_of_container(&app));
    found
}

/// Like [`misleading_fields`], for the definition that an app has. It has no fields without an effect any more.
pub(super) fn misleading_parts(app: &App) -> Vec<Violation> {
    let document = serde_json::to_value(app).unwrap_or_default();
    let mut found = lost_data(&document);
    found.extend(misleading_ports(app));
    found.extend(user_of_container(app));
    found
}

/// Returns the first `containerPort` of a pod that names no network, and so has that of its machine.
fn container_port_without_network(pod: &Value) -> Option<Violation> {
    let message = "has no effect, since the pod uses the network of its machine; for this port add \"networks\": \
                   [{\"mode\": \"container/bridge\"}] to the pod";
    let containers = elements(&pod["containers"]).iter().filter(|_| elements(&pod["networks"]).is_empty());
    containers.enumerate().find_map(|(n, container)| {
        let m = elements(&container["endpoints"]).iter().position(|it| !it["containerPort"].is_null())?;
        Some(Violation::new(format!("/containers({n})/endpoints({m})/containerPort"), message))
    })
}

/// Returns the first container without an image in a pod with a network of its own, which only Docker can join.
fn process_in_network(pod: &Value) -> Option<Violation> {
    let message = "has no \"image\", which a bridge or container network needs, so no instance will start: add one, or leave \
                   out \"networks\"";
    let is_host =
        |network: &Value| network["mode"].as_str().is_some_and(|it| it.eq_ignore_ascii_case("host"));
    if elements(&pod["networks"]).iter().all(is_host) {
        return None;
    }
    ["initContainers", "containers", "sidecars"].into_iter().find_map(|list| {
        let n = elements(&pod[list]).iter().position(|container| container["image"].is_null())?;
        Some(Violation::new(format!("/{list}({n})"), message))
    })
}

/// Returns `user` if it has no effect in the container of the app.
fn user_of_container(app: &App) -> Option<Violation> {
    let container = app.container.as_ref().filter(|container| container.kind == ContainerType::Docker)?;
    user_without_effect("/user", app.user.as_deref()?, &container.docker.as_ref()?.parameters)
}

/// Returns the field at `path`, which names the `user` of an app or a job with a `DOCKER` container, unless the container has a user
/// in its `parameters`. As under Mesos, the container has the user of its image, whereas Docker Compose gives it this one.
pub(crate) fn user_without_effect(
    path: &str,
    user: &str,
    parameters: &[DockerParameter],
) -> Option<Violation> {
    let message = "does not change the user in the container, which is that of the image and often root; for that add \
                   \"parameters\": [{\"key\": \"user\", \"value\": ...}] to \"docker\"";
    let has_own_user = parameters.iter().any(|parameter| parameter.key == "user");
    (!has_own_user && !matches!(user, "root" | "0")).then(|| Violation::new(path, message))
}

/// Says how a document gets Docker's bridge. The masters reject `networks` beside `container.docker.network`, and the bridge
/// beside the ports of the machine.
fn way_to_bridge(document: &Value) -> String {
    let change = if !document["container"]["docker"]["network"].is_null() {
        r#"set "network": "BRIDGE" in "docker""#
    } else if document["networks"].is_null() {
        r#"add "networks": [{"mode": "container/bridge"}] to the app"#
    } else {
        r#"replace the app's network with "networks": [{"mode": "container/bridge"}]"#
    };
    change.to_owned() + &leaving_out(document, &["portDefinitions", "ports"])
}

/// Names those of these fields that a document has, because they would contradict the advice.
fn leaving_out(document: &Value, fields: &[&str]) -> String {
    let present = fields.iter().filter(|field| !document[**field].is_null());
    let present: Vec<String> = present.map(|field| format!("\"{field}\"")).collect();
    if present.is_empty() { String::new() } else { format!(" (leave out {})", present.join(", ")) }
}

/// Returns the ports of the container that a document publishes although the app uses the network of its machine.
fn mappings_without_effect(document: &Value) -> Vec<Violation> {
    let container = &document["container"];
    let (bridge, without_ports) = (way_to_bridge(document), leaving_out(document, &["ports"]));
    let places = [("/container", container), ("/container/docker", &container["docker"])];
    let with_ports = places.into_iter().filter(|(_, place)| !elements(&place["portMappings"]).is_empty());
    let without_effect = with_ports.map(|(path, place)| {
        let mapping = &place["portMappings"][0];
        let ports = [&mapping["hostPort"], &mapping["containerPort"]];
        let port = ports.into_iter().filter_map(Value::as_u64).find(|port| *port > 0).unwrap_or(80);
        let message = format!(
            "has no effect, since the app uses the network of its machine; for these ports {bridge}, or in their place, for a \
             port of the machine, set \"portDefinitions\": [{{\"port\": {port}}}] and \"requirePorts\": true{without_ports}"
        );
        Violation::new(format!("{path}/portMappings"), message)
    });
    without_effect.collect()
}

/// Returns the parts of a definition that lead to ports where its program probably does not listen.
fn misleading_ports(app: &App) -> Vec<Violation> {
    let is_bridged = app.networks.iter().any(|network| network.mode == NetworkMode::Bridge);
    let mut found = if is_bridged { checks_of_other_ports(app) } else { Vec::new() };
    let message = if is_bridged {
        "publishes no port, so other tasks reach its program only if that listens on $PORT0. To publish another port of the \
         container, such as 80, add \"portMappings\": [{\"containerPort\": 80}] to \"container\". If it needs no port, add \
         \"portMappings\": [] there".to_owned()
    } else {
        "uses the network of its machine, so its program has to listen on $PORT0. For other ports, or none, see /docs/networking"
            .to_owned()
    };
    if (is_bridged || app.is_host_mode()) && app.has_image_with_unused_port() {
        found.push(Violation::new("/container", message));
    }
    found
}

/// Returns the port numbers in health checks of an app behind Docker's bridge that the app does not have on its machine. People write
/// the port of the container there.
fn checks_of_other_ports(app: &App) -> Vec<Violation> {
    let ports = app.ports();
    // Each check is compared with each port, and the document is not validated yet.
    let checks = app.health_checks.iter().take(HEALTH_CHECKS_MAX).enumerate();
    let checks = checks.filter(|(_, check)| check.is_external());
    let numbers = checks.filter_map(|(n, check)| Some((n, check.port?)));
    let others = numbers.filter(|(_, number)| ports.iter().all(|port| port.host != HostPort::Fixed(*number)));
    let named = others.map(|(n, number)| {
        let index = ports.iter().position(|port| port.container_port == Some(number));
        let mapping = match index {
            Some(_) => String::new(),
            None => format!("add {{\"containerPort\": {number}}} to the end of \"portMappings\" and "),
        };
        let index = index.unwrap_or(ports.len());
        let message = format!(
            "names a port of the machine that the app does not have, so another program may answer there. For a port of the \
             container {mapping}write \"portIndex\": {index} in its place, which counts \"portMappings\" from 0"
        );
        Violation::new(format!("/healthChecks({n})/port"), message)
    });
    named.collect()
}

/// Returns what a document makes of the `current` definition, or of none. Only its shape is checked; `None` if that is wrong.
pub(super) fn unchecked_definition(document: &Value, current: Option<&App>) -> Option<App> {
    let features = Features::default();
    let is_pod = read::pod::is_pod_document(document);
    let parsed = if is_pod { read::pod::document(document, Some("/pod")) } else { read::update(document) };
    let mut raw = parsed.ok()?;
    normalize::translate(&mut raw, &features).ok()?;
    let mut raw = match current.filter(|_| !is_pod) {
        Some(current) => update::merge(current, raw),
        // The id in the document may be missing, or relative to a group. Nothing here depends on it.
        None => RawApp { id: Some("/app".to_owned()), ..raw },
    };
    normalize::complete(&mut raw, &features, &AppRoles::of("", &features, current));
    normalize::finish(raw).ok()
}

/// Returns the volumes of an app that only seem to keep its data, each with what to write instead.
pub fn volumes_in_sandbox(app: &App) -> Vec<Violation> {
    let has_volumes = app.container.as_ref().is_some_and(|container| !container.volumes.is_empty());
    if has_volumes { lost_data(&serde_json::json!({"container": app.container})) } else { Vec::new() }
}

/// Returns the volumes whose data goes with each task: those at a relative path of the sandbox, unless a persistent volume
/// is there.
fn lost_data(document: &Value) -> Vec<Violation> {
    let volumes = elements(&document["container"]["volumes"]);
    let volumes = &volumes[..volumes.len().min(VOLUMES_MAX)];
    let first_part = |path: &str| {
        let path = path.trim_start_matches("./");
        path.split('/').next().unwrap_or_default().to_owned()
    };
    let mut stays = Vec::new();
    for volume in volumes.iter().filter(|volume| volume["persistent"].is_object()) {
        stays.extend(volume["containerPath"].as_str().map(first_part));
    }
    let mut found = Vec::new();
    for (n, volume) in volumes.iter().enumerate() {
        let path = volume["hostPath"].as_str().unwrap_or_default();
        let name = first_part(path);
        if path.starts_with('/') || name.is_empty() || volume["mode"] != "RW" || stays.contains(&name) {
            continue;
        }
        let without =
            leaving_out(document, &["upgradeStrategy", "unreachableStrategy", "acceptedResourceRoles"]);
        let message = format!(
            "is in the sandbox of the task, so its data is gone after each update; for a directory of the machine write its \
             whole path, and for data that stays add the volume {{\"containerPath\": \"{name}\", \"mode\": \"RW\", \
             \"persistent\": {{\"size\": 100}}}}{without}. Only a new app can get it: if this one exists, copy data that you need, \
             remove it, and deploy it again"
        );
        found.push(Violation::new(format!("/container/volumes({n})/hostPath"), message));
    }
    found
}

fn elements(value: &Value) -> &[Value] {
    value.as_array().map_or(&[][..], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn paths(document: &Value, current: Option<&App>) -> Vec<String> {
        misleading_fields(document, || current).into_iter().map(|field| field.path).collect()
    }

    /// Returns the document of an app with an image and these fields.
    fn document_with(fields: &Value) -> Value {
        let mut document = json!({"id": "/web", "container": {"docker": {"image": "x"}}});
        document.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        document
    }

    fn app_with(fields: &Value) -> App {
        crate::app::create(&document_with(fields), &Features::default()).unwrap()
    }

    #[test]
    fn a_writable_directory_of_the_sandbox_is_named_unless_a_persistent_volume_is_there() {
        let document = |host_path: &str, mode: &str| {
            let volume = json!({"hostPath": host_path, "containerPath": "/data", "mode": mode});
            json!({"container": {"volumes": [volume]}})
        };
        for path in ["dbdata", "./dbdata"] {
            let found = misleading_fields(&document(path, "RW"), || None);
            assert_eq!(found[0].path, "/container/volumes(0)/hostPath");
            for part in ["its whole path", "\"containerPath\": \"dbdata\"", "Only a new app can get it"] {
                assert!(found[0].message.contains(part), "{found:?}");
            }
        }
        assert_eq!(paths(&document("/srv/data", "RW"), None), [""; 0]);
        assert_eq!(paths(&document("fetched.json", "RO"), None), [""; 0]);
        let mut stays = document("dbdata/main", "RW");
        let persistent = json!({"containerPath": "dbdata", "mode": "RW", "persistent": {"size": 100}});
        stays["container"]["volumes"].as_array_mut().unwrap().push(persistent);
        assert_eq!(paths(&stays, None), [""; 0]);
    }

    #[test]
    fn a_process_in_a_pod_with_its_own_network_is_named() {
        let (docker, process) = (json!({"name": "a", "image": {"id": "x"}}), json!({"name": "b"}));
        for (mode, init, second, expected) in [
            ("container/bridge", &docker, &process, &["/containers(1)"][..]),
            ("container", &process, &docker, &["/initContainers(0)"]),
            ("container/bridge", &docker, &docker, &[]),
            ("host", &process, &process, &[]),
        ] {
            let pod = json!({"networks": [{"mode": mode}], "initContainers": [init], "containers": [docker, second]});
            assert_eq!(paths(&pod, None), expected, "{pod}");
        }
    }

    #[test]
    fn port_mappings_without_a_network_are_named() {
        let mut document =
            json!({"container": {"portMappings": [{"containerPort": 80, "hostPort": 21_090}]}});
        assert_eq!(paths(&document, None), ["/container/portMappings"]);
        let message = &misleading_fields(&document, || None)[0].message;
        assert!(message.contains("\"portDefinitions\": [{\"port\": 21090}]"), "{message}");
        let networks = json!([{"mode": "container/bridge"}]);
        let current = app_with(&json!({"networks": networks}));
        assert_eq!(paths(&document, Some(&current)), [""; 0], "an update keeps the network");
        document["networks"] = networks;
        assert_eq!(paths(&document, None), [""; 0]);
    }

    #[test]
    fn advice_about_the_bridge_fits_the_way_a_document_names_its_network() {
        let docker = |network: &str| json!({"image": "x", "network": network});
        let mappings = json!([{"containerPort": 80}]);
        let container = json!({"docker": docker("HOST"), "portMappings": mappings});
        let found = misleading_fields(&json!({"id": "/web", "container": container}), || None);
        let message = &found[0].message;
        assert!(message.contains(r#"set "network": "BRIDGE""#) && !message.contains("networks"), "{message}");
        let followed =
            json!({"id": "/web", "container": {"docker": docker("BRIDGE"), "portMappings": mappings}});
        crate::app::create_from_update(&followed, &Features::default()).unwrap();
        assert_eq!(paths(&followed, None), [""; 0]);

        let container = json!({"docker": {"image": "x"}, "portMappings": mappings});
        let found = misleading_fields(&json!({"container": container, "ports": [80]}), || None);
        assert_eq!(found[0].message.matches(r#"(leave out "ports")"#).count(), 2, "{found:?}");
    }

    #[test]
    fn an_app_that_was_created_with_a_warning_keeps_it() {
        let ports = json!([{"containerPort": 80}]);
        let mut fields = json!({"container": {"docker": {"image": "x"}, "portMappings": ports}});
        assert_eq!(misleading_parts(&app_with(&fields))[0].path, "/container");
        fields["networks"] = json!([{"mode": "container/bridge"}]);
        assert_eq!(misleading_parts(&app_with(&fields)), []);
    }

    #[test]
    fn a_health_check_of_a_port_that_the_app_does_not_have_on_its_machine_is_named() {
        let mappings = json!([{"containerPort": 81, "hostPort": 8081}, {"containerPort": 80}]);
        let container = json!({"docker": {"image": "x"}, "portMappings": mappings});
        let (bridge, own) = (json!({"mode": "container/bridge"}), json!({"mode": "container", "name": "n"}));
        for (network, protocol, port, is_named) in [
            (&bridge, "HTTP", 80, true),
            (&bridge, "TCP", 8081, false),
            (&bridge, "MESOS_HTTP", 80, false),
            (&own, "HTTP", 80, false),
        ] {
            let checks = json!([{"protocol": protocol, "port": port}]);
            let document = json!({"networks": [network], "container": container, "healthChecks": checks});
            let found = misleading_fields(&document, || None);
            let messages: Vec<&str> = found.iter().map(|field| field.message.as_str()).collect();
            assert_eq!(messages.len(), usize::from(is_named), "{protocol} {port}: {messages:?}");
            assert!(messages.iter().all(|message| message.contains("\"portIndex\": 1")), "{messages:?}");
        }
        let current = app_with(&json!({"networks": [bridge], "container": container}));
        let update = json!({"healthChecks": [{"port": 80}]});
        assert_eq!(paths(&update, Some(&current)), ["/healthChecks(0)/port"]);
    }

    #[test]
    fn an_image_behind_the_bridge_is_named_unless_the_document_mentions_ports() {
        let document = |container: Value, cmd: &str| {
            let networks = json!([{"mode": "container/bridge"}]);
            json!({"id": "/web", "cmd": cmd, "networks": networks, "container": container})
        };
        let image = json!({"docker": {"image": "x"}});
        assert_eq!(paths(&document(image.clone(), "serve"), None), ["/container"]);
        assert_eq!(paths(&document(image, "serve $PORT0"), None), [""; 0]);
        for ports in [json!([]), json!([{"containerPort": 80}])] {
            let container = json!({"docker": {"image": "x"}, "portMappings": ports});
            assert_eq!(paths(&document(container, "serve"), None), [""; 0]);
        }
    }

    #[test]
    fn an_image_in_the_network_of_the_machine_is_named_unless_the_document_mentions_ports() {
        for fields in [
            json!({}),
            json!({"networks": [{"mode": "host"}]}),
            json!({"cmd": "serve 80", "env": {"A": "b"}}),
            json!({"healthChecks": [{"protocol": "TCP", "port": 80}]}),
        ] {
            assert_eq!(paths(&document_with(&fields), None), ["/container"], "{fields}");
        }
        let uses_port = json!({"cmd": "serve $PORT0"});
        for fields in [
            json!({"networks": [{"mode": "container", "name": "n"}]}),
            json!({"portDefinitions": []}),
            json!({"portDefinitions": [{"name": "http"}]}),
            json!({"ports": [8080]}),
            uses_port.clone(),
            json!({"args": ["--port", "$PORT"]}),
            json!({"env": {"LISTEN": "0.0.0.0:$PORT0"}}),
            json!({"healthChecks": [{"path": "/"}]}),
        ] {
            assert_eq!(paths(&document_with(&fields), None), [""; 0], "{fields}");
        }
        let current = app_with(&uses_port);
        assert_eq!(paths(&document_with(&json!({})), Some(&current)), [""; 0], "an update keeps the command");
        assert_eq!(paths(&json!({"instances": 2}), None), [""; 0]);
    }

    #[test]
    fn the_user_of_an_app_is_named_if_its_container_has_that_of_the_image() {
        let parameters = json!([{"key": "user", "value": "1000"}]);
        for (user, mut container, expected) in [
            ("1000", json!({"docker": {"image": "x"}}), &["/user"][..]),
            ("root", json!({"docker": {"image": "x"}}), &[]),
            ("1000", json!({"docker": {"image": "x", "parameters": parameters}}), &[]),
            ("1000", json!({"type": "MESOS", "docker": {"image": "x"}}), &[]),
        ] {
            container["portMappings"] = json!([{"containerPort": 80}]);
            let fields =
                json!({"user": user, "container": container, "networks": [{"mode": "container/bridge"}]});
            assert_eq!(paths(&fields, None), expected, "{fields}");
            assert_eq!(misleading_parts(&app_with(&fields)).len(), expected.len(), "{fields}");
        }
        let (update, current) = (json!({"user": "1000"}), app_with(&json!({"portDefinitions": []})));
        assert_eq!(paths(&update, Some(&current)), ["/user"], "an update keeps the container");
        assert_eq!(paths(&json!({"cmd": "id", "user": "1000"}), None), [""; 0]);
    }
}
