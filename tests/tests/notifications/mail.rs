//! Mail to a scripted server, which has a certificate from plain `openssl req -x509`.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use harness::cargo::output_of;
use harness::packages;

use super::AlertCluster;

/// Prints its port, and then what it receives in each session. The arguments are the sessions: how TLS starts, the seconds
/// before the reply to a message, and that reply.
const SERVER: &str = r#"
import socket, ssl, sys, time
socket.setdefaulttimeout(120)
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("trusted.pem", "mail.key")
listener = socket.create_server(("127.0.0.1", 0))
print(listener.getsockname()[1], flush=True)
for mode, delay, reply in map(str.split, sys.argv[1:]):
    peer = listener.accept()[0]
    if mode == "tls":
        peer = tls.wrap_socket(peer, server_side=True)
    say = lambda text: peer.sendall(text.encode() + b"\r\n")
    say("220 hello")
    lines = peer.makefile()
    while (line := lines.readline().strip()) not in ("", "QUIT"):
        print(line)
        if line.startswith("RCPT TO:<gone@"):
            say("550 no such user")
            continue
        offer = "AUTH PLAIN" if mode != "starttls" else "STARTTLS"
        say({"EHLO": "250-hello\r\n250 " + offer, "STAR": "220 go", "AUTH": "235 ok", "DATA": "354 go"}.get(line[:4], "250 ok"))
        if line == "STARTTLS":
            peer, mode = tls.wrap_socket(peer, server_side=True), "tls"
            lines = peer.makefile()
        if line == "DATA":
            while (line := next(lines)) != ".\n":
                print(line.strip())
            time.sleep(int(delay))
            say(reply + " done")
    lines.close()
    peer.close()
"#;

/// Calls `send` with the URL of a server, without its scheme, and returns the lines of these sessions.
fn received(
    sessions: &[&str],
    send: impl FnOnce(&AlertCluster, &str) -> anyhow::Result<()>,
) -> anyhow::Result<Vec<String>> {
    packages::ensure_programs(&[("openssl", "openssl"), ("python3", "python3")])?;
    let cluster = AlertCluster::start(1, "hollow")?;
    let dir = cluster.base.dir.path();
    let certificate =
        "req -x509 -newkey rsa:2048 -nodes -keyout mail.key -out trusted.pem -subj /CN=localhost";
    output_of(Command::new("openssl").args(certificate.split(' ')).current_dir(dir))?;
    let mut server = Command::new("python3")
        .args(["-c", SERVER])
        .args(sessions)
        .current_dir(dir)
        .stdout(Stdio::piped())
        .spawn()?;
    let mut lines = BufReader::new(server.stdout.take().unwrap()).lines().map_while(Result::ok);
    let port = lines.next().unwrap_or_default();
    let sent = send(&cluster, &format!("ops:42/a#b@localhost:{port}?from=a@example.com&to=b@example.com"));
    let lines = sent.map(|()| lines.collect());
    server.kill()?;
    server.wait()?;
    lines
}

fn values<'a>(lines: &'a [String], prefix: &str) -> Vec<&'a str> {
    lines.iter().filter_map(|line| line.strip_prefix(prefix)).collect()
}

#[test]
fn a_slow_server_with_a_self_signed_certificate_gets_the_pasted_password_only_over_tls() -> anyhow::Result<()>
{
    let lines = received(&["plain 0 250", "starttls 11 250", "starttls 0 250"], |cluster, server| {
        cluster.run(&format!("alerts add smtp://{server}"))?;
        assert!(cluster.run("alerts test email").unwrap_err().to_string().contains("STARTTLS"));
        cluster.run("alerts test email")?;
        cluster.run("alerts test email").map(drop)
    })?;
    assert_eq!(values(&lines, "AUTH PLAIN "), ["AG9wcwA0Mi9hI2I="; 2]);
    let (name, ids) = (values(&lines, "EHLO ")[0], values(&lines, "Message-ID: "));
    assert!(name.contains('.') && !name.contains('['), "{name}");
    assert!(ids[0] != ids[1] && ids[0].ends_with("@example.com>"), "{ids:?}");
    Ok(())
}

#[test]
fn a_repeated_mail_keeps_its_id() -> anyhow::Result<()> {
    let lines = received(&["tls 0 451", "tls 0 250"], |cluster, server| {
        cluster.run(&format!("alerts add smtps://{server} --releases --after 1h"))?;
        let file = cluster.base.path("app.json");
        std::fs::write(&file, r#"{"id": "/web", "cmd": "work", "cpus": 0.01, "mem": 32}"#)?;
        cluster.run(&format!("deploy {}", file.display())).map(drop)
    })?;
    let ids = values(&lines, "Message-ID: ");
    assert!(ids.len() == 2 && ids[0] == ids[1], "{lines:?}");
    Ok(())
}

#[test]
fn a_refused_recipient_is_named_and_the_others_get_the_mail() -> anyhow::Result<()> {
    let lines = received(&["tls 0 250"; 3], |cluster, server| {
        cluster.run(&format!("alerts add smtps://{server}&to=gone@example.com"))?;
        let error = cluster.run("alerts test email").unwrap_err().to_string();
        assert!(error.contains("not gone@example.com") && error.contains("no such user"), "{error}");
        let status = cluster.run("status").unwrap_or_else(|error| error.to_string());
        assert!(status.contains("gone@example.com"), "{status}");
        Ok(())
    })?;
    assert_eq!(values(&lines, "Message-ID: ").len(), 1, "{lines:?}");
    Ok(())
}
