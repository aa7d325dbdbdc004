//! `clusterctl routes` and `acme`: where the load balancer serves apps, and with which certificates.

pub mod pages;
pub mod requests;

use api::{AcmeChange, AcmeInfo, IngressSettingsInfo, LocalAuthorityInfo, RouteList};
use base::time::Timestamp;
use client::{MasterClient, Method};
use serde_json::{Value, json};

use crate::args::routes::IngressVerb;
use crate::args::{AcmeVerb, Output, RoutesArgs};
use crate::host::text_file;
use crate::lookups::routes::{NO_INGRESS, route_lines, routes_path};
use crate::output::listing::{Listing, read_known, show};
use crate::output::table::{table, text};

const ACME_PATH: &str = "/v1/acme";

/// Runs `routes`.
pub async fn run(master: &MasterClient, output: Output, args: RoutesArgs) -> anyhow::Result<()> {
    if args.local_ca {
        let lines = |ca: LocalAuthorityInfo| ca.certificate.lines().map(str::to_owned).collect();
        return Listing::of(output, master.get("/v1/routes/ca").await?, lines)?.print();
    }
    let path = routes_path(args.app.as_deref().unwrap_or("/"));
    let read = async || {
        let answer = master.get(&path).await?;
        Listing::of(output, answer, |list: RouteList| match master.is_reading_copies() {
            // Only a leader knows the ingresses.
            true => route_lines(&list.routes, master.now()),
            false => list_lines(&list, master.now()),
        })
    };
    show(output, args.list.watch, async || read_known(master, &read).await).await
}

fn list_lines(list: &RouteList, now: Timestamp) -> Vec<String> {
    let mut ingresses = table(&["INGRESS", "HTTP", "HTTPS"]);
    for ingress in &list.ingresses {
        ingresses.add_row([ingress.host.clone(), text(ingress.http.as_ref()), text(ingress.https.as_ref())]);
        ingress.problems.iter().for_each(|problem| ingresses.add_note(problem));
    }
    [route_lines(&list.routes, now), page_lines(list), vec![String::new()], ingresses.lines(&[], NO_INGRESS)]
        .concat()
}

/// Names the apps and groups that have pages, which outlast their routes.
pub(crate) fn page_lines(list: &RouteList) -> Vec<String> {
    let kinds = [("under maintenance", &list.maintenance), ("with their own error page", &list.error_pages)];
    kinds
        .iter()
        .filter(|(_, ids)| !ids.is_empty())
        .map(|(kind, ids)| format!("{kind}: {}", ids.join(", ")))
        .collect()
}

/// Runs a verb below `ingress`.
pub async fn ingress(master: &MasterClient, output: Output, verb: IngressVerb) -> anyhow::Result<()> {
    let path = "/v1/ingress?embed=hookJob";
    let mut settings: Value = master.get(path).await?;
    if let IngressVerb::Set { trusted_proxies, proxy_protocol, public_addresses, api_host, hook_job } = verb {
        // Providers publish their networks one to a line.
        let words = |list: Vec<String>| list.join(" ").split_whitespace().map(str::to_owned).collect();
        let change = IngressSettingsInfo {
            trusted_proxies: trusted_proxies.map(words),
            proxy_protocol: proxy_protocol.map(words),
            public_addresses: public_addresses.map(words),
            api_host,
            hook_job,
        };
        settings = master.call(Method::PATCH, path, Some(&json!(change))).await?;
    }
    let cell =
        |list: Option<Vec<String>>| text(list.map(|list| list.join(",")).filter(|joined| !joined.is_empty()));
    let lines = |settings: IngressSettingsInfo| {
        vec![
            format!("trusted proxies:   {}", cell(settings.trusted_proxies)),
            format!("PROXY protocol:    {}", cell(settings.proxy_protocol)),
            format!("public addresses:  {}", cell(settings.public_addresses)),
            format!("API host:          {}", text(settings.api_host.filter(|host| !host.is_empty()))),
            format!("hook job:          {}", text(settings.hook_job.filter(|job| !job.is_empty()))),
        ]
    };
    Listing::of(output, settings, lines)?.print()
}

/// Runs a verb below `acme`.
pub async fn acme(master: &MasterClient, output: Output, verb: AcmeVerb) -> anyhow::Result<()> {
    let before: Value = master.get(ACME_PATH).await?;
    let settings = match verb {
        AcmeVerb::Show => before,
        AcmeVerb::Enable { email, directory, directory_ca, dns_job, dns_zone, eab_key_id, eab_key_file } => {
            let change = AcmeChange {
                email,
                directory,
                ca: directory_ca.map(text_file::read).transpose()?,
                dns_job,
                dns_zones: dns_zone,
                eab_key_id,
                eab_hmac_key: eab_key_file.map(text_file::read).transpose()?,
            };
            master.call(Method::PUT, ACME_PATH, Some(&json!(change))).await?
        }
        AcmeVerb::Disable => master.call(Method::DELETE, ACME_PATH, None).await?,
    };
    Listing::of(output, settings, acme_lines)?.print()
}

fn acme_lines(settings: AcmeInfo) -> Vec<String> {
    let zones = if settings.dns_zones.is_empty() {
        "all public names".to_owned()
    } else {
        settings.dns_zones.join(", ")
    };
    let dns =
        settings.dns_job.as_ref().map(|job| format!("the job {job} answers DNS-01 challenges for {zones}"));
    let binding = settings.eab_key_id.as_ref().map(|id| format!("the account is bound with the key {id}"));
    [acme_line(settings)].into_iter().chain(dns).chain(binding).collect()
}

fn acme_line(settings: AcmeInfo) -> String {
    match settings.enabled {
        true => format!(
            "ACME is enabled: certificates are ordered from {} for {}; `clusterctl routes` shows them",
            text(settings.directory),
            text(settings.email)
        ),
        false => "ACME is disabled: no certificates are ordered or renewed".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(list: Value) -> String {
        list_lines(&serde_json::from_value(list).unwrap(), Timestamp::from_millis(1000)).join("\n")
    }

    #[test]
    fn routes_are_listed_with_backends_certificates_and_problems() {
        let valid =
            json!({"source": "acme", "expiresAt": "1970-01-31T00:00:01.000Z", "problem": "the order failed"});
        let expired = json!({"source": "secret", "expiresAt": "1970-01-01T00:00:00.500Z"});
        let shown = lines(json!({
            "routes": [
                {"app": "/a", "url": "https://a.org", "backendCount": 4, "backends": ["b1", "b2", "b3", "b4"], "certificate": valid},
                {"app": "/b", "url": "https://b.org", "certificate": expired},
                {"app": "/c", "url": "https://c.org", "certificate": {}, "problem": "it is taken"},
            ],
            "ingresses": [{"host": "edge", "http": "10.0.0.1:80", "problems": ["cannot listen"]}],
        }));
        for part in [
            "acme, expires in 30d",
            "b1 b2 b3 ...",
            "the order failed",
            "secret, expired",
            "pending",
            "it is taken",
            "10.0.0.1:80",
            "cannot listen",
        ] {
            assert!(shown.contains(part), "{part} is missing in {shown}");
        }
    }

    #[test]
    fn an_empty_list_says_how_to_add_a_route_and_an_ingress() {
        let shown = lines(json!({}));
        assert!(shown.contains(r#""routes": [{"host""#) && shown.contains("--ingress"), "{shown}");
    }
}
