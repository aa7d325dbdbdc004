//! Finds the login for a registry in the configuration of Docker's client: entries of `auths`, and the credential helpers that it
//! names. Agents read their machine's, and `clusterctl images login` that of its user.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use spec::task::registry::RegistryLogin;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

/// The key of Docker Hub's credentials in the configuration.
const HUB: &str = "https://index.docker.io/v1/";
/// What the protocol of credential helpers has them print for a server that they have no login for.
const HELPER_HAS_NONE: &str = "credentials not found in native keychain";
/// Maximum number of bytes that are read of the configuration or of a helper's output; both are far smaller.
pub const MAX_BYTES: u64 = 1 << 20;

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
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct HelperAnswer {
    username: String,
    secret: String,
}

/// The directory of Docker's client configuration.
pub fn config_dir() -> Option<PathBuf> {
    path_in("DOCKER_CONFIG").or_else(|| Some(home_dir()?.join(".docker")))
}

fn path_in(variable: &str) -> Option<PathBuf> {
    std::env::var_os(variable).filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// The home directory of this process's user. systemd sets `HOME` only in units with `User=`. The standard library's fallback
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
pub fn server_of(registry: Option<&str>) -> &str {
    match registry {
        None | Some("docker.io" | "index.docker.io") => HUB,
        Some(registry) => registry,
    }
}

/// Finds the login for a registry (`None`: Docker Hub) in the directory of a configuration. As for Docker's client, a login in
/// `DOCKER_AUTH_CONFIG` comes first. A credential helper gets the time `patience`. The error says why that has failed.
pub async fn find(
    config: &Path,
    registry: Option<&str>,
    patience: Duration,
) -> Result<Option<RegistryLogin>, String> {
    let from_variable =
        std::env::var("DOCKER_AUTH_CONFIG").ok().and_then(|text| in_config(text.as_bytes(), registry));
    if from_variable.is_some() {
        return Ok(from_variable);
    }
    let path = config.join("config.json");
    let text = match read(&path).await {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(format!("cannot read {}: {error}", path.display())),
    };
    // The text of the error could quote a password.
    let config = DockerConfig::parse(&text)
        .map_err(|error| format!("{} is not valid JSON, in line {}", path.display(), error.line()))?;
    let server = server_of(registry);
    match config.helper(server) {
        Some(helper) => ask(helper, server, patience)
            .await
            .map_err(|error| format!("docker-credential-{helper}: {error}")),
        None => Ok(config.stored(server)),
    }
}

/// Finds a login in the text of a `config.json`. Credential helpers are ignored.
pub fn in_config(text: &[u8], registry: Option<&str>) -> Option<RegistryLogin> {
    DockerConfig::parse(text).ok()?.stored(server_of(registry))
}

/// Finds a login in the text of a `.dockercfg`, which Docker wrote before 1.7.
pub fn in_old_config(text: &[u8], registry: Option<&str>) -> Option<RegistryLogin> {
    let auths = serde_json::from_slice(text).ok()?;
    DockerConfig { auths, ..DockerConfig::default() }.stored(server_of(registry))
}

async fn read(path: &Path) -> std::io::Result<Vec<u8>> {
    let mut text = Vec::new();
    tokio::fs::File::open(path).await?.take(MAX_BYTES).read_to_end(&mut text).await?;
    Ok(text)
}

impl DockerConfig {
    /// Like Docker, it takes an empty file. Editors on Windows add a byte order mark.
    fn parse(text: &[u8]) -> serde_json::Result<Self> {
        let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text).trim_ascii();
        if text.is_empty() { Ok(Self::default()) } else { serde_json::from_slice(text) }
    }

    fn helper(&self, server: &str) -> Option<&str> {
        best_match(self.cred_helpers.iter(), server)
            .or(Some(&self.creds_store))
            .map(String::as_str)
            .filter(|name| !name.is_empty())
    }

    fn stored(&self, server: &str) -> Option<RegistryLogin> {
        // An empty entry only marks a login that a credential helper keeps.
        let filled_entries = self.auths.iter().filter(|(_, entry)| **entry != AuthEntry::default());
        let entry = best_match(filled_entries, server)?;
        let decoded = STANDARD.decode(&entry.auth).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        let (username, password) = match decoded.as_deref().and_then(|text| text.split_once(':')) {
            Some((username, password)) => (username.to_owned(), password.trim_end_matches('\0').to_owned()),
            None => (entry.username.clone(), entry.password.clone()),
        };
        let (identity_token, registry_token) = (entry.identitytoken.clone(), entry.registrytoken.clone());
        Some(RegistryLogin { username, password, identity_token, registry_token })
    }
}

