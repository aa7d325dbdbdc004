//! The command lines that start the masters of a restored or recovered cluster: with the addresses that its
//! masters had, because agents, clients and other masters know these.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use commands::output::terminal;
use identity::TlsMode;
use state::MasterInfo;
use system::shell::quote;

use super::install;

/// Ports of a master by default: REST, agents and masters, DNS.
const DEFAULT_PORTS: [u16; 3] = [8080, 5050, 8053];
/// Option of a master that joins a cluster with TLS, before a person has put in the token.
const TOKEN_OPTION: &str = " --token TOKEN";

/// Installs a further master of a cluster whose machines have services.
const JOIN_OVER_SSH: &str = "clusterctl join ssh://HOST";

/// The command lines that start the masters.
#[derive(Debug, PartialEq, Eq)]
pub struct NextSteps {
    /// Starts the first master, on this machine.
    pub first: String,
    /// Start further masters, each on its own machine and in an empty directory, `DIR`.
    pub others: Vec<String>,
}

impl NextSteps {
    /// Whether the master is a service of this machine, so that agents and contexts follow the masters by themselves.
    pub fn is_installed(&self) -> bool {
        self.others == [JOIN_OVER_SSH]
    }

    /// Returns the steps for master `name`, whose data directory `dir` is ready. `former` are the masters that the
    /// cluster had.
    pub fn new(name: &str, dir: &Path, former: &[MasterInfo]) -> Self {
        let towards = |master: &MasterInfo| dns::address_towards(master.rpc.ip());
        let own_ip = former.iter().filter_map(towards).find(|ip| !ip.is_loopback());
        let mode = master::context::keys::stored_mode(dir).ok().flatten();
        let mut steps = Self::on_machine(dns::has_address, own_ip, name, dir, mode, former);
        if let Some(command) = install::start_command(Path::new("/"), dir) {
            steps.first = command;
            steps.others = vec![JOIN_OVER_SSH.to_owned()];
        }
        steps
    }

    /// Returns the steps on a machine with these addresses. Agents come by themselves if the new master gets the
    /// address of a former one, so that is preferred to `own_ip`. `mode` says how the master uses TLS, if it has keys.
    fn on_machine(
        has_address: impl Fn(IpAddr) -> bool,
        own_ip: Option<IpAddr>,
        name: &str,
        dir: &Path,
        mode: Option<TlsMode>,
        former: &[MasterInfo],
    ) -> Self {
        let has_keys = mode.is_some();
        let same_name = || former.iter().filter(|master| master.name == name);
        let here = same_name().chain(former).find(|master| has_address(master.rpc.ip()));
        let own_ip = own_ip.unwrap_or(Ipv4Addr::LOCALHOST.into());
        let own = here.map_or(DEFAULT_PORTS.map(|port| SocketAddr::new(own_ip, port)), addresses);
        let join = format!("--join {}{}", own[1], if has_keys { TOKEN_OPTION } else { "" });
        let replaced = here.or(same_name().next());
        let others =
            former.iter().filter(|master| replaced.is_none_or(|replaced| replaced.rpc != master.rpc));
        let others = others.map(|master| {
            // The new master may have taken this one's name, and so left another one free.
            let free_name = replaced.filter(|_| master.name == name).unwrap_or(master);
            // With a token a master requires TLS.
            format!("{} {join}", start_line(&free_name.name, Path::new("DIR"), has_keys, addresses(master)))
        });
        let mut others: Vec<String> = others.collect();
        if others.is_empty() {
            let free_name = if name == "m2" { "m3" } else { "m2" };
            let insecure = insecure_option(&own[..2], has_keys);
            others.push(format!(
                "clusterctl master --name {free_name} --data-dir DIR --http IP:PORT --rpc IP:PORT --dns \
                 IP:PORT{insecure} {join}"
            ));
        }
        Self { first: start_line(name, dir, mode == Some(TlsMode::Require), own), others }
    }
}

impl fmt::Display for NextSteps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, others } = self;
        if self.is_installed() {
            return write!(
                f,
                "Next:\n  {first}\nThen `clusterctl status` lists the steps that are left. To add a master, from your own computer:\n  \
                 {JOIN_OVER_SSH}"
            );
        }
        write!(
            f,
            "Next:\n  {first}\nThen further masters, each in an empty directory:\n  {}",
            others.join("\n  ")
        )?;
        if others.iter().any(|line| line.ends_with(TOKEN_OPTION)) {
            write!(f, "\nEach with a TOKEN of its own, which `clusterctl tokens create master` prints.")?;
        }
        Ok(())
    }
}

/// Returns the addresses of a master for REST, for agents and masters, and for DNS.
fn addresses(master: &MasterInfo) -> [SocketAddr; 3] {
    let port = || master.http.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    let http = || SocketAddr::new(master.rpc.ip(), port().unwrap_or(DEFAULT_PORTS[0]));
    [master.http.parse().unwrap_or_else(|_| http()), master.rpc, master.dns]
}

