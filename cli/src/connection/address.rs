//! Where requests are sent: to a master over TCP, with the CA of its cluster if it speaks https, or to the Unix socket of a
//! master on this machine.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use identity::tls::{anonymous_client_config, authority_key};
use identity::{CertificateDer, NodeStream, TrustedMasters, key_file};
use reqwest::{Method, RequestBuilder, Url};
use rustix::fs::{Access, access};
use spec::ids::KeyId;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::args::{ClientArgs, DEFAULT_MASTER, INSTALLED_SOCKET};
use crate::output::terminal;
use crate::verbs::access::login;

/// The files with the certificate of the CA: for all users of a machine, and for one user.
const SYSTEM_CA: &str = "/etc/gantry/ca.pem";
const USER_CA: &str = "ca.pem";
const CERTIFICATE: &str = "CERTIFICATE";
/// What the name of a Unix socket begins with.
const SOCKET: &str = "unix:";
/// Variable with the access token of a program. It comes before saved tokens.
pub const TOKEN_VARIABLE: &str = "CLUSTERCTL_TOKEN";
/// Maximum time to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time until an installed master that is being started has its socket, and the time between two looks.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(3);
const SOCKET_PAUSE: Duration = Duration::from_millis(50);
/// Interval at which the kernel asks the machine of a silent master for a sign of life. It begins after 15 s without data, and
/// closes the connection after three questions without an answer.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// The address of a master.
#[derive(Clone, Debug)]
pub struct MasterAddress {
    /// As users write it: `http://127.0.0.1:8080` or `unix:/run/gantry/rest.sock`.
    pub name: String,
    /// What paths are appended to.
    pub url: String,
    /// The client that connects to it.
    pub http: reqwest::Client,
    /// The access token of the user, if there is one for this master.
    pub token: Option<String>,
}

impl MasterAddress {
    /// Returns the addresses that the command line names.
    pub fn all(args: &ClientArgs) -> anyhow::Result<Vec<Self>> {
        let installed = Path::new(INSTALLED_SOCKET);
        let mut addresses = if args.master == [DEFAULT_MASTER] && access(installed, Access::WRITE_OK).is_ok()
        {
            vec![Self::socket(installed)?]
        } else {
            let names = args.master.iter().filter(|name| !name.is_empty());
            let has_tcp = names.clone().any(|name| !name.trim().starts_with(SOCKET));
            let masters = if has_tcp { trusted_masters(args.ca.as_deref())? } else { Default::default() };
            let tcp = client(masters)?.build()?;
            let addresses = names.map(|name| match name.trim().strip_prefix(SOCKET) {
                Some(path) => Self::socket(Path::new(path)),
                None => {
                    let address = Self::tcp(name, tcp.clone());
                    let url = Url::parse(&address.url).ok();
                    ensure!(
                        url.is_some_and(|url| url.has_host() && matches!(url.scheme(), "http" | "https")),
                        "`{name}` is not the address of a master; write it like http://10.0.0.1:8080"
                    );
                    Ok(address)
                }
            });
            addresses.collect::<anyhow::Result<_>>()?
        };
        ensure!(
            !addresses.is_empty(),
            "--master or CLUSTERCTL_MASTER is empty; write an address like http://10.0.0.1:8080"
        );
        let saved = login::saved_tokens()?;
        let given = std::env::var(TOKEN_VARIABLE).ok();
        // `$(cat FILE)` keeps the byte order mark and the carriage return of a file from Windows.
        let given = given
            .map(|token| token.trim_start_matches('\u{feff}').trim().to_owned())
            .filter(|token| !token.is_empty());
        for address in &mut addresses {
            address.token = given.clone().or_else(|| saved.get(&address.name).cloned());
        }
        Ok(addresses)
    }

    fn socket(path: &Path) -> anyhow::Result<Self> {
        let http = client(TrustedMasters::default())?.unix_socket(path).build()?;
        let (name, url) = (format!("{SOCKET}{}", path.display()), "http://localhost".to_owned());
        Ok(Self { name, url, http, token: None })
    }

    /// Returns the address `host:port`, with or without a scheme.
    fn tcp(name: &str, http: reqwest::Client) -> Self {
        let name = name.trim().trim_end_matches('/');
        let name = if name.contains("://") { name.to_owned() } else { format!("http://{name}") };
        Self { url: name.clone(), name, http, token: None }
    }

    /// Returns whether this is the socket of a master, whose user needs no token.
    pub fn is_socket(&self) -> bool {
        self.name.starts_with(SOCKET)
    }

