//! Turns the `--ingress` flags of `agent` and `dev` into the options of an ingress.

use std::net::{Ipv4Addr, SocketAddr};

use agent::options::IngressChoice;
use anyhow::ensure;
use ingress::IngressOptions;
use routes::ListenerKind;

use crate::args::{AgentArgs, DevArgs, RuntimeArg};

/// The default ports of `dev`. Any user may listen on them, and few apps ask for them.
const DEV_HTTP_PORT: u16 = 7080;
const DEV_HTTPS_PORT: u16 = 7443;

/// Returns the ingress of an agent.
pub fn of_agent(args: &AgentArgs) -> anyhow::Result<IngressChoice> {
    let given = args.ingress_http.or(args.ingress_https);
    if !args.ingress && given.is_none() && !args.ingress_access_log {
        // Several agents on one machine have addresses of the loopback interface.
        let port_ip = if args.ip.is_loopback() { args.ip } else { Ipv4Addr::UNSPECIFIED.into() };
        return Ok(match args.runtime {
            RuntimeArg::Hollow => IngressChoice::Off,
            _ => IngressChoice::OnDemand(IngressOptions { port_ip, ..IngressOptions::default() }),
        });
    }
    // Whoever names one address does not mean all addresses for the other protocol.
    let at = |port| SocketAddr::new(given.map_or(Ipv4Addr::UNSPECIFIED.into(), |given| given.ip()), port);
    let (http, https) = (args.ingress_http.unwrap_or(at(80)), args.ingress_https.unwrap_or(at(443)));
    options(http, https, args.ingress_access_log).map(IngressChoice::Process)
}

/// Returns the ingress of the first agent of `dev`. Simulated tasks answer no requests, so they get none by default.
pub fn of_dev(args: &DevArgs) -> anyhow::Result<IngressChoice> {
    let given = [(ListenerKind::Http, args.ingress_http), (ListenerKind::Https, args.ingress_https)];
    if args.runtime == RuntimeArg::Hollow && given.iter().all(|(_, address)| address.is_none()) {
        return Ok(IngressChoice::Off);
    }
    let http = args.ingress_http.unwrap_or((Ipv4Addr::LOCALHOST, DEV_HTTP_PORT).into());
    let https = args.ingress_https.unwrap_or((Ipv4Addr::LOCALHOST, DEV_HTTPS_PORT).into());
    Ok(IngressChoice::Embedded(IngressOptions {
        movable: given.into_iter().filter(|(_, address)| address.is_none()).map(|(kind, _)| kind).collect(),
        threads: Some(1),
        ..options(http, https, args.ingress_access_log)?
    }))
}

fn options(http: SocketAddr, https: SocketAddr, access_log: bool) -> anyhow::Result<IngressOptions> {
    ensure!(
        http != https || http.port() == 0,
        "--ingress-http and --ingress-https need different addresses, but both are {http}"
    );
    Ok(IngressOptions {
        http: Some(http),
        https: Some(https),
        port_ip: http.ip(),
        access_log,
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{AnyVerb, Cli, ServerVerb};

    fn choice(words: &str) -> anyhow::Result<IngressChoice> {
        match Cli::try_parse_from(format!("clusterctl {words}").split_whitespace())?.verb {
            AnyVerb::Server(ServerVerb::Agent(args)) => of_agent(&args),
            AnyVerb::Server(ServerVerb::Dev(args)) => of_dev(&args),
            _ => unreachable!("only these verbs have the flags"),
        }
    }

    #[test]
    fn an_agent_has_an_ingress_only_if_a_flag_asks_for_it() {
        let addresses = |flags: &str| {
            choice(&format!("agent --masters m:1 --data-dir d --ip 10.0.0.1 {flags}")).map(|choice| {
                match choice {
                    IngressChoice::Process(it) => format!("{} {}", it.http.unwrap(), it.https.unwrap()),
                    IngressChoice::OnDemand(it) => format!("published ports on {}", it.port_ip),
                    other => format!("{other:?}"),
                }
            })
        };
        assert_eq!(addresses("").unwrap(), "published ports on 0.0.0.0");
        assert_eq!(addresses("--runtime hollow").unwrap(), "Off");
        assert_eq!(addresses("--ingress").unwrap(), "0.0.0.0:80 0.0.0.0:443");
        assert_eq!(addresses("--ingress-https 10.0.0.1:8443").unwrap(), "10.0.0.1:80 10.0.0.1:8443");
        assert!(
            addresses("--ingress-http 10.0.0.1:443").unwrap_err().to_string().contains("different addresses")
        );
    }

    #[test]
    fn dev_listens_on_loopback_and_moves_only_its_default_ports() {
        let IngressChoice::Embedded(options) = choice("dev --ingress-http 127.0.0.1:81").unwrap() else {
            panic!("dev has an ingress");
        };
        assert_eq!(options.https.unwrap().to_string(), "127.0.0.1:7443");
        assert_eq!(options.movable, [ListenerKind::Https]);
        assert_eq!(choice("dev --runtime hollow").unwrap(), IngressChoice::Off);
    }
}
