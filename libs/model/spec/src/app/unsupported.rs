//! Warns of parts of an app or a job that the cluster accepts and does not honour: labels and names of DC/OS, features of
//! Mesos, and resources that are probably not what their author meant. Messages never quote a value, which may be a secret.

use serde_json::Value;

use super::cluster_network::{ALIASES_LABEL, SERVICE_DOMAIN, SERVICE_LABEL_PREFIX, ServiceLabel};
use crate::validation::violation::{Violation, shortened};

/// Number of warnings for one definition.
const WARNINGS_MAX: usize = 8;
/// Docker starts no container with less memory, in MiB.
const MEM_MIN: f64 = 6.0;

/// Prefixes of labels that parts of DC/OS read, with their warnings.
const LABELS: [(&str, &str); 2] = [
    (
        "edgelb.",
        "has no effect: there is no Edge-LB. The built-in load balancer serves the \"routes\" of an app",
    ),
    ("DCOS_SERVICE_", "has no effect: there is no Admin Router that serves the app under /service"),
];
const NO_MESOS: &str =
    "refers to a Mesos master, which this cluster does not have: Mesos frameworks do not run here";
const NO_ZOOKEEPER: &str =
    "refers to the ZooKeeper of DC/OS, which this cluster does not have: run one as an app";
/// Addresses and paths that exist only in DC/OS, with their warnings.
const ADDRESSES: [(&str, &str); 7] = [
    (
        ".thisdcos.directory",
        "has a name in thisdcos.directory that does not resolve here: only those in marathon.l4lb.thisdcos.directory do. Use the \
         DNS name and port of that app, which `clusterctl status APP` shows",
    ),
    ("leader.mesos:5050", NO_MESOS),
    ("master.mesos:5050", NO_MESOS),
    ("leader.mesos:2181", NO_ZOOKEEPER),
    ("master.mesos:2181", NO_ZOOKEEPER),
    (".zk:2181", NO_ZOOKEEPER),
    ("/opt/mesosphere", "refers to /opt/mesosphere, which only the machines of DC/OS have"),
];

/// Returns the warnings for the JSON of an app or a job. Each is given once, for the first field that it applies to.
pub(crate) fn unsupported_fields(definition: &Value) -> Vec<Violation> {
    let mut found = Vec::new();
    visit(definition, &mut Vec::new(), &mut found);
    found
}

/// A key on the way to a value, and the index if the key holds a list.
struct VisitedKey<'v> {
    key: &'v str,
    index: Option<usize>,
}

fn visit<'v>(value: &'v Value, path: &mut Vec<VisitedKey<'v>>, found: &mut Vec<Violation>) {
    let key = |back: usize| path.iter().nth_back(back).map_or("", |step| step.key);
    let misplaced = (path.len() == 2 && key(1) == "labels").then(|| misplaced_label(key(0))).flatten();
    if let Some(message) = misplaced.or_else(|| warning(key(1), key(0), value))
        && found.len() < WARNINGS_MAX
        && found.iter().all(|known| known.message != message)
    {
        // Jobs write the index of an element as a key.
        let is_job = path.first().is_some_and(|first| matches!(first.key, "run" | "roles"));
        let steps = path.iter().map(|VisitedKey { key, index }| match index {
            Some(index) if is_job => format!("/{}/{index}", shortened(key)),
            Some(index) => format!("/{}({index})", shortened(key)),
            None => format!("/{}", shortened(key)),
        });
        found.push(Violation::new(steps.collect::<String>(), message));
    }
    // No known field is deeper, and paths become headers of the response.
    if path.len() >= 5 {
        return;
    }
    for (key, value) in value.as_object().into_iter().flatten() {
        let elements = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        for (index, element) in elements.iter().enumerate() {
            path.push(VisitedKey { key, index: value.is_array().then_some(index) });
            visit(element, path, found);
            path.pop();
        }
    }
}

/// Returns the warning for a label of the app itself that belongs to one of its parts.
fn misplaced_label(key: &str) -> Option<&'static str> {
    match key {
        ALIASES_LABEL => Some("has no effect here: put it in the \"labels\" of the entry in \"networks\""),
        _ => key
            .starts_with(SERVICE_LABEL_PREFIX)
            .then_some("has no effect here: put it in the \"labels\" of a port"),
    }
}

