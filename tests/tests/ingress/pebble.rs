//! Pebble, the test server of Let's Encrypt. It runs on loopback, with a DNS server of its own.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use devtools::suites::ACME_PROGRAMS;
use harness::{Daemon, RestClient, free_address, http, packages, wait_until};
use identity::key_file::to_pem;
use identity::{CertificateAuthority, ClusterKey, NodeKey};
use serde_json::{Value, json};

use super::load::verified_certificate;
use super::shop::curl;

/// A host whose DNS record leads to [`MISDIRECTED_IP`].
pub const MISDIRECTED_HOST: &str = "elsewhere.example.com";
/// A loopback address without an ingress.
pub const MISDIRECTED_IP: &str = "127.0.0.2";
/// A certificate is renewed after two thirds of this.
const VALIDITY_SECONDS: u64 = 45;

/// A running Pebble.
pub struct PebbleServer {
    _programs: [Daemon; 2],
    /// The body of `PUT /v1/acme`.
    pub settings: Value,
    log: PathBuf,
    /// The CA of the certificates that it issues.
    pub root: String,
}

impl PebbleServer {
    /// Starts a Pebble that looks for challenges at `ingress`.
    pub fn start(dir: &Path, ingress: SocketAddr) -> anyhow::Result<Self> {
        packages::ensure_programs(&ACME_PROGRAMS)?;

        let (dns, dns_management) = (free_address()?, free_address()?);

        let mut command = Command::new("pebble-challtestsrv");
        command.args([format!("-dns01={dns}"), format!("-management={dns_management}")]);
        command.args(["-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6="]);
        command.arg(format!("-defaultIPv4={}", ingress.ip()));
        let mut names = Daemon::start(&mut command, &dir.join("pebble-dns.log"))?;
        let record = http::json_body(&json!({"host": MISDIRECTED_HOST, "addresses": [MISDIRECTED_IP]}));
        names.wait_until("Pebble's DNS server", || {
            http::tcp(dns_management, "POST", "/add-a", &record)?.success()
        })?;
        let config = json!({"httpPort": ingress.port(), "certificateValidityPeriod": VALIDITY_SECONDS});
        Self::with_dns(dir, names, dns, config)
    }

    /// Starts a Pebble with these keys of its configuration, which asks the server `names` at `dns`.
    pub fn with_dns(dir: &Path, names: Daemon, dns: SocketAddr, mut config: Value) -> anyhow::Result<Self> {
        let acme = free_address()?;
        let management = free_address()?;
        let (authority, key) =
            (CertificateAuthority::generate(&ClusterKey::generate())?, NodeKey::generate());
        let certificate = authority.issue_for_host(&key, "127.0.0.1", system::clock::now())?;
        config["listenAddress"] = json!(acme);
        config["managementListenAddress"] = json!(management);
        config["certificate"] = json!("pebble.pem");
        config["privateKey"] = json!("pebble.key");
        let config = json!({"pebble": config});
        std::fs::write(dir.join("pebble.pem"), to_pem("CERTIFICATE", &certificate))?;
        std::fs::write(dir.join("pebble.key"), to_pem("PRIVATE KEY", &key.to_pkcs8()))?;
        std::fs::write(dir.join("pebble.json"), config.to_string())?;
        let (mut command, log) = (Command::new("pebble"), dir.join("pebble.log"));
        command.current_dir(dir).args(["-config", "pebble.json", "-dnsserver", &dns.to_string()]);
        command.envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_AUTHZREUSE", "0")]);
        let mut pebble = Daemon::start(&mut command, &log)?;
        let root =
            pebble.wait_until("Pebble", || curl(management, &["--insecure", "https://localhost/roots/0"]))?;
        let settings = json!({"email": "ops@example.com", "directory": format!("https://{acme}/dir"),
            "ca": to_pem("CERTIFICATE", &authority.record().certificate)});
        Ok(Self { _programs: [names, pebble], settings, log, root })
    }

    /// Has a cluster order its certificates here.
    pub fn enable(&self, master: &impl RestClient) -> anyhow::Result<()> {
        wait_until("ACME to be on", || master.request_ok("PUT", "/v1/acme", &self.settings).map(drop))
    }

    /// Returns its log.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Waits until an ingress has a certificate from here that is not `last`, and returns it.
    pub fn wait_for_certificate(&self, ingress: SocketAddr, last: &[u8]) -> anyhow::Result<Vec<u8>> {
        let served = wait_until("a new certificate from Pebble", || {
            let served = verified_certificate(ingress, &self.root)?;
            ensure!(served != last, "it is the same");
            Ok(served)
        });
        served.with_context(|| self.log())
    }
}
