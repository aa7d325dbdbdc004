//! ntfy, Mailpit and Alertmanager, with everything turned off that would contact other machines.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use harness::cargo::{self, output_of, run_command};
use harness::{Daemon, free_address, http, packages};
use serde_json::Value;

pub struct Receivers {
    pub ntfy: SocketAddr,
    /// Requires STARTTLS, and the login `ann` with `p@ss`.
    pub smtp: SocketAddr,
    pub alertmanager: SocketAddr,
    mailbox: SocketAddr,
    daemons: Vec<Daemon>,
}

impl Receivers {
    /// Writes the mail server's certificate to `trusted.pem` in `dir`.
    pub fn start(dir: &Path) -> anyhow::Result<Self> {
        let conda = cargo::root().join("target/notification-receivers");
        if !conda.join("bin/ntfy").exists() {
            let args =
                ["create", "--yes", "--quiet", "--channel", "conda-forge", "ntfy", "mailpit", "--prefix"];
            packages::download(|| run_command(Command::new("micromamba").args(args).arg(&conda)))?;
        }
        let debian = cargo::root().join("target/alertmanager");
        packages::ensure_unpacked(
            "prometheus-alertmanager",
            &debian,
            &debian.join("usr/bin/prometheus-alertmanager"),
        )?;
        packages::ensure_programs(&[("openssl", "openssl")])?;
        let certificate = "req -x509 -newkey rsa:2048 -nodes -keyout mail.key -out trusted.pem -subj /CN=mail \
                           -addext subjectAltName=IP:127.0.0.1";
        output_of(Command::new("openssl").args(certificate.split(' ')).current_dir(dir))?;
        std::fs::write(dir.join("logins"), "ann:p@ss\n")?;
        std::fs::write(dir.join("ntfy.yml"), "{}")?;
        std::fs::write(dir.join("am.yml"), "route: {receiver: none}\nreceivers: [{name: none}]")?;

        let mut all = Self {
            ntfy: free_address()?,
            smtp: free_address()?,
            alertmanager: free_address()?,
            mailbox: free_address()?,
            daemons: Vec::new(),
        };
        let Self { ntfy, smtp, alertmanager, mailbox, .. } = all;
        // Debian's build reads its templates from /usr/share.
        let mut unshare = Command::new("unshare");
        let script =
            r#"mount --bind "$0/usr/share" /usr/share && exec "$0/usr/bin/prometheus-alertmanager" "$@""#;
        unshare.args(["--mount", "--propagation", "private", "sh", "-c", script]).arg(debian);
        let mailpit = format!(
            "--listen {mailbox} --smtp {smtp} --database mail.db --disable-version-check --smtp-disable-rdns --smtp-auth-file logins \
             --smtp-tls-cert trusted.pem --smtp-tls-key mail.key --smtp-require-starttls"
        );
        for (mut command, address, args) in [
            (
                Command::new(conda.join("bin/ntfy")),
                ntfy,
                format!("serve --config ntfy.yml --listen-http {ntfy}"),
            ),
            (Command::new(conda.join("bin/mailpit")), mailbox, mailpit),
            (
                unshare,
                alertmanager,
                format!(
                    "--config.file=am.yml --storage.path=am --web.listen-address={alertmanager} --cluster.listen-address="
                ),
            ),
        ] {
            let mut daemon =
                Daemon::start(command.args(args.split(' ')).current_dir(dir), &dir.join("receivers.log"))?;
            daemon.wait_until("a receiver", || Ok(http::tcp(address, "GET", "/", b"")?))?;
            all.daemons.push(daemon);
        }
        Ok(all)
    }

    /// Returns the titles of the topic `ops`.
    pub fn pushes(&self) -> anyhow::Result<Vec<String>> {
        let lines = http::tcp(self.ntfy, "GET", "/ops/json?poll=1", b"")?.body;
        lines.lines().map(|line| Ok(serde_json::from_str::<Value>(line)?["title"].to_string())).collect()
    }

    /// Returns the subjects of all mails, the oldest first.
    pub fn mails(&self) -> anyhow::Result<Vec<String>> {
        let list = http::tcp(self.mailbox, "GET", "/api/v1/messages", b"")?.success()?;
        Ok(list["messages"]
            .as_array()
            .into_iter()
            .flatten()
            .rev()
            .map(|mail| mail["Subject"].to_string())
            .collect())
    }

    /// Returns the subjects of the active alerts.
    pub fn alerts(&self) -> anyhow::Result<Vec<Value>> {
        let list = http::tcp(self.alertmanager, "GET", "/api/v2/alerts", b"")?.success()?;
        Ok(list.as_array().into_iter().flatten().map(|alert| alert["labels"]["subject"].clone()).collect())
    }
}