    /// Returns a request with the access token of the user.
    pub fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let request = self.http.request(method, format!("{}{path}", self.url));
        match &self.token {
            Some(token) => request.bearer_auth(token.trim()),
            None => request,
        }
    }

    /// Returns the address of another master of the same cluster, which is reached in the same way. `None` if this is a socket:
    /// other masters do not trust the user of a socket.
    pub fn other(&self, host_and_port: &str) -> Option<Self> {
        let (scheme, _) = self.name.split_once("://")?;
        let other = Self::tcp(&format!("{scheme}://{host_and_port}"), self.http.clone());
        Some(Self { token: self.token.clone(), ..other })
    }

    /// Returns a request that another master answers if that master runs. Masters answer this request to every client, so a
    /// client that uses a socket sends it without TLS.
    pub fn ping(&self, host_and_port: &str) -> anyhow::Result<RequestBuilder> {
        if let Some(other) = self.other(host_and_port) {
            return Ok(other.http.get(format!("{}/ping", other.url)));
        }
        let http = client(TrustedMasters::default())?.build()?;
        Ok(http.get(format!("http://{host_and_port}/ping")))
    }
}

/// Waits until the master that is installed on this machine has its socket, if that master is being started and the command line
/// names no other one. `systemctl start` and `restart` return before the socket exists.
pub async fn wait_for_installed_master(args: &ClientArgs) {
    if args.master == [DEFAULT_MASTER] {
        wait_for_socket(Path::new(INSTALLED_SOCKET), SOCKET_TIMEOUT).await;
    }
}

/// Waits for a socket whose directory exists: systemd creates the directory before it starts the master, and removes it after the
/// end of the master.
async fn wait_for_socket(socket: &Path, time_limit: Duration) {
    let waiting = async {
        while socket.parent().is_some_and(Path::exists) && !socket.exists() {
            sleep(SOCKET_PAUSE).await;
        }
    };
    // Without the socket the request fails, and the error says what to do.
    let _ = timeout(time_limit, waiting).await;
}

/// Returns a client that trusts these masters.
fn client(masters: TrustedMasters) -> anyhow::Result<reqwest::ClientBuilder> {
    // The proxy settings of the environment are for the web; masters are reached directly.
    let builder = reqwest::Client::builder().no_proxy().connect_timeout(CONNECT_TIMEOUT);
    // A command in a task may not read its input for minutes, and then its master does not either. By default the kernel closes
    // such a connection after 30 s.
    let builder = builder.tcp_user_timeout(None::<Duration>).tcp_keepalive_interval(KEEPALIVE_INTERVAL);
    Ok(builder.tls_backend_preconfigured(anonymous_client_config(masters)?))
}

/// Returns the masters of the CAs in the given file. Without one, the file of the user counts, or else the file of the machine.
fn trusted_masters(given: Option<&Path>) -> anyhow::Result<TrustedMasters> {
    let known = [settings_file(USER_CA), Some(PathBuf::from(SYSTEM_CA))]
        .into_iter()
        .flatten()
        .find(|file| file.exists());
    let Some(file) = given.map(Path::to_owned).or(known) else { return Ok(TrustedMasters::default()) };
    let text = crate::host::text_file::read(&file)?;
    // While the CA is replaced, `clusterctl ca show` prints two.
    let parts = text.split_inclusive("-----END CERTIFICATE-----");
    let roots: Vec<Vec<u8>> = parts.filter_map(|part| key_file::from_pem(CERTIFICATE, part)).collect();
    if roots.is_empty() {
        bail!("{} contains no certificate; `clusterctl ca show` prints that of the CA", file.display());
    }
    Ok(TrustedMasters { roots, ..TrustedMasters::default() })
}

/// Returns the path of a file with settings of the user.
pub fn settings_file(file: &str) -> Option<PathBuf> {
    let directory = |name: &str| std::env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from);
    let settings = directory("XDG_CONFIG_HOME").or_else(|| Some(directory("HOME")?.join(".config")))?;
    Some(settings.join("gantry").join(file))
}

/// Fetches the certificate of the CA with this fingerprint from a master, and trusts it from now on.
pub async fn trust(url: &str, fingerprint: KeyId) -> anyhow::Result<()> {
    let address = url.trim().trim_end_matches('/');
    let address = address.split_once("://").map_or(address, |(_, address)| address);
    let masters = TrustedMasters { authority: Some(fingerprint), ..TrustedMasters::default() };
    let config = anonymous_client_config(masters)?;
    let connecting = async {
        let tcp = TcpStream::connect(address).await.with_context(|| {
            format!("cannot connect to {address}: write the host and the port of a master that runs")
        })?;
        NodeStream::connect(tcp, config.into()).await.with_context(|| {
            format!(
                "{address} is not a master of the cluster with the fingerprint {fingerprint}, or speaks no TLS"
            )
        })
    };
    let connected = timeout(CONNECT_TIMEOUT, connecting).await;
    let (_, chain) = connected.map_err(|_| {
        anyhow!("{address} does not answer: is its machine on, and does a firewall let you through?")
    })??;
    // The last one is that which the CA has signed itself. Other programs trust no other.
    let authority = chain.iter().rfind(|certificate| authority_key(certificate) == Some(fingerprint));
    let Some(authority) = authority else { bail!("{address} has sent no certificate of its CA") };
    let file = settings_file(USER_CA).context("neither HOME nor XDG_CONFIG_HOME is set")?;
    let before = trusted_masters(Some(&file)).map(|trusted| trusted.roots).unwrap_or_default();
    save(&file, authority).with_context(|| format!("cannot write {}", file.display()))?;
    terminal::print(&format!("{}: clusterctl trusts the masters of {fingerprint} now", file.display()));
    if before.iter().any(|root| root[..] != authority[..]) {
        terminal::print(
            "the CA that was in this file is no longer trusted; for several clusters, keep a copy of each and use --ca",
        );
    }
    Ok(())
}

