//! Downloads artifacts over HTTP and HTTPS.
//!
//! An app may name any address that its policy lists, also an address of this machine. A redirect may not lead to this
//! machine, because a server could otherwise make the agent send requests to a master or a metadata service; the list of the
//! policy holds for redirects too. Host names are resolved once, and the checked address is the one that is connected to. What
//! an app requests over HTTPS never comes over plain HTTP, and only the server that it names gets the user and the password in
//! its URL. A proxy resolves names itself, so behind one a redirect is checked only as far as this machine knows the name.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dns::resolver::ClusterNames;
use futures_util::StreamExt;
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use hyper::header::{AUTHORIZATION, LOCATION};
use hyper::{Request, Response, Uri};
use identity::dial;
use identity::http_client::{Client, ClientSettings, ServerAddress, explain};
use identity::proxy::{ProxySettings, host, is_local_address, is_secure, of_proxy, port, refusal};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_rustls::rustls::RootCertStore;

use super::proxy::proxy_for;
use super::{FetchRules, SILENCE_MAX, SourceContent, public_part, with_silence_limit};

/// Maximum number of requests for one artifact, redirects included; browsers have similar limits.
const REDIRECTS_MAX: usize = 10;
/// Time for looking up the target of a redirect behind a proxy, where resolvers often do not answer for outside names.
const PROXIED_LOOKUP_MAX: Duration = Duration::from_secs(2);
/// Servers put file names into `Location` as they are. Bytes beyond ASCII are escaped too.
const ESCAPED_IN_LOCATION: &AsciiSet = &CONTROLS.add(b' ');

/// A server that has answered with a redirect.
#[derive(Clone)]
struct Redirector {
    uri: Uri,
    /// `None` if it was reached through a proxy.
    address: Option<SocketAddr>,
}

/// Requests `uri`, follows redirects, and returns the content. `roots` are the authorities that sign the certificates
/// of servers; without them those of the machine.
pub(super) async fn open(
    uri: &str,
    rules: &FetchRules,
    proxies: &ProxySettings,
    roots: Option<&RootCertStore>,
) -> io::Result<SourceContent> {
    let named: Uri = uri.parse().map_err(io::Error::other)?;
    let (mut uri, mut redirected_by, needs_tls) = (named.clone(), None, is_secure(&named));
    for _ in 0..REDIRECTS_MAX {
        let proxy = proxy_for(&uri, proxies, rules)?;
        let client = if let Some(proxy) = &proxy {
            check_proxied_redirect(&uri, redirected_by.as_ref(), rules).await?;
            guarded_client(proxy.uri(), None, rules, proxies.clone(), roots)
        } else {
            guarded_client(&uri, redirected_by, rules, ProxySettings::default(), roots)
        };
        let response = with_silence_limit(get(&client, &uri, login(&named, &uri))).await??;
        let address = response.extensions().get::<ServerAddress>().and_then(|server| server.0);
        redirected_by = Some(Redirector { uri: uri.clone(), address });
        // Within a tunnel, the response comes from the server itself.
        let proxy = proxy.filter(|_| !is_secure(&uri));
        let status = response.status();
        if status.is_success() {
            let body = response.into_body();
            let size = body.size_hint().exact();
            let parts = body.into_data_stream().map(|part| part.map_err(|error| explain(&error)));
            return Ok((parts.boxed(), size));
        }
        let next = response.headers().get(LOCATION).filter(|_| status.is_redirection());
        let next = next.ok_or_else(|| match &proxy {
            Some(proxy) => of_proxy(proxy, &refusal(status)),
            None => io::Error::other(format!("the server answered {status}")),
        })?;
        uri = redirect(&uri, &percent_encode(next.as_bytes(), ESCAPED_IN_LOCATION).to_string(), needs_tls)?;
        if !rules.policy.allows_redirect(&uri.to_string()) {
            return Err(io::Error::other(format!(
                "redirected to {}: the policy of the app's group does not list this address (`clusterctl policies set GROUP \
                 --fetch URI`)",
                public_part(&uri.to_string())
            )));
        }
    }
    Err(io::Error::other(format!("more than {REDIRECTS_MAX} redirections")))
}