/// Returns the option without which a master that does not require TLS refuses to listen beyond loopback. The addresses are
/// those for REST, and for agents and masters.
fn insecure_option(addresses: &[SocketAddr], requires_tls: bool) -> &'static str {
    let is_open = addresses.iter().any(|address| !address.ip().is_loopback());
    if is_open && !requires_tls { " --insecure" } else { "" }
}

fn start_line(name: &str, dir: &Path, requires_tls: bool, [http, rpc, dns]: [SocketAddr; 3]) -> String {
    let word = |text: &str| terminal::printable(&quote(text));
    let (name, dir) = (word(name), word(&dir.display().to_string()));
    let insecure = insecure_option(&[http, rpc], requires_tls);
    format!(
        "clusterctl master --name {name} --data-dir {dir} --http {http} --rpc {rpc} --dns {dns}{insecure}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn master(name: &str, ip: &str) -> MasterInfo {
        let at = |port: u16| format!("{ip}:{port}");
        MasterInfo {
            name: name.to_owned(),
            http: at(80),
            rpc: at(5050).parse().unwrap(),
            dns: at(53).parse().unwrap(),
            version: String::new(),
        }
    }

    fn line(name: &str, dir: &str, ip: &str) -> String {
        let end = if ip.starts_with("127.") { "" } else { " --insecure" };
        format!(
            "clusterctl master --name {name} --data-dir {dir} --http {ip}:80 --rpc {ip}:5050 --dns {ip}:53{end}"
        )
    }

    fn steps(name: &str, machine: &str, former: &[MasterInfo]) -> NextSteps {
        let machine: IpAddr = machine.parse().unwrap();
        NextSteps::on_machine(|ip| ip == machine, Some(machine), name, Path::new("/d"), None, former)
    }

    #[test]
    fn masters_keep_their_addresses_and_names() {
        let former = [master("m1", "10.0.0.1"), master("m2", "10.0.0.2"), master("m3", "10.0.0.3")];
        let joining =
            |name: &str, ip: &str, first: &str| format!("{} --join {first}:5050", line(name, "DIR", ip));
        let survivor = steps("m2", "10.0.0.2", &former);
        assert_eq!(survivor.first, line("m2", "/d", "10.0.0.2"));
        let others = [joining("m1", "10.0.0.1", "10.0.0.2"), joining("m3", "10.0.0.3", "10.0.0.2")];
        assert_eq!(survivor.others, others);
        // Restored as m1 on the machine of m2: the machine of m1 gets the name that is free.
        let exchanged = steps("m1", "10.0.0.2", &former);
        assert_eq!(exchanged.first, line("m1", "/d", "10.0.0.2"));
        assert_eq!(exchanged.others[0], joining("m2", "10.0.0.1", "10.0.0.2"));
        let elsewhere = steps("m1", "10.0.0.9", &former);
        let own = "--http 10.0.0.9:8080 --rpc 10.0.0.9:5050 --dns 10.0.0.9:8053 --insecure";
        assert_eq!(elsewhere.first, format!("clusterctl master --name m1 --data-dir /d {own}"));
        assert_eq!(elsewhere.others[0], joining("m2", "10.0.0.2", "10.0.0.9"));
    }

    #[test]
    fn further_masters_of_a_cluster_with_tls_need_tokens() {
        let ip: IpAddr = "10.0.0.1".parse().unwrap();
        let former = [master("m1", "10.0.0.1"), master("m2", "10.0.0.2")];
        // While a cluster changes over to TLS, its masters also accept connections without it.
        for (mode, is_insecure) in [(TlsMode::Require, false), (TlsMode::Prefer, true)] {
            let (dir, mode) = (Path::new("/d"), Some(mode));
            let steps = NextSteps::on_machine(|own| own == ip, Some(ip), "m1", dir, mode, &former);
            assert_eq!(steps.first.ends_with(" --insecure"), is_insecure, "{steps}");
            assert!(steps.others[0].ends_with(":53 --join 10.0.0.1:5050 --token TOKEN"), "{steps}");
            assert!(steps.to_string().contains("clusterctl tokens create master"), "{steps}");
        }
    }

    #[test]
    fn a_cluster_of_one_master_gets_another_name_for_the_next() {
        for (name, next) in [("m1", "--name m2 "), ("m2", "--name m3 ")] {
            let steps = steps(name, "127.0.0.1", &[master(name, "127.0.0.1")]);
            assert_eq!(steps.first, line(name, "/d", "127.0.0.1"));
            assert_eq!(steps.others.len(), 1);
            assert!(steps.others[0].contains(next) && steps.others[0].ends_with("--join 127.0.0.1:5050"));
        }
        let open = steps("m1", "10.0.0.1", &[master("m1", "10.0.0.1")]);
        assert!(open.others[0].ends_with("--dns IP:PORT --insecure --join 10.0.0.1:5050"), "{open}");
        let unknown = NextSteps::on_machine(|_| false, None, "it's", Path::new("/a b"), None, &[]);
        let defaults = "--http 127.0.0.1:8080 --rpc 127.0.0.1:5050 --dns 127.0.0.1:8053";
        assert_eq!(unknown.first, format!(r#"clusterctl master --name "it's" --data-dir '/a b' {defaults}"#));
    }
}