fn save(file: &Path, authority: &CertificateDer<'_>) -> std::io::Result<()> {
    file.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    std::fs::write(file, key_file::to_pem(CERTIFICATE, authority))
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::os::fd::BorrowedFd;

    use clap::Parser;
    use futures_util::poll;
    use rustix::net::getsockname;
    use rustix::net::sockopt::tcp_user_timeout;
    use tokio::net::TcpListener;

    use super::*;
    use crate::args::Cli;

    fn addresses(masters: &str) -> Vec<MasterAddress> {
        let cli = Cli::parse_from(["clusterctl", "--master", masters, "apps"]);
        MasterAddress::all(&cli.client).unwrap()
    }

    #[tokio::test]
    async fn a_master_that_is_being_started_is_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("gantry/rest.sock");
        let mut waiting = std::pin::pin!(wait_for_socket(&socket, Duration::MAX));
        assert!(poll!(waiting.as_mut()).is_ready(), "no service runs");
        std::fs::create_dir(dir.path().join("gantry")).unwrap();
        waiting.set(wait_for_socket(&socket, Duration::MAX));
        assert!(poll!(waiting.as_mut()).is_pending());
        std::fs::write(&socket, "").unwrap();
        waiting.await;
    }

    #[test]
    fn all_cas_in_a_file_are_trusted() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(trusted_masters(Some(file.path())).is_err());
        let roots = vec![vec![1; 100], vec![2; 100]];
        let [first, second] = [0, 1].map(|number: usize| key_file::to_pem(CERTIFICATE, &roots[number]));
        std::fs::write(&file, format!("fingerprint 1\n{first}the one before it:\n{second}")).unwrap();
        assert_eq!(trusted_masters(Some(file.path())).unwrap().roots, roots);
    }

    #[test]
    fn a_socket_needs_no_ca() {
        let with_missing_ca = |masters: &str| {
            let cli = Cli::parse_from(["clusterctl", "--ca", "/missing/ca.pem", "--master", masters, "apps"]);
            MasterAddress::all(&cli.client).map(|all| all.len())
        };
        assert_eq!(with_missing_ca("unix:/run/x.sock").unwrap(), 1);
        let error = with_missing_ca("unix:/run/x.sock,https://m2:443").unwrap_err().to_string();
        assert!(error.contains("/missing/ca.pem"), "{error}");
    }

    #[tokio::test]
    #[allow(unsafe_code, reason = "reqwest does not show its sockets")]
    async fn a_connection_lasts_while_its_master_does_not_read() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let http = client(TrustedMasters::default()).unwrap().build().unwrap();
        let request = http.get(format!("http://{}", listener.local_addr().unwrap()));
        let _asking = tokio::spawn(request.send());
        let (_stream, own_address) = listener.accept().await.unwrap();
        let mut timeouts = Vec::new();
        for file in std::fs::read_dir("/proc/self/fd").unwrap() {
            let number = file.unwrap().file_name().to_str().unwrap().parse().unwrap();
            // SAFETY: two system calls ask for properties of the descriptor, and fail if another test has closed it.
            let socket = unsafe { BorrowedFd::borrow_raw(number) };
            let address = getsockname(socket).ok().and_then(|address| SocketAddr::try_from(address).ok());
            if address == Some(own_address) {
                timeouts.push(tcp_user_timeout(socket).unwrap());
            }
        }
        assert_eq!(timeouts, [0], "the only socket of the client has no limit");
    }

    #[test]
    fn masters_are_named_by_url_address_or_socket() {
        let all = addresses("10.0.0.1:80, https://m2:443/,unix:/run/x.sock");
        let names: Vec<(&str, &str)> = all.iter().map(|address| (&*address.name, &*address.url)).collect();
        let expected = [
            ("http://10.0.0.1:80", "http://10.0.0.1:80"),
            ("https://m2:443", "https://m2:443"),
            ("unix:/run/x.sock", "http://localhost"),
        ];
        assert_eq!(names, expected);
        assert_eq!(all[1].other("m3:443").unwrap().name, "https://m3:443");
        assert!(all[2].other("m3:443").is_none());
        for wrong in ["10.0.0.1:80800", "ftp://m1", "m 1"] {
            let cli = Cli::parse_from(["clusterctl", "--master", wrong, "apps"]);
            let error = MasterAddress::all(&cli.client).unwrap_err().to_string();
            assert!(error.contains("write it like http://10.0.0.1:8080"), "{error}");
        }
        let ping =
            |address: &MasterAddress| address.ping("m3:81").unwrap().build().unwrap().url().to_string();
        assert_eq!([&all[1], &all[2]].map(ping), ["https://m3:81/ping", "http://m3:81/ping"]);
    }
}