/// Picks the entry for a server: the exact key, as Docker does, or else the shortest key with the same host. A browser login
/// also stores OAuth tokens under longer keys (`.../v1/access-token`), which the registry does not accept.
fn best_match<'a, T>(entries: impl Iterator<Item = (&'a String, &'a T)>, server: &str) -> Option<&'a T> {
    let same_host = entries.filter(|(key, _)| host_of(key) == host_of(server));
    same_host.min_by_key(|&(key, _)| (key != server, key.len(), key)).map(|(_, entry)| entry)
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

/// Runs `docker-credential-NAME get`. `None` if the helper has no login for the server.
async fn ask(helper: &str, server: &str, patience: Duration) -> Result<Option<RegistryLogin>, String> {
    if !helper.chars().all(|character| character.is_ascii_alphanumeric() || "-_.".contains(character)) {
        return Err("the helper's name is not a valid program name".to_owned());
    }
    let answer = tokio::time::timeout(patience, run(helper, server)).await;
    let output = answer.map_err(|_| format!("it has not answered within {} s", patience.as_secs()))?;
    read_answer(&output.map_err(|error| error.to_string())?)
}

fn read_answer(output: &Output) -> Result<Option<RegistryLogin>, String> {
    let [said, complaint] =
        [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text.trim_ascii()));
    if said == HELPER_HAS_NONE || said.is_empty() && output.status.success() {
        return Ok(None);
    }
    if !output.status.success() {
        let text = format!("{complaint} {said}").trim().to_owned();
        return Err(if text.is_empty() { output.status.to_string() } else { text });
    }

    // The text could have a password.
    let HelperAnswer { username, secret } =
        serde_json::from_str(&said).or(Err("its answer is not valid JSON"))?;
    Ok(match username.as_str() {
        _ if secret.is_empty() => None,
        "<token>" => Some(RegistryLogin { identity_token: secret, ..RegistryLogin::default() }),
        _ => Some(RegistryLogin { username, password: secret, ..RegistryLogin::default() }),
    })
}

async fn run(helper: &str, server: &str) -> std::io::Result<Output> {
    let mut child = tokio::process::Command::new(format!("docker-credential-{helper}"))
        .arg("get")
        // Helpers keep their keys and settings there.
        .envs(home_dir().map(|home| ("HOME", home)))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        // A helper that fails at once doesn't read it, and says why.
        let _closed_early = stdin.write_all(server.as_bytes()).await;
    }
    let (stdout, stderr) = tokio::try_join!(read_pipe(child.stdout.take()), read_pipe(child.stderr.take()))?;
    Ok(Output { status: child.wait().await?, stdout, stderr })
}

async fn read_pipe(pipe: Option<impl AsyncRead + Unpin>) -> std::io::Result<Vec<u8>> {
    let mut text = Vec::new();
    if let Some(pipe) = pipe {
        pipe.take(MAX_BYTES).read_to_end(&mut text).await?;
    }
    Ok(text)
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
        assert_eq!((&*hub.username, &*hub.password), ("jim", "pa:ss"));
        assert_eq!(config.stored("reg.example.com:5000").unwrap().identity_token, "tok");
        assert_eq!(config.stored("plain.example.com").unwrap().username, "u");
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
                assert_eq!(config.stored(server).unwrap().username, key, "{registry:?}");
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
    fn a_file_is_read_as_editors_save_it() {
        let text = "\u{feff}{\r\n\"auths\": {\"ghcr.io\": {\"username\": \"ann\"}}}\r\n";
        assert_eq!(in_config(text.as_bytes(), Some("ghcr.io")).unwrap().username, "ann");
        assert!(DockerConfig::parse(b"\n").unwrap().auths.is_empty());
    }

    #[test]
    fn a_helper_may_have_no_login_or_explain_its_failure() {
        let answer = |script: &str| {
            let output = std::process::Command::new("sh").args(["-c", script]).output().unwrap();
            read_answer(&output).map(|login| login.map(|login| login.username))
        };
        assert_eq!(answer(r#"echo '{"Username": "ann", "Secret": "s"}'"#), Ok(Some("ann".to_owned())));
        for script in [
            r#"echo '{"Username": "", "Secret": ""}'"#,
            "echo {}",
            &format!("echo {HELPER_HAS_NONE}; exit 1"),
        ] {
            assert_eq!(answer(script), Ok(None), "{script}");
        }
        assert_eq!(answer("echo the key is locked >&2; exit 1"), Err("the key is locked".to_owned()));
    }

    #[tokio::test]
    async fn a_helper_is_a_program_name_not_a_path() {
        assert!(ask("../../bin/sh", HUB, Duration::from_secs(10)).await.is_err());
        assert!(ask("no-such-helper", HUB, Duration::from_secs(10)).await.is_err());
    }
}
