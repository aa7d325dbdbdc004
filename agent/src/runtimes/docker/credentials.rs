//! Finds registry credentials in the configuration of Docker's client: entries of `auths`, and the credential
//! helpers that it names. An app can bring a configuration of its own among its artifacts.

use std::collections::HashMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bollard::auth::DockerCredentials;
use rustix::fs::OFlags;
use serde::Deserialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::sandbox::ConfinedDir;

/// The key of Docker Hub's credentials in the configuration.
const HUB: &str = "https://index.docker.io/v1/";
/// Timeout of a credential helper, which may have to query a keychain or a cloud service.
const HELPER_MAX: Duration = Duration::from_secs(10);
/// Maximum number of bytes that are read of the configuration or of a helper's output; both are far smaller.
const MAX_BYTES: u64 = 1 << 20;

/// The fields of `config.json` that concern credentials.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct DockerConfig {
    auths: HashMap<String, AuthEntry>,
    cred_helpers: HashMap<String, String>,
    creds_store: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct AuthEntry {
    auth: String,
    username: String,
    password: String,
    identitytoken: String,
    registrytoken: String,
}

/// The output of a credential helper.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HelperAnswer {
    username: String,
    secret: String,
}

/// The directory of Docker's client configuration.
pub(super) fn config_dir() -> Option<PathBuf> {
    path_in("DOCKER_CONFIG").or_else(|| Some(home_dir()?.join(".docker")))
}

fn path_in(variable: &str) -> Option<PathBuf> {
    std::env::var_os(variable).filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// The home directory of the agent's user. systemd sets `HOME` only in units with `User=`. The standard library's fallback
/// calls `getpwuid_r`, which would load NSS modules into this static program.
fn home_dir() -> Option<PathBuf> {
    let uid = rustix::process::geteuid().as_raw();
    path_in("HOME").or_else(|| home_in_passwd(&std::fs::read_to_string("/etc/passwd").ok()?, uid))
}

fn home_in_passwd(passwd: &str, uid: u32) -> Option<PathBuf> {
    passwd.lines().find_map(|line| match line.split(':').collect::<Vec<_>>()[..] {
        [_, _, id, _, _, home, ..] if id.parse() == Ok(uid) && !home.is_empty() => Some(home.into()),
        _ => None,
    })
}

/// The key under which `docker login` stores the credentials for a registry (`None`: Docker Hub).
fn server_of(registry: Option<&str>) -> &str {
    match registry {
        None | Some("docker.io" | "index.docker.io") => HUB,
        Some(registry) => registry,
    }
}

/// Finds the credentials for a registry (`None`: Docker Hub). If that fails, the error is logged and the pull
/// is tried without credentials, because the registry's answer explains more than a guess.
pub(super) async fn find(config: Option<&Path>, registry: Option<&str>) -> Option<DockerCredentials> {
    let path = config?.join("config.json");
    let text = match read(&path).await {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return None,
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "reading registry credentials failed");
            return None;
        }
    };
    let config: DockerConfig = serde_json::from_slice(&text)
        .inspect_err(|error| {
            // The text of the error could quote a password.
            tracing::warn!(path = %path.display(), line = error.line(), "registry credentials are not valid JSON")
        })
        .ok()?;
    let server = server_of(registry);
    match config.helper(server) {
        Some(helper) => ask(helper, server)
            .await
            .inspect_err(|error| tracing::warn!(helper, server, error, "credential helper failed"))
            .ok(),
        None => config.stored(server),
    }
}

/// The files in which Docker's client keeps logins below its home directory, which Mesos set to the sandbox.
const CONFIG_FILE: &str = ".docker/config.json";
const OLD_CONFIG_FILE: &str = ".dockercfg";

/// Finds the login for a registry that was fetched into a sandbox. Credential helpers are ignored: they are programs,
/// which would run as the agent.
pub(super) fn in_sandbox(sandbox: &Path, registry: Option<&str>) -> Option<DockerCredentials> {
    let directory = ConfinedDir::open(sandbox).ok()?;
    let read = |name: &str| {
        let (file, mut text) = (directory.open_file(Path::new(name), OFlags::RDONLY).ok()?, Vec::new());
        Read::take(file, MAX_BYTES).read_to_end(&mut text).ok()?;
        Some(text)
    };
    let new = read(CONFIG_FILE).and_then(|text| serde_json::from_slice::<DockerConfig>(&text).ok());
    let old = || {
        let auths = serde_json::from_slice(&read(OLD_CONFIG_FILE)?).ok()?;
        Some(DockerConfig { auths, ..DockerConfig::default() })
    };
    let server = server_of(registry);
    new.and_then(|config| config.stored(server)).or_else(|| old()?.stored(server))
}

