//! The text that `clusterctl dev` prints when the cluster is up: its addresses, its runtimes, and how to stop
//! it.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::Path;

use commands::output::terminal;
use routes::{ListenAddress, ListenerKind};
use spec::task::runtime::Runtimes;
use system::shell::quote;

use super::data_dir::DevDataDir;

/// The address that the other verbs use by default.
const DEFAULT_HTTP: &str = "127.0.0.1:8080";

/// Where a cluster is reached.
#[derive(Clone, Copy)]
pub struct DevAddresses<'a> {
    /// Pairs of REST and DNS addresses, the first one being the one to use.
    pub masters: &'a [(SocketAddr, SocketAddr)],
    /// The Unix socket of the first master, if the cluster uses TLS.
    pub socket: Option<&'a Path>,
    /// The domain of the cluster's names.
    pub domain: &'a str,
    /// The sockets of the ingress.
    pub ingress: &'a [ListenAddress],
}

/// Returns the text.
pub fn text(addresses: &DevAddresses<'_>, agents: u8, runtimes: &Runtimes, data_dir: &DevDataDir) -> String {
    let DevAddresses { masters, socket, domain, ingress } = *addresses;
    let Some(((http, dns), others)) = masters.split_first() else { return String::new() };
    let mut text = String::from("Gantry is up: ");
    text.push_str(&if others.is_empty() {
        "a master".to_owned()
    } else {
        format!("{} masters", masters.len())
    });
    text.push_str(" and ");
    text.push_str(&if agents == 1 { "an agent".to_owned() } else { format!("{agents} agents") });
    text.push_str(" in this process.\n\n");
    let scheme = if socket.is_some() { "https" } else { "http" };
    let dig = format!("dig @{} -p {} NAME.marathon.{domain}", dns.ip(), dns.port());
    let _ = writeln!(text, "  REST   {scheme}://{http}/v2/apps");
    let _ = writeln!(text, "  pages  {scheme}://{http}/ui");
    let _ = writeln!(text, "  DNS    {dns}   {dig}");
    for (http, dns) in others {
        let _ = writeln!(text, "  and    {scheme}://{http}/v2/apps   {dns}");
    }
    let urls: Vec<String> = ingress.iter().filter_map(app_url).collect();
    if !urls.is_empty() {
        let _ = writeln!(text, "  apps   {}", urls.join("   "));
    }
    let _ = writeln!(text, "  tasks  {}", terminal::printable(&tasks(runtimes)));
    let _ = writeln!(text, "  data   {}\n", data_dir.path.display());
    if let Some(socket) = socket {
        let address = quote(&format!("unix:{}", socket.display()));
        let _ = writeln!(text, "In other terminals: export CLUSTERCTL_MASTER={address}");
    } else if http.to_string() != DEFAULT_HTTP {
        let _ = writeln!(text, "In other terminals: export CLUSTERCTL_MASTER=http://{http}");
    }
    text.push_str("Run an app with `clusterctl deploy FILE`; `clusterctl --help` lists all verbs.\n");
    text.push_str(&how_it_ends(data_dir));
    text
}

fn app_url(listener: &ListenAddress) -> Option<String> {
    let scheme = match listener.kind {
        ListenerKind::Http => "http",
        ListenerKind::Https => "https",
        ListenerKind::Tcp | ListenerKind::Udp => return None,
    };
    Some(format!("{scheme}://APP.localhost:{}", listener.address.port()))
}

fn tasks(runtimes: &Runtimes) -> String {
    match (&runtimes.docker, &runtimes.process) {
        _ if runtimes.hollow => "simulated, nothing is started".to_owned(),
        (None, None) => "Docker containers and processes".to_owned(),
        (None, Some(_)) => "Docker containers".to_owned(),
        (Some(why), None) => format!("processes ({why})"),
        (Some(docker), Some(process)) => format!("none can run: {docker}; {process}"),
    }
}

fn how_it_ends(data_dir: &DevDataDir) -> String {
    if data_dir.temporary {
        return "Ctrl-C stops the cluster and its tasks. If they have written to volumes, the next start continues with them.\n".to_owned();
    }
    format!(
        "Ctrl-C stops the cluster; its tasks keep running and are recovered at the next start. To end them, \
         too:\n  clusterctl dev --data-dir {} --remove\n",
        quote(&data_dir.path.display().to_string())
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(http: &str, temporary: bool) -> String {
        let data_dir = DevDataDir { path: "/var/my x".into(), temporary, _lock: None };
        let runtimes = Runtimes { docker: Some("no Docker at /s".to_owned()), process: None, hollow: false };
        let at = |http: &str| (http.parse().unwrap(), "127.0.0.1:53".parse().unwrap());
        let all = [at(http), at("127.0.0.1:82"), at("127.0.0.1:83")];
        let masters = &all[..if temporary { 1 } else { 3 }];
        let ingress =
            &[ListenAddress { kind: ListenerKind::Http, address: "127.0.0.1:7080".parse().unwrap() }];
        text(&DevAddresses { masters, socket: None, domain: "dc1.mesos", ingress }, 1, &runtimes, &data_dir)
    }

    #[test]
    fn the_banner_says_how_to_reach_and_remove_the_cluster() {
        let usual = said(DEFAULT_HTTP, true);
        assert!(usual.contains("and its tasks") && !usual.contains("CLUSTERCTL_MASTER"), "{usual}");
        assert!(usual.contains("pages  http://127.0.0.1:8080/ui\n"), "{usual}");
        assert!(usual.contains("apps   http://APP.localhost:7080\n"), "{usual}");
        assert!(usual.contains("processes (no Docker at /s)"), "{usual}");
        assert!(usual.contains("dig @127.0.0.1 -p 53 NAME.marathon.dc1.mesos"), "{usual}");
        let kept = said("127.0.0.1:81", false);
        assert!(kept.contains("3 masters") && kept.contains("http://127.0.0.1:83/"), "{kept}");
        assert!(kept.contains("--data-dir '/var/my x' --remove"), "{kept}");
        assert!(kept.contains("export CLUSTERCTL_MASTER=http://127.0.0.1:81"), "{kept}");
    }
}