/// Returns the header `Authorization` for a request to `uri`: user and password in the URL that the app has `named`, as
/// other clients send them. Servers to which a redirect leads do not get them.
fn login(named: &Uri, uri: &Uri) -> Option<String> {
    let server = |uri: &Uri| (is_secure(uri), host(uri).to_ascii_lowercase(), port(uri));
    let (login, _) = named.authority()?.as_str().rsplit_once('@')?;
    if server(named) != server(uri) {
        return None;
    }
    let mut login: Vec<u8> = percent_decode_str(login).collect();
    if !login.contains(&b':') {
        login.push(b':');
    }
    Some(format!("Basic {}", STANDARD.encode(login)))
}

/// Returns the addresses of the host of `uri`: those that tasks find for names of the cluster, and those that the machine's
/// resolvers know for all others.
async fn resolve(uri: &Uri, names: Option<&ClusterNames>) -> io::Result<Vec<SocketAddr>> {
    let (host, port) = (host(uri), port(uri));
    if let Some(names) = names
        && let Some(addresses) = names.addresses(host).await?
    {
        return Ok(addresses.into_iter().map(|ip| SocketAddr::new(ip, port)).collect());
    }
    Ok(lookup_host((host, port)).await?.collect())
}

/// Connects to the host of `uri`. If a server redirected to it, only addresses that [`may_redirect`] permits
/// are used.
async fn connect(uri: &Uri, redirected_by: Option<&Redirector>, rules: &FetchRules) -> io::Result<TcpStream> {
    let mut allowed = resolve(uri, rules.names.as_ref()).await?;
    let is_closed = |address: &SocketAddr| match (address.ip().to_canonical(), &rules.gate) {
        (IpAddr::V4(ip), Some(gate)) => !gate.may_call(ip),
        _ => false,
    };
    if allowed.iter().any(is_closed) {
        return Err(io::Error::other(format!(
            "{} is a container of another group. `clusterctl policies set GROUP --reachable-from GROUP` opens that",
            host(uri)
        )));
    }
    let Some(server) = redirected_by.map(|server| server.address) else {
        return dial::first_of(allowed).await;
    };
    allowed.retain(|address| may_redirect(server, *address, &rules.masters));
    let stream = if allowed.is_empty() { None } else { Some(dial::first_of(allowed).await?) };
    // An address of another network interface also leads to this machine; both ends then have the same
    // address.
    let is_elsewhere = |stream: &TcpStream| {
        let (own, peer) = (stream.local_addr()?, stream.peer_addr()?);
        io::Result::Ok(Some(peer) == server || peer.ip() != own.ip())
    };
    match stream {
        Some(stream) if is_elsewhere(&stream)? => Ok(stream),
        _ => Err(forbidden_redirect(uri)),
    }
}

fn forbidden_redirect(uri: &Uri) -> io::Error {
    io::Error::other(format!(
        "redirected to {}: only an app may name an address of this machine, a master or the local link",
        public_part(&uri.to_string())
    ))
}

/// Applies the rules for redirects to a request that goes through a proxy, which may run on this machine.
async fn check_proxied_redirect(
    uri: &Uri,
    redirected_by: Option<&Redirector>,
    rules: &FetchRules,
) -> io::Result<()> {
    if redirected_by.is_none_or(|server| host(&server.uri) == host(uri) && port(&server.uri) == port(uri)) {
        return Ok(());
    }
    let Ok(Ok(addresses)) = timeout(PROXIED_LOOKUP_MAX, resolve(uri, None)).await else { return Ok(()) };
    // Only addresses of this machine can be bound.
    let is_forbidden = |ip: IpAddr| is_internal(ip, &rules.masters) || UdpSocket::bind((ip, 0)).is_ok();
    if addresses.iter().map(SocketAddr::ip).any(is_forbidden) { Err(forbidden_redirect(uri)) } else { Ok(()) }
}

/// Whether a server may redirect the agent to this address. It may always redirect to itself. Otherwise this
/// machine and the masters are excluded, because the agent may have access to them, and link-local addresses,
/// where clouds provide credentials.
fn may_redirect(server: Option<SocketAddr>, to: SocketAddr, masters: &[IpAddr]) -> bool {
    server == Some(to) || !is_internal(to.ip(), masters)
}

/// Whether an address belongs to a master, or has a meaning only on this machine or its link.
pub(super) fn is_internal(ip: IpAddr, masters: &[IpAddr]) -> bool {
    let ip = ip.to_canonical();
    is_local_address(ip) || masters.iter().any(|master| master.to_canonical() == ip)
}

