//! Chooses the HTTP proxy for a download from `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY` in the agent's environment.
//!
//! Only artifacts go through a proxy. Health checks and all traffic within the cluster connect directly.

use std::io;
use std::net::IpAddr;

use hyper::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};

use super::FetchRules;
use super::http::{host, is_internal, is_secure, port};

/// The values of the proxy variables; empty if not set. It has no `Debug`, because the URLs may contain passwords.
#[derive(Default)]
pub(super) struct ProxySettings {
    http: String,
    https: String,
    exceptions: String,
}

impl ProxySettings {
    pub(super) fn from_env() -> Self {
        Self::read(|name| std::env::var(name).ok())
    }

    /// As in Docker, the name in upper case comes first, and an empty variable counts as not set.
    pub(super) fn read(variable: impl Fn(&str) -> Option<String>) -> Self {
        let value = |name: &str| {
            let filled = |name: &str| {
                variable(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
            };
            filled(name).or_else(|| filled(&name.to_ascii_lowercase())).unwrap_or_default()
        };
        Self { http: value("HTTP_PROXY"), https: value("HTTPS_PROXY"), exceptions: value("NO_PROXY") }
    }

    /// Returns the proxy for a request; `None` for a direct connection. A proxy that cannot be used is an error, so that
    /// no download bypasses it unnoticed.
    pub(super) fn for_uri(&self, uri: &Uri, rules: &FetchRules) -> io::Result<Option<Intercept>> {
        let (name, url) =
            if is_secure(uri) { ("HTTPS_PROXY", &self.https) } else { ("HTTP_PROXY", &self.http) };
        if url.is_empty() || is_in_cluster(host(uri), rules) || self.is_exception(uri) {
            return Ok(None);
        }
        let proxy = Matcher::builder().all(with_escaped_login(url)).build().intercept(uri);
        let proxy = proxy.filter(|proxy| matches!(proxy.uri().scheme_str(), Some("http" | "https")));
        proxy.map(Some).ok_or_else(|| {
            io::Error::other(format!(
                "the agent's {name} is not the URL of an HTTP proxy: expected http://[USER:PASSWORD@]HOST:PORT, with \
                 special characters percent-encoded"
            ))
        })
    }

    /// Whether `NO_PROXY` lists the server. The matcher knows domains, addresses and networks; Docker also accepts
    /// `*.example.com` and `host:port`, and its `*` covers addresses too.
    fn is_exception(&self, uri: &Uri) -> bool {
        let own_port = format!(":{}", port(uri));
        let entries = self.exceptions.split([',', ' ']).map(|entry| {
            let entry = entry.strip_suffix(own_port.as_str()).unwrap_or(entry).trim_matches(['[', ']']);
            if entry == "*" { "*,0.0.0.0/0,::/0" } else { entry.trim_start_matches('*') }
        });
        let matcher = Matcher::builder().all("proxy").no(entries.collect::<Vec<_>>().join(","));
        matcher.build().intercept(uri).is_none()
    }
}

/// Escapes the characters of a password that would end it early; a part of it would then pass for the host.
fn with_escaped_login(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    let Some((login, server)) = rest.rsplit_once('@') else { return format!("{scheme}://{rest}") };
    let login = login.replace('@', "%40").replace('/', "%2F").replace('?', "%3F").replace('#', "%23");
    format!("{scheme}://{login}@{server}")
}

/// Whether a host is this machine, a master or a name of the cluster, which a proxy could not reach or would confuse with
/// another host.
fn is_in_cluster(host: &str, rules: &FetchRules) -> bool {
    let name = format!(".{}", host.trim_end_matches('.').to_ascii_lowercase());
    let is_in =
        |domain: &str| name.ends_with(&format!(".{}", domain.trim_end_matches('.').to_ascii_lowercase()));
    host.parse::<IpAddr>().is_ok_and(|ip| is_internal(ip, &rules.masters))
        || is_in("localhost")
        || rules.names.as_ref().is_some_and(|names| is_in(&names.cluster.domain))
}

#[cfg(test)]
mod tests {
    use dns::resolver::{ClusterNames, ServedCluster};

    use super::*;

    fn chosen(variables: &[(&str, &str)], uri: &str) -> io::Result<Option<Intercept>> {
        let names = ClusterNames {
            cluster: ServedCluster { id: uuid::Uuid::nil(), domain: "mesos".to_owned() },
            masters: tokio::sync::watch::channel(Vec::new()).1,
            last_answers: dns::LastAnswers::default(),
        };
        let rules =
            FetchRules { masters: vec![[10, 0, 0, 1].into()], names: Some(names), ..FetchRules::default() };
        let variable =
            |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        ProxySettings::read(variable).for_uri(&uri.parse().unwrap(), &rules)
    }

    #[test]
    fn the_scheme_chooses_the_variable_in_either_case() {
        let variables = [
            ("HTTP_PROXY", ""),
            ("http_proxy", "a:1"),
            ("HTTPS_PROXY", "http://u:p@s/@b:2/"),
            ("https_proxy", "c:3"),
        ];
        let [plain, secure] =
            ["http://files/x", "https://files/x"].map(|uri| chosen(&variables, uri).unwrap().unwrap());
        assert_eq!([plain.uri().to_string(), secure.uri().to_string()], ["http://a:1/", "http://b:2/"]);
        assert_eq!(secure.basic_auth().unwrap(), "Basic dTpwQHMv");
        assert!(chosen(&variables[..2], "https://files/x").unwrap().is_none());
    }

    #[test]
    fn exceptions_and_the_cluster_are_reached_directly() {
        let exceptions = "corp.example, *.lab.example 192.0.2.0/24,files:8080,[2001:db8::1]:80";
        let variables = [("HTTP_PROXY", "proxy:3128"), ("no_proxy", exceptions)];
        for (server, is_direct) in [
            ("corp.example", true),
            ("a.CORP.example", true),
            ("notcorp.example", false),
            ("a.lab.example", true),
            ("192.0.2.9", true),
            ("198.51.100.9", false),
            ("files:8080", true),
            ("files", false),
            ("[2001:db8::1]", true),
            ("localhost:81", true),
            ("127.0.0.1", true),
            ("[::1]", true),
            ("10.0.0.1:8080", true),
            ("files.marathon.mesos.", true),
            ("notmesos", false),
        ] {
            assert_eq!(
                chosen(&variables, &format!("http://{server}/x")).unwrap().is_none(),
                is_direct,
                "{server}"
            );
        }
        assert!(chosen(&[variables[0], ("NO_PROXY", "*")], "http://198.51.100.9/x").unwrap().is_none());
    }

    #[test]
    fn an_unusable_proxy_is_an_error_that_hides_its_password() {
        for url in ["socks5://u:secret@proxy:1080", "ftp://proxy", "http://u:secret word@proxy"] {
            let error = chosen(&[("HTTPS_PROXY", url)], "https://files/x").unwrap_err().to_string();
            assert!(error.contains("HTTPS_PROXY") && !error.contains("secret"), "{error}");
        }
    }
}