/// Returns the warning for the value of `key` in the object `parent`, which is empty at the top.
fn warning(parent: &str, key: &str, value: &Value) -> Option<&'static str> {
    let text = value.as_str().unwrap_or_default();
    let is_below = |limit: f64| value.as_f64().is_some_and(|number| number > 0.0 && number < limit);
    let label = LABELS.iter().find(|(prefix, _)| parent == "labels" && key.starts_with(prefix));
    Some(match (parent, key) {
        ("", "cpus") if value.is_null() => {
            "is null, which is the same as leaving it out: by default a task reserves 1 CPU"
        }
        ("", "mem") if value.is_null() => {
            "is null, which is the same as leaving it out: by default a task gets 128 MiB"
        }
        ("", "instances") if value.is_null() => {
            "is null, which is the same as leaving it out: a new app gets 1 instance"
        }
        ("" | "resources", "mem") if is_below(MEM_MIN) => {
            "is in MiB, and few programs start with less than 6 MiB: for 0.5 GiB write 512"
        }
        ("" | "run" | "roles" | "resources", "disk") if is_below(1.0) => {
            "is in MiB, so this is less than 1 MiB: for 0.5 GiB write 512"
        }
        ("", "check") if value.is_object() => "is never run: use \"healthChecks\" or \"readinessChecks\"",
        ("containers", "check") if value.is_object() => "is never run: use \"healthCheck\"",
        ("", "containers")
            if value["resources"].is_object() && value["exec"].is_null() && value["image"].is_null() =>
        {
            "has neither \"exec\" nor \"image\", so no instance will start"
        }
        ("", "executor") if !matches!(text, "" | "//cmd") => {
            "names a custom executor, which is not supported, so no task will start: leave it out"
        }
        ("docker" | "image", "pullConfig") if value.is_object() => {
            "has no effect: agents pull images with the logins of their own Docker configuration"
        }
        ("persistent", "type") if ["path", "mount"].iter().any(|kind| text.eq_ignore_ascii_case(kind)) => {
            "is not supported, so no task will start: leave out \"type\", \"maxSize\", \"profileName\" and \"constraints\""
        }
        ("external", "provider") if text == "csi" => {
            "is not supported, so no task will start: only \"dvdi\" is"
        }
        ("fetch" | "artifacts", "uri") | ("", "uris") if has_other_scheme(text) => {
            "cannot be fetched, so no task will start: use https://, http:// or a path on the agent"
        }
        ("labels", _) if key.starts_with(SERVICE_LABEL_PREFIX) && ServiceLabel::parse(text).is_none() => {
            "has no effect: a service address needs a name and a port, such as /db:5432. An IP address is not a name"
        }
        // Every address has one of these, and most values are no text at all.
        _ if !text.contains(['.', '/']) => label?.1,
        _ => {
            let rest = || text.split(SERVICE_DOMAIN);
            label
                .or_else(|| {
                    ADDRESSES
                        .iter()
                        .find(|(address, _)| text.contains(address) && rest().any(|it| it.contains(address)))
                })?
                .1
        }
    })
}

fn has_other_scheme(uri: &str) -> bool {
    let is_known =
        |scheme: &str| ["http", "https", "file"].iter().any(|known| scheme.eq_ignore_ascii_case(known));
    uri.split_once("://").is_some_and(|(scheme, _)| !is_known(scheme))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_part_that_the_cluster_does_not_honour_gets_one_warning() {
        let vip = json!([{"port": 0}, {"labels": {"VIP_0": "10.0.0.1:80", "VIP_1": "/db:1"}}]);
        let autoip = "db.marathon.autoip.dcos.thisdcos.directory:5432";
        for (definition, path, cause) in [
            (json!({"cpus": null}), "/cpus", "1 CPU"),
            (json!({"mem": 0.5}), "/mem", "write 512"),
            (json!({"portDefinitions": vip}), "/portDefinitions(1)/labels/VIP_0", "a name and a port"),
            (
                json!({"container": {"docker": {"portMappings": vip}}}),
                "/container/docker/portMappings(1)/labels/VIP_0",
                "a name and a port",
            ),
            (
                json!({"labels": {"edgelb.expose": "a", "edgelb.template": "b"}}),
                "/labels/edgelb.expose",
                "load balancer",
            ),
            (json!({"labels": {"VIP_0": "/db:1"}}), "/labels/VIP_0", "of a port"),
            (json!({"env": {"DB": autoip}}), "/env/DB", "does not resolve"),
            (json!({"run": {"args": ["-h", autoip]}}), "/run/args/1", "does not resolve"),
            (json!({"cmd": "serve zk://master.mesos:2181/x"}), "/cmd", "ZooKeeper"),
            (json!({"uris": ["hdfs://a/b"]}), "/uris(0)", "no task will start"),
            (json!({"executor": "/bin/own"}), "/executor", "no task will start"),
        ] {
            let found = unsupported_fields(&definition);
            assert!(
                found.len() == 1 && found[0].path == path && found[0].message.contains(cause),
                "{found:?}"
            );
        }
        let ordinary = json!({"cpus": 0.1, "mem": 32, "disk": 0, "cmd": null, "executor": "", "uris": ["/a", "https://a"],
            "env": {"HAPROXY_USER": "a", "DB": "db.marathon.l4lb.thisdcos.directory"}, "labels": {"mem": "0.5"}});
        assert_eq!(unsupported_fields(&ordinary), []);
    }
}