/// Returns a client that connects to `server` alone. What may be reached depends on who redirected, so no connection is used twice.
fn guarded_client(
    server: &Uri,
    redirected_by: Option<Redirector>,
    rules: &FetchRules,
    proxies: ProxySettings,
    roots: Option<&RootCertStore>,
) -> Client {
    let hop = (server.clone(), redirected_by, rules.clone());
    Client::new(ClientSettings {
        proxies,
        roots: roots.cloned(),
        extra_roots: None,
        silence_max: SILENCE_MAX,
        dialer: Box::new(move |_| {
            let (server, redirected_by, rules) = hop.clone();
            Box::pin(async move { connect(&server, redirected_by.as_ref(), &rules).await })
        }),
    })
}

/// Requests `uri` with this login, never with one that a redirect has put into the URL.
async fn get(client: &Client, uri: &Uri, login: Option<String>) -> io::Result<Response<Incoming>> {
    let server = uri.authority().and_then(|authority| authority.as_str().rsplit('@').next());
    let uri = hyper::http::uri::Builder::from(uri.clone()).authority(server.unwrap_or_default()).build();
    let mut request = Request::get(uri.map_err(io::Error::other)?);
    if let Some(login) = login {
        request = request.header(AUTHORIZATION, login);
    }
    client.open(request.body(String::new()).map_err(io::Error::other)?).await
}

