//! Makes the client of the masters that the command line names, with the CAs and the tokens that the user has saved, and
//! looks into its errors.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use base::ids::KeyId;
use client::{ClientError, ClientNotice, ErrorResponse, MasterAddress, MasterClient, StatusCode};
use identity::tls::{anonymous_client_config, authority_key};
use identity::{CertificateDer, NodeStream, TrustedMasters, key_file};
use rustix::fs::{Access, access};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::args::{ClientArgs, DEFAULT_MASTER, INSTALLED_SOCKET, YELLOW};
use crate::contexts::{self, settings_file};
use crate::output::table::paint;
use crate::output::terminal::{self, INDENT};

/// The files with the certificate of the CA: for all users of a machine, and for one user.
pub(crate) const SYSTEM_CA: &str = "/etc/gantry/ca.pem";
const USER_CA: &str = "ca.pem";
const CERTIFICATE: &str = "CERTIFICATE";
/// Variable with the access token of a program. It comes before saved tokens.
pub(crate) const TOKEN_VARIABLE: &str = "CLUSTERCTL_TOKEN";
/// Maximum time to connect.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time until an installed master that is being started has its socket, and the time between two looks.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(3);
const SOCKET_PAUSE: Duration = Duration::from_millis(50);

/// File with the tokens. Only the user can read it.
pub(crate) const TOKENS: &str = "tokens.json";

/// Returns the saved tokens by the addresses of their masters, as users write them.
pub(crate) fn saved_tokens() -> anyhow::Result<BTreeMap<String, String>> {
    let Some(file) = settings_file(TOKENS) else { return Ok(BTreeMap::new()) };
    match std::fs::read(&file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(BTreeMap::new()),
        text => text
            .map_err(anyhow::Error::from)
            .and_then(|bytes| Ok(serde_json::from_str(&spec::reader::decode(&bytes)?)?))
            .with_context(|| format!("cannot read the access tokens in {}", file.display())),
    }
}

/// Returns a client of the masters that the command line names.
pub fn master_client(args: &ClientArgs) -> anyhow::Result<MasterClient> {
    let print = |notice| match notice {
        ClientNotice::Warning(text) => {
            terminal::print_error(&format!("{}: {text}", paint(YELLOW, "warning")))
        }
        ClientNotice::Waiting(text) => terminal::print_error(&text),
    };
    let master = MasterClient::new(addresses(args)?, print);
    if args.override_protection {
        master.override_protection();
    }
    Ok(master)
}

/// Returns the masters that the command line names, each with the user's token for it.
pub fn addresses(args: &ClientArgs) -> anyhow::Result<Vec<MasterAddress>> {
    let given = std::env::var(TOKEN_VARIABLE).ok();
    // `$(cat FILE)` keeps the byte order mark and the carriage return of a file from Windows.
    let given = given
        .map(|token| token.trim_start_matches('\u{feff}').trim().to_owned())
        .filter(|token| !token.is_empty());
    if let Some(mut context) = contexts::selected(args)? {
        contexts::ACTIVE.get_or_init(|| context.clone());
        context.token = given.or(context.token);
        return context.addresses();
    }
    if let Some(ssh) = args.master.iter().find(|name| name.starts_with("ssh://")) {
        bail!("SSH needs a context: clusterctl contexts add NAME {ssh}");
    }
    let installed = Path::new(INSTALLED_SOCKET);
    let mut addresses = if args.master == [DEFAULT_MASTER] && access(installed, Access::WRITE_OK).is_ok() {
        vec![MasterAddress::socket(installed)]
    } else {
        let parsed = args.master.iter().filter(|name| !name.is_empty()).map(|name| {
            MasterAddress::parse(name).with_context(|| {
                format!("`{name}` is not the address of a master; write it like http://10.0.0.1:8080")
            })
        });
        parsed.collect::<anyhow::Result<_>>()?
    };
    ensure!(
        !addresses.is_empty(),
        "--master or CLUSTERCTL_MASTER is empty; write an address like http://10.0.0.1:8080"
    );
    let tls = match addresses.iter().all(MasterAddress::is_socket) {
        true => None,
        false => Some(Arc::new(anonymous_client_config(trusted_masters(args.ca.as_deref())?)?)),
    };
    let saved = saved_tokens()?;
    for address in &mut addresses {
        address.token = given.clone().or_else(|| saved.get(&address.name).cloned());
        address.tls = tls.clone();
    }
    Ok(addresses)
}

/// Returns the error response of a master, if that is the error.
pub fn refusal(error: &anyhow::Error) -> Option<&ErrorResponse> {
    match error.downcast_ref()? {
        ClientError::Refused(refused) => Some(refused),
        _ => None,
    }
}

/// Returns whether a master has refused a request with this status.
pub fn has_status(error: &anyhow::Error, status: StatusCode) -> bool {
    refusal(error).is_some_and(|refused| refused.status == status)
}

/// Breaks the text of an error, whose causes are `joined` on one line, between the errors of a refused document.
pub fn error_lines(error: &anyhow::Error, joined: String) -> Vec<String> {
    let Some(refused) = refusal(error) else { return vec![joined] };
    let Some(context) = joined.strip_suffix(&refused.to_string()) else { return vec![joined] };
    let lines = refused.message.split('\n').enumerate();
    lines
        .map(|(n, line)| if n == 0 { format!("{context}{line}") } else { format!("{INDENT}{line}") })
        .collect()
}

/// Waits until the master that is installed on this machine has its socket, if that master is being started and the command line
/// names no other one. `systemctl start` and `restart` return before the socket exists.
pub(crate) async fn wait_for_installed_master(args: &ClientArgs) {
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
    terminal::print(&format!("{}: this client trusts the masters of {fingerprint} now", file.display()));
    if before.iter().any(|root| root[..] != authority[..]) {
        terminal::print(
            "the CA that was in this file is no longer trusted; for several clusters, keep a copy of each and use --ca, or contexts",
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
    use clap::Parser;
    use futures_util::poll;

    use super::*;
    use crate::args::Cli;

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
            addresses(&cli.client).map(|all| all.len())
        };
        assert_eq!(with_missing_ca("unix:/run/x.sock").unwrap(), 1);
        let error = with_missing_ca("unix:/run/x.sock,https://m2:443").unwrap_err().to_string();
        assert!(error.contains("/missing/ca.pem"), "{error}");
    }

    #[test]
    fn a_wrong_address_is_refused_with_an_example() {
        for wrong in ["10.0.0.1:80800", "ftp://m1", "m 1"] {
            let cli = Cli::parse_from(["clusterctl", "--master", wrong, "apps"]);
            let error = addresses(&cli.client).unwrap_err().to_string();
            assert!(error.contains("write it like http://10.0.0.1:8080"), "{error}");
        }
    }

    #[test]
    fn each_error_of_a_document_is_printed_on_a_line() {
        let (status, message) = (StatusCode::UNPROCESSABLE_ENTITY, "a\nb\nc".to_owned());
        let refused = ErrorResponse {
            status,
            message,
            lacks_agent: false,
            has_leader: false,
            locks: Vec::new(),
            grants: Vec::new(),
        };
        let error = anyhow::Error::new(ClientError::Refused(refused)).context("web.json");
        let joined = format!("{error:#}");
        assert_eq!(joined, "web.json: a; b; c");
        assert_eq!(error_lines(&error, joined), ["web.json: a", "  b", "  c"]);
    }
}
