//! Chooses the HTTP proxy for a download.
//!
//! Of an agent's traffic only artifacts go through a proxy. Health checks and all traffic within the cluster connect directly.

use std::io;
use std::net::IpAddr;

use hyper::Uri;
use identity::proxy::{Intercept, ProxySettings, host};

use super::FetchRules;
use super::http::is_internal;

/// Returns the proxy for a request; `None` for a direct connection.
pub(super) fn proxy_for(
    uri: &Uri,
    proxies: &ProxySettings,
    rules: &FetchRules,
) -> io::Result<Option<Intercept>> {
    if is_in_cluster(host(uri), rules) { Ok(None) } else { proxies.for_uri(uri) }
}

/// Whether a host is this machine, a master or a name of the cluster, which a proxy could not reach or would confuse with
/// another host.
fn is_in_cluster(host: &str, rules: &FetchRules) -> bool {
    let name = format!(".{}", host.trim_end_matches('.').to_ascii_lowercase());
    let is_in =
        |domain: &str| name.ends_with(&format!(".{}", domain.trim_end_matches('.').to_ascii_lowercase()));
    host.parse::<IpAddr>().is_ok_and(|ip| is_internal(ip, &rules.masters))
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
        proxy_for(&uri.parse().unwrap(), &ProxySettings::read(variable), &rules)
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