/// Resolves the target of a redirect: an absolute URL, or a path on the same server. With `needs_tls` only HTTPS is
/// accepted.
fn redirect(from: &Uri, location: &str, needs_tls: bool) -> io::Result<Uri> {
    let scheme = from.scheme_str().unwrap_or("http");
    let host = from.authority().map(ToString::to_string).unwrap_or_default();
    let absolute = match location.split_once("://") {
        // A path may have a URL in its query.
        Some((scheme, _)) if !scheme.contains(['/', '?', '#']) => location.to_owned(),
        _ if location.starts_with("//") => format!("{scheme}:{location}"),
        _ if location.starts_with('/') => format!("{scheme}://{host}{location}"),
        _ => {
            let (directory, _) = from.path().rsplit_once('/').unwrap_or_default();
            format!("{scheme}://{host}{directory}/{location}")
        }
    };
    let refused = |why: &dyn std::fmt::Display| {
        io::Error::other(format!("redirected to {}: {why}", public_part(&absolute)))
    };
    match absolute.split_once("://") {
        Some(("https", _)) => {}
        Some(("http", _)) if !needs_tls => {}
        Some(("http", _)) => return Err(refused(&"the app asks for https, so plain http is not accepted")),
        _ => return Err(refused(&"only http and https are supported")),
    }
    absolute.parse().map_err(|error: hyper::http::uri::InvalidUri| refused(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirect_locations_are_resolved_against_the_url() {
        for (from, location, expected) in [
            ("http://h:1/a/b?c", "/x", Some("http://h:1/x")),
            ("http://h:1/a/b?c", "y", Some("http://h:1/a/y")),
            ("http://h:1/a/b?c", "http://other/z", Some("http://other/z")),
            ("http://h:1/a/b?c", "//other/z", Some("http://other/z")),
            ("http://h:1/a/b?c", "/x?back=http://h:1/a", Some("http://h:1/x?back=http://h:1/a")),
            ("http://h:1/a/b?c", "https://other/z", Some("https://other/z")),
            ("http://h:1/a/b?c", "file:///etc/passwd", None),
            ("https://h/a/b", "y", Some("https://h/a/y")),
            ("https://h/a/b", "//other/z", Some("https://other/z")),
            ("https://h/a/b", "http://h/a/b", None),
        ] {
            let found = redirect(&from.parse().unwrap(), location, from.starts_with("https"));
            assert_eq!(found.ok().map(|uri| uri.to_string()).as_deref(), expected, "{from} {location}");
        }
        let found = redirect(&"https://h/a".parse().unwrap(), "http://h/b", false);
        assert!(found.is_ok(), "the app asked for http in the first place");
        let error = redirect(&"https://h/a".parse().unwrap(), "http://ann:secret@h/b?signature=secret", true);
        let error = error.unwrap_err().to_string();
        assert!(error.contains("http://h/b:") && !error.contains("secret"), "{error}");
    }

    #[test]
    fn only_the_server_that_the_app_names_gets_the_login_in_its_url() {
        let sent = |named: &str, to: &str| login(&named.parse().unwrap(), &to.parse().unwrap());
        let named = "https://ann:p%40ss@files/a";
        for (to, is_sent) in [
            (named, true),
            ("https://FILES:443/b", true),
            ("https://files:8443/b", false),
            ("http://files/b", false),
            ("https://other/b", false),
            ("https://eve:x@other/b", false),
        ] {
            assert_eq!(sent(named, to).as_deref(), is_sent.then_some("Basic YW5uOnBAc3M="), "{to}");
        }
        assert_eq!(sent("http://ann@files/a", "http://files/a").as_deref(), Some("Basic YW5uOg=="));
        assert_eq!(sent("http://files/a", "http://files/a"), None);
    }

    /// Starts an HTTPS server for `localhost` and `files.invalid` that answers each request with `body`. Returns its port, and the
    /// authority that has signed its certificate.
    async fn tls_server(body: &'static str) -> (u16, RootCertStore) {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        use tokio_rustls::TlsAcceptor;
        use tokio_rustls::rustls::ServerConfig;

        let certified =
            rcgen::generate_simple_self_signed(["localhost", "files.invalid"].map(str::to_owned)).unwrap();
        let key = certified.signing_key.serialize_der().try_into().unwrap();
        let certificate = certified.cert.der().clone();
        let mut roots = RootCertStore::empty();
        roots.add(certificate.clone()).unwrap();
        let config = ServerConfig::builder_with_provider(identity::tls::crypto_provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate], key)
            .unwrap();
        let acceptor = TlsAcceptor::from(std::sync::Arc::new(config));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                // A client that does not trust the certificate ends the handshake.
                let Ok(mut stream) = acceptor.accept(stream).await else { continue };
                let _request = stream.read(&mut [0; 4096]).await;
                let answer = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
                let _client_may_have_left = stream.write_all(answer.as_bytes()).await;
                let _client_may_have_left = stream.shutdown().await;
            }
        });
        (port, roots)
    }

    #[tokio::test]
    async fn only_servers_with_a_trusted_certificate_for_their_name_are_read() {
        let (port, roots) = tls_server("content").await;
        let (mut content, size) = open(
            &format!("https://localhost:{port}/x"),
            &FetchRules::default(),
            &ProxySettings::default(),
            Some(&roots),
        )
        .await
        .unwrap();
        assert_eq!(content.next().await.unwrap().unwrap(), "content");
        assert_eq!(size, Some(7));
        for (uri, roots) in [
            (format!("https://127.0.0.1:{port}/x"), &roots),
            (format!("https://localhost:{port}/x"), &RootCertStore::empty()),
        ] {
            let error = open(&uri, &FetchRules::default(), &ProxySettings::default(), Some(roots))
                .await
                .err()
                .expect("not trusted")
                .to_string();
            assert!(error.contains("TLS with"), "{error}");
        }
    }

    /// Starts a proxy that gives these answers in turn, and then connects the client to the local port `tunnel`, if any. Returns
    /// the settings for it, with a login, and the heads of the requests that it gets, in lower case.
    async fn proxy_server(
        answers: Vec<String>,
        tunnel: Option<u16>,
    ) -> (ProxySettings, std::sync::mpsc::Receiver<String>) {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://ann:p%40ss@{}", listener.local_addr().unwrap());
        let (seen, requests) = std::sync::mpsc::channel();
        tokio::spawn(async move {
            for answer in answers {
                let (mut client, mut head) = (listener.accept().await.unwrap().0, Vec::new());
                while !head.ends_with(b"\r\n\r\n") {
                    head.push(client.read_u8().await.unwrap());
                }
                seen.send(String::from_utf8(head).unwrap().to_ascii_lowercase()).unwrap();
                client.write_all(format!("HTTP/1.1 {answer}").as_bytes()).await.unwrap();
                if let Some(port) = tunnel {
                    let mut server = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
                    let _ends_with_the_test = tokio::io::copy_bidirectional(&mut client, &mut server).await;
                }
            }
        });
        (ProxySettings::read(|name| name.starts_with("HTTP").then(|| url.clone())), requests)
    }

    const PROXY_LOGIN: &str = "proxy-authorization: basic yw5uonbac3m=\r\n";

    #[tokio::test]
    async fn a_proxy_gets_the_whole_url_of_a_plain_request_and_of_its_redirect() {
        let answers = ["302 Found\r\nLocation: /b ü\r\n\r\n", "200 OK\r\nContent-Length: 4\r\n\r\nbody"];
        let (proxies, requests) = proxy_server(answers.map(str::to_owned).into(), None).await;
        let (mut content, _) =
            open("http://bob:x@files.invalid:81/a?q", &FetchRules::default(), &proxies, None).await.unwrap();
        assert_eq!(content.next().await.unwrap().unwrap(), "body");
        for path in ["a?q", "b%20%c3%bc"] {
            let request = requests.try_recv().unwrap();
            assert!(request.starts_with(&format!("get http://files.invalid:81/{path} ")), "{request}");
            assert!(request.contains(PROXY_LOGIN) && request.contains("\nauthorization: "), "{request}");
        }
    }

    #[tokio::test]
    async fn https_goes_through_a_tunnel() {
        let (port, roots) = tls_server("content").await;
        let (proxies, requests) =
            proxy_server(vec!["200 Connection established\r\n\r\n".to_owned()], Some(port)).await;
        let opened =
            open("https://bob:x@files.invalid/a", &FetchRules::default(), &proxies, Some(&roots)).await;
        assert_eq!(opened.unwrap().0.next().await.unwrap().unwrap(), "content");
        let request = requests.try_recv().unwrap();
        assert!(
            request.starts_with("connect files.invalid:443 ") && request.contains(PROXY_LOGIN),
            "{request}"
        );
        assert!(!request.contains("\nauthorization: "), "{request}");
    }

    #[tokio::test]
    async fn a_refusal_names_the_proxy_but_not_its_password() {
        for uri in ["http://files.invalid/a", "https://files.invalid/a"] {
            let (proxies, _requests) = proxy_server(vec!["407 No\r\n\r\n".to_owned()], None).await;
            let error = open(uri, &FetchRules::default(), &proxies, None).await.err().unwrap().to_string();
            assert!(
                error.starts_with("through the proxy http://127.0.0.1:") && error.contains("407"),
                "{error}"
            );
            assert!(!error.contains("ann"), "{error}");
        }
    }

    #[tokio::test]
    async fn a_server_behind_a_proxy_cannot_redirect_to_this_machine() {
        let own = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let redirect = format!("302 Found\r\nLocation: http://{}/b\r\n\r\n", own.local_addr().unwrap());
        let (proxies, _requests) = proxy_server(vec![redirect], None).await;
        let error =
            open("http://files.invalid/a", &FetchRules::default(), &proxies, None).await.err().unwrap();
        assert!(error.to_string().contains("only an app may name"), "{error}");
    }

    #[test]
    fn redirects_to_local_addresses_and_masters_are_refused() {
        let masters: Vec<IpAddr> = vec!["10.0.0.1".parse().unwrap(), "::ffff:10.0.0.2".parse().unwrap()];
        let may = |server: &str, to: &str| {
            may_redirect(Some(server.parse().unwrap()), to.parse().unwrap(), &masters)
        };
        for (to, allowed) in [
            ("192.0.2.2:80", true),
            ("[2001:db8::1]:80", true),
            ("192.0.2.1:80", true),
            ("127.0.0.1:8080", false),
            ("127.9.9.9:8080", false),
            ("[::1]:8080", false),
            ("[::ffff:127.0.0.1]:8080", false),
            ("0.0.0.0:8080", false),
            ("[::]:8080", false),
            ("169.254.169.254:80", false),
            ("[fe80::1]:80", false),
            ("255.255.255.255:80", false),
            ("10.0.0.1:8080", false),
            ("[::ffff:10.0.0.1]:8080", false),
            ("10.0.0.2:8080", false),
        ] {
            assert_eq!(may("192.0.2.1:80", to), allowed, "{to}");
        }
        assert!(may("127.0.0.1:9000", "127.0.0.1:9000"), "the same server on a laptop");
        assert!(!may("127.0.0.1:9000", "127.0.0.1:8080"), "another one, which may be the master");
    }
}