async fn read(path: &Path) -> std::io::Result<Vec<u8>> {
    let mut text = Vec::new();
    tokio::fs::File::open(path).await?.take(MAX_BYTES).read_to_end(&mut text).await?;
    Ok(text)
}

impl DockerConfig {
    fn helper(&self, server: &str) -> Option<&str> {
        best_match(self.cred_helpers.iter(), server)
            .or(Some(&self.creds_store))
            .map(String::as_str)
            .filter(|name| !name.is_empty())
    }

    fn stored(&self, server: &str) -> Option<DockerCredentials> {
        // An empty entry only marks a login that a credential helper keeps.
        let filled_entries = self.auths.iter().filter(|(_, entry)| **entry != AuthEntry::default());
        let entry = best_match(filled_entries, server)?;
        let decoded = STANDARD.decode(&entry.auth).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        let (username, password) = match decoded.as_deref().and_then(|text| text.split_once(':')) {
            Some((username, password)) => (username.to_owned(), password.trim_end_matches('\0').to_owned()),
            None => (entry.username.clone(), entry.password.clone()),
        };
        Some(DockerCredentials {
            username: filled(username),
            password: filled(password),
            identitytoken: filled(entry.identitytoken.clone()),
            registrytoken: filled(entry.registrytoken.clone()),
            serveraddress: Some(server.to_owned()),
            ..DockerCredentials::default()
        })
    }
}

/// Picks the entry for a server: the exact key, as Docker does, or else the shortest key with the same host. A browser login
/// also stores OAuth tokens under longer keys (`.../v1/access-token`), which the registry does not accept.
fn best_match<'a, T>(entries: impl Iterator<Item = (&'a String, &'a T)>, server: &str) -> Option<&'a T> {
    let same_host = entries.filter(|(key, _)| host_of(key) == host_of(server));
    same_host.min_by_key(|&(key, _)| (key != server, key.len(), key)).map(|(_, entry)| entry)
}

