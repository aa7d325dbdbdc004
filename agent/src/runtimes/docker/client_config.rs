//! What Docker's client takes from its configuration besides credentials: the socket of its context, and the proxies that it gives
//! to containers.

use std::path::{Path, PathBuf};

use base::hex;
use bollard::models::ContainerCreateBody;
use ring::digest;
use serde_json::Value;

use super::credentials;

/// The keys of an entry of `proxies`, with their variables.
const PROXY_VARIABLES: [(&str, &str); 5] = [
    ("httpProxy", "HTTP_PROXY"),
    ("httpsProxy", "HTTPS_PROXY"),
    ("ftpProxy", "FTP_PROXY"),
    ("allProxy", "ALL_PROXY"),
    ("noProxy", "NO_PROXY"),
];

/// Reads a JSON file; `null` if it is missing or invalid, which the search for credentials reports.
async fn read(path: &Path) -> Value {
    serde_json::from_slice(&tokio::fs::read(path).await.unwrap_or_default()).unwrap_or_default()
}

/// Returns the socket of the context `name`, or else of the current one. `None` for the default context, and for an engine on
/// another machine, since tasks run on this one.
pub(super) async fn context_socket(dir: &Path, name: Option<&str>) -> Option<PathBuf> {
    let config = read(&dir.join("config.json")).await;
    let name = name.filter(|name| !name.is_empty()).or(config["currentContext"].as_str())?;
    let id = hex::encode(digest::digest(&digest::SHA256, name.as_bytes()).as_ref());
    let context = read(&dir.join("contexts/meta").join(id).join("meta.json")).await;
    context["Endpoints"]["docker"]["Host"].as_str()?.strip_prefix("unix://").map(PathBuf::from)
}

/// Gives a container the proxies that are configured for the Engine at `socket`.
pub(super) async fn add_proxies(socket: &Path, body: &mut ContainerCreateBody) {
    let Some(dir) = credentials::config_dir() else { return };
    set_proxies(&read(&dir.join("config.json")).await, socket, body.env.get_or_insert_default());
}

/// Sets each variable in upper and in lower case, unless the app has set it.
fn set_proxies(config: &Value, socket: &Path, env: &mut Vec<String>) {
    let all = &config["proxies"];
    let proxies = all.get(format!("unix://{}", socket.display())).unwrap_or(&all["default"]);
    for (key, name) in PROXY_VARIABLES {
        let Some(value) = proxies[key].as_str().filter(|value| !value.is_empty()) else { continue };
        for start in [format!("{name}="), format!("{}=", name.to_lowercase())] {
            if !env.iter().any(|entry| entry.starts_with(&start)) {
                env.push(start + value);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn containers_get_the_proxies_of_their_engine_unless_the_app_has_its_own() {
        let config = json!({"proxies": {
            "default": {"httpProxy": "http://p:1", "noProxy": ".mesos", "ftpProxy": ""},
            "unix:///other.sock": {"allProxy": "socks5://s"},
        }});
        for (config, socket, expected) in [
            (&config, "/a.sock", "NO_PROXY=* HTTP_PROXY=http://p:1 http_proxy=http://p:1 no_proxy=.mesos"),
            (&config, "/other.sock", "NO_PROXY=* ALL_PROXY=socks5://s all_proxy=socks5://s"),
            (&Value::Null, "/a.sock", "NO_PROXY=*"),
        ] {
            let mut env = vec!["NO_PROXY=*".to_owned()];
            set_proxies(config, Path::new(socket), &mut env);
            assert_eq!(env.join(" "), expected);
        }
    }

    #[tokio::test]
    async fn the_context_chooses_the_socket_as_for_the_docker_command() {
        let dir = tempfile::tempdir().unwrap();
        let docker = |arguments: &str| {
            let mut command = std::process::Command::new("docker");
            command.arg("--config").arg(dir.path()).arg("context").args(arguments.split(' '));
            assert!(command.output().unwrap().status.success(), "{arguments}");
        };
        docker("create rootless --docker host=unix:///run/user/7/docker.sock");
        docker("create far --docker host=tcp://far.invalid:2375");
        assert_eq!(context_socket(dir.path(), None).await, None);
        docker("use rootless");
        let rootless = Some(PathBuf::from("/run/user/7/docker.sock"));
        for (name, expected) in [(None, rootless), (Some("default"), None), (Some("far"), None)] {
            assert_eq!(context_socket(dir.path(), name).await, expected, "{name:?}");
        }
    }
}
