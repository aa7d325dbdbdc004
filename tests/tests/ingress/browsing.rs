//! The same ordinary requests through Caddy and through an ingress, with the same routes. The client and the app must see the same.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::process::Command;

use anyhow::{Context, ensure};
use harness::{ProcessCluster, free_address, http, wait_for};
use serde_json::json;

use super::caddy;
use super::shop::IngressAgent;

/// Response headers that describe the proxy or one connection.
const OWN_HEADERS: [&str; 7] =
    ["x-request-id", "date", "server", "via", "alt-svc", "connection", "transfer-encoding"];
/// The scheme and curl's option for each protocol.
const PROTOCOLS: [(&str, &str); 3] = [("http", "--http1.1"), ("https", "--http1.1"), ("https", "--http2")];

/// A URL without its scheme, further arguments of curl, and the status.
type Visit = (&'static str, &'static [&'static str], u16);

const VISITS: &[Visit] = &[
    (
        "shop.test/",
        &["-H", "Accept-Language: de,en;q=0.5", "-H", "Sec-Fetch-Mode: navigate", "-e", "http://a/"],
        200,
    ),
    ("SHOP.test/a%20b/caf%C3%A9;v=1/[x]|^?q=a+b%26c&d[]={1}|`\\^&e=100%", &[], 200),
    ("shop.test/a%2Fb//c?", &[], 200),
    ("shop.test/", &["-H", "Authorization: Basic YTpi", "-H", "Empty;", "-H", "Snake_Case: caf\u{e9}"], 200),
    ("shop.test/", &["-H", "X-Forwarded-For: 192.0.2.1", "-H", "X-Forwarded-Proto: ftp"], 200),
    ("shop.test/", &["-H", "Cookie: a=1; b=\"2\""], 200),
    (
        "shop.test/",
        &["-X", "OPTIONS", "-H", "Origin: http://a", "-H", "Access-Control-Request-Method: PUT"],
        200,
    ),
    ("shop.test/form", &["-d", "a=1&b=2"], 200),
    ("shop.test/form", &["-d", ""], 200),
    ("shop.test/item", &["-X", "DELETE"], 200),
    ("shop.test/item", &["-X", "PATCH", "-H", "Content-Type: application/json", "-d", "{}"], 200),
    ("shop.test/upload", &["-T", "upload", "-H", "Expect:"], 200),
    ("shop.test/upload", &["-T", "upload", "-H", "Expect:", "-H", "Transfer-Encoding: chunked"], 200),
    ("shop.test/file", &[], 200),
    ("shop.test/file", &["--head"], 200),
    ("shop.test/part", &["-r", "2-4"], 206),
    ("shop.test/cached", &["-H", "If-None-Match: \"1\""], 304),
    ("shop.test/nothing", &[], 204),
    ("shop.test/packed", &[], 200),
    ("shop.test/moved", &[], 302),
    ("shop.test/login", &[], 401),
    ("shop.test/broken", &[], 500),
    ("shop.test/cookies", &[], 200),
    ("shop.test/download", &[], 200),
    ("shop.test/folded", &[], 200),
    ("shop.test/events", &[], 200),
    ("shop.test/api", &[], 200),
    ("shop.test/api/users?a=/app", &[], 200),
    ("shop.test/apiary", &[], 200),
    ("shop.test/app", &[], 301),
    ("shop.test/app/", &[], 200),
    ("shop.test/app/a%2Fb/c.css?v=1", &[], 200),
    ("shop.test/apple", &[], 200),
    ("one.sites.test/", &[], 200),
    ("one.sites.test/api/users", &[], 200),
    ("two.sites.test/api/users", &[], 200),
];

/// Requests that curl does not send, each without the headers that all have.
const RAW_REQUESTS: [(&[u8], u16); 6] = [
    (b"GET /?q=\"a\"&b=<c> HTTP/1.1\r\nConnection: close", 200),
    (b"GET /<a>` HTTP/1.1\r\nConnection: close", 200),
    (b"GET /?q=caf\xe9 HTTP/1.1\r\nConnection: close", 200),
    (b"GET / HTTP/1.0", 200),
    (b"GET http://shop.test/api HTTP/1.1\r\nConnection: close", 200),
    (b"GET /socket HTTP/1.1\r\nConnection: keep-alive, Upgrade\r\nUpgrade: websocket", 101),
];

/// What a client sees of a response, apart from what proxies may choose.
#[derive(Debug, PartialEq, Eq)]
struct SeenResponse {
    status: u16,
    headers: Vec<String>,
    body: String,
}

impl SeenResponse {
    fn parse(response: &[u8]) -> anyhow::Result<Self> {
        let text: String = response.iter().copied().map(char::from).collect();
        let (head, body) = text.split_once("\r\n\r\n").with_context(|| format!("no response: {text:?}"))?;
        let status = head.split(' ').nth(1).context("no status")?.parse()?;
        let mut headers: Vec<String> = (head.lines().skip(1))
            .filter_map(|line| line.split_once(':'))
            .map(|(name, value)| (name.to_ascii_lowercase(), value.trim()))
            .filter(|(name, _)| !OWN_HEADERS.contains(&name.as_str()))
            // A redirect of the proxy itself has no content to describe.
            .filter(|(name, _)| status != 301 || name == "location")
            .map(|(name, value)| format!("{name}: {value}"))
            .collect();
        headers.sort();
        Ok(Self { status, headers, body: body.to_owned() })
    }
}

fn visit(
    cluster: &ProcessCluster,
    proxy: SocketAddr,
    url: &str,
    args: &[&str],
) -> anyhow::Result<SeenResponse> {
    let mut command = Command::new("curl");
    command.args(["-sS", "--include", "--insecure", "--globoff", "--noproxy", "*", "--max-time", "100"]);
    command.args(["-H", "Accept-Encoding: gzip", "--connect-to", &format!("::{proxy}"), url]);
    let output = command.args(args).current_dir(cluster.path("")).output()?;
    ensure!(output.status.success(), "{url}: {}", String::from_utf8_lossy(&output.stderr));
    SeenResponse::parse(&output.stdout)
}

fn send_raw(proxy: SocketAddr, head: &[u8], half_closes: bool) -> anyhow::Result<SeenResponse> {
    let mut stream = TcpStream::connect(proxy)?;
    stream.set_read_timeout(Some(http::TIMEOUT))?;
    stream.write_all(&[head, b"\r\nHost: shop.test\r\nAccept-Encoding: gzip\r\n\r\n"].concat())?;
    if half_closes {
        stream.shutdown(Shutdown::Write)?;
    }
    let mut response = Vec::new();
    stream.read_to_end(&mut response)?;
    SeenResponse::parse(&response)
}

fn caddy_sites(front: &str, api: &str) -> String {
    let for_api = format!("@api path /api /api/*\nhandle @api {{\nreverse_proxy {api}\n}}");
    let for_app = format!("redir /app /app/ 301\nhandle_path /app/* {{\nreverse_proxy {api}\n}}");
    let rest = format!("handle {{\nreverse_proxy {front}\n}}");
    let sites = [
        ("shop.test", format!("{for_api}\n{for_app}\n{rest}")),
        ("one.sites.test", format!("{for_api}\n{rest}")),
        ("*.sites.test", rest),
    ];
    sites.map(|(host, routes)| format!("http://{host}, https://{host} {{\n{routes}\n}}\n")).concat()
}

#[test]
fn ordinary_requests_fare_as_they_do_through_caddy() -> anyhow::Result<()> {
    let (program, cluster) = (caddy::prepare()?, ProcessCluster::new()?);
    let (_master, agent) = (cluster.master()?, IngressAgent::new(&cluster)?);
    let _daemon = agent.start(&[])?;
    let front = json!([{"host": "shop.test"}, {"host": "*.sites.test"}]);
    let api = json!([{"host": "shop.test", "path": "/api"}, {"host": "one.sites.test", "path": "/api"},
        {"host": "shop.test", "path": "/app", "stripPrefix": true}]);
    let front = caddy::deploy_site(&cluster, "front", json!({"routes": front}))?;
    let api = caddy::deploy_site(&cluster, "api", json!({"routes": api}))?;
    let (ours, theirs) = ([agent.http, agent.https], [free_address()?, free_address()?]);
    let sites = caddy_sites(&front[0], &api[0]);
    let _caddy = caddy::start(Command::new(program), &cluster.path("caddy"), theirs, &sites)?;
    for [_, https] in [ours, theirs] {
        for url in ["https://shop.test/api", "https://one.sites.test/api", "https://two.sites.test/"] {
            wait_for("a route and its certificate", || Ok(visit(&cluster, https, url, &[])?.status == 200))?;
        }
    }
    std::fs::write(cluster.path("upload"), vec![7; 3 << 20])?;

    let mut differences = Vec::new();
    let mut compare = |what: String,
                       status: u16,
                       ask: &dyn Fn([SocketAddr; 2]) -> anyhow::Result<SeenResponse>| {
        match (ask(ours), ask(theirs)) {
            (Ok(ours), Ok(theirs)) if ours == theirs && ours.status == status => {}
            (ours, theirs) => {
                let [ours, theirs] = [ours, theirs].map(|seen| format!("{seen:?}"));
                differences.push(format!("{what}\n  ingress: {ours:.1000}\n  Caddy:   {theirs:.1000}"));
            }
        }
    };
    for (url, args, status) in VISITS {
        for (scheme, protocol) in PROTOCOLS {
            let (url, args) = (format!("{scheme}://{url}"), [*args, &[protocol]].concat());
            let ask =
                |proxy: [SocketAddr; 2]| visit(&cluster, proxy[usize::from(scheme == "https")], &url, &args);
            compare(format!("{url} {args:?}"), *status, &ask);
        }
    }
    // Over HTTP/2, a browser sends each cookie in a header of its own.
    let cookies: Vec<_> = (0..150).map(|number| format!("-HCookie: c{number}=1")).collect();
    let args: Vec<_> = cookies.iter().map(String::as_str).chain(["--http2"]).collect();
    compare("many cookies".to_owned(), 200, &|[_, https]| {
        visit(&cluster, https, "https://shop.test/", &args)
    });
    for (head, status) in RAW_REQUESTS {
        compare(head.escape_ascii().to_string(), status, &|[http, _]| send_raw(http, head, false));
    }
    ensure!(differences.is_empty(), "{}", differences.join("\n"));

    // Caddy 2.6 cancels the request of a client that half-closes, and its result for a refused upload depends on timing.
    let head = b"GET / HTTP/1.1\r\nConnection: close";
    assert_eq!(send_raw(agent.http, head, true)?, send_raw(theirs[0], head, false)?);
    let refused = visit(&cluster, agent.http, "http://shop.test/refuse", &["-T", "upload", "-H", "Expect:"])?;
    assert_eq!((refused.status, refused.body.as_str()), (413, "too large"));
    Ok(())
}