fn filled(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

/// The host part of a key. Keys can be `reg.example.com`, or have a scheme or a path; Docker compares their
/// hosts. Docker Hub has several names.
fn host_of(key: &str) -> &str {
    let rest = key.strip_prefix("https://").or_else(|| key.strip_prefix("http://")).unwrap_or(key);
    match rest.split('/').next().unwrap_or(rest) {
        "docker.io" | "registry-1.docker.io" => "index.docker.io",
        host => host,
    }
}

/// Runs `docker-credential-NAME get`.
async fn ask(helper: &str, server: &str) -> Result<DockerCredentials, String> {
    if !helper.chars().all(|character| character.is_ascii_alphanumeric() || "-_.".contains(character)) {
        return Err("the helper's name is not a valid program name".to_owned());
    }
    let answer = tokio::time::timeout(HELPER_MAX, run(helper, server));
    let output =
        answer.await.map_err(|_| "it took too long".to_owned())?.map_err(|error| error.to_string())?;
    let answer: HelperAnswer =
        serde_json::from_slice(&output).map_err(|_| String::from_utf8_lossy(&output).trim().to_owned())?;
    let mut credentials =
        DockerCredentials { serveraddress: Some(server.to_owned()), ..DockerCredentials::default() };
    if answer.username == "<token>" {
        credentials.identitytoken = Some(answer.secret);
    } else {
        credentials.username = Some(answer.username);
        credentials.password = Some(answer.secret);
    }
    Ok(credentials)
}

async fn run(helper: &str, server: &str) -> std::io::Result<Vec<u8>> {
    let mut child = tokio::process::Command::new(format!("docker-credential-{helper}"))
        .arg("get")
        // Helpers keep their keys and settings there.
        .envs(home_dir().map(|home| ("HOME", home)))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(server.as_bytes()).await?;
    }
    let mut output = Vec::new();
    if let Some(stdout) = child.stdout.take() {
        stdout.take(MAX_BYTES).read_to_end(&mut output).await?;
    }
    child.wait().await?;
    Ok(output)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> DockerConfig {
        let auth = STANDARD.encode("jim:pa:ss");
        serde_json::from_value(serde_json::json!({
            "auths": {
                "https://index.docker.io/v1/": {"auth": auth},
                "reg.example.com:5000": {"identitytoken": "tok"},
                "http://plain.example.com/v2/": {"username": "u", "password": "p"},
            },
            "credHelpers": {"ecr.example.com": "ecr-login"},
        }))
        .unwrap()
    }

    #[test]
    fn stored_entries_are_found_by_host() {
        let config = config();
        let hub = config.stored(HUB).unwrap();
        assert_eq!((hub.username.as_deref(), hub.password.as_deref()), (Some("jim"), Some("pa:ss")));
        assert_eq!(config.stored("reg.example.com:5000").unwrap().identitytoken.as_deref(), Some("tok"));
        assert_eq!(config.stored("plain.example.com").unwrap().username.as_deref(), Some("u"));
        assert_eq!(config.stored("reg.example.com"), None);
    }

    #[test]
    fn the_exact_key_wins_over_other_keys_of_the_host() {
        let keys = [
            HUB,
            "https://index.docker.io/v1/access-token",
            "https://index.docker.io/v1/refresh-token",
            "docker.io",
            "reg.example.com",
            "https://reg.example.com",
            "https://old.example.com/v1/",
            "https://old.example.com/v1/token",
        ];
        let entry = |key: &str| AuthEntry { username: key.to_owned(), ..AuthEntry::default() };
        // Each new map has another order.
        for _ in 0..20 {
            let mut auths = HashMap::from(keys.map(|key| (key.to_owned(), entry(key))));
            auths.insert("old.example.com".to_owned(), AuthEntry::default());
            let cred_helpers = HashMap::from(keys.map(|key| (key.to_owned(), key.to_owned())));
            let config = DockerConfig { auths, cred_helpers, ..DockerConfig::default() };
            for (registry, key) in [
                (None, HUB),
                (Some("docker.io"), HUB),
                (Some("index.docker.io"), HUB),
                (Some("reg.example.com"), "reg.example.com"),
                (Some("old.example.com"), "https://old.example.com/v1/"),
            ] {
                let server = server_of(registry);
                assert_eq!(config.stored(server).unwrap().username.as_deref(), Some(key), "{registry:?}");
                assert_eq!(config.helper(server), Some(key), "{registry:?}");
            }
        }
    }

    #[test]
    fn the_home_directory_is_read_from_passwd() {
        let passwd =
            "# users\nann:x:1000:0::/home/ann:/bin/sh\nroot:x:0:0:root:/root:/bin/sh\nbob:x:7:7:::\n";
        let homes = [0, 1000, 7, 8].map(|uid| home_in_passwd(passwd, uid));
        assert_eq!(homes, [Some("/root".into()), Some("/home/ann".into()), None, None]);
    }

    #[test]
    fn a_registry_without_a_helper_uses_the_default_store() {
        let mut config = config();
        assert_eq!(config.helper("ecr.example.com"), Some("ecr-login"));
        assert_eq!(config.helper(HUB), None);
        config.creds_store = "pass".to_owned();
        assert_eq!(config.helper(HUB), Some("pass"));
    }

    #[test]
    fn a_fetched_login_is_found_in_both_formats_and_not_through_links() {
        let sandbox = tempfile::tempdir().unwrap();
        let user = |registry: Option<&str>| in_sandbox(sandbox.path(), registry)?.username;
        assert_eq!(user(None), None);
        let auth = |name: &str| serde_json::json!({"auth": STANDARD.encode(format!("{name}:secret"))});
        let write = |name: &str, json: serde_json::Value| {
            std::fs::write(sandbox.path().join(name), json.to_string()).unwrap();
        };
        write(
            ".dockercfg",
            serde_json::json!({"https://index.docker.io/v1/": auth("old"), "reg:5000": auth("reg")}),
        );
        assert_eq!((user(None).as_deref(), user(Some("reg:5000")).as_deref()), (Some("old"), Some("reg")));
        std::fs::create_dir(sandbox.path().join(".docker")).unwrap();
        write(
            CONFIG_FILE,
            serde_json::json!({"auths": {"docker.io": auth("new")}, "credsStore": "../../evil"}),
        );
        assert_eq!((user(None).as_deref(), user(Some("reg:5000")).as_deref()), (Some("new"), Some("reg")));
        let outside = tempfile::tempdir().unwrap();
        std::fs::rename(sandbox.path().join(".docker"), outside.path().join("of-the-agent")).unwrap();
        std::os::unix::fs::symlink(outside.path().join("of-the-agent"), sandbox.path().join(".docker"))
            .unwrap();
        assert_eq!(user(None).as_deref(), Some("old"));
    }

    #[tokio::test]
    async fn a_helper_is_a_program_name_not_a_path() {
        assert!(ask("../../bin/sh", HUB).await.is_err());
        assert!(ask("no-such-helper", HUB).await.is_err());
    }
}
